//! The daemon's side of the routes that keep a cluster current.

use std::sync::Arc;

use futures::future::BoxFuture;
use starling_api::fleet::{
    FollowRequest, FollowView, ImageCheck, LabelChange, NodeLabels, UpgradeRequest, UpgradeView,
};
use starling_api::{ApiError, Changed, ItemStream};
use starling_spec::JobSpec;

use super::JobRef;
use super::projects::Response;

/// A user on whose behalf the daemon acts later.
#[derive(Clone, Debug)]
pub struct Delegate {
    pub name: String,
    /// Whether the user has the permissions of an admin node, and no credential.
    pub is_local: bool,
}

/// Gives requests on the daemon's socket the permissions of a user, until it is dropped.
pub struct Ticket {
    pub text: String,
    pub(crate) _operation: crate::deployments::Operation,
}

pub type Tickets = Arc<dyn Fn(&Delegate) -> Result<Ticket, ApiError> + Send + Sync>;
/// Selects the projects that a caller may use.
pub type ProjectFilter = Box<dyn Fn(&str) -> bool + Send + Sync>;

pub trait Fleet: Send + Sync {
    fn promote(&self, job: JobRef, all: bool) -> Response<'_, Changed>;
    fn check_images(&self, projects: ProjectFilter) -> Response<'_, ItemStream<ImageCheck>>;
    fn pull_images(&self, jobs: Vec<JobSpec>) -> ItemStream<ImageCheck>;
    fn follows(&self) -> Response<'_, Vec<FollowView>>;
    fn follow(
        &self,
        project: String,
        request: Option<FollowRequest>,
        user: Delegate,
    ) -> Response<'_, FollowView>;
    /// Polls the followed repositories. Never returns.
    fn poll_repositories(&self, tickets: Tickets) -> BoxFuture<'static, ()>;
    fn label(&self, node: String, change: LabelChange) -> Response<'_, NodeLabels>;
    fn upgrade(&self) -> Response<'_, UpgradeView>;
    fn begin_upgrade(&self, request: UpgradeRequest) -> Response<'_, UpgradeView>;
    fn halt_upgrade(&self, reason: String) -> Response<'_, UpgradeView>;
}
