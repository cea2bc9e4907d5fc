//! The records of jobs that had succeeded when a backup was made. They keep `apply` from repeating a migration.

use starling_wire::{JobSpec, Outcome, Restart, SpecError, TaskId};

use super::submit::normalize;
use crate::context::Ctx;
use crate::effect::CommandError;
use crate::input::RequestId;
use crate::job::TaskState;
use crate::owner::Owner;

/// Maximum number of tasks. Their results must reach the other owners in the same message as the job.
const MAX_TASKS: u32 = 128;

impl Owner {
    pub(crate) fn record_success(
        &mut self,
        request: RequestId,
        mut spec: JobSpec,
        ctx: &mut Ctx<'_>,
    ) -> Result<(), CommandError> {
        // Those IDs are from the former cluster.
        spec.pipeline.jobs.clear();
        normalize(&mut spec)?;
        let is_plain = spec.restart != Restart::Always
            && spec.schedule.is_none()
            && spec.replaces.is_none()
            && !spec.batch.needs_host();
        if !is_plain || !(1..=MAX_TASKS).contains(&spec.count) {
            let problem = format!(
                "only a job that runs once, with at most {MAX_TASKS} tasks, can be recorded as succeeded"
            );
            return Err(SpecError::new(
                "job",
                problem,
                "the next `apply` of its file runs it again",
            )
            .into());
        }
        self.make_space(&spec, ctx)?;
        let job = self.new_job(spec, None, ctx)?;
        let (id, count) = (job.id, job.len());
        self.take(job, ctx);
        self.reply_when_stored(request, id, ctx);
        for index in 0..count {
            let outcome = Some(Outcome::Exited(0));
            self.finish_task(
                TaskId { job: id, index },
                TaskState::Succeeded,
                outcome,
                ctx,
            );
        }
        Ok(())
    }
}
