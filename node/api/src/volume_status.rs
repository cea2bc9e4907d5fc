//! The state of volumes and their copies, and the requests that recover a volume.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::node::{NodeRef, NodeState};
use crate::volume::VolumeCopyView;

/// All volumes of the cluster with their state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct VolumeList {
    /// The volumes, by name.
    pub items: Vec<VolumeStatus>,
    /// Nodes that did not respond in time. Results known only to them are missing.
    pub silent: Vec<NodeRef>,
    /// Leftovers of volumes that were deleted or forgotten.
    pub leftovers: Vec<VolumeLeftover>,
}

/// A volume with the state of its copies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[allow(clippy::struct_excessive_bools)] // They are independent facts.
pub struct VolumeStatus {
    /// Its name.
    pub name: String,
    /// Its home: the node on which its tasks run.
    pub node: NodeRef,
    /// The state of that node; none if it has not been seen since this daemon started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_state: Option<NodeState>,
    /// Its copies on other nodes, the newest first.
    pub copies: Vec<VolumeCopyView>,
    /// The previous generation of the copies on reachable nodes, the newest first.
    pub older_copies: Vec<VolumeCopyView>,
    /// How many copies it should have: as many as its jobs ask for, or by default one.
    pub wanted_copies: u32,
    /// The interval between copies, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub every_ms: Option<u64>,
    /// The other volumes that are copied and promoted together with it.
    pub group: Vec<String>,
    /// Whether a copy is promoted automatically when the home is lost.
    pub fails_over: bool,
    /// Whether a drain with a deadline moves it.
    pub movable: bool,
    /// Whether the newest copy has all writes: no task has run since.
    pub up_to_date: bool,
    /// Whether its copy is overdue.
    pub overdue: bool,
    /// Why the last copy, restore or move failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
    /// Why no task can use it, although its home is reachable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unavailable: Option<String>,
    /// Its old data that was set aside.
    pub leftovers: Vec<VolumeLeftover>,
}

/// Old data of a volume that a node keeps, usually because it was the home before a failover.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct VolumeLeftover {
    /// The volume that it belonged to.
    pub volume: String,
    /// Name of the directory or container runtime volume that holds the data.
    pub name: String,
    /// The node that has it.
    pub node: NodeRef,
    /// Whether it has writes from a time when other data counted, or when its copy was overdue.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub diverged: bool,
}

/// A request to promote a copy of a volume to be its data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PromoteVolume {
    /// The new home, by name or ID prefix. By default the reachable node with the newest copy.
    pub node: Option<String>,
    /// Use the previous generation instead of the newest copy.
    pub older: bool,
    /// Promote even if the home is reachable and has its data.
    pub force: bool,
}

/// Declares the data that a node has to be the volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AdoptVolume {
    /// The new home, by name or ID prefix.
    pub node: String,
    /// Adopt even if that replaces a reachable home, or replaces copies by empty or stale data.
    #[serde(default)]
    pub force: bool,
}
