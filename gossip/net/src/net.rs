//! Network startup and the [`Net`] handle. The handle never accesses the swarm: frames go directly into a queue, and
//! everything else is sent to the driver as a command.

use std::collections::HashSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use libp2p::Multiaddr;
use libp2p::core::transport::TransportError;
use libp2p::identity::Keypair;
use socket2::{Domain, Socket, Type};
use starling_types::NodeId;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::addr::Published;
use crate::admission::{AdmissionPolicy, Gate};
use crate::call::{CALL_TIMEOUT, CallStream, IncomingCall, MAX_REQUEST};
use crate::divert::Diversion;
use crate::driver::{Command, Driver, Setup};
use crate::router::Router;
use crate::stats::Counters;
use crate::{HostPort, NetConfig, NetError, NetEvent, NetStats, PeerStatus, addr, behaviour};

/// Capacity of the command channel.
const COMMAND_CAPACITY: usize = 4096;

/// Capacity of the event channel. Links stop reading while it is full.
const EVENT_CAPACITY: usize = 4096;

/// Capacity of the channel of incoming calls.
const CALL_CAPACITY: usize = 64;

/// Maximum time to wait for the operating system to report the listen addresses.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(2);

/// A handle to the network of one node. Clones share the same network.
#[derive(Clone)]
pub struct Net {
    me: NodeId,
    commands: mpsc::Sender<Command>,
    router: Arc<Router>,
    stats: Arc<Counters>,
    published: Arc<Published>,
    diversion: Diversion,
}

/// Starts the network of a node on the current tokio runtime. The caller must read events and calls, or links stop
/// reading. Dropping the event receiver shuts the network down.
pub async fn start(
    config: NetConfig,
    policy: Arc<dyn AdmissionPolicy>,
) -> Result<(Net, mpsc::Receiver<NetEvent>, mpsc::Receiver<IncomingCall>), NetError> {
    let gate = Arc::new(Gate::new(policy));
    let key = Keypair::ed25519_from_bytes(config.key_seed)
        .map_err(|error| NetError::Key(error.to_string()))?;
    let me = addr::node_of(&key.public().to_peer_id())
        .ok_or_else(|| NetError::Key("the key is not an Ed25519 key".into()))?;
    let stats = Arc::new(Counters::default());
    let router = Router::new(stats.clone());
    let diversion = Diversion::default();
    let mut swarm = behaviour::swarm(&key, &config, &router, &gate, diversion.clone())?;
    let mut listeners = HashSet::new();
    // The node's own addresses may overlap, so all probes come first.
    for text in &config.listen {
        probe(&addr::parse(text)?).map_err(|error| listen_error(text, error))?;
    }
    for text in &config.listen {
        let listener = swarm
            .listen_on(addr::parse(text)?)
            .map_err(|error| match error {
                TransportError::Other(error) => listen_error(text, socket_error(error)),
                TransportError::MultiaddrNotSupported(_) => NetError::BadAddress {
                    addr: text.clone(),
                    problem: "this build cannot listen on this type of address".into(),
                },
            })?;
        listeners.insert(listener);
    }
    let (commands, command_rx) = mpsc::channel(COMMAND_CAPACITY);
    let (events, event_rx) = mpsc::channel(EVENT_CAPACITY);
    let (calls, call_rx) = mpsc::channel(CALL_CAPACITY);
    let (ready, listening) = oneshot::channel();
    let net = Net {
        me,
        commands,
        router,
        stats,
        published: Arc::default(),
        diversion,
    };
    let driver = Driver::new(Setup {
        me,
        gate: gate.clone(),
        advertise_all: config.advertise_loopback,
        pings: config.pings,
        swarm,
        commands: command_rx,
        events,
        calls,
        router: net.router.clone(),
        stats: net.stats.clone(),
        published: net.published.clone(),
        listeners,
        ready,
    });
    tokio::spawn(driver.run());
    // A wildcard listener on a machine without a network reports no address, which is not an error.
    let _ = timeout(LISTEN_TIMEOUT, listening).await;
    tracing::debug!(node = %me.short(), cluster = %gate.cluster(), "network started");
    Ok((net, event_rx, call_rx))
}

impl Net {
    /// The node whose network this is.
    pub const fn node(&self) -> NodeId {
        self.me
    }

    /// Queues a frame for a peer, without blocking or returning an error. The frame is dropped and counted if no link
    /// can be made or the queue is full. Urgent frames overtake the others and are dropped last. If there is no link
    /// but the peer's addresses are known, the peer is dialed and the frame waits for up to two seconds.
    pub fn send(&self, to: NodeId, urgent: bool, frame: Vec<u8>) {
        if self.router.send(to, urgent, frame) {
            self.command(Command::DialOnDemand(to));
        }
    }

    /// Stores the addresses of a peer and dials it. An empty list uses the stored addresses. Host names are resolved on
    /// every dial. The result is `Up` or `DialFailed`. If the link is already up, only the addresses are stored; if a
    /// dial is in progress, its result is shared.
    pub fn dial(&self, peer: NodeId, addrs: Vec<String>) {
        self.command(Command::Dial(peer, addrs));
    }

    /// Closes the link to a peer and cancels any dial to it. Queued frames are flushed for up to half a second. `Down`
    /// follows if the link was up.
    pub fn hang_up(&self, peer: NodeId) {
        self.command(Command::HangUp(peer));
    }

    /// Closes the connections of all peers that the [`AdmissionPolicy`] no longer admits. Queued frames are dropped, and
    /// calls in progress fail.
    pub async fn review_peers(&self) {
        // This fails only after a shutdown, which has closed all connections.
        let _ = self.commands.send(Command::ReviewPeers).await;
    }

    /// Sends a request to a peer, dialing if necessary, and returns the stream of response chunks. Fails after three
    /// seconds without a link, or after three more if the peer does not accept the request.
    pub async fn call(&self, to: NodeId, request: Vec<u8>) -> Result<CallStream, NetError> {
        let size = request.len();
        if size > MAX_REQUEST {
            return Err(NetError::TooLarge {
                what: "request",
                size,
                limit: MAX_REQUEST,
            });
        }
        let (opened, stream) = oneshot::channel();
        let open = async {
            let command = Command::Call(to, opened);
            self.commands
                .send(command)
                .await
                .map_err(|_| NetError::Closed)?;
            let unreachable = |reason| NetError::Unreachable { peer: to, reason };
            match stream.await {
                Ok(stream) => stream.map_err(unreachable),
                Err(_) => Err(unreachable("the link was lost".into())),
            }
        };
        let seconds = CALL_TIMEOUT.as_secs();
        let deadline = NetError::Deadline {
            peer: to,
            doing: "connecting",
            seconds,
        };
        let stream = timeout(CALL_TIMEOUT, open).await.map_err(|_| deadline)??;
        CallStream::begin(Box::new(stream), to, &request, self.stats.clone()).await
    }

    /// Passes the incoming connections with [`crate::LINK_PROTOCOL`] to a function, which must not block. Only the first
    /// call has an effect.
    pub fn divert_links(&self, divert: impl Fn(std::net::TcpStream) + Send + Sync + 'static) {
        self.diversion.get_or_init(|| Box::new(divert));
    }

    /// The peers with which a call is open, in either direction.
    pub fn peers_with_calls(&self) -> Vec<NodeId> {
        self.stats.open_calls().keys().copied().collect()
    }

    /// The counters since the start.
    pub fn stats(&self) -> NetStats {
        self.stats.snapshot()
    }

    /// The addresses at which peers can dial this node: those that it listens on, advertises or has reserved at relays,
    /// and mapped addresses that a peer has dialed back. Listen addresses that other machines cannot reach are omitted,
    /// unless [`NetConfig::advertise_loopback`] is set.
    pub fn listen_addrs(&self) -> Vec<String> {
        self.published.list()
    }

    /// Sets the further hosts at which peers can dial this node, such as a router that forwards a port to it.
    pub fn advertise(&self, hosts: &[HostPort], default_port: u16) {
        let addrs = hosts.iter().map(|host| host.multiaddr(default_port));
        self.published.lock().advertised = addrs.collect();
    }

    /// The state of every peer that is linked or has been dialed, in no particular order.
    pub async fn peers(&self) -> Result<Vec<PeerStatus>, NetError> {
        let (reply, peers) = oneshot::channel();
        let sent = self.commands.send(Command::Status(reply)).await;
        sent.map_err(|_| NetError::Closed)?;
        peers.await.map_err(|_| NetError::Closed)
    }

    /// Shuts the network down for all handles. Flushes queued frames for up to half a second, and closes all
    /// connections.
    pub async fn shutdown(self) {
        let (done, finished) = oneshot::channel();
        if self.commands.send(Command::Shutdown(done)).await.is_ok() {
            let _ = finished.await;
        }
    }

    fn command(&self, command: Command) {
        if let Err(error) = self.commands.try_send(command) {
            tracing::warn!(%error, "command dropped: the network task is overloaded or has exited");
            self.stats.commands_dropped.add(1);
        }
    }
}

impl std::fmt::Debug for Net {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Net({:?})", self.me)
    }
}

fn listen_error(addr: &str, source: io::Error) -> NetError {
    let addr = addr.to_owned();
    match source.kind() {
        io::ErrorKind::AddrInUse => NetError::AddressInUse { addr },
        _ => NetError::Listen { addr, source },
    }
}

/// Checks that the port is free. libp2p listens with `SO_REUSEPORT`, which would let two daemons of one user share a
/// port silently.
fn probe(addr: &Multiaddr) -> io::Result<()> {
    match addr::socket(addr) {
        Some(at) if addr::is_tcp(addr) && at.port() != 0 => bind_only(at).map(drop),
        _ => Ok(()),
    }
}

/// A socket that does not listen. A child process of another thread may keep it open for a moment, and a listener
/// would then block the port.
fn bind_only(at: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(at), Type::STREAM, None)?;
    if at.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.bind(&at.into())?;
    Ok(socket)
}

/// Extracts the socket's error from the transport's wrappers.
fn socket_error(error: io::Error) -> io::Error {
    let mut next: Option<&(dyn std::error::Error + 'static)> = Some(&error);
    while let Some(inner) = next {
        match inner.downcast_ref::<io::Error>() {
            Some(io) if io.get_ref().is_none() => {
                return io
                    .raw_os_error()
                    .map_or_else(|| io.kind().into(), io::Error::from_raw_os_error);
            }
            Some(io) => next = io.get_ref().map(|inner| inner as _),
            None => next = inner.source(),
        }
    }
    error
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_probe_that_is_still_open_does_not_block_its_port() {
        let inherited = bind_only(([127, 0, 0, 1], 0).into()).unwrap();
        let at = inherited.local_addr().unwrap().as_socket().unwrap();
        let _listener = TcpListener::bind(at).unwrap();
        assert_eq!(bind_only(at).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }
}
