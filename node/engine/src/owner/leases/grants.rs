//! Lease grants: the host to which this node, as an owner, has leased each task of jobs whose partition policy is
//! "stop". An owner leases a task to one node at a time and to the newest placement only; of two
//! majorities of the same owners one node is in both, so a task runs on one node at a time. The
//! owners of such a job therefore never change.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use starling_placement::Decision;
use starling_wire::job::Partition;
use starling_wire::jobs::{JobMessage, MAX_TASKS};
use starling_wire::{Epoch, JobId, NodeId, TaskId};

use crate::context::Ctx;
use crate::effect::Effect;
use crate::invariant::violated;
use crate::job::{Job, QueueKey};
use crate::lease::Answer;
use crate::owner::Owner;
use crate::saved::{self, GrantRow};

/// The rates of two machines' clocks differ by at most one part in this.
const DRIFT: u32 = 50;

/// Interval at which a blocked job checks whether a majority of its owners is reachable.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How long a grant blocks other hosts, by the owner's clock.
fn span(lease: Duration) -> Duration {
    lease + lease / DRIFT
}

/// Whether a job's tasks could get leases now, which needs a reachable majority of its owners.
fn could_lease(job: &Job, ctx: &Ctx<'_>) -> bool {
    let owners = job.owners.iter();
    let there = owners.filter(|owner| **owner == ctx.me || ctx.is_alive(owner));
    job.spec.partition == Partition::Keep || there.count() > job.owners.len() / 2
}

/// Whether a host could start a job's tasks, and would not just reserve capacity for them.
pub(in crate::owner) fn could_start(job: &Job, ctx: &Ctx<'_>) -> bool {
    could_lease(job, ctx) && ctx.proofs.is_authorized(job.id, ctx.gossip)
}

impl Owner {
    /// Restores stored grants. The times of their last renewals are unknown, so each counts from now.
    pub(crate) fn restore_grants(&mut self, rows: BTreeMap<TaskId, GrantRow>, ctx: &mut Ctx<'_>) {
        let until = ctx.now + span(ctx.config.lease);
        for (task, row) in rows {
            if !self.jobs.contains(&task.job) {
                ctx.fx.saves.push(saved::forget_grant(task).lazy());
                continue;
            }
            self.leases.restore(task, &row, until);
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
            let until = ctx.now + span(ctx.config.lease);
            match self.leases.request(task, (from, epoch), ctx.now, until) {
                Answer::Held => {}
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

    /// Postpones a job that lacks a majority of its owners or a valid signature, and records the reason.
    pub(in crate::owner) fn block_on_owners(&mut self, key: QueueKey, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get_mut(&key.job) else {
            return violated!("cannot postpone {}: unknown job", key.job);
        };
        let text = match ctx.proofs.is_authorized(job.id, ctx.gossip) {
            true => format!(
                "a majority of its {} owners to be reachable, because it may run at most once",
                job.owners.len()
            ),
            false => {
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
        let leases = job.spec.partition == Partition::Stop && job.owners.contains(&me);
        let task = job.task(task.index).filter(|_| leases)?;
        Some(!task.state.is_over())
    }
}
