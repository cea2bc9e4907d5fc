//! Finds the requests in a connection without parsing it. A turn lasts from the client's last byte to the server's next.

use parking_lot::Mutex;

use crate::meters::{Counted, PendingRequest};

/// The side of a connection that has sent bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sender {
    Client,
    Server,
}

/// Counts the turns of one connection.
pub(crate) struct TurnCounter {
    counted: Counted,
    /// Whether the server has yet to answer, and the timer of that request.
    open: Mutex<(bool, Option<PendingRequest>)>,
}

impl TurnCounter {
    pub(crate) fn new(counted: Counted) -> Self {
        Self {
            counted,
            open: Mutex::default(),
        }
    }

    pub(crate) fn observe(&self, sender: Sender) {
        let mut open = self.open.lock();
        match sender {
            Sender::Server => *open = (false, None),
            Sender::Client if open.0 => open.1.iter_mut().for_each(PendingRequest::restart),
            Sender::Client => *open = (true, self.counted.begin_turn()),
        }
    }
}
