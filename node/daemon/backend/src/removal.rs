//! Deletes a finished job from all nodes. Owners do not compare the records of finished jobs, so each is asked.

use std::time::Duration;

use starling_api::{ApiError, JobSummary, codes};
use starling_engine::Command;
use starling_http::JobRef;
use starling_peer::call;
use starling_wire::{JobId, NodeId};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::{Cluster, NodeService, Owner};

/// Interval at which an absent owner is asked again, and the time for which it is.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_TIME: Duration = Duration::from_hours(24);
/// Limits the removals that wait for an owner.
static PENDING: Semaphore = Semaphore::const_new(1_024);

impl NodeService {
    /// Deletes the record and the logs, if this node has any.
    pub(crate) async fn remove_job(&self, job: JobId) -> Result<(), ApiError> {
        match self.handle.execute(Command::Remove(job)).await {
            Err(error) if error.code != codes::NOT_FOUND => return Err(error),
            _ => self.logs.forget([job].into()).await,
        }
        Ok(())
    }
}

impl Cluster {
    pub(crate) async fn remove_finished(&self, job: &JobRef) -> Result<JobSummary, ApiError> {
        let (id, owner) = self.find(job).await?;
        let (job, request) = (self.job_from(id, &owner, false).await?, call::RemoveJob(id));
        self.ask(&owner, call::RemoveJob(id)).await?;
        let (own, others) = tokio::join!(self.local.remove_job(id), self.ask_all(&request));
        let done: Vec<_> = others?
            .0
            .into_iter()
            .map(|it| it.0)
            .chain(own.map(|()| self.net.node()))
            .collect();
        let owners = job
            .owners
            .iter()
            .chain([&job.summary.owner])
            .filter_map(|it| it.id.parse().ok());
        for node in owners.filter(|it| !done.contains(it)) {
            starling_spawn::spawn(timeout(RETRY_TIME, self.clone().remove_later(id, node)));
        }
        Ok(job.summary)
    }

    async fn remove_later(self, id: JobId, node: NodeId) {
        let Ok(_permit) = PENDING.try_acquire() else {
            return;
        };
        let owner = if node == self.net.node() {
            Owner::Local
        } else {
            Owner::Remote(node)
        };
        loop {
            sleep(RETRY_INTERVAL).await;
            let is_live = self
                .local
                .read(move |engine| engine.gossip().state(&node).is_some_and(|it| it.is_live()));
            if is_live.await == Ok(true) && self.ask(&owner, call::RemoveJob(id)).await.is_ok() {
                return;
            }
        }
    }
}
