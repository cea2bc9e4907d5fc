//! The job records that this node holds. All parts of the owner share this table.

use std::ops::Range;

use starling_sorted::SortedMap;
use starling_sorted::map::Values;
use starling_wire::{JobId, NodeId, Scale, TaskId};

use crate::invariant::invariant;
use crate::job::{Job, Task, TaskMut};

/// Job records by ID, with the task counts that limit new submissions.
#[derive(Debug, Default)]
pub(crate) struct Jobs {
    records: SortedMap<JobId, Job>,
    /// Unfinished tasks of the jobs for which this node acts.
    open_tasks: usize,
    /// Tasks of all records, in any state.
    held_tasks: usize,
}

impl Jobs {
    pub(crate) fn get(&self, id: &JobId) -> Option<&Job> {
        self.records.get(id)
    }

    pub(super) fn get_mut(&mut self, id: &JobId) -> Option<&mut Job> {
        self.records.get_mut(id)
    }

    pub(super) fn task(&self, id: TaskId) -> Option<&Task> {
        self.get(&id.job)?.task(id.index)
    }

    pub(super) fn task_mut(&mut self, id: TaskId) -> Option<TaskMut<'_>> {
        self.get_mut(&id.job)?.task_mut(id.index)
    }

    pub(super) fn contains(&self, id: &JobId) -> bool {
        self.records.contains_key(id)
    }

    pub(crate) fn values(&self) -> Values<'_, JobId, Job> {
        self.records.values()
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Job> {
        self.records.values_mut()
    }

    pub(super) fn len(&self) -> usize {
        self.records.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Adds the record of a job that is not in the table.
    pub(super) fn insert(&mut self, job: Job) {
        self.held_tasks += job.tasks.len();
        self.records.insert(job.id, job);
    }

    pub(super) fn remove(&mut self, id: &JobId) -> Option<Job> {
        let job = self.records.remove(id)?;
        self.held_tasks -= job.tasks.len();
        Some(job)
    }

    /// Applies a new scale to a job. Returns the indices of the tasks that this adds.
    pub(super) fn rescale(&mut self, id: JobId, scale: Scale) -> Range<u32> {
        let added = self.get_mut(&id).map_or(0..0, |job| job.rescale(scale));
        self.held_tasks += added.len();
        added
    }

    pub(super) const fn held_tasks(&self) -> usize {
        self.held_tasks
    }

    pub(super) const fn open_tasks(&self) -> usize {
        self.open_tasks
    }

    /// This node has become responsible for `count` more unfinished tasks.
    pub(super) const fn add_open(&mut self, count: usize) {
        self.open_tasks += count;
    }

    /// `count` tasks of a job have finished, or another owner acts for them.
    pub(super) fn remove_open(&mut self, job: JobId, count: usize) {
        invariant!(
            self.open_tasks >= count,
            "{job} has more open tasks than are counted"
        );
        self.open_tasks = self.open_tasks.saturating_sub(count);
    }

    /// Compares the counts with the records. The error describes the difference.
    pub(super) fn check(&self, me: NodeId) -> Result<(), String> {
        let own = self.values().filter(|job| job.actor == me);
        let open: usize = own.map(|job| job.counts.open() as usize).sum();
        if open != self.open_tasks {
            let counted = self.open_tasks;
            return Err(format!(
                "{open} tasks are unfinished, but the count is {counted}"
            ));
        }
        let held: usize = self.values().map(|job| job.tasks.len()).sum();
        if held != self.held_tasks {
            let counted = self.held_tasks;
            return Err(format!(
                "{held} tasks are stored, but the count is {counted}"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{ME, job};

    #[test]
    fn held_tasks_follow_inserts_scaling_and_removal() {
        let mut jobs = Jobs::default();
        jobs.insert(job(1, 3));
        jobs.add_open(3);
        assert_eq!(jobs.check(ME), Ok(()));
        let scale = Scale {
            version: 1,
            count: 5,
        };
        assert_eq!(jobs.rescale(JobId(1), scale), 3..5);
        assert_eq!(jobs.held_tasks(), 5);
        assert!(
            jobs.check(ME).is_err(),
            "the new tasks are not counted as open"
        );
        jobs.remove(&JobId(1));
        jobs.remove_open(JobId(1), 3);
        assert_eq!((jobs.held_tasks(), jobs.open_tasks()), (0, 0));
    }
}
