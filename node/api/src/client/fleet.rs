//! Promotions, images, followed repositories, labels and upgrades.

use super::{Client, escape};
use crate::fleet::{
    FollowRequest, FollowView, ImageCheck, ImageQuery, IngressSettings, IngressView, LabelChange,
    NodeLabels, Promotion, PullImages, ReplaceNode, UpgradeRequest, UpgradeView,
};
use crate::{Answer, BackupProgress, Changed, ClientError, Streamed};

impl Client {
    /// Continues a staged update with its next stage, or with `all` of them.
    pub async fn promote(&self, job: &str, all: bool) -> Result<Changed, ClientError> {
        self.post(
            &format!("/v1/jobs/{}/promote", escape(job)),
            Some(&Promotion { all }),
        )
        .await
    }

    /// Compares the images of services and schedules with their registries.
    pub async fn check_images(
        &self,
        query: &ImageQuery,
    ) -> Result<Answer<ImageCheck>, ClientError> {
        self.post_slowly("/v1/images/check", query).await
    }

    /// Pulls the images of jobs. The next `apply` of their projects through the same node deploys them.
    pub async fn pull_images(
        &self,
        request: &PullImages,
    ) -> Result<Answer<ImageCheck>, ClientError> {
        self.post_slowly("/v1/images/pull", request).await
    }

    /// Lists the projects that follow a repository.
    pub async fn follows(&self) -> Result<Answer<FollowView>, ClientError> {
        self.get("/v1/follows").await
    }

    /// Keeps a project equal to a git branch, with the caller's permissions.
    pub async fn follow_repository(
        &self,
        project: &str,
        request: &FollowRequest,
    ) -> Result<FollowView, ClientError> {
        self.post(
            &format!("/v1/projects/{}/follow", escape(project)),
            Some(request),
        )
        .await
    }

    /// Stops following a repository. The project's jobs keep running.
    pub async fn unfollow(&self, project: &str) -> Result<FollowView, ClientError> {
        self.post(
            &format!("/v1/projects/{}/unfollow", escape(project)),
            None::<&()>,
        )
        .await
    }

    /// Changes the labels of a node.
    pub async fn label_node(
        &self,
        node: &str,
        change: &LabelChange,
    ) -> Result<NodeLabels, ClientError> {
        self.post(&format!("/v1/nodes/{}/labels", escape(node)), Some(change))
            .await
    }

    /// Gives a new node the role, labels, pinned jobs and volumes of a dead one. That continues if the stream is dropped.
    pub async fn replace_node(
        &self,
        old: &str,
        request: &ReplaceNode,
    ) -> Result<Streamed<BackupProgress>, ClientError> {
        let path = format!("/v1/nodes/{}/replace", escape(old));
        self.stream_of(hyper::Method::POST, &path, self.encoded(request)?)
            .await
    }

    /// Returns the cluster's ingress settings.
    pub async fn ingress(&self) -> Result<IngressView, ClientError> {
        self.get("/v1/ingress").await
    }

    /// Replaces the cluster's ingress settings.
    pub async fn set_ingress(
        &self,
        settings: &IngressSettings,
    ) -> Result<IngressView, ClientError> {
        self.post("/v1/ingress", Some(settings)).await
    }

    /// Removes the cluster's ingress settings.
    pub async fn reset_ingress(&self) -> Result<IngressView, ClientError> {
        self.post("/v1/ingress/reset", None::<&()>).await
    }

    /// Returns the state of the latest upgrade.
    pub async fn upgrade(&self) -> Result<UpgradeView, ClientError> {
        self.get("/v1/upgrade").await
    }

    /// Begins an upgrade of all nodes.
    pub async fn begin_upgrade(
        &self,
        request: &UpgradeRequest,
    ) -> Result<UpgradeView, ClientError> {
        self.post("/v1/upgrade", Some(request)).await
    }

    /// Ends the latest upgrade. Nodes that have installed it keep the new version.
    pub async fn halt_upgrade(&self) -> Result<UpgradeView, ClientError> {
        self.post("/v1/upgrade/halt", None::<&()>).await
    }

    /// Collects a streamed response, which has no timeout.
    async fn post_slowly(
        &self,
        path: &str,
        body: &impl serde::Serialize,
    ) -> Result<Answer<ImageCheck>, ClientError> {
        let body = serde_json::to_vec(body).unwrap_or_default();
        let mut stream = self
            .stream_of(hyper::Method::POST, path, body.into())
            .await?;
        let mut items = Vec::new();
        while let Some(item) = stream.next().await {
            items.push(item?);
        }
        Ok(Answer::complete(items))
    }
}
