//! Links between nodes that cannot dial each other, with libp2p's circuit relay (v2) and hole punching (DCUtR).
//!
//! Every node relays for the peers that it has admitted. A node that has dialed a peer outside its own subnets may be
//! behind NAT or a firewall, and that peer evidently is not. The node reserves a slot there and publishes the address
//! `/p2p/RELAY/p2p-circuit`. Any member with a direct link to the relay can dial that address. A cluster on one LAN
//! makes no reservations.
//!
//! A circuit carries the same handshake and proof as a TCP connection, so the relay cannot read it. Both ends then try
//! to punch a direct connection, which `table.rs` prefers.

use std::sync::Arc;
use std::time::Duration;

use libp2p::core::ConnectedPoint;
use libp2p::core::transport::{ListenerId, PortUse};
use libp2p::multiaddr::Protocol;
use libp2p::swarm::ConnectionId;
use libp2p::{Multiaddr, PeerId, relay};
use starling_types::NodeId;

use crate::driver::{Driver, Wake};
use crate::router::Router;
use crate::{NetEvent, Pings, Route, addr};

/// Maximum number of reservations at public addresses, and separately at private ones. Otherwise peers in other
/// subnets of the same site could displace the only relay that other sites can reach.
const MAX_RESERVATIONS: usize = 2;

/// Number of reservation requests to a peer per link. Nodes of earlier versions refuse all of them.
const RESERVE_ATTEMPTS: u8 = 3;
const RESERVE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Maximum number of circuits through this node. A full mesh of 64 nodes has 2016 pairs.
const MAX_CIRCUITS: usize = 4096;
/// Maximum number of circuits of one peer, and of reservations at this node.
const MAX_PER_PEER: usize = 512;

/// The duration of reservations and circuits, which in effect end with their connection. A shorter reservation would
/// expire by the wall clock, which may be wrong on either side. libp2p panics beyond `u32::MAX` seconds.
const UNLIMITED: Duration = Duration::from_secs(u32::MAX as u64);

/// Interval at which a relayed connection is checked for a direct alternative.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Number of checks per direct dial on a node that saves traffic, after the first check.
const CHECKS_PER_QUIET_DIAL: u32 = 30;

/// Whether the nth check of a relayed connection dials the direct addresses.
fn dials_at_check(pings: Pings, nth: u32) -> bool {
    pings == Pings::Enabled || nth % CHECKS_PER_QUIET_DIAL == 1
}

/// Stands for a relay's address, which libp2p requires but does not use while the relay is connected.
pub(crate) fn placeholder() -> Multiaddr {
    Protocol::Memory(0).into()
}

/// The relay server. It serves only peers whose link is up, because on QUIC it runs before admission.
pub(crate) fn server(me: PeerId, router: &Arc<Router>) -> relay::Behaviour {
    let members_only = || -> Vec<Box<dyn relay::RateLimiter>> {
        let router = router.clone();
        vec![Box::new(move |peer: PeerId, _: &Multiaddr, _| {
            addr::node_of(&peer).is_some_and(|node| router.is_linked(node))
        })]
    };
    let config = relay::Config {
        max_reservations: MAX_PER_PEER,
        reservation_duration: UNLIMITED,
        reservation_rate_limiters: members_only(),
        max_circuits: MAX_CIRCUITS,
        max_circuits_per_peer: MAX_PER_PEER,
        max_circuit_duration: UNLIMITED,
        // No limit.
        max_circuit_bytes: 0,
        circuit_src_rate_limiters: members_only(),
        ..relay::Config::default()
    };
    let mut server = relay::Behaviour::new(me, config);
    server.set_status(Some(relay::Status::Enable));
    server
}

/// The relay that a circuit address names.
pub(crate) fn relay_of(addr: &Multiaddr) -> Option<NodeId> {
    let mut pairs = addr.iter().zip(addr.iter().skip(1));
    pairs.find_map(|pair| match pair {
        (Protocol::P2p(relay), Protocol::P2pCircuit) => addr::node_of(&relay),
        _ => None,
    })
}

/// A peer that this node could use as its relay.
#[derive(Clone, Copy)]
pub(crate) struct Candidate {
    /// Whether it was dialed at a public IP address.
    public: bool,
    attempts_left: u8,
}

/// A slot at a relay. It stays published while the relay is unreachable, until another relay replaces it, so that an
/// unstable link does not change the node's record.
pub(crate) struct Reservation {
    relay: NodeId,
    public: bool,
    /// `None` after the reservation was lost.
    listener: Option<ListenerId>,
    /// Whether the relay has ever accepted it.
    accepted: bool,
}

impl Driver {
    /// The route of a new connection to `node`.
    pub(crate) fn route_of(&self, node: NodeId, endpoint: &ConnectedPoint) -> Route {
        match endpoint {
            ConnectedPoint::Dialer { address: addr, .. }
            | ConnectedPoint::Listener {
                local_addr: addr, ..
            } if endpoint.is_relayed() => {
                // The address lacks the relay's ID if the reservation is on a connection that the relay dialed.
                let held = || self.reservations.iter().find(|it| it.listener.is_some());
                let relay = relay_of(addr).or_else(|| Some(held()?.relay));
                Route::Relayed(relay.unwrap_or(node))
            }
            // Only hole punching dials from the listening port.
            ConnectedPoint::Dialer {
                port_use: PortUse::Reuse,
                ..
            } => Route::Punched,
            _ => Route::Direct,
        }
    }

    /// Whether a peer that this node has dialed directly at `addr` should be its relay.
    pub(crate) fn candidate_at(&self, addr: &Multiaddr) -> Option<Candidate> {
        let ip = addr::socket(addr)?.ip();
        let has_no_address = self.published.lock().interfaces.is_empty();
        (has_no_address || !self.interfaces.is_on_link(ip)).then_some(Candidate {
            public: addr::is_public(ip),
            attempts_left: RESERVE_ATTEMPTS,
        })
    }

    /// The address at which libp2p opens circuits through `relay`, if a direct link to it is up.
    pub(crate) fn circuit_through(&self, relay: NodeId) -> Option<Multiaddr> {
        let peer = self.peers.get(&relay)?;
        let is_direct = !matches!(peer.active()?.route, Route::Relayed(_));
        let circuit = placeholder().with(Protocol::P2p(peer.id));
        is_direct.then(|| circuit.with(Protocol::P2pCircuit))
    }

    /// Requests reservations from candidates, up to the limit.
    pub(crate) fn reserve(&mut self) {
        let candidates = self.peers.iter().filter_map(|(&node, peer)| {
            let candidate = peer.candidate.filter(|it| it.attempts_left > 0)?;
            Some((node, candidate.public, self.circuit_through(node)?))
        });
        for (relay, public, circuit) in candidates.collect::<Vec<_>>() {
            let slots = &mut self.reservations;
            let same_kind = slots.iter().filter(|it| it.public == public).count();
            let is_lost = |it: &Reservation| it.public == public && it.listener.is_none();
            let slot = match slots.iter().position(|it| it.relay == relay) {
                Some(at) if slots[at].listener.is_some() => continue,
                Some(at) => Some(at),
                None if same_kind < MAX_RESERVATIONS => None,
                None if !slots.iter().any(is_lost) => continue,
                None => slots.iter().position(is_lost),
            };
            // The listener is never removed, because libp2p panics if its request is then still in flight.
            let Ok(listener) = self.swarm.listen_on(circuit) else {
                continue;
            };
            let reservation = Reservation {
                relay,
                public,
                listener: Some(listener),
                accepted: slot.is_some_and(|at| slots[at].relay == relay && slots[at].accepted),
            };
            match slot {
                Some(at) => slots[at] = reservation,
                None => slots.push(reservation),
            }
            if let Some(candidate) = self.candidate(relay) {
                candidate.attempts_left -= 1;
            }
        }
    }

    /// Whether the listener is a reservation at a relay.
    pub(crate) fn is_reservation(&self, listener: ListenerId) -> bool {
        self.reservations
            .iter()
            .any(|it| it.listener == Some(listener))
    }

    pub(crate) fn on_reserved(&mut self, relay: NodeId) {
        for reservation in &mut self.reservations {
            reservation.accepted |= reservation.relay == relay;
        }
        if let Some(candidate) = self.candidate(relay) {
            candidate.attempts_left = RESERVE_ATTEMPTS;
        }
        let accepted = self.reservations.iter().filter(|it| it.accepted);
        let circuits: Vec<String> = accepted
            .filter_map(|it| addr::peer_of(&it.relay))
            .map(|relay| Multiaddr::from(Protocol::P2p(relay)).with(Protocol::P2pCircuit))
            .map(|addr| addr.to_string())
            .collect();
        let before = std::mem::replace(&mut self.published.lock().circuits, circuits.clone());
        for addr in before.iter().filter(|addr| !circuits.contains(addr)) {
            self.emit(NetEvent::NotListening { addr: addr.clone() });
        }
        for addr in circuits.into_iter().filter(|addr| !before.contains(addr)) {
            self.emit(NetEvent::Listening { addr });
        }
    }

    pub(crate) fn on_reservation_lost(&mut self, listener: ListenerId) {
        for reservation in &mut self.reservations {
            reservation.listener.take_if(|it| *it == listener);
        }
        self.reservations
            .retain(|it| it.accepted || it.listener.is_some());
        self.wake_after(RESERVE_RETRY_DELAY, Wake::Reserve);
    }

    /// Retries the direct addresses while a relayed connection carries the link, and closes the connection once nothing
    /// uses it. DCUtR would keep it open forever.
    pub(crate) fn check_circuit(&mut self, connection: ConnectionId, nth: u32) {
        let Some(&node) = self.connections.get(&connection) else {
            return;
        };
        if !self.swarm.behaviour().streams.is_used(connection) {
            self.swarm.close_connection(connection);
            return;
        }
        let peer = self.peers.get(&node);
        let is_active = peer.is_some_and(|peer| peer.table.active() == Some(connection));
        if is_active && dials_at_check(self.pings, nth) {
            self.begin_dial(node);
        }
        self.wake_after(
            CHECK_INTERVAL,
            Wake::Circuit(connection, nth.wrapping_add(1)),
        );
    }

    fn candidate(&mut self, node: NodeId) -> Option<&mut Candidate> {
        self.peers.get_mut(&node)?.candidate.as_mut()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use futures::StreamExt;
    use libp2p::identity::Keypair;
    use libp2p::swarm::SwarmEvent;

    use super::*;
    use crate::admission::Gate;
    use crate::{ClusterSecret, NetConfig, behaviour};

    #[test]
    fn a_node_without_pings_retries_direct_addresses_twice_an_hour() {
        let dials = |pings| (1..=60).filter(|nth| dials_at_check(pings, *nth)).count();
        assert_eq!([Pings::Enabled, Pings::Disabled].map(dials), [60, 2]);
    }

    #[tokio::test]
    async fn a_connected_peer_without_a_proven_link_gets_no_reservation() {
        let config = NetConfig {
            key_seed: [1; 32],
            listen: vec!["/ip4/127.0.0.1/tcp/0".into()],
            mdns: false,
            advertise_loopback: true,
            agent: "test".into(),
            pings: Pings::Enabled,
        };
        let secret = Arc::new(ClusterSecret::from_bytes([2; 32]));
        let (net, _events, _calls) = crate::start(config.clone(), secret.clone()).await.unwrap();
        // A swarm without a driver connects but never proves a link, like a stranger on QUIC.
        let router = Router::new(Arc::default());
        let mut swarm = behaviour::swarm(
            &Keypair::generate_ed25519(),
            &config,
            &router,
            &Arc::new(Gate::new(secret)),
            Arc::default(),
        )
        .unwrap();
        let relay = Protocol::P2p(addr::peer_of(&net.node()).unwrap());
        let circuit = addr::parse(&net.listen_addrs()[0]).unwrap().with(relay);
        swarm.listen_on(circuit.with(Protocol::P2pCircuit)).unwrap();
        let reason = loop {
            match swarm.select_next_some().await {
                SwarmEvent::NewListenAddr { address, .. } => panic!("reserved {address}"),
                SwarmEvent::ListenerClosed { reason, .. } => break format!("{reason:?}"),
                _ => {}
            }
        };
        assert!(reason.contains("ResourceLimitExceeded"), "{reason}");
    }
}
