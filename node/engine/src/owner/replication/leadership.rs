//! The acting owner of a job: taking over from one that is gone, and following one that acts in a later term.

use std::time::Duration;

use starling_sorted::SortedSet;
use starling_wire::jobs::JobMessage;
use starling_wire::replicas::{Acting, JobReplica, MAX_OWNERS};
use starling_wire::{JobId, NodeId, TaskId};

use crate::config::TAKEOVER_DELAY;
use crate::context::Ctx;
use crate::invariant::{invariant, violated};
use crate::job::{Job, Role, Takeover, TaskState};
use crate::owner::Owner;
use crate::owner::timers::Timer;
use crate::replicas::is_service;
use crate::saved;

/// Maximum cluster size in which a new acting owner is announced to all members. In larger clusters only the tasks'
/// hosts are notified.
const MAX_BROADCAST: usize = 64;
/// Maximum number of jobs in one `Acting` message.
const MAX_ACTING: usize = 128;

/// Interval at which to check whether the other owners have sent their records.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Owner {
    /// Stops watching peers that share only finished jobs with this node.
    pub(in crate::owner) fn unwatch_finished(&mut self, me: NodeId) {
        let jobs = &self.jobs;
        let is_open = |id: &JobId| {
            let job = jobs.get(id);
            job.is_some_and(|job| {
                !job.state.is_over() || (job.actor == me && !job.fully_replicated)
            })
        };
        self.replication.co_owners.close_unless(is_open);
    }

    /// Replaces the owners of a job.
    pub(super) fn change_owners(&mut self, id: JobId, owners: Vec<NodeId>, ctx: &mut Ctx<'_>) {
        if self.is_leasing(id) {
            return;
        }
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        self.replication.co_owners.remove(job);
        for old in std::mem::replace(&mut job.owners, owners) {
            if !job.owners.contains(&old) && old != ctx.me {
                job.remember(old);
            }
        }
        let now = &job.owners;
        job.former.retain(|node| !now.contains(node));
        self.replication.add_job(job, ctx.me);
        ctx.fx.saves.push(saved::save_job(job));
    }

    /// Handles the jobs whose acting owner is gone: takes them over if this node is the successor, and otherwise sends
    /// the records to the successor.
    pub(super) fn succeed(&mut self, gone: NodeId, ctx: &mut Ctx<'_>) {
        let mut taken = Vec::new();
        for id in self.replication.co_owners.jobs_of(&gone) {
            taken.extend(self.succeed_in(id, ctx));
        }
        self.announce(&taken, ctx);
    }

    /// Starts a succession if the job's acting owner is gone.
    pub(in crate::owner) fn watch_actor(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let taken = self.succeed_in(id, ctx);
        self.announce(taken.as_slice(), ctx);
    }

    fn succeed_in(&mut self, id: JobId, ctx: &mut Ctx<'_>) -> Option<JobId> {
        let job = self.jobs.get(&id)?;
        let (actor, declined) = (job.actor, job.refused_by.clone());
        if actor == ctx.me
            || !needs_actor(job)
            || !(declined.contains(&actor) || self.is_gone(actor, ctx))
        {
            return None;
        }
        let owners = self.jobs.get(&id)?.owners.clone();
        // An owner that has not been found yet may be about to act.
        let successor = owners.into_iter().find(|owner| {
            *owner == ctx.me || !(declined.contains(owner) || self.is_gone(*owner, ctx))
        })?;
        if successor == ctx.me {
            self.take_over_job(id, ctx);
            return Some(id);
        }
        let job = self.jobs.get_mut(&id)?;
        if job.role.set_successor(successor) {
            self.replication.co_owners.leader_changed();
        }
        self.replication.send_record(successor, job);
        None
    }

    /// This node acts for a job from now on.
    fn take_over_job(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return violated!("cannot take over {id}: unknown job");
        };
        invariant!(
            job.actor != ctx.me,
            "cannot take over {id}: already the acting owner"
        );
        invariant!(
            job.owners.contains(&ctx.me),
            "cannot take over {id}: not an owner"
        );
        tracing::info!(job = %id, after = ?job.actor, "taking over job from an unreachable owner");
        let takeover = Takeover {
            since: ctx.now,
            from: Some(job.actor),
            grace: self.liveness.grace_period(&job.actor, ctx.now),
        };
        job.begin_term(ctx.me, 0);
        // The job did not come back by a handover, so another one is no loop.
        self.replication.unrouted.remove(&id);
        let mut pause = TAKEOVER_DELAY;
        if ctx.gossip.member_count() > MAX_BROADCAST {
            // The hosts are not notified, and must detect the owner's failure themselves.
            pause += ctx.config.gossip.watch_after * 4;
        }
        self.act_for(id, Some(takeover), pause, ctx);
    }

    /// Resumes acting in a term after `last`, for a job whose stored record does not show that this node acted.
    pub(super) fn act_again(&mut self, id: JobId, last: u32, ctx: &mut Ctx<'_>) {
        if let Some(job) = self.jobs.get_mut(&id) {
            job.begin_term(ctx.me, last);
        }
        let takeover = Takeover {
            since: ctx.now,
            from: None,
            grace: Duration::ZERO,
        };
        self.act_for(id, Some(takeover), TAKEOVER_DELAY, ctx);
        self.announce(&[id], ctx);
    }

    /// Stores the rebuilt record of a job whose owners are lost, and takes the job over.
    pub(in crate::owner) fn take_rebuilt(&mut self, mut job: Job, ctx: &mut Ctx<'_>) {
        let id = job.id;
        let term = self
            .jobs
            .get(&id)
            .map(|it| it.term)
            .max(self.replication.moved(id).map(|it| it.term));
        self.forget(id, ctx);
        let term = term.max(self.replication.rolled_back_terms.remove(&id));
        self.replication.forget_moved(id);
        job.durable = true;

        self.replication.add_job(&job, ctx.me);
        self.workloads.add_job(&job);
        self.reconciler.add_job(&job);
        self.jobs.insert(job);
        self.act_again(id, term.unwrap_or(0), ctx);
    }

    /// Begins to act for a job in a new term. Notifies the other owners, and pauses placement.
    pub(in crate::owner) fn act_for(
        &mut self,
        id: JobId,
        takeover: Option<Takeover>,
        pause: Duration,
        ctx: &mut Ctx<'_>,
    ) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return violated!("cannot act for {id}: unknown job");
        };
        invariant!(
            job.actor == ctx.me,
            "cannot act for {id}: the record names another acting owner"
        );
        job.fully_replicated = false;
        self.replication.co_owners.leader_changed();
        ctx.fx.saves.push(saved::save_job(job));
        let others: Vec<NodeId> = job
            .owners
            .iter()
            .copied()
            .filter(|n| *n != ctx.me)
            .collect();
        let gone = |node: &NodeId| ctx.gossip.state(node).is_some_and(|state| !state.is_live());
        let awaited = others.iter().copied().filter(|node| !gone(node)).collect();
        let resume = ctx.reply_deadline(pause);
        job.role = Role::acting(takeover, resume..resume + ctx.config.recovery, awaited);
        for other in &others {
            self.replication.send_record(*other, job);
        }
        for former in &job.former {
            self.replication.send_head(*former, id);
        }
        self.timers.set(resume, Timer::Resume(id));
        if job.state.is_over() {
            return;
        }
        let stopping = job.is_stopping();
        let mut halts = false;
        let mut stopped = Vec::new();
        let open = job.counts.open() as usize;
        for index in 0..job.len() {
            let Some(mut task) = job.task_mut(index).filter(|task| !task.state.is_over()) else {
                continue;
            };
            if stopping {
                task.request_stop();
            }
            halts |= task.halting;
            let task_id = TaskId { job: id, index };
            match task.state {
                TaskState::Pending if task.halting => stopped.push(task_id),
                TaskState::Starting | TaskState::Running => {
                    if let Some(node) = task.node {
                        self.scheduler.add_placement(node, task_id);
                    }
                }
                _ => {}
            }
        }
        self.jobs.add_open(open);
        self.watch_batch(id, ctx);
        self.watch_admins(ctx);
        if halts {
            self.schedule_halts(id, Duration::ZERO, ctx);
        }
        self.schedule_stops(stopped, ctx);
        self.ensure_audit(ctx);
    }

    /// Finishes unplaced tasks that were being stopped. An instance may still be reported, so this is delayed as long
    /// as a placement would be.
    fn schedule_stops(&mut self, tasks: Vec<TaskId>, ctx: &Ctx<'_>) {
        for id in tasks {
            self.timers
                .set(ctx.reply_deadline(TAKEOVER_DELAY), Timer::Stopped(id));
        }
    }

    /// Resumes placement after hosts have had time to report, unless reachable owners have yet to send their results.
    pub(in crate::owner) fn on_resume_due(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        let latest = job.role.paused_until();
        let Some(latest) = latest.filter(|_| job.role.may_resume(ctx.now)) else {
            // The timer is from an earlier pause.
            return;
        };
        let awaits = job.role.awaited().any(|node| ctx.is_alive(node));
        if ctx.now < latest && (self.pass_on_if_unrouted(id, ctx) || awaits) {
            self.timers.set(ctx.now + POLL_INTERVAL, Timer::Resume(id));
            return;
        }
        if let Some(job) = self.jobs.get_mut(&id) {
            job.role.resume();
            self.reconciler.note_change(job);
        }
        self.watch_schedule(id, ctx.now);
        self.watch_update(id, ctx.now);
        self.recount_soon(id, ctx);
        self.watch_target(id, ctx);
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        // A loss that was reported during the pause was ignored, and a host does not repeat it.
        let unconfirmed = job
            .tasks
            .iter()
            .filter(|it| it.state.is_placed() && !it.is_confirmed());
        let hosts: SortedSet<_> = unconfirmed
            .filter_map(|it| it.node)
            .filter(|it| ctx.is_alive(it))
            .collect();
        for host in hosts {
            self.audit_jobs(host, |it| it == id, ctx);
        }
        let pending: Vec<TaskId> = (0..)
            .zip(&job.tasks)
            .filter(|(_, task)| task.state == TaskState::Pending && !task.halting)
            .map(|(index, _)| job.task_id(index))
            .collect();
        if let Some(until) = job.reports_due().filter(|until| *until > ctx.now) {
            // For tasks that `scale` adds until then.
            self.timers.set(until, Timer::Fill(id));
        }
        for task in pending {
            let job = self.jobs.get(&id);
            match job.and_then(|job| job.delayed_until(task.index, ctx.now)) {
                Some(until) => {
                    self.timers.set(until, Timer::Delayed(task));
                }
                None => self.ready(task, ctx),
            }
        }
        self.announce_job(id, ctx);
    }

    /// Announces the acting owner of these jobs, so that hosts report their tasks.
    pub(super) fn announce(&self, jobs: &[JobId], ctx: &mut Ctx<'_>) {
        if jobs.is_empty() || ctx.gossip.member_count() > MAX_BROADCAST {
            return;
        }
        let members: Vec<NodeId> = ctx
            .gossip
            .members()
            .filter(|member| member.state.is_live())
            .map(|member| member.node)
            .collect();
        for node in members {
            self.announce_to(node, jobs.iter().copied(), ctx);
        }
    }

    /// Sends the acting owner of these jobs to one node.
    pub(super) fn announce_to(
        &self,
        node: NodeId,
        jobs: impl Iterator<Item = JobId>,
        ctx: &mut Ctx<'_>,
    ) {
        let items: Vec<Acting> = jobs
            .filter_map(|id| self.jobs.get(&id))
            .map(|job| Acting {
                job: job.id,
                term: job.term,
                actor: job.actor,
                owners: job.owners.clone(),
            })
            .collect();
        for chunk in items.chunks(MAX_ACTING) {
            ctx.send(node, JobMessage::Acting(chunk.to_vec()));
        }
    }

    /// The nodes that host tasks of a job.
    pub(super) fn hosts_of(&self, id: JobId) -> Vec<NodeId> {
        let Some(job) = self.jobs.get(&id) else {
            return Vec::new();
        };
        let nodes: SortedSet<NodeId> = job
            .tasks
            .iter()
            .filter(|task| matches!(task.state, TaskState::Starting | TaskState::Running))
            .filter_map(|task| task.node)
            .collect();
        nodes.into_iter().collect()
    }

    /// Takes a job back from an owner that acts in a later term but comes after this node in order. The first reachable
    /// owner acts, in a newer term.
    pub(super) fn reclaim_leadership(
        &mut self,
        id: JobId,
        from: NodeId,
        copy: &JobReplica,
        ctx: &mut Ctx<'_>,
    ) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return violated!("cannot reclaim {id}: unknown job");
        };
        invariant!(
            job.actor == ctx.me,
            "cannot reclaim {id}: not the acting owner"
        );
        job.begin_term(ctx.me, copy.term);
        job.fully_replicated = false;
        ctx.fx.saves.push(saved::save_job(job));
        let other = copy.actor.unwrap_or(from);
        for node in [from, other] {
            if node != ctx.me {
                job.role.wait_for(node);
            }
        }
        let peers: SortedSet<NodeId> = job
            .owners
            .iter()
            .chain(&job.former)
            .chain([&from, &other])
            .copied()
            .filter(|node| *node != ctx.me)
            .collect();
        for node in peers {
            self.replication.send_head(node, id);
        }
        self.announce(&[id], ctx);
        // The other owner may have received the end of a replica, which is not replicated.
        if self.jobs.get(&id).is_some_and(|it| is_service(&it.spec)) {
            for host in self.hosts_of(id) {
                self.audit_jobs(host, |it| it == id, ctx);
            }
        }
    }

    /// Follows another owner that acts in a later term. Returns whether that owner may lack local changes.
    pub(super) fn follow(
        &mut self,
        id: JobId,
        actor: NodeId,
        copy: &JobReplica,
        ctx: &mut Ctx<'_>,
    ) -> bool {
        let Some(job) = self.jobs.get(&id) else {
            violated!("cannot follow the owner of {id}: unknown job");
            return false;
        };
        let (known, remote) = ((job.term, job.actor), (copy.term, actor));
        invariant!(
            remote > known,
            "the term of {id} went back from {known:?} to {remote:?}"
        );
        invariant!(actor != ctx.me, "this node follows itself for {id}");
        let acted = job.actor == ctx.me;
        let was_owner = acted && job.owners.contains(&actor);
        let before = job.owners.clone();
        let hosts = if acted { self.hosts_of(id) } else { Vec::new() };
        if acted {
            self.step_down(id, actor);
            if let Some(job) = self.jobs.get_mut(&id)
                && job.state.is_over()
                && job.completion.announcer() != Some(ctx.me)
            {
                // The new acting owner may expect this node to announce the end, which it no longer does.
                self.replication.send_state(actor, id, None);
            }
        }
        if let Some(job) = self.jobs.get_mut(&id) {
            job.follow(actor, copy.term);
            job.fully_replicated = false;
            self.replication.co_owners.leader_changed();
            ctx.fx.saves.push(saved::save_job(job));
        }
        if let Some(head) = &copy.head
            && head.owners.len() <= MAX_OWNERS
        {
            self.change_owners(id, head.owners.clone(), ctx);
        }
        for host in hosts {
            self.announce_to(host, std::iter::once(id), ctx);
        }
        let Some(job) = self.jobs.get(&id) else {
            return false;
        };
        for other in before {
            if other != ctx.me && other != actor && !job.owners.contains(&other) {
                self.replication.send_head(other, id);
            }
        }
        if was_owner {
            // It was already an owner, so its missing changes are tracked.
            !self.replication.is_up_to_date(&actor, id)
        } else {
            self.replication.replicator.all(actor, job, false)
        }
    }

    /// Stops acting for a job, and forgets the placements of its tasks.
    pub(super) fn step_down(&mut self, id: JobId, actor: NodeId) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return violated!("cannot step down for {id}: unknown job");
        };
        if actor != job.actor {
            tracing::info!(job = %id, for_whom = ?actor, "another node is now the job's acting owner");
        }
        let key = job.queue_key();
        self.scheduler.pass_allowance(job);
        job.role = Role::STANDBY;
        job.sizes.placements.clear();
        job.batch.step_down();
        job.waits = None;
        job.search = None;
        let mut places: Vec<(Option<NodeId>, TaskId)> = Vec::new();
        for index in 0..job.len() {
            let Some(task) = job.task(index) else { break };
            if task.state.is_over() {
                continue;
            }
            places.push((task.node, job.task_id(index)));

            if let Some(mut task) = job.task_mut(index) {
                task.step_down();
            }
        }
        self.jobs.remove_open(id, places.len());
        for (node, task) in places {
            self.scheduler.remove_placement(node, task, &self.jobs);
        }
        self.scheduler.step_down(&key);
        self.liveness.forget_job(id);
        self.workloads.step_down(id);
        self.targets.forget(id);
    }

    /// Sends the acting owner to a host that reported to this node instead.
    pub(in crate::owner) fn redirect(
        &self,
        host: NodeId,
        jobs: &SortedSet<JobId>,
        ctx: &mut Ctx<'_>,
    ) {
        self.announce_to(host, jobs.iter().copied(), ctx);
    }

    /// Whether this node has handed a job over to an owner that is alive.
    pub(in crate::owner) fn has_live_heir(&self, job: JobId, ctx: &Ctx<'_>) -> bool {
        let actor = self.replication.moved(job).and_then(|it| it.actor);
        actor.is_some_and(|it| it != ctx.me && ctx.is_alive(&it))
    }

    /// Sends the new owners of a job that this node no longer owns to a host that still reports here.
    pub(in crate::owner) fn redirect_moved(&self, host: NodeId, job: JobId, ctx: &mut Ctx<'_>) {
        if let Some(moved) = self.replication.moved(job)
            && let (Some(actor), Some(head)) = (moved.actor, &moved.head)
        {
            let item = Acting {
                job,
                term: moved.term,
                actor,
                owners: head.owners.clone(),
            };
            ctx.send(host, JobMessage::Acting(vec![item]));
        }
    }

    /// Checks for jobs whose acting owner has not been seen since this node started, or has lost the record.
    pub(in crate::owner) fn check_leaders(&mut self, ask: bool, ctx: &mut Ctx<'_>) {
        let held: Vec<JobId> = self
            .jobs
            .values()
            .filter(|job| job.actor != ctx.me && needs_actor(job))
            .map(|job| job.id)
            .collect();
        let mut taken = Vec::new();
        for id in held {
            if self
                .jobs
                .get(&id)
                .is_some_and(|job| self.is_abandoned(job, ctx))
            {
                self.forget_as_moved(id, ctx);
                continue;
            }
            taken.extend(self.succeed_in(id, ctx));
            if let Some(job) = self.jobs.get(&id)
                && ask
                && job.actor != ctx.me
            {
                self.replication.send_state(job.actor, id, None);
                if ctx.gossip.intermediary(&job.actor).is_some() {
                    // The other owners know whether it has handed the job over.
                    self.replication.broadcast_state(job, None, ctx.me);
                }
            }
        }
        self.announce(&taken, ctx);
    }

    pub(in crate::owner) fn is_acting(&self, id: JobId, me: NodeId) -> bool {
        self.jobs.get(&id).is_some_and(|job| job.actor == me)
    }
}

/// A finished job is taken over only to announce its end.
const fn needs_actor(job: &Job) -> bool {
    !job.state.is_over() || job.completion.announcer().is_none()
}
