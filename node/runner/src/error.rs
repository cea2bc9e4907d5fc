//! The errors of this package.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitStatus;

/// An error of the runner or of the connection to it. Such an error never changes the state of a task.
#[derive(Debug, thiserror::Error)]
pub enum ExecError {
    /// A file or a socket of the runner's directory could not be used.
    #[error("cannot {what} `{}`", path.display())]
    Io {
        /// The operation that failed.
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// Another runner has locked the directory.
    #[error("another runner already serves `{}`", .0.display())]
    Busy(PathBuf),
    /// No runner responded and none could be started.
    #[error("the runner does not respond: {0}")]
    NoRunner(String),
    /// The runner uses an incompatible protocol version, so this daemon cannot manage its tasks.
    #[error(
        "the runner uses protocol version {theirs}, but this daemon uses version {ours}; stop its tasks with the \
         Starling version that started them, or stop the runner"
    )]
    Version {
        /// The runner's protocol version.
        theirs: u8,
        /// This daemon's protocol version.
        ours: u8,
    },
    /// The connection failed, or the other side violated the protocol.
    #[error("the connection to the runner failed: {0}")]
    Protocol(String),
}

impl ExecError {
    pub fn io(what: &'static str, path: impl Into<PathBuf>, source: io::Error) -> Self {
        Self::Io {
            what,
            path: path.into(),
            source,
        }
    }
}

/// A failed user lookup.
#[derive(Debug, thiserror::Error)]
pub enum UserError {
    /// The user database is unreadable.
    #[error("cannot read /etc/passwd: {0}")]
    Read(#[source] io::Error),
    /// No user has this name or ID.
    #[error("`{0}`: no such user on this node")]
    NotFound(String),
}

/// A failed command or port forward inside a task.
#[derive(Debug, thiserror::Error)]
pub enum InsideError {
    /// The first process of the task has exited.
    #[error("the task's process has exited")]
    ProcessGone(#[source] io::Error),
    /// The runner did not reply with the task's environment.
    #[error("the node's runner does not respond; try again")]
    NoRunner,
    /// The task's process is still in the `enter` step.
    #[error("the task's program has not started yet; try again")]
    Starting,
    /// The command names no program.
    #[error("the command is empty")]
    EmptyCommand,
    /// The program is missing or not executable.
    #[error("{reason}")]
    Program {
        /// The name of the program.
        name: String,
        /// The result of the search in `PATH`.
        reason: String,
    },
    /// Starting the command or waiting for it failed.
    #[error(transparent)]
    Io(io::Error),
    /// The command exited unsuccessfully.
    #[error("{0}")]
    Failed(ExitStatus),
    /// The port did not accept the connection.
    #[error("{address}: {source}")]
    Connect {
        /// The address of the port.
        address: SocketAddr,
        /// The cause.
        source: io::Error,
    },
    /// The client closed its input channel.
    #[error("the client disconnected")]
    Disconnected,
}
