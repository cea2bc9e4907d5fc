//! The addresses that this node uses in a container network: those at the upper end, which container runtimes assign
//! last.

use std::net::Ipv4Addr;

use sha2::{Digest as _, Sha256};
use starling_exec::SharedNetwork;
use starling_sorted::SortedSet;

/// Maximum number of service addresses in a network. A small network gives up at most a quarter of its addresses.
const MAX_NAMES: u32 = 250;

/// The part of a network's address range that this node uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Range {
    /// The highest address, which the resolver uses.
    last: u32,
    /// The number of service addresses below `last`.
    names: u32,
}

impl Range {
    pub(crate) fn of(network: &SharedNetwork) -> Option<Self> {
        let size = 1_u64 << (32 - u32::from(network.prefix.min(32)));
        let size = u32::try_from(size).ok().filter(|size| *size >= 8)?;
        let broadcast = u32::from(network.gateway) | (size - 1);
        let last = broadcast - 1;
        let top: Vec<u32> = (last - (size / 4).min(MAX_NAMES)..=last).collect();
        // The longest run without a container's static address.
        let runs = top.split(|address| network.reserved.contains(&(*address).into()));
        let run = runs.max_by_key(|run| run.len())?;
        let (first, last) = (*run.first()?, *run.last()?);
        (first < last).then_some(Self {
            last,
            names: last - first,
        })
    }

    pub(crate) fn resolver(self) -> Ipv4Addr {
        self.last.into()
    }

    /// Whether an address is one of the service addresses.
    pub(crate) fn contains(self, address: Ipv4Addr) -> bool {
        (self.last - self.names..self.last).contains(&address.into())
    }

    /// The address for a name. It is derived from the name's hash, with linear probing if it is taken.
    pub(crate) fn choose(self, name: &str, taken: &SortedSet<Ipv4Addr>) -> Option<Ipv4Addr> {
        let first = number_of(name) % self.names;
        let turns = (0..self.names).map(|turn| (first + turn) % self.names);
        let mut free = turns.map(|at| Ipv4Addr::from(self.last - 1 - at));
        free.find(|address| !taken.contains(address))
    }
}

/// A hash that is stable across nodes and restarts.
pub(crate) fn number_of(text: &str) -> u32 {
    let digest = Sha256::digest(text);
    let first = digest.first_chunk();
    first.map_or(0, |first| u32::from_be_bytes(*first))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(in super::super) fn network(gateway: &str, prefix: u8) -> SharedNetwork {
        SharedNetwork::new("shop", gateway.parse().unwrap(), prefix)
    }

    #[test]
    fn static_addresses_are_left_to_their_containers() {
        let mut network = network("10.0.0.1", 24);
        network.reserved = [5, 200, 254].map(|last| [10, 0, 0, last].into()).into();
        let range = Range::of(&network).unwrap();
        assert_eq!(range.resolver(), Ipv4Addr::new(10, 0, 0, 253));
        assert!(range.contains([10, 0, 0, 201].into()) && !range.contains([10, 0, 0, 200].into()));
    }

    #[test]
    fn a_name_has_its_address_at_the_upper_end_of_the_network() {
        let range = Range::of(&network("172.18.0.1", 16)).unwrap();
        assert_eq!(range.resolver(), Ipv4Addr::new(172, 18, 255, 254));
        let db = range.choose("db", &SortedSet::new()).unwrap();
        assert_eq!(db.octets()[..3], [172, 18, 255]);
        assert_eq!(range.choose("db", &SortedSet::new()), Some(db));
        let other = range.choose("db", &[db].into()).unwrap();
        assert!(other != db && other != range.resolver());
    }

    #[test]
    fn a_small_network_keeps_most_addresses_for_containers() {
        let range = Range::of(&network("10.0.0.1", 28)).unwrap();
        assert_eq!(range.resolver(), Ipv4Addr::new(10, 0, 0, 14));
        let mut taken = SortedSet::new();
        while let Some(address) = range.choose("db", &taken) {
            taken.insert(address);
        }
        let expected = (10..14).map(|last| Ipv4Addr::new(10, 0, 0, last));
        assert_eq!(taken, expected.collect());
        assert_eq!(Range::of(&network("10.0.0.1", 30)), None);
        assert_eq!(Range::of(&network("10.0.0.1", 0)), None);
    }
}
