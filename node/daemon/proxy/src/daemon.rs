//! The proxy's requests to its daemon, which may be absent.

use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use crate::protocol::{Answer, Notice, Question};

/// Maximum number of messages that wait for the daemon to read.
const QUEUE: usize = 1_024;
/// Maximum time for a daemon to appear and to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
pub(crate) const ABSENT: &str = "the node's daemon does not respond";

type Reply = Result<(Answer, Option<OwnedFd>), String>;

#[derive(Default)]
pub(crate) struct Daemon {
    outbox: watch::Sender<Option<mpsc::Sender<Notice>>>,
    pending: Mutex<HashMap<u64, oneshot::Sender<Reply>>>,
    asked: AtomicU64,
}

/// Forgets a question whose caller is gone.
struct Pending<'a>(&'a Daemon, u64);

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.0.pending.lock().remove(&self.1);
    }
}

impl Daemon {
    /// Returns the messages for a new daemon.
    pub(crate) fn attach(&self) -> mpsc::Receiver<Notice> {
        let (sender, receiver) = mpsc::channel(QUEUE);
        self.outbox.send_replace(Some(sender));
        receiver
    }

    /// Fails the open questions.
    pub(crate) fn detach(&self) {
        self.outbox.send_replace(None);
        self.pending.lock().clear();
    }

    pub(crate) fn is_attached(&self) -> bool {
        self.outbox.borrow().is_some()
    }

    /// Sends a message, unless the daemon is absent or slow.
    pub(crate) fn tell(&self, notice: Notice) {
        if let Some(outbox) = &*self.outbox.borrow() {
            let _ = outbox.try_send(notice);
        }
    }

    /// The error is a message for users.
    pub(crate) async fn ask(&self, question: Question) -> Reply {
        let asked = async {
            let mut outbox = self.outbox.subscribe();
            let outbox = outbox.wait_for(Option::is_some).await.ok()?.clone()?;
            let pending = Pending(self, self.asked.fetch_add(1, Ordering::Relaxed));
            let (sender, reply) = oneshot::channel();
            self.pending.lock().insert(pending.1, sender);
            outbox.send(Notice::Ask(pending.1, question)).await.ok()?;
            reply.await.ok()
        };
        let reply = timeout(ANSWER_TIMEOUT, asked).await.ok().flatten();
        reply.unwrap_or_else(|| Err(ABSENT.to_owned()))
    }

    pub(crate) fn answer(&self, number: u64, reply: Reply) {
        if let Some(caller) = self.pending.lock().remove(&number) {
            let _ = caller.send(reply);
        }
    }
}
