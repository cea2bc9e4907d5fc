//! The addresses at which admin nodes serve the API. They are not in the gossip records, so each node is asked.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{StreamExt as _, stream};
use parking_lot::{Mutex, MutexGuard};
use starling_api::{ApiError, ApiNode, MAX_API_NODES, codes};
use starling_engine::Engine;
use starling_engine::trust::Roster;
use starling_gossip::MemberState;
use starling_local::handle::Handle;
use starling_net::{HostPort, Net};
use starling_peer::call;
use starling_sorted::SortedMap;
use starling_wire::NodeId;

/// Age at which a request makes the node ask the others again.
const MAX_AGE: Duration = Duration::from_secs(30);
/// Maximum number of nodes that are asked at a time.
const CONCURRENT_REQUESTS: usize = 64;
/// Maximum time to ask all nodes.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of addresses that a node reports.
const MAX_ADDRESSES: usize = 3;

/// The TCP address of this node's API, if it has one.
#[derive(Clone, Debug, Default)]
pub struct ApiAddress {
    pub bound: Option<SocketAddr>,
    /// The hosts of `--advertise`.
    pub advertised: Vec<String>,
}

impl ApiAddress {
    /// The addresses for clients, as `HOST:PORT`.
    pub fn for_clients(&self, engine: &Engine) -> Vec<String> {
        let gossip = engine.gossip();
        let fixed = gossip.member(&gossip.me()).and_then(|member| member.fixed);
        self.choose(fixed.map_or(&[], |fixed| &fixed.addrs))
    }

    /// `peer_addresses` are the multiaddresses at which other nodes reach this one.
    fn choose(&self, peer_addresses: &[String]) -> Vec<String> {
        let Some(bound) = self.bound else {
            return Vec::new();
        };
        let direct = peer_addresses
            .iter()
            .filter(|it| !it.contains("p2p-circuit"));
        let own = direct.filter_map(|it| host_of(it)).map(str::to_owned);
        let mut hosts = match bound.ip() {
            ip if ip.is_loopback() => vec![ip.to_string()],
            ip if ip.is_unspecified() => self.advertised.iter().cloned().chain(own).collect(),
            ip => [&self.advertised[..], &[ip.to_string()]].concat(),
        };
        hosts.retain(|host| bound.is_ipv6() || !host.contains(':'));
        if hosts.is_empty() {
            hosts.push("localhost".to_owned());
        }
        let mut addresses = Vec::new();
        for host in hosts {
            let address = match host.contains(':') {
                true => format!("[{host}]:{}", bound.port()),
                false => format!("{host}:{}", bound.port()),
            };
            if !addresses.contains(&address) && addresses.len() < MAX_ADDRESSES {
                addresses.push(address);
            }
        }
        addresses
    }
}

/// The host names and IP addresses of `--advertise`.
pub fn advertised_hosts(advertised: &[HostPort]) -> Vec<String> {
    let hosts = advertised
        .iter()
        .map(|it| host_of(&it.multiaddr(0)).map(str::to_owned));
    hosts.flatten().collect()
}

fn host_of(multiaddress: &str) -> Option<&str> {
    multiaddress.split('/').nth(2)
}

/// The reason why other machines cannot use a credential for these nodes. A one-time line needs an address, while a
/// token also works with the listener of `starling open`.
pub(super) fn warning(nodes: &[ApiNode], is_token: bool) -> Result<Option<String>, ApiError> {
    let remedy = "set `api = \"0.0.0.0:7700\"` in the configuration of an admin node, and add the user again";
    let is_local = |address: &String| {
        let ip = address.parse().map(|it: SocketAddr| it.ip());
        address.starts_with("localhost:") || ip.is_ok_and(|ip: IpAddr| ip.is_loopback())
    };
    if nodes.is_empty() && !is_token {
        let refusal = ApiError::new(codes::INVALID, "no admin node serves the API over TCP");
        return Err(refusal.with_remedy(remedy));
    }
    let is_local = nodes.iter().flat_map(|node| &node.addresses).all(is_local);
    let problem =
        "no admin node serves the API to other machines, so the credential works only on a node";
    Ok(is_local.then(|| format!("{problem}; to change that, {remedy}")))
}

/// The last known addresses of the admin nodes.
pub(super) struct Directory {
    handle: Handle,
    net: Net,
    own: ApiAddress,
    known: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    addresses: SortedMap<NodeId, Vec<String>>,
    asked: Option<Instant>,
}

impl Directory {
    pub(super) fn new(handle: Handle, net: Net, own: ApiAddress) -> Self {
        let known = Mutex::default();
        Self {
            handle,
            net,
            own,
            known,
        }
    }

    fn known(&self) -> MutexGuard<'_, Cache> {
        self.known.lock()
    }

    /// The admins among `wanted`, and a few with known addresses. Never waits for other nodes.
    pub(super) fn nodes(self: &Arc<Self>, roster: &Roster, wanted: &[&str]) -> Vec<ApiNode> {
        let mut known = self.known();
        if known.asked.is_none_or(|at| at.elapsed() > MAX_AGE) {
            known.asked = Some(Instant::now());
            let directory = Arc::clone(self);
            starling_spawn::spawn(async move { directory.refresh().await });
        }
        let is_admin = |node: &NodeId| roster.member(node).is_some() && roster.is_admin(node);
        let mut nodes: Vec<_> = wanted
            .iter()
            .filter_map(|id| id.parse().ok())
            .filter(is_admin)
            .collect();
        for node in known.addresses.keys().copied().filter(is_admin) {
            if nodes.len() < MAX_API_NODES && !nodes.contains(&node) {
                nodes.push(node);
            }
        }
        let listed = |node: NodeId| {
            let addresses = known.addresses.get(&node).cloned();
            ApiNode::new(node.to_string(), addresses.unwrap_or_default())
        };
        nodes.into_iter().map(listed).collect()
    }

    /// Asks the reachable admin nodes. The others keep their last addresses.
    pub(super) async fn refresh(&self) {
        self.known().asked = Some(Instant::now());
        let own = self.own.clone();
        let read = self.handle.read(move |engine| {
            let (me, roster) = (engine.gossip().me(), engine.roster());
            let alive = engine
                .gossip()
                .members()
                .filter(|it| it.state == MemberState::Alive);
            let admins = alive
                .map(|it| it.node)
                .filter(|it| *it != me && roster.is_admin(it));
            (me, own.for_clients(engine), admins.collect::<Vec<_>>())
        });
        let Ok((me, addresses, admins)) = read.await else {
            return;
        };
        self.set(me, addresses);
        let ask = |node| async move {
            if let Ok(addresses) = starling_peer::ask(&self.net, node, &call::ApiAddresses).await {
                self.set(node, addresses);
            }
        };
        let asked = stream::iter(admins).for_each_concurrent(CONCURRENT_REQUESTS, ask);
        let _ = tokio::time::timeout(REFRESH_TIMEOUT, asked).await;
    }

    fn set(&self, node: NodeId, mut addresses: Vec<String>) {
        addresses.truncate(MAX_ADDRESSES);
        match addresses.is_empty() {
            true => self.known().addresses.remove(&node),
            false => self.known().addresses.insert(node, addresses),
        };
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_the_addresses_that_the_listener_covers() {
        let peers = [
            "/ip4/198.51.100.9/tcp/4310/p2p/x/p2p-circuit",
            "/dns/example.org/tcp/4310",
            "/ip6/fd00::1/tcp/4310",
            "/ip4/192.168.1.5/tcp/4310",
        ];
        let advertised = advertised_hosts(&["example.org:9".parse().unwrap()]);
        for (bound, expected) in [
            ("127.0.0.1:7700", "127.0.0.1:7700"),
            ("10.0.0.5:7700", "example.org:7700 10.0.0.5:7700"),
            ("0.0.0.0:7700", "example.org:7700 192.168.1.5:7700"),
            (
                "[::]:7700",
                "example.org:7700 [fd00::1]:7700 192.168.1.5:7700",
            ),
            ("none", ""),
        ] {
            let (bound, advertised) = (bound.parse().ok(), advertised.clone());
            let chosen = ApiAddress { bound, advertised }.choose(&peers.map(str::to_owned));
            assert_eq!(chosen.join(" "), expected);
        }
    }
}
