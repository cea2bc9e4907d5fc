//! Task durations that depend on a seed and on the task's index.

use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha12Rng;

use super::seconds;
use crate::truth::log_normal;

/// The durations of a job's tasks. A task has the same duration in each attempt.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Durations {
    /// All tasks take this time, in whole milliseconds.
    Fixed(Duration),
    /// Exponential, with this seed and mean in seconds.
    Exponential(u64, f64),
    /// Log-normal, with this seed, median in seconds, and standard deviation of the logarithm.
    LogNormal(u64, f64, f64),
    /// The remaining time of [`Self::LogNormal`] tasks that are running at a random moment.
    Remaining(u64, f64, f64),
}

impl Durations {
    /// The duration of the task with this index.
    pub fn of(self, index: u32) -> Duration {
        let stream = |seed| {
            let mut rng = ChaCha12Rng::seed_from_u64(seed);
            rng.set_stream(index.into());
            rng
        };
        match self {
            Self::Fixed(length) => {
                Duration::new(length.as_secs(), length.subsec_millis() * 1_000_000)
            }
            Self::Exponential(seed, mean) => {
                seconds(-mean * libm::log(1.0 - stream(seed).random::<f64>()))
            }
            Self::LogNormal(seed, median, sigma) => {
                seconds(median * log_normal(sigma, &mut stream(seed)))
            }
            Self::Remaining(seed, median, sigma) => {
                // A task is running with a probability that is proportional to its length.
                let mut rng = stream(seed);
                let length = median * libm::exp(sigma * sigma) * log_normal(sigma, &mut rng);
                seconds(length * rng.random::<f64>())
            }
        }
    }

    /// The command of a job whose tasks have these durations.
    pub fn command(self) -> Vec<String> {
        let text = match self {
            Self::Fixed(length) => format!("fixed {}", length.as_millis()),
            Self::Exponential(seed, mean) => format!("exponential {seed} {mean}"),
            Self::LogNormal(seed, median, sigma) => format!("log-normal {seed} {median} {sigma}"),
            Self::Remaining(seed, median, sigma) => format!("remaining {seed} {median} {sigma}"),
        };
        vec![text]
    }

    pub(super) fn parse(command: &[String]) -> Option<Self> {
        let mut words = command.first()?.split(' ');
        let (kind, first) = (words.next()?, words.next()?.parse().ok()?);
        let mut number = || words.next()?.parse().ok();
        match kind {
            "fixed" => Some(Self::Fixed(Duration::from_millis(first))),
            "exponential" => Some(Self::Exponential(first, number()?)),
            "log-normal" => Some(Self::LogNormal(first, number()?, number()?)),
            "remaining" => Some(Self::Remaining(first, number()?, number()?)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_round_trip_and_means_match_the_distributions() {
        let e = std::f64::consts::E;
        for (durations, mean) in [
            (Durations::Fixed(Duration::from_millis(1_500)), 1.5),
            (Durations::Exponential(1, 30.0), 30.0),
            (Durations::LogNormal(2, 60.0, 1.0), 60.0 * e.sqrt()),
            (Durations::Remaining(3, 60.0, 1.0), 30.0 * e * e.sqrt()),
        ] {
            assert_eq!(Durations::parse(&durations.command()), Some(durations));
            let sum: Duration = (0..20_000).map(|index| durations.of(index)).sum();
            let ratio = sum.as_secs_f64() / 20_000.0 / mean;
            assert!((0.95..1.05).contains(&ratio), "{durations:?}: {ratio}");
        }
    }
}
