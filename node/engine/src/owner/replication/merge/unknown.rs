//! Replicas of jobs without a local record: new jobs, lost records, and jobs that this node has handed over.

use starling_wire::NodeId;
use starling_wire::jobs::JobMessage;
use starling_wire::replicas::{JobHead, JobReplica, MAX_OWNERS};

use super::Answer;
use crate::context::Ctx;
use crate::epoch;
use crate::job::Job;
use crate::owner::Owner;
use crate::saved;

impl Owner {
    /// Handles the replica of a job without a local record, which may have moved to other owners.
    pub(super) fn take_unknown(
        &mut self,
        from: NodeId,
        actor: NodeId,
        copy: JobReplica,
        ctx: &mut Ctx<'_>,
    ) -> Answer {
        let id = copy.job;
        let Some(moved) = self.replication.moved(id).cloned() else {
            return self.take_new(from, actor, copy, ctx);
        };
        if (moved.term, moved.actor) > (copy.term, Some(actor)) {
            // The sender missed the handover, and would make this node start the job again.
            let items = vec![moved];
            ctx.send(from, JobMessage::Copy { seq: 0, items });
            return Answer::Nothing;
        }
        let answer = self.take_new(from, actor, copy, ctx);
        if let Some(job) = self.jobs.get_mut(&id) {
            self.replication.forget_moved(id);
            // The sender may have missed the end.
            if moved.teller == Some(ctx.me) && moved.generation == job.generation {
                job.completion.announce(ctx.me);
                ctx.fx.saves.push(saved::save_job(job));
            }
            // The sender's owners do not know of the later term, in which other owners act.
            if let Some(other) = moved.actor.filter(|other| !job.owners.contains(other)) {
                self.replication.co_owners.remove(job);
                job.remember(other);
                self.replication.add_job(job, ctx.me);
                self.replication.send_head(other, id);
            }
        }
        answer
    }

    /// Stores the replica of an unknown job. Its age is not checked against the retention: clocks may differ by days,
    /// and the sender has already dropped expired jobs.
    fn take_new(
        &mut self,
        from: NodeId,
        actor: NodeId,
        mut copy: JobReplica,
        ctx: &mut Ctx<'_>,
    ) -> Answer {
        let id = copy.job;
        if self.replication.has_tombstone(id) {
            return Answer::Finished;
        }
        let Some(head) = &copy.head else {
            return Answer::Unknown;
        };
        if !head.owners.contains(&ctx.me) {
            // This node is no longer an owner.
            return Answer::Nothing;
        }
        if !self.may_hold(head, ctx) {
            return Answer::Unknown;
        }
        let rolled_back = self.replication.rolled_back_terms.remove(&id);
        let later_term = rolled_back.filter(|term| *term > copy.term);
        if let Some(last) = later_term {
            copy.term = epoch::next_term(last, actor, &head.owners);
        }
        let term = copy.term;
        // This node may have acted for it before a restart, and its disk has lost the record.
        let acted = actor == ctx.me;
        self.hold_copy(&copy, head, if acted { from } else { actor }, ctx);
        self.ensure_audit(ctx);
        self.on_update_progress(id, ctx);
        self.merge_completion(from, &copy, ctx);
        self.merge(from, copy, ctx);
        if acted {
            self.act_again(id, term, ctx);
        } else {
            if later_term.is_some() {
                // The acting owner continues after this term, and informs the hosts.
                self.replication.send_head(actor, id);
            }
            self.watch_actor(id, ctx);
        }
        Answer::Taken
    }

    /// Whether this node can store a replica of another owner's job.
    fn may_hold(&self, head: &JobHead, ctx: &Ctx<'_>) -> bool {
        let most = ctx.config.max_jobs.saturating_mul(MAX_OWNERS);
        let fits = self.jobs.len() < most && self.can_store(&head.spec, ctx);
        head.owners.len() <= MAX_OWNERS && fits && head.spec.check().is_ok()
    }

    fn hold_copy(&mut self, copy: &JobReplica, head: &JobHead, actor: NodeId, ctx: &mut Ctx<'_>) {
        let (spec, owners) = (head.spec.clone(), head.owners.clone());
        let mut job = Job::new(copy.job, spec, head.taker, owners, head.submitted);
        job.follow(actor, copy.term);
        job.durable = true;
        job.update = copy.update;
        job.first_version = head.first_version;
        job.rescale(copy.scale);
        job.restore_sizing(copy.sizing.as_deref());
        ctx.fx.saves.push(saved::save_job(&job));
        ctx.fx.saves.extend(saved::save_sizing(&job));
        self.replication.add_job(&job, ctx.me);

        self.workloads.add_job(&job);
        self.reconciler.add_job(&job);
        self.jobs.insert(job);
    }
}
