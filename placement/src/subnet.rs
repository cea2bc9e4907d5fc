//! Subnets, and the constraint that keeps a job with a floating address inside that address's subnet.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::constraint::{Constraint, Operator};

/// The label with the subnets in which a node can hold floating addresses, separated by commas.
pub const SUBNETS_LABEL: &str = "lan-subnets";
/// The key of the constraint that gives a job a floating address. No node has such a label, so older ones refuse the job.
pub const ADDRESS_KEY: &str = "floating-address";
/// Maximum length of a label's value, in bytes.
const MAX_LABEL: usize = 512;

/// An address with the length of its network's prefix. It is displayed as the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subnet {
    pub address: IpAddr,
    pub prefix: u8,
}

fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

impl Subnet {
    pub fn parse(text: &str) -> Option<Self> {
        let (address, prefix) = text.split_once('/')?;
        Some(Self {
            address: address.parse().ok()?,
            prefix: prefix.parse().ok()?,
        })
    }

    fn host_mask(self) -> u128 {
        let all = if self.address.is_ipv4() {
            u32::MAX.into()
        } else {
            u128::MAX
        };
        all.checked_shr(self.prefix.into()).unwrap_or(0)
    }

    /// Whether the prefix leaves no other address.
    pub fn is_single(self) -> bool {
        self.host_mask() == 0
    }

    /// Whether a machine in the subnet can have this address. The first and the last one are reserved.
    pub fn has_host(self, address: IpAddr) -> bool {
        let mask = self.host_mask();
        self.address.is_ipv4() == address.is_ipv4()
            && bits(self.address) & !mask == bits(address) & !mask
            && ![0, mask].contains(&(bits(address) & mask))
    }
}

impl fmt::Display for Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let network = bits(self.address) & !self.host_mask();
        match self.address {
            IpAddr::V4(_) => write!(f, "{}/{}", Ipv4Addr::from_bits(network as u32), self.prefix),
            IpAddr::V6(_) => write!(f, "{}/{}", Ipv6Addr::from_bits(network), self.prefix),
        }
    }
}

/// Parses an address that can float. The error is a message for users.
pub fn floating(text: &str) -> Result<IpAddr, &'static str> {
    let address: IpAddr = text
        .parse()
        .map_err(|_| "expected an IP address without a prefix length or port")?;
    let is_special = match address {
        IpAddr::V4(it) => it.is_broadcast() || it.is_link_local(),
        IpAddr::V6(it) => it.is_unicast_link_local() || it.to_ipv4_mapped().is_some(),
    };
    match is_special || address.is_loopback() || address.is_multicast() || address.is_unspecified()
    {
        true => Err("expected an ordinary address of the local network"),
        false => Ok(address),
    }
}

/// The constraint that gives a job a floating address.
pub fn constraint(address: IpAddr) -> Constraint {
    Constraint {
        key: ADDRESS_KEY.to_owned(),
        operator: Operator::Is,
        values: vec![address.to_string()],
    }
}

/// The floating address that a constraint asks for.
pub fn required(constraint: &Constraint) -> Option<IpAddr> {
    match (&*constraint.key, constraint.operator, &*constraint.values) {
        (ADDRESS_KEY, Operator::Is, [address]) => address.parse().ok(),
        _ => None,
    }
}

/// The items of a label that is a list.
pub fn listed<'a>(
    labels: &'a BTreeMap<String, String>,
    key: &str,
) -> impl Iterator<Item = &'a str> + use<'a> {
    labels.get(key).into_iter().flat_map(|it| it.split(','))
}

/// The value of a label with as many distinct items as fit. `None` if there are none.
pub fn list(items: impl IntoIterator<Item = impl ToString>) -> Option<String> {
    let mut text = String::new();
    for item in items.into_iter().map(|it| it.to_string()) {
        if text.len() + item.len() <= MAX_LABEL && text.split(',').all(|it| it != item) {
            text.extend([&item, ","]);
        }
    }
    text.pop().map(|_| text)
}

/// Whether a node with these labels can hold an address.
pub fn can_hold(labels: &BTreeMap<String, String>, address: IpAddr) -> bool {
    listed(labels, SUBNETS_LABEL)
        .filter_map(Subnet::parse)
        .any(|it| it.has_host(address))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_in_the_subnet_meets_the_constraint() {
        let own = [
            "192.168.1.7/24",
            "192.168.1.8/24",
            "fd00::7/64",
            "10.0.0.1/32",
            "10.1.0.1/200",
        ];
        let label = list(own.map(|it| Subnet::parse(it).unwrap())).unwrap();
        assert!(label.starts_with("192.168.1.0/24,fd00::/64,10."), "{label}");
        let labels = [(SUBNETS_LABEL.to_owned(), label)].into();
        let is_met = |address: &str| constraint(address.parse().unwrap()).met_by(&labels);
        assert!(is_met("192.168.1.50") && is_met("fd00::50"));
        for other in [
            "192.168.1.0",
            "192.168.1.255",
            "192.168.2.50",
            "fd01::50",
            "::c0a8:132",
            "10.0.0.1",
            "10.1.0.1",
        ] {
            assert!(!is_met(other), "{other}");
        }
    }

    #[test]
    fn special_addresses_cannot_float() {
        for text in [
            "",
            "a",
            "10.0.0.1/24",
            "10.0.0.1:53",
            "127.0.0.2",
            "0.0.0.0",
            "224.0.0.1",
            "fe80::1",
            "::ffff:10.0.0.1",
        ] {
            assert!(floating(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_list_fits_into_a_label() {
        assert_eq!(list([0; 0]), None);
        assert!((500..=MAX_LABEL).contains(&list(0..1_000).unwrap().len()));
    }
}
