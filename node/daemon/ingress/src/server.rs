//! Accepts and serves HTTP and HTTPS connections from outside the cluster.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode, Version};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use starling_peer::caller::Caller;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::clients::{ClientLimits, ClientPermit};
use crate::forward::holding;
use crate::handler::Handler;
use crate::head::ClientInfo;
use crate::reply::Reply;
use crate::site::Site;

/// Timeout for receiving a request's head. Also the idle timeout between requests.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a request's head in bytes.
const MAX_HEAD: u32 = 64 * 1024;
/// Maximum number of concurrent requests on an HTTP/2 connection.
const MAX_STREAMS: u32 = 128;
/// Interval between HTTP/2 pings, and the time that a client has to respond to one.
const PING_INTERVAL: Duration = Duration::from_secs(60);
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
    pub(crate) handler: Handler<S>,
    pub(crate) clients: ClientLimits,
    /// Limits HTTP/2 requests, each of which needs a connection to a task.
    pub(crate) streams: ClientLimits,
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
        // Each request in progress holds a receiver.
        let requests = watch::Sender::new(());
        let service = service_fn({
            let requests = requests.clone();
            move |request| {
                let (server, permit) = (Arc::clone(&self), Arc::clone(&permit));
                let open = requests.subscribe();
                requests.send_replace(());
                async move { Ok::<_, Infallible>(server.answer(request, client, permit, open).await) }
            }
        });
        let mut builder = auto::Builder::new(TokioExecutor::new());
        builder
            .http1()
            .timer(TokioTimer::new())
            .header_read_timeout(HEAD_TIMEOUT)
            .max_buf_size(MAX_HEAD as usize);
        builder
            .http2()
            .timer(TokioTimer::new())
            .max_header_list_size(MAX_HEAD)
            .max_concurrent_streams(MAX_STREAMS)
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_INTERVAL);
        let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
        tokio::pin!(connection);
        tokio::select! {
            ended = &mut connection => return ended.map_err(io::Error::other),
            () = stop.cancelled() => {}
            () = idle(&requests) => {}
        }
        connection.as_mut().graceful_shutdown();
        tokio::select! {
            ended = connection => ended.map_err(io::Error::other),
            () = idle(&requests) => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    async fn answer(
        &self,
        request: Request<Incoming>,
        client: ClientInfo,
        permit: Arc<ClientPermit>,
        open: watch::Receiver<()>,
    ) -> Response<Body> {
        let is_stream = request.version() == Version::HTTP_2;
        let stream = is_stream.then(|| self.streams.try_acquire(client.caller.from.ip()));
        let response = match stream {
            Some(None) => Err(StatusCode::SERVICE_UNAVAILABLE.into()),
            _ => self.handler.handle(request, client, permit).await,
        };
        let response = response.unwrap_or_else(Reply::into_response);
        self.handler.site.count(response.status());
        // The request is in progress until its response body is dropped.
        response.map(|body| holding(body, (stream, open)))
    }
}

/// Completes when a connection has had no request for [`HEAD_TIMEOUT`]. hyper has no such timeout for HTTP/2.
async fn idle(requests: &watch::Sender<()>) {
    loop {
        requests.closed().await;
        if timeout(HEAD_TIMEOUT, requests.subscribe().changed())
            .await
            .is_err()
        {
            return;
        }
    }
}
