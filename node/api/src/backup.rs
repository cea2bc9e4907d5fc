//! Backups of the whole cluster in a restic repository.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{AddUser, Problem};

/// Settings of backups. Those that are omitted keep their values.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SetBackup {
    /// A cron pattern. Default: `0 3 * * *`.
    pub schedule: Option<String>,
    /// The time zone of the schedule and of `keep`. Default: UTC.
    pub time_zone: Option<String>,
    /// The backups to retain. Default: `3,7d,4w,12m`.
    pub keep: Option<String>,
    /// The admin node that runs restic, by name or ID prefix. Default: this node.
    pub node: Option<String>,
    /// The credentials for S3, as lines of `NAME=VALUE`.
    pub variables: Option<String>,
    /// Whether no backup is made and none is deleted.
    pub paused: Option<bool>,
}

/// A request to create a repository, and to back up to it from now on.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct InitBackup {
    /// An absolute directory, `sftp:USER@HOST:/PATH` or `s3:URL`.
    pub repository: String,
    /// The settings that differ from their defaults.
    pub settings: SetBackup,
    /// Whether to replace the present repository or its key.
    pub force: bool,
}

/// The result of creating a repository.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct BackupKey {
    /// The text of the key file. It is returned only once.
    pub key: String,
    /// The new settings.
    pub status: BackupStatus,
}

/// The settings and the state of backups.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct BackupStatus {
    /// The location of the repository.
    pub repository: String,
    /// The name of the node that runs restic.
    pub node: String,
    /// The cron pattern.
    pub schedule: String,
    /// Its time zone.
    pub time_zone: String,
    /// The backups to retain.
    pub keep: String,
    /// Whether backups are paused.
    pub paused: bool,
    /// The time of the next run, in milliseconds since 1970.
    pub next_at_ms: Option<u64>,
    /// The start of the last complete backup, in milliseconds since 1970.
    pub complete_at_ms: Option<u64>,
    /// The progress of the present run.
    pub running: Option<BackupProgress>,
    /// The reason why backups need attention.
    pub problem: Option<Problem>,
}

/// One backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct BackupView {
    /// Twelve hexadecimal digits.
    pub id: String,
    /// Its start, in milliseconds since 1970.
    pub at_ms: u64,
    /// The size of its archives in bytes, before deduplication and compression.
    pub size: u64,
    /// The names of its volumes.
    pub volumes: Vec<String>,
    /// The names of its services and schedules.
    pub jobs: Vec<String>,
    /// The parts that the run could not read, each with the cause. They make the backup partial.
    pub missing: Vec<String>,
    /// The data that backups do not cover, such as host directories.
    pub not_covered: Vec<String>,
}

/// Selects a backup. The default is the latest.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SelectBackup {
    /// The backup's ID.
    pub id: Option<String>,
    /// The latest time of its start, in milliseconds since 1970.
    pub at_ms: Option<u64>,
}

/// A request to restore a backup.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RestoreBackup {
    /// The text of the key file.
    pub key: String,
    /// The repository's location, if it differs from that in the key.
    pub repository: Option<String>,
    /// The backup.
    pub backup: SelectBackup,
    /// Restores only this project.
    pub project: Option<String>,
    /// Restores only this volume.
    pub volume: Option<String>,
    /// Another name for that volume.
    pub rename: Option<String>,
    /// The name of the node that replaces each former one.
    pub map: BTreeMap<String, String>,
    /// Whether to replace existing data.
    pub force: bool,
    /// Whether only to read the backup and list the changes.
    pub dry_run: bool,
}

/// The progress of an operation on backups.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct BackupProgress {
    /// The current step, for display.
    pub step: String,
    /// Bytes that this step has processed.
    pub bytes: u64,
    /// Bytes that it will process; 0 if that is unknown.
    pub total: u64,
    /// The result, in the last item.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub result: Option<BackupResult>,
}

/// The result of an operation on backups.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct BackupResult {
    /// The backup that was made, verified or restored; or all backups, oldest first.
    pub backups: Vec<BackupView>,
    /// The parts that were restored.
    pub restored: Vec<String>,
    /// The parts of the operation that failed, each with the cause.
    pub problems: Vec<String>,
    /// The steps that remain for the user.
    pub notes: Vec<String>,
    /// The backup's users that the cluster lacks. Adding one creates a new credential.
    pub users: Vec<AddUser>,
}
