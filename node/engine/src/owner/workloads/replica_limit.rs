//! The limit on a job's placed tasks after a scale-down and during an update. Tasks beyond the limit stay pending, or
//! are stopped if they are already placed.

use std::time::Duration;

use starling_sorted::{Order as _, SortedSet};
use starling_wire::job::{MAX_COUNT, Partition};
use starling_wire::{JobId, JobSpec, Scale, SpecError, TaskId};

use super::updates::emit_job_event;
use crate::context::Ctx;
use crate::effect::{CommandError, EventKind, Reply};
use crate::job::{Job, JobState, Task, TaskState};
use crate::owner::Owner;
use crate::owner::reconciler::scale_version;
use crate::owner::timers::Timer;
use crate::replicas::{DRAIN_PERIOD, is_service};
use crate::saved;

/// Interval at which a gang, or a service on each node, is checked.
const SUPERVISION_INTERVAL: Duration = Duration::from_secs(1);

/// Whether [`Owner::fill`] must check a job regularly.
const fn is_supervised(spec: &JobSpec) -> bool {
    spec.sharing.gang || spec.sharing.each_node
}

impl Owner {
    /// The maximum number of a job's tasks that may be placed, if limited.
    pub(crate) fn replica_limit(&self, job: &Job) -> Option<u32> {
        self.workloads.replica_limit(job, &self.jobs)
    }

    /// Whether a later version is replacing the job, or has replaced it.
    pub(crate) fn is_replaced(&self, id: JobId) -> bool {
        let next = self.workloads.successor(id, &self.jobs);
        next.is_some_and(|next| !next.is_rolled_back())
    }

    /// Schedules an adjustment of the job's placed tasks to its limit.
    pub(in crate::owner) fn fill_soon(&mut self, id: JobId, ctx: &Ctx<'_>) {
        self.timers.set(ctx.now, Timer::Fill(id));
    }

    /// Schedules the check of a gang or of a service on each node, after one of its tasks has changed.
    pub(super) fn supervise_soon(&mut self, id: JobId, ctx: &Ctx<'_>) {
        if self
            .jobs
            .get(&id)
            .is_some_and(|job| is_supervised(&job.spec))
        {
            self.fill_soon(id, ctx);
        }
    }

    /// Schedules that adjustment after tasks were found running, since they may exceed the limit.
    pub(in crate::owner) fn recount_soon(&mut self, id: JobId, ctx: &Ctx<'_>) {
        let job = self.jobs.get(&id);
        if job.is_some_and(|job| is_supervised(&job.spec) || self.replica_limit(job).is_some()) {
            self.fill_soon(id, ctx);
        }
    }

    pub(in crate::owner) fn fill(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let next = self.workloads.successor(id, &self.jobs);
        let remainder = next.and_then(|it| it.territory(false));
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        job.remainder = remainder;
        let is_held_up = job.role.paused_until().is_some() || job.spec.schedule.is_some();
        let is_held_up = is_held_up || job.spec.batch.offers;
        if job.actor != ctx.me || is_held_up || job.state != JobState::Active {
            return;
        }
        if is_supervised(&job.spec) {
            self.workloads.set_timer(
                ctx.now + SUPERVISION_INTERVAL,
                Timer::Supervise(id),
                &mut self.timers,
            );
            if job.spec.sharing.gang {
                return self.supervise_gang(id, ctx);
            }
            self.follow_nodes(id, ctx);
        }
        self.remove_chosen(id, ctx);
        self.keep_found_replicas(id, ctx);
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let most = self.replica_limit(job).unwrap_or_else(|| job.len()) as usize;
        let tasks = TaskGroups::of(job, self.scheduler.queued(&job.queue_key()), ctx);
        let count = tasks.count();
        self.withdraw_replicas(id, &tasks.foreign, ctx);
        if count < most {
            self.add_replicas(id, &tasks, most - count);
        } else if count > most {
            self.remove_replicas(id, &tasks, count - most, ctx);
        }
    }

    fn add_replicas(&mut self, id: JobId, tasks: &TaskGroups, more: usize) {
        // The lease of an index covers both versions of an update.
        let leased = self
            .jobs
            .get(&id)
            .filter(|job| job.spec.partition == Partition::Stop);
        let other = leased.and_then(|job| {
            self.workloads
                .successor(id, &self.jobs)
                .filter(|it| !it.is_rolled_back())
                .or_else(|| self.jobs.get(&job.spec.replaces?))
        });
        let taken: SortedSet<u32> = other
            .iter()
            .flat_map(|it| it.placed())
            .map(|it| it.0)
            .collect();

        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        let mut more = more;
        for index in tasks.leaving.iter().take(more) {
            if let Some(mut task) = job.task_mut(*index) {
                task.cancel_withdrawal();
                more -= 1;
            }
        }
        let key = job.queue_key();
        // A replica that is being moved keeps its index.
        let mut idle = tasks.idle.clone();
        idle.order_by_key(|index| {
            (
                !self.workloads.moves.contains(job.task_id(*index)),
                taken.contains(index),
            )
        });
        self.scheduler.enqueue(key, idle.into_iter().take(more));
    }

    fn remove_replicas(&mut self, id: JobId, tasks: &TaskGroups, fewer: usize, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let key = job.queue_key();
        let mut fewer = fewer;
        for index in tasks.queued.iter().rev().take(fewer) {
            self.scheduler.dequeue(&key, *index);
            fewer -= 1;
        }
        // Tasks in a retry delay are not retried while there are enough others.
        fewer = fewer.saturating_sub(tasks.pausing);
        self.withdraw_replicas(id, &tasks.placed[..fewer.min(tasks.placed.len())], ctx);
    }

    fn withdraw_replicas(&mut self, id: JobId, indices: &[u32], ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        let mut pause = None;
        for index in indices {
            let Some(mut task) = job.task_mut(*index) else {
                continue;
            };
            let drain = match task.ready_since {
                Some(_) => DRAIN_PERIOD,
                None => Duration::ZERO,
            };
            task.withdraw(ctx.now + drain);
            pause = pause.max(Some(drain));
        }
        if let Some(pause) = pause {
            self.schedule_halts(id, pause, ctx);
        }
    }

    /// Sets a framework's demand, or scales a service. Remaining replicas are not disturbed, and finished ones restart.
    pub(crate) fn scale(
        &mut self,
        id: JobId,
        count: u32,
        ctx: &mut Ctx<'_>,
    ) -> Result<Reply, CommandError> {
        let job = self.jobs.get(&id).filter(|job| job.actor == ctx.me);
        let job = job.ok_or(CommandError::UnknownJob(id))?;
        if job.state != JobState::Active {
            return Err(CommandError::Over {
                what: format!("job {}", crate::text::job_name(id, &job.spec)),
                state: job.state.word().to_owned(),
            });
        }
        let wrong = |problem: &str, remedy: String| Err(SpecError::new("count", problem, remedy));
        if !is_service(&job.spec) && !job.spec.batch.offers {
            wrong(
                "only services can be scaled, and this job does not restart its tasks",
                "submit a new job with the desired number of tasks".to_owned(),
            )?;
        }
        if job.spec.sharing.each_node {
            wrong(
                "the service has one replica on each matching node",
                "change its `constraints`".to_owned(),
            )?;
        }
        if count > MAX_COUNT {
            wrong("it is out of range", format!("specify 0 to {MAX_COUNT}"))?;
        }
        let next = self.workloads.successor(id, &self.jobs);
        let is_replaced = next.is_some_and(|next| !next.update.given_up);
        if is_replaced || job.is_updating() {
            wrong(
                "the job is being updated",
                "wait until the update is complete, or cancel it with `starling rollback`"
                    .to_owned(),
            )?;
        }
        self.set_replicas(id, Some(count), ctx)
            .map(|()| Reply::Done)
    }

    /// Sets a job's count, or leaves it to the cluster, and restarts finished replicas.
    pub(in crate::owner) fn set_replicas(
        &mut self,
        id: JobId,
        count: Option<u32>,
        ctx: &mut Ctx<'_>,
    ) -> Result<(), CommandError> {
        let job = self.jobs.get(&id).ok_or(CommandError::UnknownJob(id))?;
        let Some(count) = count.filter(|_| !job.spec.sharing.each_node) else {
            self.restore_tasks(id, ctx);
            self.pin(id, None, ctx);
            return Ok(());
        };
        let more = count.saturating_sub(job.len()) as usize;
        if self.jobs.open_tasks() + more > ctx.config.max_tasks {
            return Err(CommandError::Full {
                what: "unfinished tasks".to_owned(),
                held: self.jobs.open_tasks(),
                limit: ctx.config.max_tasks,
            });
        }
        if job.spec.batch.offers {
            self.set_count(id, count, ctx);
            self.withdraw_surplus(id, ctx);
            return Ok(());
        }
        if count != job.wanted() && job.spec.sizing.is_default() {
            let detail = format!(
                "scaled from {} to {}",
                job.wanted(),
                crate::text::tasks(count)
            );
            emit_job_event(EventKind::JobScaled, id, detail, ctx);
        }
        self.restore_tasks(id, ctx);
        self.set_count(id, count, ctx);
        self.pin(id, Some(count), ctx);
        Ok(())
    }

    /// Changes the desired number of a job's tasks on all its owners.
    pub(in crate::owner) fn set_count(&mut self, id: JobId, count: u32, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let (mut version, others) = (job.scale.version.saturating_add(1), job.owners.clone());
        if job.spec.sizing.is_default()
            && !job.spec.sharing.each_node
            && !job.spec.batch.needs_host()
            && !self.is_declared(&job.spec)
        {
            version = version.max(scale_version(job, self.after_commands(job, ctx)));
        }
        self.rescale(id, Scale { version, count }, ctx);
        for owner in others.into_iter().filter(|owner| *owner != ctx.me) {
            self.replication.send_state(owner, id, None);
        }
    }

    /// Reopens a job's finished tasks: replicas that an earlier version stopped or that used up their attempts, or the
    /// members of a gang that restarts.
    pub(super) fn restore_tasks(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get_mut(&id).filter(|job| job.counts.ended() > 0) else {
            return;
        };
        let mut restored = Vec::new();
        for index in 0..job.len() {
            if let Some(mut task) = job.task_mut(index).filter(|task| task.state.is_over()) {
                task.cancel_stop();
                task.reset_attempts();
                let generation = task.generation().saturating_add(1);
                job.begin_generation(index, generation);
                restored.push(index);
            }
        }
        ctx.fx.saves.push(saved::save_job(job));
        self.reopen(id, &restored, ctx);
    }

    /// Handles the new tasks that [`Owner::fill`] does not: those of a job that has offers or is being stopped.
    fn start_slots(&mut self, id: JobId, added: std::ops::Range<u32>, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let (is_stopping, offers) = (job.is_stopping(), job.spec.batch.offers);
        for task in added.map(|index| TaskId { job: id, index }) {
            if is_stopping {
                self.finish_task(task, TaskState::Stopped, None, ctx);
            } else if offers {
                // The last slot is the spare, and the previous spare takes its place.
                let index = task.index - 1;
                self.ready(TaskId { index, ..task }, ctx);
            }
        }
    }

    /// Applies a new scale from a user or from another owner.
    pub(in crate::owner) fn rescale(&mut self, id: JobId, scale: Scale, ctx: &mut Ctx<'_>) {
        let added = self.jobs.rescale(id, scale);
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        let acts = job.actor == ctx.me;

        if job.state.is_over() {
            // The job was stopped while it was being scaled on the other side of a partition.
            for index in added {
                let task_id = TaskId { job: id, index };

                if let Some(mut task) = job.task_mut(index) {
                    task.finish(TaskState::Stopped, None, ctx.now);
                    ctx.fx.saves.push(saved::save_task(task_id, &task));
                }
            }
        } else if acts {
            self.jobs.add_open(added.len());
            self.fill_soon(id, ctx);
            self.start_slots(id, added, ctx);
        }
        if let Some(job) = self.jobs.get(&id) {
            ctx.fx.saves.push(saved::save_job(job));
            ctx.fx.saves.extend(saved::save_sizing(job));
        }
    }
}

/// A job's tasks, grouped by placement state.
#[derive(Default)]
struct TaskGroups {
    /// Queued for placement.
    queued: Vec<u32>,
    /// Number of tasks in a retry delay. `over` counts the finished ones.
    pausing: usize,
    over: usize,
    /// Placed, in the order in which they are stopped: least useful first.
    placed: Vec<u32>,
    /// Placed on a node that a staged update gives to another version, and not yet withdrawn.
    foreign: Vec<u32>,
    /// Withdrawn, but not yet halted.
    leaving: Vec<u32>,
    /// Neither placed nor queued.
    idle: Vec<u32>,
}

impl TaskGroups {
    fn of(job: &Job, queued: SortedSet<u32>, ctx: &Ctx<'_>) -> Self {
        let mut places = Self::default();
        for (index, task) in (0..).zip(&job.tasks) {
            let pauses = |task: &Task| {
                task.pauses_until.is_some_and(|until| until > ctx.now)
                    || job.waits_for_word(index, ctx.now)
            };
            let is_foreign = || {
                task.node
                    .is_some_and(|node| job.is_foreign(&node, ctx.gossip))
            };
            match task.state {
                TaskState::Starting | TaskState::Running if is_foreign() => {
                    places
                        .foreign
                        .extend(task.leaves_at.is_none().then_some(index));
                }
                TaskState::Pending if queued.contains(&index) => places.queued.push(index),
                TaskState::Pending if pauses(task) => places.pausing += 1,
                TaskState::Pending => places.idle.push(index),
                TaskState::Starting | TaskState::Running => match task.leaves_at {
                    None => places.placed.push(index),
                    Some(at) if at > ctx.now => places.leaving.push(index),
                    Some(_) => {}
                },
                _ => places.over += 1,
            }
        }
        let worth = |index: &u32| {
            let task = job.task(*index);
            let is_ready = task.is_some_and(|task| task.ready_since.is_some());
            // A single at-most-once replica must keep the index whose lease other versions ask for.
            (
                is_ready && job.spec.partition == Partition::Keep,
                std::cmp::Reverse(*index),
            )
        };
        places.placed.order_by_key(worth);
        places
    }

    fn count(&self) -> usize {
        self.queued.len() + self.pausing + self.over + self.placed.len()
    }
}
