//! Listeners and connection handling.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use hyper_util::service::TowerToHyperService;
use rustix::fs::Mode;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};
use starling_api::authority::Authority;
use starling_api::{Client, PageView, SOCKET_FILE, TOKEN_FILE, socket_path};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::backend::Backend;
use crate::clients::{Clients, Slot};
use crate::connection::Server;
use crate::deployments::Deployments;
use crate::error::HttpError;
use crate::guard::Secret;
use crate::memory::Memory;
use crate::reader::Reader;
use crate::router::router;
use crate::sessions::Sessions;
use crate::state::{App, WebUiListener};
use crate::tls::Certificates;
use crate::token;

/// Maximum number of concurrent connections to the Unix socket. Further connections wait.
const MAX_CONNECTIONS: usize = 1024;
/// Maximum time for running requests to finish at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay after a failed accept, for example for lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Length of the listen queue.
const BACKLOG: i32 = 1024;

/// Default address of the web UI. Its port follows the default peer port.
const WEB_UI_ADDR: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 4311);
/// Maximum number of queued requests to start the web UI.
const WEB_UI_QUEUE: usize = 8;

/// Listener configuration.
#[derive(Clone, Debug)]
pub struct HttpConfig {
    /// The data directory, which holds the Unix socket and the token.
    pub data_dir: PathBuf,
    /// An additional TCP address to listen on.
    pub tcp: Option<SocketAddr>,
}

/// Bound sockets that are not served yet, so that bind errors are reported before the daemon does anything else.
/// Dropping them closes the sockets but leaves the socket file.
#[derive(Debug)]
pub struct Listeners {
    socket: PathBuf,
    data_dir: PathBuf,
    unix: UnixListener,
    tcp: Option<Tcp>,
    certificates: Option<Arc<Certificates>>,
    host_names: Vec<String>,
    program: Option<PathBuf>,
}

/// A TCP listener and its token.
#[derive(Debug)]
struct Tcp {
    listener: TcpListener,
    addr: SocketAddr,
    token: Arc<str>,
}

impl Tcp {
    /// Returns the address and token for a local browser.
    fn page(&self) -> PageView {
        let mut addr = self.addr;
        if addr.ip().is_unspecified() {
            addr.set_ip(WEB_UI_ADDR.ip());
        }
        PageView {
            address: addr.to_string(),
            token: self.token.to_string(),
        }
    }
}

impl Listeners {
    /// Binds the sockets. The caller must hold the data directory's lock, so that an existing socket file can only be
    /// stale.
    pub async fn open(config: &HttpConfig) -> Result<Self, HttpError> {
        let socket = config.data_dir.join(SOCKET_FILE);
        let tcp = match config.tcp {
            None => None,
            Some(addr) => Some(open_tcp(addr, &config.data_dir).await?),
        };
        let unix = open_unix(&socket, &config.data_dir).await?;
        Ok(Self {
            socket,
            data_dir: config.data_dir.clone(),
            unix,
            tcp,
            certificates: None,
            host_names: Vec::new(),
            program: None,
        })
    }

    /// Also serves TLS on the configured TCP address, with the node's Ed25519 key. `names` are the host names and
    /// addresses under which clients reach the node.
    pub fn enable_tls(&mut self, seed: &[u8; 32], mut names: Vec<String>) -> Result<(), HttpError> {
        let Some(addr) = self.tcp_addr() else {
            return Ok(());
        };
        self.host_names.clone_from(&names);
        names.extend(["localhost", "127.0.0.1"].map(str::to_owned));
        names.extend((!addr.ip().is_unspecified()).then(|| addr.ip().to_string()));
        names.retain(|name| name.is_ascii() && !name.is_empty());
        names.sort();
        names.dedup();
        let certificates = Certificates::open(&self.data_dir, seed, &names);
        let certificates = certificates.map_err(|source| HttpError::Token {
            path: self.data_dir.clone(),
            source,
        })?;
        self.certificates = Some(Arc::new(certificates));
        Ok(())
    }

    /// Has a child process with limits read each pasted file first. `program` is `starling`.
    pub fn try_files_with(&mut self, program: PathBuf) {
        self.program = Some(program);
    }

    /// Returns the path of the Unix socket.
    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// Returns the bound TCP address, including an automatically assigned port.
    pub fn tcp_addr(&self) -> Option<SocketAddr> {
        self.tcp.as_ref().map(|tcp| tcp.addr)
    }

    /// Serves requests until `stop` is cancelled. Then ends streams, waits briefly for running requests and removes the
    /// socket file.
    pub async fn serve(self, backend: Arc<dyn Backend>, stop: CancellationToken) {
        self.serve_users(backend, None, stop).await;
    }

    /// Like [`Self::serve`], with the users, the node's role and the audit log of `authority`.
    pub fn serve_users(
        mut self,
        backend: Arc<dyn Backend>,
        authority: Option<Arc<dyn Authority>>,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (secret, sessions) = (Secret::default(), Arc::new(Sessions::load(&self.data_dir)));
            // Browsers that are signed in return to the listener that `starling open` has started.
            let resumed = sessions.listener().filter(|_| self.tcp.is_none());
            sessions.set_listener(resumed);
            if let Some(addr) = resumed {
                let opened = open_tcp(addr, &self.data_dir).await;
                let opened = opened.inspect_err(
                    |error| tracing::warn!(%error, "cannot serve the web UI; run `starling open`"),
                );
                self.tcp = opened.ok();
            }
            if let Some(tcp) = &self.tcp {
                secret.0.get_or_init(|| Arc::clone(&tcp.token));
            }
            let (web_ui, mut asked) = mpsc::channel(WEB_UI_QUEUE);
            let app = App {
                backend,
                web_ui: WebUiListener(web_ui),
                deployments: Arc::new(Deployments::new(Client::unix(&self.socket))),
                memory: Memory::default(),
                reader: Reader::new(self.program.take()),
                stop: stop.clone(),
                secret: secret.clone(),
                sessions: Arc::clone(&sessions),
                authority: authority.clone(),
                host_names: self.host_names.as_slice().into(),
            };
            let (deployments, users) = (Arc::clone(&app.deployments), authority.clone());
            let tickets = move |delegate: &_| {
                deployments
                    .admit_delegate(delegate, users.iter().flat_map(|it| it.users()).collect())
            };
            let polling = app.backend.poll_repositories(Arc::new(tickets));
            let _polling = tokio_util::task::AbortOnDropHandle::new(starling_spawn::spawn(polling));
            let server = Server {
                service: TowerToHyperService::new(router(app)),
                authority,
                certificates: self.certificates.take(),
                stop: stop.clone(),
            };
            let (permits, clients) = (
                Arc::new(Semaphore::new(MAX_CONNECTIONS)),
                Clients::default(),
            );
            let connections = TaskTracker::new();
            loop {
                let accepted = tokio::select! {
                    () = stop.cancelled() => break,
                    accepted = accept_unix(&self.unix, &permits) => accepted,
                    accepted = accept_tcp(self.tcp.as_ref(), &clients) => accepted,
                    Some(answer) = asked.recv() => {
                        // The client may have disconnected.
                        let _ = answer.send(self.page(&secret, &sessions).await);
                        continue;
                    }
                };
                let (accepted, server) = match accepted {
                    Ok(accepted) => (accepted, server.clone()),
                    Err(error) => {
                        // Out of file descriptors, or the client has disconnected.
                        tracing::debug!(%error, "accepting an API connection failed");
                        tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                        continue;
                    }
                };
                connections.spawn(async move {
                    let served = match accepted {
                        Accepted::Unix(stream, _permit) => server.serve_unix(stream).await,
                        Accepted::Tcp(stream, slot) => {
                            Box::pin(server.serve_tcp(stream, slot)).await
                        }
                    };
                    if let Err(error) = served {
                        tracing::debug!(%error, "API connection failed");
                    }
                });
            }
            connections.close();
            let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, connections.wait()).await;
            let _ = std::fs::remove_file(&self.socket);
        })
    }

    /// Returns the address of the web UI, opening a TCP listener if there is none.
    async fn page(&mut self, secret: &Secret, sessions: &Sessions) -> Result<PageView, HttpError> {
        if let Some(tcp) = &self.tcp {
            return Ok(tcp.page());
        }
        let tcp = match open_tcp(WEB_UI_ADDR, &self.data_dir).await {
            // The port is taken, probably by another daemon.
            Err(HttpError::Tcp { .. }) => {
                open_tcp(SocketAddr::new(WEB_UI_ADDR.ip(), 0), &self.data_dir).await?
            }
            opened => opened?,
        };
        tracing::info!(addr = %tcp.addr, "serving the web UI; the token is in api.token");
        secret.0.get_or_init(|| Arc::clone(&tcp.token));
        sessions.set_listener(Some(tcp.addr));
        Ok(self.tcp.insert(tcp).page())
    }
}

enum Accepted {
    Unix(tokio::net::UnixStream, OwnedSemaphorePermit),
    Tcp(tokio::net::TcpStream, Slot),
}

/// Accepts a connection when there is a permit for it.
async fn accept_unix(unix: &UnixListener, permits: &Arc<Semaphore>) -> io::Result<Accepted> {
    let permit = Arc::clone(permits).acquire_owned().await;
    Ok(Accepted::Unix(
        unix.accept().await?.0,
        permit.map_err(io::Error::other)?,
    ))
}

/// Accepts a connection, and closes those that exceed a limit.
async fn accept_tcp(tcp: Option<&Tcp>, clients: &Clients) -> io::Result<Accepted> {
    let Some(tcp) = tcp else {
        return std::future::pending().await;
    };
    loop {
        let (stream, from) = tcp.listener.accept().await?;
        match clients.admit(from.ip()) {
            Some(slot) => return Ok(Accepted::Tcp(stream, slot)),
            None => tracing::debug!(%from, "too many API connections"),
        }
    }
}

async fn open_tcp(addr: SocketAddr, data_dir: &Path) -> Result<Tcp, HttpError> {
    let secret = token::load_or_create(data_dir).map_err(|source| HttpError::Token {
        path: data_dir.join(TOKEN_FILE),
        source,
    })?;
    let failed = |source| HttpError::Tcp { addr, source };
    let listener = TcpListener::bind(addr).await.map_err(failed)?;
    let bound = listener.local_addr().map_err(failed)?;
    Ok(Tcp {
        listener,
        addr: bound,
        token: secret.into(),
    })
}

async fn open_unix(socket: &Path, data_dir: &Path) -> Result<UnixListener, HttpError> {
    let failed = |source| HttpError::Unix {
        path: socket.to_owned(),
        source,
    };
    let (path, directory) = socket_path(socket).map_err(failed)?;
    match tokio::net::UnixStream::connect(&path).await {
        Ok(_) => return Err(HttpError::InUse(data_dir.to_owned())),
        // Replace a stale socket, on which no daemon is listening. Never remove any other kind of file.
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused && is_socket(socket) => {
            std::fs::remove_file(socket).map_err(failed)?;
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(failed(error)),
    }
    let listener = bind(&path).map_err(failed)?;
    drop(directory);
    std::fs::set_permissions(socket, std::fs::Permissions::from_mode(0o600)).map_err(failed)?;
    Ok(listener)
}

fn is_socket(path: &Path) -> bool {
    use std::os::unix::fs::FileTypeExt;
    std::fs::symlink_metadata(path).is_ok_and(|data| data.file_type().is_socket())
}

/// Binds with mode 0600 from the start: Linux gives the file the mode of the socket.
fn bind(path: &Path) -> io::Result<UnixListener> {
    let socket = rustix::net::socket_with(
        AddressFamily::UNIX,
        SocketType::STREAM,
        SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
        None,
    )?;
    rustix::fs::fchmod(&socket, Mode::RUSR | Mode::WUSR)?;
    rustix::net::bind(&socket, &SocketAddrUnix::new(path)?)?;
    rustix::net::listen(&socket, BACKLOG)?;
    UnixListener::from_std(socket.into())
}
