//! Daemon addresses, connections and client errors.

use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::Instant;

use crate::ApiError;

/// File name of the daemon's Unix socket in its data directory.
pub const SOCKET_FILE: &str = "api.sock";

/// The data directory of the system's daemon.
pub const SYSTEM_DATA_DIR: &str = "/var/lib/starling";

/// Maximum time to establish a connection.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum wait for a daemon that is reloading, and the interval between attempts.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);
const RELOAD_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Maximum length of a Unix socket path in bytes, excluding the terminating zero.
const SUN_PATH: usize = 107;

/// The address of a daemon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// The path of a Unix socket.
    Unix(PathBuf),
    /// A TCP address with a bearer token.
    Tcp {
        /// `HOST:PORT`.
        addr: String,
        /// The bearer token, if any.
        token: Option<String>,
    },
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Unix(path) => write!(f, "{}", path.display()),
            Self::Tcp { addr, .. } => f.write_str(addr),
        }
    }
}

/// An error from an API call.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The connection could not be established.
    #[error("cannot connect to the daemon at {at}: {remedy}")]
    NoDaemon {
        /// The address that was tried.
        at: String,
        /// Suggested fix.
        remedy: String,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// The daemon rejected the request.
    #[error("{0}")]
    Refused(ApiError),
    /// The connection broke or the response was invalid.
    #[error("request to the daemon at {at} failed: {problem}")]
    Broken {
        /// The daemon's address.
        at: String,
        /// The cause.
        problem: String,
    },
}

impl ClientError {
    /// Returns the API error, if the daemon sent one.
    pub const fn api(&self) -> Option<&ApiError> {
        match self {
            Self::Refused(error) => Some(error),
            _ => None,
        }
    }

    /// Whether the connection failed, so that no request was sent.
    pub const fn is_no_daemon(&self) -> bool {
        matches!(self, Self::NoDaemon { .. })
    }
}

/// Returns a path for binding or connecting to the socket `path`. If `path` is too long for a socket address, the
/// result is a short alias through the open directory, valid until the returned file is dropped.
pub fn socket_path(path: &Path) -> io::Result<(PathBuf, Option<std::fs::File>)> {
    use std::os::fd::AsRawFd;
    use std::os::unix::ffi::OsStrExt;

    if path.as_os_str().as_bytes().len() <= SUN_PATH {
        return Ok((path.to_owned(), None));
    }
    let too_long = || {
        io::Error::new(
            io::ErrorKind::InvalidInput,
            format!(
                "the Unix socket path is too long (maximum {SUN_PATH} bytes); choose a data directory with a shorter path"
            ),
        )
    };
    if !cfg!(target_os = "linux") {
        return Err(too_long());
    }
    let (Some(directory), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(too_long());
    };
    let directory = std::fs::File::open(directory)?;
    let alias = PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd())).join(name);
    Ok((alias, Some(directory)))
}

/// A Unix or TCP connection.
pub(crate) enum Connection {
    Unix(UnixStream),
    Tcp(TcpStream),
}

impl Connection {
    /// Connects, and returns the value for the `Host` header.
    pub(crate) async fn open(target: &Target) -> Result<(Self, String), ClientError> {
        let deadline = Instant::now() + RELOAD_TIMEOUT;
        loop {
            // Checked first, because a reload can end just after the attempt has failed.
            let was_reloading = is_reloading(target);
            let opened = tokio::time::timeout(CONNECT_TIMEOUT, Self::try_open(target)).await;
            match opened.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                Err(error)
                    if is_absent(&error)
                        && (was_reloading || is_reloading(target))
                        && Instant::now() < deadline =>
                {
                    tokio::time::sleep(RELOAD_POLL_INTERVAL).await;
                }
                opened => return opened.map_err(|source| no_daemon(target, source)),
            }
        }
    }

    async fn try_open(target: &Target) -> io::Result<(Self, String)> {
        match target {
            Target::Unix(path) => {
                let (path, _directory) = socket_path(path)?;
                let stream = UnixStream::connect(path).await?;
                Ok((Self::Unix(stream), "localhost".to_owned()))
            }
            Target::Tcp { addr, .. } => {
                let stream = starling_lookup::connect(addr).await?;
                stream.set_nodelay(true)?;
                // Send the IP address: to prevent DNS rebinding, the daemon accepts no host name except localhost.
                let host = stream.peer_addr()?.to_string();
                Ok((Self::Tcp(stream), host))
            }
        }
    }
}

/// Whether the systemd service is installed.
fn has_service() -> bool {
    let units = [
        "/usr/lib/systemd/system/starling.service",
        "/etc/systemd/system/starling.service",
    ];
    units.iter().any(|unit| Path::new(unit).exists())
}

fn is_absent(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused
    )
}

fn is_reloading(target: &Target) -> bool {
    matches!(target, Target::Unix(socket) if crate::reload::is_under_way(socket))
}

fn no_daemon(target: &Target, source: io::Error) -> ClientError {
    let remedy = match (source.kind(), target) {
        (io::ErrorKind::PermissionDenied, _) => {
            "permission denied; run as the daemon's user, or for the system daemon join its group with `sudo \
             usermod -aG starling $USER` and log in again"
                .to_owned()
        }
        (_, Target::Unix(socket)) if is_absent(&source) && socket.starts_with(SYSTEM_DATA_DIR) && has_service() => {
            "start the service with `sudo systemctl start starling`; `journalctl -u starling` shows why it has stopped"
                .to_owned()
        }
        (_, Target::Unix(_)) if is_absent(&source) => {
            "start one with `starling up`, or specify its data directory with --data-dir".to_owned()
        }
        (io::ErrorKind::ConnectionRefused, Target::Tcp { addr, .. }) => {
            format!("start one there with `starling up --api {addr}`")
        }
        _ => source.to_string(),
    };
    ClientError::NoDaemon {
        at: target.to_string(),
        remedy,
        source,
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Unix(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Tcp(stream) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Unix(stream) => Pin::new(stream).poll_write(cx, buf),
            Self::Tcp(stream) => Pin::new(stream).poll_write(cx, buf),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Unix(stream) => Pin::new(stream).poll_flush(cx),
            Self::Tcp(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Unix(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Tcp(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}
