//! The round-trip time of one link, and whether it is a wide-area link.

use std::time::Duration;

use starling_types::Time;
use starling_types::link::NEAR;
use starling_units::Backoff;

/// Number of slower round trips after which a link is far.
const FAR_SAMPLES: u32 = 3;
/// The interval after the first sample of a link. It doubles with each sample.
const FIRST_INTERVAL: Duration = Duration::from_millis(50);
const MAX_INTERVAL: Duration = Duration::from_secs(600);
/// A sample counts as at most this many times the average, because a stall is not the usual delay.
const MAX_OUTLIER: u32 = 4;
/// A node that returns within this time after it timed out was probably never down.
const FALSE_DEATH_WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of times that false deaths double a timeout. One doubling is undone per [`DOUBLING_LIFETIME`].
const MAX_DOUBLINGS: u32 = 2;
const DOUBLING_LIFETIME: Duration = Duration::from_secs(12 * 3_600);

/// Measurements of the link to one peer. They outlast the link, until the next one is measured.
#[derive(Debug, Default)]
pub(crate) struct RoundTrip {
    /// The smoothed round-trip time and its variation, as in RFC 6298.
    smoothed: Duration,
    variation: Duration,
    /// Number of samples since the link came up.
    samples: u32,
    is_far: bool,
    /// The sequence number and the time of the unanswered sample.
    pending: Option<(u32, Time)>,
    /// When the peer was last marked dead because of its silence.
    timed_out: Option<Time>,
    /// When the last doubling of the timeout expires.
    doubled_until: Time,
}

impl RoundTrip {
    pub(crate) const fn is_far(&self) -> bool {
        self.is_far
    }

    pub(crate) const fn is_sampled(&self) -> bool {
        self.samples > 0 || self.pending.is_some()
    }

    /// The time within which a reply is expected; zero on a near link.
    pub(crate) fn timeout(&self) -> Duration {
        self.smoothed + 4 * self.variation
    }

    pub(crate) const fn begin_sample(&mut self, seq: u32, now: Time) {
        self.pending = Some((seq, now));
    }

    pub(crate) fn is_pending(&self, seq: u32) -> bool {
        self.pending.is_some_and(|(pending, _)| pending == seq)
    }

    /// Completes the pending sample. Returns the interval until the next one, unless the link is near.
    pub(crate) fn end_sample(&mut self, now: Time) -> Option<Duration> {
        let (_, sent) = self.pending.take()?;
        let sample = now.since(sent);
        self.samples = self.samples.saturating_add(1);
        if sample < NEAR {
            (self.smoothed, self.variation, self.is_far) = (Duration::ZERO, Duration::ZERO, false);
            return None;
        }
        if self.samples == 1 {
            (self.smoothed, self.variation) = (sample, sample / 4);
        } else {
            let sample = sample.min(MAX_OUTLIER * self.smoothed);
            self.variation = (3 * self.variation + self.smoothed.abs_diff(sample)) / 4;
            self.smoothed = (7 * self.smoothed + sample) / 8;
        }
        self.is_far |= self.samples >= FAR_SAMPLES;
        Some(Backoff::new(FIRST_INTERVAL, MAX_INTERVAL).nth(self.samples - 1))
    }

    /// Ends the sampling, so that it can begin again.
    pub(crate) const fn reset_samples(&mut self) {
        (self.samples, self.pending) = (0, None);
    }

    pub(crate) const fn on_timed_out(&mut self, now: Time) {
        self.timed_out = Some(now);
    }

    /// A new link may take another route, so it is measured again.
    pub(crate) fn on_link_up(&mut self, now: Time) {
        self.reset_samples();
        let timed_out = self.timed_out.take();
        if timed_out.is_some_and(|at| now.since(at) < FALSE_DEATH_WINDOW) {
            let most = now + MAX_DOUBLINGS * DOUBLING_LIFETIME;
            self.doubled_until = most.min(self.doubled_until.max(now) + DOUBLING_LIFETIME);
        }
    }

    /// The factor by which recent false deaths lengthen the failure timeout.
    pub(crate) fn timeout_factor(&self, now: Time) -> u32 {
        let left = self.doubled_until.since(now);
        let doublings = (0..MAX_DOUBLINGS).filter(|count| left > *count * DOUBLING_LIFETIME);
        1 << doublings.count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(link: &mut RoundTrip, millis: u64) -> Option<Duration> {
        link.begin_sample(0, Time::ZERO);
        link.end_sample(Time::from_millis(millis))
    }

    #[test]
    fn one_fast_round_trip_makes_a_link_near_and_ends_the_sampling() {
        let mut link = RoundTrip::default();
        let states = [40, 40, 40, 1].map(|ms| (sample(&mut link, ms).is_some(), link.is_far()));
        let expected = [(true, false), (true, false), (true, true), (false, false)];
        assert_eq!(states, expected);
        assert_eq!(link.timeout(), Duration::ZERO);
    }

    #[test]
    fn a_stall_hardly_changes_the_timeout() {
        let mut link = RoundTrip::default();
        for millis in [40, 40, 40, 5_000] {
            sample(&mut link, millis);
        }
        assert!((40..250).contains(&link.timeout().as_millis()), "{link:?}");
    }

    #[test]
    fn false_deaths_double_the_timeout_twice_and_are_forgotten_in_a_day() {
        let (mut link, mut now) = (RoundTrip::default(), Time::ZERO);
        let factors = [600, 10, 10, 10].map(|absence| {
            link.on_timed_out(now);
            now = now + Duration::from_secs(absence);
            link.on_link_up(now);
            link.timeout_factor(now)
        });
        assert_eq!(factors, [1, 2, 4, 4]);
        let later = [1, 2].map(|count| link.timeout_factor(now + count * DOUBLING_LIFETIME));
        assert_eq!(later, [2, 1]);
    }
}
