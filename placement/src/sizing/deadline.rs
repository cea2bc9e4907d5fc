//! The size of a task that must finish by a deadline.

/// A task is sized to be this much faster than necessary.
const RESERVE: f64 = 1.2;
/// The same if nothing but its class is known, and its progress will not be.
const BLIND_RESERVE: f64 = 1.5;
/// The part of the allowed time in which a task is to finish.
const AIM: f64 = 0.97;
/// The part of the remaining time that the waves of a job are planned to fill. The rest is for slow tasks and full nodes.
const WAVES_AIM: f64 = 0.6;
/// Weight of a new measurement of the speed, and of one that is less than half of the average or follows much growth.
const SMOOTHING: f64 = 0.2;
const FAST_SMOOTHING: f64 = 0.5;
const MUCH_LARGER: f64 = 1.2;
/// Number of late forecasts at the greatest size after which the deadline counts as missed.
const LATE_PERIODS: u32 = 6;
/// A task that uses less than this part of its size cannot use more.
const SATURATED: f64 = 0.8;
/// Such a task keeps a size of which it uses this part.
const UTILISATION: f64 = 0.7;
/// A task is not shrunk in this last part of its work, because programs read ahead of what they have processed.
const TAIL: f64 = 0.1;
/// A task with less than this part of its best speed is a straggler.
const STRAGGLING: f64 = 0.45;

/// Sizes one task from its progress.
#[derive(Clone, Copy, Debug, Default)]
pub struct DeadlineController {
    /// The part of the work that is done per second and core.
    level: Option<f64>,
    /// The part that is done per second, and its highest value. Both are scaled to the present size.
    speed: f64,
    best: f64,
    /// The part of the work that is left.
    left: f64,
    /// The cores that the task had in the last period, and those that it used.
    had: f64,
    used: f64,
    late: u32,
}

impl DeadlineController {
    /// Adds a period of `seconds`, in which the task advanced from the part `from` of its work to `to`.
    pub fn observe(&mut self, seconds: f64, (from, to): (f64, f64), size: f64, used: f64) {
        let before = self.had;
        // A task also gets idle CPU beyond its size.
        (self.left, self.had, self.used) = ((1.0 - to).max(0.0), size.max(used), used);
        // Growth beyond one core may not help at all. That is no sign of a straggler.
        let scale = (self.had / before).min(1.0 / before.min(1.0));
        if self.is_saturated() && self.had < before {
            // Cores that the task did not use had no part in its speed.
            self.level = self.level.map(|level| level * before / self.had);
        } else if scale.is_finite() {
            (self.speed, self.best) = (scale * self.speed, scale * self.best);
        }
        let level = (to - from).max(0.0) / (seconds * self.had);
        if !level.is_finite() || self.left == 0.0 || (self.level.is_none() && level == 0.0) {
            return;
        }
        let mean = self.level.unwrap_or(level);
        let weight = if level > 0.0 && (level < mean / 2.0 || self.had > MUCH_LARGER * before) {
            FAST_SMOOTHING
        } else {
            SMOOTHING
        };
        let speed = self.level.map_or(level * self.had, |_| self.speed);
        self.speed = speed + weight * (level * self.had - speed);
        (self.level, self.best) = (
            Some(mean + weight * (level - mean)),
            self.best.max(self.speed),
        );
    }

    /// The size with which the task finishes in time, after `elapsed` of the `allowed` seconds. `None` without progress.
    pub fn size(&self, size: f64, elapsed: f64, allowed: f64) -> Option<f64> {
        let time = (AIM * allowed - elapsed).max(allowed / 1e3);
        let wanted = RESERVE * self.left / time / self.level?;
        let usable = if self.is_saturated() {
            self.used / UTILISATION
        } else {
            f64::INFINITY
        };
        // A task that waits in one period may compute in the next.
        let wanted = wanted.min(usable.max(size / 2.0));
        Some(if self.left < TAIL {
            wanted.max(size)
        } else {
            wanted
        })
    }

    /// Whether the task left a part of its size unused.
    pub fn is_saturated(&self) -> bool {
        self.used < SATURATED * self.had
    }

    /// The seconds until the task finishes with this size.
    pub fn seconds_left(&self, size: f64) -> Option<f64> {
        let cores = if self.is_saturated() {
            self.had
        } else {
            size.max(self.used.min(self.had))
        };
        Some(self.left / (self.level? * cores))
    }

    /// The core-seconds that the whole task would need if it started again. Only a task that has lost much of its best
    /// speed is expected to regain it, because phases and noise cause smaller changes.
    pub fn work(&self) -> f64 {
        let usual = self.level.filter(|_| self.speed > STRAGGLING * self.best);
        usual.map_or(self.had / self.best, f64::recip)
    }

    /// Records whether the forecast of a period was late although the task could not grow.
    pub const fn note_forecast(&mut self, is_late: bool) {
        self.late = if is_late {
            self.late.saturating_add(1)
        } else {
            0
        };
    }

    /// Whether the deadline counts as missed.
    pub const fn is_missed(&self) -> bool {
        self.late >= LATE_PERIODS
    }
}

/// The size that a task without progress reports needs after `spent` CPU seconds, if its class predicts `work` of them.
/// A task that exceeds the prediction is assumed to need half as much again. `used` is its present use in cores.
pub fn size_by_cpu_time(spent: f64, work: f64, used: f64, (elapsed, allowed): (f64, f64)) -> f64 {
    // A guess must not take a whole machine as the deadline nears, or grow after it.
    let time = if elapsed < allowed {
        (AIM * allowed - elapsed).max(allowed / 8.0)
    } else {
        f64::INFINITY
    };
    ((BLIND_RESERVE * work.max(spent) - spent) / time).min(used / UTILISATION)
}

/// Whether a task that needs `left` more seconds should start again on a node where it needs `again`.
pub fn is_worth_moving(elapsed: f64, left: f64, again: f64, allowed: f64) -> bool {
    elapsed + left > 0.9 * allowed && elapsed + again < 0.9 * (elapsed + left)
}

/// The number of tasks of `each` seconds that can follow each other within `left` seconds, with a reserve.
fn waves(each: f64, left: f64) -> f64 {
    libm::floor(WAVES_AIM * left / each.max(1e-3))
}

/// The seconds that each of `tasks` tasks may take, so that they run in as many waves as fit into `allowed` seconds if
/// each needs at least `each`.
pub fn seconds_per_wave(tasks: u32, each: f64, allowed: f64) -> f64 {
    match waves(each, allowed).min(tasks.into()) {
        ..2.0 => allowed,
        waves => WAVES_AIM * allowed / waves,
    }
}

/// The least number of tasks to run at a time so that `tasks` more of them end in time. `None` if all must start now.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // Casts from floats saturate.
pub fn tasks_at_once(tasks: f64, each: f64, left: f64) -> Option<u32> {
    let waves = waves(each, left);
    (waves >= 2.0).then(|| (libm::ceil(tasks / waves) as u32).max(1))
}

/// The run time of a class as a function of its size, by Amdahl's law.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ScaleUp {
    /// The CPU seconds of a task.
    pub work: f64,
    /// The part of them that cannot run in parallel.
    pub serial: f64,
}

impl ScaleUp {
    /// A curve. `serial` is limited to 0..=1.
    pub const fn new(work: f64, serial: f64) -> Self {
        Self {
            work,
            serial: serial.clamp(0.0, 1.0),
        }
    }

    /// The serial part of a task that used `work` CPU seconds in `seconds`, with `cores` at its disposal. `None` if it had
    /// too few cores to show that.
    pub fn serial_part(work: f64, seconds: f64, cores: f64) -> Option<f64> {
        let part = (seconds / work - 1.0 / cores) / (1.0 - 1.0 / cores);
        (cores >= 1.25 && part.is_finite()).then(|| part.clamp(0.0, 1.0))
    }

    /// The run time with this size.
    pub fn seconds(&self, cores: f64) -> f64 {
        self.work * (self.serial / cores.min(1.0) + (1.0 - self.serial) / cores)
    }

    /// The first size of a task with `allowed` seconds. If no size is enough, it is the one that gives 80% of the
    /// greatest speed.
    pub fn first_size(&self, allowed: f64, has_progress: bool) -> f64 {
        let reserve = if has_progress { RESERVE } else { BLIND_RESERVE };
        let share = AIM * allowed / reserve / self.work;
        if share >= 1.0 {
            return 1.0 / share;
        }
        ((1.0 - self.serial) / (share - self.serial).max(self.serial / 4.0)).max(1.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a task of 400 core-seconds that can use `threads` of at most 8 cores. Returns its run time, its core-seconds
    /// and when the deadline was first reported as missed.
    fn run(threads: f64, allowed: f64) -> (f64, f64, Option<f64>) {
        let mut controller = DeadlineController::default();
        let (mut now, mut done, mut size, mut cost, mut missed) = (0.0, 0.0, 1.0_f64, 0.0, None);
        while done < 1.0 {
            let used = size.min(threads);
            controller.observe(2.0, (done, done + used / 200.0), size, used);
            (now, done, cost) = (now + 2.0, done + used / 200.0, cost + 2.0 * size);
            size = controller.size(size, now, allowed).unwrap_or(size).min(8.0);
            let is_late = controller
                .seconds_left(size)
                .is_some_and(|left| now + left > allowed);
            controller.note_forecast(is_late);
            missed = missed.or_else(|| controller.is_missed().then_some(now));
        }
        (now, cost, missed)
    }

    #[test]
    fn a_feasible_deadline_is_met_without_waste() {
        for allowed in [60.0, 200.0, 4_000.0] {
            let (seconds, cost, missed) = run(8.0, allowed);
            assert!(
                seconds <= allowed && seconds > 0.8 * allowed,
                "{seconds} of {allowed}"
            );
            assert!(cost < 420.0 && missed.is_none(), "{cost} {missed:?}");
        }
    }

    #[test]
    fn a_single_thread_is_reported_early_and_does_not_keep_idle_cores() {
        let (seconds, cost, missed) = run(1.0, 100.0);
        assert!(missed.is_some_and(|at| at < 25.0), "{missed:?}");
        assert!(cost < 1.5 * seconds, "{cost}");
    }

    #[test]
    fn only_a_straggler_is_expected_to_be_faster_after_a_restart() {
        // The gain from a restart, for a task that did 0.1% per second on one core, and then has this size and speed.
        let gain = |size: f64, speed: f64| {
            let mut controller = DeadlineController::default();
            controller.observe(10.0, (0.0, 0.01), 1.0, 1.0);
            for _ in 0..30 {
                controller.observe(10.0, (0.0, 0.01 * speed), size, size);
            }
            size / (0.001 * speed) / controller.work()
        };
        assert!(gain(8.0, 1.0) < 1.05 && gain(1.0, 0.7) < 1.05);
        assert!(gain(1.0, 0.25) > 3.9);
    }

    #[test]
    fn the_first_size_inverts_the_curve() {
        let curve = ScaleUp::new(1_000.0, 0.1);
        for allowed in [400.0, 1_000.0, 5_000.0] {
            let seconds = curve.seconds(curve.first_size(allowed, true));
            assert!(
                (seconds * RESERVE / AIM - allowed).abs() < 1e-6,
                "{seconds}"
            );
        }
        assert!((curve.first_size(1.0, true) - 36.0).abs() < 1e-6);
        let serial = ScaleUp::serial_part(1_000.0, curve.seconds(4.0), 4.0);
        assert!(serial.is_some_and(|serial| (serial - 0.1).abs() < 1e-9));
        assert_eq!(ScaleUp::serial_part(1_000.0, 1_000.0, 1.0), None);
    }

    #[test]
    fn the_forecast_of_a_waiting_task_does_not_follow_its_size() {
        let mut controller = DeadlineController::default();
        for (period, size) in (0..).zip([1.0, 0.5, 0.25, 0.12, 0.06]) {
            let from = 0.1 * f64::from(period);
            controller.observe(10.0, (from, from + 0.1), size, 0.001);
        }
        let left = controller.seconds_left(0.06);
        assert!(left.is_some_and(|it| (it - 50.0).abs() < 1.0), "{left:?}");
    }
}
