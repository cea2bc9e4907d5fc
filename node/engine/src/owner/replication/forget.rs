//! Deleting this node's record of a job, without losing the last one.

use starling_wire::JobId;
use starling_wire::declared::Orphan;

use super::replicator::job_copy;
use crate::context::Ctx;
use crate::declared::name_of;
use crate::effect::Save;
use crate::job::Job;
use crate::owner::Owner;
use crate::saved;

impl Owner {
    /// Deletes a job's record, regardless of its state.
    pub(super) fn forget(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        if self.jobs.get(&id).is_some_and(|job| job.actor == ctx.me) {
            self.step_down(id, ctx.me);
        }
        if let Some(job) = self.jobs.remove(&id) {
            self.replication.forget_job(&job);
            self.workloads.forget_job(&job);
            self.reconciler.forget_job(&job);
            self.targets.forget(id);
            self.refill_predecessor(&job.spec, ctx);

            ctx.fx.saves.extend(self.leases.forget_job(id, ctx.now));

            ctx.fx.saves.extend(saved::forget_job(&job).map(Save::lazy));
        }
    }

    /// Deletes a job that this node no longer owns, once its owners have all local changes. If the acting owner is
    /// gone, its successor must have them: the new owners may never have received the record, and this may be the last
    /// replica.
    pub(super) fn forget_foreign(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let is_foreign = |job: &&Job| !job.owners.contains(&ctx.me) && job.actor != ctx.me;
        let Some(job) = self.jobs.get(&id).filter(is_foreign) else {
            return;
        };
        if !job.state.is_over() && !ctx.is_alive(&job.actor) {
            match job.role.successor().filter(|next| ctx.is_alive(next)) {
                Some(next) if self.replication.is_up_to_date(&next, id) => {}
                Some(_) => return,
                None => return self.watch_actor(id, ctx),
            }
        }
        if job.state.is_over()
            && !ctx.is_alive(&job.actor)
            && !self.replication.is_up_to_date(&job.actor, id)
            && let Some(heir) = job.owners.iter().find(|owner| ctx.is_alive(owner))
        {
            // A finished job gets no successor, and this record would miss a retry.
            self.replication.replicator.unsend(&job.actor);
            self.replication.replicator.drop_for(&job.actor, id);
            return self.replication.send_record(*heir, job);
        }
        let is_synced = self.replication.is_up_to_date(&job.actor, id)
            && (job.former.iter().chain(&job.owners))
                .all(|node| !ctx.is_alive(node) || self.replication.is_up_to_date(node, id));
        if is_synced {
            self.forget_as_moved(id, ctx);
        }
    }

    pub(super) fn forget_as_moved(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        if let Some(job) = self.jobs.get(&id) {
            self.replication
                .remember_moved(job_copy(job, ctx.me, true, Vec::new(), false));
            self.forget(id, ctx);
        }
    }

    /// Whether this node has the record of a job whose owners are all gone, and which is no longer declared or which no
    /// other node would accept, for lack of a valid signature.
    pub(super) fn is_abandoned(&self, job: &Job, ctx: &Ctx<'_>) -> bool {
        let orphan = || Orphan {
            name: name_of(&job.spec),
            job: job.id,
            version: job.spec.version(),
        };
        job.owners
            .iter()
            .chain([&job.actor])
            .all(|it| *it != ctx.me && !ctx.is_alive(it))
            && (!ctx.proofs.is_authorized(job.id, ctx.gossip)
                || (self.is_declared(&job.spec) && self.declarations().is_obsolete(&orphan())))
    }
}
