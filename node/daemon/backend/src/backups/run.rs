//! One run of a backup. A part that cannot be read makes it partial, and a failure of restic ends it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use data_encoding::HEXLOWER;
use futures::StreamExt as _;
use starling_api::{ApiError, BackupResult, NodeState, VolumeKind, codes};
use starling_backup::BackupError;
use starling_backup::manifest::{self, Archive, Image, Manifest, Volume};
use starling_backup::restic::Repository;
use starling_backup::retention::{Part, RUN_TIMEOUT};
use starling_backup::schedule::{Attempt, Outcome, Record, Settings};
use starling_content::Hold;
use starling_peer::backup::Piece;
use starling_wire::{Digest, NodeId};

use super::inventory::Inventories;
use super::progress::Progress;
use super::{lock, not_set_up};
use crate::Cluster;
use crate::job_logs::parse;

/// Maximum number of captures of a volume whose files change while they are read.
const ATTEMPTS: usize = 3;

/// The outer error ends the run, and the inner one makes it partial.
type Saved<T> = Result<Result<T, ApiError>, BackupError>;

struct Run<'a> {
    cluster: &'a Cluster,
    repository: &'a Repository,
    progress: &'a Progress,
    previous: Manifest,
    manifest: Manifest,
}

/// A volume on one node.
struct Source {
    name: String,
    node: NodeId,
    node_name: String,
    has_home: bool,
    /// The reason why it cannot be read.
    problem: Option<String>,
}

impl Source {
    fn is(&self, volume: &Volume) -> bool {
        volume.name == self.name
            && volume.has_home == self.has_home
            && (self.has_home || volume.node == self.node_name)
    }
}

/// Merges the sets that have a common name.
fn connected(sets: impl Iterator<Item = BTreeSet<String>>) -> Vec<BTreeSet<String>> {
    sets.fold(Vec::new(), |mut groups: Vec<BTreeSet<String>>, mut set| {
        let overlapping = Vec::from_iter(groups.extract_if(.., |it| !it.is_disjoint(&set)));
        set.extend(overlapping.into_iter().flatten());
        groups.push(set);
        groups
    })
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
        let run = tokio::spawn(async move {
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
        *lock(&service.0.running) = Some(progress.clone());
        let record = |outcome: Outcome| Record {
            target: settings.plan.target.clone(),
            complete_ms: matches!(outcome, Outcome::Complete | Outcome::Unmaintained(_))
                .then_some(started_ms),
            attempt: Some(Attempt {
                started_ms,
                ended_ms: self.local.date_ms(),
                outcome,
            }),
            check: None,
        };
        let unless_finished = async |outcome: Outcome| {
            let news = record(outcome);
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
        unless_finished(Outcome::Failed(exited.clone())).await;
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
            unless_finished(outcome(&manifest.missing, Some(exited))).await;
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
        self.local.learn_record(record(outcome)).await;
        service.change(|it| it.interrupted = None).await;
        *lock(&service.0.running) = None;
        let mut result = BackupResult::default();
        let Some(view) = committed else {
            return ended.map(|()| result);
        };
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
        let (manifest, nodes) = self
            .take_inventory(manifest, &previous, settings.recipient)
            .await?;
        let mut run = Run {
            cluster: self,
            repository,
            progress,
            previous,
            manifest,
        };
        run.save_contents().await?;
        run.save_images().await?;
        run.save_volumes(&nodes).await?;
        Ok(run.commit().await?)
    }
}

impl Run<'_> {
    async fn commit(mut self) -> Result<Manifest, BackupError> {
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
        let upload = self
            .repository
            .upload(&self.manifest.id, Part::Manifest, manifest::FILE)?;
        upload
            .write(&self.manifest.to_bytes()?)
            .await?
            .finish()
            .await?;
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
            match tokio::task::spawn_blocking(move || store.get(hash))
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
        for (hash, label) in BTreeMap::from_iter(files.chain(sources)) {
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
                Err(error) => self.manifest.missing.push(format!("{label}: {error}")),
            }
        }
        Ok(())
    }

    async fn save_images(&mut self) -> Result<(), BackupError> {
        let containers = self
            .manifest
            .jobs
            .iter()
            .flat_map(|it| it.spec.0.containers());
        let local = containers.flat_map(|container| {
            container
                .resolved
                .ids
                .iter()
                .filter(|it| it.repo_digest.is_empty())
                .map(move |it| (it.id.clone(), container.image.clone()))
        });
        for (id, name) in BTreeMap::from_iter(local) {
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
            match saved {
                Ok(archive) => drop(self.manifest.images.insert(id, Image { name, archive })),
                Err(error) => self.manifest.missing.push(format!("image {name}: {error}")),
            }
        }
        Ok(())
    }

    /// The volumes to save, and the sets of names that are captured together.
    async fn sources(
        &mut self,
        nodes: &Inventories,
    ) -> Result<(Vec<Source>, Vec<BTreeSet<String>>), ApiError> {
        let (homes, mut sources) = (self.cluster.list_volumes().await?.items, Vec::new());
        for home in &homes {
            let is_live = matches!(home.node_state, Some(NodeState::Alive | NodeState::Suspect));
            let problem = if is_live {
                home.unavailable.clone()
            } else {
                Some(format!("{} is unreachable", home.node.label()))
            };
            sources.push(Source {
                name: home.name.clone(),
                node: parse(&home.node)?,
                node_name: home.node.label().to_owned(),
                has_home: true,
                problem,
            });
        }
        let specs = || self.manifest.jobs.iter().map(|it| &it.spec.0);
        let local = BTreeSet::from_iter(
            specs()
                .filter(|it| it.binding_volumes().next().is_none())
                .flat_map(|it| it.kept_volumes()),
        );
        let mut responding = BTreeSet::new();
        for (node, inventory) in nodes {
            let node_name = self.cluster.node_label(*node).await;
            for name in inventory
                .volumes
                .iter()
                .filter(|it| local.contains(it.as_str()))
            {
                if !homes
                    .iter()
                    .any(|it| it.name == *name && it.node.id == node.to_string())
                {
                    sources.push(Source {
                        name: name.clone(),
                        node: *node,
                        node_name: node_name.clone(),
                        has_home: false,
                        problem: None,
                    });
                }
            }
            responding.insert(node_name);
        }
        // A node that does not respond may have the volumes of any job that can run there.
        for node in self
            .cluster
            .local
            .read(starling_views::views::nodes)
            .await?
            .iter()
            .filter(|it| !responding.contains(&it.name))
        {
            let fitting = specs().filter(|it| {
                it.binding_volumes().next().is_none()
                    && it.constraints.iter().all(|it| it.met_by(&node.labels))
            });
            let names = fitting.flat_map(|it| it.kept_volumes()).filter(|name| {
                !homes
                    .iter()
                    .any(|it| it.name == *name && it.node.id == node.id)
            });
            for name in BTreeSet::from_iter(names) {
                let problem = Some(format!(
                    "{} is unreachable or runs a version without backups",
                    node.name
                ));
                sources.push(Source {
                    name: name.to_owned(),
                    node: parse(&node.reference())?,
                    node_name: node.name.clone(),
                    has_home: false,
                    problem,
                });
            }
        }
        // The last copy of a removed node's volume stays for as long as a job uses it.
        for old in self
            .previous
            .volumes
            .iter()
            .filter(|it| !it.has_home && local.contains(&*it.name))
        {
            let is_named = specs().any(|it| {
                it.constraints
                    .iter()
                    .any(|it| it.key == "name" && it.values == [old.node.clone()])
            });
            if is_named && !sources.iter().any(|it| it.is(old)) {
                let problem = Some(format!("{} does not have it", old.node));
                sources.push(Source {
                    name: old.name.clone(),
                    node: self.cluster.net.node(),
                    node_name: old.node.clone(),
                    has_home: false,
                    problem,
                });
            }
        }
        sources
            .retain(|source| !specs().any(|it| it.volumes_without_backup().contains(&source.name)));
        let (used, needed): (BTreeSet<_>, BTreeSet<_>) = (
            specs().flat_map(|it| it.named_volumes()).collect(),
            specs().flat_map(|it| it.kept_volumes()).collect(),
        );
        sources.retain(|it| needed.contains(&*it.name) || !used.contains(&*it.name));
        let together = specs()
            .map(|it| it.kept_volumes().map(str::to_owned).collect())
            .chain(homes.iter().map(|it| it.group.iter().cloned().collect()));
        let groups = connected(together.chain(sources.iter().map(|it| [it.name.clone()].into())));
        Ok((sources, groups))
    }

    async fn save_volumes(&mut self, nodes: &Inventories) -> Result<(), ApiError> {
        let (mut sources, groups) = self.sources(nodes).await?;
        sources.sort_by_key(|it| it.node);
        for group in groups {
            let members = Vec::from_iter(sources.iter().filter(|it| group.contains(&it.name)));
            for on_node in members.chunk_by(|a, b| a.node == b.node) {
                let mut captured = Err(ApiError::new(codes::BUSY, "it has not been read yet"));
                // The volumes of a group must be from one instant.
                if let Some(problem) = on_node.iter().find_map(|it| it.problem.clone()) {
                    captured = Err(ApiError::new(codes::UNAVAILABLE, problem));
                }
                for attempt in 0..ATTEMPTS {
                    if captured.as_ref().is_err_and(|it| it.code == codes::BUSY) {
                        captured = self.capture(on_node, attempt > 0).await?;
                    }
                }
                on_node
                    .iter()
                    .for_each(|source| self.record(source, &captured));
            }
        }
        Ok(())
    }

    fn record(&mut self, source: &Source, captured: &Result<Vec<Volume>, ApiError>) {
        let new = Vec::from_iter(
            captured
                .iter()
                .flatten()
                .filter(|it| source.is(it))
                .cloned(),
        );
        let old = Vec::from_iter(
            self.previous
                .volumes
                .iter()
                .filter(|it| source.is(it))
                .cloned(),
        );
        let cause = match captured {
            Err(error) if error.message.contains(&source.node_name) => error.to_string(),
            Err(error) => format!("on {}, {error}", source.node_name),
            Ok(_) if new.is_empty() && !old.is_empty() => {
                format!("{} has none of its data", source.node_name)
            }
            Ok(_) => return self.manifest.volumes.extend(new),
        };
        let kept = old.first().map(|it| {
            format!(
                ", so its data is {} old",
                starling_api::text::span(self.manifest.at_ms.saturating_sub(it.at_ms))
            )
        });
        self.manifest.missing.push(format!(
            "volume {}: {cause}{}",
            source.name,
            kept.unwrap_or_default()
        ));
        self.manifest.volumes.extend(old);
    }

    /// Stores volumes of one node.
    async fn capture(&self, sources: &[&Source], copies_all: bool) -> Saved<Vec<Volume>> {
        let names = Vec::from_iter(sources.iter().map(|it| it.name.clone()));
        self.progress
            .step(format!("reading {}", names.join(", ")), 0);
        let mut pieces = match self
            .cluster
            .capture_on(sources[0].node, names, copies_all)
            .await
        {
            Ok(pieces) => pieces,
            Err(error) => return Ok(Err(error)),
        };
        let (mut saved, mut open) = (Vec::<Volume>::new(), None);
        loop {
            open = match (pieces.next().await, open) {
                (Some(Err(error)), _) => return Ok(Err(error)),
                (Some(Ok(Piece::Alive)), open) => open,
                (Some(Ok(Piece::Done)), None) => return Ok(Ok(saved)),
                (Some(Ok(Piece::Begin(name, kind))), None) => {
                    let is_new = !saved.iter().any(|it| it.name == name && it.kind == kind);
                    let Some(source) = sources.iter().find(|it| it.name == name && is_new) else {
                        break;
                    };
                    let volume = Volume {
                        name,
                        node: source.node_name.clone(),
                        has_home: source.has_home,
                        kind,
                        at_ms: self.cluster.local.date_ms(),
                        archive: Archive::default(),
                    };
                    let is_second = kind == VolumeKind::Container
                        && saved.iter().any(|it| it.name == volume.name);
                    let file = format!(
                        "{}{}.tar",
                        volume.label().replace('/', "-"),
                        if is_second { ".container" } else { "" }
                    );
                    let size = self
                        .previous
                        .volumes
                        .iter()
                        .find(|it| it.archive.file == file)
                        .map_or(0, |it| it.archive.size);
                    self.progress
                        .step(format!("volume {}", volume.label()), size);
                    Some((
                        volume,
                        self.repository
                            .upload(&self.manifest.id, Part::Archive, &file)?,
                    ))
                }
                (Some(Ok(Piece::Data(bytes))), Some((volume, upload))) => {
                    self.progress.add(bytes.len());
                    Some((volume, upload.write(&bytes).await?))
                }
                (Some(Ok(Piece::End)), Some((volume, upload))) => {
                    saved.push(Volume {
                        archive: upload.finish().await?,
                        ..volume
                    });
                    None
                }
                _ => break,
            };
        }
        Ok(Err(ApiError::new(
            codes::UNAVAILABLE,
            "its node interrupted the transfer",
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_that_jobs_connect_form_one_group() {
        let set = |text: &str| BTreeSet::from_iter(text.split(' ').map(str::to_owned));
        assert_eq!(
            connected(["a b", "e", "c d", "b c"].map(set).into_iter()),
            ["e", "a b c d"].map(set)
        );
    }
}
