//! One run of a backup. A part that cannot be read makes it partial, and a failure of restic ends it.

mod volumes;

use std::sync::Arc;

use data_encoding::HEXLOWER;
use starling_api::{ApiError, BackupResult, BackupView, codes};
use starling_backup::BackupError;
use starling_backup::manifest::{self, Archive, Image, Manifest};
use starling_backup::restic::Repository;
use starling_backup::retention::{Part, RUN_TIMEOUT, next_number};
use starling_backup::schedule::{Attempt, Outcome, Record, Settings};
use starling_content::Hold;
use starling_sorted::SortedMap;
use starling_wire::Digest;

use super::not_set_up;
use super::progress::Progress;
use crate::Cluster;

/// The outer error ends the run, and the inner one makes it partial.
type Saved<T> = Result<Result<T, ApiError>, BackupError>;

struct Run<'a> {
    cluster: &'a Cluster,
    repository: &'a Repository,
    progress: &'a Progress,
    previous: Manifest,
    manifest: Manifest,
    /// Whether every member has responded, so that a part that none has was deleted.
    has_all_nodes: bool,
}

impl Cluster {
    /// Waits for the present run, and makes another. That continues if the future is dropped.
    pub(super) async fn back_up(&self, progress: Progress) -> Result<BackupResult, ApiError> {
        progress.step("waiting for another operation", 0);
        let (cluster, turn) = (
            self.clone(),
            Arc::clone(&self.local.backups.0.turn).lock_owned().await,
        );
        let settings = self.stored_settings().await?.ok_or_else(not_set_up)?;
        if settings.plan.is_paused {
            return Err(ApiError::new(codes::IMPOSSIBLE, "backups are paused")
                .with_remedy("run `starling backup resume`"));
        }
        let run = starling_spawn::spawn(async move {
            let _turn = turn;
            cluster.recorded_run(&settings, &progress).await
        });
        run.await
            .map_err(|error| ApiError::internal(error.to_string()))?
    }

    async fn recorded_run(
        &self,
        settings: &Settings,
        progress: &Progress,
    ) -> Result<BackupResult, ApiError> {
        let (service, started_ms) = (&self.local.backups, self.local.date_ms());
        let cancelled = service.0.cancelled.notified();
        *service.0.running.lock() = Some(progress.clone());
        let record = |outcome: Outcome, stored: Option<&BackupView>| Record {
            target: settings.plan.target.clone(),
            complete_ms: matches!(outcome, Outcome::Complete | Outcome::Unmaintained(_))
                .then_some(started_ms),
            attempt: Some(Attempt {
                started_ms,
                ended_ms: self.local.date_ms(),
                outcome,
            }),
            check: None,
            volumes: stored.map(|view| (started_ms, view.volumes.clone())),
        };
        let unless_finished = async |news: Record| {
            service
                .change(|it| {
                    it.interrupted = Some(Record::merged(
                        &news.target,
                        [&it.record, &news].into_iter(),
                        self.local.date_ms(),
                    ))
                })
                .await;
        };
        let exited = format!("the daemon on {} exited during the run", self.me.label());
        unless_finished(record(Outcome::Failed(exited.clone()), None)).await;
        let outcome = |missing: &[String], unmaintained: Option<String>| match missing {
            [] => unmaintained.map_or(Outcome::Complete, Outcome::Unmaintained),
            [only] => Outcome::Partial(only.clone()),
            [first, rest @ ..] => Outcome::Partial(format!("{first} (and {} more)", rest.len())),
        };
        let mut committed = None;
        let work = async {
            let repository = self.repository(settings.access.clone(), true)?;
            let manifest = match self
                .write_backup(settings, &repository, started_ms, progress)
                .await
            {
                Ok(manifest) => committed.insert(manifest.view()),
                Err(error) => {
                    // The fragments may have filled the target.
                    let _ = self.remove_fragments(&repository, progress).await;
                    return Err(error);
                }
            };
            let stored = outcome(&manifest.missing, Some(exited));
            unless_finished(record(stored, Some(manifest))).await;
            self.maintain(settings, &repository, &manifest.id, progress)
                .await
        };
        let ended = tokio::select! {
            ended = tokio::time::timeout(RUN_TIMEOUT, work) => ended.unwrap_or_else(|_| Err(ApiError::new(codes::TIMEOUT, "the run took more than a week"))),
            () = cancelled => Err(ApiError::new(codes::FAILED, "the run was cancelled")),
        };
        let cause = ended
            .as_ref()
            .err()
            .map(|error| format!("on {}, {error}", self.me.label()));
        let outcome = match &committed {
            Some(view) => outcome(&view.missing, cause.clone()),
            None => Outcome::Failed(cause.clone().unwrap_or_default()),
        };
        tracing::info!(?outcome, "a backup has ended");
        self.local
            .learn_record(record(outcome, committed.as_ref()))
            .await;
        service.change(|it| it.interrupted = None).await;
        *service.0.running.lock() = None;
        let mut result = BackupResult::default();
        let Some(view) = committed else {
            return ended.map(|()| result);
        };
        let cause = cause.map(|it| format!("old backups were not checked or deleted: {it}"));
        result.problems = view.missing.iter().cloned().chain(cause).collect();
        result.backups.push(view);
        Ok(result)
    }

    async fn write_backup(
        &self,
        settings: &Settings,
        repository: &Repository,
        at_ms: u64,
        progress: &Progress,
    ) -> Result<Manifest, ApiError> {
        progress.step("opening the repository", 0);
        let id = HEXLOWER.encode(&starling_secrets::random::<6>()?);
        repository
            .upload(&id, Part::Start, "start")?
            .write(id.as_bytes())
            .await?
            .finish()
            .await?;
        let snapshots = repository.snapshots().await?;
        let mut previous = Manifest::default();
        for snapshot in snapshots
            .iter()
            .rev()
            .filter(|it| it.part == Part::Manifest)
        {
            // A damaged manifest must not prevent new backups. The check reports it.
            if let Ok(Some(manifest)) = repository.manifest(&snapshot.id).await {
                previous = manifest;
                break;
            }
        }
        let exists = |archive: &Archive| snapshots.iter().any(|it| it.id == archive.snapshot);
        let is_sound = self.local.backups.journal().record.damage().is_none();
        previous.volumes.retain(|it| exists(&it.archive));
        previous
            .images
            .retain(|_, it| is_sound && exists(&it.archive));
        previous.contents.retain(|_, it| is_sound && exists(it));
        progress.step("reading jobs and secrets", 0);
        let manifest = Manifest {
            format: manifest::FORMAT,
            id,
            at_ms,
            policy: settings.plan.policy.clone(),
            ..Manifest::default()
        };
        let (manifest, has_all_nodes) = self
            .take_inventory(manifest, &previous, settings.recipient)
            .await?;
        let mut run = Run {
            cluster: self,
            repository,
            progress,
            previous,
            manifest,
            has_all_nodes,
        };
        run.save_contents().await?;
        run.save_images().await?;
        run.save_volumes().await?;
        Ok(run.commit(next_number(&snapshots)).await?)
    }
}

impl Run<'_> {
    async fn commit(mut self, number: u64) -> Result<Manifest, BackupError> {
        self.progress.step("writing the manifest", 0);
        let snapshots = self.repository.snapshots().await?;
        for archive in self.manifest.archives_mut() {
            let found = snapshots
                .iter()
                .rfind(|it| it.id.starts_with(&archive.snapshot));
            archive.snapshot = found
                .ok_or_else(|| {
                    BackupError::Restic(format!("{} was deleted during the run", archive.file))
                })?
                .id
                .clone();
        }
        self.repository.commit(&self.manifest, number).await?;
        Ok(self.manifest)
    }

    /// Stores a content, optionally after its list.
    async fn save(&self, hold: Hold, file: &str, has_list: bool) -> Saved<Archive> {
        let store = self.cluster.contents.store();
        let Some(list) = store.list(hold.name()) else {
            return Ok(Err(ApiError::new(
                codes::GONE,
                "it is no longer in the cache",
            )));
        };
        let mut upload = self
            .repository
            .upload(&self.manifest.id, Part::Archive, file)?;
        if has_list {
            let bytes = list.to_bytes();
            upload = upload
                .write(&[&(bytes.len() as u32).to_be_bytes()[..], &bytes].concat())
                .await?;
        }
        for hash in list.chunks.iter().map(|it| it.hash) {
            let store = store.clone();
            match starling_spawn::spawn_blocking(move || store.get(hash))
                .await
                .map_err(std::io::Error::other)?
            {
                Ok(bytes) => {
                    upload = upload.write(&bytes).await?;
                    self.progress.add(bytes.len());
                }
                Err(error) => return Ok(Err(ApiError::new(codes::STORAGE, error.to_string()))),
            }
        }
        upload.finish().await.map(Ok)
    }

    async fn save_contents(&mut self) -> Result<(), BackupError> {
        let files = self.manifest.jobs.iter().flat_map(|job| {
            job.spec
                .0
                .contents()
                .map(move |it| (it.hash, format!("file {} of {}", it.dest, job.name)))
        });
        let sources = self.manifest.sources.iter().filter_map(|(project, hash)| {
            Some((
                hash.parse::<Digest>().ok()?,
                format!("the source of {project}"),
            ))
        });
        for (hash, label) in SortedMap::from_iter(files.chain(sources)) {
            self.progress.step(&*label, 0);
            let (contents, name) = (&self.cluster.contents, hash.to_string());
            let saved = match self.previous.contents.get(&name) {
                Some(archive) => Ok(archive.clone()),
                None => match contents.fetch_declared(hash).await {
                    Ok(()) => {
                        self.save(
                            contents.store().hold(hash),
                            &format!("{name}.content"),
                            true,
                        )
                        .await?
                    }
                    Err(error) => Err(ApiError::new(codes::GONE, error.to_string())),
                },
            };
            match saved {
                Ok(archive) => drop(self.manifest.contents.insert(name, archive)),
                Err(error) => self.manifest.missing.push(format!(
                    "{label}: {error}; if it is lost, apply the project's files again"
                )),
            }
        }
        Ok(())
    }

    /// Whether nodes have an image, but no evidence that a registry has it too. Jobs of 0.4.0 record any digest that the
    /// runtime listed, also for an image that was loaded.
    async fn is_unconfirmed(&self, id: &str) -> bool {
        let (offers, _) = self.cluster.contents.find_images(id).await;
        let mut images = offers
            .iter()
            .filter_map(|(_, offer)| offer.details.as_ref());
        !offers.is_empty() && images.all(|image| image.repo_digest.is_empty())
    }

    async fn save_images(&mut self) -> Result<(), BackupError> {
        let containers = self.manifest.specs().flat_map(|it| it.containers());
        let recorded = containers.flat_map(|container| {
            let ids = container.resolved.ids.iter();
            ids.map(|image| {
                (
                    (image.id.clone(), image.repo_digest.is_empty()),
                    container.image.clone(),
                )
            })
        });
        let mut local = SortedMap::new();
        for ((id, lacks_digest), name) in SortedMap::from_iter(recorded) {
            if lacks_digest || self.is_unconfirmed(&id).await {
                local.insert(id, name);
            }
        }
        for (id, name) in local {
            self.progress.step(format!("image {name}"), 0);
            let saved = match self.previous.images.get(&id) {
                Some(image) => Ok(image.archive.clone()),
                None => match self.cluster.contents.image_content(&name, &id).await {
                    Ok(hold) => {
                        self.save(
                            hold,
                            &format!(
                                "{}.image.tar",
                                id.replace(|it: char| !it.is_ascii_alphanumeric(), "-")
                            ),
                            false,
                        )
                        .await?
                    }
                    Err(cause) => Err(ApiError::new(codes::GONE, cause)),
                },
            };
            let jobs = self.manifest.jobs.iter();
            let mut users = jobs.filter(|job| {
                let containers = job.spec.0.containers();
                containers
                    .flat_map(|it| &it.resolved.ids)
                    .any(|it| it.id == id)
            });
            let is_needed = users.any(|job| !job.is_stopped || !self.has_all_nodes);
            match saved {
                Ok(archive) => drop(self.manifest.images.insert(id, Image { name, archive })),
                Err(error) if is_needed => {
                    self.manifest.missing.push(format!("image {name}: {error}"));
                }
                // A user may delete the image of a job that does not run.
                Err(_) => self
                    .manifest
                    .not_covered
                    .push(format!("the image {name} of a finished or stopped job")),
            }
        }
        Ok(())
    }
}
