//! The services and schedules that a project should run, and its history.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{JobRequest, UpdateRequest};

/// Services and schedules that should run. The cluster creates, updates and scales their jobs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Declaration {
    /// The definitions. Each has a name and the project.
    pub jobs: Vec<JobRequest>,
    /// Names whose running versions keep their images, even if a tag refers to a newer one by now. Those that have
    /// succeeded do not run again.
    pub keep_images: Vec<String>,
    /// Names that should not run.
    pub stop: Vec<String>,
    /// Whether all names that are not in `jobs` should not run. Default: false.
    pub prune: bool,
    /// The applied files, without secret values. Without this field, the change is not recorded as a revision.
    pub source: Option<Vec<SourceFile>>,
    /// The project's `revised_ms`, if `source` builds on that revision. Another revision since then is an error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub merges: Option<u64>,
    /// The commit of the repository that the project follows. Only the daemon sets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// The findings about that commit. Only the daemon sets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub poll: Option<CommitNotes>,
}

/// The findings about a commit that are stored with its revision.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct CommitNotes {
    /// Identifies the project's files and the versions of its secrets.
    pub inputs: String,
    /// The jobs that commits have defined, and not yet removed.
    pub defined: Vec<String>,
    /// The names of the stored secrets that the files use.
    pub secrets: Vec<String>,
    /// The warnings about the files.
    pub warnings: Vec<String>,
    /// The reason why the commit was undone.
    pub failure: Option<String>,
}

/// A file of a revision.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct SourceFile {
    /// The file's name, without its directory.
    pub name: String,
    /// Its text.
    pub text: String,
    /// For Kubernetes manifests, how they were read. A later `apply` merges its objects with theirs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<SourceContext>,
}

/// The options with which manifests were applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SourceContext {
    /// The namespace of the objects that name none.
    pub namespace: String,
    /// The namespace in which short Service names are resolved, if it is not that of the objects.
    pub renamed: Option<String>,
    /// The node to which the workloads are pinned.
    pub on: Option<String>,
    /// The keys and kinds whose differences were accepted.
    pub ignore: Vec<String>,
    /// The version of the secret that has each hidden value, by the value's name.
    pub secrets: std::collections::BTreeMap<String, String>,
}

/// The declared services and schedules of a project.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct DeclaredProject {
    /// Whether this node accepts declarations. It does not if it is a worker.
    pub declares: bool,
    /// Whether `down` was the last command for the whole project.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub taken_down: bool,
    /// The time of the latest revision, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revised_ms: Option<u64>,
    /// Whether the files of that revision were stored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_source: bool,
    /// Whether most admin nodes are unreachable. They may have a later revision.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_minority: bool,
    /// The services and schedules, by name.
    pub services: Vec<DeclaredService>,
    /// Warnings about the request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// A declared service or schedule.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct DeclaredService {
    /// Its name in the project.
    pub name: String,
    /// Identifies its declared definition.
    pub definition: String,
    /// The update settings of that definition. They change without a new job, so its job may have earlier ones. Omitted
    /// if it should not run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub update: Option<UpdateRequest>,
    /// How far the last command has been carried out.
    pub state: DeclaredState,
    /// ID of its newest job, except an update that was rolled back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<String>,
    /// The reason for the state `failed`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The state of a declared service or of a revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DeclaredState {
    /// An update is in progress.
    Updating,
    /// The jobs have the declared definitions.
    Applied,
    /// An update was rolled back.
    Failed,
    /// The service should not run.
    Stopped,
    /// A later command came before the revision, or the definition in the request, was applied.
    Superseded,
    /// No owner has acted yet, or the previous job has yet to exit.
    #[default]
    #[serde(other)]
    Pending,
}

/// The state that an `apply` or a rollback has declared.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RevisionView {
    /// Its number, which increases within the project.
    pub revision: u32,
    /// The time of the command, in milliseconds since 1970.
    pub at_ms: u64,
    /// The user who gave the command.
    pub author: String,
    /// The result.
    pub result: DeclaredState,
    /// The reason for the result `failed`. For the latest `applied` revision, the jobs that were redefined afterwards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The revision that a rollback has returned to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restores: Option<u32>,
    /// The services and schedules that it added, changed or stopped. All of them for the oldest revision.
    pub changed: Vec<String>,
    /// The commit of a followed repository that it has applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// The warnings about the files of that commit.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Selects a revision of a project.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RevisionRef {
    /// Its number. Default: the latest.
    pub revision: Option<u32>,
}
