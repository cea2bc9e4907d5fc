//! Admission by a policy of the application. Noise proves the peer's ID. Unless both ends have the cluster's secret, the
//! policy then talks to the peer over the encrypted stream. libp2p sees the connection only after that, so identify,
//! pings, relays, links and calls are unavailable to a peer that has not been admitted.

use std::collections::HashSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use parking_lot::{Mutex, MutexGuard};
use starling_types::NodeId;
use tokio::time::timeout;

use crate::{ClusterId, ClusterSecret};

/// The key of the link proof after the policy has admitted the peer. The proof then only orders the links.
const PUBLIC_LINK_KEY: [u8; 32] = [0; 32];

/// Maximum time for a rejected peer to read the last message.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Decides which peers may connect. Call [`crate::Net::review_peers`] after an answer has changed.
pub trait AdmissionPolicy: Send + Sync {
    /// The cluster's public ID, which never changes.
    fn cluster(&self) -> ClusterId;

    /// The cluster's secret, while it admits peers. Two nodes that both have it need no introduction.
    fn secret(&self) -> Option<ClusterSecret>;

    /// The peer's current standing. This must not block.
    fn standing(&self, peer: NodeId) -> Standing;

    /// Runs on both ends of a connection that the secret does not cover, for at most ten seconds. The peer is admitted
    /// if this succeeds and it is then a [`Standing::Member`].
    fn introduce<'a>(
        &'a self,
        peer: NodeId,
        channel: Channel<'a>,
    ) -> BoxFuture<'a, Result<(), Rejection>>;
}

/// The policy that admits exactly the peers that know the secret.
impl AdmissionPolicy for ClusterSecret {
    fn cluster(&self) -> ClusterId {
        self.cluster_id()
    }

    fn secret(&self) -> Option<ClusterSecret> {
        Some(self.clone())
    }

    fn standing(&self, _: NodeId) -> Standing {
        Standing::Unknown
    }

    fn introduce<'a>(
        &'a self,
        peer: NodeId,
        _: Channel<'a>,
    ) -> BoxFuture<'a, Result<(), Rejection>> {
        Box::pin(std::future::ready(Err(barred(peer))))
    }
}

/// The relation of a peer to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The peer may connect.
    Member,
    /// The peer may connect only with the secret.
    Unknown,
    /// The peer may not connect.
    Barred,
}

/// Why an introduction failed.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{reason}")]
pub struct Rejection {
    /// A human-readable reason.
    pub reason: String,
    /// Whether a retry would fail too. Only such rejections are reported as [`crate::NetEvent::Refused`].
    pub is_permanent: bool,
}

impl Rejection {
    /// A rejection that only an operator can resolve.
    pub fn permanent(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            is_permanent: true,
        }
    }

    /// A failure that a retry may resolve.
    pub fn temporary(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            is_permanent: false,
        }
    }
}

impl From<io::Error> for Rejection {
    fn from(error: io::Error) -> Self {
        Self::temporary(format!("the handshake was interrupted: {error}"))
    }
}

pub(crate) trait Duplex: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Duplex for S {}

/// Encrypted messages to and from a peer that has not been admitted.
pub struct Channel<'a> {
    stream: &'a mut dyn Duplex,
    is_dialer: bool,
}

impl Channel<'_> {
    /// Whether this end opened the connection. The dialer must send first.
    pub const fn is_dialer(&self) -> bool {
        self.is_dialer
    }

    /// Sends a message.
    pub async fn send(&mut self, message: &[u8]) -> io::Result<()> {
        let length = u32::try_from(message.len()).map_err(io::Error::other)?;
        self.stream.write_all(&length.to_be_bytes()).await?;
        self.stream.write_all(message).await?;
        self.stream.flush().await
    }

    /// Receives a message of at most `limit` bytes. Memory is allocated as the bytes arrive.
    pub async fn receive(&mut self, limit: usize) -> io::Result<Vec<u8>> {
        let mut length = [0; 4];
        self.stream.read_exact(&mut length).await?;
        let length = u32::from_be_bytes(length);
        if length as usize > limit {
            let problem = format!("a message is too large ({length} bytes, maximum {limit})");
            return Err(io::Error::new(io::ErrorKind::InvalidData, problem));
        }
        let mut message = Vec::new();
        let mut rest = (&mut self.stream).take(length.into());
        if rest.read_to_end(&mut message).await? < length as usize {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(message)
    }
}

impl std::fmt::Debug for Channel<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Channel").finish_non_exhaustive()
    }
}

/// The admission rules of one network, shared by the transport and the driver.
pub(crate) struct Gate {
    policy: Arc<dyn AdmissionPolicy>,
    /// The members whose latest connection the policy admitted.
    introduced: Mutex<HashSet<NodeId>>,
}

impl Gate {
    pub(crate) fn new(policy: Arc<dyn AdmissionPolicy>) -> Self {
        let introduced = Mutex::default();
        Self { policy, introduced }
    }

    fn introduced(&self) -> MutexGuard<'_, HashSet<NodeId>> {
        self.introduced.lock()
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        self.policy.cluster()
    }

    pub(crate) fn secret(&self) -> Option<ClusterSecret> {
        self.policy.secret()
    }

    /// The key with which the peer must prove a new link, or `None` if it may not be connected.
    pub(crate) fn link_key(&self, peer: NodeId) -> Option<[u8; 32]> {
        let secret = || self.secret().map(|secret| secret.link_key());
        match self.policy.standing(peer) {
            Standing::Member if self.introduced().contains(&peer) => Some(PUBLIC_LINK_KEY),
            Standing::Member => Some(secret().unwrap_or(PUBLIC_LINK_KEY)),
            Standing::Unknown => secret(),
            Standing::Barred => None,
        }
    }

    /// Checks a peer whose connection relies on the secret.
    pub(crate) fn admit_by_secret(&self, peer: NodeId) -> Result<(), Rejection> {
        self.introduced().remove(&peer);
        self.link_key(peer).map(drop).ok_or_else(|| barred(peer))
    }

    /// Lets the policy decide about a peer.
    pub(crate) async fn admit_by_policy(
        &self,
        peer: NodeId,
        stream: &mut dyn Duplex,
        is_dialer: bool,
    ) -> Result<(), Rejection> {
        let channel = Channel { stream, is_dialer };
        if let Err(rejection) = self.policy.introduce(peer, channel).await {
            // On a circuit or on QUIC, dropping the stream could discard the explanation.
            let close = async {
                stream.close().await?;
                stream.read(&mut [0]).await
            };
            let _ = timeout(CLOSE_TIMEOUT, close).await;
            return Err(rejection);
        }
        if self.policy.standing(peer) != Standing::Member {
            return Err(barred(peer));
        }
        self.introduced().insert(peer);
        Ok(())
    }
}

pub(crate) fn barred(peer: NodeId) -> Rejection {
    Rejection::permanent(format!(
        "node {} is not a member of this cluster",
        peer.short()
    ))
}
