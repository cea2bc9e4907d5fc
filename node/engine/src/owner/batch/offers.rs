//! Offers to a framework. An offer is a placement that its host has accepted and does not start, so it takes part in
//! bids, quotas and preemption like any other. A launch is sent to the host and not stored, and is never repeated.

use std::time::Duration;

use starling_wire::batch::{BatchMessage, OFFER_TIMEOUT};
use starling_wire::jobs::JobMessage;
use starling_wire::{Epoch, JobId, Launch, NodeId, Outcome, TaskId};

use super::check_active;
use crate::batch::OpenOffer;
use crate::config::{RESEND_DELAY, RETRY_RESET_TIME};
use crate::context::Ctx;
use crate::effect::{CommandError, Reply};
use crate::job::{Offered, TaskState};
use crate::owner::Owner;
use crate::owner::timers::Timer;
use crate::{saved, text};

impl Owner {
    /// A host has accepted the current placement of a task. If the job has offers, the task is now offered.
    pub(in crate::owner) fn offer(
        &mut self,
        task: TaskId,
        epoch: Epoch,
        node: NodeId,
        ctx: &mut Ctx<'_>,
    ) {
        let job = self.jobs.get_mut(&task.job);
        let Some(job) = job.filter(|it| it.spec.batch.offers && it.offered(task.index).is_none())
        else {
            return;
        };
        let expires = ctx.now + OFFER_TIMEOUT;
        let offer = OpenOffer {
            task,
            epoch,
            node,
            expires,
        };
        job.batch.offers.insert(
            task.index,
            Offered {
                offer,
                launch: None,
            },
        );
        self.timers.set(expires, Timer::Offer(task, epoch));
        self.withdraw_surplus(task.job, ctx);
    }

    /// The offer that a launch or a decline answers.
    fn answered(
        &self,
        id: TaskId,
        epoch: Option<Epoch>,
        ctx: &Ctx<'_>,
    ) -> Result<OpenOffer, CommandError> {
        let job = self.jobs.get(&id.job).filter(|job| job.actor == ctx.me);
        let job = job.ok_or(CommandError::UnknownJob(id.job))?;
        check_active(job)?;
        job.task(id.index).ok_or(CommandError::UnknownTask(id))?;
        let offer = job.open_offer(id.index);
        let offer = offer.filter(|offer| epoch.is_none_or(|epoch| epoch == offer.epoch));
        offer.ok_or_else(|| CommandError::Over {
            what: format!("the offer of task {}", text::task_name(id, Some(&job.spec))),
            state: if job.is_launched(id.index) {
                "launched"
            } else {
                "withdrawn"
            }
            .to_owned(),
        })
    }

    pub(super) fn launch(
        &mut self,
        id: TaskId,
        epoch: Option<Epoch>,
        launch: Launch,
        ctx: &mut Ctx<'_>,
    ) -> Result<Reply, CommandError> {
        let offer = self.answered(id, epoch, ctx)?;
        let job = self.jobs.get_mut(&id.job);
        let job = job.ok_or(CommandError::UnknownJob(id.job))?;
        launch.apply(&job.spec).check()?;
        if let Some(mut task) = job.task_mut(id.index) {
            task.launch();
            ctx.fx.saves.push(saved::save_task(id, &task));
        }
        let launch = Some(launch);
        job.batch.offers.insert(id.index, Offered { offer, launch });
        self.replicate_task(id, ctx.me);
        self.timers
            .cancel(offer.expires, Timer::Offer(id, offer.epoch));
        self.on_offer_due(id, offer.epoch, ctx);
        Ok(Reply::Done)
    }

    pub(super) fn decline(
        &mut self,
        id: TaskId,
        epoch: Option<Epoch>,
        avoid: Duration,
        ctx: &mut Ctx<'_>,
    ) -> Result<Reply, CommandError> {
        let offer = self.answered(id, epoch, ctx)?;
        if let Some(job) = self.jobs.get_mut(&id.job) {
            job.batch.avoid(offer.node, avoid, ctx.now);
        }
        self.withdraw_offer(offer, ctx);
        Ok(Reply::Done)
    }

    fn withdraw_offer(&mut self, offer: OpenOffer, ctx: &mut Ctx<'_>) {
        self.timers
            .cancel(offer.expires, Timer::Offer(offer.task, offer.epoch));
        self.on_offer_due(offer.task, offer.epoch, ctx);
    }

    /// Withdraws the offers that exceed a job's demand.
    pub(in crate::owner) fn withdraw_surplus(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let Some(demand) = job
            .open_demand()
            .filter(|demand| job.placed_count() > *demand)
        else {
            return;
        };
        let offered = job.batch.offers.keys().filter_map(|it| job.offered(*it));
        let withdrawn =
            offered.filter(|(it, task)| it.launch.is_none() && task.leaves_at.is_some());
        let surplus = ((job.placed_count() - demand) as usize).saturating_sub(withdrawn.count());
        let open: Vec<OpenOffer> = job.open_offers().collect();
        for offer in open.into_iter().rev().take(surplus) {
            self.withdraw_offer(offer, ctx);
        }
    }

    /// Sends the launch of an offer to its host, or else withdraws the offer. Either is repeated until the host reports.
    pub(in crate::owner) fn on_offer_due(&mut self, id: TaskId, epoch: Epoch, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get_mut(&id.job) else {
            return;
        };
        let Some((offered, task)) = job.offered(id.index) else {
            job.batch.offers.remove(&id.index);
            return;
        };
        let offer = offered.offer;
        if offer.epoch != epoch || task.state != TaskState::Starting {
            return;
        }
        match offered.launch.clone() {
            // The host has started the task or given it up.
            Some(_) if ctx.now > offer.expires + crate::batch::LAUNCH_TIMEOUT => return,
            Some(launch) => ctx.send(offer.node, BatchMessage::Launch(id, epoch, launch).into()),
            None => {
                if let Some(mut task) = job.task_mut(id.index) {
                    task.withdraw(ctx.now);
                }
                ctx.send(offer.node, JobMessage::Halt(vec![(id, epoch)]));
            }
        }
        self.timers
            .set(ctx.now + RESEND_DELAY, Timer::Offer(id, epoch));
    }

    /// Handles the end of a placement of a job with offers. A launch ends its task, whatever the outcome.
    pub(in crate::owner) fn end_offered(
        &mut self,
        id: TaskId,
        from: NodeId,
        (outcome, ran): (Outcome, Duration),
        ctx: &mut Ctx<'_>,
    ) {
        let Some(job) = self.jobs.get_mut(&id.job) else {
            return;
        };
        job.batch.offers.remove(&id.index);
        let Some(mut task) = job.task_mut(id.index) else {
            return;
        };
        let preemption = self.scheduler.take_preemption(id, task.epoch);
        let was_interrupted = !outcome.is_final() || outcome == Outcome::Stopped;
        if was_interrupted && task.attempts == 0 {
            task.retire_placement(from, "its offer was not used".to_owned(), ctx.now);
            // The host refuses the task until this end has been acknowledged.
            let pause = RESEND_DELAY / 10;
            task.cancel_withdrawal();
            return self.reschedule(id, pause, ctx);
        }
        task.end_attempt(ran, RETRY_RESET_TIME, false);
        task.launch();
        let (state, outcome) = match (preemption, outcome) {
            (_, outcome) if outcome.is_success() => (TaskState::Succeeded, outcome),
            (_, outcome) if task.halting => (TaskState::Stopped, outcome),
            (Some(reason), _) if was_interrupted => (TaskState::Failed, Outcome::Moved(reason)),
            (_, Outcome::Stopped) => (TaskState::Failed, Outcome::Evicted),
            (_, outcome) => (TaskState::Failed, outcome),
        };
        if state == TaskState::Succeeded {
            self.scheduler.on_success(from, &task, ran);
        }
        self.finish_task(id, state, Some(outcome), ctx);
    }
}
