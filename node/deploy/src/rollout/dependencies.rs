//! Waits for the dependencies of a job, and explains why one cannot be met.

use std::time::Duration;

use starling_api::text::plain;
use starling_api::{Applied, HealthState, JobDetail, TaskState, TaskView};
use starling_jobfile::desired_jobs::DesiredJob;
use starling_spec::{After, Condition};
use tokio::time::Instant;

use super::{Rollout, duration};
use crate::DeployError;
use crate::watch::is_crashing;

/// Time after which a wait is announced.
const NOTICE_DELAY: Duration = Duration::from_secs(3);
/// Maximum time after its start for a container with a health check to report its health.
const HEALTH_REPORT_TIMEOUT: Duration = Duration::from_secs(15);

impl Rollout<'_> {
    /// Waits until all dependencies of a job are met.
    pub async fn await_others(
        &self,
        wanted: &DesiredJob,
        applied: &[Applied],
    ) -> Result<(), DeployError> {
        for after in &wanted.after {
            let on = applied.iter().find(|done| done.name == after.name);
            if let Some(on) = on {
                self.holds(wanted.name(), after, &on.job).await?;
            }
        }
        Ok(())
    }

    /// Waits until a job meets a dependency condition.
    async fn holds(&self, name: &str, after: &After, job: &str) -> Result<(), DeployError> {
        let mut unchecked_since = None;
        let on = plain(&after.name);
        let condition = after.condition;
        let begin = Instant::now();
        let (mut notified, mut crashing) = (false, false);
        let check = |detail: &JobDetail| {
            if !notified && begin.elapsed() > NOTICE_DELAY {
                notified = true;
                self.deployer
                    .note(&format!("waiting until `{on}` {condition}"));
            }
            let outcome = holds(condition, detail, &mut unchecked_since);
            if outcome != Ok(true) && detail.spec.is_service() && is_crashing(&detail.summary) {
                crashing = true;
                return Ok(true);
            }
            outcome.map_err(|why| {
                DeployError::Other(format!(
                    "`{}` waits until `{on}` {condition}, which can no longer happen: {why}",
                    plain(name)
                ))
            })
        };
        let result = self.until(job, self.within, check).await?;
        if crashing {
            let report = self.deployer.crash_report(job).await?;
            let name = plain(name);
            return Err(DeployError::Other(format!(
                "`{name}` waits until `{on}` {condition}, but {report}"
            )));
        }
        result.map_err(|()| {
            DeployError::Other(format!(
                "`{}` timed out after {} waiting until `{on}` {condition}; submitted jobs keep running, so run \
                 `apply` again to continue",
                plain(name),
                duration(self.within)
            ))
        })
    }
}

/// Returns whether a condition is met, or an error if it never can be. `unchecked_since` records when the job was first
/// seen running without a health status.
fn holds(
    condition: Condition,
    job: &JobDetail,
    unchecked_since: &mut Option<Instant>,
) -> Result<bool, String> {
    let mut satisfied = 0;
    for task in &job.tasks {
        let holds = match condition {
            Condition::Started => has_started(task)?,
            Condition::Succeeded => match task.state {
                TaskState::Succeeded => true,
                TaskState::Failed | TaskState::Stopped => return Err(describe_exit(task)),
                _ => false,
            },
            Condition::Healthy => {
                if task.state.is_over() {
                    return Err(describe_exit(task));
                }
                let has_ready_check = job.spec.ready.is_some();
                if task.state == TaskState::Running && task.health.is_none() && !has_ready_check {
                    let since = *unchecked_since.get_or_insert_with(Instant::now);
                    let off = job.spec.health.as_ref();
                    let off = off.is_some_and(|health| health.test.iter().eq(["NONE"]));
                    if off || since.elapsed() > HEALTH_REPORT_TIMEOUT {
                        return Err("it has no check, so the cluster waits only until it runs; add `ready` or a `healthcheck`".to_owned());
                    }
                }
                // As in the cluster, a readiness check takes precedence over a health check.
                match has_ready_check {
                    true => task.ready == Some(true),
                    false => task.health == Some(HealthState::Healthy),
                }
            }
        };
        satisfied += usize::from(holds);
    }
    // A service that was scaled down keeps its surplus tasks as pending.
    Ok(satisfied >= job.tasks.len().min(job.summary.count as usize))
}

fn has_started(task: &TaskView) -> Result<bool, String> {
    match task.state {
        TaskState::Running | TaskState::Succeeded => Ok(true),
        TaskState::Failed | TaskState::Stopped if task.started_at_ms.is_none() => {
            Err(describe_exit(task))
        }
        TaskState::Failed | TaskState::Stopped => Ok(true),
        TaskState::Pending | TaskState::Starting => Ok(false),
    }
}

/// Describes how a task exited.
fn describe_exit(task: &TaskView) -> String {
    let reason = task.reason.as_deref().unwrap_or("unknown reason");
    format!("task {} {}: {}", task.id, task.state, plain(reason))
}

#[cfg(test)]
mod tests {
    use starling_fixtures::samples;

    use super::*;

    fn job(tasks: &[(TaskState, Option<HealthState>)]) -> JobDetail {
        let mut detail = samples::detail();
        let sample = detail.tasks[0].clone();
        let tasks = tasks.iter().map(|(state, health)| TaskView {
            state: *state,
            health: *health,
            ..sample.clone()
        });
        detail.tasks = tasks.collect();
        detail
    }

    #[tokio::test]
    async fn conditions_apply_to_all_tasks_and_fail_when_unreachable() {
        use HealthState::{Healthy, Starting};
        use TaskState::{Failed, Pending, Running, Succeeded};
        for (condition, tasks, expected) in [
            (
                Condition::Started,
                &[(Running, None), (Pending, None)][..],
                Ok(false),
            ),
            (
                Condition::Started,
                &[(Running, None), (Failed, None)],
                Ok(true),
            ),
            (Condition::Healthy, &[(Running, Some(Starting))], Ok(false)),
            (Condition::Healthy, &[(Running, None)], Ok(false)),
            (
                Condition::Healthy,
                &[(Running, Some(Healthy)), (Pending, None)],
                Ok(false),
            ),
            (Condition::Healthy, &[(Running, Some(Healthy))], Ok(true)),
            (Condition::Healthy, &[(Succeeded, None)], Err(())),
            (
                Condition::Succeeded,
                &[(Succeeded, None), (Running, None)],
                Ok(false),
            ),
            (Condition::Succeeded, &[(Succeeded, None)], Ok(true)),
            (
                Condition::Succeeded,
                &[(Failed, None), (Running, None)],
                Err(()),
            ),
        ] {
            let result = holds(condition, &job(tasks), &mut None).map_err(|_| ());
            assert_eq!(result, expected, "{condition:?} {tasks:?}");
        }
        let long_ago = Instant::now() - HEALTH_REPORT_TIMEOUT * 2;
        let why = holds(
            Condition::Healthy,
            &job(&[(Running, None)]),
            &mut Some(long_ago),
        );
        assert!(why.is_err_and(|why| why.contains("healthcheck")));
    }

    #[test]
    fn a_readiness_check_decides_whether_a_dependency_is_healthy() {
        let long_ago = Some(Instant::now() - HEALTH_REPORT_TIMEOUT * 2);
        for health in [None, Some(HealthState::Healthy)] {
            for ready in [false, true] {
                let mut detail = job(&[(TaskState::Running, health), (TaskState::Pending, None)]);
                detail.spec.ready = serde_json::from_str(r#"{"port": 80}"#).ok();
                detail.summary.count = 1;
                (detail.tasks[0].ready, detail.tasks[1].ready) = (Some(ready), None);
                let result = holds(Condition::Healthy, &detail, &mut { long_ago });
                assert_eq!(result, Ok(ready), "{health:?}");
            }
        }
    }

    #[test]
    fn a_task_that_failed_to_start_does_not_count_as_started() {
        let mut detail = job(&[(TaskState::Failed, None)]);
        detail.tasks[0].started_at_ms = None;
        detail.tasks[0].reason = Some("could not start: no such image".into());
        let why = holds(Condition::Started, &detail, &mut None).unwrap_err();
        assert!(why.contains("no such image"), "{why}");
    }
}
