//! Leases that this node grants for tasks that may run at most once at a time.

pub(super) mod grants;

use starling_sorted::{SortedMap, SortedSet};
use starling_wire::jobs::MAX_TASKS;
use starling_wire::{Epoch, JobId, NodeId, TaskId, Time};

use crate::effect::Save;
use crate::lease;
use crate::saved::{self, GrantRow};

/// The host that a task is leased to.
type Grant = lease::Grant<NodeId, Time>;

/// The end of a grant that lasts until its host releases it.
const NEVER: Time = Time(u64::MAX);

/// A service across its versions, and a task's index.
type Replica = (u64, u32);

/// The leases that this node has granted. A task is leased to one host at a time.
#[derive(Debug, Default)]
pub(super) struct Leases {
    grants: SortedMap<TaskId, Grant>,
    /// The job that has the grant for each replica of a service. It outlasts the job's record until the grant expires.
    replicas: SortedMap<Replica, JobId>,
    /// Deleted jobs that still have grants.
    deleted: SortedSet<JobId>,
    /// Number of grants per job that are not yet on disk.
    unsaved: SortedMap<JobId, u32>,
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
        self.deleted.remove(&task.job);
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

    /// Gives a replica to a version of its service, unless the grant to another version is still valid.
    fn assign(&mut self, replica: Replica, task: TaskId, now: Time, saves: &mut Vec<Save>) -> bool {
        if let Some(&job) = self.replicas.get(&replica).filter(|job| **job != task.job) {
            let other = TaskId { job, ..task };
            if self.grants.get(&other).is_some_and(|it| it.until > now) {
                return false;
            }
            // After a restart both rows would count as valid.
            self.grants.remove(&other);
            saves.push(saved::forget_grant(other));
        }
        self.replicas.insert(replica, task.job);
        true
    }

    /// The placement that holds a task's lease until it releases it.
    fn lasting_holder(&self, task: TaskId) -> Option<(NodeId, Epoch)> {
        let grant = self.grants.get(&task).filter(|it| it.until == NEVER)?;
        Some((grant.host, grant.epoch))
    }

    /// Whether a task of this job has ever been leased.
    fn has_granted(&self, job: JobId) -> bool {
        self.grants
            .range(TaskId { job, index: 0 }..)
            .next()
            .is_some_and(|it| it.0.job == job)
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

    /// Removes the grants of this and other deleted jobs that have expired, or never would. Returns the deletions of their rows.
    pub(super) fn forget_job(&mut self, job: JobId, now: Time) -> Vec<Save> {
        self.unsaved.remove(&job);
        self.deleted.insert(job);
        let mut saves = Vec::new();
        self.deleted.retain(|&job| {
            let tasks = TaskId { job, index: 0 }..=TaskId {
                job,
                index: u32::MAX,
            };
            let expired = self.grants.extract_if(tasks.clone(), |_, grant| {
                grant.until <= now || grant.until == NEVER
            });
            saves.extend(expired.map(|(task, _)| saved::forget_grant(task).lazy()));
            self.grants.range(tasks).next().is_some()
        });
        if !saves.is_empty() {
            self.replicas
                .retain(|&(_, index), &mut job| self.grants.contains_key(&TaskId { job, index }));
        }
        saves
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
        assert_eq!(leases.forget_job(JobId(1), Time(u64::MAX)).len(), 2);
        assert!(leases.has_unsaved(JobId(2)));
    }
}
