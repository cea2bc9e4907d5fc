//! The addresses that this node has assigned in one network.
//!
//! Clients such as nginx resolve a name once. An assignment is therefore saved, and lasts until the network is removed or
//! runs out of addresses.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use serde::{Deserialize, Serialize};
pub(crate) use starling_proxy::Ports;
use starling_sorted::{SortedMap, SortedSet};
use tokio::time::Instant;

use crate::addresses::Range;
use crate::endpoint::ServiceQuery;

/// Maximum number of ports per service.
pub(crate) const MAX_PORTS: usize = 64;
/// How long a service without tasks still resolves. After that, its address can be reassigned if no other is free.
const GRACE_PERIOD: Duration = Duration::from_mins(2);

/// The purpose of an address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Target {
    /// Proxies connections to a service.
    Service(ServiceQuery),
    /// Answers DNS queries, and forwards unknown names to these servers.
    Resolver(Vec<IpAddr>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Assignment {
    target: Target,
    /// Includes ports of earlier tasks, so that connections wait while a task is replaced.
    ports: Ports,
    /// When the service lost its last task.
    #[serde(skip)]
    absent_since: Option<Instant>,
}

impl Assignment {
    fn has_expired(&self, now: Instant) -> bool {
        self.absent_since
            .is_some_and(|since| now >= since + GRACE_PERIOD)
    }
}

/// The assignments of one network, in the form in which they are saved.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Assignments {
    network: String,
    addresses: SortedMap<Ipv4Addr, Assignment>,
}

impl Assignments {
    /// Decodes saved assignments. They are discarded if they are damaged, or if another network had this range.
    pub(crate) fn restore(saved: &[u8], network: &str, range: Range) -> Self {
        let saved = serde_json::from_slice::<Self>(saved).ok();
        let saved = saved.filter(|saved| saved.network == network);
        let mut addresses = saved.map(|saved| saved.addresses).unwrap_or_default();
        addresses.retain(|address, _| range.contains(*address));
        Self {
            network: network.to_owned(),
            addresses,
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Ipv4Addr, &Target, &Ports)> {
        let all = self.addresses.iter();
        all.map(|(address, assignment)| (*address, &assignment.target, &assignment.ports))
    }

    /// The address of a target, unless its service has had no task for [`GRACE_PERIOD`].
    pub(crate) fn resolve(&self, target: &Target, now: Instant) -> Option<Ipv4Addr> {
        let mut all = self.addresses.iter();
        let (address, assignment) = all.find(|(_, assignment)| assignment.target == *target)?;
        (!assignment.has_expired(now)).then_some(*address)
    }

    /// The address for a target: the one it has, a free one, or that of the service that has been absent longest.
    pub(crate) fn choose(&self, target: &Target, range: Range, now: Instant) -> Option<Ipv4Addr> {
        if let Some((address, ..)) = self.iter().find(|(_, known, _)| *known == target) {
            return Some(address);
        }
        let key = match target {
            Target::Service(query) => query.to_string(),
            Target::Resolver(servers) => format!("{servers:?}"),
        };
        let taken = self.addresses.keys().copied().collect();
        range.choose(&key, &taken).or_else(|| {
            let all = self.addresses.iter();
            all.filter(|(_, assignment)| assignment.has_expired(now))
                .min_by_key(|(_, assignment)| assignment.absent_since)
                .map(|(address, _)| *address)
        })
    }

    pub(crate) fn assign(&mut self, address: Ipv4Addr, target: Target) {
        let assignment = Assignment {
            target,
            ports: Ports::new(),
            absent_since: None,
        };
        self.addresses.insert(address, assignment);
    }

    /// Records the current ports of each service (`None` if it has no task). Returns whether the saved form changed.
    pub(crate) fn observe(
        &mut self,
        now: Instant,
        ports_of: impl Fn(&ServiceQuery) -> Option<Ports>,
    ) -> bool {
        let mut changed = false;
        for assignment in self.addresses.values_mut() {
            let Target::Service(query) = &assignment.target else {
                continue;
            };
            let Some(current) = ports_of(query) else {
                assignment.absent_since.get_or_insert(now);
                continue;
            };
            assignment.absent_since = None;
            let mut ports: SortedSet<_> = assignment.ports.union(&current).copied().collect();
            if ports.len() > MAX_PORTS {
                ports = current.into_iter().take(MAX_PORTS).collect();
            }
            changed |= ports != assignment.ports;
            assignment.ports = ports;
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::super::addresses::tests::network;
    use super::super::endpoint::Service;
    use super::*;
    use starling_wire::Transport;

    /// Has four addresses for names.
    fn range() -> Range {
        Range::of(&network("10.0.0.1", 28)).unwrap()
    }

    fn service(name: &str) -> Target {
        Target::Service(ServiceQuery::from(Service::Job {
            project: String::new(),
            name: name.to_owned(),
        }))
    }

    fn with(names: &[&str], now: Instant) -> Assignments {
        let mut table = Assignments::restore(b"", "shop", range());
        for name in names {
            let address = table.choose(&service(name), range(), now).unwrap();
            table.assign(address, service(name));
        }
        table
    }

    fn tcp(ports: impl IntoIterator<Item = u16>) -> Option<Ports> {
        let ports = ports.into_iter();
        Some(ports.map(|port| (Transport::Tcp, port)).collect())
    }

    #[test]
    fn addresses_and_ports_are_restored_for_the_same_network_only() {
        let now = Instant::now();
        let mut table = with(&["a", "b", "c"], now);
        assert!(table.observe(now, |_| tcp([80])));
        let saved = serde_json::to_vec(&table).unwrap();
        assert!(
            table
                .iter()
                .eq(Assignments::restore(&saved, "shop", range()).iter())
        );
        let elsewhere = Range::of(&network("10.0.1.1", 28)).unwrap();
        for (saved, network, range) in [
            (&saved[..], "zoo", range()),
            (&saved[..], "shop", elsewhere),
            (&saved[..20], "shop", range()),
        ] {
            let restored = Assignments::restore(saved, network, range);
            assert_eq!(restored.iter().count(), 0);
        }
    }

    #[test]
    fn a_service_keeps_its_address_however_long_it_is_down() {
        let now = Instant::now();
        let mut table = with(&["db"], now);
        let address = table.resolve(&service("db"), now);
        table.observe(now, |_| tcp([5432]));
        table.observe(now, |_| None);
        assert_eq!(
            table.resolve(&service("db"), now + GRACE_PERIOD / 2),
            address
        );
        let later = now + Duration::from_hours(24);
        assert_eq!(table.resolve(&service("db"), later), None);
        assert_ne!(table.choose(&service("web"), range(), later), address);
        assert!(!table.observe(later, |_| tcp([5432])));
        assert_eq!(table.resolve(&service("db"), later), address);
    }

    #[test]
    fn a_full_range_reassigns_only_the_address_of_an_absent_service() {
        let now = Instant::now();
        let mut table = with(&["a", "b", "c", "d"], now);
        let address = table.resolve(&service("c"), now);
        table.observe(now, |query| tcp([80]).filter(|_| query.to_string() != "c"));
        assert_eq!(table.choose(&service("e"), range(), now), None);
        assert_eq!(
            table.choose(&service("e"), range(), now + GRACE_PERIOD),
            address
        );
    }

    #[test]
    fn stale_ports_never_displace_current_ones() {
        let now = Instant::now();
        let mut table = with(&["ftp"], now);
        for port in 1_000..1_200 {
            table.observe(now, |_| tcp([21, port]));
            let (_, _, ports) = table.iter().next().unwrap();
            assert!(ports.len() <= MAX_PORTS && ports.is_superset(&tcp([21, port]).unwrap()));
        }
    }
}
