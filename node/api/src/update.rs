//! Readiness checks, rolling updates and scaling.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{ApiError, JobRequest, Quantity};

/// A readiness check, which probes a port or runs a command.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReadyRequest {
    /// Path of an HTTP request to `port`, for example `/healthz`, or `http://HOST/healthz` to set the `Host` header. A
    /// status from 200 to 399 passes. Default: none; a TCP connection passes.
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
#[serde(deny_unknown_fields, expecting = "a table such as { at_once = 2 }")]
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
    /// Number of new tasks that run until the update is promoted. The update is rolled back if they answer requests
    /// clearly worse than the old ones. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub canary: Option<u32>,
    /// Services on each node only. One constraint for each wave of nodes, such as `ring=early`; at most 16. The
    /// remaining nodes form the last wave. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waves: Vec<String>,
    /// Time for which the canaries or a wave must run before the update continues, in seconds or with a unit (`1h`).
    /// Default: `"manual"`, which waits for `starling promote`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promote: Option<Quantity>,
    /// Cron schedule on which newer images are deployed from their registries, in UTC unless it begins with
    /// `CRON_TZ=ZONE`. Requires a project. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pull: Option<String>,
}

impl JobRequest {
    /// Moves the constraints `update.canary=`, `update.wave=`, `update.promote=` and `update.pull=` to `update`, whose own
    /// keys take precedence. Release 0.4.0 wrote these keys in that form, and stored files and requests have it.
    pub fn read_update_constraints(&mut self) -> Result<(), ApiError> {
        let mut take = |prefix: &str| {
            let own = self
                .constraints
                .extract_if(.., |text| text.starts_with(prefix));
            Vec::from_iter(own.map(|text| text[prefix.len()..].to_owned()))
        };
        let canary = take("update.canary=").pop();
        let waves = take("update.wave=");
        let promote = take("update.promote=").pop();
        let pull = take("update.pull=").pop();
        if canary.is_none() && waves.is_empty() && promote.is_none() && pull.is_none() {
            return Ok(());
        }
        let update = self.update.get_or_insert_default();
        if let (None, Some(text)) = (update.canary, canary) {
            let invalid = |_| {
                ApiError::invalid(
                    "update.canary",
                    "it is not a number",
                    "specify a number of tasks",
                )
            };
            update.canary = Some(text.parse().map_err(invalid)?);
        }
        update.waves.splice(..0, waves);
        update.promote = update
            .promote
            .take()
            .or_else(|| promote.map(Quantity::Text));
        update.pull = update.pull.take().or(pull);
        Ok(())
    }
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
