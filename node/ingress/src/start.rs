//! Startup and shutdown of the ingress.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::crypto::ring;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use crate::Ingress;
use crate::acme::Authority;
use crate::certificates::{CertificateDir, read_own};
use crate::local::LocalNode;
use crate::manager::CertificateManager;
use crate::published::Published;
use crate::server::Server;

/// The subdirectory of the data directory for ordered certificates.
const CERTIFICATE_DIR: &str = "ingress";

/// The configuration of a node with the ingress role.
pub struct Settings {
    pub http: SocketAddr,
    pub https: SocketAddr,
    /// A directory with the user's own certificates.
    pub certificates: Option<PathBuf>,
    /// The URL of the ACME directory; none orders no certificates.
    pub acme: Option<String>,
    pub acme_contact: Option<String>,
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
    /// One of the user's certificates is unreadable or invalid. The reason names the file.
    #[error("--certificates: {reason}")]
    Certificates { reason: String },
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
    dir: CertificateDir,
    own: Option<PathBuf>,
    authority: Option<Authority>,
    pub ingress: Ingress,
}

async fn listen(
    addr: SocketAddr,
    flag: &'static str,
) -> Result<(TcpListener, SocketAddr), OpenError> {
    let listener = TcpListener::bind(addr).await;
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

impl IngressListeners {
    /// Opens the sockets and loads the certificates.
    pub async fn open(settings: &Settings, data: &Path) -> Result<Self, OpenError> {
        let (plain, plain_at) = listen(settings.http, "ingress-http").await?;
        let (secure, secure_at) = listen(settings.https, "ingress-https").await?;
        let ingress = Ingress::new((plain_at, secure_at));
        let path = data.join(CERTIFICATE_DIR);
        let dir = CertificateDir::open(path.clone());
        let dir = dir.map_err(|source| OpenError::Directory { path, source })?;
        for (host, certificate) in dir.load() {
            ingress.certificates().add_ordered(host, certificate);
        }
        if let Some(own) = &settings.certificates {
            let own = read_own(own).map_err(|reason| OpenError::Certificates { reason })?;
            ingress.certificates().set_own(own);
        }
        let certificates = Arc::new(ingress.certificates().clone());
        let tls = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(OpenError::Tls)?;
        let mut tls = tls.with_no_client_auth().with_cert_resolver(certificates);
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        let authority = settings.acme.clone().map(|directory| Authority {
            directory,
            contact: settings.acme_contact.clone(),
            dir: dir.clone(),
            challenges: ingress.challenges().clone(),
        });
        tracing::info!(http = %plain_at, https = %secure_at, "ingress is listening");
        Ok(Self {
            plain,
            secure,
            tls: TlsAcceptor::from(Arc::new(tls)),
            dir,
            own: settings.certificates.clone(),
            authority,
            ingress,
        })
    }

    /// Serves clients until the daemon stops.
    pub async fn serve(self, local: LocalNode, stop: CancellationToken) {
        let ingress = self.ingress;
        local.services.follow_as_ingress();
        let manager = CertificateManager::new(
            ingress.clone(),
            local.clone(),
            self.dir,
            self.own,
            self.authority,
        );
        let _keeps = AbortOnDropHandle::new(tokio::spawn(manager.run()));
        let server = Arc::new(Server {
            clients: ingress.0.clients.clone(),
            site: Published::new(ingress, local),
            stop,
            open: TaskTracker::new(),
        });
        tokio::join!(
            Arc::clone(&server).serve(self.plain, None),
            Arc::clone(&server).serve(self.secure, Some(self.tls)),
        );
        server.end().await;
    }
}
