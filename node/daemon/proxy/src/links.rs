//! Connections to the tasks of other nodes.
//!
//! A *link* is a TLS connection between two proxies, to the cluster port. It carries one connection at a time, and then
//! returns to a pool. One further link per pair carries pings. A node that cannot be dialed, or has no proxy, is reached
//! through a call of the daemon.

mod link;
mod peer;
mod serve;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
mod tls;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use starling_sorted::SortedMap;
use starling_wire::NodeId;
use tokio::net::UnixStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;

use crate::protocol::{Answer, Open, Question};
use crate::router::{Router, State};
use crate::tunnel::{Impairment, Tunnel};
pub(crate) use peer::Peer;
use peer::Session;
use tls::Tls;

/// Maximum time to open a connection to a node that responds.
const OPEN_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of links from other nodes, and of those that have not proved their key yet.
const MAX_INBOUND: usize = 8_192;
const MAX_UNPROVEN: usize = 256;

/// The first message on an idle link.
#[derive(Debug, Serialize, Deserialize)]
enum Request {
    /// The response is a `Result<(), String>`. After an `Ok`, the link carries the connection's bytes.
    Open(Open),
    /// From now on, both sides may ping.
    Control,
}

/// A connection to a task of another node: on a link, or through the daemon.
pub(crate) type Remote = Either<Session, UnixStream>;

pub(crate) struct Links {
    tls: Arc<Tls>,
    faults: Arc<dyn Impairment>,
    peers: Mutex<SortedMap<NodeId, Arc<Peer>>>,
    inbound: Semaphore,
    unproven: Semaphore,
    /// Closes the idle links from other nodes.
    pub(crate) draining: CancellationToken,
}

impl Links {
    pub(crate) fn new(seed: &[u8; 32], faults: Arc<dyn Impairment>) -> io::Result<Self> {
        Ok(Self {
            tls: Arc::new(Tls::new(seed).map_err(io::Error::other)?),
            faults,
            peers: Mutex::default(),
            inbound: Semaphore::new(MAX_INBOUND),
            unproven: Semaphore::new(MAX_UNPROVEN),
            draining: CancellationToken::new(),
        })
    }

    pub(crate) fn me(&self) -> NodeId {
        self.tls.me
    }

    pub(crate) fn peer(&self, node: NodeId, state: &State) -> Arc<Peer> {
        let mut peers = self.peers.lock();
        let peer = peers.entry(node).or_insert_with(|| {
            let peer = Arc::new(Peer::new(node, Arc::clone(&self.tls)));
            peer.update(state);
            peer
        });
        Arc::clone(peer)
    }

    pub(crate) fn is_silent(&self, node: NodeId) -> bool {
        self.peers
            .lock()
            .get(&node)
            .is_some_and(|it| it.is_silent())
    }

    /// Closes the links that the new state does not permit.
    pub(crate) fn update(&self, state: &State) {
        self.peers.lock().retain(|node, peer| {
            peer.update(state);
            Arc::strong_count(peer) > 1 || state.view.reports().contains_key(node)
        });
    }

    fn tunnel<S>(&self, stream: S) -> Tunnel<S> {
        Tunnel::new(stream, Some(Arc::clone(&self.faults)))
    }
}

impl Router {
    /// The error is a message for users.
    pub(crate) async fn connect_remote(
        &self,
        node: NodeId,
        open: Open,
    ) -> Result<Tunnel<Remote>, String> {
        let peer = self.links.peer(node, &self.state());
        let is_direct = peer.is_direct().await;
        let opened = async {
            if is_direct {
                match peer.open(open).await {
                    Ok(session) => return session.map(Either::Left),
                    Err(error) => {
                        tracing::debug!(node = %node.short(), %error, "cannot open a link")
                    }
                }
            }
            self.call(&peer, open).await.map(Either::Right)
        };
        let opened = tokio::select! {
            biased;
            opened = timeout(OPEN_TIMEOUT, opened) => opened.ok(),
            () = peer.silence(peer.connect_timeout()) => None,
        };
        let opened = opened.unwrap_or_else(|| Err("the connection timed out".to_owned()));
        Ok(self.links.tunnel(opened?))
    }

    async fn call(&self, peer: &Peer, open: Open) -> Result<UnixStream, String> {
        let _turn = peer.calls.acquire().await;
        if !self.daemon.is_attached() {
            // Another task may be reachable on a link.
            return Err(crate::daemon::ABSENT.to_owned());
        }
        let question = Question::Call(peer.node, open);
        let (Answer::Call, Some(socket)) = self.daemon.ask(question).await? else {
            return Err("too many files are open".to_owned());
        };
        peer.heard.note();
        UnixStream::from_std(socket.into()).map_err(|error| error.to_string())
    }
}
