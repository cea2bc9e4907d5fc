//! Starting stopped jobs again, and restarting single replicas.

use std::time::Duration;

use starling_api::{
    ApiError, Change, Changed, JobDetail, JobState, JobSummary, RunsOn, TargetState, UpdateState,
    codes,
};
use starling_engine::{Command, CommandError, Engine, Reply, declared};
use starling_http::{Backend as _, JobRef, StopTarget, TaskRef};
use starling_peer::call;
use starling_request::spec_from_request;
use starling_transfer::{FetchError, Label};
use starling_views::names;
use starling_views::refusal::refused;
use starling_wire::declared::Verb;
use starling_wire::{JobId, JobSpec};

use super::node_service::NodeService;
use super::updates::FILE_TRANSFER_TIMEOUT;
use super::{Cluster, Owner};

/// Time without progress after which a file of a stopped job counts as gone.
const FILE_SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time for an owner to create the job of a declaration.
const CREATION_TIMEOUT: Duration = Duration::from_secs(20);

impl NodeService {
    /// Starts a stopped job that this node owns.
    pub(crate) async fn start(&self, job: JobId) -> Result<Changed, ApiError> {
        match self.handle.command(Command::Start(job)).await? {
            Ok(Reply::Submitted { job, .. }) => Ok(Changed {
                job: job.to_string(),
                is_new: true,
            }),
            Ok(other) => Err(ApiError::internal(format!("unexpected reply: {other:?}"))),
            Err(error @ CommandError::Over { .. }) => {
                Err(ApiError::new(codes::IMPOSSIBLE, error.to_string()))
            }
            Err(CommandError::Spec(error)) if error.field == "job" => {
                Err(impossible(error.problem, error.remedy))
            }
            Err(error) => Err(refused(error)),
        }
    }
}

impl Cluster {
    pub(crate) async fn start_job(&self, job: &JobRef) -> Result<Changed, ApiError> {
        let (id, owner, detail) = match self.version_to_start(job).await {
            Err(error) if error.code == codes::NOT_FOUND => {
                return self.start_declaration(job).await?.ok_or(error);
            }
            found => found?,
        };
        let name = name_of(&detail.summary);
        match detail.summary.state {
            JobState::Active if is_scaled_to_zero(&detail) => {
                let count = Change::Scale(detail.spec.count);
                let changed = self.change_at(id, &owner, count).await?;
                return match detail.spec.max_count {
                    Some(_) => self.unpin_job(&changed.job.parse()?).await,
                    None => Ok(changed),
                };
            }
            JobState::Active => {
                let text = format!("job {name} is already running");
                return Err(ApiError::new(codes::IMPOSSIBLE, text));
            }
            JobState::Stopping => {
                let text = format!("job {name} is still stopping");
                return Err(impossible(text, "retry when its tasks have exited"));
            }
            JobState::Finished | JobState::Stopped => {}
        }
        let spec = spec_from_request(detail.spec)?;
        // `down` removes the secrets that came from a file.
        self.local.secrets.pin(&mut spec.clone()).await?;
        self.fetch_files(id, &name, &spec).await?;
        // Protects the files from eviction until the new job pins them.
        let _held = self.contents.check_files(&spec).await?;
        if !job.is_name_of(&spec.project, &spec.name) && self.declares_another(&spec).await? {
            // The engine would start the declared definition instead of this version.
            let mut spec = spec;
            spec.forget_finished_steps();
            return Ok(Changed {
                job: self.submit(spec).await?.job,
                is_new: true,
            });
        }
        let started: Changed = self.ask(&owner, call::Start(id)).await?;
        if let (Some(_), Ok(job)) = (spec.contents().next(), started.job.parse()) {
            self.hand_over_files(job, &owner).await;
        }
        Ok(started)
    }

    /// Starts a stopped service that has no job, as after a restore. `None` unless the reference names exactly one.
    async fn start_declaration(&self, job: &JobRef) -> Result<Option<Changed>, ApiError> {
        let job = job.clone();
        let stopped = move |engine: &Engine| {
            let table = engine.declarations();
            let named = table
                .services(None)
                .filter(|it| job.is_name_of(&it.name.0, &it.name.1));
            let [service] = Vec::from_iter(named)[..] else {
                return None;
            };
            let is_kept =
                table.restore_mark(service).is_some() || table.last_switch(service) == Verb::Stop;
            Some(
                table
                    .goal(service)
                    .filter(|goal| !goal.runs && is_kept)?
                    .spec,
            )
        };
        let Some(spec) = self.local.read(stopped).await? else {
            return Ok(None);
        };
        self.local.secrets.pin(&mut spec.definition()).await?;
        let _held = self.contents.check_files(&spec).await?;
        let name = declared::name_of(&spec);
        self.write(declared::Change::Edit(
            name.clone(),
            declared::Edit::start(),
        ))
        .await?;
        let created = tokio::time::timeout(CREATION_TIMEOUT, self.declared_job(name)).await;
        let (job, owner) = created.map_err(|_| {
            let text = "the job is declared, but has not been created yet";
            ApiError::new(codes::TIMEOUT, text).with_remedy("the cluster continues by itself")
        })?;
        if spec.contents().next().is_some() {
            self.hand_over_files(job, &owner).await;
        }
        Ok(Some(Changed {
            job: job.to_string(),
            is_new: true,
        }))
    }

    /// Waits a limited time until an owner other than this node has the job's files.
    pub(crate) async fn hand_over_files(&self, job: JobId, owner: &Owner) {
        match *owner {
            Owner::Local => _ = self.contents.spread(job).await,
            Owner::Remote(node) => {
                let fetched = self.contents.has(node, job);
                let _ = tokio::time::timeout(FILE_TRANSFER_TIMEOUT, fetched).await;
            }
        }
    }

    /// The version of a job that `start` applies to: one that has not ended, else the one with this ID, else the newest
    /// that was not rolled back.
    async fn version_to_start(&self, job: &JobRef) -> Result<(JobId, Owner, JobDetail), ApiError> {
        let (id, owner) = self.find(job).await.map_err(|error| match error.code.as_str() {
            codes::NOT_FOUND => error.with_remedy(
                "a stopped job expires after `up --retention`; submit it again with `starling apply` or `starling run`",
            ),
            _ => error,
        })?;
        let found = self.job_from(id, &owner, false).await?;
        let (project, name) = (&found.summary.project, &found.summary.name);
        if name.is_empty() {
            return Ok((id, owner, found));
        }
        let mut versions = self.jobs().await?.items;
        versions.retain(|other| {
            let is_rolled_back = other
                .update
                .iter()
                .any(|it| it.state == UpdateState::TakenBack);
            (&other.project, &other.name) == (project, name)
                && other.run_of.is_none()
                && !is_rolled_back
        });
        let open = versions.iter().find(|other| !other.state.is_over());
        let newest = versions.first().filter(|_| job.is_name_of(project, name));
        match open.or(newest).filter(|other| other.id != found.summary.id) {
            Some(other) => {
                let (id, owner) = self.find(&other.id.parse()?).await?;
                let detail = self.job_from(id, &owner, false).await?;
                Ok((id, owner, detail))
            }
            None => Ok((id, owner, found)),
        }
    }

    /// Fetches the files of a stopped or finished job. They are not pinned, so all nodes may have evicted them.
    pub(crate) async fn fetch_files(
        &self,
        id: JobId,
        name: &str,
        spec: &JobSpec,
    ) -> Result<(), ApiError> {
        for file in spec.contents().collect::<Vec<_>>() {
            let label = Label::of(id, &file.dest);
            let fetched = self
                .contents
                .fetch_within(file.hash, &label, FILE_SEARCH_TIMEOUT);
            fetched.await.map_err(|error| match error {
                FetchError::Unavailable { what, .. } => {
                    let text = format!("cannot start job {name}: no reachable node has its {what}");
                    ApiError::new(codes::GONE, text)
                        .with_remedy("submit it again with `starling apply` or `starling run`")
                }
                error => ApiError::new(codes::STORAGE, error.to_string()),
            })?;
        }
        Ok(())
    }

    pub(crate) async fn restart_one_task(&self, task: &TaskRef) -> Result<Changed, ApiError> {
        let (id, owner) = self.find_task(task).await?;
        let job = self.job_from(id.job, &owner, false).await?;
        let name = name_of(&job.summary);
        let replica = format!("{name}.{}", id.index);
        if !job.spec.is_service() {
            let text = format!("task {replica} is not a replica of a service");
            return Err(impossible(text, "submit the job again"));
        }
        if job.summary.state != JobState::Active || is_scaled_to_zero(&job) {
            return Err(stopped(&name));
        }
        let target = StopTarget::Task(id.to_string().parse()?);
        if self.stop(target).await?.tasks == 0 {
            let text = format!("task {replica} is not running");
            return Err(impossible(
                text,
                format!("`starling why {replica}` shows what it waits for"),
            ));
        }
        Ok(Changed {
            job: job.summary.id,
            is_new: false,
        })
    }
}

/// A job's qualified name, or else its ID.
pub(crate) fn name_of(job: &JobSummary) -> String {
    names::qualified(&job.project, &job.name).unwrap_or_else(|| job.id.clone())
}

pub(crate) fn is_scaled_to_zero(job: &JobDetail) -> bool {
    let is_asleep = job
        .summary
        .target
        .iter()
        .any(|it| it.state == TargetState::Asleep);
    job.summary.count == 0 && !is_asleep && job.spec.on != Some(RunsOn::EachNode)
}

/// The refusal to restart a service that is stopped.
pub(crate) fn stopped(name: &str) -> ApiError {
    impossible(
        format!("job {name} is stopped"),
        format!("`starling start {name}` starts it"),
    )
}

pub(crate) fn impossible(text: String, remedy: impl Into<String>) -> ApiError {
    ApiError::new(codes::IMPOSSIBLE, text).with_remedy(remedy)
}
