//! Estimates the requests that wait inside clients, because all of their connections to a task are waiting.
//!
//! A pool of eight connections shows a stall as eight slow requests, however many it delays. The others are sent
//! afterwards, and look fast. This error is known as coordinated omission.

use std::time::Duration;

use starling_placement::sizing::Latencies;
use tokio::time::Instant;

/// A single connection that waits is more likely a long request than a stall.
const MIN_CONNECTIONS: u32 = 2;
/// The seconds over which the request rate is averaged.
const RATE_MEMORY: f64 = 10.0;
/// Maximum number of different latencies that the requests of one stall are given.
const LATENCY_STEPS: u32 = 16;

/// This node's connections to one task by its service name.
#[derive(Debug, Default)]
pub(crate) struct Pool {
    connections: u32,
    waiting: u32,
    /// Since when all connections have waited, and nothing was sent.
    blocked_since: Option<Instant>,
    /// The requests per second, when that was last updated, and the requests since then.
    rate: f64,
    rated_at: Option<Instant>,
    requests: u32,
    /// The estimated latencies of the requests that were held back for longer than the target.
    held: Latencies,
}

impl Pool {
    pub(crate) const fn on_open(&mut self) {
        self.connections += 1;
        self.blocked_since = None;
    }

    pub(crate) const fn on_close(&mut self) {
        self.connections -= 1;
        self.blocked_since = None;
    }

    pub(crate) fn on_request(&mut self, now: Instant) {
        self.waiting += 1;
        self.requests = self.requests.saturating_add(1);
        self.on_sent(now);
    }

    /// A client has sent a part of a request.
    pub(crate) fn on_sent(&mut self, now: Instant) {
        let is_blocked = self.waiting >= self.connections.max(MIN_CONNECTIONS);
        self.blocked_since = is_blocked.then_some(now);
    }

    /// Ends a stall. Requests are assumed to have become due evenly during it.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // Casts from floats saturate.
    pub(crate) fn on_response(&mut self, now: Instant, target: Duration) {
        self.waiting -= 1;
        let Some(since) = self.blocked_since.take() else {
            return;
        };
        let excess = (now - since).saturating_sub(target);
        let requests = (self.rate * excess.as_secs_f64()) as u32;
        let steps = requests.min(LATENCY_STEPS);
        for step in 0..steps {
            let latency = target + excess / steps * (step + 1);
            let share = requests / steps + u32::from(step < requests % steps);
            self.held.record_many(latency, share);
        }
    }

    /// Updates the rate, and returns the requests that were held back since the last call.
    pub(crate) fn take(&mut self, now: Instant) -> Latencies {
        let requests = f64::from(std::mem::take(&mut self.requests));
        let seconds = (now - self.rated_at.replace(now).unwrap_or(now)).as_secs_f64();
        self.rate = (self.rate * RATE_MEMORY + requests) / (RATE_MEMORY + seconds);
        std::mem::take(&mut self.held)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TARGET: Duration = Duration::from_millis(100);
    const SECOND: Duration = Duration::from_secs(1);

    /// Sends 100 fast requests a second for a minute, and then some that take a second.
    fn held_by(connections: u32, stalled: u32, meanwhile: fn(&mut Pool, Instant)) -> Latencies {
        let (mut pool, mut now) = (Pool::default(), Instant::now());
        (0..connections).for_each(|_| pool.on_open());
        for _ in 0..60 {
            for _ in 0..100 {
                pool.on_request(now);
                pool.on_response(now, TARGET);
            }
            now += SECOND;
            assert!(pool.take(now).is_empty());
        }
        (0..stalled).for_each(|_| pool.on_request(now));
        now += SECOND;
        meanwhile(&mut pool, now);
        (0..stalled).for_each(|_| pool.on_response(now, TARGET));
        pool.take(now)
    }

    #[test]
    fn a_stall_of_all_connections_counts_the_requests_that_became_due() {
        let held = held_by(8, 8, |_, _| {});
        assert_eq!((held.requests(), held.slower_than(TARGET)), (89, 89));
        let median = held.quantile(0.5).map(|median| median.as_millis());
        assert!(matches!(median, Some(480..=580)), "{median:?}");
    }

    #[test]
    fn nothing_is_held_back_while_a_client_can_send() {
        assert!(held_by(8, 7, |_, _| {}).is_empty());
        assert!(held_by(1, 1, |_, _| {}).is_empty());
        assert!(held_by(8, 8, |pool, _| pool.on_open()).is_empty());
        assert!(held_by(8, 8, Pool::on_sent).is_empty());
    }
}
