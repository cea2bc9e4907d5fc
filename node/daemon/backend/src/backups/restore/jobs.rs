//! Stops the jobs whose volumes a restore replaces, and declares the jobs of the backup.

use starling_api::text::qualified;
use starling_api::{ApiError, codes};
use starling_backup::manifest::{Encoded, Job};
use starling_backup::restores::ProjectRestore;
use starling_engine::declared::{Change, Edit, Subject, name_of};
use starling_engine::{Command, Engine};
use starling_http::{Backend as _, StopTarget};
use starling_sorted::{Order as _, SortedMap, SortedSet};
use starling_wire::declared::RestoreState;
use starling_wire::{JobId, JobSpec};

use super::plan::Placement;
use super::{Restore, success_label};
use crate::Cluster;
use crate::updates::FILE_TRANSFER_TIMEOUT;

impl Restore {
    /// Takes jobs out of the restore. Those that it has stopped already stay stopped.
    pub(super) fn skip_jobs(&mut self, cause: &str, is_affected: impl Fn(&JobSpec) -> bool) {
        for job in self
            .manifest
            .jobs
            .extract_if(.., |it| is_affected(&it.spec.0))
        {
            self.result
                .problems
                .push(format!("job {}: {cause}", job.name));
            let state = RestoreState::Failed(format!("{cause}; repeat `starling restore`"));
            self.stopped.insert(name_of(&job.spec.0), state);
            // A poll would start the job without its data.
            self.manifest.follows.remove(&job.spec.0.project);
        }
    }

    /// No task may start before its volume is restored.
    pub(super) fn skip_users_of(&mut self, volume: &str) {
        let specs = self.manifest.jobs.iter().map(|job| &job.spec.0);
        let users = specs.filter(|spec| spec.uses_volume(volume));
        self.lost_projects
            .extend(users.map(|spec| spec.project.clone()));
        self.skip_jobs(&format!("its volume {volume} is not restored"), |spec| {
            spec.uses_volume(volume)
        });
    }

    async fn check_job(&self, spec: &mut JobSpec) -> Result<(), ApiError> {
        spec.forget_finished_steps();
        self.cluster.local.secrets.pin(spec).await?;
        self.cluster.contents.check_files(spec).await?;
        self.cluster
            .check_command(Subject::Definition(Box::new(spec.clone())), None)
            .await
    }

    /// Skips the jobs that the cluster would refuse. That is no failure for one that was stopped anyway.
    pub(super) async fn check_jobs(&mut self) {
        for mut job in std::mem::take(&mut self.manifest.jobs) {
            match self.check_job(&mut job.spec.0).await {
                Ok(()) => self.manifest.jobs.push(job),
                Err(error) if job.is_stopped => self.result.notes.push(format!(
                    "the stopped job {} is not restored: {error}",
                    job.name
                )),
                Err(error) => {
                    let refused = job.spec.0.clone();
                    self.manifest.jobs.push(job);
                    self.skip_jobs(&error.to_string(), |spec| *spec == refused);
                }
            }
        }
    }

    /// Stops the declared jobs that use the volumes. The import of a single volume restarts its tasks by itself.
    pub(super) async fn hold_users(&mut self, placements: &[Placement]) -> Result<(), ApiError> {
        if self.request.volume.is_some() {
            return Ok(());
        }
        let volumes = Vec::from_iter(placements.iter().map(|it| it.volume.name.clone()));
        let uses_any = move |spec: &JobSpec| volumes.iter().any(|name| spec.uses_volume(name));
        let mut held = self.other_users(uses_any.clone()).await?;
        let is_wanted = |job: &&Job| !self.stopped.contains_key(&name_of(&job.spec.0));
        let restarted = Vec::from_iter(held.iter().filter(is_wanted).cloned());
        let own = self.manifest.jobs.iter();
        held.extend(
            own.filter(|job| job.undeclared.is_none() && uses_any(&job.spec.0))
                .cloned(),
        );
        self.manifest.jobs.extend(restarted);
        held.order_by_key(|job| job.spec.0.project.clone());
        for jobs in held.chunk_by(|a, b| a.spec.0.project == b.spec.0.project) {
            let hold = self.restorer.hold(&jobs[0].spec.0.project, jobs);
            self.cluster.write(hold).await?;
        }
        Ok(())
    }

    /// The cluster's own services that use the volumes, or that an interrupted restore of this backup has stopped.
    async fn other_users(
        &self,
        uses_any: impl Fn(&JobSpec) -> bool + Send + 'static,
    ) -> Result<Vec<Job>, ApiError> {
        let restored =
            SortedSet::from_iter(self.manifest.jobs.iter().map(|it| name_of(&it.spec.0)));
        let (backup, project) = (self.restorer.backup.clone(), self.request.project.clone());
        let find = move |engine: &Engine| {
            let table = engine.declarations();
            let others = table
                .services(None)
                .filter(|it| !restored.contains(&it.name));
            let users = others.filter_map(|service| {
                let goal = table.goal(service)?;
                let is_held = table.restore_mark(service).is_some_and(|mark| {
                    matches!(
                        mark.state,
                        RestoreState::InProgress | RestoreState::Failed(_)
                    ) && (uses_any(&goal.spec)
                        || mark.backup == backup
                            && project.as_ref().is_none_or(|it| *it == service.name.0))
                });
                (is_held || (goal.runs && uses_any(&goal.spec))).then(|| {
                    let mut spec = goal.spec.definition();
                    spec.forget_finished_steps();
                    Job {
                        name: qualified(&spec.project, &spec.name).unwrap_or_default(),
                        undeclared: None,
                        count: goal.count,
                        spec: Encoded(spec),
                        is_waiting: false,
                        is_stopped: false,
                    }
                })
            });
            users.collect()
        };
        self.cluster.local.read(find).await
    }

    /// Keeps the next `apply` from repeating a migration on the restored data.
    pub(super) async fn record_successes(&mut self) {
        for Encoded(spec) in std::mem::take(&mut self.manifest.succeeded) {
            let (label, handle) = (success_label(&spec), &self.cluster.local.handle);
            // Without its data, the job must run again.
            if !self.lost_projects.contains(&spec.project) {
                let recorded = handle.execute(Command::RecordSuccess(Box::new(spec))).await;
                match recorded {
                    Err(error) if error.code == codes::INVALID => {
                        self.result.notes.push(format!("{label}: {error}"))
                    }
                    recorded => _ = self.note(label, recorded),
                }
            }
        }
    }

    pub(super) async fn restore_jobs(&mut self) {
        self.progress.step("restoring jobs", 0);
        let mut projects = SortedMap::<String, ProjectRestore>::new();
        let mut jobs = std::mem::take(&mut self.manifest.jobs);
        // A job can wait only for one that exists.
        jobs.order_by_key(|job| job.spec.0.after.len());
        for job in jobs {
            match &job.undeclared {
                None => projects
                    .entry(job.spec.0.project.clone())
                    .or_default()
                    .jobs
                    .push(job),
                Some(id) => {
                    let submitted = self.submit(id.0, job.spec.0).await;
                    self.note(format!("job {}", job.name), submitted);
                }
            }
        }
        for (project, followed) in std::mem::take(&mut self.manifest.follows) {
            projects.entry(project).or_default().followed = Some(followed.0);
        }
        for (project, mut part) in projects {
            let source = self.manifest.sources.get(&project);
            let source = source.and_then(|hash| hash.parse().ok());
            part.source = source.filter(|hash| self.cluster.contents.store().is_whole(*hash));
            for job in &part.jobs {
                let name = name_of(&job.spec.0);
                part.stopped
                    .extend(self.stopped.get(&name).map(|it| (name.1, it.clone())));
            }
            part.project = project;
            self.declare(part).await;
        }
    }

    /// Submits a service or schedule without a project.
    async fn submit(&mut self, id: JobId, spec: JobSpec) -> Result<(), ApiError> {
        let is_paused = spec.schedule.is_some() && self.stopped.contains_key(&name_of(&spec));
        let key = format!("restore-{}-{id}", self.manifest.id);
        let job = self.cluster.submit(JobSpec { key, ..spec }).await?.job;
        if is_paused {
            self.cluster.stop(StopTarget::Job(job.parse()?)).await?;
            self.paused_jobs.extend(job.parse::<JobId>());
        }
        Ok(())
    }

    async fn declare(&mut self, part: ProjectRestore) {
        let (restorer, whole) = (self.restorer.clone(), part.clone());
        let release = move |engine: &Engine| restorer.release(engine.declarations(), whole);
        let mut follows = false;
        let write = async {
            for change in self.cluster.local.read(release).await? {
                let is_follow = matches!(change, Change::Follow(..));
                self.cluster.write(change).await?;
                follows |= is_follow;
            }
            Ok::<_, ApiError>(())
        };
        let written = write.await;
        if follows || (part.jobs.is_empty() && written.is_err()) {
            self.note(
                format!("follow of project {}", part.project),
                written.clone(),
            );
        }
        let mut with_files = Vec::new();
        for job in &part.jobs {
            let state = part.stopped.get(&job.spec.0.name);
            let label = match state {
                _ if job.is_stopped => format!("job {}, which is stopped", job.name),
                Some(RestoreState::Paused) => format!("job {}, which is paused", job.name),
                Some(_) => format!("job {}, which is stopped", job.name),
                None => format!("job {}", job.name),
            };
            let runs = self.note(label, written.clone()) && state.is_none() && !job.is_stopped;
            if runs && job.spec.0.contents().next().is_some() {
                with_files.push(name_of(&job.spec.0));
            }
        }
        // The owners continue to fetch after the timeout.
        let copies =
            futures::future::join_all(with_files.into_iter().map(|it| self.cluster.copy_files(it)));
        let _ = tokio::time::timeout(FILE_TRANSFER_TIMEOUT, copies).await;
    }
}

impl Cluster {
    /// Starts the schedules that restores have paused. `jobs` are those without a project.
    pub(in crate::backups) async fn resume_schedules(
        &self,
        jobs: Vec<JobId>,
    ) -> Result<(), ApiError> {
        let paused = |engine: &Engine| {
            let marks = engine.declarations().restore_marks();
            let marks = marks.filter(|(_, mark)| mark.state == RestoreState::Paused);
            Vec::from_iter(marks.map(|(service, _)| service.name.clone()))
        };
        for name in self.local.read(paused).await? {
            self.write(Change::Edit(name, Edit::start())).await?;
        }
        let mut result = Ok(());
        for job in jobs {
            match self.start_job(&job.to_string().parse()?).await {
                Err(error) if error.code == codes::NOT_FOUND => {
                    let text =
                        format!("backups are resumed, but the paused schedule {job} has expired");
                    result = Err(ApiError::new(codes::GONE, text).with_remedy("submit it again"));
                }
                // A user may have started it.
                Err(error) if error.code != codes::IMPOSSIBLE => result = Err(error),
                _ => {}
            }
        }
        result
    }
}
