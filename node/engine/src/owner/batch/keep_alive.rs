//! Stopping a job that its driver no longer renews.
//!
//! A stop cannot be revoked, and during a partition the driver may be renewing the job at another owner. The acting owner
//! therefore stops an expired job only when the other owners know of no later renewal. Until then it runs no task.

use std::time::Duration;

use starling_wire::batch::BatchMessage;
use starling_wire::{JobId, NodeId, SpecError, Time};

use super::check_active;
use crate::config::RESEND_DELAY;
use crate::context::Ctx;
use crate::effect::{CommandError, Reply};
use crate::input::Target;
use crate::job::{Job, JobState};
use crate::owner::Owner;
use crate::owner::timers::Timer;

/// Minimum time that a driver has to renew a job at a new acting owner.
const MIN_GRACE: Duration = Duration::from_secs(3);
/// Maximum time for which an expired job waits for unreachable owners.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(600);

/// The owners that a driver may be using instead of this one.
fn other_owners(job: &Job, ctx: &Ctx<'_>) -> Vec<NodeId> {
    let others = job.owners.iter().chain(&job.former).copied();
    let others = others.filter(|node| *node != ctx.me && !ctx.gossip.has_left(node));
    others.collect()
}

/// When a job expires unless it is renewed.
fn deadline(job: &Job) -> Option<Time> {
    let (span, state) = (job.spec.batch.keep_alive()?, &job.batch.keep_alive);
    let renewed = state.renewed.map(|at| at + span);
    Some(renewed.unwrap_or_default().max(state.not_before))
}

impl Owner {
    pub(super) fn renew(&mut self, id: JobId, ctx: &mut Ctx<'_>) -> Result<Reply, CommandError> {
        let job = self.jobs.get(&id).ok_or(CommandError::UnknownJob(id))?;
        check_active(job)?;
        if job.spec.batch.keep_alive_ms.is_none() {
            let remedy = "submit it with `keep_alive`, or do not renew it";
            Err(SpecError::new(
                "keep_alive",
                "the job does not expire",
                remedy,
            ))?;
        }
        for owner in other_owners(job, ctx) {
            if ctx.is_alive(&owner) {
                ctx.send(owner, BatchMessage::Renewed(id, Some(0)).into());
            }
        }
        self.on_renewed(ctx.me, id, Some(0), ctx);
        Ok(Reply::Done)
    }

    pub(crate) fn on_find_renewal(&self, from: NodeId, id: JobId, ctx: &mut Ctx<'_>) {
        let renewed = self
            .jobs
            .get(&id)
            .and_then(|it| it.batch.keep_alive.renewed);
        let age = renewed.and_then(|at| u64::try_from(ctx.now.since(at).as_millis()).ok());
        ctx.send(from, BatchMessage::Renewed(id, age).into());
    }

    pub(crate) fn on_renewed(
        &mut self,
        from: NodeId,
        id: JobId,
        age_ms: Option<u64>,
        ctx: &mut Ctx<'_>,
    ) {
        let Some(job) = self
            .jobs
            .get_mut(&id)
            .filter(|it| it.state == JobState::Active)
        else {
            return;
        };
        let span = job.spec.batch.keep_alive_ms.unwrap_or(0);
        let is_owner = job.owners.contains(&from) || job.former.contains(&from);
        let state = &mut job.batch.keep_alive;
        if let Some(age) = age_ms.filter(|age| *age < span) {
            let at = ctx.now - Duration::from_millis(age);
            state.renewed = state.renewed.max(Some(at));
            state.confirmed.clear();
            if state.expired.take().is_some() {
                // The same renewal may have reached the sender a moment later, so the deadline may be near.
                self.timers
                    .set(at + Duration::from_millis(span), Timer::KeepAlive(id));
            }
        } else if state.expired.is_some() && is_owner {
            state.confirmed.insert(from);
            self.stop_if_confirmed(id, ctx);
        }
    }

    /// Begins to watch a job's renewals. Its driver could not reach an acting owner until now.
    pub(super) fn watch_keep_alive(&mut self, id: JobId, ctx: &Ctx<'_>) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        if let Some(span) = job.spec.batch.keep_alive() {
            job.batch.keep_alive.not_before = ctx.now + (span / 2).max(MIN_GRACE).min(span);
            self.workloads
                .set_timer(ctx.now, Timer::KeepAlive(id), &mut self.timers);
        }
    }

    pub(in crate::owner) fn on_keep_alive_due(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let job = self.jobs.get_mut(&id);
        let Some(job) = job.filter(|job| job.actor == ctx.me && job.state == JobState::Active)
        else {
            return;
        };
        let Some(deadline) = deadline(job) else {
            return;
        };
        let is_expired = deadline <= ctx.now;
        let next = if is_expired {
            ctx.now + RESEND_DELAY
        } else {
            deadline
        };
        self.workloads
            .set_timer(next, Timer::KeepAlive(id), &mut self.timers);
        if !is_expired {
            job.batch.keep_alive.expired = None;
            return;
        }
        for owner in other_owners(job, ctx) {
            if ctx.is_alive(&owner) {
                ctx.send(owner, BatchMessage::FindRenewal(id).into());
            }
        }
        let since = *job.batch.keep_alive.expired.get_or_insert(ctx.now);
        let is_apart = other_owners(job, ctx).iter().any(|it| !ctx.is_alive(it));
        if is_apart {
            job.batch.keep_alive.apart = Some(ctx.now);
        }
        if (is_apart || since < ctx.now) && job.placed_count() > 0 {
            for index in 0..job.len() {
                if let Some(mut task) = job.task_mut(index).filter(|it| it.state.is_placed()) {
                    task.withdraw(ctx.now);
                }
            }
            self.send_halts(id, ctx);
        }
        self.stop_if_confirmed(id, ctx);
    }

    fn stop_if_confirmed(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let state = &job.batch.keep_alive;
        let is_late = state
            .expired
            .is_some_and(|at| at + CONFIRM_TIMEOUT <= ctx.now);
        // An owner that was replaced during a partition deletes its record when it returns, with the last renewal.
        let apart = state.apart.zip(job.spec.batch.keep_alive());
        if !is_late && apart.is_some_and(|(at, span)| ctx.now < at + span.max(MIN_GRACE)) {
            return;
        }
        if is_late
            || other_owners(job, ctx)
                .iter()
                .all(|it| state.confirmed.contains(it))
        {
            // It cannot fail, because the job is active.
            let _ = self.stop(Target::Job(id), ctx);
        }
    }
}
