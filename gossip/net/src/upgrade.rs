//! The first layer of admission, on TCP and circuits: a Noise handshake bound to the cluster. Its protocol name contains
//! the cluster ID, so a node of another cluster fails during negotiation and both sides can report why. All other
//! protocols run on top of this. There are two handshakes, and a dialer prefers the first:
//!
//! - `/starling/CLUSTER/noise`: the prologue is derived from the secret, so knowing the cluster ID is not enough.
//! - `/starling/CLUSTER/noise/2`: any key completes it, and the admission policy then decides (`admission.rs`).
//!
//! QUIC negotiates no handshake. A node with the secret relies on the link proof (`proof.rs`) alone, and a node without
//! it runs the policy on the first stream.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::io::BufReader;
use futures::{AsyncRead, AsyncWrite, FutureExt};
use libp2p::core::muxing::StreamMuxerBox;
use libp2p::core::transport::Boxed;
use libp2p::core::transport::timeout::{TransportTimeout, TransportTimeoutError};
use libp2p::core::upgrade::{
    InboundConnectionUpgrade, OutboundConnectionUpgrade, UpgradeInfo, Version,
};
use libp2p::identity::Keypair;
use libp2p::{PeerId, Transport, noise, relay, tcp, yamux};
use starling_types::NodeId;

use crate::admission::{Gate, Rejection};
use crate::divert::{self, Diversion};
use crate::guard::GuardedMuxer;
use crate::{ClusterSecret, NetError, addr};

/// Timeout for opening a TCP connection, which takes one round trip.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for connecting and the handshake together, in either direction. They take more than four round trips.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Size of a connection's read buffer, in bytes.
const READ_BUFFER: usize = 32 << 10;

/// Maximum number of bytes that wait unsent in a socket. Yamux takes turns between streams, but a heartbeat cannot pass
/// data that is already in the socket, and the kernel would accept megabytes. Bytes in flight are not limited.
#[cfg(target_os = "linux")]
const MAX_UNSENT: u32 = 32 << 10;

/// Yamux grows the window of a stream whose reader keeps up, into whatever remains of 1 GiB after reserving 256 KiB for
/// every permitted stream. This limit leaves 16 MiB per connection, which bounds the cost of stalled readers and fills
/// 1 Gbit/s at a round trip of 60 ms. The actual number of streams is limited elsewhere.
const YAMUX_STREAMS: usize = 4096 - 64;

/// Why a peer failed the handshake.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdmissionError {
    /// The peer's messages do not decrypt or verify with this cluster's secret.
    #[error("the handshake does not verify under the cluster's secret")]
    WrongSecret(#[source] noise::Error),
    /// The connection closed or broke during the handshake.
    #[error("the connection closed during the handshake")]
    Interrupted(#[source] noise::Error),
    /// The handshake took longer than [`HANDSHAKE_TIMEOUT`].
    #[error("the handshake timed out")]
    TimedOut,
    /// One side's admission policy did not admit the other.
    #[error("the peer was not admitted")]
    Rejected(#[from] Rejection),
}

impl From<noise::Error> for AdmissionError {
    fn from(error: noise::Error) -> Self {
        match &error {
            // Decryption failures are reported as `InvalidData`.
            noise::Error::Io(io) if io.kind() != io::ErrorKind::InvalidData => {
                Self::Interrupted(error)
            }
            _ => Self::WrongSecret(error),
        }
    }
}

/// A socket's error, as a type of its own so that it stays visible in the chain of sources (the
/// combinators of libp2p would hide a bare `io::Error`).
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct SocketError(#[source] pub(crate) io::Error);

/// The protocol name of a handshake, and the secret that it requires.
#[derive(Clone)]
pub(crate) struct Offer {
    name: String,
    secret: Option<ClusterSecret>,
}

impl AsRef<str> for Offer {
    fn as_ref(&self) -> &str {
        &self.name
    }
}

/// Noise, named after the cluster and followed by admission.
#[derive(Clone)]
pub(crate) struct ClusterNoise {
    noise: noise::Config,
    gate: Arc<Gate>,
}

impl ClusterNoise {
    fn new(key: &Keypair, gate: Arc<Gate>) -> Result<Self, NetError> {
        let noise = noise::Config::new(key).map_err(|error| NetError::Key(error.to_string()))?;
        Ok(Self { noise, gate })
    }

    async fn shake<T>(
        self,
        socket: T,
        Offer { name, secret }: Offer,
        is_dialer: bool,
    ) -> Result<Admitted<T>, AdmissionError>
    where
        T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let prologue = secret.as_ref().map(|secret| secret.prologue().to_vec());
        let noise = self
            .noise
            .with_prologue(prologue.unwrap_or_else(|| name.into_bytes()));
        let socket = BufReader::with_capacity(READ_BUFFER, socket);
        let shaken = match is_dialer {
            true => noise.upgrade_outbound(socket, "").await,
            false => noise.upgrade_inbound(socket, "").await,
        };
        let (peer, mut stream) = shaken.map_err(|error| match secret {
            Some(_) => AdmissionError::from(error),
            None => Rejection::temporary(format!("the handshake failed: {error}")).into(),
        })?;
        let node = node_of(&peer)?;
        match secret {
            Some(_) => self.gate.admit_by_secret(node)?,
            None => {
                self.gate
                    .admit_by_policy(node, &mut stream, is_dialer)
                    .await?
            }
        }
        Ok((peer, FlushFirst::new(stream)))
    }
}

fn node_of(peer: &PeerId) -> Result<NodeId, Rejection> {
    addr::node_of(peer).ok_or_else(|| Rejection::permanent("the peer's key is not an Ed25519 key"))
}

impl UpgradeInfo for ClusterNoise {
    type Info = Offer;
    type InfoIter = Vec<Offer>;

    fn protocol_info(&self) -> Vec<Offer> {
        let cluster = self.gate.cluster();
        let by_secret = self.gate.secret().map(|secret| Offer {
            name: format!("/starling/{cluster}/noise"),
            secret: Some(secret),
        });
        let by_policy = Offer {
            name: format!("/starling/{cluster}/noise/2"),
            secret: None,
        };
        by_secret.into_iter().chain([by_policy]).collect()
    }
}

/// The peer's ID and its encrypted stream. The stream is buffered, because Noise's codec reads 8 KiB at a time and
/// would make a system call for each read.
type Admitted<T> = (PeerId, FlushFirst<noise::Output<BufReader<T>>>);

type Handshake<T> = Pin<Box<dyn Future<Output = Result<Admitted<T>, AdmissionError>> + Send>>;

impl<T> InboundConnectionUpgrade<T> for ClusterNoise
where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    type Output = Admitted<T>;
    type Error = AdmissionError;
    type Future = Handshake<T>;

    fn upgrade_inbound(self, socket: T, offer: Offer) -> Handshake<T> {
        self.shake(socket, offer, false).boxed()
    }
}

impl<T> OutboundConnectionUpgrade<T> for ClusterNoise
where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    type Output = Admitted<T>;
    type Error = AdmissionError;
    type Future = Handshake<T>;

    fn upgrade_outbound(self, socket: T, offer: Offer) -> Handshake<T> {
        self.shake(socket, offer, true).boxed()
    }
}

/// A stream that accepts no data while a flush is pending. Noise would otherwise buffer up to 192 KiB ahead of the next
/// heartbeat, which takes 1.5 s at 1 Mbit/s.
pub(crate) struct FlushFirst<S> {
    inner: S,
    is_flushing: bool,
}

impl<S> FlushFirst<S> {
    const fn new(inner: S) -> Self {
        Self {
            inner,
            is_flushing: false,
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for FlushFirst<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for FlushFirst<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.is_flushing {
            ready!(self.as_mut().poll_flush(cx))?;
        }
        Pin::new(&mut self.inner).poll_write(cx, buffer)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.inner).poll_flush(cx);
        self.is_flushing = flushed.is_pending();
        flushed
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_close(cx)
    }
}

/// Applies [`MAX_UNSENT`] to a socket.
fn limit_unsent(socket: tcp::tokio::TcpStream) -> tcp::tokio::TcpStream {
    #[cfg(target_os = "linux")]
    if let Err(error) = socket2::SockRef::from(&socket.0).set_tcp_notsent_lowat(MAX_UNSENT) {
        tracing::debug!(%error, "cannot limit the unsent bytes of a socket");
    }
    socket
}

/// Adds [`ClusterNoise`] and Yamux to a transport of byte streams.
fn secure<T>(transport: T, noise: ClusterNoise) -> Boxed<(PeerId, StreamMuxerBox)>
where
    T: Transport<Error = SocketError> + Send + Unpin + 'static,
    T::Output: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    T::Dial: Send + 'static,
    T::ListenerUpgrade: Send + 'static,
{
    let mut yamux = yamux::Config::default();
    yamux.set_max_num_streams(YAMUX_STREAMS);
    // `V1` costs one round trip per connection. With `V1Lazy` the dialer sends data before the protocol is agreed, so a
    // node of another cluster would be indistinguishable from garbage.
    let secured = transport
        .upgrade(Version::V1)
        .authenticate(noise)
        .multiplex(yamux)
        .timeout(HANDSHAKE_TIMEOUT)
        .map(|(peer, muxer), _| (peer, StreamMuxerBox::new(GuardedMuxer::new(muxer))))
        // The timeout's own type cannot be named for a downcast.
        .map_err(|error| match error {
            TransportTimeoutError::Timeout => {
                SocketError(io::Error::other(AdmissionError::TimedOut))
            }
            error => SocketError(io::Error::other(error)),
        });
    Transport::boxed(secured)
}

/// Admits a QUIC connection. It fails, here or in the link proof, if only one end has the secret.
#[cfg(feature = "quic")]
async fn admit_on_quic(
    gate: &Gate,
    peer: PeerId,
    muxer: &mut StreamMuxerBox,
    endpoint: &libp2p::core::ConnectedPoint,
) -> Result<(), AdmissionError> {
    use libp2p::core::ConnectedPoint::Dialer;
    use libp2p::core::muxing::StreamMuxerExt;

    let node = node_of(&peer)?;
    if gate.secret().is_some() {
        return Ok(gate.admit_by_secret(node)?);
    }
    let is_dialer = matches!(endpoint, Dialer { role_override, .. } if role_override.is_dialer());
    let first = std::future::poll_fn(|cx| match is_dialer {
        true => muxer.poll_outbound_unpin(cx),
        false => muxer.poll_inbound_unpin(cx),
    });
    let mut stream = first.await.map_err(Rejection::from)?;
    Ok(gate.admit_by_policy(node, &mut stream, is_dialer).await?)
}

/// The transport of a node: TCP and relay circuits, and QUIC if that feature is enabled.
pub(crate) fn transport(
    key: &Keypair,
    gate: &Arc<Gate>,
    circuits: relay::client::Transport,
    diversion: Diversion,
) -> Result<Boxed<(PeerId, StreamMuxerBox)>, NetError> {
    let noise = ClusterNoise::new(key, gate.clone())?;
    let tcp = tcp::tokio::Transport::new(tcp::Config::default().nodelay(true));
    let tcp = tcp.and_then(move |socket, endpoint| async move {
        match endpoint.is_listener() {
            true => divert::sort(socket, diversion).await.map(limit_unsent),
            false => Ok(limit_unsent(socket)),
        }
    });
    let tcp = tcp.map_err(|either| either.into_inner());
    let tcp =
        TransportTimeout::with_outgoing_timeout(tcp, CONNECT_TIMEOUT).map_err(
            |error| match error {
                TransportTimeoutError::Timeout => SocketError(io::ErrorKind::TimedOut.into()),
                TransportTimeoutError::TimerError(error) | TransportTimeoutError::Other(error) => {
                    SocketError(error)
                }
            },
        );
    let circuits = circuits.map_err(|error| SocketError(io::Error::other(error)));
    let tcp = secure(circuits, noise.clone())
        .or_transport(secure(tcp, noise))
        .map(|either, _| either.into_inner());
    #[cfg(feature = "quic")]
    {
        let mut config = libp2p::quic::Config::new(key);
        config.handshake_timeout = HANDSHAKE_TIMEOUT;
        let gate = gate.clone();
        let quic = libp2p::quic::tokio::Transport::new(config)
            .map(|(peer, muxer), _| (peer, StreamMuxerBox::new(muxer)))
            .map_err(|error| match error {
                libp2p::quic::Error::HandshakeTimedOut => {
                    SocketError(io::Error::other(AdmissionError::TimedOut))
                }
                error => SocketError(io::Error::other(error)),
            })
            .and_then(move |(peer, mut muxer), endpoint| async move {
                let admitted = admit_on_quic(&gate, peer, &mut muxer, &endpoint);
                let admitted = tokio::time::timeout(HANDSHAKE_TIMEOUT, admitted).await;
                match admitted.unwrap_or(Err(AdmissionError::TimedOut)) {
                    Ok(()) => Ok((peer, muxer)),
                    Err(error) => Err(SocketError(io::Error::other(error))),
                }
            })
            .map_err(|either| either.into_inner());
        Ok(Transport::boxed(
            Transport::boxed(tcp)
                .or_transport(quic)
                .map(|either, _| either.into_inner()),
        ))
    }
    #[cfg(not(feature = "quic"))]
    Ok(Transport::boxed(tcp))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use tokio_util::compat::{Compat, TokioAsyncReadCompatExt};

    async fn end<T: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin + Send + 'static>(
        secret: [u8; 32],
        socket: T,
        is_dialer: bool,
    ) -> Result<Admitted<Compat<T>>, AdmissionError> {
        let gate = Arc::new(Gate::new(Arc::new(ClusterSecret::from_bytes(secret))));
        let noise = ClusterNoise::new(&Keypair::generate_ed25519(), gate).unwrap();
        let offer = noise.protocol_info().remove(0);
        noise.shake(socket.compat(), offer, is_dialer).await
    }

    async fn handshake(
        theirs: [u8; 32],
    ) -> (
        Result<PeerId, AdmissionError>,
        Result<PeerId, AdmissionError>,
    ) {
        let (near, far) = tokio::io::duplex(4096);
        let dialer = end([1; 32], near, true);
        let listener = end(theirs, far, false);
        let (near, far) = tokio::join!(dialer, listener);
        (near.map(|(peer, _)| peer), far.map(|(peer, _)| peer))
    }

    #[tokio::test]
    async fn a_congested_connection_buffers_only_one_write() {
        use futures::{AsyncReadExt as _, AsyncWriteExt as _};
        let (near, far) = tokio::io::duplex(4096);
        let (dialer, listener) = (end([1; 32], near, true), end([1; 32], far, false));
        let ((_, mut near), (_, mut far)) = tokio::try_join!(dialer, listener).unwrap();
        near.write_all(&[1; 8192]).await.unwrap();
        assert!(near.flush().now_or_never().is_none());
        assert!(near.write(&[2]).now_or_never().is_none());
        let mut received = [0; 8193];
        let send = async {
            near.write_all(&[2]).await?;
            near.flush().await
        };
        tokio::try_join!(send, far.read_exact(&mut received)).unwrap();
        assert_eq!(received[8191..], [1, 2]);
    }

    #[tokio::test]
    async fn the_handshake_succeeds_with_the_same_secret() {
        let (near, far) = handshake([1; 32]).await;
        assert!(near.is_ok() && far.is_ok());
    }

    #[tokio::test]
    async fn the_clusters_name_without_its_secret_is_not_enough() {
        let (near, far) = handshake([2; 32]).await;
        assert!(
            matches!(near, Err(AdmissionError::WrongSecret(_))),
            "{near:?}"
        );
        assert!(
            matches!(far, Err(AdmissionError::Interrupted(_))),
            "{far:?}"
        );
    }
}
