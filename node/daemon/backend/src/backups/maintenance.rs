//! Lists, checks and deletes the backups in the repository.

use std::io;

use starling_api::{ApiError, BackupResult, BackupView, SelectBackup, codes};
use starling_backup::BackupError;
use starling_backup::manifest::{Archive, Manifest};
use starling_backup::restic::Repository;
use starling_backup::retention::{Commit, Part, Snapshot, unreferenced};
use starling_backup::schedule::{Record, Settings};
use starling_content::{Holes, normalize};
use starling_exec::VOLUME_ROOT;
use starling_sorted::{Order as _, SortedMap};
use starling_volumes::PieceReader;
use tokio::sync::mpsc;

use super::calls::feed;
use super::progress::Progress;
use crate::Cluster;

/// Each day's runs read one of this many parts of the data.
const PARTS: u64 = 30;
const DAY_MS: u64 = 86_400_000;

struct Listing {
    snapshots: Vec<Snapshot>,
    /// Oldest first.
    backups: Vec<(Commit, BackupView)>,
    /// The manifests that cannot be read, with their errors.
    unreadable: Vec<String>,
}

impl Listing {
    /// Fails if a manifest is unreadable, because its archives are then unknown.
    fn commits(&self) -> Result<Vec<Commit>, ApiError> {
        match self.unreadable.first() {
            Some(cause) => Err(ApiError::new(codes::FAILED, cause.clone())),
            None => Ok(self.backups.iter().map(|it| it.0.clone()).collect()),
        }
    }
}

/// Reads the manifest of one backup.
pub(super) async fn select(
    repository: &Repository,
    which: &SelectBackup,
) -> Result<Manifest, ApiError> {
    let snapshots = repository.snapshots().await?;
    for snapshot in snapshots
        .iter()
        .rev()
        .filter(|it| it.part == Part::Manifest && which.id.as_ref().is_none_or(|id| *id == it.run))
    {
        let start = snapshots
            .iter()
            .find(|it| it.run == snapshot.run)
            .unwrap_or(snapshot);
        // This only saves reading manifests. The marker's time is from another clock than theirs.
        if which
            .at_ms
            .is_some_and(|at| start.at_ms > at.saturating_add(DAY_MS))
        {
            continue;
        }
        let manifest = repository.manifest(&snapshot.id).await.map_err(|error| {
            let before = snapshots.iter().take_while(|it| it.id != snapshot.id);
            let earlier = before.filter(|it| it.part == Part::Manifest).last();
            let error = ApiError::new(
                codes::FAILED,
                format!("cannot read backup {}: {error}", snapshot.run),
            );
            earlier.into_iter().fold(error, |error, it| {
                error.with_remedy(format!("try the one before it, with --at {}", it.run))
            })
        })?;
        if let Some(manifest) =
            manifest.filter(|it| which.at_ms.is_none_or(|at| it.at_ms / 1_000 <= at / 1_000))
        {
            return Ok(manifest);
        }
    }
    Err(
        ApiError::new(codes::NOT_FOUND, "the repository has no such backup")
            .with_remedy("`starling backup ls` and `restic snapshots --tag manifest` list them"),
    )
}

impl Cluster {
    async fn listing(&self, repository: &Repository) -> Result<Listing, BackupError> {
        let (snapshots, mut unreadable) = (repository.snapshots().await?, Vec::new());
        let (mut cached, mut all) = (
            self.local.backups.0.manifests.lock().clone(),
            SortedMap::new(),
        );
        for Snapshot {
            id, run, number, ..
        } in snapshots.iter().filter(|it| it.part == Part::Manifest)
        {
            let summary = |it: Manifest| {
                let archives = it.archives().map(|it| it.snapshot.clone()).collect();
                (
                    Commit {
                        snapshot: id.clone(),
                        run: run.clone(),
                        number: *number,
                        at_ms: it.at_ms,
                        is_complete: it.missing.is_empty(),
                        archives,
                    },
                    it.view(),
                )
            };
            let read = match cached.remove(id) {
                Some(known) => Ok(known),
                None => repository.manifest(id).await.map(|it| it.map(summary)),
            };
            match read {
                Ok(read) => drop(all.insert(id.clone(), read)),
                Err(error) => unreadable.push(format!(
                    "cannot read backup {run} in the snapshot {id:.8}: {error}"
                )),
            }
        }
        let mut backups = Vec::from_iter(all.values().flatten().cloned());
        backups.order_by_key(|(commit, _)| (commit.number, commit.at_ms));
        *self.local.backups.0.manifests.lock() = all;
        Ok(Listing {
            snapshots,
            backups,
            unreadable,
        })
    }

    pub(super) async fn list_backups(
        &self,
        settings: Settings,
        progress: &Progress,
    ) -> Result<BackupResult, ApiError> {
        progress.step("reading the manifests", 0);
        let listing = self
            .listing(&self.repository(settings.access, false)?)
            .await?;
        Ok(BackupResult {
            backups: listing.backups.into_iter().map(|it| it.1).collect(),
            problems: listing.unreadable,
            restored: Vec::new(),
            notes: Vec::new(),
            users: Vec::new(),
        })
    }

    async fn note_check(&self, settings: &Settings, damage: Option<String>) {
        let state = self.backup_state().await.ok().flatten();
        let last = state
            .and_then(|state| state.record.check)
            .map_or(0, |it| it.0);
        let check = Some((self.local.date_ms().max(last.saturating_add(1)), damage));
        self.local
            .learn_record(Record {
                target: settings.plan.target.clone(),
                check,
                ..Record::default()
            })
            .await;
    }

    /// Checks a part of the repository, and applies the retention unless it is damaged.
    pub(super) async fn maintain(
        &self,
        settings: &Settings,
        repository: &Repository,
        own: &str,
        progress: &Progress,
    ) -> Result<(), ApiError> {
        progress.step("checking the repository", 0);
        repository.unlock().await?;
        let checked = repository
            .check((self.local.date_ms() / DAY_MS % PARTS + 1, PARTS))
            .await;
        if let Err(error @ BackupError::Damaged(_)) = &checked {
            self.note_check(settings, Some(error.to_string())).await;
        }
        checked?;
        if let Some(damage) = self.local.backups.journal().record.damage() {
            return Err(ApiError::new(codes::FAILED, damage));
        }
        progress.step("deleting old backups", 0);
        let (policy, commits) = (
            &settings.plan.policy,
            self.listing(repository).await?.commits()?,
        );
        repository
            .forget(&policy.keep()?.expired(&commits, own, &policy.time_zone))
            .await?;
        if self.forget_unreferenced(repository).await? {
            repository.prune(true).await?;
        }
        Ok(())
    }

    /// Returns whether there were any.
    async fn forget_unreferenced(&self, repository: &Repository) -> Result<bool, ApiError> {
        let listing = self.listing(repository).await?;
        let unused = unreferenced(
            &listing.snapshots,
            &listing.commits()?,
            &repository.host,
            self.local.date_ms(),
        );
        repository.forget(&unused).await?;
        Ok(!unused.is_empty())
    }

    /// Deletes the data of failed runs.
    pub(super) async fn remove_fragments(
        &self,
        repository: &Repository,
        progress: &Progress,
    ) -> Result<(), ApiError> {
        if self.local.backups.journal().record.damage().is_none() {
            progress.step("removing the fragments of the failed run", 0);
            repository.unlock().await?;
            self.forget_unreferenced(repository).await?;
            repository.prune(false).await?;
        }
        Ok(())
    }

    /// Reads all archives of a backup, and validates those of volumes as an import does.
    pub(super) async fn validate(
        &self,
        repository: &Repository,
        manifest: &Manifest,
        progress: &Progress,
    ) -> Result<(), ApiError> {
        for archive in manifest.archives() {
            let is_volume = manifest.volumes.iter().any(|it| it.archive == *archive);
            self.read_archive(
                repository,
                archive,
                ("verifying", progress),
                move |store, mut input| match is_volume {
                    true => normalize(input, VOLUME_ROOT, Holes::Fill, store, io::sink())
                        .map(drop)
                        .map_err(io::Error::other),
                    false => io::copy(&mut input, &mut io::sink()).map(drop),
                },
            )
            .await?;
        }
        Ok(())
    }

    /// Gives an archive to a function that blocks.
    pub(super) async fn read_archive<T: Send + 'static>(
        &self,
        repository: &Repository,
        archive: &Archive,
        (verb, progress): (&str, &Progress),
        read: impl FnOnce(&starling_content::Store, PieceReader) -> io::Result<T> + Send + 'static,
    ) -> Result<T, ApiError> {
        progress.step(format!("{verb} {:.40}", archive.file), archive.size);
        let (download, store, (to, pieces)) = (
            repository.download(archive)?,
            self.contents.store().clone(),
            mpsc::channel(2),
        );
        let read = starling_spawn::spawn_blocking(move || read(&store, PieceReader::new(pieces)));
        feed(download, to, progress).await?;
        let read = read.await.unwrap_or_else(|error| Err(error.into()));
        read.map_err(|error| {
            ApiError::new(
                codes::FAILED,
                format!("cannot use {}: {error}", archive.file),
            )
        })
    }

    pub(super) async fn verify_backup(
        &self,
        settings: Settings,
        which: &SelectBackup,
        progress: &Progress,
    ) -> Result<BackupResult, ApiError> {
        progress.step("waiting for another operation", 0);
        let (_turn, repository) = (
            self.local.backups.0.turn.lock().await,
            self.repository(settings.access.clone(), false)?,
        );
        progress.step("reading the whole repository", 0);
        self.local.backups.0.manifests.lock().clear();
        let check = async {
            repository.check((1, 1)).await?;
            let listing = self.listing(&repository).await?;
            let is_whole = |it: &Commit| {
                it.archives
                    .iter()
                    .all(|id| listing.snapshots.iter().any(|it| it.id == *id))
            };
            let broken = listing
                .backups
                .iter()
                .find(|it| !is_whole(&it.0))
                .map(|it| format!("backup {} has lost a snapshot", it.0.run));
            listing
                .unreadable
                .first()
                .cloned()
                .or(broken)
                .map_or(Ok(()), |cause| Err(BackupError::Damaged(cause)))
        };
        match check.await {
            Ok(()) => self.note_check(&settings, None).await,
            Err(error) => {
                if matches!(error, BackupError::Damaged(_)) {
                    self.note_check(&settings, Some(error.to_string())).await;
                }
                return Err(error.into());
            }
        }
        let (manifest, mut result) = (select(&repository, which).await?, BackupResult::default());
        self.validate(&repository, &manifest, progress).await?;
        result.backups.push(manifest.view());
        Ok(result)
    }
}
