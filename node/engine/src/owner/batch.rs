//! Batch work and frameworks: limits on parallel and failed tasks, retries on request, pools, offers and keep-alive.

mod keep_alive;
mod offers;
mod retry;

use std::sync::Arc;

use starling_placement::Decision;
use starling_wire::{JobId, SpecError, TaskId};

use super::Owner;
use crate::batch::BatchCommand;
use crate::context::Ctx;
use crate::effect::{CommandError, Reply};
use crate::job::{Job, JobState, TaskState};
use crate::text;

/// The end of the description of a wait for `max_parallel`.
const PARALLEL_LIMIT: &str = "at a time (max_parallel)";
/// Describes the wait for a later wave.
const NEXT_WAVE: &str = "another task to finish; the deadline needs no more tasks at a time";
/// Describes the wait of an expired job.
const RENEWAL: &str = "a renewal; `keep_alive` has run out, and another owner is unreachable";

impl Owner {
    pub(crate) fn batch_command(
        &mut self,
        command: BatchCommand,
        ctx: &mut Ctx<'_>,
    ) -> Result<Reply, CommandError> {
        match command {
            BatchCommand::Retry(job) => self.retry_failed(job, ctx),
            BatchCommand::Scale { job, count, remove } => self.resize_pool(job, count, remove, ctx),
            BatchCommand::Renew(job) => self.renew(job, ctx),
            BatchCommand::Launch {
                task,
                epoch,
                launch,
            } => self.launch(task, epoch, *launch, ctx),
            BatchCommand::Decline { task, epoch, avoid } => self.decline(task, epoch, avoid, ctx),
        }
    }

    /// This node begins to act for an unfinished job, whose tasks are not queued yet.
    pub(super) fn watch_batch(&mut self, id: JobId, ctx: &Ctx<'_>) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let runs_in_waves = job.spec.runs_in_waves();
        if runs_in_waves || !job.spec.batch.is_default() {
            self.scheduler.open_backlog(job.queue_key());
            self.watch_keep_alive(id, ctx);
        }
        if runs_in_waves {
            self.plan_first_wave(id, ctx);
        }
    }

    /// Queues the tasks that batch settings allow to start, and skips those that never may.
    pub(super) fn admit_backlogs(&mut self, ctx: &mut Ctx<'_>) {
        for key in self.scheduler.backlogged() {
            let job = self.jobs.get_mut(&key.job);
            let Some(job) = job.filter(|job| job.actor == ctx.me && !job.state.is_over()) else {
                self.scheduler.close_backlog(&key);
                continue;
            };
            let waiting = self.scheduler.admit(key, job.window() as usize);
            describe_limit(job, waiting, ctx);
            if job.has_failed_enough() {
                for index in self.scheduler.take_backlog(&key) {
                    let id = TaskId {
                        job: key.job,
                        index,
                    };
                    self.finish_task(id, TaskState::Stopped, None, ctx);
                }
            }
        }
    }

    /// Scales a job, and stops the chosen replicas.
    fn resize_pool(
        &mut self,
        id: JobId,
        count: u32,
        remove: Vec<u32>,
        ctx: &mut Ctx<'_>,
    ) -> Result<Reply, CommandError> {
        let job = self.jobs.get(&id).filter(|job| job.actor == ctx.me);
        let job = job.ok_or(CommandError::UnknownJob(id))?;
        if !remove.is_empty() && (job.spec.batch.offers || job.spec.sharing.gang) {
            let problem = "only the replicas of a service that is not a gang can be removed";
            Err(SpecError::new("remove", problem, "stop the tasks instead"))?;
        }
        if let Some(index) = remove.iter().find(|index| **index >= job.len()) {
            return Err(CommandError::UnknownTask(job.task_id(*index)));
        }
        self.scale(id, count, ctx)?;
        if let Some(job) = self.jobs.get_mut(&id) {
            job.batch.removals.extend(remove);
        }
        Ok(Reply::Done)
    }

    /// Stops the replicas that a user has chosen. After a takeover this must wait until hosts have reported them.
    pub(super) fn remove_chosen(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let job = self.jobs.get_mut(&id);
        let Some(job) = job.filter(|job| !job.batch.removals.is_empty()) else {
            return;
        };
        for index in std::mem::take(&mut job.batch.removals) {
            let Some(mut task) = job.task_mut(index).filter(|it| !it.state.is_over()) else {
                continue;
            };
            // A retired worker may have exited before its removal. That must not delay the index's next worker.
            task.reset_attempts();
            if task.state.is_placed() {
                task.withdraw(ctx.now);
            } else {
                task.requeue(std::time::Duration::ZERO, ctx.now);
            }
        }
        self.send_halts(id, ctx);
    }
}

/// Records for `why` that a batch setting keeps `waiting` tasks from starting, or that it no longer does.
fn describe_limit(job: &mut Job, waiting: usize, ctx: &Ctx<'_>) {
    let has_demand = job
        .open_demand()
        .is_none_or(|open| open > job.placed_count());
    let reached = job
        .spec
        .batch
        .max_parallel
        .filter(|most| job.placed_count() >= *most);
    let reason = match reached {
        _ if waiting == 0 || !has_demand => None,
        _ if job.is_expired() => Some(RENEWAL.to_owned()),
        Some(most) => Some(format!(
            "another task to finish; the job runs at most {} {PARALLEL_LIMIT}",
            text::tasks(most)
        )),
        None => {
            let is_full = job
                .sizes
                .at_once
                .is_some_and(|most| job.placed_count() >= most);
            is_full.then(|| NEXT_WAVE.to_owned())
        }
    };
    let known = job.waits.as_ref().map(|(_, known)| known);
    match reason {
        Some(reason) if known != Some(&reason) => {
            let decision = Decision {
                at_us: ctx.now.as_micros(),
                batch: job.counts.pending,
                candidates: Vec::new(),
            };
            job.waits = Some((Arc::new(decision), reason));
        }
        None if !has_demand
            || known.is_some_and(|it| {
                it == RENEWAL || it == NEXT_WAVE || it.ends_with(PARALLEL_LIMIT)
            }) =>
        {
            job.waits = None;
        }
        _ => {}
    }
}

/// The error for a command that needs an active job.
fn check_active(job: &Job) -> Result<(), CommandError> {
    let state = match job.state {
        JobState::Active => return Ok(()),
        JobState::Stopping => "being stopped",
        state => state.word(),
    };
    Err(CommandError::Over {
        what: format!("job {}", text::job_name(job.id, &job.spec)),
        state: state.to_owned(),
    })
}
