//! Merging job replicas from other owners. The result is independent of the order of messages.

mod progress;
mod unknown;

use starling_sorted::SortedSet;
use starling_wire::jobs::JobMessage;
use starling_wire::replicas::{
    JobReplica, MAX_OWNERS, MAX_REPLICAS_PER_MESSAGE, TaskEnd, TaskReplica,
};
use starling_wire::{Epoch, JobId, NodeId, TaskId};

use crate::context::Ctx;
use crate::epoch::{self, FIRST_TERM};
use crate::invariant::violated;
use crate::job::{Job, JobState, Task, TaskState};
use crate::owner::Owner;
use crate::owner::liveness::duplicates::finished_duplicate;
use crate::owner::timers::Timer;
use crate::replicas::is_service;
use crate::saved;

/// The reply to one job replica.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Answer {
    /// The sender has all local changes.
    Taken,
    /// The sender may lack local changes, which follow.
    Owing,
    /// There is no record of the job here.
    Unknown,
    /// The job has finished, and its results were deleted.
    Finished,
    /// The replica was ignored.
    Nothing,
}

/// The local changes that merging a job replica made.
#[derive(Default)]
struct Merged {
    /// Tasks whose state changed.
    changed: Vec<u32>,
    /// Tasks with a new stop request.
    stopped: Vec<u32>,
    /// Tasks whose recorded result was discarded.
    reopened: Vec<u32>,
    /// Local placements of tasks that have finished elsewhere.
    halts: Vec<(NodeId, (TaskId, Epoch))>,
    /// Uncommitted local results of tasks whose end another owner has announced.
    announced: Vec<(Option<NodeId>, TaskId, Epoch)>,
}

impl Owner {
    /// Another owner sends changes. They are acknowledged when they are on disk. The replicas of the `refused` jobs lacked
    /// a valid proof, and are answered as if there were no record.
    pub(crate) fn on_copy(
        &mut self,
        from: NodeId,
        seq: u64,
        items: Vec<JobReplica>,
        refused: Vec<JobId>,
        ctx: &mut Ctx<'_>,
    ) {
        let refused = refused.into_iter().take(MAX_REPLICAS_PER_MESSAGE);
        let (mut over, mut unknown): (Vec<_>, Vec<_>) =
            refused.partition(|id| self.replication.has_tombstone(*id));
        let (mut owing, mut lacking) = (Vec::new(), Vec::new());
        for item in items.into_iter().take(MAX_REPLICAS_PER_MESSAGE) {
            let id = item.job;
            let ended = if item.whole { item.ended } else { 0 };
            let generation = item.generation;
            let highest = item.tasks.iter().map(|task| task.index).max();
            match self.take_copy(from, item, ctx) {
                Answer::Owing => owing.push(id),
                Answer::Unknown => unknown.push(id),
                Answer::Finished => over.push(id),
                Answer::Taken | Answer::Nothing => {}
            }
            let known = self.jobs.get(&id);
            // After a scale-down the sender may have tasks that never existed here. Requesting them would never end.
            let fits = |job: &Job| highest.is_none_or(|index| index < job.len());
            let lacks =
                |job: &Job| job.generation == generation && job.counts.ended() < ended && fits(job);
            if known.is_some_and(lacks) {
                lacking.push(id);
            }
        }
        // The peer is reachable, so its queued changes are sent now.
        self.replication.replicator.on_reachable(from);
        ctx.send_after(
            from,
            JobMessage::Copied {
                seq,
                owing,
                unknown,
                over,
                lacking,
            },
        );
    }

    fn take_copy(&mut self, from: NodeId, copy: JobReplica, ctx: &mut Ctx<'_>) -> Answer {
        let id = copy.job;
        let actor = copy.actor.unwrap_or(from);
        let known = self.jobs.get(&id).map(|job| job.term);
        if !epoch::is_plausible(copy.term, known.unwrap_or(FIRST_TERM)) {
            tracing::warn!(job = %id, ?from, term = copy.term, "ignoring job replica with an implausible term");
            return Answer::Nothing;
        }
        if self.overrule_rollback(from, &copy, ctx) {
            return Answer::Owing;
        }
        if !self.jobs.contains(&id) {
            return self.take_unknown(from, actor, copy, ctx);
        }
        self.merge_progress(from, &copy, ctx);
        // Tasks that run here must continue, whichever owner acts after the merge.
        self.refute_ends(from, &copy, ctx);
        let Some(job) = self.jobs.get_mut(&id) else {
            return Answer::Unknown;
        };
        let known = (job.term, job.actor);
        let remote = (copy.term, actor);
        // An owner that still acts in an earlier term may be announcing the end: it has to answer first.
        let is_announcing = remote < known && actor == from && copy.finished.is_some();
        if is_announcing {
            job.role.wait_for(from);
        } else if copy.whole {
            job.role.has_reported(&from);
        }
        let theirs = copy.head.as_ref().map_or(&job.owners, |head| &head.owners);
        let reclaims = remote > known
            && job.actor == ctx.me
            && comes_before(ctx.me, actor, &job.owners)
            && comes_before(ctx.me, actor, theirs);
        let mine = remote > known && actor == ctx.me;
        // The later term may have other owners. The sender answers an outdated head with its own.
        let lacks_head = remote > known && copy.head.is_none() && !job.owners.contains(&from);
        let answer = if reclaims || (mine && job.actor == ctx.me) {
            self.reclaim_leadership(id, from, &copy, ctx);
            Answer::Taken
        } else if mine {
            // This node acted before a restart, and its disk lacks that; or the acting owner has handed the job over.
            if let Some(head) = &copy.head
                && head.owners.len() <= MAX_OWNERS
            {
                self.change_owners(id, head.owners.clone(), ctx);
            }
            self.act_again(id, copy.term, ctx);
            Answer::Taken
        } else if remote > known && !lacks_head {
            if self.follow(id, actor, &copy, ctx) {
                // Changes in flight may arrive before this reply, so the sender needs one more message after it.
                self.replication.send_state(from, id, None);
                Answer::Owing
            } else {
                Answer::Taken
            }
        } else if remote != known {
            self.replication.send_head(from, id);
            Answer::Owing
        } else {
            self.take_same_term(from, &copy, ctx);
            Answer::Taken
        };
        let is_owing = self.merge_completion(from, &copy, ctx) | self.refute_rollback(from, &copy);
        let answer = if is_owing { Answer::Owing } else { answer };
        self.resend_retries(from, &copy);
        self.merge(from, copy, ctx);
        self.forget_foreign(id, ctx);
        answer
    }

    /// Sends retried tasks to an owner for which the job has finished without them. Unsent changes are lost in a restart.
    fn resend_retries(&mut self, from: NodeId, copy: &JobReplica) {
        let is_ahead = |job: &&Job| job.generation > copy.generation && !is_service(&job.spec);
        let job = self.jobs.get(&copy.job).filter(is_ahead);
        let Some(job) = job.filter(|_| copy.whole && copy.finished.is_some()) else {
            return;
        };
        let tasks = (0..).zip(&job.tasks);
        for (index, _) in tasks.filter(|(_, task)| task.generation() > copy.generation) {
            self.replication.send_state(from, job.id, Some(index));
        }
    }

    /// Handles a replica with the same term and acting owner. The sender may know newer owners, or lack the job's end.
    fn take_same_term(&mut self, from: NodeId, copy: &JobReplica, ctx: &mut Ctx<'_>) {
        let id = copy.job;
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let (actor, before) = (job.actor, job.owners.clone());
        // An acting owner never replaces itself within its term. The sender knows the term, but not yet its owners.
        let is_stale = copy.head.as_ref().is_some_and(|head| {
            from != actor && before.contains(&actor) && !head.owners.contains(&actor)
        });
        if let Some(head) = &copy.head
            && !is_stale
            && before != head.owners
            && head.owners.len() <= MAX_OWNERS
        {
            self.change_owners(id, head.owners.clone(), ctx);
            for old in before {
                if old != ctx.me && !head.owners.contains(&old) {
                    // Notify it that it is no longer an owner.
                    self.replication.send_head(old, id);
                }
            }
        }
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        // A former owner that announced the job's end confirms that in reply to every head, so it gets no further one.
        let is_unaware = !job.owners.contains(&from) && copy.teller != Some(from);
        if job.actor == ctx.me && (is_stale || is_unaware) {
            self.replication.send_head(from, id);
        }
        if job.state.is_over() && copy.finished.is_none() {
            // It has missed the end, and the acting owner may be gone.
            self.replication.replicator.all(from, job, false);
        }
    }

    /// Merges the job state and the tasks of a replica into the local record.
    fn merge(&mut self, from: NodeId, copy: JobReplica, ctx: &mut Ctx<'_>) {
        let id = copy.job;
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        let (acts, was_over, generation) =
            (job.actor == ctx.me, job.state.is_over(), job.generation);
        let stops = copy.stopping && job.state == JobState::Active;
        // It was stopped across a partition while its last tasks finished here. All owners must agree on the state.
        let was_stopped = copy.stopping && job.state == JobState::Finished;
        if stops || was_stopped {
            job.state = if stops {
                JobState::Stopping
            } else {
                JobState::Stopped
            };
            ctx.fx.saves.push(saved::save_job(job));
        }
        if stops {
            self.confirm_with(from, id, ctx);
        }
        let mut merged = self.merge_tasks(from, id, copy.tasks, ctx);
        let Some(job) = self.jobs.get_mut(&id) else {
            return violated!("{id} was deleted during a merge");
        };
        let moves = copy.sizing.map(|it| it.moves).unwrap_or_default();
        merged.changed.extend(merge_moves(job, moves, ctx));
        if job.generation > generation {
            ctx.fx.saves.push(saved::save_job(job));
        }
        let over = !was_over && job.counts.open() == 0;
        let reopens = was_over && job.counts.open() > 0;
        if over {
            job.finish(copy.finished.unwrap_or(ctx.now), ctx.now);
            self.reconciler.note_success(job);
            ctx.fx.saves.push(saved::save_job(job));
            // Retention counts from now, because clocks differ.
            let until = ctx.now + ctx.config.retention;
            self.timers.set(until, Timer::Retention(id));
        }
        let owners = job.owners.clone();
        // A former owner deletes its record once any owner has it.
        let forwards = acts || !owners.contains(&from);
        if forwards && (stops || was_stopped || over || !merged.changed.is_empty()) {
            for other in owners.iter().filter(|node| ![ctx.me, from].contains(node)) {
                self.replication.send_state(*other, id, None);
                for index in &merged.changed {
                    self.replication.send_state(*other, id, Some(*index));
                }
            }
        }
        if over && !acts {
            self.replication.co_owners.close(id, &owners);
        }
        for (node, (task, epoch)) in merged.halts {
            self.scheduler
                .remove_placement(Some(node), task, &self.jobs);
            // The instance placed by this owner is a duplicate.
            ctx.send(node, JobMessage::Halt(vec![(task, epoch)]));
        }
        if !merged.announced.is_empty() {
            Self::announced_elsewhere(merged.announced, ctx);
        }
        if reopens || !merged.reopened.is_empty() {
            self.reopen(id, &merged.reopened, ctx);
        }
        if acts {
            self.stop_merged(id, stops, &merged.stopped, ctx);
        }
        self.announce_job(id, ctx);
    }

    /// Merges the tasks of a replica, and returns the changes.
    fn merge_tasks(
        &mut self,
        from: NodeId,
        id: JobId,
        tasks: Vec<TaskReplica>,
        ctx: &mut Ctx<'_>,
    ) -> Merged {
        let mut merged = Merged::default();
        let Some(job) = self.jobs.get_mut(&id) else {
            violated!("cannot merge tasks of {id}: unknown job");
            return merged;
        };
        let acts = job.actor == ctx.me;
        let key = job.queue_key();
        let mut closed = 0;
        for news in tasks {
            let task_id = job.task_id(news.index);
            let Some(task) = job.task(news.index) else {
                continue;
            };
            let placed = !task.state.is_over() && task.state != TaskState::Pending;
            let place = task.node.filter(|_| placed).map(|node| (node, task.epoch));
            if let Some(end) = &news.end
                && news.generation >= task.generation()
                && task.ended.is_some_and(|ended| ended != end.ended)
                && self.replication.uncommitted.remove(task_id)
            {
                merged.announced.push((task.node, task_id, task.epoch));
            }
            if let Some(end) = news
                .end
                .as_ref()
                .filter(|_| news.generation == task.generation())
            {
                let is_kept = !task.state.is_over() || is_better(end, end_state(end), task);
                if let Some(duplicate) = finished_duplicate(job, news.index, end, is_kept, ctx.now)
                {
                    self.liveness.partitions_mut().duplicate(duplicate);
                }
            }
            let joined = join(job, &news);
            let is_retried = |task: &Task| {
                news.end.is_some() && news.generation < task.generation() && !is_service(&job.spec)
            };
            if job
                .task(news.index)
                .is_some_and(|task| outranks(task, &news) || is_retried(task))
            {
                // The sender has recorded a result that loses against the local one.
                self.replication.send_state(from, id, Some(news.index));
            }
            match joined {
                Joined::Same => continue,
                Joined::Changed => {}
                Joined::Halts => merged.stopped.push(news.index),
                Joined::Reopened => merged.reopened.push(news.index),
                Joined::Finished if acts => {
                    closed += 1;
                    let halt = place.map(|(node, epoch)| (node, (task_id, epoch)));
                    merged.halts.extend(halt);
                    self.scheduler.dequeue(&key, news.index);
                }
                Joined::Finished => {}
            }
            if let Some(task) = job.task(news.index) {
                ctx.fx.saves.push(saved::save_task(task_id, task));
            }
            merged.changed.push(news.index);
        }
        self.jobs.remove_open(id, closed);
        merged
    }

    /// Acknowledges uncommitted results without announcing them, because the results of other instances were announced
    /// elsewhere.
    fn announced_elsewhere(ends: Vec<(Option<NodeId>, TaskId, Epoch)>, ctx: &mut Ctx<'_>) {
        for (node, task, epoch) in ends {
            if let Some(node) = node {
                ctx.send_after(node, JobMessage::Noted(vec![(task, epoch, true)]));
            }
        }
    }

    /// Applies a stop request that another owner received.
    fn stop_merged(&mut self, id: JobId, all: bool, tasks: &[u32], ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return violated!("cannot stop {id}: unknown job");
        };
        let indices: SortedSet<u32> = if all {
            (0..job.len()).collect()
        } else {
            tasks.iter().copied().collect()
        };
        if indices.is_empty() {
            return;
        }
        for index in indices {
            let Some(mut task) = self.jobs.get_mut(&id).and_then(|job| job.task_mut(index)) else {
                continue;
            };
            if task.state.is_over() {
                continue;
            }
            task.request_stop();
            if task.state == TaskState::Pending {
                self.finish_task(TaskId { job: id, index }, TaskState::Stopped, None, ctx);
            }
        }
        self.send_halts(id, ctx);
    }
}

/// Merges the numbers of moves of a replica. Returns the tasks that changed.
fn merge_moves(job: &mut Job, moves: Vec<(u32, u32)>, ctx: &mut Ctx<'_>) -> Vec<u32> {
    let mut changed = Vec::new();
    for (index, moves) in moves {
        let id = job.task_id(index);
        if let Some(mut task) = job.task_mut(index)
            && task.merge_moves(moves)
        {
            ctx.fx.saves.push(saved::save_task(id, &task).lazy());
            changed.push(index);
        }
    }
    changed
}

/// Whether both own a job and `one` is to act before `other`.
fn comes_before(one: NodeId, other: NodeId, owners: &[NodeId]) -> bool {
    let rank = |node| owners.iter().position(|owner| *owner == node);
    matches!((rank(one), rank(other)), (Some(a), Some(b)) if a < b)
}

/// The effect of a merge on a task.
pub(in crate::owner) enum Joined {
    Same,
    Changed,
    /// A stop was requested.
    Halts,
    /// The task has newly finished.
    Finished,
    /// The task's recorded result was discarded.
    Reopened,
}

/// Merges another owner's state of a task into the local record.
pub(in crate::owner) fn join(job: &mut Job, news: &TaskReplica) -> Joined {
    let is_restorable = is_service(&job.spec) && !job.is_stopping();
    let Some(mut task) = job.task_mut(news.index) else {
        return Joined::Same;
    };
    let mut joined = Joined::Same;
    // `scale` restores a stopped replica in a later generation. Owners of older versions keep reporting the stop.
    if is_restorable && news.generation.max(task.generation()) > 0 {
        task.cancel_stop();
    } else if news.halting && !task.halting {
        task.request_stop();
        joined = if task.state.is_over() {
            Joined::Changed
        } else {
            Joined::Halts
        };
    }
    if news.generation < task.generation() {
        return joined;
    }
    let was_over = task.state.is_over();
    let later = news.generation > task.generation();
    if later || news.attempts > task.attempts {
        task.merge_attempts(news.attempts);
        if let Joined::Same = joined {
            joined = Joined::Changed;
        }
    }
    if later && job.begin_generation(news.index, news.generation) {
        joined = Joined::Reopened;
    }
    let (Some(end), Some(mut task)) = (&news.end, job.task_mut(news.index)) else {
        return joined;
    };
    let state = end_state(end);
    if task.state.is_over() && !is_better(end, state, &task) {
        return joined;
    }
    task.merge_end(state, end);
    if was_over {
        Joined::Changed
    } else {
        Joined::Finished
    }
}

fn end_state(end: &TaskEnd) -> TaskState {
    if end.outcome.as_ref().is_some_and(|o| o.is_success()) {
        TaskState::Succeeded
    } else if end.stopped {
        TaskState::Stopped
    } else {
        TaskState::Failed
    }
}

/// Whether the local result of a task takes precedence over the one that another owner reports.
fn outranks(task: &Task, news: &TaskReplica) -> bool {
    let end = news.end.as_ref().filter(|_| task.state.is_over());
    end.is_some_and(|end| {
        let theirs = (rank(end_state(end)), Some(end.ended));
        news.generation == task.generation() && (rank(task.state), task.ended) < theirs
    })
}

/// Precedence of task results. Lower wins, so success comes first.
const fn rank(state: TaskState) -> u8 {
    match state {
        TaskState::Succeeded => 0,
        TaskState::Failed => 1,
        _ => 2,
    }
}

/// Chooses between two results from both sides of a partition, identically on all owners: success first, then the
/// earlier one.
fn is_better(end: &TaskEnd, state: TaskState, task: &Task) -> bool {
    let theirs = (rank(state), Some(end.ended), end.epoch);
    let ours = (rank(task.state), task.ended, task.epoch);
    theirs < ours
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;
    use starling_wire::{JobSpec, Outcome, Time};

    use super::*;

    fn job() -> Job {
        let spec = JobSpec {
            count: 2,
            ..JobSpec::default()
        };
        let taker = NodeId([1; 32]);
        Job::new(JobId(1), Arc::new(spec), taker, vec![taker], Time::ZERO)
    }

    fn news() -> impl Strategy<Value = TaskReplica> {
        let end = (0..3_i32, 0..4_u64, 0..3_u64).prop_map(|(code, at, epoch)| TaskEnd {
            outcome: (code < 2).then_some(Outcome::Exited(code)),
            stopped: code == 2,
            ended: Time(at),
            ran_us: None,
            node: None,
            epoch,
        });
        let end = proptest::option::of(end);
        (0..3_u32, 0..3_u32, any::<bool>(), end, 0..3_u32).prop_map(
            |(index, attempts, halting, end, generation)| TaskReplica {
                index,
                attempts,
                halting,
                end,
                generation,
            },
        )
    }

    proptest! {
        #[test]
        fn copies_lead_to_the_same_record_in_any_order(
            mut all in prop::collection::vec(news(), 0..8), turn in 0..8_usize,
        ) {
            let record = |all: &[TaskReplica]| {
                let mut job = job();
                for news in all.iter().chain(all) {
                    join(&mut job, news);
                }
                let tasks = job.tasks.iter();
                let tasks: Vec<_> = tasks
                    .map(|t| (t.state, t.attempts, t.halting, t.outcome.clone(), t.ended, t.generation()))
                    .collect();
                (tasks, job.counts)
            };
            let before = record(&all);
            let turn = turn % all.len().max(1);
            all.rotate_left(turn);
            all.reverse();
            prop_assert_eq!(before, record(&all));
        }
    }
}
