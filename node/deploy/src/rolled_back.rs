//! Explains an update that was rolled back.

use starling_api::text::plain;
use starling_api::{JobDetail, TaskState, UpdateState};

use crate::{DeployError, Deployer};

impl Deployer<'_> {
    /// The error for the `failed` version of a service, with the last output of its task. The service has returned to
    /// the `previous` version.
    pub(crate) async fn rolled_back(
        &self,
        name: &str,
        previous: &str,
        failed: Option<&str>,
        reason: &str,
    ) -> DeployError {
        let failed = match failed {
            Some(id) => self.client.job(id).await.ok(),
            None => self.failed_update_of(previous).await,
        };
        let state = match (&failed, self.client.job(previous).await) {
            (Some(failed), Ok(job)) => format!(
                ", and {previous} {}",
                continuity(&job, failed.summary.submitted_at_ms)
            ),
            _ => format!(" to {previous}"),
        };
        let mut lines = vec![plain(&format!(
            "the update of {name} was rolled back{state}: {reason}"
        ))];
        if let Some(failed) = failed {
            lines.extend(self.output_of_worst_task(&failed).await);
            lines.push(format!(
                "the failed version is {0}; see `starling logs {0}`",
                plain(&failed.summary.id)
            ));
        }
        DeployError::Other(lines.join("\n  "))
    }

    /// The latest update of a job that was rolled back.
    async fn failed_update_of(&self, previous: &str) -> Option<JobDetail> {
        let jobs = self.client.jobs().await.ok()?.items;
        let failed = jobs.iter().filter(|job| {
            let update = job.update.as_ref();
            update.is_some_and(|update| {
                update.replaces == previous && update.state == UpdateState::TakenBack
            })
        });
        let latest = failed.max_by_key(|job| job.submitted_at_ms)?;
        self.client.job(&latest.id).await.ok()
    }
}

/// Describes whether the tasks of a version have run throughout an update that began at `began_ms`.
fn continuity(job: &JobDetail, began_ms: u64) -> String {
    let summary = &job.summary;
    let expected = (summary.running + summary.starting + summary.pending) as usize;
    let tasks = job
        .tasks
        .iter()
        .filter(|task| task.state == TaskState::Running);
    let uninterrupted = tasks
        .filter(|task| task.started_at_ms.is_some_and(|at| at <= began_ms))
        .count();
    match uninterrupted {
        _ if uninterrupted >= expected => "keeps running".to_owned(),
        0 => "starts again after an outage".to_owned(),
        _ => format!(
            "keeps running, with {} of its {expected} tasks restarted",
            expected - uninterrupted
        ),
    }
}
