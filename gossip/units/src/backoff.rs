//! Exponential backoff.

use std::time::Duration;

/// Delays that double from `first` up to `max`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    /// The delay before the first retry.
    pub first: Duration,
    /// The longest delay.
    pub max: Duration,
}

impl Backoff {
    /// A backoff between two durations.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max }
    }

    /// A backoff between two numbers of milliseconds.
    pub const fn millis(first: u64, max: u64) -> Self {
        Self::new(Duration::from_millis(first), Duration::from_millis(max))
    }

    /// A backoff between two numbers of seconds.
    pub const fn seconds(first: u64, max: u64) -> Self {
        Self::new(Duration::from_secs(first), Duration::from_secs(max))
    }

    /// The delay that follows `last`, which is zero before the first retry.
    pub fn after(self, last: Duration) -> Duration {
        last.saturating_mul(2).max(self.first).min(self.max)
    }

    /// The delay of a retry, counted from 0.
    pub fn nth(self, retry: u32) -> Duration {
        self.first
            .saturating_mul(2_u32.saturating_pow(retry))
            .min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum() {
        let (backoff, mut last) = (Backoff::seconds(3, 20), Duration::ZERO);
        for (retry, seconds) in [(0, 3), (1, 6), (2, 12), (3, 20), (u32::MAX, 20)] {
            last = backoff.after(last);
            assert_eq!(
                [last, backoff.nth(retry)],
                [Duration::from_secs(seconds); 2]
            );
        }
    }
}
