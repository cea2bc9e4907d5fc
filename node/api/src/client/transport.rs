//! HTTP transport of the client: connection reuse, timeouts and size limits.

use std::time::Duration;

use futures::future::BoxFuture;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite};

use super::Client;
use crate::authority::TICKET_HEADER;
use crate::connect::Connection;
use crate::{ApiError, ClientError, Streamed, Target};

/// Maximum time to wait for a response's headers or body. The daemon's own timeout is shorter.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum response size in bytes. A job with 100,000 tasks takes about 40 MB.
const MAX_RESPONSE_BYTES: usize = 256 << 20;

#[derive(Debug)]
pub(super) struct Link {
    sender: SendRequest<Full<Bytes>>,
    host: String,
}

/// The reason why a request got no response.
enum SendError {
    /// The request was never sent.
    Unsent(String),
    /// The connection broke; the daemon may have received the request.
    Disconnected(String),
    /// The request timed out.
    TimedOut,
}

impl SendError {
    fn problem(self) -> String {
        match self {
            Self::Unsent(problem) | Self::Disconnected(problem) => problem,
            Self::TimedOut => "the request timed out".to_owned(),
        }
    }
}

impl Client {
    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        self.call(Method::GET, path, Bytes::new()).await
    }

    pub(super) async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: Option<&impl Serialize>,
    ) -> Result<T, ClientError> {
        let body = body.map(|body| self.encoded(body)).transpose()?;
        self.call(Method::POST, path, body.unwrap_or_default())
            .await
    }

    pub(super) fn encoded(&self, body: &impl Serialize) -> Result<Bytes, ClientError> {
        let body = serde_json::to_vec(body);
        let body = body.map_err(|error| self.broken(format!("cannot encode the request: {error}")));
        Ok(body?.into())
    }

    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<T, ClientError> {
        self.decoded(&self.exchange_whole(method, path, body).await?)
    }

    /// Sends a request and returns the complete body of a successful response.
    pub(super) fn exchange_whole<'f>(
        &'f self,
        method: Method,
        path: &'f str,
        body: Bytes,
    ) -> BoxFuture<'f, Result<Bytes, ClientError>> {
        Box::pin(async move {
            let (response, link) = self.send(method, path, body).await?;
            let body = self.body_of(response).await;
            if !matches!(body, Err(ClientError::Broken { .. })) {
                *self.idle.lock().await = Some(link);
            }
            body
        })
    }

    /// Sends a GET request on a new connection, which stays with the caller.
    pub(super) async fn get_on<T: DeserializeOwned>(
        &self,
        link: &mut Link,
        path: &str,
    ) -> Result<T, ClientError> {
        let request = self.request(link, &Method::GET, path, &Bytes::new())?;
        let response = self.exchange(link, request).await;
        let response = response.map_err(|failed| self.broken(failed.problem()))?;
        let body = self.body_of(response).await?;
        let ready = link.sender.ready().await;
        ready.map_err(|error| self.broken(error.to_string()))?;
        self.decoded(&body)
    }

    fn decoded<T: DeserializeOwned>(&self, body: &[u8]) -> Result<T, ClientError> {
        serde_json::from_slice(body)
            .map_err(|error| self.broken(format!("cannot decode the response: {error}")))
    }

    async fn body_of(&self, response: Response<Incoming>) -> Result<Bytes, ClientError> {
        let status = response.status();
        let body = tokio::time::timeout(RESPONSE_TIMEOUT, read(response.into_body()))
            .await
            .unwrap_or_else(|_| Err("the response timed out".to_owned()))
            .map_err(|problem| self.broken(problem))?;
        if !status.is_success() {
            return Err(self.refusal(status, &body));
        }
        Ok(body)
    }

    pub(super) async fn stream<T: DeserializeOwned>(
        &self,
        path: &str,
    ) -> Result<Streamed<T>, ClientError> {
        self.stream_of(Method::GET, path, Bytes::new()).await
    }

    pub(super) async fn stream_of<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Streamed<T>, ClientError> {
        let (response, _link) = self.send(method, path, body).await?;
        let status = response.status();
        if status.is_success() {
            return Ok(Streamed::new(response.into_body(), self.target.to_string()));
        }
        let body = read(response.into_body())
            .await
            .map_err(|problem| self.broken(problem))?;
        Err(self.refusal(status, &body))
    }

    /// Sends a request and waits for the response headers. If the daemon has closed the idle connection, the request is
    /// retried on a new one, provided that it was never sent or is a GET.
    fn send<'f>(
        &'f self,
        method: Method,
        path: &'f str,
        body: Bytes,
    ) -> BoxFuture<'f, Result<(Response<Incoming>, Link), ClientError>> {
        Box::pin(async move {
            let idle = self.idle.lock().await.take();
            if let Some(mut link) = idle
                && link.sender.ready().await.is_ok()
            {
                let request = self.request(&link, &method, path, &body)?;
                match self.exchange(&mut link, request).await {
                    Ok(response) => return Ok((response, link)),
                    Err(SendError::Unsent(_)) => {}
                    Err(SendError::Disconnected(_)) if method == Method::GET => {}
                    Err(failed) => return Err(self.broken(failed.problem())),
                }
            }
            let mut link = self.dial().await?;
            let request = self.request(&link, &method, path, &body)?;
            match self.exchange(&mut link, request).await {
                Ok(response) => Ok((response, link)),
                Err(failed) => Err(self.broken(failed.problem())),
            }
        })
    }

    /// Sends a request on `link` and waits for the response headers.
    async fn exchange(
        &self,
        link: &mut Link,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, SendError> {
        let sent = link.sender.try_send_request(request);
        match tokio::time::timeout(RESPONSE_TIMEOUT, sent).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(mut error)) => {
                let unsent = error.take_message().is_some();
                let problem = error.into_error().to_string();
                Err(match unsent {
                    true => SendError::Unsent(problem),
                    false => SendError::Disconnected(problem),
                })
            }
            Err(_) => Err(SendError::TimedOut),
        }
    }

    async fn dial(&self) -> Result<Link, ClientError> {
        if let Some(remote) = &self.remote {
            // Boxed, so that the future of every request does not contain a TLS connection.
            return Box::pin(self.dial_any(remote)).await;
        }
        let (connection, host) = Connection::open(&self.target).await?;
        self.link(connection, host).await
    }

    pub(super) async fn link(
        &self,
        connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        host: String,
    ) -> Result<Link, ClientError> {
        let (sender, connection) = http1::handshake(TokioIo::new(connection))
            .await
            .map_err(|error| self.broken(error.to_string()))?;
        // The task ends when the sender and the last body are dropped. They receive its errors.
        tokio::spawn(connection);
        Ok(Link { sender, host })
    }

    fn request(
        &self,
        link: &Link,
        method: &Method,
        path: &str,
        body: &Bytes,
    ) -> Result<Request<Full<Bytes>>, ClientError> {
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", &link.host);
        if !body.is_empty() {
            request = request.header("content-type", "application/json");
        }
        if let Target::Tcp {
            token: Some(token), ..
        } = &*self.target
        {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        if let Some(ticket) = &self.ticket {
            request = request.header(TICKET_HEADER, &**ticket);
        }
        request
            .body(Full::new(body.clone()))
            .map_err(|error| self.broken(format!("invalid request: {error}")))
    }

    fn refusal(&self, status: hyper::StatusCode, body: &[u8]) -> ClientError {
        serde_json::from_slice::<ApiError>(body).map_or_else(
            |_| self.broken(format!("HTTP status {status} without an error message")),
            ClientError::Refused,
        )
    }

    pub(super) fn broken(&self, problem: impl Into<String>) -> ClientError {
        ClientError::Broken {
            at: self.target.to_string(),
            problem: problem.into(),
        }
    }
}

async fn read(body: Incoming) -> Result<Bytes, String> {
    Limited::new(body, MAX_RESPONSE_BYTES)
        .collect()
        .await
        .map(http_body_util::Collected::to_bytes)
        .map_err(|error| error.to_string())
}
