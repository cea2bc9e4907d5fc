//! Restores a backup. Nothing changes before the plan has no conflict and all archives have been read once.

mod jobs;
mod lifecycle;
mod plan;

use std::collections::BTreeSet;
use std::io::{self, Read};

use futures::StreamExt as _;
use starling_api::{
    AddUser, ApiError, BackupResult, CredentialKind, ProjectView, RestoreBackup, SetProject, codes,
};
use starling_backup::journal::{self, Journal};
use starling_backup::manifest::{Image, Manifest};
use starling_backup::restic::Repository;
use starling_backup::restores::Restorer;
use starling_backup::schedule::Settings;
use starling_content::{Hold, List, MAX_LIST, Store};
use starling_engine::{Command, Engine};
use starling_peer::backup::{Confidential, Filling};
use starling_peer::secrets::SecretId;
use starling_placement::fairness::DEFAULT_WEIGHT;
use starling_secrets::SealingKey;
use starling_sorted::SortedMap;
use starling_spec::labels::{INGRESS, INGRESS_GRANT};
use starling_wire::declared::{Name, RestoreState};
use starling_wire::{Digest, JobId, JobSpec, NodeId};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::calls::feed;
use super::progress::Progress;
use crate::Cluster;
use plan::Placement;

struct Restore {
    cluster: Cluster,
    request: RestoreBackup,
    restorer: Restorer,
    /// Whether it continues after a restart of the daemon. Users may have changed the cluster since its plan.
    is_resumed: bool,
    repository: Repository,
    key: SealingKey,
    /// The parts of the backup that are still to be restored.
    manifest: Manifest,
    /// The jobs that do not run afterwards although they ran at the time of the backup.
    stopped: SortedMap<Name, RestoreState>,
    /// The schedules without a project that are stopped until backups are resumed.
    paused_jobs: Vec<JobId>,
    /// The projects of which a volume could not be restored.
    lost_projects: BTreeSet<String>,
    /// Whether a repetition of the command would restore more.
    is_unfinished: bool,
    progress: Progress,
    result: BackupResult,
}

fn success_label(spec: &JobSpec) -> String {
    format!("result of job {}/{}", spec.project, spec.name)
}

pub(super) fn has_settings(project: &ProjectView) -> bool {
    project.weight != 1.0
        || !project.quota.is_empty()
        || !project.addresses.is_empty()
        || project.isolated
}

impl Cluster {
    /// The term of a volume's home, or 0 if it has none.
    async fn term_of(&self, volume: &str) -> Result<u32, ApiError> {
        let volume = volume.to_owned();
        let term = move |engine: &Engine| {
            let home = engine.volumes().find(|home| home.volume == volume);
            home.map_or(0, |home| home.term)
        };
        self.local.read(term).await
    }

    /// The term that a volume has once `node` is its home. The gossip of that term may arrive after the node's reply.
    async fn term_on(&self, volume: &str, node: NodeId) -> Result<u32, ApiError> {
        let volume = volume.to_owned();
        let term = move |engine: &Engine| {
            let home = engine.volumes().find(|home| home.volume == volume);
            home.map_or(1, |home| {
                home.term.saturating_add((home.node != Some(node)).into())
            })
        };
        self.local.read(term).await
    }
}

fn store_content(store: &Store, name: Digest, mut input: impl Read) -> io::Result<Hold> {
    let mut len = [0; 4];
    input.read_exact(&mut len)?;
    let mut list = vec![0; MAX_LIST.min(u32::from_be_bytes(len) as usize)];
    input.read_exact(&mut list)?;
    store.begin(name, &list)?;
    let hold = store.hold(name);
    for chunk in List::read(&list)?.chunks {
        let mut bytes = vec![0; chunk.len as usize];
        input.read_exact(&mut bytes)?;
        store.put(chunk.hash, &bytes)?;
    }
    Ok(hold)
}

impl Restore {
    fn is_whole(&self) -> bool {
        self.request.project.is_none() && self.request.volume.is_none()
    }

    /// Records the result of one part. The other parts continue after a failure.
    fn note<T>(&mut self, part: String, result: Result<T, ApiError>) -> bool {
        match &result {
            Ok(_) => self.result.restored.push(part),
            Err(error) => self.result.problems.push(format!("{part}: {error}")),
        }
        result.is_ok()
    }

    fn secret_names(&self) -> BTreeSet<String> {
        self.manifest
            .secrets
            .0
            .iter()
            .map(|it| format!("secret {}", it.id))
            .collect()
    }

    fn describe(&mut self, placements: &[Placement]) {
        let (manifest, secrets) = (&self.manifest, self.secret_names());
        let all = &mut self.result.restored;
        all.extend(
            manifest
                .projects
                .iter()
                .map(|it| format!("settings of project {}", it.name)),
        );
        all.extend(
            manifest
                .certificates
                .keys()
                .map(|it| format!("certificate {it}")),
        );
        all.extend(secrets);
        all.extend(
            manifest
                .images
                .values()
                .map(|it| format!("image {}", it.name)),
        );
        all.extend(placements.iter().map(Placement::label));
        all.extend(manifest.succeeded.iter().map(|it| success_label(&it.0)));
        all.extend(
            manifest
                .follows
                .keys()
                .map(|it| format!("follow of project {it}")),
        );
        all.extend(manifest.jobs.iter().map(|it| format!("job {}", it.name)));
    }

    async fn apply(&mut self, placements: Vec<Placement>) -> Result<(), ApiError> {
        self.progress.step("restoring settings", 0);
        for project in std::mem::take(&mut self.manifest.projects) {
            let set = self.set_project(&project).await;
            if !self.note(format!("settings of project {}", project.name), set) && project.isolated
            {
                self.skip_jobs("its project is not isolated", |it| {
                    it.project == project.name
                });
            }
        }
        // Before the secrets, some of which would order the certificates again.
        self.restore_certificates().await?;
        let mut holds = Vec::new();
        for (name, archive) in &self.manifest.contents {
            let name = name
                .parse()
                .map_err(|_| ApiError::not_found("content", name))?;
            match self
                .cluster
                .read_archive(
                    &self.repository,
                    archive,
                    ("restoring", &self.progress),
                    move |store, input| store_content(store, name, input),
                )
                .await
            {
                Ok(hold) => holds.push(hold),
                Err(error) => self.result.problems.push(error.to_string()),
            }
        }
        for (id, image) in std::mem::take(&mut self.manifest.images) {
            let loaded = self.load_image(&id, &image).await;
            if !self.note(format!("image {}", image.name), loaded) {
                self.skip_jobs("its image is missing", |it| {
                    it.containers()
                        .flat_map(|it| &it.resolved.ids)
                        .any(|it| it.id == id)
                });
            }
        }
        // The declarations refer to the files.
        if !holds.is_empty() {
            let flushed = self.cluster.contents.settle().await;
            flushed.map_err(|error| ApiError::new(codes::STORAGE, error.to_string()))?;
        }
        // A poll would deploy the restored secrets, so they come just before the hold.
        self.restore_secrets().await?;
        self.check_jobs().await;
        self.hold_users(&placements).await?;
        // After an interruption, a volume must not pass for restored because of an earlier restore.
        let forget = |journal: &mut Journal| {
            for placement in &placements {
                journal.restored.1.remove(&placement.journal_entry());
            }
        };
        self.cluster.local.backups.change(forget).await;
        for placement in placements {
            let filled = self.fill(&placement).await;
            if !self.note(placement.label(), filled) {
                self.skip_users_of(&placement.volume.name);
            }
        }
        self.record_successes().await;
        self.restore_jobs().await;
        if self.is_whole() {
            self.restore_settings().await?;
        }
        Ok(())
    }

    async fn restore_secrets(&mut self) -> Result<(), ApiError> {
        let renamed = self
            .cluster
            .local
            .secrets
            .restore_saved(&self.manifest.secrets.0, &self.key)
            .await?;
        self.result.restored.extend(self.secret_names());
        for spec in self.manifest.jobs.iter_mut().map(|it| &mut it.spec.0) {
            for secret in &mut spec.secrets {
                let id = secret.version.map(|version| SecretId {
                    project: spec.project.clone(),
                    name: secret.name.clone(),
                    version,
                });
                secret.version = id.map(|id| *renamed.get(&id).unwrap_or(&id.version));
            }
        }
        Ok(())
    }

    async fn set_project(&self, project: &ProjectView) -> Result<(), ApiError> {
        let (name, weight) = (
            project.name.clone(),
            (project.weight * f64::from(DEFAULT_WEIGHT)).round() as u32,
        );
        let quota = starling_placement::Amounts::from_iter(project.quota.clone());
        self.cluster
            .local
            .command(Command::SetProject {
                name,
                weight: Some(weight).filter(|it| *it != DEFAULT_WEIGHT),
                quota,
            })
            .await?;
        let change = SetProject {
            name: project.name.clone(),
            isolated: project.isolated,
            addresses: Some(project.addresses.clone()).filter(|it| !it.is_empty()),
            weight: None,
            quota: Default::default(),
            clear_quota: false,
        };
        self.cluster.change_project(change).await.map(drop)
    }

    async fn restore_certificates(&mut self) -> Result<(), ApiError> {
        let ingresses = |engine: &Engine| {
            let live = engine.gossip().members().filter(|it| {
                it.state.is_live() && engine.roster().granted(&it.node, INGRESS_GRANT)
            });
            Vec::from_iter(
                live.filter(|it| it.fixed.is_some_and(|it| it.labels.contains_key(INGRESS)))
                    .map(|it| it.node),
            )
        };
        let nodes = self.cluster.local.read(ingresses).await?;
        for (host, sealed) in std::mem::take(&mut self.manifest.certificates) {
            let pem = Confidential(
                String::from_utf8_lossy(&self.key.open(host.as_bytes(), &sealed.0)?).into_owned(),
            );
            let mut is_restored = false;
            for node in &nodes {
                is_restored |= self
                    .cluster
                    .certificate_to(*node, host.clone(), pem.clone())
                    .await
                    .is_ok();
            }
            match is_restored {
                true => self.result.restored.push(format!("certificate {host}")),
                false => {
                    self.is_unfinished = true;
                    self.result.notes.push(format!("no ingress node took the certificate for {host}; start one and repeat the command, or it is ordered again"));
                }
            }
        }
        Ok(())
    }

    async fn load_image(&self, id: &str, image: &Image) -> Result<(), ApiError> {
        self.progress.step(
            format!("restoring image {}", image.name),
            image.archive.size,
        );
        let (containers, (to, pieces)) = (self.cluster.contents.containers(), mpsc::channel(2));
        let (fed, loaded) = tokio::join!(
            feed(
                self.repository.download(&image.archive)?,
                to,
                &self.progress
            ),
            containers.import_image(ReceiverStream::new(pieces).boxed())
        );
        fed?;
        loaded.map_err(|error| {
            ApiError::new(codes::FAILED, error.to_string())
                .with_remedy("run the command on a node with a container runtime")
        })?;
        // A runtime with another kind of image store knows the image by another ID.
        let has_id = containers
            .inspect_image(id)
            .await
            .is_ok_and(|it| it.is_some());
        for name in self.manifest.image_names(id) {
            let named = containers
                .add_image_name(if has_id { id } else { &image.name }, name)
                .await;
            named.map_err(|error| {
                ApiError::new(codes::FAILED, format!("cannot name it {name}: {error}"))
            })?;
        }
        Ok(())
    }

    async fn fill(&self, placement: &Placement) -> Result<(), ApiError> {
        let volume = &placement.volume;
        self.progress.step(
            format!("restoring {}", placement.label()),
            volume.archive.size,
        );
        let filling = Filling {
            volume: volume.name.clone(),
            kind: volume.kind,
            size: volume.archive.size,
            force: placement.replaces_data,
            is_home: placement.becomes_home,
        };
        self.cluster
            .fill_on(
                placement.node,
                filling,
                self.repository.download(&volume.archive)?,
                &self.progress,
            )
            .await?;
        let term = match placement.becomes_home {
            true => self.cluster.term_on(&volume.name, placement.node).await?,
            false => self.cluster.term_of(&volume.name).await?,
        };
        let change = |journal: &mut Journal| {
            if journal.restored.0 != self.manifest.id {
                journal.restored = (self.manifest.id.clone(), BTreeSet::new());
                journal.terms.clear();
            }
            journal.restored.1.insert(placement.journal_entry());
            journal.terms.insert(volume.name.clone(), term);
        };
        self.cluster.local.backups.change(change).await;
        Ok(())
    }

    /// The settings of backups, users and nodes.
    async fn restore_settings(&mut self) -> Result<(), ApiError> {
        let cluster = &self.cluster;
        let paused_jobs = std::mem::take(&mut self.paused_jobs);
        match cluster.stored_settings().await? {
            Some(_) if paused_jobs.is_empty() => {}
            Some(mut settings) => {
                settings.plan.paused_jobs.extend(paused_jobs);
                cluster.store_settings(settings).await?;
            }
            None => {
                let access = self.repository.access.clone();
                let mut plan = cluster.new_plan(&access, self.manifest.policy.clone());
                (plan.is_paused, plan.paused_jobs) = (true, paused_jobs);
                let settings = Settings {
                    plan,
                    access,
                    recipient: self.key.public(),
                };
                cluster.store_settings(settings).await?;
                self.result.notes.push("backups are paused; run `starling backup resume` once this cluster replaces the original".to_owned());
            }
        }
        let (roster, now) = (
            std::sync::Arc::clone(&cluster.local.handle.roster().borrow()),
            cluster.local.handle.trust().date(),
        );
        if let Some(command) = self
            .manifest
            .ingress
            .as_ref()
            .filter(|_| roster.ingress().is_none())
        {
            self.result.notes.push(format!(
                "the ingress settings are not applied; run `{command}` once this cluster replaces the original"
            ));
        }
        let present = starling_trust::users::listed(&roster, now);
        for user in &self.manifest.users {
            let request = AddUser {
                name: user.name.clone(),
                access: user.access.clone(),
                token: user.kind == CredentialKind::Token,
                valid_for_ms: user
                    .expires_at_ms
                    .map(|at| at.saturating_sub(now.as_millis())),
                added_by: String::new(),
            };
            if request.valid_for_ms != Some(0) && present.iter().all(|it| it.name != user.name) {
                self.result.users.push(request);
            }
        }
        let write = || {
            let dir = journal::directory(&cluster.data_dir)?.join("nodes");
            std::fs::create_dir_all(&dir)?;
            for (name, node) in &self.manifest.nodes {
                let text = format!(
                    "# starling trust grant NODE {}\n{}",
                    starling_api::text::plain(&node.grant),
                    node.configuration
                );
                std::fs::write(dir.join(format!("{}.toml", name.replace('/', "-"))), text)?;
            }
            Ok::<_, io::Error>(dir)
        };
        match write() {
            Ok(dir) => self.result.notes.push(format!(
                "the configurations of the former nodes are not applied; they are in {} on {}",
                dir.display(),
                cluster.me.label()
            )),
            Err(error) => self.result.problems.push(format!(
                "cannot write the configurations of the former nodes: {error}"
            )),
        }
        Ok(())
    }
}
