//! `backlog` targets: the count of a service follows the length of its queue, down to no tasks.

use std::time::Duration;

use starling_placement::sizing::BacklogController;
use starling_wire::{JobId, Time};

use super::settings::count_range;
use super::{Supervision, is_supervised};
use crate::context::Ctx;
use crate::effect::EventKind;
use crate::job::Job;
use crate::owner::Owner;
use crate::sizing::{Shortfall, TargetSample, TargetState};
use crate::text;

/// A reading is used for this time.
const FRESH: Duration = Duration::from_secs(10);
/// After this time without a reading, at least one task runs.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// A backlog that is too long for this time misses the target.
const MISS_DELAY: Duration = Duration::from_secs(60);

/// The acting owner's knowledge of a queue.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    pub(super) controller: BacklogController,
    /// The last number of items, and its time.
    reading: Option<(u32, Time)>,
    /// The last error, until a reading succeeds.
    error: Option<String>,
    unread_since: Option<Time>,
    missed_since: Option<Time>,
}

impl Supervision {
    /// The replicas that are not leaving, highest index first, each with whether it is known to be idle.
    fn workers(&self, job: &Job) -> Vec<(u32, bool)> {
        let staying = job.placed().filter(|(_, task)| task.leaves_at.is_none());
        let is_idle = |index, task| {
            self.meters
                .current(index, task)
                .and_then(|it| it.rates)
                .is_some_and(|it| !it.is_working())
        };
        let mut workers: Vec<_> = staying
            .map(|(index, task)| (index, is_idle(index, task)))
            .collect();
        workers.reverse();
        workers
    }
}

impl Owner {
    /// The driver has read the length of a job's queue, or has failed to.
    pub(crate) fn on_backlog(
        &mut self,
        id: JobId,
        items: Result<u32, String>,
        ctx: &Ctx<'_>,
    ) -> Option<()> {
        let it = self.targets.of(self
            .jobs
            .get(&id)
            .filter(|job| is_supervised(job, ctx.me))?);
        match items {
            Ok(items) => (it.backlog.reading, it.backlog.error) = (Some((items, ctx.now)), None),
            Err(error) if it.backlog.error.as_ref() == Some(&error) => {}
            Err(error) => {
                it.record
                    .add_decision(ctx.now, format!("cannot read the backlog: {error}"));
                it.backlog.error = Some(error);
            }
        }
        self.watch_target(id, ctx);
        Some(())
    }

    pub(super) fn control_backlog(
        &mut self,
        (id, per_task): (JobId, u32),
        it: &mut Supervision,
        is_complete: bool,
        sample: &mut TargetSample,
        ctx: &mut Ctx<'_>,
    ) -> Option<()> {
        let is_within_quota = self.placer().is_within_quota(id, ctx);
        let job = self.jobs.get(&id).filter(|job| !job.is_scaled_to_zero())?;
        let (before, workers) = (job.wanted(), it.workers(job));
        let (least, most) = if self.is_changing_version(job) {
            (before, before)
        } else {
            count_range(job)
        };
        let backlog = &mut it.backlog;
        let reading = backlog.reading.filter(|(_, at)| ctx.now < *at + FRESH);
        if !is_complete || reading.is_none() || self.workloads.has_moves(id) {
            backlog.controller.interrupt();
        }
        let Some((items, _)) = reading else {
            if *backlog.unread_since.get_or_insert(ctx.now) + READ_TIMEOUT <= ctx.now + FRESH {
                it.record.set_state(
                    id,
                    (TargetState::Unmeasured, Some(Shortfall::NoBacklog)),
                    ctx,
                );
                self.count_workers(id, it, before.max(least), "the backlog is unknown", ctx);
            }
            return None;
        };
        let busy = u32::try_from(workers.iter().filter(|it| !it.1).count()).ok()?;
        let sizing = &job.spec.sizing;
        let least = if sizing.may_sleep() && sizing.pinned.is_none() {
            0
        } else {
            least
        };
        let is_blocked = self.scheduler.lacks_capacity(&job.queue_key());
        let slots = u32::try_from(ctx.config.max_tasks.saturating_sub(self.jobs.open_tasks()))
            .unwrap_or(u32::MAX);
        let most = most.min(if is_blocked {
            before
        } else {
            job.len().saturating_add(slots)
        });
        let count = backlog
            .controller
            .step(items, per_task, (busy, before))
            .min(most)
            .max(least);

        // The tasks of both versions of an update take items.
        let tasks = if self.is_changing_version(job) {
            before
        } else {
            job.counts.running
        };
        let excess = f64::from(items) - f64::from(per_task) * f64::from(tasks);
        (backlog.unread_since, backlog.missed_since) = (
            None,
            (excess > 0.0).then(|| backlog.missed_since.unwrap_or(ctx.now)),
        );
        let obstacle = match is_blocked {
            true if is_within_quota => Some(Shortfall::NoCapacity(job.spec.need.cpu)),
            true => Some(Shortfall::Quota),
            false => (tasks >= count_range(job).1).then_some(Shortfall::CountLimit),
        };
        let state = match backlog.missed_since {
            None => (TargetState::Met, None),
            Some(since) if since + MISS_DELAY <= ctx.now && obstacle.is_some() => {
                (TargetState::NotMet, obstacle)
            }
            Some(_) => (TargetState::Adjusting, None),
        };
        sample.measured = Some(f64::from(items) / f64::from(tasks.max(1)));
        it.record.judge(ctx.now, 1.0, excess);
        it.record.set_state(id, state, ctx);
        self.count_workers(id, it, count, &format!("the backlog is {items}"), ctx)
    }

    /// Sets the count. Pending replicas are removed first, and then idle ones.
    fn count_workers(
        &mut self,
        id: JobId,
        it: &mut Supervision,
        count: u32,
        reason: &str,
        ctx: &mut Ctx<'_>,
    ) -> Option<()> {
        let job = self.jobs.get(&id).filter(|job| job.wanted() != count)?;
        let (before, workers) = (job.wanted(), it.workers(job));
        if count < before {
            let idle = workers.iter().filter(|it| it.1).map(|it| it.0);
            self.scale_in(
                id,
                &idle
                    .take(workers.len().saturating_sub(count as usize))
                    .collect::<Vec<_>>(),
                count,
                ctx,
            );
        } else {
            self.set_count(id, count, ctx);
        }
        it.record.announce(
            EventKind::JobScaled,
            id,
            format!("scaled from {before} to {}: {reason}", text::tasks(count)),
            ctx,
        );
        Some(())
    }
}
