//! Starting a stopped service or schedule again.

use starling_wire::{JobId, JobSpec, Restart, SpecError};

use super::prerequisites::conditions_for_run;
use crate::context::Ctx;
use crate::effect::CommandError;
use crate::input::RequestId;
use crate::job::Job;
use crate::owner::Owner;
use crate::replicas::start_key;
use crate::text;

impl Owner {
    /// Submits the spec of a job that has ended as a new job, with the count that it had. Concurrent requests arrive at
    /// the same owner, which refuses all but the first.
    pub(crate) fn start(
        &mut self,
        request: RequestId,
        id: JobId,
        ctx: &mut Ctx<'_>,
    ) -> Result<(), CommandError> {
        let job = self.jobs.get(&id).ok_or(CommandError::UnknownJob(id))?;
        let (spec, name) = (&job.spec, text::job_name(id, &job.spec));
        if spec.run_of.is_some() || (spec.restart != Restart::Always && spec.schedule.is_none()) {
            let problem = format!("job {name} is neither a service nor a schedule");
            let remedy = "submit it again with `starling run` or `starling apply`";
            Err(SpecError::new("job", problem, remedy))?;
        }
        let key = start_key(id);
        let is_same = |other: &Job| {
            let is_namesake = !spec.name.is_empty()
                && (&other.spec.project, &other.spec.name) == (&spec.project, &spec.name)
                && other.spec.run_of.is_none();
            other.id == id || other.spec.key == key || is_namesake
        };
        let is_open = |job: &&Job| !job.state.is_over() && !job.is_rolled_back();
        if let Some(open) = self
            .jobs
            .values()
            .filter(is_open)
            .find(|other| is_same(other))
        {
            let state = if open.is_stopping() {
                "being stopped"
            } else {
                "running"
            };
            return Err(CommandError::Over {
                what: format!("job {name}"),
                state: state.to_owned(),
            });
        }
        let mut spec = JobSpec {
            count: match job.wanted() {
                _ if spec.sharing.each_node => spec.count,
                0 => job.awake_count(),
                count => count,
            },
            // A job that had to succeed first may have expired since.
            after: conditions_for_run(job),
            replaces: None,
            key,
            original: None,
            ..JobSpec::clone(spec)
        };
        let Some(started) = self.start_declared(id, ctx) else {
            spec.pipeline
                .jobs
                .retain(|name, _| spec.after.iter().any(|it| it.name == *name));
            return self.submit_after(request, spec, Some(id), ctx);
        };
        self.reply_when_stored(request, started?, ctx);
        Ok(())
    }
}
