//! Readiness checks, rolling updates and scaling.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::Quantity;

/// A readiness check, which probes a port or runs a command.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReadyRequest {
    /// Path of an HTTP request to `port`, for example `/healthz`. A status from 200 to 399 passes. Default: none; a TCP
    /// connection passes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<String>,
    /// TCP port to probe, as seen inside the task. Default without `command`: the `"auto"` port of `expose`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// Program and arguments to run inside the task, as the task's user. Exit code 0 passes. Not available for virtual
    /// machines. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// Time between checks, in seconds or with a unit (`500ms`, `10s`). May be written `interval`. Default: `1s`.
    #[serde(default, alias = "interval", skip_serializing_if = "Option::is_none")]
    pub every: Option<Quantity>,
    /// Time after which a check fails, in seconds or with a unit. Default: `1s`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<Quantity>,
}

/// Rolling update settings.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UpdateRequest {
    /// Whether to start the new task or stop the old task first. Default: `start-first`, unless a port, a volume or a
    /// lack of free capacity requires `stop-first`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<UpdateOrder>,
    /// Number of tasks to replace at a time. Default: 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_once: Option<u32>,
    /// How long a new task must stay ready before the update continues, in seconds or with a unit (`500ms`, `1m`).
    /// Default: `5s`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub watch: Option<Quantity>,
    /// Maximum time for a new task to become ready, in seconds or with a unit. Default: `10m`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub within: Option<Quantity>,
    /// Action to take when a new task does not become ready. Default: `rollback`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_failure: Option<UpdateFailure>,
}

/// The order in which an update replaces a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum UpdateOrder {
    /// Start the new task, and stop the old one when the new one is ready.
    StartFirst,
    /// Stop the old task, and start the new one when the old one has exited.
    StopFirst,
}

/// The action to take when the tasks of an update do not become ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum UpdateFailure {
    /// Roll back to the previous version.
    Rollback,
    /// Pause the update, leaving tasks of both versions.
    Pause,
}

/// The state of an update.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum UpdateState {
    /// In progress: tasks of both versions are running.
    UnderWay,
    /// Paused because new tasks did not become ready.
    Paused,
    /// The new version has replaced all tasks.
    Complete,
    /// Rolled back: the previous version has all its tasks again.
    TakenBack,
}

/// The status of an update.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UpdateView {
    /// ID of the job that is replaced.
    pub replaces: String,
    /// State of the update.
    pub state: UpdateState,
    /// Number of new tasks that are ready.
    pub ready: u32,
    /// Why the update was paused or rolled back, if the responding node knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// A request to scale a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ScaleRequest {
    /// Desired number of tasks. 0 stops all of them and keeps the service.
    pub count: u32,
}

/// The response to a start, restart, rollback or scale request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Changed {
    /// ID of the job that runs the tasks from now on.
    pub job: String,
    /// Whether that is a new job, which replaces the requested job.
    pub is_new: bool,
}

/// A change to a running job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Restart all tasks, one after another.
    Restart,
    /// Roll back to the version before the last update.
    RollBack,
    /// Scale to this number of tasks.
    Scale(u32),
}
