//! Reports to owners: each placement is reported until its owner has acknowledged that.

use std::time::Duration;

use starling_placement::Resources;
use starling_wire::jobs::{JobMessage, MAX_TASKS, Phase, Report};
use starling_wire::{Epoch, Health, Load, NodeId, Outcome, TaskId, Time};

use super::routing::is_reachable;
use crate::audit::{checksum, stride};
use crate::config::RESEND_DELAY;
use crate::context::Ctx;
use crate::effect::Effect;
use crate::host::Host;
use crate::host::monitor::progress::Work;
use crate::host::placements::{Allocation, Stage};
use crate::job::is_task_ready;

/// Number of missed audits after which an allocation is reported again. It may be a duplicate whose acting owner changed
/// while messages were lost.
const MISSED_AUDITS: u32 = 3;

pub(super) fn audit_timeout(ctx: &Ctx<'_>) -> Duration {
    ctx.config.audit * MISSED_AUDITS * stride(ctx.gossip)
}

impl Host {
    /// Offers freed capacity to waiting owners, and sends the queued reports in as few messages per owner as possible.
    pub(crate) fn flush(&mut self, ctx: &mut Ctx<'_>) {
        if self.reporting.has_unsent() && self.scheduler.has_contest() {
            // An owner must know of an exit before it compares its share with an offer's limit.
            let free = Resources::default();
            self.send_reports(
                Load {
                    free,
                    ..self.unoffered_load(ctx)
                },
                ctx,
            );
        }
        self.update_holds(ctx);
        self.feed_starved(ctx);
        self.repay_loans(ctx);
        // Otherwise offers go first, so that the load in the reports does not show the same capacity as free.
        if self.scheduler.take_freed() {
            self.offer_capacity(ctx);
        }
        if self.reporting.has_unsent() {
            self.send_reports(self.unoffered_load(ctx), ctx);
        }
    }

    fn send_reports(&mut self, load: Load, ctx: &mut Ctx<'_>) {
        let mut batch: Vec<Report> = Vec::new();
        let mut batch_owner = None;
        let mut batch_orphaned = false;
        let send = |owner: Option<NodeId>, heir, items: &mut Vec<Report>, ctx: &mut Ctx<'_>| {
            if let Some(owner) = owner
                && !items.is_empty()
            {
                let items = std::mem::take(items);
                ctx.send(owner, JobMessage::Reports { items, load, heir });
            }
        };
        let unsent = self.reporting.take_unsent();
        // A new acting owner must know the size of a task when it counts the task.
        self.report_usage(unsent.iter().map(|(_, task)| *task), ctx);
        for (owner, task) in unsent {
            let Some(held) = self.held.get_mut(&task) else {
                continue;
            };
            let Some(report) = report(task, held, ctx.now) else {
                continue;
            };
            let heir = self.reporting.is_orphaned(task.job);
            let same = batch_owner == Some(owner) && batch_orphaned == heir;
            if !same || batch.len() == MAX_TASKS {
                send(batch_owner, batch_orphaned, &mut batch, ctx);
                batch_owner = Some(owner);
                batch_orphaned = heir;
            }
            if held.delivery.needs_found_notice() {
                ctx.send(owner, JobMessage::Found(vec![(task, held.epoch)]));
            }
            batch.push(report);
            let again = ctx.now + RESEND_DELAY;
            self.reporting
                .schedule_resend(task, &mut held.delivery, again);
            self.reporting.ensure_sweep(ctx.now + audit_timeout(ctx));
        }
        send(batch_owner, batch_orphaned, &mut batch, ctx);
    }

    /// Records a health or readiness result, and reports it if it has changed.
    pub(in crate::host) fn on_checked(
        &mut self,
        task: TaskId,
        epoch: Epoch,
        note: impl FnOnce(&mut Allocation) -> bool,
    ) {
        let Some(held) = self.current(task, epoch) else {
            return;
        };
        let runs = matches!(held.stage(), Stage::Running | Stage::Starting);
        if runs && note(held) {
            held.delivery.invalidate();
            let owner = held.owner();
            if *held.stage() == Stage::Running {
                self.reporting.queue(owner, task);
            }
        }
    }

    /// Resends a report that may have been lost, if an owner is reachable.
    pub(in crate::host) fn report_again(&mut self, task: TaskId, ctx: &mut Ctx<'_>) {
        let owner = self.held.get(&task).map(|held| held.owner());
        if owner.is_some_and(|owner| !is_reachable(&owner, ctx)) {
            self.reroute(task, ctx);
        } else {
            self.try_next_owner(task, ctx);
        }
        let Some(held) = self.held.get_mut(&task) else {
            return;
        };
        held.delivery.end_resend();
        if held.delivery.is_acknowledged() && !held.is_finished() {
            return;
        }
        if *held.stage() != Stage::Starting && ctx.is_alive(&held.owner()) {
            self.reporting.queue(held.owner(), task);
        } else if held
            .ended
            .is_some_and(|ended| ended + ctx.config.retention <= ctx.now)
        {
            // No owner has collected the result within the retention period.
            self.forget(task, ctx);
        } else {
            let again = ctx.now + RESEND_DELAY;
            self.reporting
                .schedule_resend(task, &mut held.delivery, again);
        }
    }

    /// Reports the allocations that no owner has audited recently.
    pub(in crate::host) fn report_forgotten(&mut self, ctx: &Ctx<'_>) {
        let unasked = audit_timeout(ctx);
        for (task, held) in &mut self.held {
            let is_running = *held.stage() == Stage::Running;
            if is_running
                && held.delivery.last_audit() + unasked <= ctx.now
                && ctx.is_alive(&held.owner())
            {
                held.delivery.invalidate();
                self.reporting.queue(held.owner(), *task);
            }
        }
        let holds = (&self.held).into_iter().next().is_some();
        self.reporting.end_sweep(holds.then(|| ctx.now + unasked));
    }

    /// Reports all allocations again, after this node was suspected or marked dead.
    pub(crate) fn report_all(&mut self) {
        for (task, held) in &mut self.held {
            if !matches!(held.stage(), Stage::Starting | Stage::Leasing) {
                held.delivery.invalidate();
                self.reporting.queue(held.owner(), *task);
            }
        }
    }

    /// Reports all of an owner's allocations when it joins or is reachable again.
    pub(crate) fn owner_alive(&mut self, owner: NodeId, ctx: &mut Ctx<'_>) {
        // An owner may have failed while none of its successors was reachable.
        let is_gone = |owner: &NodeId| {
            ctx.gossip.has_left(owner) || ctx.gossip.state(owner).is_some_and(|it| !it.is_live())
        };
        for owner in self.held.owners().filter(is_gone).collect::<Vec<_>>() {
            self.owner_gone(owner, ctx);
        }
        self.reporting.on_owner_alive(owner, &self.jobs);
        for (task, held) in &mut self.held {
            if held.owner() == owner && *held.stage() != Stage::Starting {
                held.delivery.invalidate();
                self.reporting.queue(owner, *task);
            }
        }
    }

    pub(in crate::host) fn on_noted(
        &mut self,
        from: NodeId,
        items: Vec<(TaskId, Epoch, bool)>,
        ctx: &mut Ctx<'_>,
    ) {
        for (task, epoch, end) in items.into_iter().take(MAX_TASKS) {
            if !self.is_owner(from, task) {
                continue;
            }
            let Some(held) = self.current(task, epoch) else {
                continue;
            };
            if !end {
                held.delivery.acknowledge(held.owner() == from);
            } else if held.is_finished() {
                self.forget(task, ctx);
            }
        }
    }

    /// The local instance of a duplicated task was kept, and gets the highest fencing token.
    pub(in crate::host) fn on_token(
        &mut self,
        from: NodeId,
        items: Vec<(TaskId, Epoch, Epoch)>,
        ctx: &mut Ctx<'_>,
    ) {
        for (task, epoch, token) in items.into_iter().take(MAX_TASKS) {
            if !self.is_owner(from, task) || self.is_outranked(from, task, ctx) {
                continue;
            }
            let Some(held) = self.current(task, epoch) else {
                continue;
            };
            if token > held.token.max(epoch) && *held.stage() == Stage::Running {
                held.token = token;
                ctx.fx.now.push(Effect::Token { task, epoch, token });
            }
            let owner = held.owner();
            self.reporting.queue(owner, task);
        }
    }

    /// Compares an owner's digest with its allocations. If they agree, only those with measurements are reported.
    pub(in crate::host) fn on_digest(&mut self, from: NodeId, digest: u64, ctx: &mut Ctx<'_>) {
        let is_audited =
            |held: &Allocation| held.owner() == from && *held.stage() == Stage::Running;
        let audited = (&self.held)
            .into_iter()
            .filter(|(_, held)| is_audited(held));
        let sum = audited.fold(0, |sum, (task, held)| {
            let spec = self.jobs.spec(&task.job);
            let is_checked = spec.is_some_and(|spec| spec.has_ready_check());
            let is_ready = is_task_ready(is_checked, held.ready, held.health);
            sum ^ checksum(*task, (held.epoch, held.token), is_ready, held.health)
        });
        if sum != digest {
            return ctx.send(from, JobMessage::AuditMismatch);
        }
        for (task, held) in &mut self.held {
            if is_audited(held) {
                held.delivery.note_audit(ctx.now);
                if held.watched.is_some() || held.work.is_some_and(|it| it.reported().is_some()) {
                    self.reporting.queue(from, *task);
                }
            }
        }
    }

    /// Reports the state of each placement that an owner expects here.
    pub(in crate::host) fn on_audit(
        &mut self,
        from: NodeId,
        tasks: Vec<(TaskId, Epoch)>,
        ctx: &mut Ctx<'_>,
    ) {
        let mut lost = Vec::new();
        for (task, epoch) in tasks.into_iter().take(MAX_TASKS) {
            let owned = self.is_owner(from, task);
            let is_obeyed = !self.is_outranked(from, task, ctx);
            let sibling = self.held.of_job(task.job).next();
            let is_outranked =
                sibling.is_some_and(|(other, _)| self.is_outranked(from, *other, ctx));
            match self.current(task, epoch) {
                Some(held) if owned => {
                    // Otherwise the preceding owner gets a report soon, and redirects this host if it no longer acts.
                    if is_obeyed {
                        held.delivery.note_audit(ctx.now);
                    }
                    self.reporting.queue(from, task);
                }
                Some(_) => {}
                // The returning owner may have stopped it as a duplicate, and the interim owner would restart it.
                None if is_outranked => {}
                None => {
                    self.scheduler.add_tombstone(from, task, epoch);
                    let phase = Phase::Ended {
                        outcome: Outcome::Lost,
                        ran_us: 0,
                    };
                    lost.push(Report::ended(task, epoch, phase));
                }
            }
        }
        if !lost.is_empty() {
            let load = self.unoffered_load(ctx);
            let (items, heir) = (lost, false);
            ctx.send(from, JobMessage::Reports { items, load, heir });
        }
    }
}

/// The report of an allocation. One that starts or stops has none, because no phase describes it. The owner keeps its
/// own state until the process runs or has ended, however long that takes.
fn report(task: TaskId, held: &Allocation, now: Time) -> Option<Report> {
    let phase = match held.stage() {
        Stage::Ended(outcome) => {
            let ran = held.ended.unwrap_or(held.since).since(held.since);
            let ran_us = u64::try_from(ran.as_micros()).unwrap_or(u64::MAX);
            Phase::Ended {
                outcome: outcome.clone(),
                ran_us,
            }
        }
        Stage::Leasing => Phase::Waiting,
        Stage::Running => Phase::Running,
        // The owner still counts the interrupted run, so silence would leave the task ready.
        Stage::Starting if held.delivery.is_restart() => Phase::Running,
        Stage::Starting | Stage::Stopping => return None,
    };
    let (age, health, ready) = match held.stage() {
        Stage::Running => (now.since(held.since), held.health, held.ready),
        Stage::Starting => (Duration::ZERO, Some(Health::Starting), Some(false)),
        _ => (Duration::ZERO, None, None),
    };
    Some(Report {
        task,
        epoch: held.epoch,
        phase,
        age_ms: u64::try_from(age.as_millis()).unwrap_or(u64::MAX),
        token: held.token,
        progress: held.work.as_ref().and_then(Work::reported),
        health,
        ready,
        slowed: held.watched.map(|watched| watched.reported(now)),
        noted: held.delivery.is_acknowledged(),
    })
}
