//! Forwards one HTTP request to a task, and its response to the client.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use futures::future::{Either, ready};
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Bytes, Incoming};
use hyper::header::{
    AUTHORIZATION, CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, EXPECT, HeaderValue, TRANSFER_ENCODING,
};
use hyper::http::request;
use hyper::upgrade::{self, OnUpgrade};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use starling_wire::route::Protocol;
use tokio::io::{AsyncRead, AsyncWrite, copy_bidirectional};
use tokio::time::timeout;

use crate::http::handler::Handler;
use crate::http::head;
use crate::http::pool::Link;
use crate::http::reply::Reply;
use crate::http::routing::Match;
use crate::http::server::ClientConnection;
use crate::http::site::{Destination, Site};
use crate::http::upload::{Arrived, Progress, TASK_TIMEOUT, Upload};
use crate::http::upstream::{self, Verification};
use crate::links::Peer;
use crate::{Prefer, Reusable};

/// Maximum number of attempts for a repeatable request whose connection fails before the response.
const MAX_ATTEMPTS: usize = 3;
/// Maximum size of a body that is sent on a reusable connection, in bytes. A larger one gains little.
const MAX_POOLED_BODY: u64 = 64 << 10;
/// Timeout for both sides to complete a protocol upgrade.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends an admitted request to a task and returns its response, or a reply of the ingress. `host` and `path` are those
/// that `matched` the route. An upgraded connection retains `client`.
pub(crate) async fn forward<S: Site>(
    handler: &Handler<S>,
    mut request: Request<Incoming>,
    (matched, host, path): (&Match, &str, &str),
    client: &Arc<ClientConnection>,
) -> Result<Response<Body>, Reply> {
    let near = head::upgrades(request.headers()).then(|| upgrade::on(&mut request));
    let (parts, body) = request.into_parts();
    // Only safe methods without a body are retried.
    let is_safe = matches!(parts.method, Method::GET | Method::HEAD | Method::OPTIONS);
    let is_safe = is_safe && body.is_end_stream();
    let mut tries = if is_safe { MAX_ATTEMPTS } else { 1 };
    let target = parts.uri.path_and_query().map(|it| it.as_str());
    let protocol = matched.route().options.protocol;
    let caller = client.client.caller;
    // A trusted proxy's connection carries the requests of many clients.
    let may_own = || {
        body.size_hint()
            .exact()
            .is_some_and(|it| it <= MAX_POOLED_BODY)
            && !parts.headers.contains_key(EXPECT)
            && !handler
                .trusted_proxies
                .iter()
                .any(|it| it.contains(caller.from.ip().to_canonical()))
    };
    let is_pooled = (is_safe || may_own())
        && near.is_none()
        && protocol != Protocol::H2c
        && !binds_connection(&parts);
    let mut destination = Destination {
        host,
        path,
        matched,
        safe_target: target.filter(|_| is_safe),
        prefer: Prefer::Site,
        pool: is_pooled.then_some(&handler.pool),
        owner: (is_pooled && !is_safe).then(|| client.owner.claim()),
    };
    let mut body = Some(body).filter(|body| !body.is_end_stream());
    let (mut response, counted) = loop {
        let connected = handler.site.connect(destination, caller).await?;
        if connected.peer.is_some() && !is_safe {
            // Opening a connection shows that the node is reachable. Afterwards the request could not go to another.
            destination.pool = None;
        }
        // A task may close an idle connection at any time, so that failure is no attempt if the request can be repeated.
        let is_new = matches!(connected.channel, Reusable::New(..));
        tries -= usize::from(is_new || !is_safe);
        let sent = send(connected.channel, destination, parts.clone(), body.take());
        let sent = match connected.peer.as_deref().filter(|_| !is_new) {
            None => sent.await,
            Some(peer) => tokio::select! {
                biased;
                sent = sent => sent,
                () = unreachable(peer) => Ok(Err(io::ErrorKind::TimedOut.into())),
            },
        };
        if let Some(mut pending) = connected.pending {
            if let Ok(Ok(response)) = &sent {
                pending.note_status(response.status());
            }
            pending.finish(match &sent {
                // An overloaded server may refuse requests quickly. Other error statuses do not indicate overload.
                Ok(Ok(response)) => response.status() == StatusCode::SERVICE_UNAVAILABLE,
                Ok(Err(_)) => is_new || !is_safe,
                Err(_) => true,
            });
        }
        match sent? {
            Ok(response) => break (response, connected.counted),
            Err(error) => {
                tracing::debug!(host, %error, "the connection to a task failed before its response");
                destination.pool = None;
                match tries {
                    0 => return Err(StatusCode::BAD_GATEWAY.into()),
                    // Otherwise a broken task that is alone at this site would get every attempt.
                    1 => destination.prefer = Prefer::OtherSites,
                    _ => {}
                }
            }
        }
    };
    head::for_client(&mut response);
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Ok(response.map(|body| holding(body, counted)));
    }
    // The client may not have requested an upgrade.
    let (near, far) = (
        near.ok_or(StatusCode::BAD_GATEWAY)?,
        upgrade::on(&mut response),
    );
    starling_spawn::spawn(relay_upgraded(near, far, (Arc::clone(client), counted)));
    Ok(response)
}

/// Completes if a node falls silent soon after a request was sent on an idle connection, as a new one would have timed out.
async fn unreachable(peer: &Peer) {
    let time = peer.connect_timeout();
    if timeout(3 * time, peer.silence(time)).await.is_err() {
        std::future::pending().await
    }
}

/// Returns a body that retains `guard` until it is dropped.
pub(crate) fn holding(body: Body, guard: impl Send + 'static) -> Body {
    Body::new(body.map_err(move |error| {
        let _ = &guard;
        error
    }))
}

/// Whether a request uses an authentication scheme that applies to all later requests on its connection.
fn binds_connection(request: &request::Parts) -> bool {
    request.headers.get_all(AUTHORIZATION).iter().any(|value| {
        let scheme = value.as_bytes().split(|byte| *byte == b' ').next();
        scheme.is_some_and(|it| {
            it.eq_ignore_ascii_case(b"ntlm") || it.eq_ignore_ascii_case(b"negotiate")
        })
    })
}

/// Makes one attempt. The outer error is the status for a timeout, the inner one a failure of the task's connection.
async fn send(
    channel: Reusable<Link, impl AsyncRead + AsyncWrite + Unpin + Send + 'static>,
    destination: Destination<'_>,
    mut parts: request::Parts,
    body: Option<Incoming>,
) -> Result<io::Result<Response<Body>>, StatusCode> {
    let (protocol, host) = (
        destination.matched.route().options.protocol,
        destination.host,
    );
    let (link, pool) = match (channel, destination.pool) {
        (Reusable::Idle(link), Some(pool)) => (Either::Left(ready(Ok(link))), pool),
        (Reusable::New(stream, Some(backend)), Some(pool)) => {
            let open = async move {
                if protocol != Protocol::Https {
                    return Link::open(stream, destination.key(backend)).await;
                }
                let stream = upstream::tls(stream, host, Verification::None).await?;
                Link::open(Box::new(stream), destination.key(backend)).await
            };
            // Boxed, so that requests on idle connections do not allocate this state.
            (Either::Right(Box::pin(open)), pool)
        }
        (Reusable::New(stream, _), _) => {
            if !head::upgrades(&parts.headers) {
                parts
                    .headers
                    .insert(CONNECTION, HeaderValue::from_static("close"));
            }
            let sent = Box::pin(exchange(stream, (protocol, host), parts, body)).await?;
            return Ok(sent.map(|response| response.map(Body::new)));
        }
        (Reusable::Idle(_), None) => return Err(StatusCode::BAD_GATEWAY),
    };
    parts.headers.remove(EXPECT);
    let body = match body.map_or(Arrived::All(Bytes::new()), Arrived::of) {
        Arrived::All(bytes) => bytes,
        Arrived::Part(body) => {
            let progress = Arc::<Progress>::default();
            let upload = Upload::new(body, Arc::clone(&progress), false);
            let request = Request::from_parts(parts, Body::new(upload));
            let sent = Box::pin(progress.limit(async { link.await?.send(request, pool).await }));
            return match sent.await? {
                Err(_) if progress.has_client_failed() => Err(StatusCode::REQUEST_TIMEOUT),
                sent => Ok(sent),
            };
        }
    };
    let request = Request::from_parts(parts, Body::from(body));
    let sent = timeout(TASK_TIMEOUT, async {
        link.await?.send(request, pool).await
    });
    sent.await.map_err(|_| StatusCode::GATEWAY_TIMEOUT)
}

/// Makes an attempt on a connection that carries only this request.
async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    (protocol, host): (Protocol, &str),
    mut parts: request::Parts,
    body: Option<Incoming>,
) -> Result<io::Result<Response<Incoming>>, StatusCode> {
    let (is_http2, headers) = (protocol == Protocol::H2c, &mut parts.headers);
    let content_type = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes);
    if is_http2 && content_type.is_some_and(|it| it.starts_with(b"application/grpc")) {
        // A gRPC stream may be idle in either direction for any time. Its client sets the deadline.
        let request = Request::from_parts(parts, body.map_or_else(Body::empty, Body::new));
        return Ok(upstream::http2(stream, request).await);
    }
    if is_http2 || body.is_none() {
        headers.remove(EXPECT);
    } else if body
        .as_ref()
        .is_some_and(|it| it.size_hint().exact().is_none())
    {
        // Without this header, hyper omits the body of a GET request.
        headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        headers.remove(CONTENT_LENGTH);
    }
    let (progress, expects) = (Arc::<Progress>::default(), headers.contains_key(EXPECT));
    let upload = body.map(|body| Upload::new(Body::new(body), Arc::clone(&progress), expects));
    let mut request = Request::from_parts(parts, upload.map_or_else(Body::empty, Body::new));
    if expects {
        let progress = Arc::clone(&progress);
        hyper::ext::on_informational(&mut request, move |response| {
            if response.status() == StatusCode::CONTINUE {
                progress.proceed();
            }
        });
    }
    let sent = progress.limit(async {
        match protocol {
            Protocol::H2c => upstream::http2(stream, request).await,
            Protocol::Https => {
                // Boxed, because the TLS state is large and rarely needed.
                let stream = Box::pin(upstream::tls(stream, host, Verification::None)).await?;
                upstream::http1(Box::new(stream), request).await
            }
            _ => upstream::http1(stream, request).await,
        }
    });
    match sent.await? {
        Err(_) if progress.has_client_failed() => Err(StatusCode::REQUEST_TIMEOUT),
        sent => Ok(sent),
    }
}

/// Relays an upgraded connection in both directions, without an idle timeout.
async fn relay_upgraded(near: OnUpgrade, far: OnUpgrade, hold: impl Send) {
    let both = timeout(UPGRADE_TIMEOUT, async { tokio::try_join!(near, far) });
    if let Ok(Ok((near, far))) = both.await {
        // After an error, both connections are closed.
        let _ = copy_bidirectional(&mut TokioIo::new(near), &mut TokioIo::new(far)).await;
    }
    drop(hold);
}
