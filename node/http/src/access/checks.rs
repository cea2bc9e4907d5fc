//! The checks of a deployer's jobs that depend on the other jobs of the cluster.

mod addresses;
mod hosts;

use std::collections::BTreeSet;

use futures::{StreamExt as _, stream};
use starling_api::{ApiError, JobRequest, JobSummary, Permission, UserRole, clipped, codes};
use starling_request::middlewares::{shared_address, shared_labels};
use starling_request::spec_from_request;
use starling_sorted::{SortedMap, SortedSet};
use starling_spec::JobSpec;
use starling_types::JobId;

use super::{Caller, forbidden, job};
use crate::backend::projects::ProjectHost;
use crate::state::App;

pub(crate) use hosts::Reserved;

/// Maximum number of jobs that are fetched at a time.
const CONCURRENT_FETCHES: usize = 16;

/// The names that the jobs of one project use.
#[derive(Default)]
struct Names {
    hosts: BTreeSet<String>,
    volumes: BTreeSet<String>,
    /// The volumes that a job may write to as a whole.
    whole_volumes: BTreeSet<String>,
    /// The addresses in its shared middlewares.
    shared_urls: Vec<String>,
}

impl Names {
    fn add(&mut self, mut job: JobRequest) {
        self.hosts.extend(hosts::published(&job));
        let labels = shared_labels(&job.labels).into_iter();
        let addresses =
            labels.filter(|it| it.0.to_ascii_lowercase().ends_with(".forwardauth.address"));
        self.shared_urls
            .extend(addresses.map(|it| shared_address(&job, it.1.trim())));
        job.count = job.count.max(1);
        let Ok(spec) = spec_from_request(job) else {
            return;
        };
        self.volumes.extend(spec.named_volumes().map(str::to_owned));
        let mounts = spec.containers().flat_map(|container| &container.volumes);
        let whole = mounts.filter(|it| it.is_named() && !it.read_only && it.subpath.is_empty());
        self.whole_volumes.extend(whole.map(|it| it.source.clone()));
    }
}

/// The jobs whose names count. A host is free once its jobs have finished, but a volume keeps their data.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Jobs {
    Unfinished,
    All,
}

/// Checks the jobs of one request. It keeps the cluster's answers until the last step,
/// [`Checks::reserve_hosts`].
pub(crate) struct Checks<'a> {
    app: &'a App,
    caller: &'a Caller,
    jobs: Option<Vec<JobSummary>>,
    /// The projects that have a job or a deployer.
    projects: Option<Vec<String>>,
    isolated: Option<BTreeSet<String>>,
    names: SortedMap<(Jobs, String), Names>,
    /// The hosts that were free, and that the request would give to a project.
    new_hosts: SortedSet<ProjectHost>,
}

impl<'a> Checks<'a> {
    pub(crate) const fn new(app: &'a App, caller: &'a Caller) -> Self {
        Self {
            app,
            caller,
            jobs: None,
            projects: None,
            isolated: None,
            names: SortedMap::new(),
            new_hosts: SortedSet::new(),
        }
    }

    /// Checks that the caller may submit a job.
    pub(crate) async fn job(&mut self, spec: &JobSpec) -> Result<(), ApiError> {
        self.caller.require_project(&spec.project)?;
        self.free_addresses(spec).await?;
        if self.caller.user().access.role == UserRole::Admin {
            return Ok(());
        }
        self.settings(spec).await?;
        for (permission, kind, name) in job::shared_names(spec) {
            if let Err(refusal) = self.name(permission, kind, name).await
                && !(permission == Permission::OtherVolumes
                    && self.is_kept_volume(&spec.project, name).await?)
            {
                return Err(refusal);
            }
        }
        // An update stops the replaced job, and a pipeline reads the files of its earlier steps.
        let others = spec.replaces.iter().chain(spec.pipeline.jobs.values());
        for id in others.map(JobId::to_string) {
            let other = self.app.backend.job(id.parse()?, false).await?;
            self.caller.require_project(&other.summary.project)?;
        }
        Ok(())
    }

    /// Checks a deployer's job, except for the names of its volumes and networks.
    pub(super) async fn settings(&mut self, spec: &JobSpec) -> Result<(), ApiError> {
        let mut shared_urls = Vec::new();
        if spec
            .routes
            .iter()
            .any(|it| it.options.forward_auth.is_some())
        {
            for project in self.projects().await?.to_vec() {
                shared_urls.extend_from_slice(
                    &self.names_of(Jobs::Unfinished, &project).await?.shared_urls,
                );
            }
        }
        job::check_settings(self.caller.user(), spec, &shared_urls)?;
        self.granted_addresses(spec).await?;
        let hosts: SortedSet<&String> = spec.published().map(|it| &it.host).collect();
        for host in hosts {
            self.host(&spec.project, host).await?;
        }
        Ok(())
    }

    /// Checks that a volume or a network belongs to the caller's projects, unless the caller has `permission`.
    pub(super) async fn name(
        &mut self,
        permission: Permission,
        kind: &str,
        name: &str,
    ) -> Result<(), ApiError> {
        let user = self.caller.user();
        let projects = &user.access.projects;
        if user.access.allow.contains(&permission) {
            return Ok(());
        }
        let mut owner = job::owner_of(name, projects);
        // `shop_eu_data` belongs to `shop_eu` if there is such a project.
        if owner.is_some_and(|owner| owner.len() < name.len()) {
            owner = job::owner_of(name, self.projects().await?);
        }
        if owner.is_some_and(|owner| projects.iter().any(|own| own == owner)) {
            return Ok(());
        }
        let example = projects.first().map_or("PROJECT", String::as_str);
        let text = format!(
            "{kind} `{}` is outside the projects of user {}",
            clipped(name),
            user.name
        );
        Err(forbidden(text).with_remedy(format!(
            "start its name with `{example}_`, or ask an admin for `--allow {}`",
            permission.name()
        )))
    }

    /// Whether an isolated project keeps a volume that is not named after any project: only its own jobs use it.
    async fn is_kept_volume(&mut self, project: &str, name: &str) -> Result<bool, ApiError> {
        if self.isolated.is_none() {
            let isolated = match self.app.backend.projects().await {
                Ok(projects) => projects
                    .items
                    .into_iter()
                    .filter(|it| it.isolated)
                    .map(|it| it.name)
                    .collect(),
                // The volume is refused for its name.
                Err(_) => BTreeSet::new(),
            };
            self.isolated = Some(isolated);
        }
        if !self
            .isolated
            .as_ref()
            .is_some_and(|it| it.contains(project))
            || job::owner_of(name, self.projects().await?).is_some()
            || !self
                .names_of(Jobs::All, project)
                .await?
                .whole_volumes
                .contains(name)
        {
            return Ok(false);
        }
        for other in self.foreign_projects().await? {
            if self
                .names_of(Jobs::All, &other)
                .await?
                .volumes
                .contains(name)
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn jobs(&mut self) -> Result<&[JobSummary], ApiError> {
        if self.jobs.is_none() {
            self.jobs = Some(self.app.backend.jobs().await?.items);
        }
        Ok(self.jobs.as_deref().unwrap_or_default())
    }

    async fn projects(&mut self) -> Result<&[String], ApiError> {
        if self.projects.is_none() {
            let jobs = self.jobs().await?.iter();
            let mut all: BTreeSet<String> = jobs.map(|job| job.project.clone()).collect();
            all.extend(self.app.projects_of_users());
            all.extend(self.caller.user().access.projects.iter().cloned());
            self.projects = Some(all.into_iter().collect());
        }
        Ok(self.projects.as_deref().unwrap_or_default())
    }

    async fn foreign_projects(&mut self) -> Result<Vec<String>, ApiError> {
        let own = &self.caller.user().access.projects;
        let all = self.projects().await?.iter();
        Ok(all
            .filter(|project| !own.contains(project))
            .cloned()
            .collect())
    }

    async fn names_of(&mut self, which: Jobs, project: &str) -> Result<&Names, ApiError> {
        let key = (which, project.to_owned());
        if !self.names.contains_key(&key) {
            let backend = &self.app.backend;
            let mut fetches = Vec::new();
            for job in self.jobs().await? {
                // A run has the names of its schedule.
                if job.project == project
                    && job.run_of.is_none()
                    && (which == Jobs::All || !job.state.is_over())
                {
                    fetches.push(backend.job(job.id.parse()?, false));
                }
            }
            let mut fetched = stream::iter(fetches).buffer_unordered(CONCURRENT_FETCHES);
            let mut names = Names::default();
            while let Some(job) = fetched.next().await {
                match job {
                    Err(error) if error.code == codes::NOT_FOUND => {}
                    job => names.add(job?.spec),
                }
            }
            self.names.insert(key.clone(), names);
        }
        Ok(self.names.entry(key).or_default())
    }
}
