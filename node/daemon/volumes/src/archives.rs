//! Export and import of volumes on their home. Archives travel between nodes as content.

mod backups;
mod streams;

use std::io::{self, BufWriter};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::StreamExt;
use starling_api::{ApiError, ArchiveProgress, ItemStream, VolumeArchive, VolumeKind, codes};
use starling_content::{CHUNK, ContentError, Hold, Holes, Kind, digest, normalize};
use starling_engine::{Command, Engine};
use starling_exec::VOLUME_ROOT;
use starling_net::CallReply;
use starling_peer::content::ArchiveRequest;
use starling_spawn::spawn_blocking;
use starling_transfer::Label;
use starling_views::volumes;
use starling_wire::volume_copies::CopyKind;
use starling_wire::volumes::leftover_name;
use starling_wire::{Digest, NodeId, codec};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;

use super::VolumeTransfers;
use super::capture::{CaptureError, before_commands};
use super::copies::Chunks;
pub use streams::PieceReader;
use streams::{Counted, PieceWriter};

/// Interval between progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum time without a report from another node.
pub const PEER_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time for which an exported archive waits for its download.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_hours(24);
/// Duration of the reservation that keeps tasks off a volume.
const RESERVATION_TTL: Duration = Duration::from_secs(60);
/// Interval at which the reservation is renewed.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum time for the tasks of a volume to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(3600);
/// The size of the archive of an empty volume: one header and the end marker.
const EMPTY_ARCHIVE: u64 = 1536;

/// Reports progress to the client.
struct Reporter(mpsc::Sender<Result<ArchiveProgress, ApiError>>);

impl Reporter {
    fn new() -> (Self, ItemStream<ArchiveProgress>) {
        let (sender, receiver) = mpsc::channel(4);
        (Self(sender), Box::pin(ReceiverStream::new(receiver)))
    }

    /// Runs `work` to completion while reporting progress. `progress_bytes` returns the bytes processed and their
    /// total.
    async fn during<T>(
        &self,
        step: &str,
        progress_bytes: impl Fn() -> (u64, u64),
        work: impl Future<Output = T>,
    ) -> T {
        tokio::pin!(work);
        loop {
            let (bytes, total) = progress_bytes();
            let progress = ArchiveProgress {
                step: step.to_owned(),
                bytes,
                total,
                archive: None,
            };
            // A slow client gets the next report.
            let _ = self.0.try_send(Ok(progress));
            if let Ok(result) = timeout(PROGRESS_INTERVAL, &mut work).await {
                return result;
            }
        }
    }

    /// Runs `work` unless the client disconnects first.
    async fn cancellable<T>(
        &self,
        work: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        tokio::select! {
            biased;
            () = self.0.closed() => Err(unavailable("the client disconnected")),
            result = work => result,
        }
    }

    async fn finish(&self, result: Result<VolumeArchive, ApiError>) {
        let last = result.map(|archive| ArchiveProgress {
            archive: Some(archive),
            step: String::new(),
            bytes: 0,
            total: 0,
        });
        let _ = timeout(PEER_TIMEOUT, self.0.send(last)).await;
    }

    /// Reports an exported archive, and holds it until the client disconnects.
    async fn offer(&self, exported: Result<(VolumeArchive, Hold), ApiError>) {
        match exported {
            Err(error) => self.finish(Err(error)).await,
            Ok((archive, _hold)) => {
                self.finish(Ok(archive)).await;
                let _ = timeout(DOWNLOAD_TIMEOUT, self.0.closed()).await;
            }
        }
    }
}

/// An import that has been validated.
struct Plan {
    archive: VolumeArchive,
    force: bool,
    /// Whether this node becomes the volume's home.
    is_home: bool,
}

impl VolumeTransfers {
    /// Exports or imports a volume of this node.
    pub fn archive(&self, request: ArchiveRequest) -> ItemStream<ArchiveProgress> {
        let (service, (reporter, progress)) = (self.clone(), Reporter::new());
        starling_spawn::spawn(async move {
            match request {
                ArchiveRequest::Export { volume, kind } => {
                    let export =
                        reporter.during("reading", || (0, 0), service.export_volume(volume, kind));
                    reporter.offer(reporter.cancellable(export).await).await;
                }
                ArchiveRequest::Import {
                    volume,
                    content,
                    from,
                    kind,
                    force,
                } => {
                    let plan =
                        service.plan_import(volume, (content, from), (kind, force), &reporter);
                    let imported = match reporter.cancellable(plan).await {
                        Ok((plan, _hold)) => {
                            service
                                .import_volume(plan, service.counted(content), &reporter)
                                .await
                        }
                        Err(error) => Err(error),
                    };
                    reporter.finish(imported).await;
                }
            }
        });
        progress
    }

    /// Serves an export or import for another node.
    pub async fn answer_archive(
        &self,
        request: ArchiveRequest,
        mut reply: CallReply,
    ) -> Option<()> {
        let mut progress = self.archive(request);
        loop {
            let item = tokio::select! {
                item = progress.next() => item,
                () = reply.caller_gone() => return None,
            };
            let Some(item) = item else {
                return reply.finish().await.ok();
            };
            timeout(PEER_TIMEOUT, reply.send(codec::encode(&item)))
                .await
                .ok()?
                .ok()?;
        }
    }

    /// Follows an export on `home`, and fetches its archive to this node.
    pub fn fetch_archive(
        &self,
        home: NodeId,
        mut export: ItemStream<ArchiveProgress>,
    ) -> ItemStream<ArchiveProgress> {
        let (service, (reporter, progress)) = (self.clone(), Reporter::new());
        starling_spawn::spawn(async move {
            let fetched = reporter.cancellable(async {
                while let Some(mut progress) = export.next().await.transpose()? {
                    let Some(archive) = progress.archive.take() else {
                        let _ = reporter.0.try_send(Ok(progress));
                        continue;
                    };
                    let content = archive
                        .content
                        .parse()
                        .map_err(|_| unavailable("the archive's hash is invalid"))?;
                    let hold = service
                        .transfer(&archive.volume, (content, home), &reporter)
                        .await?;
                    return Ok((archive, hold));
                }
                Err(unavailable("the volume's home stopped responding"))
            });
            let fetched = fetched.await;
            drop(export);
            reporter.offer(fetched).await;
        });
        progress
    }

    async fn transfer(
        &self,
        volume: &str,
        (content, from): (Digest, NodeId),
        reporter: &Reporter,
    ) -> Result<Hold, ApiError> {
        let label = Label {
            job: None,
            task: None,
            what: format!("the archive of volume {volume}"),
            from: Some(from),
        };
        let progress_bytes = || {
            let total = self.store().list(content).map_or(0, |list| list.bytes());
            let missing = self.store().missing(content);
            let missing: u64 = missing.iter().map(|chunk| u64::from(chunk.len)).sum();
            (total.saturating_sub(missing), total)
        };
        let fetched = reporter
            .during(
                "transferring",
                progress_bytes,
                self.contents.fetch(content, &label),
            )
            .await;
        fetched.map_err(|error| unavailable(&error.to_string()))?;
        Ok(self.store().hold_transient(content))
    }

    async fn export_volume(
        &self,
        volume: String,
        kind: Option<VolumeKind>,
    ) -> Result<(VolumeArchive, Hold), ApiError> {
        let failed = |problem: String| {
            ApiError::new(
                codes::STORAGE,
                format!("cannot export volume {volume}: {problem}"),
            )
        };
        let kind = match kind {
            None => self.existing_kind(&volume).await?,
            kind => kind,
        };
        let name = volume.clone();
        let before = self
            .handle
            .read(move |engine| before_commands(engine, &name))
            .await?;
        let captured = self
            .capture(std::slice::from_ref(&volume), &before, CopyKind::Requested)
            .await;
        let captured = captured.map_err(|error| match error {
            CaptureError::NoData(_) => {
                let text = format!("there is no volume `{volume}` on {}", self.me.label());
                ApiError::new(codes::NOT_FOUND, text)
            }
            error => failed(error.to_string()),
        })?;
        let mut parts = captured.into_iter().flat_map(|(_, parts)| parts);
        let part = parts.find(|(part, _)| kind.is_none_or(|kind| kind == kind_of(part.in_engine)));
        let (part, hold) = part.ok_or_else(|| failed("it has no data of that kind".to_owned()))?;
        Ok((
            self.describe(volume, kind_of(part.in_engine), part.content),
            hold,
        ))
    }

    fn describe(&self, volume: String, kind: VolumeKind, content: Digest) -> VolumeArchive {
        VolumeArchive {
            volume,
            kind,
            node: self.me.label().to_owned(),
            content: content.to_string(),
            size: self.store().list(content).map_or(0, |list| list.size()),
            replaced: false,
        }
    }

    /// Whether a volume of this kind has files on this node; none if it does not exist.
    async fn has_files(&self, volume: &str, kind: VolumeKind) -> Result<Option<bool>, ApiError> {
        let check = self
            .data
            .check(volume, kind == VolumeKind::Container, None)
            .await;
        let found = check
            .found
            .map_err(|problem| unavailable(&format!("volume {volume}: {problem}")))?;
        Ok(found.map(|found| !found.is_empty))
    }

    /// The kind of volume that has files on this node, or else the one that exists.
    async fn existing_kind(&self, volume: &str) -> Result<Option<VolumeKind>, ApiError> {
        let process = self.has_files(volume, VolumeKind::Process).await?;
        let container = match self.executor.container_engine() {
            Some(_) => self.has_files(volume, VolumeKind::Container).await?,
            None => None,
        };
        if process == Some(true) && container == Some(true) {
            return Err(kind_required(format!(
                "both processes and containers have a volume {volume}"
            )));
        }
        Ok((process != container).then(|| kind_of(container > process)))
    }

    /// Fetches and validates an archive, and checks that it may replace the volume. Changes nothing.
    async fn plan_import(
        &self,
        volume: String,
        (content, from): (Digest, NodeId),
        (kind, force): (Option<VolumeKind>, bool),
        reporter: &Reporter,
    ) -> Result<(Plan, Hold), ApiError> {
        let hold = self.transfer(&volume, (content, from), reporter).await?;
        let list = self
            .store()
            .list(content)
            .filter(|list| list.kind == Kind::File);
        let size = list
            .ok_or_else(|| invalid_archive("it is a directory"))?
            .size();
        let (store, (input, read)) = (self.store().clone(), self.counted(content));
        let validate =
            spawn_blocking(move || normalize(input, VOLUME_ROOT, Holes::Fill, &store, io::sink()));
        let progress_bytes = || (read.load(Ordering::Relaxed), size);
        let comment = match reporter
            .during("validating", progress_bytes, validate)
            .await
        {
            Ok(Ok(comment)) => comment,
            Ok(Err(ContentError::Unfit { problem, .. })) => return Err(invalid_archive(&problem)),
            Ok(Err(error)) => return Err(ApiError::new(codes::STORAGE, error.to_string())),
            Err(error) => return Err(ApiError::internal(error.to_string())),
        };
        let has_engine = self.executor.container_engine().is_some();
        let kind = match kind {
            None => self.existing_kind(&volume).await?,
            kind => kind,
        };
        let mut kinds = [VolumeKind::Process, VolumeKind::Container].into_iter();
        let recorded = kinds.find(|kind| comment.as_deref() == Some(kind.comment()));
        let kind = kind
            .or(recorded)
            .or_else(|| (!has_engine).then_some(VolumeKind::Process));
        let kind = kind.ok_or_else(|| {
            kind_required(format!(
                "volume {volume} could be for processes or containers"
            ))
        })?;
        if kind == VolumeKind::Container && !has_engine {
            let problem = format!("{} has no container runtime", self.me.label());
            return Err(ApiError::invalid(
                "kind",
                problem,
                "choose another --node, or use --kind process",
            ));
        }
        let archive = self.describe(volume, kind, content);
        Ok((
            Plan {
                archive,
                force,
                is_home: true,
            },
            hold,
        ))
    }

    /// Replaces the data while the volume is reserved. Once the replacement has begun, it is completed.
    async fn import_volume(
        &self,
        mut plan: Plan,
        input: (Counted, Arc<AtomicU64>),
        reporter: &Reporter,
    ) -> Result<VolumeArchive, ApiError> {
        let (handle, volume) = (&self.handle, plan.archive.volume.clone());
        let turn = self
            .contents
            .turn(digest(format!("import of {volume}").as_bytes()));
        let busy = |_| {
            ApiError::new(
                codes::BUSY,
                format!("an import of volume {volume} is already in progress"),
            )
        };
        let _turn = turn.try_lock().map_err(busy)?;
        let reserve = |span| Command::ReserveVolume {
            volume: volume.clone(),
            span,
        };
        let vacate = || Command::VacateVolume {
            volume: volume.clone(),
            span: RESERVATION_TTL,
        };
        if !plan.force {
            let remedy = "stop it first, or use --force to replace the data and restart it";
            let reserved = handle.execute(reserve(Some(RESERVATION_TTL))).await;
            reserved.map_err(|error| match error.code == codes::BUSY {
                true => error.with_remedy(remedy),
                false => error,
            })?;
        }
        let replace = async {
            plan.archive.replaced = self.has_files(&volume, plan.archive.kind).await? == Some(true);
            if !plan.force && (plan.archive.replaced || self.has_copy(&volume).await?) {
                let remedy = "use --force to replace it, or import under another name";
                return Err(ApiError::invalid(
                    "force",
                    format!("volume {volume} has data"),
                    remedy,
                ));
            }
            handle.execute(vacate()).await?;
            let renew = async {
                loop {
                    sleep(RENEW_INTERVAL).await;
                    // If the engine has stopped, so has the daemon.
                    let _ = handle.execute(vacate()).await;
                }
            };
            let replace = async {
                let stopped =
                    reporter.during("stopping its tasks", || (0, 0), self.until_unused(&volume));
                reporter.cancellable(stopped).await?;
                self.replace(&plan, input, reporter).await
            };
            tokio::select! {
                replaced = replace => replaced?,
                () = renew => {}
            }
            let name = volume.clone();
            let is_home = move |engine: &Engine| {
                let me = Some(engine.gossip().me());
                engine
                    .volumes()
                    .any(|it| it.volume == name && it.node == me)
            };
            if plan.is_home || handle.read(is_home).await? {
                handle.execute(Command::AdoptImport(volume.clone())).await?;
            }
            Ok(())
        };
        let replaced = replace.await;
        handle.execute(reserve(None)).await?;
        replaced.map(|()| plan.archive)
    }

    /// Whether another node has a requested copy of the volume that is not empty.
    async fn has_copy(&self, volume: &str) -> Result<bool, ApiError> {
        let volume = volume.to_owned();
        let has_copy = move |engine: &Engine| {
            let copies = engine
                .volume_copies()
                .filter(|copy| copy.volume == volume && !copy.is_default);
            copies
                .flat_map(|copy| &copy.parts)
                .any(|part| part.size > EMPTY_ARCHIVE)
        };
        Ok(self.handle.read(has_copy).await?)
    }

    async fn until_unused(&self, volume: &str) -> Result<(), ApiError> {
        let deadline = Instant::now() + STOP_TIMEOUT;
        while Instant::now() < deadline {
            let volume = volume.to_owned();
            if self
                .handle
                .read(move |engine| volumes::users(engine, &volume))
                .await?
                .is_empty()
            {
                return Ok(());
            }
            sleep(PROGRESS_INTERVAL).await;
        }
        Err(ApiError::new(
            codes::TIMEOUT,
            format!("the tasks that use volume {volume} did not stop"),
        ))
    }

    async fn replace(
        &self,
        plan: &Plan,
        (input, read): (Counted, Arc<AtomicU64>),
        reporter: &Reporter,
    ) -> Result<(), ApiError> {
        let VolumeArchive {
            volume, kind, size, ..
        } = &plan.archive;
        let name = volume.clone();
        let term = move |engine: &Engine| {
            engine
                .volumes()
                .find(|home| home.volume == name)
                .map(|home| home.term)
        };
        let term = self.handle.read(term).await?.unwrap_or(0);
        let aside = leftover_name(volume, term);
        let in_engine = *kind == VolumeKind::Container;
        let holes = if in_engine { Holes::Fill } else { Holes::Keep };
        let store = self.store().clone();
        let (sender, pieces) = mpsc::channel(2);
        spawn_blocking(move || {
            let output = BufWriter::with_capacity(CHUNK, PieceWriter(sender.clone()));
            if let Err(error) = normalize(input, VOLUME_ROOT, holes, &store, output) {
                // Otherwise the reader would take the archive for complete.
                let _ = sender.blocking_send(Err(error.into()));
            }
        });
        let data = &self.data;
        let replace = async {
            match in_engine {
                true => {
                    data.replace_in_engine(volume, &aside, ReceiverStream::new(pieces).boxed())
                        .await
                }
                false => {
                    data.replace_dir(volume, &aside, PieceReader::new(pieces))
                        .await
                }
            }
        };
        let progress_bytes = || (read.load(Ordering::Relaxed), *size);
        let replaced = reporter.during("unpacking", progress_bytes, replace).await;
        replaced.map_err(|problem| {
            ApiError::new(
                codes::STORAGE,
                format!("cannot import volume {volume}: {problem}"),
            )
        })
    }

    fn counted(&self, content: Digest) -> (Counted, Arc<AtomicU64>) {
        Counted::new(Chunks::of(self.store().clone(), content))
    }
}

const fn kind_of(in_engine: bool) -> VolumeKind {
    if in_engine {
        VolumeKind::Container
    } else {
        VolumeKind::Process
    }
}

fn kind_required(problem: String) -> ApiError {
    ApiError::invalid("kind", problem, "use --kind process or --kind container")
}

fn invalid_archive(problem: &str) -> ApiError {
    let text = format!("the archive is invalid: {problem}");
    ApiError::new(codes::INVALID, text).with_remedy("nothing was changed")
}

fn unavailable(text: &str) -> ApiError {
    ApiError::new(codes::UNAVAILABLE, text)
}
