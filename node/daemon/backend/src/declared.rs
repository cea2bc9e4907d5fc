//! Declarations of projects: prepares definitions for the engine, and answers from its table.

use std::time::Duration;

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream};
use starling_api::{
    ApiError, CommitNotes, DeclaredProject, DeclaredState, RevisionView, SetProject,
    StoppedContainer, codes,
};
use starling_content::Hold;
use starling_engine::declared::{
    Apply, Change, Check, Edit, Origin, Progress, Provenance, Subject, name_of,
};
use starling_engine::{Command, Engine};
use starling_http::backend::projects::{
    HostReservation, ProjectChange, ProjectHost, Projects, Proposal, about_job,
};
use starling_placement::Amounts;
use starling_placement::fairness::DEFAULT_WEIGHT;
use starling_request::{project_settings, request_from_spec, spec_from_request};
use starling_sorted::SortedMap;
use starling_views::declared as views;
use starling_wire::declared::{Name, PollRecord, Transition};
use starling_wire::{Digest, JobId, JobSpec, StaticHash};

use super::updates::FILE_TRANSFER_TIMEOUT;
use super::{Cluster, Owner, warn};

/// Number of definitions that are prepared at a time.
const CONCURRENT_JOBS: usize = 8;
/// Interval at which the table is checked for a new job.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// A definition that the engine accepts.
struct Prepared {
    spec: JobSpec,
    is_running: bool,
    warnings: Vec<String>,
    _holds: Vec<Hold>,
}

/// Whether the tasks of two definitions differ at most in their images.
fn has_same_tasks(old: &JobSpec, new: &JobSpec) -> bool {
    // An earlier version may have converted the same request differently.
    let converted = |spec: &JobSpec| spec_from_request(request_from_spec(spec)).ok();
    converted(old)
        .zip(converted(new))
        .is_some_and(|(old, new)| old.transition_to(&new) <= Transition::Retarget)
}

const fn origin_of(change: &ProjectChange) -> Origin {
    match change.commit {
        Some(_) => Origin::Poll,
        None => Origin::User,
    }
}

/// Completes the findings about a commit with the cluster's own warnings.
fn poll_record(notes: CommitNotes, unchecked: &[String], prepared: &[Prepared]) -> PollRecord {
    let keys = |names: &[String]| names.iter().map(|name| StaticHash::key_of(name)).collect();
    let mut warnings = [unchecked, &notes.warnings].concat();
    for one in prepared {
        let name = &one.spec.name;
        warnings.extend(
            one.warnings
                .iter()
                .map(|text| format!("job {name}: {text}")),
        );
    }
    PollRecord {
        inputs: notes.inputs,
        defined: keys(&notes.defined),
        secrets: keys(&notes.secrets),
        warnings,
        failure: notes.failure,
        ..PollRecord::default()
    }
}

/// The state of a project just after this node has declared these definitions.
fn view_after(engine: &Engine, project: &str, specs: &[JobSpec]) -> DeclaredProject {
    let (table, mut view) = (engine.declarations(), views::project(engine, project));
    for spec in specs {
        if let Some(service) = table.service(&name_of(spec))
            && service.definition.stamp.node != Some(engine.gossip().me())
            && table
                .definition(service.definition.value)
                .is_some_and(|it| !has_same_tasks(it, spec))
            && let Some(service) = view.services.iter_mut().find(|it| it.name == spec.name)
        {
            service.state = DeclaredState::Superseded;
        }
    }
    view
}

#[async_trait]
impl Projects for Cluster {
    async fn declared(&self, project: String) -> Result<DeclaredProject, ApiError> {
        self.local
            .read(move |engine| views::project(engine, &project))
            .await
    }

    async fn declare(&self, change: ProjectChange) -> Result<DeclaredProject, ApiError> {
        self.apply_change(change).await
    }

    async fn check_rollout(&self, proposal: Proposal) -> Result<(), ApiError> {
        self.check_proposal(proposal).await
    }

    async fn take_over(&self, jobs: Vec<JobSpec>) -> Result<Vec<StoppedContainer>, ApiError> {
        self.stop_predecessors(jobs).await
    }

    async fn stop_project(&self, project: String) -> Result<DeclaredProject, ApiError> {
        self.write(Change::Down(project.clone())).await?;
        self.declared(project).await
    }

    async fn history(&self, project: String) -> Result<Vec<RevisionView>, ApiError> {
        self.local
            .read(move |engine| views::history(engine, &project))
            .await?
    }

    async fn revision(
        &self,
        project: String,
        number: Option<u32>,
    ) -> Result<ProjectChange, ApiError> {
        let change = move |engine: &Engine| {
            let (number, revision) = views::revision(engine, &project, number)?;
            let table = engine.declarations();
            let later = table
                .revisions(&project)
                .filter(|(other, _)| *other > number);
            let later = later.flat_map(|(_, revision)| &revision.services);
            let later = Vec::from_iter(later.filter_map(|(hash, _)| table.definition(*hash)));
            let jobs = revision.services.iter().map(|(hash, _)| {
                let mut spec = table.definition(*hash)?.definition();
                spec.forget_finished_steps();
                for successor in &later {
                    if successor.name == spec.name {
                        spec.learn_images_from(successor);
                    }
                }
                Some(spec)
            });
            let late = || {
                ApiError::new(
                    codes::UNAVAILABLE,
                    "this node has not received the whole revision yet",
                )
                .with_remedy("retry in a moment")
            };
            let jobs = jobs.collect::<Option<_>>().ok_or_else(late)?;
            Ok(ProjectChange {
                jobs,
                prune: true,
                source: revision.source,
                restores: Some(number),
                project,
                ..ProjectChange::default()
            })
        };
        self.local.read(change).await?
    }

    async fn reserve_hosts(&self, hosts: Vec<ProjectHost>) -> Result<HostReservation, ApiError> {
        self.host_reservation(hosts).await
    }

    async fn fetch_source(&self, source: Digest) -> Result<(), ApiError> {
        self.contents
            .fetch_declared(source)
            .await
            .map_err(|error| ApiError::new(codes::GONE, error.to_string()))
    }
}

impl Cluster {
    pub(crate) async fn write(&self, change: Change) -> Result<(), ApiError> {
        let written = self.local.handle.execute(Command::Declare(change)).await;
        written.map(drop).map_err(|error| match error.code.as_str() {
            codes::STORAGE => error.with_remedy("the change may still take effect; free disk space on this node, and repeat the command"),
            _ => error,
        })
    }

    /// Asks the engine whether it would accept a command.
    pub(crate) async fn check_command(
        &self,
        subject: Subject,
        quota: Option<&Amounts>,
    ) -> Result<(), ApiError> {
        let check = Box::new(Check {
            subject,
            quota: quota.cloned(),
        });
        let reply = self.local.handle.execute(Command::Check(check));
        reply.await.map(drop)
    }

    async fn check_proposal(&self, proposal: Proposal) -> Result<(), ApiError> {
        let Proposal {
            jobs,
            updates,
            stops,
            changes,
            quotas: requested,
            takes_over,
        } = proposal;
        let all = jobs
            .iter()
            .enumerate()
            .filter(|(at, _)| !updates.contains(at));
        let all = all
            .map(|(_, spec)| spec)
            .chain(changes.iter().flat_map(|change| &change.jobs));
        self.check_arrival(all.cloned().collect(), takes_over)
            .await?;
        let mut quotas = SortedMap::new();
        for (name, quota) in requested {
            let change = SetProject {
                name,
                quota,
                weight: None,
                clear_quota: false,
                addresses: None,
                isolated: false,
            };
            let (_, quota) = project_settings(&change, (DEFAULT_WEIGHT, &Amounts::default()))?;
            quotas.insert(change.name, quota);
        }
        let (mut first, mut new_jobs, mut tasks) = (jobs.len(), 0, 0);
        for (at, mut spec) in jobs.into_iter().enumerate() {
            let (is_update, quota) = (updates.contains(&at), quotas.get(&spec.project));
            let check = async {
                self.local.secrets.pin(&mut spec).await?;
                self.resolve_image(&mut spec).await;
                self.contents.check_files(&spec).await?;
                let count = spec.count as usize;
                self.check_command(
                    Subject::Job {
                        spec: Box::new(spec),
                        is_update,
                    },
                    quota,
                )
                .await?;
                if is_update {
                    return Ok(());
                }
                new_jobs += 1;
                tasks += count;
                self.check_command(
                    Subject::Space {
                        jobs: new_jobs,
                        tasks,
                        stops: stops.clone(),
                    },
                    None,
                )
                .await
            };
            check.await.map_err(|error| about_job(at, error))?;
        }
        for mut change in changes {
            let quota = quotas.get(&change.project);
            let prepared = self.prepare_all(&mut change, quota, first).await?;
            first += prepared.len();
            self.check_base(&change.project, change.merges, change.source)
                .await?;
            let apply = Apply {
                origin: origin_of(&change),
                project: change.project,
                jobs: prepared.into_iter().map(|one| one.spec).collect(),
                unchanged: change.keep_images,
                stopped: change.stop,
                prunes: change.prune,
                provenance: None,
            };
            self.check_command(Subject::Apply(apply), quota).await?;
        }
        Ok(())
    }

    /// Takes the jobs out of a change, and prepares them. Errors number them from `first`.
    async fn prepare_all(
        &self,
        change: &mut ProjectChange,
        quota: Option<&Amounts>,
        first: usize,
    ) -> Result<Vec<Prepared>, ApiError> {
        let jobs = stream::iter(std::mem::take(&mut change.jobs).into_iter().enumerate()).map(
            |(at, spec)| {
                let (change, name) = (&*change, spec.name.clone());
                async move {
                    self.prepare(spec, change, quota)
                        .await
                        .map_err(|mut error| match change.restores {
                            None => about_job(first + at, error),
                            Some(_) => {
                                error.message = format!("cannot restore {name}: {}", error.message);
                                error.with_remedy(
                                    "apply the earlier file; `starling source` prints it without secret values",
                                )
                            }
                        })
                }
            },
        );
        jobs.buffered(CONCURRENT_JOBS).try_collect().await
    }

    async fn apply_change(&self, mut change: ProjectChange) -> Result<DeclaredProject, ApiError> {
        let prepared = self.prepare_all(&mut change, None, 0).await?;
        let origin = origin_of(&change);
        let ProjectChange {
            project,
            keep_images,
            stop,
            prune,
            author,
            source,
            restores,
            merges,
            commit,
            poll,
            ..
        } = change;
        let specs = Vec::from_iter(prepared.iter().map(|one| one.spec.clone()));
        let unchecked = self.move_in(specs.clone()).await?;
        let poll = poll.map(|notes| Box::new(poll_record(notes, &unchecked, &prepared)));
        let apply = Apply {
            project: project.clone(),
            jobs: specs.clone(),
            origin,
            unchanged: keep_images,
            stopped: stop,
            prunes: prune,
            provenance: author.map(|author| Provenance {
                author,
                source,
                restores,
                commit,
                poll,
            }),
        };
        let is_last = apply.provenance.is_some();
        // The second check finds a command that another node has accepted at the same moment.
        self.check_base(&project, merges, source).await?;
        self.write(Change::Apply(apply)).await?;
        if is_last {
            self.local.pulled.forget(&project);
        }
        self.check_base(&project, merges, source).await?;
        let with_files = prepared
            .iter()
            .filter(|it| !it.is_running && it.spec.contents().next().is_some());
        let names: Vec<_> = with_files.map(|it| name_of(&it.spec)).collect();
        let copies =
            stream::iter(names).for_each_concurrent(CONCURRENT_JOBS, |name| self.copy_files(name));
        // The owners continue to fetch after the timeout.
        let _ = tokio::time::timeout(FILE_TRANSFER_TIMEOUT, copies).await;
        let mut view = self
            .local
            .read(move |engine| view_after(engine, &project, &specs))
            .await?;
        view.warnings.extend(unchecked);
        for one in prepared.into_iter().filter(|it| !it.is_running) {
            let (name, spec) = (one.spec.name.clone(), one.spec);
            let more = self
                .local
                .read(move |engine| warn::of_declared(engine, &spec))
                .await?;
            view.warnings.extend(
                one.warnings
                    .into_iter()
                    .chain(more)
                    .map(|it| format!("job {name}: {it}")),
            );
        }
        Ok(view)
    }

    /// Fails if a revision after `base` has another source. One of the two sources would lack the other's objects.
    async fn check_base(
        &self,
        project: &str,
        base: Option<u64>,
        source: Option<Digest>,
    ) -> Result<(), ApiError> {
        let (Some(base), project) = (base, project.to_owned()) else {
            return Ok(());
        };
        let has_other = move |engine: &Engine| {
            let mut revisions = engine.declarations().revisions(&project);
            revisions.any(|(_, it)| it.stamp.at.as_millis() > base && it.source != source)
        };
        if self.local.read(has_other).await? {
            let error = ApiError::new(
                codes::BUSY,
                "another command has changed the project's manifests meanwhile",
            );
            return Err(error.with_remedy("run this one again"));
        }
        Ok(())
    }

    async fn prepare(
        &self,
        mut spec: JobSpec,
        change: &ProjectChange,
        quota: Option<&Amounts>,
    ) -> Result<Prepared, ApiError> {
        let (mut is_running, mut warnings, mut holds) = (false, Vec::new(), Vec::new());
        if change.keep_images.contains(&spec.name) {
            (spec, is_running) = self.with_running_images(spec).await?;
        }
        if !is_running {
            self.local.secrets.pin(&mut spec).await?;
            if change.restores.is_none() {
                warnings = self.resolve_image(&mut spec).await;
            }
            holds = self.contents.check_files(&spec).await?;
        }
        self.check_command(Subject::Definition(Box::new(spec.clone())), quota)
            .await?;
        Ok(Prepared {
            spec,
            is_running,
            warnings,
            _holds: holds,
        })
    }

    /// Bases a definition on the declared or current one, if their tasks would differ at most in their images. Also
    /// returns whether they do.
    pub(crate) async fn with_running_images(
        &self,
        spec: JobSpec,
    ) -> Result<(JobSpec, bool), ApiError> {
        let name = name_of(&spec);
        let known = move |engine: &Engine| {
            let table = engine.declarations();
            let service = table.service(&name)?;
            Some([
                table.goal(service).map(|it| it.spec),
                service
                    .current
                    .as_ref()
                    .and_then(|it| table.definition(it.spec))
                    .cloned(),
            ])
        };
        let Some(old) = self
            .local
            .read(known)
            .await?
            .into_iter()
            .flatten()
            .flatten()
            .find(|it| has_same_tasks(it, &spec))
        else {
            return Ok((spec, false));
        };
        let options = spec.update_options().cloned();
        let mut based = JobSpec {
            count: spec.count,
            after: spec.after,
            update: spec.update,
            pipeline: spec.pipeline,
            ..old.definition()
        };
        based.set_sizing(spec.sizing);
        based.set_update_options(options);
        Ok((based, true))
    }

    /// Waits until a second node has the files of a service's new job.
    pub(crate) async fn copy_files(&self, name: Name) {
        let (job, owner) = self.declared_job(name).await;
        self.hand_over_files(job, &owner).await;
    }

    /// Waits until an owner has acted on the last command for a service. The caller limits the time.
    pub(crate) async fn declared_job(&self, name: Name) -> (JobId, Owner) {
        loop {
            let name = name.clone();
            let job = move |engine: &Engine| {
                let service = engine.declarations().service(&name)?;
                let current = service
                    .current
                    .as_ref()
                    .filter(|_| engine.declarations().progress(service) != Progress::Pending)?;
                let is_local = current.actor == engine.gossip().me();
                Some((
                    current.next.unwrap_or(current.job),
                    if is_local {
                        Owner::Local
                    } else {
                        Owner::Remote(current.actor)
                    },
                ))
            };
            if let Ok(Some(found)) = self.local.read(job).await {
                return found;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Runs a command on a job's owner. A worker has no table, so this node then records the command.
    pub(crate) async fn recording<T>(
        &self,
        job: JobId,
        owner: &Owner,
        edit: Edit,
        command: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        let reply = command.await?;
        let is_worker = matches!(owner, Owner::Remote(node) if !self.local.handle.roster().borrow().is_admin(node));
        let name = move |engine: &Engine| {
            let mut services = engine.declarations().services(None);
            services
                .find(|it| {
                    it.current
                        .as_ref()
                        .is_some_and(|it| it.job == job || it.next == Some(job))
                })
                .map(|it| it.name.clone())
        };
        if is_worker && let Some(name) = self.local.read(name).await? {
            self.write(Change::Edit(name, edit)).await?;
        }
        Ok(reply)
    }

    /// Whether the job's name is declared with another definition.
    pub(crate) async fn declares_another(&self, spec: &JobSpec) -> Result<bool, ApiError> {
        let name = name_of(spec);
        let is_declared = self
            .local
            .read(move |engine| engine.declarations().service(&name).is_some())
            .await?;
        Ok(spec.is_declarable() && is_declared && !self.with_running_images(spec.clone()).await?.1)
    }

    /// The warning for a submitted job that replaces a running one of its name without a rolling update.
    pub(crate) async fn namesake_warning(&self, spec: &JobSpec) -> Option<String> {
        let name = (spec.is_declarable() && spec.replaces.is_none()).then(|| name_of(spec))?;
        let running = move |engine: &Engine| {
            let service = engine
                .declarations()
                .service(&name)
                .filter(|it| engine.declarations().should_run(it))?;
            Some(service.current.as_ref()?.job)
        };
        let job = self.local.read(running).await.ok()??;
        Some(format!(
            "job {job} has the same project and name, and is stopped; `starling apply` updates a service without downtime"
        ))
    }
}
