//! Readers of job files: TOML, Compose and Kubernetes manifests become job requests.
//!
//! An internal package of the daemon, without a stable API.

mod budget;
pub mod checkout;
pub mod cluster_state;
pub mod compose;
pub mod desired_jobs;
pub mod export;
mod file_error;
pub mod job_file;
pub mod kube;
pub mod nearest;
mod options;
pub mod redact;
mod reservation;
pub mod stored;
pub mod text_file;
mod validation;

pub use budget::Budget;
pub use file_error::{JobFileError, Missing, MissingValue, needs_client};
