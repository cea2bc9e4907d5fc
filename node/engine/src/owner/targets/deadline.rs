//! The state of a deadline, and the move of stragglers. Hosts size the tasks.

use std::time::Duration;

use starling_placement::ClassId;
use starling_placement::plan::CachedNode;
use starling_placement::sizing::{cores, is_worth_moving};
use starling_wire::{NodeId, PerformanceTarget, TaskId, Time};

use super::Supervision;
use super::meters::{Meter, Meters};
use crate::context::Ctx;
use crate::job::Job;
use crate::owner::scheduler::candidates::facts_of;
use crate::sizing::estimate::speed_on;
use crate::sizing::{Shortfall, TargetSample, TargetState};

/// The assumed time to stop a task and to start it elsewhere, in seconds.
const RESTART_TIME: f64 = 10.0;
/// A task that has shown no progress after this time counts as unmeasured.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of stragglers that are considered in one period.
const MAX_STRAGGLERS: usize = 16;
/// Queued tasks miss the deadline if their forecast is this many times the allowed time.
const CLEARLY_LATE: f64 = 1.25;

/// The seconds that have passed since the start of a job's deadline, and those that it allows.
#[allow(clippy::cast_precision_loss)]
pub(super) fn times(job: &Job, ctx: &Ctx<'_>) -> Option<(f64, f64)> {
    let Some(PerformanceTarget::Finish(ms)) = job.spec.sizing.target else {
        return None;
    };
    let end = ctx.gossip.date_at(job.finished.unwrap_or(ctx.now));
    Some((
        end.since(job.spec.sizing.since?).as_secs_f64(),
        ms as f64 / 1e3,
    ))
}

pub(super) fn seconds_left(meter: &Meter) -> Option<f64> {
    Some(Duration::from_millis(meter.report.forecast?.left_ms).as_secs_f64())
}

/// The reason why a late task is not faster.
fn obstacle(job: &Job, meter: &Meter) -> Shortfall {
    let size = meter.report.size.cpu;
    let missing = meter
        .report
        .wanted
        .map_or(0, |wanted| wanted.cpu.saturating_sub(size));
    match meter.report.forecast {
        None => Shortfall::NoProgress,
        _ if missing > 0 && meter.report.spare > 0 => Shortfall::Quota,
        _ if meter
            .rates
            .is_some_and(|rates| rates.used < 0.8 * meter.obtainable()) =>
        {
            Shortfall::NotCpuBound
        }
        _ if job.spec.cpu_limit.is_some_and(|limit| size >= limit) => Shortfall::CpuLimit,
        // The wanted size grows without bound as the deadline nears.
        _ => Shortfall::NoCapacity(missing.clamp(size / 5, size.max(1_000))),
    }
}

/// The CPU seconds of a whole task if it started again on an equal node. `None` if they are unknown.
///
/// Progress also slows down in an expensive phase, or after a program has read ahead. Only an outlier among the tasks of
/// a job is expected to regain its best speed.
fn restart_work(job: &Job, meter: &Meter, is_outlier: bool) -> Option<f64> {
    let spent = Duration::from_millis(meter.report.cpu_ms).as_secs_f64();
    if is_outlier {
        return Some(
            spent.max(Duration::from_millis(meter.report.forecast?.work_ms).as_secs_f64()),
        );
    }
    let cores = meter.obtainable().max(meter.rates?.used);
    (obstacle(job, meter) != Shortfall::NotCpuBound).then_some(spent + seconds_left(meter)? * cores)
}

/// The seconds until queued tasks have finished too, at the job's throughput so far. A running task without progress counts
/// as complete, so that the result errs on the short side.
fn queue_forecast(job: &Job, meters: &Meters, now: Time) -> Option<f64> {
    let span = now.since(job.tasks.iter().filter_map(|it| it.started).min()?);
    let parts = job.placed().map(|(index, task)| {
        let age = now.since(task.started.unwrap_or(now)).as_secs_f64();
        let left = meters.current(index, task).and_then(seconds_left);
        left.map_or(1.0, |left| age / (age + left).max(1e-3))
    });
    let done = f64::from(job.counts.ended()) + parts.sum::<f64>();
    (span >= PROGRESS_TIMEOUT && done > 0.0)
        .then(|| span.as_secs_f64() * (f64::from(job.len()) / done - 1.0))
}

/// The late tasks that finish sooner on another node, each with its size there and the seconds that it would need here.
pub(super) fn plan_restarts<'a>(
    job: &Job,
    supervision: &Supervision,
    targets: impl Fn() -> Vec<Vec<CachedNode<'a, NodeId>>>,
    budget: u32,
    ctx: &Ctx<'_>,
) -> Option<Vec<(TaskId, u32, f64)>> {
    let (elapsed, allowed) = times(job, ctx)?;
    let reads_file = job.spec.sizing.file.is_some();
    if reads_file && elapsed > allowed / 4.0 {
        // A read position shows too little about the remaining work to discard more than this.
        return None;
    }
    let mut forecasts = job
        .placed()
        .filter_map(|(index, task)| seconds_left(supervision.meters.current(index, task)?));
    let has_punctual_task = job.counts.succeeded > 0
        || (job.len() > 1 && forecasts.any(|left| elapsed + left <= allowed));
    let late = job
        .placed()
        .filter(|(index, task)| !supervision.moved.contains(index) && task.leaves_at.is_none());
    let late =
        late.filter_map(|(index, task)| Some((index, supervision.meters.current(index, task)?)));
    let late = late.filter(|(_, meter)| {
        seconds_left(meter).is_some_and(|left| elapsed + left > 0.9 * allowed)
    });
    // A task that can still grow on its host is sized to finish just in time.
    let late = late.filter(|(_, meter)| {
        meter.report.wanted.is_some()
            || meter.report.spare == 0
            || job.spec.cpu_limit == Some(meter.size().cpu)
            || obstacle(job, meter) == Shortfall::NotCpuBound
    });
    let class = ClassId::of(&job.spec.class_name());
    let mut hosts: Vec<_> = Vec::new();
    let mut moves = Vec::new();
    for (index, meter) in late.take(MAX_STRAGGLERS) {
        if hosts.is_empty() {
            hosts.extend(targets().iter().flatten().map(|it| {
                (
                    it.node,
                    it.load.free.cpu,
                    speed_on(class, it.facts.platform, ctx.knowledge),
                )
            }));
        }
        let work = restart_work(job, meter, has_punctual_task && !reads_file);
        let (Some(work), Some(left)) = (work, seconds_left(meter)) else {
            continue;
        };
        let speed = facts_of(ctx, &meter.node)
            .map_or(1.0, |it| speed_on(class, it.platform, ctx.knowledge));
        let (size, work) = (meter.size().cpu, work * speed);
        // Speed is assumed to follow size only up to twice the size that was measured.
        let most = meter
            .report
            .wanted
            .map_or(size, |it| it.cpu)
            .clamp(size, size.saturating_add(size.min(budget)));
        let others = hosts.iter_mut().filter(|(node, ..)| *node != meter.node);
        let best = others
            .map(|(_, free, speed)| {
                (
                    RESTART_TIME + work / (*speed * cores(most.min(*free))),
                    free,
                )
            })
            .min_by(|a, b| a.0.total_cmp(&b.0));
        if let Some((_, free)) =
            best.filter(|(again, _)| is_worth_moving(elapsed, left, *again, allowed))
        {
            moves.push((job.task_id(index), most.min(*free), left));
            *free -= most.min(*free);
        }
    }
    Some(moves)
}

impl Supervision {
    pub(super) fn check_deadline(
        &mut self,
        job: &Job,
        is_within_quota: bool,
        sample: &mut TargetSample,
        ctx: &mut Ctx<'_>,
    ) {
        let Some((elapsed, allowed)) = times(job, ctx) else {
            return;
        };
        self.scaler = None;
        let meters = || {
            job.placed()
                .filter_map(|(index, task)| self.meters.current(index, task))
        };
        let last = meters().max_by(|a, b| {
            seconds_left(a)
                .unwrap_or(-1.0)
                .total_cmp(&seconds_left(b).unwrap_or(-1.0))
        });
        // Tasks that wait for their wave will start in time, or sooner if the first ones are slow.
        let is_on_plan = job
            .sizes
            .at_once
            .is_some_and(|most| job.placed_count() >= most);
        let queued = (job.counts.pending > 0)
            .then(|| queue_forecast(job, &self.meters, ctx.now))
            .flatten()
            .map(|left| {
                if is_on_plan {
                    left.min(allowed - elapsed)
                } else {
                    left
                }
            });
        let left = last.and_then(seconds_left).into_iter().chain(queued);
        sample.measured = left.reduce(f64::max).map(|left| elapsed + left);
        let missed = meters().find(|meter| meter.report.forecast.is_some_and(|it| it.is_missed));
        let waiting = if is_within_quota {
            Shortfall::NoCapacity(job.spec.need.cpu)
        } else {
            Shortfall::Quota
        };
        let is_blind = job.spec.sizing.total.is_none() && job.spec.sizing.file.is_none();
        let is_silent = job.placed().any(|(_, task)| {
            task.started
                .is_some_and(|at| at + PROGRESS_TIMEOUT <= ctx.now)
        });
        let state = match (missed, sample.measured) {
            (Some(meter), _) => (TargetState::NotMet, Some(obstacle(job, meter))),
            _ if queued.is_some_and(|left| elapsed + left > CLEARLY_LATE * allowed) => {
                (TargetState::NotMet, Some(waiting))
            }
            _ if elapsed > allowed => (
                TargetState::NotMet,
                Some(last.map_or(waiting, |meter| obstacle(job, meter))),
            ),
            (_, Some(end)) if !is_on_plan && (end > allowed || job.counts.pending > 0) => {
                (TargetState::Adjusting, None)
            }
            (_, Some(_)) => (TargetState::Met, None),
            _ if is_blind || is_silent => (TargetState::Unmeasured, Some(Shortfall::NoProgress)),
            _ => (TargetState::Learning, None),
        };
        if let Some(end) = sample.measured {
            self.record.judge(ctx.now, 1.0, end - allowed);
        }
        self.record.set_state(job.id, state, ctx);
    }

    /// Sets the final state of a deadline.
    pub(super) fn judge_finish(&mut self, job: &Job, ctx: &mut Ctx<'_>) {
        let Some((elapsed, allowed)) = times(job, ctx) else {
            return;
        };
        let record = &mut self.record;
        if job.counts.succeeded == job.len() {
            let late = (
                TargetState::NotMet,
                record.state().1.or(Some(Shortfall::NotCpuBound)),
            );
            record.set_state(
                job.id,
                if elapsed <= allowed {
                    (TargetState::Met, None)
                } else {
                    late
                },
                ctx,
            );
        }
        record.add_sample(TargetSample {
            at: ctx.now,
            measured: Some(elapsed),
            ..TargetSample::default()
        });
    }
}
