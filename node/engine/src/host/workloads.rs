//! Starting and stopping tasks: delayed starts, timeouts and recovery after a restart.

mod fetches;
mod found;
pub(super) mod frameworks;
mod restore;
mod stop;
mod timeouts;
pub(super) mod volumes;

use starling_sorted::SortedSet;
use starling_wire::{Epoch, TaskId, Time};

use frameworks::Frameworks;
use volumes::DelayedStarts;

/// The starts and stops that this host has deferred.
#[derive(Default)]
pub(super) struct Workloads {
    /// When this node started.
    started: Time,
    /// Placements that a restart of the machine ended.
    interrupted: Vec<TaskId>,
    /// When those are restarted if no owner is reachable.
    cold_start: Option<Time>,
    delayed: DelayedStarts,
    frameworks: Frameworks,
    fetches: fetches::Fetches,
    /// When running tasks time out.
    timeouts: SortedSet<(Time, TaskId, Epoch)>,
    /// When the halted tasks that serve a floating address are signalled.
    handovers: SortedSet<(Time, TaskId, Epoch)>,
}

impl Workloads {
    pub(super) const fn started(&self) -> Time {
        self.started
    }

    /// Records a placement that a restart of the machine ended. It may be restarted `at`.
    fn add_interrupted(&mut self, task: TaskId, at: Time) {
        self.interrupted.push(task);
        self.postpone_cold_start(at);
    }

    const fn postpone_cold_start(&mut self, until: Time) {
        self.cold_start = Some(until);
    }

    /// Whether the cold start is due. True once.
    pub(super) fn take_cold_start(&mut self, now: Time) -> bool {
        self.cold_start.take_if(|at| *at <= now).is_some()
    }

    fn take_interrupted(&mut self) -> Vec<TaskId> {
        std::mem::take(&mut self.interrupted)
    }

    fn set_timeout(&mut self, task: TaskId, epoch: Epoch, at: Time) {
        self.timeouts.insert((at, task, epoch));
    }

    /// Removes and returns the earliest timeout that is due.
    fn pop_timeout(&mut self, now: Time) -> Option<(TaskId, Epoch)> {
        pop_due(&mut self.timeouts, now)
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        let [timeout, handover] =
            [&self.timeouts, &self.handovers].map(|it| it.first().map(|(at, ..)| *at));
        let deadlines = [
            timeout,
            handover,
            self.cold_start,
            self.frameworks.next_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }
}

fn pop_due(all: &mut SortedSet<(Time, TaskId, Epoch)>, now: Time) -> Option<(TaskId, Epoch)> {
    all.first().filter(|(at, ..)| *at <= now)?;
    all.pop_first().map(|(_, task, epoch)| (task, epoch))
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::testing::{at, task};

    #[test]
    fn timeouts_and_the_cold_start_are_each_due_once() {
        let mut workloads = Workloads::default();
        workloads.set_timeout(task(1, 0), 7, at(5));
        workloads.add_interrupted(task(2, 0), at(3));
        assert_eq!(workloads.next_deadline(), Some(at(3)));
        assert_eq!(
            [2, 3, 4].map(|second| workloads.take_cold_start(at(second))),
            [false, true, false]
        );
        assert_eq!(workloads.take_interrupted(), [task(2, 0)]);
        assert_eq!(workloads.pop_timeout(at(4)), None);
        assert_eq!(workloads.pop_timeout(at(5)), Some((task(1, 0), 7)));
        assert_eq!(workloads.next_deadline(), None);
    }
}
