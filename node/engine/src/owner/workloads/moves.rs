//! Replacing single replicas of a service: those on a node that is evacuated, one that a user has stopped, and one
//! that is rebalanced or moved for its target.
//!
//! A move follows the job's `update` settings. With start-first the task is placed again under the same index while its
//! old placement keeps running; that placement is then tracked here and not in the task. Moves are soft state: a host
//! repeats its request, and a new acting owner treats two placements of a task as duplicates.

use std::time::Duration;

use starling_placement::Priority;
use starling_placement::select::is_free;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::job::Partition;
use starling_wire::jobs::{JobMessage, MAX_TASKS, Phase, Report};
use starling_wire::update::Order;
use starling_wire::{Epoch, JobId, JobSpec, NodeId, TaskId, Time, Update};

use super::reports::Note;
use crate::config::RESEND_DELAY;
use crate::context::Ctx;
use crate::demand::need_of;
use crate::effect::{CommandError, EventKind, Reply};
use crate::job::{Job, JobState, Task, TaskState};
use crate::owner::Owner;
use crate::owner::events::emit;
use crate::owner::sets::DRAIN_NOTICE;
use crate::owner::timers::Timer;
use crate::replicas::{DRAIN_PERIOD, destinations, is_service, takes_connections};

/// Interval at which moves are advanced.
const STEP_INTERVAL: Duration = Duration::from_millis(250);
/// Time after which a replacement that has found no capacity counts as stuck.
const CAPACITY_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of failed attempts after which a replacement counts as stuck.
const MAX_ATTEMPTS: u32 = 3;

/// The cause of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::owner) enum MoveReason {
    Evacuated,
    Stopped,
    Rebalanced,
    /// Another node has more capacity or speed for a replica.
    Improved,
    /// A task with a deadline finishes sooner if it starts again elsewhere.
    Straggling,
}

impl MoveReason {
    pub(super) const fn text(self) -> &'static str {
        match self {
            Self::Evacuated => "its node is draining",
            Self::Stopped => "it was stopped on request and is being replaced",
            Self::Rebalanced => "the replicas are being spread evenly",
            Self::Improved => "another node serves its target better",
            Self::Straggling => "it is late, and finishes sooner on another node",
        }
    }
}

/// The state of the old placement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// In service until the replacement is ready.
    Serving,
    /// Out of service. The next halt is sent at this time.
    Withdrawn(Time),
    Ended,
}

#[derive(Debug)]
struct Move {
    node: NodeId,
    /// The task as it was on `node`.
    old: Task,
    stage: Stage,
    since: Time,
    reason: MoveReason,
    /// The host is shutting down and cannot wait for a stuck replacement.
    urgent: bool,
    /// The host's latest request included this placement.
    requested: bool,
}

impl Move {
    fn new(node: NodeId, old: &Task, reason: MoveReason, now: Time) -> Self {
        Self {
            node,
            old: old.clone(),
            stage: Stage::Serving,
            since: now,
            reason,
            urgent: false,
            requested: true,
        }
    }

    /// Whether the old placement is still the task's own, as it is with stop-first until it has ended.
    fn is_current(&self, task: &Task) -> bool {
        task.state.is_placed() && task.node == Some(self.node) && task.epoch == self.old.epoch
    }

    fn withdraw(&mut self, spec: &JobSpec, now: Time) {
        let has_clients = self.old.ready_since.is_some() && takes_connections(spec);
        let at = if has_clients { now + DRAIN_PERIOD } else { now };
        self.stage = Stage::Withdrawn(at);
        self.old.withdraw(at);
    }
}

/// The state of the task that takes over from an old placement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Replacement {
    Coming,
    /// It finds no capacity, or keeps failing.
    Stuck,
    /// It has been ready for the job's `update.watch`.
    Ready,
    /// The job was stopped, scaled down or updated.
    Unneeded,
}

/// The moves in progress, at most one for each task.
#[derive(Debug, Default)]
pub(in crate::owner) struct Moves {
    all: SortedMap<TaskId, Move>,
    /// The members of sets whose hosts ask for a move, each with its host and the time of the first request.
    notices: SortedMap<TaskId, (NodeId, Time)>,
}

impl Moves {
    fn of_job(&self, job: JobId) -> impl Iterator<Item = (&TaskId, &Move)> {
        let task = |index| TaskId { job, index };
        self.all.range(task(0)..=task(u32::MAX))
    }

    pub(super) fn contains(&self, id: TaskId) -> bool {
        self.all.contains_key(&id)
    }

    /// Whether the old placement of a task has not ended yet.
    pub(in crate::owner) fn is_vacating(&self, id: TaskId) -> bool {
        self.all.get(&id).is_some_and(|it| it.stage != Stage::Ended)
    }

    /// Whether a placement on `node` waits for its replacement to be placed. A claim there would stop it.
    pub(in crate::owner) fn awaits_replacement(&self, job: &Job, node: &NodeId) -> bool {
        self.of_job(job.id).any(|(id, it)| {
            (it.node, it.stage) == (*node, Stage::Serving)
                && job
                    .task(id.index)
                    .is_some_and(|task| task.state == TaskState::Pending)
        })
    }

    /// Number of a job's old placements that still run, and whose replacements are not placed.
    pub(in crate::owner) fn unreplaced(&self, job: &Job) -> usize {
        let is_pending = |id: &TaskId| {
            job.task(id.index)
                .is_some_and(|it| it.state == TaskState::Pending)
        };
        self.of_job(job.id)
            .filter(|(id, it)| it.stage != Stage::Ended && is_pending(id))
            .count()
    }

    pub(super) fn has_job(&self, job: JobId) -> bool {
        self.of_job(job).next().is_some()
    }

    pub(super) fn is_rebalancing(&self, job: JobId) -> bool {
        self.of_job(job)
            .any(|(_, entry)| entry.reason == MoveReason::Rebalanced)
    }

    /// Why this placement was stopped, if a move stopped it.
    pub(super) fn reason(&self, id: TaskId, epoch: Epoch) -> Option<MoveReason> {
        let found = self.all.get(&id).filter(|found| found.old.epoch == epoch);
        found.map(|found| found.reason)
    }

    /// The placements that are out of service and have not ended.
    pub(super) fn withdrawn(&self) -> impl Iterator<Item = (TaskId, Epoch)> {
        let all = self.all.iter();
        all.filter(|(_, entry)| matches!(entry.stage, Stage::Withdrawn(_)))
            .map(|(id, entry)| (*id, entry.old.epoch))
    }

    pub(super) fn forget_job(&mut self, job: JobId) {
        self.all.retain(|id, _| id.job != job);
        self.notices.retain(|id, _| id.job != job);
    }
}

/// A job's update settings. Without any, a task that is not checked and takes no connections is not watched.
fn settings(spec: &JobSpec) -> Update {
    let is_watched = takes_connections(spec) || spec.health.is_some();
    match spec.update.as_deref() {
        Some(update) => update.clone(),
        None if is_watched => Update::default(),
        None => Update {
            watch_ms: 0,
            ..Update::default()
        },
    }
}

impl Owner {
    /// The old placement of a task, as long as it represents the task.
    pub(crate) fn outgoing(&self, id: TaskId) -> Option<&Task> {
        let entry = self.workloads.moves.all.get(&id)?;
        let task = self.jobs.task(id)?;
        let represents = entry.stage == Stage::Serving || entry.is_current(task);
        (represents && !task.state.is_over()).then_some(&entry.old)
    }

    /// A host lists the placements that it wants moved. The list replaces its earlier one.
    pub(in crate::owner) fn on_evacuate(
        &mut self,
        from: NodeId,
        mut tasks: Vec<(TaskId, Epoch)>,
        urgent: bool,
        ctx: &mut Ctx<'_>,
    ) {
        tasks.truncate(MAX_TASKS);
        for (id, entry) in &mut self.workloads.moves.all {
            if entry.node == from {
                entry.requested = tasks.contains(&(*id, entry.old.epoch));
                entry.urgent |= urgent;
            }
        }
        let is_current =
            |id: &TaskId, host: NodeId| host != from || tasks.iter().any(|it| it.0 == *id);
        self.workloads
            .moves
            .notices
            .retain(|id, it| is_current(id, it.0));
        // Cancels first: a host that has stopped draining is about to offer its capacity to the replacement.
        self.advance_moves(ctx);
        let mut misdirected = SortedSet::new();
        for (id, epoch) in tasks {
            match self.jobs.get(&id.job) {
                Some(job) if job.actor == ctx.me => self.begin_move(from, id, epoch, urgent, ctx),
                Some(job) if ctx.is_alive(&job.actor) => drop(misdirected.insert(id.job)),
                _ => {}
            }
        }
        self.redirect(from, &misdirected, ctx);
    }

    fn begin_move(
        &mut self,
        from: NodeId,
        id: TaskId,
        epoch: Epoch,
        urgent: bool,
        ctx: &mut Ctx<'_>,
    ) {
        let Some(job) = self.jobs.get(&id.job) else {
            return;
        };
        let runs = |task: &&Task| {
            let is_there = task.node == Some(from) && task.epoch == epoch;
            is_there && task.state == TaskState::Running && task.leaves_at.is_none()
        };
        // A handover would lose the move, so the next acting owner begins it.
        let is_free = job.role.paused_until().is_none() && !self.replication.is_handing_over();
        let is_wanted = job.state == JobState::Active && is_service(&job.spec);
        let Some(task) = job.task(id.index).filter(runs) else {
            return;
        };
        if !is_free || !is_wanted || self.workloads.moves.contains(id) {
            return;
        }
        if job.spec.sharing.set.is_some() && !urgent {
            let notice = self
                .workloads
                .moves
                .notices
                .entry(id)
                .or_insert((from, ctx.now));
            if ctx.now < notice.1 + DRAIN_NOTICE {
                return;
            }
        }
        let update = settings(&job.spec);
        let budget = job.spec.sharing.max_unavailable.unwrap_or(update.at_once);
        if self.moves_in_progress(job, urgent, ctx.now) >= update.at_once.max(budget) as usize {
            return;
        }
        let has_room = self.has_destination(job, from, !urgent, ctx);
        if !has_room && !urgent && job.spec.sharing.max_unavailable.is_none() {
            return;
        }
        let mut entry = Move {
            urgent,
            ..Move::new(from, task, MoveReason::Evacuated, ctx.now)
        };
        // A shared path lets the task move, but two instances would damage it.
        let is_exclusive = job.spec.partition == Partition::Stop
            || job.spec.binding_volumes().next().is_some()
            || (job.has_one_replica() && job.spec.writes_host_path());
        if has_room && !is_exclusive && update.order != Order::StopFirst {
            self.start_replacement(id, entry, ctx);
        } else if urgent
            || task.ready_since.is_none()
            || self
                .unavailable(job)
                .saturating_add(self.unavailable_siblings(job, ctx))
                < budget
        {
            entry.withdraw(&job.spec, ctx.now);
            self.add_move(id, entry, ctx);
        }
    }

    /// Whether a node other than `from` has free capacity for a replica or, with `preempts`, tasks that it might preempt.
    fn has_destination(&self, job: &Job, from: NodeId, preempts: bool, ctx: &Ctx<'_>) -> bool {
        let need = need_of(&job.spec);
        // A replica that stops first would be down if no task can be preempted.
        let overlaps =
            job.spec.partition == Partition::Keep && settings(&job.spec).order != Order::StopFirst;
        let preempts = preempts && overlaps && job.spec.priority() > Priority::Batch;
        destinations(&job.spec, from, ctx).any(|known| {
            let own = self
                .scheduler
                .placements()
                .at(&known.node)
                .filter(|task| task.job == job.id)
                .count();
            (is_free(&need, &known) || (preempts && known.load.running as usize > own))
                && self
                    .scheduler
                    .port_taken(job, &known.node, &self.jobs)
                    .is_none()
        })
    }

    /// Number of a service's replicas that are not in service.
    pub(super) fn unavailable(&self, job: &Job) -> u32 {
        let tasks = (0..)
            .zip(&job.tasks)
            .map(|(index, task)| self.outgoing(job.task_id(index)).unwrap_or(task));
        let serving = tasks.filter(|it| {
            it.state == TaskState::Running && it.ready_since.is_some() && it.leaves_at.is_none()
        });
        job.wanted()
            .saturating_sub(u32::try_from(serving.count()).unwrap_or(u32::MAX))
    }

    /// Moves a task to a better node. A replica keeps running until its replacement is ready.
    pub(in crate::owner) fn begin_voluntary_move(
        &mut self,
        id: TaskId,
        reason: MoveReason,
        ctx: &mut Ctx<'_>,
    ) {
        let Some(job) = self.jobs.get_mut(&id.job) else {
            return;
        };
        let entry = job
            .task(id.index)
            .and_then(|task| Some(Move::new(task.node?, task, reason, ctx.now)));
        if let Some(mut entry) = entry {
            job.note_moved_off(entry.node, ctx.now);
            job.asks_hosts = true;
            if reason == MoveReason::Straggling {
                entry.withdraw(&job.spec, ctx.now);
                return self.add_move(id, entry, ctx);
            }
            self.start_replacement(id, entry, ctx);
        }
    }

    /// Places a task again while its old placement keeps running.
    fn start_replacement(&mut self, id: TaskId, entry: Move, ctx: &mut Ctx<'_>) {
        let reason = entry.reason.text();
        if let Some(mut task) = self.jobs.task_mut(id) {
            task.begin_move(entry.node, reason.to_owned(), ctx.now);
        }
        let detail = format!("{reason}; it runs until its replacement is ready");
        emit(ctx, EventKind::TaskDisplaced, id, Some(entry.node), detail);
        self.replicate_task(id, ctx.me);
        self.reschedule(id, Duration::ZERO, ctx);
        self.add_move(id, entry, ctx);
    }

    /// Stops the placement of one replica. The task is placed again when that placement has ended.
    pub(super) fn replace_task(
        &mut self,
        id: TaskId,
        ctx: &mut Ctx<'_>,
    ) -> Result<Reply, CommandError> {
        let job = self.jobs.get(&id.job).filter(|job| job.actor == ctx.me);
        let job = job.ok_or(CommandError::UnknownJob(id.job))?;
        let task = job.task(id.index).ok_or(CommandError::UnknownTask(id))?;
        match self.workloads.moves.all.get_mut(&id) {
            Some(entry) if entry.stage == Stage::Serving => {
                entry.withdraw(&job.spec, ctx.now);
                return Ok(Reply::Stopping(1));
            }
            Some(entry) if entry.stage != Stage::Ended => {
                return Err(CommandError::Over {
                    what: format!("task {}", crate::text::task_name(id, Some(&job.spec))),
                    state: "being stopped".to_owned(),
                });
            }
            _ => {}
        }
        let Some(node) = task.node.filter(|_| task.state.is_placed()) else {
            return Ok(Reply::Stopping(0));
        };
        if self.liveness.absent_since(&node).is_some() {
            self.displace(id, node, ctx);
            return Ok(Reply::Stopping(1));
        }
        let mut entry = Move::new(node, task, MoveReason::Stopped, ctx.now);
        entry.withdraw(&job.spec, ctx.now);
        self.add_move(id, entry, ctx);
        Ok(Reply::Stopping(1))
    }

    fn add_move(&mut self, id: TaskId, entry: Move, ctx: &mut Ctx<'_>) {
        self.workloads.moves.all.insert(id, entry);
        self.advance_move(id, ctx);
        self.ensure_moves_timer(ctx.now);
    }

    /// The number of a job's moves whose replacement is not ready yet.
    pub(super) fn moves_in_progress(&self, job: &Job, skip_stuck: bool, now: Time) -> usize {
        let counts = |(id, entry): &(&TaskId, &Move)| match self.replacement(job, **id, entry, now)
        {
            Replacement::Coming => true,
            Replacement::Stuck => !skip_stuck,
            Replacement::Ready | Replacement::Unneeded => false,
        };
        self.workloads.moves.of_job(job.id).filter(counts).count()
    }

    /// Whether a handover of the job would interrupt a move that is going to finish.
    pub(in crate::owner) fn is_moving(&self, job: &Job, now: Time) -> bool {
        self.moves_in_progress(job, true, now) > 0
            || self.workloads.moves.of_job(job.id).any(|(id, entry)| {
                let is_halted = entry
                    .old
                    .leaves_at
                    .is_some_and(|at| at + STEP_INTERVAL < now);
                let is_stuck = self.replacement(job, *id, entry, now) == Replacement::Stuck;
                !is_halted && !is_stuck && entry.stage != Stage::Ended
            })
    }

    fn replacement(&self, job: &Job, id: TaskId, entry: &Move, now: Time) -> Replacement {
        let is_wanted = |task: &&Task| job.state == JobState::Active && !task.state.is_over();
        let Some(task) = job.task(id.index).filter(is_wanted) else {
            return Replacement::Unneeded;
        };
        if entry.is_current(task) {
            return Replacement::Coming;
        }
        let is_pending = task.state == TaskState::Pending;
        let staying = job.placed().filter(|(_, it)| it.leaves_at.is_none());
        if is_pending
            && self
                .replica_limit(job)
                .is_some_and(|limit| staying.count() >= limit as usize)
        {
            return Replacement::Unneeded;
        }
        let watch = Duration::from_millis(settings(&job.spec).watch_ms);
        let is_ready = task.ready_since.is_some_and(|since| since + watch <= now);
        if task.state == TaskState::Running && is_ready {
            return Replacement::Ready;
        }
        let is_blocked = self.scheduler.lacks_capacity(&job.queue_key());
        let lacks_room = is_pending && is_blocked && entry.since + CAPACITY_TIMEOUT <= now;
        if lacks_room || task.attempts >= entry.old.attempts.saturating_add(MAX_ATTEMPTS) {
            return Replacement::Stuck;
        }
        Replacement::Coming
    }

    fn ensure_moves_timer(&mut self, now: Time) {
        if !self.workloads.moves.all.is_empty() {
            self.workloads
                .set_timer(now + STEP_INTERVAL, Timer::Moves, &mut self.timers);
        }
    }

    pub(in crate::owner) fn on_moves_due(&mut self, ctx: &mut Ctx<'_>) {
        self.advance_moves(ctx);
        self.rebalance_requested(ctx);
        self.ensure_moves_timer(ctx.now);
    }

    fn advance_moves(&mut self, ctx: &mut Ctx<'_>) {
        let tasks: Vec<TaskId> = self.workloads.moves.all.keys().copied().collect();
        for id in tasks {
            self.advance_move(id, ctx);
        }
    }

    fn advance_move(&mut self, id: TaskId, ctx: &mut Ctx<'_>) {
        let Some(mut entry) = self.workloads.moves.all.remove(&id) else {
            return;
        };
        let Some(job) = self.jobs.get(&id.job).filter(|job| job.actor == ctx.me) else {
            return;
        };
        let replacement = self.replacement(job, id, &entry, ctx.now);
        let is_done = matches!(replacement, Replacement::Ready | Replacement::Unneeded);
        let within = Duration::from_millis(settings(&job.spec).within_ms);
        let is_late = entry.since + within <= ctx.now;
        let is_pending = job
            .task(id.index)
            .is_some_and(|task| !task.state.is_placed());
        let is_futile = matches!(entry.reason, MoveReason::Rebalanced | MoveReason::Improved)
            && replacement == Replacement::Stuck;
        match entry.stage {
            Stage::Serving if job.state != JobState::Active => {
                entry.stage = Stage::Withdrawn(ctx.now);
            }
            Stage::Serving if is_done => entry.withdraw(&job.spec, ctx.now),
            Stage::Serving if entry.urgent && (is_late || replacement == Replacement::Stuck) => {
                entry.withdraw(&job.spec, ctx.now);
            }
            Stage::Serving if is_late || is_futile || (is_pending && !entry.requested) => {
                return self.cancel_move(id, &entry, ctx);
            }
            Stage::Ended if is_done || is_late => return,
            _ => {}
        }
        if matches!(entry.stage, Stage::Withdrawn(at) if at <= ctx.now) {
            ctx.send(entry.node, JobMessage::Halt(vec![(id, entry.old.epoch)]));
            entry.stage = Stage::Withdrawn(ctx.now + RESEND_DELAY);
        }
        self.workloads.moves.all.insert(id, entry);
    }

    /// Makes the old placement the task's own again, and stops the replacement.
    fn cancel_move(&mut self, id: TaskId, entry: &Move, ctx: &mut Ctx<'_>) {
        let old = &entry.old;
        if let Some(mut task) = self.jobs.task_mut(id) {
            task.cancel_move(old);
        }
        self.adopt(
            entry.node,
            id,
            (old.epoch, old.began().unwrap_or(ctx.now)),
            ctx,
        );
    }

    /// Handles a report about the old placement of a move. Returns `None` if the report concerns the task itself.
    pub(super) fn report_outgoing(
        &mut self,
        from: NodeId,
        report: &Report,
        now: Time,
    ) -> Option<Note> {
        let entry = self.workloads.moves.all.get_mut(&report.task)?;
        if entry.node != from || entry.old.epoch != report.epoch {
            return None;
        }
        let job = self.jobs.get_mut(&report.task.job)?;
        let is_checked = job.spec.has_ready_check();
        let mut task = job.task_mut(report.task.index)?;
        let has_ended = matches!(report.phase, Phase::Ended { .. });
        if has_ended {
            entry.stage = Stage::Ended;
        } else {
            let began = now - Duration::from_millis(report.age_ms);
            entry.old.note_checks(report, is_checked, began, now);
        }
        // The end that finished a task is acknowledged only when another owner has it on disk.
        if task.node == Some(from) && task.epoch == report.epoch {
            return None;
        }
        if has_ended {
            task.note_ended(report.epoch);
        }
        Some(Note::Noted(has_ended))
    }

    /// A node is dead or has left. An old placement there is handled like any other if the node returns with it.
    pub(in crate::owner) fn forget_moves_at(&mut self, node: NodeId) {
        let jobs = &mut self.jobs;
        self.workloads.moves.all.retain(|id, entry| {
            let task = jobs.get_mut(&id.job).and_then(|job| job.task_mut(id.index));
            if let Some(mut task) =
                task.filter(|_| entry.node == node && entry.stage == Stage::Serving)
            {
                task.remember_orphan(node, entry.old.epoch);
            }
            entry.node != node
        });
    }
}
