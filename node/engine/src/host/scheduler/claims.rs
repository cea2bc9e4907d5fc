//! Accepting or refusing claims. The reply carries the current load.

use std::sync::Arc;

use starling_placement::{Admission, Capacity, NodeFacts, Priority, Rejection};
use starling_wire::jobs::{JobMessage, MAX_TASKS, Refusal};
use starling_wire::replicas::MAX_OWNERS;
use starling_wire::sharing::HoldMode;
use starling_wire::{Epoch, JobId, JobSpec, Load, NodeId, Outcome, TaskId, codec};

use super::capacity::set_variable;
use super::holds::{HoldKey, HoldStage, after};
use crate::context::Ctx;
use crate::demand::{Demand, named_demand_of, need_of};
use crate::effect::Effect;
use crate::epoch;
use crate::host::Host;
use crate::host::jobs::needs_spec;
use crate::host::placements::{Allocation, Stage};
use crate::invariant::invariant;
use crate::saved::{self, AllocationRow};
use crate::trust::obstacle;

/// Tolerated loss against the owner's prediction, for a task and its neighbours together, as a fraction of a task's
/// best speed.
const TOLERATED: f64 = 0.05;

/// A claim, without its tasks.
struct Claim<'a> {
    owner: NodeId,
    owners: &'a [NodeId],
    spec: &'a Arc<JobSpec>,
    demand: Demand<'a>,
}

/// The capacity from which an admitted task is served, and the position of its hold if it has one.
struct Admitted {
    free: Capacity,
    hold: Option<usize>,
}

impl Host {
    pub(in crate::host) fn on_claim(
        &mut self,
        owner: NodeId,
        request: u64,
        job: JobId,
        (spec, owners): (&Arc<JobSpec>, &[NodeId]),
        (tasks, known): (Vec<(u32, Epoch)>, Option<Load>),
        ctx: &mut Ctx<'_>,
    ) {
        let owners = &owners[..owners.len().min(MAX_OWNERS)];
        let claim = Claim {
            owner,
            owners,
            spec,
            demand: named_demand_of(spec),
        };
        let is_worse = known.is_some_and(|known| self.is_worse_than(&known, owner, spec, ctx));
        let mut accepted = Vec::new();
        let mut refused = Vec::new();
        let mut is_first = true;
        for (index, epoch) in tasks.into_iter().take(MAX_TASKS) {
            let task = TaskId { job, index };
            match self.decide(task, epoch, &claim, ctx) {
                Ok(None) => accepted.push((index, epoch)),
                Ok(Some(_)) if is_worse => refused.push((index, epoch, Refusal::Changed)),
                Ok(Some(admitted)) => {
                    if std::mem::take(&mut is_first) && admitted.hold.is_none() {
                        self.note_bypassed(spec.priority(), &admitted.free, ctx.now);
                        self.scheduler.bids.on_accept();
                    }
                    let assured = self.assured_holds(spec.priority(), ctx);
                    self.accept(task, epoch, &claim, admitted, ctx);
                    self.check_assured(task, &assured, spec.priority(), ctx);
                    accepted.push((index, epoch));
                }
                Err(refusal) => refused.push((index, epoch, refusal)),
            }
        }
        self.scheduler.redeem_offer(&owner, &claim.demand);
        self.scheduler.freed |= self
            .scheduler
            .waitlist
            .iter()
            .any(|it| !it.demand.terms.near.is_empty());
        self.reclaim(ctx);
        let room = self
            .admission(owner, &claim.demand.without_constraints(), ctx)
            .tasks();
        let load = self.load_for(owner, spec.priority(), ctx);
        ctx.send(
            owner,
            JobMessage::Claimed {
                request,
                job,
                accepted,
                refused,
                room,
                load,
                bounce: None,
            },
        );
    }

    /// The preempting holds of at least this priority whose resources are free once their victims have exited.
    fn assured_holds(&self, priority: Priority, ctx: &Ctx<'_>) -> Vec<HoldKey> {
        let holds = self.scheduler.holds.all();
        let assured = holds.iter().enumerate().filter(|(at, hold)| {
            let free = || self.unassigned_without(|_, held| *held.stage() == Stage::Stopping, ctx);
            hold.stage == HoldStage::Preempting
                && hold.priority() >= priority
                && hold
                    .demand
                    .resources
                    .fits(&after(&holds[..*at], free()).resources)
        });
        assured.map(|(_, hold)| hold.key).collect()
    }

    /// Asserts that a new task has not taken the capacity that victims free for another.
    fn check_assured(&self, task: TaskId, before: &[HoldKey], priority: Priority, ctx: &Ctx<'_>) {
        for key in before.iter().filter(|(_, job, _)| *job != task.job) {
            invariant!(
                self.assured_holds(priority, ctx).contains(key),
                "{task} took capacity that was freed for {}",
                key.1
            );
        }
    }

    /// Whether tasks that arrived after the owner saw the `known` load make the placement worse than predicted. A
    /// refusal costs nothing if the next candidate is equally good.
    fn is_worse_than(&self, known: &Load, owner: NodeId, spec: &JobSpec, ctx: &Ctx<'_>) -> bool {
        let fixed = ctx.gossip.my_fixed();
        let now = self.load_for(owner, spec.priority(), ctx);
        if now.mix == known.mix && now.running <= known.running {
            return false;
        }
        // Sensor readings fluctuate regardless of new tasks, so they are excluded from the comparison.
        let now = Load {
            idle_cpu: known.idle_cpu,
            pressure: known.pressure,
            ..now
        };
        let facts = NodeFacts {
            capacity: fixed.capacity,
            labels: &fixed.labels,
            platform: &fixed.platform,
        };
        let need = need_of(spec);
        ctx.knowledge.judge(&ctx.config.policy, |fit| {
            let worth = |load| {
                let predicted = fit.fit(&need, &facts, load).predicted?;
                Some(predicted.speed / predicted.slowdown - predicted.harm)
            };
            match (worth(&now), worth(known)) {
                (Some(now), Some(known)) => now + TOLERATED < known,
                _ => false,
            }
        })
    }

    /// Decides a claim for one task. Returns `Ok(None)` if the task is already allocated.
    fn decide(
        &mut self,
        task: TaskId,
        epoch: Epoch,
        claim: &Claim<'_>,
        ctx: &mut Ctx<'_>,
    ) -> Result<Option<Admitted>, Refusal> {
        let Claim {
            owner,
            spec,
            ref demand,
            ..
        } = *claim;
        if self.scheduler.tombstones.covers(owner, task, epoch) {
            return Err(Refusal::Stale);
        }
        if let Some(held) = self.held.get(&task) {
            let owned = held.owner() == owner || self.is_owner(owner, task);
            if owned && held.epoch == epoch {
                return Ok(None);
            }
            if !owned || held.epoch > epoch || self.is_outranked(owner, task, ctx) {
                return Err(Refusal::Stale);
            }
            if self.drain.eviction_time().is_some() {
                // The claim may be for its replacement, from an owner that has not seen the drain yet.
                return Err(Refusal::Draining);
            }
            if *held.stage() == Stage::Running {
                // After a partition, a claim can overtake the report. The owner then adopts or halts the instance.
                self.force_report(task);
                return Err(Refusal::Stale);
            }
            // An older instance is still here. It is stopped, and the new one is placed elsewhere.
            if !held.is_finished() {
                self.stop(task, Outcome::Evicted, ctx);
            }
            return Err(Refusal::Full);
        }
        if obstacle(ctx.gossip, &ctx.me, &ctx.gossip.my_fixed().labels, spec).is_some() {
            return Err(Refusal::Constraint);
        }
        let admitted = self.capacity_for_claim(task.job, claim, ctx);
        match self.admit(demand, Some(spec), &admitted.free, self.free_slots(), ctx) {
            Admission::Accept(_) => Ok(Some(admitted)),
            Admission::Reject(Rejection::Draining) => Err(Refusal::Draining),
            Admission::Reject(Rejection::Constraint | Rejection::Near | Rejection::Apart) => {
                Err(Refusal::Constraint)
            }
            Admission::Reject(Rejection::Slowdown) => Err(Refusal::Slowed),
            // `Full` would contradict the load, so that the owner would distrust this host. This makes it probe instead.
            Admission::Reject(Rejection::Capacity)
                if self.free_slots() > 0 && demand.resources.fits(&admitted.free.resources) =>
            {
                Err(Refusal::Slowed)
            }
            Admission::Reject(Rejection::Volume) => {
                self.note_unstartable(task.job, spec, ctx);
                explain_volume_refusal(owner, spec, ctx);
                Err(Refusal::Full)
            }
            _ => Err(Refusal::Full),
        }
    }

    /// The capacity for a claimed task: that of its job's hold if one is ready, and otherwise the capacity without a hold.
    /// A gang's member needs a hold for which all members are locked.
    fn capacity_for_claim(&self, job: JobId, claim: &Claim<'_>, ctx: &Ctx<'_>) -> Admitted {
        let (holds, is_gang) = (self.scheduler.holds.all(), claim.spec.sharing.gang);
        let own = holds.iter().enumerate().filter(|(_, hold)| {
            let is_cleared = matches!(hold.mode, HoldMode::Clear(_));
            (hold.key.0, hold.key.1) == (claim.owner, job)
                && hold.kept() > 0
                && is_cleared == is_gang
        });
        let mut own = own.map(|(at, _)| Admitted {
            free: after(&holds[..at], self.unassigned(ctx)),
            hold: Some(at),
        });
        own.find(|admitted| admitted.free.tasks_for(&claim.demand, 1) > 0)
            .unwrap_or_else(|| {
                let terms = &claim.demand.terms;
                let free = match self.scheduler.offers.covers(&claim.owner, terms) {
                    _ if is_gang => Capacity::default(),
                    true => self.offerable(Some(claim.owner), terms.priority, ctx),
                    false => self.open_capacity(claim.owner, terms.priority, ctx),
                };
                Admitted { free, hold: None }
            })
    }

    /// Uses one task's part of a hold. Returns the spec with which the task starts.
    fn use_hold(&mut self, at: usize, spec: &Arc<JobSpec>) -> Arc<JobSpec> {
        let (hold, mut spec) = (&mut self.scheduler.holds.all_mut()[at], Arc::clone(spec));
        if let HoldMode::Clear(addresses) = &hold.mode {
            let count = spec.count.to_string();
            set_variable(&mut spec, "STARLING_COUNT".to_owned(), count);
            set_variable(&mut spec, "STARLING_GANG".to_owned(), addresses.join(","));
        }
        hold.tasks -= 1;
        if hold.tasks == 0 {
            hold.end();
            hold.reported = Some(hold.state);
        }
        self.scheduler.freed = true;
        spec
    }

    fn accept(
        &mut self,
        task: TaskId,
        epoch: Epoch,
        claim: &Claim<'_>,
        mut admitted: Admitted,
        ctx: &mut Ctx<'_>,
    ) {
        let Claim {
            owner,
            owners,
            spec,
            ..
        } = *claim;
        let needs_spec = needs_spec(spec);
        if !self.jobs.contains(&task.job) {
            // A task outlives a crash of the daemon. Without the spec, its name, ports and volumes would be unknown.
            let save = saved::save_spec(task.job, spec);
            ctx.fx
                .saves
                .push(if needs_spec { save } else { save.lazy() });
        }
        invariant!(
            self.held.get(&task).is_none(),
            "{task} was accepted but is already allocated"
        );
        invariant!(
            self.drain.accepts_tasks(),
            "{task} was accepted by a draining node"
        );
        self.jobs
            .hold(task.job, owners, epoch::term_of(epoch), Some(spec));
        self.on_settings(task.job, &spec.sizing, ctx);
        let row = AllocationRow {
            epoch,
            owner,
            need: spec.need,
            since: ctx.now,
            class: spec.class_name(),
            owners: owners.to_vec(),
            priority: spec.sharing.preemptible.then(|| spec.priority()),
            items: admitted.free.items.take(&spec.sharing.resources),
            needs_spec,
        };
        ctx.fx.saves.push(saved::save_allocation(task, &row).lazy());
        let note = codec::encode(&row);
        let is_leased = self.is_leased(task.job);
        let stage = first_stage(spec, is_leased);
        let borrows_cpu = admitted.hold.is_none()
            && spec.priority() == Priority::Batch
            && spec.need.cpu
                > self
                    .capacity_with(0, Some(owner), Priority::Batch, ctx)
                    .resources
                    .cpu;
        self.hold(
            task,
            Allocation::new(row, spec.max_slowdown, stage, ctx.now),
        );
        if borrows_cpu {
            self.held.set_borrows_cpu(task, true);
        }
        let spec = match admitted.hold {
            Some(at) => self.use_hold(at, spec),
            None => {
                self.note_borrower(task, ctx);
                Arc::clone(spec)
            }
        };
        self.watch_framework(task, epoch, ctx.now);
        if spec.batch.offers {
            return;
        }
        if is_leased {
            return self.leases.seek(task, ctx.now);
        }
        let start = Effect::Start {
            task,
            epoch,
            spec,
            note,
            lease: None,
        };
        self.start(start, ctx);
    }
}

/// The stage of an accepted task. It may have to wait for its lease or its launch.
const fn first_stage(spec: &JobSpec, is_leased: bool) -> Stage {
    match is_leased || spec.batch.offers {
        true => Stage::Leasing,
        false => Stage::Starting,
    }
}

/// Sends an owner the home of a volume that is on another node, or the reason why a local one is unavailable.
fn explain_volume_refusal(owner: NodeId, spec: &JobSpec, ctx: &mut Ctx<'_>) {
    if let Some(home) = ctx.volumes.elsewhere(spec, ctx.me) {
        if ctx.volumes.confirmed(&home.volume) == Some(home) {
            ctx.send(owner, JobMessage::Volumes(vec![home.clone()]));
        }
    } else if let Some((volume, reason)) = ctx.volumes.unavailable_for(spec) {
        let volume = volume.to_owned();
        ctx.send(owner, JobMessage::VolumeUnavailable { volume, reason });
    }
}
