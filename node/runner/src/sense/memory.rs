//! Measures the memory of each task on demand.

use std::fs;

use starling_wire::{Epoch, TaskId};

use super::MAX_PROCESSES;
use crate::procfs::Tree;
use crate::task_pids::TaskPids;

/// The resident memory of each running task, in bytes, summed over its processes. Shared pages count once per process.
pub fn task_memory(tasks: &[TaskPids]) -> Vec<(TaskId, Epoch, u64)> {
    let mut left = MAX_PROCESSES;
    let mut found = Vec::new();
    for ((task, epoch), first) in tasks.iter().flat_map(TaskPids::all) {
        let processes: Vec<u32> = Tree::of(first).take(left).collect();
        left -= processes.len();
        let each = processes.into_iter().filter_map(resident);
        let bytes: u64 = each.map(|(private, shared)| private + shared).sum();
        if bytes > 0 {
            found.push((task, epoch, bytes));
        }
    }
    found
}

/// A task's working set in bytes. `accounted` is that of its control group, which lacks the memory that a process had
/// before it was moved there. Without a group, the processes are assumed to share their file and shared memory pages.
pub(super) fn working_set(processes: &[u32], accounted: Option<u64>) -> u64 {
    let (private, shared): (Vec<u64>, Vec<u64>) =
        processes.iter().copied().filter_map(resident).unzip();
    match accounted {
        Some(bytes) => private.into_iter().fold(bytes, u64::max),
        None => private.into_iter().chain(shared.into_iter().max()).sum(),
    }
}

/// The anonymous and the other resident memory of a process, in bytes.
fn resident(pid: u32) -> Option<(u64, u64)> {
    let page = u64::try_from(rustix::param::page_size()).unwrap_or(4096);
    let text = fs::read_to_string(format!("/proc/{pid}/statm")).ok()?;
    let mut pages = text.split_whitespace().skip(1).map(str::parse::<u64>);
    let (all, shared) = (pages.next()?.ok()?, pages.next()?.ok()?);
    Some((all.saturating_sub(shared) * page, shared * page))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use starling_wire::JobId;

    use super::*;

    #[test]
    fn a_task_has_the_memory_of_its_processes() {
        let tasks = TaskPids::default();
        let task = TaskId {
            job: JobId(1),
            index: 0,
        };
        tasks.begin((task, 1), std::process::id());
        let tasks = [tasks];
        let found = task_memory(&tasks);
        assert!(matches!(found[..], [(of, 1, bytes)] if of == task && bytes > 1 << 20));
        tasks[0].end((task, 1));
        assert_eq!(task_memory(&tasks), []);
    }
}
