//! Content-addressed storage for files and directories. A content is a *list* of chunks, named by the BLAKE3 hash of
//! the list. A chunk is at most 1 MiB and is named by its own hash. Each chunk can therefore be verified on arrival
//! from any source, an interrupted transfer can resume, and chunks that two contents share are stored and sent once.
//!
//! ```text
//!   pack ── file or directory ──> list and chunks     store ── caches them up to a size limit
//!   place ── list and chunks ──> file or directory, confined to one target directory
//! ```
//!
//! All I/O is blocking, so async callers must use a separate thread. This crate does no networking. A general archive
//! format is unsuitable because its hash can be verified only after the whole archive has arrived.

// This crate does real disk I/O, and last-use times are compared with file timestamps, so it needs the system clock.
#![allow(clippy::disallowed_methods)]

mod archive;
mod beneath;
mod changes;
pub mod copy;
mod destination;
mod draft;
mod expand;
mod extents;
mod glob;
mod import;
mod index;
pub mod items;
mod list;
mod listing;
mod member;
mod normalize;
mod overlay;
mod pack;
mod place;
mod results;
pub mod script;
mod snapshot;
mod staging;
mod store;
pub mod task_dir;
mod tree;
mod untar;
mod walk;
mod whole;

use std::io;
use std::path::PathBuf;

pub use archive::{archive, unpack};
pub use destination::{Destination, Existing, PartialFile};
pub use glob::Pattern;
pub use import::Import;
pub use list::{CHUNK, Chunk, Kind, List, MAX_CHUNKS, MAX_LIST, digest};
pub use listing::{Entry, MAX_ENTRIES, MAX_LISTING, Node};
pub use normalize::{comment_header, normalize};
pub use pack::{Packed, pack, pack_bytes, pack_files, pack_glob, pack_matching};
pub use place::{Owner, Placing};
pub use results::{ResultStore, Results};
pub use snapshot::{Holes, Pass, Snapshot};
pub use staging::IdleFiles;
pub use store::{Hold, Store};
pub use tree::{Collision, Merge, Part, TAR_END, TreeFile, read_tree};
pub use untar::store_tar;

/// An error from packing, storing or placing content.
#[derive(Debug, thiserror::Error)]
pub enum ContentError {
    /// An I/O operation on a file or directory failed.
    #[error("cannot {what} `{}`: {source}", path.display())]
    Io {
        /// The operation, as a verb.
        what: &'static str,
        /// The path of the file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The file or directory cannot be transferred.
    #[error("`{}`: {problem}", path.display())]
    Unfit {
        /// The path of the file or directory.
        path: PathBuf,
        /// The reason, as text for the user.
        problem: String,
    },
    /// A list of items is invalid.
    #[error("{0}")]
    Items(String),
    /// The data is malformed or does not match its hash.
    #[error("{0} is corrupt: invalid format or hash mismatch")]
    Corrupt(&'static str),
    /// The chunk was not requested.
    #[error("unexpected chunk: it belongs to no content on this node")]
    Stray,
    /// The content is missing or incomplete.
    #[error("content {0} is missing or incomplete on this node")]
    Missing(String),
    /// The cache is full and nothing more can be evicted.
    #[error("the file cache is full: {needs} bytes needed, {used} of {bound} bytes in use")]
    Full {
        /// Bytes needed.
        needs: u64,
        /// Bytes in use that cannot be evicted.
        used: u64,
        /// Size limit of the cache, in bytes.
        bound: u64,
    },
    /// The disk is full.
    #[error("not enough disk space: {needs} bytes needed, {free} bytes available")]
    DiskFull {
        /// Bytes needed.
        needs: u64,
        /// Bytes available, excluding the reserve.
        free: u64,
    },
}

impl From<ContentError> for io::Error {
    fn from(error: ContentError) -> Self {
        Self::other(error)
    }
}

impl ContentError {
    /// As [`ContentError::io`], but recovers a `ContentError` that passed through I/O code.
    pub(crate) fn from_io(what: &'static str, path: impl Into<PathBuf>, source: io::Error) -> Self {
        let inner = source.downcast::<Self>();
        inner.unwrap_or_else(|source| match source.kind() {
            // Only a write fails in this way, so the fault is in the place to which the file was being copied.
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Self::io("write a copy of", path, source)
            }
            _ => Self::io(what, path, source),
        })
    }

    pub(crate) fn io(what: &'static str, path: impl Into<PathBuf>, source: io::Error) -> Self {
        Self::Io {
            what,
            path: path.into(),
            source,
        }
    }

    pub(crate) fn unfit(path: impl Into<PathBuf>, problem: impl Into<String>) -> Self {
        Self::Unfit {
            path: path.into(),
            problem: problem.into(),
        }
    }

    /// Whether the cause is a full disk.
    pub fn is_disk_full(&self) -> bool {
        match self {
            Self::DiskFull { .. } => true,
            Self::Io { source, .. } => source.kind() == io::ErrorKind::StorageFull,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_not_blamed_on_the_file_that_is_read() {
        let error = ContentError::from_io("read", "db/1", io::ErrorKind::StorageFull.into());
        assert!(
            error
                .to_string()
                .starts_with("cannot write a copy of `db/1`"),
            "{error}"
        );
    }
}
