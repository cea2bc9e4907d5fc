//! Duplicate instances of a task, as after a partition: choosing the one to keep, and stopping the other.

use std::time::Duration;

use starling_gossip::MemberState;
use starling_sorted::map::Entry;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::job::{Partition, Reconcile};
use starling_wire::jobs::{JobMessage, MAX_TASKS};
use starling_wire::replicas::TaskEnd;
use starling_wire::{Epoch, NodeId, TaskId, Time};

use crate::context::Ctx;
use crate::effect::EventKind;
use crate::invariant::{invariant, violated};
use crate::job::{Job, Task, TaskState};
use crate::owner::Owner;
use crate::owner::events::emit;
use crate::partitions::Duplicate;
use crate::replicas::is_service;
use crate::saved;

/// Since when a duplicate has run beside the instance that is kept, and the node of that instance.
type Overlap = (Time, NodeId);

/// Duplicate task instances that are being stopped, until their hosts report the end.
#[derive(Debug, Default)]
pub(super) struct Duplicates(
    SortedMap<(NodeId, TaskId), (Epoch, Option<Overlap>)>,
    /// Those to which no halt has been sent yet.
    SortedSet<(NodeId, TaskId)>,
);

impl Duplicates {
    /// Records a duplicate, keeping an earlier overlap. Returns whether its epoch is new.
    fn insert(
        &mut self,
        node: NodeId,
        task: TaskId,
        epoch: Epoch,
        overlap: Option<Overlap>,
    ) -> bool {
        let known = self.0.get(&(node, task)).copied();
        let overlap = known.and_then(|(_, earlier)| earlier).or(overlap);
        self.0.insert((node, task), (epoch, overlap));
        self.1.remove(&(node, task)) || known.is_none_or(|(known, _)| known < epoch)
    }

    /// Records a duplicate that gets its first halt with the next resend, unless it is adopted before.
    fn defer(&mut self, node: NodeId, task: TaskId, epoch: Epoch) {
        if let Entry::Vacant(entry) = self.0.entry((node, task)) {
            entry.insert((epoch, None));
            self.1.insert((node, task));
        }
    }

    fn is_halted(&self, node: NodeId, task: TaskId, epoch: Epoch) -> bool {
        self.0.get(&(node, task)).is_some_and(|it| it.0 == epoch) && !self.1.contains(&(node, task))
    }

    /// Forgets an instance that has become the current one before it got a halt.
    fn spare(&mut self, node: NodeId, task: TaskId) {
        if self.1.remove(&(node, task)) {
            self.0.remove(&(node, task));
        }
    }

    /// Removes a duplicate that has ended, unless a later one is recorded. Returns its overlap.
    fn end(&mut self, node: NodeId, task: TaskId, epoch: Epoch) -> Option<Overlap> {
        self.0
            .get(&(node, task))
            .filter(|(known, _)| *known <= epoch)?;
        self.1.remove(&(node, task));
        self.0.remove(&(node, task))?.1
    }

    pub(super) fn contains(&self, node: NodeId, task: TaskId) -> bool {
        self.0.contains_key(&(node, task))
    }

    pub(super) fn retain(&mut self, keep: impl Fn(NodeId, TaskId) -> bool) {
        self.0.retain(|(node, task), _| keep(*node, *task));
        self.1.retain(|(node, task)| keep(*node, *task));
    }

    /// The duplicates, ordered by node.
    fn iter(&self) -> impl Iterator<Item = (NodeId, TaskId, Epoch)> {
        self.0
            .iter()
            .map(|((node, task), (epoch, _))| (*node, *task, *epoch))
    }
}

/// The policy for choosing between two instances of a task. With leases only one can run, so an older one can only be a
/// delayed report. The members of a gang's attempt have one epoch, so the later attempt wins as a whole.
pub(in crate::owner) fn policy(job: &Job) -> Reconcile {
    match job.spec.partition {
        Partition::Stop => Reconcile::Replacement,
        Partition::Keep if job.spec.sharing.gang => Reconcile::Replacement,
        Partition::Keep | Partition::Wait => job.spec.reconcile,
    }
}

/// The duplicate that an instance with the result `end` has been, if this owner knows of another one that has run.
/// `is_kept` is whether that result prevails.
pub(in crate::owner) fn finished_duplicate(
    job: &Job,
    index: u32,
    end: &TaskEnd,
    is_kept: bool,
    now: Time,
) -> Option<Duplicate> {
    let task = job.task(index).filter(|_| !is_service(&job.spec))?;
    let (own, other) = (task.node?, end.node?);
    let (own_start, own_end) = match task.state {
        TaskState::Running => (task.began()?, now),
        _ => (task.ended? - task.ran?, task.ended?),
    };
    let other_start = end.ended - Duration::from_micros(end.ran_us?);
    let (kept, stopped) = if is_kept { (other, own) } else { (own, other) };
    let since = own_start.max(other_start);
    (own != other).then(|| Duplicate {
        task: job.task_id(index),
        kept,
        stopped,
        policy: policy(job),
        since,
        until: own_end.min(end.ended).max(since),
    })
}

/// Whether an instance that has run since `began` replaces the current one.
pub(in crate::owner) fn wins(policy: Reconcile, task: &Task, epoch: Epoch, began: Time) -> bool {
    let runs = task.state == TaskState::Running && task.is_confirmed();
    match policy {
        Reconcile::Replacement => epoch > task.epoch,
        Reconcile::Original => epoch < task.epoch || !runs,
        Reconcile::LongestRunning => !runs || task.began().is_some_and(|since| began < since),
    }
}

impl Owner {
    /// Adopts a running instance that has returned, or that was forgotten in a restart.
    pub(in crate::owner) fn adopt(
        &mut self,
        from: NodeId,
        id: TaskId,
        (epoch, began): (Epoch, Time),
        ctx: &mut Ctx<'_>,
    ) {
        let Some(job) = self.jobs.get_mut(&id.job) else {
            return violated!("cannot adopt {id}: unknown job");
        };
        invariant!(
            job.actor == ctx.me,
            "cannot adopt {id}: not the acting owner"
        );
        let state = job.task(id.index).map(|task| task.state);
        invariant!(
            state.is_some_and(|state| !state.is_over()),
            "cannot adopt {id}: it has finished"
        );
        let key = job.queue_key();
        let policy = policy(job);
        let before = job.task(id.index).filter(|task| task.is_confirmed());
        let both = before
            .filter(|task| task.state == TaskState::Running && task.node != Some(from))
            .map(|task| began.max(task.began().unwrap_or(ctx.now)));
        let offers = job.spec.batch.offers;
        // The saved placement may still report, and the policy may prefer it.
        let is_unheard = before.is_none()
            && policy != Reconcile::Replacement
            && job.role.paused_until().is_some();
        let unheard = job
            .task(id.index)
            .filter(|_| is_unheard)
            .and_then(|it| Some((it.node?, it.epoch)));
        if let Some((node, epoch)) = unheard.filter(|(node, _)| *node != from) {
            self.liveness.duplicates.defer(node, id, epoch);
        }
        self.liveness.duplicates.spare(from, id);
        if let Some(mut task) = job.task_mut(id.index) {
            task.adopt(began);
            if offers {
                task.launch();
            }
        }
        self.take_over(from, id, epoch, both, ctx);
        let Some(task) = self.jobs.task(id) else {
            return violated!("cannot adopt {id}: unknown task");
        };

        ctx.fx.saves.push(saved::save_task(id, task).lazy());
        let halting = task.halting;
        self.scheduler.add_placement(from, id);
        self.scheduler.dequeue(&key, id.index);
        if halting {
            ctx.send(from, JobMessage::Halt(vec![(id, epoch)]));
        }
        if both.is_some() {
            emit_reconciled(id, from, policy, ctx);
        }
        self.fence(id, ctx);
        self.recount_soon(id.job, ctx);
        let detail = "found running".to_owned();
        emit(ctx, EventKind::TaskStarted, id, Some(from), detail);
    }

    /// Whether an instance has been sent a halt as a duplicate, so that it must not replace the current one.
    pub(in crate::owner) fn is_halted_duplicate(
        &self,
        node: NodeId,
        id: TaskId,
        epoch: Epoch,
    ) -> bool {
        self.liveness.duplicates.is_halted(node, id, epoch)
    }

    /// Makes this instance the current one. The previous one is stopped, because no audit would cover it again.
    pub(in crate::owner) fn take_over(
        &mut self,
        from: NodeId,
        id: TaskId,
        epoch: Epoch,
        both: Option<Time>,
        ctx: &mut Ctx<'_>,
    ) {
        let Some(mut task) = self.jobs.task_mut(id) else {
            return violated!("cannot switch the placement of {id}: unknown task");
        };
        if let Some((old, before)) = task.switch_placement(from, epoch) {
            self.scheduler.remove_placement(Some(old), id, &self.jobs);
            let both = both.map(|since| (since, from));
            if both.is_some() || !self.liveness.duplicates.1.contains(&(old, id)) {
                self.halt_duplicate(old, id, before, both, ctx);
            }
        }
    }

    /// Stops an instance that duplicates the current one.
    pub(in crate::owner) fn stop_duplicate(
        &mut self,
        from: NodeId,
        id: TaskId,
        (epoch, began): (Epoch, Time),
        ctx: &mut Ctx<'_>,
    ) {
        let Some(job) = self.jobs.get_mut(&id.job) else {
            return violated!("cannot stop a duplicate of {id}: unknown job");
        };
        let policy = policy(job);
        let Some(mut task) = job.task_mut(id.index) else {
            return violated!("cannot stop a duplicate of {id}: unknown task");
        };
        let kept = (task.node, task.epoch);
        invariant!(
            kept != (Some(from), epoch),
            "the current instance of {id} was stopped as a duplicate"
        );
        task.reject_duplicate(from, epoch);
        let runs = task.state == TaskState::Running && task.is_confirmed();
        let both = task.node.filter(|kept| runs && *kept != from).map(|kept| {
            let since = began.max(task.began().unwrap_or(ctx.now));
            (since, kept)
        });
        if self.halt_duplicate(from, id, epoch, both, ctx)
            && let Some((_, kept)) = both
        {
            emit_reconciled(id, kept, policy, ctx);
        }
        self.fence(id, ctx);
    }

    /// Raises the kept instance's token above every epoch seen. The duplicate's past writes remain, and its further
    /// writes are rejected.
    fn fence(&mut self, id: TaskId, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get_mut(&id.job).filter(|job| job.spec.fence) else {
            return;
        };
        let Some(task) = job.task(id.index) else {
            return;
        };
        let seen = task.highest_epoch();
        if task.epoch.max(task.token()) >= seen {
            return;
        }
        let token = job.next_epoch(seen);
        if let Some(mut task) = job.task_mut(id.index) {
            task.fence(token);
            if let Some(node) = task.node {
                ctx.send(node, JobMessage::Token(vec![(id, task.epoch, token)]));
            }
        }
    }

    /// Stops a duplicate and tracks it until it has exited. Returns whether it is new.
    fn halt_duplicate(
        &mut self,
        node: NodeId,
        id: TaskId,
        epoch: Epoch,
        both: Option<(Time, NodeId)>,
        ctx: &mut Ctx<'_>,
    ) -> bool {
        ctx.send(node, JobMessage::Halt(vec![(id, epoch)]));
        self.liveness.duplicates.insert(node, id, epoch, both)
    }

    /// Records the exit of a duplicate.
    pub(in crate::owner) fn duplicate_ended(
        &mut self,
        node: NodeId,
        id: TaskId,
        epoch: Epoch,
        now: Time,
    ) {
        if let Some((since, kept)) = self.liveness.duplicates.end(node, id, epoch) {
            let job = self.jobs.get(&id.job);
            let duplicate = Duplicate {
                task: id,
                kept,
                stopped: node,
                policy: job.map_or_else(Reconcile::default, policy),
                since,
                until: now.max(since),
            };
            self.counters.duplicates += 1;
            let millis = duplicate.until.since(since).as_millis();
            self.counters.duplicate_ms += u64::try_from(millis).unwrap_or(u64::MAX);
            self.liveness.partitions_mut().duplicate(duplicate);
        }
    }

    /// Resends the halts for duplicates, which may have been lost.
    pub(super) fn halt_duplicates(&mut self, ctx: &mut Ctx<'_>) {
        let jobs = &self.jobs;
        self.liveness.duplicates.retain(|node, id| {
            let state = ctx.gossip.state(&node);
            jobs.contains(&id.job) && state.is_none_or(MemberState::is_live)
        });
        self.liveness.duplicates.1.clear();
        let mut last: Option<NodeId> = None;
        let mut batch = Vec::new();
        for (node, id, epoch) in self.liveness.duplicates.iter() {
            if last != Some(node) || batch.len() == MAX_TASKS {
                if let Some(last) = last {
                    ctx.send(last, JobMessage::Halt(std::mem::take(&mut batch)));
                }
                last = Some(node);
            }
            batch.push((id, epoch));
        }
        if let Some(last) = last {
            ctx.send(last, JobMessage::Halt(batch));
        }
    }
}

fn emit_reconciled(id: TaskId, kept: NodeId, policy: Reconcile, ctx: &mut Ctx<'_>) {
    let detail = format!(
        "two instances ran; resolved by the `{}` policy",
        policy.word()
    );
    emit(ctx, EventKind::TaskReconciled, id, Some(kept), detail);
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::testing::{A, B, at, task};

    #[test]
    fn a_duplicate_keeps_its_first_overlap_until_its_latest_epoch_ends() {
        let (mut duplicates, id) = (Duplicates::default(), task(1, 0));
        assert!(duplicates.insert(A, id, 1, Some((at(1), B))));
        assert!(!duplicates.insert(A, id, 1, None));
        assert!(duplicates.insert(A, id, 2, Some((at(5), B))));
        assert_eq!(duplicates.end(A, id, 1), None);
        assert_eq!(duplicates.end(A, id, 2), Some((at(1), B)));
        assert!(!duplicates.contains(A, id));
    }
}
