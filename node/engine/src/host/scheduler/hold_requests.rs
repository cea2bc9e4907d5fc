//! Granting holds, and reporting their state to their owners.

use starling_placement::{Capacity, Priority};
use starling_sorted::SortedMap;
use starling_wire::jobs::MAX_TASKS;
use starling_wire::sharing::{HoldMode, HoldRequest, HoldState, SharingMessage};
use starling_wire::{JobId, NodeId, Restart, TaskId, Time};

use super::holds::{Hold, HoldStage, LIFETIME, after};
use crate::context::Ctx;
use crate::demand::{Demand, from_wire};
use crate::host::Host;
use crate::host::placements::{Allocation, Stage};
use crate::job::bounded_reason;

/// Maximum number of tasks in one hold.
const MAX_TASKS_PER_HOLD: u32 = 512;

impl Host {
    pub(in crate::host) fn on_holds(
        &mut self,
        owner: NodeId,
        requests: Vec<HoldRequest>,
        ctx: &mut Ctx<'_>,
    ) {
        for request in requests.into_iter().take(MAX_TASKS) {
            let key = (owner, request.job, request.id);
            let hold = match self.scheduler.holds.take(&key) {
                Some(hold) if hold.version > request.version => hold,
                Some(hold) if hold.version == request.version => {
                    self.renew_hold(hold, request, ctx)
                }
                None if self.scheduler.holds.is_full() => {
                    let refused = vec![(
                        request.job,
                        request.id,
                        request.version,
                        HoldState::default(),
                    )];
                    ctx.send(owner, SharingMessage::HoldStates(refused).into());
                    continue;
                }
                before => self.change_hold(owner, request, before.map(|hold| hold.stage), ctx),
            };
            if hold.stage == HoldStage::Locked {
                self.scheduler.freed |= self.scheduler.holds.end_of_job(owner, key.1);
            }
            self.scheduler.holds.insert(hold);
        }
    }

    fn renew_hold(&self, mut hold: Hold, request: HoldRequest, ctx: &Ctx<'_>) -> Hold {
        (hold.expires, hold.reported) = (ctx.now + LIFETIME, request.known);
        if let (HoldStage::Outbid, HoldMode::Gather(_)) = (&hold.stage, &request.mode) {
            hold.mode = request.mode;
            hold.stage = self.gathering_stage(&hold, ctx);
        }
        hold
    }

    /// Handles a request for a new hold, or for another mode or size of one that was in the stage `before`.
    fn change_hold(
        &mut self,
        owner: NodeId,
        request: HoldRequest,
        before: Option<HoldStage>,
        ctx: &mut Ctx<'_>,
    ) -> Hold {
        let mut hold = Hold {
            key: (owner, request.job, request.id),
            version: request.version,
            name: bounded_reason(request.name),
            demand: from_wire(request.demand),
            tasks: request.tasks.min(MAX_TASKS_PER_HOLD),
            mode: request.mode,
            stage: HoldStage::Waiting,
            rank: request.rank,
            state: HoldState::default(),
            // A release needs no reply.
            reported: (request.tasks == 0).then(HoldState::default),
            expires: ctx.now + LIFETIME,
            deadline: None,
        };
        self.scheduler.freed |= before.is_some();
        self.scheduler.counters.holds += u64::from(before.is_none() && hold.tasks > 0);
        hold.state = self.hold_state(&hold, self.scheduler.holds.ahead_of(&hold), ctx);
        // A renewal that finds no hold must not preempt a second time.
        let is_first = before.is_none() && request.known.is_none() && hold.state.possible > 0;
        let is_granted = match hold.mode.clone() {
            _ if hold.tasks == 0 || hold.priority() == Priority::BestEffort => false,
            _ if self.is_unstartable(request.job, ctx) => false,
            HoldMode::Wait => {
                self.scheduler.redeem_offer(&owner, &hold.demand);
                self.scheduler.bids.on_accept();
                true
            }
            HoldMode::Preempt(limit) => is_first && self.preempt_for(&mut hold, Some(limit), ctx),
            HoldMode::Reclaim(share) | HoldMode::ReclaimReplicas(share) => {
                is_first && self.ask_to_yield(&mut hold, share, ctx)
            }
            HoldMode::Gather(_) => {
                if !matches!(before, Some(HoldStage::Waiting | HoldStage::Locked)) {
                    hold.stage = self.gathering_stage(&hold, ctx);
                }
                self.notify_rivals(owner, &hold.demand.terms, ctx);
                true
            }
            HoldMode::Lock => {
                (hold.stage, hold.rank) = (HoldStage::Locked, ctx.now);
                hold.state.available >= hold.tasks
            }
            HoldMode::Clear(_) => {
                (hold.stage, hold.rank) = (HoldStage::Locked, ctx.now);
                before == Some(HoldStage::Locked) && self.preempt_for(&mut hold, None, ctx)
            }
        };
        if !is_granted {
            hold.end();
        }
        hold
    }

    /// A gang begins to keep capacity once no waiting project has a lower bid.
    fn gathering_stage(&self, hold: &Hold, ctx: &Ctx<'_>) -> HoldStage {
        match (
            &hold.mode,
            self.scheduler
                .bids
                .lowest_rival(&hold.demand.terms, ctx.now),
        ) {
            (HoldMode::Gather(bid), Some(rival)) if rival < *bid => HoldStage::Outbid,
            _ => HoldStage::Waiting,
        }
    }

    /// How many such tasks would fit if all tasks had exited that finish by themselves or can be preempted.
    pub(super) fn possible(&self, demand: &Demand<'_>, ctx: &Ctx<'_>) -> u32 {
        self.possible_if(demand, false, ctx)
    }

    /// The workers of a pool never finish, and leave only for a project that `reclaims` its share.
    fn possible_if(&self, demand: &Demand<'_>, reclaims: bool, ctx: &Ctx<'_>) -> u32 {
        let required = self.required_neighbours(demand);
        let leaves = |task: &TaskId, held: &Allocation| {
            let is_service = self.jobs.spec(&task.job).is_some_and(|spec| {
                spec.restart == Restart::Always
                    || (spec.priority() >= Priority::Service && !spec.sharing.gang)
            });
            let yields = reclaims && held.is_preemptible() && held.priority() == Priority::Batch;
            !required.contains(task)
                && (!is_service || yields || is_displaced(held, demand.terms.priority, true))
        };
        let capacity = self.unassigned_without(leaves, ctx);
        self.admit(demand, None, &capacity, MAX_TASKS_PER_HOLD, ctx)
            .tasks()
    }

    /// The state of a hold that gets capacity after the holds `ahead`.
    fn hold_state(&self, hold: &Hold, ahead: &[Hold], ctx: &Ctx<'_>) -> HoldState {
        let possible = match hold.stage {
            HoldStage::Ended => return HoldState::default(),
            HoldStage::Asking(..) => {
                return HoldState {
                    possible: 1,
                    ..HoldState::default()
                };
            }
            // The reading of free memory lags behind the victims' exit.
            HoldStage::Preempting | HoldStage::Locked if self.drain.accepts_tasks() => hold.tasks,
            _ => self.possible_if(
                &hold.demand,
                matches!(
                    hold.mode,
                    HoldMode::Reclaim(_) | HoldMode::ReclaimReplicas(_)
                ),
                ctx,
            ),
        };
        let tasks = |capacity: Capacity| {
            after(ahead, capacity).tasks_for(&hold.demand, hold.tasks.min(possible))
        };
        let displaces = |_: &TaskId, held: &Allocation| match hold.is_gang() {
            true => is_displaced(held, hold.priority(), true),
            false => *held.stage() == Stage::Stopping,
        };
        let is_locked = hold.stage == HoldStage::Locked && possible > 0;
        // A lock must not take the capacity that victims free for another task. A host also refuses a member while its
        // previous placement is unacknowledged.
        let is_barred = hold.is_gang()
            && ((!is_locked && self.scheduler.holds.is_preempting())
                || self.jobs.contains(&hold.key.1));
        let (available, ready) = match is_barred {
            true => (0, 0),
            false => (
                tasks(self.unassigned_without(displaces, ctx)),
                tasks(self.unassigned(ctx)),
            ),
        };
        if hold.stage == HoldStage::Preempting && available == 0 {
            // A higher priority has taken the victims' capacity. The owner must look for other victims.
            return HoldState::default();
        }
        HoldState {
            possible,
            available,
            ready,
            is_locked,
        }
    }

    /// Divides the capacity among the holds again, and reports the changes.
    pub(in crate::host) fn update_holds(&mut self, ctx: &mut Ctx<'_>) {
        if self.scheduler.holds.all().is_empty() && !self.scheduler.has_borrowers {
            return;
        }
        self.promote_borrowers(ctx);
        let mut changes: SortedMap<NodeId, Vec<(JobId, u64, u64, HoldState)>> = SortedMap::new();
        for at in 0..self.scheduler.holds.all().len() {
            let (ahead, rest) = self.scheduler.holds.all().split_at(at);
            let state = self.hold_state(&rest[0], ahead, ctx);
            let hold = &mut self.scheduler.holds.all_mut()[at];
            let kept = hold.kept();
            hold.state = state;
            if state.possible == 0 && !matches!(hold.mode, HoldMode::Gather(_)) {
                hold.end();
            }
            self.scheduler.freed |= hold.kept() < kept;
            if hold.reported.replace(state) != Some(state) {
                let (owner, job, id) = hold.key;
                changes
                    .entry(owner)
                    .or_default()
                    .push((job, id, hold.version, state));
            }
        }
        for (owner, states) in changes {
            ctx.send(owner, SharingMessage::HoldStates(states).into());
        }
    }

    fn has_gang_hold(&self) -> bool {
        self.scheduler
            .holds
            .all()
            .iter()
            .any(|hold| hold.is_gang() && hold.kept() > 0)
    }

    /// Marks a batch task as a borrower if it needs capacity that is held for a gang.
    pub(super) fn note_borrower(&mut self, task: TaskId, ctx: &Ctx<'_>) {
        let borrows = self.has_gang_hold() && !self.fits_without_borrowing(task, ctx);
        if let Some(held) = self
            .held
            .get_mut(&task)
            .filter(|held| held.priority() == Priority::Batch)
        {
            held.set_borrower(borrows);
            self.scheduler.has_borrowers |= borrows;
        }
    }

    /// Whether a batch task can run without capacity that is held for a gang. Other borrowers count as absent.
    fn fits_without_borrowing(&self, task: TaskId, ctx: &Ctx<'_>) -> bool {
        let (Some(held), Some(spec)) = (self.held.get(&task), self.jobs.spec(&task.job)) else {
            return true;
        };
        let free = self.unassigned_without(|other, held| held.is_borrower() || *other == task, ctx);
        let free = after(self.scheduler.holds.barring(Priority::Batch, false), free);
        held.demand().resources.fits(&free.resources)
            && free.items.tasks_for(&spec.sharing.resources, 1) > 0
    }

    /// Lets borrowers keep the capacity that no gang holds any more, the oldest first.
    fn promote_borrowers(&mut self, ctx: &Ctx<'_>) {
        let borrowers = self.held.open().filter(|(_, held)| held.is_borrower());
        let mut borrowers: Vec<(Time, TaskId)> =
            borrowers.map(|(task, held)| (held.since, *task)).collect();
        borrowers.sort_unstable();
        self.scheduler.has_borrowers = false;
        for (_, task) in borrowers {
            self.note_borrower(task, ctx);
        }
    }
}

/// Whether an allocation is being stopped, or can be preempted for a task of this priority or, with `for_gang`, for the
/// gang whose capacity it has borrowed.
pub(super) fn is_displaced(held: &Allocation, priority: Priority, for_gang: bool) -> bool {
    let is_victim = held.priority() < priority || (for_gang && held.is_borrower());
    *held.stage() == Stage::Stopping || (held.is_preemptible() && is_victim)
}
