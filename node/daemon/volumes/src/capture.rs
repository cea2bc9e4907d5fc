//! Crash-consistent copies of volumes: their content is what a power cut at one instant would have left.
//!
//! The volumes are read while their tasks run, until another pass would not be much shorter. If anything is still
//! changing, the tasks are frozen for a last pass. The archives are written after the thaw.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use starling_content::{ContentError, Hold, Holes, IdleFiles, List, Pass, Snapshot};
use starling_engine::{Engine, Inside};
use starling_exec::{FreezeError, VOLUME_ROOT};
use starling_sorted::{Order as _, SortedSet};
use starling_wire::volume_copies::CopyKind;
use starling_wire::{Digest, Epoch, JobId, JobSpec, TaskId, VolumePart};
use tokio::io::AsyncWriteExt as _;
use tokio::time::{Instant, timeout};

use super::{VolumeTransfers, workers};

/// Maximum time for the command before a copy.
const BEFORE_TIMEOUT: Duration = Duration::from_secs(600);
/// Maximum duration of a freeze.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(120);
/// The same for a copy that was not requested. It leaves time for the thaw within a second.
const SHORT_FREEZE_TIMEOUT: Duration = Duration::from_millis(700);
/// Maximum number of passes before a freeze.
const MAX_LIVE_PASSES: u32 = 4;
/// A pass of this duration is short enough for a freeze.
const SHORT_PASS_DURATION: Duration = Duration::from_millis(100);
/// Maximum number of freezes for one copy.
const ATTEMPTS: u32 = 3;

/// An error in capturing volumes.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CaptureError {
    #[error("the pre-copy command failed: {0}")]
    Before(String),
    #[error("the data of volume {0} is not on this node")]
    NoData(String),
    #[error("{0}")]
    Engine(String),
    #[error("{0}")]
    Content(ContentError),
    #[error("{0}; start the node with a larger --content-cache")]
    CacheFull(ContentError),
    #[error(transparent)]
    Freeze(FreezeError),
    #[error(
        "its changing files cannot be read within the maximum freeze of {}s; run the daemon as root, and keep the \
         volume on XFS or Btrfs",
        FREEZE_TIMEOUT.as_secs()
    )]
    TooSlow,
    #[error("its tasks would be frozen for more than a second")]
    TooBusy,
    #[error("it changed while its tasks were frozen; stop other programs from writing to it")]
    Disturbed,
    #[error("cannot use a temporary file: {0}")]
    Io(#[from] std::io::Error),
    #[error("cannot read the volume: {0}")]
    Thread(std::io::Error),
    #[error("the daemon is shutting down")]
    ShuttingDown,
}

impl From<ContentError> for CaptureError {
    fn from(error: ContentError) -> Self {
        match error {
            ContentError::Full { .. } => Self::CacheFull(error),
            error => Self::Content(error),
        }
    }
}

impl From<FreezeError> for CaptureError {
    fn from(error: FreezeError) -> Self {
        match error {
            FreezeError::TimedOut(_) => Self::TooSlow,
            error => Self::Freeze(error),
        }
    }
}

/// A volume's data for processes or for containers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PartId {
    /// Index into the list of volumes.
    pub(crate) volume: usize,
    pub(crate) in_engine: bool,
}

/// A part as it was at the instant of the capture.
pub(crate) enum Frozen {
    Snapshot(Box<Snapshot>),
    /// The container runtime's archive, in the store.
    Stored(VolumePart, Hold),
    /// The same in a temporary file.
    File(std::fs::File),
}

type Captured = (PartId, Frozen);

/// One capture in progress. Dropping it cancels the work on blocking threads.
pub(crate) struct Capture<'a> {
    idle: IdleFiles,
    kind: CopyKind,
    service: &'a VolumeTransfers,
    volumes: &'a [String],
    snapshots: Vec<(PartId, Snapshot)>,
    /// Parts that only the container runtime can read. It reads them completely during the freeze.
    exported: Vec<PartId>,
    cancelled: Arc<AtomicBool>,
}

impl Drop for Capture<'_> {
    fn drop(&mut self) {
        self.cancelled.store(true, Ordering::Relaxed);
    }
}

impl VolumeTransfers {
    /// Runs the `before` commands, then stores these volumes as they are at one instant. The result has the order of
    /// `volumes`. Dropping the future thaws the tasks.
    pub(crate) async fn capture(
        &self,
        volumes: &[String],
        before: &[Inside],
        kind: CopyKind,
    ) -> Result<Vec<(String, Vec<(VolumePart, Hold)>)>, CaptureError> {
        let (capture, parts) = match self.freeze(volumes, before, IdleFiles::Stored, kind).await {
            Err(CaptureError::TooSlow) if !kind.is_requested() => {
                return Err(CaptureError::TooBusy);
            }
            frozen => frozen?,
        };
        let mut all: Vec<_> = volumes
            .iter()
            .map(|name| (name.clone(), Vec::new()))
            .collect();
        for (id, mut part) in parts {
            if let Frozen::Snapshot(snapshot) = part {
                part = capture.hold(id, blocking(move || snapshot.finish()).await?);
            }
            if let Frozen::Stored(part, hold) = part {
                if let Some(previous) = self.data.note_capture(&volumes[id.volume], &part) {
                    self.store().discard(previous);
                }
                all[id.volume].1.push((part, hold));
            }
        }
        Ok(all)
    }

    /// The first half of [`Self::capture`]. The snapshots are usable until the capture is dropped.
    pub(crate) async fn freeze<'a>(
        &'a self,
        volumes: &'a [String],
        before: &[Inside],
        idle: IdleFiles,
        kind: CopyKind,
    ) -> Result<(Capture<'a>, Vec<Captured>), CaptureError> {
        for inside in before {
            let executors = &self.executor;
            let run = executors.run_command((inside.task, inside.epoch), &inside.command);
            let ended = timeout(BEFORE_TIMEOUT, run).await;
            let ended = ended.map_err(|_| CaptureError::Before("it timed out".to_owned()))?;
            ended.map_err(|error| CaptureError::Before(error.to_string()))?;
        }
        let mut capture = Capture {
            idle,
            kind,
            service: self,
            volumes,
            snapshots: Vec::new(),
            exported: Vec::new(),
            cancelled: Arc::default(),
        };
        capture.find_parts().await?;
        let mut parts = capture.reach_consistency().await?;
        parts.extend(
            capture
                .snapshots
                .drain(..)
                .map(|(id, snapshot)| (id, Frozen::Snapshot(Box::new(snapshot)))),
        );
        parts.order_by_key(|(id, _)| *id);
        Ok((capture, parts))
    }
}

impl Capture<'_> {
    const fn max_freeze(&self) -> Duration {
        match self.kind {
            CopyKind::Requested => FREEZE_TIMEOUT,
            CopyKind::Default | CopyKind::Move => SHORT_FREEZE_TIMEOUT,
        }
    }

    async fn find_parts(&mut self) -> Result<(), CaptureError> {
        let containers = self.service.executor.containers();
        for (volume, name) in self.volumes.iter().enumerate() {
            let id = |in_engine| PartId { volume, in_engine };
            let directory = self.service.data.directory(name);
            let stored = containers.stored_name(name);
            let in_engine = containers.volume_mountpoint(&stored).await;
            let in_engine = in_engine
                .map_err(|error| CaptureError::Engine(error.to_string()))?
                .is_some();
            match directory {
                Some(directory) => self.add_snapshot(id(false), directory, Holes::Keep).await?,
                None if in_engine => {}
                None => return Err(CaptureError::NoData(name.clone())),
            }
            if in_engine {
                match containers.readable_volume(&stored).await {
                    Some(directory) => self.add_snapshot(id(true), directory, Holes::Fill).await?,
                    None => self.exported.push(id(true)),
                }
            }
        }
        Ok(())
    }

    async fn add_snapshot(
        &mut self,
        id: PartId,
        directory: PathBuf,
        holes: Holes,
    ) -> Result<(), CaptureError> {
        let (store, cancelled) = (self.service.store().clone(), Arc::clone(&self.cancelled));
        let mut snapshot =
            blocking(move || Snapshot::new(&store, &directory, VOLUME_ROOT, holes, cancelled))
                .await?;
        snapshot.set_idle_files(self.idle);
        self.snapshots.push((id, snapshot));
        Ok(())
    }

    /// Advances all snapshots to the same instant. Returns the parts that the container runtime exported at that
    /// instant.
    async fn reach_consistency(&mut self) -> Result<Vec<Captured>, CaptureError> {
        let mut attempt = 1;
        loop {
            if self.live_passes().await? == Pass::Unchanged && self.exported.is_empty() {
                return Ok(Vec::new());
            }
            match self.last_pass().await {
                Err(CaptureError::Disturbed | CaptureError::Freeze(FreezeError::Interrupted))
                    if attempt < ATTEMPTS && self.kind.is_requested() =>
                {
                    attempt += 1
                }
                result => return result,
            }
        }
    }

    /// Reads the volumes while their tasks run. The duration of the last pass predicts that of the freeze.
    async fn live_passes(&mut self) -> Result<Pass, CaptureError> {
        let (mut passes, mut previous) = (0, Duration::MAX);
        loop {
            let start = Instant::now();
            let pass = self.pass(false).await?;
            let duration = start.elapsed();
            passes += 1;
            let is_shrinking = duration > SHORT_PASS_DURATION && duration < previous / 2;
            if pass == Pass::Unchanged {
                return Ok(pass);
            }
            if passes > 1 && (!is_shrinking || passes == MAX_LIVE_PASSES) {
                return (duration < self.max_freeze())
                    .then_some(pass)
                    .ok_or(CaptureError::TooSlow);
            }
            previous = duration;
        }
    }

    async fn pass(&mut self, is_frozen: bool) -> Result<Pass, CaptureError> {
        let mut snapshots = std::mem::take(&mut self.snapshots);
        let (snapshots, pass) = blocking(move || {
            let mut pass = Pass::Unchanged;
            for (_, snapshot) in &mut snapshots {
                pass = pass.max(snapshot.update(is_frozen)?);
            }
            Ok((snapshots, pass))
        })
        .await?;
        self.snapshots = snapshots;
        Ok(pass)
    }

    /// Reads the volumes while no task can write to them.
    async fn last_pass(&mut self) -> Result<Vec<Captured>, CaptureError> {
        let writers = self.writers().await?;
        let exported = match writers.is_empty() {
            true => self.read_all().await?,
            false => self.read_frozen(&writers).await?,
        };
        self.check_writers(&writers).await.map(|()| exported)
    }

    async fn read_frozen(
        &mut self,
        writers: &[(TaskId, Epoch)],
    ) -> Result<Vec<Captured>, CaptureError> {
        let volumes = self.volumes.join(",");
        let executors = &self.service.executor;
        let mut frozen = executors.freeze(writers, self.max_freeze()).await?;
        let read = self.read_all();
        tokio::pin!(read);
        let in_time = tokio::select! {
            exported = &mut read => Some(exported),
            () = frozen.interrupted() => None,
        };
        let thawed = frozen.thaw().await;
        match &thawed {
            Ok(duration) => {
                let (tasks, freeze_ms) = (writers.len(), duration.as_millis());
                tracing::info!(%volumes, tasks, freeze_ms, "froze tasks to copy their volumes");
            }
            Err(error) => tracing::warn!(%volumes, %error, "a freeze for a volume copy failed"),
        }
        let exported = match (in_time, &thawed) {
            (Some(exported), _) => exported,
            // The pass has the snapshots, which a retry needs.
            (None, Err(FreezeError::Interrupted)) => read.await,
            (None, _) => Err(CaptureError::TooSlow),
        };
        let exported = exported?;
        thawed?;
        Ok(exported)
    }

    async fn read_all(&mut self) -> Result<Vec<Captured>, CaptureError> {
        if self.pass(true).await? == Pass::Disturbed {
            return Err(CaptureError::Disturbed);
        }
        let mut parts = Vec::new();
        for id in &self.exported {
            let containers = self.service.executor.containers();
            let mut archive =
                containers.volume_archive(&containers.stored_name(&self.volumes[id.volume]));
            if self.idle == IdleFiles::Stored {
                let content = self.service.contents.import(archive, 0).await;
                parts.push((*id, self.hold(*id, content.map_err(CaptureError::Engine)?)));
                continue;
            }
            let mut file = tokio::fs::File::from_std(self.service.store().temporary_file()?);
            while let Some(piece) = archive.next().await {
                file.write_all(&piece.map_err(|error| CaptureError::Engine(error.to_string()))?)
                    .await?;
            }
            file.flush().await?;
            parts.push((*id, Frozen::File(file.into_std().await)));
        }
        Ok(parts)
    }

    /// The tasks on this node that use any of the volumes.
    async fn writers(&self) -> Result<Vec<(TaskId, Epoch)>, CaptureError> {
        let volumes = self.volumes.to_vec();
        let writers = self
            .service
            .handle
            .read(move |engine| users(engine, &volumes));
        writers.await.map_err(|_| CaptureError::ShuttingDown)
    }

    /// Fails if a task has started since `known` was determined.
    async fn check_writers(&self, known: &[(TaskId, Epoch)]) -> Result<(), CaptureError> {
        let is_known = self
            .writers()
            .await?
            .iter()
            .all(|task| known.contains(task));
        is_known
            .then_some(())
            .ok_or(CaptureError::Freeze(FreezeError::Interrupted))
    }

    fn hold(&self, id: PartId, (content, list): (Digest, List)) -> Frozen {
        let part = VolumePart {
            in_engine: id.in_engine,
            size: list.size(),
            content,
        };
        Frozen::Stored(part, self.service.store().hold_transient(content))
    }
}

/// The unfinished tasks on this node that use any of these volumes.
fn users(engine: &Engine, volumes: &[String]) -> Vec<(TaskId, Epoch)> {
    let uses = |spec: &JobSpec| volumes.iter().any(|volume| spec.uses_volume(volume));
    let jobs = engine
        .hosted()
        .filter(|hosted| hosted.spec.is_some_and(uses));
    let jobs: SortedSet<JobId> = jobs.map(|hosted| hosted.job).collect();
    let open = engine
        .held()
        .filter(|held| held.ended.is_none() && jobs.contains(&held.task.job));
    open.map(|held| (held.task, held.epoch)).collect()
}

/// The `before` commands of a volume, each inside one running task of its job.
pub(crate) fn before_commands(engine: &Engine, volume: &str) -> Vec<Inside> {
    let commands = engine.hosted().filter_map(|hosted| {
        let line = &hosted.spec?.volume_copies.get(volume)?.before;
        let held = engine
            .held()
            .find(|held| held.runs && held.task.job == hosted.job)?;
        (!line.is_empty()).then(|| Inside {
            task: held.task,
            epoch: held.epoch,
            command: ["sh", "-c", line].map(str::to_owned).to_vec(),
        })
    });
    commands.collect()
}

pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ContentError> + Send + 'static,
) -> Result<T, CaptureError> {
    Ok(workers::run(work).await.map_err(CaptureError::Thread)??)
}
