//! Connections to a web server, either direct or through a proxy.

use std::error::Error;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::{io, vec};

use futures::future::BoxFuture;
use hyper::Uri;
use hyper::rt::{Read, Write};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::client::legacy::connect::proxy::{SocksV4, SocksV5, Tunnel};
use hyper_util::client::proxy::matcher::Intercept;
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, WantsVerifier};
use rustls_native_certs::{load_certs_from_paths, load_native_certs};
use tower_service::Service;

use super::{HttpError, is_https};

/// The port of an HTTP or SOCKS proxy whose URL has none, as in curl.
const DEFAULT_PROXY_PORT: u16 = 1080;

pub(crate) type BoxError = Box<dyn Error + Send + Sync>;
type Connecting = BoxFuture<'static, Result<Box<dyn Stream>, BoxError>>;

pub(crate) trait Stream: Read + Write + Unpin + Send {}

impl<T: Read + Write + Unpin + Send> Stream for T {}

/// Resolves host names for the connector, which adds the port.
#[derive(Clone, Copy)]
struct Resolver;

impl Service<Name> for Resolver {
    type Response = vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let address = format!("{name}:0");
        Box::pin(async move { Ok(starling_lookup::resolve(&address).await?.into_iter()) })
    }
}

/// A TLS configuration that trusts the system's certificates, and those in `directories`. Reads files.
pub(crate) fn tls_with(directories: &[PathBuf]) -> Result<ClientConfig, HttpError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(load_native_certs().certs);
    for directory in directories {
        roots.add_parsable_certificates(load_certs_from_paths(None, Some(directory)).certs);
    }
    if roots.is_empty() {
        return Err(HttpError::NoCertificates(io::ErrorKind::NotFound.into()));
    }
    Ok(tls_builder()?
        .with_root_certificates(roots)
        .with_no_client_auth())
}

/// A TLS configuration that trusts no server, for connections without TLS.
pub(crate) fn no_tls() -> Result<ClientConfig, HttpError> {
    Ok(tls_builder()?
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth())
}

#[expect(
    deprecated,
    reason = "a second library for cryptography would enlarge the program"
)]
pub(crate) fn tls_builder() -> Result<ConfigBuilder<ClientConfig, WantsVerifier>, HttpError> {
    ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(HttpError::Tls)
}

/// Whether the proxy forwards requests to `origin` instead of opening a tunnel.
pub(crate) fn forwards(proxy: &Intercept, origin: &Uri) -> bool {
    !is_https(origin) && matches!(proxy.uri().scheme_str(), Some("http" | "https"))
}

/// Opens the connection on which a request for `origin` is sent.
pub(crate) async fn open(
    origin: Uri,
    proxy: Option<Intercept>,
    tls: ClientConfig,
) -> Result<Box<dyn Stream>, HttpError> {
    let host = origin.host().unwrap_or_default().to_owned();
    let proxied = proxy.is_some();
    route(origin, proxy, Arc::new(tls)).await.map_err(|error| {
        let chain = std::iter::successors(Some::<&dyn Error>(&*error), |&error| error.source());
        let causes: Vec<String> = chain.map(ToString::to_string).collect();
        // Certificate errors quote the host name.
        let cause = causes.join(": ").replace(&format!("\"{host}\""), "<host>");
        HttpError::Connect { proxied, cause }
    })
}

fn route(origin: Uri, proxy: Option<Intercept>, tls: Arc<ClientConfig>) -> Connecting {
    let mut tcp = HttpConnector::new_with_resolver(Resolver);
    tcp.enforce_http(false);
    let Some(proxy) = proxy else {
        return call(HttpsConnector::from((tcp, tls)), origin);
    };
    let address = with_port(proxy.uri());
    match proxy.uri().scheme_str() {
        Some(scheme @ ("socks4" | "socks4a")) => {
            let socks = SocksV4::new(address, tcp).local_dns(scheme == "socks4");
            call(HttpsConnector::from((socks, tls)), origin)
        }
        Some(scheme @ ("socks5" | "socks5h")) => {
            let mut socks = SocksV5::new(address, tcp).local_dns(scheme == "socks5");
            if let Some((user, password)) = proxy.raw_auth() {
                socks = socks.with_auth(user.to_owned(), password.to_owned());
            }
            call(HttpsConnector::from((socks, tls)), origin)
        }
        _ if forwards(&proxy, &origin) => call(HttpsConnector::from((tcp, tls)), address),
        _ => {
            let mut tunnel = Tunnel::new(address, HttpsConnector::from((tcp, Arc::clone(&tls))));
            if let Some(credentials) = proxy.basic_auth() {
                tunnel = tunnel.with_auth(credentials.clone());
            }
            call(HttpsConnector::from((tunnel, tls)), origin)
        }
    }
}

fn with_port(proxy: &Uri) -> Uri {
    match (proxy.scheme_str(), proxy.host(), proxy.port()) {
        (Some(scheme), Some(host), None) if !is_https(proxy) => {
            let address = format!("{scheme}://{host}:{DEFAULT_PROXY_PORT}");
            address.parse().unwrap_or_else(|_| proxy.clone())
        }
        _ => proxy.clone(),
    }
}

fn call<C>(mut connector: C, address: Uri) -> Connecting
where
    C: Service<Uri, Error = BoxError> + Send + 'static,
    C::Future: Send,
    C::Response: Stream + 'static,
{
    Box::pin(async move {
        poll_fn(|context| connector.poll_ready(context)).await?;
        let stream: Box<dyn Stream> = Box::new(connector.call(address).await?);
        Ok(stream)
    })
}
