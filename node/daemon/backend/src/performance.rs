//! Performance targets and usage across the cluster.

use serde::{Deserialize, Serialize};
use starling_api::{
    ApiError, Change, Changed, EstimateView, PerformanceView, RequestsView, TaskUsageView, codes,
};
use starling_engine::declared::Edit;
use starling_engine::sizing::SizingCommand;
use starling_engine::{Command, Engine};
use starling_http::JobRef;
use starling_peer::{PeerRequest, call};
use starling_request::{is_retarget, spec_from_request};
use starling_services::RecentRequests;
use starling_sorted::Order as _;
use starling_views::performance;
use starling_wire::declared::Verb;
use starling_wire::{JobId, JobSpec};

use super::Cluster;
use super::node_service::NodeService;

starling_peer::calls! { PeerRequest: pub(crate) Performance(job: JobId) -> PerformanceReport; }

/// One node's measurements of a job.
#[derive(Serialize, Deserialize)]
pub(crate) struct PerformanceReport {
    /// The node's view as an owner of the job, and whether it is the acting one.
    owned: Option<(bool, PerformanceView)>,
    tasks: Vec<TaskUsageView>,
    requests: Option<RecentRequests>,
}

impl NodeService {
    pub(crate) async fn performance(&self, id: JobId) -> Result<PerformanceReport, ApiError> {
        let (dates, requests) = (self.clock.dates(), self.services.recent_requests(id).await);
        let executors = self.sessions.executors.clone();
        self.read(move |engine| PerformanceReport {
            owned: engine.job(id).map(|job| {
                let acts = job.actor == engine.gossip().me();
                (acts, performance::of_owner(engine, job, dates))
            }),
            tasks: performance::usage(engine, id, |key| executors.dynamic_ports(key)),
            requests,
        })
        .await
    }

    pub(crate) async fn sizing(&self, command: SizingCommand) -> Result<(), ApiError> {
        self.command(Command::Sizing(command)).await.map(drop)
    }
}

fn requests_view(requests: &RecentRequests) -> Option<RequestsView> {
    let millis = |share| Some(requests.latencies.quantile(share)?.as_secs_f64() * 1e3);
    Some(RequestsView {
        p50_ms: millis(0.5)?,
        p95_ms: millis(0.95)?,
        per_second: requests.per_second,
    })
}

const fn unchanged_id(job: String) -> Changed {
    Changed { job, is_new: false }
}

impl Cluster {
    pub(crate) async fn job_performance(&self, job: &JobRef) -> Result<PerformanceView, ApiError> {
        let id = match job.exact() {
            Some(id) => id,
            None => self.find(job).await?.0,
        };
        let request = Performance(id);
        let (local, remote) =
            tokio::join!(self.local.performance(id), self.gather_answers(&request));
        let remote = remote?;
        let (mut owned, mut tasks, mut requests) = (vec![], vec![], RecentRequests::default());
        for report in remote.items.into_iter().chain([local?]) {
            owned.extend(report.owned);
            tasks.extend(report.tasks);
            report.requests.iter().for_each(|more| requests.add(more));
        }
        let mut view = match owned.into_iter().max_by_key(|(acts, _)| *acts) {
            Some((_, view)) => view,
            // Either the job does not exist, or its owners are silent.
            None => self.find(job).await.map(|_| PerformanceView::default())?,
        };
        tasks.order_by_key(|task| task.index);
        (view.job, view.requests) = (id.to_string(), requests_view(&requests));
        (view.suggested, view.tasks) = (performance::suggested(&tasks), tasks);
        view.silent = remote.silent;
        Ok(view)
    }

    pub(crate) async fn retarget_job(
        &self,
        job: &JobRef,
        next: JobSpec,
    ) -> Result<Changed, ApiError> {
        let (id, owner) = self.find(job).await?;
        let current = spec_from_request(self.job_from(id, &owner, false).await?.spec)?;
        if !is_retarget(&current, &next) {
            let text = "the change needs a restart, because it is not only in the target, the ranges or `sleep_after`";
            let error = ApiError::new(codes::IMPOSSIBLE, text);
            return Err(
                error.with_remedy("submit the job with `replaces`, or use `starling apply`")
            );
        }
        let is_scaled = current.sizing.count.is_some() || current.count != next.count;
        let count = (next.sizing.count.is_none() && is_scaled).then_some(next.count);
        let call = call::Retarget(id, Box::new(next.sizing.clone()));
        let edit = Edit::define(Verb::Apply, &self.with_running_images(next).await?.0);
        self.recording(id, &owner, edit, self.ask(&owner, call))
            .await?;
        match count {
            Some(count) => self.change_at(id, &owner, Change::Scale(count)).await,
            None => Ok(unchanged_id(id.to_string())),
        }
    }

    pub(crate) async fn unpin_job(&self, job: &JobRef) -> Result<Changed, ApiError> {
        let (id, owner) = self.find(job).await?;
        let detail = self.job_from(id, &owner, false).await?;
        if detail.spec.max_count.is_none() {
            let error = ApiError::new(codes::IMPOSSIBLE, format!("job {job} has a fixed count"));
            return Err(
                error.with_remedy("give it a `target` and a range such as count = \"2..8\"")
            );
        }
        self.recording(
            id,
            &owner,
            Edit::scale(None),
            self.ask(&owner, call::Unpin(id)),
        )
        .await?;
        Ok(unchanged_id(detail.summary.id))
    }

    pub(crate) async fn estimate_job(&self, spec: JobSpec) -> Result<EstimateView, ApiError> {
        let estimate = move |engine: &Engine| performance::estimate(engine, &spec);
        self.local.read(estimate).await
    }
}
