//! Limits client connections, in total and per IP address.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum number of concurrent connections. Further clients wait.
const MAX_CONNECTIONS: usize = 4_096;
/// Maximum number of connections per IP address, so that one client cannot lock out the others.
const MAX_PER_ADDRESS: usize = 1_024;

/// Counts open client connections, or HTTP/2 requests.
#[derive(Clone, Debug)]
pub(crate) struct ClientLimits {
    permit: Arc<Semaphore>,
    per_address: Arc<Mutex<BTreeMap<IpAddr, usize>>>,
}

/// A permit for one connection.
#[derive(Debug)]
pub(crate) struct ClientPermit {
    _permit: OwnedSemaphorePermit,
    per_address: Arc<Mutex<BTreeMap<IpAddr, usize>>>,
    address: Option<IpAddr>,
}

impl Default for ClientLimits {
    fn default() -> Self {
        Self {
            permit: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
            per_address: Arc::default(),
        }
    }
}

impl ClientLimits {
    /// Waits for a permit. `None` if the semaphore is closed.
    pub(crate) async fn acquire(&self) -> Option<ClientPermit> {
        let permit = Arc::clone(&self.permit).acquire_owned().await.ok()?;
        Some(self.unassigned(permit))
    }

    /// Takes a permit for an address without waiting. `None` if a limit is reached.
    pub(crate) fn try_acquire(&self, address: IpAddr) -> Option<ClientPermit> {
        let permit = Arc::clone(&self.permit).try_acquire_owned().ok()?;
        self.unassigned(permit).take(address)
    }

    fn unassigned(&self, permit: OwnedSemaphorePermit) -> ClientPermit {
        ClientPermit {
            _permit: permit,
            per_address: Arc::clone(&self.per_address),
            address: None,
        }
    }

    /// The number of permits in use.
    pub(crate) fn count(&self) -> usize {
        MAX_CONNECTIONS - self.permit.available_permits()
    }
}

impl ClientPermit {
    /// Assigns the permit to a client address. `None` if that address is at its limit.
    pub(crate) fn take(mut self, address: IpAddr) -> Option<Self> {
        let address = address.to_canonical();
        {
            let mut per_address = self
                .per_address
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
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
        let mut per_address = self
            .per_address
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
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
            inside.push(clients.acquire().await.unwrap().take(address).unwrap());
        }
        assert!(clients.acquire().await.unwrap().take(mapped).is_none());
        let other = "192.0.2.2".parse().unwrap();
        assert!(clients.acquire().await.unwrap().take(other).is_some());
        assert_eq!(clients.count(), MAX_PER_ADDRESS);
        inside.pop();
        assert!(clients.acquire().await.unwrap().take(mapped).is_some());
        drop(inside);
        assert!(clients.count() == 0 && clients.per_address.lock().unwrap().is_empty());
    }
}
