//! Downloads content from other nodes. Each chunk is verified on arrival. If a holder fails, the download resumes from
//! the next one.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use starling_content::{Chunk, ContentError, List, MAX_LIST};
use starling_net::CallStream;
use starling_peer::content::{ContentRequest, READ_TIMEOUT};
use starling_peer::{PeerRequest, open};
use starling_sorted::Order as _;
use starling_wire::{Digest, JobId, NodeId, TaskId};
use tokio::time::{Instant, sleep, timeout};

use super::Contents;
use super::chunk_stream::ChunkStream;
use super::window::{MIN_WINDOW, Window};

/// Delay before all holders are retried.
pub const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Maximum number of holders tried per round.
const MAX_HOLDERS: usize = 64;
/// Maximum number of parallel requests of one download. All downloads together stay below the limit of calls to a peer.
const STREAMS: usize = 12;
/// The bytes that the multiplexer lets one request carry per round trip.
const STREAM_WINDOW: u32 = 256 << 10;
/// For fewer missing bytes, looking for a nearer node costs more time than it saves.
const MIN_SHARED_BYTES: u64 = 128 << 10;
/// Transfers of at least this many bytes emit progress events, at this interval.
const MIN_REPORTED_BYTES: u64 = 16 << 20;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

const NO_HOLDER: &str = "no reachable node has it";

/// The context of a transfer.
#[derive(Clone, Debug)]
pub struct Label {
    pub job: Option<JobId>,
    pub task: Option<TaskId>,
    /// A description for messages.
    pub what: String,
    /// The holder to try first.
    pub from: Option<NodeId>,
}

impl Label {
    /// A file of a job.
    pub fn of(job: JobId, dest: &str) -> Self {
        Self {
            job: Some(job),
            task: None,
            what: format!("file {dest}"),
            from: None,
        }
    }
}

/// A failed download.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// This node cannot store the content.
    #[error("{what}: {source}")]
    Storage { what: String, source: ContentError },
    /// No node delivered the content.
    #[error("{what}: {problem}")]
    Unavailable { what: String, problem: String },
}

/// A failed attempt to download from one holder.
#[derive(Debug, thiserror::Error)]
pub enum HolderError {
    /// The holder lacks the missing chunks or did not send them.
    #[error("{0}")]
    Holder(String),
    /// This node cannot store the content.
    #[error(transparent)]
    Storage(ContentError),
}

impl From<ContentError> for HolderError {
    fn from(error: ContentError) -> Self {
        match error {
            // The holder sent invalid data.
            ContentError::Corrupt(_) | ContentError::Stray => Self::Holder(error.to_string()),
            error => Self::Storage(error),
        }
    }
}

/// The progress of a download.
struct Progress {
    total: u64,
    received: u64,
    /// Number of chunks verified and stored.
    stored: u64,
    /// The time of the last stored chunk, postponed by the time spent waiting for other nodes' downloads.
    moved: Instant,
    last: Instant,
}

impl Contents {
    /// Downloads content unless it is already complete. Concurrent calls for the same content share one transfer.
    pub async fn fetch(&self, name: Digest, label: &Label) -> Result<(), FetchError> {
        self.fetch_within(name, label, self.shared.fetch_timeout)
            .await
    }

    /// Like [`Contents::fetch`], but fails after `stall_timeout` without a new chunk.
    pub async fn fetch_within(
        &self,
        name: Digest,
        label: &Label,
        stall_timeout: Duration,
    ) -> Result<(), FetchError> {
        if self.store().is_whole(name) {
            return Ok(());
        }
        let turn = self.turn(name);
        let _mine = turn.lock().await;
        if self.store().is_whole(name) {
            return Ok(());
        }
        let _few = self.shared.fetches.acquire().await;
        let begun = Instant::now();
        let mut progress = Progress {
            total: 0,
            received: 0,
            stored: 0,
            moved: begun,
            last: begun,
        };
        let mut problem = "no other node is reachable".to_owned();
        loop {
            let mut holders = self.holders(label.job).await;
            // Try the preferred holder first.
            holders.order_by_key(|holder| Some(*holder) != label.from);
            for holder in holders.into_iter().take(MAX_HOLDERS) {
                let before = progress.stored;
                let left = self
                    .fetch_from_holder(holder, name, label, &mut progress)
                    .await;
                if progress.stored > before {
                    progress.moved = Instant::now();
                }
                match left {
                    Ok(()) => {
                        self.done(label, &progress, begun);
                        return Ok(());
                    }
                    Err(HolderError::Storage(source)) => {
                        if source.is_disk_full() {
                            // The partial content would keep the disk full.
                            self.store().remove(name);
                        }
                        let what = label.what.clone();
                        return Err(FetchError::Storage { what, source });
                    }
                    Err(HolderError::Holder(why)) => {
                        tracing::debug!(holder = %holder.short(), what = %label.what, %why, "fetch from a holder failed");
                        problem = why;
                    }
                }
            }
            if progress.moved.elapsed() > stall_timeout {
                let what = label.what.clone();
                return Err(FetchError::Unavailable { what, problem });
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Flushes all fetched content to disk.
    pub async fn settle(&self) -> Result<(), FetchError> {
        let store = self.store().clone();
        let synced = starling_spawn::spawn_blocking(move || store.sync()).await;
        let what = "files".to_owned();
        match synced {
            Ok(Ok(())) => Ok(()),
            Ok(Err(source)) => Err(FetchError::Storage { what, source }),
            Err(error) => Err(FetchError::Unavailable {
                what,
                problem: error.to_string(),
            }),
        }
    }

    fn done(&self, label: &Label, progress: &Progress, begun: Instant) {
        if progress.received >= MIN_REPORTED_BYTES {
            let mib = progress.received >> 20;
            let took = begun.elapsed();
            self.emit_event(
                label,
                format!("{}: received {mib} MiB in {took:.1?}", label.what),
            );
        }
    }

    /// Returns a content's chunk list. A list from another node is not stored, so no space is needed for its chunks.
    pub(crate) async fn fetch_list(
        &self,
        name: Digest,
        label: &Label,
    ) -> Result<Arc<List>, FetchError> {
        let deadline = Instant::now() + self.shared.fetch_timeout;
        while Instant::now() < deadline {
            if let Some(list) = self.store().list(name) {
                return Ok(list);
            }
            for holder in self.holders(label.job).await.into_iter().take(MAX_HOLDERS) {
                let bytes = self.list_from(holder, name).await.unwrap_or_default();
                if let (true, Ok(list)) = (List::name_of(&bytes) == name, List::read(&bytes)) {
                    return Ok(Arc::new(list));
                }
            }
            sleep(RETRY_DELAY).await;
        }
        let (what, problem) = (label.what.clone(), NO_HOLDER.to_owned());
        Err(FetchError::Unavailable { what, problem })
    }

    async fn list_from(&self, holder: NodeId, name: Digest) -> Result<Vec<u8>, HolderError> {
        let mut stream = self.ask(holder, ContentRequest::List(name)).await?;
        let mut list = Vec::new();
        while let Some(piece) = next(&mut stream).await? {
            list.extend(piece);
            if list.len() > MAX_LIST {
                return Err(HolderError::Holder(
                    "the peer's chunk list is too large".to_owned(),
                ));
            }
        }
        if list.is_empty() {
            return Err(HolderError::Holder(NO_HOLDER.to_owned()));
        }
        Ok(list)
    }

    /// Fetches the missing chunks from one holder.
    async fn fetch_from_holder(
        &self,
        holder: NodeId,
        name: Digest,
        label: &Label,
        progress: &mut Progress,
    ) -> Result<(), HolderError> {
        if self.store().list(name).is_none() {
            let list = self.list_from(holder, name).await?;
            self.blocking(move |store| store.begin(name, &list).map(drop))
                .await?;
        }
        let _hold = self.store().hold(name);
        let mut registration = match size(&self.store().missing(name)) < MIN_SHARED_BYTES {
            true => None,
            false => self.register(holder, name).await?,
        };
        if let Some(registration) = &mut registration
            && let Some(nearer) = self.nearer_downloader(registration).await
        {
            let start = Instant::now();
            registration.wait_for(nearer).await;
            progress.moved += start.elapsed();
            match self.chunks(nearer, name, label, progress).await {
                Err(HolderError::Holder(why)) => {
                    tracing::debug!(node = %nearer.short(), what = %label.what, %why, "fetch from a nearer node failed");
                }
                result => return result,
            }
        }
        self.chunks(holder, name, label, progress).await
    }

    /// Fetches the missing chunks of a content whose list is known.
    async fn chunks(
        &self,
        holder: NodeId,
        name: Digest,
        label: &Label,
        progress: &mut Progress,
    ) -> Result<(), HolderError> {
        let missing = self.store().missing(name);
        progress.total = progress.received + size(&missing);
        let mut streams = Vec::new();
        let mut result = self
            .download(holder, missing.into(), &mut streams, label, progress)
            .await;
        for mut stream in streams {
            result = stream.settle().await.and(result);
            progress.stored += stream.stored();
        }
        result?;
        match self.store().is_whole(name) {
            true => Ok(()),
            false => Err(HolderError::Holder("the transfer is incomplete".to_owned())),
        }
    }

    /// Keeps a window of requests in flight: a few small ones on a slow link, and many large ones on a fast one. The
    /// holder's budget protects its uplink; this window protects the downlink.
    /// Streams without a request are left in `idle`, and may still be writing.
    async fn download(
        &self,
        holder: NodeId,
        mut pending: VecDeque<Chunk>,
        idle: &mut Vec<ChunkStream>,
        label: &Label,
        progress: &mut Progress,
    ) -> Result<(), HolderError> {
        let mut window = Window::default();
        let mut requests = FuturesUnordered::new();
        let mut in_flight = 0;
        loop {
            // Many small requests keep a long link busy while some wait for their first byte. Each needs its own chunk.
            let partial = idle.iter().filter(|stream| !stream.is_complete()).count();
            let streams = (requests.len() + partial + pending.len()).clamp(1, STREAMS);
            let most = MIN_WINDOW.max(window.bytes() / streams as u32);
            while requests.len() < STREAMS && in_flight + most <= window.bytes() {
                // Finish partial chunks first, because they are lost if the holder fails.
                idle.order_by_key(|stream| !stream.is_complete());
                let mut stream = idle.pop().unwrap_or_default();
                stream.refill(&mut pending, most);
                if stream.is_complete() {
                    idle.push(stream);
                    break;
                }
                in_flight += most;
                requests.push(async move {
                    let start = Instant::now();
                    let received = self.request_chunks(holder, &mut stream, most).await;
                    (stream, most, received, start.elapsed())
                });
            }
            let Some((mut stream, asked, received, took)) = requests.next().await else {
                return Ok(());
            };
            in_flight -= asked;
            progress.stored += stream.stored();
            idle.push(stream);
            let received = u32::try_from(received?).unwrap_or(u32::MAX);
            if received == 0 {
                return Err(HolderError::Holder("the peer lacks some chunks".to_owned()));
            }
            // A larger response takes several round trips even without a queue.
            let delay = match received.div_ceil(STREAM_WINDOW) {
                1 => window.measure(took),
                round_trips => window.delay_of(took / round_trips),
            };
            window.adapt(received, delay);
            progress.received += u64::from(received);
            self.report_progress(holder, label, progress).await;
        }
    }

    async fn report_progress(&self, holder: NodeId, label: &Label, progress: &mut Progress) {
        if progress.total >= MIN_REPORTED_BYTES && progress.last.elapsed() > PROGRESS_INTERVAL {
            progress.last = Instant::now();
            let (received, total) = (progress.received >> 20, progress.total >> 20);
            let (what, from) = (&label.what, self.node_name(holder).await);
            self.emit_event(
                label,
                format!("{what}: received {received} of {total} MiB from {from}"),
            );
        }
    }

    pub async fn ask(
        &self,
        holder: NodeId,
        request: ContentRequest,
    ) -> Result<CallStream, HolderError> {
        let asked = open(&*self.shared.net, holder, &PeerRequest::Content(request)).await;
        asked.map_err(|error| HolderError::Holder(error.message))
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(starling_content::Store) -> Result<T, ContentError> + Send + 'static,
    ) -> Result<T, HolderError> {
        let store = self.store().clone();
        let done = starling_spawn::spawn_blocking(move || work(store)).await;
        Ok(done.map_err(|error| HolderError::Holder(error.to_string()))??)
    }
}

fn size(chunks: &[Chunk]) -> u64 {
    chunks.iter().map(|chunk| u64::from(chunk.len)).sum()
}

pub async fn next(stream: &mut CallStream) -> Result<Option<Vec<u8>>, HolderError> {
    let piece = timeout(READ_TIMEOUT, stream.next()).await;
    let piece = piece.map_err(|_| {
        HolderError::Holder(format!("no data received for {}s", READ_TIMEOUT.as_secs()))
    })?;
    piece
        .transpose()
        .map_err(|error| HolderError::Holder(error.to_string()))
}
