//! The CPU that a service needs for its target, by square-root staffing with a margin that feedback tunes.

mod knee;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use starling_sorted::SortedMap;

use super::QUIET;
use crate::guard::Disturbance;

/// The seconds between two steps.
const PERIOD: f64 = ServiceController::PERIOD.as_secs_f64();
/// Capacity is given back when it was not needed in this many steps (a minute).
const HOLD_STEPS: usize = 30;
/// Time constants of the averages of the arrival rate and of the cost of a request, in seconds.
const RATE_MEMORY: f64 = 15.0;
const COST_MEMORY: f64 = 60.0;
/// A rise of the rate is looked for in this many steps, and must exceed this many standard deviations.
const RISE_STEPS: usize = 5;
const RISE_SIGMAS: f64 = 3.6;
/// Seconds in which overdue requests are to be worked off.
const CATCH_UP: f64 = 10.0;
/// A window ends when it has this many seconds and requests, or after [`MAX_WINDOW`] seconds.
const MIN_WINDOW: f64 = 10.0;
const MIN_REQUESTS: f64 = 20.0;
const MAX_WINDOW: f64 = 60.0;
/// The last result stands for this many windows without requests.
const MAX_EMPTY_WINDOWS: u32 = 2;
/// The margin rises by this after a missed window.
const MARGIN_STEP: f64 = 0.15;
/// It falls by this after a window that is met. If the tasks were busy it also rises by the share of slow requests, so
/// that it settles where about this share is slow, before windows are missed.
const MARGIN_DECAY: f64 = 0.004;
/// A margin above this falls faster while no request is slow.
const USUAL_MARGIN: f64 = 0.6;
const FIRST_MARGIN: f64 = 1.3;
const MIN_MARGIN: f64 = 0.3;
const MAX_MARGIN: f64 = 4.0;
/// A task with a lower knee, in cores, has workers that wait. Its knee is its best moment, and it can hardly grow. So the
/// service keeps at least this margin, and this part of its load to spare.
const WAITING_KNEE: f64 = 0.9;
const WAITING_MARGIN: f64 = 0.9;
const WAITING_SPARE: f64 = 0.55;
/// Number of missed windows with ample capacity after which more CPU is known not to help. The longest count twice.
const FUTILE_WINDOWS: u32 = 6;
/// Seconds after which more CPU is tried again.
const RETRY_AFTER: f64 = 1_800.0;
/// A task that falls behind while it uses less than this part of its size cannot use more.
const SATURATED: f64 = 0.7;
/// The same once a knee is known. A task near its knee is slowed by its size too, so a weaker test would lower the knee
/// again and again.
const IDLE: f64 = 0.5;
/// The load exceeds the ready tasks if it is more than this part of their capacity.
const OVERLOADED: f64 = 0.95;
/// A task is large enough for an average request to compute for at most this part of the target.
const COMPUTE_SHARE: f64 = 0.2;
/// The most cores of a task that count as its idle use. More may belong to its start.
const MAX_IDLE_USE: f64 = 0.05;

/// The quantity that a service's target limits.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Goal {
    /// The 95th percentile of the latency, in seconds.
    Latency(f64),
    /// Units of progress per second.
    Rate(f64),
}

/// The activity of one ready task in one period. With [`Goal::Rate`], `done` is its progress.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Activity {
    /// Its reservation.
    pub size: f64,
    /// The speed of its node relative to the fastest platform.
    pub speed: f64,
    /// The cores that it used.
    pub used: f64,
    /// Requests that arrived.
    pub arrived: f64,
    /// Requests that were answered.
    pub done: f64,
    /// Answers that were slow or failed.
    pub slow: f64,
    /// Other answers that were server errors.
    pub errors: f64,
    /// Open requests that are older than the target.
    pub overdue: f64,
    /// Open requests and connections at the end of the period.
    pub open: f64,
    /// Whether a neighbour may have slowed it.
    pub disturbance: Disturbance,
}

/// The values that a controller has learned.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Tuning {
    /// The factor of the square root of the load.
    pub margin: f64,
    /// The most cores that one task can use, if a limit was observed.
    pub knee: Option<f64>,
    /// CPU seconds per request on the fastest platform, if known.
    pub cost: Option<f64>,
}

/// The capacity that a service should have, in cores of the fastest platform.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Requirement {
    /// Requests per second.
    pub rate: f64,
    /// The cores that they keep busy.
    pub load: f64,
    /// The load and the margin.
    pub cores: f64,
    /// The highest `cores` and `load` of the last minute. `None` if measurements were missing in it.
    pub peak: Option<(f64, f64)>,
    /// The size below which a single request would be too slow. It is lower for a quiet service.
    pub least: f64,
    /// The most cores that one task can use.
    pub knee: Option<f64>,
}

/// Sums over the time in which the target is judged.
#[derive(Clone, Copy, Debug, Default)]
struct Window {
    seconds: f64,
    arrived: f64,
    done: f64,
    slow: f64,
    errors: f64,
    /// Core-seconds that were used, and that the tasks could have used.
    used: f64,
    usable: f64,
    /// The measured core-seconds of the least busy task of each period.
    least_used: f64,
    /// The seconds of all tasks, and the same weighted by their speed.
    task_seconds: f64,
    speed_seconds: f64,
    /// The seconds for which requests were open.
    open: f64,
    /// Whether a task had several requests open at once.
    has_overlap: bool,
    /// Whether the required capacity was not available.
    is_short: bool,
    /// Whether the load exceeded the ready tasks, as it does after a jump until new tasks have started.
    is_overloaded: bool,
    /// Whether a neighbour may have slowed a task.
    is_disturbed: bool,
}

impl Window {
    /// Adds one period of a task.
    fn add(&mut self, task: &Activity, knee: f64) {
        self.done += task.done;
        self.slow += task.slow;
        self.errors += task.errors;
        self.used += task.used * PERIOD;
        self.usable += task.size.min(knee) * PERIOD;
        self.task_seconds += PERIOD;
        self.speed_seconds += task.speed * PERIOD;
        self.open += task.open * PERIOD;
        self.has_overlap |= task.open > 1.0;
        self.is_disturbed |= task.disturbance != Disturbance::Unknown;
    }
}

/// A run of missed windows.
#[derive(Clone, Copy, Debug, Default)]
struct Streak {
    seconds: f64,
    /// The number of tasks, the cores used and the usable cores in its first window.
    first: (usize, f64, f64),
    /// Whether its latest window was overloaded. The queues are then worked off in the next one.
    was_overloaded: bool,
    /// Number of the latest windows that were missed with ample capacity.
    futile: u32,
    /// Whether more tasks were tried.
    has_tried_knee: bool,
}

/// Estimates a service's need from the activity of its tasks.
#[derive(Clone, Debug)]
pub struct ServiceController {
    goal: Goal,
    tuning: Tuning,
    /// The tuning of the last window that was met.
    proven: Tuning,
    rate: f64,
    /// The arrivals of the last periods, newest first, each with the rate before it.
    arrivals: VecDeque<(f64, f64)>,
    /// Decaying sums of CPU seconds on the fastest platform, and of answered requests.
    work: f64,
    done: f64,
    /// The cores that the tasks use without requests. It fades while there is no idle period.
    idle_use: f64,
    /// The last three periods of each task.
    recent: SortedMap<u32, VecDeque<Activity>>,
    window: Window,
    streak: Option<Streak>,
    has_judged: bool,
    /// Whether at most 5% of the requests of the last judged window were slow.
    was_fast: bool,
    /// Number of windows without requests since then.
    empty_windows: u32,
    /// The seconds for which server errors have missed the target, and their latest share.
    errors: (f64, f64),
    can_add_tasks: bool,
    peaks: VecDeque<(f64, f64)>,
}

impl ServiceController {
    /// The interval between steps.
    pub const PERIOD: Duration = Duration::from_secs(2);

    /// A controller that continues with an earlier tuning. A margin of 0 is replaced by the initial one.
    pub fn new(goal: Goal, mut tuning: Tuning) -> Self {
        if tuning.margin == 0.0 && matches!(goal, Goal::Latency(_)) {
            tuning.margin = FIRST_MARGIN;
        }
        tuning.margin = tuning.margin.clamp(MIN_MARGIN, MAX_MARGIN);
        let done = tuning.cost.map_or(0.0, |_| MIN_REQUESTS);
        Self {
            goal,
            tuning,
            proven: tuning,
            rate: 0.0,
            arrivals: VecDeque::new(),
            work: done * tuning.cost.unwrap_or(0.0),
            done,
            idle_use: 0.0,
            recent: SortedMap::new(),
            window: Window::default(),
            streak: None,
            has_judged: false,
            was_fast: false,
            empty_windows: 0,
            errors: (0.0, 0.0),
            can_add_tasks: false,
            peaks: VecDeque::new(),
        }
    }

    /// The goal.
    pub const fn goal(&self) -> Goal {
        self.goal
    }

    /// The current tuning.
    pub const fn tuning(&self) -> Tuning {
        self.tuning
    }

    /// The tuning with which the target was last met.
    pub const fn proven(&self) -> Tuning {
        Tuning {
            cost: self.tuning.cost,
            ..self.proven
        }
    }

    /// The seconds for which the target has been missed: 0 if it is met, and `None` before the first window.
    pub fn missed_for(&self) -> Option<f64> {
        self.has_judged
            .then(|| self.streak.map_or(0.0, |streak| streak.seconds))
    }

    /// The percentage of server errors, once they have missed the target for more than a minute.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // Casts from floats saturate.
    pub fn error_percentage(&self) -> Option<u8> {
        let (seconds, share) = self.errors;
        (seconds > MAX_WINDOW).then(|| libm::round(100.0 * share) as u8)
    }

    /// Whether more CPU was tried and did not help.
    pub fn is_futile(&self) -> bool {
        self.streak
            .is_some_and(|streak| streak.futile >= FUTILE_WINDOWS)
    }

    /// Measurements are missing, so nothing may be given back for a minute.
    pub fn interrupt(&mut self) {
        self.peaks.clear();
    }

    /// The last requirement could not be supplied.
    pub const fn note_shortage(&mut self) {
        self.window.is_short = true;
    }

    /// Sets whether the service could have more tasks than it has.
    pub const fn allow_more_tasks(&mut self, is_allowed: bool) {
        self.can_add_tasks = is_allowed;
    }

    /// Adds one period with the activity of each ready task, by index.
    pub fn step(&mut self, tasks: &[(u32, Activity)]) -> Requirement {
        let least = tasks.iter().map(|(_, it)| it.used).reduce(f64::min);
        self.window.least_used += least.unwrap_or(0.0) * PERIOD;
        let tasks = tasks.iter().map(|(index, it)| (*index, self.nominal(*it)));
        let tasks = &tasks.collect::<Vec<_>>();
        let sum = |of: fn(&Activity) -> f64| tasks.iter().map(|(_, task)| of(task)).sum::<f64>();
        let (done, overdue, work) = (
            sum(|it| it.done),
            sum(|it| it.overdue),
            sum(|it| it.used * it.speed),
        );
        let arrived = match self.goal {
            Goal::Latency(_) => sum(|it| it.arrived),
            Goal::Rate(rate) => rate * PERIOD,
        };
        self.follow_rate(arrived);
        // The CPU use of an idle service is not the cost of its next request.
        let is_idle = arrived + done + overdue == 0.0;
        let keep = 1.0 - PERIOD / COST_MEMORY;
        self.idle_use = match self.tuning.knee {
            // A knee includes the idle use.
            Some(_) => 0.0,
            None if is_idle => self
                .idle_use
                .midpoint(sum(|it| it.used.min(MAX_IDLE_USE) * it.speed)),
            None => (keep * self.idle_use).min(work),
        };
        if !is_idle && !self.is_futile() && !self.counts_requests() {
            let work = work - self.idle_use;
            (self.work, self.done) = (keep * self.work + work * PERIOD, keep * self.done + done);
            self.tuning.cost = Some(self.work / self.done.max(1.0));
        }
        self.find_knee(tasks, done < 0.9 * arrived);
        let knee = self.tuning.knee.unwrap_or(f64::INFINITY);
        let window = &mut self.window;
        window.seconds += PERIOD;
        window.arrived += arrived;
        for (_, task) in tasks {
            window.add(task, knee);
        }
        let capacity = tasks.iter().map(|(_, it)| it.size.min(knee) * it.speed);
        window.is_overloaded |= matches!(self.goal, Goal::Latency(_))
            && self.rate * self.tuning.cost.unwrap_or(0.0) > OVERLOADED * capacity.sum::<f64>();
        self.judge(tasks.len(), overdue);
        let overdue = if self.is_futile() { 0.0 } else { overdue };
        self.requirement(overdue, if is_idle { work } else { 0.0 })
    }

    /// A moving average. If chance cannot explain the arrivals of the last periods, their mean replaces it.
    fn follow_rate(&mut self, arrived: f64) {
        if let Goal::Rate(rate) = self.goal {
            self.rate = rate;
            return;
        }
        self.arrivals.truncate(RISE_STEPS - 1);
        self.arrivals.push_front((arrived, self.rate));
        self.rate += (arrived / PERIOD - self.rate) * PERIOD / RATE_MEMORY;
        // The most likely start of a rise is the one with the most significant excess.
        let (mut count, mut span, mut excess, mut rate) = (0.0, 0.0, RISE_SIGMAS, 0.0);
        for (arrived, before) in &self.arrivals {
            (count, span) = (count + arrived, span + PERIOD);
            // The square root of a Poisson count has a standard deviation of one half.
            let sigmas = 2.0 * (libm::sqrt(count) - libm::sqrt(before * span));
            if sigmas > excess {
                (excess, rate) = (sigmas, count / span);
            }
        }
        self.rate = self.rate.max(rate);
    }

    /// Ends a complete window, and tunes the margin by its result.
    fn judge(&mut self, tasks: usize, overdue: f64) {
        let window = self.window;
        let is_significant = window.arrived >= MIN_REQUESTS;
        if window.seconds
            < if is_significant {
                MIN_WINDOW
            } else {
                MAX_WINDOW
            }
        {
            return;
        }
        self.window = Window::default();

        self.revise_knee(&window);
        let is_empty = window.done + overdue == 0.0 && matches!(self.goal, Goal::Latency(_));
        self.empty_windows = if is_empty {
            self.empty_windows.saturating_add(1)
        } else {
            0
        };
        if (1..=MAX_EMPTY_WINDOWS).contains(&self.empty_windows) {
            return;
        }
        self.has_judged |= !is_empty;
        self.errors =
            match window.errors > window.slow && window.errors + window.slow > 0.05 * window.done {
                true => (self.errors.0 + window.seconds, window.errors / window.done),
                false => (0.0, 0.0),
            };
        // One slow request is forgiven, but not in every window.
        let (slow, allowed) = (window.slow.max(overdue), 0.05 * window.arrived);
        let forgiven = f64::from(std::mem::replace(&mut self.was_fast, slow <= allowed));
        let is_missed = match self.goal {
            Goal::Latency(_) => slow > allowed.max(forgiven),
            Goal::Rate(_) => window.done + 1.0 < 0.98 * window.arrived,
        };
        let is_busy = window.used > SATURATED * window.usable;
        if !is_missed {
            if window.arrived > 0.0 {
                let excess = (self.tuning.margin / USUAL_MARGIN).max(1.0);
                let decay = MARGIN_DECAY
                    * if window.slow == 0.0 {
                        excess * excess
                    } else {
                        1.0
                    };
                let slow = f64::from(is_busy) * (window.slow / window.arrived).min(0.05);
                self.tuning.margin =
                    (self.tuning.margin + slow - decay).clamp(MIN_MARGIN, MAX_MARGIN);
            }
            (self.streak, self.proven) = (None, self.tuning);
            return;
        }
        self.on_missed(&window, tasks, is_busy);
    }

    /// Asks for more capacity after a missed window, unless that has proved futile.
    fn on_missed(&mut self, window: &Window, tasks: usize, is_busy: bool) {
        let (used, usable) = (window.used / window.seconds, window.usable / window.seconds);
        let was_futile = self.is_futile();
        let streak = self.streak.get_or_insert_with(|| Streak {
            first: (tasks, used, usable),
            ..Streak::default()
        });
        let retries = libm::floor((streak.seconds + window.seconds) / RETRY_AFTER)
            > libm::floor(streak.seconds / RETRY_AFTER);
        let is_repeated = streak.seconds > 0.0;
        streak.seconds += window.seconds;
        if was_futile {
            if retries {
                (streak.futile, streak.first) = (0, (tasks, used, usable));
                streak.has_tried_knee = false;
            }
            return;
        }

        let has_doubled_in_vain = tasks >= 2 * streak.first.0.max(1) && used < 1.1 * streak.first.1;
        let has_grown_idle = usable > 1.3 * streak.first.2 && used < 0.6 * usable;
        let hardly_computes = match (self.goal, self.tuning.cost) {
            (Goal::Latency(target), Some(cost)) => cost < 0.05 * target && used < 0.1 * usable,
            _ => false,
        };
        let is_ample = has_doubled_in_vain
            || hardly_computes
            || has_grown_idle
            || (self.tuning.margin >= MAX_MARGIN && !is_busy);
        let weight = if window.seconds < MAX_WINDOW { 1 } else { 2 };
        streak.futile = if is_ample { streak.futile + weight } else { 0 };
        let was_overloaded = std::mem::replace(&mut streak.was_overloaded, window.is_overloaded);
        let is_waiting = is_repeated
            && (used < IDLE * usable || has_grown_idle)
            && !window.is_overloaded
            && !was_overloaded;
        let before = *streak;
        if is_waiting && !before.has_tried_knee && self.try_knee(window) {
            self.streak = Some(Streak {
                first: (tasks, used, used),
                futile: 0,
                has_tried_knee: true,
                ..before
            });
            return;
        }
        // A larger margin cures neither a shortage nor a neighbour's disk traffic, and hardly a jump in the load. For idle
        // tasks the question is settled sooner.
        let steps = match (is_repeated, is_busy) {
            _ if is_ample => 0.0,
            (true, true) if window.is_short => 0.0,
            (_, false) if window.is_disturbed => 0.0,
            _ if window.is_overloaded || was_overloaded => 0.2,
            (true, false) => 2.0,
            _ => 1.0,
        };
        self.tuning.margin = (self.tuning.margin + steps * MARGIN_STEP).min(MAX_MARGIN);
        if self.is_futile() {
            self.tuning = self.proven();
        }
    }

    fn requirement(&mut self, overdue: f64, background: f64) -> Requirement {
        let Tuning { margin, knee, cost } = self.tuning;
        let load = self.rate * cost.unwrap_or(0.0);
        let deviation = libm::sqrt(load * knee.map_or(1.0, |knee| knee.min(1.0)));
        let bursts = match self.goal {
            Goal::Latency(_) if knee.is_some_and(|knee| knee < WAITING_KNEE) => {
                (margin.max(WAITING_MARGIN) * deviation).max(WAITING_SPARE * load)
            }
            _ => margin * deviation,
        };
        let backlog = load.min(overdue * cost.unwrap_or(0.0) / CATCH_UP);
        let cores = (self.idle_use + load + bursts + backlog).max(background);
        if self.peaks.len() == HOLD_STEPS {
            self.peaks.pop_front();
        }
        // The capacity for a backlog is not kept when that is gone.
        self.peaks
            .push_back(((self.idle_use + load + bursts).max(background), load));
        let peak = self.peaks.iter().fold((cores, load), |peak, it| {
            (peak.0.max(it.0), peak.1.max(it.1))
        });
        let least = match (self.goal, cost) {
            (Goal::Latency(target), Some(cost)) => {
                let activity = (peak.1 / QUIET).min(1.0);
                activity * activity * (cost / (COMPUTE_SHARE * target)).min(1.0)
            }
            (Goal::Latency(_), None) => 0.0,
            _ => knee.map_or(0.1, |knee| knee.min(0.1)),
        };
        Requirement {
            rate: self.rate,
            load,
            cores,
            peak: (self.peaks.len() == HOLD_STEPS).then_some(peak),
            least,
            knee,
        }
    }
}
