//! The inputs of the engine.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_placement::{Amounts, Pressure};
use starling_wire::jobs::Progress;
use starling_wire::route::IpRange;
use starling_wire::{
    Epoch, Health, JobId, JobSpec, NodeId, NodeStatic, Outcome, TaskId, Time, VolumePart,
};

/// Matches a [`Reply`](crate::Reply) to its command.
pub type RequestId = u64;

/// An input to the engine. Serialisable, so that a run can be recorded and replayed.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant)] // The largest is rare, and held one at a time.
pub enum Input {
    /// A frame from an admitted peer.
    Frame {
        /// The sender.
        from: NodeId,
        /// Its bytes, not yet decoded.
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    },
    /// A link to a peer is up: frames to it will arrive, in order, until it is down.
    LinkUp(NodeId),
    /// The link to a peer is gone.
    LinkDown(NodeId),
    /// A dial failed.
    DialFailed {
        /// The dialled peer.
        peer: NodeId,
        /// Whether every address refused the connection, which means that no daemon is listening.
        refused: bool,
    },
    /// An address of a node was discovered.
    Discovered {
        /// The node.
        peer: NodeId,
        /// A multiaddress.
        addr: String,
    },
    /// The host's sensors were read.
    Sample(HostSample),
    /// The CPU time of the running tasks was measured.
    CpuTimes(Vec<(TaskId, Epoch, CpuTime)>),
    /// The static part of this node's record changed, for example its addresses.
    Fixed(NodeStatic),
    /// The executor reports on a task.
    Task(TaskEvent),
    /// A user's command.
    Command {
        /// Returned in the reply.
        request: RequestId,
        /// The command.
        command: Command,
    },
    /// A job's record is on disk: the answer to [`Effect::Confirm`](crate::Effect::Confirm).
    Durable(JobId),
    /// A job's record could not be written. The job is treated as never submitted.
    NotDurable {
        /// The job.
        job: JobId,
        /// The storage error.
        reason: String,
    },
    /// The result of a volume operation.
    Volume(VolumeEvent),
    /// This node's disk has failed or recovered. While it is failing, the node accepts no new tasks and hands over the
    /// jobs that it acts for.
    Storage {
        /// The error. `None` if the disk is writable.
        failing: Option<String>,
    },
    /// Whether a write to this node's disk has stalled. While it has, the node's volumes with `lost_after` fail over.
    DiskHangs(bool),
    /// The usage of tasks or the traffic to them was measured.
    Sizing(crate::sizing::SizingInput),
    /// One of [`Engine::fetches`](crate::Engine::fetches) has ended.
    Fetched {
        /// The job whose images, files and secrets were fetched.
        job: JobId,
        /// The error, if that has failed.
        result: Result<(), String>,
    },
    /// News about floating addresses.
    Address(crate::addresses::AddressInput),
}

/// One reading of the host's sensors.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostSample {
    /// CPU that the whole machine used since the last reading, in millicores.
    pub cpu_used: u32,
    /// The part of it that this node's tasks used.
    pub own_cpu_used: u32,
    /// Available memory in bytes.
    pub memory_available: u64,
    /// Free space on the data directory's file system, in bytes.
    pub disk_free: u64,
    /// The pressure on each shared resource.
    pub pressure: Pressure,
    /// Offset in seconds of the wall clock from the engine's time. The wall clock may be set while the daemon runs.
    #[serde(default)]
    pub clock_ahead: i64,
}

/// The cumulative CPU time of a placement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CpuTime {
    /// The length of the measured period.
    pub over: Duration,
    /// The part of that period that was lost to CPU contention.
    pub lost: Duration,
    /// The total time for which its threads were runnable in the rest of the period.
    pub wanted: Duration,
    /// Bytes read from and written to disks, if the kernel reports them.
    #[serde(default)]
    pub disk_bytes: Option<u64>,
}

/// An event from the executor about a placement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskEvent {
    /// The task has started.
    Started {
        /// The task.
        task: TaskId,
        /// The epoch of its placement.
        epoch: Epoch,
    },
    /// The task reported progress.
    Progress {
        /// The task.
        task: TaskId,
        /// The epoch of its placement.
        epoch: Epoch,
        /// All progress so far.
        progress: Progress,
    },
    /// The task's health has changed.
    Health {
        /// The task.
        task: TaskId,
        /// The epoch of its placement.
        epoch: Epoch,
        /// The new health.
        health: Health,
    },
    /// The result of the task's readiness check has changed.
    Ready {
        /// The task.
        task: TaskId,
        /// The epoch of its placement.
        epoch: Epoch,
        /// Whether the task is ready.
        ready: bool,
    },
    /// A lost or unknown container was found after the container runtime became available.
    Found(RecoveredTask),
    /// The task has exited.
    Ended {
        /// The task.
        task: TaskId,
        /// The epoch of its placement.
        epoch: Epoch,
        /// The task's outcome.
        outcome: Outcome,
    },
}

/// The result of a volume operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeEvent {
    /// The answer to [`VolumeEffect::Copy`](crate::VolumeEffect::Copy), for each volume and node.
    Copied {
        /// The volume's name.
        volume: String,
        /// The receiving node.
        to: NodeId,
        /// The content that the node has stored, or the error.
        copied: Result<Vec<VolumePart>, String>,
    },
    /// The answer to [`VolumeEffect::Unpack`](crate::VolumeEffect::Unpack).
    Unpacked {
        /// The volume's name.
        volume: String,
        /// The error, if unpacking failed.
        problem: Option<String>,
    },
    /// The answer to [`VolumeEffect::Check`](crate::VolumeEffect::Check).
    Checked(VolumeCheck),
    /// The volumes of a copy have been read, or that has failed. Both forms of each were checked afterwards.
    Captured(Vec<VolumeCheck>),
    /// A task's container has anonymous volumes.
    Anonymous {
        /// The task.
        task: TaskId,
        /// The paths at which they are mounted.
        paths: Vec<String>,
        /// False if the container ran before the daemon's start.
        has_just_started: bool,
    },
    /// The answer to [`VolumeEffect::Clear`](crate::VolumeEffect::Clear).
    Cleared {
        /// The volume's name.
        volume: String,
        /// The names under which data was kept, or the error.
        result: Result<Vec<String>, String>,
    },
}

/// The result of inspecting a volume on disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeCheck {
    /// The volume's name.
    pub volume: String,
    /// Whether the container runtime's volume was checked instead of the directory for processes.
    pub in_engine: bool,
    /// The content on disk; none if the volume does not exist. An error if that cannot be determined.
    pub found: Result<Option<VolumeContent>, String>,
}

impl VolumeCheck {
    /// Creates a result.
    pub const fn new(
        volume: String,
        in_engine: bool,
        found: Result<Option<VolumeContent>, String>,
    ) -> Self {
        Self {
            volume,
            in_engine,
            found,
        }
    }
}

/// A volume that exists on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeContent {
    /// A random number that stays with the directory; none if the file system cannot store one.
    pub identity: Option<u64>,
    /// Whether it is known to have no files.
    pub is_empty: bool,
    /// The time of the last copy that was made of this data. It is stored like the identity.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stamp: Option<Time>,
}

impl VolumeContent {
    /// A volume with this identity.
    pub const fn new(identity: Option<u64>, is_empty: bool) -> Self {
        Self {
            identity,
            is_empty,
            stamp: None,
        }
    }
}

/// A placement that the executor held when the daemon started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveredTask {
    /// The task.
    pub task: TaskId,
    /// The epoch of its placement.
    pub epoch: Epoch,
    /// Its outcome, if it has exited.
    pub ended: Option<Outcome>,
    /// The note from its [`Effect::Start`](crate::Effect::Start). Empty if it was lost.
    #[serde(with = "serde_bytes")]
    pub note: Vec<u8>,
}

/// A user's request to a node. Reads need no command, because the driver can access the engine's state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Submit a job.
    Submit(Box<JobSpec>),
    /// Stop a job or one task of it; this node must own it.
    Stop(Target),
    /// Roll back an update in progress. This node must act for the new version.
    CancelUpdate(JobId),
    /// Start a run of a scheduled job now; this node must act for the job. The reply names the run, or the first one if
    /// each node has its own.
    Trigger(JobId),
    /// Change the number of a service's replicas, or the demand of a job with offers. This node must act for it.
    Scale {
        /// The service.
        job: JobId,
        /// The new number of replicas.
        count: u32,
    },
    /// Stop or resume accepting new tasks.
    Drain {
        /// Whether to drain or to end draining.
        on: bool,
        /// Tasks that still run after this time are moved to other nodes. `None` lets them finish.
        deadline: Option<Duration>,
    },
    /// Discard the learned profile of a class on all nodes.
    ForgetClass(String),
    /// Adopt measurements of classes from another cluster.
    ImportClasses(Vec<starling_wire::observation::ImportedCell>),
    /// Forget a named volume. The next task that uses it may start with an empty one on any node.
    ForgetVolume(String),
    /// Copy a volume of this node to another one.
    CopyVolume {
        /// Its name.
        volume: String,
        /// The receiving node.
        to: NodeId,
    },
    /// Move a local volume to a node that has a copy. The volume must not be in use.
    GiveVolume {
        /// Its name.
        volume: String,
        /// Its next home.
        to: NodeId,
    },
    /// Keep tasks from using a local volume, or lift that reservation. Refused while the volume is in use.
    ReserveVolume {
        /// Its name.
        volume: String,
        /// Maximum duration of the reservation. `None` lifts it.
        span: Option<Duration>,
    },
    /// Reserve a volume of this node as [`Command::ReserveVolume`] does, and stop the tasks that use it.
    VacateVolume {
        /// Its name.
        volume: String,
        /// Maximum duration of the reservation.
        span: Duration,
    },
    /// Unpack a copy of a volume and of its group on this node, which becomes their home. Answered when that is done.
    PromoteVolume {
        /// Its name.
        volume: String,
        /// Use the previous generation that this node has, instead of the newest copy.
        older: bool,
    },
    /// Declare the data that this node has under this name to be the volume. The node becomes its home.
    AdoptVolume(String),
    /// Like [`Self::AdoptVolume`], after an import has replaced the data. The copies of its group are discarded, because
    /// their promotion would undo the import.
    AdoptImport(String),
    /// Move all tasks off this node, announce its departure and shut down.
    Leave,
    /// Set the weight and the quota of a project on all nodes.
    SetProject {
        /// The project. Empty for the jobs without one.
        name: String,
        /// The weight in thousandths. `None` is 1.
        weight: Option<u32>,
        /// The quota. Resources that it does not list are unlimited.
        quota: Amounts,
    },
    /// Move the replicas of a service until they are spread evenly. This node must act for it.
    Rebalance(JobId),
    /// Wake a service, or change its target.
    Sizing(crate::sizing::SizingCommand),
    /// Submit a stopped service or schedule again, as a new job. This node must own it.
    Start(JobId),
    /// Remove a node that is not alive from the cluster, on all nodes.
    RemoveNode {
        /// The node.
        node: NodeId,
        /// Remove it even if it is the home of a volume.
        force: bool,
    },
    /// Retry failed tasks, resize or renew a pool, or answer an offer.
    Batch(crate::batch::BatchCommand),
    /// Change the membership log.
    Trust(crate::trust::TrustCommand),
    /// Change the declarations of a project. This node must be an admin.
    Declare(crate::declared::Change),
    /// Check whether a command would be accepted.
    Check(Box<crate::declared::Check>),
    /// Delete the record of a finished job.
    Remove(JobId),
    /// Set the address ranges of a project on all nodes.
    SetAddresses {
        /// The project.
        project: String,
        /// The floating addresses that its jobs may use.
        ranges: Vec<IpRange>,
    },
    /// Store a job of a backup as succeeded, without running it. It is answered like a submit.
    RecordSuccess(Box<JobSpec>),
    /// Promote the current stage of an update. This node must act for the new version.
    Promote {
        /// The new version.
        job: JobId,
        /// Skip all remaining stages.
        all: bool,
    },
}

/// The target of a stop command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// All tasks of a job.
    Job(JobId),
    /// One task.
    Task(TaskId),
}
