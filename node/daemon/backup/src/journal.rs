//! This node's results of backups and restores, in its data directory.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};
use starling_api::RestoreBackup;
use starling_local::identity::write_secret;
use starling_types::{NodeId, Time};

use crate::schedule::Record;

const FILE: &str = "journal.json";
const PENDING_FILE: &str = "restore.json";

/// Stored data depends on its fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Journal {
    pub record: Record,
    /// The result of the present run if the daemon exits before its end.
    pub interrupted: Option<Record>,
    /// The backup of the last restore that has left work to do, and the volumes that it has filled.
    pub restored: (String, BTreeSet<String>),
    /// The term of each of those volumes then. With another term it may have been deleted and created again.
    pub terms: BTreeMap<String, u32>,
}

/// A restore that has begun to change the cluster. The daemon continues it after a restart.
#[derive(Clone, Serialize, Deserialize)]
pub struct PendingRestore {
    /// It names its backup by ID, and has the key.
    pub request: RestoreBackup,
    pub author: String,
    pub began: Time,
    /// The nodes that get its volumes.
    pub nodes: Vec<NodeId>,
}

impl PendingRestore {
    pub fn read(data_dir: &Path) -> Option<Self> {
        let bytes = fs::read(data_dir.join("backup").join(PENDING_FILE)).ok()?;
        serde_json::from_slice(&bytes).ok()
    }

    pub fn write(&self, data_dir: &Path) -> io::Result<()> {
        let file = directory(data_dir)?.join(PENDING_FILE);
        write_secret(&file, &serde_json::to_vec(self)?).map_err(io::Error::other)
    }

    pub fn remove(data_dir: &Path) -> io::Result<()> {
        let dir = directory(data_dir)?;
        fs::remove_file(dir.join(PENDING_FILE))?;
        fs::File::open(dir)?.sync_all()
    }
}

/// Creates the private subdirectory of the data directory.
pub fn directory(data_dir: &Path) -> io::Result<PathBuf> {
    let dir = data_dir.join("backup");
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&dir)
        .map(|()| dir)
}

impl Journal {
    /// A lost journal is empty. The other admins have the record.
    pub fn read(data_dir: &Path) -> Self {
        let bytes = fs::read(data_dir.join("backup").join(FILE)).unwrap_or_default();
        let mut journal: Self = serde_json::from_slice(&bytes).unwrap_or_default();
        journal.record = journal.interrupted.take().unwrap_or(journal.record);
        journal
    }

    /// A failure is only logged, because a full disk must not prevent a backup.
    pub fn write(&self, data_dir: &Path) {
        let write = || {
            write_secret(&directory(data_dir)?.join(FILE), &serde_json::to_vec(self)?)
                .map_err(io::Error::other)
        };
        if let Err(error) = write() {
            tracing::warn!(%error, "cannot store the results of backups");
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_run_that_did_not_end_counts_after_a_restart() {
        let (dir, record) = (
            tempfile::tempdir().unwrap(),
            Record {
                target: "t".into(),
                ..Record::default()
            },
        );
        Journal {
            interrupted: Some(record.clone()),
            ..Journal::default()
        }
        .write(dir.path());
        assert_eq!(
            Journal::read(dir.path()),
            Journal {
                record,
                ..Journal::default()
            }
        );
    }
}
