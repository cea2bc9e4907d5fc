//! Kills the processes of tasks whose runner died, or is paused while their leases expire. A process is killed only if
//! it provably belongs to the task: its PID and start time were recorded during this boot, or it carries the task's
//! mark.

use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Signal, kill_process_group};
use starling_sorted::SortedSet;

use super::journal::{JournalState, JournaledTask};
use super::marks;
use crate::{clock, procfs};

/// Maximum wait for killed processes to exit.
pub(crate) const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of scans for marked processes.
const SWEEPS: usize = 8;

/// A task that may have processes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StartedTask {
    /// Its numeric mark.
    pub(crate) mark: u64,
    /// The PID and start time of its main process, if known.
    pub(crate) process: Option<(u32, u64)>,
}

/// A unique mark for this runner.
pub(super) fn own_mark(boot: &str) -> String {
    runner_mark(boot, std::process::id())
}

/// The mark of a task of the runner with this pid.
pub fn mark_of(runner: u32, (task, epoch): super::Key) -> u64 {
    let runner = runner_mark(&procfs::boot_id(), runner);
    marks::number(&marks::text(&runner, task, epoch))
}

fn runner_mark(boot: &str, pid: u32) -> String {
    let start = procfs::stat(pid).map_or(0, |stat| stat.start);
    let boot = boot.get(..8).unwrap_or("unknown");
    format!("{boot}-{pid}-{start}")
}

/// Kills the processes of the journaled tasks that have not ended.
pub(super) fn kill_orphans(memory: &JournalState, boot: &str) {
    if boot.is_empty() || memory.boot != boot {
        return;
    }
    let started = |((task, epoch), known): (&super::Key, &JournaledTask)| {
        let process = match known {
            JournaledTask::Ended(_) => return None,
            JournaledTask::Starting => None,
            JournaledTask::Started { pid, start } => Some((*pid, *start)),
        };
        let mark = marks::number(&marks::text(&memory.mark, *task, *epoch));
        Some(StartedTask { mark, process })
    };
    let started: Vec<StartedTask> = memory.tasks.iter().filter_map(started).collect();
    kill_all(&started, EXIT_TIMEOUT);
}

/// Kills all processes of these tasks and waits up to `timeout`. Returns whether they are gone.
pub(crate) fn kill_all(tasks: &[StartedTask], timeout: Duration) -> bool {
    if tasks.is_empty() {
        return true;
    }
    let deadline = clock::now() + timeout;
    let mut killed = Vec::new();
    for (pid, start) in tasks.iter().filter_map(|task| task.process) {
        if procfs::stat(pid).is_some_and(|stat| stat.start == start && stat.group == pid)
            && let Some(group) = procfs::pid(pid)
        {
            let _ = kill_process_group(group, Signal::KILL);
            killed.push(pid);
        }
    }
    // Find processes that left their group, lost their leader, or were started just as the runner died. Repeat, because
    // they may have forked.
    let marks = tasks.iter().map(|task| task.mark).collect();
    for _ in 0..SWEEPS {
        let found = sweep(&marks);
        if found.is_empty() {
            break;
        }
        killed.extend(found);
        wait_for(&killed, deadline);
    }
    wait_for(&killed, deadline)
}

/// Kills every process that carries one of these marks, and its descendants.
fn sweep(marks: &SortedSet<u64>) -> Vec<u32> {
    let is_alive = |pid: &u32| procfs::stat(*pid).is_some_and(|stat| !stat.zombie);
    let is_marked = |pid: &u32| marks::read(*pid).is_some_and(|mark| marks.contains(&mark));
    let marked = procfs::pids().into_iter().filter(is_marked);
    let found: SortedSet<u32> = marked.flat_map(procfs::Tree::of).filter(is_alive).collect();
    for pid in &found {
        procfs::signal(*pid, Signal::KILL);
    }
    found.into_iter().collect()
}

/// Waits until the killed processes are gone, so that "lost" means that they no longer run.
fn wait_for(killed: &[u32], deadline: Instant) -> bool {
    let alive = |pid: &u32| procfs::stat(*pid).is_some_and(|stat| !stat.zombie);
    while killed.iter().any(alive) {
        if clock::now() >= deadline {
            return false;
        }
        thread::sleep(Duration::from_millis(2));
    }
    true
}
