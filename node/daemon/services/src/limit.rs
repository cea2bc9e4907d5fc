//! Bounds the number of proxied connections, and reports the ones that are refused.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A limit on concurrent connections in one direction.
#[derive(Debug)]
pub struct ConnectionLimit {
    direction: &'static str,
    maximum: usize,
    permits: Arc<Semaphore>,
    refused: AtomicU64,
}

impl ConnectionLimit {
    /// For connections from this node's clients to any service.
    pub(crate) fn outbound() -> Self {
        Self::new("outbound", 4_096)
    }

    /// For connections from other nodes to this node's tasks.
    pub(crate) fn inbound() -> Self {
        Self::new("inbound", 2_048)
    }

    /// For clients that wait for a sleeping service.
    pub(crate) fn held() -> Self {
        Self::new("held", 1_024)
    }

    fn new(direction: &'static str, maximum: usize) -> Self {
        Self {
            direction,
            maximum,
            permits: Arc::new(Semaphore::new(maximum)),
            refused: AtomicU64::new(0),
        }
    }

    /// A permit for one connection; `None` at the limit.
    pub(crate) fn acquire(&self) -> Option<OwnedSemaphorePermit> {
        let permit = Arc::clone(&self.permits).try_acquire_owned().ok();
        if permit.is_none() {
            let refused = self.refused.fetch_add(1, Ordering::Relaxed) + 1;
            // A flood of connections must not flood the log.
            if refused.is_power_of_two() {
                tracing::warn!(
                    direction = self.direction,
                    maximum = self.maximum,
                    refused,
                    "connection to a service refused: too many are open on this node"
                );
            }
        }
        permit
    }

    pub const fn direction(&self) -> &'static str {
        self.direction
    }

    pub fn open(&self) -> usize {
        self.maximum - self.permits.available_permits()
    }

    /// Connections refused since the daemon started.
    pub fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_beyond_the_limit_are_refused_and_counted() {
        let limit = ConnectionLimit::new("inbound", 1);
        let first = limit.acquire();
        assert!(first.is_some() && limit.acquire().is_none());
        assert_eq!((limit.open(), limit.refused()), (1, 1));
        drop(first);
        assert!(limit.acquire().is_some());
        assert_eq!((limit.open(), limit.refused()), (0, 1));
    }
}
