//! Deciding whether the result of a placement is the result of its task. A failure affects only its own placement while
//! another one runs, for example across a partition. The task then continues, and owners that recorded the failure
//! discard it.

use std::time::Duration;

use starling_sorted::SortedMap;
use starling_wire::job::{Partition, Reconcile};
use starling_wire::replicas::{JobReplica, TaskEnd, TaskReplica};
use starling_wire::{Epoch, JobId, JobSpec, NodeId, Outcome, Restart, TaskId, Time};

use crate::config::{RESEND_DELAY, TAKEOVER_DELAY};
use crate::context::Ctx;
use crate::effect::EventKind;
use crate::invariant::{invariant, violated};
use crate::job::{Job, Task, TaskState};
use crate::owner::Owner;
use crate::owner::events::emit;
use crate::owner::replication::merge::join;
use crate::owner::workloads::reports::{Note, is_dead};
use crate::saved;

/// Maximum number of tracked instances that run although their task has finished.
const MAX_RETURNED: usize = 4_096;
/// How long such an instance is tracked.
const RETURN_TIMEOUT: Duration = Duration::from_secs(60);

/// Instances that were reported running although their task has ended, with the time of the first report.
#[derive(Debug, Default)]
pub(super) struct Returned(SortedMap<(NodeId, TaskId), (Epoch, Time)>);

impl Returned {
    /// Records a report. Returns true if it repeats one that is at least `delay` old.
    fn confirm(
        &mut self,
        node: NodeId,
        task: TaskId,
        epoch: Epoch,
        delay: Duration,
        now: Time,
    ) -> bool {
        let first = self
            .0
            .get(&(node, task))
            .filter(|(known, _)| *known == epoch);
        match first {
            Some((_, since)) => *since + delay <= now && self.0.remove(&(node, task)).is_some(),
            None => {
                if self.0.len() < MAX_RETURNED {
                    self.0.insert((node, task), (epoch, now));
                }
                false
            }
        }
    }

    /// Removes instances whose report was not repeated.
    pub(super) fn expire(&mut self, now: Time) {
        self.0.retain(|_, (_, since)| *since + RETURN_TIMEOUT > now);
    }
}

/// Whether the result of one placement finishes the task although another one is `running`.
pub(in crate::owner) fn ends_task(
    spec: &JobSpec,
    (ended, succeeded): (Epoch, bool),
    running: Epoch,
) -> bool {
    let newer = ended > running;
    let done = succeeded && spec.restart != Restart::Always;
    match spec.partition {
        // Leases serialize the placements, so the newer one ended last.
        Partition::Stop => newer || done,
        Partition::Keep if spec.sharing.gang => done && newer,
        Partition::Keep | Partition::Wait => {
            done && (newer || spec.reconcile != Reconcile::Replacement)
        }
    }
}

/// Whether the current placement is starting, or has been reported running since this owner started.
fn is_active(job: &Job, task: &Task) -> bool {
    match task.state {
        TaskState::Running => task.is_confirmed(),
        // A placement that waits for its lease may be waiting for the very instance that has exited.
        TaskState::Starting => {
            job.role.paused_until().is_none() && !job.spec.needs_lease(job.owners.len())
        }
        _ => false,
    }
}

/// Whether a placement was abandoned on an unreachable node, or was made in an earlier term. All others are known to
/// have exited or been stopped.
fn was_unseen(job: &Job, task: &Task, node: NodeId, epoch: Epoch) -> bool {
    task.has_orphan(node, epoch) || job.is_earlier(epoch)
}

impl Owner {
    /// Rejects results and attempt counts that another owner reports for tasks that still run here, and sends it a
    /// correction.
    pub(in crate::owner) fn refute_ends(
        &mut self,
        from: NodeId,
        copy: &JobReplica,
        ctx: &mut Ctx<'_>,
    ) {
        let id = copy.job;
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        if job.actor != ctx.me || job.is_stopping() || copy.stopping {
            return;
        }
        let mut refuted = Vec::new();
        for news in &copy.tasks {
            let Some(task) = job.task(news.index) else {
                continue;
            };
            let stops = task.halting || news.halting;
            if stops || news.generation < task.generation() || !is_active(job, task) {
                continue;
            }
            let refutes = match &news.end {
                Some(end) => {
                    let here = end.epoch == task.epoch && end.node == task.node;
                    let succeeded = end.outcome.as_ref().is_some_and(|o| o.is_success());
                    let ended = (end.epoch, succeeded);
                    !end.stopped && !here && !ends_task(&job.spec, ended, task.epoch)
                }
                // The attempts of a partitioned instance do not count against the healthy one.
                None => news.attempts > task.attempts,
            };
            if refutes {
                refuted.push((news.index, news.generation + 1, news.end.is_some()));
            }
        }
        for (index, generation, ended) in refuted {
            let Some(job) = self.jobs.get_mut(&id) else {
                return;
            };
            job.begin_generation(index, generation);
            ctx.fx.saves.push(saved::save_job(job));
            let task_id = job.task_id(index);
            let Some(task) = job.task(index) else {
                continue;
            };
            ctx.fx.saves.push(saved::save_task(task_id, task));
            if ended {
                let detail =
                    "the exit of another instance during a partition is ignored".to_owned();
                emit(ctx, EventKind::TaskReconciled, task_id, task.node, detail);
            }
            self.replicate_task(task_id, ctx.me);
            self.replication.send_state(from, id, Some(index));
        }
    }

    /// Handles an instance that runs although its task has finished. If the recorded result came from another instance
    /// across a partition and does not count, the task continues with this one. Two reports are required: a better
    /// informed owner may be about to send its record, and a delayed report is not repeated.
    pub(in crate::owner) fn on_still_running(
        &mut self,
        from: NodeId,
        id: TaskId,
        (epoch, began): (Epoch, Time),
        ctx: &mut Ctx<'_>,
    ) -> Note {
        if is_dead(from, ctx) {
            return Note::Wait;
        }
        let Some(job) = self.jobs.get(&id.job) else {
            return Note::Halt;
        };
        let Some(task) = job.task(id.index) else {
            return Note::Halt;
        };
        let stopped =
            task.halting || job.is_stopping() || self.liveness.duplicates.contains(from, id);
        let ended = (task.epoch, task.state == TaskState::Succeeded);
        // A framework may have repeated a launch that was reported as lost.
        let stopped = stopped || job.spec.batch.offers;
        if !was_unseen(job, task, from, epoch) || stopped || ends_task(&job.spec, ended, epoch) {
            return Note::Halt;
        }
        let generation = task.generation() + 1;
        let (returned, delay) = (&mut self.liveness.returned, RESEND_DELAY / 2);
        if !returned.confirm(from, id, epoch, delay, ctx.now) {
            return Note::Wait;
        }
        if let Some(job) = self.jobs.get_mut(&id.job) {
            job.begin_generation(id.index, generation);
        }
        self.reopen(id.job, &[id.index], ctx);
        if self.is_acting(id.job, ctx.me) {
            self.adopt(from, id, (epoch, began), ctx);
        } else {
            self.watch_actor(id.job, ctx);
        }
        Note::Noted(false)
    }

    /// An unreachable instance has succeeded after its task was recorded as failed. All owners keep the better of two
    /// results.
    pub(in crate::owner) fn on_late_success(
        &mut self,
        from: NodeId,
        id: TaskId,
        (epoch, ran_us): (Epoch, u64),
        ctx: &mut Ctx<'_>,
    ) {
        let Some(job) = self.jobs.get_mut(&id.job) else {
            return;
        };
        let Some(task) = job.task(id.index) else {
            return;
        };
        if task.state != TaskState::Failed
            || job.spec.restart == Restart::Always
            || !was_unseen(job, task, from, epoch)
        {
            return;
        }
        let news = TaskReplica {
            index: id.index,
            attempts: task.attempts,
            halting: false,
            end: Some(TaskEnd {
                outcome: Some(Outcome::Exited(0)),
                stopped: false,
                ended: ctx.now,
                ran_us: Some(ran_us),
                node: Some(from),
                epoch,
            }),
            generation: task.generation(),
        };
        join(job, &news);
        if let Some(task) = job.task(id.index) {
            ctx.fx.saves.push(saved::save_task(id, task));
        }
        self.replicate_task(id, ctx.me);
        self.announce_task(id, ctx);
    }

    /// Reopens tasks whose recorded results were discarded. The acting owner waits for reports of running instances,
    /// and reschedules the tasks that are not reported.
    pub(in crate::owner) fn reopen(&mut self, id: JobId, tasks: &[u32], ctx: &mut Ctx<'_>) {
        // The host of a running instance repeats its report within this time.
        let pause = RESEND_DELAY * 2 + TAKEOVER_DELAY;
        self.reopen_after(id, tasks, pause, ctx);
    }

    /// Reopens tasks, which the acting owner places after `pause`.
    pub(in crate::owner) fn reopen_after(
        &mut self,
        id: JobId,
        tasks: &[u32],
        pause: Duration,
        ctx: &mut Ctx<'_>,
    ) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return violated!("cannot reopen {id}: unknown job");
        };
        invariant!(
            job.counts.open() > 0,
            "cannot reopen {id}: all its tasks have finished"
        );
        let acts = job.actor == ctx.me;
        let was_over = job.state.is_over();
        if was_over {
            job.reopen();
            ctx.fx.saves.push(saved::save_job(job));
            // An owner that was replaced may still have the previous result.
            for former in job.former.iter().filter(|_| acts) {
                self.replication.send_head(*former, id);
            }
        }
        self.replication.add_job(job, ctx.me);
        for index in tasks {
            self.replication.cancel_commit(job.task_id(*index));
        }
        if acts && was_over {
            self.watch_batch(id, ctx);
        }
        for index in tasks {
            let task_id = TaskId {
                job: id,
                index: *index,
            };
            let task = self.jobs.get(&id).and_then(|job| job.task(*index));
            if let Some(task) = task {
                ctx.fx.saves.push(saved::save_task(task_id, task));
            }
            self.replicate_task(task_id, ctx.me);
            if acts {
                self.jobs.add_open(1);
                self.reschedule(task_id, pause, ctx);
            }
        }
        self.ensure_audit(ctx);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::testing::{A, at, task};

    #[test]
    fn a_returned_instance_counts_once_its_report_is_repeated() {
        let mut returned = Returned::default();
        let mut report = |epoch, second| {
            returned.confirm(A, task(1, 0), epoch, Duration::from_secs(2), at(second))
        };
        assert!(!report(1, 0) && !report(1, 1));
        assert!(!report(2, 2), "another placement");
        assert!(report(2, 4));
    }
}
