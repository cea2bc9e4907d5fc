//! The logs of all tasks that ran on a node: retention, and a record of removed logs.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::{Mutex, MutexGuard};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{JobId, TaskId};
use tokio::task::{JoinHandle, spawn_blocking};

use super::removed::Removed;
use super::reserve;
use super::retained::RetainedLogs;
use crate::runner::Key;

/// The logs of a node's tasks. Clones share them.
#[derive(Clone, Debug)]
pub struct Logs {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    dir: PathBuf,
    /// Bytes and tasks.
    bounds: (u64, u64),
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    retained: RetainedLogs,
    removed: Removed,
}

impl Logs {
    /// Scans the logs below the executors' directory. Those of `running` tasks do not count towards the limits.
    pub async fn open(dir: &Path, bounds: (u64, u64), running: SortedSet<Key>) -> Self {
        let removed = Removed::open(dir);
        let retained = RetainedLogs::default();
        let logs = Self {
            shared: Arc::new(Shared {
                dir: dir.to_owned(),
                bounds,
                state: Mutex::new(State { retained, removed }),
            }),
        };
        let taken = logs.in_background(move |shared, state| {
            shared.reserve_space();
            state.retained.scan(&shared.dir, &running);
            shared.trim(state);
        });
        // This fails only if the Tokio runtime shuts down.
        let _ = taken.await;
        logs
    }

    /// Applies retention to the logs of tasks that have just finished.
    pub fn ended(&self, keys: Vec<Key>) {
        // The result is not awaited.
        drop(self.in_background(move |shared, state| {
            for key in keys {
                state.retained.add(&shared.dir, key);
            }
            shared.trim(state);
        }));
    }

    /// The executors' directory, for [`LogReader`](super::LogReader).
    pub fn dir(&self) -> &Path {
        &self.shared.dir
    }

    /// The retention limits for finished tasks: bytes, and number of tasks.
    pub fn bounds(&self) -> (u64, u64) {
        self.shared.bounds
    }

    /// Whether a task's output was removed by retention.
    pub fn is_removed(&self, task: TaskId) -> bool {
        self.shared.state().removed.contains(task)
    }

    /// The jobs with retained or removed logs, each with the time of its last write.
    pub fn jobs(&self) -> SortedMap<JobId, SystemTime> {
        let state = self.shared.state();
        let removed = state
            .removed
            .jobs()
            .map(|job| (job, SystemTime::UNIX_EPOCH));
        let mut jobs: SortedMap<JobId, SystemTime> = removed.collect();
        jobs.extend(state.retained.jobs());
        jobs
    }

    /// Removes all logs and records of jobs that are gone and have no running task on this node. Also restores the disk
    /// reserve, which a full disk may have used up.
    pub async fn forget(&self, jobs: SortedSet<JobId>) {
        let done = self.in_background(move |shared, state| {
            shared.reserve_space();
            if !jobs.is_empty() {
                state.retained.forget(&shared.dir, &jobs);
                state.removed.forget(&jobs);
            }
        });
        let _ = done.await;
    }

    /// Runs disk I/O on a blocking thread.
    fn in_background(
        &self,
        action: impl FnOnce(&Shared, &mut State) + Send + 'static,
    ) -> JoinHandle<()> {
        let shared = Arc::clone(&self.shared);
        spawn_blocking(move || action(&shared, &mut shared.state()))
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn trim(&self, state: &mut State) {
        let (bytes, tasks) = self.bounds;
        let removed = state.retained.trim(&self.dir, bytes, tasks);
        state.removed.add(&removed);
    }

    fn reserve_space(&self) {
        if let Err(error) = reserve::hold(&self.dir) {
            tracing::debug!(%error, "cannot reserve disk space for recording lost output");
        }
    }
}
