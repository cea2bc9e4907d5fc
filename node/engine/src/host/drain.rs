//! Draining and leaving: whether this node accepts tasks, and how it is emptied.

mod evacuation;
mod leaving;

use std::time::Duration;

use starling_wire::{Epoch, TaskId, Time};

use evacuation::Evacuation;

/// Additional time for the final copies of volumes and their handovers, after the last task has ended.
const COPY_TIMEOUT: Duration = Duration::from_secs(60);

/// A shutdown in progress.
#[derive(Clone, Copy, Debug)]
struct Leave {
    /// When the remaining tasks are evicted without a replacement.
    evict_at: Time,
    /// When the node stops waiting for tasks to end and for owners to confirm that. Set once all tasks are stopping.
    until: Option<Time>,
    /// Whether a task with a copied volume ran here.
    has_copies: bool,
}

/// The reasons why this host accepts no tasks, and the progress of emptying it.
#[derive(Debug, Default)]
pub(super) struct Drain {
    draining: bool,
    /// When a drain evicts the remaining tasks.
    deadline: Option<Time>,
    /// Whether the disk refuses writes.
    storage_fails: bool,
    evacuation: Evacuation,
    leave: Option<Leave>,
    left: bool,
}

impl Drain {
    /// Continues with the stored drain settings.
    pub(super) fn restore(&mut self, draining: bool, deadline: Option<Time>, now: Time) {
        self.set_draining(draining, deadline);
        self.evacuation.schedule(self.deadline.map(|_| now));
    }

    fn set_draining(&mut self, draining: bool, deadline: Option<Time>) {
        (self.draining, self.deadline) = (draining, deadline.filter(|_| draining));
    }

    pub(super) const fn accepts_tasks(&self) -> bool {
        !self.draining && !self.storage_fails
    }

    pub(super) const fn is_leaving(&self) -> bool {
        self.leave.is_some()
    }

    /// Begins a shutdown. `has_copies` is whether a task on this host has a replicated volume.
    const fn begin_leave(&mut self, evict_at: Time, has_copies: bool) {
        self.leave = Some(Leave {
            evict_at,
            until: None,
            has_copies,
        });
        self.draining = true;
    }

    /// Ends the shutdown by `until` at the latest, plus the time for final volume copies.
    fn limit_leave(&mut self, until: Time) {
        if let Some(leave) = &mut self.leave {
            let until = if leave.has_copies {
                until + COPY_TIMEOUT
            } else {
                until
            };
            leave.until = Some(leave.until.map_or(until, |earlier| earlier.min(until)));
        }
    }

    /// Ends the shutdown if it `is_complete` or has timed out. Returns true once.
    fn finish_leave(&mut self, is_complete: bool, now: Time) -> bool {
        let is_due = |leave: Leave| is_complete || leave.until.is_some_and(|until| until <= now);
        let finishes = !self.left && self.leave.is_some_and(is_due);
        self.left |= finishes;
        finishes
    }

    /// When the remaining tasks are evicted, if this node is being emptied.
    pub(super) fn eviction_time(&self) -> Option<Time> {
        let leave = self.leave.map(|leave| leave.evict_at);
        leave.into_iter().chain(self.deadline).min()
    }

    /// Whether a placement is out of service and about to be evicted.
    pub(super) fn is_withdrawn(&self, task: TaskId, epoch: Epoch) -> bool {
        self.evacuation.is_withdrawn(task, epoch)
    }

    /// When the next step of the evacuation is due.
    pub(super) const fn next_deadline(&self) -> Option<Time> {
        self.evacuation.next_step()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::testing::at;

    #[test]
    fn the_earlier_of_a_drain_deadline_and_a_shutdown_evicts() {
        let mut drain = Drain::default();
        drain.restore(false, Some(at(9)), at(0));
        assert!(drain.accepts_tasks() && drain.next_deadline().is_none());
        drain.restore(true, Some(at(9)), at(1));
        assert_eq!(
            (drain.eviction_time(), drain.next_deadline()),
            (Some(at(9)), Some(at(1)))
        );
        drain.begin_leave(at(5), false);
        assert_eq!(drain.eviction_time(), Some(at(5)));
        assert!(!drain.accepts_tasks());
    }

    #[test]
    fn a_shutdown_ends_once_at_its_earliest_limit() {
        let mut drain = Drain::default();
        assert!(!drain.finish_leave(true, at(0)));
        drain.begin_leave(at(5), true);
        drain.limit_leave(at(10));
        drain.limit_leave(at(20));
        assert!(
            !drain.finish_leave(false, at(10)),
            "volumes are still being copied"
        );
        assert!(drain.finish_leave(false, at(10) + COPY_TIMEOUT));
        assert!(!drain.finish_leave(true, at(99)));
    }
}
