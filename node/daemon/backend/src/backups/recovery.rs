//! Restores the volumes of a dead node on its replacement. That needs no key file, because volumes are not sealed.

use futures::StreamExt as _;
use starling_api::text::span;
use starling_api::{ApiError, BackupResult, SelectBackup, SetBackup, codes};
use starling_backup::manifest::Volume;
use starling_backup::schedule::Settings;
use starling_http::backend::backups::Backups as _;
use starling_peer::backup::{Filling, Operation, Recovery};
use starling_wire::NodeId;

use super::maintenance::select;
use super::progress::Progress;
use crate::Cluster;

impl Cluster {
    /// The time since a date, for messages.
    pub(crate) fn age_of(&self, at_ms: u64) -> String {
        span(self.local.date_ms().saturating_sub(at_ms))
    }

    /// Does nothing unless backups are set up. If the `old` node ran restic, its replacement takes that over.
    pub(crate) async fn recover_from_backup(
        &self,
        old: NodeId,
        recovery: Recovery,
        progress: &Progress,
    ) -> Result<BackupResult, ApiError> {
        let Some(state) = self.backup_state().await? else {
            return Ok(BackupResult::default());
        };
        let mut result = BackupResult::default();
        if state.plan.node == old {
            let change = SetBackup {
                node: Some(recovery.node.to_string()),
                ..SetBackup::default()
            };
            let remedy = format!(
                "repeat the command when the new node has restic and can reach {}",
                state.plan.repository
            );
            let moved = self.set_backups(change).await;
            moved.map_err(|error| error.with_remedy(remedy))?;
            result
                .restored
                .push("the task of making backups".to_owned());
        }
        let mut reports = self.on_runner(Operation::Recover(recovery)).await?;
        while let Some(report) = reports.next().await.transpose()? {
            progress.step(report.step, report.total);
            progress.add(usize::try_from(report.bytes).unwrap_or(usize::MAX));
            if let Some(mut recovered) = report.result {
                recovered.restored.splice(..0, result.restored);
                return Ok(recovered);
            }
        }
        Err(ApiError::new(
            codes::UNAVAILABLE,
            "the node that runs restic stopped responding",
        ))
    }

    /// Runs on the node that runs restic.
    pub(super) async fn recover(
        &self,
        settings: Settings,
        recovery: &Recovery,
        progress: &Progress,
    ) -> Result<BackupResult, ApiError> {
        progress.step("waiting for another operation", 0);
        let _turn = self.local.backups.0.turn.lock().await;
        progress.step("opening the repository", 0);
        let repository = self.repository(settings.access, false)?;
        let manifest = match select(&repository, &SelectBackup::default()).await {
            Err(error) if error.code == codes::NOT_FOUND => return Ok(BackupResult::default()),
            manifest => manifest?,
        };
        let mut wanted = Vec::new();
        for volume in &manifest.volumes {
            if self.is_to_recover(volume, recovery).await? {
                wanted.push(volume);
            }
        }
        let mut result = BackupResult::default();
        for volume in wanted {
            let name = &volume.name;
            progress.step(format!("restoring volume {name}"), volume.archive.size);
            let filling = Filling {
                volume: name.clone(),
                kind: volume.kind,
                size: volume.archive.size,
                // Its home is unreachable.
                force: volume.has_home,
                is_home: volume.has_home,
            };
            let archive = repository.download(&volume.archive)?;
            match self
                .fill_on(recovery.node, filling, archive, progress)
                .await
            {
                Ok(()) => result.restored.push(format!(
                    "volume {name}, from backup {}, which has data that is {} old",
                    manifest.id,
                    self.age_of(volume.at_ms)
                )),
                Err(error) => result.problems.push(format!("volume {name}: {error}")),
            }
        }
        Ok(result)
    }

    async fn is_to_recover(&self, volume: &Volume, recovery: &Recovery) -> Result<bool, ApiError> {
        if volume.has_home {
            let copied_ms = recovery.copies.get(&volume.name);
            return Ok(copied_ms.is_some_and(|copied_ms| *copied_ms < volume.at_ms));
        }
        // The former node had its own volume of this name, beside that of the home.
        Ok(volume.node == recovery.former_name
            && !self.has_data_on(recovery.node, volume.name.clone()).await?)
    }
}
