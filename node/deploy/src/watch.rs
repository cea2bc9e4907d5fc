//! Watches rolling updates and the start of services.

use std::time::Duration;

use futures::future::BoxFuture;
use futures::future::join_all;
use starling_api::text::plain;
use starling_api::{
    ClientError, JobCondition, JobDetail, JobState, JobSummary, LogQuery, TaskState, TaskView,
    UpdateState, codes,
};
use starling_spec::update_options::PROMOTION_WAIT;
use starling_spec::version::OFFLINE_WAIT;
use tokio::time::{Instant, sleep, timeout};

use crate::unready::UnreadyTask;
use crate::{DeployError, Deployer};

/// Interval between status requests.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum time for a daemon to restart and reach its peers.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for which a new service must keep running, or may lack a node.
const SETTLE_TIME: Duration = Duration::from_millis(1_250);
/// Maximum time to wait for a task to start. It may be pulling an image.
const START_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time to wait for the next attempt of a task.
const RESTART_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum time to watch a service, and the same once a task has exited. Three attempts take long on a slow machine.
const WATCH_TIMEOUT: Duration = Duration::from_secs(15);
const CRASH_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of services that are watched at a time.
const CONCURRENT_WATCHES: usize = 64;
/// Number of output lines in a crash report, and the maximum number of characters of each.
const REPORTED_OUTPUT: (usize, usize) = (10, 300);
/// Maximum number of bytes read for those lines.
const MAX_OUTPUT: usize = 64 << 10;
/// Maximum time to read them.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(3);

/// Whether a service's tasks keep exiting, or have used up their attempts.
pub(crate) fn is_crashing(job: &JobSummary) -> bool {
    matches!(
        job.health().state,
        JobCondition::CrashLooping | JobCondition::Failed
    )
}

/// Returns a job's health label with its reason.
pub(crate) fn describe_health(job: &JobSummary) -> String {
    let health = job.health();
    match health.reason {
        Some(reason) => format!("{}: {reason}", health.label),
        None => health.label,
    }
}

/// Counts the attempts of a service's tasks that have ended.
fn exits(job: &JobDetail) -> u64 {
    job.tasks.iter().map(|task| u64::from(task.attempts)).sum()
}

/// Whether a task has exited and is waiting for its next attempt.
fn is_restarting(task: &TaskView) -> bool {
    task.attempts > 0 && matches!(task.state, TaskState::Pending | TaskState::Starting)
}

/// Returns how long a service must stay as it is before the watch ends. One exit is no failure: a service often exits
/// until its database is up.
fn settle_time(job: &JobDetail) -> Duration {
    let is_being_placed = job.summary.pending > 0 && !job.summary.health().level.is_problem();
    if job.summary.state != JobState::Active {
        Duration::ZERO
    } else if job.tasks.iter().any(is_restarting) {
        RESTART_TIMEOUT
    } else if job.summary.starting > 0 || is_being_placed {
        START_TIMEOUT
    } else if exits(job) > 0 {
        SETTLE_TIME * 2
    } else {
        SETTLE_TIME
    }
}

/// Repeats a query while the daemon restarts. It then does not find the jobs of other owners at once.
pub(crate) async fn patiently<T, F: Future<Output = Result<T, ClientError>>>(
    query: impl Fn() -> F,
) -> Result<T, ClientError> {
    let deadline = Instant::now() + REJOIN_TIMEOUT;
    loop {
        match query().await {
            Err(ClientError::Refused(error))
                if ![codes::NOT_FOUND, codes::UNAVAILABLE].contains(&&*error.code) =>
            {
                return Err(ClientError::Refused(error));
            }
            Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}

impl Deployer<'_> {
    /// Watches services for a moment, and fails if any of them crashes repeatedly. A service that cannot be placed
    /// yet causes only a message.
    pub fn watch<'f>(&'f self, jobs: &'f [&'f str]) -> BoxFuture<'f, Result<(), DeployError>> {
        Box::pin(async move {
            let mut reports = Vec::new();
            for batch in jobs.chunks(CONCURRENT_WATCHES) {
                let watches = join_all(batch.iter().map(|job| self.watch_one(job)));
                for (job, outcome) in batch.iter().zip(watches.await) {
                    match outcome {
                        Ok(report) => reports.extend(report),
                        // The job is submitted, so the deployment has not failed.
                        Err(error) => self.warn(&format!("cannot watch job {job}: {error}")),
                    }
                }
            }
            if reports.is_empty() {
                return Ok(());
            }
            Err(DeployError::Other(reports.join("\n")))
        })
    }

    /// Returns the crash report of a service, if it crashes.
    async fn watch_one(&self, id: &str) -> Result<Option<String>, ClientError> {
        let begin = Instant::now();
        let (mut last, mut changed) = (None, begin);
        loop {
            let job = patiently(|| self.client.job(id)).await?;
            let summary = &job.summary;
            if is_crashing(summary) {
                return self.crash_report(id).await.map(Some);
            }
            let counts = (summary.running, exits(&job));
            if last.replace(counts) != Some(counts) {
                changed = Instant::now();
            }
            let limit = match exits(&job) {
                0 => WATCH_TIMEOUT,
                _ => CRASH_TIMEOUT,
            };
            if changed.elapsed() >= settle_time(&job) || begin.elapsed() >= limit {
                let health = summary.health();
                let text = health.sentence(&summary.qualified_name());
                if health.level.is_problem() && (summary.pending > 0 || exits(&job) > 0) {
                    self.warn(&text);
                } else if summary.pending > 0 {
                    self.note(&text);
                }
                return Ok(None);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Describes why a service crashes, with the last output of a task.
    pub(crate) async fn crash_report(&self, id: &str) -> Result<String, ClientError> {
        let job = patiently(|| self.client.job(id)).await?;
        let name = plain(&job.summary.qualified_name());
        let mut lines = vec![plain(&job.summary.health().sentence(&name))];
        lines.extend(self.output_of_worst_task(&job).await);
        lines.push(if job.summary.state.is_over() {
            format!("see `starling logs {name}`")
        } else {
            format!("it keeps restarting; see `starling logs --previous {name}`, or stop it with `starling stop {name}`")
        });
        Ok(lines.join("\n  "))
    }

    /// Returns the last output of the task that has exited most often, or else of the latest one that has started.
    pub(crate) async fn output_of_worst_task(&self, job: &JobDetail) -> Vec<String> {
        let rank = |task: &&TaskView| {
            (
                task.attempts,
                task.epoch > 0,
                task.state != TaskState::Running,
                task.index,
            )
        };
        let Some(task) = job.tasks.iter().max_by_key(rank) else {
            return Vec::new();
        };
        timeout(OUTPUT_TIMEOUT, self.last_output(&task.id))
            .await
            .unwrap_or_default()
    }

    /// Returns the last lines of a task's output, quoted; none if they are unavailable.
    async fn last_output(&self, task: &str) -> Vec<String> {
        let (count, width) = REPORTED_OUTPUT;
        let query = LogQuery {
            follow: false,
            tail: Some(count as u64),
        };
        let mut bytes = Vec::new();
        if let Ok(mut chunks) = self.client.logs(task, query).await {
            while bytes.len() < MAX_OUTPUT
                && let Some(Ok(chunk)) = chunks.next().await
            {
                bytes.extend(chunk.bytes().unwrap_or_default());
            }
        }
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<_> = text.lines().collect();
        let quote =
            |line: &&str| format!("| {}", plain(&line.chars().take(width).collect::<String>()));
        lines[lines.len().saturating_sub(count)..]
            .iter()
            .map(quote)
            .collect()
    }

    /// A job that is known to exist.
    pub(crate) async fn find_again(&self, job: &str) -> Result<JobSummary, ClientError> {
        patiently(|| self.client.job_summary(job)).await
    }

    /// Waits for an update to complete and reports its progress. Fails if it is paused or rolled back.
    pub fn follow<'f>(&'f self, job: &'f str) -> BoxFuture<'f, Result<(), DeployError>> {
        Box::pin(async move {
            let (mut last_note, mut unready) = (String::new(), UnreadyTask::default());
            loop {
                let now = self.find_again(job).await?;
                let Some(update) = &now.update else {
                    return Ok(());
                };
                let name = plain(if now.name.is_empty() { job } else { &now.name });
                let reason = || match &update.reason {
                    Some(reason) => plain(reason),
                    None => format!("see `starling events --job {job}`"),
                };
                match update.state {
                    UpdateState::Complete => return Ok(()),
                    UpdateState::TakenBack => {
                        let old = self.client.job_summary(&update.replaces).await;
                        if old.is_ok_and(|it| it.state != JobState::Active) {
                            return Err(DeployError::Other(format!(
                                "the update of {name} was cancelled: a later command has stopped or replaced the service"
                            )));
                        }
                        return Err(self
                            .rolled_back(
                                &name,
                                &update.replaces,
                                Some(job),
                                &unready.explain(reason()),
                            )
                            .await);
                    }
                    UpdateState::Paused => {
                        let mut lines = vec![format!(
                            "the update of {name} is paused with tasks of both versions: {}; undo it with `starling rollback {job}`",
                            unready.explain(reason())
                        )];
                        if let Ok(failed) = self.client.job(job).await {
                            lines.extend(self.output_of_worst_task(&failed).await);
                        }
                        return Err(DeployError::Other(lines.join("\n  ")));
                    }
                    UpdateState::UnderWay if update.reason.as_deref() == Some(OFFLINE_WAIT) => {
                        self.warn(&format!(
                            "the update of {name} continues in the background: {OFFLINE_WAIT}"
                        ));
                        return Ok(());
                    }
                    UpdateState::UnderWay if reason().ends_with(PROMOTION_WAIT) => {
                        self.note(&format!("updating {name}: {}", reason()));
                        return Ok(());
                    }
                    UpdateState::UnderWay => {
                        unready.observe(self.client, &now).await;
                        let note = update.reason.clone().unwrap_or_else(|| {
                            format!("{} of {} new tasks ready", update.ready, now.count)
                        });
                        if note != last_note {
                            self.note(&format!("updating {name}: {note}"));
                            last_note = note;
                        }
                    }
                }
                sleep(POLL_INTERVAL).await;
            }
        })
    }
}
