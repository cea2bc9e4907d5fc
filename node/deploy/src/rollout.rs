//! Executes a plan. The services and schedules of a project are declared together. Other jobs are changed one by one in file
//! order.

mod check;
mod dependencies;

use std::time::Duration;

use futures::future::BoxFuture;
use starling_api::text::{plain, span};
use starling_api::{
    ApiError, Applied, ClientError, JobDetail, JobRequest, JobState, PlanAction as Action,
    TakeOver, UpdateState, codes,
};
use starling_jobfile::desired_jobs::DesiredJob;
use starling_request::spec_from_request;
use starling_sorted::SortedMap;
use starling_units::Backoff;
use tokio::time::Instant;

use crate::declare::{is_declarable, is_declared};
use crate::plan::pipeline::{earlier, order};
use crate::plan::{Plan, Step, UpdateStrategy, is_scaled_to_zero};
use crate::source::Source;
use crate::{DeployError, Deployer};

/// Default time to wait for a job's dependencies.
pub const DEPENDENCY_TIMEOUT: Duration = Duration::from_secs(600);
/// Initial and maximum interval between job status requests.
pub(crate) const POLL_INTERVAL: Backoff = Backoff::millis(20, 500);
/// Maximum time to wait for a job to stop, in addition to its grace period.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// Executes a plan.
pub struct Rollout<'a> {
    pub deployer: Deployer<'a>,
    pub file: &'a Source,
    /// Maximum time to wait for a job's dependencies.
    pub within: Duration,
    /// Whether to return without waiting for updates.
    pub detach: bool,
    /// Whether the Compose projects with the same names are stopped first.
    pub takes_over: bool,
}

impl Rollout<'_> {
    /// Executes the plan, unless the cluster would refuse a part of it. If a job is rejected nevertheless, because the
    /// cluster has changed meanwhile, the jobs that were newly created are stopped.
    pub fn execute<'f>(
        &'f self,
        plan: &'f Plan,
    ) -> BoxFuture<'f, Result<Vec<Applied>, DeployError>> {
        Box::pin(async move {
            let wanted = &self.file.wanted.jobs;
            let order = order(wanted)?;
            let mut projects = self.declarable_projects(plan).await?;
            self.check(plan, &projects).await?;
            if self.takes_over {
                self.take_over().await?;
            }
            for quota in &plan.quotas {
                quota.apply(self.deployer).await?;
            }
            for step in &plan.steps[wanted.len()..] {
                match (&step.job, step.action) {
                    _ if step.successor.is_some() => {}
                    (Some(job), Action::Removed) => {
                        self.deployer.stop(job).await?;
                        self.deployer.note(&format!(
                            "stopping job {job} ({}), which is not in the file",
                            step.name
                        ));
                    }
                    _ if self
                        .file
                        .wanted
                        .merged
                        .known_names
                        .keys()
                        .any(|it| it.1 == step.name) => {}
                    (Some(job), _) => self.deployer.note(&format!(
                        "job {job} ({}) is not in the file and keeps running; --prune stops it",
                        step.name
                    )),
                    (None, _) => {}
                }
            }
            self.await_freed_data(plan).await?;
            let (mut applied, mut declared) = (SortedMap::new(), Vec::new());
            let list =
                |applied: &SortedMap<usize, Applied>| applied.values().cloned().collect::<Vec<_>>();
            for at in order {
                let (one, step) = (&wanted[at], &plan.steps[at]);
                self.stop_predecessors(plan, at).await?;
                if is_declared(&one.job, &projects) {
                    if let (Some(job), Some(before)) = (&step.job, &step.before)
                        && !is_declarable(before)
                    {
                        self.deployer.stop(job).await?;
                        self.ended(job).await?;
                    }
                    declared.push(at);
                    continue;
                }
                // The job must wait for the new versions of the services before it.
                if step.action != Action::Unchanged
                    && declared
                        .iter()
                        .any(|on| one.after.iter().any(|it| it.name == wanted[*on].name()))
                    && let Err(refusal) = self
                        .declare(plan, (&declared, false), &applied, &mut projects)
                        .await
                {
                    return Err(self.undo(plan, &list(&applied), *refusal).await);
                }
                let outcome = match step.action {
                    Action::Unchanged => self.keep(step).await,
                    _ => self.submit(one, step, &list(&applied)).await,
                };
                let done = match outcome {
                    Err(DeployError::Client(error)) => {
                        return Err(self.undo(plan, &list(&applied), (Some(at), error)).await);
                    }
                    outcome => outcome?,
                };
                for twin in &step.twins {
                    self.deployer.stop(twin).await?;
                }
                self.report(step, &done);
                applied.insert(at, done);
            }
            if let Err(refusal) = self
                .declare(plan, (&declared, true), &applied, &mut projects)
                .await
            {
                return Err(self.undo(plan, &list(&applied), *refusal).await);
            }
            // All updates continue, so a failure must not hide the results of the others.
            let mut failures = Vec::new();
            for at in declared {
                match self.observe(plan, at, &list(&applied), &mut projects).await {
                    Err(DeployError::Other(failure)) => failures.push(failure),
                    done => self.report(&plan.steps[at], applied.entry(at).or_insert(done?)),
                }
            }
            match failures.is_empty() {
                true => Ok(applied.into_values().collect()),
                false => Err(DeployError::Other(failures.join("\n  "))),
            }
        })
    }

    async fn take_over(&self) -> Result<(), DeployError> {
        let jobs = self.file.wanted.jobs.iter().map(request).collect();
        let mut answer = self.deployer.client.take_over(&TakeOver { jobs }).await?;
        let Some(taken) = answer.next().await.transpose()? else {
            let text = "the daemon closed the connection while it stopped the containers; repeat the command";
            return Err(DeployError::Other(text.to_owned()));
        };
        for container in taken.stopped {
            self.deployer.note(&plain(&format!(
                "stopped the container {} on {}",
                container.name,
                container.node.label()
            )));
        }
        Ok(())
    }

    /// Waits for the removed jobs whose data a new or changed job takes over, as after a rename. Otherwise a host could
    /// get the new task before it learns that the old one must stop.
    async fn await_freed_data(&self, plan: &Plan) -> Result<(), DeployError> {
        let steps = self.file.wanted.jobs.iter().zip(&plan.steps);
        let starting = steps.filter(|(_, step)| step.action != Action::Unchanged);
        let starting = Vec::from_iter(starting.map(|(one, _)| &one.job));
        let removed = plan.steps.iter();
        let removed =
            removed.filter(|step| step.action == Action::Removed && step.successor.is_none());
        for job in removed.filter_map(|step| step.job.as_ref()) {
            let old = self.deployer.client.job_without_tasks(job).await?.spec;
            if shares_state(&old, starting.iter().copied()) {
                self.await_exit_on_live_node(job).await?;
            }
        }
        Ok(())
    }

    /// Stops the jobs that a service on each node replaces. They use the same ports and volumes.
    async fn stop_predecessors(&self, plan: &Plan, at: usize) -> Result<(), DeployError> {
        let jobs: Vec<_> = plan
            .steps
            .iter()
            .filter(|it| it.successor == Some(at))
            .filter_map(|it| it.job.as_ref())
            .collect();
        for job in &jobs {
            self.deployer.stop(job).await?;
        }
        for job in jobs {
            self.await_exit_on_live_node(job).await?;
        }
        Ok(())
    }

    fn report(&self, step: &Step, done: &Applied) {
        let outcome = match (done.action, &step.problem) {
            (Action::Unchanged, Some(problem)) => &format!("unchanged, but {problem}"),
            (Action::Unchanged, None) => "unchanged",
            (Action::Changed, _) => "changed",
            _ => "",
        };
        self.deployer.report(done, outcome);
    }

    /// Reports unmet dependencies and crashing services after [`Self::execute`]. It changes nothing, because the
    /// cluster orders the start of new jobs itself.
    pub fn verify<'f>(
        &'f self,
        plan: &'f Plan,
        applied: &'f [Applied],
    ) -> BoxFuture<'f, Result<(), DeployError>> {
        Box::pin(async move {
            let mut services = Vec::new();
            for ((one, step), done) in self.file.wanted.jobs.iter().zip(&plan.steps).zip(applied) {
                if step.action == Action::New {
                    self.await_others(one, applied).await?;
                }
                // A rolling update has watched its tasks already.
                let has_new_tasks = step.action == Action::New
                    || matches!(
                        step.how,
                        Some(UpdateStrategy::Replaced | UpdateStrategy::Restored)
                    );
                if one.job.is_service() && (has_new_tasks || step.problem.is_some()) {
                    services.push(done.job.as_str());
                }
            }
            self.deployer.watch(&services).await
        })
    }

    /// Leaves an unchanged job alone. An unfinished update to it is awaited, and a paused one is an error.
    async fn keep(&self, step: &Step) -> Result<Applied, DeployError> {
        if let (Some(job), Some(update)) = (&step.job, step.update)
            && (!self.detach || update == UpdateState::Paused)
        {
            self.deployer.follow(job).await?;
        }
        let job = step.job.clone().unwrap_or_default();
        Ok(Applied::new(job, &step.name, step.action))
    }

    async fn submit(
        &self,
        wanted: &DesiredJob,
        step: &Step,
        applied: &[Applied],
    ) -> Result<Applied, DeployError> {
        // A step of a pipeline refers to the earlier steps by ID, so the cluster can order its start.
        let all = &self.file.wanted.jobs;
        let ids = earlier(all, wanted).into_iter().filter_map(|on| {
            let done = applied.iter().rfind(|done| done.name == all[on].name())?;
            Some((done.name.clone(), done.job.clone()))
        });
        let mut job = request(wanted);
        job.after_jobs = ids.collect();
        if step.action != Action::New && job.after_jobs.is_empty() {
            self.await_others(wanted, applied).await?;
        }
        if let Some(done) = self.change(wanted, step).await? {
            return Ok(done);
        }
        if let Some(job) = &step.job {
            self.deployer.stop(job).await?;
            self.ended(job).await?;
        }
        let submitted = match self.deployer.client.submit(&job).await {
            Ok(submitted) => submitted,
            Err(error) => {
                self.restore_previous(wanted.name(), step).await;
                return Err(error.into());
            }
        };
        self.deployer.submitted(&submitted);
        let mut done = Applied::new(submitted.job, wanted.name(), step.action);
        (done.tasks, done.copies) = (Some(submitted.tasks), Some(submitted.copies));
        Ok(done)
    }

    /// Changes a running service in place. Returns `None` if it must be stopped first.
    async fn change(
        &self,
        wanted: &DesiredJob,
        step: &Step,
    ) -> Result<Option<Applied>, DeployError> {
        let (Some(job), Some(how)) = (&step.job, step.how) else {
            return Ok(None);
        };
        let done = |job: &str, copies| {
            let mut done = Applied::new(job, wanted.name(), step.action);
            (done.tasks, done.copies) = (Some(wanted.job.count), copies);
            done
        };
        let refused = match how {
            UpdateStrategy::Replaced => return Ok(None),
            // Only a declaration stores these settings.
            UpdateStrategy::Redeclared => return self.keep(step).await.map(Some),
            UpdateStrategy::Retargeted => {
                match self.deployer.client.retarget_job(job, &wanted.job).await {
                    Ok(_) => return Ok(Some(done(job, None))),
                    Err(refused) => refused,
                }
            }
            UpdateStrategy::Scaled | UpdateStrategy::Restored => {
                match self.scale(job, &wanted.job).await {
                    Ok(()) => return Ok(Some(done(job, None))),
                    Err(refused) => refused,
                }
            }
            UpdateStrategy::Updated => match self
                .deployer
                .client
                .submit_in_place_of(job, &request(wanted))
                .await
            {
                Ok(submitted) => {
                    self.deployer.submitted(&submitted);
                    if !self.detach {
                        self.deployer.follow(&submitted.job).await?;
                    }
                    return Ok(Some(done(&submitted.job, Some(submitted.copies))));
                }
                Err(refused) => refused,
            },
        };
        match refused {
            // The job has finished in the meantime.
            ClientError::Refused(ApiError { code, .. }) if code == codes::ALREADY_FINISHED => {
                Ok(None)
            }
            refused => Err(refused.into()),
        }
    }

    /// Scales a service, which also restarts its stopped replicas. A count in a range stays as it is, pinned or not.
    async fn scale(&self, id: &str, wanted: &JobRequest) -> Result<(), ClientError> {
        if wanted.max_count.is_none() {
            return self
                .deployer
                .client
                .scale_job(id, wanted.count)
                .await
                .map(drop);
        }
        let job = self.deployer.client.job_summary(id).await?;
        if is_scaled_to_zero(&job) {
            return self.deployer.client.start_job(id).await.map(drop);
        }
        let pinned = job.target.and_then(|target| target.pinned);
        let count = pinned.unwrap_or_else(|| job.count.max(wanted.count));
        self.deployer.client.scale_job(id, count).await?;
        if pinned.is_none() {
            self.deployer.client.unpin_job(id).await?;
        }
        Ok(())
    }

    /// Resubmits the previous version of a job whose replacement was rejected.
    async fn restore_previous(&self, name: &str, step: &Step) {
        let Some(before) = &step.before else { return };
        match self.deployer.client.submit(before).await {
            Ok(again) => self.deployer.note(&format!(
                "restored the previous version of job {name}: {}",
                again.job
            )),
            Err(error) => self.deployer.note(&format!(
                "job {name} is stopped and could not be restored: {error}"
            )),
        }
    }

    /// Waits for a stopping job to finish, unless it has no task on a reachable node.
    async fn await_exit_on_live_node(&self, job: &str) -> Result<(), DeployError> {
        match self.deployer.client.job_summary(job).await?.running {
            0 => Ok(()),
            _ => self.ended(job).await,
        }
    }

    /// Waits for a stopping job to finish.
    async fn ended(&self, job: &str) -> Result<(), DeployError> {
        let limit = stop_timeout(&self.deployer.client.job_without_tasks(job).await?.spec);
        let finished = |detail: &JobDetail| Ok(detail.summary.state.is_over());
        let ended = self.until(job, limit, finished).await?;
        ended.map_err(|()| {
            DeployError::Other(format!("job {job} did not stop within {}", duration(limit)))
        })
    }

    /// Polls a job until `holds` is true. The inner error means a timeout.
    async fn until(
        &self,
        job: &str,
        limit: Duration,
        mut holds: impl FnMut(&JobDetail) -> Result<bool, DeployError>,
    ) -> Result<Result<(), ()>, DeployError> {
        let deadline = Instant::now() + limit;
        let mut pause = POLL_INTERVAL.first;
        loop {
            if holds(&crate::watch::patiently(|| self.deployer.client.job(job)).await?)? {
                return Ok(Ok(()));
            }
            if Instant::now() >= deadline {
                return Ok(Err(()));
            }
            tokio::time::sleep(pause).await;
            pause = POLL_INTERVAL.after(pause);
        }
    }

    /// Stops the newly created jobs after a job was rejected.
    async fn undo(
        &self,
        plan: &Plan,
        applied: &[Applied],
        (at, error): (Option<usize>, ClientError),
    ) -> DeployError {
        let Some(at) = at else { return error.into() };
        for step in &plan.steps {
            let successor = step
                .successor
                .filter(|it| applied.iter().all(|done| done.name != plan.steps[*it].name));
            if let Some(job) = successor.and(step.job.as_ref())
                && self
                    .deployer
                    .client
                    .job_summary(job)
                    .await
                    .is_ok_and(|it| it.state != JobState::Active)
            {
                self.restore_previous(&step.name, step).await;
            }
        }
        let error = self.rejected(at, error);
        let new: Vec<_> = applied
            .iter()
            .filter(|one| one.action == Action::New)
            .collect();
        for one in new {
            match self.deployer.client.stop_job(&one.job).await {
                Ok(_) => self.deployer.note(&format!("stopped new job {}", one.job)),
                Err(error) => self
                    .deployer
                    .note(&format!("cannot stop job {}: {error}", one.job)),
            }
        }
        error
    }

    /// Reports the job that the cluster has refused, and adds its place in the file to the error.
    fn rejected(&self, at: usize, error: ClientError) -> DeployError {
        let job = named(at, &self.file.wanted.jobs[at]);
        self.deployer.note(&format!("{job} was rejected"));
        let mut error = self.file.located(at, error);
        // The notes of a commit are not shown.
        if let (ClientError::Refused(refusal), Some(_)) = (&mut error, &self.file.commit) {
            refusal.message = format!("{job}: {}", refusal.message);
        }
        error.into()
    }
}

/// Returns the request with its dependencies.
pub(crate) fn request(wanted: &DesiredJob) -> JobRequest {
    JobRequest {
        after: wanted.after.iter().map(ToString::to_string).collect(),
        ..wanted.job.clone()
    }
}

/// Whether a job uses the same data as one of the others. An unreadable job may.
pub fn shares_state<'a>(
    job: &JobRequest,
    others: impl IntoIterator<Item = &'a JobRequest>,
) -> bool {
    let spec = |job: &JobRequest| {
        // A service may be scaled to zero.
        let count = job.count.max(1);
        spec_from_request(JobRequest {
            count,
            ..job.clone()
        })
        .ok()
    };
    let own = spec(job);
    others.into_iter().any(|other| {
        let both = own.as_ref().zip(spec(other));
        both.is_none_or(|(own, other)| own.shares_state_with(&other))
    })
}

/// Returns the maximum time to wait for a job to stop.
pub(crate) fn stop_timeout(job: &JobRequest) -> Duration {
    let grace = job
        .grace
        .as_ref()
        .and_then(|grace| grace.millis("grace").ok());
    STOP_TIMEOUT + Duration::from_millis(grace.unwrap_or_default().into())
}

pub(crate) fn duration(time: Duration) -> String {
    span(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
}

/// Names a job by its name, or else by its position in the file.
pub(crate) fn named(at: usize, wanted: &DesiredJob) -> String {
    match wanted.name() {
        "" => format!("job {} of the file", at + 1),
        name => format!("job {}", plain(name)),
    }
}
