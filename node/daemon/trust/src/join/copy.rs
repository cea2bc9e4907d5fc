//! The copy of the log in the data directory. Like the secret before it, the file lets a node that has lost its saved
//! state remain a member.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use starling_api::text::report;
use starling_gossip::trust::{Log, Mode};
use starling_local::handle::Handle;
use starling_local::identity::{CLUSTER_KEY, IdentityError, MEMBERS, remove_file, write_secret};
use starling_wire::trust::SignedEntry;
use starling_wire::{Signer, codec};

use super::Membership;

/// Maximum size of the file, in bytes. A full log is smaller.
const MAX_FILE: usize = 64 << 20;
/// Delay before a failed update is retried.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// The log in a data directory's file, unless the file is missing or damaged.
pub fn read_copy(dir: &Path, verifier: &dyn Signer) -> Option<Log> {
    let bytes = fs::read(dir.join(MEMBERS)).ok()?;
    let entries: Vec<SignedEntry> = codec::decode_shared(&bytes, MAX_FILE).ok()?;
    Log::from_entries(entries.first()?.hash(), &entries, verifier).ok()
}

/// Writes the log to the file unless it is empty, and then deletes the secret if the log is locked.
pub fn write_copy(dir: &Path, log: &Log) -> Result<(), IdentityError> {
    let path = dir.join(MEMBERS);
    if log.genesis().is_none() {
        return Ok(());
    }
    let bytes = codec::encode(&log.signed());
    if fs::read(&path).ok().as_ref() != Some(&bytes) {
        write_secret(&path, &bytes)?;
    }
    match log.roster().mode() {
        Mode::Locked => remove_file(&dir.join(CLUSTER_KEY)),
        _ => Ok(()),
    }
}

impl Membership {
    /// Updates the copies in memory and on disk after each change, until the engine stops.
    pub(super) async fn keep_copies(&self, handle: &Handle, dir: PathBuf) {
        let mut rosters = handle.roster();
        loop {
            rosters.mark_unchanged();
            let outcome = self.update_copies(handle, dir.clone()).await;
            if let Err(error) = &outcome {
                tracing::warn!(%error, "cannot copy the membership log; retrying");
            }
            tokio::select! {
                changed = rosters.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(RETRY_DELAY), if outcome.is_err() => {}
            }
        }
    }

    async fn update_copies(&self, handle: &Handle, dir: PathBuf) -> Result<(), String> {
        let log = handle.read(|engine| engine.trust_log().clone()).await;
        let log = Arc::new(log.map_err(|error| report(&error))?);
        *self.0.log.lock() = log.clone();
        let written = starling_spawn::spawn_blocking(move || write_copy(&dir, &log)).await;
        written
            .map_err(|error| report(&error))?
            .map_err(|error| report(&error))
    }
}
