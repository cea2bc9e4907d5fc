//! Startup and shutdown of the ingress.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use rustls::ServerConfig;
use rustls::crypto::ring;
use starling_secrets::SealingKey;
use starling_wire::route::IpRange;
use tokio::net::{TcpListener, TcpSocket};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use crate::Ingress;
use crate::acme::Authority;
use crate::basic_auth::Passwords;
use crate::certificates::CertificateDir;
use crate::clients::ClientLimits;
use crate::handler::Handler;
use crate::local::LocalNode;
use crate::manager::CertificateManager;
use crate::pool::Pool;
use crate::published::Published;
use crate::server::Server;

/// The subdirectory of the data directory for ordered certificates.
const CERTIFICATE_DIR: &str = "ingress";
/// Maximum number of connections that wait to be accepted.
const BACKLOG: u32 = 1_024;

/// The configuration of a node with the ingress role.
pub struct Settings {
    pub http: SocketAddr,
    pub https: SocketAddr,
    /// The port in redirects to HTTPS, if it is not that of `https`.
    pub public_port: Option<u16>,
    /// The proxies whose forwarding headers are kept.
    pub trusted_proxies: Vec<IpRange>,
    /// A directory with the user's own certificates.
    pub certificates: Option<PathBuf>,
    /// The URL of the ACME directory; none orders no certificates.
    pub acme: Option<String>,
    pub acme_contact: Option<String>,
    /// A file with the CA's external account binding.
    pub acme_eab_file: Option<PathBuf>,
}

/// A failure to start the ingress.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The address that this flag sets could not be bound.
    #[error(
        "--{flag}: cannot listen on {addr}: {source}; {}",
        listen_remedy(source)
    )]
    Listen {
        flag: &'static str,
        addr: SocketAddr,
        source: io::Error,
    },
    /// The directory for ordered certificates is unusable.
    #[error("{}: {source}", path.display())]
    Directory { path: PathBuf, source: io::Error },
    /// The TLS configuration was rejected.
    #[error("cannot configure TLS: {0}")]
    Tls(#[source] rustls::Error),
}

/// The bound but not yet serving ingress sockets. Binding early reports configuration errors before the daemon does
/// anything else.
pub struct IngressListeners {
    plain: TcpListener,
    secure: TcpListener,
    tls: TlsAcceptor,
    https_port: u16,
    trusted_proxies: Vec<IpRange>,
    dir: CertificateDir,
    own: Option<PathBuf>,
    authority: Option<Authority>,
    pub ingress: Ingress,
}

/// A socket for IPv6 and IPv4, whatever the system's default is.
fn dual_stack(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v6()?;
    rustix::net::sockopt::set_ipv6_v6only(&socket, false)?;
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    socket.listen(BACKLOG)
}

async fn listen(
    addr: SocketAddr,
    flag: &'static str,
) -> Result<(TcpListener, SocketAddr), OpenError> {
    let listener = match addr.ip() == Ipv6Addr::UNSPECIFIED {
        true => match dual_stack(addr) {
            // The system has no IPv6, or another program has the port for IPv6 only.
            Err(_) => TcpListener::bind((Ipv4Addr::UNSPECIFIED, addr.port())).await,
            listener => listener,
        },
        false => TcpListener::bind(addr).await,
    };
    let bound = listener.and_then(|listener| {
        let addr = listener.local_addr()?;
        Ok((listener, addr))
    });
    bound.map_err(|source| OpenError::Listen { flag, addr, source })
}

fn listen_remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "run the daemon as root or with the capability CAP_NET_BIND_SERVICE, or choose a port above 1023"
        }
        _ => "choose another address",
    }
}

/// Seals the keys that remain from an earlier version on a node that is no longer an ingress.
pub fn seal_stored_keys(data: &Path, key: SealingKey) {
    let path = data.join(CERTIFICATE_DIR);
    if path.exists()
        && let Err(error) = CertificateDir::open(path, key)
    {
        tracing::warn!(%error, "cannot seal the stored TLS keys");
    }
}

impl IngressListeners {
    /// Opens the sockets and loads the certificates.
    pub async fn open(
        settings: &Settings,
        data: &Path,
        key: SealingKey,
    ) -> Result<Self, OpenError> {
        let (plain, plain_at) = listen(settings.http, "ingress-http").await?;
        let (secure, secure_at) = listen(settings.https, "ingress-https").await?;
        let ingress = Ingress::new();
        let path = data.join(CERTIFICATE_DIR);
        let dir = CertificateDir::open(path.clone(), key);
        let dir = dir.map_err(|source| OpenError::Directory { path, source })?;
        let certificates = Arc::new(ingress.certificates().clone());
        let tls = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(OpenError::Tls)?;
        let mut tls = tls.with_no_client_auth().with_cert_resolver(certificates);
        tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let authority = settings.acme.clone().map(|directory| Authority {
            directory,
            contact: settings.acme_contact.clone(),
            eab_file: settings.acme_eab_file.clone(),
            dir: dir.clone(),
            challenges: ingress.challenges().clone(),
        });
        tracing::info!(http = %plain_at, https = %secure_at, "ingress is listening");
        Ok(Self {
            plain,
            secure,
            tls: TlsAcceptor::from(Arc::new(tls)),
            https_port: settings.public_port.unwrap_or_else(|| secure_at.port()),
            trusted_proxies: settings.trusted_proxies.clone(),
            dir,
            own: settings.certificates.clone(),
            authority,
            ingress,
        })
    }

    /// Serves clients until the daemon stops.
    pub fn serve(self, local: LocalNode, stop: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let ingress = self.ingress;
            local.services.follow_as_ingress();
            let manager = CertificateManager::new(
                ingress.clone(),
                local.clone(),
                self.dir.clone(),
                self.own,
                self.authority,
            );
            let _keeps = AbortOnDropHandle::new(tokio::spawn(manager.run()));
            let provided = crate::certificates::provided::follow(
                ingress.certificates().clone(),
                local.clone(),
            );
            let _follows = AbortOnDropHandle::new(tokio::spawn(provided));
            let server = Arc::new(Server {
                clients: ingress.0.clients.clone(),
                streams: ClientLimits::default(),
                handler: Handler {
                    site: Published::new(ingress, local, self.dir),
                    trusted_proxies: self.trusted_proxies,
                    https_port: self.https_port,
                    passwords: Passwords::default(),
                    pool: Pool::default(),
                },
                stop,
                open: TaskTracker::new(),
            });
            let recorder = Arc::clone(&server);
            let record = async move { recorder.handler.site.record().await };
            let _records = AbortOnDropHandle::new(tokio::spawn(record));
            let _expires =
                AbortOnDropHandle::new(tokio::spawn(server.handler.pool.clone().expire()));
            tokio::join!(
                Arc::clone(&server).serve(self.plain, None),
                Arc::clone(&server).serve(self.secure, Some(self.tls)),
            );
            server.end().await;
        })
    }
}
