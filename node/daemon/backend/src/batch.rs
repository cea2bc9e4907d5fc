//! Retries, pools and offers. Requests are forwarded to the job's acting owner.

use std::time::Duration;

use starling_api::{ApiError, JobState, OfferAnswered, OfferQuery, Offers, Retried, codes};
use starling_content::Hold;
use starling_engine::declared::Edit;
use starling_engine::{Command, CommandError, Engine, Reply};
use starling_http::backend::OfferAnswer;
use starling_http::{JobRef, TaskRef};
use starling_peer::batch::{BatchRequest, OfferId};
use starling_peer::call;
use starling_request::spec_from_request;
use starling_transfer::{Contents, Label};
use starling_views::refusal::refused;
use starling_wire::{Epoch, JobFile, JobId, NodeId, TaskId};

use super::lifecycle::name_of;
use super::node_service::NodeService;
use super::{Cluster, Owner};
use crate::offers;

impl NodeService {
    /// Changes a job that this node owns. `caller` is the node that received the request, if that is another one.
    pub(crate) async fn batch(
        &self,
        contents: &Contents,
        caller: Option<NodeId>,
        job: JobId,
        request: BatchRequest,
    ) -> Result<u64, ApiError> {
        let is_renewal = matches!(request, BatchRequest::Renew);
        let _held = match &request {
            BatchRequest::Launch(_, launch) => fetch(contents, caller, job, &launch.files).await?,
            _ => Vec::new(),
        };
        let command = Command::Batch(request.command(job));
        let result = self.handle.command(command).await?;
        let reply = self.explain_refusal(job, result).await?;
        match reply {
            Reply::Retrying(tasks) => Ok(tasks.into()),
            _ if is_renewal => {
                let period = move |engine: &Engine| engine.job(job)?.spec.batch.keep_alive_ms;
                Ok(self.read(period).await?.unwrap_or_default())
            }
            _ => Ok(0),
        }
    }

    /// Converts the result of a command that only the acting owner of `job` accepts.
    pub(crate) async fn explain_refusal(
        &self,
        job: JobId,
        result: Result<Reply, CommandError>,
    ) -> Result<Reply, ApiError> {
        let error = match result {
            Ok(reply) => return Ok(reply),
            Err(error) => error,
        };
        let explain = move |engine: &Engine| {
            offers::refusal(engine, job, &error).unwrap_or_else(|| refused(error))
        };
        Err(self.read(explain).await?)
    }
}

/// Copies the files of a launch to this owner, where the task's host looks for them.
async fn fetch(
    contents: &Contents,
    from: Option<NodeId>,
    job: JobId,
    files: &[JobFile],
) -> Result<Vec<Hold>, ApiError> {
    let mut held = Vec::new();
    for file in files {
        held.push(contents.store().hold(file.hash));
        let label = Label {
            from,
            ..Label::of(job, &file.dest)
        };
        let fetched = contents.fetch_within(file.hash, &label, Duration::ZERO);
        let problem = match (fetched.await, contents.store().list(file.hash)) {
            (Ok(()), Some(list)) if list.size() == file.size => continue,
            (Ok(()), _) => format!(
                "{}: the content does not have {} bytes",
                label.what, file.size
            ),
            (Err(error), _) => error.to_string(),
        };
        let remedy = "upload the content to /v1/content first, then specify its hash and size";
        return Err(ApiError::invalid("files", problem, remedy));
    }
    Ok(held)
}

impl Cluster {
    /// Sends a request to a job's acting owner. Returns the job's ID and the response.
    pub(crate) async fn change_batch(
        &self,
        job: &JobRef,
        request: BatchRequest,
    ) -> Result<(JobId, u64), ApiError> {
        let (job, owner) = self.find(job).await?;
        let response = match owner {
            Owner::Local => self.local.batch(&self.contents, None, job, request).await,
            Owner::Remote(node) => {
                let call = call::Batch(job, request);
                let response = starling_peer::ask(&self.net, node, &call);
                match call.1 {
                    BatchRequest::Scale { count, .. } => {
                        self.recording(job, &owner, Edit::scale(Some(count)), response)
                            .await
                    }
                    _ => response.await,
                }
            }
        };
        Ok((job, response?))
    }

    pub(crate) async fn retry_job(&self, job: &JobRef) -> Result<Retried, ApiError> {
        let (id, owner) = self.find(job).await?;
        let detail = self.job_from(id, &owner, false).await?;
        if detail.summary.state == JobState::Stopped {
            let text = format!(
                "job {} was stopped, and cannot be retried",
                name_of(&detail.summary)
            );
            let remedy = "submit it again, or use `starling start` for a service";
            return Err(ApiError::new(codes::ALREADY_FINISHED, text).with_remedy(remedy));
        }
        let mut held = Vec::new();
        // The files of a finished job are not pinned, so its tasks could not start if all nodes have evicted them.
        if detail.summary.state.is_over() && detail.summary.failed > 0 {
            let spec = spec_from_request(detail.spec)?;
            self.fetch_files(id, &name_of(&detail.summary), &spec)
                .await?;
            held = self.contents.check_files(&spec).await?;
        }
        let (_, tasks) = self
            .change_batch(&id.to_string().parse()?, BatchRequest::Retry)
            .await?;
        if !held.is_empty() {
            self.hand_over_files(id, &owner).await;
        }
        Ok(Retried::new(
            id.to_string(),
            u32::try_from(tasks).unwrap_or(u32::MAX),
        ))
    }

    pub(crate) async fn job_offers(
        &self,
        job: &JobRef,
        query: OfferQuery,
    ) -> Result<Offers, ApiError> {
        let (job, owner) = self.find(job).await?;
        self.ask(&owner, call::Offers(job, query)).await
    }

    pub(crate) async fn answer(
        &self,
        task: &TaskRef,
        epoch: Option<Epoch>,
        answer: OfferAnswer,
    ) -> Result<OfferAnswered, ApiError> {
        let index = task.index;
        let offer = OfferId { index, epoch };
        let request = match answer {
            OfferAnswer::Launch(launch) => BatchRequest::Launch(offer, launch),
            OfferAnswer::Decline(avoid) => BatchRequest::Decline(offer, avoid),
        };
        let (job, _) = self.change_batch(&task.job, request).await?;
        Ok(OfferAnswered::new(TaskId { job, index }.to_string()))
    }
}
