//! Index of the unfinished placements by host.

use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{JobId, NodeId, TaskId};

/// Placements by node.
#[derive(Debug, Default)]
pub(in crate::owner) struct PlacementIndex {
    by_node: SortedMap<NodeId, SortedSet<TaskId>>,
    /// Number of placements of each job.
    by_job: SortedMap<JobId, u32>,
    /// Whether a node gained its first task or lost its last one since the flag was reset.
    changed: bool,
}

impl PlacementIndex {
    pub(super) fn insert(&mut self, node: NodeId, task: TaskId) {
        let tasks = self.by_node.entry(node).or_insert_with(|| {
            self.changed = true;
            SortedSet::new()
        });
        if tasks.insert(task) {
            *self.by_job.entry(task.job).or_default() += 1;
        }
    }

    /// Returns whether the task was there.
    pub(super) fn remove(&mut self, node: NodeId, task: TaskId) -> bool {
        let Some(tasks) = self.by_node.get_mut(&node) else {
            return false;
        };
        let was_there = tasks.remove(&task);
        if tasks.is_empty() {
            self.by_node.remove(&node);
            self.changed = true;
        }
        if was_there && let Some(count) = self.by_job.get_mut(&task.job) {
            *count -= 1;
            if *count == 0 {
                self.by_job.remove(&task.job);
            }
        }
        was_there
    }

    /// The jobs that have placements, each with their number.
    pub(super) fn jobs(&self) -> impl Iterator<Item = (JobId, u32)> {
        self.by_job.iter().map(|(job, count)| (*job, *count))
    }

    pub(in crate::owner) fn at(&self, node: &NodeId) -> impl Iterator<Item = TaskId> {
        self.by_node.get(node).into_iter().flatten().copied()
    }

    pub(super) fn contains(&self, node: &NodeId, task: &TaskId) -> bool {
        let tasks = self.by_node.get(node);
        tasks.is_some_and(|tasks| tasks.contains(task))
    }

    /// Whether any task is at a node.
    pub(in crate::owner) fn has_node(&self, node: &NodeId) -> bool {
        self.by_node.contains_key(node)
    }

    pub(in crate::owner) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.by_node.keys().copied()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeId, TaskId)> {
        let tasks = self.by_node.iter();
        tasks.flat_map(|(node, tasks)| tasks.iter().map(|task| (*node, *task)))
    }

    /// Whether the set of nodes with tasks has changed since the last call.
    pub(super) const fn take_changed(&mut self) -> bool {
        std::mem::replace(&mut self.changed, false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_and_the_last_task_of_a_node_change_the_nodes() {
        let (node, other) = (NodeId([1; 32]), NodeId([2; 32]));
        let task = |index| TaskId {
            job: JobId(1),
            index,
        };
        let mut index = PlacementIndex::default();
        index.insert(node, task(0));
        assert!(index.take_changed());
        index.insert(node, task(1));
        assert!(index.remove(node, task(0)));
        assert!(!index.remove(node, task(0)) && !index.remove(other, task(1)));
        assert!(!index.take_changed());
        assert!(index.at(&node).eq([task(1)]));
        assert!(index.remove(node, task(1)));
        assert!(index.take_changed() && !index.has_node(&node));
    }
}
