//! Measures the memory of each task on demand.

use std::fs;

use starling_wire::{Epoch, TaskId};

use super::MAX_PROCESSES;
use super::group::Group;
use crate::procfs::Tree;
use crate::task_pids::TaskPids;

/// The working set of each running task, in bytes. Pages that its processes share count once.
pub fn task_memory(tasks: &[TaskPids]) -> Vec<(TaskId, Epoch, u64)> {
    let mut left = MAX_PROCESSES;
    let mut found = Vec::new();
    for ((task, epoch), first) in tasks.iter().flat_map(TaskPids::all) {
        let processes: Vec<u32> = Tree::of(first).take(left).collect();
        left -= processes.len();
        let group = Group::of(first, std::process::id());
        let bytes = working_set(&processes, group.as_ref().and_then(Group::working_set));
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
    fn the_shared_pages_of_a_task_count_once() {
        use std::io::Read as _;
        use std::process::{Command, Stdio};
        // Each `cat` runs until standard input is closed.
        let mut shell = Command::new("sh");
        shell.args(["-c", "cat | cat | cat | cat | cat | cat"]);
        let mut shell = shell
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        std::io::Write::write_all(shell.stdin.as_mut().unwrap(), b"x").unwrap();
        shell.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let (tasks, job) = (TaskPids::default(), JobId(1));
        tasks.begin((TaskId { job, index: 0 }, 1), shell.id());
        let each = Tree::of(shell.id()).filter_map(resident);
        let sum: u64 = each.map(|(private, shared)| private + shared).sum();
        let bytes = task_memory(&[tasks])[0].2;
        shell.wait().unwrap();
        assert!(bytes < sum / 2, "{bytes} of {sum}");
    }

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
