//! Limits client connections, in total and per IP address.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use starling_sorted::SortedMap;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::http::idle::HttpConnections;
use crate::limit::Counter;
use crate::protocol::Load;

/// Maximum number of concurrent connections. A further client replaces an idle one, or waits.
const MAX_CONNECTIONS: usize = 4_096;
/// Time after which a waiting client looks for another idle connection.
const EVICTION_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of connections per IP address, so that one client cannot lock out the others.
const MAX_PER_ADDRESS: usize = 1_024;

/// Counts open client connections, or HTTP/2 requests.
#[derive(Clone, Debug)]
pub(crate) struct ClientLimits {
    pub(crate) connections: HttpConnections,
    maximum: usize,
    permit: Arc<Semaphore>,
    queued: Arc<Counter>,
    refused: Arc<Counter>,
    per_address: Arc<Mutex<SortedMap<IpAddr, usize>>>,
}

/// A permit for one connection.
#[derive(Debug)]
pub(crate) struct ClientPermit {
    _permit: OwnedSemaphorePermit,
    per_address: Arc<Mutex<SortedMap<IpAddr, usize>>>,
    address: Option<IpAddr>,
}

impl Default for ClientLimits {
    fn default() -> Self {
        Self::new(MAX_CONNECTIONS)
    }
}

impl ClientLimits {
    pub(crate) fn new(maximum: usize) -> Self {
        Self {
            connections: HttpConnections::default(),
            maximum,
            permit: Arc::new(Semaphore::new(maximum)),
            per_address: Arc::default(),
            queued: Arc::default(),
            refused: Arc::default(),
        }
    }

    /// Waits for a permit. `None` if the address is at its own limit.
    pub(crate) async fn acquire(&self, address: IpAddr) -> Option<ClientPermit> {
        if let Ok(permit) = Arc::clone(&self.permit).try_acquire_owned() {
            return self.assign(Some(permit), address);
        }
        if let Some(queued) = self.queued.count() {
            let maximum = self.maximum;
            tracing::warn!(
                maximum,
                queued,
                "the ingress is full; it closes idle connections, or clients wait"
            );
        }
        let mut permit = pin!(Arc::clone(&self.permit).acquire_owned());
        loop {
            self.connections.evict_oldest();
            if let Ok(permit) = timeout(EVICTION_INTERVAL, &mut permit).await {
                return self.assign(permit.ok(), address);
            }
        }
    }

    /// Takes a permit for an address without waiting. `None` if a limit is reached.
    pub(crate) fn try_acquire(&self, address: IpAddr) -> Option<ClientPermit> {
        self.assign(Arc::clone(&self.permit).try_acquire_owned().ok(), address)
    }

    fn assign(
        &self,
        permit: Option<OwnedSemaphorePermit>,
        address: IpAddr,
    ) -> Option<ClientPermit> {
        let permit = permit.and_then(|it| self.unassigned(it).take(address));
        if permit.is_none()
            && let Some(refused) = self.refused.count()
        {
            tracing::warn!(%address, refused, "ingress client refused: too many connections or requests are open");
        }
        permit
    }

    fn unassigned(&self, permit: OwnedSemaphorePermit) -> ClientPermit {
        ClientPermit {
            _permit: permit,
            per_address: Arc::clone(&self.per_address),
            address: None,
        }
    }

    /// Completes when no permit is in use.
    pub(crate) async fn all_closed(&self) {
        let _ = self.permit.acquire_many(self.maximum as u32).await;
    }

    /// The permits in use, and the counts since the last call.
    pub(crate) fn take_load(&self) -> Load {
        Load {
            open: self.count(),
            queued: self.queued.take(),
            refused: self.refused.take(),
        }
    }

    /// The number of permits in use.
    pub(crate) fn count(&self) -> usize {
        self.maximum - self.permit.available_permits()
    }
}

impl ClientPermit {
    /// Assigns the permit to a client address. `None` if that address is at its limit.
    fn take(mut self, address: IpAddr) -> Option<Self> {
        let address = address.to_canonical();
        {
            let mut per_address = self.per_address.lock();
            let count = per_address.entry(address).or_default();
            if *count >= MAX_PER_ADDRESS {
                return None;
            }
            *count += 1;
        }
        self.address = Some(address);
        Some(self)
    }
}

impl Drop for ClientPermit {
    fn drop(&mut self) {
        let Some(address) = self.address else { return };
        let mut per_address = self.per_address.lock();
        if let Some(count) = per_address.get_mut(&address) {
            *count -= 1;
            if *count == 0 {
                per_address.remove(&address);
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn connections_are_limited_per_address() {
        let clients = ClientLimits::default();
        let address: IpAddr = "192.0.2.1".parse().unwrap();
        let mapped: IpAddr = "::ffff:192.0.2.1".parse().unwrap();
        let mut inside = Vec::new();
        for _ in 0..MAX_PER_ADDRESS {
            inside.push(clients.acquire(address).await.unwrap());
        }
        assert!(clients.acquire(mapped).await.is_none());
        let other = "192.0.2.2".parse().unwrap();
        assert!(clients.acquire(other).await.is_some());
        let load = clients.take_load();
        assert_eq!((load.open, load.refused), (MAX_PER_ADDRESS, 1));
        inside.pop();
        assert!(clients.acquire(mapped).await.is_some());
        drop(inside);
        assert!(clients.count() == 0 && clients.per_address.lock().is_empty());
    }
}
