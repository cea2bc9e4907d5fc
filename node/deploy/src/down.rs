//! Stops all jobs of a project, each before the jobs that it depends on.

use std::time::Duration;

use futures::future::BoxFuture;
use futures::future::join_all;
use starling_api::text::plain;
use starling_api::{
    ApiError, Applied, ClientError, JobDetail, JobState, JobSummary, PlanAction, codes,
};
use starling_sorted::SortedSet;
use starling_spec::After;
use tokio::time::{Instant, sleep};

use crate::declare::is_declarable;
use crate::rollout::{POLL_INTERVAL, duration, stop_timeout};
use crate::{DeployError, Deployer};

/// Maximum number of times the project's jobs are listed. A schedule may start a run just before it is stopped.
const MAX_ROUNDS: usize = 4;
/// Maximum number of jobs that are stopped at a time.
const CONCURRENT_STOPS: usize = 64;
/// Maximum time to wait for a job that has no task on a reachable node. It may not finish before a node returns.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time for tasks without a job to learn that their project is down, and to exit.
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(120);

impl Deployer<'_> {
    /// Stops the jobs of a project and waits until their tasks have exited. Then removes the secrets that `apply`
    /// stored. Volumes and quotas are kept. A job that does not stop causes an error after the others were stopped.
    pub fn down<'f>(
        &'f self,
        project: &'f str,
    ) -> BoxFuture<'f, Result<Vec<Applied>, DeployError>> {
        Box::pin(async move {
            if project.is_empty() {
                return Err(DeployError::Usage("the project name is empty".to_owned()));
            }
            let (mut seen, mut stopped, mut failures) = (SortedSet::new(), Vec::new(), Vec::new());
            let mut is_declared = false;
            for round in 0..MAX_ROUNDS {
                let listed = self.client.jobs().await?;
                if round == 0 {
                    self.silent(&listed.silent);
                }
                let mut jobs = Vec::new();
                for job in listed.items {
                    if job.project == project && is_open(&job) && seen.insert(job.id.clone()) {
                        match self.client.job_without_tasks(&job.id).await {
                            Ok(job) => jobs.push(job),
                            Err(error) => failures.push(failure(&job, &error.into())),
                        }
                    }
                }
                if jobs.is_empty() && is_declared {
                    break;
                }
                while !jobs.is_empty() || !is_declared {
                    // The cluster orders only services and schedules, so the jobs that need them stop before that begins.
                    let needs_service = |job: &JobDetail| {
                        job.summary.run_of.is_none()
                            && !is_declarable(&job.spec)
                            && jobs.iter().any(|it| depends_on(job, &it.summary))
                    };
                    if !is_declared && !jobs.iter().any(needs_service) {
                        self.client.stop_project(project).await?;
                        is_declared = true;
                    }
                    let batch = take_unneeded(&mut jobs);
                    let stops = join_all(batch.iter().map(|job| self.stop_and_wait(job)));
                    for (job, outcome) in batch.iter().zip(stops.await) {
                        match outcome {
                            Ok(done) => stopped.push(done),
                            Err(error) => failures.push(failure(&job.summary, &error)),
                        }
                    }
                }
            }
            if !failures.is_empty() {
                failures.push("run `down` again to retry".to_owned());
                return Err(DeployError::Other(failures.join("\n  ")));
            }
            self.await_orphans(project).await?;
            self.remove_secrets(project).await?;
            Ok(stopped)
        })
    }

    /// Waits for the tasks whose job is lost. Their nodes stop them when they next ask an admin.
    async fn await_orphans(&self, project: &str) -> Result<(), DeployError> {
        let (begin, mut pause) = (Instant::now(), POLL_INTERVAL.first);
        while let Ok(status) = self.client.status().await
            && (status.problems.iter()).any(|it| it.project.as_deref() == Some(project))
        {
            if pause == POLL_INTERVAL.first {
                self.note("stopping tasks whose job is lost");
            } else if begin.elapsed() > ORPHAN_TIMEOUT {
                return Err(DeployError::Other(format!(
                    "tasks whose job is lost did not exit within {}; `starling status` names their nodes",
                    duration(ORPHAN_TIMEOUT)
                )));
            }
            sleep(pause).await;
            pause = POLL_INTERVAL.after(pause);
        }
        Ok(())
    }

    /// Stops a job, unless it has finished in the meantime.
    pub(crate) async fn stop(&self, job: &str) -> Result<(), DeployError> {
        match self.client.stop_job(job).await {
            Err(ClientError::Refused(ApiError { code, .. })) if code == codes::ALREADY_FINISHED => {
                Ok(())
            }
            outcome => Ok(outcome.map(drop)?),
        }
    }

    async fn stop_and_wait(&self, job: &JobDetail) -> Result<Applied, DeployError> {
        let (id, name) = (&job.summary.id, &job.summary.name);
        self.note(&format!("stopping {}", job.summary.qualified_name()));
        self.stop(id).await?;
        let (begin, limit) = (Instant::now(), stop_timeout(&job.spec));
        let (mut pause, mut last_busy) = (POLL_INTERVAL.first, begin);
        let outcome = loop {
            let now = self.client.job_summary(id).await?;
            if now.state.is_over() {
                break "stopped";
            } else if has_tasks(&now) {
                last_busy = Instant::now();
            } else if last_busy.elapsed() > IDLE_TIMEOUT {
                break "stopped on all reachable nodes";
            }
            if begin.elapsed() > limit {
                return Err(DeployError::Other(format!(
                    "its tasks did not exit within {}",
                    duration(limit)
                )));
            }
            sleep(pause).await;
            pause = POLL_INTERVAL.after(pause);
        };
        let done = Applied::new(id, name, PlanAction::Removed);
        self.report(&done, outcome);
        Ok(done)
    }
}

/// Describes the result of [`Deployer::down`].
pub fn down_summary(project: &str, stopped: &[Applied]) -> String {
    let project = plain(project);
    if stopped.is_empty() {
        format!("project {project} has no running jobs")
    } else {
        format!("project {project} is down; its volumes are kept")
    }
}

fn failure(job: &JobSummary, error: &DeployError) -> String {
    plain(&format!("cannot stop {}: {error}", job.qualified_name()))
}

const fn has_tasks(job: &JobSummary) -> bool {
    job.running > 0 || job.starting > 0
}

/// Whether a job runs or may still start tasks. A version that was rolled back stays in the state `stopping` for minutes.
fn is_open(job: &JobSummary) -> bool {
    job.state == JobState::Active || job.state == JobState::Stopping && has_tasks(job)
}

/// Whether `job` must stop before `other`: it starts after it, connects to it, runs near it, or is its schedule.
fn depends_on(job: &JobDetail, other: &JobSummary) -> bool {
    let after = job
        .spec
        .after
        .iter()
        .filter_map(|after| after.parse::<After>().ok());
    let used = job.spec.services.iter().chain(&job.spec.near).cloned();
    let mut names = after.map(|after| after.name).chain(used);
    let is_its_run = other
        .run_of
        .as_ref()
        .is_some_and(|run| run.job == job.summary.id);
    is_its_run
        || job.summary.name != other.name
            && names.any(|name| name == other.name || name == other.qualified_name())
}

/// Removes and returns jobs on which no other job depends. In a cycle, any job may be stopped.
fn take_unneeded(jobs: &mut Vec<JobDetail>) -> Vec<JobDetail> {
    let is_needed = |other: &JobDetail| jobs.iter().any(|job| depends_on(job, &other.summary));
    let unneeded = jobs.iter().filter(|job| !is_needed(job));
    let ids: SortedSet<_> = unneeded
        .take(CONCURRENT_STOPS)
        .map(|job| job.summary.id.clone())
        .collect();
    let chosen = jobs.extract_if(.., |job| ids.is_empty() || ids.contains(&job.summary.id));
    chosen.take(CONCURRENT_STOPS).collect()
}

#[cfg(test)]
mod tests {
    use starling_fixtures::samples;

    use super::*;

    #[test]
    fn dependents_stop_first_and_a_cycle_stops_together() {
        let job = |name: &str, after: &[&str], services: &[&str]| {
            let mut job = samples::detail();
            (job.summary.id, job.summary.name) = (name.into(), name.into());
            job.summary.project = "shop".into();
            job.spec.after = after.iter().map(ToString::to_string).collect();
            job.spec.services = services.iter().map(ToString::to_string).collect();
            job
        };
        let mut jobs = vec![
            job("db", &[], &["cache"]),
            job("cache", &[], &["db"]),
            job("api", &["db:healthy"], &["api"]),
            job("web", &[], &["shop/api"]),
            job("other", &[], &["blog/web"]),
        ];
        for expected in [&["web", "other"][..], &["api"], &["db", "cache"]] {
            let batch = take_unneeded(&mut jobs);
            let names: Vec<_> = batch.iter().map(|job| &job.summary.name).collect();
            assert_eq!(names, expected);
        }
        assert!(jobs.is_empty());
    }
}
