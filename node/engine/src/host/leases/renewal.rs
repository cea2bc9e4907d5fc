//! Lease renewal. A task with the partition policy "stop" runs only while a majority of its job's owners has leased it
//! to this node (Gray & Cheriton 1989). The host counts a lease from the time of its request, so it expires shortly
//! before the owners may grant it to another host. The executor then kills the task, even if the daemon is down.
//!
//! With the policy "wait" the first lease lasts until the host releases it, so nothing is renewed or killed.

use starling_sorted::SortedMap;
use starling_wire::job::Partition;
use starling_wire::jobs::{JobMessage, MAX_TASKS};
use starling_wire::{Epoch, JobId, NodeId, Outcome, TaskId, Time, codec};

use crate::context::Ctx;
use crate::effect::Effect;
use crate::host::Host;
use crate::host::placements::Stage;
use crate::invariant::{invariant, violated};
use crate::lease::RECALL;
use crate::saved;

/// Number of renewals per lease period.
const RENEWALS: u32 = 4;
/// The host shortens a lease by one part in this, because killing a task takes time.
const MARGIN: u32 = 16;
/// Number of lease periods after which a placement without its first lease gives its capacity back.
const MAX_WAIT: u32 = 10;

impl Host {
    /// Whether a job's tasks need a lease to run.
    pub(in crate::host) fn is_leased(&self, job: JobId) -> bool {
        self.jobs.get(&job).is_some_and(|entry| {
            let spec = entry.spec.as_ref();
            spec.is_some_and(|spec| spec.needs_lease(entry.owners.len()))
        })
    }

    /// Whether the leases of a job's tasks expire unless they are renewed.
    pub(in crate::host) fn has_expiring_leases(&self, job: JobId) -> bool {
        let spec = self.jobs.spec(&job);
        spec.is_some_and(|spec| spec.partition == Partition::Stop)
    }

    pub(in crate::host) fn lease_tick(&mut self, ctx: &mut Ctx<'_>) {
        self.send_released(ctx);
        let Some(round) = self
            .leases
            .begin_round(ctx.config.lease / RENEWALS, ctx.now)
        else {
            return;
        };
        self.end_long_waits(ctx);
        let mut asks: SortedMap<NodeId, Vec<(TaskId, Epoch)>> = SortedMap::new();
        for (task, lease) in &mut self.leases.held {
            let (Some(held), Some(entry)) = (self.held.get(task), self.jobs.get(&task.job)) else {
                violated!("{task} has a lease but no allocation");
                continue;
            };
            invariant!(!held.is_finished(), "{task} has a lease but has finished");
            if *held.stage() == Stage::Leasing
                && !held.delivery.is_acknowledged()
                && lease.round() > 0
            {
                // The wait is longer than a round trip, so it is reported to the owner.
                self.reporting.queue(held.owner(), *task);
            }
            lease.begin(round, ctx.now);
            for owner in &entry.owners {
                asks.entry(*owner).or_default().push((*task, held.epoch));
            }
        }
        for (owner, tasks) in asks {
            for chunk in tasks.chunks(MAX_TASKS) {
                let tasks = chunk.to_vec();
                ctx.send(owner, JobMessage::Lease { round, tasks });
            }
        }
    }

    /// Returns placements to a reachable owner whose majority may be lost for good. It places them again when it has one.
    /// An unreachable owner gets the retention time to return.
    fn end_long_waits(&mut self, ctx: &mut Ctx<'_>) {
        let is_overdue = |task: &TaskId| {
            self.held.get(task).is_some_and(|held| {
                *held.stage() == Stage::Leasing
                    && ctx.now.since(held.since) >= ctx.config.lease * MAX_WAIT
                    && (ctx.is_alive(&held.owner())
                        || ctx.now.since(held.since) >= ctx.config.retention)
            })
        };
        let overdue = self.leases.held.keys().copied().filter(is_overdue);
        for task in overdue.collect::<Vec<_>>() {
            self.stop(task, Outcome::Evicted, ctx);
        }
    }

    /// An owner leases placements to this node.
    pub(in crate::host) fn on_leased(
        &mut self,
        from: NodeId,
        round: u64,
        tasks: &[(TaskId, Epoch)],
        ctx: &mut Ctx<'_>,
    ) {
        for (task, epoch) in tasks.iter().take(MAX_TASKS) {
            let Some(held) = self.held.get(task).filter(|held| held.epoch == *epoch) else {
                continue;
            };
            let (Some(lease), Some(entry)) =
                (self.leases.held.get_mut(task), self.jobs.get(&task.job))
            else {
                continue;
            };
            let time = ctx.config.lease - ctx.config.lease / MARGIN;
            let owners = entry.owners.len();
            if !entry.owners.contains(&from) {
                continue;
            }
            let until = lease.agree(from, round, owners, ctx.now, |asked| asked + time);
            let Some(until) = until else { continue };
            let waits = *held.stage() == Stage::Leasing;
            if waits {
                self.start_leased(*task, until, ctx);
            } else {
                self.extend_lease(*task, *epoch, until, ctx);
            }
        }
    }

    /// A newer placement holds or wants the lease, so placements that still wait for it are stopped. The lease of a
    /// placement that is no longer here is released, because the first release may have been lost.
    pub(in crate::host) fn on_lease_refused(
        &mut self,
        from: NodeId,
        round: u64,
        stale: &[(TaskId, Epoch)],
        ctx: &mut Ctx<'_>,
    ) {
        for (task, epoch) in stale.iter().take(MAX_TASKS) {
            let waits = self.held.get(task).is_some_and(|held| {
                held.epoch == *epoch
                    && *held.stage() == Stage::Leasing
                    && self.is_owner(from, *task)
            });
            if waits {
                self.stop(*task, Outcome::Evicted, ctx);
            }
        }
        let gone = stale
            .iter()
            .take(MAX_TASKS)
            .copied()
            .filter(|(task, epoch)| {
                let held = self.held.get(task);
                held.is_none_or(|held| held.epoch != *epoch)
            });
        let gone = Vec::from_iter(gone);
        if round == RECALL && !gone.is_empty() {
            ctx.send(from, JobMessage::Released(gone));
        }
    }

    /// Starts a placement whose lease has been granted.
    fn start_leased(&mut self, task: TaskId, until: Time, ctx: &mut Ctx<'_>) {
        let Some(entry) = self.jobs.get(&task.job) else {
            return violated!("leased task {task} has no job");
        };
        let (Some(spec), Some(held)) = (entry.spec.clone(), self.held.get_mut(&task)) else {
            return violated!("leased task {task} has no spec or no allocation");
        };
        invariant!(until > ctx.now, "{task} starts with an expired lease");
        let expires = spec.partition == Partition::Stop;
        held.advance(Stage::Starting);
        held.since = ctx.now;
        let row = held.row(Some(entry));
        let start = Effect::Start {
            task,
            epoch: held.epoch,
            spec,
            note: codec::encode(&row),
            lease: expires.then_some(until),
        };
        if !expires {
            self.leases.held.remove(&task);
        }
        self.start(start, ctx);
    }

    /// Saves the start time of a placement.
    pub(in crate::host) fn save_start(&self, task: TaskId, ctx: &mut Ctx<'_>) {
        if let (Some(held), Some(entry)) = (self.held.get(&task), self.jobs.get(&task.job)) {
            let row = held.row(Some(entry));
            ctx.fx.saves.push(saved::save_allocation(task, &row).lazy());
        }
    }

    /// Releases a lease that does not expire. That must wait until the owners have stored the result: otherwise a
    /// placement that was made during a partition could start although the task has succeeded.
    pub(in crate::host) fn release_lasting_lease(
        &self,
        task: TaskId,
        epoch: Epoch,
        ctx: &mut Ctx<'_>,
    ) {
        if self.is_leased(task.job) && !self.has_expiring_leases(task.job) {
            for owner in self.jobs.get(&task.job).iter().flat_map(|it| &it.owners) {
                ctx.send(*owner, JobMessage::Released(vec![(task, epoch)]));
            }
        }
    }

    /// Returns the leases of finished placements to their owners.
    fn send_released(&mut self, ctx: &mut Ctx<'_>) {
        let mut by_owner: SortedMap<NodeId, Vec<(TaskId, Epoch)>> = SortedMap::new();
        for (task, epoch) in self.leases.take_released() {
            let owners = self.jobs.get(&task.job).map(|entry| &entry.owners);
            for owner in owners.into_iter().flatten() {
                by_owner.entry(*owner).or_default().push((task, epoch));
            }
        }
        for (owner, tasks) in by_owner {
            for chunk in tasks.chunks(MAX_TASKS) {
                ctx.send(owner, JobMessage::Released(chunk.to_vec()));
            }
        }
    }
}
