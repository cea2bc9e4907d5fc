//! Exports container images and virtual machine disks to other nodes. They are stored as content on the first request.

use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use futures::StreamExt;
use futures::stream::BoxStream;
use serde::{Deserialize, Serialize};
use starling_content::{ContentError, Import, List, digest, pack};
use starling_exec::ImageDetails;
use starling_exec::RuntimeError;
use starling_net::CallReply;
use starling_peer::content::{ContentRequest, ExportSource};
use starling_peer::{PeerRequest, open};
use starling_wire::{Digest, NodeId, TaskId, codec};
use tokio::time::{Instant, sleep, timeout};

use super::fetch::{HolderError, RETRY_DELAY, next};
use super::{Contents, FetchError, Label};

/// Interval between keepalives during an export.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for a node to report whether it has an image or file.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum size of a response in bytes.
const MAX_RESPONSE: usize = 64 << 10;
/// Time without progress after which the export is requested again, or from the next holder.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of nodes queried.
const MAX_HOLDERS: usize = 64;

/// An image or file that a node can export.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// Its ID on that node.
    pub id: String,
    /// An identity that is the same on all nodes, if the node reports one.
    #[serde(default)]
    pub same: Option<Digest>,
    /// An image's CPU architecture.
    #[serde(default)]
    pub arch: String,
    /// Approximate size in bytes.
    #[serde(default)]
    pub bytes: u64,
    /// Whether no registry is known to have an image.
    #[serde(default)]
    pub local: bool,
    /// More about an image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<ImageDetails>,
}

/// The progress of an export.
#[derive(Clone, Debug, Serialize, Deserialize)]
enum Step {
    /// The export is still running.
    Still,
    /// The export is complete, with this digest.
    Done(Digest),
    /// The export failed, with a message for users.
    Failed(String),
}

/// The reason why a holder did not export its offer.
enum ExportError {
    /// The holder reported an error.
    Refused(String),
    /// The holder stopped responding.
    Silent(String),
}

impl Contents {
    /// This node's offer for an image or file, if it has it.
    pub async fn offer(&self, wanted: &ExportSource) -> Option<Offer> {
        match wanted {
            ExportSource::Image(name) => {
                let containers = &self.shared.containers;
                let (image, details) = containers.image_details(name).await?;
                Some(Offer {
                    same: Some(digest(image.made_of.as_bytes())),
                    id: image.id,
                    arch: image.arch,
                    bytes: image.bytes,
                    local: image.local,
                    details: Some(details),
                })
            }
            ExportSource::File(path) if !self.shared.images.hold(Path::new(path)) => None,
            ExportSource::File(path) => {
                let meta = tokio::fs::metadata(path).await.ok()?;
                let changed = meta.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
                let id = format!("{path} {} {}", meta.len(), changed.as_nanos());
                meta.is_file().then(|| Offer {
                    id,
                    bytes: meta.len(),
                    ..Offer::default()
                })
            }
        }
    }

    /// Fetches an image or file from the first holder, and falls back to the next on failure.
    pub(crate) async fn fetch_from(
        &self,
        offers: &[(NodeId, Offer)],
        wanted: &ExportSource,
        (what, task): (String, impl Into<Option<TaskId>>),
    ) -> Result<(Digest, Offer), String> {
        let task = task.into();
        let mut problem = format!("{what}: no reachable node has it");
        for (at, (holder, offer)) in offers.iter().enumerate() {
            // Wait longer for the last holder, which may come back.
            let is_last = at + 1 == offers.len();
            let stall_timeout = if is_last {
                self.shared.fetch_timeout
            } else {
                STALL_TIMEOUT
            };
            let label = Label {
                job: None,
                task,
                what: what.clone(),
                from: Some(*holder),
            };
            let (mib, from) = (offer.bytes >> 20, self.node_name(*holder).await);
            self.emit_event(&label, format!("fetching {what} ({mib} MiB) from {from}"));
            let fetched = self.fetch_export(*holder, wanted, offer, &label, stall_timeout);
            match fetched.await {
                Ok(name) => return Ok((name, offer.clone())),
                Err(why) => {
                    tracing::warn!(%what, holder = %from, %why, "transfer failed");
                    problem = why;
                }
            }
        }
        Err(problem)
    }

    /// Asks a holder to export its offer, and fetches the content. If the exported content is evicted or corrupted
    /// meanwhile, the holder exports it again and only the missing chunks are transferred.
    async fn fetch_export(
        &self,
        holder: NodeId,
        wanted: &ExportSource,
        offer: &Offer,
        label: &Label,
        stall_timeout: Duration,
    ) -> Result<Digest, String> {
        let (mut moved, mut least) = (Instant::now(), usize::MAX);
        loop {
            let why = match self.request_export(holder, wanted, offer).await {
                Err(ExportError::Refused(why)) => return Err(why),
                Err(ExportError::Silent(why)) => why,
                Ok(name) => match self.fetch_within(name, label, STALL_TIMEOUT).await {
                    Ok(()) => return Ok(name),
                    Err(error @ FetchError::Storage { .. }) => return Err(error.to_string()),
                    Err(error) => {
                        let missing = self.store().missing(name).len();
                        if missing > 0 && missing < least {
                            (moved, least) = (Instant::now(), missing);
                        }
                        error.to_string()
                    }
                },
            };
            if moved.elapsed() >= stall_timeout {
                return Err(why);
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Exports an image or file and streams the progress. The export continues if the caller disconnects, because the
    /// caller retries.
    pub(crate) async fn export(
        &self,
        wanted: ExportSource,
        id: String,
        reply: &mut CallReply,
    ) -> Option<()> {
        let contents = self.clone();
        let mut export = starling_spawn::spawn(async move { contents.make(&wanted, &id).await });
        loop {
            let step = tokio::select! {
                made = &mut export => match made {
                    Ok(Ok(name)) => Step::Done(name),
                    Ok(Err(problem)) => Step::Failed(problem),
                    Err(error) => Step::Failed(error.to_string()),
                },
                () = sleep(KEEPALIVE_INTERVAL) => Step::Still,
            };
            let is_final = !matches!(step, Step::Still);
            timeout(RESPONSE_TIMEOUT, reply.send(codec::encode(&step)))
                .await
                .ok()?
                .ok()?;
            if is_final {
                return Some(());
            }
        }
    }

    /// Stores an image or file as content, unless an earlier export is still complete.
    pub(crate) async fn make(&self, wanted: &ExportSource, id: &str) -> Result<Digest, String> {
        // Run one export at a time, because each saturates the disk.
        let mut made = self.shared.exported.lock().await;
        let offer = self.offer(wanted).await.filter(|offer| offer.id == id);
        let offer = offer.ok_or_else(|| "the source was changed or removed".to_owned())?;
        // The archive of an image contains the tag by which it was requested.
        let key = format!("{wanted:?} {id}");
        if let Some(name) = made.get(&key).copied()
            && self.store().is_whole(name)
        {
            drop(self.store().hold(name));
            return Ok(name);
        }
        let name = match wanted {
            ExportSource::Image(image) => self.make_of_image(image, offer.bytes).await?,
            ExportSource::File(path) => self.make_of_file(path.into()).await?,
        };
        made.retain(|_, name| self.store().is_whole(*name));
        made.insert(key, name);
        Ok(name)
    }

    async fn make_of_file(&self, path: PathBuf) -> Result<Digest, String> {
        let store = self.store().clone();
        let made = starling_spawn::spawn_blocking(move || {
            let packed = pack(&path)?;
            packed.keep_in(&store)?;
            Ok(packed.name())
        });
        let made = made.await.map_err(|error| error.to_string())?;
        made.map_err(|error: ContentError| error.to_string())
    }

    async fn make_of_image(&self, image: &str, about: u64) -> Result<Digest, String> {
        let pieces = self.shared.containers.image_archive(image);
        self.import(pieces, about).await.map(|(name, _)| name)
    }

    /// Stores a byte stream as content. `about` is its approximate size.
    pub async fn import(
        &self,
        mut pieces: BoxStream<'static, Result<Vec<u8>, RuntimeError>>,
        about: u64,
    ) -> Result<(Digest, List), String> {
        let mut import = Import::begin(self.store(), about).map_err(|error| error.to_string())?;
        while let Some(piece) = pieces.next().await {
            let piece = piece.map_err(|error| error.to_string())?;
            let pushed = starling_spawn::spawn_blocking(move || {
                import.push(&piece)?;
                Ok::<_, ContentError>(import)
            });
            let pushed = pushed.await.map_err(|error| error.to_string())?;
            import = pushed.map_err(|error| error.to_string())?;
        }
        let finished = starling_spawn::spawn_blocking(move || import.finish()).await;
        let finished = finished.map_err(|error| error.to_string())?;
        finished.map_err(|error| error.to_string())
    }

    /// The offers of all other nodes that respond in time.
    pub async fn offers(&self, wanted: &ExportSource) -> Vec<(NodeId, Offer)> {
        let answers = self.answers(wanted, RESPONSE_TIMEOUT).await.into_iter();
        let offers = answers.filter_map(|(holder, answer)| Some((holder, answer??)));
        offers.collect()
    }

    /// Queries the other admin nodes concurrently for their offers. The outer `None` means no response in time.
    pub async fn answers(
        &self,
        wanted: &ExportSource,
        within: Duration,
    ) -> Vec<(NodeId, Option<Option<Offer>>)> {
        let mut holders = self.holders(None).await;
        // A worker could otherwise choose the program that another node runs.
        holders.retain(|holder| self.is_admin(holder));
        let holders = holders.into_iter().take(MAX_HOLDERS);
        let asked = holders.map(|holder| async move {
            let request = PeerRequest::Content(ContentRequest::Have(wanted.clone()));
            let asked = async {
                let mut stream = open(&*self.shared.net, holder, &request).await.ok()?;
                let answer = stream.next().await?.ok()?;
                codec::decode_shared::<Option<Offer>>(&answer, MAX_RESPONSE).ok()
            };
            (holder, timeout(within, asked).await.ok().flatten())
        });
        futures::future::join_all(asked).await
    }

    /// Asks a holder to export its offer, and returns the digest.
    async fn request_export(
        &self,
        holder: NodeId,
        wanted: &ExportSource,
        offer: &Offer,
    ) -> Result<Digest, ExportError> {
        let request = ContentRequest::Export {
            wanted: wanted.clone(),
            id: offer.id.clone(),
        };
        let request = PeerRequest::Content(request);
        let asked = open(&*self.shared.net, holder, &request).await;
        let mut stream = asked.map_err(|error| ExportError::Silent(error.message))?;
        let silent = |left: HolderError| ExportError::Silent(left.to_string());
        while let Some(piece) = next(&mut stream).await.map_err(silent)? {
            match codec::decode_shared::<Step>(&piece, MAX_RESPONSE) {
                Ok(Step::Still) => {}
                Ok(Step::Done(name)) => return Ok(name),
                Ok(Step::Failed(problem)) => return Err(ExportError::Refused(problem)),
                Err(error) => return Err(ExportError::Refused(error.to_string())),
            }
        }
        Err(ExportError::Silent("the export was interrupted".to_owned()))
    }
}
