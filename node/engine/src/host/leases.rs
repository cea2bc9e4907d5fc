//! Leases that this node holds for tasks that may run at most once at a time.

mod renewal;

use std::time::Duration;

use starling_sorted::SortedMap;
use starling_wire::{Epoch, NodeId, TaskId, Time};

use crate::lease;

/// The lease of an allocation.
type Lease = lease::Lease<NodeId, Time>;

/// The leases of the placements held here.
#[derive(Debug, Default)]
pub(super) struct Leases {
    held: SortedMap<TaskId, Lease>,
    round: u64,
    renew: Option<Time>,
    /// Finished placements whose leases are to be returned to their owners.
    released: Vec<(TaskId, Epoch)>,
}

impl Leases {
    pub(super) const fn next_deadline(&self) -> Option<Time> {
        self.renew
    }

    /// Drops the lease of a finished placement.
    pub(super) fn end(&mut self, task: TaskId, epoch: Epoch, has_exited: bool) {
        // The task of a runner that died may still be running, so its lease is left to expire.
        if self.held.remove(&task).is_some() && has_exited {
            self.released.push((task, epoch));
        }
    }

    /// Requests a lease for a placement at the next tick.
    pub(super) fn seek(&mut self, task: TaskId, now: Time) {
        self.held.insert(task, Lease::default());
        self.renew = Some(now);
    }

    /// Begins a round of renewals if one is due, and returns its number.
    fn begin_round(&mut self, interval: Duration, now: Time) -> Option<u64> {
        self.renew.take_if(|at| *at <= now)?;
        if self.held.is_empty() {
            return None;
        }
        self.renew = Some(now + interval);
        // Greater than before any restart, as long as the clock does not go back meanwhile.
        self.round = now.as_micros().max(self.round + 1);
        Some(self.round)
    }

    /// Takes the placements whose leases are to be returned to their owners.
    fn take_released(&mut self) -> Vec<(TaskId, Epoch)> {
        std::mem::take(&mut self.released)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::testing::{at, task};

    const INTERVAL: Duration = Duration::from_secs(2);

    #[test]
    fn renewals_continue_while_a_lease_is_held() {
        let mut leases = Leases::default();
        leases.seek(task(1, 0), at(1));
        let first = leases.begin_round(INTERVAL, at(1));
        assert!(first.is_some() && leases.begin_round(INTERVAL, at(2)).is_none());
        assert!(leases.begin_round(INTERVAL, at(3)) > first);
        leases.end(task(1, 0), 7, true);
        assert_eq!(leases.take_released(), [(task(1, 0), 7)]);
        assert_eq!(
            (leases.begin_round(INTERVAL, at(5)), leases.next_deadline()),
            (None, None)
        );
    }

    #[test]
    fn the_lease_of_a_task_that_may_still_run_is_not_released() {
        let mut leases = Leases::default();
        leases.seek(task(1, 0), at(1));
        leases.end(task(1, 0), 7, false);
        assert!(leases.take_released().is_empty());
    }
}
