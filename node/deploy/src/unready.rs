//! Remembers why a task of an update is not ready. Its host forgets that when a rollback stops the task.

use std::time::Duration;

use starling_api::text::plain;
use starling_api::{Client, JobSummary, TaskState, UpdateState};
use tokio::time::Instant;

/// Minimum interval between requests for the tasks.
const INTERVAL: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct UnreadyTask {
    asked_at: Option<Instant>,
    cause: Option<String>,
}

impl UnreadyTask {
    pub(crate) async fn observe(&mut self, client: &Client, job: &JobSummary) {
        if self.asked_at.is_some_and(|at| at.elapsed() < INTERVAL) || job.running == 0 {
            return;
        }
        self.asked_at = Some(Instant::now());
        let Ok(job) = client.job(&job.id).await else {
            return;
        };
        if job
            .summary
            .update
            .is_some_and(|update| update.state == UpdateState::UnderWay)
        {
            let mut running = job
                .tasks
                .iter()
                .filter(|task| task.state == TaskState::Running);
            self.cause = running.find_map(|task| {
                let awaited = task.waits_for.as_ref()?;
                Some(plain(&format!(
                    "task {} was waiting for {awaited}",
                    task.index
                )))
            });
        }
    }

    /// Adds the last observation to the reason of a failed update.
    pub(crate) fn explain(&self, reason: String) -> String {
        match &self.cause {
            Some(cause) => format!("{reason}; {cause}"),
            None => reason,
        }
    }
}
