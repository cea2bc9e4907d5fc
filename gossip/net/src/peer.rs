//! The driver's per-peer state: the current dial, the links, and the frames and calls that wait for a link.
//! [`Driver::settle`] runs after every change to a peer, and resolves all requests whose result is then known.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use libp2p::swarm::ConnectionId;
use libp2p::{Multiaddr, PeerId};
use starling_types::NodeId;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::Instant;

use crate::dialing::Dial;
use crate::driver::Driver;
use crate::guard::Stream;
use crate::outbox::Outbox;
use crate::refusal::Failure;
use crate::relay::Candidate;
use crate::streams::{Kind, Opened};
use crate::table::Table;
use crate::{NetEvent, PeerStatus, Route};

/// Maximum number of remembered peers. The least recently used peer without a link or a dial is evicted first.
const MAX_PEERS: usize = 4096;

/// Maximum number of calls to one peer that wait for a link.
const WAITING_CALLS: usize = 256;

/// Maximum number of concurrent calls from one peer.
const INCOMING_CALLS: usize = 64;

/// The driver's state for one peer.
pub(crate) struct Peer {
    pub(crate) id: PeerId,
    pub(crate) addrs: Vec<Multiaddr>,
    /// The last good IP addresses of the entries of `addrs` that have a host name.
    pub(crate) resolved: HashMap<Multiaddr, Vec<Multiaddr>>,
    pub(crate) candidate: Option<Candidate>,
    pub(crate) table: Table,
    pub(crate) links: HashMap<ConnectionId, Handle>,
    pub(crate) dial: Option<Dial>,
    /// A dial is to begin once the last connection is gone.
    pub(crate) dial_due: bool,
    /// The application is waiting for `Up` or `DialFailed`.
    pub(crate) awaits_result: bool,
    pub(crate) failure: Option<Failure>,
    /// The reason of the last `DialFailed` since a link was up.
    error: Option<String>,
    pub(crate) calls: Vec<Opened>,
    pub(crate) incoming: Arc<Semaphore>,
    pub(crate) live: Arc<AtomicUsize>,
    used: u64,
}

impl Peer {
    /// The link that frames and calls use.
    pub(crate) fn active(&self) -> Option<&Handle> {
        self.links.get(&self.table.active()?)
    }

    fn sockets(&self) -> Vec<SocketAddr> {
        // A peer dials from its listening port if it can.
        let link = self.active().map(|it| it.addr.clone());
        let known = self.addrs.iter().chain(self.resolved.values().flatten());
        let mut sockets = Vec::new();
        for socket in link
            .into_iter()
            .chain(known.map(ToString::to_string))
            .filter_map(|it| crate::addr::tcp_socket(&it))
        {
            if !sockets.contains(&socket) {
                sockets.push(socket);
            }
        }
        sockets
    }
}

/// The driver's end of a link.
pub(crate) struct Handle {
    pub(crate) ours: bool,
    pub(crate) addr: String,
    /// The address of this end, if it is known.
    pub(crate) local_ip: Option<std::net::IpAddr>,
    pub(crate) route: Route,
    /// The latest round-trip time.
    pub(crate) rtt: Option<Duration>,
    /// When the peer last asked to be dialed back.
    pub(crate) dialed_back: Option<Instant>,
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) start: Option<oneshot::Sender<()>>,
    /// Receives the link stream, while the peer has yet to open it.
    pub(crate) stream: Option<oneshot::Sender<Result<Stream, String>>>,
    pub(crate) early: Vec<Stream>,
}

impl Driver {
    pub(crate) fn on_call(&mut self, node: NodeId, opened: Opened) {
        let refuse = |opened: Opened, reason: &str| drop(opened.send(Err(reason.into())));
        if node == self.me {
            return refuse(opened, "the node cannot call itself");
        }
        let Some(peer) = self.peers.get_mut(&node) else {
            return refuse(opened, "no address is known for the node");
        };
        peer.calls.retain(|waiting| !waiting.is_closed());
        if peer.calls.len() >= WAITING_CALLS {
            return refuse(opened, "too many calls are waiting for a link");
        }
        peer.calls.push(opened);
        if peer.table.is_usable() {
            self.settle(node);
        } else {
            self.dial_on_demand(node);
        }
    }

    pub(crate) fn on_hang_up(&mut self, node: NodeId) {
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        peer.dial_due = false;
        peer.failure = Some(Failure::because("the link was closed by this node"));
        let acts = peer.table.hang_up();
        if peer.dial.take().is_some() {
            // This also closes established connections immediately, but it is the only way to cancel a dial.
            let _ = self.swarm.disconnect_peer_id(peer.id);
        }
        self.apply(node, acts);
        self.settle(node);
    }

    /// Updates dials, waiting calls and routes to match the state of the peer's links.
    pub(crate) fn settle(&mut self, node: NodeId) {
        let closing = self.closing.is_some();
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        if peer.dial_due && peer.dial.is_none() && peer.table.is_empty() && !closing {
            peer.dial_due = false;
            self.begin_dial(node);
        }
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        if let Some(active) = peer.table.active() {
            (peer.awaits_result, peer.dial_due, peer.failure) = (false, false, None);
            peer.error = None;
            for opened in std::mem::take(&mut peer.calls) {
                self.swarm
                    .behaviour_mut()
                    .streams
                    .open(peer.id, active, Kind::Call, opened);
            }
        } else if peer.dial.is_some() || !peer.table.is_empty() {
            self.router.wait(node);
        } else {
            self.give_up(node);
        }
    }

    /// Fails all waiting requests when there is no link and no dial in progress.
    fn give_up(&mut self, node: NodeId) {
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        let failure = peer
            .failure
            .take()
            .unwrap_or_else(|| Failure::because("the link was lost"));
        let awaits_result = std::mem::take(&mut peer.awaits_result);
        for opened in std::mem::take(&mut peer.calls) {
            let _ = opened.send(Err(failure.reason.clone()));
        }
        if awaits_result {
            peer.error = Some(failure.reason.clone());
        }
        if peer.addrs.is_empty() {
            self.peers.remove(&node);
            self.router.forget(node);
        } else {
            self.router.idle(node, awaits_result);
        }
        if awaits_result {
            self.stats.dials_failed.add(1);
            let Failure {
                refused, reason, ..
            } = failure;
            self.emit(NetEvent::DialFailed {
                peer: node,
                refused,
                reason,
            });
        }
    }

    pub(crate) fn statuses(&self) -> Vec<PeerStatus> {
        let status = |(&node, peer): (&NodeId, &Peer)| PeerStatus {
            peer: node,
            route: peer.active().map(|link| link.route),
            rtt: peer.active().and_then(|link| link.rtt),
            error: peer.error.clone(),
            sockets: peer.sockets(),
        };
        self.peers.iter().map(status).collect()
    }

    /// Returns the peer's entry, creating it if necessary. Returns `None` if the table is full.
    pub(crate) fn peer(&mut self, node: NodeId, id: PeerId) -> Option<&mut Peer> {
        if !self.peers.contains_key(&node) && self.peers.len() >= MAX_PEERS {
            let idle = |peer: &Peer| peer.dial.is_none() && peer.table.is_empty();
            let idle = self.peers.iter().filter(|(_, peer)| idle(peer));
            let oldest = *idle.min_by_key(|(_, peer)| peer.used)?.0;
            self.peers.remove(&oldest);
            self.router.forget(oldest);
        }
        self.uses += 1;
        let lower = self.me < node;
        let peer = self.peers.entry(node).or_insert_with(|| Peer {
            id,
            addrs: Vec::new(),
            resolved: HashMap::new(),
            candidate: None,
            table: Table::new(lower),
            links: HashMap::new(),
            dial: None,
            dial_due: false,
            awaits_result: false,
            failure: None,
            error: None,
            calls: Vec::new(),
            incoming: Arc::new(Semaphore::new(INCOMING_CALLS)),
            live: Arc::default(),
            used: 0,
        });
        peer.used = self.uses;
        Some(peer)
    }
}
