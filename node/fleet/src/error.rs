//! The error of test networks and disks.

use std::io;
use std::path::PathBuf;

/// A failure to create or change a test network or disk.
#[derive(Debug, thiserror::Error)]
pub enum DeviceError {
    /// The process lacks the privileges to create network namespaces.
    #[error("network namespaces need root")]
    NeedsRoot,
    /// A system program could not be started.
    #[error("cannot run `{program}`{}: {source}", package.map(|name| format!(" ({name})")).unwrap_or_default())]
    Start {
        /// The name of the program.
        program: String,
        /// The package that provides the program, if known.
        package: Option<&'static str>,
        /// The cause.
        source: io::Error,
    },
    /// A system program exited unsuccessfully.
    #[error("`{command}`: {stderr}")]
    Failed {
        /// The program and its arguments.
        command: String,
        /// Its error output.
        stderr: String,
    },
    /// A file or directory could not be created or renamed.
    #[error("{}: {source}", path.display())]
    File {
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
}
