//! The owners of a job in a cluster with workers. Admins are preferred as owners, act for the job when they can, and sign
//! it for the workers.

use std::time::Duration;

use starling_gossip::MemberState;
use starling_wire::{JobId, NodeId};

use super::owner_set::able_owners;
use crate::context::Ctx;
use crate::job::Job;
use crate::owner::Owner;
use crate::owner::leases::grants::has_fixed_owners;
use crate::owner::timers::Timer;

/// Interval at which a handover to an admin is retried.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How long a worker keeps a job that an admin has handed to it for lack of a route.
const ROUTE_HOLD: Duration = Duration::from_secs(600);

/// The admins among the eligible owners, best first.
pub(super) fn admins_of(able: &[NodeId], ctx: &Ctx<'_>) -> Vec<NodeId> {
    able.iter().copied().filter(|it| ctx.is_admin(it)).collect()
}

/// The other admins that can own a job. One that is draining is better than none: if a job's only admin is demoted, no
/// node can sign it.
pub(super) fn available_admins(ctx: &Ctx<'_>) -> Vec<NodeId> {
    let admins = admins_of(&able_owners(ctx), ctx);
    if !admins.is_empty() {
        return admins;
    }
    let alive = ctx.gossip.members().filter(|member| {
        let can_store = member.fixed.is_some_and(|it| it.storage_fault.is_none());
        member.node != ctx.me
            && member.state == MemberState::Alive
            && can_store
            && ctx.gossip.has_route(&member.node)
    });
    admins_of(&alive.map(|it| it.node).collect::<Vec<_>>(), ctx)
}

/// Whether the first owner is an admin that has recently handed the job to this node.
fn is_entrusted(job: &Job, ctx: &Ctx<'_>) -> bool {
    let is_recent = (job.role.takeover())
        .is_some_and(|it| it.from.is_none() && ctx.now < it.since + ROUTE_HOLD);
    is_recent
        && job
            .owners
            .first()
            .is_some_and(|it| ctx.is_admin(it) && ctx.is_alive(it))
}

impl Owner {
    /// Whether this node has a job's record, or still redirects messages about it.
    pub(crate) fn remembers(&self, id: JobId) -> bool {
        self.jobs.contains(&id) || self.replication.moved(id).is_some()
    }

    /// Sends new proofs to the workers that own or host this node's jobs.
    pub(crate) fn sign_all(&mut self, ctx: &mut Ctx<'_>) {
        let owners = self.replication.co_owners.iter().map(|(peer, _)| *peer);
        for owner in owners.collect::<Vec<_>>() {
            let jobs = self.replication.co_owners.jobs_of(&owner);
            self.sign_again(owner, &jobs, ctx);
        }
        let hosts = self.scheduler.placements().nodes();
        for host in hosts.filter(|it| !ctx.is_admin(it)).collect::<Vec<_>>() {
            self.audit(host, ctx);
        }
        self.watch_admins(ctx);
    }

    /// Queues new proofs of these jobs for a worker that owns them, if this node is an admin.
    pub(crate) fn sign_again(&mut self, owner: NodeId, jobs: &[JobId], ctx: &mut Ctx<'_>) {
        if !ctx.is_admin(&ctx.me) || ctx.is_admin(&owner) {
            return;
        }
        let jobs = jobs.iter().filter_map(|id| self.jobs.get(id));
        for job in jobs.filter(|job| job.owners.contains(&owner)) {
            ctx.proofs.reissue(job.id, &owner);
            self.replication.send_state(owner, job.id, None);
        }
    }

    /// Replaces workers by admins as the owners of unfinished jobs.
    pub(in crate::owner) fn prefer_admins(&mut self, ctx: &mut Ctx<'_>) {
        self.watch_admins(ctx);
        let own = self.jobs.values();
        let own = own.filter(|job| job.actor == ctx.me && job.durable && !job.state.is_over());
        let is_worker = |node: &&NodeId| **node != ctx.me && !ctx.is_admin(node);
        let workers = own.filter_map(|job| Some((job.id, *job.owners.iter().rfind(is_worker)?)));
        let workers: Vec<(JobId, NodeId)> = workers.collect();
        if !workers.is_empty() {
            let admins = available_admins(ctx);
            for (id, worker) in workers {
                self.add_owner(id, Some(worker), &admins, ctx);
            }
        }
    }

    /// Schedules the handover of this node's jobs to admins, if it is a worker.
    pub(in crate::owner) fn watch_admins(&mut self, ctx: &Ctx<'_>) {
        if !ctx.is_admin(&ctx.me) && !self.jobs.is_empty() {
            let at = ctx.now + RETRY_DELAY;
            self.workloads
                .set_timer(at, Timer::Admins, &mut self.timers);
        }
    }

    pub(in crate::owner) fn on_admins_due(&mut self, ctx: &mut Ctx<'_>) {
        let own = self.jobs.values();
        let own = own.filter(|job| job.actor == ctx.me && !job.state.is_over());
        let own = own.filter(|job| !ctx.is_admin(&ctx.me) && !is_entrusted(job, ctx));
        let own: Vec<JobId> = own.map(|job| job.id).collect();
        let admins = available_admins(ctx);
        for id in own {
            self.pass_to_admin(id, &admins, ctx);
        }
    }

    /// Begins to hand a job to an admin, because a command needs one. Returns whether an admin can take it.
    pub(crate) fn request_admin(&mut self, id: JobId, ctx: &mut Ctx<'_>) -> bool {
        let admins = available_admins(ctx);
        match self.jobs.get(&id).map(|job| job.actor) {
            Some(actor) if actor == ctx.me => self.pass_to_admin(id, &admins, ctx),
            _ => !admins.is_empty(),
        }
    }

    /// Makes an admin an owner of a job, or else lets it act. Returns whether there is an admin for that.
    fn pass_to_admin(&mut self, id: JobId, admins: &[NodeId], ctx: &mut Ctx<'_>) -> bool {
        let Some(job) = self.jobs.get(&id) else {
            return false;
        };
        let mut owners = job.owners.clone();
        let is_ready = |it: &NodeId| admins.contains(it) && !job.refused_by.contains(it);
        let Some(at) = owners.iter().position(is_ready) else {
            let next = self.next_owner(job, &owners, admins, ctx);
            // An admin that has refused the record gets it again with an audit.
            let Some(next) = next.filter(|_| job.refused_by.is_empty()) else {
                return false;
            };
            self.add_as_owner(id, next, ctx);
            self.watch_admins(ctx);
            return true;
        };
        let next = owners[at];
        if !has_fixed_owners(job, ctx) {
            owners[..=at].rotate_right(1);
        }
        if !self.is_moving(job, ctx.now) && self.is_free_to_pass(id, next, ctx) {
            self.pass_leadership(id, next, owners, ctx);
        } else {
            self.watch_admins(ctx);
        }
        true
    }
}
