//! Requests as the unit of work of a service: CPU time = idle use x seconds + cost x requests.

/// The cost of fewer requests is too uncertain.
const MIN_REQUESTS: u64 = 200;
/// The seconds of idleness over which the idle use is averaged, and the least from which it is known.
const IDLE_MEMORY: f64 = 300.0;
const MIN_IDLE: f64 = 3.0;
/// A task that was never idle must use this many cores, or its idle use could outweigh its requests.
const CLEARLY_BUSY: f64 = 0.003;
/// The relative deviation of the idle use in one second. Requests must account for more than the error of its mean.
const IDLE_NOISE: f64 = 0.5;
/// The idle use also drifts by this part over minutes, which no average removes.
const IDLE_DRIFT: f64 = 0.15;

#[derive(Clone, Copy, Debug, Default)]
struct Span {
    seconds: f64,
    cpu: f64,
}

/// Estimates the CPU time of one request to a task.
#[derive(Clone, Debug, Default)]
pub struct RequestCost {
    /// The latest period. Its requests may be reported in the next one.
    latest: Span,
    /// Number of consecutive periods without requests.
    quiet: u32,
    idle: Span,
    busy: Span,
    requests: u64,
}

impl RequestCost {
    /// Adds a period in which the task used `cpu` seconds. With `is_working` it was not idle, even without `requests`.
    pub fn observe(&mut self, seconds: f64, cpu: f64, requests: u64, is_working: bool) {
        let before = std::mem::replace(&mut self.latest, Span { seconds, cpu });
        self.quiet = if requests == 0 && !is_working {
            self.quiet.saturating_add(1)
        } else {
            0
        };
        self.requests = self.requests.saturating_add(requests);
        let (sum, keep) = match self.quiet {
            // A start can take minutes.
            0..3 if self.requests == 0 => return,
            0..3 => (&mut self.busy, 1.0),
            _ => (
                &mut self.idle,
                (1.0 - before.seconds / IDLE_MEMORY).max(0.0),
            ),
        };
        (sum.seconds, sum.cpu) = (
            keep * sum.seconds + before.seconds,
            keep * sum.cpu + before.cpu,
        );
    }

    /// The CPU seconds per request since the last result, once there are enough requests.
    #[allow(clippy::cast_precision_loss)]
    pub fn take(&mut self) -> Option<f64> {
        // In a shorter span, the delay of the reports would matter.
        if self.requests < MIN_REQUESTS || (self.busy.seconds < 20.0 && self.quiet < 2) {
            return None;
        }
        let idle = match self.idle.seconds >= MIN_IDLE {
            true => self.idle.cpu / self.idle.seconds,
            false => (self.busy.cpu >= CLEARLY_BUSY * self.busy.seconds).then_some(0.0)?,
        };
        let (busy, requests) = (
            std::mem::take(&mut self.busy),
            std::mem::take(&mut self.requests),
        );
        let work = busy.cpu - idle * busy.seconds;
        let error = (IDLE_NOISE / libm::sqrt(self.idle.seconds.max(1.0))).max(IDLE_DRIFT);
        (work > error * idle * busy.seconds).then(|| work / requests as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first estimate for a task that idles at 1.5 ms a second and needs 0.1 ms per request.
    fn estimate(idle_seconds: usize, rate: u32) -> Option<f64> {
        let (mut cost, mut reported) = (RequestCost::default(), 0);
        (0..1_000).find_map(|second| {
            let requests = if second < idle_seconds { 0 } else { rate };
            cost.observe(
                1.0,
                1.5e-3 + 1e-4 * f64::from(requests),
                std::mem::replace(&mut reported, requests).into(),
                false,
            );
            cost.take()
        })
    }

    #[test]
    fn the_cost_does_not_depend_on_the_rate() {
        for rate in [3, 10, 50, 5_000] {
            assert!(
                estimate(100, rate).is_some_and(|it| (it / 1e-4 - 1.0).abs() < 0.01),
                "{rate}"
            );
        }
    }

    #[test]
    fn a_quiet_task_whose_idle_use_is_unknown_has_no_cost() {
        assert_eq!((estimate(0, 1), estimate(6, 1)), (None, None));
        assert!(estimate(0, 500).is_some());
    }

    #[test]
    fn a_drift_of_the_idle_use_is_not_the_cost_of_rare_requests() {
        let mut cost = RequestCost::default();
        for (cpu, requests) in [(1.6e-3, 0), (1.8e-3, 1)] {
            for _ in 0..300 {
                cost.observe(1.0, cpu, requests, false);
            }
        }
        assert_eq!(cost.take(), None);
    }
}
