//! Planning and applying a file, and taking a project down.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A file to plan or apply. The daemon reads none of its own files or environment variables for it, and rejects a file
/// that needs them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DeployRequest {
    /// A TOML job file, a Compose file or Kubernetes manifests. The format is detected.
    pub text: String,
    /// Project name. Default: the one in the file. Required if the file has several jobs and names no project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// Name of the node that runs all jobs. Default: any node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on: Option<String>,
    /// Whether to stop the project's jobs that are not in the file. Default: false.
    #[serde(default)]
    pub prune: bool,
    /// Keys and Kubernetes kinds whose differences are accepted. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignore: Vec<String>,
}

impl DeployRequest {
    /// Creates a request with default options.
    pub fn new(text: impl Into<String>) -> Self {
        Self {
            text: text.into(),
            ..Self::default()
        }
    }
}

/// The jobs and projects that a deployment would change.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CheckRequest {
    /// The jobs that would be submitted or declared. Their files need not be uploaded.
    pub jobs: Vec<crate::JobRequest>,
    /// Further projects whose jobs would be stopped.
    pub projects: Vec<String>,
    /// The rest of the deployment. With it, the cluster also checks all that it would check when the jobs are submitted
    /// and declared, so their files and secrets must be stored. Default: only validity and permissions are checked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollout: Option<RolloutCheck>,
}

/// The changes of a deployment, besides the jobs that it submits.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RolloutCheck {
    /// Positions of the jobs that update, scale or retarget a running job.
    pub updates: Vec<usize>,
    /// Full IDs of the jobs that are stopped first.
    pub stops: Vec<String>,
    /// The declaration of each project. In an error, their jobs are numbered after the submitted ones, in the order of the
    /// projects' names.
    pub declarations: BTreeMap<String, crate::Declaration>,
    /// The new quota of each project whose quota changes first.
    pub quotas: BTreeMap<String, BTreeMap<String, crate::Quantity>>,
    /// Whether the jobs' Compose projects are stopped first, with `POST /v1/take-over`. Default: `false`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub takes_over: bool,
}

/// The jobs that succeed the services of a Compose project.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TakeOver {
    /// The jobs that are about to be submitted or declared.
    pub jobs: Vec<crate::JobRequest>,
}

/// The result of taking over from Compose.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TakenOver {
    /// The containers that were stopped.
    pub stopped: Vec<StoppedContainer>,
}

/// A container of Docker Compose that was stopped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StoppedContainer {
    /// Its name in the container runtime.
    pub name: String,
    /// The node that has it.
    pub node: crate::NodeRef,
}

/// The result of a check that has passed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Checked {
    /// Number of jobs that were checked.
    pub jobs: usize,
}

/// The changes that applying a file would make.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PlanView {
    /// Project of the file's jobs; empty if they have none.
    pub project: String,
    /// Whether applying the file would change anything.
    pub changes: bool,
    /// Warnings about the file.
    pub warnings: Vec<String>,
    /// The jobs of the file in start order, followed by the project's other jobs.
    pub steps: Vec<StepView>,
    /// Descriptions of the quota changes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub quotas: Vec<String>,
}

/// One job of a plan.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StepView {
    /// Job name; empty if the job has none.
    pub name: String,
    /// The planned action.
    pub action: PlanAction,
    /// ID of the existing job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<String>,
    /// Names of the fields that differ.
    pub changes: Vec<String>,
    /// Their old and new values.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub differences: Vec<Difference>,
    /// The step as text, such as `changed: image; rolling update`.
    pub description: String,
}

/// A changed value of a job. Values are in JSON notation, `(none)` or `(hidden)`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Difference {
    /// The key, such as `image` or `env.PORT`.
    pub key: String,
    /// The value of the running job.
    pub old: String,
    /// The value in the file.
    pub new: String,
}

/// The planned action for a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum PlanAction {
    /// The job is not running and is submitted.
    #[default]
    New,
    /// The running job differs from the file and is updated.
    Changed,
    /// The job matches the file and is running or has succeeded.
    Unchanged,
    /// The job is stopped.
    Removed,
    /// The job is not in the file and keeps running.
    Kept,
}

/// A progress event of an apply or a down request. A failure ends the stream with an event named `error`, whose data is
/// an `ApiError`. Success ends it with the kind `done`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeployEvent {
    /// The kind of event.
    pub kind: DeployEventKind,
    /// The event as text, such as `updating web: 1 of 3 new tasks ready`.
    pub text: String,
    /// The job and its action, for the kind `job`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub applied: Option<Applied>,
}

impl DeployEvent {
    /// Creates an event without a job.
    pub fn new(kind: DeployEventKind, text: impl Into<String>) -> Self {
        Self {
            kind,
            text: text.into(),
            applied: None,
        }
    }
}

/// The kind of a progress event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DeployEventKind {
    /// A progress message.
    #[default]
    Note,
    /// A warning about the file or a job.
    Warning,
    /// A job was submitted, changed, left unchanged or stopped.
    Job,
    /// The request has succeeded. This is the last event.
    Done,
}

/// The outcome for one job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Applied {
    /// Job ID.
    pub job: String,
    /// Job name; empty if the job has none.
    pub name: String,
    /// The action that was taken.
    pub action: PlanAction,
    /// Number of tasks, if the job was submitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tasks: Option<u32>,
    /// Number of owners that have stored the job, if it was submitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copies: Option<u32>,
}

impl Applied {
    /// Creates the outcome of a job that was not submitted.
    pub fn new(job: impl Into<String>, name: impl Into<String>, action: PlanAction) -> Self {
        Self {
            job: job.into(),
            name: name.into(),
            action,
            ..Self::default()
        }
    }
}

/// A job as a job file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JobFileView {
    /// The TOML text. Applying it leaves the job unchanged; applying an edited copy changes only this job.
    pub text: String,
}
