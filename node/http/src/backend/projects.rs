//! The daemon's side of the routes for declarations, and of the hosts that projects publish.

use std::collections::BTreeMap;

use async_trait::async_trait;
use starling_api::{ApiError, DeclaredProject, NodeRef, Quantity, RevisionView};
use starling_sorted::SortedSet;
use starling_spec::JobSpec;
use starling_types::{Digest, JobId};

/// A checked [`starling_api::Declaration`].
#[derive(Debug, Default)]
pub struct ProjectChange {
    pub project: String,
    pub jobs: Vec<JobSpec>,
    pub keep_images: Vec<String>,
    pub stop: Vec<String>,
    pub prune: bool,
    /// With an author, the change is recorded as a revision.
    pub author: Option<String>,
    pub source: Option<Digest>,
    /// The time of the revision on which the source builds, or 0 if there was none.
    pub merges: Option<u64>,
    /// The revision from which the jobs are. They have their images already.
    pub restores: Option<u32>,
    /// The commit, if a poll makes the change.
    pub commit: Option<String>,
    pub poll: Option<starling_api::CommitNotes>,
}

/// A deployment whose jobs have passed the checks of validity and permissions.
#[derive(Debug, Default)]
pub struct Proposal {
    /// The jobs that are submitted one by one.
    pub jobs: Vec<JobSpec>,
    /// Positions of those that change a running job in place.
    pub updates: SortedSet<usize>,
    /// The jobs that are stopped first.
    pub stops: Vec<JobId>,
    /// In an error, their jobs are numbered after `jobs`.
    pub changes: Vec<ProjectChange>,
    /// The quotas that are set first, by project.
    pub quotas: BTreeMap<String, BTreeMap<String, Quantity>>,
    /// Whether the jobs' Compose projects are stopped first.
    pub takes_over: bool,
}

/// A project, and a host that it publishes.
pub type ProjectHost = (String, String);

/// A request's reservation of hosts, with the responses of the admin nodes.
pub struct HostReservation {
    /// Ends the reservation when dropped.
    pub guard: Box<dyn Send + Sync>,
    /// The hosts of all requests in progress, including this one.
    pub reserved: Vec<ProjectHost>,
    /// The hosts of the declared services that should run.
    pub declared: Vec<ProjectHost>,
    /// Number of admin nodes.
    pub admins: usize,
    /// The admin nodes that did not respond.
    pub silent: Vec<NodeRef>,
    /// Whether all owners of a job may be among them.
    pub may_miss_jobs: bool,
}

#[async_trait]
pub trait Projects: Send + Sync {
    async fn declared(&self, project: String) -> Result<DeclaredProject, ApiError>;
    async fn declare(&self, change: ProjectChange) -> Result<DeclaredProject, ApiError>;
    /// Fails as a part of the deployment would, and changes nothing.
    async fn check_rollout(&self, proposal: Proposal) -> Result<(), ApiError>;
    /// Stops the Compose projects that these jobs succeed.
    async fn take_over(
        &self,
        jobs: Vec<JobSpec>,
    ) -> Result<Vec<starling_api::StoppedContainer>, ApiError>;
    async fn stop_project(&self, project: String) -> Result<DeclaredProject, ApiError>;
    async fn history(&self, project: String) -> Result<Vec<RevisionView>, ApiError>;
    /// The change that returns to a revision, without an author.
    async fn revision(
        &self,
        project: String,
        number: Option<u32>,
    ) -> Result<ProjectChange, ApiError>;
    /// Brings the files of a revision into this node's store.
    async fn fetch_source(&self, source: Digest) -> Result<(), ApiError>;
    async fn reserve_hosts(&self, hosts: Vec<ProjectHost>) -> Result<HostReservation, ApiError>;
}

/// Adds the position of a job in a declaration to an error's field: `jobs[2]` or `jobs[2].cpu`.
pub fn about_job(at: usize, error: ApiError) -> ApiError {
    let field = error
        .field
        .as_ref()
        .map(|it| format!(".{it}"))
        .unwrap_or_default();
    error.with_field(&format!("jobs[{at}]{field}"))
}
