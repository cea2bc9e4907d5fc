//! Forwards one HTTP request to a task, and its response to the client.

use std::time::Duration;

use axum::body::Body;
use hyper::body::{Body as _, Incoming};
use hyper::client::conn::http1;
use hyper::http::request;
use hyper::upgrade::{self, OnUpgrade};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use starling_services::Prefer;
use tokio::io::{AsyncRead, AsyncWrite, copy_bidirectional};
use tokio::time::timeout;

use crate::head::{self, ClientInfo};
use crate::reply::Reply;
use crate::site::{Route, Site};
use crate::timeout_body::IdleTimeoutBody;

/// Maximum time until a task's response begins.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum number of attempts for a repeatable request whose connection fails before the response.
const MAX_ATTEMPTS: usize = 3;
/// Timeout for both sides to complete a protocol upgrade.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends a request to a task and returns its response, or a reply of the ingress. `hold` is retained for the
/// lifetime of an upgraded connection.
pub(crate) async fn forward<S: Site>(
    site: &S,
    mut request: Request<Incoming>,
    host: &str,
    client: ClientInfo,
    hold: impl Send + 'static,
) -> Result<Response<Body>, Reply> {
    let near = head::upgrades(request.headers()).then(|| upgrade::on(&mut request));
    let (mut parts, body) = request.into_parts();
    let name = head::plain_host(host).ok_or(StatusCode::BAD_REQUEST)?;
    let uri = parts.uri.clone();
    head::for_task(&mut parts, host, client);
    // Only safe methods without a body are retried.
    let is_safe = matches!(parts.method, Method::GET | Method::HEAD | Method::OPTIONS);
    let is_safe = is_safe && body.is_end_stream();
    let mut tries = if is_safe { MAX_ATTEMPTS } else { 1 };
    let mut route = Route {
        host: &name,
        path: uri.path(),
        safe_target: uri
            .path_and_query()
            .filter(|_| is_safe)
            .map(|it| it.as_str()),
        prefer: Prefer::Site,
    };
    let mut body = Some(body);
    let mut response = loop {
        tries -= 1;
        let (stream, pending) = site.connect(route, client.caller).await?;
        let body = match body.take().filter(|body| !body.is_end_stream()) {
            Some(body) => Body::new(IdleTimeoutBody::new(body)),
            None => Body::empty(),
        };
        let sent = timeout(RESPONSE_TIMEOUT, send(stream, parts.clone(), body)).await;
        if let Some(pending) = pending {
            // An overloaded server may refuse requests quickly. Other error statuses do not indicate overload.
            let is_served =
                matches!(&sent, Ok(Ok(it)) if it.status() != StatusCode::SERVICE_UNAVAILABLE);
            pending.finish(!is_served);
        }
        match sent {
            Ok(Ok(response)) => break response,
            Ok(Err(error)) => {
                tracing::debug!(host = name, %error, "the connection to a task failed before its response");
                match tries {
                    0 => return Err(StatusCode::BAD_GATEWAY.into()),
                    // Otherwise a broken task that is alone at this site would get every attempt.
                    1 => route.prefer = Prefer::OtherSites,
                    _ => {}
                }
            }
            Err(_) => return Err(StatusCode::GATEWAY_TIMEOUT.into()),
        }
    };
    let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    match near.filter(|_| is_upgrade) {
        Some(near) => {
            let far = upgrade::on(&mut response);
            tokio::spawn(relay_upgraded(near, far, hold));
        }
        // The client did not request an upgrade.
        None if is_upgrade => return Err(StatusCode::BAD_GATEWAY.into()),
        None => {}
    }
    let mut response = response.map(Body::new);
    head::remove_hop_by_hop(response.headers_mut());
    Ok(response)
}

async fn send(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    parts: request::Parts,
    body: Body,
) -> hyper::Result<Response<Incoming>> {
    let (mut sender, link) = http1::handshake(TokioIo::new(stream)).await?;
    // Ends with the response body, or when the body is dropped.
    tokio::spawn(link.with_upgrades());
    sender.send_request(Request::from_parts(parts, body)).await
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
