//! Gives each image that a version of a job records a tag of this node's own.
//!
//! The containerd image store deletes an image when a build takes its last tag, and `docker image prune` does so in any
//! store. A restart or a rollback would then lack it.

use std::path::Path;

use bollard::errors::Error;
use bollard::models::{ImageInspect, ImageSummary};
use bollard::query_parameters::InspectImageOptions;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::ImageId;

use super::client::{RuntimeClient, describe_error};
use super::image;
use super::state_file::StateFile;

/// Name of the file in the executors' directory.
const FILE: &str = "image-tag-times";

/// The times at which an image was last tagged, before and after it got its own tag.
///
/// A runtime keeps one such time for all tags of an image, and `apply` deploys the image that a user has tagged last.
/// Without this record, an own tag on a stale image would make it the newest.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct TagTimes {
    before: String,
    after: String,
}

#[derive(Debug)]
pub(super) struct OwnTags {
    /// The part of each tag before the image's fingerprint. Nodes that share a runtime have different ones.
    prefix: String,
    file: StateFile,
    /// By image ID.
    times: Mutex<SortedMap<String, TagTimes>>,
    /// Locked while a tag is added, so that `times` is not read between the tag and its record.
    tagging: tokio::sync::RwLock<()>,
    /// The own tags that no job referred to in the previous call of [`OwnTags::update`].
    unused: Mutex<SortedSet<String>>,
}

impl OwnTags {
    /// The name depends on `dir`, so a later node with this directory removes the tags of a wiped one.
    pub(super) fn open(dir: &Path) -> Self {
        let file = StateFile::new(dir, FILE);
        Self {
            prefix: format!("localhost/starling-{}:", starling_runner::runner::tag(dir)),
            times: Mutex::new(file.read()),
            file,
            tagging: tokio::sync::RwLock::default(),
            unused: Mutex::default(),
        }
    }

    /// The own tag of a recorded image. Unlike the ID, it is the same in every kind of image store.
    pub(super) fn tag(&self, recorded: &ImageId) -> String {
        format!("{}{}", self.prefix, recorded.fingerprint)
    }

    pub(super) fn is_own(&self, tag: &str) -> bool {
        tag.starts_with(&self.prefix)
    }

    /// When a user or a pull last tagged an image, in RFC 3339 format; empty if unknown.
    pub(super) async fn tagged_at(&self, image: &ImageInspect) -> String {
        let _tagging = self.tagging.read().await;
        self.without_own_tag(image)
    }

    fn without_own_tag(&self, image: &ImageInspect) -> String {
        let time = last_tag_time(image);
        let times = self.times.lock();
        match image.id.as_ref().and_then(|id| times.get(id)) {
            Some(times) if times.after == time => times.before.clone(),
            _ => time,
        }
    }

    /// Tags the image with this ID, which is the recorded one. A failure is only logged, because a task can run without
    /// the tag, and [`OwnTags::update`] tries again.
    pub(super) async fn add(&self, client: &RuntimeClient, id: &str, recorded: &ImageId) {
        if let Err(error) = self.try_add(client, id, &self.tag(recorded)).await {
            tracing::debug!(image = %id, error = %describe_error(&error), "cannot tag a recorded image");
        }
    }

    async fn try_add(&self, client: &RuntimeClient, id: &str, tag: &String) -> Result<(), Error> {
        let _tagging = self.tagging.write().await;
        let inspect = || client.docker.inspect_image(id, None::<InspectImageOptions>);
        let image = inspect().await?;
        if has_tag(&image, tag) {
            return Ok(());
        }
        let before = self.without_own_tag(&image);
        image::add_tag(client, id, tag).await?;
        let after = last_tag_time(&inspect().await?);
        let mut times = self.times.lock();
        times.insert(id.to_owned(), TagTimes { before, after });
        self.file.write(&*times);
        Ok(())
    }

    /// Tags those of the runtime's `images` that are `recorded`, and removes the other own tags.
    ///
    /// A tag is removed only if the previous call found it unused too, because a task may have added it after the caller
    /// has listed the recorded images.
    pub(super) async fn update(
        &self,
        client: &RuntimeClient,
        images: &[ImageSummary],
        recorded: &[ImageId],
    ) {
        let tags = images.iter().flat_map(|image| &image.repo_tags);
        let present: SortedSet<&String> = tags.filter(|tag| self.is_own(tag)).collect();
        let ids: SortedSet<&String> = images.iter().map(|image| &image.id).collect();
        self.times.lock().retain(|id, _| ids.contains(id));
        let mut unused: SortedSet<String> = present.iter().map(|tag| (*tag).clone()).collect();
        for image in recorded {
            let tag = self.tag(image);
            unused.remove(&tag);
            if !present.contains(&tag) && ids.contains(&image.id) {
                self.add(client, &image.id, image).await;
            }
        }
        let unused_before = std::mem::replace(&mut *self.unused.lock(), unused.clone());
        for tag in unused.iter().filter(|tag| unused_before.contains(*tag)) {
            // The runtime refuses to remove the last tag of an image that a container uses.
            if let Err(error) = image::remove(client, tag).await {
                tracing::debug!(%tag, error = %describe_error(&error), "cannot remove an unused tag");
            }
        }
    }
}

pub(super) fn has_tag(image: &ImageInspect, tag: &String) -> bool {
    image
        .repo_tags
        .as_ref()
        .is_some_and(|tags| tags.contains(tag))
}

fn last_tag_time(image: &ImageInspect) -> String {
    let metadata = image.metadata.as_ref();
    metadata
        .and_then(|metadata| metadata.last_tag_time.clone())
        .unwrap_or_default()
}
