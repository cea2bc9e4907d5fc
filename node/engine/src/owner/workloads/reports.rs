//! Reports of hosts about the placements that they hold.

use std::sync::Arc;
use std::time::Duration;

use starling_sorted::SortedSet;
use starling_wire::jobs::{JobMessage, MAX_TASKS, Phase, Report, Slowed};
use starling_wire::replicas::TaskEnd;
use starling_wire::{Epoch, JobSpec, NodeId, Outcome, TaskId, Time};

use crate::context::Ctx;
use crate::effect::EventKind;
use crate::job::{Job, Task, TaskState, bounded};
use crate::owner::Owner;
use crate::owner::events::emit;
use crate::owner::liveness::duplicates::{finished_duplicate, policy, wins};
use crate::owner::liveness::reopen::ends_task;
use crate::saved;

/// An owner's answer to one report of a host.
pub(in crate::owner) enum Note {
    /// Acknowledge the report. `true` if it is a result.
    Noted(bool),
    /// Stop the placement.
    Halt,
    /// No reply yet: another owner must store the result first, or must decide.
    Wait,
}

impl Owner {
    /// A host reports.
    pub(in crate::owner) fn on_reports(
        &mut self,
        from: NodeId,
        items: Vec<Report>,
        heir: bool,
        ctx: &mut Ctx<'_>,
    ) {
        let mut noted = Vec::new();
        let mut halts = Vec::new();
        let (mut misdirected, mut unknown) = (SortedSet::new(), SortedSet::new());
        for report in items.into_iter().take(MAX_TASKS) {
            let (task, epoch, known) = (report.task, report.epoch, report.noted);
            match self.jobs.get(&task.job) {
                // The acting owner is gone: another owner may have the record, and copy it here. Or the host has missed
                // a handover.
                None if (heir || self.has_live_heir(task.job, ctx))
                    && !self.replication.has_tombstone(task.job) =>
                {
                    unknown.insert(task.job);
                    continue;
                }
                // An end on record is confirmed by any owner, unless the acting one has to decide about it.
                Some(job)
                    if job.actor != ctx.me
                        && (ctx.is_alive(&job.actor) && may_count(&report.phase)
                            || job
                                .task(task.index)
                                .is_none_or(|task| !task.state.is_over())) =>
                {
                    misdirected.insert(task.job);
                    continue;
                }
                _ => {}
            }
            match self.report(from, report, ctx) {
                Note::Noted(false) if known => {}
                Note::Noted(end) => noted.push((task, epoch, end)),
                Note::Halt => halts.push((task, epoch)),
                Note::Wait => {}
            }
        }
        for id in unknown {
            self.redirect_moved(from, id, ctx);
        }
        for id in &misdirected {
            self.watch_actor(*id, ctx);
        }
        misdirected.retain(|id| {
            let job = self.jobs.get(id);
            job.is_some_and(|job| job.actor != ctx.me && ctx.is_alive(&job.actor))
        });
        if !misdirected.is_empty() {
            self.redirect(from, &misdirected, ctx);
        }
        if !noted.is_empty() {
            ctx.send_after(from, JobMessage::Noted(noted));
        }
        if !halts.is_empty() {
            ctx.send(from, JobMessage::Halt(halts));
        }
    }

    /// Answers reports from a worker that cannot prove that it hosts their jobs. Its placements count as unknown.
    pub(crate) fn dismiss_reports(&mut self, from: NodeId, items: &[Report], ctx: &mut Ctx<'_>) {
        let (mut noted, mut halts, mut misdirected) = (Vec::new(), Vec::new(), SortedSet::new());
        for Report {
            task, epoch, phase, ..
        } in items.iter().take(MAX_TASKS)
        {
            match (self.jobs.get(&task.job), phase) {
                (Some(job), _) if job.actor != ctx.me && !job.state.is_over() => {
                    misdirected.extend(ctx.is_alive(&job.actor).then_some(job.id));
                }
                // The proof may be valid once the membership logs have merged.
                (Some(job), _) if job.role.paused_until().is_some() => {}
                (_, Phase::Ended { .. }) => noted.push((*task, *epoch, true)),
                _ => halts.push((*task, *epoch)),
            }
        }
        self.redirect(from, &misdirected, ctx);
        if !noted.is_empty() {
            ctx.send(from, JobMessage::Noted(noted));
        }
        if !halts.is_empty() {
            ctx.send(from, JobMessage::Halt(halts));
        }
    }

    /// Handles a report about one placement.
    fn report(&mut self, from: NodeId, report: Report, ctx: &mut Ctx<'_>) -> Note {
        let (id, epoch) = (report.task, report.epoch);
        let ends = matches!(report.phase, Phase::Ended { .. });
        let unwanted = if ends { Note::Noted(true) } else { Note::Halt };
        if ends {
            self.duplicate_ended(from, id, epoch, ctx.now);
        }
        if let Some(note) = self.report_outgoing(from, &report, ctx.now) {
            return note;
        }
        let Some(job) = self.jobs.get(&id.job) else {
            return unwanted;
        };
        if ends && job.role.paused_until().is_some() && job.role.awaited().next().is_some() {
            // Another owner may know of an end that came before, and was announced.
            return Note::Wait;
        }
        let Some(task) = job.task(id.index).filter(|_| !job.is_spare(id.index)) else {
            return unwanted;
        };
        if task.state.is_over() {
            return self.report_after_end(from, report, ctx).unwrap_or(unwanted);
        }
        if !is_known(job, task, from, &report) {
            return unwanted;
        }
        match report.phase {
            Phase::Running => self.report_running(from, report, ctx),
            Phase::Waiting => self.report_waiting(from, id, epoch),
            Phase::Ended { .. } => self.report_end(from, report, ctx),
        }
    }

    /// Handles a report about a finished task. Returns `None` if it changes nothing.
    fn report_after_end(
        &mut self,
        from: NodeId,
        report: Report,
        ctx: &mut Ctx<'_>,
    ) -> Option<Note> {
        let (id, epoch) = (report.task, report.epoch);
        let task = self.jobs.task(id)?;
        if task.epoch == epoch && task.node == Some(from) {
            return self.replication.is_uncommitted(id).then_some(Note::Wait);
        }
        match report.phase {
            Phase::Running => {
                let began = ctx.now - Duration::from_millis(report.age_ms);
                Some(self.on_still_running(from, id, (epoch, began), ctx))
            }
            Phase::Ended { outcome, ran_us } if exited_naturally(&outcome) => {
                let is_success = outcome.is_success();
                let is_kept = is_success && task.state == TaskState::Failed;
                let end = TaskEnd {
                    outcome: Some(outcome),
                    stopped: false,
                    ended: ctx.now,
                    ran_us: Some(ran_us),
                    node: Some(from),
                    epoch,
                };
                let job = self.jobs.get(&id.job)?;
                if (task.has_orphan(from, epoch) || job.is_earlier(epoch))
                    && let Some(duplicate) =
                        finished_duplicate(job, id.index, &end, is_kept, ctx.now)
                {
                    self.liveness.partitions_mut().duplicate(duplicate);
                }
                if is_success {
                    self.on_late_success(from, id, (epoch, ran_us), ctx);
                }
                None
            }
            _ => None,
        }
    }

    /// A placement waits for its lease or launch. It is stopped unless it is the task's current one.
    fn report_waiting(&mut self, from: NodeId, id: TaskId, epoch: Epoch) -> Note {
        if let Some(job) = self.jobs.get(&id.job).filter(|job| job.spec.batch.offers) {
            return match job.offered(id.index) {
                Some((offered, _)) if offered.offer.epoch == epoch => Note::Noted(false),
                _ => Note::Halt,
            };
        }
        let job = self.jobs.get_mut(&id.job);
        let task = job.and_then(|job| job.task_mut(id.index));
        let waits = task.filter(|task| {
            task.epoch == epoch && task.node == Some(from) && task.state == TaskState::Starting
        });
        match waits {
            Some(mut task) => {
                task.await_lease(true);
                Note::Noted(false)
            }
            None => Note::Halt,
        }
    }

    /// Handles a running placement: confirms it, adopts it, or stops it as a duplicate.
    fn report_running(&mut self, from: NodeId, report: Report, ctx: &mut Ctx<'_>) -> Note {
        let (id, epoch) = (report.task, report.epoch);
        let began = ctx.now - Duration::from_millis(report.age_ms);
        let is_halted = self.is_halted_duplicate(from, id, epoch);
        let Some(job) = self.jobs.get_mut(&id.job) else {
            return Note::Halt;
        };
        let (policy, is_recovering) = (policy(job), job.role.paused_until().is_some());
        let Some(task) = job.task(id.index) else {
            return Note::Halt;
        };
        let is_placed = task.state != TaskState::Pending;
        if is_placed && task.epoch == epoch && task.node == Some(from) {
            confirm(job, from, &report, began, ctx);
            return Note::Noted(false);
        }
        if is_dead(from, ctx) {
            // The message is delayed. If the node is in fact alive, it reports again.
            return Note::Wait;
        }
        let has_data = task
            .node
            .and_then(|node| ctx.volumes.decides(job, from, node));
        if is_placed && has_data == Some(false) && is_recovering && !task.is_confirmed() {
            // After a restart, both the saved placement and the saved home of the volume may be out of date.
            return Note::Wait;
        }
        if is_placed && !has_data.unwrap_or_else(|| !is_halted && wins(policy, task, epoch, began))
        {
            self.stop_duplicate(from, id, (epoch, began), ctx);
            return Note::Wait;
        }
        self.adopt(from, id, (epoch, began), ctx);
        let is_checked = self
            .jobs
            .get(&id.job)
            .is_some_and(|job| job.spec.has_ready_check());
        if let Some(mut task) = self.jobs.task_mut(id) {
            task.note_checks(&report, is_checked, began, ctx.now);
        }
        Note::Noted(false)
    }

    /// Handles the result of a placement, which may finish its task.
    fn report_end(&mut self, from: NodeId, report: Report, ctx: &mut Ctx<'_>) -> Note {
        let (id, epoch) = (report.task, report.epoch);
        let Phase::Ended { outcome, ran_us } = report.phase else {
            return Note::Wait;
        };
        let Some(job) = self.jobs.get_mut(&id.job) else {
            return Note::Noted(true);
        };
        let spec = Arc::clone(&job.spec);
        let waits_for_host = spec.waits_for_host(job.owners.len());
        let Some(mut task) = job.task_mut(id.index) else {
            return Note::Noted(true);
        };
        // The other placement cannot start before this one's result is acknowledged, and its lease released.
        let holds_lease =
            waits_for_host && task.state == TaskState::Starting && exited_naturally(&outcome);
        let failed = exited_naturally(&outcome) && !outcome.is_success();
        if failed && !holds_lease && task.state == TaskState::Starting && task.node != Some(from) {
            // The failure can be judged only after the other placement has started or been refused.
            return Note::Wait;
        }
        let is_here = task.epoch == epoch && task.node == Some(from);
        let is_placed = task.state != TaskState::Pending;
        // A gang has restarted without a member that it abandoned.
        let is_obsolete = spec.sharing.gang && task.has_orphan(from, epoch);
        let ends_task = (is_here && is_placed)
            || holds_lease
            || (!is_obsolete && counts(&spec, &task, epoch, &outcome));
        if !ends_task {
            task.forget_orphan(from, epoch);
            if outcome == Outcome::Evicted && task.count_unseen_move(epoch) {
                ctx.fx.saves.push(saved::save_task(id, &task).lazy());
                self.replicate_task(id, ctx.me);
            }
            return Note::Noted(true);
        }
        self.take_over(from, id, epoch, None, ctx);
        if let Some(mut task) = self.jobs.task_mut(id) {
            task.note_progress(report.progress);
        }
        let ran = Duration::from_micros(ran_us);
        self.end(id, from, bounded(outcome), ran, ctx);
        if self.replication.is_uncommitted(id) {
            Note::Wait
        } else {
            Note::Noted(true)
        }
    }
}

/// Whether a report is about a placement that this owner made, abandoned, or may have forgotten in a restart.
fn is_known(job: &Job, task: &Task, from: NodeId, report: &Report) -> bool {
    let epoch = report.epoch;
    let is_here = task.epoch == epoch && task.node == Some(from);
    // In a later generation, the running instance may be older than the one whose result was discarded.
    let is_late = if task.generation() > 0 && report.phase == Phase::Running {
        epoch == task.ended_epoch()
    } else {
        epoch <= task.ended_epoch()
    };
    is_here || task.has_orphan(from, epoch) || (job.is_earlier(epoch) && !is_late)
}

/// The host reports that the current placement is running.
fn confirm(job: &mut Job, from: NodeId, report: &Report, began: Time, ctx: &mut Ctx<'_>) {
    let (id, limit) = (report.task, job.spec.max_slowdown);
    let is_checked = job.spec.has_ready_check();
    // Starts are not stored, so an owner that has restarted or taken over may have announced this one already.
    let is_inherited = job.is_earlier(report.epoch);
    let Some(mut task) = job.task_mut(id.index) else {
        return;
    };

    let was_broken = is_broken(task.slowed.map(|(slowed, _)| slowed));
    task.confirm(report, is_checked, began, ctx.now);
    let broken = is_broken(report.slowed) != was_broken;
    if let Some(slowed) = report.slowed.filter(|_| broken) {
        let times = |milli: u32| f64::from(milli) / 1e3;
        let detail = format!(
            "slowdown is {:.2}x (limit {:.2}x)",
            times(slowed.times),
            times(limit)
        );
        let kind = if was_broken {
            EventKind::PromiseKept
        } else {
            EventKind::PromiseBroken
        };
        emit(ctx, kind, id, Some(from), detail);
    }

    if report.token < task.token() {
        let fence = vec![(id, report.epoch, task.token())];
        ctx.send(from, JobMessage::Token(fence));
    }

    if task.state == TaskState::Starting {
        task.start(began);
        let detail = if is_inherited { "found running" } else { "" }.to_owned();
        emit(ctx, EventKind::TaskStarted, id, Some(from), detail);
    }
}

fn is_broken(slowed: Option<Slowed>) -> bool {
    slowed.is_some_and(|slowed| slowed.broken_ms.is_some())
}

/// Whether a report in this phase can overturn a task's failure.
fn may_count(phase: &Phase) -> bool {
    match phase {
        Phase::Running => true,
        Phase::Waiting => false,
        Phase::Ended { outcome, .. } => outcome.is_success(),
    }
}

/// Whether the result of an instance other than the current one finishes the task. It does if the task is unplaced, or
/// if the running instance cannot produce a better result.
fn counts(spec: &JobSpec, task: &Task, epoch: Epoch, outcome: &Outcome) -> bool {
    let placed = task.state != TaskState::Pending;
    let runs = task.state == TaskState::Running && task.is_confirmed();
    let newer = epoch > task.epoch;
    let ends = ends_task(spec, (epoch, outcome.is_success()), task.epoch);
    exited_naturally(outcome) && (!placed || (newer && !runs) || ends)
}

/// Whether an instance exited without being stopped or lost.
fn exited_naturally(outcome: &Outcome) -> bool {
    outcome.is_final() && *outcome != Outcome::Stopped
}

/// Whether a member is marked dead or has left. False for a node that is not in the view.
pub(in crate::owner) fn is_dead(node: NodeId, ctx: &Ctx<'_>) -> bool {
    let state = ctx.gossip.state(&node);
    node != ctx.me && state.is_some_and(|state| !state.is_live())
}
