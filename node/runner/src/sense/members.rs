//! Measures the containers of a task other than its main one.

use starling_sorted::SortedMap;

use super::group::Group;
use super::tasks::used_by;
use super::{MAX_PROCESSES, memory};
use crate::procfs::Tree;

/// The usage of one task's further containers.
#[derive(Debug, Default)]
pub(super) struct Members {
    /// The control groups and the last CPU time of each container, by its first process.
    running: SortedMap<u32, (Option<Group>, u64)>,
    /// The CPU time in nanoseconds, including that of containers that have exited.
    pub(super) cpu: u64,
    /// The working set in bytes.
    pub(super) memory: u64,
}

impl Members {
    pub(super) fn measure(&mut self, firsts: impl IntoIterator<Item = u32>) {
        let mut before = std::mem::take(&mut self.running);
        self.memory = 0;
        for first in firsts {
            let (group, last) = before
                .remove(&first)
                .unwrap_or_else(|| (Group::of(first, std::process::id()), 0));
            let processes: Vec<u32> = Tree::of(first).take(MAX_PROCESSES).collect();
            let used = used_by(&processes).max(last);
            self.cpu += used - last;
            self.memory +=
                memory::working_set(&processes, group.as_ref().and_then(Group::working_set));
            self.running.insert(first, (group, used));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_that_exits_leaves_its_cpu_time_and_frees_its_memory() {
        let (mut members, pid) = (Members::default(), std::process::id());
        while used_by(&[pid]) == 0 {}
        members.measure([pid]);
        let cpu = members.cpu;
        assert!(cpu > 0 && members.memory > 0);
        members.measure([]);
        assert_eq!((members.cpu, members.memory), (cpu, 0));
    }
}
