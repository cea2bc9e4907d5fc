//! Pulls images from the container runtimes of other members, without a registry.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use starling_content::{Hold, List, digest};
use starling_exec::{Containers, ImageSource, image_runs};
use starling_peer::content::ExportSource;
use starling_wire::{Digest, TaskId};

use super::export::Offer;
use super::{Contents, Shared};

/// Maximum time that a submit or a plan waits for the nodes to report their images.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The cluster's members as an image source. The reference is weak, because the service owns the executors.
pub(crate) struct Members(Weak<Shared>);

impl fmt::Debug for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Members")
    }
}

impl ImageSource for Members {
    fn bring<'a>(&'a self, image: &'a str, task: TaskId) -> BoxFuture<'a, Result<bool, String>> {
        self.bring_by_id(image, image, task)
    }

    fn bring_by_id<'a>(
        &'a self,
        name: &'a str,
        id: &'a str,
        task: TaskId,
    ) -> BoxFuture<'a, Result<bool, String>> {
        Box::pin(async move {
            match self.0.upgrade() {
                Some(shared) => Contents { shared }.bring(name, id, task).await,
                None => Ok(false),
            }
        })
    }
}

impl Contents {
    /// The image source for this node's container runtime.
    pub fn members(&self) -> Arc<dyn ImageSource> {
        Arc::new(Members(Arc::downgrade(&self.shared)))
    }

    /// The node's container executor.
    pub fn containers(&self) -> Containers {
        self.shared.containers.clone()
    }

    /// The images with this name, each with the ID of its node, and whether all nodes responded.
    pub async fn find_images(&self, name: &str) -> (Vec<(String, Offer)>, bool) {
        let wanted = ExportSource::Image(name.to_owned());
        let here = tokio::time::timeout(LOOKUP_TIMEOUT, self.offer(&wanted));
        let (here, there) = tokio::join!(here, self.answers(&wanted, LOOKUP_TIMEOUT));
        let there = there.into_iter().map(|(node, it)| (node.to_string(), it));
        let answers: Vec<_> = there
            .chain([(self.shared.me.id.clone(), here.ok())])
            .collect();
        let is_complete = answers.iter().all(|(_, answer)| answer.is_some());
        let found = answers.into_iter();
        let found = found.filter_map(|(node, answer)| Some((node, answer??)));
        (found.collect(), is_complete)
    }

    /// Brings the archive of an image into the store. It has the name as its tag, if some node has the image under it.
    pub async fn image_content(&self, name: &str, id: &str) -> Result<Hold, String> {
        for wanted in [name, id].map(|it| ExportSource::Image(it.to_owned())) {
            if self.offer(&wanted).await.is_some_and(|it| it.id == id) {
                return Ok(self.store().hold_transient(self.make(&wanted, id).await?));
            }
            let mut offers = self.offers(&wanted).await;
            offers.retain(|(_, offer)| offer.id == id);
            if !offers.is_empty() {
                let (content, _) = self
                    .fetch_from(&offers, &wanted, (format!("image {name}"), None::<TaskId>))
                    .await?;
                return Ok(self.store().hold_transient(content));
            }
        }
        Err("no reachable admin node has it".to_owned())
    }

    /// Copies `image`, a name or an ID, from another node. Events call it `label`.
    async fn bring(&self, label: &str, image: &str, task: TaskId) -> Result<bool, String> {
        let wanted = ExportSource::Image(image.to_owned());
        let offers = self.offers(&wanted).await;
        let Some(engine) = self.shared.containers.engine() else {
            return Ok(false);
        };
        let mut fitting = offers.clone();
        fitting.retain(|(_, offer)| image_runs(&offer.arch, &engine.arch));
        if fitting.is_empty() {
            return match offers.first() {
                None => Ok(false),
                Some((holder, offer)) => {
                    let holder = self.node_name(*holder).await;
                    Err(format!(
                        "node {holder} has the image for {}, but this node's container runtime runs {}",
                        offer.arch, engine.arch
                    ))
                }
            };
        }
        let what = (format!("image {label}"), task);
        let (name, offer) = self.fetch_from(&fitting, &wanted, what).await?;
        self.load(image, name).await?;
        let containers = &self.shared.containers;
        let Some(loaded) = containers
            .inspect_image(image)
            .await
            .map_err(|error| error.to_string())?
        else {
            return Err("the transferred archive contains no image with that name".to_owned());
        };
        let same = match offer.same {
            Some(same) => digest(loaded.made_of.as_bytes()) == same,
            None => loaded.id == offer.id,
        };
        if same {
            return Ok(true);
        }
        // Otherwise the next start would use the wrong image.
        containers
            .delete_image(image)
            .await
            .map_err(|error| error.to_string())?;
        Err("the transferred image differs from the one offered".to_owned())
    }

    /// Loads an image archive into this node's container runtime.
    async fn load(&self, image: &str, name: Digest) -> Result<(), String> {
        let hold = self.store().hold(name);
        let list = self.store().list(name);
        let list =
            list.ok_or_else(|| format!("the archive of image {image} is no longer in the cache"))?;
        let state = Loading {
            contents: self.clone(),
            list,
            at: 0,
            _hold: hold,
        };
        let archive = stream::unfold(state, |mut state| async move {
            let piece = state.next().await?;
            Some((piece, state))
        });
        self.shared
            .containers
            .import_image(archive.boxed())
            .await
            .map_err(|error| error.to_string())
    }
}

/// An image archive being streamed to the container runtime.
struct Loading {
    contents: Contents,
    list: Arc<List>,
    at: usize,
    _hold: Hold,
}

impl Loading {
    async fn next(&mut self) -> Option<std::io::Result<Vec<u8>>> {
        let chunk = *self.list.chunks.get(self.at)?;
        self.at += 1;
        let store = self.contents.store().clone();
        let bytes = starling_spawn::spawn_blocking(move || store.get(chunk.hash)).await;
        let bytes = bytes.map_err(std::io::Error::other);
        Some(bytes.and_then(|bytes| bytes.map_err(std::io::Error::other)))
    }
}
