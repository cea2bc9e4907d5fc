//! Deleting the records of finished jobs: after their retention time, or earlier on request or to make space.

use std::time::Duration;

use starling_sorted::SortedSet;
use starling_wire::job::Partition;
use starling_wire::jobs::JobMessage;
use starling_wire::{After, Condition, JobId, NodeId, SpecError, Time};

use crate::context::Ctx;
use crate::effect::{CommandError, Reply};
use crate::job::{Job, JobState};
use crate::owner::Owner;
use crate::owner::timers::Timer;

/// Interval at which to check whether the announcer of an expired result has returned.
const ANNOUNCER_INTERVAL: Duration = Duration::from_secs(60);

/// When the retention of a finished job's replica ends.
pub(in crate::owner) fn retained_until(job: &Job, ctx: &Ctx<'_>) -> Time {
    job.over_since.unwrap_or(ctx.now) + ctx.config.retention
}

/// Asks the other owners to delete a job.
fn disown(job: &Job, ctx: &mut Ctx<'_>) {
    let others: SortedSet<NodeId> = job.owners.iter().chain(&job.former).copied().collect();
    for other in others {
        if other != ctx.me && ctx.is_alive(&other) {
            ctx.send(other, JobMessage::Disown(vec![job.id]));
        }
    }
}

impl Owner {
    /// The finished jobs that may be deleted early: this node acts for them, and their end was announced.
    pub(in crate::owner) fn results(&self, me: NodeId) -> impl Iterator<Item = &Job> {
        let own = self.jobs.values().filter(move |job| job.actor == me);
        let own = own.filter(|job| job.state.is_over() && job.completion.announcer().is_some());
        own.filter(|job| !self.workloads.is_predecessor(job.id, &self.jobs))
    }

    /// Deletes the oldest result that this node acts for, also on the other owners, to admit a new job. Jobs with
    /// another acting owner are left to that owner. Returns whether a result was deleted.
    pub(in crate::owner) fn retire_oldest(&mut self, ctx: &mut Ctx<'_>) -> bool {
        let results = self.results(ctx.me);
        let Some(job) =
            results.min_by_key(|job| (self.is_lasting_success(job), job.finished, job.id))
        else {
            return false;
        };
        let id = job.id;
        disown(job, ctx);
        self.counters.results_dropped += 1;
        self.retire(id, ctx);
        true
    }

    /// Deletes a finished job on request. Its tombstone keeps an absent owner from running it again.
    pub(crate) fn remove_result(
        &mut self,
        id: JobId,
        ctx: &mut Ctx<'_>,
    ) -> Result<Reply, CommandError> {
        let job = self.jobs.get(&id).ok_or(CommandError::UnknownJob(id))?;
        let name = crate::text::job_name(id, &job.spec);
        let refuse = |problem, remedy: &str| {
            Err(SpecError::new("job", format!("{name} {problem}"), remedy).into())
        };
        if !job.state.is_over() {
            return refuse(
                "has not finished",
                &format!("stop it first with `starling stop {name}`"),
            );
        }
        if job.completion.announcer().is_none() {
            return refuse(
                "has only just finished",
                "retry when its owners have stored the result",
            );
        }
        if self.workloads.is_predecessor(id, &self.jobs) {
            return refuse("is needed for a rollback", "stop its newer version first");
        }
        disown(job, ctx);
        self.retire(id, ctx);
        Ok(Reply::Done)
    }

    /// Deletes an expired result, unless this node has yet to announce it: other owners' disks may be very slow.
    pub(in crate::owner) fn on_retention_due(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        let job = self.jobs.get(&id);
        if job.is_some_and(|job| retained_until(job, ctx) > ctx.now) {
            // The job was reopened. If it has finished again, it has another timer.
            return;
        }
        let is_unannounced =
            |job: &Job| job.actor == ctx.me && job.completion.announcer().is_none();
        // An absent announcer may have failed before it announced the end. It gets one more period to return.
        let awaits_announcer = |job: &Job| {
            job.completion
                .announcer()
                .is_some_and(|node| !ctx.is_alive(&node))
                && ctx.now < retained_until(job, ctx) + ctx.config.retention
        };
        if job.is_some_and(is_unannounced)
            || self.workloads.is_predecessor(id, &self.jobs)
            || self.is_recent_run(id)
            || job.is_some_and(|job| self.is_lasting_success(job) && !self.has_later_namesake(job))
        {
            let again = ctx.now + ctx.config.retention;
            self.timers.set(again, Timer::Retention(id));
        } else if job.is_some_and(awaits_announcer) {
            self.timers.set(
                ctx.now + ANNOUNCER_INTERVAL.min(ctx.config.retention),
                Timer::Retention(id),
            );
        } else {
            self.retire(id, ctx);
        }
    }

    /// Whether a job is a project's one-time job that has succeeded. Its record keeps `apply` from running it again,
    /// until the project is taken down.
    fn is_lasting_success(&self, job: &Job) -> bool {
        let spec = &job.spec;
        let has_succeeded = job.state == JobState::Finished && job.counts.succeeded == spec.count;
        if !has_succeeded || spec.project.is_empty() || spec.run_of.is_some() {
            return false;
        }
        let table = self.declarations();
        let down = table.project(&spec.project).map(|it| it.down.stamp.at);
        if down.is_some_and(|down| down > job.submitted) {
            return false;
        }
        let mut declared = table
            .services(Some(&spec.project))
            .filter_map(|service| table.definition(service.definition.value))
            .filter(|it| it.schedule.is_none());
        let awaits_it =
            |after: &After| after.condition == Condition::Succeeded && after.name == spec.name;
        spec.partition == Partition::Wait
            || spec.ends_on_success()
            || declared.any(|it| it.after.iter().any(awaits_it))
    }

    fn has_later_namesake(&self, job: &Job) -> bool {
        self.jobs.values().any(|other| {
            (&other.spec.project, &other.spec.name) == (&job.spec.project, &job.spec.name)
                && (other.submitted, other.id) > (job.submitted, job.id)
        })
    }

    fn retire(&mut self, id: JobId, ctx: &mut Ctx<'_>) {
        if self.jobs.get(&id).is_some_and(|job| job.state.is_over()) {
            self.close(id, ctx);
        }
    }
}
