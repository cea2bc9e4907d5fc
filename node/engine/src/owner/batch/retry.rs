//! Running the failed tasks of a job again. Each begins a new generation, which outranks its failure on every owner.

use std::time::Duration;

use starling_wire::{JobId, SpecError};

use super::check_active;
use crate::context::Ctx;
use crate::effect::{CommandError, EventKind, Reply};
use crate::job::{Job, Task, TaskState};
use crate::owner::Owner;
use crate::owner::events::emit;
use crate::replicas::is_service;
use crate::saved;

impl Owner {
    /// Any owner accepts this, because a finished job is not taken over when its acting owner is gone.
    pub(super) fn retry_failed(
        &mut self,
        id: JobId,
        ctx: &mut Ctx<'_>,
    ) -> Result<Reply, CommandError> {
        let open = self.jobs.open_tasks();
        let job = self.jobs.get_mut(&id).ok_or(CommandError::UnknownJob(id))?;
        check_retryable(job)?;
        // An owner that was absent keeps its record longer. The others have tombstones by now, which would end the retry.
        let has_expired = job
            .finished
            .is_some_and(|at| ctx.now.since(at) >= ctx.config.retention);
        if has_expired && job.state.is_over() && job.owners.len() > 1 {
            Err(SpecError::new(
                "retry",
                "the job's results have expired",
                "submit the job again",
            ))?;
        }
        let has_failed = |task: &Task| {
            (task.state == TaskState::Failed && !task.halting) || job.is_skipped(task)
        };
        let failed = (0..).zip(&job.tasks).filter(|(_, task)| has_failed(task));
        let failed: Vec<u32> = failed.map(|(index, _)| index).collect();
        if failed.is_empty() {
            return Ok(Reply::Retrying(0));
        }
        if open + failed.len() > ctx.config.max_tasks {
            return Err(CommandError::Full {
                what: "unfinished tasks".to_owned(),
                held: open,
                limit: ctx.config.max_tasks,
            });
        }
        // The job's generation grows too, so every owner knows that the next end is to be announced.
        let generation = job.generation.saturating_add(1);
        for index in &failed {
            let task_id = job.task_id(*index);
            let Some(mut task) = job.task_mut(*index) else {
                continue;
            };
            if let (Some(node), Some(outcome)) = (task.node, &task.outcome) {
                let detail = format!("{outcome}; retried on request");
                task.add_history(ctx.now, node, detail.clone());
                emit(ctx, EventKind::TaskRetried, task_id, Some(node), detail);
            }
            task.reset_attempts();
            task.note_ended(task.epoch);
            job.begin_generation(*index, generation);
        }
        job.failures.clear();
        ctx.fx.saves.push(saved::save_job(job));
        self.reopen_after(id, &failed, Duration::ZERO, ctx);
        self.watch_target(id, ctx);
        self.watch_actor(id, ctx);
        let count = u32::try_from(failed.len()).unwrap_or(u32::MAX);
        Ok(Reply::Retrying(count))
    }
}

fn check_retryable(job: &Job) -> Result<(), CommandError> {
    let (problem, remedy) = if is_service(&job.spec) {
        ("a service restarts its own tasks", "use `starling restart`")
    } else if job.spec.sharing.gang {
        (
            "the members of a gang only run together",
            "submit the job again",
        )
    } else if job.spec.batch.offers {
        (
            "the launches of a job with offers are not stored",
            "launch them again",
        )
    } else if job.is_stopping() {
        return check_active(job);
    } else {
        return Ok(());
    };
    Err(SpecError::new("retry", problem, remedy).into())
}
