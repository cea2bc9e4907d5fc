//! Keeps a cluster current: promotions, newer images, followed repositories, labels and upgrades.

mod follow;
mod git;
mod ingress;
mod labels;
mod poller;
mod registries;
mod replacement;
mod upgrade;

use async_trait::async_trait;
use futures::future::BoxFuture;
use starling_api::fleet::{
    FollowRequest, FollowView, ImageCheck, IngressSettings, IngressView, LabelChange, NodeLabels,
    UpgradeRequest, UpgradeView,
};
use starling_api::{ApiError, BackupProgress, Changed, ItemStream};
use starling_engine::Engine;
use starling_engine::declared::Progress;
use starling_http::JobRef;
use starling_http::backend::fleet::{Delegate, Fleet, ProjectFilter, Tickets};
use starling_peer::{ImageLookup, PeerRequest, call};
use starling_views::views::node_ref;
use starling_wire::{JobId, JobSpec};

use crate::{Cluster, NodeService, Owner};
pub(crate) use ingress::ingress_settings;
pub use labels::Labels;
pub use registries::PulledImages;
pub use upgrade::append_action;
pub(crate) use upgrade::upgrade_problem;

starling_peer::calls! {
    PeerRequest:
    pub(crate) Promote(job: JobId, all: bool) -> Changed;
    pub(crate) LatestImage(lookup: ImageLookup) -> starling_exec::Latest;
}

impl NodeService {
    /// The problems of the repositories that this node polls, and of the scheduled pulls of the jobs that it acts for.
    pub(crate) async fn fleet_problems(&self) -> Result<Vec<String>, ApiError> {
        let (polls, pulls) = {
            let notes = self.handle.notes();
            (
                Vec::from_iter(notes.follows.values().cloned()),
                notes.failed_pulls.clone(),
            )
        };
        self.read(move |engine: &Engine| {
            let table = engine.declarations();
            let follows = follow::views(engine, &polls).into_iter();
            let own = follows.filter(|it| polls.iter().any(|poll| poll.project == it.project));
            let mut problems = Vec::from_iter(own.flat_map(|it| follow::problems(&it)));
            for service in table.services(None).filter(|it| it.current.as_ref().is_some_and(|it| it.actor == engine.gossip().me())) {
                let declared = table.definition(service.definition.value);
                if declared.and_then(|it| it.update_options()?.pull.as_ref()).is_none() {
                    continue;
                }
                let name = format!("{}/{}", service.name.0, service.name.1);
                problems.extend(match table.progress(service) {
                    Progress::Stopped => None,
                    Progress::Failed(reason) => Some(format!("the last update of {name} was rolled back, and is not tried again: {reason}")),
                    _ => pulls.get(&name).map(|it| format!("the scheduled pull for {name} has failed: {it}")),
                });
            }
            problems
        })
        .await
    }
}

#[async_trait]
impl Fleet for Cluster {
    async fn promote(&self, job: JobRef, all: bool) -> Result<Changed, ApiError> {
        match self.find(&job).await? {
            (job, Owner::Local) => self.local.promote(job, all).await,
            (job, Owner::Remote(node)) => {
                starling_peer::ask(&self.net, node, &Promote(job, all)).await
            }
        }
    }

    async fn check_images(
        &self,
        projects: ProjectFilter,
    ) -> Result<ItemStream<ImageCheck>, ApiError> {
        self.check_running(projects).await
    }

    fn pull_images(&self, jobs: Vec<JobSpec>) -> ItemStream<ImageCheck> {
        self.pull_for_apply(jobs)
    }

    async fn follows(&self) -> Result<Vec<FollowView>, ApiError> {
        let parts = self.all_findings(false).await?.items.into_iter();
        let polls = Vec::from_iter(parts.flat_map(|it| it.1.follows));
        self.local
            .read(move |engine| follow::views(engine, &polls))
            .await
    }

    async fn follow(
        &self,
        project: String,
        request: Option<FollowRequest>,
        user: Delegate,
    ) -> Result<FollowView, ApiError> {
        self.set_follow(project, request, user).await
    }

    fn poll_repositories(&self, tickets: Tickets) -> BoxFuture<'static, ()> {
        Box::pin(self.clone().poll_all(tickets))
    }

    async fn label(&self, node: String, change: LabelChange) -> Result<NodeLabels, ApiError> {
        let node = self.member(&node).await?;
        let mut expected = labels::Overrides::from_iter(change.labels.clone());
        let asked = node.map_or(Owner::Local, Owner::Remote);
        let labels = self.ask(&asked, call::Label(change)).await?;
        let present = labels.clone().into_iter();
        expected.extend(present.map(|(key, value)| (key, Some(value))));
        self.local.await_labels(node, expected).await?;
        let reference =
            move |engine: &Engine| node_ref(engine, &node.unwrap_or_else(|| engine.gossip().me()));
        Ok(NodeLabels {
            node: self.local.read(reference).await?,
            labels,
        })
    }

    async fn replace_node(
        &self,
        old: String,
        new: String,
    ) -> Result<ItemStream<BackupProgress>, ApiError> {
        self.begin_replacement(&old, &new).await
    }

    async fn ingress(&self) -> Result<IngressView, ApiError> {
        self.local.read(ingress::view).await
    }

    async fn set_ingress(
        &self,
        settings: Option<IngressSettings>,
    ) -> Result<IngressView, ApiError> {
        self.sign_ingress(settings).await
    }

    async fn upgrade(&self) -> Result<UpgradeView, ApiError> {
        self.upgrade_view().await
    }

    async fn begin_upgrade(&self, request: UpgradeRequest) -> Result<UpgradeView, ApiError> {
        self.sign_upgrade(request).await
    }

    async fn halt_upgrade(&self, reason: String) -> Result<UpgradeView, ApiError> {
        self.sign_halt(reason).await
    }
}
