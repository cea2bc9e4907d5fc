//! Plans and applies job files, and takes projects down. The command line and the daemon's routes share this code,
//! which reaches the cluster only through the API.
//!
//! ```text
//!   Draft ─ cluster_state ─ Source ─ prepare_files ─ plan ─ execute ─ verify
//! ```
//!
//! An internal package of the daemon, without a stable API.

// Only the deterministic packages must avoid the clock and unseeded randomness.
#![allow(clippy::disallowed_methods)]

mod addresses;
mod claims;
mod declare;
mod down;
pub mod files;
mod images;
mod isolation;
pub mod items;
mod merge;
mod namesakes;
mod networks;
mod permissions;
pub mod plan;
mod ports;
pub mod quotas;
mod renames;
mod rolled_back;
mod rollout;
mod run_once;
mod secrets;
pub mod simulator;
pub mod sizing;
pub mod source;
mod traefik;
mod unready;
mod volumes;
mod watch;

use starling_api::text::plain;
use starling_api::{
    Applied, Client, ClientError, DeployEvent, DeployEventKind, NodeRef, Submitted,
};
use starling_jobfile::JobFileError;

pub use down::down_summary;
pub use rollout::{DEPENDENCY_TIMEOUT, Rollout, shares_state};
pub use run_once::fits;
pub use starling_jobfile::cluster_state::ClusterState;
pub use starling_jobfile::compose::Asked;
pub use starling_jobfile::export;

/// An error from a deployment.
#[derive(Debug, thiserror::Error)]
pub enum DeployError {
    /// The file is invalid.
    #[error("{0}")]
    Usage(String),
    /// The jobs of the named file have no project, so each `apply` would start another copy of them.
    #[error("{0}: cannot derive a project name from the file's directory; specify --project NAME")]
    NoProject(String),
    /// The file needs values that it does not contain, and no user supplies them.
    #[error(
        "{0}; a followed project has only the files of its commit and its secrets: store each with `starling secret set PROJECT/NAME`, or a whole .env as the secret `env`, or commit it"
    )]
    MissingValues(JobFileError),
    /// The deployment did not succeed.
    #[error("{0}")]
    Other(String),
    /// A request failed.
    #[error(transparent)]
    Client(#[from] ClientError),
}

impl From<JobFileError> for DeployError {
    fn from(error: JobFileError) -> Self {
        match error {
            JobFileError::MissingValues(_) => Self::MissingValues(error),
            _ => Self::Usage(error.to_string()),
        }
    }
}

/// A connection to the cluster, and the receiver of progress events.
#[derive(Clone, Copy)]
pub struct Deployer<'a> {
    pub client: &'a Client,
    pub progress: &'a (dyn Fn(DeployEvent) + Sync),
}

impl Deployer<'_> {
    fn note(&self, text: &str) {
        (self.progress)(DeployEvent::new(DeployEventKind::Note, plain(text)));
    }

    fn warn(&self, text: &str) {
        (self.progress)(DeployEvent::new(DeployEventKind::Warning, plain(text)));
    }

    fn report(&self, applied: &Applied, outcome: &str) {
        let line = format!("{}  {}  {outcome}", applied.job, applied.name);
        let mut event = DeployEvent::new(DeployEventKind::Job, plain(line.trim_end()));
        event.applied = Some(applied.clone());
        (self.progress)(event);
    }

    /// Reports the warnings of a submission.
    pub fn submitted(&self, submitted: &Submitted) {
        for warning in &submitted.warnings {
            self.note(&format!("job {}: {warning}", submitted.job));
        }
    }

    /// Reports the nodes that did not respond to a query.
    pub fn silent(&self, nodes: &[NodeRef]) {
        if !nodes.is_empty() {
            let names: Vec<_> = nodes.iter().map(NodeRef::label).collect();
            self.note(&format!(
                "no response from {}; the results may be incomplete",
                names.join(", ")
            ));
        }
    }
}
