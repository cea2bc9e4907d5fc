//! An ordered index of all timers. The next deadline is cheap to read and an event costs O(log n), whereas scanning all
//! members would cost O(n) per frame.

use std::time::Duration;

use starling_sorted::{SortedMap, SortedSet};
use starling_types::{NodeId, Time};

/// The kinds of timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    /// An input without an output list has produced outputs.
    Flush,
    /// The next exchange with a random member.
    Exchange,
    /// Deferred exchanges on new links.
    Owed,
    /// This node's record has a pending change or needs a refresh.
    Publish,
    /// Static parts are still missing.
    Statics,
    /// The address book has changed.
    SaveAddresses,
    /// Local measurements may be due for publication.
    Observe,
    /// Observations are to be saved.
    Save,
    /// Members that this node works with are missing.
    Seek,
    /// A watched node may have been silent for too long.
    Watch(NodeId),
    /// A ping is to be repeated, or has not been answered.
    Ping(NodeId),
    /// The round-trip time of a link is measured.
    Sample(NodeId),
    /// A suspicion times out.
    Suspicion(NodeId),
    /// A port that refused a connection is retried.
    Refused(NodeId),
    /// The next attempt of the dial loop.
    Dial(NodeId),
    /// A dial times out.
    DialTimeout(NodeId),
}

/// The index.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    now: Time,
    at: SortedMap<Timer, Time>,
    queue: SortedSet<(Time, Timer)>,
}

impl Timers {
    /// Advances the time. Timers can only be set to a later time, so each fires at most once per tick and a tick always
    /// makes progress.
    pub(crate) fn advance(&mut self, now: Time) {
        self.now = self.now.max(now);
    }

    /// Sets or moves a timer.
    pub(crate) fn set(&mut self, timer: Timer, at: Time) {
        self.cancel(timer);
        let at = at.max(self.now + Duration::from_micros(1));
        self.at.insert(timer, at);
        self.queue.insert((at, timer));
    }

    /// Sets a timer, or moves it if it would fire later.
    pub(crate) fn set_sooner(&mut self, timer: Timer, at: Time) {
        if self.at.get(&timer).is_none_or(|held| *held > at) {
            self.set(timer, at);
        }
    }

    /// Sets a timer unless it is set.
    pub(crate) fn set_if_idle(&mut self, timer: Timer, at: Time) {
        if !self.is_set(timer) {
            self.set(timer, at);
        }
    }

    pub(crate) fn is_set(&self, timer: Timer) -> bool {
        self.at.contains_key(&timer)
    }

    pub(crate) fn cancel(&mut self, timer: Timer) {
        if let Some(at) = self.at.remove(&timer) {
            self.queue.remove(&(at, timer));
        }
    }

    /// Forgets everything.
    pub(crate) fn clear(&mut self) {
        self.at.clear();
        self.queue.clear();
    }

    /// When the soonest timer fires.
    pub(crate) fn first(&self) -> Option<Time> {
        self.queue.first().map(|(at, _)| *at)
    }

    /// The next timer that is due.
    pub(crate) fn pop(&mut self, now: Time) -> Option<Timer> {
        let (at, timer) = *self.queue.first()?;
        if at > now {
            return None;
        }
        self.cancel(timer);
        Some(timer)
    }

    /// Defers every timer for which `which` is true.
    pub(crate) fn delay(&mut self, by: Duration, which: impl Fn(Timer) -> bool) {
        let moved: Vec<(Timer, Time)> = self
            .at
            .iter()
            .filter(|(timer, _)| which(**timer))
            .map(|(timer, at)| (*timer, *at))
            .collect();
        for (timer, at) in moved {
            self.set(timer, at + by);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_fire_in_order_and_once() {
        let mut timers = Timers::default();
        timers.set(Timer::SaveAddresses, Time(30));
        timers.set(Timer::Exchange, Time(20));
        timers.set(Timer::Exchange, Time(10));
        timers.set_sooner(Timer::Exchange, Time(15));
        assert_eq!(timers.first(), Some(Time(10)));
        timers.advance(Time(12));
        assert_eq!(timers.pop(Time(12)), Some(Timer::Exchange));
        timers.set(Timer::Exchange, Time(5));
        assert_eq!(timers.pop(Time(12)), None);
        assert_eq!(timers.first(), Some(Time(13)));
        timers.delay(Duration::from_micros(50), |timer| timer == Timer::Exchange);
        assert_eq!(timers.pop(Time(40)), Some(Timer::SaveAddresses));
        assert_eq!(timers.pop(Time(40)), None);
        assert_eq!(timers.first(), Some(Time(63)));
    }
}
