//! The HTTPS client for requests to the CA.

use std::error::Error as StdError;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use http_body_util::Limited;
use hyper::body::Bytes;
use hyper::header::RETRY_AFTER;
use hyper::{HeaderMap, Request};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use rustls::crypto::ring;
use serde::de::DeserializeOwned;
use starling_outbound::parse_retry_after;
use tokio::time::timeout;

/// Timeout for one request to the CA.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a response in bytes.
const MAX_RESPONSE: usize = 1 << 20;
/// ACME clients must identify themselves (RFC 8555, section 6.1).
const USER_AGENT: &str = concat!("starling/", env!("CARGO_PKG_VERSION"));

/// An HTTPS client that trusts the system's certificates. Clones share their state.
#[derive(Clone)]
pub(super) struct Web {
    client: Client<HttpsConnector<HttpConnector>, BodyWrapper<Bytes>>,
    /// instant-acme's errors omit the headers, so the client records this one.
    retry_after: Arc<AtomicU64>,
}

pub(super) fn other(error: impl Into<Box<dyn StdError + Send + Sync>>) -> Error {
    Error::Other(error.into())
}

impl Web {
    pub(super) fn new() -> Result<Self, Error> {
        let tls = HttpsConnectorBuilder::new()
            .with_provider_and_native_roots(ring::default_provider())
            .map_err(other)?;
        let connector = tls.https_only().enable_http1().build();
        Ok(Self {
            client: Client::builder(TokioExecutor::new()).build(connector),
            retry_after: Arc::default(),
        })
    }

    /// The `Retry-After` header of the last response in seconds, or 0.
    pub(super) fn retry_after(&self) -> u64 {
        self.retry_after.load(Ordering::Relaxed)
    }

    /// Fetches a JSON document that needs no account.
    pub(super) async fn get<T: DeserializeOwned>(&self, url: &str) -> Result<T, Error> {
        let request = Request::get(url).header("user-agent", USER_AGENT);
        let mut response = self.request(request.body(BodyWrapper::default())?).await?;
        if !response.parts.status.is_success() {
            return Err(other(format!("{url}: {}", response.parts.status)));
        }
        let body = timeout(RESPONSE_TIMEOUT, response.body.into_bytes()).await;
        let body = body.map_err(other)?.map_err(Error::Other)?;
        Ok(serde_json::from_slice(&body)?)
    }
}

#[allow(clippy::disallowed_methods)] // The header may be a date.
fn retry_after(headers: &HeaderMap) -> Option<u64> {
    let value = headers.get(RETRY_AFTER)?.to_str().ok()?;
    Some(parse_retry_after(value, SystemTime::now())?.as_secs())
}

impl HttpClient for Web {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let (response, recorded) = (self.client.request(request), Arc::clone(&self.retry_after));
        Box::pin(async move {
            let response = timeout(RESPONSE_TIMEOUT, response).await.map_err(other)?;
            let response = response.map_err(other)?;
            let seconds = retry_after(response.headers()).unwrap_or(0);
            recorded.store(seconds, Ordering::Relaxed);
            Ok(BytesResponse::from(
                response.map(|body| Limited::new(body, MAX_RESPONSE)),
            ))
        })
    }
}
