//! Sends one request on a new connection to a task or an authentication server.

use std::io;
use std::sync::{Arc, LazyLock};

use axum::body::Body;
use hyper::body::Incoming;
use hyper::client::conn;
use hyper::header::{CONNECTION, HOST, UPGRADE};
use hyper::{Request, Response, Version};
use hyper_rustls::ConfigBuilderExt as _;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Maximum number of headers in a response.
const MAX_HEADERS: usize = 500;
/// Maximum number of bytes of an HTTP/2 response that are buffered for a slow client.
const WINDOW: u32 = 512 * 1024;

pub(crate) fn http1_builder() -> conn::http1::Builder {
    let mut builder = conn::http1::Builder::new();
    // A proxy must repair both forms in a response (RFC 9112, 5.1 and 5.2).
    builder
        .max_headers(MAX_HEADERS)
        .allow_obsolete_multiline_headers_in_responses(true)
        .allow_spaces_after_header_name_in_responses(true);
    builder
}

/// Sends a request with HTTP/1.1.
pub(crate) async fn http1(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<Body>,
) -> io::Result<Response<Incoming>> {
    let handshake = http1_builder().handshake(TokioIo::new(stream));
    let (mut sender, link) = handshake.await.map_err(io::Error::other)?;
    // Ends with the response body, or when the body is dropped.
    starling_spawn::spawn(link.with_upgrades());
    sender.send_request(request).await.map_err(io::Error::other)
}

/// Sends a request with HTTP/2, without TLS.
pub(crate) async fn http2(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    mut request: Request<Body>,
) -> io::Result<Response<Incoming>> {
    let headers = request.headers_mut();
    headers.remove(CONNECTION);
    headers.remove(UPGRADE);
    let host = headers.remove(HOST).ok_or(io::ErrorKind::InvalidInput)?;
    let host = host.to_str().map_err(io::Error::other)?;
    let uri = format!("http://{host}{}", request.uri()).parse();
    *request.uri_mut() = uri.map_err(io::Error::other)?;
    *request.version_mut() = Version::HTTP_2;
    let mut builder = conn::http2::Builder::new(TokioExecutor::new());
    builder.initial_stream_window_size(WINDOW);
    let handshake = builder.handshake(TokioIo::new(stream));
    let (mut sender, link) = handshake.await.map_err(io::Error::other)?;
    starling_spawn::spawn(link);
    sender.send_request(request).await.map_err(io::Error::other)
}

/// How a server's certificate is verified.
#[derive(Clone, Copy)]
pub(crate) enum Verification {
    SystemRoots,
    /// For tasks, which their own node connects to. Their certificates are usually self-signed.
    None,
}

fn config(verification: Verification) -> Result<Arc<ClientConfig>, String> {
    let builder = ClientConfig::builder_with_provider(starling_api::tls::provider());
    let builder = builder.with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| error.to_string())?;
    let builder = match verification {
        Verification::SystemRoots => builder.with_native_roots().map_err(|it| it.to_string())?,
        Verification::None => {
            let builder = builder.dangerous();
            builder.with_custom_certificate_verifier(Arc::new(AnyCertificate))
        }
    };
    Ok(Arc::new(builder.with_no_client_auth()))
}

/// Performs the TLS handshake.
pub(crate) async fn tls<T: AsyncRead + AsyncWrite + Unpin>(
    stream: T,
    host: &str,
    verification: Verification,
) -> io::Result<TlsStream<T>> {
    type Config = LazyLock<Result<Arc<ClientConfig>, String>>;
    static VERIFIED: Config = LazyLock::new(|| config(Verification::SystemRoots));
    static UNVERIFIED: Config = LazyLock::new(|| config(Verification::None));
    let config = match verification {
        Verification::SystemRoots => VERIFIED.clone(),
        Verification::None => UNVERIFIED.clone(),
    };
    let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
    let connector = TlsConnector::from(config.map_err(io::Error::other)?);
    connector
        .connect(name.map_err(io::Error::other)?, stream)
        .await
}

#[derive(Debug)]
struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let provider = starling_api::tls::provider();
        provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}
