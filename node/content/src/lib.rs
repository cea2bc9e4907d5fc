//! Files and folders by what they hold. A content is a *list* of chunks, named by the BLAKE3 hash of
//! the list; a chunk is at most a MiB, named by its own hash. So each chunk can be checked when it
//! comes, from whomever it comes; a transfer that was cut goes on where it was; and what two contents
//! share is kept and sent once.
//!
//! ```text
//!   pack ── a file or folder ──> list and chunks        store ── keeps them within a bound
//!   place ── list and chunks ──> a file or folder, inside one folder and never outside
//! ```
//!
//! Files are blocking: whoever calls from async code does so on a thread of its own. The network is
//! somebody else's. A general archive format would not do: its hash says nothing until all of it is
//! here.

// It lives with the disk, and what was used when is told by the disk's own clock.
#![allow(clippy::disallowed_methods)]

mod archive;
mod beneath;
mod changes;
mod extents;
mod glob;
mod import;
mod index;
mod list;
mod listing;
mod member;
mod normalize;
mod pack;
mod place;
mod snapshot;
mod staging;
mod store;
mod walk;
mod whole;

use std::io;
use std::path::PathBuf;

pub use archive::{archive, unpack};
pub use glob::Pattern;
pub use import::Import;
pub use list::{CHUNK, Chunk, Kind, List, MAX_CHUNKS, MAX_LIST, digest};
pub use listing::{Entry, MAX_ENTRIES, MAX_LISTING, Node};
pub use normalize::{comment_header, normalize};
pub use pack::{Packed, pack, pack_bytes, pack_matching};
pub use place::{Owner, Placing};
pub use snapshot::{Holes, Pass, Snapshot};
pub use store::{Hold, Store};

/// Why content cannot be packed, kept or placed.
#[derive(Debug, thiserror::Error)]
pub enum ContentError {
    /// A file or folder could not be used.
    #[error("cannot {what} `{}`: {source}", path.display())]
    Io {
        /// What was tried.
        what: &'static str,
        /// On what.
        path: PathBuf,
        /// Why it failed.
        source: io::Error,
    },
    /// It cannot be shipped; the reason is for people.
    #[error("`{}`: {problem}", path.display())]
    Unfit {
        /// The file or folder.
        path: PathBuf,
        /// What is wrong with it.
        problem: String,
    },
    /// The bytes are not what their name says.
    #[error("{0} is not what its hash says")]
    Corrupt(&'static str),
    /// Nobody asked for this chunk.
    #[error("a chunk that belongs to no content that is known here")]
    Stray,
    /// It is not here, or not all of it.
    #[error("content {0} is not here")]
    Missing(String),
    /// All that could go from the cache has gone.
    #[error(
        "it takes {needs} bytes, and of the {bound} that the cache of files may have {used} are in use"
    )]
    Full {
        /// What it takes.
        needs: u64,
        /// What is in use, and cannot go.
        used: u64,
        /// The bound.
        bound: u64,
    },
    /// The disk has no room.
    #[error("it takes {needs} bytes, and the disk has {free} left")]
    DiskFull {
        /// What it takes.
        needs: u64,
        /// What is left, beyond what is kept free.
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
        inner.unwrap_or_else(|source| Self::io(what, path, source))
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

    /// Whether the disk took no more.
    pub fn is_disk_full(&self) -> bool {
        match self {
            Self::DiskFull { .. } => true,
            Self::Io { source, .. } => source.kind() == io::ErrorKind::StorageFull,
            _ => false,
        }
    }
}
