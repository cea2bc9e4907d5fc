//! The task that owns the swarm. It handles commands, libp2p events and link reports, and never blocks. Events for the
//! application are queued, and the swarm is not polled while that queue is long. Per-peer logic is in `peer.rs`.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use libp2p::core::transport::ListenerId;
use libp2p::swarm::{ConnectionId, Swarm, SwarmEvent};
use libp2p::{Multiaddr, identify, mdns, ping, relay};
use starling_sorted::Order as _;
use starling_types::NodeId;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};

use crate::addr::{Interfaces, Published};
use crate::admission::Gate;
use crate::behaviour::{Behaviour, BehaviourEvent};
use crate::call::IncomingCall;
use crate::config::REFUSALS_PER_SECOND;
use crate::link::Report;
use crate::peer::Peer;
use crate::relay::Reservation;
use crate::router::Router;
use crate::stats::Counters;
use crate::streams::Opened;
use crate::{NetEvent, PeerStatus, Pings, addr, dial_back, refusal};

/// Capacity of the link report channel. A link blocks while it is full.
const REPORT_CAPACITY: usize = 256;

/// Number of queued events at which the swarm is no longer polled.
const OUTGOING_CAP: usize = 1024;

/// Number of queued events above which informational events are dropped.
const OUTGOING_MINOR: usize = 256;

/// How long a shutdown may take.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);

/// A request from a handle to the driver.
#[derive(Debug)]
pub(crate) enum Command {
    Dial(NodeId, Vec<String>),
    HangUp(NodeId),
    /// Frames are waiting for a peer that has no link.
    DialOnDemand(NodeId),
    Call(NodeId, Opened),
    ReviewPeers,
    Status(oneshot::Sender<Vec<PeerStatus>>),
    Shutdown(oneshot::Sender<()>),
}

/// An expired timer or a finished lookup.
pub(crate) enum Wake {
    /// The next attempt of the peer's dial may be due.
    Dial(NodeId),
    /// The result of resolving a peer's address.
    Resolved(NodeId, Multiaddr, Result<Vec<Multiaddr>, String>),
    /// A lost reservation is to be replaced.
    Reserve,
    /// A relayed connection is to be checked for the nth time.
    Circuit(ConnectionId, u32),
    /// A request to dial a peer back at this port has been read, or has failed.
    DialBack(ConnectionId, Option<u16>),
}

/// An item in the ordered queue to the application.
pub(crate) enum Outgoing {
    Event(NetEvent),
    /// Lets a link start reading once all earlier events have been delivered.
    Gate(oneshot::Sender<()>),
}

/// The parameters of [`Driver::new`].
pub(crate) struct Setup {
    pub(crate) me: NodeId,
    pub(crate) gate: Arc<Gate>,
    pub(crate) advertise_all: bool,
    pub(crate) pings: Pings,
    pub(crate) swarm: Swarm<Behaviour>,
    pub(crate) commands: mpsc::Receiver<Command>,
    pub(crate) events: mpsc::Sender<NetEvent>,
    pub(crate) calls: mpsc::Sender<IncomingCall>,
    pub(crate) router: Arc<Router>,
    pub(crate) stats: Arc<Counters>,
    pub(crate) published: Arc<Published>,
    pub(crate) listeners: HashSet<ListenerId>,
    pub(crate) ready: oneshot::Sender<()>,
}

/// The driver's state.
pub(crate) struct Driver {
    pub(crate) me: NodeId,
    pub(crate) gate: Arc<Gate>,
    pub(crate) advertise_all: bool,
    pub(crate) pings: Pings,
    pub(crate) swarm: Swarm<Behaviour>,
    commands: mpsc::Receiver<Command>,
    pub(crate) events: mpsc::Sender<NetEvent>,
    pub(crate) calls: mpsc::Sender<IncomingCall>,
    pub(crate) router: Arc<Router>,
    pub(crate) stats: Arc<Counters>,
    pub(crate) published: Arc<Published>,
    /// All addresses that we listen on, except those at relays.
    pub(crate) listen_addrs: Vec<Multiaddr>,
    /// The interfaces at the last change of `listen_addrs`.
    pub(crate) interfaces: Interfaces,
    pub(crate) reservations: Vec<Reservation>,
    pub(crate) dial_backs: Vec<dial_back::Request>,
    /// The peers whose direct link was lost recently, with the time.
    pub(crate) lost_direct: HashMap<NodeId, Instant>,
    pub(crate) wakes: FuturesUnordered<BoxFuture<'static, Wake>>,
    /// Listeners that have not reported an address yet. `ready` fires when none are left.
    silent: HashSet<ListenerId>,
    ready: Option<oneshot::Sender<()>>,
    reports: mpsc::Receiver<(ConnectionId, Report)>,
    pub(crate) reporter: mpsc::Sender<(ConnectionId, Report)>,
    pub(crate) outgoing: VecDeque<Outgoing>,
    pub(crate) peers: HashMap<NodeId, Peer>,
    /// The peer of every open connection.
    pub(crate) connections: HashMap<ConnectionId, NodeId>,
    pub(crate) clock: Arc<AtomicU64>,
    /// Counts uses of peers, to find the least recently used.
    pub(crate) uses: u64,
    /// The second in which refusals are counted, and how many there were.
    refusals: (Instant, u32),
    /// The shutdown deadline, and the callers that wait for the shutdown.
    pub(crate) closing: Option<(Instant, Vec<oneshot::Sender<()>>)>,
}

impl Driver {
    pub(crate) fn new(setup: Setup) -> Self {
        let (reporter, reports) = mpsc::channel(REPORT_CAPACITY);
        Self {
            me: setup.me,
            gate: setup.gate,
            advertise_all: setup.advertise_all,
            pings: setup.pings,
            swarm: setup.swarm,
            commands: setup.commands,
            events: setup.events,
            calls: setup.calls,
            router: setup.router,
            stats: setup.stats,
            published: setup.published,
            listen_addrs: Vec::new(),
            interfaces: Interfaces::default(),
            reservations: Vec::new(),
            dial_backs: Vec::new(),
            lost_direct: HashMap::new(),
            wakes: FuturesUnordered::new(),
            silent: setup.listeners,
            ready: Some(setup.ready),
            reports,
            reporter,
            outgoing: VecDeque::new(),
            peers: HashMap::new(),
            connections: HashMap::new(),
            clock: Arc::default(),
            uses: 0,
            refusals: (Instant::now(), 0),
            closing: None,
        }
    }

    /// Runs until the network is shut down or all its handles are gone.
    pub(crate) async fn run(mut self) {
        self.signal_ready();
        // The reservation persists across iterations. Restarting it would lose its position in the channel's queue to
        // the links, which send their frames through the same channel.
        let mut slot: Option<BoxFuture<'static, Result<_, _>>> = None;
        while !self.is_finished() {
            self.open_gates();
            if !self.outgoing.is_empty() && slot.is_none() {
                slot = Some(self.events.clone().reserve_owned().boxed());
            }
            let deadline = self.closing.as_ref().map(|(deadline, _)| *deadline);
            tokio::select! {
                Some(permit) = OptionFuture::from(slot.as_mut()), if slot.is_some() => {
                    slot = None;
                    match (permit, self.outgoing.pop_front()) {
                        (Ok(permit), Some(Outgoing::Event(event))) => drop(permit.send(event)),
                        (Ok(_), _) => {}
                        (Err(_), _) => {
                            self.outgoing.clear();
                            self.shut_down(None);
                        }
                    }
                }
                // The driver holds a sender, so this never ends.
                Some((id, report)) = self.reports.recv() => self.on_report(id, report),
                Some(wake) = self.wakes.next() => self.on_wake(wake),
                command = self.commands.recv() => match command {
                    Some(command) => self.on_command(command),
                    None => break,
                },
                event = self.swarm.select_next_some(), if self.outgoing.len() < OUTGOING_CAP => {
                    self.on_swarm(event);
                }
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => break,
            }
        }
        let waiting = self
            .closing
            .take()
            .map(|(_, waiting)| waiting)
            .unwrap_or_default();
        // Dropping the swarm closes whatever is still open; only then has the network ended.
        drop(self);
        for done in waiting {
            let _ = done.send(());
        }
    }

    /// Queues an event that must not be lost.
    pub(crate) fn emit(&mut self, event: NetEvent) {
        self.outgoing.push_back(Outgoing::Event(event));
    }

    pub(crate) fn wake_after(&self, delay: Duration, wake: Wake) {
        self.wakes.push(sleep(delay).map(|()| wake).boxed());
    }

    fn on_wake(&mut self, wake: Wake) {
        match wake {
            Wake::Dial(node) => self.continue_dial(node),
            Wake::Resolved(node, name, result) => self.on_resolved(node, &name, result),
            Wake::Reserve => self.reserve(),
            Wake::Circuit(connection, nth) => self.check_circuit(connection, nth),
            Wake::DialBack(connection, Some(port)) => self.dial_back(connection, port),
            Wake::DialBack(_, None) => {}
        }
    }

    /// Counts a rejected peer and reports it, subject to a rate limit.
    pub(crate) fn refuse(&mut self, addr: String, reason: String) {
        self.stats.peers_refused.add(1);
        if self.refusals.0.elapsed() >= Duration::from_secs(1) {
            self.refusals = (Instant::now(), 0);
        }
        self.refusals.1 += 1;
        if self.refusals.1 > REFUSALS_PER_SECOND {
            self.stats.events_dropped.add(1);
            return;
        }
        tracing::debug!(%addr, %reason, "peer refused");
        self.emit_minor(NetEvent::Refused { addr, reason });
    }

    fn emit_minor(&mut self, event: NetEvent) {
        if self.outgoing.len() < OUTGOING_MINOR {
            self.emit(event);
        } else {
            self.stats.events_dropped.add(1);
        }
    }

    fn open_gates(&mut self) {
        while let Some(Outgoing::Gate(_)) = self.outgoing.front() {
            if let Some(Outgoing::Gate(gate)) = self.outgoing.pop_front() {
                let _ = gate.send(());
            }
        }
    }

    fn on_command(&mut self, command: Command) {
        match command {
            Command::Shutdown(done) => self.shut_down(Some(done)),
            Command::Status(reply) => drop(reply.send(self.statuses())),
            Command::Call(_, opened) if self.closing.is_some() => {
                let _ = opened.send(Err("the network is shutting down".into()));
            }
            _ if self.closing.is_some() => {}
            Command::Dial(node, addrs) => self.on_dial(node, &addrs),
            Command::ReviewPeers => self.review_peers(),
            Command::HangUp(node) => self.on_hang_up(node),
            Command::DialOnDemand(node) => self.dial_on_demand(node),
            Command::Call(node, opened) => self.on_call(node, opened),
        }
    }

    fn shut_down(&mut self, done: Option<oneshot::Sender<()>>) {
        let first = self.closing.is_none();
        let closing = self
            .closing
            .get_or_insert_with(|| (Instant::now() + SHUTDOWN_TIMEOUT, Vec::new()));
        closing.1.extend(done);
        if first {
            let nodes: Vec<NodeId> = self.peers.keys().copied().collect();
            for node in nodes {
                self.on_hang_up(node);
            }
        }
    }

    fn is_finished(&self) -> bool {
        self.closing.is_some()
            && self.connections.is_empty()
            && self.peers.values().all(|peer| peer.table.is_empty())
    }

    fn on_swarm(&mut self, event: SwarmEvent<BehaviourEvent>) {
        match event {
            SwarmEvent::Behaviour(event) => self.on_behaviour(event),
            SwarmEvent::ConnectionEstablished {
                peer_id,
                connection_id,
                endpoint,
                ..
            } => {
                self.on_established(peer_id, connection_id, &endpoint);
                self.stats.connections.set(self.connections.len());
            }
            SwarmEvent::ConnectionClosed {
                connection_id,
                cause,
                ..
            } => {
                tracing::debug!(%connection_id, ?cause, "connection closed");
                self.on_closed(connection_id);
                self.stats.connections.set(self.connections.len());
            }
            SwarmEvent::OutgoingConnectionError {
                connection_id,
                error,
                ..
            } => {
                self.on_dial_error(connection_id, &error);
            }
            SwarmEvent::IncomingConnectionError {
                send_back_addr,
                error,
                ..
            } => match refusal::of_listen(&error, &send_back_addr) {
                Some(reason) => self.refuse(send_back_addr.to_string(), reason),
                None => {
                    tracing::debug!(addr = %send_back_addr, %error, "incoming connection failed")
                }
            },
            SwarmEvent::NewListenAddr { address, .. }
            | SwarmEvent::ExpiredListenAddr { address, .. }
                if addr::socket(&address).is_none() || addr::is_link_local(&address) => {}
            SwarmEvent::ListenerClosed {
                listener_id,
                reason,
                ..
            } if self.is_reservation(listener_id) => {
                tracing::debug!(?reason, "reservation at a relay ended");
                self.on_reservation_lost(listener_id);
            }
            SwarmEvent::NewListenAddr {
                listener_id,
                address,
            } => {
                if !self.listen_addrs.contains(&address) {
                    self.listen_addrs.push(address.clone());
                }
                self.list_addrs();
                self.silent.remove(&listener_id);
                self.signal_ready();
                self.emit(NetEvent::Listening {
                    addr: address.to_string(),
                });
            }
            SwarmEvent::ExpiredListenAddr { address, .. } => {
                self.drop_stranded(&address);
                self.on_lost_addrs(&[address]);
            }
            SwarmEvent::ListenerClosed {
                addresses, reason, ..
            } => {
                tracing::warn!(?addresses, ?reason, "no longer listening");
                self.on_lost_addrs(&addresses);
            }
            SwarmEvent::ListenerError { error, .. } => tracing::warn!(%error, "listener error"),
            _ => {}
        }
    }

    fn on_behaviour(&mut self, event: BehaviourEvent) {
        match event {
            BehaviourEvent::Streams(inbound) => self.on_inbound(inbound),
            BehaviourEvent::Ping(ping::Event {
                connection,
                result: Err(error),
                ..
            }) => match error {
                ping::Failure::Unsupported => {}
                // A connection that cannot carry a ping is unusable.
                error => self.on_dead(connection, &error.to_string()),
            },
            BehaviourEvent::Ping(ping::Event {
                connection,
                result: Ok(rtt),
                ..
            }) => self.on_rtt(connection, rtt),
            BehaviourEvent::RelayClient(relay::client::Event::ReservationReqAccepted {
                relay_peer_id,
                ..
            }) => {
                if let Some(relay) = addr::node_of(&relay_peer_id) {
                    self.on_reserved(relay);
                }
            }
            BehaviourEvent::Identify(identify::Event::Received {
                connection_id,
                info,
                ..
            }) => self.on_observed(connection_id, &info.observed_addr),
            BehaviourEvent::Dcutr(event) => tracing::debug!(?event, "hole punching ended"),
            BehaviourEvent::Mdns(mdns::Event::Discovered(found)) => {
                // An address on a local bridge can at most reach a container or VM on this machine.
                let interfaces = Interfaces::read();
                for (peer, addr) in found {
                    let addr = addr::split_peer(addr).0;
                    let usable = addr::check_addr(&addr.to_string()).is_ok()
                        && (self.advertise_all || interfaces.is_reachable(&addr));
                    if let Some(peer) =
                        addr::node_of(&peer).filter(|&peer| peer != self.me && usable)
                    {
                        let addr = addr.to_string();
                        self.emit_minor(NetEvent::Discovered { peer, addr });
                    }
                }
            }
            _ => {}
        }
    }

    /// Closes the connections that used a lost local address. Otherwise they would stay open until they time
    /// out, and prevent working connections from being made.
    fn drop_stranded(&mut self, lost: &Multiaddr) {
        let Some(lost) = addr::socket(lost).map(|it| it.ip()) else {
            return;
        };
        // A relayed link ends with the link to its relay.
        let may_use = |(id, node): &(&ConnectionId, &NodeId)| {
            let link = self.peers.get(node).and_then(|peer| peer.links.get(id));
            link.is_some_and(|link| link.local_ip == Some(lost))
        };
        let stranded = self.connections.iter().filter(may_use);
        let connections: Vec<ConnectionId> = stranded.map(|(id, _)| *id).collect();
        for connection in connections {
            self.on_dead(connection, "a local address was removed");
        }
    }

    fn on_lost_addrs(&mut self, lost: &[Multiaddr]) {
        self.listen_addrs.retain(|addr| !lost.contains(addr));
        self.list_addrs();
        for addr in lost {
            let addr = addr.to_string();
            self.emit(NetEvent::NotListening { addr });
        }
    }

    fn signal_ready(&mut self) {
        if self.silent.is_empty()
            && let Some(ready) = self.ready.take()
        {
            let _ = ready.send(());
        }
    }

    fn list_addrs(&mut self) {
        self.interfaces = Interfaces::read();
        self.listen_addrs
            .order_by_key(|addr| addr::socket(addr).map(|socket| socket.is_ipv6()));
        let is_advertised =
            |addr: &&Multiaddr| self.advertise_all || self.interfaces.is_reachable(addr);
        let addrs = self.listen_addrs.iter().filter(is_advertised);
        self.published.lock().interfaces = addrs.map(ToString::to_string).collect();
    }
}
