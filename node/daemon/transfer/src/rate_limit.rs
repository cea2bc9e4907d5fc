//! The upload rate limit that a user has configured.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A node's upload rate limit.
#[derive(Debug)]
pub(crate) struct RateLimit {
    /// Bytes per second.
    rate: Option<u64>,
    /// The earliest time for the next send.
    next: Mutex<Option<Instant>>,
}

impl RateLimit {
    pub(crate) const fn new(rate: Option<u64>) -> Self {
        Self {
            rate,
            next: Mutex::new(None),
        }
    }

    /// Waits until `bytes` may be sent.
    pub(crate) async fn wait(&self, bytes: usize) {
        if let Some(at) = self.reserve(bytes, Instant::now()) {
            tokio::time::sleep_until(at).await;
        }
    }

    /// Reserves `bytes` and returns when they may be sent. `None` if there is no limit.
    fn reserve(&self, bytes: usize, now: Instant) -> Option<Instant> {
        let rate = self.rate?.max(1);
        let nanos = bytes as u128 * 1_000_000_000 / u128::from(rate);
        let takes = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        let mut next = self.next.lock();
        let at = next.map_or(now, |next| next.max(now));
        *next = Some(at + takes);
        Some(at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uploads_respect_the_rate_limit() {
        let start = Instant::now();
        let rate_limit = RateLimit::new(Some(1000));
        let times: Vec<_> = (0..11)
            .filter_map(|_| rate_limit.reserve(500, start))
            .collect();
        assert_eq!(
            (times[0], times[10] - start),
            (start, Duration::from_secs(5))
        );
        // Unused bandwidth does not accumulate.
        let later = start + Duration::from_secs(60);
        assert_eq!(rate_limit.reserve(500, later), Some(later));
        assert_eq!(RateLimit::new(None).reserve(1 << 30, start), None);
    }
}
