//! The UDP proxy. Each client stays with one task for as long as its session is active.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::{SinkExt as _, StreamExt as _};
use hyper::body::Bytes;
use starling_wire::Transport;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use crate::connection::{Channel, Connection};
use crate::links::Remote;
use crate::protocol::Open;
use crate::router::Router;
use crate::service::Proxy;
use crate::tunnel::Tunnel;
use crate::view::LocatedEndpoint;

/// Maximum size of a datagram in bytes.
const MAX_DATAGRAM: usize = 65_535;
/// Number of datagrams queued per client. Further ones are dropped, which UDP permits.
const QUEUE: usize = 64;
/// Idle timeout of a session with a single request, and of other sessions.
const IDLE_TIMEOUT: (Duration, Duration) = (Duration::from_secs(5), Duration::from_mins(1));
/// Delay after a receive error.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// A datagram channel to a task.
#[derive(Debug)]
pub enum Datagrams<S> {
    /// A socket connected to a local task.
    Local(UdpSocket),
    /// A tunnel to another node, with a length prefix for each datagram.
    Remote(Box<Framed<Tunnel<S>, LengthDelimitedCodec>>),
}

impl<S: AsyncRead + AsyncWrite + Unpin> Datagrams<S> {
    pub fn remote(bytes: Tunnel<S>) -> Self {
        let codec = LengthDelimitedCodec::builder()
            .length_field_type::<u16>()
            .max_frame_length(MAX_DATAGRAM)
            .new_codec();
        Self::Remote(Box::new(Framed::new(bytes.for_datagrams(), codec)))
    }

    async fn send(&mut self, datagram: Bytes) -> io::Result<()> {
        match self {
            Self::Local(socket) => socket.send(&datagram).await.map(drop),
            Self::Remote(frames) if frames.get_ref().loses() => Ok(()),
            Self::Remote(frames) => frames.send(datagram).await,
        }
    }

    /// Receives the next datagram. Cancel safe.
    async fn receive(&mut self) -> io::Result<Bytes> {
        match self {
            Self::Local(socket) => {
                socket.readable().await?;
                let mut datagram = Vec::with_capacity(MAX_DATAGRAM);
                socket.recv_buf(&mut datagram).await?;
                Ok(Bytes::copy_from_slice(&datagram))
            }
            Self::Remote(frames) => {
                let frame = frames.next().await;
                let ended = || Err(io::ErrorKind::ConnectionReset.into());
                frame.map_or_else(ended, |frame| frame.map(Into::into))
            }
        }
    }

    /// Relays datagrams in both directions until either side fails.
    pub async fn join(mut self, mut other: Self) -> io::Result<()> {
        loop {
            tokio::select! {
                datagram = self.receive() => other.send(datagram?).await?,
                datagram = other.receive() => self.send(datagram?).await?,
            }
        }
    }
}

impl Channel for Datagrams<Remote> {
    const TRANSPORT: Transport = Transport::Udp;

    async fn open(router: &Router, located: &LocatedEndpoint, open: Open) -> Result<Self, String> {
        match located.node == router.me {
            true => router.exchange_local(open).await.map(Self::Local),
            false => router
                .connect_remote(located.node, open)
                .await
                .map(Self::remote),
        }
    }
}

/// Forwards the datagrams that arrive at a socket, and the responses, until the future is dropped.
pub(crate) async fn serve(proxy: Proxy, socket: UdpSocket) {
    let (proxy, socket) = (Arc::new(proxy), Arc::new(socket));
    let mut clients: HashMap<SocketAddr, mpsc::Sender<Bytes>> = HashMap::new();
    let mut served = JoinSet::new();
    let mut buffer = vec![0; MAX_DATAGRAM];
    loop {
        let (size, from) = tokio::select! {
            received = socket.recv_from(&mut buffer) => match received {
                Ok(received) => received,
                Err(error) => {
                    tracing::debug!(%error, "cannot receive a datagram");
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            },
            Some(Ok(from)) = served.join_next() => {
                // The client may have started a new session meanwhile.
                if clients.get(&from).is_some_and(mpsc::Sender::is_closed) {
                    clients.remove(&from);
                }
                continue;
            }
        };
        if !proxy.to.subnet.contains(from.ip()) {
            continue;
        }
        let datagram = Bytes::copy_from_slice(&buffer[..size]);
        let datagram = match clients
            .get(&from)
            .map(|client| client.try_send(datagram.clone()))
        {
            None | Some(Err(mpsc::error::TrySendError::Closed(_))) => datagram,
            Some(Ok(()) | Err(mpsc::error::TrySendError::Full(_))) => continue,
        };
        if !proxy.admits(Transport::Udp, from).await {
            continue;
        }
        let Some(permit) = proxy.router.outbound.try_acquire() else {
            continue;
        };
        let (client, asked) = mpsc::channel(QUEUE);
        // Cannot fail, because the queue is empty.
        let _ = client.try_send(datagram);
        clients.insert(from, client);
        let (proxy, socket) = (Arc::clone(&proxy), Arc::clone(&socket));
        served.spawn(async move {
            let _permit = permit;
            if let Err(error) = answer(&proxy, &socket, from, asked).await {
                tracing::debug!(wanted = %proxy.to.query, port = proxy.to.port, %error, "a UDP session failed");
            }
            from
        });
    }
}

/// Relays one client's session to a task until it is idle.
async fn answer(
    proxy: &Proxy,
    socket: &UdpSocket,
    client: SocketAddr,
    mut asked: mpsc::Receiver<Bytes>,
) -> io::Result<()> {
    let mut task: Connection<Datagrams<Remote>> = proxy.connect(None).await?;
    let mut count = 0_usize;
    let mut until = Instant::now() + IDLE_TIMEOUT.0;
    loop {
        tokio::select! {
            Some(datagram) = asked.recv() => {
                task.channel.send(datagram).await?;
                count += 1;
            }
            datagram = task.channel.receive() => {
                socket.send_to(&datagram?, client).await?;
            }
            () = sleep_until(until) => return Ok(()),
        }
        until = Instant::now()
            + if count > 1 {
                IDLE_TIMEOUT.1
            } else {
                IDLE_TIMEOUT.0
            };
    }
}
