//! Starting jobs again, restarting single tasks and removing jobs and nodes.

use hyper::Method;
use hyper::body::Bytes;

use super::{Client, escape};
use crate::{Changed, ClientError, JobSummary, NodeRef};

impl Client {
    /// Starts a stopped service or schedule again, or a service that was scaled to 0.
    pub async fn start_job(&self, id: &str) -> Result<Changed, ClientError> {
        let path = format!("/v1/jobs/{}/start", escape(id));
        self.post(&path, None::<&()>).await
    }

    /// Restarts one replica of a service. Returns before the replica has exited.
    pub async fn restart_task(&self, id: &str) -> Result<Changed, ClientError> {
        let path = format!("/v1/tasks/{}/restart", escape(id));
        self.post(&path, None::<&()>).await
    }

    /// Deletes a finished job, and returns its last state.
    pub async fn remove_job(&self, id: &str) -> Result<JobSummary, ClientError> {
        self.call(
            Method::DELETE,
            &format!("/v1/jobs/{}", escape(id)),
            Bytes::new(),
        )
        .await
    }

    /// Removes a node that is dead or has left. Without `force`, the home of a volume is refused.
    pub async fn remove_node(&self, node: &str, force: bool) -> Result<NodeRef, ClientError> {
        let path = format!("/v1/nodes/{}?force={force}", escape(node));
        self.call(Method::DELETE, &path, Bytes::new()).await
    }
}
