//! Monitors whether the disk is writable, from the store's results and periodic checks of the task directory. Each
//! change is reported to the engine and logged. Repeated errors are rate-limited.
//!
//! Any write commits the file system's journal and wears flash storage, so most checks write nothing.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use starling_units::Backoff;
use starling_wire::{Epoch, Outcome, TaskId, Time};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

/// Interval between test writes to a failing disk.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between test writes to a disk that appears to work.
const WRITE_INTERVAL: Duration = Duration::from_secs(3600);
/// A test write that takes longer counts as failed.
const WRITE_TIMEOUT: Duration = Duration::from_secs(15);
/// The data of a test write. About as much as a task needs to start.
const TRIAL: [u8; 16 * 1024] = [0; 16 * 1024];
/// Maximum number of failed starts waiting for a test write.
const MAX_FAILED_STARTS: usize = 1_024;
/// Initial and maximum interval between logs of a repeated failure. It doubles each time.
const MIN_LOG_INTERVAL: Duration = Duration::from_secs(60);
const MAX_LOG_INTERVAL: Duration = Duration::from_secs(3600);

/// An allocation that failed to start, with the reason.
type NotStarted = (TaskId, Epoch, String);
/// The outcome of an allocation.
type Ended = (TaskId, Epoch, Outcome);

/// The health of the disk.
#[derive(Debug)]
pub struct Storage {
    directory: watch::Receiver<Option<String>>,
    /// Failed starts, each of which triggers an immediate test write.
    failed_starts: mpsc::Sender<NotStarted>,
    ends: mpsc::Receiver<Ended>,
    /// Whether the disk was last reported to the engine as failing.
    reported: bool,
    refusals: LogBackoff,
}

impl Storage {
    /// Starts periodic checks of the task directory. They stop when the value is dropped.
    pub fn watch(tasks: PathBuf, interval: Duration) -> Self {
        let (status, directory) = watch::channel(None);
        let (failed_starts, unchecked) = mpsc::channel(MAX_FAILED_STARTS);
        let (ended, ends) = mpsc::channel(MAX_FAILED_STARTS);
        starling_spawn::spawn(monitor_directory(tasks, interval, unchecked, ended, status));
        Self {
            directory,
            failed_starts,
            ends,
            reported: false,
            refusals: LogBackoff::default(),
        }
    }

    /// Waits until the task directory fails or recovers (`None`), or until the outcome of a failed start is determined.
    pub(crate) async fn next(&mut self) -> Option<Ended> {
        tokio::select! {
            Some(ended) = self.ends.recv() => Some(ended),
            Ok(()) = self.directory.changed() => None,
            else => std::future::pending().await,
        }
    }

    /// Checks whether the disk caused a failed start. [`Self::next`] returns the outcome. If the queue is full, the
    /// start is returned as the error.
    pub(crate) fn check_start(&self, start: NotStarted) -> Result<(), NotStarted> {
        self.failed_starts
            .try_send(start)
            .map_err(|error| match error {
                mpsc::error::TrySendError::Full(start)
                | mpsc::error::TrySendError::Closed(start) => start,
            })
    }

    /// Logs the result of a store transaction. Repeated failures are rate-limited.
    pub(crate) fn stored(&mut self, now: Time, result: &Result<(), String>) {
        match result {
            Err(reason) => {
                if let Some(times) = self.refusals.record_failure(now) {
                    tracing::error!(%reason, times, "cannot save the node's state; retrying");
                }
            }
            Ok(()) => {
                if let Some(times) = self.refusals.record_success() {
                    tracing::info!(times, "saving the node's state works again");
                }
            }
        }
    }

    /// Returns a change in the disk's health: the failure reason, or `Some(None)` after a recovery. `store` is the
    /// store's current error.
    pub(crate) fn health_change(&mut self, store: Option<&str>) -> Option<Option<String>> {
        let directory = self.directory.borrow_and_update();
        let failing = store.or(directory.as_deref());
        if failing.is_some() == self.reported {
            return None;
        }
        self.reported = !self.reported;
        match failing {
            Some(reason) => {
                tracing::error!(%reason, "the disk is not writable; the node accepts no tasks until it recovers");
            }
            None => {
                tracing::info!("the disk is writable again; the node accepts tasks")
            }
        }
        Some(failing.map(ToOwned::to_owned))
    }
}

/// Checks `directory` periodically. Writes a test file if the disk appears to fail, after a failed start, and hourly. A
/// check may block, so it runs on a separate thread.
async fn monitor_directory(
    directory: PathBuf,
    interval: Duration,
    mut failed_starts: mpsc::Receiver<NotStarted>,
    ended: mpsc::Sender<Ended>,
    status: watch::Sender<Option<String>>,
) {
    let mut unchecked = Vec::new();
    let mut next_write = Instant::now();
    loop {
        let path = directory.join("trial");
        let is_due = Instant::now() >= next_write;
        if is_due {
            next_write = Instant::now() + WRITE_INTERVAL;
        }
        let must_write = is_due || !unchecked.is_empty() || status.borrow().is_some();
        let mut trial = starling_spawn::spawn_blocking(move || check(&path, must_write));
        let tried = match tokio::time::timeout(WRITE_TIMEOUT, &mut trial).await {
            Ok(tried) => tried,
            Err(_) => {
                let seconds = WRITE_TIMEOUT.as_secs();
                let slow = format!("{}: a write took more than {seconds}s", directory.display());
                status.send_replace(Some(slow.clone()));
                report_ends(&mut unchecked, Some(&slow), &ended).await;
                trial.await
            }
        };
        let failed = match tried {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(format!("{}: {error}", directory.display())),
            Err(error) => Some(error.to_string()),
        };
        status.send_if_modified(|reported| {
            let health_change = reported.is_some() != failed.is_some();
            reported.clone_from(&failed);
            health_change
        });
        report_ends(&mut unchecked, failed.as_deref(), &ended).await;
        let pause = if failed.is_some() {
            RETRY_INTERVAL
        } else {
            interval
        };
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            // None are received when `Storage` was dropped.
            count = failed_starts.recv_many(&mut unchecked, MAX_FAILED_STARTS) => if count == 0 {
                return;
            }
        }
    }
}

/// Reports the outcomes of failed starts. If the disk is the cause, the tasks do not count as failed and can be
/// rescheduled.
async fn report_ends(
    unchecked: &mut Vec<NotStarted>,
    failing: Option<&str>,
    ended: &mpsc::Sender<Ended>,
) {
    for (task, epoch, reason) in unchecked.drain(..) {
        let outcome = match failing {
            Some(failing) => Outcome::Moved(format!("the disk is not writable: {failing}")),
            None => Outcome::NotStarted(reason),
        };
        // The receiver is dropped at shutdown.
        let _ = ended.send((task, epoch, outcome)).await;
    }
}

/// Writes the test file, unless that is optional and the disk appears to work.
fn check(path: &Path, must_write: bool) -> std::io::Result<()> {
    if !must_write && appears_writable(path) {
        return Ok(());
    }
    // A new file also needs a free inode. If the removal fails, so does the write.
    let _ = std::fs::remove_file(path);
    // A full, read-only or missing disk fails the write even without a sync.
    let mut file = std::fs::File::create(path)?;
    file.write_all(&TRIAL)?;
    file.set_len(0)
}

/// Whether the test file can be opened for writing, and its file system has free blocks and inodes. The mount flags are
/// not enough, because ext4 can become read-only after an error without changing them.
fn appears_writable(path: &Path) -> bool {
    let file = std::fs::File::options().write(true).open(path);
    let space = file.ok().and_then(|file| rustix::fs::fstatvfs(file).ok());
    space.is_some_and(|space| {
        let has_inodes = space.f_files == 0 || space.f_favail > 0;
        has_inodes && space.f_bavail.saturating_mul(space.f_frsize) >= TRIAL.len() as u64
    })
}

/// Limits the logging of a repeated failure with exponential backoff.
#[derive(Debug, Default)]
struct LogBackoff {
    /// Failures since the last log entry.
    times: u32,
    /// The earliest time for the next log entry, and the current interval.
    quiet: Option<(Time, Duration)>,
    /// Whether a failure was logged and has not been followed by a success.
    logged: bool,
}

impl LogBackoff {
    /// Records a failure. If it should be logged, returns the number of failures since the last entry.
    fn record_failure(&mut self, now: Time) -> Option<u32> {
        self.times += 1;
        let pause = match self.quiet {
            Some((until, _)) if now < until => return None,
            Some((until, pause)) if now.since(until) < MAX_LOG_INTERVAL => {
                Backoff::new(MIN_LOG_INTERVAL, MAX_LOG_INTERVAL).after(pause)
            }
            _ => MIN_LOG_INTERVAL,
        };
        self.quiet = Some((now + pause, pause));
        self.logged = true;
        Some(std::mem::take(&mut self.times))
    }

    /// Records a success. If the recovery should be logged, returns the number of failures since the last entry.
    fn record_success(&mut self) -> Option<u32> {
        std::mem::take(&mut self.logged).then(|| std::mem::take(&mut self.times))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_persistent_failure_is_logged_with_backoff_and_a_count() {
        let mut refusals = LogBackoff::default();
        let logged: Vec<(u64, u32)> = (0..7200)
            .filter_map(|second| {
                let now = Time::ZERO + Duration::from_secs(second);
                Some((second, refusals.record_failure(now)?))
            })
            .collect();
        assert_eq!(logged[..4], [(0, 1), (60, 60), (180, 120), (420, 240)]);
        assert!(logged.len() < 10, "{logged:?}");
        assert!(refusals.record_success().is_some());
        assert!(
            refusals.record_success().is_none(),
            "the recovery is logged once"
        );
        // An intermittent failure is rate-limited too.
        let mut logged = 0;
        for second in 7200..7800 {
            let now = Time::ZERO + Duration::from_secs(second);
            logged += u32::from(refusals.record_failure(now).is_some())
                + u32::from(refusals.record_success().is_some());
        }
        assert!(logged <= 2, "{logged}");
    }

    #[test]
    fn each_change_is_reported_once() {
        let (status, directory) = watch::channel(None);
        let mut storage = Storage {
            directory,
            failed_starts: mpsc::channel(1).0,
            ends: mpsc::channel(1).1,
            reported: false,
            refusals: LogBackoff::default(),
        };
        assert_eq!(storage.health_change(None), None);
        status.send_replace(Some("read-only".into()));
        assert_eq!(storage.health_change(None), Some(Some("read-only".into())));
        assert_eq!(storage.health_change(Some("full")), None);
        status.send_replace(None);
        assert_eq!(storage.health_change(Some("full")), None);
        assert_eq!(storage.health_change(None), Some(None));
        assert_eq!(storage.health_change(None), None);
    }

    #[tokio::test]
    async fn a_missing_directory_and_its_return_are_detected() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("tasks");
        std::fs::create_dir(&directory).unwrap();
        let mut storage = Storage::watch(directory.clone(), Duration::from_secs(15));
        let task = TaskId {
            job: starling_wire::JobId(7),
            index: 0,
        };
        let start = || (task, 1, "there is no such program".to_owned());
        storage.check_start(start()).unwrap();
        let well = storage.next().await.unwrap();
        assert_eq!(well, (task, 1, Outcome::NotStarted(start().2)));

        std::fs::remove_dir_all(&directory).unwrap();
        storage.check_start(start()).unwrap();
        let mut ended = None;
        while ended.is_none() {
            ended = storage.next().await;
        }
        assert!(
            matches!(ended, Some((_, _, Outcome::Moved(_)))),
            "{ended:?}"
        );
        let reason = storage.health_change(None).unwrap().unwrap();
        assert!(reason.contains("tasks"), "{reason}");
        std::fs::create_dir(&directory).unwrap();
        while storage.health_change(None).is_none() {
            assert_eq!(storage.next().await, None);
        }
    }

    #[test]
    fn checking_a_working_disk_writes_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("trial");
        check(&path, false).unwrap();
        let file = std::fs::File::open(&path).unwrap();
        assert_eq!(file.metadata().unwrap().len(), 0);
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
        let is_untouched = || path.metadata().unwrap().modified().unwrap() == std::time::UNIX_EPOCH;
        check(&path, false).unwrap();
        assert!(is_untouched());
        check(&path, true).unwrap();
        assert!(!is_untouched());
    }
}
