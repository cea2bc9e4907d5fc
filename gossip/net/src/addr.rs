//! Validation of listen, dial and advertised addresses, and conversion between `NodeId` (the raw key) and libp2p's
//! `PeerId` (the key in a protobuf in a multihash). Invalid addresses are rejected here with a readable error, before
//! they reach a transport.

use std::net::{IpAddr, SocketAddr};

use libp2p::core::ConnectedPoint;
use libp2p::multiaddr::Protocol;
use libp2p::multihash::Multihash;
use libp2p::{Multiaddr, PeerId};
use parking_lot::{Mutex, MutexGuard};
use starling_types::NodeId;

use crate::{NetError, host, relay};

/// The prefix of a 32-byte Ed25519 public key in libp2p's protobuf encoding.
const KEY_PREFIX: [u8; 4] = [0x08, 0x01, 0x12, 0x20];

/// The multihash code of the identity function.
const IDENTITY: u64 = 0;

/// Name prefixes of container and VM bridge interfaces. Their addresses are not reachable from other machines.
const BRIDGES: [&str; 8] = [
    "docker", "br-", "veth", "virbr", "cni", "flannel", "podman", "lxcbr",
];

/// Checks that `addr` is an IP address and port that this build can listen on or dial. The error shows the expected
/// format.
pub fn check_addr(addr: &str) -> Result<(), NetError> {
    parse(addr).map(drop)
}

/// Whether a node's address leads through a relay. Such a node may be behind NAT or a firewall.
pub fn is_relay_addr(addr: &str) -> bool {
    addr.ends_with("/p2p-circuit")
}

/// The address without a trailing `/p2p/..`, if this build can listen on it.
pub(crate) fn parse(text: &str) -> Result<Multiaddr, NetError> {
    let bad = |problem: &str| NetError::BadAddress {
        addr: text.chars().take(200).collect(),
        problem: problem.to_owned(),
    };
    let addr: Multiaddr = text
        .trim()
        .parse()
        .map_err(|error| match text.contains('/') {
            true => bad(&format!("{error}")),
            false => bad("expected a multiaddress that starts with /ip4/ or /ip6/"),
        })?;
    let (addr, _) = split_peer(addr);
    let parts: Vec<Protocol<'_>> = addr.iter().collect();
    match parts.as_slice() {
        [
            Protocol::Dns(_) | Protocol::Dns4(_) | Protocol::Dns6(_) | Protocol::Dnsaddr(_),
            ..,
        ] => Err(bad(
            "a host name is not allowed here, so use the host's IP address",
        )),
        [Protocol::Ip4(_) | Protocol::Ip6(_), Protocol::Tcp(_)] => Ok(addr),
        #[cfg(feature = "quic")]
        [
            Protocol::Ip4(_) | Protocol::Ip6(_),
            Protocol::Udp(_),
            Protocol::QuicV1,
        ] => Ok(addr),
        #[cfg(not(feature = "quic"))]
        [Protocol::Ip4(_) | Protocol::Ip6(_), Protocol::Udp(_), ..] => {
            Err(bad("this build supports only TCP"))
        }
        [Protocol::Ip4(_) | Protocol::Ip6(_)] => {
            Err(bad("the port is missing (for example /tcp/4310)"))
        }
        [Protocol::Ip4(_) | Protocol::Ip6(_), Protocol::Tcp(_), ..] => {
            Err(bad("only /p2p/... may follow the TCP port"))
        }
        _ => Err(bad(
            "expected /ip4/ADDRESS/tcp/PORT or /ip6/ADDRESS/tcp/PORT",
        )),
    }
}

/// Parses an address for dialing `peer`. It must name a relay, or a specific host and port. It must not name another
/// node as the destination.
pub(crate) fn parse_dial(text: &str, peer: PeerId) -> Result<Multiaddr, NetError> {
    let (addr, named) = match text.trim().parse().map(split_peer) {
        Ok((addr, named)) if host::name_of(&addr).is_some() || relay::relay_of(&addr).is_some() => {
            (addr, named)
        }
        other => (parse(text)?, other.ok().and_then(|(_, named)| named)),
    };
    let bad = |problem: &str| {
        Err(NetError::BadAddress {
            addr: text.chars().take(200).collect(),
            problem: problem.to_owned(),
        })
    };
    if named.is_some_and(|named| named != peer) {
        return bad("its /p2p/ part names a different node");
    }
    match socket(&addr) {
        Some(socket) if socket.port() == 0 => bad("port 0 cannot be dialed"),
        Some(socket) if !is_dialable(socket.ip()) => {
            bad("a wildcard or multicast address cannot be dialed")
        }
        _ => Ok(addr),
    }
}

/// Whether the IP address denotes one machine.
pub(crate) const fn is_dialable(ip: IpAddr) -> bool {
    !ip.is_unspecified() && !ip.is_multicast()
}

/// Whether the IP address is outside the ranges for private networks.
pub(crate) const fn is_public(ip: IpAddr) -> bool {
    match ip {
        // 100.64.0.0/10 is for carrier-grade NAT, and is also used by VPNs.
        IpAddr::V4(ip) => !ip.is_private() && !matches!(ip.octets(), [100, 64..128, ..]),
        IpAddr::V6(ip) => !ip.is_unique_local(),
    }
}

/// Whether the address is IPv6 link-local. Every interface has one, including that of each container.
pub(crate) fn is_link_local(addr: &Multiaddr) -> bool {
    matches!(addr.iter().next(), Some(Protocol::Ip6(ip)) if ip.is_unicast_link_local())
}

/// The address without its trailing `/p2p/PEER`, and that peer.
pub(crate) fn split_peer(mut addr: Multiaddr) -> (Multiaddr, Option<PeerId>) {
    if let Some(Protocol::P2p(peer)) = addr.iter().last() {
        addr.pop();
        return (addr, Some(peer));
    }
    (addr, None)
}

/// The local address of a new connection. An outgoing one does not report it, so the routing table is asked.
pub(crate) fn local_ip(endpoint: &ConnectedPoint) -> Option<IpAddr> {
    let remote = match endpoint {
        ConnectedPoint::Listener { local_addr, .. } => {
            return Some(socket(local_addr)?.ip()).filter(|ip| !ip.is_unspecified());
        }
        ConnectedPoint::Dialer { address, .. } => socket(address)?,
    };
    let any = if remote.is_ipv4() {
        IpAddr::from([0_u8; 4])
    } else {
        IpAddr::from([0_u8; 16])
    };
    // Connecting a UDP socket sends nothing.
    let probe = std::net::UdpSocket::bind((any, 0)).ok()?;
    probe.connect(remote).ok()?;
    Some(probe.local_addr().ok()?.ip())
}

/// The IP address and port that the address begins with.
pub(crate) fn socket(addr: &Multiaddr) -> Option<SocketAddr> {
    let mut parts = addr.iter();
    let ip = match parts.next()? {
        Protocol::Ip4(ip) => IpAddr::V4(ip),
        Protocol::Ip6(ip) => IpAddr::V6(ip),
        _ => return None,
    };
    match parts.next()? {
        Protocol::Tcp(port) | Protocol::Udp(port) => Some(SocketAddr::new(ip, port)),
        _ => None,
    }
}

/// The socket address of a multiaddress that has only an IP address and a TCP port.
pub fn tcp_socket(text: &str) -> Option<SocketAddr> {
    let addr: Multiaddr = text.parse().ok()?;
    socket(&addr).filter(|_| is_tcp(&addr) && addr.iter().count() == 2)
}

/// Whether the address uses TCP.
pub(crate) fn is_tcp(addr: &Multiaddr) -> bool {
    addr.iter().any(|part| matches!(part, Protocol::Tcp(_)))
}

/// Converts a node ID to a libp2p peer ID.
pub(crate) fn peer_of(node: &NodeId) -> Option<PeerId> {
    let mut key = [0; 36];
    key[..4].copy_from_slice(&KEY_PREFIX);
    key[4..].copy_from_slice(&node.0);
    PeerId::from_multihash(Multihash::wrap(IDENTITY, &key).ok()?).ok()
}

/// Converts a libp2p peer ID to a node ID. Returns `None` if the key is not an Ed25519 key.
pub(crate) fn node_of(peer: &PeerId) -> Option<NodeId> {
    let hash: &Multihash<64> = peer.as_ref();
    let key = hash.digest().strip_prefix(&KEY_PREFIX)?;
    (hash.code() == IDENTITY).then_some(())?;
    Some(NodeId(key.try_into().ok()?))
}

/// The length of the common prefix of two addresses of one family.
fn common_bits(own: IpAddr, ip: IpAddr) -> Option<u32> {
    match (own, ip) {
        (IpAddr::V4(a), IpAddr::V4(b)) => Some((a.to_bits() ^ b.to_bits()).leading_zeros()),
        (IpAddr::V6(a), IpAddr::V6(b)) => Some((a.to_bits() ^ b.to_bits()).leading_zeros()),
        _ => None,
    }
}

/// A snapshot of this machine's network interfaces.
#[derive(Default)]
pub(crate) struct Interfaces {
    /// The addresses of container and virtual-machine bridges, and floating addresses.
    unadvertised: Vec<IpAddr>,
    /// The address and prefix length of every interface.
    subnets: Vec<(IpAddr, u8)>,
}

impl Interfaces {
    pub(crate) fn read() -> Self {
        let mut found = Self::default();
        let Ok(networks) = sysinfo::Networks::new_with_refreshed_list() else {
            return found;
        };
        for (name, network) in networks.iter() {
            let name = name.to_string_lossy();
            for ip in network.ip_networks() {
                found.subnets.push((ip.addr, ip.prefix));
                // A floating address stands alone inside a subnet of its interface.
                let is_floating = Some(ip.prefix.into()) == common_bits(ip.addr, ip.addr)
                    && network.ip_networks().iter().any(|it| {
                        it.addr != ip.addr
                            && common_bits(it.addr, ip.addr) >= Some(it.prefix.into())
                    });
                if is_floating || BRIDGES.iter().any(|bridge| name.starts_with(bridge)) {
                    found.unadvertised.push(ip.addr);
                }
            }
        }
        found
    }

    /// Whether other machines might reach the address.
    pub(crate) fn is_reachable(&self, addr: &Multiaddr) -> bool {
        socket(addr).is_some_and(|socket| {
            let ip = socket.ip();
            !ip.is_loopback()
                && !ip.is_unspecified()
                && !is_link_local(addr)
                && !self.unadvertised.contains(&ip)
        })
    }

    /// Whether packets to `ip` pass through no router.
    pub(crate) fn is_on_link(&self, ip: IpAddr) -> bool {
        let mut subnets = self.subnets.iter();
        ip.is_loopback()
            || subnets.any(|&(own, prefix)| common_bits(own, ip) >= Some(prefix.into()))
    }
}

/// The addresses at which peers can dial this node, shared by the driver and the handles.
#[derive(Default)]
pub(crate) struct Published(Mutex<OwnAddrs>);

/// The parts of [`Published`].
#[derive(Default)]
pub(crate) struct OwnAddrs {
    /// The addresses of this machine's interfaces, IPv4 first.
    pub(crate) interfaces: Vec<String>,
    pub(crate) advertised: Vec<String>,
    pub(crate) circuits: Vec<String>,
    /// Mapped addresses, each with the peer that has dialed it back.
    pub(crate) observed: Vec<(NodeId, String)>,
}

impl Published {
    pub(crate) fn lock(&self) -> MutexGuard<'_, OwnAddrs> {
        self.0.lock()
    }

    /// All addresses. Peers try only the first eight, so further interfaces and observed addresses come last. One
    /// interface comes first, because other programs take the first address for the one at which tasks listen.
    pub(crate) fn list(&self) -> Vec<String> {
        let own = self.lock();
        let (first, further) = own.interfaces.split_at(own.interfaces.len().min(1));
        let observed: Vec<String> = own.observed.iter().map(|(_, it)| it.clone()).collect();
        let mut all = Vec::new();
        for addr in [first, &own.advertised, &own.circuits, further, &observed].concat() {
            if !all.contains(&addr) {
                all.push(addr);
            }
        }
        all
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use libp2p::identity::Keypair;

    use super::*;

    #[test]
    fn node_and_peer_ids_are_two_names_of_one_key() {
        let key = Keypair::generate_ed25519();
        let peer = key.public().to_peer_id();
        let node = node_of(&peer).unwrap();
        assert_eq!(node.0, key.public().try_into_ed25519().unwrap().to_bytes());
        assert_eq!(peer_of(&node).unwrap(), peer);
        assert!(node_of(&PeerId::random()).is_none());
    }

    #[test]
    fn good_addresses_pass() {
        for addr in [
            "/ip4/0.0.0.0/tcp/4310",
            "/ip6/::/tcp/0",
            " /ip4/10.0.0.1/tcp/1 ",
        ] {
            check_addr(addr).unwrap();
        }
        let peer = PeerId::random();
        let with_peer = format!("/ip4/10.0.0.1/tcp/4310/p2p/{peer}");
        assert_eq!(
            parse(&with_peer).unwrap().to_string(),
            "/ip4/10.0.0.1/tcp/4310"
        );
        parse_dial(&with_peer, peer).unwrap();
        assert!(parse_dial(&with_peer, PeerId::random()).is_err());
    }

    #[test]
    fn errors_for_invalid_addresses_show_the_expected_format() {
        for invalid in [
            "",
            "10.0.0.1:4310",
            "/ip4/10.0.0.1",
            "/ip4/10.0.0.300/tcp/4310",
            "/ip4/10.0.0.1/tcp/99999",
            "/dns4/example.org/tcp/4310",
            "/ip4/10.0.0.1/tcp/80/ws",
            "/tcp/4310",
            "/memory/1",
        ] {
            let message = check_addr(invalid).unwrap_err().to_string();
            assert!(message.contains("/ip4/0.0.0.0/tcp/4310"), "{message}");
        }
        for invalid in [
            "/ip4/0.0.0.0/tcp/4310",
            "/ip4/10.0.0.1/tcp/0",
            "/ip4/224.0.0.1/tcp/5",
        ] {
            assert!(parse_dial(invalid, PeerId::random()).is_err(), "{invalid}");
        }
    }

    #[test]
    fn an_address_is_on_link_only_within_a_local_subnet() {
        let subnets = [("192.168.1.5", 24), ("10.0.0.1", 32), ("fd00:1::5", 64)];
        let interfaces = Interfaces {
            unadvertised: Vec::new(),
            subnets: subnets.map(|(ip, bits)| (ip.parse().unwrap(), bits)).into(),
        };
        let is_on_link = |ip: &str| interfaces.is_on_link(ip.parse().unwrap());
        assert!(
            ["192.168.1.200", "10.0.0.1", "fd00:1::9", "127.0.0.1"]
                .into_iter()
                .all(is_on_link)
        );
        assert!(
            !["192.168.0.5", "10.0.0.2", "fd00:2::5"]
                .into_iter()
                .any(is_on_link)
        );
    }

    #[test]
    fn local_only_addresses_are_not_reachable() {
        let interfaces = Interfaces {
            unadvertised: vec!["172.17.0.1".parse().unwrap()],
            subnets: Vec::new(),
        };
        let ok = |addr: &str| interfaces.is_reachable(&addr.parse().unwrap());
        assert!(ok("/ip4/192.168.1.5/tcp/4310") && ok("/ip6/2001:db8::1/tcp/4310"));
        assert!(!ok("/ip4/127.0.0.1/tcp/4310") && !ok("/ip6/::1/tcp/4310"));
        assert!(!ok("/ip4/172.17.0.1/tcp/4310") && !ok("/ip6/fe80::1/tcp/4310"));
    }
}
