//! The messages between a daemon and its proxies.
//!
//! After an upgrade, the daemon talks to the proxy of another version until that has drained. Messages and fields may
//! therefore only be added. A receiver skips those that it does not know.

use std::collections::BTreeSet;
use std::net::{SocketAddr, SocketAddrV4};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use starling_peer::caller::Caller;
use starling_placement::sizing::{Latencies, RequestCounts};
use starling_sorted::SortedMap;
use starling_wire::route::{IpRange, Route};
use starling_wire::{JobId, NodeId, Transport};

use crate::Subnet;
use crate::endpoint::{EndpointSet, JobRoutes, Key, ServiceQuery};

/// Time in which a new daemon learns the state of the cluster. Meanwhile the proxy also uses the previous daemon's.
pub const REJOIN_TIME: Duration = Duration::from_secs(5);

/// A message from the daemon.
#[derive(Serialize, Deserialize)]
pub enum Order {
    /// The first message, with the seed of the node's key.
    Begin([u8; 32]),
    /// With a descriptor, which the proxy keeps open for the next daemon.
    Keep(Label, Role),
    Close(Label),
    /// A node's endpoints, or `None` if it is unreachable.
    Report(NodeId, Option<Arc<EndpointSet>>),
    Cluster(Arc<Cluster>),
    Routes(Arc<Routes>),
    Certificates(Arc<Vec<Credential>>),
    /// With a connection to the cluster port that begins a link.
    Link,
    /// Answers the [`Notice::Ask`] with this number.
    Answer(u64, Result<Answer, String>),
    /// Requests a [`Notice::Usage`] with this number.
    Measure(u64),
    /// Another proxy has the listeners. This one exits after its last connection.
    Drain,
    /// The node stops.
    Exit,
}

/// A message from a proxy.
#[derive(Debug, Serialize, Deserialize)]
pub enum Notice {
    /// With a descriptor. These come before [`Notice::Hello`].
    Descriptor(Label),
    Hello(Hello),
    Ask(u64, Question),
    /// A client waits for a service with `sleep_after`, or still uses it.
    Wake(JobId),
    Usage(u64, Usage),
    /// A level, and the text of an event.
    Log(String, String),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Hello {
    pub pid: u32,
    pub program: Option<Program>,
    pub is_draining: bool,
}

/// Identifies an executable file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program(u64, u64, i64);

impl Program {
    pub fn at(path: &Path) -> Option<Self> {
        let file = path.metadata().ok()?;
        Some(Self(file.dev(), file.ino(), file.mtime()))
    }

    /// The program of this process.
    pub fn own() -> Option<Self> {
        Self::at(Path::new("/proc/self/exe"))
    }
}

/// Identifies a descriptor to the next daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Label {
    /// A network namespace, by the index of the host interface that connects to it.
    Namespace(u32),
    /// A listener, by the inode of its namespace (0 for the machine's), its transport and its address.
    Listener(u64, Transport, SocketAddrV4),
    /// A listener of the ingress, by whether it is for HTTPS, and its configured address.
    Ingress(bool, SocketAddr),
}

/// The use that the proxy makes of a descriptor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    Unused,
    Service(Transport, ServicePort),
    Ingress(IngressPort),
}

/// One port of a service address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServicePort {
    pub query: ServiceQuery,
    /// The task's port. 0 selects its first port.
    pub port: u16,
    /// The subnet from which clients may connect.
    pub subnet: Subnet,
    /// Whether the address is for the machine's own programs.
    pub is_for_machine: bool,
    /// The user of the processes whose projects are not isolated, unless it is root.
    pub task_user: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IngressPort {
    pub is_secure: bool,
    /// The port in redirects to HTTPS.
    pub https_port: u16,
    /// The proxies whose forwarding headers are kept.
    pub trusted_proxies: Vec<IpRange>,
}

/// The other members, and the rules that apply to all connections.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cluster {
    pub members: SortedMap<NodeId, Member>,
    /// Whether `members` may be incomplete, because a shared secret admits nodes.
    pub is_open: bool,
    pub isolated_projects: BTreeSet<String>,
    /// The delay and the loss of an injected fault.
    pub impairment: Option<(Duration, f64)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Member {
    /// Its cluster ports, the most promising first.
    pub addresses: Vec<SocketAddr>,
    /// Whether the daemon reaches it only through a relay or a punched hole.
    pub is_indirect: bool,
    pub is_at_other_site: bool,
    /// Whether its daemon has failed or left. Its proxy may still work.
    pub is_lost: bool,
    /// Whether an injected fault separates it from this node.
    pub is_blocked: bool,
}

/// The published names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Routes {
    pub jobs: Vec<Arc<JobRoutes>>,
    /// The routes from before the daemon's start, for as long as their jobs may still appear. Their requests wait.
    pub expected: Vec<Route>,
}

/// A certificate of the ingress. It has no `Debug`, because of the key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    /// The hosts for which it may be presented, which may be wildcards (`*.`).
    pub hosts: Vec<String>,
    /// Start and end of validity, in seconds since 1970.
    pub validity: (u64, u64),
    /// In DER, the leaf first.
    pub chain: Vec<ByteBuf>,
    pub key: ByteBuf,
}

/// A request for a connection to a port of a task.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Open {
    pub key: Key,
    pub transport: Transport,
    pub port: u16,
    pub caller: Option<Caller>,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Question {
    /// The address of a task on this node.
    Address(Key, Transport, u16),
    /// A connection through a call to another node.
    Call(NodeId, Open),
    /// The response to the ACME challenge with this token.
    Challenge(String),
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Answer {
    Address(TaskAddress),
    /// With a Unix socket that the daemon relays to the call.
    Call,
    Challenge(String),
}

/// How a node reaches a port of one of its tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskAddress {
    pub at: SocketAddr,
    /// Whether connections start with a PROXY protocol header.
    pub proxy_protocol: bool,
    /// Set for a TCP port of the node, at which any process could listen.
    pub listener: Option<Listener>,
}

/// The user that must listen at a port of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Listener {
    /// The user of the task's isolated project.
    Project(u32),
    /// Any but that of an isolated project.
    Unisolated,
}

/// A proxy's open connections, and its counts since its last report.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Usage {
    pub placements: Vec<PlacementUsage>,
    /// Connections from other nodes.
    pub inbound: Load,
    /// Connections by name.
    pub outbound: Load,
    /// Connections from outside the cluster.
    pub ingress: Load,
    /// The responses of the ingress in each status class, 1xx to 5xx.
    pub answers: [u64; 5],
}

#[derive(Debug, Serialize, Deserialize)]
pub struct PlacementUsage {
    pub key: Key,
    pub host: NodeId,
    /// Whether its job has a target or `sleep_after`.
    pub is_metered: bool,
    /// Open connections, including those of health checks.
    pub open: usize,
    pub counts: RequestCounts,
    pub latencies: Latencies,
    /// The time since the first of those requests began.
    pub span: Duration,
    /// The estimated waits of the requests that clients could not send in time.
    #[serde(default)]
    pub held: Latencies,
}

/// The connections that one limit counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Load {
    pub open: usize,
    /// Connections that had to wait at the limit.
    pub queued: u64,
    pub refused: u64,
}
