//! Errors of container runtimes and of commands inside tasks.

use std::io;
use std::time::Duration;

use starling_runner::InsideError;

/// A failed operation on an image, volume or container.
#[derive(Debug, thiserror::Error)]
pub enum RuntimeError {
    /// Containers are turned off on this node.
    #[error("containers are disabled on this node by its startup options")]
    Disabled,
    /// No container runtime is reachable.
    #[error("no container runtime is reachable at {sockets}")]
    Unavailable {
        /// The sockets that were tried, separated by commas.
        sockets: String,
    },
    /// The runtime rejected a request, or the connection failed.
    #[error("{message}")]
    Request {
        /// The cause, shortened to one line.
        message: String,
        /// The error of the runtime's client.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The runtime sent no data for this long.
    #[error("the container runtime sent no data for {}", format_duration(*.0))]
    ReadTimeout(Duration),
    /// The runtime accepted no data for this long.
    #[error("the container runtime accepted no data for {}", format_duration(*.0))]
    WriteTimeout(Duration),
    /// The archive of a volume is truncated because a file shrank during the export.
    #[error("the volume's data changed during the export")]
    VolumeChanged,
    /// A container of another tool, which may be stopped, keeps a volume from being deleted or replaced.
    #[error(
        "the container {0} has the volume mounted; remove it with `docker rm {0}` on that node"
    )]
    VolumeInUse(String),
    /// The daemon cannot use the directory of a Podman volume.
    #[error(
        "Podman's archives lose the owners of files, and the daemon cannot use the volume's directory instead; run the daemon and Podman as root on the same file system, with a volume that has no driver or options"
    )]
    PodmanVolumeHidden,
    /// Writing to the directory of a volume failed.
    #[error("cannot write to the volume's directory: {0}")]
    VolumeDirectory(#[source] io::Error),
    /// The record of a task's anonymous volumes could not be saved or deleted.
    #[error(transparent)]
    VolumeRecord(io::Error),
}

/// A failed command inside a process task or container.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    /// The task is not running on this node.
    #[error("the task is not running")]
    NotRunning,
    /// The command failed in a process task, or its client disconnected.
    #[error(transparent)]
    Inside(#[from] InsideError),
    /// The container runtime is unreachable.
    #[error("the container runtime is unreachable")]
    EngineUnavailable,
    /// A request to the container runtime failed.
    #[error(transparent)]
    Engine(#[from] RuntimeError),
    /// The runtime did not attach to the command's output.
    #[error("the container runtime did not attach to the command's output")]
    NotAttached,
    /// The command in a container exited with this non-zero code.
    #[error("exit code {0}")]
    ExitCode(i64),
    /// The runtime reported no exit code.
    #[error("the container runtime reported no exit code")]
    UnknownExit,
    /// The source or the destination of a copy is unfit.
    #[error(transparent)]
    Copy(#[from] starling_content::ContentError),
    /// The source of a copy does not exist in the container, or the directory of its destination.
    #[error("`{0}`: no such file or directory in the container")]
    NoSuchPath(String),
    /// The runtime has failed to look a path up.
    #[error(
        "`{0}`: the container runtime cannot reach this path; check that its parents are directories"
    )]
    UnreadablePath(String),
    /// Docker would use the directory that the mount hides.
    #[error(
        "Docker cannot copy files in `{0}`, which is not on a disk; use another path, or `starling exec` with `cat` or `tar`"
    )]
    InMemory(String),
    /// The runtime's archive has no end.
    #[error("the files changed during the copy; try again")]
    SourceChanged,
    /// An upload to a container could not be stored on its node.
    #[error("cannot store the upload in the node's data directory: {0}")]
    Spool(#[source] io::Error),
}

/// Formats a timeout for a message, such as `50ms`, `30s`, `10m` or `2m8s`.
pub(crate) fn format_duration(duration: Duration) -> String {
    match (duration.as_secs() / 60, duration.as_secs() % 60) {
        (0, _) => format!("{duration:?}"),
        (minutes, 0) => format!("{minutes}m"),
        (minutes, seconds) => format!("{minutes}m{seconds}s"),
    }
}
