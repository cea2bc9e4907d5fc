//! The outputs of the engine.
//!
//! A driver must follow two rules. Effects in `now` are carried out immediately. `saves` are written atomically and in
//! order, and are durable before any effect in `after` is carried out, also in order. Lazy saves may be written
//! slightly later, provided that the last save of a key wins. No effect waits for them, and a crash may lose the latest
//! ones. [`GroupCommit`](crate::GroupCommit) implements the second rule.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_placement::Miss;
use starling_wire::{Epoch, JobId, JobSpec, NodeId, Outcome, SpecError, TaskId, Time, VolumePart};

use crate::input::RequestId;

/// A change of the saved state: a value put under a key, or the key removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Save {
    /// The key.
    pub key: Vec<u8>,
    /// The new value. `None` removes the key.
    pub value: Option<Vec<u8>>,
    /// Whether the write may be deferred. No effect waits for a lazy save.
    pub lazy: bool,
}

impl Save {
    /// Marks the save as lazy.
    #[must_use]
    pub fn lazy(self) -> Self {
        Self { lazy: true, ..self }
    }
}

/// The output of one or more calls to the engine.
#[derive(Debug, Default)]
pub struct Effects {
    /// Effects to carry out immediately.
    pub now: Vec<Effect>,
    /// Rows to write. All but the lazy ones must be durable before any effect in `after`.
    pub saves: Vec<Save>,
    /// Effects to carry out once `saves` are durable.
    pub after: Vec<Effect>,
}

impl Effects {
    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.now.is_empty() && self.saves.is_empty() && self.after.is_empty()
    }
}

/// An action for the driver to carry out.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Send a frame. Delivery is not guaranteed.
    Send {
        /// The receiver.
        to: NodeId,
        /// Whether the frame is sent first and dropped last.
        urgent: bool,
        /// The frame.
        bytes: Vec<u8>,
    },
    /// Connect to a peer, and remember its addresses. Answered by `LinkUp` or `DialFailed`.
    Dial {
        /// The peer.
        peer: NodeId,
        /// Its multiaddresses.
        addrs: Vec<String>,
    },
    /// Close the connection to a peer.
    HangUp(NodeId),
    /// Start a task. Idempotent by task and epoch.
    Start {
        /// The task.
        task: TaskId,
        /// The epoch of its placement.
        epoch: Epoch,
        /// The job's spec.
        spec: Arc<JobSpec>,
        /// Opaque data that is returned in [`RecoveredTask`](crate::RecoveredTask) after a restart of the daemon.
        note: Vec<u8>,
        /// Lease expiry by this engine's clock. The task is killed then, even if the daemon is down, unless
        /// [`Effect::Lease`] extends the lease. Its outcome is [`Outcome::Evicted`].
        lease: Option<Time>,
    },
    /// Extend the lease of a running task.
    Lease {
        /// The task.
        task: TaskId,
        /// The epoch of its placement.
        epoch: Epoch,
        /// The new expiry.
        until: Time,
    },
    /// Raise the fencing token in a running task's token file.
    Token {
        /// The task.
        task: TaskId,
        /// The epoch of its placement.
        epoch: Epoch,
        /// The new token.
        token: Epoch,
    },
    /// Stop a task: SIGTERM, then SIGKILL after its grace period.
    StopTask {
        /// The task.
        task: TaskId,
        /// The epoch of its placement.
        epoch: Epoch,
        /// The outcome to report.
        outcome: Outcome,
    },
    /// Operate on volume data.
    Volume(VolumeEffect),
    /// The results of these placements are stored, so the executor may delete them.
    Forget(Vec<(TaskId, Epoch)>),
    /// Answer a command.
    Reply {
        /// The request being answered.
        request: RequestId,
        /// The answer.
        reply: Result<Reply, CommandError>,
    },
    /// Feed [`Input::Durable`](crate::Input::Durable) back, or
    /// [`Input::NotDurable`](crate::Input::NotDurable) if the saves before it failed.
    Confirm(JobId),
    /// Publish an event.
    Event(Event),
    /// This node has left the cluster, and the driver may exit.
    Left,
    /// Change the size of a running task.
    Resize(crate::sizing::Resize),
    /// Set the CPU weight of all processes together in millicores, where all containers together have 1,000. `None`
    /// restores the usual weight. A weight is repeated every second, and an executor forgets it when it reconnects.
    WeighProcesses(Option<u32>),
    /// Freeze running tasks. They are thawed without a further effect, also if the daemon exits. Their checks wait, and
    /// a task that is stopped is thawed first.
    Freeze {
        /// The placements.
        tasks: Vec<(TaskId, Epoch)>,
        /// The time after which they are thawed.
        duration: Duration,
    },
}

/// An operation on the data of volumes. Most are answered by [`VolumeEvent`](crate::VolumeEvent)s.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VolumeEffect {
    /// From now on, this name stands for an anonymous volume that the task has. Not answered.
    Name {
        /// The name of the volume's row.
        volume: String,
        /// The task, which is running.
        task: TaskId,
    },
    /// Inspect a volume on disk, and give it an identity if it has none. Answered by `Checked`.
    Check {
        /// The volume's name.
        volume: String,
        /// Whether to check the container runtime's volume instead of the directory for processes.
        in_engine: bool,
    },
    /// Raise the volume's [`stamp`](crate::VolumeContent::stamp), and then check it. Answered by `Checked`.
    Stamp {
        /// The volume's name.
        volume: String,
        /// As in `Check`.
        in_engine: bool,
        /// A stamp that is lower than this one is left unchanged.
        from: Option<Time>,
        /// The new stamp.
        to: Time,
    },
    /// Read a copy that this node stores, and fetch its damaged parts again. Answered by `Copied` for this node.
    Verify {
        /// The volume's name.
        volume: String,
        /// The content of the copy.
        parts: Vec<VolumePart>,
    },
    /// Capture these volumes at one point in time, and send them to other nodes. Answered by `Captured`, and then by
    /// `Copied` for each volume and node, also after a failure.
    Copy {
        /// The volumes of one group.
        volumes: Vec<String>,
        /// The nodes that are to store the copy.
        to: Vec<NodeId>,
        /// Commands to run first.
        before: Vec<Inside>,
        /// The limits that apply.
        kind: starling_wire::volume_copies::CopyKind,
    },
    /// Abort the copy that includes this volume. Its answers still follow.
    CancelCopy {
        /// The volume's name.
        volume: String,
    },
    /// Put all these copies where tasks find the volumes, or none of them. Missing content is fetched from other
    /// nodes. Answered by one `Unpacked`, which names the first volume.
    Unpack(Vec<Unpack>),
    /// Record beside the data that a leftover has writes that a failover should not have lost. The leftover
    /// need not exist yet. Not answered.
    MarkDiverged {
        /// The name under which the data will be kept.
        aside: String,
    },
    /// Free a volume's name. Answered by `Cleared`.
    Clear {
        /// The volume's name.
        volume: String,
        /// The name under which its data is kept. `None` deletes the data.
        aside: Option<String>,
    },
}

/// A copy that is to become a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unpack {
    /// The volume's name.
    pub volume: String,
    /// The content of the copy.
    pub parts: Vec<VolumePart>,
    /// The name under which existing data is kept.
    pub aside: String,
}

/// A command that runs inside a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inside {
    /// The task.
    pub task: TaskId,
    /// The epoch of its placement.
    pub epoch: Epoch,
    /// The program and its arguments.
    pub command: Vec<String>,
}

impl Inside {
    /// Wraps a shell command line. Returns `None` if the line is empty.
    pub(crate) fn new((task, epoch): (TaskId, Epoch), line: &str) -> Option<Self> {
        (!line.is_empty()).then(|| Self {
            task,
            epoch,
            command: ["sh", "-c", line].map(str::to_owned).to_vec(),
        })
    }
}

/// The result of a successful command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The job was accepted and is on disk.
    Submitted {
        /// The job's ID.
        job: JobId,
        /// How many owners have it on disk.
        copies: u32,
    },
    /// This many tasks are being stopped.
    Stopping(u32),
    /// Done.
    Done,
    /// This many tasks are run again.
    Retrying(u32),
}

/// The reason why a node can never run a job's tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NearMiss {
    /// The node.
    pub node: NodeId,
    /// Its name, if known.
    pub name: String,
    /// The unmet requirement.
    pub miss: Miss,
}

/// The reason why a command was refused. The engine's state is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CommandError {
    /// The job is not well-formed.
    #[error(transparent)]
    Spec(#[from] SpecError),
    /// No node can ever run the job's tasks.
    #[error("no node meets the requirements of this job")]
    Impossible(Vec<NearMiss>),
    /// The node has reached its limit of jobs or tasks.
    #[error("this node has {held} {what} (maximum {limit}); retry when some have finished")]
    Full {
        /// `jobs` or `tasks`.
        what: String,
        /// The current number.
        held: usize,
        /// The maximum.
        limit: usize,
    },
    /// This node does not own the job.
    #[error("this node does not own job {0}")]
    UnknownJob(JobId),
    /// The job has no such task.
    #[error("task {0} does not exist")]
    UnknownTask(TaskId),
    /// The job or task has already finished, or is being stopped.
    #[error("{what} is already {state}")]
    Over {
        /// The job or task.
        what: String,
        /// `finished`, `stopped`, ...
        state: String,
    },
    /// The job was rejected because it could not be written to disk.
    #[error("the job was not accepted because it could not be written to disk: {0}")]
    Storage(String),
    /// Too few of the job's owners are reachable for an update.
    #[error("cannot update job {0}: too few of its owners are reachable; its tasks keep running")]
    Apart(JobId),
    /// A task uses the volume.
    #[error("volume {volume} is in use by task {task}")]
    VolumeUsed {
        /// The volume.
        volume: String,
        /// The task.
        task: TaskId,
    },
    /// A volume cannot be copied or moved.
    #[error("cannot copy volume {volume}: {problem}")]
    NotCopied {
        /// The volume.
        volume: String,
        /// The cause.
        problem: String,
    },
    /// A volume cannot be promoted or adopted.
    #[error("volume {volume} is unchanged: {problem}")]
    Volume {
        /// The volume.
        volume: String,
        /// The cause.
        problem: String,
    },
    /// The node is leaving the cluster.
    #[error("this node is leaving the cluster; send the request to another node")]
    Leaving,
    /// A change to the membership log was refused.
    #[error(transparent)]
    Trust(#[from] crate::trust::TrustError),
}

/// The type of an [`Event`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EventKind {
    /// A job was accepted.
    JobSubmitted,
    /// All tasks of a job have finished.
    JobFinished,
    /// A job is being stopped.
    JobStopping,
    /// A job has replaced an earlier version.
    JobUpdated,
    /// An update was rolled back, and the earlier job keeps running.
    UpdateTakenBack,
    /// An update is paused because its tasks do not become ready.
    UpdatePaused,
    /// A run of a scheduled job was skipped.
    RunMissed,
    /// A task was placed on a node.
    TaskPlaced,
    /// A task has started.
    TaskStarted,
    /// A task has finished and is not retried.
    TaskEnded,
    /// A task failed and will be retried.
    TaskRetried,
    /// A task lost its node and will be rescheduled.
    TaskDisplaced,
    /// One of two instances of a task was kept, for example after a partition.
    TaskReconciled,
    /// A task exceeds its slowdown limit.
    PromiseBroken,
    /// A task is within its slowdown limit again.
    PromiseKept,
    /// A volume has a new home.
    VolumeMoved,
    /// A volume could not be copied, or its copy could not be promoted.
    VolumeNotCopied,
    /// A volume has had writes without a copy for too long.
    VolumeCopyOverdue,
    /// The home of a volume has lost its data.
    VolumeDataLost,
    /// The home of a volume has its data again, or has restored a copy.
    VolumeRestored,
    /// A former home has renamed its stale data.
    VolumeSetAside,
    /// A node joined, or is reachable again.
    NodeAlive,
    /// A node is suspected to have failed.
    NodeSuspect,
    /// A node was marked dead.
    NodeDead,
    /// A node left the cluster gracefully.
    NodeLeft,
    /// This node accepts no new tasks.
    Draining,
    /// This node accepts tasks again.
    Undrained,
    /// A task is being stopped to free capacity for another, and will be rescheduled.
    TaskPreempted,
    /// A job's target cannot be met.
    TargetMissed,
    /// A job's target is met again.
    TargetMet,
    /// The number of a job's tasks was changed to meet its target.
    JobScaled,
    /// An idle service has stopped its tasks.
    JobAsleep,
    /// A sleeping service is starting its tasks.
    JobAwake,
    /// A member's version is too old, so it counts as dead.
    PeerRefused,
}

/// An event that is published to users and programs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The event's type.
    pub kind: EventKind,
    /// The job concerned.
    pub job: Option<JobId>,
    /// The task concerned.
    pub task: Option<TaskId>,
    /// The node concerned.
    pub node: Option<NodeId>,
    /// Human-readable details. Programs must not parse them.
    pub detail: String,
}
