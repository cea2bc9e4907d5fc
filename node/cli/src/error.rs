//! Command errors and their exit codes.

use std::fmt::Write as _;
use std::io;
use std::process::ExitCode;

use starling_api::text::report;
use starling_api::{ApiError, ClientError};
use starling_deploy::DeployError;
use starling_fleet::fleet::FleetError;
use starling_jobfile::JobFileError;

use crate::output;

/// An error from a command.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// A general failure: exit code 1.
    #[error("{0}")]
    Other(String),
    /// An invalid command line or job file: exit code 2.
    #[error("{0}")]
    Usage(String),
    /// The daemon is unreachable (exit code 3), or the request failed (exit code 1).
    #[error(transparent)]
    Client(#[from] ClientError),
    /// An I/O error. A broken pipe is not a failure.
    #[error("{0}")]
    Io(#[from] io::Error),
}

impl From<JobFileError> for CliError {
    fn from(error: JobFileError) -> Self {
        Self::Usage(error.to_string())
    }
}

impl From<DeployError> for CliError {
    fn from(error: DeployError) -> Self {
        match error {
            DeployError::Client(error) => Self::Client(error),
            DeployError::Other(text) => Self::Other(text),
            DeployError::Usage(_) | DeployError::MissingValues(_) | DeployError::NoProject(_) => {
                Self::Usage(error.to_string())
            }
        }
    }
}

impl From<FleetError> for CliError {
    fn from(error: FleetError) -> Self {
        Self::Other(report(&error))
    }
}

impl CliError {
    /// The exit code.
    pub fn code(&self) -> u8 {
        match self {
            Self::Io(error) if error.kind() == io::ErrorKind::BrokenPipe => 0,
            Self::Other(_) | Self::Io(_) => 1,
            Self::Usage(_) => 2,
            Self::Client(error) if error.is_no_daemon() => 3,
            Self::Client(_) => 1,
        }
    }

    /// Prints the error and returns the exit code.
    pub fn report(self) -> ExitCode {
        let code = self.code();
        if code != 0 {
            output::note(&format!("error: {}", self.text()));
        }
        ExitCode::from(code)
    }

    pub(crate) fn text(&self) -> String {
        match self {
            Self::Client(ClientError::Refused(error)) => describe(error),
            other => other.to_string(),
        }
    }
}

/// Formats an API error with one line per detail.
pub(crate) fn describe(error: &ApiError) -> String {
    let mut text = output::plain(&error.to_string());
    for detail in &error.details {
        let node = detail.node.as_ref().map(|node| node.label());
        let text_of = output::plain(&detail.text);
        let _ = match node {
            Some(node) => write!(text, "\n  {}: {text_of}", output::plain(node)),
            None => write!(text, "\n  {text_of}"),
        };
    }
    text
}
