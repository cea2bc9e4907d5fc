//! A node's durable state: keys and values in one redb file.
//!
//! One thread owns the file. It commits all batches that queued up during the previous commit in one durable
//! transaction, so durability costs one disk flush per group rather than per batch. If nothing is queued, a batch is
//! committed immediately.
//!
//! The engine decides what is saved; this crate treats it as bytes. A file written by a newer version is rejected and
//! not modified.

mod error;
mod lock;
mod open;
mod verify;
mod writer;

#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::{mpsc, oneshot};

pub use error::StoreError;
pub use lock::Lock;
use writer::{Request, Writer};

/// The file's name in a data directory.
pub const FILE: &str = "state.redb";

/// The format version that this program writes. Newer formats are rejected.
pub const FORMAT: u64 = 1;

/// Maximum number of queued batches.
pub const MAX_QUEUED: usize = 8192;

/// Changes that are saved atomically: for each key its new value, or `None` to remove it. The last change of a key
/// wins.
pub type Batch = Vec<(Vec<u8>, Option<Vec<u8>>)>;

/// All saved keys and values, ordered by key.
pub type Saved = Vec<(Vec<u8>, Vec<u8>)>;

/// A handle to the store. Clones share it. Dropping the last one blocks until all queued batches are committed.
#[derive(Clone, Debug)]
pub struct Store {
    writer: Arc<Writer>,
}

impl Store {
    /// Opens or creates the file at `path` and reads its contents. Blocks. The file is locked against other processes
    /// until the last handle is dropped.
    pub fn open(path: &Path) -> Result<(Self, Saved), StoreError> {
        let (file, saved) = open::open(path)?;
        let writer = Arc::new(Writer::start(file)?);
        Ok((Self { writer }, saved))
    }

    /// Commits `batch`, which is on disk when this returns. Batches are committed in submission order. Waits while the
    /// queue is full.
    ///
    /// After an error the batch is not in the store, unless the error came from the last flush to
    /// disk: then it may be there after a restart.
    pub async fn commit(&self, batch: Batch) -> Result<(), StoreError> {
        let (sender, answer) = oneshot::channel();
        let request = Request::new(batch, move |result| {
            let _ = sender.send(result);
        });
        let sent = self.writer.queue().send(request).await;
        sent.map_err(|_| StoreError::Closed)?;
        answer.await.map_err(|_| StoreError::Closed)?
    }

    /// Like [`Self::commit`], but returns immediately and calls `done` from the store's thread, in submission order.
    /// `done` must be quick. If the queue is full, `done` is called immediately with [`StoreError::Busy`], ahead of the
    /// queued batches, so a caller with several batches in flight must match results to batches.
    pub fn submit(
        &self,
        batch: impl Into<Arc<Batch>>,
        done: impl FnOnce(Result<(), StoreError>) + Send + 'static,
    ) {
        let request = Request::new(batch, done);
        match self.writer.queue().try_send(request) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(request)) => request.done(Err(StoreError::Busy)),
            Err(mpsc::error::TrySendError::Closed(request)) => {
                request.done(Err(StoreError::Closed));
            }
        }
    }

    /// How many transactions were committed since the file was opened: with group commit, fewer than
    /// batches.
    pub fn transactions(&self) -> u64 {
        self.writer.transactions().load(Ordering::Relaxed)
    }
}
