//! Sites: groups of nodes with fast links between them, such as one home or one data centre.

use core::net::Ipv4Addr;

use starling_types::{NodeId, NodeStatic};

use crate::Gossip;
use crate::round_trip::RoundTrip;

/// The label that names a node's site. It overrides the measurement of links if both ends have it.
pub const SITE_LABEL: &str = "site";

/// Whether other sites can probably dial a node, because it has a host name or a public IPv4 address. Home routers
/// usually block connections to IPv6 addresses.
pub fn is_public(fixed: &NodeStatic) -> bool {
    let direct = fixed.addrs.iter().filter(|it| !it.contains("/p2p-circuit"));
    direct.map(|addr| addr.split('/').skip(1)).any(|mut parts| {
        match (parts.next(), parts.next().map(str::parse::<Ipv4Addr>)) {
            (Some("ip4"), Some(Ok(ip))) => {
                let is_carrier_nat = matches!(ip.octets(), [100, 64..128, ..]);
                !(ip.is_private() || ip.is_loopback() || ip.is_link_local() || is_carrier_nat)
            }
            (protocol, _) => protocol.is_some_and(|it| it.starts_with("dns")),
        }
    })
}

impl Gossip {
    /// Whether a member is known to be at another site than this node.
    pub fn is_remote(&self, node: &NodeId) -> bool {
        !self.share_site(&self.me, node)
    }

    /// Whether a live member is at another site.
    pub fn has_remote_members(&self) -> bool {
        let has_far_links = self.links.full && !self.longest_round_trip().is_zero();
        let may_differ = has_far_links || self.own.fixed.labels.contains_key(SITE_LABEL);
        let mut live = self.members().filter(|member| member.state.is_live());
        may_differ && live.any(|member| self.is_remote(&member.node))
    }

    /// Whether two members are at one site. Without labels, this node knows only which members are at its own.
    pub fn share_site(&self, a: &NodeId, b: &NodeId) -> bool {
        let label = |node| self.member(node)?.fixed?.labels.get(SITE_LABEL);
        // A large cluster measures only a few links, which would single out arbitrary members.
        let is_far =
            |node| self.links.full && self.links.round_trip(node).is_some_and(RoundTrip::is_far);
        match label(a).zip(label(b)) {
            Some((a, b)) => a == b,
            None => a == b || !(is_far(a) || is_far(b)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_host_names_and_public_ipv4_addresses_are_public() {
        for (addr, expected) in [
            ("/ip4/203.0.113.7/tcp/4310", true),
            ("/dns/vps.example.org/tcp/4310", true),
            ("/ip4/192.168.1.2/tcp/4310", false),
            ("/ip4/100.100.0.1/tcp/4310", false),
            ("/ip6/2001:db8::7/tcp/4310", false),
            ("/ip4/203.0.113.7/tcp/4310/p2p/x/p2p-circuit", false),
            ("", false),
        ] {
            let fixed = NodeStatic {
                addrs: vec![addr.to_owned()],
                ..NodeStatic::default()
            };
            assert_eq!(is_public(&fixed), expected, "{addr}");
        }
    }
}
