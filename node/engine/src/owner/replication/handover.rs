//! Handover before this node leaves or drains. An owner with the whole record becomes the acting owner, and another
//! node takes over this node's job replica.

use std::time::Duration;

use starling_wire::replicas::{JobHead, JobReplica};
use starling_wire::{JobId, NodeId};

use super::owner_set::able_owners;
use crate::context::Ctx;
use crate::owner::Owner;
use crate::owner::leases::grants::has_fixed_owners;
use crate::owner::timers::Timer;

/// Delay before retrying the handover of jobs that are still being replicated or placed.
const RETRY_DELAY: Duration = Duration::from_millis(100);

impl Owner {
    /// Hands over the jobs that this node acts for if it is draining or leaving, where other owners are available.
    pub(crate) fn hand_over(&mut self, ctx: &mut Ctx<'_>) {
        if self.replication.handing_over || !ctx.gossip.my_load().draining {
            return;
        }
        self.check_owners(false, ctx);
        let mut able = able_owners(ctx);
        if ctx.is_admin(&ctx.me) && ctx.gossip.my_fixed().storage_fault.is_none() {
            // A worker could not update the jobs, so it takes over only when this node is gone.
            able.retain(|node| ctx.is_admin(node));
        }
        let open = self.jobs.values();
        let open = open.filter(|job| job.actor == ctx.me && !job.state.is_over());
        let open: Vec<JobId> = open.map(|job| job.id).collect();
        let mut remains = false;
        for id in open {
            remains |= !self.hand_over_job(id, &able, ctx);
        }
        if remains {
            self.replication.handing_over = true;
            self.timers.set(ctx.now + RETRY_DELAY, Timer::HandOver);
        }
    }

    pub(in crate::owner) fn retry_hand_over(&mut self, ctx: &mut Ctx<'_>) {
        self.replication.handing_over = false;
        self.hand_over(ctx);
    }

    /// Hands a job over to another owner. Returns false if that must be retried.
    fn hand_over_job(&mut self, id: JobId, able: &[NodeId], ctx: &mut Ctx<'_>) -> bool {
        let Some(job) = self.jobs.get(&id) else {
            return true;
        };
        let mut others = job.owners.iter().copied();
        let Some(next) =
            others.find(|owner| able.contains(owner) && !job.refused_by.contains(owner))
        else {
            return true;
        };
        if self.is_moving(job, ctx.now) || !self.is_free_to_pass(id, next, ctx) {
            return false;
        }
        let Some(job) = self.jobs.get(&id) else {
            return true;
        };
        let mut owners: Vec<NodeId> = job.owners.clone();
        if !has_fixed_owners(job, ctx) {
            owners.retain(|owner| *owner != ctx.me);
            // If no other node is available, a replica here is better than none.
            let another = self.next_owner(job, &owners, able, ctx);
            owners.push(another.unwrap_or(ctx.me));
        }
        self.pass_leadership(id, next, owners, ctx);
        true
    }

    /// Lets another node act for a job, once it owns it and has its whole record. Without a route to that node, the
    /// job goes to a member that has one.
    pub(in crate::owner) fn pass_on(&mut self, id: JobId, next: NodeId, ctx: &mut Ctx<'_>) {
        let next = ctx.gossip.intermediary(&next).unwrap_or(next);
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let owners = job.owners.clone();
        if !ctx.is_alive(&next) {
            return;
        }
        if !owners.contains(&next) {
            self.add_as_owner(id, next, ctx);
        } else if self.is_free_to_pass(id, next, ctx) {
            self.pass_leadership(id, next, owners, ctx);
        }
    }

    /// Whether `next` has a job's whole record, and this node has no pending replies or claims for the job.
    pub(super) fn is_free_to_pass(&mut self, id: JobId, next: NodeId, ctx: &Ctx<'_>) -> bool {
        let is_durable = self.jobs.get(&id).is_some_and(|job| job.durable);
        let waits = !is_durable
            || !self.replication.is_up_to_date(&next, id)
            || self.replication.submits.contains(id)
            || self.replication.uncommitted.has_job(id);
        if waits {
            return false;
        }
        let is_claiming = self.scheduler.claims().has_job(id);
        if is_claiming {
            // The replies to the claims come to this node, so placement is paused until they arrive.
            self.hold_placing(id, ctx);
        }
        !is_claiming
    }

    pub(super) fn pass_leadership(
        &mut self,
        id: JobId,
        next: NodeId,
        owners: Vec<NodeId>,
        ctx: &mut Ctx<'_>,
    ) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let copy = JobReplica {
            job: id,
            term: job.next_term(next, 0),
            actor: Some(next),
            head: Some(JobHead {
                spec: job.spec.clone(),
                taker: job.taker,
                owners,
                submitted: job.submitted,
                first_version: job.first_version,
            }),
            stopping: false,
            finished: None,
            teller: None,
            ended: 0,
            tasks: Vec::new(),
            whole: false,
            generation: job.generation,
            update: job.update,
            scale: job.scale,
            sizing: job.sizing_replica(),
        };
        let before = job.owners.clone();
        self.follow(id, next, &copy, ctx);
        if let Some(job) = self.jobs.get(&id) {
            for owner in job.owners.iter().filter(|owner| **owner != ctx.me) {
                if before.contains(owner) {
                    self.replication.send_head(*owner, id);
                } else {
                    self.replication.send_record(*owner, job);
                }
            }
        }
    }
}
