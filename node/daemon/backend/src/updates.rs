//! Submitting and changing jobs. A new version of a job is accepted by the acting owner of the previous version.

use std::time::Duration;

use starling_api::{ApiError, Change, Changed, JobState, JobSummary, Submitted, codes};
use starling_engine::declared::Edit;
use starling_engine::{Command, Engine, Reply};
use starling_http::JobRef;
use starling_peer::call;
use starling_request::spec_from_request;
use starling_views::{names, views};
use starling_wire::{JobId, JobSpec};

use super::images::lacks_image_ids;
use super::lifecycle::{is_scaled_to_zero, name_of, stopped};
use super::node_service::NodeService;
use super::warn;
use crate::{Cluster, Owner};

/// Maximum time to wait for a job's files to reach its acting owner.
pub(crate) const FILE_TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);

impl NodeService {
    /// Accepts a job. The response includes its replica count and any warnings.
    pub(crate) async fn submit(&self, spec: JobSpec) -> Result<Submitted, ApiError> {
        let (tasks, partition) = (spec.count, spec.partition);
        let reply = self.command(Command::Submit(Box::new(spec))).await?;
        let Reply::Submitted { job, copies } = reply else {
            let text = format!("unexpected reply: {reply:?}");
            return Err(ApiError::internal(text));
        };
        let warnings = move |engine: &Engine| {
            // The job may have expired or moved to other owners by now.
            let job = engine.job(job)?;
            let mut warnings = warn::warnings(partition, job.owners.len(), copies);
            warnings.extend(starling_views::presence::offline_warning(engine, &job.spec));
            warnings.extend(warn::unenforced_memory_limit(engine, &job.spec));
            warnings.extend(warn::ineffective_keys(engine, &job.spec));
            Some((job.wanted(), warnings))
        };
        let (tasks, warnings) = self
            .read(warnings)
            .await?
            .unwrap_or_else(|| (tasks, Vec::new()));
        Ok(Submitted {
            job: job.to_string(),
            tasks,
            copies,
            file_copies: None,
            warnings,
        })
    }

    /// Changes a job whose acting owner is this node.
    pub(crate) async fn change(&self, job: JobId, change: Change) -> Result<Changed, ApiError> {
        let stays = |job: JobId| Changed {
            job: job.to_string(),
            is_new: false,
        };
        let spec = match change {
            Change::Scale(count) => {
                let scaled = self.handle.command(Command::Scale { job, count }).await?;
                self.explain_refusal(job, scaled).await?;
                return Ok(stays(job));
            }
            Change::Restart => self.spec_of(job).await?,
            Change::RollBack => {
                let known = move |engine: &Engine| {
                    let job = engine.job(job)?;
                    Some((job.spec.replaces, job.is_updating()))
                };
                let known = self.read(known).await?;
                let unknown = || ApiError::not_found("job", &job.to_string());
                if let (Some(before), true) = known.ok_or_else(unknown)? {
                    self.command(Command::CancelUpdate(job)).await?;
                    return Ok(stays(before));
                }
                self.spec_before(job).await?
            }
        };
        let fixed = move |engine: &Engine| {
            let fixed = engine.job(job).filter(|it| it.spec.sizing.count.is_none());
            fixed.map(views::requested_count)
        };
        // In a range, the engine carries the count over.
        let fixed = self.read(fixed).await?;
        let fixed = fixed.filter(|_| spec.sizing.count.is_none());
        let (count, sizing) = (fixed.unwrap_or(spec.count), spec.sizing.specified());
        let is_same = count == spec.count && sizing == spec.sizing;
        let mut spec = JobSpec {
            replaces: Some(job),
            key: String::new(),
            // The original encoding, with fields of newer versions, also contains the count.
            original: spec.original.filter(|_| is_same),
            count,
            sizing,
            ..spec
        };
        spec.skip_stages();
        let submitted = self.submit(spec).await?;
        Ok(Changed {
            job: submitted.job,
            is_new: true,
        })
    }

    /// Promotes the current stage of an update, or all its stages.
    pub(crate) async fn promote(&self, job: JobId, all: bool) -> Result<Changed, ApiError> {
        self.handle.execute(Command::Promote { job, all }).await?;
        Ok(Changed {
            job: job.to_string(),
            is_new: false,
        })
    }

    async fn spec_of(&self, job: JobId) -> Result<JobSpec, ApiError> {
        let spec = move |engine: &Engine| engine.job(job).map(|job| (*job.spec).clone());
        let spec = self.read(spec).await?;
        spec.ok_or_else(|| ApiError::not_found("job", &job.to_string()))
    }

    /// The spec of the latest earlier version that differs from `job`. Restarts are skipped.
    async fn spec_before(&self, job: JobId) -> Result<JobSpec, ApiError> {
        let name = self.read(move |engine| names::job(engine, job)).await?;
        let none = || {
            let text = format!("job {name} has no earlier version to roll back to");
            ApiError::new(codes::NOT_FOUND, text)
                .with_remedy("run `starling apply` with the earlier job file")
        };
        let earlier = move |engine: &Engine| {
            let current = engine.job(job)?;
            let versions =
                std::iter::successors(Some(current), |job| engine.job(job.spec.replaces?));
            let mut later = current;
            for version in versions.take(engine.jobs().count()) {
                if !current.is_same_version(version) {
                    let mut spec = (*version.spec).clone();
                    spec.learn_images_from(&later.spec);
                    return Some(spec);
                }
                later = version;
            }
            None
        };
        self.read(earlier).await?.ok_or_else(none)
    }
}

impl Cluster {
    /// Submits a job that replaces `before` to the acting owner of `before`.
    pub(crate) async fn submit_replacement(
        &self,
        before: JobId,
        spec: JobSpec,
    ) -> Result<Submitted, ApiError> {
        let has_files = spec.contents().next().is_some();
        let (_, owner) = self.find(&before.to_string().parse::<JobRef>()?).await?;
        let Owner::Remote(node) = owner else {
            return self.local.submit(spec).await;
        };
        let request = call::Submit(Box::new(spec));
        let submitted: Submitted = starling_peer::ask(&self.net, node, &request).await?;
        if let (true, Ok(job)) = (has_files, submitted.job.parse()) {
            // The owners fetch the files from this node, which releases them on return.
            let had = self.contents.has(node, job);
            let _ = tokio::time::timeout(FILE_TRANSFER_TIMEOUT, had).await;
        }
        Ok(submitted)
    }

    pub(crate) async fn change_job(
        &self,
        job: &JobRef,
        change: Change,
    ) -> Result<Changed, ApiError> {
        let (job, owner) = self.find(job).await?;
        if change == Change::Restart {
            let detail = self.job_from(job, &owner, false).await?;
            if detail.summary.schedule.is_some() {
                return Err(scheduled(&detail.summary));
            }
            if detail.summary.state == JobState::Finished && detail.summary.failed > 0 {
                let name = name_of(&detail.summary);
                let text = format!("job {name} has already finished");
                let remedy = format!("`starling retry {name}` runs its failed tasks again");
                return Err(ApiError::new(codes::ALREADY_FINISHED, text).with_remedy(remedy));
            }
            if is_scaled_to_zero(&detail) {
                return Err(stopped(&name_of(&detail.summary)));
            }
            if lacks_image_ids(&detail) && detail.summary.run_of.is_none() {
                // Resolves the name, so that the new tasks do not run whichever image their nodes have.
                let mut spec = spec_from_request(detail.spec)?;
                spec.replaces = Some(job);
                spec.skip_stages();
                self.resolve_image(&mut spec).await;
                if spec.container.iter().any(|it| !it.resolved.is_empty()) {
                    let job = self.submit_replacement(job, spec).await?.job;
                    return Ok(Changed { job, is_new: true });
                }
            }
        }
        let changed = self.change_at(job, &owner, change).await;
        changed.map_err(|error| match error.code.as_str() {
            codes::ALREADY_FINISHED => {
                error.with_remedy("`starling start` starts a stopped service again")
            }
            _ => error,
        })
    }

    pub(crate) async fn change_at(
        &self,
        job: JobId,
        owner: &Owner,
        change: Change,
    ) -> Result<Changed, ApiError> {
        let changed = self.ask(owner, call::Change { job, change });
        match change {
            Change::Scale(count) => {
                self.recording(job, owner, Edit::scale(Some(count)), changed)
                    .await
            }
            _ => changed.await,
        }
    }
}

/// The refusal to restart a scheduled job.
fn scheduled(job: &JobSummary) -> ApiError {
    let name = name_of(job);
    let text = format!("job {name} has a schedule and cannot be restarted");
    let remedy = format!("`starling trigger {name}` starts a run now");
    ApiError::new(codes::IMPOSSIBLE, text).with_remedy(remedy)
}
