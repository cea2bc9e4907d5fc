//! The course of a restore. From its first change it belongs to the daemon: it outlasts its client and a restart.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use starling_api::{ApiError, BackupResult, RestoreBackup, codes};
use starling_backup::journal::PendingRestore;
use starling_backup::key::{self, Access};
use starling_backup::restores::Restorer;
use starling_engine::Engine;
use starling_sorted::SortedMap;
use starling_wire::NodeId;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::Restore;
use super::plan::Placement;
use crate::Cluster;
use crate::backups::maintenance::select;
use crate::backups::progress::Progress;

/// Maximum time for which a restore waits for the nodes of its volumes after a restart.
const NODES_TIMEOUT: Duration = Duration::from_mins(10);
/// Interval at which those nodes are checked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The reason why a restore is not complete.
fn failure(result: &Result<BackupResult, ApiError>) -> Option<String> {
    let result = match result {
        Ok(result) => result,
        Err(error) => return Some(error.to_string()),
    };
    let user = result.users.first();
    let user = user.map(|user| format!("the user {} has no credential yet", user.name));
    result.problems.first().cloned().or(user)
}

impl Cluster {
    /// Dropping the future cancels the restore only while it has changed nothing.
    pub(in crate::backups) async fn restore_backup(
        &self,
        request: RestoreBackup,
        author: String,
        progress: Progress,
    ) -> Result<BackupResult, ApiError> {
        progress.step("waiting for another operation", 0);
        let turn = Arc::clone(&self.local.backups.0.turn).lock_owned().await;
        let mut restore = self.open_backup(request, author, progress).await?;
        let placements = restore.plan().await?;
        let validated = self
            .validate(&restore.repository, &restore.manifest, &restore.progress)
            .await;
        validated.map_err(|error| {
            error.with_remedy("nothing was changed; --at selects another backup")
        })?;
        if restore.request.dry_run {
            restore.describe(&placements);
            return Ok(restore.result);
        }
        let (client, result) = oneshot::channel();
        starling_spawn::spawn(async move {
            let (cluster, restorer) = (restore.cluster.clone(), restore.restorer.clone());
            let result = restore.run(placements).await;
            cluster.end_restore(&restorer, &result).await;
            if let Err(unseen) = client.send(result) {
                cluster.note_unseen(&restorer, &unseen);
            }
            drop(turn);
        });
        result
            .await
            .map_err(|error| ApiError::internal(error.to_string()))?
    }

    /// Continues the restore that was in progress when the daemon ended, if there was one.
    pub(in crate::backups) async fn resume_restore(&self) {
        let _turn = self.local.backups.0.turn.lock().await;
        let Some(pending) = PendingRestore::read(&self.data_dir) else {
            return;
        };
        let restorer = Restorer {
            backup: pending.request.backup.id.clone().unwrap_or_default(),
            began: pending.began,
            author: pending.author,
        };
        let progress = Progress::default();
        *self.local.backups.0.restoring.lock() = Some((restorer.backup.clone(), progress.clone()));
        progress.step("waiting for the nodes of its volumes", 0);
        let resume = async {
            self.await_nodes(pending.nodes).await?;
            let author = restorer.author.clone();
            let mut restore = self.open_backup(pending.request, author, progress).await?;
            (restore.restorer, restore.is_resumed) = (restorer.clone(), true);
            restore.request.force = false;
            let placements = restore.plan().await?;
            restore.run(placements).await
        };
        let result = resume.await;
        self.end_restore(&restorer, &result).await;
        self.note_unseen(&restorer, &result);
    }

    async fn await_nodes(&self, nodes: Vec<NodeId>) -> Result<(), ApiError> {
        self.local.services.settle().await;
        let deadline = Instant::now() + NODES_TIMEOUT;
        while Instant::now() < deadline {
            let nodes = nodes.clone();
            let are_live = move |engine: &Engine| {
                let mut members = nodes.iter().map(|node| engine.gossip().member(node));
                members.all(|it| it.is_some_and(|it| it.state.is_live() && it.fixed.is_some()))
            };
            if self.local.read(are_live).await? {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
        let text = "a node that gets one of its volumes is unreachable";
        Err(ApiError::new(codes::UNAVAILABLE, text))
    }

    async fn open_backup(
        &self,
        request: RestoreBackup,
        author: String,
        progress: Progress,
    ) -> Result<Restore, ApiError> {
        progress.step("opening the repository", 0);
        let date = self.local.handle.trust().date();
        let start = move |engine: &Engine| engine.declarations().restore_start(date);
        let began = self.local.read(start).await?;
        let mut access = Access::parse(&request.key)?;
        let key = key::sealing_key(&request.key)?;
        access.repository = request.repository.clone().unwrap_or(access.repository);
        let repository = self.repository(access, false)?;
        let manifest = select(&repository, &request.backup).await?;
        Ok(Restore {
            cluster: self.clone(),
            restorer: Restorer {
                backup: manifest.id.clone(),
                began,
                author,
            },
            result: BackupResult {
                backups: vec![manifest.view()],
                ..BackupResult::default()
            },
            request,
            is_resumed: false,
            repository,
            key,
            manifest,
            stopped: SortedMap::new(),
            paused_jobs: Vec::new(),
            lost_projects: BTreeSet::new(),
            is_unfinished: false,
            progress,
        })
    }

    /// Leaves no service waiting for a restore that has ended.
    async fn end_restore(&self, restorer: &Restorer, result: &Result<BackupResult, ApiError>) {
        let restorer = restorer.clone();
        let cause = failure(result).unwrap_or_else(|| "the backup does not have it".to_owned());
        let cause = format!("{cause}; repeat `starling restore`");
        let abandon = move |engine: &Engine| restorer.abandon(engine.declarations(), &cause);
        // Without the engine the daemon is shutting down, and continues after its restart.
        let Ok(changes) = self.local.read(abandon).await else {
            return;
        };
        for change in changes {
            if let Err(error) = self.write(change).await {
                tracing::warn!(%error, "cannot record the failure of a restore");
            }
        }
        if let Err(error) = PendingRestore::remove(&self.data_dir) {
            tracing::warn!(%error, "cannot remove the record of a restore");
        }
        *self.local.backups.0.restoring.lock() = None;
    }

    /// Lets `status` report the failure of a restore whose client is gone.
    fn note_unseen(&self, restorer: &Restorer, result: &Result<BackupResult, ApiError>) {
        let (backup, cause) = (&restorer.backup, failure(result));
        tracing::info!(backup, ?cause, "a restore has ended without its client");
        *self.local.backups.0.restore_failure.lock() = cause.map(|cause| {
            format!(
                "the restore of backup {backup} is incomplete: {cause}; repeat `starling restore` on {}",
                self.me.label()
            )
        });
    }
}

impl Restore {
    async fn run(mut self, placements: Vec<Placement>) -> Result<BackupResult, ApiError> {
        let service = self.cluster.local.backups.clone();
        let mut pending = PendingRestore {
            request: self.request.clone(),
            author: self.restorer.author.clone(),
            began: self.restorer.began,
            nodes: placements.iter().map(|placement| placement.node).collect(),
        };
        pending.request.backup.id = Some(self.restorer.backup.clone());
        pending.write(&self.cluster.data_dir).map_err(|error| {
            ApiError::new(
                codes::STORAGE,
                format!("cannot record the restore: {error}"),
            )
            .with_remedy("nothing was changed; free disk space on this node")
        })?;
        *service.0.restore_failure.lock() = None;
        *service.0.restoring.lock() = Some((self.restorer.backup.clone(), self.progress.clone()));
        self.apply(placements).await?;
        if !self.is_unfinished && self.result.problems.is_empty() && self.result.users.is_empty() {
            // The volumes now get other data, which a later restore must report.
            service
                .change(|journal| (journal.restored, journal.terms) = Default::default())
                .await;
        }
        Ok(self.result)
    }
}
