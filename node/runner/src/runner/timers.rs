//! The runner's timers, in one ordered map. Timers are never cancelled. A handler checks whether its timer is still
//! relevant.

use std::time::{Duration, Instant};

use starling_sorted::SortedMap;

use super::Key;

/// Why the runner wakes up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timer {
    /// A stopping task's grace period has expired.
    Kill(Key),
    /// A task's lease may have expired.
    Lease(Key),
    /// The wait for a task's killed processes has timed out.
    KillTimeout(Key),
    /// A watchdog may be started again.
    Watchdog,
    /// The wait for an exited task's output has timed out.
    Drain(Key),
    /// A start that failed temporarily is retried.
    Retry(Key),
    /// A blocked output stream, identified by its epoll token, is polled.
    Output(u64),
    /// A task's progress pipe is rearmed.
    Progress(Key),
    /// Unused spare working directories are removed.
    Tidy,
    /// Tasks that started without a control group get their CPU weight.
    Weigh,
}

/// The pending timers.
#[derive(Debug, Default)]
pub(super) struct Timers {
    pending: SortedMap<(Instant, u64), Timer>,
    made: u64,
}

impl Timers {
    /// Adds a timer that fires `after` this time from `now`.
    pub(super) fn add(&mut self, now: Instant, after: Duration, timer: Timer) {
        self.made += 1;
        self.pending.insert((now + after, self.made), timer);
    }

    /// When the next one fires.
    pub(super) fn next(&self) -> Option<Instant> {
        self.pending.first_key_value().map(|((at, _), _)| *at)
    }

    /// Removes and returns the next timer if it is due.
    pub(super) fn due(&mut self, now: Instant) -> Option<Timer> {
        let entry = self.pending.first_entry()?;
        (entry.key().0 <= now).then(|| entry.remove())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use starling_wire::{JobId, TaskId};

    #[test]
    fn timers_fire_in_order_and_not_early() {
        let now = crate::clock::now();
        let key = |index| {
            (
                TaskId {
                    job: JobId(1),
                    index,
                },
                1,
            )
        };
        let mut timers = Timers::default();
        timers.add(now, Duration::from_secs(2), Timer::Kill(key(2)));
        timers.add(now, Duration::from_secs(1), Timer::Drain(key(1)));
        assert_eq!(timers.due(now), None);
        assert_eq!(timers.next(), Some(now + Duration::from_secs(1)));
        let later = now + Duration::from_secs(3);
        assert_eq!(timers.due(later), Some(Timer::Drain(key(1))));
        assert_eq!(timers.due(later), Some(Timer::Kill(key(2))));
        assert_eq!(timers.due(later), None);
    }
}
