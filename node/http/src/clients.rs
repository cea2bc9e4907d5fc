//! Limits the TCP connections of each client address. A connection that has presented no credential is closed for a
//! newer one, so idle connections cannot keep a user out, not even one behind the same address.

use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use starling_api::authority::client_address;
use starling_sorted::SortedMap;
use tokio_util::sync::CancellationToken;

/// Maximum number of TCP connections.
const MAX_TOTAL: usize = 1024;
/// Maximum number of connections from one address.
const MAX_PER_ADDRESS: usize = 768;
/// Maximum number of those that have presented no credential.
const MAX_ANONYMOUS: usize = 256;

#[derive(Clone, Default)]
pub(crate) struct Clients(Arc<Mutex<Table>>);

#[derive(Default)]
struct Table {
    addresses: SortedMap<IpAddr, Connections>,
    next_id: u64,
}

#[derive(Default)]
struct Connections {
    /// Those without a credential, oldest first, each with the token that closes it.
    anonymous: SortedMap<u64, CancellationToken>,
    authenticated: usize,
}

impl Connections {
    fn len(&self) -> usize {
        self.anonymous.len() + self.authenticated
    }

    /// Closes the oldest connection without a credential, if there is one.
    fn evict(&mut self) -> Option<()> {
        self.anonymous.pop_first().map(|(_, token)| token.cancel())
    }
}

/// The place of one connection, which is free again when this is dropped.
pub(crate) struct Slot {
    clients: Clients,
    address: IpAddr,
    id: u64,
    /// Cancelled when the connection is evicted.
    pub(crate) evicted: CancellationToken,
}

impl Clients {
    /// Returns `None` if connections with credentials fill the limit.
    pub(crate) fn admit(&self, from: IpAddr) -> Option<Slot> {
        let (address, mut table) = (client_address(from), self.0.lock());
        let total: usize = table.addresses.values().map(Connections::len).sum();
        match table.addresses.get_mut(&address) {
            Some(own) if own.anonymous.len() >= MAX_ANONYMOUS || own.len() >= MAX_PER_ADDRESS => {
                own.evict()?
            }
            _ if total >= MAX_TOTAL => {
                // Of the addresses with the most, the one with the oldest connection loses it.
                let rank = |it: &&mut Connections| {
                    (it.anonymous.len(), it.anonymous.keys().next().map(|id| !id))
                };
                table.addresses.values_mut().max_by_key(rank)?.evict()?;
            }
            _ => {}
        }
        table.next_id += 1;
        let (id, evicted) = (table.next_id, CancellationToken::new());
        let own = table.addresses.entry(address).or_default();
        own.anonymous.insert(id, evicted.clone());
        let clients = self.clone();
        Some(Slot {
            clients,
            address,
            id,
            evicted,
        })
    }
}

impl Slot {
    /// Notes that the connection has presented a credential, and so keeps its place.
    pub(crate) fn keep(&self) {
        if let Some(own) = self.clients.0.lock().addresses.get_mut(&self.address)
            && own.anonymous.remove(&self.id).is_some()
        {
            own.authenticated += 1;
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut table = self.clients.0.lock();
        let Some(own) = table.addresses.get_mut(&self.address) else {
            return;
        };
        if own.anonymous.remove(&self.id).is_none() && !self.evicted.is_cancelled() {
            own.authenticated -= 1;
        }
        if own.len() == 0 {
            table.addresses.remove(&self.address);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn open(clients: &Clients, address: &str) -> Option<Slot> {
        clients.admit(address.parse().unwrap())
    }

    fn evicted(slots: &[Slot]) -> usize {
        slots.iter().filter(|it| it.evicted.is_cancelled()).count()
    }

    #[test]
    fn one_address_or_ipv6_network_displaces_only_its_own_connections() {
        let clients = Clients::default();
        let others = ["192.0.2.1", "2001:db8:0:1::1"].map(|it| open(&clients, it).unwrap());
        let user = open(&clients, "2001:db8::1").unwrap();
        user.keep();
        let flood = (0..2_000).map(|n| open(&clients, &format!("2001:db8::{n:x}:1")).unwrap());
        let flood: Vec<_> = flood.collect();
        assert_eq!(
            evicted(&flood[..2_000 - MAX_ANONYMOUS]),
            2_000 - MAX_ANONYMOUS
        );
        assert_eq!(evicted(&flood), 2_000 - MAX_ANONYMOUS);
        assert!(evicted(&others) == 0 && !user.evicted.is_cancelled());
        drop((others, user, flood));
        assert!(clients.0.lock().addresses.is_empty());
    }

    #[test]
    fn many_addresses_cannot_keep_a_new_client_out() {
        let clients = Clients::default();
        let flood = |count: usize| -> Vec<_> {
            (0..count)
                .map(|n| open(&clients, &format!("192.0.2.{}", n % 8)).unwrap())
                .collect()
        };
        let (first, client) = (flood(MAX_TOTAL), open(&clients, "198.51.100.1").unwrap());
        let second = flood(3_000);
        assert!(!client.evicted.is_cancelled());
        assert_eq!(evicted(&first) + evicted(&second), 3_001);
    }

    #[test]
    fn users_at_one_address_leave_places_for_others() {
        let clients = Clients::default();
        let users = |address| -> Vec<_> {
            std::iter::from_fn(|| open(&clients, address).inspect(Slot::keep)).collect()
        };
        let (first, second) = (users("::ffff:192.0.2.1"), users("192.0.2.2"));
        assert_eq!(
            [first.len(), second.len()],
            [MAX_PER_ADDRESS, MAX_TOTAL - MAX_PER_ADDRESS]
        );
        drop(second);
        assert!(open(&clients, "192.0.2.1").is_none() && open(&clients, "192.0.2.3").is_some());
    }
}
