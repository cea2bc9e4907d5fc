//! Requests for the output of tasks.

use serde::{Deserialize, Serialize};
use starling_wire::{Epoch, JobId};

/// The requested part of a task's output.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LogRange(
    /// The task's index.
    pub u32,
    /// The placement's epoch. 0 selects the running placement, or else the latest with output.
    pub Epoch,
    /// Start offsets in standard output and standard error. With `None`, the query's `tail` applies.
    pub Option<[u64; 2]>,
);

/// A query for the output of a job's tasks.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LogQuery {
    pub job: JobId,
    pub tasks: Vec<LogRange>,
    /// Number of lines to return from the end.
    pub tail: Option<u64>,
    /// Whether to stream until the tasks have exited on the node.
    pub follow: bool,
    /// Skips the lines written before this time, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<u64>,
    /// Whether chunks get their time of writing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub timestamps: bool,
}

/// The attempts of which a node has output.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StoredAttempts {
    /// For each task that has one, its index and the latest epoch within the requested bound.
    pub latest: Vec<(u32, Epoch)>,
    /// The tasks of which retention has deleted output.
    pub removed: Vec<u32>,
}
