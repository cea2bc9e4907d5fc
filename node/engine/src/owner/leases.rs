//! Leases that this node grants for tasks that may run at most once at a time.

pub(super) mod grants;

use std::collections::BTreeMap;

use starling_wire::jobs::MAX_TASKS;
use starling_wire::{Epoch, JobId, NodeId, TaskId, Time};

use crate::effect::Save;
use crate::lease;
use crate::saved::{self, GrantRow};

/// The host that a task is leased to.
type Grant = lease::Grant<NodeId, Time>;

/// The leases that this node has granted. A task is leased to one host at a time.
#[derive(Debug, Default)]
pub(super) struct Leases {
    grants: BTreeMap<TaskId, Grant>,
    /// Number of grants per job that are not yet on disk.
    unsaved: BTreeMap<JobId, u32>,
}

impl Leases {
    /// Restores a stored grant, which blocks other hosts until `until`.
    fn restore(&mut self, task: TaskId, row: &GrantRow, until: Time) {
        let grant = Grant {
            epoch: row.epoch,
            host: row.host,
            until,
            over: false,
        };
        self.grants.insert(task, grant);
    }

    /// Decides a host's request. A new grant counts as unsaved until [`Self::on_saved`] is called.
    fn request(
        &mut self,
        task: TaskId,
        placement: (NodeId, Epoch),
        now: Time,
        until: Time,
    ) -> lease::Answer {
        let mut grant = self.grants.remove(&task);
        let answer = lease::ask(&mut grant, placement, now, until);
        if let Some(grant) = grant {
            self.grants.insert(task, grant);
        }
        if matches!(answer, lease::Answer::Granted) {
            *self.unsaved.entry(task.job).or_default() += 1;
        }
        answer
    }

    fn has_unsaved(&self, job: JobId) -> bool {
        self.unsaved.contains_key(&job)
    }

    /// One grant for a task of this job is on disk.
    pub(super) fn on_saved(&mut self, job: JobId) {
        if let Some(count) = self.unsaved.get_mut(&job) {
            *count -= 1;
            if *count == 0 {
                self.unsaved.remove(&job);
            }
        }
    }

    /// A host has ended these placements, and gives their leases back.
    pub(super) fn release(&mut self, host: NodeId, tasks: &[(TaskId, Epoch)], now: Time) {
        for (task, epoch) in tasks.iter().take(MAX_TASKS) {
            if let Some(grant) = self.grants.get_mut(task) {
                lease::release(grant, host, *epoch, now);
            }
        }
    }

    /// Removes a job's grants. Returns the deletions of their rows.
    pub(super) fn forget_job(&mut self, job: JobId) -> Vec<Save> {
        self.unsaved.remove(&job);
        let task = |index| TaskId { job, index };
        let granted = self.grants.range(task(0)..=task(u32::MAX));
        let tasks: Vec<TaskId> = granted.map(|(task, _)| *task).collect();
        let forget = |task| {
            self.grants.remove(&task);
            saved::forget_grant(task).lazy()
        };
        tasks.into_iter().map(forget).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::lease::Answer;
    use crate::testing::{A, B, at, task};

    #[test]
    fn a_task_is_leased_to_another_host_only_after_a_release() {
        let (mut leases, id) = (Leases::default(), task(1, 0));
        assert!(matches!(
            leases.request(id, (A, 1), at(0), at(10)),
            Answer::Granted
        ));
        assert!(matches!(
            leases.request(id, (A, 1), at(1), at(11)),
            Answer::Renewed
        ));
        assert!(matches!(
            leases.request(id, (B, 2), at(2), at(12)),
            Answer::Held
        ));
        leases.release(A, &[(id, 1)], at(3));
        assert!(matches!(
            leases.request(id, (B, 2), at(4), at(14)),
            Answer::Granted
        ));
        assert!(matches!(
            leases.request(id, (A, 1), at(20), at(30)),
            Answer::Stale
        ));
    }

    #[test]
    fn a_job_has_unsaved_grants_until_all_are_on_disk() {
        let mut leases = Leases::default();
        for id in [task(1, 0), task(1, 1), task(2, 0)] {
            leases.request(id, (A, 1), at(0), at(10));
        }
        leases.on_saved(JobId(1));
        assert!(leases.has_unsaved(JobId(1)));
        leases.on_saved(JobId(1));
        assert!(!leases.has_unsaved(JobId(1)));
        assert_eq!(leases.forget_job(JobId(1)).len(), 2);
        assert!(leases.has_unsaved(JobId(2)));
    }
}
