//! An HTTP client outside the cluster.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use hyper::client::conn::http1;
use hyper::{HeaderMap, Request, StatusCode};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// A complete HTTP response.
#[derive(Debug)]
pub(super) struct HttpResponse {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) text: String,
}

/// A request with this `Host` header. The name does not have to resolve.
pub(super) fn get(host: &str, path: &str) -> Request<Body> {
    let request = Request::get(path).header("host", host);
    request.body(Body::empty()).unwrap()
}

/// Sends a request without TLS.
pub(super) async fn ask(at: SocketAddr, request: Request<Body>) -> Result<HttpResponse, String> {
    let stream = TcpStream::connect(at).await;
    send(stream.map_err(|error| error.to_string())?, request).await
}

/// Sends a request with TLS, trusting only the given roots.
pub(super) async fn ask_securely(
    at: SocketAddr,
    trusted: &rustls::RootCertStore,
    host: &str,
    path: &str,
) -> Result<HttpResponse, String> {
    let problem = |error: std::io::Error| error.to_string();
    let config = ClientConfig::builder_with_provider(starling_api::tls::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(trusted.clone())
        .with_no_client_auth();
    let name = host.to_owned().try_into().unwrap();
    let stream = TcpStream::connect(at).await.map_err(problem)?;
    let stream = TlsConnector::from(Arc::new(config))
        .connect(name, stream)
        .await;
    send(stream.map_err(problem)?, get(host, path)).await
}

async fn send(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<Body>,
) -> Result<HttpResponse, String> {
    let problem = |error: hyper::Error| error.to_string();
    let response = async {
        let (mut sender, link) = http1::handshake(TokioIo::new(stream))
            .await
            .map_err(problem)?;
        tokio::spawn(link);
        let answer = sender.send_request(request).await.map_err(problem)?;
        let (head, body) = answer.into_parts();
        let body = axum::body::to_bytes(Body::new(body), 1 << 20).await;
        let body = body.map_err(|error| error.to_string())?;
        Ok(HttpResponse {
            status: head.status,
            headers: head.headers,
            text: String::from_utf8_lossy(&body).into_owned(),
        })
    };
    let response = tokio::time::timeout(Duration::from_secs(20), response).await;
    response.map_err(|_| "no response within 20 s".to_owned())?
}
