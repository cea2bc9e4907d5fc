//! Job and task status.

mod detail;

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{
    ImageIdView, JobHealth, JobRequest, LastRun, NodeRef, RunOfView, TargetView, UpdateView,
};

/// The response to a job submission.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Submitted {
    /// Job ID: 13 letters and digits.
    pub job: String,
    /// Number of tasks. Their IDs are `JOB.0` to `JOB.(tasks-1)`.
    pub tasks: u32,
    /// Number of owners that have stored the job on disk.
    pub copies: u32,
    /// Number of those owners known to have all of the job's files; omitted if the job has no files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file_copies: Option<u32>,
    /// Warnings about durability or availability, for example that fewer than a majority of the owners have stored the
    /// job, or that an at-most-once task waits while a node is unreachable. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The response to a stop request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Stopped {
    /// The job or task.
    pub target: String,
    /// Number of unfinished tasks that are being stopped.
    pub tasks: u32,
}

/// The state of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum JobState {
    /// At least one task has not finished.
    Active,
    /// A stop was requested, and at least one task has not finished.
    Stopping,
    /// All tasks finished without a stop request.
    Finished,
    /// A stop was requested, and all tasks have finished.
    Stopped,
}

impl JobState {
    /// Whether the state is terminal.
    pub const fn is_over(self) -> bool {
        matches!(self, Self::Finished | Self::Stopped)
    }
}

impl fmt::Display for JobState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Active => "active",
            Self::Stopping => "stopping",
            Self::Finished => "finished",
            Self::Stopped => "stopped",
        })
    }
}

/// The state and task counts of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JobSummary {
    /// Job ID: 13 letters and digits.
    pub id: String,
    /// Job name; may be empty.
    pub name: String,
    /// The job's project; omitted if it has none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub project: String,
    /// The acting owner.
    pub owner: NodeRef,
    /// Job state.
    pub state: JobState,
    /// Time at which the owner accepted the job, in milliseconds since 1970.
    pub submitted_at_ms: u64,
    /// Number of tasks.
    pub count: u32,
    /// Number of tasks waiting for placement.
    pub pending: u32,
    /// Number of tasks that are placed but not yet reported as running.
    pub starting: u32,
    /// Number of running tasks.
    pub running: u32,
    /// Number of tasks that succeeded.
    pub succeeded: u32,
    /// Number of tasks that failed and will not be retried.
    pub failed: u32,
    /// Number of tasks that were stopped.
    pub stopped: u32,
    /// Number of task restarts after a failure or the loss of a node.
    pub retries: u32,
    /// Schedule status of a scheduled job. Such a job runs no tasks itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<ScheduleView>,
    /// The scheduled job that started it, if it is a run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_of: Option<RunOfView>,
    /// Status of the update, if this job replaces or replaced an earlier version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub update: Option<UpdateView>,
    /// State of the target, if the job has `target` or `sleep_after`. Of finished jobs, only those that have succeeded
    /// with a `finish` target have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<TargetView>,
    /// The job's health.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<JobHealth>,
    /// The names of the nodes that run its tasks, sorted; at most 16.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
    /// The image of its main container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// The ports that it publishes on its nodes, as in the job key `ports`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<String>,
}

/// The status of a job's schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ScheduleView {
    /// Times of the next runs, at most three, in milliseconds since 1970.
    pub next_at_ms: Vec<u64>,
    /// Time at which the last run was due, even if it was skipped, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_at_ms: Option<u64>,
    /// The latest run in the job history. Present only in the job list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_run: Option<LastRun>,
}

impl JobSummary {
    /// Returns the number of finished tasks.
    pub const fn over(&self) -> u32 {
        self.succeeded + self.failed + self.stopped
    }
}

/// A job with its tasks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(from = "detail::Encoded", into = "detail::Encoded")]
pub struct JobDetail {
    /// State and task counts.
    #[serde(flatten)]
    pub summary: JobSummary,
    /// The submitted request. A target with `backlog`, `by_name` or `routes` is empty in its JSON. The key
    /// `spec_additions` then has that `target`, and the start of `count` as `min_count`.
    pub spec: JobRequest,
    /// The images that its containers run, one per CPU architecture; omitted if it records none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub image_ids: Vec<ImageIdView>,
    /// The nodes that store the job, in failover order. `owner` is the acting one.
    pub owners: Vec<NodeRef>,
    /// Number of owners known to have the complete job on disk.
    #[serde(default)]
    pub copies: u32,
    /// Tasks in index order; empty if they were not requested.
    pub tasks: Vec<TaskView>,
}

/// The state of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum TaskState {
    /// Waiting for placement.
    Pending,
    /// Placed, but not yet reported as running.
    Starting,
    /// Running.
    Running,
    /// Exited with code 0.
    Succeeded,
    /// Failed, and will not be retried.
    Failed,
    /// Stopped on request.
    Stopped,
}

impl TaskState {
    /// Whether the state is terminal.
    pub const fn is_over(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed | Self::Stopped)
    }
}

impl fmt::Display for TaskState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Pending => "pending",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Stopped => "stopped",
        })
    }
}

/// The progress that a task reported through `STARLING_PROGRESS`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ProgressView {
    /// Units of work done so far.
    pub done: f64,
    /// Units per second at the last measurement; omitted before the first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub per_second: Option<f64>,
    /// Number of lines that were ignored because they were not valid amounts.
    #[serde(default)]
    pub ignored: u64,
}

/// The result of a running task's health checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum HealthState {
    /// The task has just started and has no result yet.
    Starting,
    /// The checks pass.
    Healthy,
    /// The checks fail, and the task is being stopped.
    Unhealthy,
}

impl fmt::Display for HealthState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Starting => "starting",
            Self::Healthy => "healthy",
            Self::Unhealthy => "unhealthy",
        })
    }
}

/// One running instance of a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct TaskView {
    /// `JOB.INDEX`.
    pub id: String,
    /// Index in the job, starting at 0.
    pub index: u32,
    /// Task state.
    pub state: TaskState,
    /// The node on which the task runs or last ran.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeRef>,
    /// IP address of that node; omitted if it is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// Whether the task has an offer that a framework must launch or decline; omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub offered: bool,
    /// Fencing number, which increases with each placement. 0 before the first.
    pub epoch: u64,
    /// Number of attempts.
    pub attempts: u32,
    /// Number of times the task was rescheduled because its node was lost.
    pub moves: u32,
    /// Exit code as a shell reports it: 128 + N after signal N, or 127 if the task could not start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
    /// Human-readable exit reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Time of the last start, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at_ms: Option<u64>,
    /// Time of the exit, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at_ms: Option<u64>,
    /// Health of a running task that has a health check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<HealthState>,
    /// Whether a running task is ready. A task that an update is about to stop is not ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready: Option<bool>,
    /// Human-readable description of what a pending or stopping task is waiting for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
    /// Reported progress; omitted if the task has reported none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<ProgressView>,
    /// Slowdown limit and current slowdown; present only for a running task with `max_slowdown`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promise: Option<SlowdownView>,
}

/// A task's slowdown limit and current slowdown, as ratios to its run time alone.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(as = PromiseView)]
pub struct SlowdownView {
    /// The limit.
    pub most: f64,
    /// The current slowdown; omitted while it is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub times: Option<f64>,
    /// How long the limit has been exceeded, in milliseconds; omitted while the task is within it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub broken_ms: Option<u64>,
}
