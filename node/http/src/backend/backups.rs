//! The daemon's side of the routes for backups.

use starling_api::{
    BackupKey, BackupProgress, BackupStatus, InitBackup, ItemStream, RestoreBackup, SelectBackup,
    SetBackup,
};

use super::projects::Response;

pub trait Backups: Send + Sync {
    fn init(&self, request: InitBackup) -> Response<'_, BackupKey>;
    fn set(&self, request: SetBackup) -> Response<'_, BackupStatus>;
    fn status(&self) -> Response<'_, BackupStatus>;
    fn list(&self) -> Response<'_, ItemStream<BackupProgress>>;
    fn run(&self) -> Response<'_, ItemStream<BackupProgress>>;
    fn verify(&self, request: SelectBackup) -> Response<'_, ItemStream<BackupProgress>>;
    /// `author` is the user's name in the history of projects.
    fn restore(&self, request: RestoreBackup, author: String) -> ItemStream<BackupProgress>;
}
