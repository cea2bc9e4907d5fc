//! Retrying batch jobs, and the interface for frameworks: pools and offers.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{Amount, FileRequest, JobState, NodeRef, Quantity, TaskView};

/// Maximum time that a request for offers waits, in milliseconds.
pub const MAX_OFFER_WAIT_MS: u64 = 20_000;
/// Maximum number of tasks that a request for offers watches, or that a scale request removes.
pub const MAX_LISTED_TASKS: usize = 4_096;

/// The response to a retry request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Retried {
    /// Job ID. A retry keeps the ID and the task indexes.
    pub job: String,
    /// Number of tasks that run again; 0 if none has failed.
    pub tasks: u32,
}

impl Retried {
    /// Creates a response.
    pub const fn new(job: String, tasks: u32) -> Self {
        Self { job, tasks }
    }
}

/// A request to scale a service or a job with `offers`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ScaleRequest)]
pub struct ScalePool {
    /// Desired number of tasks. 0 stops all of them and keeps the job.
    pub count: u32,
    /// Indexes of the tasks to stop, at most 4,096. Default: none; the cluster chooses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remove: Vec<u32>,
}

/// The response to a renew request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Renewed {
    /// Job ID.
    pub job: String,
    /// Time after which the job is stopped unless it is renewed again, in milliseconds.
    pub keep_alive_ms: u64,
}

impl Renewed {
    /// Creates a response.
    pub const fn new(job: String, keep_alive_ms: u64) -> Self {
        Self { job, keep_alive_ms }
    }
}

/// Selects when a request for offers returns.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfferQuery {
    /// Maximum time to wait in milliseconds, at most [`MAX_OFFER_WAIT_MS`].
    pub wait_ms: u64,
    /// Indexes of the tasks to report once they have finished, at most [`MAX_LISTED_TASKS`].
    pub watch: Vec<u32>,
}

impl OfferQuery {
    /// Creates a query.
    pub const fn new(wait_ms: u64, watch: Vec<u32>) -> Self {
        Self { wait_ms, watch }
    }
}

/// The open offers of a job, and the watched tasks that have finished.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Offers {
    /// Job ID.
    pub job: String,
    /// Job state. Only an active job gets offers.
    pub state: JobState,
    /// The offers that are not answered yet.
    pub offers: Vec<TaskOffer>,
    /// The tasks in `watch` that have finished.
    pub finished: Vec<TaskView>,
}

impl Offers {
    /// Creates a response without offers or finished tasks.
    pub const fn new(job: String, state: JobState) -> Self {
        Self {
            job,
            state,
            offers: Vec::new(),
            finished: Vec::new(),
        }
    }
}

/// Capacity on a node that is held for a task until a framework launches or declines it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TaskOffer {
    /// The task, `JOB.INDEX`.
    pub task: String,
    /// Index of the task in its job.
    pub index: u32,
    /// Distinguishes this offer from later offers for the same task.
    pub epoch: u64,
    /// The node.
    pub node: NodeRef,
    /// IP address of the node; omitted if it is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// Labels of the node.
    pub labels: BTreeMap<String, String>,
    /// The resources that are held.
    pub resources: Amount,
    /// Time until the offer expires, in milliseconds.
    pub expires_in_ms: u64,
}

impl TaskOffer {
    /// Creates an offer for the task `index` of `job`, with defaults in the other fields.
    pub fn new(job: &str, index: u32, node: NodeRef, resources: Amount) -> Self {
        Self {
            task: format!("{job}.{index}"),
            index,
            epoch: 0,
            node,
            address: None,
            labels: BTreeMap::new(),
            resources,
            expires_in_ms: 0,
        }
    }
}

/// A request to accept an offer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LaunchRequest {
    /// Program and arguments. Default: the job's `command`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// Environment variables in addition to the job's. Default: none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// Uploaded files in addition to the job's, each with `hash`, `size` and `dest`. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<FileRequest>,
    /// The `epoch` of the offer. Default: the task's current offer, on whichever node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
}

/// A request to decline an offer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DeclineRequest {
    /// Time for which the job gets no offer from this node, in seconds or with a unit (`60s`), at most `1h`. Default:
    /// `5s`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub avoid: Option<Quantity>,
    /// The `epoch` of the offer. Default: the task's current offer, on whichever node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
}

/// The response to a launch or decline request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OfferAnswered {
    /// The task, `JOB.INDEX`.
    pub task: String,
}

impl OfferAnswered {
    /// Creates a response.
    pub const fn new(task: String) -> Self {
        Self { task }
    }
}
