//! The daemon's side of the routes that keep a cluster current.

use std::sync::Arc;

use async_trait::async_trait;
use futures::future::BoxFuture;
use starling_api::fleet::{
    FollowRequest, FollowView, ImageCheck, IngressSettings, IngressView, LabelChange, NodeLabels,
    UpgradeRequest, UpgradeView,
};
use starling_api::{ApiError, BackupProgress, Changed, ItemStream};
use starling_spec::JobSpec;

use super::JobRef;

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

#[async_trait]
pub trait Fleet: Send + Sync {
    async fn promote(&self, job: JobRef, all: bool) -> Result<Changed, ApiError>;
    async fn check_images(
        &self,
        projects: ProjectFilter,
    ) -> Result<ItemStream<ImageCheck>, ApiError>;
    fn pull_images(&self, jobs: Vec<JobSpec>) -> ItemStream<ImageCheck>;
    async fn follows(&self) -> Result<Vec<FollowView>, ApiError>;
    async fn follow(
        &self,
        project: String,
        request: Option<FollowRequest>,
        user: Delegate,
    ) -> Result<FollowView, ApiError>;
    /// Polls the followed repositories. Never returns.
    fn poll_repositories(&self, tickets: Tickets) -> BoxFuture<'static, ()>;
    async fn label(&self, node: String, change: LabelChange) -> Result<NodeLabels, ApiError>;
    async fn replace_node(
        &self,
        old: String,
        new: String,
    ) -> Result<ItemStream<BackupProgress>, ApiError>;
    async fn ingress(&self) -> Result<IngressView, ApiError>;
    async fn set_ingress(&self, settings: Option<IngressSettings>)
    -> Result<IngressView, ApiError>;
    async fn upgrade(&self) -> Result<UpgradeView, ApiError>;
    async fn begin_upgrade(&self, request: UpgradeRequest) -> Result<UpgradeView, ApiError>;
    async fn halt_upgrade(&self, reason: String) -> Result<UpgradeView, ApiError>;
}
