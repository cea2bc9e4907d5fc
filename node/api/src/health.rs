//! The health of a job: the one value that all clients show.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{JobState, JobSummary};

/// The condition of a job, in one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum JobCondition {
    /// A task has crashed three times in a row, and is still being restarted.
    CrashLooping,
    /// No replica of a service is ready.
    Down,
    /// The job has finished with a failed task, or the last run of a scheduled job has.
    Failed,
    /// Some replicas are missing, some tasks have failed, the update is paused, or the target cannot be met.
    Degraded,
    /// A rolling update is in progress.
    Updating,
    /// Replicas are starting, and nothing has failed.
    Starting,
    /// A stop was requested, and a task has not exited yet.
    Stopping,
    /// A batch job waits, and none of its tasks is placed.
    Pending,
    /// A batch job is running.
    Running,
    /// All replicas of a service are ready.
    Healthy,
    /// A service has stopped its tasks until the next connection.
    Asleep,
    /// A scheduled job waits for its next run.
    Scheduled,
    /// The job has finished without a failed task.
    Succeeded,
    /// The job was stopped, or scaled to 0.
    Stopped,
    /// An earlier version of a job, or an update that was rolled back.
    Replaced,
    /// A condition that was added in a newer version.
    #[serde(other)]
    Other,
}

impl JobCondition {
    /// The condition's name in JSON, tables and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::CrashLooping => "crash-looping",
            Self::Down => "down",
            Self::Failed => "failed",
            Self::Degraded => "degraded",
            Self::Updating => "updating",
            Self::Starting => "starting",
            Self::Stopping => "stopping",
            Self::Pending => "pending",
            Self::Running => "running",
            Self::Healthy => "healthy",
            Self::Asleep => "asleep",
            Self::Scheduled => "scheduled",
            Self::Succeeded => "succeeded",
            Self::Stopped => "stopped",
            Self::Replaced => "replaced",
            Self::Other => "other",
        }
    }

    /// How much attention the condition needs.
    pub const fn level(self) -> HealthLevel {
        match self {
            Self::CrashLooping | Self::Down | Self::Failed => HealthLevel::Error,
            Self::Degraded => HealthLevel::Warning,
            Self::Updating | Self::Starting | Self::Stopping | Self::Pending => HealthLevel::Busy,
            Self::Running | Self::Healthy => HealthLevel::Ok,
            Self::Asleep
            | Self::Scheduled
            | Self::Succeeded
            | Self::Stopped
            | Self::Replaced
            | Self::Other => HealthLevel::Idle,
        }
    }
}

impl fmt::Display for JobCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// How much attention something needs, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum HealthLevel {
    /// Nothing runs, as intended.
    Idle,
    /// It works.
    Ok,
    /// A change is in progress.
    Busy,
    /// It works in part.
    Warning,
    /// It does not work.
    Error,
}

impl HealthLevel {
    /// Whether something is wrong.
    pub const fn is_problem(self) -> bool {
        matches!(self, Self::Warning | Self::Error)
    }

    /// The level's name in JSON, tables and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Ok => "ok",
            Self::Busy => "busy",
            Self::Warning => "warning",
            Self::Error => "error",
        }
    }
}

/// The health of a job, as its acting owner computes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JobHealth {
    /// The condition.
    pub state: JobCondition,
    /// How much attention it needs.
    pub level: HealthLevel,
    /// The text to show, for example `degraded 2/3`.
    pub label: String,
    /// Whether the job is a service, whose tasks are replicas that run until it is stopped.
    pub service: bool,
    /// Number of ready replicas of a service. During an update, those of both versions count.
    pub ready: u32,
    /// Number of replicas that a service should have.
    pub wanted: u32,
    /// The cause, with the task and node, if the condition needs one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Time at which the job finished, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at_ms: Option<u64>,
}

impl JobHealth {
    /// Creates the health of a job. For a service, `replicas` has the ready and the wanted number.
    pub fn new(state: JobCondition, replicas: Option<(u32, u32)>, reason: Option<String>) -> Self {
        use JobCondition::{CrashLooping, Degraded, Down, Healthy, Starting};
        let label = match (state, replicas) {
            (CrashLooping | Degraded | Down | Healthy | Starting, Some((ready, wanted))) => {
                format!("{state} {ready}/{wanted}")
            }
            _ => state.to_string(),
        };
        let (ready, wanted) = replicas.unwrap_or_default();
        Self {
            state,
            level: state.level(),
            label,
            service: replicas.is_some(),
            ready,
            wanted,
            reason,
            ended_at_ms: None,
        }
    }

    /// Describes the health of the job with this name in a sentence.
    pub fn sentence(&self, name: &str) -> String {
        let state = match self.state {
            JobCondition::Failed | JobCondition::Succeeded => self.label.clone(),
            _ => format!("is {}", self.label),
        };
        match &self.reason {
            Some(reason) => format!("{name} {state}: {reason}"),
            None => format!("{name} {state}"),
        }
    }
}

impl JobSummary {
    /// Returns the job's health. If the summary has none, it is derived from the task counts.
    pub fn health(&self) -> JobHealth {
        if let Some(health) = &self.health {
            return health.clone();
        }
        let state = match self.state {
            JobState::Active if self.schedule.is_some() => JobCondition::Scheduled,
            JobState::Active if self.failed > 0 => JobCondition::Degraded,
            JobState::Active if self.starting + self.running == 0 => JobCondition::Pending,
            JobState::Active => JobCondition::Running,
            JobState::Stopping => JobCondition::Stopping,
            JobState::Finished if self.failed > 0 => JobCondition::Failed,
            JobState::Finished => JobCondition::Succeeded,
            JobState::Stopped => JobCondition::Stopped,
        };
        let reason = state.level().is_problem();
        let reason = reason.then(|| format!("{} of {} tasks failed", self.failed, self.count));
        JobHealth::new(state, None, reason)
    }

    /// Returns `PROJECT/NAME`, `NAME` outside a project, or the ID if the job has no name.
    pub fn qualified_name(&self) -> String {
        crate::text::qualified(&self.project, &self.name).unwrap_or_else(|| self.id.clone())
    }
}
