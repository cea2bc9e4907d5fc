//! Continuing with jobs after a restart, and audits: regular comparisons with the hosts of tasks.

use starling_sorted::SortedMap;
use starling_wire::jobs::{JobMessage, MAX_TASKS};
use starling_wire::{Epoch, JobId, NodeId, TaskId};

use crate::audit::{Audit, checksum};
use crate::context::Ctx;
use crate::effect::Save;
use crate::job::{Job, Role, TaskState};
use crate::owner::Owner;
use crate::owner::replication::retention::retained_until;
use crate::owner::timers::Timer;

impl Owner {
    /// Restores the jobs that this node owned before a restart. Tasks stay placed until their host denies them or is
    /// gone. Placement is paused until hosts and other owners have had time to report.
    pub(crate) fn restore(&mut self, jobs: SortedMap<JobId, Job>, ctx: &mut Ctx<'_>) {
        let mut open = false;
        let ids: Vec<JobId> = jobs.keys().copied().collect();
        for mut job in jobs.into_values() {
            if job.actor != ctx.me {
                job.role = Role::STANDBY;
                // The rows have the placements from the last time that this node acted.
                for index in 0..job.len() {
                    if let Some(mut task) = job.task_mut(index).filter(|it| it.state.is_placed()) {
                        task.step_down();
                    }
                }
            }
            self.jobs.insert(job);
        }
        for id in ids {
            let Some(job) = self.jobs.get(&id).cloned() else {
                continue;
            };
            self.replication.add_job(&job, ctx.me);
            self.workloads.add_job(&job);
            self.reconciler.add_job(&job);
            let acts = job.actor == ctx.me;
            if job.state.is_over() {
                self.timers
                    .set(retained_until(&job, ctx), Timer::Retention(id));
                if acts && !job.fully_replicated {
                    for owner in job.owners.iter().filter(|owner| **owner != ctx.me) {
                        self.replication.send_record(*owner, &job);
                    }
                }
                if acts
                    && job.completion.announcer().is_none()
                    && let Some(job) = self.jobs.get_mut(&id)
                {
                    // Another owner may have acted and announced it while this node was down.
                    let others = job.owners.iter().copied();
                    let others = others.filter(|owner| *owner != ctx.me).collect();
                    let resume = ctx.now + ctx.config.recovery;
                    job.role = Role::acting(None, resume..resume + ctx.config.recovery, others);
                    self.timers.set(resume, Timer::Resume(id));
                }
                continue;
            }
            open = true;
            if acts && let Some(job) = self.jobs.get_mut(&id) {
                job.begin_term(ctx.me, 0);
                self.act_for(id, None, ctx.config.recovery, ctx);
            }
        }
        self.liveness.set_recovering(open);
        if open {
            self.timers
                .set(ctx.now + ctx.config.recovery, Timer::Recovered);
            self.ensure_audit(ctx);
            self.audit(ctx.me, ctx);
        }
    }

    /// Ends the recovery period: reschedules the tasks of missing hosts, and takes over the jobs of missing acting
    /// owners.
    pub(in crate::owner) fn on_recovery_timeout(&mut self, ctx: &mut Ctx<'_>) {
        self.liveness.set_recovering(false);
        let nodes: Vec<NodeId> = self.scheduler.placements().nodes().collect();
        for node in nodes {
            if self.is_gone(node, ctx) {
                self.node_gone(node, ctx);
            }
        }
        self.check_leaders(true, ctx);
        let uncommitted: Vec<JobId> = self.replication.uncommitted_jobs();
        for id in uncommitted {
            if !self.has_reachable_replica(id, ctx) {
                self.commit_all(id, ctx);
            }
        }
    }

    /// Finishes a task that was being stopped at a takeover and that no host has reported.
    pub(in crate::owner) fn on_stop_timeout(&mut self, id: TaskId, ctx: &mut Ctx<'_>) {
        let task = self.jobs.task(id);
        if self.is_acting(id.job, ctx.me)
            && task.is_some_and(|task| task.halting && task.state == TaskState::Pending)
        {
            self.finish_task(id, TaskState::Stopped, None, ctx);
        }
    }

    /// Audits a node that has joined or is reachable again.
    pub(crate) fn node_alive(&mut self, node: NodeId, ctx: &mut Ctx<'_>) {
        self.liveness.on_alive(node, ctx.now);
        self.scheduler.on_node_alive(node);

        self.audit(node, ctx);
        self.placer().retry_volumes_of(node, ctx);
        if ctx.gossip.is_linked(&node) || self.replication.co_owners().contains(&node) {
            self.compare_declarations(node, ctx);
        }
        self.owner_alive(node, ctx);
        self.add_second_owner(node, ctx);
        self.watch_admins(ctx);
    }

    pub(in crate::owner) fn on_audit_due(&mut self, ctx: &mut Ctx<'_>) {
        let due = Audit::due(self.liveness.count_audit(), ctx.gossip);
        let nodes: Vec<NodeId> = self.scheduler.placements().nodes().collect();
        for node in nodes {
            if ctx.is_alive(&node) {
                match (due, self.digest(node, ctx)) {
                    (Audit::None, Some(_)) => {}
                    (Audit::Digest, Some(sum)) => ctx.send(node, JobMessage::AuditDigest(sum)),
                    _ => self.audit(node, ctx),
                }
            } else if self.is_gone(node, ctx) {
                // A task was found on a node that was marked dead and has not returned.
                self.node_gone(node, ctx);
            }
        }
        self.unwatch_finished(ctx.me);
        self.halt_duplicates(ctx);
        self.liveness.returned.expire(ctx.now);
        let (placements, co_owners) = (self.scheduler.placements(), self.replication.co_owners());
        self.liveness
            .retain_searches(|node| placements.has_node(node) || co_owners.contains(node));
        let ask = due == Audit::Full;
        self.check_leaders(ask, ctx);
        self.check_owners(ask, ctx);
        self.prefer_admins(ctx);
        self.announce_late(ctx);
        self.release_started(ctx);
        self.report_versions(ctx);
        self.seek_owners(ctx);
        self.scheduler.expire_preemptions(&self.jobs, ctx.now);
        self.rebalance_all(ctx);
        self.hand_over(ctx);
        self.pass_on_unrouted(ctx);

        ctx.fx
            .saves
            .extend(self.liveness.end_audit().map(Save::lazy));
        if !self.jobs.is_empty() || self.replication.contacts().next().is_some() {
            self.ensure_audit(ctx);
        }
    }

    /// Audits continue as long as this node has a job, or a contact that must expire.
    pub(in crate::owner) fn ensure_audit(&mut self, ctx: &Ctx<'_>) {
        self.liveness
            .schedule_audit(ctx.now + ctx.config.audit, &mut self.timers);
    }

    /// The digest of the placements on a node. `None` if the node needs a full audit: it is a
    /// worker whose proofs audits renew, or a placement is not known to be running.
    fn digest(&self, node: NodeId, ctx: &Ctx<'_>) -> Option<u64> {
        if !ctx.is_admin(&node) {
            return None;
        }
        let mut placements = self.scheduler.placements().at(&node);
        placements.try_fold(0, |sum, id| {
            let task = self.jobs.task(id)?;
            let (epochs, is_ready) = ((task.epoch, task.token()), task.ready_since.is_some());
            (task.state == TaskState::Running && task.is_confirmed() && !task.halting)
                .then(|| sum ^ checksum(id, epochs, is_ready, task.health))
        })
    }

    /// Asks a node about its expected placements. Pending claims are excluded, because they get their own replies.
    pub(in crate::owner) fn audit(&self, node: NodeId, ctx: &mut Ctx<'_>) {
        self.audit_jobs(node, |_| true, ctx);
    }

    pub(in crate::owner) fn audit_jobs(
        &self,
        node: NodeId,
        includes: impl Fn(JobId) -> bool,
        ctx: &mut Ctx<'_>,
    ) {
        let claimed = self.scheduler.claims().tasks_at(node);
        let held: Vec<(TaskId, Epoch)> = self
            .scheduler
            .placements()
            .at(&node)
            .filter(|id| includes(id.job) && !claimed.contains(id))
            .filter_map(|id| Some((id, self.jobs.task(id)?.epoch)))
            .collect();
        for chunk in held.chunks(MAX_TASKS) {
            let mut proofs = Vec::new();
            for (task, _) in chunk {
                if !ctx.is_admin(&node)
                    && ctx.proofs.is_repeat_due(task.job, &node, ctx.now)
                    && let Some(job) = self.jobs.get(&task.job)
                {
                    proofs.extend(ctx.proofs.issue_to_host(job, node, ctx.now, ctx.gossip));
                }
            }
            ctx.send_with(node, JobMessage::Audit(chunk.to_vec()), proofs);
        }
    }
}
