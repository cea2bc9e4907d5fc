//! Decides what follows the end of a placement: a retry, a new placement or the end of the task.

use std::time::Duration;

use rand::RngExt;
use starling_placement::quota::Ceiling;
use starling_units::Backoff;
use starling_wire::jobs::MAX_TASKS;
use starling_wire::{Epoch, NodeId, Outcome, Restart, TaskId};

use crate::config::{RESEND_DELAY, RETRY_RESET_TIME};
use crate::context::Ctx;
use crate::effect::EventKind;
use crate::invariant::{invariant, violated};
use crate::job::{JobState, TaskState, bounded_reason};
use crate::owner::Owner;
use crate::owner::events::emit;
use crate::owner::scheduler::claim::ClaimSource;
use crate::owner::timers::Timer;
use crate::saved;

/// Maximum delay before a repeatedly evicted task is rescheduled.
const MAX_MOVE_DELAY: Duration = Duration::from_secs(5);

impl Owner {
    /// A host has begun to preempt placements. The rest of a gang is stopped at once, before it fails without them.
    pub(in crate::owner) fn on_preempted(
        &mut self,
        from: NodeId,
        tasks: &[(TaskId, Epoch)],
        reason: String,
        ctx: &mut Ctx<'_>,
    ) {
        let reason = bounded_reason(reason);
        for (id, epoch) in tasks.iter().take(MAX_TASKS) {
            let is_gang = self.is_gang(*id);
            let task = self.jobs.task_mut(*id);
            let Some(mut task) = task
                .filter(|it| it.state.is_placed() && it.node == Some(from) && it.epoch == *epoch)
            else {
                continue;
            };
            if self.scheduler.on_preempted(*id, *epoch, &reason, ctx.now) {
                emit(
                    ctx,
                    EventKind::TaskPreempted,
                    *id,
                    Some(from),
                    reason.clone(),
                );
            }
            if is_gang {
                task.withdraw(ctx.now);
                self.fill(id.job, ctx);
            }
        }
    }

    /// Stops tasks so that others of a higher priority fit into their project's quota.
    pub(in crate::owner) fn preempt_in_project(
        &mut self,
        project: &str,
        ceiling: &Ceiling,
        ctx: &mut Ctx<'_>,
    ) {
        let reason = format!(
            "preempted for a higher priority within the quota of {}",
            crate::text::project(project)
        );
        for id in self.placer().tasks_above(project, ceiling, ctx) {
            let Some(mut task) = self.jobs.task_mut(id) else {
                continue;
            };
            task.withdraw(ctx.now);
            if let (Some(node), epoch) = (task.node, task.epoch) {
                self.on_preempted(node, &[(id, epoch)], reason.clone(), ctx);
            }
            self.schedule_halts(id.job, Duration::ZERO, ctx);
        }
    }

    fn is_gang(&self, id: TaskId) -> bool {
        self.jobs
            .get(&id.job)
            .is_some_and(|job| job.spec.sharing.gang)
    }

    /// Handles the exit of the current placement: the task finishes, is retried or is rescheduled.
    pub(super) fn end(
        &mut self,
        id: TaskId,
        from: NodeId,
        outcome: Outcome,
        ran: Duration,
        ctx: &mut Ctx<'_>,
    ) {
        let offers = self
            .jobs
            .get(&id.job)
            .is_some_and(|job| job.spec.batch.offers);
        let is_gang = self.is_gang(id);
        let Some(mut task) = self.jobs.task_mut(id) else {
            return violated!("{id} exited: unknown task");
        };
        invariant!(
            task.node == Some(from),
            "{id} exited on {from:?} but is placed elsewhere"
        );
        task.note_ended(task.epoch);
        if offers {
            return self.end_offered(id, from, (outcome, ran), ctx);
        }
        let halting = task.halting;
        // An unrequested stop, for example by a delayed halt, counts as an eviction.
        let is_evicted = !outcome.is_final() || outcome == Outcome::Stopped;
        // The result of a gang's member does not count once the gang restarts.
        if (is_evicted || (is_gang && task.leaves_at.is_some())) && !halting {
            return self.end_given_up(id, from, &outcome, ctx);
        }
        let never_began = matches!(outcome, Outcome::NotStarted(_)) && !halting;
        if never_began && self.start_elsewhere(id, from, &outcome, ctx) {
            return;
        }
        self.end_attempt(id, from, outcome, ran, ctx);
    }

    /// Reschedules a task that its host evicted or lost, with an increasing delay.
    fn end_given_up(&mut self, id: TaskId, from: NodeId, outcome: &Outcome, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get_mut(&id.job) else {
            return violated!("{id} was evicted: unknown job");
        };
        let is_gang = job.spec.sharing.gang;
        let Some(mut task) = job.task_mut(id.index) else {
            return violated!("{id} was evicted: unknown task");
        };
        let preemption = self.scheduler.take_preemption(id, task.epoch);
        if !is_gang && task.leaves_at.is_some() && preemption.is_none() {
            // Updates, scaling and sleep are routine, and have their own events.
            task.retire_placement(from, "it was no longer needed".to_owned(), ctx.now);
            return self.reschedule(id, Duration::ZERO, ctx);
        }
        let detail = match (task.leaves_at, self.workloads.moves.reason(id, task.epoch)) {
            _ if preemption.is_some() => preemption.unwrap_or_default(),
            (Some(_), _) => super::gangs::RESTART_REASON.to_owned(),
            (None, Some(reason)) => reason.text().to_owned(),
            (None, None) => outcome.to_string(),
        };
        emit(
            ctx,
            EventKind::TaskDisplaced,
            id,
            Some(from),
            detail.clone(),
        );
        let pause = match self.workloads.moves.reason(id, task.epoch) {
            // Its node may be the best place again, but refuses the task until its end has been acknowledged.
            Some(super::moves::MoveReason::Stopped) => RESEND_DELAY / 2,
            _ => Duration::from_millis(100 * u64::from(task.moves)).min(MAX_MOVE_DELAY),
        };
        task.release_placement(from, detail, ctx.now);
        if matches!(outcome, Outcome::Moved(_)) {
            job.note_moved_off(from, ctx.now);
        }
        self.replicate_task(id, ctx.me);
        self.reschedule(id, pause, ctx);
    }

    /// Handles a completed attempt. The job's `restart` policy decides whether it is retried.
    fn end_attempt(
        &mut self,
        id: TaskId,
        from: NodeId,
        outcome: Outcome,
        ran: Duration,
        ctx: &mut Ctx<'_>,
    ) {
        let Some(job) = self.jobs.get_mut(&id.job) else {
            return violated!("{id} exited: unknown job");
        };
        let (restart, most) = (job.spec.restart, job.spec.attempts);
        let ends_on_success = job.spec.ends_on_success();
        let watch = job.watch();
        let Some(mut task) = job.task_mut(id.index) else {
            return violated!("{id} exited: unknown task");
        };
        let state = if outcome.is_success() {
            TaskState::Succeeded
        } else if task.halting {
            TaskState::Stopped
        } else {
            TaskState::Failed
        };
        let was_stable = task.ready_since.is_some() && ran >= watch;
        let is_clean_exit = state == TaskState::Succeeded && was_stable;
        task.end_attempt(ran, RETRY_RESET_TIME, is_clean_exit);
        if !task.halting && !matches!(outcome, Outcome::NotStarted(_)) {
            task.note_exit();
        }
        match state {
            TaskState::Succeeded => self.scheduler.on_success(from, &task, ran),
            TaskState::Failed => self.scheduler.on_failure(from, id.job, ctx.now),
            _ => {}
        }
        let wanted = match restart {
            Restart::Never => false,
            Restart::OnFailure => state == TaskState::Failed,
            Restart::Always if ends_on_success => state == TaskState::Failed,
            Restart::Always => state != TaskState::Stopped && !task.halting,
        };
        let again = wanted && (task.attempts < most || most == u32::MAX);
        let failure = (state == TaskState::Failed).then_some(&outcome);
        job.note_end(from, failure, ctx.now);

        if again {
            self.retry(id, from, &outcome, ctx);
        } else {
            self.finish_task(id, state, Some(outcome), ctx);
        }
    }

    /// Retries a task after a delay, on the same node unless it keeps failing there.
    fn retry(&mut self, id: TaskId, from: NodeId, outcome: &Outcome, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get_mut(&id.job) else {
            return violated!("cannot retry {id}: unknown job");
        };
        let is_backed_off = job.is_backed_off(&from, ctx.now);
        let Some(mut task) = job.task_mut(id.index) else {
            return violated!("cannot retry {id}: unknown task");
        };
        task.plan_retry(from, !is_backed_off, outcome.to_string(), ctx.now);
        let (next, short_runs) = (task.attempts.saturating_add(1), task.short_runs());
        let pause = self.retry_pause(short_runs, ctx);
        let delay = crate::text::duration(pause);
        let detail = format!("{outcome}; attempt {next} starts in {delay}");
        emit(ctx, EventKind::TaskRetried, id, Some(from), detail);
        self.replicate_task(id, ctx.me);
        self.reschedule(id, pause, ctx);
    }

    fn retry_pause(&self, short_runs: u32, ctx: &mut Ctx<'_>) -> Duration {
        let backoff = Backoff::new(ctx.config.retry_first, ctx.config.retry_max);
        let pause = backoff.nth(short_runs.saturating_sub(1));
        pause.mul_f64(ctx.rng.random_range(0.9..1.1))
    }

    /// Retries a task on its previous node if that is reachable, and otherwise queues it.
    pub(in crate::owner) fn on_retry_due(&mut self, id: TaskId, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get_mut(&id.job) else {
            return;
        };
        if let Some(until) = job.delayed_until(id.index, ctx.now) {
            // The timer is from an earlier takeover or attempt.
            self.timers.set(until, Timer::Delayed(id));
            return;
        }
        let key = job.queue_key();
        let ready = job.is_placeable(id.index, ctx.me);
        let Some(mut task) = job.task_mut(id.index) else {
            return;
        };
        let node = task.take_retry_node();
        let job = self.jobs.get(&id.job);
        let is_limited = job.is_some_and(|job| {
            job.spec.sharing.gang
                || self.replica_limit(job).is_some()
                || !job.spec.batch.is_default()
        });
        let ready = ready && !is_limited && self.placer().is_within_quota(id.job, ctx);
        match node.filter(|node| ready && (*node == ctx.me || ctx.is_alive(node))) {
            Some(node) => {
                self.placer()
                    .bind(key, node, ClaimSource::Retry { index: id.index }, ctx)
            }
            None => self.ready(id, ctx),
        }
    }

    /// Returns a task to pending, and queues it after `pause`.
    pub(in crate::owner) fn reschedule(&mut self, id: TaskId, pause: Duration, ctx: &mut Ctx<'_>) {
        self.limit_replacement_size(id, ctx);
        let Some(job) = self.jobs.get_mut(&id.job) else {
            return violated!("cannot reschedule {id}: unknown job");
        };
        invariant!(
            job.actor == ctx.me,
            "cannot reschedule {id}: not the acting owner"
        );
        let before = job.task(id.index).map(|task| task.state);
        invariant!(
            before.is_some_and(|state| !state.is_over()),
            "cannot reschedule {id}: it has finished"
        );

        let stopping = job.state == JobState::Stopping;
        let Some(mut task) = job.task_mut(id.index) else {
            return violated!("cannot reschedule {id}: unknown task");
        };
        let node = task.node;
        let pause = task.requeue(pause, ctx.now);
        ctx.fx.saves.push(saved::save_task(id, &task).lazy());
        if task.halting || stopping {
            self.finish_task(id, TaskState::Stopped, None, ctx);
            return;
        }
        self.scheduler.remove_placement(node, id, &self.jobs);
        self.supervise_soon(id.job, ctx);
        if pause.is_zero() {
            self.ready(id, ctx);
        } else {
            self.timers.set(ctx.now + pause, Timer::Delayed(id));
        }
    }

    /// Records a task's final result, and finishes the job if this was its last task.
    pub(in crate::owner) fn finish_task(
        &mut self,
        id: TaskId,
        state: TaskState,
        outcome: Option<Outcome>,
        ctx: &mut Ctx<'_>,
    ) {
        let Some(job) = self.jobs.get_mut(&id.job) else {
            return violated!("cannot finish {id}: unknown job");
        };
        invariant!(state.is_over(), "cannot finish {id} as {state:?}");
        invariant!(
            job.actor == ctx.me,
            "cannot finish {id}: not the acting owner"
        );
        let before = job.task(id.index).map(|task| task.state);
        invariant!(
            before.is_some_and(|state| !state.is_over()),
            "{id} finished twice"
        );
        let key = job.queue_key();

        let Some(mut task) = job.task_mut(id.index) else {
            return violated!("cannot finish {id}: unknown task");
        };
        task.finish(state, outcome, ctx.now);
        let node = task.node;
        ctx.fx.saves.push(saved::save_task(id, &task));
        job.batch.offers.remove(&id.index);

        if job.counts.open() == 0 {
            job.finish(ctx.now, ctx.now);
            self.reconciler.note_success(job);
            ctx.fx.saves.push(saved::save_job(job));
            self.timers
                .set(ctx.now + ctx.config.retention, Timer::Retention(id.job));
        }
        self.jobs.remove_open(id.job, 1);
        self.replicate_task(id, ctx.me);
        // The result is announced once it is stored here and on another owner, so that a crash cannot cause a second
        // announcement.
        if self.has_reachable_replica(id.job, ctx) {
            self.replication.await_commit(id);
        } else {
            self.acknowledge_alone(id.job, ctx);
            self.announce_task(id, ctx);
            self.announce_job(id.job, ctx);
        }
        self.supervise_soon(id.job, ctx);
        self.scheduler.dequeue(&key, id.index);
        self.scheduler.remove_placement(node, id, &self.jobs);
        self.conclude_update(id.job, ctx);
    }
}
