//! Task results that are not yet on a second owner's disk, and therefore not announced.

use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{JobId, TaskId};

/// Indices of the tasks with an uncommitted result, by job.
#[derive(Debug, Default)]
pub(super) struct Uncommitted(SortedMap<JobId, SortedSet<u32>>);

impl Uncommitted {
    pub(super) fn insert(&mut self, task: TaskId) {
        self.0.entry(task.job).or_default().insert(task.index);
    }

    pub(super) fn contains(&self, task: TaskId) -> bool {
        self.0
            .get(&task.job)
            .is_some_and(|tasks| tasks.contains(&task.index))
    }

    pub(super) fn has_job(&self, job: JobId) -> bool {
        self.0.contains_key(&job)
    }

    pub(super) fn jobs(&self) -> Vec<JobId> {
        self.0.keys().copied().collect()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = TaskId> {
        self.0
            .iter()
            .flat_map(|(&job, tasks)| tasks.iter().map(move |&index| TaskId { job, index }))
    }

    /// Removes the selected tasks of a job, and returns their indices in ascending order.
    pub(super) fn take(&mut self, job: JobId, is_selected: impl Fn(&u32) -> bool) -> Vec<u32> {
        let Some(tasks) = self.0.get_mut(&job) else {
            return Vec::new();
        };
        let taken = tasks.iter().copied().filter(&is_selected).collect();
        tasks.retain(|index| !is_selected(index));
        if tasks.is_empty() {
            self.0.remove(&job);
        }
        taken
    }

    /// Removes one task. Returns whether its result was uncommitted.
    pub(super) fn remove(&mut self, task: TaskId) -> bool {
        let Some(tasks) = self.0.get_mut(&task.job) else {
            return false;
        };
        let removed = tasks.remove(&task.index);
        if tasks.is_empty() {
            self.0.remove(&task.job);
        }
        removed
    }
}
