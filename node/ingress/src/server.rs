//! Accepts and serves HTTP and HTTPS connections from outside the cluster.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use starling_core::caller::Caller;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::clients::{ClientLimits, ClientPermit};
use crate::forward::forward;
use crate::head::{self, ClientInfo};
use crate::reply::{self, Reply};
use crate::site::Site;

/// Timeout for receiving a request's head. Also the idle timeout between requests.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a request's head in bytes.
const MAX_HEAD: usize = 64 * 1024;
/// Timeout for the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which a client that accepts no data is disconnected, in milliseconds.
const SEND_TIMEOUT_MS: u32 = 60_000;
/// Delay after a failed accept, for example when file descriptors are exhausted.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Time that requests in progress get to finish at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// Serves clients on any number of listeners.
pub(crate) struct Server<S> {
    pub(crate) site: S,
    pub(crate) clients: ClientLimits,
    pub(crate) stop: CancellationToken,
    pub(crate) open: TaskTracker,
}

impl<S: Site> Server<S> {
    /// Serves the clients of one listener until the daemon stops.
    pub(crate) async fn serve(self: Arc<Self>, listener: TcpListener, tls: Option<TlsAcceptor>) {
        while let Some(permit) = self.clients.acquire().await {
            let accepted = tokio::select! {
                () = self.stop.cancelled() => break,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((stream, from)) => {
                    if let Some(permit) = permit.take(from.ip()) {
                        let handle_connection =
                            Arc::clone(&self).handle_connection(stream, from, tls.clone(), permit);
                        self.open.spawn(handle_connection);
                    }
                }
                Err(error) => {
                    tracing::debug!(%error, "accepting a connection from outside failed");
                    sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    /// Waits a limited time for open connections to finish.
    pub(crate) async fn end(&self) {
        self.open.close();
        let _ = timeout(SHUTDOWN_TIMEOUT, self.open.wait()).await;
    }

    async fn handle_connection(
        self: Arc<Self>,
        stream: TcpStream,
        from: SocketAddr,
        tls: Option<TlsAcceptor>,
        permit: ClientPermit,
    ) {
        // Failures are harmless: the connection is slower, or a dead client is detected later.
        let _ = stream.set_nodelay(true);
        let _ = rustix::net::sockopt::set_tcp_user_timeout(&stream, SEND_TIMEOUT_MS);
        let _ = rustix::net::sockopt::set_socket_keepalive(&stream, true);
        // This fails only if the client has already disconnected.
        let to = stream.local_addr().unwrap_or(from);
        let client = ClientInfo {
            caller: Caller { from, to },
            is_secure: tls.is_some(),
        };
        let ended = match tls {
            None => self.serve_http(stream, client, permit).await,
            Some(tls) => match timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await {
                Ok(Ok(stream)) => self.serve_http(stream, client, permit).await,
                Ok(Err(error)) => Err(error),
                Err(_) => Err(io::ErrorKind::TimedOut.into()),
            },
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "a connection from outside failed");
        }
    }

    async fn serve_http(
        self: Arc<Self>,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        client: ClientInfo,
        permit: ClientPermit,
    ) -> io::Result<()> {
        // The permit is shared, because an upgraded connection outlives the HTTP connection.
        let permit = Arc::new(permit);
        let stop = self.stop.clone();
        let service = service_fn(move |request| {
            let (server, permit) = (Arc::clone(&self), Arc::clone(&permit));
            async move { Ok::<_, Infallible>(server.answer(request, client, permit).await) }
        });
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEAD_TIMEOUT)
            .max_buf_size(MAX_HEAD)
            .serve_connection(TokioIo::new(stream), service)
            .with_upgrades();
        tokio::pin!(connection);
        let ended = tokio::select! {
            ended = &mut connection => ended,
            () = stop.cancelled() => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        ended.map_err(io::Error::other)
    }

    async fn answer(
        &self,
        request: Request<Incoming>,
        client: ClientInfo,
        permit: Arc<ClientPermit>,
    ) -> Response<Body> {
        let (parts, body) = request.into_parts();
        let host = head::host(&parts);
        let request = Request::from_parts(parts, body);
        let response = match host {
            None => reply::page(StatusCode::BAD_REQUEST),
            Some(host) => {
                let intercepted = match client.is_secure {
                    true => None,
                    false => self.intercepted(&host, &request).await,
                };
                match intercepted {
                    Some(response) => response,
                    None => forward(&self.site, request, &host, client, permit)
                        .await
                        .unwrap_or_else(Reply::into_response),
                }
            }
        };
        self.site.count(response.status());
        response
    }

    async fn intercepted(&self, host: &str, request: &Request<Incoming>) -> Option<Response<Body>> {
        let name = head::plain_host(host)?;
        let path = request
            .uri()
            .path_and_query()
            .map_or("/", |path| path.as_str());
        self.site.intercept(&name, path).await
    }
}
