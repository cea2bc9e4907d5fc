//! The HTTPS client for requests to the CA.

use std::error::Error as StdError;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::body::Bytes;
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use serde::de::DeserializeOwned;
use starling_outbound::{Client, retry_after};

/// Timeout for one request to the CA.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a response in bytes.
const MAX_RESPONSE: usize = 1 << 20;

/// Connects instant-acme to the daemon's HTTP client. Clones share their state.
#[derive(Clone, Default)]
pub(super) struct Web {
    /// instant-acme's errors omit the headers, so the client records this one.
    retry_after: Arc<AtomicU64>,
}

pub(super) fn other(error: impl Into<Box<dyn StdError + Send + Sync>>) -> Error {
    Error::Other(error.into())
}

impl Web {
    /// The `Retry-After` header of the last response in seconds, or 0.
    pub(super) fn retry_after(&self) -> u64 {
        self.retry_after.load(Ordering::Relaxed)
    }

    /// Fetches a JSON document that needs no account.
    pub(super) async fn get<T: DeserializeOwned>(&self, url: &str) -> Result<T, Error> {
        let request = Request::get(url);
        let mut response = self.request(request.body(BodyWrapper::default())?).await?;
        if !response.parts.status.is_success() {
            return Err(other(format!("{url}: {}", response.parts.status)));
        }
        let body = response.body.into_bytes().await.map_err(Error::Other)?;
        Ok(serde_json::from_slice(&body)?)
    }
}

impl HttpClient for Web {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let recorded = Arc::clone(&self.retry_after);
        Box::pin(async move {
            let (head, body) = request.into_parts();
            if head.uri.scheme_str() != Some("https") {
                return Err(other(format!("{} is not an https:// URL", head.uri)));
            }
            let body = body.collect().await.map_err(other)?.to_bytes();
            let sent =
                Client::new(RESPONSE_TIMEOUT).send(Request::from_parts(head, body), MAX_RESPONSE);
            let response = sent.await.map_err(other)?;
            let delay = retry_after(&response).unwrap_or_default();
            recorded.store(delay.as_secs(), Ordering::Relaxed);
            Ok(response.map(Full::new).into())
        })
    }
}
