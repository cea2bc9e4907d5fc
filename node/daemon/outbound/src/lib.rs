//! The daemon's HTTP client, for webhooks, traces, certificate authorities, image registries and checks of tasks.
//!
//! The URL of a webhook is a secret, so errors contain no part of it.

// Only the deterministic packages must avoid the clock and unseeded randomness.
#![allow(clippy::disallowed_methods)]

mod connect;
pub mod registry;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::io;
use std::pin::pin;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use data_encoding::BASE64;
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper::header::{
    AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue, PROXY_AUTHORIZATION, RETRY_AFTER, USER_AGENT,
};
use hyper::{Request, Response, StatusCode, Uri};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use rustls::ClientConfig;
use tokio::net::TcpStream;

/// The header of a JSON body.
pub const JSON: (&str, &str) = ("Content-Type", "application/json");
/// Maximum duration of a [`post`], including the connection setup.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum size of the response head in bytes.
const MAX_HEAD: usize = 64 << 10;

/// A failed request.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    #[error("the URL is not a valid http:// or https:// URL")]
    InvalidUrl,
    #[error("the request is invalid: {0}")]
    InvalidRequest(#[from] hyper::http::Error),
    #[error(
        "no CA certificates found on this node; install `ca-certificates` or set SSL_CERT_FILE"
    )]
    NoCertificates(#[source] io::Error),
    #[error("cannot configure TLS: {0}")]
    Tls(#[source] rustls::Error),
    /// The cause is kept as text, with the host name removed.
    #[error("cannot connect{}: {cause}", if *proxied { " through the proxy" } else { "" })]
    Connect { proxied: bool, cause: String },
    #[error("the request failed: {0}")]
    Http(#[from] hyper::Error),
    #[error("cannot read the response: {0}")]
    Body(#[source] connect::BoxError),
    #[error("the server responded with status {0}")]
    Status(StatusCode),
    /// The response had a `Retry-After` header.
    #[error("the server responded with status {0}")]
    RetryAfter(StatusCode, Duration),
    #[error("no response within {} s", .0.as_secs())]
    Timeout(Duration),
}

impl HttpError {
    /// The delay that the server wants before a retry, or else zero. `None` if the request cannot succeed later.
    pub fn retry_after(&self) -> Option<Duration> {
        let is_temporary =
            |status: &StatusCode| status.is_server_error() || matches!(status.as_u16(), 408 | 429);
        match self {
            Self::RetryAfter(status, delay) if is_temporary(status) => Some(*delay),
            Self::Status(status) if is_temporary(status) => Some(Duration::ZERO),
            Self::Connect { .. } | Self::Http(_) | Self::Timeout(_) => Some(Duration::ZERO),
            _ => None,
        }
    }
}

/// Parses `Retry-After`: seconds, which some servers send with a fraction, or a date.
fn parse_retry_after(value: &str, now: SystemTime) -> Option<Duration> {
    if let Ok(seconds) = value.trim().parse() {
        return Duration::try_from_secs_f64(seconds).ok();
    }
    let date = httpdate::parse_http_date(value).ok()?;
    Some(date.duration_since(now).unwrap_or_default())
}

/// The delay in a response's `Retry-After` header.
pub fn retry_after(response: &Response<Bytes>) -> Option<Duration> {
    parse_retry_after(
        response.headers().get(RETRY_AFTER)?.to_str().ok()?,
        SystemTime::now(),
    )
}

/// Posts `body`, and fails on an error status or a redirect.
pub async fn post(url: &str, headers: &[(&str, &str)], body: String) -> Result<(), HttpError> {
    Client::new(TIMEOUT)
        .post(url, headers, body, 0)
        .await
        .map(drop)
}

/// Like [`post`], but returns the body of the response, which may have `max_body` bytes.
pub async fn post_and_read(
    url: &str,
    headers: &[(&str, &str)],
    body: String,
    max_body: usize,
) -> Result<Bytes, HttpError> {
    Client::new(TIMEOUT)
        .post(url, headers, body, max_body)
        .await
}

/// Requests `path` from a local task. `None` on failure or if the body exceeds `max_body` bytes. The caller applies a timeout.
pub async fn get(
    stream: TcpStream,
    host: &str,
    path: &str,
    max_body: usize,
) -> Option<(StatusCode, Bytes)> {
    let request = Request::get(path)
        .header(HOST, host)
        .header("accept", "*/*");
    let request = request.body(Bytes::new()).ok()?;
    let response = exchange(Box::new(TokioIo::new(stream)), request, max_body)
        .await
        .ok()?;
    Some((response.status(), response.into_body()))
}

/// Reads the proxy variables as curl does: lower case takes precedence, and `HTTP_PROXY` is ignored.
fn proxies(variable: impl Fn(&str) -> Option<String>) -> Matcher {
    let first = |names: &[&str]| {
        let mut values = names.iter().filter_map(|name| variable(name));
        values.find(|value| !value.is_empty()).unwrap_or_default()
    };
    let exceptions = first(&["no_proxy", "NO_PROXY"]);
    // The matcher applies `*` to host names but not to IP addresses.
    if exceptions.trim() == "*" {
        return Matcher::builder().build_lossy();
    }
    Matcher::builder()
        .http(first(&["http_proxy"]))
        .https(first(&["https_proxy", "HTTPS_PROXY"]))
        .all(first(&["all_proxy", "ALL_PROXY"]))
        .no(exceptions)
        .build_lossy()
}

/// Uses the system's certificates and the proxy variables of the environment. Redirects are not followed.
pub struct Client {
    proxies: Matcher,
    /// Loads the trusted certificates. Called only for connections that use TLS.
    tls: Box<dyn Fn() -> Result<ClientConfig, HttpError> + Send + Sync>,
    timeout: Duration,
}

impl Client {
    pub fn new(timeout: Duration) -> Self {
        Self {
            proxies: proxies(|name| std::env::var(name).ok()),
            tls: Box::new(|| connect::tls_with(&[])),
            timeout,
        }
    }

    async fn post(
        self,
        url: &str,
        headers: &[(&str, &str)],
        body: String,
        max_body: usize,
    ) -> Result<Bytes, HttpError> {
        let mut request = Request::post(Uri::try_from(url).map_err(|_| HttpError::InvalidUrl)?);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let mut request = request.body(body.into())?;
        let text = HeaderValue::from_static("text/plain; charset=utf-8");
        request.headers_mut().entry(CONTENT_TYPE).or_insert(text);
        let response = self.send(request, max_body).await?;
        match (response.status(), retry_after(&response)) {
            (status, _) if status.is_success() => Ok(response.into_body()),
            (status, Some(delay)) => Err(HttpError::RetryAfter(status, delay)),
            (status, None) => Err(HttpError::Status(status)),
        }
    }

    /// Sends a request. The response's body may have `max_body` bytes; with 0 it is not read.
    pub async fn send(
        self,
        mut request: Request<Bytes>,
        max_body: usize,
    ) -> Result<Response<Bytes>, HttpError> {
        let target = Target::parse(&request.uri().to_string()).ok_or(HttpError::InvalidUrl)?;
        let proxy = self.proxies.intercept(&target.origin);
        target.address(&mut request, proxy.as_ref())?;
        let exchange = async {
            let is_secure = is_https(&target.origin)
                || proxy.as_ref().is_some_and(|proxy| is_https(proxy.uri()));
            let tls = if is_secure {
                let loaded = starling_spawn::spawn_blocking(self.tls).await;
                loaded.map_err(|error| HttpError::NoCertificates(error.into()))??
            } else {
                connect::no_tls()?
            };
            let stream = connect::open(target.origin, proxy, tls).await?;
            exchange(stream, request, max_body).await
        };
        let result = tokio::time::timeout(self.timeout, exchange).await;
        result.map_err(|_| HttpError::Timeout(self.timeout))?
    }
}

async fn exchange(
    stream: Box<dyn connect::Stream>,
    request: Request<Bytes>,
    max_body: usize,
) -> Result<Response<Bytes>, HttpError> {
    let mut builder = http1::Builder::new();
    builder.max_buf_size(MAX_HEAD).title_case_headers(true);
    let (mut sender, connection) = builder.handshake(stream).await?;
    let mut response = pin!(async {
        let (head, body) = sender
            .send_request(request.map(Full::new))
            .await?
            .into_parts();
        if max_body == 0 {
            return Ok(Response::from_parts(head, Bytes::new()));
        }
        let body = Limited::new(body, max_body).collect().await;
        let body = body.map_err(HttpError::Body)?.to_bytes();
        Ok(Response::from_parts(head, body))
    });
    tokio::select! {
        response = &mut response => response,
        // A connection that ends passes its response or error to the request.
        _ = connection => response.await,
    }
}

fn is_https(uri: &Uri) -> bool {
    uri.scheme_str() == Some("https")
}

/// The parts of a URL.
struct Target {
    /// Scheme, host and port. The port is always present, because SOCKS connectors default to 443.
    origin: Uri,
    /// The value of the `Host` header.
    host: String,
    /// Path and query.
    path: String,
    authorization: Option<String>,
}

impl Target {
    fn parse(url: &str) -> Option<Self> {
        let uri: Uri = url.parse().ok()?;
        let scheme = uri.scheme_str()?;
        let default_port = match scheme {
            "http" => 80,
            "https" => 443,
            _ => return None,
        };
        let authority = uri.authority()?.as_str();
        let (credentials, host) = match authority.rsplit_once('@') {
            Some((credentials, host)) => (Some(credentials), host),
            None => (None, authority),
        };
        let name = uri.host().filter(|name| !name.is_empty())?;
        let port: u16 = match host.strip_prefix(name)? {
            "" | ":" => default_port,
            port => port.strip_prefix(':')?.parse().ok()?,
        };
        let query = uri.query().map(|query| format!("?{query}"));
        Some(Self {
            origin: format!("{scheme}://{name}:{port}").parse().ok()?,
            host: host.to_owned(),
            path: format!("{}{}", uri.path(), query.unwrap_or_default()),
            authorization: credentials.map(basic_auth),
        })
    }

    /// Gives a request the target and the headers for its connection.
    fn address(
        &self,
        request: &mut Request<Bytes>,
        proxy: Option<&Intercept>,
    ) -> hyper::http::Result<()> {
        // Only a proxy that forwards plain HTTP sees the request. All others carry a tunnel.
        let forwarder = proxy.filter(|proxy| connect::forwards(proxy, &self.origin));
        *request.uri_mut() = match forwarder {
            Some(_) => format!("http://{}{}", self.host, self.path).parse()?,
            None => self.path.parse()?,
        };
        let headers = request.headers_mut();
        headers.insert(HOST, self.host.parse()?);
        let agent = concat!("starling/", env!("CARGO_PKG_VERSION"));
        headers.insert(USER_AGENT, agent.parse()?);
        if let Some(credentials) = forwarder.and_then(Intercept::basic_auth) {
            headers.insert(PROXY_AUTHORIZATION, credentials.clone());
        }
        if let Some(credentials) = &self.authorization {
            headers.insert(AUTHORIZATION, credentials.parse()?);
        }
        Ok(())
    }
}

/// The `Authorization` value for `user` or `user:password`, percent-encoded as in a URL.
fn basic_auth(credentials: &str) -> String {
    let mut decoded: Vec<u8> = percent_decode_str(credentials).collect();
    if !credentials.contains(':') {
        decoded.push(b':');
    }
    format!("Basic {}", BASE64.encode(&decoded))
}
