//! Forward authentication: another server decides whether a request is admitted.

use std::io;
use std::time::Duration;

use axum::body::Body;
use hyper::body::Incoming;
use hyper::header::{CONNECTION, CONTENT_LENGTH, EXPECT, HOST, HeaderMap, TE, UPGRADE};
use hyper::http::request;
use hyper::{Request, Response, StatusCode, Uri};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use starling_wire::route::{ForwardAuth, SIGN_IN};
use tokio::time::timeout;
use tokio_util::either::Either;

use crate::http::head;
use crate::http::reply::{self, Reply};
use crate::http::routing::Match;
use crate::http::site::Site;
use crate::http::upstream::{self, Verification};

/// Maximum time until the server's response begins, including the time to wake it.
const AUTH_TIMEOUT: Duration = Duration::from_secs(60);

/// Asks the server about a request whose head has been rewritten for the task. Copies the listed headers into an
/// admitted request; otherwise returns the server's response.
pub(crate) async fn authorize<S: Site>(
    site: &S,
    matched: &Match,
    auth: &ForwardAuth,
    request: &mut request::Parts,
) -> Result<(), Reply> {
    let asked = timeout(AUTH_TIMEOUT, ask(site, matched, auth, request)).await;
    let asked = asked.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let response = asked.map_err(|error| {
        tracing::debug!(route = %matched.route().name, %error, "forward authentication failed");
        Reply::NoAuthServer
    })?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        return Err(Reply::NoAuthServer);
    }
    if let Some((_, page)) = auth
        .url
        .split_once(SIGN_IN)
        .filter(|_| response.status() == StatusCode::UNAUTHORIZED)
    {
        let mut redirect = reply::redirect(&sign_in_url(page, request));
        if redirect.status().is_redirection() {
            *redirect.status_mut() = StatusCode::FOUND;
        }
        return Err(Reply::Denied(Box::new(redirect)));
    }
    if !response.status().is_success() {
        let mut response = response.map(Body::new);
        head::for_client(&mut response);
        return Err(Reply::Denied(Box::new(response)));
    }
    for name in &auth.response_headers {
        head::remove(&mut request.headers, name);
    }
    for (name, value) in response.headers() {
        if is_listed(&auth.response_headers, name.as_str()) {
            request.headers.append(name, value.clone());
        }
    }
    Ok(())
}

/// Fills in the variables of ingress-nginx, and adds the address to return to as `rd` unless the page has that.
fn sign_in_url(page: &str, request: &request::Parts) -> String {
    let text = |name: &str| {
        request
            .headers
            .get(name)
            .and_then(|it| it.to_str().ok())
            .unwrap_or_default()
    };
    let (scheme, host, target) = (
        text(head::FORWARDED_PROTO.as_str()),
        text("host"),
        request.uri.to_string(),
    );
    let escaped = utf8_percent_encode(&target, NON_ALPHANUMERIC).to_string();
    let mut url = page.to_owned();
    if !["?rd=", "&rd="].iter().any(|it| page.contains(it)) {
        url.push(if page.contains('?') { '&' } else { '?' });
        url.push_str("rd=$scheme://$http_host$escaped_request_uri");
    }
    // The target comes last, so that its text is not taken for a variable.
    let values = [
        ("$scheme", scheme),
        ("$request_method", request.method.as_str()),
        ("$host", &head::plain_host(host).unwrap_or_default()),
        ("$http_host", host),
        ("$escaped_request_uri", &escaped),
        ("$request_uri", &target),
    ];
    values
        .iter()
        .fold(url, |url, (name, value)| url.replace(name, value))
}

fn is_listed(names: &[String], name: &str) -> bool {
    names.iter().any(|it| it.eq_ignore_ascii_case(name))
}

async fn ask<S: Site>(
    site: &S,
    matched: &Match,
    auth: &ForwardAuth,
    original: &request::Parts,
) -> io::Result<Response<Incoming>> {
    let url: Uri = auth.url.parse().map_err(io::Error::other)?;
    let authority = url.authority().ok_or(io::ErrorKind::InvalidInput)?;
    let is_secure = url.scheme_str() == Some("https");
    let host = authority.host().trim_matches(['[', ']']);
    let port = url.port_u16().unwrap_or(if is_secure { 443 } else { 80 });
    let named = site
        .connect_named(matched, (host, port))
        .await
        .transpose()?;
    let (named, _counted) = named.unzip();
    let stream = match named {
        Some(stream) => Either::Left(stream),
        // A search domain must not turn the name of a stopped service into that of another machine.
        None if !host.contains(['.', ':']) && host != "localhost" => {
            return Err(io::Error::other(format!("no task of {host} is ready")));
        }
        None => {
            let address = format!("{}:{port}", authority.host());
            Either::Right(starling_lookup::connect(&address).await?)
        }
    };
    let query = url.query().map(|query| format!("?{query}"));
    let target = format!("{}{}", url.path(), query.unwrap_or_default());
    let request = Request::get(target).body(Body::empty());
    let mut request = request.map_err(io::Error::other)?;
    *request.headers_mut() = headers(auth, original);
    head::set(request.headers_mut(), HOST.as_str(), authority.as_str());
    if is_secure {
        let stream = upstream::tls(stream, host, Verification::SystemRoots).await?;
        return upstream::http1(stream, request).await;
    }
    upstream::http1(stream, request).await
}

/// The client's headers, and those that describe its request in the conventions of Traefik and nginx.
fn headers(auth: &ForwardAuth, original: &request::Parts) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in &original.headers {
        let is_selected = auth.request_headers.is_empty()
            || is_listed(&auth.request_headers, name.as_str())
            || name.as_str().starts_with(head::FORWARDED_BY);
        if is_selected && ![CONTENT_LENGTH, EXPECT, TE, UPGRADE].contains(name) {
            headers.append(name, value.clone());
        }
    }
    let text = |name: &str| {
        let value = original.headers.get(name);
        value.and_then(|it| it.to_str().ok()).unwrap_or_default()
    };
    let (host, method, target) = (text("host"), original.method.as_str(), &original.uri);
    let url = format!("{}://{host}{target}", text(head::FORWARDED_PROTO.as_str()));
    // A trusted proxy may pass on a client's values for these, so they are always replaced.
    for (name, value) in [
        (head::FORWARDED_HOST.as_str(), host),
        ("x-forwarded-method", method),
        ("x-forwarded-uri", &target.to_string()),
        ("x-original-method", method),
        ("x-original-url", &url),
        (CONNECTION.as_str(), "close"),
    ] {
        head::set(&mut headers, name, value);
    }
    headers
}
