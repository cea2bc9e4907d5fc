//! Delay scheduling (Zaharia et al., EuroSys 2010) by platform. A batch task waits briefly for a busy node instead of
//! starting on a free one that is many times slower for its class.

use std::time::Duration;

use crate::classes::Speed;

/// A platform is avoided if another is at least this many times faster. A lower ratio overloads the fast nodes.
const MIN_SPEEDUP: f64 = 4.0;
/// The delay as a fraction of the predicted run time. It bounds the loss if no faster node becomes free.
const DELAY_FRACTION: f64 = 0.25;
/// Maximum delay.
const MAX_DELAY: Duration = Duration::from_secs(120);

/// The observations that each of two platforms needs before a task waits: three, less some ageing.
pub const MIN_RUNS: f64 = 2.5;

/// Whether the 80% interval of one speed lies above that of another.
pub fn is_clearly_faster(one: &Speed, other: &Speed) -> bool {
    libm::log(one.relative / other.relative) > 1.28 * (one.deviation + other.deviation)
}

/// The time for which a job with `tasks` waiting tasks avoids a platform on which they would have the speed `here`.
/// Many tasks need the slow nodes too, so they share the delay.
///
/// `fastest` returns the highest relative speed among the nodes that could run the job. It is called only if the
/// platform is slow.
#[allow(
    clippy::cast_possible_truncation,
    clippy::cast_precision_loss,
    clippy::cast_sign_loss
)]
pub fn platform_delay(here: &Speed, tasks: usize, fastest: impl FnOnce() -> f64) -> Duration {
    let wanted = here.relative * MIN_SPEEDUP;
    let seconds = here
        .seconds
        .filter(|_| wanted <= 1.0 && wanted <= fastest());
    let seconds =
        (seconds.unwrap_or_default() * DELAY_FRACTION).clamp(0.0, MAX_DELAY.as_secs_f64());
    // A remainder below the clock's resolution would never elapse.
    Duration::from_millis((seconds * 1e3 / tasks.max(1) as f64) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Origin;

    #[test]
    fn only_a_much_slower_platform_is_avoided_for_a_bounded_time() {
        let delay = |relative, seconds, tasks, fastest| {
            let here = Speed {
                relative,
                seconds,
                deviation: 0.0,
                origin: Origin::Own,
            };
            platform_delay(&here, tasks, || fastest).as_secs()
        };
        assert_eq!(delay(0.1, Some(200.0), 1, 1.0), 50);
        assert_eq!(delay(0.1, Some(200.0), 10, 1.0), 5);
        assert_eq!(delay(0.1, Some(f64::INFINITY), 1, 1.0), 120);
        assert_eq!(delay(0.3, Some(200.0), 1, 1.0), 0);
        assert_eq!(
            delay(0.1, Some(200.0), 1, 0.3),
            0,
            "the best platform is gone"
        );
        assert_eq!(delay(0.1, None, 1, 1.0), 0);
        assert_eq!(delay(0.1, Some(f64::NAN), 1, 1.0), 0);
    }
}
