//! Backups of the cluster in a restic repository. `starling-backend` collects and restores their parts.
//!
//! ```text
//!   a run:  start marker ─▶ one snapshot per archive ─▶ manifest ─▶ check ─▶ retention
//! ```
//!
//! The manifest commits the run. `inventory`, `coverage`, `restores`, `retention` and `schedule` decide without I/O.

// Only the deterministic packages must avoid the clock and unseeded randomness.
#![allow(clippy::disallowed_methods)]

pub mod coverage;
pub mod inventory;
pub mod journal;
pub mod key;
pub mod manifest;
pub mod restic;
pub mod restores;
pub mod retention;
pub mod schedule;
#[cfg(test)]
mod schedules;

use std::io;

use starling_api::{ApiError, codes};

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error(
        "the program restic is not installed; install it on the node, for example with `apt install restic`"
    )]
    NoRestic,
    #[error(
        "the key does not open the repository; use the file that `starling backup init` wrote for it"
    )]
    WrongKey,
    #[error("the repository is in use or has a stale lock, which expires after 30 minutes")]
    Locked,
    #[error("restic failed: {0}")]
    Restic(String),
    #[error("restic was killed")]
    Killed,
    #[error("restic made no progress for too long")]
    Stalled,
    #[error("the repository is damaged: {0}")]
    Damaged(String),
    #[error("a backup has the format {0} of a later version; upgrade this node")]
    Format(u32),
    #[error("cannot run restic: {0}")]
    Io(#[from] io::Error),
}

impl From<BackupError> for ApiError {
    fn from(error: BackupError) -> Self {
        Self::new(codes::FAILED, error.to_string())
    }
}
