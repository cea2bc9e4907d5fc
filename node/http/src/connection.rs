//! One client connection: its transport, and the credential that keeps it open.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use starling_api::authority::{Authority, Proof};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::clients::Slot;
use crate::sessions::Session;
use crate::tls::{Certificates, HANDSHAKE_RECORD};

/// Maximum time from a TCP connection to the headers of its first request, including the TLS handshake.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time to receive request headers, including idle time between requests.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between checks that the credential of a connection is still valid.
const REVOCATION_INTERVAL: Duration = Duration::from_secs(1);

/// The listener that accepted a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Via {
    /// Over the Unix socket.
    Unix,
    /// Over TCP, at this local address.
    Tcp(SocketAddr),
}

/// The facts that the transport has established about a client.
pub(crate) enum Transport {
    Unix {
        /// `unix:NAME`.
        user: String,
    },
    Tcp {
        local: SocketAddr,
        from: IpAddr,
        is_tls: bool,
        /// The key of the client's certificate.
        key: Option<[u8; 32]>,
    },
}

/// The client of a connection. Each request has it as an extension.
pub(crate) struct Peer {
    pub(crate) transport: Transport,
    /// The credential of the current request, if the membership log lists it, and its session.
    credential: Mutex<(Option<Proof>, Option<Arc<Session>>)>,
    /// `None` for the Unix socket.
    slot: Option<Slot>,
}

impl Peer {
    pub(crate) const fn via(&self) -> Via {
        match self.transport {
            Transport::Unix { .. } => Via::Unix,
            Transport::Tcp { local, .. } => Via::Tcp(local),
        }
    }

    pub(crate) const fn address(&self) -> Option<IpAddr> {
        match self.transport {
            Transport::Unix { .. } => None,
            Transport::Tcp { from, .. } => Some(from),
        }
    }

    /// Notes that the client is authenticated, and makes the connection end when this credential or session does.
    pub(crate) fn depend_on(&self, proof: Option<Proof>, session: Option<Arc<Session>>) {
        self.slot.iter().for_each(Slot::keep);
        *self.credential.lock() = (proof, session);
    }

    /// Returns when the credential of the current request has been revoked or has expired.
    async fn revoked(&self, authority: Option<&dyn Authority>) {
        if self.via() == Via::Unix {
            return std::future::pending().await;
        }
        loop {
            tokio::time::sleep(REVOCATION_INTERVAL).await;
            let (proof, session) = self.credential.lock().clone();
            let is_revoked =
                |(authority, proof): (&dyn Authority, _)| authority.authenticate(&proof).is_none();
            if authority.zip(proof).is_some_and(is_revoked)
                || session.is_some_and(|it| !it.is_open())
            {
                return;
            }
        }
    }
}

/// The parts that all connections share.
#[derive(Clone)]
pub(crate) struct Server {
    pub(crate) service: TowerToHyperService<axum::Router>,
    pub(crate) authority: Option<Arc<dyn Authority>>,
    pub(crate) certificates: Option<Arc<Certificates>>,
    pub(crate) stop: CancellationToken,
}

impl Server {
    pub(crate) async fn serve_unix(self, stream: UnixStream) -> io::Result<()> {
        let user = format!("unix:{}", user_name(stream.peer_cred()?.uid()));
        self.serve(stream, Transport::Unix { user }, None).await
    }

    /// Serves a TCP connection until it ends or is evicted.
    pub(crate) async fn serve_tcp(self, stream: TcpStream, slot: Slot) -> io::Result<()> {
        let evicted = slot.evicted.clone();
        let served = evicted.run_until_cancelled(self.negotiate(stream, slot));
        served.await.ok_or(io::ErrorKind::ConnectionAborted)?
    }

    /// Serves TLS or plain HTTP, depending on the first byte.
    async fn negotiate(self, stream: TcpStream, slot: Slot) -> io::Result<()> {
        let deadline = Instant::now() + FIRST_REQUEST_TIMEOUT;
        stream.set_nodelay(true)?;
        let (local, from) = (
            stream.local_addr()?,
            stream.peer_addr()?.ip().to_canonical(),
        );
        let transport = |is_tls, key| Transport::Tcp {
            local,
            from,
            is_tls,
            key,
        };
        let mut first = [0];
        self.in_time(deadline, stream.peek(&mut first)).await?;
        match &self.certificates {
            Some(certificates) if first == [HANDSHAKE_RECORD] => {
                let (stream, key) = self.in_time(deadline, certificates.accept(stream)).await?;
                self.serve(stream, transport(true, key), Some((slot, deadline)))
                    .await
            }
            _ => {
                self.serve(stream, transport(false, None), Some((slot, deadline)))
                    .await
            }
        }
    }

    async fn in_time<T>(
        &self,
        deadline: Instant,
        step: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let step = self.stop.run_until_cancelled(step);
        let done = timeout_at(deadline, step).await?;
        done.ok_or(io::ErrorKind::Interrupted)?
    }

    /// A TCP connection has a slot, and a deadline for its first request.
    async fn serve(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        transport: Transport,
        limits: Option<(Slot, Instant)>,
    ) -> io::Result<()> {
        let ((slot, deadline), credential) = (limits.unzip(), Mutex::default());
        let peer = Arc::new(Peer {
            transport,
            credential,
            slot,
        });
        let requested = Notify::new();
        let late = async {
            let is_late = match deadline {
                Some(deadline) => timeout_at(deadline, requested.notified()).await.is_err(),
                None => false,
            };
            if !is_late {
                std::future::pending::<()>().await;
            }
        };
        let service = service_fn(|mut request: Request<Incoming>| {
            requested.notify_one();
            request.extensions_mut().insert(peer.via());
            request.extensions_mut().insert(Arc::clone(&peer));
            self.service.call(request)
        });
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER_TIMEOUT)
            .serve_connection(TokioIo::new(stream), service);
        tokio::pin!(connection);
        let ended = tokio::select! {
            ended = &mut connection => ended,
            () = late => return Err(io::ErrorKind::TimedOut.into()),
            // Closing the connection also ends a download or a stream whose client does not read.
            () = peer.revoked(self.authority.as_deref()) => Ok(()),
            () = self.stop.cancelled() => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        ended.map_err(io::Error::other)
    }
}

/// The name of a local user, or else its ID.
fn user_name(uid: u32) -> String {
    let uid = uid.to_string();
    let users = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let entry = users
        .lines()
        .find(|line| line.split(':').nth(2) == Some(&uid));
    entry
        .and_then(|line| line.split(':').next())
        .map_or(uid, str::to_owned)
}
