//! Compares the requests to the new version of a service with those to the old one.

use std::time::Duration;

use super::Latencies;

/// Minimum number of requests to each version.
const MIN_REQUESTS: u64 = 20;
/// Minimum number of bad requests to the new version.
const MIN_BAD: u64 = 5;
/// The standard errors by which the new version must be worse. It is high because the test is repeated continuously.
const SIGNIFICANCE: f64 = 4.0;
/// The new error rate must exceed twice the old one, and the old one by this much.
const MIN_ERROR_INCREASE: f64 = 0.01;
/// The share of client errors must exceed the old one by this much. One client that keeps its connection, such as a
/// scanner, can cause a smaller difference.
const MIN_REJECTION_INCREASE: f64 = 0.25;
/// The new p95 must exceed twice the old one, and the old one by this much.
const MIN_LATENCY_INCREASE: Duration = Duration::from_millis(50);

/// The requests to one version.
#[derive(Clone, Debug, Default)]
pub struct Sample {
    pub requests: u64,
    pub errors: u64,
    /// Those that got a client error (4xx).
    pub rejected: u64,
    pub latencies: Latencies,
}

/// The way in which a new version is clearly worse, with its value and that of the old version.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Regression {
    Errors(f64, f64),
    Rejections(f64, f64),
    P95(Duration, Duration),
}

#[allow(clippy::cast_precision_loss)]
fn share((bad, all): (u64, u64)) -> f64 {
    bad.min(all) as f64 / all.max(1) as f64
}

/// A one-sided test of two proportions, each a pair of bad and all requests.
#[allow(clippy::cast_precision_loss)]
fn is_higher(new: (u64, u64), old: (u64, u64)) -> bool {
    let pooled = share((new.0.saturating_add(old.0), new.1.saturating_add(old.1)));
    let variance = pooled * (1.0 - pooled) * (1.0 / new.1 as f64 + 1.0 / old.1 as f64);
    new.1.min(old.1) >= MIN_REQUESTS
        && new.0 >= MIN_BAD
        && share(new) - share(old) > SIGNIFICANCE * libm::sqrt(variance)
}

pub fn regression(new: &Sample, old: &Sample) -> Option<Regression> {
    let errors = [new, old].map(|it| (it.errors, it.requests));
    let [new_rate, old_rate] = errors.map(share);
    if is_higher(errors[0], errors[1]) && new_rate > old_rate + old_rate.max(MIN_ERROR_INCREASE) {
        return Some(Regression::Errors(new_rate, old_rate));
    }
    let rejected = [new, old].map(|sample| (sample.rejected, sample.requests));
    let [new_rate, old_rate] = rejected.map(share);
    if is_higher(rejected[0], rejected[1]) && new_rate > old_rate + MIN_REJECTION_INCREASE {
        return Some(Regression::Rejections(new_rate, old_rate));
    }
    let (new_p95, old_p95) = (new.latencies.quantile(0.95)?, old.latencies.quantile(0.95)?);
    let limit = old_p95 + old_p95.max(MIN_LATENCY_INCREASE);
    let [new_slow, old_slow] =
        [new, old].map(|it| (it.latencies.slower_than(limit), it.latencies.requests()));
    (new_p95 > limit && is_higher(new_slow, old_slow)).then_some(Regression::P95(new_p95, old_p95))
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha12Rng;

    use super::*;

    /// The first verdict while each version gets 3,000 requests with an error rate and a mean latency in seconds.
    fn verdict(seed: u64, versions: [(f64, f64); 2]) -> Option<Regression> {
        let (mut rng, mut samples) = (ChaCha12Rng::seed_from_u64(seed), <[Sample; 2]>::default());
        (0..300).find_map(|_| {
            for (sample, (errors, mean)) in samples.iter_mut().zip(versions) {
                for _ in 0..10 {
                    sample.requests += 1;
                    sample.errors += u64::from(rng.random_bool(errors));
                    let latency = -mean * libm::log(1.0 - rng.random::<f64>());
                    sample.latencies.record(Duration::from_secs_f64(latency));
                }
            }
            regression(&samples[0], &samples[1])
        })
    }

    #[test]
    fn client_errors_count_only_if_the_old_version_serves_such_requests() {
        let sample = |rejected| Sample {
            requests: 1_000,
            rejected,
            ..Sample::default()
        };
        let verdict = |new, old| regression(&sample(new), &sample(old));
        assert_eq!(verdict(1_000, 0), Some(Regression::Rejections(1.0, 0.0)));
        assert_eq!(verdict(1_000, 600), Some(Regression::Rejections(1.0, 0.6)));
        assert_eq!([verdict(1_000, 1_000), verdict(150, 10)], [None; 2]);
    }

    #[test]
    fn only_a_clearly_worse_version_is_a_regression() {
        for seed in 0..50 {
            assert_eq!(verdict(seed, [(0.02, 0.1); 2]), None);
            assert_eq!(verdict(seed, [(0.0, 0.005), (0.3, 0.001)]), None);
            assert_eq!(verdict(seed, [(0.0, 0.12), (0.0, 0.1)]), None);
            let errors = verdict(seed, [(0.05, 0.1), (0.005, 0.1)]);
            assert!(matches!(errors, Some(Regression::Errors(..))), "{seed}");
            let slow = verdict(seed, [(0.0, 0.4), (0.0, 0.1)]);
            assert!(matches!(slow, Some(Regression::P95(..))), "{seed}");
        }
    }
}
