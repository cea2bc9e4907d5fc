//! The daemon's side of the routes for backups.

use async_trait::async_trait;
use starling_api::{
    ApiError, BackupKey, BackupProgress, BackupStatus, InitBackup, ItemStream, RestoreBackup,
    SelectBackup, SetBackup,
};

#[async_trait]
pub trait Backups: Send + Sync {
    async fn init_backups(&self, request: InitBackup) -> Result<BackupKey, ApiError>;
    async fn set_backups(&self, request: SetBackup) -> Result<BackupStatus, ApiError>;
    async fn backup_status(&self) -> Result<BackupStatus, ApiError>;
    async fn list_backups(&self) -> Result<ItemStream<BackupProgress>, ApiError>;
    async fn start_backup(&self) -> Result<ItemStream<BackupProgress>, ApiError>;
    async fn start_verification(
        &self,
        request: SelectBackup,
    ) -> Result<ItemStream<BackupProgress>, ApiError>;
    /// `author` is the user's name in the history of projects.
    fn start_restore(&self, request: RestoreBackup, author: String) -> ItemStream<BackupProgress>;
}
