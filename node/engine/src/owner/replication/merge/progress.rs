//! Merging the progress of an update. Completion takes precedence over a rollback, because the owners that completed the
//! update have stopped the earlier version. That holds even after the rollback has stopped the job or its record has expired.

use starling_wire::replicas::JobReplica;
use starling_wire::{JobId, NodeId, Scale, UpdateProgress};

use crate::context::Ctx;
use crate::effect::EventKind;
use crate::job::Job;
use crate::owner::Owner;
use crate::owner::workloads::updates::emit_job_event;
use crate::saved;

impl Owner {
    /// Resolves a conflict between a completed update and a stop by its rollback, whichever of them is on record here.
    /// Returns whether the copy is the rolled-back one, which must not be merged.
    pub(super) fn overrule_rollback(
        &mut self,
        from: NodeId,
        copy: &JobReplica,
        ctx: &mut Ctx<'_>,
    ) -> bool {
        let id = copy.job;
        if copy.update.complete && !copy.stopping {
            self.discard_rollback(id, ctx);
            return false;
        }
        let is_current = |job: &Job| job.update.complete && !job.is_stopping();
        if !(is_stopped_by_rollback(copy) && self.jobs.get(&id).is_some_and(is_current)) {
            return false;
        }
        self.merge_progress(from, copy, ctx);
        self.replication.send_head(from, id);
        if let Some(job) = self.jobs.get_mut(&id)
            && job.actor == ctx.me
            && job.term < copy.term
        {
            // Hosts follow the latest term that they have heard of.
            job.begin_term(ctx.me, copy.term);
            ctx.fx.saves.push(saved::save_job(job));
            for owner in job.owners.iter().filter(|owner| **owner != ctx.me) {
                self.replication.send_head(*owner, id);
            }
            self.announce(&[id], ctx);
        }
        true
    }

    /// Another owner has completed this update. Drops any record that a rollback stopped it, so that this node can
    /// take the completed record instead. Returns whether it dropped a record.
    pub(in crate::owner) fn discard_rollback(&mut self, id: JobId, ctx: &mut Ctx<'_>) -> bool {
        if self
            .replication
            .moved(id)
            .is_some_and(is_stopped_by_rollback)
        {
            self.replication.forget_moved(id);
        }
        if self.revoke_tombstone(id, ctx) {
            emit_job_event(
                EventKind::JobUpdated,
                id,
                COMPLETED_ELSEWHERE.to_owned(),
                ctx,
            );
        }
        let job = self.jobs.get(&id);
        let Some(job) = job.filter(|job| job.is_rolled_back() && job.is_stopping()) else {
            return false;
        };
        if job.actor == ctx.me {
            emit_completed(job, ctx);
        }
        self.forget(id, ctx);
        true
    }

    /// Corrects a sender that is rolling back an update which is complete here. It must learn that before it stops the
    /// job, because the earlier version is stopped too. Returns whether the sender needs that reply.
    pub(super) fn refute_rollback(&mut self, from: NodeId, copy: &JobReplica) -> bool {
        let job = self.jobs.get(&copy.job);
        let is_complete = job.is_some_and(|job| job.update.complete);
        let refutes = is_complete && copy.update.given_up && !copy.update.complete;
        if refutes {
            self.replication.send_state(from, copy.job, None);
        }
        refutes
    }

    /// Merges the job's number of tasks and the progress of its update.
    pub(super) fn merge_progress(&mut self, from: NodeId, copy: &JobReplica, ctx: &mut Ctx<'_>) {
        let id = copy.job;
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        let acts = job.actor == ctx.me;
        let update = job.update.merged(copy.update);
        let theirs = copy
            .sizing
            .as_ref()
            .map(|it| it.staging)
            .unwrap_or_default();
        let staging = job.staging.merged(theirs);
        let is_further = update != job.update || staging != job.staging;
        if std::mem::replace(&mut job.staging, staging) != staging {
            ctx.fx.saves.extend(saved::save_sizing(job));
        }
        let is_split = |update: UpdateProgress| update.complete && update.given_up;
        if acts && is_split(update) && !is_split(job.update) {
            emit_completed(job, ctx);
        }
        let first_version = copy.head.as_ref().and_then(|head| head.first_version);
        if is_further || (job.first_version.is_none() && first_version.is_some()) {
            job.update = update;
            job.first_version = job.first_version.or(first_version);
            ctx.fx.saves.push(saved::save_job(job));
        }
        if acts && is_further {
            let others = job.owners.iter();
            for other in others.filter(|node| ![ctx.me, from].contains(node)) {
                self.replication.send_state(*other, id, None);
            }
        }
        if !acts && (update, staging) != (copy.update, theirs) {
            // The sender may have taken over without the latest progress.
            self.replication.send_state(from, id, None);
        }
        let (is_newer, spec) = (copy.scale > job.scale, job.spec.clone());
        if is_further || copy.stopping {
            self.refill_predecessor(&spec, ctx);
        }
        if is_further {
            self.on_update_progress(id, ctx);
            // The job's replica limit depends on the progress.
            self.fill_soon(id, ctx);
        }
        if is_newer {
            self.rescale(id, copy.scale, ctx);
            self.confirm_with(from, id, ctx);
        }
        if let Some(sizing) = &copy.sizing {
            let lacks_slots = |job: &Job| sizing.slots > job.len() && !job.scale.is_original();
            if self.jobs.get(&id).is_some_and(lacks_slots) {
                // This scale loses against any other, and only adds tasks.
                let (version, count) = (0, sizing.slots);
                self.rescale(id, Scale { version, count }, ctx);
            }
            self.merge_sizing(from, id, (copy.scale, is_newer), sizing, ctx);
        }
    }
}

const COMPLETED_ELSEWHERE: &str = "the update was completed on one side of a partition and rolled back on the other; \
     keeping the completed version";

fn emit_completed(job: &Job, ctx: &mut Ctx<'_>) {
    let detail = COMPLETED_ELSEWHERE.to_owned();
    emit_job_event(EventKind::JobUpdated, job.id, detail, ctx);
}

const fn is_stopped_by_rollback(copy: &JobReplica) -> bool {
    copy.stopping && copy.update.given_up && !copy.update.complete
}
