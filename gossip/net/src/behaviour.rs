//! The libp2p behaviours of a node, and its swarm. The set is deliberately small, because each behaviour adds build
//! time and per-connection overhead.

#![expect(
    unreachable_code,
    reason = "libp2p's derive also forwards the events of behaviours that have none"
)]

use std::sync::Arc;
use std::time::Duration;

use libp2p::connection_limits::{self, ConnectionLimits};
use libp2p::identity::Keypair;
use libp2p::swarm::behaviour::toggle::Toggle;
use libp2p::swarm::{self, NetworkBehaviour, Swarm};
use libp2p::{dcutr, identify, mdns, ping, relay};

use crate::admission::Gate;
use crate::divert::Diversion;
use crate::router::Router;
use crate::{NetConfig, NetError, Pings, streams, upgrade};

/// Maximum number of connections per peer. Slow dials create one per address, and dead connections can linger.
const MAX_CONNECTIONS_PER_PEER: u32 = 16;

/// Maximum number of connections in total. It exceeds the number of links that a view needs; the engine closes the
/// others.
const MAX_CONNECTIONS: u32 = 2048;

/// Maximum number of pending handshakes in each direction.
const MAX_PENDING: u32 = 256;

const PING_INTERVAL: Duration = Duration::from_secs(15);
const PING_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval at which identify is repeated on a connection. Its content hardly changes, and libp2p's five minutes would
/// be a large part of a metered node's traffic.
const IDENTIFY_INTERVAL: Duration = Duration::from_secs(6 * 3600);

/// How long a connection stays open without streams. A link's stream keeps its connection open, so this closes the
/// redundant one of two simultaneous connections once no call uses it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of inbound streams in protocol negotiation on one connection.
const MAX_NEGOTIATING: usize = 64;

/// The protocols of a node. The limits must come first, so that no other behaviour starts on a denied connection.
#[derive(NetworkBehaviour)]
pub(crate) struct Behaviour {
    limits: connection_limits::Behaviour,
    pub(crate) streams: streams::Behaviour,
    /// A peer stops its pings when it finds that they are not supported.
    ping: Toggle<ping::Behaviour>,
    identify: identify::Behaviour,
    mdns: Toggle<mdns::tokio::Behaviour>,
    relay_server: relay::Behaviour,
    relay_client: relay::client::Behaviour,
    dcutr: dcutr::Behaviour,
}

/// The swarm of a node.
pub(crate) fn swarm(
    key: &Keypair,
    config: &NetConfig,
    router: &Arc<Router>,
    gate: &Arc<Gate>,
    diversion: Diversion,
) -> Result<Swarm<Behaviour>, NetError> {
    let me = key.public().to_peer_id();
    let limits = ConnectionLimits::default()
        .with_max_established_per_peer(Some(MAX_CONNECTIONS_PER_PEER))
        .with_max_established(Some(MAX_CONNECTIONS))
        .with_max_pending_incoming(Some(MAX_PENDING))
        .with_max_pending_outgoing(Some(MAX_PENDING));
    let ping = ping::Config::new()
        .with_interval(PING_INTERVAL)
        .with_timeout(PING_TIMEOUT);
    // Addresses are shared only in signed records, because on QUIC identify runs before admission.
    let identify = identify::Config::new("/starling/1".into(), key.public())
        .with_agent_version(config.agent.clone())
        .with_interval(IDENTIFY_INTERVAL)
        .with_hide_listen_addrs(true)
        .with_push_listen_addr_updates(false)
        .with_cache_size(0);
    let mdns = config
        .mdns
        .then(|| mdns::tokio::Behaviour::new(mdns::Config::default(), me));
    let mdns = mdns.and_then(|mdns| {
        mdns.inspect_err(
            |error| tracing::warn!(%error, "failed to start mDNS discovery on the local network"),
        )
        .ok()
    });
    let (circuits, relay_client) = relay::client::new(me);
    let behaviour = Behaviour {
        limits: connection_limits::Behaviour::new(limits),
        streams: streams::Behaviour::default(),
        ping: (config.pings == Pings::Enabled)
            .then(|| ping::Behaviour::new(ping))
            .into(),
        identify: identify::Behaviour::new(identify),
        mdns: mdns.into(),
        relay_server: crate::relay::server(me, router),
        relay_client,
        dcutr: dcutr::Behaviour::new(me),
    };
    let swarm = swarm::Config::with_tokio_executor()
        .with_idle_connection_timeout(IDLE_TIMEOUT)
        .with_max_negotiating_inbound_streams(MAX_NEGOTIATING);
    let transport = upgrade::transport(key, gate, circuits, diversion)?;
    let mut swarm = Swarm::new(transport, behaviour, me, swarm);
    // Clients reject a reservation from a relay that has no external address.
    swarm.add_external_address(crate::relay::placeholder());
    Ok(swarm)
}
