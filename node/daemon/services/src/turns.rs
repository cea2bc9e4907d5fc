//! Finds the requests in a connection without parsing it. A turn lasts from the client's bytes to the server's next ones.

use std::sync::{Mutex, PoisonError};

use crate::meters::Counted;

/// The side of a connection that has sent bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sender {
    Client,
    Server,
}

/// Counts the turns of one connection.
pub(crate) struct TurnCounter {
    counted: Counted,
    /// Whether the server has yet to answer.
    open: Mutex<bool>,
}

impl TurnCounter {
    pub(crate) fn new(counted: Counted) -> Self {
        Self {
            counted,
            open: Mutex::default(),
        }
    }

    pub(crate) fn observe(&self, sender: Sender) {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        if sender == Sender::Client && !*open {
            self.counted.begin_turn();
        }
        *open = sender == Sender::Client;
    }
}
