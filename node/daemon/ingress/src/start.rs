//! Startup and shutdown of the ingress.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use futures::future::BoxFuture;
use starling_proxy::protocol::{IngressPort, Label, Role};
use starling_secrets::SealingKey;
use starling_services::{Descriptors, Registered};
use starling_wire::route::IpRange;
use tokio::net::TcpSocket;

use crate::Ingress;
use crate::acme::Authority;
use crate::certificates::{CertificateDir, provided};
use crate::local::LocalNode;
use crate::manager::CertificateManager;
use crate::published::publish;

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
}

/// The bound but not yet serving ingress sockets. Binding early reports configuration errors before the daemon does
/// anything else.
pub struct IngressListeners {
    plain: Registered,
    secure: Registered,
    https_port: u16,
    trusted_proxies: Vec<IpRange>,
    dir: CertificateDir,
    own: Option<PathBuf>,
    authority: Option<Authority>,
    pub ingress: Ingress,
}

fn bind(addr: SocketAddr) -> io::Result<OwnedFd> {
    let socket = if addr.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }?;
    if addr.ip() == Ipv6Addr::UNSPECIFIED {
        // IPv4 too, whatever the system's default is.
        rustix::net::sockopt::set_ipv6_v6only(&socket, false)?;
    }
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    Ok(socket.listen(BACKLOG)?.into_std()?.into())
}

fn listen(
    descriptors: &Descriptors,
    addr: SocketAddr,
    is_secure: bool,
) -> Result<(Registered, SocketAddr), OpenError> {
    let listener = descriptors.listener(Label::Ingress(is_secure, addr), || match bind(addr) {
        // The system has no IPv6, or another program has the port for IPv6 only.
        Err(_) if addr.ip() == Ipv6Addr::UNSPECIFIED => {
            bind((Ipv4Addr::UNSPECIFIED, addr.port()).into())
        }
        listener => listener,
    });
    let bound = listener.and_then(|listener| {
        let addr = rustix::net::getsockname(&listener)?.try_into()?;
        Ok((listener, addr))
    });
    let flag = if is_secure {
        "ingress-https"
    } else {
        "ingress-http"
    };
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
    pub fn open(
        settings: &Settings,
        data: &Path,
        key: SealingKey,
        descriptors: &Descriptors,
    ) -> Result<Self, OpenError> {
        let (plain, plain_at) = listen(descriptors, settings.http, false)?;
        let (secure, secure_at) = listen(descriptors, settings.https, true)?;
        let ingress = Ingress::new();
        let path = data.join(CERTIFICATE_DIR);
        let dir = CertificateDir::open(path.clone(), key);
        let dir = dir.map_err(|source| OpenError::Directory { path, source })?;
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
            https_port: settings.public_port.unwrap_or_else(|| secure_at.port()),
            trusted_proxies: settings.trusted_proxies.clone(),
            dir,
            own: settings.certificates.clone(),
            authority,
            ingress,
        })
    }

    /// Has the proxy serve the listeners, and keeps its routes and certificates current. Never returns.
    pub fn serve(self, local: LocalNode) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (ingress, services) = (&self.ingress, &local.services);
            services.follow_as_ingress();
            let finder = (ingress.clone(), local.clone());
            services.proxy().answer_challenges(move |token| {
                let (ingress, local) = finder.clone();
                Box::pin(async move { ingress.challenge(&local, &token).await })
            });
            for (listener, is_secure) in [(&self.plain, false), (&self.secure, true)] {
                listener.serve(Role::Ingress(IngressPort {
                    is_secure,
                    https_port: self.https_port,
                    trusted_proxies: self.trusted_proxies.clone(),
                }));
            }
            let manager = CertificateManager::new(
                ingress.clone(),
                local.clone(),
                self.dir.clone(),
                self.own,
                self.authority,
            );
            tokio::join!(
                manager.run(),
                provided::follow(ingress.certificates().clone(), local.clone()),
                ingress.certificates().publish(services.proxy()),
                publish(ingress.hosts(), services, &self.dir),
            );
        })
    }
}
