//! Ordered, durable writes. [`GroupCommit`] decides what to write and when, and the store writes it.

use starling_api::text::report;
use starling_engine::{Effect, GroupCommit, Save, Settled};
use starling_store::Store;
use starling_wire::Time;
use tokio::sync::mpsc;

/// The result of a transaction.
pub struct Stored {
    number: u64,
    pub(crate) result: Result<(), String>,
}

/// Changes waiting to be written to disk.
pub struct Journal {
    store: Store,
    commit: GroupCommit,
    done: mpsc::UnboundedSender<Stored>,
}

impl Journal {
    /// `memory` is the machine's memory in bytes, which bounds the unsaved changes.
    pub fn new(store: Store, memory: u64) -> (Self, mpsc::UnboundedReceiver<Stored>) {
        // Only one transaction is in flight, so the channel holds at most one result.
        let (done, receiver) = mpsc::unbounded_channel();
        let journal = Self {
            store,
            commit: GroupCommit::for_memory(memory),
            done,
        };
        (journal, receiver)
    }

    /// Queues saves. The `after` effects are released once the saves are durable, or immediately if there are none.
    pub(crate) fn save(&mut self, now: Time, saves: Vec<Save>, after: Vec<Effect>) -> Settled {
        self.commit.save(now, saves, after)
    }

    /// Submits the next transaction if one is due.
    pub(crate) fn write(&mut self, now: Time) {
        let Some(transaction) = self.commit.next(now) else {
            return;
        };
        let (number, done) = (transaction.number, self.done.clone());
        self.store.submit(transaction.rows, move |result| {
            let result = result.map_err(|error| report(&error));
            let _ = done.send(Stored { number, result });
        });
    }

    /// Handles the result of a transaction.
    pub(crate) fn stored(&mut self, now: Time, stored: Stored) -> Settled {
        self.commit.answered(now, stored.number, stored.result)
    }

    /// When [`Journal::write`] is due.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.commit.next_deadline()
    }

    /// The current write error, if any.
    pub(crate) fn failing(&self) -> Option<&str> {
        self.commit.failing()
    }

    pub(crate) fn hang_change(&mut self) -> Option<starling_engine::Input> {
        self.commit.hang_change()
    }

    /// Whether everything is on disk.
    pub(crate) fn is_idle(&self) -> bool {
        self.commit.is_idle()
    }

    /// Whether the unsaved changes exceed their memory limit.
    pub(crate) fn is_overfull(&self) -> bool {
        self.commit.is_overfull()
    }
}
