//! Bounds the number of proxied connections, and reports the ones that wait or are refused.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::protocol::Load;

/// Maximum number of connections that wait at a limit.
const MAX_QUEUED: usize = 1_024;

/// A count of events, of which a flood must not flood the log.
#[derive(Debug, Default)]
pub(crate) struct Counter {
    total: AtomicU64,
    taken: AtomicU64,
}

impl Counter {
    /// Counts an event. Returns the total if the event should be logged.
    pub(crate) fn count(&self) -> Option<u64> {
        let total = self.total.fetch_add(1, Ordering::Relaxed) + 1;
        total.is_power_of_two().then_some(total)
    }

    /// The events since the last call.
    pub(crate) fn take(&self) -> u64 {
        let total = self.total.load(Ordering::Relaxed);
        total.saturating_sub(self.taken.fetch_max(total, Ordering::Relaxed))
    }
}

/// A limit on concurrent connections in one direction.
#[derive(Debug)]
pub struct ConnectionLimit {
    direction: &'static str,
    maximum: usize,
    permits: Arc<Semaphore>,
    queue: Semaphore,
    queue_timeout: Duration,
    queued: Counter,
    refused: Counter,
}

impl ConnectionLimit {
    /// For connections from this node's clients to any service.
    pub(crate) fn outbound() -> Self {
        Self::new("outbound", 4_096, Duration::from_secs(10))
    }

    /// For connections from other nodes to this node's tasks. They wait briefly, because another node may have room.
    pub fn inbound() -> Self {
        Self::new("inbound", 2_048, Duration::from_millis(500))
    }

    /// For clients that wait for a sleeping service.
    pub(crate) fn held() -> Self {
        Self::new("held", 1_024, Duration::ZERO)
    }

    fn new(direction: &'static str, maximum: usize, queue_timeout: Duration) -> Self {
        Self {
            direction,
            maximum,
            permits: Arc::new(Semaphore::new(maximum)),
            queue: Semaphore::new(MAX_QUEUED),
            queue_timeout,
            queued: Counter::default(),
            refused: Counter::default(),
        }
    }

    /// A permit for one connection; `None` if the queue is full or the wait too long.
    pub async fn acquire(&self) -> Option<OwnedSemaphorePermit> {
        if self.permits.available_permits() == 0
            && let Ok(_place) = self.queue.try_acquire()
        {
            if let Some(queued) = self.queued.count() {
                let (direction, maximum) = (self.direction, self.maximum);
                tracing::warn!(
                    direction,
                    maximum,
                    queued,
                    "a connection to a service waits: too many are open on this node"
                );
            }
            let permit = Arc::clone(&self.permits).acquire_owned();
            if let Ok(Ok(permit)) = timeout(self.queue_timeout, permit).await {
                return Some(permit);
            }
        }
        self.try_acquire()
    }

    /// A permit for one connection; `None` at the limit.
    pub(crate) fn try_acquire(&self) -> Option<OwnedSemaphorePermit> {
        let permit = Arc::clone(&self.permits).try_acquire_owned().ok();
        if permit.is_none()
            && let Some(refused) = self.refused.count()
        {
            let (direction, maximum) = (self.direction, self.maximum);
            tracing::warn!(
                direction,
                maximum,
                refused,
                "connection to a service refused: too many are open on this node"
            );
        }
        permit
    }

    pub(crate) fn open(&self) -> usize {
        self.maximum - self.permits.available_permits()
    }

    /// The open connections, and the counts since the last call.
    pub fn take_load(&self) -> Load {
        Load {
            open: self.open(),
            queued: self.queued.take(),
            refused: self.refused.take(),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn connections_beyond_the_limit_wait_in_a_bounded_queue_and_are_counted() {
        let limit = ConnectionLimit::new("inbound", 1, Duration::from_secs(1));
        let load = |open, queued, refused| Load {
            open,
            queued,
            refused,
        };
        let first = limit.acquire().await;
        let (second, ()) = tokio::join!(biased; limit.acquire(), async { drop(first) });
        assert!(second.is_some());
        assert_eq!(limit.take_load(), load(1, 1, 0));

        let all = join_all((0..MAX_QUEUED + 5).map(|_| limit.acquire())).await;
        assert!(all.iter().all(Option::is_none));
        drop(second);
        let waited = MAX_QUEUED as u64;
        assert_eq!(limit.take_load(), load(0, waited, waited + 5));
    }
}
