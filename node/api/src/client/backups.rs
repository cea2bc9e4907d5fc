//! Backups. Dropping a stream cancels its operation, except that of [`Client::back_up`].

use hyper::Method;
use hyper::body::Bytes;

use crate::{
    BackupKey, BackupProgress, BackupStatus, Client, ClientError, InitBackup, RestoreBackup,
    SelectBackup, SetBackup, Streamed,
};

type Progress = Result<Streamed<BackupProgress>, ClientError>;

impl Client {
    /// Creates a repository, and backs up to it from now on.
    pub async fn init_backups(&self, request: &InitBackup) -> Result<BackupKey, ClientError> {
        self.post("/v1/backups/init", Some(request)).await
    }

    /// Changes the settings of backups.
    pub async fn set_backups(&self, request: &SetBackup) -> Result<BackupStatus, ClientError> {
        self.post("/v1/backups/set", Some(request)).await
    }

    /// Returns the settings and the state of backups.
    pub async fn backup_status(&self) -> Result<BackupStatus, ClientError> {
        self.get("/v1/backups/status").await
    }

    /// Lists the backups in the repository.
    pub async fn backups(&self) -> Progress {
        self.stream_of(Method::GET, "/v1/backups", Bytes::new())
            .await
    }

    /// Makes a backup.
    pub async fn back_up(&self) -> Progress {
        self.stream_of(Method::POST, "/v1/backups/run", Bytes::new())
            .await
    }

    /// Reads the whole repository, and validates the archives of one backup.
    pub async fn verify_backup(&self, request: &SelectBackup) -> Progress {
        self.stream_of(Method::POST, "/v1/backups/verify", self.encoded(request)?)
            .await
    }

    /// Restores a backup.
    pub async fn restore_backup(&self, request: &RestoreBackup) -> Progress {
        self.stream_of(Method::POST, "/v1/backups/restore", self.encoded(request)?)
            .await
    }
}
