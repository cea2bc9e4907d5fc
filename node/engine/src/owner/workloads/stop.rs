//! Stopping jobs and tasks on request.

use std::time::Duration;

use starling_sorted::SortedMap;
use starling_wire::jobs::{JobMessage, MAX_TASKS};
use starling_wire::{Epoch, JobId, NodeId, TaskId};

use crate::config::RESEND_DELAY;
use crate::context::Ctx;
use crate::effect::{CommandError, Event, EventKind, Reply};
use crate::input::Target;
use crate::invariant::violated;
use crate::job::{Job, JobState, TaskState};
use crate::owner::Owner;
use crate::owner::timers::Timer;
use crate::replicas::is_service;
use crate::saved;

impl Owner {
    /// Stops a job or a task. Stopping an update also stops the version that it replaces. A stopped replica of a
    /// service is replaced.
    pub(crate) fn stop(
        &mut self,
        target: Target,
        ctx: &mut Ctx<'_>,
    ) -> Result<Reply, CommandError> {
        let serves = |job: &Job| is_service(&job.spec) && job.state == JobState::Active;
        if let Target::Task(task) = target
            && self.jobs.get(&task.job).is_some_and(serves)
        {
            self.stoppable_task(task)?;
            return self.replace_task(task, ctx);
        }
        if let Target::Job(id) = target {
            for other in self.stops_with(id) {
                // A job that has already finished needs no stop.
                let _ = self.stop_alone(Target::Job(other), ctx);
            }
        }
        self.stop_alone(target, ctx)
    }

    /// Stops a job or a task. Unplaced tasks finish immediately, and the others when their hosts report the exit.
    pub(in crate::owner) fn stop_alone(
        &mut self,
        target: Target,
        ctx: &mut Ctx<'_>,
    ) -> Result<Reply, CommandError> {
        let (id, indices) = match target {
            Target::Job(id) => (id, self.stoppable_job(id)?),
            Target::Task(task) => (task.job, vec![self.stoppable_task(task)?]),
        };
        // The slots above the count of a service are not tasks to its user.
        let most = self
            .jobs
            .get(&id)
            .filter(|job| is_service(&job.spec))
            .map_or(u32::MAX, |job| job.wanted().max(job.placed_count()));
        let stopping = u32::try_from(indices.len()).unwrap_or(u32::MAX).min(most);
        if !self.is_acting(id, ctx.me) {
            self.pass_stop(id, target, &indices, ctx);
            return Ok(Reply::Stopping(stopping));
        }
        if matches!(target, Target::Job(_)) {
            let Some(job) = self.jobs.get_mut(&id) else {
                violated!("cannot stop {id}: unknown job");
                return Err(CommandError::UnknownJob(id));
            };
            job.state = JobState::Stopping;
            ctx.fx.saves.push(saved::save_job(job));
            self.replication.broadcast_state(job, None, ctx.me);
            let mut detail = crate::text::tasks(stopping);
            if job.is_expired() {
                detail.push_str("; it was not renewed within its `keep_alive`");
            }
            let kind = EventKind::JobStopping;
            ctx.event(Event {
                kind,
                job: Some(id),
                task: None,
                node: None,
                detail,
            });
        }
        for index in indices {
            let Some(job) = self.jobs.get_mut(&id) else {
                break;
            };
            let Some(mut task) = job.task_mut(index) else {
                continue;
            };
            task.request_stop();
            if task.state == TaskState::Pending {
                self.finish_task(TaskId { job: id, index }, TaskState::Stopped, None, ctx);
            } else if let Target::Task(task_id) = target {
                ctx.fx.saves.push(saved::save_task(task_id, &task));
                let (node, epoch) = (task.node, task.epoch);
                self.replicate_task(task_id, ctx.me);
                if let Some(node) = node {
                    ctx.send(node, JobMessage::Halt(vec![(task_id, epoch)]));
                }
                self.schedule_halts(id, RESEND_DELAY, ctx);
            }
        }
        if matches!(target, Target::Job(_)) {
            self.send_halts(id, ctx);
        }
        Ok(Reply::Stopping(stopping))
    }

    /// Forwards a stop request to the acting owner.
    fn pass_stop(&mut self, id: JobId, target: Target, indices: &[u32], ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return violated!("cannot stop {id}: unknown job");
        };
        let whole = matches!(target, Target::Job(_));
        if whole {
            job.state = JobState::Stopping;
            ctx.fx.saves.push(saved::save_job(job));
        }
        let others: Vec<NodeId> = job.owners.iter().chain([&job.actor]).copied().collect();
        let mut asked = None;
        for index in indices.iter().filter(|_| !whole) {
            asked = Some(*index);
            if let Some(mut task) = job.task_mut(*index) {
                task.request_stop();
                let task_id = TaskId {
                    job: id,
                    index: *index,
                };
                ctx.fx.saves.push(saved::save_task(task_id, &task));
            }
        }
        for other in others {
            if other != ctx.me {
                self.replication.send_state(other, id, asked);
            }
        }
    }

    fn stoppable_job(&self, id: JobId) -> Result<Vec<u32>, CommandError> {
        let job = self.jobs.get(&id).ok_or(CommandError::UnknownJob(id))?;
        if job.state != JobState::Active {
            let state = match job.state {
                JobState::Stopping => "being stopped",
                state => state.word(),
            };
            return Err(CommandError::Over {
                what: format!("job {}", crate::text::job_name(id, &job.spec)),
                state: state.to_owned(),
            });
        }
        Ok((0..job.len())
            .filter(|&index| job.task(index).is_some_and(|task| !task.state.is_over()))
            .collect())
    }

    fn stoppable_task(&self, id: TaskId) -> Result<u32, CommandError> {
        let job = self
            .jobs
            .get(&id.job)
            .ok_or(CommandError::UnknownJob(id.job))?;
        let task = job.task(id.index).ok_or(CommandError::UnknownTask(id))?;
        if task.state.is_over() || task.halting {
            let state = if task.state.is_over() {
                task.state.word()
            } else {
                "being stopped"
            };
            return Err(CommandError::Over {
                what: format!("task {}", crate::text::task_name(id, Some(&job.spec))),
                state: state.to_owned(),
            });
        }
        Ok(id.index)
    }

    /// The placements that are being stopped or are about to be.
    pub(crate) fn leaving(&self) -> impl Iterator<Item = (TaskId, Epoch)> {
        let jobs = self
            .workloads
            .halting_jobs()
            .filter_map(|id| self.jobs.get(&id));
        let halting = jobs.flat_map(|job| {
            let all = job.state == JobState::Stopping;
            let tasks = (0..).zip(&job.tasks);
            let leaving = tasks.filter(move |(_, task)| {
                task.state.is_placed() && (all || task.halting || task.leaves_at.is_some())
            });
            leaving.map(|(index, task)| (job.task_id(index), task.epoch))
        });
        halting.chain(self.workloads.moves.withdrawn())
    }

    /// Sends halts to the hosts of a job's stopping tasks, and repeats them until all have exited.
    pub(in crate::owner) fn send_halts(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get(&id) else {
            // Its timer outlived it.
            return;
        };
        let mut halts: SortedMap<NodeId, Vec<(TaskId, Epoch)>> = SortedMap::new();
        // Time until the next withdrawn task is due to be halted.
        let mut next = Duration::MAX;
        for (index, task) in (0..).zip(&job.tasks) {
            let placed = matches!(task.state, TaskState::Starting | TaskState::Running);
            let leaves = task.leaves_at.is_some_and(|at| at <= ctx.now);
            if let Some(at) = task.leaves_at.filter(|_| placed && !leaves) {
                next = next.min(at.since(ctx.now));
            }
            if (task.halting || leaves || job.state == JobState::Stopping)
                && placed
                && let Some(node) = task.node
            {
                halts
                    .entry(node)
                    .or_default()
                    .push((job.task_id(index), task.epoch));
            }
        }
        if halts.is_empty() && next == Duration::MAX {
            return;
        }
        for (node, tasks) in halts {
            for chunk in tasks.chunks(MAX_TASKS) {
                ctx.send(node, JobMessage::Halt(chunk.to_vec()));
            }
        }
        self.schedule_halts(id, next.min(RESEND_DELAY), ctx);
    }

    /// Schedules the sending of halts, unless it is already scheduled.
    pub(in crate::owner) fn schedule_halts(&mut self, id: JobId, pause: Duration, ctx: &Ctx<'_>) {
        self.workloads
            .set_timer(ctx.now + pause, Timer::Halts(id), &mut self.timers);
    }
}
