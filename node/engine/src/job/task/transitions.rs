//! Every change to a task.
//!
//! | transition | from | to |
//! | --- | --- | --- |
//! | [`place`](TaskMut::place) | pending | starting |
//! | [`start`](TaskMut::start) | starting | running |
//! | [`adopt`](TaskMut::adopt) | not finished | running |
//! | [`requeue`](TaskMut::requeue), [`step_down`](TaskMut::step_down) | not finished | pending |
//! | [`finish`](TaskMut::finish) | not finished | succeeded, failed or stopped |
//! | [`merge_end`](TaskMut::merge_end) | any | succeeded, failed or stopped |
//! | [`begin_generation`](TaskMut::begin_generation) | finished | pending |
//! | [`restore`](TaskMut::restore) | new | the stored state |
//!
//! The other methods record events that leave the [`TaskState`] unchanged.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use starling_placement::{Decision, Verdict};
use starling_wire::jobs::{Progress, Report};
use starling_wire::replicas::TaskEnd;
use starling_wire::{Epoch, NodeId, Outcome, Time};

use super::{MAX_PRIOR_PLACEMENTS, PriorPlacement, Task, TaskState, is_task_ready};
use crate::job::search_log::SearchLog;
use crate::job::{Counts, bounded};

/// Maximum number of abandoned placements per task that are accepted if they return.
const MAX_ORPHANED: usize = 4;

/// An attempt that lasts this long ends a streak of crashes.
const STABLE_RUN: Duration = Duration::from_secs(300);

/// The fields of a task that survive a restart.
pub(crate) struct StoredTask {
    pub(crate) state: TaskState,
    pub(crate) node: Option<NodeId>,
    pub(crate) epoch: Epoch,
    pub(crate) attempts: u32,
    pub(crate) moves: u32,
    pub(crate) outcome: Option<Outcome>,
    pub(crate) started: Option<Time>,
    pub(crate) ended: Option<Time>,
    pub(crate) ran: Option<Duration>,
    pub(crate) halting: bool,
    pub(crate) generation: u32,
}

/// Write access to a task. It allows only the named transitions, and keeps the job's [`Counts`] correct.
pub(crate) struct TaskMut<'a> {
    task: &'a mut Task,
    counts: &'a mut Counts,
}

impl Deref for TaskMut<'_> {
    type Target = Task;

    fn deref(&self) -> &Task {
        self.task
    }
}

/// Changes of state.
impl<'a> TaskMut<'a> {
    pub(in crate::job) const fn new(task: &'a mut Task, counts: &'a mut Counts) -> Self {
        Self { task, counts }
    }

    const fn set_state(&mut self, state: TaskState) {
        *self.counts.of(self.task.state) -= 1;
        *self.counts.of(state) += 1;
        self.task.state = state;
    }

    /// Assigns the task to a node that has yet to accept it. Without a `decision`, the previous one is kept.
    pub(crate) fn place(
        &mut self,
        node: NodeId,
        epoch: Epoch,
        decision: Option<&Arc<Decision<NodeId>>>,
        search: Option<Arc<SearchLog>>,
    ) {
        self.set_state(TaskState::Starting);
        let task = &mut *self.task;
        (task.node, task.epoch) = (Some(node), epoch);
        (task.outcome, task.started) = (None, None);
        task.fencing.token = 0;
        let status = &mut task.status;
        (status.confirmed, status.leasing) = (false, false);
        (status.began, status.ready_since, status.leaves_at) = (None, None, None);
        (status.health, status.slowed, status.was_ready) = (None, None, false);
        if let Some(decision) = decision {
            (status.decision, status.search) = (Some(Arc::clone(decision)), search);
        }
    }

    /// The host has reported for the first time that the task has been running since `began`.
    pub(crate) const fn start(&mut self, began: Time) {
        self.set_state(TaskState::Running);
        self.task.started = Some(began);
    }

    /// An instance that has been running since `began` was found, after a partition or a restart.
    pub(crate) const fn adopt(&mut self, began: Time) {
        self.start(began);
        self.task.status.began = Some(began);
        (self.task.status.confirmed, self.task.status.first_ready) = (true, None);
    }

    /// The task has lost its placement. Returns the delay before it is placed again: `delay`, or zero if it was withdrawn.
    pub(crate) fn requeue(&mut self, delay: Duration, now: Time) -> Duration {
        self.set_state(TaskState::Pending);
        let was_withdrawn = self.task.status.leaves_at.take().is_some();
        let delay = if was_withdrawn { Duration::ZERO } else { delay };
        self.task.status.pauses_until = Some(now + delay);
        delay
    }

    /// This node no longer acts for the job, and forgets the task's placement.
    pub(crate) fn step_down(&mut self) {
        self.set_state(TaskState::Pending);
        self.task.node = None;
        let status = &mut self.task.status;
        status.retries.retry_node = None;
        (status.decision, status.search) = (None, None);
        (status.leaves_at, status.ready_since) = (None, None);
    }

    /// The task has finished and is not retried.
    pub(crate) fn finish(&mut self, state: TaskState, outcome: Option<Outcome>, now: Time) {
        self.set_state(state);
        (self.task.outcome, self.task.ended) = (outcome, Some(now));
    }

    /// Takes over the result that another owner has recorded.
    pub(crate) fn merge_end(&mut self, state: TaskState, end: &TaskEnd) {
        self.finish(state, end.outcome.clone().map(bounded), end.ended);
        self.task.ran = end.ran_us.map(Duration::from_micros);
        if end.node.is_some_and(|node| self.node != Some(node)) {
            // The start was that of a duplicate.
            (self.task.node, self.task.started) = (end.node, None);
        }
        self.task.epoch = self.task.epoch.max(end.epoch);
    }

    /// Begins a later generation, which discards a recorded result. Returns whether there was one.
    pub(in crate::job) fn begin_generation(&mut self, generation: u32) -> bool {
        self.task.fencing.generation = generation;
        let was_over = self.state.is_over();
        if was_over {
            self.set_state(TaskState::Pending);
            (self.task.outcome, self.task.ended, self.task.ran) = (None, None, None);
            self.task.node = None;
        }
        was_over
    }

    /// Replaces the task by its stored state.
    pub(crate) fn restore(&mut self, stored: StoredTask) {
        self.set_state(stored.state);
        *self.task = Task {
            state: stored.state,
            node: stored.node,
            epoch: stored.epoch,
            attempts: stored.attempts,
            moves: stored.moves,
            outcome: stored.outcome,
            started: stored.started,
            ended: stored.ended,
            ran: stored.ran,
            halting: stored.halting,
            ..Task::new()
        };
        self.task.fencing.generation = stored.generation;
    }
}

/// Requests to stop or to move.
impl TaskMut<'_> {
    pub(crate) const fn request_stop(&mut self) {
        self.task.halting = true;
    }

    pub(crate) const fn cancel_stop(&mut self) {
        self.task.halting = false;
    }

    /// Takes the placement out of service. It is stopped at `at`.
    pub(crate) const fn withdraw(&mut self, at: Time) {
        self.task.withdraw(at);
    }

    pub(crate) const fn cancel_withdrawal(&mut self) {
        self.task.status.leaves_at = None;
    }

    /// Detaches the placement on `node`, which keeps running until its replacement is ready.
    pub(crate) fn begin_move(&mut self, node: NodeId, reason: String, now: Time) {
        self.release_placement(node, reason, now);
        self.task.status.ready_since = None;
    }

    /// Restores the status of the `old` placement, which is adopted next.
    pub(crate) fn cancel_move(&mut self, old: &Task) {
        let status = &mut self.task.status;
        // The overlap was intended, so it is not recorded as a duplicate.
        status.confirmed = false;
        status.health = old.health;
        (status.ready_since, status.leaves_at) = (old.ready_since, None);
        (status.decision, status.search) = (old.decision.clone(), old.search.clone());
    }
}

/// Reports of hosts.
impl TaskMut<'_> {
    /// Records whether the host waits for a lease before it starts the task.
    pub(crate) const fn await_lease(&mut self, is_waiting: bool) {
        self.task.status.leasing = is_waiting;
    }

    /// The current placement has been running since `began`.
    pub(crate) fn confirm(&mut self, report: &Report, is_checked: bool, began: Time, now: Time) {
        let was_ready = self.was_ready;
        self.note_checks(report, is_checked, began, now);
        let status = &mut self.task.status;
        if !was_ready {
            status.first_ready = status.ready_since;
        }
        (status.confirmed, status.leasing) = (true, false);
        status.began = Some(began);
        status.progress = report.progress;
        status.slowed = report.slowed.map(|slowed| (slowed, now));
        let fencing = &mut self.task.fencing;
        fencing.highest_epoch = fencing.highest_epoch.max(report.token);
        fencing.token = fencing.token.max(report.token);
    }

    /// See [`Task::note_checks`].
    pub(crate) fn note_checks(
        &mut self,
        report: &Report,
        is_checked: bool,
        began: Time,
        now: Time,
    ) {
        self.task.note_checks(report, is_checked, began, now);
    }

    pub(crate) const fn note_progress(&mut self, progress: Option<Progress>) {
        self.task.status.progress = progress;
    }

    /// The placement with this epoch has ended. Delayed reports about it are ignored from now on.
    pub(crate) fn note_ended(&mut self, epoch: Epoch) {
        self.task.fencing.ended_epoch = self.ended_epoch().max(epoch);
    }

    /// Adds an entry to the task's history.
    pub(crate) fn add_history(&mut self, at: Time, node: NodeId, why: String) {
        let past = &mut self.task.status.past;
        if past.len() == MAX_PRIOR_PLACEMENTS {
            past.remove(0);
        }
        past.push(PriorPlacement { at, node, why });
    }
}

/// Attempts and retries.
impl TaskMut<'_> {
    /// An attempt has ended after `ran`. Consecutive attempts shorter than `reset` increase the retry delay.
    pub(crate) fn end_attempt(&mut self, ran: Duration, reset: Duration, is_clean_exit: bool) {
        self.task.attempts = self.attempts.saturating_add(1);
        self.task.ran = Some(ran);
        self.task.status.ready_since = None;
        self.task.status.crash_streak = match is_clean_exit {
            true => 0,
            false if ran >= STABLE_RUN => 1,
            false => self.crash_streak.saturating_add(1),
        };
        let retries = &mut self.task.status.retries;
        retries.clean_exits = retries.clean_exits.saturating_add(is_clean_exit.into());
        retries.not_started = 0;
        if ran >= reset {
            retries.short_runs = 0;
        }
        retries.short_runs = retries.short_runs.saturating_add(1);
    }

    /// The task's program has exited, perhaps before its start was reported.
    pub(crate) const fn note_exit(&mut self) {
        self.task.status.retries.has_exited = true;
    }

    /// The task could not start. Returns the number of consecutive such failures.
    pub(crate) const fn fail_to_start(&mut self) -> u32 {
        self.task.status.retries.not_started += 1;
        self.task.status.retries.not_started
    }

    /// The attempt on `node` is followed by another one, on the same node if `stays`.
    pub(crate) fn plan_retry(&mut self, node: NodeId, stays: bool, reason: String, now: Time) {
        self.task.epoch += 1;
        self.task.status.retries.retry_node = stays.then_some(node);
        self.add_history(now, node, reason);
    }

    pub(crate) const fn take_retry_node(&mut self) -> Option<NodeId> {
        self.task.status.retries.retry_node.take()
    }

    /// Takes over the number of attempts that another owner has recorded.
    pub(crate) const fn merge_attempts(&mut self, attempts: u32) {
        self.task.attempts = attempts;
    }

    /// The job's framework has launched the task, which is its only attempt.
    pub(crate) const fn launch(&mut self) {
        self.task.attempts = 1;
    }

    /// Gives a restored or retried task all its attempts back.
    pub(crate) const fn reset_attempts(&mut self) {
        self.task.attempts = 0;
        self.task.status.crash_streak = 0;
        self.task.status.retries.short_runs = 0;
        self.task.status.retries.not_started = 0;
    }
}

/// Changes of placement, and fencing.
impl TaskMut<'_> {
    /// Gives up the placement on `node` without using an attempt. Later reports with its epoch no longer match.
    pub(crate) fn release_placement(&mut self, node: NodeId, reason: String, now: Time) {
        self.task.moves = self.moves.saturating_add(1);
        self.retire_placement(node, reason, now);
    }

    /// Counts a placement that was evicted during a handover, before this owner knew of it. Returns whether it is new.
    pub(crate) fn count_unseen_move(&mut self, epoch: Epoch) -> bool {
        let is_new =
            self.state == TaskState::Pending && epoch > self.epoch.max(self.highest_epoch());
        if is_new {
            self.task.fencing.highest_epoch = epoch;
            self.task.moves = self.moves.saturating_add(1);
        }
        is_new
    }

    /// Takes over a greater number of moves that another owner has recorded. Returns whether it was greater.
    pub(crate) fn merge_moves(&mut self, moves: u32) -> bool {
        let before = self.moves;
        self.task.moves = before.max(moves);
        moves > before
    }

    /// Ends the placement on `node` without counting that as a move.
    pub(crate) fn retire_placement(&mut self, node: NodeId, reason: String, now: Time) {
        self.task.epoch += 1;
        self.task.status.crash_streak = 0;
        self.add_history(now, node, reason);
    }

    /// Gives up the placement on an unreachable `node`. It is accepted again if it returns.
    pub(crate) fn abandon_placement(&mut self, node: NodeId, reason: String, now: Time) {
        self.task.moves = self.moves.saturating_add(1);
        self.remember_orphan(node, self.epoch);
        self.add_history(now, node, reason);
    }

    /// Makes another placement the current one. Returns the previous one if it is on another node.
    pub(crate) fn switch_placement(
        &mut self,
        node: NodeId,
        epoch: Epoch,
    ) -> Option<(NodeId, Epoch)> {
        self.forget_orphan(node, epoch);
        let mut candidates = self.decision.iter().flat_map(|it| &it.candidates);
        if !candidates.any(|it| it.node == node && it.verdict == Verdict::Chosen) {
            // Another owner has made this placement.
            (self.task.status.decision, self.task.status.search) = (None, None);
        }
        let before = std::mem::replace(&mut self.task.epoch, epoch);
        self.task.fencing.highest_epoch = self.highest_epoch().max(before).max(epoch);
        let old = self.task.node.replace(node).filter(|old| *old != node)?;
        Some((old, before))
    }

    /// A duplicate placement is being stopped.
    pub(crate) fn reject_duplicate(&mut self, node: NodeId, epoch: Epoch) {
        self.forget_orphan(node, epoch);
        self.task.fencing.highest_epoch = self.highest_epoch().max(epoch);
    }

    /// Gives the current placement a token above all epochs that were seen.
    pub(crate) const fn fence(&mut self, token: Epoch) {
        self.task.fencing.token = token;
        self.task.fencing.highest_epoch = token;
    }

    /// Records a placement that may return.
    pub(crate) fn remember_orphan(&mut self, node: NodeId, epoch: Epoch) {
        let orphaned = &mut self.task.fencing.orphaned;
        orphaned.retain(|(other, _)| *other != node);
        if orphaned.len() == MAX_ORPHANED {
            orphaned.remove(0);
        }
        orphaned.push((node, epoch));
    }

    pub(crate) fn forget_orphan(&mut self, node: NodeId, epoch: Epoch) {
        self.task
            .fencing
            .orphaned
            .retain(|orphan| *orphan != (node, epoch));
    }
}

/// Changes that also apply to the detached old placement of a move, which no job counts.
impl Task {
    /// Takes the placement out of service. It is stopped at `at`.
    pub(crate) const fn withdraw(&mut self, at: Time) {
        self.status.leaves_at = Some(at);
    }

    /// Updates health and readiness. A task without checks is ready from the time it `began`.
    pub(crate) fn note_checks(
        &mut self,
        report: &Report,
        is_checked: bool,
        began: Time,
        now: Time,
    ) {
        self.status.health = report.health;
        let since = match (is_checked, report.health) {
            (false, None) => Some(began),
            _ => is_task_ready(is_checked, report.ready, report.health).then_some(now),
        };
        self.status.ready_since = since.map(|since| self.ready_since.unwrap_or(since));
        self.status.was_ready |= since.is_some();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId([1; 32]);
    const B: NodeId = NodeId([2; 32]);
    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn neither_a_failed_check_nor_a_partition_counts_as_time_to_start() {
        use crate::testing::{at, task};
        let (mut one, mut counts) = pending();
        let mut one = TaskMut::new(&mut one, &mut counts);
        one.place(A, 1, None, None);
        one.start(at(0));
        let mut report = Report::ended(task(1, 0), 1, starling_wire::jobs::Phase::Running);
        for (second, is_ready) in [(1, false), (3, true), (50, false), (60, true)] {
            report.ready = Some(is_ready);
            one.confirm(&report, true, at(0), at(second));
        }
        assert_eq!(
            (one.first_ready, one.ready_since),
            (Some(at(3)), Some(at(60)))
        );
        one.adopt(at(0));
        one.confirm(&report, true, at(0), at(400));
        assert_eq!(one.first_ready, None);
    }

    fn pending() -> (Task, Counts) {
        (
            Task::new(),
            Counts {
                pending: 1,
                ..Counts::default()
            },
        )
    }

    #[test]
    fn counts_follow_the_task_through_its_life() {
        let (mut task, mut counts) = pending();
        let mut task = TaskMut::new(&mut task, &mut counts);
        task.place(A, 1, None, None);
        assert_eq!((task.counts.pending, task.counts.starting), (0, 1));
        task.start(Time(5));
        assert_eq!((task.counts.running, task.started), (1, Some(Time(5))));
        task.finish(TaskState::Failed, Some(Outcome::Exited(1)), Time(9));
        assert_eq!((task.counts.open(), task.counts.failed), (0, 1));
        assert!(task.begin_generation(1));
        assert_eq!((task.node, task.ended), (None, None));
        assert_eq!(*task.counts, pending().1);
    }

    #[test]
    fn the_result_of_another_node_does_not_get_the_start_of_a_duplicate() {
        for (node, started) in [(A, Some(Time(5))), (B, None)] {
            let (mut task, mut counts) = pending();
            let mut task = TaskMut::new(&mut task, &mut counts);
            task.place(A, 2, None, None);
            task.start(Time(5));
            let end = TaskEnd {
                outcome: Some(Outcome::Exited(0)),
                stopped: false,
                ended: Time(4),
                ran_us: None,
                node: Some(node),
                epoch: 1,
            };
            task.merge_end(TaskState::Succeeded, &end);
            assert_eq!((task.node, task.started), (Some(node), started));
        }
    }

    #[test]
    fn a_withdrawn_task_is_requeued_without_delay() {
        let (mut task, mut counts) = pending();
        let mut task = TaskMut::new(&mut task, &mut counts);
        task.place(A, 1, None, None);
        assert_eq!(task.requeue(SECOND, Time::ZERO), SECOND);
        task.place(A, 2, None, None);
        task.withdraw(Time(1));
        assert_eq!(task.requeue(SECOND, Time::ZERO), Duration::ZERO);
        assert_eq!((task.state, task.leaves_at), (TaskState::Pending, None));
    }

    #[test]
    fn an_abandoned_placement_can_displace_its_replacement() {
        let (mut task, mut counts) = pending();
        let mut task = TaskMut::new(&mut task, &mut counts);
        task.place(A, 1, None, None);
        task.abandon_placement(A, String::new(), Time(1));
        task.requeue(Duration::ZERO, Time(1));
        task.place(B, 2, None, None);
        assert!(task.has_orphan(A, 1));
        assert_eq!(task.switch_placement(A, 1), Some((B, 2)));
        assert!(!task.has_orphan(A, 1));
        assert_eq!((task.epoch, task.highest_epoch(), task.moves), (1, 2, 1));
    }

    #[test]
    fn a_long_attempt_resets_the_retry_delay() {
        let (mut task, mut counts) = pending();
        let mut task = TaskMut::new(&mut task, &mut counts);
        task.end_attempt(Duration::ZERO, SECOND, false);
        task.end_attempt(Duration::ZERO, SECOND, false);
        assert_eq!(task.short_runs(), 2);
        task.end_attempt(SECOND, SECOND, true);
        assert_eq!(
            (task.short_runs(), task.attempts, task.crashes()),
            (1, 3, 2)
        );
    }
}
