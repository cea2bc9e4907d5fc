//! The usage history of jobs and nodes. The types are internal; the OpenAPI document describes their JSON.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::NodeRef;

/// Maximum range of a query, in hours.
pub const MAX_HOURS: u32 = 7 * 24;

/// The usage of a job, summed over its tasks and versions, or of a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct UsageHistory {
    /// The length of each step, in milliseconds.
    pub step_ms: u64,
    /// One point for each step, oldest first. The last step is still in progress.
    pub points: Vec<UsagePoint>,
    /// The nodes whose share is missing from all points, because they are unreachable or keep no history.
    pub silent: Vec<NodeRef>,
}

/// The means over one step. A value that was not measured is omitted.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct UsagePoint {
    /// The start of the step, in milliseconds since 1970.
    pub at_ms: u64,
    /// CPU usage in millicores. For a node, that of all its processes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_millis: Option<u64>,
    /// The working set in bytes. For a node, the memory that is used or reserved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<u64>,
    /// HTTP requests per second that an ingress has forwarded. For a node, those of its own ingress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests: Option<f64>,
    /// Median time until their responses began, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub p50_ms: Option<f64>,
    /// The 95th percentile of that time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub p95_ms: Option<f64>,
    /// The names of the nodes that had a share of the job, and have no record of a part of this step.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
}
