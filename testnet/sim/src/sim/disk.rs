//! Simulated disks, which have latency and can fail or stall. Writes are ordered by the daemon's own [`GroupCommit`].

mod handlers;

use std::time::Duration;

use rand::{Rng, RngExt};
use starling_engine::{GroupCommit, Transaction};
use starling_sorted::SortedMap;
use starling_wire::Time;

/// Interval at which a stalled disk is checked for recovery.
const STALL_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The share of writes that are on disk although they were reported as failed.
const UNCONFIRMED: f64 = 0.1;

/// The health of a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    /// Writes succeed.
    #[default]
    Healthy,
    /// Writes fail, as on a full or read-only disk.
    Refuses,
    /// Writes do not complete.
    Stalls,
}

/// A machine's disk. Unsynced writes are lost in a crash.
pub struct Disk {
    /// The synced rows.
    pub rows: SortedMap<Vec<u8>, Vec<u8>>,
    /// Minimum and maximum sync time.
    pub sync: (Duration, Duration),
    /// Multiplier of the sync time.
    pub slow: f64,
    /// The disk's health.
    pub condition: Condition,
    commit: GroupCommit,
    /// The transaction in progress.
    writing: Option<Transaction>,
    /// Time of the next check for pending writes.
    due: Option<Time>,
    /// Whether the engine has been notified that the disk is failing.
    failure_reported: bool,
}

impl Disk {
    pub(super) fn new(sync: (Duration, Duration)) -> Self {
        Self {
            rows: SortedMap::new(),
            sync,
            slow: 1.0,
            condition: Condition::Healthy,
            commit: GroupCommit::default(),
            writing: None,
            due: None,
            failure_reported: false,
        }
    }

    /// Discards pending writes after a daemon exits. The write in progress may still reach the disk. Returns whether it
    /// did.
    pub(super) fn abandon(&mut self, rng: &mut impl Rng) -> bool {
        self.commit = GroupCommit::default();
        (self.due, self.failure_reported) = (None, false);
        let writing = self.writing.take();
        let written = writing.filter(|_| self.condition == Condition::Healthy && rng.random());
        if let Some(written) = &written {
            self.write(written.rows.iter().cloned());
        }
        written.is_some()
    }

    pub(super) fn write(&mut self, rows: impl IntoIterator<Item = (Vec<u8>, Option<Vec<u8>>)>) {
        for (key, value) in rows {
            match value {
                Some(value) => self.rows.insert(key, value),
                None => self.rows.remove(&key),
            };
        }
    }

    fn sync_time(&self, rng: &mut impl Rng) -> Duration {
        let (least, most) = (self.sync.0.as_micros(), self.sync.1.as_micros());
        let took = if least < most {
            rng.random_range(least..=most)
        } else {
            least
        };
        let took = Duration::from_micros(u64::try_from(took).unwrap_or(u64::MAX));
        took.mul_f64(self.slow)
    }
}
