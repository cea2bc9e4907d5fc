//! The configuration and the events of the network.

use std::time::Duration;

use starling_types::NodeId;

/// How to start the network of one node.
#[derive(Debug, Clone)]
pub struct NetConfig {
    /// The 32-byte secret seed of the node's Ed25519 key.
    pub key_seed: [u8; 32],
    /// The multiaddresses to listen on, for example `/ip4/0.0.0.0/tcp/4310`. May be empty: such a
    /// node only dials.
    pub listen: Vec<String>,
    /// Whether to announce the node on the local network and listen for others.
    pub mdns: bool,
    /// Whether [`crate::Net::listen_addrs`] includes addresses that other machines cannot reach
    /// (loopback, container bridges).
    pub advertise_loopback: bool,
    /// The agent string sent to peers, for example `starling/0.1.0`.
    pub agent: String,
    /// Whether connections are pinged.
    pub pings: Pings,
}

/// Whether connections are pinged, which measures them and closes those that have failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pings {
    /// Both ends ping every 15 s.
    Enabled,
    /// Neither end pings, so an idle connection causes no traffic, and relayed links rarely retry the direct addresses.
    /// The application must detect failed links.
    Disabled,
}

/// An event from the network to the application.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NetEvent {
    /// A link to the peer is admitted and usable; comes exactly once until `Down`.
    Up {
        /// The node at the other end.
        peer: NodeId,
    },
    /// The last link to the peer is gone. No frame of the peer comes before the next `Up`.
    Down {
        /// The node at the other end.
        peer: NodeId,
    },
    /// A frame from a peer whose link is up.
    Frame {
        /// The node that sent it.
        from: NodeId,
        /// The frame's payload.
        bytes: Vec<u8>,
    },
    /// A dial has failed. It was requested by [`crate::Net::dial`], or triggered by a frame or a call.
    DialFailed {
        /// The node that was dialed.
        peer: NodeId,
        /// Whether every address refused the connection, which means that the machine is up but the daemon is not.
        refused: bool,
        /// A human-readable reason.
        reason: String,
    },
    /// A node announced itself on the local network. It may belong to another cluster.
    Discovered {
        /// The node.
        peer: NodeId,
        /// Where it listens.
        addr: String,
    },
    /// This node rejected a peer, or was rejected by one. At most twenty are reported per second, but all are counted.
    Refused {
        /// The peer's address.
        addr: String,
        /// A human-readable reason.
        reason: String,
    },
    /// The node listens on the address now.
    Listening {
        /// The address.
        addr: String,
    },
    /// The node no longer listens on the address: the machine has lost it, or the listener failed.
    NotListening {
        /// The address.
        addr: String,
    },
}

/// How a link reaches its peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// One node dialed an address of the other.
    Direct,
    /// A direct connection through NAT or a firewall, made by hole punching.
    Punched,
    /// Through this member.
    Relayed(NodeId),
}

/// The state of the link to a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerStatus {
    /// The node at the other end.
    pub peer: NodeId,
    /// The route of the link, or `None` if no link is up.
    pub route: Option<Route>,
    /// The latest round-trip time of the link.
    pub rtt: Option<Duration>,
    /// The error at each address, if a dial has failed since the last link.
    pub error: Option<String>,
    /// The TCP addresses at which the peer may listen, that of the link first.
    pub sockets: Vec<std::net::SocketAddr>,
}

/// Maximum number of `Refused` events per second, so that a port scanner cannot crowd out other events.
pub(crate) const REFUSALS_PER_SECOND: u32 = 20;
