//! The measurements that show whether a service suffers.

use std::ops::Add;

/// A request is late if it takes longer than this part of the target. The guard thus acts before the target is missed.
pub const LATE: f64 = 0.8;
/// The share of late requests that puts a `p95` target at risk.
const LATE_SHARE: f64 = 0.05;
/// A service that is sized for its target exceeds that share now and then, but seldom this one.
const CLEARLY_LATE_SHARE: f64 = 0.3;
/// One late request or period may be chance.
const MIN_LATE: f64 = 2.0;
/// The standard deviations from which an excess of late requests is significant.
const SIGNIFICANT_SIGMAS: f64 = 3.0;
/// A service lacks CPU if it waits for one for this part of its CPU time.
const LONG_WAIT: f64 = 0.25;
/// The factor by which a service is faster while it works off a queue.
const CATCHING_UP: f64 = 2.0;
/// A service that uses fewer cores has too little work to be judged by its waits.
const MIN_USE: f64 = 0.01;

/// The measurements of a service, summed over some periods.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Symptoms {
    /// The length of the periods in seconds.
    pub seconds: f64,
    /// The seconds for which its threads computed.
    pub used: f64,
    /// The seconds for which they waited for a CPU.
    pub waited: f64,
    /// Number of requests that were answered or are overdue. It is 0 without a `p95` target.
    pub requests: f64,
    /// Those among them that were [late](LATE).
    pub late: f64,
    /// The sum of their latencies in seconds.
    pub latency: f64,
    /// Number of periods in which too many requests were late. The guard counts them.
    pub late_periods: f64,
}

impl Add for Symptoms {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            seconds: self.seconds + other.seconds,
            used: self.used + other.used,
            waited: self.waited + other.waited,
            requests: self.requests + other.requests,
            late: self.late + other.late,
            latency: self.latency + other.latency,
            late_periods: self.late_periods + other.late_periods,
        }
    }
}

impl Symptoms {
    /// The symptoms of one period, with that period counted.
    pub(super) fn counted(self) -> Self {
        Self {
            late_periods: f64::from(self.late_share() > LATE_SHARE),
            ..self
        }
    }

    pub(super) fn cores(&self) -> f64 {
        self.used / self.seconds.max(f64::EPSILON)
    }

    /// The requests per second.
    pub(super) fn rate(&self) -> f64 {
        self.requests / self.seconds.max(f64::EPSILON)
    }

    /// The cores that the service has used or waited for.
    pub(super) fn demand(&self) -> f64 {
        (self.used + self.waited) / self.seconds.max(f64::EPSILON)
    }

    pub(super) fn late_share(&self) -> f64 {
        self.late / self.requests.max(1.0)
    }

    pub(super) fn mean_latency(&self) -> f64 {
        self.latency / self.requests.max(1.0)
    }

    /// The time spent waiting for a CPU, relative to the CPU time.
    pub(super) fn wait_share(&self) -> f64 {
        self.waited / self.used.max(f64::EPSILON)
    }

    pub(super) fn is_late(&self) -> bool {
        self.late >= MIN_LATE && self.late_share() > LATE_SHARE
    }

    /// Whether the share of late requests exceeds that of a normal burst, and several periods were late.
    pub(super) fn is_clearly_late(&self) -> bool {
        self.late_share() >= CLEARLY_LATE_SHARE && self.late_periods >= MIN_LATE
    }

    /// Whether more requests were late than chance explains for a service that just meets its target.
    pub(super) fn is_significantly_late(&self) -> bool {
        let expected = LATE_SHARE * self.requests;
        self.late >= MIN_LATE.max(expected + SIGNIFICANT_SIGMAS * libm::sqrt(expected))
    }

    /// Whether the service has used a noticeable part of a core.
    pub fn has_work(&self) -> bool {
        self.cores() > MIN_USE
    }

    pub(super) fn lacks_cpu(&self) -> bool {
        self.has_work() && self.wait_share() >= LONG_WAIT
    }

    /// Whether requests were answered, and at most half as many were late as `before`.
    pub(super) fn is_better_than(&self, before: &Self) -> bool {
        self.requests > 0.0 && self.late_share() <= before.late_share() / 2.0
    }

    /// Whether requests are answered much faster than `before`, or many more of them.
    pub(super) fn is_catching_up(&self, before: &Self) -> bool {
        self.rate() >= CATCHING_UP * before.rate()
            || CATCHING_UP * self.mean_latency() <= before.mean_latency()
    }

    /// The number of standard deviations by which more requests were late than in `other`.
    pub(super) fn sigmas_above(&self, other: &Self) -> f64 {
        // After Anscombe's transformation, the variance of a share depends only on the size of its sample.
        let angle = |symptoms: &Self| {
            let share = (symptoms.late + 0.375) / (symptoms.requests + 0.75);
            2.0 * libm::asin(libm::sqrt(share.min(1.0)))
        };
        let variance = 1.0 / (self.requests + 0.5) + 1.0 / (other.requests + 0.5);
        (angle(self) - angle(other)) / libm::sqrt(variance)
    }
}
