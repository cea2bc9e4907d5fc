//! Node status.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A node's ID and name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeRef {
    /// Node ID: the public key in base32, 52 characters.
    pub id: String,
    /// Node name; empty if unknown.
    pub name: String,
}

impl NodeRef {
    /// Returns the display name: the name, or else the first eight characters of the ID.
    pub fn label(&self) -> &str {
        if self.name.is_empty() {
            self.id.get(..8).unwrap_or(&self.id)
        } else {
            &self.name
        }
    }
}

/// The state of a node, as seen by the responding node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum NodeState {
    /// Seen recently.
    Alive,
    /// Not responding, but can still refute the suspicion.
    Suspect,
    /// Marked dead; its tasks are rescheduled.
    Dead,
    /// Left the cluster gracefully.
    Left,
}

impl fmt::Display for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Dead => "dead",
            Self::Left => "left",
        })
    }
}

/// An amount of each resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Amount {
    /// CPU in millicores: 1000 is one core.
    pub cpu_millis: u32,
    /// Memory in bytes.
    pub memory: u64,
    /// Disk in bytes.
    pub disk: u64,
}

/// Contention for each shared resource, from 0 (idle) to 1 (saturated).
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct PressureView {
    /// CPU.
    pub cpu: f64,
    /// Memory.
    pub memory: f64,
    /// Disk and block I/O.
    pub io: f64,
    /// Network.
    pub network: f64,
}

impl PressureView {
    /// Returns the name and value of the most contended resource.
    pub fn worst(&self) -> (&'static str, f64) {
        [
            ("cpu", self.cpu),
            ("memory", self.memory),
            ("io", self.io),
            ("network", self.network),
        ]
        .into_iter()
        .fold(("cpu", f64::MIN), |a, b| if b.1 > a.1 { b } else { a })
    }
}

/// A cluster member, as known to the responding node through gossip.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct NodeView {
    /// Node ID: the public key in base32, 52 characters.
    pub id: String,
    /// Node name.
    pub name: String,
    /// Membership state.
    pub state: NodeState,
    /// Whether this is the responding node.
    #[serde(rename = "self")]
    pub is_self: bool,
    /// Whether the node is draining and accepts no new tasks.
    pub draining: bool,
    /// Hardware class, for example the CPU model.
    pub platform: String,
    /// CPU architecture.
    pub arch: String,
    /// Operating system.
    pub os: String,
    /// Labels, including `arch`, `os` and `name`.
    pub labels: BTreeMap<String, String>,
    /// Total resources available to tasks.
    pub capacity: Amount,
    /// Resources that are neither reserved by tasks nor used by other programs.
    pub free: Amount,
    /// Recently idle CPU, in millicores, regardless of reservations.
    pub idle_cpu_millis: u32,
    /// Number of running tasks.
    pub running: u32,
    /// Contention for shared resources.
    pub pressure: PressureView,
    /// Age of the node record behind this view, in milliseconds.
    pub record_age_ms: u64,
    /// Dialable addresses, as multiaddrs.
    pub addresses: Vec<String>,
    /// Starling version.
    pub version: String,
    /// Counter that increases when the node starts or refutes a suspicion.
    pub incarnation: u32,
    /// Container runtime; omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub containers: Option<ContainersView>,
    /// Hypervisor; omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vms: Option<VmsView>,
    /// The storage error that prevents the node from accepting tasks; omitted if storage works.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_fault: Option<String>,
    /// Clock offset from the majority of nodes, in seconds; positive means ahead. Omitted if the clocks agree or the
    /// offset is unknown. Schedules follow the majority.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_off_s: Option<i64>,
}

/// A node's hypervisor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VmsView {
    /// `kvm` for hardware virtualization, or `emulated` for much slower software emulation.
    pub accelerator: String,
    /// QEMU's version.
    pub version: String,
}

/// A node's container runtime.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ContainersView {
    /// `docker` or `podman`.
    pub engine: String,
    /// Version of the container runtime.
    pub version: String,
    /// Image architecture, for example `amd64` or `arm64`.
    pub arch: String,
}

impl NodeView {
    /// The label of a node that cannot listen at the service address of a running process, with the port.
    pub const BLOCKED_PORT: &str = "blocked-service-port";
    /// The label of a node whose container runtime is slow or fails, with the cause.
    pub const RUNTIME_PROBLEM: &str = "container-runtime-problem";
    /// The label of a node with tasks that started before their projects were isolated, with those projects.
    pub const UNISOLATED_TASKS: &str = "unisolated-tasks";

    /// Returns the node's ID and name.
    pub fn reference(&self) -> NodeRef {
        NodeRef {
            id: self.id.clone(),
            name: self.name.clone(),
        }
    }
}

/// A response gathered from all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Answer<T> {
    /// The results.
    pub items: Vec<T>,
    /// Nodes that did not respond in time. Results known only to them are missing.
    #[serde(default)]
    pub silent: Vec<NodeRef>,
}

impl<T> Answer<T> {
    /// Creates a response to which every node contributed.
    pub const fn complete(items: Vec<T>) -> Self {
        Self {
            items,
            silent: Vec::new(),
        }
    }
}

/// The response to a drain or undrain request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Drain {
    /// The node.
    pub node: NodeRef,
    /// Whether the node is now draining.
    pub draining: bool,
    /// Number of tasks still running on the node.
    pub running: u32,
}

/// A join token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TokenView {
    /// The token. Anyone who has it can join the cluster.
    pub token: String,
}

/// The health of a daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Health {
    /// `ok`, or a short name for the problem.
    pub status: String,
    /// The responding node.
    pub node: NodeRef,
    /// Starling version.
    pub version: String,
    /// ID of the node's cluster.
    pub cluster: String,
}
