//! The owner's timers.

use starling_sorted::SortedSet;
use starling_wire::{Epoch, JobId, NodeId, TaskId, Time};

/// An action that the owner has scheduled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    /// A round of probes times out.
    Round(u64),
    /// A query to scouts times out.
    Search(u64),
    /// A claim times out.
    Claim(u64),
    /// A task's retry delay ends.
    Delayed(TaskId),
    /// A job that found no capacity may start another round.
    Blocked(JobId),
    /// The halts of a job's tasks are resent.
    Halts(JobId),
    /// The next audit of all hosts is due.
    Audit,
    /// After a restart, the hosts had time to report.
    Recovered,
    /// This node began to act for a job: hosts and other owners had time to report.
    Resume(JobId),
    /// A task that was to be stopped when this node began to act, and that no host reported.
    Stopped(TaskId),
    /// A job that was submitted waits for the disks of its other owners.
    Submit(JobId),
    /// A replication message to another owner times out.
    Copy(NodeId, u64),
    /// The search for a node that is not in the view times out.
    Unresolved(NodeId),
    /// The handover of a draining node's jobs is retried.
    HandOver,
    /// A worker hands the jobs that it acts for to admins.
    Admins,
    /// A node has been unreachable for the `replace_after` of one of its tasks.
    Absent(NodeId),
    /// The retention of a finished job ends.
    Retention(JobId),
    /// A run of a job may be due.
    Schedule(JobId),
    /// The lookup of a scheduled job's active runs times out.
    RunLookup(JobId),
    /// An update may make its next step.
    Update(JobId),
    /// A job's replica limit may have changed.
    Fill(JobId),
    /// Replicas that are being moved may make their next step.
    Moves,
    /// The holds are renewed.
    Holds,
    /// A job's query for the costs of preemption times out.
    Victims(JobId),
    /// Usage may be reported to ledgers.
    Usage,
    /// A gang, or a service on each node, is checked.
    Supervise(JobId),
    /// The measurements of a job with sizing settings are evaluated.
    Target(JobId),
    /// A job with `keep_alive` may have expired.
    KeepAlive(JobId),
    /// An offer lapses, or its launch or withdrawal is resent.
    Offer(TaskId, Epoch),
    /// All declared services are checked.
    Sweep,
    /// The declared services that wait for something are checked.
    Reconcile,
    /// A command waits for the disks of other admins.
    Declaration(u64),
}

/// Pending timers. Timers that are due at the same time fire in the order of [`Timer`].
#[derive(Debug, Default)]
pub(super) struct Timers(SortedSet<(Time, Timer)>);

impl Timers {
    pub(super) fn set(&mut self, at: Time, timer: Timer) {
        self.0.insert((at, timer));
    }

    pub(super) fn cancel(&mut self, at: Time, timer: Timer) {
        self.0.remove(&(at, timer));
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.0.first().map(|(at, _)| *at)
    }

    /// Removes and returns the earliest timer that is due.
    pub(super) fn pop_due(&mut self, now: Time) -> Option<Timer> {
        self.next_deadline().filter(|at| *at <= now)?;
        self.0.pop_first().map(|(_, timer)| timer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_fire_once_in_order_and_not_early() {
        let mut timers = Timers::default();
        for (at, timer) in [
            (5, Timer::Audit),
            (5, Timer::Round(1)),
            (5, Timer::Audit),
            (3, Timer::Moves),
            (9, Timer::HandOver),
        ] {
            timers.set(Time(at), timer);
        }
        timers.cancel(Time(3), Timer::Moves);
        assert!(std::iter::from_fn(|| timers.pop_due(Time(5))).eq([Timer::Round(1), Timer::Audit]));
        assert_eq!(timers.next_deadline(), Some(Time(9)));
    }
}
