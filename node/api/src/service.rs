//! Service discovery.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::node::NodeRef;

/// A service: the jobs that are reachable under one name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServiceView {
    /// Job name.
    pub name: String,
    /// The jobs' project; omitted if they have none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub project: String,
    /// Ingress routes to the service, as `HOST` or `HOST/PATH`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub publish: Vec<String>,
    /// The ready tasks; empty if the service is asleep.
    pub endpoints: Vec<EndpointView>,
}

/// A ready task and its ports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EndpointView {
    /// Task ID, `JOB.INDEX`.
    pub task: String,
    /// The node that runs the task.
    pub node: NodeRef,
    /// TCP ports, as seen inside the task.
    pub ports: Vec<u16>,
    /// UDP ports, as seen inside the task.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub udp: Vec<u16>,
    /// Number of connections that the responding node forwards to the task.
    pub connections: u64,
}
