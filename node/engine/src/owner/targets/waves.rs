//! A job with a deadline and several tasks runs them in waves, with as few at a time as the deadline needs.

use starling_placement::sizing::tasks_at_once;
use starling_wire::Time;

use super::deadline::{seconds_left, times};
use super::meters::Meters;
use crate::context::Ctx;
use crate::job::{Job, TaskState};
use crate::sizing::estimate::expected_seconds;

/// The age of each placed task in seconds, and its expected remaining time if it reports progress.
fn running<'a>(
    job: &'a Job,
    meters: &'a Meters,
    now: Time,
) -> impl Iterator<Item = (f64, Option<f64>)> + 'a {
    job.placed().map(move |(index, task)| {
        let age = now.since(task.started.unwrap_or(now)).as_secs_f64();
        (age, meters.current(index, task).and_then(seconds_left))
    })
}

#[allow(clippy::cast_precision_loss)]
fn mean(values: impl Iterator<Item = f64>) -> Option<f64> {
    let (sum, count) = values.fold((0.0, 0_usize), |(sum, count), value| {
        (sum + value, count + 1)
    });
    (count > 0).then(|| sum / count as f64)
}

/// The seconds that a task needs: by the job's own tasks if possible, and otherwise by its class. Running tasks that
/// are older than that correct it.
fn seconds_per_task(job: &Job, meters: &Meters, ctx: &Ctx<'_>) -> Option<f64> {
    let succeeded = job
        .tasks
        .iter()
        .filter(|task| task.state == TaskState::Succeeded);
    let running = || running(job, meters, ctx.now);
    let typical = mean(succeeded.filter_map(|task| Some(task.ran?.as_secs_f64())))
        .or_else(|| mean(running().filter_map(|(age, left)| Some(age + left?))))
        .or_else(|| expected_seconds(&job.spec, ctx.gossip, ctx.knowledge))?;
    let least = mean(running().map(|(age, left)| age + left.unwrap_or(0.0)));
    Some(typical.max(least.unwrap_or(0.0)))
}

/// The number of tasks that a job should run at a time. `None` is unlimited.
pub(super) fn at_once(job: &Job, meters: &Meters, ctx: &Ctx<'_>) -> Option<u32> {
    let (elapsed, allowed) = times(job, ctx).filter(|_| job.spec.runs_in_waves())?;
    let each = seconds_per_task(job, meters, ctx)?;
    let parts = running(job, meters, ctx.now).map(|(age, _)| (1.0 - age / each).max(0.0));
    let tasks = f64::from(job.counts.pending) + parts.sum::<f64>();
    tasks_at_once(tasks, each, allowed - elapsed)
}
