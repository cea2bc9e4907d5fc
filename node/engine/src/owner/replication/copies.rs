//! Sending job records to their other owners, and handling the acknowledgements.

use starling_sorted::SortedSet;
use starling_wire::jobs::JobMessage;
use starling_wire::replicas::MAX_REPLICAS_PER_MESSAGE;
use starling_wire::{JobId, NodeId, TaskId};

use crate::config::RESEND_DELAY;
use crate::context::Ctx;
use crate::input::Target;
use crate::invariant::{invariant, violated};
use crate::job::JobState;
use crate::owner::Owner;
use crate::owner::timers::Timer;
use crate::saved;

impl Owner {
    /// Sends the queued changes to each peer that has acknowledged its last message.
    pub(crate) fn send_copies(&mut self, ctx: &mut Ctx<'_>) {
        let replicator = &mut self.replication.replicator;
        let again = ctx.now + RESEND_DELAY;
        for to in replicator.take_unsent() {
            let is_worth_trying =
                self.replication.co_owners.contains(&to) || ctx.gossip.has_route(&to);
            if !ctx.is_alive(&to) || !is_worth_trying {
                continue;
            }
            invariant!(to != ctx.me, "this node is replicating to itself");
            if let Some((seq, items)) = replicator.next_message(to, &self.jobs, ctx.me, again) {
                self.timers.set(again, Timer::Copy(to, seq));
                let proofs = items.iter().filter_map(|item| {
                    let (job, has_head) = (self.jobs.get(&item.job)?, item.head.is_some());
                    ctx.proofs.issue_to_owner(job, to, has_head, ctx.gossip)
                });
                let proofs = proofs.collect();
                // Sent before the local save, so that both disks write in parallel. After a crash the acting owner
                // recovers the changes from the others.
                ctx.send_with(to, JobMessage::Copy { seq, items }, proofs);
            }
        }
    }

    /// A message or its acknowledgement may have been lost.
    pub(in crate::owner) fn on_copy_timeout(&mut self, peer: NodeId, seq: u64) {
        self.replication.replicator.on_timeout(peer, seq);
    }

    /// Another owner has stored the changes in a message.
    pub(in crate::owner) fn on_copied(
        &mut self,
        from: NodeId,
        seq: u64,
        [owing, unknown, over, lacking]: [&[JobId]; 4],
        ctx: &mut Ctx<'_>,
    ) {
        let Some(sent) = self.replication.replicator.acknowledge(from, seq) else {
            return;
        };
        self.timers.cancel(sent.again, Timer::Copy(from, seq));

        let [owing, unknown, over, lacking] =
            [owing, unknown, over, lacking].map(|jobs| -> SortedSet<JobId> {
                jobs.iter()
                    .copied()
                    .take(MAX_REPLICAS_PER_MESSAGE)
                    .collect()
            });
        for (id, news) in sent.items {
            if unknown.contains(&id) {
                self.is_unknown(id, from, news.head, ctx);
                self.forget_foreign(id, ctx);
                continue;
            }
            let Some(job) = self.jobs.get_mut(&id) else {
                continue;
            };
            let is_stranger = !ctx.is_admin(&from) && !job.lists(&from);
            if is_stranger && (lacking.contains(&id) || over.contains(&id)) {
                // Any worker may be asked about a job. Only an owner may request the record or close the job.
                continue;
            }
            job.refused_by.remove(&from);
            if lacking.contains(&id) {
                // The peer has lost changes that it had acknowledged.
                self.replication.send_record(from, job);
            }
            if over.contains(&id) && !job.state.is_over() {
                if job.update.complete && !news.was_complete {
                    // The peer's tombstone may be provisional.
                    self.replication.send_head(from, id);
                } else {
                    self.finished_elsewhere(id, ctx);
                }
                continue;
            }
            if !owing.contains(&id) {
                job.role.has_reported(&from);
            }
            let is_owner = job.owners.contains(&from);
            let rolls_back = job.actor == ctx.me && job.is_updating() && job.update.given_up;
            if is_owner {
                // The submit is answered before the end is announced.
                self.acknowledge(id, ctx);
                self.on_release_stored(id);
            }
            let announces = is_owner && self.replication.uncommitted.has_job(id);
            if owing.contains(&id) && (announces || rolls_back) {
                // The peer has newer state: these results may already be announced, or the update may be complete.
                self.replication.replicator.hold_back(from, id, news.tasks);
                let again = ctx.now + RESEND_DELAY;
                self.timers.set(again, Timer::Copy(from, seq));
            } else if is_owner {
                self.commit(id, &news.tasks, ctx);
            }
            self.announce_job(id, ctx);
            self.mark_replicated(id, ctx);
            self.forget_foreign(id, ctx);
        }
    }

    /// Sends the whole record to an owner that lacks it. An owner that refuses the record is replaced, or the job
    /// continues without it.
    fn is_unknown(&mut self, id: JobId, peer: NodeId, had_head: bool, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        if !job.owners.contains(&peer) {
            if job.actor == ctx.me && job.completion.forgotten_by(peer) {
                ctx.fx.saves.push(saved::save_job(job).lazy());
                self.announce_job(id, ctx);
            } else if job.actor == peer && !job.state.is_over() {
                // It has lost its record before it could hand the job to the owners.
                job.refused_by.insert(peer);
                self.watch_actor(id, ctx);
            }
            return;
        }
        if !had_head {
            self.replication.send_record(peer, job);
            return;
        }
        job.refused_by.insert(peer);
        // A run that an admin created unaware of its demotion can never start. The admins have their own.
        if job.actor == ctx.me
            && job.spec.run_of.is_some()
            && job.state == JobState::Active
            && ctx.is_admin(&peer)
            && !ctx.is_admin(&ctx.me)
            && !ctx.proofs.is_authorized(id, ctx.gossip)
            && job.tasks.iter().all(|it| !it.state.is_placed())
        {
            let _ = self.stop(Target::Job(id), ctx);
        }
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        if job.actor == ctx.me && self.replace_owner(id, peer, ctx) {
            return;
        }
        if !self.has_reachable_replica(id, ctx) {
            self.commit_all(id, ctx);
        }
        self.watch_actor(id, ctx);
    }

    /// Queues the state of a task for the other owners of its job.
    pub(in crate::owner) fn replicate_task(&mut self, id: TaskId, me: NodeId) {
        match self.jobs.get(&id.job) {
            Some(job) => self.replication.broadcast_state(job, Some(id.index), me),
            None => violated!("cannot replicate {id}: unknown job"),
        }
    }
}
