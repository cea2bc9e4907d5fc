//! Tombstones of finished jobs whose results have expired. An owner that was unreachable for longer than the retention
//! still has a record with unfinished tasks, and the tombstone keeps it from running them.

use starling_sorted::{SortedMap, SortedSet};
use starling_wire::jobs::JobMessage;
use starling_wire::{JobId, Time};

use crate::context::Ctx;
use crate::job::{Job, TaskState};
use crate::owner::Owner;
use crate::partitions::{PartitionLog, PartitionRecord};
use crate::saved::{self, Tombstone};

/// Maximum number of tombstones. The oldest is dropped first.
const MAX_CLOSED: usize = 1 << 16;

/// The tombstones, by job and by age.
#[derive(Debug, Default)]
pub(super) struct Tombstones {
    jobs: SortedMap<JobId, Tombstone>,
    order: SortedSet<(Time, JobId)>,
}

impl Tombstones {
    fn get(&self, job: JobId) -> Option<Tombstone> {
        self.jobs.get(&job).copied()
    }

    pub(super) fn contains(&self, job: JobId) -> bool {
        self.jobs.contains_key(&job)
    }

    /// Returns the tombstone that is dropped in exchange: the job's previous one, or the oldest.
    fn insert(&mut self, job: JobId, tombstone: Tombstone) -> Option<(JobId, Tombstone)> {
        let previous = self.remove(job);
        self.jobs.insert(job, tombstone);
        self.order.insert((tombstone.since, job));
        if self.order.len() <= MAX_CLOSED {
            return previous.map(|previous| (job, previous));
        }
        let (_, oldest) = *self.order.first()?;
        Some((oldest, self.remove(oldest)?))
    }

    fn remove(&mut self, job: JobId) -> Option<Tombstone> {
        let tombstone = self.jobs.remove(&job)?;
        self.order.remove(&(tombstone.since, job));
        Some(tombstone)
    }
}

impl Owner {
    /// Restores the stored tombstones and partition records.
    pub(crate) fn restore_history(
        &mut self,
        closed: Vec<(JobId, Tombstone)>,
        partitions: Vec<PartitionRecord>,
    ) {
        for (job, tombstone) in closed {
            self.replication.tombstones.insert(job, tombstone);
        }
        *self.liveness.partitions_mut() = PartitionLog::restored(partitions);
    }

    /// Deletes a job's record and leaves a tombstone.
    pub(in crate::owner) fn close(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let is_incomplete = |job: &Job| job.is_rolled_back() || job.is_updating();
        let tombstone = Tombstone {
            since: ctx.now,
            is_provisional: self.jobs.get(&id).is_some_and(is_incomplete),
        };
        if let Some((job, dropped)) = self.replication.tombstones.insert(id, tombstone) {
            ctx.fx.saves.push(saved::forget_closed(job, dropped).lazy());
        }
        ctx.fx.saves.push(saved::save_closed(id, tombstone).lazy());
        self.forget(id, ctx);
    }

    /// Removes a job's tombstone if it is provisional, and returns whether it was.
    pub(super) fn revoke_tombstone(&mut self, id: JobId, ctx: &mut Ctx<'_>) -> bool {
        let tombstone = self.replication.tombstones.get(id);
        let Some(tombstone) = tombstone.filter(|tombstone| tombstone.is_provisional) else {
            return false;
        };
        self.replication.tombstones.remove(id);
        ctx.fx.saves.push(saved::forget_closed(id, tombstone));
        true
    }

    /// Closes a job for which another owner has a tombstone, and halts its tasks.
    pub(in crate::owner) fn finished_elsewhere(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        tracing::info!(job = %id, "another owner has closed the job");
        let mut halts = Vec::new();
        for (index, task) in (0..).zip(&job.tasks) {
            if matches!(task.state, TaskState::Starting | TaskState::Running)
                && let Some(node) = task.node
            {
                halts.push((node, (job.task_id(index), task.epoch)));
            }
        }
        for (node, placement) in halts {
            ctx.send(node, JobMessage::Halt(vec![placement]));
        }
        self.close(id, ctx);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tombstones_are_bounded_and_the_oldest_is_dropped_first() {
        let mut closed = Tombstones::default();
        let last = MAX_CLOSED as u64;
        let at = |since| Tombstone {
            since: Time(since),
            is_provisional: false,
        };
        for job in 0..last {
            assert_eq!(closed.insert(JobId(job), at(job)), None);
        }
        assert_eq!(closed.insert(JobId(0), at(last)), Some((JobId(0), at(0))));
        assert_eq!(
            closed.insert(JobId(last), at(last)),
            Some((JobId(1), at(1)))
        );
        assert!(closed.contains(JobId(0)) && !closed.contains(JobId(1)));
    }
}
