//! The other owners of a job. They are chosen at submission, updated when they return, replaced when they stay
//! unreachable, and added when the cluster grows.

use std::cell::LazyCell;
use std::cmp::Reverse;

use starling_gossip::{Member, MemberState, is_metered, is_public};
use starling_sorted::{Order as _, SortedSet};
use starling_wire::ids::rendezvous;
use starling_wire::replicas::MAX_OWNERS;
use starling_wire::{JobId, JobSpec, NodeId, NodeStatic};

use super::admins::{admins_of, available_admins};
use crate::config::{REPLACE_OWNER_DELAY, TAKEOVER_DELAY};
use crate::context::Ctx;
use crate::invariant::{invariant, violated};
use crate::job::Job;
use crate::owner::leases::grants::has_fixed_owners;
use crate::owner::timers::Timer;
use crate::owner::{Owner, zones};

impl Owner {
    /// Chooses the other owners of a job that this node accepts. The same nodes are reused as long as they are alive.
    pub(in crate::owner) fn choose_owners(
        &mut self,
        count: usize,
        spec: &JobSpec,
        ctx: &Ctx<'_>,
    ) -> Vec<NodeId> {
        let able = |node: &NodeId| ctx.gossip.member(node).is_some_and(|m| is_able(&m, ctx));
        self.replication.companions.retain(able);
        let shares = |zone: Option<&str>| zone.is_some() && zone == zones::zone(&ctx.me, ctx);
        if self.replication.companions.len() < count
            || ctx.gossip.has_remote_members()
            || !self
                .replication
                .companions
                .iter()
                .all(|it| ctx.is_admin(it))
            || self
                .replication
                .companions
                .iter()
                .any(|node| shares(zones::zone(node, ctx)))
        {
            let mut able = able_owners(ctx);
            able.retain(|node| ctx.members.may_know(node, spec, ctx.gossip));
            let mut held = vec![ctx.me];
            while held.len() <= count
                && let free = able.iter().copied().filter(|node| !held.contains(node))
                && let Some(next) = zones::apart_from(&held, free, ctx)
            {
                held.push(next);
            }
            self.replication.companions = held.split_off(1);
        }
        self.replication
            .companions
            .iter()
            .copied()
            .take(count)
            .collect()
    }

    /// Handles the loss of an owner. It is replaced if it stays unreachable.
    pub(crate) fn owner_gone(&mut self, node: NodeId, ctx: &mut Ctx<'_>) {
        if !self.replication.co_owners.contains(&node) {
            return;
        }
        self.replication.mark_absent(node, ctx.now);
        self.succeed(node, ctx);
        // Commits no longer wait for it.
        for id in self.replication.co_owners.jobs_of(&node) {
            if !self.has_reachable_replica(id, ctx) {
                self.commit_all(id, ctx);
            }
        }
    }

    /// Whether another owner of a job can be reached, or may yet be found.
    pub(in crate::owner) fn has_reachable_replica(&mut self, id: JobId, ctx: &Ctx<'_>) -> bool {
        let Some(job) = self.jobs.get(&id) else {
            return false;
        };
        let others = job.owners.iter().copied();
        let others: Vec<NodeId> = others
            .filter(|owner| *owner != ctx.me && !job.refused_by.contains(owner))
            .collect();
        others.into_iter().any(|owner| !self.is_gone(owner, ctx))
    }

    /// Replaces owners that are unreachable, have left or are draining, and adds owners to jobs that have too few. With
    /// `again`, the record is also resent to owners that refused it, and the others are asked whether they still have it.
    pub(in crate::owner) fn check_owners(&mut self, again: bool, ctx: &mut Ctx<'_>) {
        let peers: Vec<NodeId> = self
            .replication
            .co_owners
            .iter()
            .map(|(peer, _)| *peer)
            .collect();
        self.dismiss_workers(ctx);
        let mut unfit = SortedSet::new();
        let needed = LazyCell::new(|| available_admins(ctx));
        for peer in peers {
            let member = ctx.gossip.member(&peer);
            let goes = member.is_some_and(|m| {
                m.state == MemberState::Left || (m.load.draining && !needed.contains(&peer))
            });
            if !self.is_gone(peer, ctx) {
                self.replication.mark_present(&peer);
            } else if self.replication.mark_absent(peer, ctx.now) + REPLACE_OWNER_DELAY <= ctx.now {
                unfit.insert(peer);
            }
            if goes {
                unfit.insert(peer);
            }
        }
        self.replication.prune_absent();
        let wanted = ctx.config.owners.clamp(1, MAX_OWNERS);
        // No admin yields to a worker in another zone. The view is sorted only if a job needs it.
        let admins = LazyCell::new(|| admins_of(&able_owners(ctx), ctx));
        let mut changes: Vec<(JobId, Option<NodeId>)> = Vec::new();
        for job in self.jobs.values() {
            if job.actor != ctx.me || !job.durable {
                continue;
            }
            if again && !job.state.is_over() {
                // A node that is restored from a backup can return before its absence is noticed.
                self.replication.broadcast_state(job, None, ctx.me);
            }
            let replaced = |node: &&NodeId| unfit.contains(node) || job.refused_by.contains(node);
            let mut replaced: Vec<NodeId> = job.owners.iter().filter(replaced).copied().collect();
            if replaced.is_empty() && !job.state.is_over() {
                replaced.extend(zones::crowded(&job.owners, || &admins, ctx));
            }
            changes.extend(replaced.into_iter().map(|node| (job.id, Some(node))));
            let missing = wanted.saturating_sub(job.owners.len());
            changes.extend((0..missing).map(|_| (job.id, None)));
        }
        if changes.is_empty() {
            return;
        }
        let able = able_owners(ctx);
        for (id, node) in changes {
            let added = self.add_owner(id, node, &able, ctx);
            if let Some(node) = node.filter(|_| again && !added)
                && let Some(job) = self.jobs.get(&id)
                && job.refused_by.contains(&node)
            {
                self.replication.send_record(node, job);
            }
        }
    }

    /// Takes jobs away from the workers that could no longer run them, whether or not there is a replacement.
    fn dismiss_workers(&mut self, ctx: &mut Ctx<'_>) {
        let co_owners = &self.replication.co_owners;
        if !ctx.is_admin(&ctx.me) || co_owners.iter().all(|(peer, _)| ctx.is_admin(peer)) {
            return;
        }
        // The owners of a job with leases never change.
        let jobs = self
            .jobs
            .values()
            .filter(|job| job.actor == ctx.me && job.durable && !has_fixed_owners(job, ctx));
        // A run that is tied to one node may have all owners of its schedule.
        let jobs = jobs.filter_map(|job| match job.spec.run_of {
            Some(run) if run.node.is_some() => Some((job, &self.jobs.get(&run.job)?.spec)),
            _ => Some((job, &job.spec)),
        });
        let is_described =
            |node: &&NodeId| ctx.gossip.member(node).is_some_and(|it| it.fixed.is_some());
        let dismissed = jobs.flat_map(|(job, spec)| {
            let owners = job.owners.iter().filter(is_described);
            let workers = owners.filter(|it| !ctx.members.may_know(it, spec, ctx.gossip));
            workers.map(|worker| (job.id, *worker))
        });
        for (id, worker) in dismissed.collect::<Vec<_>>() {
            self.set_owner(id, Some(worker), None, ctx);
        }
    }

    /// Roles, granted labels or isolated projects have changed, and with them the nodes that may run or own a job.
    pub(crate) fn on_rights_changed(&mut self, ctx: &mut Ctx<'_>) {
        self.scheduler.wake_restricted(&self.jobs, ctx.gossip);
        self.dismiss_workers(ctx);
        self.drop_declarations_if_demoted(ctx);
    }

    /// A job on a single reachable disk does not wait for the next audit when a second node appears.
    pub(in crate::owner) fn add_second_owner(&mut self, node: NodeId, ctx: &mut Ctx<'_>) {
        let able = ctx.gossip.members().filter(|it| is_able(it, ctx));
        if !able.map(|it| it.node).eq([node]) {
            return;
        }
        let limit = ctx.config.owners.clamp(1, MAX_OWNERS);
        let lacking = self.jobs.values().filter(|job| {
            job.actor == ctx.me && job.durable && !job.state.is_over() && job.owners.len() < limit
        });
        for id in lacking.map(|job| job.id).collect::<Vec<_>>() {
            self.add_owner(id, None, &[node], ctx);
        }
    }

    /// Replaces `node` as an owner of a job. Returns whether a replacement was found.
    pub(super) fn replace_owner(&mut self, id: JobId, node: NodeId, ctx: &mut Ctx<'_>) -> bool {
        self.add_owner(id, Some(node), &able_owners(ctx), ctx)
    }

    /// Adds the best of the `able` nodes as an owner, optionally `instead` of another. Returns whether one was found.
    /// The owners of a job with leases never change.
    pub(super) fn add_owner(
        &mut self,
        id: JobId,
        instead: Option<NodeId>,
        able: &[NodeId],
        ctx: &mut Ctx<'_>,
    ) -> bool {
        let Some(job) = self.jobs.get(&id) else {
            violated!("cannot add an owner to {id}: unknown job");
            return true;
        };
        invariant!(
            job.actor == ctx.me,
            "cannot add an owner to {id}: not the acting owner"
        );
        let others = job.owners.iter().copied();
        let others: Vec<NodeId> = others.filter(|owner| Some(*owner) != instead).collect();
        let Some(next) = self.next_owner(job, &others, able, ctx) else {
            return false;
        };
        self.set_owner(id, instead, Some(next), ctx);
        true
    }

    /// Makes `next` an owner of a job that this node acts for, if it is eligible. It replaces the last owner if the set
    /// is full.
    pub(super) fn add_as_owner(&mut self, id: JobId, next: NodeId, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        if has_fixed_owners(job, ctx) || !can_join(job, &next, ctx) {
            return;
        }
        let is_full = job.owners.len() >= ctx.config.owners.clamp(1, MAX_OWNERS);
        let mut others = job.owners.iter().rev().copied();
        let last = others.find(|owner| *owner != ctx.me).filter(|_| is_full);
        self.set_owner(id, last, Some(next), ctx);
    }

    fn set_owner(
        &mut self,
        id: JobId,
        instead: Option<NodeId>,
        next: Option<NodeId>,
        ctx: &mut Ctx<'_>,
    ) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        // After a restart this node must not assume that all owners have the results.
        job.fully_replicated = false;
        let mut owners = job.owners.clone();
        match owners.iter().position(|owner| Some(*owner) == instead) {
            Some(at) => drop(owners.splice(at..=at, next)),
            None => owners.extend(next),
        }
        self.change_owners(id, owners, ctx);
        if let Some(node) = instead {
            // If it returns, it learns that it is no longer an owner.
            self.replication.send_head(node, id);
        }
        let Some(job) = self.jobs.get_mut(&id) else {
            return violated!("cannot set the owners of {id}: unknown job");
        };
        invariant!(
            job.owners.len() <= MAX_OWNERS,
            "{id} has {} owners",
            job.owners.len()
        );
        if let Some(node) = instead {
            job.refused_by.remove(&node);
        }
        for owner in &job.owners {
            if Some(*owner) == next {
                self.replication.send_record(*owner, job);
            } else if *owner != ctx.me {
                self.replication.send_head(*owner, id);
            }
        }
        for host in self.hosts_of(id) {
            self.announce_to(host, std::iter::once(id), ctx);
        }
    }

    /// The best of the `able` nodes that could join `others` as an owner.
    pub(super) fn next_owner(
        &self,
        job: &Job,
        others: &[NodeId],
        able: &[NodeId],
        ctx: &Ctx<'_>,
    ) -> Option<NodeId> {
        if has_fixed_owners(job, ctx) {
            return None;
        }
        // A former owner may act on its own record until it is up to date.
        let unaware = |node: &NodeId| {
            job.former.contains(node) && !self.replication.is_up_to_date(node, job.id)
        };
        let free = |node: &&NodeId| {
            !job.owners.contains(node) && !unaware(node) && can_join(job, node, ctx)
        };
        zones::apart_from(others, able.iter().filter(free).copied(), ctx)
    }

    /// A current or former owner is reachable. Both sides compare the acting owner, and the peer receives the changes
    /// that it missed.
    pub(in crate::owner) fn owner_alive(&mut self, node: NodeId, ctx: &Ctx<'_>) {
        self.replication.mark_present(&node);
        self.replication.replicator.on_reachable(node);
        self.seek_owners_at(node, ctx);
        for id in self.replication.co_owners.jobs_of(&node) {
            let Some(job) = self.jobs.get(&id).filter(|job| !job.state.is_over()) else {
                continue;
            };
            let hands_over = !job.owners.contains(&ctx.me) && !ctx.is_alive(&job.actor);
            if job.actor == node || (hands_over && job.owners.contains(&node)) {
                // Its disk may lack the record that this one has.
                self.replication.send_state(node, id, None);
            }
            if job.actor != ctx.me {
                continue;
            }
            self.replication.send_head(node, id);
            let rank = |node: NodeId| job.owners.iter().position(|owner| *owner == node);
            if rank(node) < rank(ctx.me) && rank(node).is_some() {
                // It may be about to act again, so placement is paused until both have exchanged records.
                self.hold_placing(id, ctx);
            }
        }
    }

    /// Pauses a job's placement, because another owner may be about to act for it.
    pub(in crate::owner) fn hold_placing(&mut self, id: JobId, ctx: &Ctx<'_>) {
        let until = ctx.reply_deadline(TAKEOVER_DELAY);
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        if !job.role.pause(until) {
            return;
        }
        let key = job.queue_key();
        self.scheduler.cancel_placement(&key);
        self.timers.set(until, Timer::Resume(id));
    }
}

/// Whether a member may hold records of this node's jobs.
fn is_able(member: &Member<'_>, ctx: &Ctx<'_>) -> bool {
    member.node != ctx.me
        && member.state == MemberState::Alive
        && member.fixed.is_some()
        && ctx.gossip.has_route(&member.node)
        && !member.load.draining
}

/// Whether this node can make `node` an owner of a job.
fn can_join(job: &Job, node: &NodeId, ctx: &Ctx<'_>) -> bool {
    can_own(&job.spec, node, ctx) && ctx.proofs.can_delegate(job.id, node, ctx.gossip)
}

/// Whether a node owns a job, or could become an owner.
pub(in crate::owner) fn may_act(job: &Job, node: &NodeId, ctx: &Ctx<'_>) -> bool {
    job.owners.contains(node) || (!has_fixed_owners(job, ctx) && can_own(&job.spec, node, ctx))
}

/// Whether a node may have a job's record.
pub(in crate::owner) fn can_own(spec: &JobSpec, node: &NodeId, ctx: &Ctx<'_>) -> bool {
    ctx.members.may_know(node, spec, ctx.gossip)
}

/// The eligible owners, best first. The owners of other sites must reach the successor, so one public node comes first.
/// The local site follows, and metered nodes come last. Rendezvous hashing keeps the order stable when a node joins or
/// leaves.
pub(super) fn able_owners(ctx: &Ctx<'_>) -> Vec<NodeId> {
    let (gossip, me) = (ctx.gossip, ctx.me.head());
    let has_sites = gossip.has_remote_members();
    let mut able: Vec<Member<'_>> = gossip.members().filter(|it| is_able(it, ctx)).collect();
    able.order_by_cached_key(|member| {
        let is_remote = has_sites && gossip.is_remote(&member.node);
        let rank = Reverse(rendezvous(me, member.node.head()));
        (member.fixed.is_some_and(is_metered), is_remote, rank)
    });
    let is_hub = |fixed: &NodeStatic| is_public(fixed) && !is_metered(fixed);
    if has_sites
        && !is_public(gossip.my_fixed())
        && let Some(hub) = able.iter().position(|it| it.fixed.is_some_and(is_hub))
    {
        able[..=hub].rotate_right(1);
    }
    able.into_iter().map(|member| member.node).collect()
}
