//! `p95` and `rate` targets: grow in place, then add tasks, then move; and give capacity back.

mod apply;
mod moves;

use std::time::Duration;

use starling_placement::ClassId;
use starling_placement::sizing::{
    Activity, Goal, Limits, Replica, Requirement, ServiceController, Tuning, millis,
};
use starling_wire::sizing::Calibration;
use starling_wire::{JobId, NodeId, PerformanceTarget, Time};

use super::Supervision;
use super::meters::{Meter, Meters};
use crate::context::Ctx;
use crate::effect::EventKind;
use crate::job::Job;
use crate::sizing::estimate::speed_on;
use crate::sizing::{Shortfall, TargetNeed, TargetSample, TargetState};
use crate::text;

const MINUTE: Duration = Duration::from_secs(60);
/// A removal that had to be undone is not repeated for this time, unless the load falls below [`SIMILAR_LOAD`].
const SETTLING_TIME: Duration = Duration::from_secs(3_600);
const SIMILAR_LOAD: f64 = 0.75;
/// Interval at which the class learns the service's need.
const LEARNING_INTERVAL: Duration = Duration::from_secs(600);

/// The controller of a service, and the times that limit its actions.
#[derive(Debug)]
pub(super) struct Scaler {
    controller: ServiceController,
    need: Requirement,
    /// When a task was last removed, and the peak load then.
    removed: Option<(Time, f64)>,
    /// The count below which a removal had to be undone, the load at that removal, and until when it is kept.
    settled: Option<(u32, f64, Time)>,
    /// Since when hosts have refused growth, and since when no task has been measured.
    refused_since: Option<Time>,
    silent_since: Option<Time>,
    misses: Misses,
    next_move: Time,
    moves: u32,
    next_replication: Time,
    next_learning: Time,
    /// The request rate and the total size at the last recorded decision.
    logged: (f64, u32),
}

/// The latest miss of a target.
#[derive(Debug, Default)]
struct Misses {
    /// Whether the target was missed in the last period, and when it was last missed.
    is_ongoing: bool,
    last_at: Option<Time>,
    /// Whether that miss began less than a minute after an earlier one.
    is_intermittent: bool,
}

impl Misses {
    fn is_recent(&self, now: Time) -> bool {
        self.last_at.is_some_and(|at| now < at + MINUTE)
    }

    fn note_period(&mut self, is_missed: bool, now: Time) {
        if is_missed && !self.is_ongoing {
            self.is_intermittent = self.is_recent(now);
        }
        self.is_ongoing = is_missed;
        if is_missed {
            self.last_at = Some(now);
        }
    }
}

#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // Casts from floats saturate.
pub(super) fn calibration_with_knee(knee: Option<f64>) -> Calibration {
    Calibration {
        knee: (1e6 * knee.unwrap_or(0.0)) as u32,
        ..Calibration::default()
    }
}

#[allow(clippy::cast_precision_loss)]
fn goal_of(job: &Job) -> Option<Goal> {
    match job.spec.sizing.target? {
        PerformanceTarget::P95(micros) => Some(Goal::Latency(micros as f64 / 1e6)),
        PerformanceTarget::Rate(milli) => Some(Goal::Rate(milli as f64 / 1e3)),
        _ => None,
    }
}

/// The speed of a job's class on a node.
fn speed_at(class: ClassId, node: Option<NodeId>, ctx: &Ctx<'_>) -> f64 {
    let fixed = node.and_then(|node| ctx.gossip.member(&node)?.fixed);
    fixed.map_or(1.0, |fixed| speed_on(class, &fixed.platform, ctx.knowledge))
}

impl Scaler {
    #[allow(clippy::cast_precision_loss)]
    fn new(goal: Goal, known: Calibration, now: Time) -> Self {
        let tuning = Tuning {
            margin: f64::from(known.margin) / 1e3,
            knee: (known.knee > 0).then(|| f64::from(known.knee) / 1e6),
            cost: (known.cost_us > 0).then_some(known.cost_us as f64 / 1e6),
        };
        Self {
            controller: ServiceController::new(goal, tuning),
            need: Requirement::default(),
            removed: None,
            settled: None,
            refused_since: None,
            silent_since: None,
            misses: Misses::default(),
            next_move: now + MINUTE,
            moves: 0,
            next_replication: now,
            next_learning: now + MINUTE,
            logged: (0.0, 0),
        }
    }

    pub(super) fn interrupt(&mut self) {
        self.controller.interrupt();
    }

    /// The size below which a task is of no use, in millicores.
    pub(super) fn least_size(&self) -> u32 {
        millis(self.need.least.min(self.need.knee.unwrap_or(1.0)).min(1.0))
    }

    /// The least count at the present load.
    fn least_count(&self, now: Time) -> u32 {
        let peak = self.need.peak.map_or(self.need.load, |(_, load)| load);
        let settled = self.settled.filter(|(_, load, until)| {
            now < *until && peak >= SIMILAR_LOAD * load && !self.controller.is_futile()
        });
        settled.map_or(0, |(count, ..)| count)
    }

    /// The state of the target. `obstacle` is the reason why capacity is missing, if any is.
    fn state(&self, obstacle: Option<Shortfall>, now: Time) -> (TargetState, Option<Shortfall>) {
        let obstacle = if self.controller.is_futile() {
            Some(Shortfall::NotCpuBound)
        } else {
            obstacle
        };
        let errors = self.controller.error_percentage();
        match self.controller.missed_for() {
            _ if self.silent_since.is_some_and(|since| since + MINUTE <= now) => {
                (TargetState::Unmeasured, Some(Shortfall::NoReports))
            }
            _ if errors.is_some() => (TargetState::NotMet, errors.map(Shortfall::Errors)),
            None => (TargetState::Learning, None),
            Some(0.0) => (TargetState::Met, None),
            Some(seconds) if seconds >= MINUTE.as_secs_f64() && obstacle.is_some() => {
                (TargetState::NotMet, obstacle)
            }
            Some(_) => (TargetState::Adjusting, None),
        }
    }
}

/// The activity of the placements that serve requests. A replica that is being replaced has its own key.
fn activity(job: &Job, meters: &Meters, goal: Goal, ctx: &Ctx<'_>) -> Vec<(u32, Activity)> {
    let (class, seconds) = (
        ClassId::of(&job.spec.class_name()),
        ServiceController::PERIOD.as_secs_f64(),
    );
    let serving = meters
        .active()
        .filter_map(|((index, epoch), meter, rates)| {
            let task = job.task(index).filter(|task| task.epoch == epoch);
            let activity = Activity {
                size: meter.obtainable(),
                speed: speed_at(class, Some(meter.node), ctx),
                used: rates.used,
                arrived: rates.arrived * seconds,
                slow: rates.slow * seconds,
                done: seconds
                    * if matches!(goal, Goal::Rate(_)) {
                        rates.progress
                    } else {
                        rates.done
                    },
                errors: rates.errors * seconds,
                overdue: meter.report.counts.overdue.into(),
                open: meter.report.counts.open.into(),
                disturbance: meter.report.disturbance,
            };
            let serves = task.is_some_and(|task| task.ready_since.is_some())
                || activity.arrived + activity.done > 0.0;
            serves.then(|| (task.map_or(!index, |_| index), activity))
        });
    serving.collect()
}

/// Records the measured value of one period. Returns whether the tasks can be measured.
fn measure(
    scaler: &Scaler,
    tasks: &[(u32, Activity)],
    supervision: &mut Supervision,
    sample: &mut TargetSample,
) -> bool {
    let sum = |of: fn(&Activity) -> f64| tasks.iter().map(|(_, task)| of(task)).sum::<f64>();
    let (record, meters) = (&mut supervision.record, &supervision.meters);
    if let Goal::Rate(rate) = scaler.controller.goal() {
        let done = sum(|it| it.done) / ServiceController::PERIOD.as_secs_f64();
        sample.measured = (!tasks.is_empty()).then_some(done);
        record.judge(sample.at, rate, 0.98 * rate - done);
        return meters
            .active()
            .any(|(_, meter, _)| meter.report.progress > 0);
    }
    let arrived = sum(|it| it.arrived);
    sample.measured = record.take_p95();
    record.judge(
        sample.at,
        arrived,
        sum(|it| it.slow + it.errors) - 0.05 * arrived,
    );
    !tasks.is_empty() && !meters.sources().is_empty()
}

/// The placed replicas that stay, with their indices.
fn placed_replicas(job: &Job, meters: &Meters, ctx: &Ctx<'_>) -> (Vec<u32>, Vec<Replica>) {
    let class = ClassId::of(&job.spec.class_name());
    let staying = job.placed().filter(|(_, task)| task.leaves_at.is_none());
    let replicas = staying.map(|(index, task)| {
        let meter = meters.current(index, task);
        let size = meter.map_or_else(|| job.size_of(index), Meter::size);
        let mut replica = Replica::new(size.cpu, speed_at(class, task.node, ctx));
        replica.spare = meter.filter(|it| it.is_fresh()).map_or(0, Meter::spare);
        replica.open = meter.map_or(0, |it| it.report.counts.open);
        replica.is_ready = task.ready_since.is_some();
        replica.host = task.node.map_or(0, |node| node.head());
        (index, replica)
    });
    replicas.unzip()
}

/// Requests the sizes that have changed. Returns a description of each change.
fn resize_replicas(
    job: &mut Job,
    fleet: &Fleet,
    sizes: &[u32],
    meters: &mut Meters,
) -> Vec<String> {
    let all = fleet.placed.iter().zip(&fleet.replicas).zip(sizes);
    let changed = all.filter(|((_, before), cpu)| before.size != **cpu);
    let texts = changed.map(|((index, before), cpu)| {
        let mut size = job.size_of(*index);
        size.cpu = *cpu;
        meters.request(job, *index, size);
        let name = text::task_name(job.task_id(*index), Some(&job.spec));
        let verb = if *cpu > before.size { "grew" } else { "shrank" };
        let (from, to) = (text::cores(before.size), text::cores(*cpu));
        format!("{name} {verb} from {from} to {to} cores")
    });
    texts.collect()
}

/// The tasks of a service that count towards its capacity, and the limits of a change.
struct Fleet {
    /// The indices of the placed replicas, which come first in `replicas`.
    placed: Vec<u32>,
    replicas: Vec<Replica>,
    limits: Limits,
    /// Whether a replica waits for capacity or quota.
    is_blocked: bool,
}

impl Supervision {
    /// Gives the measurements of one period to the controller. Returns it, and whether any task serves requests.
    pub(super) fn observe(
        &mut self,
        job: &Job,
        (is_complete, is_changing): (bool, bool),
        sample: &mut TargetSample,
        ctx: &Ctx<'_>,
    ) -> Option<(Scaler, bool)> {
        let goal = goal_of(job).filter(|_| !job.is_asleep() && !job.is_scaled_to_zero())?;
        let scaler = self
            .scaler
            .take()
            .filter(|scaler| scaler.controller.goal() == goal);
        let mut scaler =
            scaler.unwrap_or_else(|| Scaler::new(goal, job.sizes.calibration, ctx.now));
        if matches!(goal, Goal::Rate(_)) && is_changing {
            // Each version measures only its own part of the rate, and would grow to supply all of it.
            scaler.interrupt();
            self.scaler = Some(scaler);
            return None;
        }
        let tasks = activity(job, &self.meters, goal, ctx);
        let is_measured = measure(&scaler, &tasks, self, sample);
        if !is_complete || !is_measured {
            scaler.interrupt();
        }
        scaler.silent_since = (!is_measured).then(|| scaler.silent_since.unwrap_or(ctx.now));
        if is_measured {
            scaler.need = scaler.controller.step(&tasks);
            let (need, cost) = (&scaler.need, scaler.controller.tuning().cost.unwrap_or(0.0));
            self.record.need = Some(TargetNeed {
                cores: need.cores,
                rate: need.rate,
                cost,
                margin: need.cores - need.load,
                knee: need.knee,
            });
        }
        Some((scaler, !tasks.is_empty()))
    }

    /// Ends the period, and sets the target's state.
    pub(super) fn conclude(
        &mut self,
        id: JobId,
        (mut scaler, serves): (Scaler, bool),
        obstacle: Option<Shortfall>,
        ctx: &mut Ctx<'_>,
    ) {
        let goal = scaler.controller.goal();
        let is_missed = scaler.controller.missed_for() > Some(0.0);
        scaler.misses.note_period(is_missed, ctx.now);
        let has_missed = scaler.misses.is_recent(ctx.now);
        let state = match (scaler.state(obstacle, ctx.now), self.record.state()) {
            // A service that stalls every half minute has good windows between the stalls.
            ((TargetState::Met, _), before @ (TargetState::NotMet, Some(Shortfall::Slow)))
                if has_missed =>
            {
                before
            }
            ((TargetState::Met, _), _)
                if has_missed && scaler.misses.is_intermittent && self.record.is_missing() =>
            {
                (TargetState::Adjusting, None)
            }
            // A reason stands until the target is met, also while the capacity is adjusted.
            ((TargetState::Adjusting, _), before @ (TargetState::NotMet, _))
                if scaler.controller.missed_for() > Some(MINUTE.as_secs_f64()) =>
            {
                before
            }
            ((TargetState::Adjusting, _), _)
                if matches!(goal, Goal::Latency(_)) && self.record.keeps_missing() =>
            {
                (TargetState::NotMet, obstacle.or(Some(Shortfall::Slow)))
            }
            ((TargetState::Unmeasured, _), _) if matches!(goal, Goal::Rate(_)) && serves => {
                (TargetState::Unmeasured, Some(Shortfall::NoProgress))
            }
            (state, _) => state,
        };
        self.record.set_state(id, state, ctx);
        self.scaler = Some(scaler);
    }
}

/// Records resizes once they add up to a tenth of the total, and announces each change of the count.
fn log_change(
    id: JobId,
    (mut texts, counted): (Vec<String>, Option<String>),
    total: u32,
    (supervision, scaler): (&mut Supervision, &mut Scaler),
    ctx: &mut Ctx<'_>,
) {
    let ((rate, before), now) = (scaler.logged, scaler.need.rate);
    if counted.is_none() && (texts.is_empty() || before.abs_diff(total) < before / 10) {
        return;
    }
    scaler.logged = (now, total);
    let reason = match scaler.controller.goal() {
        _ if scaler.controller.is_futile() && total <= before => "more CPU did not help".to_owned(),
        Goal::Latency(_)
            if before > 0 && total >= before && now > (1.15 * rate).max(rate + 1.0) =>
        {
            format!("requests rose from {rate:.0}/s to {now:.0}/s")
        }
        Goal::Latency(_) if total <= before && now < (0.85 * rate).min(rate - 1.0) => {
            format!("requests fell from {rate:.0}/s to {now:.0}/s")
        }
        _ => format!(
            "the target needs {} cores at {now:.0}/s",
            text::cores(millis(scaler.need.cores))
        ),
    };
    if texts.len() > 3 {
        texts = vec![format!(
            "{} tasks were resized to {} cores in total",
            texts.len(),
            text::cores(total)
        )];
    }
    let is_counted = counted.is_some();
    texts.extend(counted);
    let text = format!("{}: {reason}", texts.join("; "));
    match is_counted {
        true => supervision
            .record
            .announce(EventKind::JobScaled, id, text, ctx),
        false => supervision.record.add_decision(ctx.now, text),
    }
}
