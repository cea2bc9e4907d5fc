//! Per-node task usage, web UI access and Prometheus service discovery.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{NodeRef, ProgressView, TaskState};

/// The tasks that a node runs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ResidentsView {
    /// The node.
    pub node: NodeRef,
    /// The node's unfinished tasks.
    pub tasks: Vec<ResidentView>,
}

/// A task with the usage that its node measures.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ResidentView {
    /// `JOB.INDEX`.
    pub task: String,
    /// Job name; omitted if the job has none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// The job's project; omitted if it has none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub project: String,
    /// Workload class; omitted if the task has none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub class: String,
    /// `starting` or `running`.
    pub state: TaskState,
    /// Time in that state, in milliseconds.
    pub for_ms: u64,
    /// CPU usage in millicores; omitted if not measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_millis: Option<u32>,
    /// Memory that the task uses, in bytes, with shared pages counted once; omitted if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<u64>,
    /// Slowdown factor caused by CPU contention, at least 1; omitted if not measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slowdown: Option<f64>,
    /// Reported progress; omitted if the task has reported none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<ProgressView>,
}

/// The address of the web UI, for a browser on the node's machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PageView {
    /// Listen address and port.
    pub address: String,
    /// Bearer token for the web UI.
    pub token: String,
}

impl PageView {
    /// Returns the URL to open. The token is in the fragment, which browsers do not send.
    pub fn url(&self) -> String {
        format!("http://{}/#token={}", self.address, self.token)
    }
}

/// One node in the format of Prometheus HTTP service discovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TargetsView {
    /// Addresses to scrape.
    pub targets: Vec<String>,
    /// Labels of the targets. Labels that start with `__` configure the scrape.
    pub labels: BTreeMap<String, String>,
}
