//! The main PID of each running task, for the sensors.

use std::sync::Arc;

use parking_lot::Mutex;
use starling_sorted::{SortedMap, SortedSet};

use crate::runner::Key;

/// The main PIDs of an executor's running tasks. Clones share the same map.
#[derive(Clone, Debug, Default)]
pub struct TaskPids(Arc<Mutex<Pids>>);

#[derive(Debug, Default)]
struct Pids {
    main: SortedMap<Key, u32>,
    /// The first processes of the other containers of tasks.
    members: SortedSet<(Key, u32)>,
}

impl TaskPids {
    /// The main PIDs of all running tasks.
    pub fn all(&self) -> SortedMap<Key, u32> {
        self.0.lock().main.clone()
    }

    /// The main PID of a task.
    pub fn of(&self, key: Key) -> Option<u32> {
        self.0.lock().main.get(&key).copied()
    }

    /// Records a task's main PID. A PID of 0 means unknown and is ignored.
    pub fn begin(&self, key: Key, pid: u32) {
        if pid != 0 {
            self.0.lock().main.insert(key, pid);
        }
    }

    /// Removes a task that has exited.
    pub fn end(&self, key: Key) {
        let mut pids = self.0.lock();
        pids.main.remove(&key);
        pids.members.retain(|it| it.0 != key);
    }

    /// Records whether a further container of a task runs, such as a sidecar.
    pub fn set_member(&self, key: Key, pid: u32, runs: bool) {
        match runs && pid != 0 {
            true => self.0.lock().members.insert((key, pid)),
            false => self.0.lock().members.remove(&(key, pid)),
        };
    }

    pub(crate) fn members(&self, key: Key) -> Vec<u32> {
        self.0
            .lock()
            .members
            .range((key, 0)..=(key, u32::MAX))
            .map(|it| it.1)
            .collect()
    }
}
