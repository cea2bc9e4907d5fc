//! Rolling updates: a job replaces an earlier one, task by task. Both have the same owners, and the owner that acts for
//! both advances the update. The new job's record stores how many of its tasks may be placed and how many old tasks
//! must stop, so the next acting owner can continue. Stopped old tasks stay pending until the update is complete, and
//! are placed again after a rollback.

mod forks;
mod lineage;
mod step;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use starling_wire::update::{OnFailure, Order};
use starling_wire::{JobId, JobSpec, NodeId, Outcome, Time, Update, UpdateProgress};

use crate::context::Ctx;
use crate::effect::{CommandError, Event, EventKind, Reply};
use crate::input::Target;
use crate::job::{Job, JobState, Task, TaskState};
use crate::owner::Owner;
use crate::owner::timers::Timer;
use crate::{saved, text};
use step::{TaskCounts, next};

/// Interval at which an update checks whether it can advance.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// If a new task finds no capacity within this time, an old task is stopped first.
const CAPACITY_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum wait for unreachable owners before a rolled-back job is stopped.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(600);
/// The reason for rolling back an update in favour of another.
const SUPERSEDED: &str = "it was superseded by another update";
/// An update fails when one of its tasks has crashed this often.
const MAX_CRASHES: u32 = 3;

/// The updates that this node knows of.
#[derive(Debug, Default)]
pub(super) struct Updates {
    /// The job that replaces each job. Of several, the one submitted last.
    successors: BTreeMap<JobId, (Time, JobId)>,
    /// When each update last advanced or was rolled back, and how many tasks were ready then.
    progress: BTreeMap<JobId, (Time, u32)>,

    /// The reason why each update was paused or rolled back.
    reasons: BTreeMap<JobId, String>,
    /// For updates whose earlier job is unknown here, the node that reported acting for that job.
    holders: BTreeMap<JobId, NodeId>,
}

impl Updates {
    /// Registers a job.
    pub(super) fn insert(&mut self, job: &Job) {
        if let Some(before) = job.spec.replaces {
            let key = job.version_key();
            let next = self.successors.entry(before).or_insert(key);
            *next = key.max(*next);
        }
    }

    /// Removes a deleted job.
    pub(super) fn remove(&mut self, job: &Job) {
        self.successors.remove(&job.id);
        self.progress.remove(&job.id);
        self.reasons.remove(&job.id);
        self.holders.remove(&job.id);
        if let Some(before) = &job.spec.replaces
            && self.successors.get(before) == Some(&job.version_key())
        {
            self.successors.remove(before);
        }
    }

    pub(super) fn successor(&self, id: JobId) -> Option<JobId> {
        self.successors.get(&id).map(|(_, next)| *next)
    }

    /// Submission time of the latest job that replaces `id`.
    fn successor_submitted(&self, id: JobId) -> Option<Time> {
        self.successors.get(&id).map(|(at, _)| *at)
    }

    /// When an update last advanced or was rolled back, and how many tasks were ready then.
    fn last_progress(&self, id: JobId) -> Option<(Time, u32)> {
        self.progress.get(&id).copied()
    }

    fn note_progress(&mut self, id: JobId, at: Time, ready: u32) {
        self.progress.insert(id, (at, ready));
    }

    /// The time of an update's last progress. Without one, its timeout starts `now`.
    fn waiting_since(&mut self, id: JobId, now: Time) -> Time {
        self.progress.entry(id).or_insert((now, 0)).0
    }

    fn reset_progress(&mut self, id: JobId) {
        self.progress.remove(&id);
    }

    /// The reason why an update was paused or rolled back.
    fn reason(&self, id: JobId) -> Option<&str> {
        self.reasons.get(&id).map(String::as_str)
    }

    fn set_reason(&mut self, id: JobId, reason: &str) {
        self.reasons.insert(id, reason.to_owned());
    }

    /// The node that acts for the job which `id` replaces, if that job is unknown here.
    fn holder(&self, id: JobId) -> Option<NodeId> {
        self.holders.get(&id).copied()
    }

    fn set_holder(&mut self, id: JobId, node: NodeId) {
        self.holders.insert(id, node);
    }

    fn forget_holder(&mut self, id: JobId) {
        self.holders.remove(&id);
    }
}

impl Owner {
    /// The other versions that are stopped together with a job, because they would otherwise replace it.
    pub(super) fn stops_with(&self, id: JobId) -> Vec<JobId> {
        let is_running = |id: &JobId| {
            let job = self.jobs.get(id);
            job.is_some_and(|job| job.state == JobState::Active)
        };
        let job = self.jobs.get(&id);
        let job = job.filter(|job| job.update.complete || !job.update.given_up);
        let before = job.and_then(|job| job.spec.replaces).filter(is_running);
        let next = self
            .workloads
            .successor(id, &self.jobs)
            .filter(|next| next.is_rolled_back());
        before.into_iter().chain(next.map(|next| next.id)).collect()
    }

    pub(crate) fn update_reason(&self, id: JobId) -> Option<&str> {
        self.workloads.updates.reason(id)
    }

    /// Schedules a check of a job's update, if the job is one.
    pub(in crate::owner) fn watch_update(&mut self, id: JobId, at: Time) {
        let job = self.jobs.get(&id);
        let replaces = job.is_some_and(|job| job.spec.replaces.is_some());
        if replaces {
            self.workloads
                .set_timer(at, Timer::Update(id), &mut self.timers);
        }
    }

    /// An update has changed or ended, so the job that it replaces may get tasks back.
    pub(in crate::owner) fn refill_predecessor(&mut self, update: &JobSpec, ctx: &Ctx<'_>) {
        if let Some(before) = update.replaces {
            self.fill_soon(before, ctx);
        }
    }

    /// Returns the job that a new update replaces, and the owners of both.
    pub(super) fn begin_update(
        &mut self,
        before: JobId,
        ctx: &mut Ctx<'_>,
    ) -> Result<(JobId, Vec<NodeId>), CommandError> {
        let job = self.jobs.get(&before).filter(|job| job.actor == ctx.me);
        let job = job.ok_or(CommandError::UnknownJob(before))?;
        if !has_quorum(job, ctx) {
            return Err(CommandError::Apart(before));
        }
        if let (true, Some(earlier)) = (job.is_updating(), job.spec.replaces) {
            return self.begin_update(earlier, ctx);
        }
        if job.state != JobState::Active {
            return Err(CommandError::Over {
                what: format!("job {}", text::job_name(before, &job.spec)),
                state: job.state.word().to_owned(),
            });
        }
        Ok((before, job.owners.clone()))
    }

    /// Rolls back an update in progress, on a user's request.
    pub(crate) fn cancel_update(
        &mut self,
        id: JobId,
        ctx: &mut Ctx<'_>,
    ) -> Result<Reply, CommandError> {
        let job = self.jobs.get(&id).filter(|job| job.actor == ctx.me);
        let job = job.ok_or(CommandError::UnknownJob(id))?;
        if !job.is_updating() {
            return Err(CommandError::Over {
                what: format!("the update of job {}", text::job_name(id, &job.spec)),
                state: "complete".to_owned(),
            });
        }
        if !has_quorum(job, ctx) {
            return Err(CommandError::Apart(id));
        }
        self.begin_rollback(id, "a user requested the rollback", ctx);
        Ok(Reply::Done)
    }

    /// Begins a rollback, which places the earlier job's tasks again. The new job is stopped once it is certain that no
    /// unreachable owner has completed the update, see [`Self::finish_rollback`].
    fn begin_rollback(&mut self, id: JobId, why: &str, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get(&id).filter(|job| !job.update.given_up) else {
            return;
        };
        let update = UpdateProgress {
            given_up: true,
            ..job.update
        };
        let detail = why.to_owned();
        let before = job.spec.replaces;
        self.workloads.updates.set_reason(id, why);
        self.workloads.updates.note_progress(id, ctx.now, 0);
        self.note_update(id, update, ctx);
        emit_job_event(EventKind::UpdateTakenBack, id, detail, ctx);
        self.fill(id, ctx);
        if let Some(before) = before {
            self.fill(before, ctx);
        }
    }

    /// Stops a rolled-back job once all its owners know of the rollback, including those that were replaced while
    /// unreachable. One of them may have completed the update and stopped the earlier job, which leaves only this one.
    /// The wait for unreachable owners is limited.
    fn finish_rollback(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let copies = self
            .replication
            .copies_of(job, |node| ctx.is_alive(node), ctx.me);
        let mut former = job.former.iter();
        // Only the node that accepted the job is sure to know its original owners.
        let all_know = job.taker == ctx.me
            && former.all(|node| ctx.is_alive(node) && self.replication.is_up_to_date(node, id));
        let since = self.workloads.updates.waiting_since(id, ctx.now);
        let enough = if since + ROLLBACK_TIMEOUT <= ctx.now {
            copies as usize * 2 >= job.owners.len()
        } else {
            all_know && copies as usize >= job.owners.len()
        };
        if enough {
            // A job that has already finished needs no stop.
            let _ = self.stop_alone(Target::Job(id), ctx);
        }
    }

    pub(in crate::owner) fn on_update_due(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let Some(before) = job.spec.replaces else {
            return;
        };
        let is_active = job.state == JobState::Active;
        if !is_active && !job.update.complete {
            self.workloads.updates.reset_progress(id);
            return self.fill(before, ctx);
        }
        let old = self.jobs.get(&before);
        let is_running = old.is_some_and(|old| old.state == JobState::Active);
        if job.update.complete && !is_running {
            if is_active && self.is_superseded(before, id) {
                // Any owner that knows both versions stops it, because the acting owner may not know both.
                self.stop_superseded(id, ctx);
            }
            return;
        }
        let is_known = old.is_some() || self.replication.has_tombstone(before);
        self.watch_update(id, ctx.now + POLL_INTERVAL);
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let waits = job.actor != ctx.me || !job.durable || job.role.paused_until().is_some();
        if waits || !has_quorum(job, ctx) {
            if !job.update.given_up {
                // Time in which this node cannot advance the update does not count towards `within`.
                self.workloads.updates.reset_progress(id);
            }
            self.workloads.updates.forget_holder(id);
            return;
        }
        if job.update.complete {
            return self.end_earlier(id, before, ctx);
        }
        if job.update.given_up {
            return self.finish_rollback(id, ctx);
        }
        if !is_known {
            return self.seek_record(id, before, ctx);
        }
        if self.workloads.updates.successor(before) != Some(id) || self.is_superseded(before, id) {
            return self.begin_rollback(id, SUPERSEDED, ctx);
        }
        if job.update.paused {
            return;
        }
        match self.jobs.get(&before) {
            Some(old) if old.actor != ctx.me => {
                let actor = old.actor;
                self.workloads.updates.reset_progress(id);
                self.pass_on(id, actor, ctx);
            }
            Some(old) if old.role.paused_until().is_some() => {}
            _ => self.advance_update(id, before, ctx),
        }
    }

    /// Makes the next step of an update, if the previous one has taken effect.
    fn advance_update(&mut self, id: JobId, before: JobId, ctx: &mut Ctx<'_>) {
        if self.update_awaits_others(id, before, ctx) {
            return self.workloads.updates.reset_progress(id);
        }
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let usual = Update::default();
        let update = job.spec.update.as_deref().unwrap_or(&usual);
        let ready = ready_tasks(job, job.watch(), ctx.now);
        let known = self.workloads.updates.last_progress(id);
        let (since, most) = known.unwrap_or((ctx.now, 0));
        let since = if ready > most { ctx.now } else { since };
        let old = self.jobs.get(&before);
        let within = Duration::from_millis(update.within_ms);
        if let Some(failure) = failure(job, since + within <= ctx.now) {
            let on_failure = update.on_failure;
            return self.fail_update(id, on_failure, &failure, ctx);
        }
        let seen = TaskCounts {
            wanted: job.wanted(),
            ready,
            old: old.map_or(0, Job::wanted),
            old_placed: old.map_or(0, |old| old.counts.starting + old.counts.running),
        };
        let stops_first = match update.order {
            _ if job.spec.sharing.each_node => true,
            Order::StartFirst => false,
            Order::StopFirst => true,
            Order::Automatic => {
                let is_barred = old.is_some_and(|old| conflicts_with(&old.spec, &job.spec));
                let has_no_room = self.scheduler.lacks_capacity(&job.queue_key());
                is_barred || (has_no_room && since + CAPACITY_TIMEOUT <= ctx.now)
            }
        };
        let step = next(stops_first, update.at_once, seen, job.update);
        let advances = step != job.update;
        let since = if advances { ctx.now } else { since };
        self.workloads
            .updates
            .note_progress(id, since, ready.max(most));
        if seen.ready >= seen.wanted && seen.old_placed == 0 {
            return self.complete_update(id, before, ctx);
        }
        if advances {
            self.note_update(id, step, ctx);
            self.fill(before, ctx);
            self.fill(id, ctx);
        } else if seen.old_placed > seen.old.saturating_sub(step.withdrawn) {
            // Another owner may have made this step during a partition.
            self.fill(before, ctx);
        }
    }

    /// Saves and replicates the progress of an update.
    pub(super) fn note_update(&mut self, id: JobId, update: UpdateProgress, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        job.update = update;
        ctx.fx.saves.push(saved::save_job(job));
        self.replication.broadcast_state(job, None, ctx.me);
    }

    /// Completes an update whose new tasks are all ready and whose old tasks are all stopped.
    fn complete_update(&mut self, id: JobId, before: JobId, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let detail = format!("{} replaced version {before}", text::tasks(job.wanted()));
        let update = UpdateProgress {
            complete: true,
            ..job.update
        };
        self.workloads.updates.reset_progress(id);
        self.note_update(id, update, ctx);
        emit_job_event(EventKind::JobUpdated, id, detail, ctx);
        self.end_earlier(id, before, ctx);
    }

    /// Stops the earlier job once enough owners know that the update is complete, so that none of them can roll it
    /// back.
    fn end_earlier(&mut self, id: JobId, before: JobId, ctx: &mut Ctx<'_>) {
        if self
            .jobs
            .get(&id)
            .is_some_and(|job| self.is_on_half_of_owners(job, ctx))
        {
            // A job that has already finished needs no stop.
            let _ = self.stop_alone(Target::Job(before), ctx);
        }
    }

    /// Whether at least half of a job's owners have stored its current record.
    fn is_on_half_of_owners(&self, job: &Job, ctx: &Ctx<'_>) -> bool {
        let copies = self
            .replication
            .copies_of(job, |node| ctx.is_alive(node), ctx.me);
        copies as usize * 2 >= job.owners.len()
    }

    /// Rolls back or pauses an update whose tasks do not become ready.
    fn fail_update(&mut self, id: JobId, on_failure: OnFailure, why: &str, ctx: &mut Ctx<'_>) {
        match on_failure {
            OnFailure::RollBack => self.begin_rollback(id, why, ctx),
            OnFailure::Pause => {
                let Some(job) = self.jobs.get(&id) else {
                    return;
                };
                let detail = why.to_owned();
                let update = UpdateProgress {
                    paused: true,
                    ..job.update
                };
                self.note_update(id, update, ctx);
                self.workloads.updates.set_reason(id, why);
                emit_job_event(EventKind::UpdatePaused, id, detail, ctx);
            }
        }
    }
}

pub(in crate::owner) fn emit_job_event(
    kind: EventKind,
    job: JobId,
    detail: String,
    ctx: &mut Ctx<'_>,
) {
    ctx.event(Event {
        kind,
        job: Some(job),
        task: None,
        node: None,
        detail,
    });
}

/// Whether enough of a job's owners are reachable to continue an update. One of two is enough, so that a two-node
/// cluster can continue with one.
pub(in crate::owner) fn has_quorum(job: &Job, ctx: &Ctx<'_>) -> bool {
    let there = job.owners.iter();
    let there = there.filter(|owner| **owner == ctx.me || ctx.is_alive(owner));
    there.count() * 2 >= job.owners.len()
}

/// Number of tasks that have been ready for `watch`, have succeeded or were stopped.
fn ready_tasks(job: &Job, watch: Duration, now: Time) -> u32 {
    let is_ready = |task: &&Task| match task.state {
        TaskState::Succeeded | TaskState::Stopped => true,
        TaskState::Running => task.ready_since.is_some_and(|since| since + watch <= now),
        _ => false,
    };
    u32::try_from(job.tasks.iter().filter(is_ready).count()).unwrap_or(u32::MAX)
}

/// The reason why an update has failed, if it has.
fn failure(job: &Job, is_late: bool) -> Option<String> {
    for (index, task) in (0..).zip(&job.tasks) {
        let id = text::task_name(job.task_id(index), Some(&job.spec));
        let ended = task.outcome.as_ref().map(Outcome::to_string);
        if task.state == TaskState::Failed {
            return Some(format!("task {id} failed: {}", ended.unwrap_or_default()));
        }
        let crashes = task.crashes();
        if !task.state.is_over() && crashes >= MAX_CRASHES {
            let last = task.past.last().map(|past| past.why.clone()).or(ended);
            let last = last.unwrap_or_else(|| "cause unknown".to_owned());
            return Some(format!(
                "task {id} exited {crashes} times during the update: {last}"
            ));
        }
    }
    let waits = || job.waits.as_ref().map(|(_, text)| text.clone());
    is_late.then(|| match waits().filter(|_| job.counts.pending > 0) {
        Some(waits) => format!("no further task became ready in time; waiting for {waits}"),
        None => "no further task became ready in time".to_owned(),
    })
}

/// Whether an old task may have to exit before a new one can start.
fn conflicts_with(old: &JobSpec, new: &JobSpec) -> bool {
    let (wanted, held) = (new.reserved_ports(), old.reserved_ports());
    if wanted
        .iter()
        .any(|port| held.iter().any(|other| port.bars(other)))
    {
        return true;
    }
    // The new task takes these over from the old one.
    if old.has_anonymous_volumes() || new.has_anonymous_volumes() {
        return true;
    }
    if old.has_static_address() && new.has_static_address() {
        return true;
    }
    // The ports that containers on the host network listen on are not declared.
    let shares_network = |spec: &JobSpec| {
        let container = spec.container.as_ref();
        container.is_some_and(|container| container.runtime.host_network)
    };
    if shares_network(old) && shares_network(new) {
        return true;
    }
    let volumes: BTreeSet<&str> = old.kept_volumes().collect();
    new.kept_volumes().any(|name| volumes.contains(name))
}
