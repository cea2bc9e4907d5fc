//! Starting a run of a scheduled job on request.

use starling_api::{ApiError, Triggered};
use starling_engine::{Command, Engine, Job, Reply};
use starling_http::JobRef;
use starling_peer::call;
use starling_wire::JobId;

use super::node_service::NodeService;
use crate::Cluster;

impl NodeService {
    /// Starts a run of a scheduled job whose acting owner is this node.
    pub(crate) async fn trigger(&self, job: JobId) -> Result<Triggered, ApiError> {
        let reply = self.command(Command::Trigger(job)).await?;
        let Reply::Submitted { job: first, .. } = reply else {
            return Err(ApiError::internal(format!("unexpected reply: {reply:?}")));
        };
        let siblings = move |engine: &Engine| {
            let time = |run: &Job| run.spec.run_of.map(|of| (of.job, of.planned));
            let wanted = engine.job(first).and_then(time);
            let runs = engine.jobs().filter(|run| run.id != first);
            let runs = runs.filter(|run| wanted.is_some() && time(run) == wanted);
            runs.map(|run| run.id.to_string()).collect::<Vec<_>>()
        };
        Ok(Triggered {
            job: first.to_string(),
            runs: [vec![first.to_string()], self.read(siblings).await?].concat(),
        })
    }
}

impl Cluster {
    pub(crate) async fn trigger_job(&self, job: &JobRef) -> Result<Triggered, ApiError> {
        let (id, owner) = self.find(job).await?;
        self.ask(&owner, call::Trigger(id)).await
    }
}
