//! Projects, holds, assigned items and rebalancing.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{JobPriority, NodeRef, Quantity};

/// The value in [`SetProject::quota`] that removes a resource's limit.
pub const NO_LIMIT: &str = "none";

/// A project's settings and usage. Amounts are listed by resource: `cpu` in millicores, `memory` and `disk` in bytes,
/// and named resources in thousandths of an item.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ProjectView {
    /// Project name; empty for the jobs without a project.
    pub name: String,
    /// Projects that compete for capacity get shares in proportion to their weights.
    pub weight: f64,
    /// Maximum amounts that the project's tasks may reserve. Other resources are unlimited.
    pub quota: BTreeMap<String, u64>,
    /// Amounts that its tasks reserve, without best-effort tasks.
    pub usage: BTreeMap<String, u64>,
    /// Amounts that its best-effort tasks request.
    pub best_effort: BTreeMap<String, u64>,
    /// Dominant share: the largest fraction of any resource of the cluster that `usage` amounts to, 0 to 1.
    pub share: f64,
    /// Number of tasks that wait for placement.
    pub waiting: u32,
    /// The node that adds up the usage and divides the quota; omitted if none is needed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ledger: Option<NodeRef>,
    /// The networks from which deployers may choose floating addresses; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<String>,
    /// Whether new tasks are isolated from other projects and from their nodes; omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub isolated: bool,
}

/// A list of projects.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ProjectList {
    /// The projects, sorted by name.
    pub items: Vec<ProjectView>,
    /// Nodes that did not respond in time. The usage of the jobs that they own is missing.
    #[serde(default)]
    pub silent: Vec<NodeRef>,
    /// Always empty, because every node supports weights and quotas.
    #[serde(default)]
    pub outdated: Vec<NodeRef>,
    /// The steps that remain after a change; omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// A change to a project's settings. Omitted settings keep their values.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetProject {
    /// Project name; empty for the jobs without a project. The project need not have jobs.
    pub name: String,
    /// The weight, 0.001 to 1,000. A project starts with 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<f64>,
    /// Limits by resource, in the units of a job request, for example `{"cpu": 8, "memory": "32GiB", "gpu": 2}`. The
    /// value `"none"` removes a limit.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub quota: BTreeMap<String, Quantity>,
    /// Removes all limits before `quota` is applied.
    #[serde(default)]
    pub clear_quota: bool,
    /// Replaces the addresses and networks from which deployers may choose floating addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addresses: Option<Vec<String>>,
    /// Isolates the project's new tasks. It cannot be undone, so false changes nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub isolated: bool,
}

/// The capacity that a node has set aside for particular jobs and tasks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AllocationsView {
    /// The node.
    pub node: NodeRef,
    /// The holds, in the order in which they get capacity.
    pub holds: Vec<HoldView>,
    /// The items of named resources that are assigned to tasks.
    pub items: Vec<ItemView>,
}

/// Capacity that a node keeps for tasks that cannot start yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HoldView {
    /// Job ID.
    pub job: String,
    /// The job's name for display.
    pub name: String,
    /// The job's priority.
    pub priority: JobPriority,
    /// Number of tasks that the hold is for.
    pub tasks: u32,
    /// Number of those tasks that fit by now.
    pub ready: u32,
    /// Whether the tasks are members of a gang.
    pub gang: bool,
    /// Whether the gang has capacity for all members and is about to start.
    pub locked: bool,
}

/// An item of a named resource that is assigned to a task.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ItemView {
    /// `JOB.INDEX`.
    pub task: String,
    /// Resource name, for example `gpu`.
    pub resource: String,
    /// The item's ID on its node.
    pub id: String,
    /// The assigned fraction of the item; 1 is the whole item.
    pub amount: f64,
}

/// A request to spread the replicas of services evenly again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RebalanceRequest {
    /// Job name, ID or unique ID prefix. Default: all services.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<String>,
}

/// A service whose replicas are not spread evenly.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImbalanceView {
    /// Job ID.
    pub job: String,
    /// The job's name for display.
    pub name: String,
    /// Number of replicas that still have to move, including a move in progress.
    pub moves: u32,
    /// The reason that no replica can move now; omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
}
