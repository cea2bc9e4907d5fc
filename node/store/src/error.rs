//! Store errors, each with the path and the remedy.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A failure to open the store or to save a batch. Cheap to clone, because all batches of a failed transaction get the
/// same error.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreError {
    /// Another process has locked the file.
    #[error("{0} is in use by another daemon: stop that one, or choose another --data-dir")]
    InUse(PathBuf),
    /// A newer version of Starling wrote the file.
    #[error(
        "{path} was written by a newer version of starling (format {found}; this version supports up to \
         {known}) and was not modified: run the newer version, or choose another --data-dir"
    )]
    Newer {
        /// The file.
        path: PathBuf,
        /// Its format.
        found: u64,
        /// The newest format that this version supports.
        known: u64,
    },
    /// The file is corrupt.
    #[error(
        "{path} is damaged ({problem}): restore it from a backup, or start the node once with --join-file and a token \
         from another node. A single node needs --recover instead, which moves the file aside and starts without its jobs"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// A description of the damage.
        problem: String,
    },
    /// No space is left.
    #[error("the disk that holds {0} is full: free some space on it")]
    DiskFull(PathBuf),
    /// The file system is read-only.
    #[error(
        "the file system of {0} is read-only, which can indicate a failing disk: check the disk and remount it \
         read-write, or choose another --data-dir"
    )]
    ReadOnly(PathBuf),
    /// The file or its directory may not be written.
    #[error(
        "permission denied to write {0}: change its owner or mode, or choose another --data-dir"
    )]
    Denied(PathBuf),
    /// Any other I/O error.
    #[error("cannot access {path}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: Arc<io::Error>,
    },
    /// The write queue is full.
    #[error("the disk is too slow: too many changes are waiting to be saved")]
    Busy,
    /// The store's thread is gone.
    #[error("the store is closed")]
    Closed,
}

impl StoreError {
    pub(crate) fn io(path: &Path, error: io::Error) -> Self {
        let path = path.to_owned();
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::DiskFull(path),
            io::ErrorKind::ReadOnlyFilesystem => Self::ReadOnly(path),
            io::ErrorKind::PermissionDenied => Self::Denied(path),
            // `UnexpectedEof` means that the file is truncated.
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => Self::Damaged {
                path,
                problem: error.to_string(),
            },
            _ => Self::Io {
                path,
                source: Arc::new(error),
            },
        }
    }

    pub(crate) fn redb(path: &Path, error: impl Into<redb::Error>) -> Self {
        match error.into() {
            redb::Error::DatabaseAlreadyOpen | redb::Error::LockProtocolMismatch => {
                Self::InUse(path.to_owned())
            }
            redb::Error::Io(error) => Self::io(path, error),
            other => Self::Damaged {
                path: path.to_owned(),
                problem: other.to_string(),
            },
        }
    }
}
