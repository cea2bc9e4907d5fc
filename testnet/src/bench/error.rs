//! Benchmark errors.

use std::io;
use std::path::PathBuf;

use starling_api::ClientError;
use starling_fleet::fleet::FleetError;

/// An error that aborts a benchmark.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BenchError {
    /// The daemon executable was not found.
    #[error(
        "no `starling` executable at {}; build it with `cargo build --release` or pass --exe", .0.display()
    )]
    NoExe(PathBuf),
    /// An operating system call failed.
    #[error("{doing}: {source}")]
    Io {
        /// Description of the failed operation.
        doing: &'static str,
        /// The underlying error.
        source: io::Error,
    },
    /// A daemon did not start or form a cluster.
    #[error("{}{}", .0, causes(&**.0))]
    Fleet(Box<FleetError>),
    /// A request to a daemon's API failed.
    #[error("API request failed: {0}")]
    Api(Box<ClientError>),
    /// A wait timed out or a result was unexpected.
    #[error("{0}")]
    Wrong(String),
}

impl From<FleetError> for BenchError {
    fn from(error: FleetError) -> Self {
        Self::Fleet(Box::new(error))
    }
}

impl From<starling_fleet::DeviceError> for BenchError {
    fn from(error: starling_fleet::DeviceError) -> Self {
        Self::Wrong(error.to_string())
    }
}

impl From<ClientError> for BenchError {
    fn from(error: ClientError) -> Self {
        Self::Api(Box::new(error))
    }
}

impl BenchError {
    /// Returns a function that wraps an I/O error with the description `doing`.
    pub(crate) const fn io(doing: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { doing, source }
    }
}

fn causes(error: &dyn std::error::Error) -> String {
    error
        .source()
        .map_or_else(String::new, |cause| format!(": {cause}{}", causes(cause)))
}
