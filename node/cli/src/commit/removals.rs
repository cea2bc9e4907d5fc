//! The jobs that a commit removes. They stop once their replacements are ready, or come back if those crash.

use std::collections::BTreeSet;

use starling_api::fleet::CommitOrder;
use starling_api::{
    Client, CommitNotes, Declaration, DeclaredState, JobCondition, JobRequest, JobState,
};
use starling_deploy::source::Skipped;
use starling_deploy::{DeployError, Deployer, shares_state};
use starling_jobfile::desired_jobs::{DesiredJob, DesiredJobs};
use starling_sorted::SortedMap;
use starling_types::StaticHash;

use crate::error::CliError;

/// The running jobs that an earlier commit has defined, and this one does not, by name.
pub(super) struct Removals(SortedMap<String, JobRequest>);

/// The state of the jobs of a commit.
pub(super) enum Readiness {
    Ready,
    NotYet,
    /// The text names the job and its problem.
    Failing(String),
}

fn host_ports(job: &JobRequest) -> BTreeSet<String> {
    let mapped = job.ports.iter().filter_map(|it| it.rsplit(':').nth(1));
    let own = job
        .expose
        .iter()
        .filter(|_| job.image.is_none())
        .map(u16::to_string);
    mapped
        .map(str::to_owned)
        .chain(own)
        .filter(|it| it != "0")
        .collect()
}

impl Removals {
    pub(super) async fn find(
        client: &Client,
        order: &CommitOrder,
        wanted: &DesiredJobs,
    ) -> Result<Self, CliError> {
        let mut removed = SortedMap::new();
        for job in client.jobs().await?.items {
            let mut all = wanted.jobs.iter().chain(&wanted.off);
            if job.project == order.project
                && job.state == JobState::Active
                && job.run_of.is_none()
                && order.last.defined.contains(&StaticHash::key_of(&job.name))
                && all.all(|one| one.name() != job.name)
                && !removed.contains_key(&job.name)
            {
                removed.insert(job.name, client.job_without_tasks(&job.id).await?.spec);
            }
        }
        Ok(Self(removed))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    /// Fails if a job may only have moved to a part of the repository that is not read.
    pub(super) fn check_skipped(&self, project: &str, skipped: &[Skipped]) -> Result<(), CliError> {
        for name in self.0.keys() {
            if let Some(part) = skipped.iter().find(|part| part.may_define(name)) {
                let path = part.path.strip_prefix(".").unwrap_or(&part.path).display();
                let reason = part
                    .reason
                    .unwrap_or("it is no Compose file, manifest or job file");
                return Err(CliError::Usage(format!(
                    "it would remove `{name}`, but {path} is skipped because {reason}; move the job back, \
                     or run `starling stop {project}/{name}`, or `follow` with `--ignore {path}`"
                )));
            }
        }
        Ok(())
    }

    /// Splits off the jobs that cannot run beside the commit's, because they have the same data or ports.
    pub(super) fn take_conflicting(&mut self, wanted: &[DesiredJob]) -> Self {
        let jobs = || wanted.iter().map(|one| &one.job);
        let taken = BTreeSet::from_iter(jobs().flat_map(host_ports));
        let conflicts = |old: &JobRequest| {
            !taken.is_disjoint(&host_ports(old))
                || old.addresses().any(|address| {
                    jobs()
                        .flat_map(JobRequest::addresses)
                        .any(|it| it == address)
                })
                || shares_state(old, jobs())
        };
        let (conflicting, others) = std::mem::take(&mut self.0)
            .into_iter()
            .partition(|(_, old)| conflicts(old));
        self.0 = others;
        Self(conflicting)
    }

    /// Lets a plan stop the jobs.
    pub(super) fn add_to(&self, wanted: &mut DesiredJobs) {
        wanted
            .off
            .extend(self.0.values().cloned().map(DesiredJob::alone));
    }

    /// Stops the jobs, and records that nothing of the commit is left to do.
    pub(super) async fn stop(
        self,
        client: &Client,
        order: &CommitOrder,
        mut last: Declaration,
    ) -> Result<(), CliError> {
        last.stop = self.names();
        client.declare(&order.project, &last).await?;
        for (name, _) in self
            .0
            .iter()
            .filter(|(_, job)| !job.is_service() && job.schedule.is_none())
        {
            client
                .stop_job(&format!("{}/{name}", order.project))
                .await?;
        }
        Ok(())
    }

    /// Stops the `new` services, and starts the removed ones again.
    pub(super) async fn undo(
        self,
        client: &Client,
        order: &CommitOrder,
        new: Vec<String>,
        mut notes: CommitNotes,
    ) -> Result<(), CliError> {
        notes.defined.extend(self.names());
        let lasting = self
            .0
            .into_values()
            .filter(|job| job.is_service() || job.schedule.is_some());
        let jobs = Vec::from_iter(lasting);
        let declaration = Declaration {
            keep_images: jobs.iter().filter_map(|job| job.name.clone()).collect(),
            jobs,
            stop: new,
            source: Some(Vec::new()),
            commit: Some(order.commit.clone()),
            poll: Some(notes),
            ..Declaration::default()
        };
        client.declare(&order.project, &declaration).await?;
        Ok(())
    }
}

/// Whether the commit's jobs have their definitions, and are healthy.
pub(super) async fn readiness(
    deployer: Deployer<'_>,
    project: &str,
    wanted: &[DesiredJob],
) -> Result<Readiness, CliError> {
    let is_wanted = |name: &str| wanted.iter().any(|one| one.name() == name);
    let services = deployer.client.declared(project).await?.services;
    let services = Vec::from_iter(
        services
            .into_iter()
            .filter(|service| is_wanted(&service.name)),
    );
    if services
        .iter()
        .any(|service| service.state != DeclaredState::Applied)
    {
        return Ok(Readiness::NotYet);
    }
    // A task that is about to crash runs for a moment.
    let ids = Vec::from_iter(services.iter().filter_map(|service| service.job.as_deref()));
    match deployer.watch(&ids).await {
        Ok(()) | Err(DeployError::Other(_)) => {}
        Err(error) => return Err(error.into()),
    }
    let mut readiness = Readiness::Ready;
    for job in deployer.client.jobs().await?.items {
        let is_current = ids.contains(&&*job.id) || job.state == JobState::Active;
        if job.project != project || job.run_of.is_some() || !is_current || !is_wanted(&job.name) {
            continue;
        }
        let health = job.health();
        if health.level.is_problem() {
            return Ok(Readiness::Failing(health.sentence(&job.qualified_name())));
        }
        if matches!(
            health.state,
            JobCondition::Updating | JobCondition::Starting | JobCondition::Pending
        ) {
            readiness = Readiness::NotYet;
        }
    }
    Ok(readiness)
}
