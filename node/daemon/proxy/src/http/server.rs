//! Accepts and serves HTTP and HTTPS connections from outside the cluster.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use futures::stream::{FuturesUnordered, StreamExt as _};
use hyper::body::Incoming;
use hyper::header::{CONNECTION, HeaderValue};
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode, Version};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use starling_peer::caller::Caller;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use crate::http::clients::{ClientLimits, ClientPermit};
use crate::http::forward::holding;
use crate::http::handler::Handler;
use crate::http::head::ClientInfo;
use crate::http::idle::Activity;
use crate::http::pool::Owner;
use crate::http::raw_query::{Masking, RawQueries};
use crate::http::reply::Reply;
use crate::http::site::Site;
use crate::service::accept;
use crate::threads::{Share, Threads};

/// Timeout for receiving a request's head. Also the idle timeout between requests.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Time that an idle connection then gets to close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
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

/// Serves the clients of a listener.
pub(crate) struct Server<S> {
    pub(crate) handler: Handler<S>,
    pub(crate) clients: ClientLimits,
    /// Limits HTTP/2 requests, each of which needs a connection to a task.
    pub(crate) streams: ClientLimits,
    pub(crate) threads: Arc<Threads>,
    /// Another server has the listener. Clients are asked to reconnect, in ways that fail no request.
    pub(crate) draining: CancellationToken,
    /// The node stops, so idle connections are closed too.
    pub(crate) closing: CancellationToken,
}

/// A connection from outside the cluster. After a protocol upgrade, it outlives the HTTP connection.
pub(crate) struct ClientConnection {
    pub(crate) client: ClientInfo,
    /// Its claim to connections of the pool.
    pub(crate) owner: Owner,
    activity: Arc<Activity>,
    /// Signals an HTTP/2 request.
    is_http2: Notify,
    queries: Arc<RawQueries>,
    _held: (ClientPermit, Share),
}

impl ClientConnection {
    /// Completes when there has been no request for [`HEAD_TIMEOUT`]. hyper has no such timeout for HTTP/2.
    async fn idle(&self) {
        self.activity.idle_for(HEAD_TIMEOUT).await;
    }
}

/// Counts a request as in progress. The flag is set if an HTTP/1 request may follow it.
struct OpenRequest(Arc<ClientConnection>, bool);

impl OpenRequest {
    fn new(connection: Arc<ClientConnection>) -> Self {
        connection.activity.begin_request();
        Self(connection, false)
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        if self.1 {
            self.0.queries.expect_request();
        }
        self.0.activity.end_request();
    }
}

impl<S: Site> Server<S> {
    /// Accepts clients until the server drains. While all connections are busy, further ones wait in the listener's backlog.
    pub(crate) async fn serve(self: Arc<Self>, listener: TcpListener, tls: Option<TlsAcceptor>) {
        while let Some(Some((stream, from))) =
            self.draining.run_until_cancelled(accept(&listener)).await
        {
            let Some(permit) = self.clients.acquire(from.ip()).await else {
                continue;
            };
            let (server, tls) = (Arc::clone(&self), tls.clone());
            self.threads.serve(stream, move |stream, share| {
                Box::pin(server.handle_connection(stream, from, tls, (permit, share)))
            });
        }
    }

    async fn handle_connection(
        self: Arc<Self>,
        stream: TcpStream,
        from: SocketAddr,
        tls: Option<TlsAcceptor>,
        held: (ClientPermit, Share),
    ) {
        // Failures are harmless: the connection is slower, or a dead client is detected later.
        let _ = stream.set_nodelay(true);
        let _ = rustix::net::sockopt::set_tcp_user_timeout(&stream, SEND_TIMEOUT_MS);
        let _ = rustix::net::sockopt::set_socket_keepalive(&stream, true);
        // This fails only if the client has already disconnected.
        let to = stream.local_addr().unwrap_or(from);
        let registration = self.clients.connections.register();
        let connection = Arc::new(ClientConnection {
            client: ClientInfo {
                caller: Caller { from, to },
                is_secure: tls.is_some(),
            },
            owner: self.handler.pool.owner(),
            activity: Arc::clone(&registration.activity),
            is_http2: Notify::new(),
            queries: Arc::default(),
            _held: held,
        });
        let ended = match tls {
            None => self.serve_http(stream, connection).await,
            Some(tls) => {
                Box::pin(async {
                    let stream = timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await??;
                    self.serve_http(stream, connection).await
                })
                .await
            }
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "a connection from outside failed");
        }
    }

    async fn serve_http(
        self: &Arc<Self>,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        client: Arc<ClientConnection>,
    ) -> io::Result<()> {
        let service = service_fn({
            let (server, client) = (Arc::clone(self), Arc::clone(&client));
            move |request| {
                Box::pin(Arc::clone(&server).answer(request, OpenRequest::new(Arc::clone(&client))))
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
        let stream = Masking::new(stream, Arc::clone(&client.queries));
        let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
        tokio::pin!(connection);
        // HTTP/1.1 cannot close an idle connection without racing with the client's next request.
        let goes_away = async {
            client.is_http2.notified().await;
            self.draining.cancelled().await;
        };
        // The set polls its future only when that was woken, instead of after each read of the connection.
        let mut shutdown = FuturesUnordered::from_iter([async {
            tokio::select! {
                biased;
                () = goes_away => false,
                () = self.closing.cancelled() => false,
                () = client.activity.evicted.cancelled() => false,
                () = client.idle() => true,
            }
        }]);
        let is_idle = tokio::select! {
            biased;
            ended = &mut connection => return ended.map_err(io::Error::other),
            Some(is_idle) = shutdown.next() => is_idle,
        };
        connection.as_mut().graceful_shutdown();
        if is_idle {
            // The end of the last response may still be on its way.
            return timeout(CLOSE_TIMEOUT, connection)
                .await?
                .map_err(io::Error::other);
        }
        tokio::select! {
            ended = connection => ended.map_err(io::Error::other),
            () = client.idle() => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    async fn answer(
        self: Arc<Self>,
        mut request: Request<Incoming>,
        mut open: OpenRequest,
    ) -> Result<Response<Body>, !> {
        open.0.queries.restore(request.uri_mut());
        let is_stream = request.version() == Version::HTTP_2;
        let stream = is_stream.then(|| {
            open.0.is_http2.notify_one();
            self.streams.try_acquire(open.0.client.caller.from.ip())
        });
        let response = match stream {
            Some(None) => Err(StatusCode::SERVICE_UNAVAILABLE.into()),
            _ => self.handler.handle(request, &open.0).await,
        };
        let mut response = response.unwrap_or_else(Reply::into_response);
        self.handler.site.count(response.status());
        open.1 = !is_stream && response.status() != StatusCode::SWITCHING_PROTOCOLS;
        if open.1 && self.draining.is_cancelled() {
            response
                .headers_mut()
                .insert(CONNECTION, HeaderValue::from_static("close"));
        }
        // The request is in progress until its response body is dropped.
        Ok(response.map(|body| holding(body, (stream, open))))
    }
}
