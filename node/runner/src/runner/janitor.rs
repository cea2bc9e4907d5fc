//! Cleans up after tasks: non-empty working directories, control groups, and old logs if the daemon does not enforce
//! retention itself. It also moves running tasks to their control groups. It has its own thread, because these
//! operations may be slow and the runner's loop must not block.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use starling_sorted::{SortedMap, SortedSet};

use super::{Key, marks};
use crate::cgroup::{GROUP_PREFIX, TaskGroup};
use crate::logs::retained::RetainedLogs;
use crate::user_spawner::is_spawner;
use crate::{paths, procfs};

/// Capacity of the queue. When it is full, the runner blocks.
const QUEUE: usize = 1024;

/// Maximum number of scans for processes that were forked during a move.
const MOVE_ROUNDS: usize = 8;

/// A cleanup request.
#[derive(Debug)]
enum Chore {
    Tree(PathBuf),
    Group(TaskGroup),
    Move(SortedMap<u64, Vec<PathBuf>>),
    Logs(Key),
    Bounds(Option<(u64, u64)>),
    Done(SyncSender<()>),
}

/// The runner's side of the janitor.
#[derive(Debug)]
pub(super) struct Janitor {
    chores: SyncSender<Chore>,
}

impl Janitor {
    /// Starts the thread.
    pub(super) fn start() -> std::io::Result<Self> {
        let (chores, waiting) = sync_channel(QUEUE);
        let worker = thread::Builder::new()
            .name("janitor".into())
            .stack_size(256 << 10);
        worker.spawn(move || work(&waiting))?;
        Ok(Self { chores })
    }

    /// Removes a directory recursively.
    pub(super) fn remove_tree(&self, path: PathBuf) {
        let _ = self.chores.send(Chore::Tree(path));
    }

    /// Kills the processes in a task's control groups and removes the groups.
    pub(super) fn remove_group(&self, group: TaskGroup) {
        let _ = self.chores.send(Chore::Group(group));
    }

    /// Moves the processes with each mark to the groups of these `cgroup.procs` files.
    pub(super) fn move_to_groups(&self, moves: SortedMap<u64, Vec<PathBuf>>) {
        let _ = self.chores.send(Chore::Move(moves));
    }

    /// Registers the logs of a finished task for retention.
    pub(super) fn keep_logs(&self, key: Key) {
        let _ = self.chores.send(Chore::Logs(key));
    }

    /// Sets the log retention limits, in bytes and tasks. `None` leaves retention to the daemon.
    pub(super) fn bound_logs(&self, bounds: Option<(u64, u64)>) {
        let _ = self.chores.send(Chore::Bounds(bounds));
    }

    /// Waits until all queued requests are done.
    pub(super) fn finish(&self) {
        let (done, wait) = sync_channel(1);
        if self.chores.send(Chore::Done(done)).is_ok() {
            let _ = wait.recv();
        }
    }
}

/// Scans all processes, because commands that run inside a task are not descendants of the runner.
fn move_processes(moves: &SortedMap<u64, Vec<PathBuf>>) {
    // The runner carries a task's mark while it starts that task.
    let mut seen = SortedSet::from([std::process::id()]);
    for _ in 0..MOVE_ROUNDS {
        let mut has_moved = false;
        for pid in procfs::pids().into_iter().filter(|pid| seen.insert(*pid)) {
            let Some(files) = marks::read(pid).and_then(|mark| moves.get(&mark)) else {
                continue;
            };
            // Leaving a frozen group would resume the process.
            let groups = fs::read_to_string(format!("/proc/{pid}/cgroup"));
            if groups.is_ok_and(|groups| !groups.contains(GROUP_PREFIX)) && !is_spawner(pid) {
                for file in files {
                    has_moved |= fs::write(file, pid.to_string()).is_ok();
                }
            }
        }
        if !has_moved {
            return;
        }
    }
}

fn work(waiting: &Receiver<Chore>) {
    let here = Path::new("");
    let mut logs = RetainedLogs::default();
    let mut bounds = None;
    for chore in waiting {
        match chore {
            Chore::Tree(path) => drop(fs::remove_dir_all(path)),
            Chore::Group(group) => group.destroy(),
            Chore::Move(moves) => move_processes(&moves),
            Chore::Logs(key) if bounds.is_some() => logs.add(here, key),
            Chore::Logs(_) => {}
            Chore::Bounds(wanted) => {
                if bounds.is_none() && wanted.is_some() {
                    // No process task of an earlier runner is alive, but containers may be.
                    logs.scan(here, &paths::keys(&here.join(paths::CONTAINERS)));
                }
                bounds = wanted;
            }
            Chore::Done(done) => drop(done.send(())),
        }
        if let Some((bytes, tasks)) = bounds {
            logs.trim(here, bytes, tasks);
        }
    }
}
