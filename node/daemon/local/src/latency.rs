//! A latency histogram.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Inclusive upper bounds of the buckets. One more bucket counts longer durations.
pub const BOUNDS: [Duration; 9] = [
    Duration::from_millis(1),
    Duration::from_millis(3),
    Duration::from_millis(10),
    Duration::from_millis(30),
    Duration::from_millis(100),
    Duration::from_millis(300),
    Duration::from_secs(1),
    Duration::from_secs(10),
    Duration::from_secs(60),
];

/// A histogram of durations, shared between threads.
#[derive(Debug, Default)]
pub struct Latency {
    counts: [AtomicU64; BOUNDS.len() + 1],
    micros: AtomicU64,
}

impl Latency {
    pub fn record(&self, took: Duration) {
        let at = BOUNDS.partition_point(|bound| *bound < took);
        self.counts[at].fetch_add(1, Ordering::Relaxed);
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.micros.fetch_add(micros, Ordering::Relaxed);
    }

    /// The counts, and the sum of all durations.
    pub fn read(&self) -> ([u64; BOUNDS.len() + 1], Duration) {
        let counts = std::array::from_fn(|at| self.counts[at].load(Ordering::Relaxed));
        (
            counts,
            Duration::from_micros(self.micros.load(Ordering::Relaxed)),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_counted_in_their_buckets() {
        let latency = Latency::default();
        for took in [0, 1, 2, 90_000] {
            latency.record(Duration::from_millis(took));
        }
        let (counts, sum) = latency.read();
        assert_eq!((counts[0], counts[1], counts[9]), (2, 1, 1));
        assert_eq!(sum, Duration::from_millis(90_003));
    }
}
