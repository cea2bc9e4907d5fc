//! The gossip budget: bytes per second in both directions together, independent of the cluster size (compare
//! Scuttlebutt's flow control, van Renesse et al. 2008).
//!
//! A token bucket allows a burst of five seconds, so that a joining node can catch up at once. A sliding window of ten
//! seconds keeps the mean within the budget despite bursts. Urgent messages (pings, suspicions) are always sent and
//! charged; exchanges wait until the debt is paid off. A node also gets a one-time allowance at startup, when it must
//! learn the whole view and a seed has many nodes to introduce.

use std::time::Duration;

use starling_sorted::SortedMap;
use starling_types::{NodeId, Time};

const BURST_SECONDS: i64 = 5;
/// The startup allowance, in seconds of budget. With the default budget, this is enough to learn of fifty nodes that
/// start at the same time.
const ALLOWANCE_SECONDS: i64 = 48;
const ALLOWANCE_DURATION: Duration = Duration::from_secs(15);
/// Maximum debt, in seconds of budget.
const DEBT_SECONDS: i64 = 3;
const WINDOW_SECONDS: i64 = 10;
/// One more than the window: the oldest second is only partly inside.
const SLOTS: usize = 11;
const MICRO: i64 = 1_000_000;
/// Maximum wait before the budget is checked again.
const MAX_WAIT_MS: u64 = 10_000;

/// A token bucket combined with a sliding window.
#[derive(Debug)]
pub(crate) struct Budget {
    /// Bytes per second.
    rate: i64,
    /// In millionths of a byte. Negative after urgent messages have exceeded the budget.
    tokens: i64,
    refilled: Time,
    /// The remaining startup allowance in bytes, and its expiry time.
    allowance: i64,
    allowed_until: Time,
    spent: [i64; SLOTS],
    /// The second that the newest slot counts.
    second: u64,
    /// Bytes charged for each peer's frames, and the start of that period.
    received: (SortedMap<NodeId, usize>, Time),
}

impl Budget {
    pub(crate) fn new(bytes_per_second: u32, now: Time) -> Self {
        let rate = i64::from(bytes_per_second);
        Self {
            rate,
            tokens: rate * BURST_SECONDS * MICRO,
            refilled: now,
            allowance: rate * ALLOWANCE_SECONDS,
            allowed_until: now + ALLOWANCE_DURATION,
            spent: [0; SLOTS],
            second: now.as_micros() / 1_000_000,
            received: (SortedMap::new(), now),
        }
    }

    /// Charges a received frame. One peer is charged at most two thirds of the budget, so that a flood cannot silence
    /// this node.
    pub(crate) fn receive(&mut self, now: Time, from: NodeId, bytes: usize) {
        let (received, since) = &mut self.received;
        if now.since(*since).as_secs() >= WINDOW_SECONDS.unsigned_abs() {
            received.clear();
            *since = now;
        }
        let share = usize::try_from(self.rate * WINDOW_SECONDS * 2 / 3).unwrap_or(usize::MAX);
        let charged = received.entry(from).or_default();
        let bytes = bytes.min(share - *charged);
        *charged += bytes;
        self.spend(now, bytes);
    }

    pub(crate) fn spend(&mut self, now: Time, bytes: usize) {
        self.refill(now);
        let mut bytes = i64::try_from(bytes).unwrap_or(i64::MAX).min(1 << 32);
        if now < self.allowed_until {
            let free = bytes.min(self.allowance);
            self.allowance -= free;
            bytes -= free;
        }
        let floor = -self.rate * DEBT_SECONDS * MICRO;
        self.tokens = (self.tokens - bytes * MICRO).max(floor);
        let slot = self.slot();
        self.spent[slot] = self.spent[slot].saturating_add(bytes);
    }

    /// How many bytes may be spent now.
    pub(crate) fn available(&mut self, now: Time) -> usize {
        self.refill(now);
        let allowance = if now < self.allowed_until {
            self.allowance
        } else {
            0
        };
        let tokens = (self.tokens / MICRO).min(self.window_left()).max(0);
        usize::try_from(tokens + allowance).unwrap_or(0)
    }

    /// The approximate time until `bytes` are available.
    pub(crate) fn wait(&mut self, now: Time, bytes: usize) -> Duration {
        self.refill(now);
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX).min(1 << 32);
        let missing = (bytes - self.tokens / MICRO).max(0);
        let wait = u64::try_from(missing * 1_000 / self.rate.max(1)).unwrap_or(0);
        // A second's spending leaves the window after eleven more seconds have begun.
        let (mut left, mut seconds) = (self.window_left(), 0);
        while left < bytes && seconds < SLOTS {
            seconds += 1;
            let oldest = (self.slot() + seconds) % SLOTS;
            left = left.saturating_add(self.spent[oldest]);
        }
        let into = self.refilled.as_micros() % 1_000_000 / 1_000;
        let window = (seconds as u64 * 1_000).saturating_sub(into);
        Duration::from_millis(wait.max(window).clamp(50, MAX_WAIT_MS))
    }

    fn window_left(&self) -> i64 {
        let spent = self
            .spent
            .iter()
            .fold(0_i64, |sum, slot| sum.saturating_add(*slot));
        // A twentieth is reserved for urgent messages.
        self.rate * WINDOW_SECONDS * 19 / 20 - spent.min(1 << 60)
    }

    fn slot(&self) -> usize {
        usize::try_from(self.second % SLOTS as u64).unwrap_or(0)
    }

    fn refill(&mut self, now: Time) {
        let passed = now.since(self.refilled).as_micros().min(10_000_000);
        let passed = i64::try_from(passed).unwrap_or(0);
        self.refilled = self.refilled.max(now);
        let full = self.rate * BURST_SECONDS * MICRO;
        self.tokens = (self.tokens + passed * self.rate).min(full);
        let second = now.as_micros() / 1_000_000;
        let behind = second.saturating_sub(self.second);
        if behind >= SLOTS as u64 {
            self.spent = [0; SLOTS];
            self.second = second;
        }
        while self.second < second {
            self.second += 1;
            let slot = self.slot();
            self.spent[slot] = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_window_of_ten_seconds_exceeds_the_budget() {
        let mut budget = Budget::new(4096, Time::ZERO);
        let mut spent = Vec::new();
        for ms in 15_000..55_000_u64 {
            let now = Time::from_millis(ms);
            if budget.available(now) >= 300 {
                budget.spend(now, 300);
                spent.push((ms, 300));
            }
        }
        for start in (15_000..45_000).step_by(250) {
            let sum: usize = spent
                .iter()
                .filter(|(ms, _)| (start..start + 10_000).contains(ms))
                .map(|(_, bytes)| bytes)
                .sum();
            assert!(sum <= 40_960, "{sum} from {start}");
        }
        let total: usize = spent.iter().map(|(_, bytes)| bytes).sum();
        assert!(total > 40 * 4096 * 8 / 10, "{total}");
    }

    #[test]
    fn the_allowance_is_spent_once() {
        let mut budget = Budget::new(1_000, Time::ZERO);
        assert_eq!(budget.available(Time::ZERO), 48_000 + 5_000);
        budget.spend(Time::ZERO, 52_000);
        assert_eq!(budget.available(Time::ZERO), 1_000);
        assert_eq!(budget.available(Time::from_millis(60_000)), 5_000);
    }

    #[test]
    fn extreme_sizes_and_times_do_not_overflow() {
        let mut budget = Budget::new(u32::MAX, Time(u64::MAX / 2));
        for _ in 0..20 {
            budget.spend(Time(u64::MAX), usize::MAX);
        }
        assert_eq!(budget.available(Time(u64::MAX)), 0);
        let _ = budget.wait(Time(0), usize::MAX);
    }
}
