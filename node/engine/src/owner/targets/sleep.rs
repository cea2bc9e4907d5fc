//! Scale to zero: an idle service stops its tasks, and the next connection starts them again.

use std::time::Duration;

use starling_wire::Time;

use super::Supervision;
use super::meters::Rates;
use crate::job::Job;

/// A service whose tasks together use this many cores is busy, also without connections.
const BUSY: f64 = 0.05;
/// So is one with a task that moves this many bytes per second. Health checks and logs stay below it.
const BUSY_BYTES: f64 = 100_000.0;

impl Rates {
    /// Whether a task computes or moves data.
    pub(super) fn is_working(&self) -> bool {
        self.used >= BUSY || self.io_bytes >= BUSY_BYTES
    }
}

impl Supervision {
    /// The service's `sleep_after`, once it has been idle for that long.
    pub(super) fn idle_for(&mut self, job: &Job, may_sleep: bool, now: Time) -> Option<Duration> {
        let (after, meters) = (job.spec.sizing.sleep_after_ms?, &self.meters);
        let has_traffic = meters.active().any(|(_, meter, rates)| {
            meter.report.counts.open > 0 || rates.arrived + rates.connections > 0.0
        });
        let is_busy = meters.active().map(|(.., rates)| rates.used).sum::<f64>() >= BUSY
            || meters.active().any(|(.., rates)| rates.is_working());
        // An earlier version may have accepted such a job.
        let may_sleep = may_sleep && job.spec.direct_network().is_none();
        let is_up = job.placed().any(|(_, task)| task.ready_since.is_some());
        if has_traffic || is_busy || !is_up || !may_sleep || job.wanted() == 0 {
            self.idle_since = None;
            return None;
        }
        let after = Duration::from_millis(after);
        let known_until = meters.active().map(|(_, meter, _)| meter.heard).min();
        if known_until < Some(*self.idle_since.get_or_insert(now) + after) {
            return None;
        }
        Some(after)
    }
}
