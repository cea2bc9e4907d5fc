//! Reports about placements, and the choice of the owner that receives them.

mod reports;
pub(super) mod routing;

use starling_sorted::SortedSet;
use starling_wire::{JobId, NodeId, TaskId, Time};

use super::delivery::Delivery;
use super::jobs::HostedJobs;
use super::placements::{Placements, Stage};

/// The reports that this host has yet to send or to repeat.
#[derive(Debug, Default)]
pub(super) struct Reporting {
    /// Reports to send at the end of the batch, ordered by owner.
    unsent: SortedSet<(NodeId, TaskId)>,
    /// When reports that may have been lost are sent again.
    resends: SortedSet<(Time, TaskId)>,
    /// When to look for placements that no owner has audited.
    next_sweep: Option<Time>,
    /// Jobs whose acting owner is gone. Their reports go to the next owner.
    orphans: SortedSet<JobId>,
}

impl Reporting {
    /// Queues a report about a placement.
    pub(super) fn queue(&mut self, owner: NodeId, task: TaskId) {
        self.unsent.insert((owner, task));
    }

    pub(super) fn cancel(&mut self, owner: NodeId, task: TaskId) {
        self.unsent.remove(&(owner, task));
    }

    fn take_unsent(&mut self) -> SortedSet<(NodeId, TaskId)> {
        std::mem::take(&mut self.unsent)
    }

    /// Schedules the resend of a report, unless one is scheduled.
    fn schedule_resend(&mut self, task: TaskId, delivery: &mut Delivery, at: Time) {
        if delivery.begin_resend() {
            self.resends.insert((at, task));
        }
    }

    /// Removes and returns the earliest resend that is due.
    pub(super) fn pop_resend(&mut self, now: Time) -> Option<TaskId> {
        self.resends.first().filter(|(at, _)| *at <= now)?;
        self.resends.pop_first().map(|(_, task)| task)
    }

    pub(super) fn is_sweep_due(&self, now: Time) -> bool {
        self.next_sweep.is_some_and(|at| at <= now)
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        let resend = self.resends.first().map(|(at, _)| *at);
        resend.into_iter().chain(self.next_sweep).min()
    }

    /// Schedules a search for unaudited placements, unless one is scheduled.
    fn ensure_sweep(&mut self, at: Time) {
        self.next_sweep.get_or_insert(at);
    }

    const fn end_sweep(&mut self, next: Option<Time>) {
        self.next_sweep = next;
    }

    fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// A job's acting owner is gone.
    fn mark_orphaned(&mut self, job: JobId) {
        self.orphans.insert(job);
    }

    fn is_orphaned(&self, job: JobId) -> bool {
        self.orphans.contains(&job)
    }

    /// An owner is reachable again, so its jobs are no longer orphaned.
    fn on_owner_alive(&mut self, owner: NodeId, jobs: &HostedJobs) {
        self.orphans.retain(|job| {
            jobs.get(job)
                .is_some_and(|entry| !entry.owners.contains(&owner))
        });
    }

    /// A job has an acting owner again, or no placement left on this host.
    pub(super) fn clear_orphaned(&mut self, job: JobId) {
        self.orphans.remove(&job);
    }

    /// Compares the queued reports with the placements. The error describes the difference.
    pub(super) fn check(&self, held: &Placements) -> Result<(), String> {
        for (owner, task) in &self.unsent {
            let held = held.get(task).filter(|held| held.owner() == *owner);
            if held.is_none_or(|held| *held.stage() == Stage::Starting) {
                return Err(format!(
                    "a report of {task} is queued for {owner:?}, which is not its owner"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::testing::{A, B, at, task};

    #[test]
    fn queued_reports_are_merged_and_grouped_by_owner() {
        let mut reporting = Reporting::default();
        for (owner, index) in [(B, 0), (A, 1), (B, 0), (A, 2)] {
            reporting.queue(owner, task(1, index));
        }
        reporting.cancel(A, task(1, 2));
        assert!(
            reporting
                .take_unsent()
                .into_iter()
                .eq([(A, task(1, 1)), (B, task(1, 0))])
        );
        assert!(reporting.take_unsent().is_empty());
    }

    #[test]
    fn a_placement_has_one_resend_at_a_time() {
        let (mut reporting, mut delivery) = (Reporting::default(), Delivery::new(at(0)));
        reporting.schedule_resend(task(1, 0), &mut delivery, at(2));
        reporting.schedule_resend(task(1, 0), &mut delivery, at(3));
        assert_eq!(reporting.pop_resend(at(1)), None);
        assert_eq!(reporting.pop_resend(at(2)), Some(task(1, 0)));
        assert_eq!(reporting.next_deadline(), None);
    }
}
