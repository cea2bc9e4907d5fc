//! Parses files in any of the supported formats.

mod commit;
mod draft;
mod files;
mod kustomize;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use futures::future::BoxFuture;
use starling_api::text::plain;
use starling_api::{
    ClientError, CommitNotes, DeployEvent, DeployEventKind, FileEntry, FileRequest, NodeState,
    NodeView, PartitionPolicy, Permission, SourceFile,
};
use starling_content::Packed;
use starling_jobfile::compose::{self, Asked};
use starling_jobfile::desired_jobs::{DesiredJob, DesiredJobs};
use starling_jobfile::redact::without_secrets;
use starling_jobfile::{Budget, job_file, kube};
use starling_request::{fill_in_time_zone, lacks_partition_policy, supports_waiting};
use starling_sorted::SortedSet;

use crate::{DeployError, Deployer, run_once};
pub use commit::Skipped;
pub use draft::{Draft, Needs};

/// Maximum length of the project and the node that the caller specifies, in bytes. Each job gets a copy.
const MAX_OPTION: usize = 1024;

/// Maximum total size of the files that are stored with a revision, in bytes.
const MAX_SOURCE: usize = 4 << 20;

/// The text of a file.
#[derive(Clone, Debug)]
struct Input {
    /// The file's path, or another name for messages.
    name: String,
    text: String,
    /// Project name to use if the file sets none.
    default_project: Option<String>,
}

/// The reason why a file is fitted to the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Predict,
    Plan,
    Apply,
}

/// The parsed files of one command.
#[derive(Debug)]
pub struct Source {
    /// The name of the first file.
    pub name: String,
    pub wanted: DesiredJobs,
    /// The projects that the files define. The empty name stands for named jobs without a project.
    pub projects: BTreeSet<String>,
    /// The texts, without secret values.
    pub(crate) files: Vec<SourceFile>,
    pasted: bool,
    pub has_manifests: bool,
    /// Whether the objects that the manifests lack are to remain.
    merges: bool,
    /// The revision of each project with which they are merged; see [`starling_api::Declaration::merges`].
    pub(crate) bases: BTreeMap<String, u64>,
    /// The commit of a followed repository that the files are from.
    pub commit: Option<String>,
    /// The findings about that commit.
    pub poll: Option<CommitNotes>,
    /// The job files, each with the positions of its jobs in `wanted`.
    job_files: Vec<(Input, Range<usize>)>,
}

impl Source {
    /// Parses `text`. Unless it is pasted, paths in it are relative to the directory of `name`.
    pub fn parse(name: &str, text: &str, asked: Asked<'_>) -> Result<Self, DeployError> {
        Draft::of_text(name, text, asked).parse(asked)
    }

    /// Parses files of one format.
    fn parse_all(inputs: Vec<Input>, asked: Asked<'_>) -> Result<Self, DeployError> {
        if [asked.project, asked.on]
            .iter()
            .flatten()
            .any(|it| it.len() > MAX_OPTION)
        {
            let text = "the name of the project or the node is too long; use a shorter one";
            return Err(DeployError::Usage(text.to_owned()));
        }
        let (yaml, toml): (Vec<_>, Vec<_>) = inputs
            .into_iter()
            .partition(|it| is_yaml(Path::new(&it.name), &it.text));
        if let Some((yaml, toml)) = yaml.first().zip(toml.first()) {
            let (yaml, toml) = (&yaml.name, &toml.name);
            let text = format!("{yaml} is YAML, but {toml} is a job file; apply them separately");
            return Err(DeployError::Usage(text));
        }
        let first = yaml.iter().chain(&toml).next();
        let mut source = Self {
            files: Vec::new(),
            name: first.map(|it| it.name.clone()).unwrap_or_default(),
            wanted: DesiredJobs::default(),
            projects: BTreeSet::new(),
            pasted: asked.pasted,
            has_manifests: kube::has_manifest(yaml.iter().map(|it| &*it.text)),
            merges: asked.cluster.is_some_and(|it| it.manifests.is_some()),
            commit: None,
            poll: None,
            bases: asked
                .cluster
                .map(|it| it.revised_ms.clone())
                .unwrap_or_default(),
            job_files: Vec::new(),
        };
        let is_compose = toml.is_empty() && !source.has_manifests;
        if !is_compose && !asked.env_files.is_empty() {
            let text = format!(
                "{} is not a Compose file and has no variables; omit --env-file",
                source.name
            );
            return Err(DeployError::Usage(text));
        }
        if let Some(first) = yaml.first() {
            let default_project = first.default_project.as_deref();
            let files: Vec<_> = yaml.iter().map(|it| (&it.name[..], &it.text[..])).collect();
            let parse = if is_compose {
                compose::parse
            } else {
                kube::parse_files
            };
            source.wanted = parse(
                &files,
                Asked {
                    default_project,
                    ..asked
                },
            )?;
            if source
                .wanted
                .jobs
                .iter()
                .any(|one| one.job.project.is_none())
            {
                return Err(DeployError::NoProject(source.name));
            }
        }
        source.add_job_files(toml, asked)?;
        if !source.has_manifests {
            source.keep_texts(&yaml);
        } else if source.merges {
            crate::secrets::check_hidden(&source.wanted)?;
            if asked.cluster.is_some_and(|it| it.in_minority)
                && !source.wanted.merged.kept.is_empty()
            {
                let text = "most admin nodes are unreachable, so the project's stored manifests may be outdated; \
                    use a node that reaches them, or pass all manifests with --prune";
                return Err(DeployError::Other(text.to_owned()));
            }
            source
                .projects
                .extend(source.wanted.merged.sources.keys().cloned());
        }
        check_unique_names(&source.name, &source.wanted.jobs)?;
        let jobs = source.wanted.jobs.iter().chain(&source.wanted.off);
        source
            .projects
            .extend(jobs.filter_map(|one| one.job.project.clone()));
        Ok(source)
    }

    /// Stores the texts for the project's history. All of them or none are kept.
    fn keep_texts(&mut self, yaml: &[Input]) {
        let budget = Budget::default();
        let yaml = yaml
            .iter()
            .map(|it| Some((it, without_secrets(&it.text, &budget)?)));
        let toml = self
            .job_files
            .iter()
            .map(|(it, _)| Some((it, it.text.clone())));
        let files = yaml.chain(toml).map(|it| {
            let (input, text) = it?;
            let name = Path::new(&input.name).file_name().unwrap_or_default();
            Some(SourceFile {
                name: name.to_string_lossy().into_owned(),
                text,
                context: None,
            })
        });
        self.files = files.collect::<Option<_>>().unwrap_or_default();
    }

    /// The memory that the files and their jobs take, in bytes. It is an estimate on the high side.
    pub fn size(&self) -> usize {
        let files = self
            .files
            .iter()
            .chain(self.wanted.merged.sources.values().flatten());
        self.wanted.size + files.map(|it| it.text.len()).sum::<usize>()
    }

    /// The files that a project stores with its revision.
    pub fn stored_files(&self, project: &str) -> Vec<SourceFile> {
        let files = match self.wanted.merged.sources.get(project) {
            Some(files) => files,
            // A deployer of one project must not read the jobs of another.
            None if self.projects.len() == 1 => &self.files,
            None => return Vec::new(),
        };
        let is_small = files.iter().map(|file| file.text.len()).sum::<usize>() <= MAX_SOURCE;
        if is_small { files.clone() } else { Vec::new() }
    }

    /// Records the use of the files of secrets, which [`Self::prepare_files`] has withheld, in the checkout.
    pub fn admit_secret_files(&self) -> Result<(), DeployError> {
        for mut job in self
            .wanted
            .jobs
            .iter()
            .filter_map(|one| one.with_values.clone())
        {
            for file in job.all_files_mut() {
                if let FileRequest::Long(FileEntry {
                    path: Some(path), ..
                }) = file
                {
                    let admitted = starling_jobfile::checkout::admit(Path::new(path));
                    admitted.map_err(|error| DeployError::Usage(format!("{path}: {error}")))?;
                }
            }
        }
        Ok(())
    }

    /// Adds the jobs of TOML files, or reports the errors of all files.
    fn add_job_files(&mut self, inputs: Vec<Input>, asked: Asked<'_>) -> Result<(), DeployError> {
        let (mut errors, budget) = (Vec::new(), Budget::default());
        for input in inputs {
            let default_project = input.default_project.as_deref();
            match parse_job_file(
                &input.name,
                &input.text,
                Asked {
                    default_project,
                    ..asked
                },
                &budget,
            ) {
                Ok((wanted, emptied)) => {
                    let start = self.wanted.jobs.len();
                    self.wanted.jobs.extend(wanted.jobs);
                    self.wanted.warnings.extend(wanted.warnings);
                    self.projects.extend(emptied);
                    self.job_files.push((input, start..self.wanted.jobs.len()));
                }
                Err(DeployError::Usage(text)) => errors.push(text),
                Err(error) => return Err(error),
            }
        }
        self.wanted.size += budget.size();
        match errors.is_empty() {
            true => Ok(()),
            false => Err(DeployError::Usage(errors.join("\n"))),
        }
    }

    /// Replaces the jobs' input files by their hashes, and returns the contents to upload. Secret values are not among
    /// them.
    pub async fn prepare_files(&mut self) -> Result<Vec<Arc<Packed>>, DeployError> {
        let (mut contents, mut errors, mut reported) = (Vec::new(), Vec::new(), SortedSet::new());
        for (at, one) in self.wanted.jobs.iter_mut().enumerate() {
            crate::secrets::withhold(one);
            // The other readers have resolved their paths.
            let file = self.job_files.iter().find(|(_, jobs)| jobs.contains(&at));
            let beside = file.and_then(|(input, _)| Path::new(&input.name).parent());
            let beside = (!self.pasted).then(|| beside.unwrap_or_else(|| Path::new("")));
            match crate::files::prepare(&mut one.job, beside).await {
                Ok(packed) => contents.extend(packed),
                Err(DeployError::Usage(text)) if !reported.insert(text.clone()) => {}
                Err(DeployError::Usage(text)) => errors.push(text),
                Err(error) => return Err(error),
            }
        }
        match errors.is_empty() {
            true => Ok(contents),
            false => Err(DeployError::Usage(errors.join("\n"))),
        }
    }

    /// Reports the warnings about the file itself.
    pub fn warn(&self, progress: &dyn Fn(DeployEvent)) {
        for warning in &self.wanted.warnings {
            progress(DeployEvent::new(DeployEventKind::Warning, plain(warning)));
        }
    }

    /// Expands the jobs that run once per node, checks the caller's permissions, finds the versions of secrets, and
    /// reports the warnings that depend on the cluster. It changes nothing in the cluster.
    pub fn fit_to_cluster<'f>(
        &'f mut self,
        deployer: Deployer<'f>,
    ) -> BoxFuture<'f, Result<(), DeployError>> {
        Box::pin(async move { self.fit(deployer, Purpose::Plan).await })
    }

    /// Like [`Self::fit_to_cluster`], but also stores the file's secrets, so that its jobs can be submitted.
    pub fn fit_and_store<'f>(
        &'f mut self,
        deployer: Deployer<'f>,
    ) -> BoxFuture<'f, Result<(), DeployError>> {
        Box::pin(async move { self.fit(deployer, Purpose::Apply).await })
    }

    /// Like [`Self::fit_to_cluster`], but the caller need not be allowed to apply the file.
    pub fn fit_to_predict<'f>(
        &'f mut self,
        deployer: Deployer<'f>,
    ) -> BoxFuture<'f, Result<(), DeployError>> {
        Box::pin(async move { self.fit(deployer, Purpose::Predict).await })
    }

    async fn fit(&mut self, deployer: Deployer<'_>, purpose: Purpose) -> Result<(), DeployError> {
        let (stores, restrictions) = (purpose == Purpose::Apply, deployer.restrictions().await?);
        deployer.check_namesakes(&self.wanted.jobs, stores).await?;
        if self.has_manifests {
            if self.merges {
                deployer.fit_merged(&mut self.wanted).await?;
            }
            let mut confined = deployer.isolate_pods(&mut self.wanted).await?;
            if restrictions
                .as_ref()
                .is_none_or(|it| it.allow.contains(&Permission::OtherVolumes))
            {
                confined.clear();
            }
            deployer
                .keep_claimed_volumes(&mut self.wanted, &confined)
                .await?;
            deployer
                .drop_unusable_addresses(&mut self.wanted, restrictions.is_some())
                .await?;
        }
        deployer.join_shared_networks(&mut self.wanted).await?;
        if self.job_files.is_empty() {
            let nodes = deployer.client.nodes().await?.items;
            deployer.warn_of_shared_middlewares(&self.wanted).await?;
            deployer.avoid_ingress_ports(&mut self.wanted, &nodes, self.has_manifests);
            deployer
                .warn_of_distant_traefik(&self.wanted, &nodes)
                .await?;
        }
        let apart = &self.wanted.apart;
        if !apart.is_empty() && !resolves_container_names(&deployer.client.nodes().await?.items) {
            for warning in apart {
                deployer.warn(warning);
            }
        }
        run_once::expand(deployer, &mut self.wanted).await?;
        choose_partition_policies(deployer, &mut self.wanted.jobs).await?;
        if restrictions.is_some() && purpose != Purpose::Predict {
            deployer.check_permissions(self).await?;
        }
        deployer.settle_secrets(&mut self.wanted, stores).await?;
        let jobs: Vec<_> = self.wanted.jobs.iter().map(|one| &one.job).collect();
        deployer.warn_of_two_nodes(&jobs).await;
        Ok(())
    }

    /// Adds the file name and line to an error about the job at index `at`.
    pub fn located(&self, at: usize, error: ClientError) -> ClientError {
        let file = self.job_files.iter().find(|(_, jobs)| jobs.contains(&at));
        match (error, file) {
            (ClientError::Refused(mut refusal), Some((input, jobs))) if refusal.field.is_some() => {
                refusal.message =
                    job_file::locate(&input.name, &input.text, at - jobs.start, &refusal);
                (refusal.field, refusal.remedy) = (None, None);
                ClientError::Refused(refusal)
            }
            (error, _) => error,
        }
    }
}

/// Parses a TOML job file. A job outside a `[[job]]` table has a project only if one is specified. If the list of jobs
/// is empty, also returns the project that it empties.
fn parse_job_file(
    name: &str,
    text: &str,
    asked: Asked<'_>,
    budget: &Budget,
) -> Result<(DesiredJobs, Option<String>), DeployError> {
    let (file, places) = (
        job_file::parse_within(name, text, budget)?,
        job_file::Places::new(name, text),
    );
    let no_project = || DeployError::NoProject(name.to_owned());
    let project = asked.project.map(str::to_owned);
    let directory = asked
        .default_project
        .filter(|_| file.in_tables)
        .map(str::to_owned);
    let emptied = file.jobs.is_empty().then(|| {
        let project = project
            .clone()
            .or(file.project)
            .or_else(|| directory.clone());
        project.ok_or_else(no_project)
    });
    let mut jobs: Vec<DesiredJob> = Vec::new();
    let mut warnings = Vec::new();
    for (at, mut job) in file.jobs.into_iter().enumerate() {
        let place = |field| places.of(at, field);
        let constraint = asked.on.map(|on| format!("name={on}"));
        job.add_constraints(constraint);
        fill_in_time_zone(&mut job);
        let specified = project.clone().or_else(|| job.project.take());
        let has_name = job.name.as_ref().is_some_and(|name| !name.is_empty());
        job.project = specified.or_else(|| directory.clone().filter(|_| has_name));
        if file.in_tables && job.project.is_none() {
            if has_name {
                return Err(no_project());
            }
            let place = place(None);
            let text = "the job has no name, so every `apply` submits a new job";
            warnings.push(format!("{place}: {text}"));
        }
        let text = compose::gathered(&job);
        warnings.extend(text.map(|text| format!("{}: {text}", place(Some("volumes")))));
        // They were checked when the file was read.
        let after = job.after.iter().filter_map(|after| after.parse().ok());
        let mut after: Vec<_> = after.collect();
        for input in crate::plan::pipeline::inputs(&job) {
            if !after.contains(&input.after()) {
                after.push(input.after());
            }
        }
        jobs.push(DesiredJob {
            after,
            ..DesiredJob::alone(job)
        });
    }
    let wanted = DesiredJobs {
        jobs,
        warnings,
        ..DesiredJobs::default()
    };
    Ok((wanted, emptied.transpose()?))
}

/// Keeps schedules and a project's one-time jobs from running twice, unless they set a policy.
async fn choose_partition_policies(
    deployer: Deployer<'_>,
    wanted: &mut [DesiredJob],
) -> Result<(), DeployError> {
    let jobs = wanted.iter_mut().map(|one| &mut one.job);
    let jobs = Vec::from_iter(jobs.filter(|job| {
        let has_project = job.project.as_ref().is_some_and(|it| !it.is_empty());
        (has_project || job.schedule.is_some()) && !job.is_service() && lacks_partition_policy(job)
    }));
    if !jobs.is_empty() && supports_waiting(&deployer.client.nodes().await?.items) {
        for job in jobs {
            job.partition = Some(PartitionPolicy::Wait);
        }
    }
    Ok(())
}

/// Whether containers on every node can resolve the names of containers on other nodes.
fn resolves_container_names(nodes: &[NodeView]) -> bool {
    let mut nodes = nodes
        .iter()
        .filter(|node| node.state == NodeState::Alive && node.containers.is_some());
    nodes.all(|node| {
        node.labels
            .contains_key(starling_spec::labels::CONTAINER_NAMES)
    })
}

/// Checks that job names are unique within each project.
fn check_unique_names(file: &str, jobs: &[DesiredJob]) -> Result<(), DeployError> {
    let mut known = SortedSet::new();
    let mut named = jobs.iter().filter(|one| one.job.project.is_some());
    match named.find(|one| !known.insert((&one.job.project, one.name()))) {
        None => Ok(()),
        Some(one) => Err(DeployError::Usage(format!(
            "{file}: duplicate job name `{}`; names must be unique within a project",
            one.name()
        ))),
    }
}

/// Detects YAML by file name or content. Text that parses as non-empty TOML is always a job file.
fn is_yaml(file: &Path, text: &str) -> bool {
    if job_file::is_toml(text) {
        return false;
    }
    // Allow further extensions, as in `compose.yml.txt`.
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let name = name.to_lowercase();
    let mut endings = name.split('.').skip(1);
    let begins = |line: &str| {
        ["services:", "include:", "apiVersion:"]
            .iter()
            .any(|key| line.starts_with(key))
    };
    endings.any(|ending| ["yaml", "yml"].contains(&ending))
        || text.trim_start().starts_with('{')
        || text.lines().any(begins)
        || kube::is_manifest(text)
}

#[cfg(test)]
mod tests;
