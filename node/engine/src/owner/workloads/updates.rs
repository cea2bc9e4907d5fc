//! Rolling updates: a job replaces an earlier one, task by task. Both have the same owners, and the owner that acts for
//! both advances the update. The new job's record stores how many of its tasks may be placed and how many old tasks
//! must stop, so the next acting owner can continue. Stopped old tasks stay pending until the update is complete, and
//! are placed again after a rollback.

mod forks;
mod lineage;
mod prefetch;
mod rollout;
mod stages;
mod step;
mod trial;

use std::time::Duration;

use starling_placement::could_ever;
use starling_wire::declared::OFFLINE_WAIT;
use starling_wire::sizing::Staging;
use starling_wire::update::OnFailure;
use starling_wire::{JobId, JobSpec, NodeId, Time, UpdateProgress};

use crate::context::{Ctx, as_cached_node};
use crate::demand::need_of;
use crate::effect::{CommandError, Event, EventKind, Reply};
use crate::input::Target;
use crate::job::{Job, JobState};
use crate::owner::Owner;
use crate::owner::leases::grants::could_lease;
use crate::owner::replication::owner_set::may_act;
use crate::owner::timers::Timer;
use crate::{members, saved, text};
pub(super) use rollout::Updates;
use rollout::{Conditions, Scope, Step};

/// Interval at which an update checks whether it can advance.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time after which an update that lacks capacity no longer waits for its unreachable owners.
const PARTITION_TIMEOUT: Duration = Duration::from_secs(600);
/// The reason for rolling back an update in favour of another.
pub(in crate::owner) const SUPERSEDED: &str = "it was superseded by another update";

impl Owner {
    /// The other versions that are stopped together with a job, because they would otherwise replace it.
    pub(super) fn stops_with(&self, id: JobId) -> Vec<JobId> {
        let is_running = |id: &JobId| {
            let job = self.jobs.get(id);
            job.is_some_and(|job| job.state == JobState::Active)
        };
        let job = self.jobs.get(&id);
        let job = job.filter(|job| job.update.complete || !job.update.given_up);
        let before = job.and_then(|job| job.spec.replaces).filter(is_running);
        let next = self
            .workloads
            .successor(id, &self.jobs)
            .filter(|next| next.is_rolled_back());
        before.into_iter().chain(next.map(|next| next.id)).collect()
    }

    /// The table resolves concurrent updates of a declared service, so any of its owners may continue alone.
    fn may_update(&self, job: &Job, ctx: &Ctx<'_>) -> bool {
        self.is_declared(&job.spec) || has_quorum(job, ctx)
    }

    pub(crate) fn update_reason(&self, id: JobId) -> Option<&str> {
        self.workloads.updates.reason(id)
    }

    /// Schedules a check of a job's update, if the job is one.
    pub(in crate::owner) fn watch_update(&mut self, id: JobId, at: Time) {
        let job = self.jobs.get(&id);
        let replaces = job.is_some_and(|job| job.spec.replaces.is_some());
        if replaces {
            self.workloads
                .set_timer(at, Timer::Update(id), &mut self.timers);
        }
    }

    /// An update has changed or ended, so the job that it replaces may get tasks back.
    pub(in crate::owner) fn refill_predecessor(&mut self, update: &JobSpec, ctx: &Ctx<'_>) {
        if let Some(before) = update.replaces {
            self.fill_soon(before, ctx);
        }
    }

    /// Returns the job that a new update replaces, and the owners of both.
    pub(super) fn begin_update(
        &mut self,
        before: JobId,
        ctx: &mut Ctx<'_>,
    ) -> Result<(JobId, Vec<NodeId>), CommandError> {
        let job = self.jobs.get(&before).filter(|job| job.actor == ctx.me);
        let job = job.ok_or(CommandError::UnknownJob(before))?;
        if !self.may_update(job, ctx) {
            return Err(CommandError::Apart(before));
        }
        if let (true, Some(earlier)) = (job.is_updating(), job.spec.replaces) {
            return self.begin_update(earlier, ctx);
        }
        if job.state != JobState::Active {
            return Err(CommandError::Over {
                what: format!("job {}", text::job_name(before, &job.spec)),
                state: job.state.word().to_owned(),
            });
        }
        Ok((before, job.owners.clone()))
    }

    /// Rolls back an update in progress, on a user's request.
    pub(crate) fn cancel_update(
        &mut self,
        id: JobId,
        ctx: &mut Ctx<'_>,
    ) -> Result<Reply, CommandError> {
        let job = self.jobs.get(&id).filter(|job| job.actor == ctx.me);
        let job = job.ok_or(CommandError::UnknownJob(id))?;
        if !job.is_updating() {
            return Err(CommandError::Over {
                what: format!("the update of job {}", text::job_name(id, &job.spec)),
                state: "complete".to_owned(),
            });
        }
        if !self.may_update(job, ctx) {
            return Err(CommandError::Apart(id));
        }
        self.begin_rollback(id, "a user requested the rollback", ctx);
        Ok(Reply::Done)
    }

    /// Begins a rollback, which places the earlier job's tasks again. The new job is stopped once it is certain that no
    /// unreachable owner has completed the update, see [`Self::finish_rollback`].
    pub(in crate::owner) fn begin_rollback(&mut self, id: JobId, why: &str, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get(&id).filter(|job| !job.update.given_up) else {
            return;
        };
        let update = UpdateProgress {
            given_up: true,
            ..job.update
        };
        let detail = why.to_owned();
        let before = job.spec.replaces;
        self.workloads.updates.set_reason(id, why);
        self.workloads.updates.note_progress(id, ctx.now, 0);
        self.note_update(id, update, ctx);
        emit_job_event(EventKind::UpdateTakenBack, id, detail, ctx);
        self.fill(id, ctx);
        if let Some(before) = before {
            self.fill(before, ctx);
        }
    }

    /// Stops a rolled-back job once all its owners know of the rollback, including those that were replaced while
    /// unreachable. One of them may have completed the update and stopped the earlier job, which leaves only this one.
    /// The wait for unreachable owners is limited.
    fn finish_rollback(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let copies = self
            .replication
            .copies_of(job, |node| ctx.is_alive(node), ctx.me);
        let mut former = job.former.iter();
        // Only the node that accepted the job is sure to know its original owners.
        let all_know = job.taker == ctx.me
            && former.all(|node| ctx.is_alive(node) && self.replication.is_up_to_date(node, id));
        // A declared service is created again if neither version remains.
        let is_declared = self.is_declared(&job.spec);
        let updates = &mut self.workloads.updates;
        if is_declared || updates.may_end_rollback(job, copies as usize, all_know, ctx.now) {
            // A job that has already finished needs no stop.
            let _ = self.stop_alone(Target::Job(id), ctx);
        }
    }

    pub(in crate::owner) fn on_update_due(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let Some(before) = job.spec.replaces else {
            return;
        };
        let is_active = job.state == JobState::Active;
        if !is_active && !job.update.complete {
            self.workloads.updates.reset_progress(id);
            return self.fill(before, ctx);
        }
        let old = self.jobs.get(&before);
        let is_running = old.is_some_and(|old| old.state == JobState::Active);
        if job.update.complete && !is_running {
            if is_active && self.is_superseded(before, id) {
                // Any owner that knows both versions stops it, because the acting owner may not know both.
                self.stop_superseded(id, ctx);
            }
            return;
        }
        let is_known = old.is_some() || self.replication.has_tombstone(before);
        self.watch_update(id, ctx.now + POLL_INTERVAL);
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let waits = job.actor != ctx.me || !job.durable || job.role.paused_until().is_some();
        if waits || !self.may_update(job, ctx) {
            if !job.update.given_up {
                // Time in which this node cannot advance the update does not count towards `within`.
                self.workloads.updates.reset_progress(id);
            }
            self.workloads.updates.trials.remove(&id);
            self.workloads.updates.forget_holder(id);
            return;
        }
        if job.update.complete {
            return self.end_earlier(id, before, ctx);
        }
        if job.update.given_up {
            return self.finish_rollback(id, ctx);
        }
        if !is_known {
            return self.seek_record(id, before, ctx);
        }
        if self.workloads.updates.successor(before) != Some(id) || self.is_superseded(before, id) {
            return self.begin_rollback(id, SUPERSEDED, ctx);
        }
        if job.update.paused {
            return;
        }
        let is_present = |node| {
            ctx.gossip
                .member(node)
                .is_some_and(|it| it.state.is_live() && it.fixed.is_some())
        };
        match self.jobs.get(&before) {
            Some(old) if is_present(&old.actor) && !may_act(job, &old.actor, ctx) => {
                let why = "an owner of the earlier version has returned, and cannot continue the update; apply it again";
                self.begin_rollback(id, why, ctx);
            }
            Some(old) if old.actor != ctx.me => {
                let actor = old.actor;
                self.workloads.updates.reset_progress(id);
                self.pass_on(id, actor, ctx);
            }
            Some(old) if old.role.paused_until().is_some() => {}
            _ => self.advance_update(id, before, ctx),
        }
    }

    /// Makes the next step of an update, if the previous one has taken effect.
    fn advance_update(&mut self, id: JobId, before: JobId, ctx: &mut Ctx<'_>) {
        if let Some(why) = self
            .failed_dependency(id)
            .or_else(|| self.failed_in_set(id))
        {
            return self.fail_update(id, OnFailure::RollBack, &why, ctx);
        }
        if let Some(why) = self.judge_requests(id, before, ctx) {
            let update = self.jobs.get(&id).and_then(|it| it.spec.update.as_ref());
            return self.fail_update(
                id,
                update.map(|it| it.on_failure).unwrap_or_default(),
                &why,
                ctx,
            );
        }
        let in_minority = self
            .jobs
            .get(&id)
            .is_some_and(|it| stages::awaits_majority(it, ctx));
        let offline = self
            .needs_offline_node(id, before, ctx)
            .then_some(OFFLINE_WAIT)
            .or_else(|| in_minority.then_some(stages::MINORITY_WAIT))
            .map(str::to_owned);
        let awaited = offline.or_else(|| self.awaited_by_update(id, before, ctx));
        if let Some(reason) = awaited.or_else(|| self.awaited_in_set(id, ctx)) {
            self.workloads.updates.set_reason(id, &reason);
            return self.workloads.updates.reset_progress(id);
        }
        let mut unfetched = self.unfetched_hosts(id, before, ctx);
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let (old, lacks_capacity) = (
            self.jobs.get(&before),
            self.scheduler.lacks_capacity(&job.queue_key()),
        );
        let scope = stages::scope(job, old, ctx);
        if let Scope::Nodes(_, next) = &scope {
            unfetched.retain(|it| next.contains(it));
        }
        let updates = &mut self.workloads.updates;
        if lacks_capacity && !has_quorum(job, ctx) && may_be_partitioned(job, ctx) {
            // The other side of a partition may have the capacity, so this side must not fail the update.
            updates.extend(id, ctx.now);
        }
        // The specs do not show an anonymous volume if no reachable node had the image at their submission.
        let mut rows = old
            .iter()
            .flat_map(|old| ctx.volumes.local_homes(&old.spec));
        let conditions = Conditions {
            lacks_capacity,
            is_fetched: unfetched.is_empty(),
            has_anonymous_volume: rows.any(|(name, _)| job.spec.uses_volume(name)),
        };
        let step = updates.advance(job, (old, &scope), conditions, ctx.now);
        if let Some(trial) = updates
            .trials
            .get_mut(&id)
            .filter(|_| step != Step::EndOfStage)
        {
            // A node that returns to an ended wave does not postpone its promotion.
            trial.ended = trial.ended.filter(|_| job.advances_by_node());
        }
        match step {
            Step::Widen(frontier) => self.note_staging(id, Staging { stage: 0, frontier }, ctx),
            Step::EndOfStage => self.await_promotion(id, ctx),
            Step::Fetch => self.request_fetches(id, &unfetched, ctx),
            Step::Wait => {}
            Step::Fail(on_failure, why) => self.fail_update(id, on_failure, &why, ctx),
            Step::Complete => self.complete_update(id, before, ctx),
            Step::Withdraw => self.fill(before, ctx),
            Step::Advance(progress) => {
                self.note_update(id, progress, ctx);
                self.fill(before, ctx);
                self.fill(id, ctx);
            }
        }
    }

    /// Ends an update whose tasks have all exited for good. Without a result, the declaration would begin it again.
    pub(super) fn conclude_update(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let is_open = |job: &&Job| !job.update.complete && !job.update.given_up;
        let job = self.jobs.get(&id).filter(is_open);
        let job = job.filter(|job| job.state == JobState::Finished);
        let Some((job, before)) = job.and_then(|job| Some((job, job.spec.replaces?))) else {
            return;
        };
        match rollout::failure(job, false) {
            // No task is left with which it could pause.
            Some(why) => self.fail_update(id, OnFailure::RollBack, &why, ctx),
            None => self.complete_update(id, before, ctx),
        }
    }

    /// Whether neither version can run before a node returns. The update would only time out.
    fn needs_offline_node(&self, id: JobId, before: JobId, ctx: &Ctx<'_>) -> bool {
        let Some((job, old)) = self.jobs.get(&id).zip(self.jobs.get(&before)) else {
            return false;
        };
        let need = need_of(&job.spec);
        let is_offline = |node: &NodeId| members::is_down(node, ctx.gossip);
        let is_down = old
            .placed()
            .all(|(_, task)| task.node.as_ref().is_none_or(is_offline));
        let homes = ctx.volumes.homes_of(&job.spec, job.has_one_replica());
        let mut homes = homes.iter().filter_map(|home| home.node);
        let mut live = ctx.gossip.members().filter_map(as_cached_node);
        !could_lease(job, ctx)
            || (is_down
                && job.wanted() > 0
                && (homes.any(|it| is_offline(&it))
                    || (ctx.gossip.sees_all()
                        && !live.any(|it| could_ever(&need, &it.facts).is_ok()))))
    }

    /// Saves and replicates the progress of an update.
    pub(in crate::owner) fn note_update(
        &mut self,
        id: JobId,
        update: UpdateProgress,
        ctx: &mut Ctx<'_>,
    ) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        job.update = update;
        self.reconciler.note_change(job);
        ctx.fx.saves.push(saved::save_job(job));
        self.replication.broadcast_state(job, None, ctx.me);
    }

    /// Completes an update whose new tasks are all ready and whose old tasks are all stopped.
    fn complete_update(&mut self, id: JobId, before: JobId, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let detail = format!("{} replaced version {before}", text::tasks(job.wanted()));
        let update = UpdateProgress {
            complete: true,
            ..job.update
        };
        self.workloads.updates.reset_progress(id);
        self.note_update(id, update, ctx);
        emit_job_event(EventKind::JobUpdated, id, detail, ctx);
        self.end_earlier(id, before, ctx);
    }

    /// Stops the earlier job once enough owners know that the update is complete, so that none of them can roll it
    /// back.
    fn end_earlier(&mut self, id: JobId, before: JobId, ctx: &mut Ctx<'_>) {
        if self
            .jobs
            .get(&id)
            .is_some_and(|job| self.is_on_half_of_owners(job, ctx))
        {
            // A job that has already finished needs no stop.
            let _ = self.stop_alone(Target::Job(before), ctx);
        }
    }

    /// Whether at least half of a job's owners have stored its current record.
    fn is_on_half_of_owners(&self, job: &Job, ctx: &Ctx<'_>) -> bool {
        let copies = self
            .replication
            .copies_of(job, |node| ctx.is_alive(node), ctx.me);
        copies as usize * 2 >= job.owners.len()
    }

    /// Rolls back or pauses an update whose tasks do not become ready.
    fn fail_update(&mut self, id: JobId, on_failure: OnFailure, why: &str, ctx: &mut Ctx<'_>) {
        match on_failure {
            OnFailure::RollBack => {
                self.record_failure(id, why, ctx);
                self.begin_rollback(id, why, ctx);
            }
            OnFailure::Pause => {
                let Some(job) = self.jobs.get(&id) else {
                    return;
                };
                let detail = why.to_owned();
                let update = UpdateProgress {
                    paused: true,
                    ..job.update
                };
                self.note_update(id, update, ctx);
                self.workloads.updates.set_reason(id, why);
                emit_job_event(EventKind::UpdatePaused, id, detail, ctx);
            }
        }
    }
}

/// Whether an unreachable owner of a job may soon return.
fn may_be_partitioned(job: &Job, ctx: &Ctx<'_>) -> bool {
    let mut absent = job
        .owners
        .iter()
        .filter(|it| !ctx.is_alive(it) && !ctx.gossip.is_removed(it));
    absent.any(|node| {
        let since = ctx.gossip.member(node).map_or(job.submitted, |it| it.since);
        ctx.now.since(since) < PARTITION_TIMEOUT
    })
}

pub(in crate::owner) fn emit_job_event(
    kind: EventKind,
    job: JobId,
    detail: String,
    ctx: &mut Ctx<'_>,
) {
    ctx.event(Event {
        kind,
        job: Some(job),
        task: None,
        node: None,
        detail,
    });
}

/// Whether enough of a job's owners are reachable to continue an update. One of two is enough, so that a two-node
/// cluster can continue with one.
pub(in crate::owner) fn has_quorum(job: &Job, ctx: &Ctx<'_>) -> bool {
    let there = job.owners.iter();
    let there = there.filter(|owner| **owner == ctx.me || ctx.is_alive(owner));
    there.count() * 2 >= job.owners.len()
}
