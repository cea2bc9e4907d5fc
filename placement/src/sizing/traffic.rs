//! The requests that a task has received.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_sorted::SortedMap;

/// Number of buckets in which a latency doubles. Neighbouring buckets differ by 9%.
const BUCKETS_PER_DOUBLING: f64 = 8.0;

/// The traffic from one node to one placement. All but `overdue` and `open` are cumulative, so a lost
/// report loses nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestCounts {
    /// HTTP requests that were sent to the task.
    #[serde(rename = "a")]
    pub arrived: u64,
    /// Requests that were answered or have failed.
    #[serde(rename = "d")]
    pub done: u64,
    /// Requests that failed or took longer than the job's `p95` target, including an estimate of those that waited as
    /// long for a connection of their client's pool.
    #[serde(rename = "s")]
    pub slow: u64,
    /// Unanswered requests that are older than the target.
    #[serde(rename = "o")]
    pub overdue: u32,
    /// Connections through a service proxy.
    #[serde(rename = "c")]
    pub connections: u64,
    /// Requests and connections that are open.
    #[serde(rename = "n")]
    pub open: u32,
    /// Requests among `done` that got a server error in time. More capacity is not expected to help them.
    #[serde(rename = "e", skip_serializing_if = "is_zero")]
    pub errors: u64,
    /// Further requests, whose latency does not count: most of those through a service proxy.
    #[serde(rename = "u", skip_serializing_if = "is_zero")]
    pub untimed: u64,
    /// Requests among `done` that got a client error (4xx).
    #[serde(rename = "r", skip_serializing_if = "is_zero")]
    pub rejected: u64,
}

#[allow(clippy::trivially_copy_pass_by_ref)] // Serde passes a reference.
const fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl RequestCounts {
    /// The counts since an earlier report. If a counter has decreased, the report is delayed or its sender has restarted,
    /// and nothing is counted.
    #[must_use]
    pub fn since(self, before: Self) -> Self {
        let difference = || {
            Some(Self {
                arrived: self.arrived.checked_sub(before.arrived)?,
                done: self.done.checked_sub(before.done)?,
                slow: self.slow.checked_sub(before.slow)?,
                errors: self.errors.checked_sub(before.errors)?,
                rejected: self.rejected.checked_sub(before.rejected)?,
                untimed: self.untimed.checked_sub(before.untimed)?,
                connections: self.connections.checked_sub(before.connections)?,
                ..self
            })
        };
        difference().unwrap_or_else(|| Self {
            overdue: self.overdue,
            open: self.open,
            ..Self::default()
        })
    }

    /// The sum of all fields.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self {
            arrived: self.arrived.saturating_add(other.arrived),
            done: self.done.saturating_add(other.done),
            slow: self.slow.saturating_add(other.slow),
            errors: self.errors.saturating_add(other.errors),
            rejected: self.rejected.saturating_add(other.rejected),
            untimed: self.untimed.saturating_add(other.untimed),
            overdue: self.overdue.saturating_add(other.overdue),
            connections: self.connections.saturating_add(other.connections),
            open: self.open.saturating_add(other.open),
        }
    }
}

/// A histogram of latencies from 1 microsecond to an hour.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Latencies(SortedMap<u8, u32>);

#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // Casts from floats saturate.
impl Latencies {
    /// Counts one request.
    pub fn record(&mut self, latency: Duration) {
        self.record_many(latency, 1);
    }

    /// Counts several requests with the same latency.
    pub fn record_many(&mut self, latency: Duration, requests: u32) {
        let bucket = BUCKETS_PER_DOUBLING * libm::log2(1e6 * latency.as_secs_f64());
        self.count(bucket as u8, requests);
    }

    fn count(&mut self, bucket: u8, requests: u32) {
        let count = self.0.entry(bucket).or_default();
        *count = count.saturating_add(requests);
    }

    /// Counts the requests of another histogram.
    pub fn add(&mut self, other: &Self) {
        for (bucket, requests) in &other.0 {
            self.count(*bucket, *requests);
        }
    }

    /// Whether no request was counted.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Number of requests.
    pub fn requests(&self) -> u64 {
        self.0.values().copied().map(u64::from).sum()
    }

    /// Number of requests that took longer than `limit`, to 5%.
    pub fn slower_than(&self, limit: Duration) -> u64 {
        let bucket = (BUCKETS_PER_DOUBLING * libm::log2(1e6 * limit.as_secs_f64())) as u8;
        let slower = self.0.iter().filter(|it| *it.0 > bucket);
        slower.map(|it| u64::from(*it.1)).sum()
    }

    /// The sum of the latencies in seconds, to 5%.
    pub fn total_seconds(&self) -> f64 {
        let each = self.0.iter();
        each.map(|(bucket, requests)| f64::from(*requests) * micros(*bucket) / 1e6)
            .sum()
    }

    /// The latency within which `share` of the requests were answered, to 5%. `None` without requests.
    #[allow(clippy::cast_precision_loss)]
    pub fn quantile(&self, share: f64) -> Option<Duration> {
        let (rank, mut seen) = (share * self.requests() as f64, 0.0);
        let (bucket, _) = self.0.iter().find(|(_, requests)| {
            seen += f64::from(**requests);
            seen >= rank
        })?;
        Some(Duration::from_micros(micros(*bucket) as u64))
    }
}

/// The typical latency of a bucket in microseconds.
fn micros(bucket: u8) -> f64 {
    libm::exp2((f64::from(bucket) + 0.5) / BUCKETS_PER_DOUBLING)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quantile_is_within_five_percent() {
        let mut latencies = Latencies::default();
        assert_eq!(latencies.quantile(0.95), None);
        (1..=1_000).for_each(|millis| latencies.record(Duration::from_millis(millis)));
        latencies.record(Duration::ZERO);
        latencies.record(Duration::MAX);
        let p95 = latencies.quantile(0.95).map(|it| it.as_millis());
        assert!(matches!(p95, Some(902..=998)), "{p95:?}");
    }

    #[test]
    fn a_delayed_report_is_not_a_burst() {
        let counts = |arrived, open| RequestCounts {
            arrived,
            open,
            ..RequestCounts::default()
        };
        assert_eq!(counts(7, 2).since(counts(4, 3)), counts(3, 2));
        assert_eq!(counts(2, 1).since(counts(4, 3)), counts(0, 1));
    }
}
