//! The runs of scheduled jobs.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The response to a trigger request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Triggered {
    /// The ID of the new run; of the first one if each node has its own.
    pub job: String,
    /// The IDs of all new runs.
    pub runs: Vec<String>,
}

/// The scheduled job that started a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RunOfView {
    /// Its ID.
    pub job: String,
    /// Its name; may be empty.
    pub name: String,
    /// The scheduled time, or that of the trigger, in milliseconds since 1970.
    pub at_ms: u64,
}

/// The latest run of a scheduled job or of its earlier versions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LastRun {
    /// Its ID; one for each node if each node has its own run.
    pub jobs: Vec<String>,
    /// The scheduled time, or that of the trigger, in milliseconds since 1970.
    pub at_ms: u64,
    /// Whether it has yet to end.
    pub active: bool,
    /// Its result; while it is active, that of the latest run that has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<RunResult>,
}

/// How a run ended. Of several runs on different nodes the worst result counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RunResult {
    /// All tasks succeeded.
    Succeeded,
    /// A task was stopped, and none failed.
    Stopped,
    /// A task failed.
    Failed,
}

impl fmt::Display for RunResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Succeeded => "succeeded",
            Self::Stopped => "stopped",
            Self::Failed => "failed",
        })
    }
}
