//! Lease grants: the host to which this node, as an owner, has leased each task of jobs whose partition policy is
//! "stop". An owner leases a task to one node at a time and to the newest placement only; of two
//! majorities of the same owners one node is in both, so a task runs on one node at a time. The
//! owners of such a job therefore never change, and all versions of a service have the same ones.
//!
//! With the policy "wait" a grant does not expire. It ends when its host releases it, leaves or is removed.

use std::sync::Arc;
use std::time::Duration;

use starling_gossip::{MemberState, is_metered};
use starling_placement::Decision;
use starling_sorted::SortedMap;
use starling_wire::ids::rendezvous;
use starling_wire::job::Partition;
use starling_wire::jobs::{JobMessage, MAX_TASKS};
use starling_wire::replicas::MAX_OWNERS;
use starling_wire::{Epoch, JobId, JobSpec, NodeId, Outcome, TaskId, Time};

use super::NEVER;
use crate::context::Ctx;
use crate::effect::Effect;
use crate::input::Target;
use crate::invariant::violated;
use crate::job::{Job, JobState, QueueKey, TaskState};
use crate::lease::{Answer, RECALL};
use crate::owner::replication::owner_set::can_own;
use crate::owner::workloads::cluster_date;
use crate::owner::workloads::reports::is_dead;
use crate::owner::{Owner, zones};
use crate::proofs::facts::name_of;
use crate::saved::{self, GrantRow};
use crate::table::short_hash;

/// The rates of two machines' clocks differ by at most one part in this.
const DRIFT: u32 = 50;

/// Interval at which a blocked job checks whether a majority of its owners is reachable.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Until when a grant that is given now blocks other hosts, by the owner's clock.
fn grant_end(spec: &JobSpec, ctx: &Ctx<'_>) -> Time {
    match spec.partition {
        Partition::Wait => NEVER,
        _ => ctx.now + ctx.config.lease + ctx.config.lease / DRIFT,
    }
}

/// Whether a job's tasks could get leases now, which needs a reachable majority of its owners.
pub(in crate::owner) fn could_lease(job: &Job, ctx: &Ctx<'_>) -> bool {
    has_majority(&job.spec, &job.owners, ctx)
}

fn has_majority(spec: &JobSpec, owners: &[NodeId], ctx: &Ctx<'_>) -> bool {
    let there = owners
        .iter()
        .filter(|owner| **owner == ctx.me || ctx.is_alive(owner));
    !spec.needs_lease(owners.len()) || there.count() > owners.len() / 2
}

/// The owners of a schedule's next run. With the policy "wait", those that will not return are omitted, so that a cluster
/// that has shrunk to a pair behaves like one.
pub(in crate::owner) fn run_owners(schedule: &Job, ctx: &Ctx<'_>) -> Vec<NodeId> {
    let mut owners = schedule.owners.clone();
    if schedule.spec.partition == Partition::Wait {
        owners.retain(|owner| *owner == ctx.me || !has_departed(owner, ctx));
    }
    owners
}

/// Whether a schedule with the policy "wait" lacks a majority. The other side of the partition may then start its runs.
pub(in crate::owner) fn is_in_minority(schedule: &Job, ctx: &Ctx<'_>) -> bool {
    schedule.spec.partition == Partition::Wait
        && !has_majority(&schedule.spec, &run_owners(schedule, ctx), ctx)
}

/// Whether the acting owner must not add or replace owners, because two majorities might then have no node in common.
pub(in crate::owner) fn has_fixed_owners(job: &Job, ctx: &Ctx<'_>) -> bool {
    match job.spec.partition {
        Partition::Keep => false,
        Partition::Stop => true,
        Partition::Wait if job.state.is_over() => false,
        // A schedule has no grants itself.
        Partition::Wait if job.spec.schedule.is_some() => is_in_minority(job, ctx),
        Partition::Wait => job.spec.waits_for_host(job.owners.len()),
    }
}

/// Whether a host could start a job's tasks, and would not just reserve capacity for them.
pub(in crate::owner) fn could_start(job: &Job, ctx: &Ctx<'_>) -> bool {
    could_lease(job, ctx) && ctx.proofs.is_authorized(job.id, ctx.gossip)
}

/// Whether a user has declared that a node will not return.
fn is_removed(node: &NodeId, ctx: &Ctx<'_>) -> bool {
    ctx.gossip.is_removed(node) || ctx.gossip.roster().is_expelled(node)
}

fn has_departed(node: &NodeId, ctx: &Ctx<'_>) -> bool {
    is_removed(node, ctx) || ctx.gossip.has_left(node)
}

/// Whether at least half of the grantors were removed, so that the others can never grant a lease.
pub(in crate::owner) fn are_lost(grantors: &[NodeId], ctx: &Ctx<'_>) -> bool {
    2 * grantors.iter().filter(|it| is_removed(it, ctx)).count() >= grantors.len()
}

/// Whether a task of the job has started. One that is stopped while it waits for its lease is reported as lost.
fn has_run(job: &Job) -> bool {
    job.tasks.iter().any(|it| {
        it.started.is_some()
            || match it.state {
                TaskState::Stopped => it.outcome.as_ref().is_some_and(|it| *it != Outcome::Lost),
                state => state.is_over() || it.attempts > 0,
            }
    })
}

/// Identifies the jobs that share their leases.
fn service_of(job: &Job) -> u64 {
    match job.spec.is_declarable() {
        true => short_hash(&name_of(&job.spec).0),
        false => job.service().0,
    }
}

/// The first grantors of a declared service. Dead members count, so that both sides of a partition choose the same.
pub(in crate::owner) fn choose_grantors(spec: &JobSpec, ctx: &Ctx<'_>) -> Vec<NodeId> {
    let (gossip, key) = (ctx.gossip, short_hash(&name_of(spec).0));
    let members = ctx.members.all(gossip).filter(|it| {
        it.state != MemberState::Left && !gossip.has_left(&it.node) && can_own(spec, &it.node, ctx)
    });
    let mut nodes: Vec<_> = members
        .map(|it| {
            (
                it.fixed.is_some_and(is_metered),
                rendezvous(key, it.node.head()),
                it.node,
            )
        })
        .collect();
    nodes.sort_unstable();
    let mut grantors = Vec::new();
    while grantors.len() < ctx.config.owners.clamp(1, MAX_OWNERS)
        && let Some(next) = zones::apart_from(
            &grantors,
            nodes
                .iter()
                .map(|it| it.2)
                .filter(|it| !grantors.contains(it)),
            ctx,
        )
    {
        grantors.push(next);
    }
    grantors
}

impl Owner {
    /// The owners of a stopped job, if they may still lease its tasks because one has not learned of the stop.
    pub(in crate::owner) fn binding_grantors(
        &self,
        job: &Job,
        ctx: &Ctx<'_>,
    ) -> Option<Vec<NodeId>> {
        let is_informed = |it: &NodeId| {
            *it == ctx.me
                || is_removed(it, ctx)
                || (ctx.is_alive(it) && self.replication.is_up_to_date(it, job.id))
        };
        // A task that no host has reported as ended runs until its lease expires.
        let has_expired = job
            .over_since
            .is_some_and(|at| ctx.now.since(at) > ctx.config.lease * 2);
        let is_free = are_lost(&job.owners, ctx)
            || (has_expired && job.actor == ctx.me && job.owners.iter().all(is_informed));
        (!is_free).then(|| job.owners.clone())
    }

    /// Restores stored grants. The times of their last renewals are unknown, so each counts from now.
    pub(crate) fn restore_grants(&mut self, rows: SortedMap<TaskId, GrantRow>, ctx: &mut Ctx<'_>) {
        for (task, row) in rows {
            let Some(job) = self.jobs.get(&task.job) else {
                ctx.fx.saves.push(saved::forget_grant(task).lazy());
                continue;
            };
            // A data directory of 0.3.0 has the rows of all versions.
            let rank = |job: &Job| {
                (
                    job.state == JobState::Active && !job.is_rolled_back(),
                    job.version_key(),
                )
            };
            let holder = self
                .leases
                .replicas
                .entry((service_of(job), task.index))
                .or_insert(job.id);
            if self.jobs.get(holder).map(rank) < Some(rank(job)) {
                *holder = job.id;
            }
            self.leases.restore(task, &row, grant_end(&job.spec, ctx));
        }
    }

    /// A host asks for leases.
    pub(in crate::owner) fn on_lease(
        &mut self,
        from: NodeId,
        round: u64,
        tasks: Vec<(TaskId, Epoch)>,
        ctx: &mut Ctx<'_>,
    ) {
        let (mut leased, mut stale) = (Vec::new(), Vec::new());
        let mut waits = false;
        for (task, epoch) in tasks.into_iter().take(MAX_TASKS) {
            match self.may_lease(task, ctx.me) {
                Some(true) if self.yield_to_twin(task.job, ctx) => continue,
                Some(true) => {}
                Some(false) => {
                    stale.push((task, epoch));
                    // The acting owner rescheduled the task, and does not know that it has finished.
                    let actor = self.jobs.get(&task.job).map(|job| job.actor);
                    if let Some(actor) = actor.filter(|actor| *actor != ctx.me) {
                        self.replication
                            .send_state(actor, task.job, Some(task.index));
                    }
                    continue;
                }
                None => continue,
            }
            let Some(job) = self.jobs.get(&task.job) else {
                continue;
            };
            let replica = (service_of(job), task.index);
            let until = grant_end(&job.spec, ctx);
            if !self
                .leases
                .assign(replica, task, ctx.now, &mut ctx.fx.saves)
            {
                continue;
            }
            let holder = self.leases.lasting_holder(task);
            if let Some((host, held)) = holder.filter(|(host, _)| has_departed(host, ctx)) {
                self.leases.release(host, &[(task, held)], ctx.now);
            }
            match self.leases.request(task, (from, epoch), ctx.now, until) {
                Answer::Held => self.recall(task, ctx),
                Answer::Stale => stale.push((task, epoch)),
                Answer::Renewed => {
                    self.end_lease_wait(task, epoch, ctx);
                    waits |= self.leases.has_unsaved(task.job);
                    leased.push((task, epoch));
                }
                Answer::Granted => {
                    // The grant is stored before the reply, so that a restart cannot lease the task to another host.
                    let row = GrantRow { epoch, host: from };
                    ctx.fx.saves.push(saved::save_grant(task, &row));
                    ctx.fx.after.push(Effect::Confirm(task.job));

                    waits = true;
                    leased.push((task, epoch));
                }
            }
        }
        if leased.is_empty() && stale.is_empty() {
            return;
        }
        let answer = JobMessage::Leased {
            round,
            tasks: leased,
            stale,
        };
        if waits {
            ctx.send_after(from, answer);
        } else {
            ctx.send(from, answer);
        }
    }

    /// Asks for a lease back that does not expire. Its host keeps it if the task has started there.
    fn recall(&self, task: TaskId, ctx: &mut Ctx<'_>) {
        if let Some((host, epoch)) = self.leases.lasting_holder(task) {
            let recall = JobMessage::Leased {
                round: RECALL,
                tasks: Vec::new(),
                stale: vec![(task, epoch)],
            };
            ctx.send(host, recall);
        }
    }

    /// The unreachable node on which the only task of a job may be running, according to this owner's grant.
    pub(in crate::owner) fn unreachable_holder(&self, job: &Job, ctx: &Ctx<'_>) -> Option<NodeId> {
        let (host, _) = self.leases.lasting_holder(job.task_id(0))?;
        (is_dead(host, ctx) && !has_departed(&host, ctx)).then_some(host)
    }

    /// An owner leases only one of the runs for a scheduled time. Returns whether another one has that right, and stops
    /// this run once it has lost.
    fn yield_to_twin(&mut self, id: JobId, ctx: &mut Ctx<'_>) -> bool {
        let Some(job) = self
            .jobs
            .get(&id)
            .filter(|it| it.spec.run_of.is_some() && !has_run(it))
        else {
            return false;
        };
        // If the grants are split, neither run gets a majority.
        let is_waiting = job.actor == ctx.me && job.tasks.iter().any(|it| it.leasing);
        let planned = job.spec.run_of.map_or(0, |it| it.planned);
        let twins = || {
            self.rival_runs(job)
                .filter(|it| it.0 == planned)
                .map(|it| it.1)
        };
        // After a long partition, only the records of the other version's last runs remain.
        let may_have_expired = cluster_date(ctx).since(job.submitted) >= ctx.config.retention
            && self
                .rival_runs(job)
                .any(|(at, it)| at > planned && has_run(it));
        if may_have_expired
            || twins()
                .any(|it| has_run(it) || (is_waiting && it.state == JobState::Active && it.id < id))
        {
            if job.state == JobState::Active {
                // An active job can be stopped.
                let _ = self.stop_alone(Target::Job(id), ctx);
            }
            return true;
        }
        twins().any(|it| !it.state.is_over() && self.leases.has_granted(it.id))
    }

    /// A host reports nothing during a slow start. Its wait has ended if this owner agrees and a majority is reachable.
    fn end_lease_wait(&mut self, id: TaskId, epoch: Epoch, ctx: &Ctx<'_>) {
        let has_ended = self.jobs.get(&id.job).is_some_and(|job| {
            let task = job.task(id.index);
            task.is_some_and(|task| task.leasing && task.epoch == epoch) && could_lease(job, ctx)
        });
        if has_ended
            && let Some(job) = self.jobs.get_mut(&id.job)
            && let Some(mut task) = job.task_mut(id.index)
        {
            task.await_lease(false);
        }
    }

    /// Postpones a job that lacks a majority of its owners, a valid signature or its lease, and records the reason.
    pub(in crate::owner) fn block_on_owners(&mut self, key: QueueKey, ctx: &mut Ctx<'_>) {
        let job = self.jobs.get(&key.job);
        let holder = job.and_then(|job| self.unreachable_holder(job, ctx));
        let Some(job) = self.jobs.get_mut(&key.job) else {
            return violated!("cannot postpone {}: unknown job", key.job);
        };
        let text = match (holder, ctx.proofs.is_authorized(job.id, ctx.gossip)) {
            (Some(host), _) => {
                let fixed = ctx.gossip.member(&host).and_then(|it| it.fixed);
                let name = fixed.map_or_else(|| host.short(), |it| it.name.clone());
                format!(
                    "its node {name}, which is unreachable and may still run it; if that node is lost, run \
                     `starling nodes rm {name}`"
                )
            }
            (None, true) => format!(
                "a majority of its {} owners to be reachable, because it may run at most once",
                job.owners.len()
            ),
            (None, false) => {
                "an admin among its owners to sign it, because its signer was expelled or demoted; \
                      if none is left, stop the job and submit it again"
                    .to_owned()
            }
        };
        let decision = Decision {
            at_us: ctx.now.as_micros(),
            batch: job.counts.pending,
            candidates: Vec::new(),
        };
        job.waits = Some((Arc::new(decision), text));
        let until = ctx.now + RECHECK_INTERVAL;
        self.scheduler.postpone(&key, until, &mut self.timers);
    }

    /// Whether a job's owners are fixed because they lease its tasks.
    pub(in crate::owner) fn is_leasing(&self, job: JobId) -> bool {
        let job = self.jobs.get(&job);
        job.is_some_and(|job| job.spec.partition == Partition::Stop)
    }

    /// Whether this node may lease a task: false once it has finished, and `None` without the job's record.
    fn may_lease(&self, task: TaskId, me: NodeId) -> Option<bool> {
        let Some(job) = self.jobs.get(&task.job) else {
            return self.replication.has_tombstone(task.job).then_some(false);
        };
        let leases = job.spec.partition != Partition::Keep && job.owners.contains(&me);
        let task = job.task(task.index).filter(|_| leases)?;
        Some(!task.state.is_over())
    }
}
