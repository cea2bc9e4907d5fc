//! The knee: the most that one task can do, whatever its size. It is found from a queue that grows, or tried when
//! requests overlap and are slow although the tasks have idle cores.

use super::{Activity, Goal, IDLE, MIN_REQUESTS, PERIOD, SATURATED, ServiceController, Window};
use crate::guard::Disturbance;

/// Use above the knee raises it by a tenth of the difference, and by half if it is this many times the knee.
const FAR_ABOVE: f64 = 1.4;
/// The least knee in cores.
const MIN_KNEE: f64 = 0.0005;
/// Below this knee, in cores, starts and background work outweigh the requests in a task's CPU use.
const LIGHT: f64 = 0.1;

impl ServiceController {
    /// Whether the load of tasks is measured in requests of a fixed cost, because they hardly compute.
    pub fn counts_requests(&self) -> bool {
        matches!(self.goal, Goal::Latency(_))
            && self.tuning.cost.is_some()
            && self.tuning.knee.is_some_and(|knee| knee < LIGHT)
    }

    /// The activity with the CPU use that the controller reckons with.
    pub(super) fn nominal(&self, mut task: Activity) -> Activity {
        if let Some(cost) = self.tuning.cost.filter(|_| self.counts_requests()) {
            task.used = task.done * cost / (task.speed * PERIOD);
        }
        task
    }

    /// Sets the knee to a task's use. `rate` is the answers per second that it would give on the fastest platform.
    fn set_knee(&mut self, used: f64, rate: f64) {
        let knee = used.max(MIN_KNEE);
        self.tuning.knee = Some(knee);
        if self.counts_requests() && rate > 0.0 {
            self.tuning.cost = Some(knee / rate);
            (self.work, self.done) = (MIN_REQUESTS * knee / rate, MIN_REQUESTS);
            // The peaks were computed from another cost.
            self.peaks.clear();
        }
    }

    /// Assumes that the tasks did all they could in a missed window, so that more are added. Returns whether it did.
    pub(super) fn try_knee(&mut self, window: &Window) -> bool {
        let may_help = self.can_add_tasks
            && window.has_overlap
            && !window.is_disturbed
            && window.done > 0.0
            && matches!(self.goal, Goal::Latency(_));
        if may_help {
            self.set_knee(
                window.used / window.task_seconds,
                window.done / window.speed_seconds,
            );
            self.tuning.margin = self.proven.margin;
            self.recent.clear();
        }
        may_help
    }

    /// Corrects a knee in requests that a window contradicts.
    pub(super) fn revise_knee(&mut self, window: &Window) {
        if !self.counts_requests() {
            return;
        }
        let utilisation = window.used / window.usable;
        // By Little's law, a task has a request open for at least the part of the time in which it is busy.
        let is_too_low = window.slow == 0.0
            && utilisation > 0.3
            && window.open / window.task_seconds < utilisation / 4.0;
        if window.least_used > 2.0 * LIGHT * window.seconds {
            self.tuning.knee = None;
        } else if is_too_low {
            self.tuning.knee = self.tuning.knee.map(|knee| 1.1 * knee);
        }
    }

    /// A task that falls behind for three periods and leaves its cores idle cannot use more than it does.
    pub(super) fn find_knee(&mut self, tasks: &[(u32, Activity)], is_below_rate: bool) {
        let mut before = std::mem::take(&mut self.recent);
        for (index, task) in tasks {
            // A task that waits for a neighbour, as for its writes, looks like one with too few workers.
            if task.disturbance == Disturbance::Proved {
                self.tuning.knee = self.proven.knee;
            }
            if task.disturbance != Disturbance::Unknown {
                continue;
            }
            let mut periods = before.remove(index).unwrap_or_default();
            periods.push_back(*task);
            if periods.len() > 3 {
                periods.pop_front();
            }
            let sum = |of: fn(&Activity) -> f64| periods.iter().map(of).sum::<f64>();
            let (used, arrived) = (sum(|it| it.used) / 3.0, sum(|it| it.arrived));
            let is_behind = match self.goal {
                Goal::Latency(_) => {
                    arrived - sum(|it| it.done) > 2.0 * libm::sqrt(arrived)
                        && periods[0].overdue > 0.0
                        && task.overdue > 0.0
                }
                Goal::Rate(_) => is_below_rate && periods.iter().all(|it| it.done > 0.0),
            };
            let knee = self.tuning.knee.unwrap_or(f64::INFINITY);
            if periods.len() == 3 && !self.is_futile() {
                let idle_below = if knee.is_finite() { IDLE } else { SATURATED };
                if used > knee {
                    let weight = if used > FAR_ABOVE * knee { 0.5 } else { 0.1 };
                    self.tuning.knee = Some(knee + weight * (used - knee));
                } else if is_behind && used < idle_below * periods[0].size.min(knee) {
                    self.set_knee(used, sum(|it| it.done / it.speed) / (3.0 * PERIOD));
                }
            }
            self.recent.insert(*index, periods);
        }
    }
}
