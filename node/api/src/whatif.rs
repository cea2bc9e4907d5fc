//! Snapshots of a cluster, and the simulator's predictions. Their JSON is stable, but these Rust types are not.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{JobRequest, LinkRoute};

/// The latest version of the snapshot format.
pub const FORMAT: u32 = 1;

/// The state that determines how a cluster schedules. It has no commands, variables, files or secrets.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Snapshot {
    /// The version of this format.
    pub format: u32,
    /// When the snapshot was taken.
    #[serde(default)]
    pub taken_at_ms: u64,
    /// The live nodes that did not respond. The jobs that they schedule are missing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<String>,
    /// The members.
    pub nodes: Vec<SnapshotNode>,
    /// The known links. All others count as direct links in a local network.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub links: Vec<SnapshotLink>,
    /// The unfinished jobs, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<SnapshotJob>,
    /// The named volumes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<SnapshotVolume>,
    /// The projects that have a weight or a quota.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub projects: Vec<SnapshotProject>,
    /// The learned measurements, by class and column. Classes have numbers instead of their names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub classes: BTreeMap<String, BTreeMap<String, SnapshotCell>>,
}

/// A node in a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SnapshotNode {
    /// The name, by which the rest of the snapshot refers to the node. A name that is not unique gets a suffix.
    pub name: String,
    /// The node's ID. If empty, it is derived from the name.
    pub id: String,
    /// The label `site`, or else the first node of those that have fast links to each other.
    pub site: String,
    /// The hardware class.
    pub platform: String,
    /// The CPU for tasks, in millicores.
    pub cpu: u32,
    /// The memory for tasks, in bytes.
    pub memory: u64,
    /// The disk space for tasks, in bytes.
    pub disk: u64,
    /// Whether it has a host name or a public address.
    pub public: bool,
    /// Whether it is no admin, and so has no declarations from which to rebuild a job.
    pub worker: bool,
    /// Whether it accepts no new tasks.
    pub draining: bool,
    /// Whether it is unreachable.
    pub down: bool,
    /// The labels.
    pub labels: BTreeMap<String, String>,
}

/// The link between two nodes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct SnapshotLink {
    /// One node.
    pub from: String,
    /// The other node.
    pub to: String,
    /// The kind of link.
    pub route: LinkRoute,
    /// The round-trip time in milliseconds, if measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rtt_ms: Option<f64>,
}

/// A job in a snapshot.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct SnapshotJob {
    /// The job's ID. If empty, it is derived from the job's position.
    #[serde(default)]
    pub id: String,
    /// The nodes that store the job, in order of succession.
    #[serde(default)]
    pub owners: Vec<String>,
    /// The owner that schedules it. If empty, it is the first.
    #[serde(default)]
    pub acting_owner: String,
    /// Whether an ingress serves it.
    #[serde(default)]
    pub published: bool,
    /// The shortest measured time from the placement of a task until it was ready, in milliseconds.
    #[serde(default)]
    pub startup_ms: u32,
    /// Number of tasks that are not placed.
    #[serde(default)]
    pub pending: u32,
    /// Its needs besides a placement. Snapshots from 0.3.0 and earlier lack them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needs: Option<SnapshotNeeds>,
    /// The settings that affect scheduling. The command and the image are placeholders.
    pub spec: JobRequest,
    /// The placed tasks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<SnapshotTask>,
}

/// The needs of a job that placement does not consider.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SnapshotNeeds {
    /// Whether it has a port or a readiness check, so that clients depend on it.
    pub serves: bool,
    /// Whether it sleeps until the next connection.
    pub asleep: bool,
    /// The qualified names of the jobs that must run for it to work.
    pub services: Vec<String>,
    /// Whether it uses a program, a directory or a device of its node, by an absolute path.
    pub host_paths: bool,
    /// Whether one of those is a directory or a device, which may differ between nodes.
    pub host_data: bool,
    /// Whether its constraint `name` stands for a host path or an anonymous volume that has its data on that node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub local_data: bool,
    /// The nodes that have all of those paths. Omitted if they are unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nodes_with_paths: Option<Vec<String>>,
    /// Whether only workers are known to have its image. They supply no images to other nodes.
    pub worker_image: bool,
    /// Whether it uses secrets.
    pub secrets: bool,
    /// The admins and standbys that store each of them. Omitted if they are unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret_holders: Option<Vec<Vec<String>>>,
    /// The workers that may not have its secrets, because they lack a granted label.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ungranted_nodes: Vec<String>,
}

/// A placed task.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct SnapshotTask {
    /// Its index in the job.
    pub index: u32,
    /// Its node.
    pub node: String,
    /// Its reserved CPU in millicores, if it differs from the job's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu: Option<u32>,
    /// Its reserved memory in bytes, if it differs from the job's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<u64>,
}

/// A named volume in a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct SnapshotVolume {
    /// The volume's name.
    pub name: String,
    /// The node that stores its data.
    pub home: String,
    /// Its copies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub copies: Vec<SnapshotCopy>,
}

/// A copy of a volume.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct SnapshotCopy {
    /// The node that stores it.
    pub node: String,
    /// Its age when the snapshot was taken, in milliseconds.
    pub age_ms: u64,
    /// Its size in bytes.
    #[serde(default)]
    pub size: u64,
}

/// The settings of a project.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct SnapshotProject {
    /// The project's name.
    pub name: String,
    /// The weight in thousandths.
    pub weight: u32,
    /// Limits by resource: bytes of memory and disk, and thousandths of all others.
    #[serde(default)]
    pub quota: BTreeMap<String, u64>,
}

/// The measurements of a class in one column.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct SnapshotCell {
    /// Their mean.
    pub mean: f64,
    /// Their number, in which old ones count less.
    pub count: f64,
}

/// The input of the simulator.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Experiment {
    pub snapshot: Snapshot,
    pub question: Question,
}

/// A hypothetical event. Targets are names of nodes, zones or sites.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Question {
    /// The loss of each node and each zone, one at a time.
    Survey,
    /// The targets lose power. With `killed`, their daemons and tasks die and their connections close.
    Down { targets: Vec<String>, killed: bool },
    /// The targets are partitioned from all other nodes.
    Cut { targets: Vec<String> },
    /// Nodes join that resemble an existing one.
    Add { like: String, count: u32 },
    /// A job file is applied.
    Apply(FileChanges),
}

/// The changes of a job file.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FileChanges {
    /// The jobs to create or change, in dependency order. They have neither owners nor tasks.
    pub jobs: Vec<SnapshotJob>,
    /// The qualified names of those that get new tasks even if their settings in the snapshot are the same.
    pub replaced: Vec<String>,
    /// The qualified names of the jobs to stop.
    pub stopped: Vec<String>,
    /// The new quotas, by project.
    pub quotas: BTreeMap<String, BTreeMap<String, u64>>,
}

/// A line of the simulator's output.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SimulatorLine {
    Progress {
        done: usize,
        total: usize,
    },
    Prediction(Box<Prediction>),
    /// The snapshot or the question is invalid.
    Invalid(String),
}

/// The answer to a what-if question.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Prediction {
    /// When the snapshot was taken.
    pub taken_at_ms: u64,
    /// The outcome of the event in question, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<PredictedOutcome>,
    /// The outcome of losing each node and each zone, after nodes were added or a file was applied.
    pub losses: Vec<PredictedOutcome>,
    /// The single points of failure that `losses` show.
    pub weaknesses: Vec<Weakness>,
    /// Reasons why the prediction may be incomplete.
    pub warnings: Vec<String>,
}

/// The consequences of one event. Times are in milliseconds after the event.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct PredictedOutcome {
    /// The event, for example `nas is down`.
    pub event: String,
    /// The nodes that are lost or partitioned.
    pub lost: Vec<String>,
    /// When the first of them is marked dead.
    pub detected_ms: Option<u64>,
    /// When the last task in `moves` is ready.
    pub recovery_ms: Option<u64>,
    /// The tasks that start, in that order.
    pub moves: Vec<PredictedMove>,
    /// The tasks that are preempted.
    pub preempted: Vec<PredictedPreemption>,
    /// The copies of volumes that are promoted.
    pub promoted: Vec<PredictedPromotion>,
    /// The jobs that are left with too few tasks.
    pub down: Vec<PredictedOutage>,
    /// The jobs that are in `down` in some simulated runs only, because equal tasks compete.
    pub uncertain: Vec<String>,
    /// The jobs that are stopped on purpose.
    pub stopped: Vec<String>,
    /// Lost data, ingresses and relays.
    pub problems: Vec<Weakness>,
    /// The assumptions that could not be checked, each with the job's name.
    pub unchecked: Vec<String>,
}

/// A task that starts.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct PredictedMove {
    /// The task as `JOB.INDEX`, or its job if the index is unknown.
    pub task: String,
    /// Its previous node, if it was running.
    pub from: Option<String>,
    /// Its new node.
    pub to: String,
    /// When it is ready.
    pub ready_ms: u64,
    /// Whether the previous instance keeps running behind a partition.
    pub duplicate: bool,
}

/// A task that is preempted.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct PredictedPreemption {
    /// The task as `JOB.INDEX`.
    pub task: String,
    /// Its node.
    pub node: String,
    /// The reason.
    pub reason: String,
}

/// A copy that becomes the volume.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct PredictedPromotion {
    /// The volume's name.
    pub volume: String,
    /// Its new home.
    pub node: String,
    /// The age of the copy when the snapshot was taken. Later writes are lost.
    pub age_ms: u64,
}

/// A job that is left with too few tasks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct PredictedOutage {
    /// The job's qualified name, or its ID.
    pub job: String,
    /// Whether it is a service, a schedule or another job that must stay available.
    pub service: bool,
    /// Number of tasks that run afterwards, not counting those behind a partition.
    pub running: u32,
    /// Number of tasks that should run.
    pub wanted: u32,
    /// The kind of cause.
    pub cause: Cause,
    /// The cause.
    pub reason: String,
    /// The change that would prevent it.
    pub remedy: String,
}

/// The kind of a weakness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// A volume has no copy on a remaining node.
    NoCopy,
    /// A volume's copy is promoted only by a user.
    ManualPromotion,
    /// No remaining node meets the constraints.
    Pinned,
    /// No remaining node has enough free resources.
    Capacity,
    /// Too few nodes or owners remain.
    Majority,
    /// `replace_after` or `lost_after` is longer than an hour.
    LongWait,
    /// No ingress remains.
    Ingress,
    /// No relay remains between two nodes.
    Relay,
    /// No remaining node stores a secret.
    Secret,
    /// No remaining node has a program, a directory or a device.
    HostPath,
    /// A job that it depends on is down.
    Dependency,
    /// Another rule prevents the placement, such as a port, `apart` or a quota.
    #[serde(other)]
    Placement,
}

/// A consequence of a single loss from which the cluster does not recover.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Weakness {
    /// The node, or `zone NAME`.
    pub loss: String,
    /// The kind of cause.
    pub cause: Cause,
    /// The affected job or volume. Empty for an ingress or a relay.
    pub subject: String,
    /// The consequence and its cause.
    pub problem: String,
    /// The change that would prevent it.
    pub remedy: String,
}
