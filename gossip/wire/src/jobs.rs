//! Messages between the owners of jobs and the hosts of tasks.
//!
//! An *owner* asks nodes for their free capacity ([`JobMessage::Probe`]) and claims it for tasks
//! ([`JobMessage::Claim`]). The *host* decides against its actual state, and reports each task's status until the owner
//! acknowledges it. Any message may be lost, duplicated or delayed; the task ID and epoch make each one idempotent.

mod ask;

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use starling_placement::{ClassId, Constraint, NodeLoad, Resources};
use starling_sorted::SortedMap;
use starling_spec::after::After;
use starling_spec::container::Port;
use starling_spec::health::Health;
use starling_spec::job::{Epoch, JobSpec, Outcome};
use starling_spec::volume_copies::VolumeCopy;
use starling_spec::volumes::VolumeHome;
use starling_types::ids::{JobId, NodeId, TaskId};
use starling_types::newer::extensible;
use starling_types::record::{Aged, StaticHash};

use crate::replicas::{Acting, JobReplica};
pub use ask::Ask;

/// Maximum number of tasks in one message.
pub const MAX_TASKS: usize = 256;

/// The state of a task on its host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Phase {
    /// Running.
    #[serde(rename = "r")]
    Running,
    /// Accepted, and waiting for its launch, or until a majority of its job's owners leases it to this node.
    #[serde(rename = "w")]
    Waiting,
    /// Finished.
    #[serde(rename = "e")]
    Ended {
        /// The outcome.
        #[serde(rename = "o")]
        outcome: Outcome,
        /// How long it ran, in microseconds, by its host's clock.
        #[serde(rename = "u")]
        ran_us: u64,
    },
}

extensible!(Phase, Phase::Running);

/// A host's status report on one placement of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The task.
    #[serde(rename = "t")]
    pub task: TaskId,
    /// The epoch of the placement.
    #[serde(rename = "e")]
    pub epoch: Epoch,
    /// The task's state.
    #[serde(rename = "p")]
    pub phase: Phase,
    /// The run time so far, in milliseconds by the host's clock; 0 if the task is not running.
    #[serde(rename = "a", default, skip_serializing_if = "is_default")]
    pub age_ms: u64,
    /// The value in the task's token file if it differs from the epoch, otherwise 0.
    #[serde(rename = "k", default, skip_serializing_if = "is_default")]
    pub token: Epoch,
    /// The progress that the task reported, if any.
    #[serde(rename = "w", default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Progress>,
    /// The health of a running task that has health checks.
    #[serde(rename = "h", default, skip_serializing_if = "Option::is_none")]
    pub health: Option<Health>,
    /// Whether the task is ready, if its job has a readiness check.
    #[serde(rename = "y", default, skip_serializing_if = "Option::is_none")]
    pub ready: Option<bool>,
    /// The measured slowdown, once the task's slowdown limit is being monitored.
    #[serde(rename = "s", default, skip_serializing_if = "Option::is_none")]
    pub slowed: Option<Slowed>,
    /// Whether the owner has already acknowledged the placement and need not do so again.
    #[serde(rename = "n", default, skip_serializing_if = "std::ops::Not::not")]
    pub noted: bool,
}

/// The measured slowdown of a task that has a slowdown limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slowed {
    /// The slowdown relative to running alone, in thousandths.
    #[serde(rename = "t")]
    pub times: u32,
    /// How long the limit has been exceeded, in milliseconds. `None` if the task is within its limit.
    #[serde(rename = "b", default, skip_serializing_if = "Option::is_none")]
    pub broken_ms: Option<u64>,
}

/// The progress that a task reported, as counted by its host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Units of work done so far, in thousandths.
    #[serde(rename = "d")]
    pub done: u64,
    /// Number of lines that were ignored because they contained no valid number.
    #[serde(rename = "i", default, skip_serializing_if = "is_default")]
    pub ignored: u64,
    /// The last measured rate, in thousandths of a unit per second; 0 before the first measurement.
    #[serde(rename = "r", default, skip_serializing_if = "is_default")]
    pub rate: u64,
}

impl Progress {
    /// The mean time per unit, in seconds, for a task that has run for `ran`. `None` if it has reported no progress.
    #[allow(clippy::cast_precision_loss)]
    pub fn seconds_per_unit(&self, ran: Duration) -> Option<f64> {
        let units = self.done as f64 / 1e3;
        (units > 0.0).then(|| ran.as_secs_f64() / units)
    }
}

impl Report {
    /// A report on a placement that is not running.
    pub const fn ended(task: TaskId, epoch: Epoch, phase: Phase) -> Self {
        Self {
            task,
            epoch,
            phase,
            age_ms: 0,
            token: 0,
            progress: None,
            health: None,
            ready: None,
            slowed: None,
            noted: false,
        }
    }
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Why a host refuses a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Refusal {
    /// Not enough of some resource is free.
    #[serde(rename = "f")]
    Full,
    /// The host is not accepting new tasks.
    #[serde(rename = "d")]
    Draining,
    /// The host knows a newer placement of this task, or was asked to stop this one.
    #[serde(rename = "s")]
    Stale,
    /// The host's labels do not satisfy the job's constraints.
    #[serde(rename = "c")]
    Constraint,
    /// The slowdown limit of this task, or of a task on the host, would be exceeded.
    #[serde(rename = "m")]
    Slowed,
    /// Other tasks have arrived, so this task would run slower than its owner estimated.
    #[serde(rename = "x")]
    Changed,
}

extensible!(Refusal, Refusal::Full);

/// A message between the job layers of two nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum JobMessage {
    /// Asks a host how many such tasks it can accept.
    #[serde(rename = "p")]
    Probe {
        /// Request ID, echoed in the response.
        #[serde(rename = "q")]
        request: u64,
        /// The resources that each task needs.
        #[serde(rename = "n")]
        need: Resources,
        /// The workload class; 0 if unknown.
        #[serde(rename = "c", default, skip_serializing_if = "is_default")]
        class: ClassId,
        /// [`JobSpec::max_slowdown`].
        #[serde(rename = "m", default, skip_serializing_if = "is_default")]
        max_slowdown: u32,
        /// The node ports that each task needs.
        #[serde(rename = "o", default, skip_serializing_if = "Vec::is_empty")]
        ports: Vec<Port>,
    },
    /// A host's current free capacity.
    #[serde(rename = "a")]
    Room {
        /// The probe's request ID; 0 for an unsolicited offer to a waiting owner.
        #[serde(rename = "q")]
        request: u64,
        /// How many such tasks would be accepted now.
        #[serde(rename = "r")]
        room: u32,
        /// The host's fresh load.
        #[serde(rename = "l")]
        load: NodeLoad,
        /// A requested port that is in use, if that is why no task fits; otherwise 0.
        #[serde(rename = "o", default, skip_serializing_if = "is_default")]
        taken: u16,
    },
    /// Asks a host to run tasks.
    #[serde(rename = "c")]
    Claim {
        /// Request ID, echoed in the response.
        #[serde(rename = "q")]
        request: u64,
        /// The job.
        #[serde(rename = "j")]
        job: JobId,
        /// The job's spec.
        #[serde(rename = "s")]
        spec: Arc<JobSpec>,
        /// Index and epoch of each task.
        #[serde(rename = "t")]
        tasks: Vec<(u32, Epoch)>,
        /// The job's owners, in order of succession. Empty means that the sender is the only owner.
        #[serde(rename = "o", default, skip_serializing_if = "Vec::is_empty")]
        owners: Vec<NodeId>,
        /// The load on which the choice of host was based. The host refuses if later arrivals slow these tasks down.
        #[serde(rename = "l", default, skip_serializing_if = "Option::is_none")]
        load: Option<NodeLoad>,
    },
    /// The response to a claim.
    #[serde(rename = "d")]
    Claimed {
        /// The claim's request ID.
        #[serde(rename = "q")]
        request: u64,
        /// The job.
        #[serde(rename = "j")]
        job: JobId,
        /// The accepted tasks.
        #[serde(rename = "a", default, skip_serializing_if = "Vec::is_empty")]
        accepted: Vec<(u32, Epoch)>,
        /// The refused tasks, with the reason.
        #[serde(rename = "r", default, skip_serializing_if = "Vec::is_empty")]
        refused: Vec<(u32, Epoch, Refusal)>,
        /// How many more such tasks would be accepted now.
        #[serde(rename = "m")]
        room: u32,
        /// The host's fresh load.
        #[serde(rename = "l")]
        load: NodeLoad,
        /// A node that is more likely to have free capacity. Sent by nodes of protocol 1, and ignored.
        #[serde(rename = "b", default, skip_serializing_if = "Option::is_none")]
        bounce: Option<NodeId>,
    },
    /// Asks a host for an offer when it has free capacity for the sender's pending tasks.
    #[serde(rename = "w")]
    Wait {
        /// The resources that each task needs.
        #[serde(rename = "n")]
        need: Resources,
        /// The workload class; 0 if unknown.
        #[serde(rename = "c", default, skip_serializing_if = "is_default")]
        class: ClassId,
        /// [`JobSpec::max_slowdown`].
        #[serde(rename = "m", default, skip_serializing_if = "is_default")]
        max_slowdown: u32,
        /// The node ports that each task needs.
        #[serde(rename = "o", default, skip_serializing_if = "Vec::is_empty")]
        ports: Vec<Port>,
        /// Number of pending tasks; 0 if unspecified.
        #[serde(rename = "t", default, skip_serializing_if = "is_default")]
        tasks: u32,
    },
    /// The sender needs no more capacity. The host passes its offer on, or removes the sender from its queue.
    #[serde(rename = "n")]
    Pass,
    /// Stops these placements, and prevents them from starting later.
    #[serde(rename = "h")]
    Halt(Vec<(TaskId, Epoch)>),
    /// Status reports on tasks.
    #[serde(rename = "r")]
    Reports {
        /// One report per placement.
        #[serde(rename = "i")]
        items: Vec<Report>,
        /// The host's fresh load.
        #[serde(rename = "l")]
        load: NodeLoad,
        /// Whether the reports are for the successor of the acting owner, which appears to have failed.
        #[serde(rename = "s", default, skip_serializing_if = "std::ops::Not::not")]
        heir: bool,
    },
    /// Acknowledges reports. `true` marks the report of a finished task.
    #[serde(rename = "k")]
    Noted(Vec<(TaskId, Epoch, bool)>),
    /// Requests a report on each placement that the sender expects the receiver to hold.
    #[serde(rename = "u")]
    Audit(Vec<(TaskId, Epoch)>),
    /// Replicates changes of jobs to another owner.
    #[serde(rename = "o")]
    Copy {
        /// Sequence number, echoed in the response.
        #[serde(rename = "q")]
        seq: u64,
        /// One replica per job.
        #[serde(rename = "i")]
        items: Vec<JobReplica>,
    },
    /// Acknowledges that a [`JobMessage::Copy`] is on disk.
    #[serde(rename = "b")]
    Copied {
        /// The sequence number of the acknowledged message.
        #[serde(rename = "q")]
        seq: u64,
        /// Jobs for which the sender has state that the receiver may lack. That state follows.
        #[serde(rename = "o", default, skip_serializing_if = "Vec::is_empty")]
        owing: Vec<JobId>,
        /// Jobs of which the sender has no record, because the message carried none or the sender declined it.
        #[serde(rename = "u", default, skip_serializing_if = "Vec::is_empty")]
        unknown: Vec<JobId>,
        /// Finished jobs whose results have expired.
        #[serde(rename = "e", default, skip_serializing_if = "Vec::is_empty")]
        over: Vec<JobId>,
        /// Jobs for which the sender knows fewer task results than the receiver, which should resend all of them.
        #[serde(rename = "l", default, skip_serializing_if = "Vec::is_empty")]
        lacking: Vec<JobId>,
    },
    /// Announces the acting owners of jobs. Hosts then report their tasks to these owners.
    #[serde(rename = "g")]
    Acting(Vec<Acting>),
    /// Asks an owner to grant or renew leases for placements that the sender holds.
    #[serde(rename = "l")]
    Lease {
        /// Echoed in the response. A lease counts from the time at which this request was sent.
        #[serde(rename = "q")]
        round: u64,
        /// The placements.
        #[serde(rename = "t")]
        tasks: Vec<(TaskId, Epoch)>,
    },
    /// Grants leases. Requested placements that are not listed are not leased.
    #[serde(rename = "m")]
    Leased {
        /// The request's round.
        #[serde(rename = "q")]
        round: u64,
        /// The leased placements.
        #[serde(rename = "t", default, skip_serializing_if = "Vec::is_empty")]
        tasks: Vec<(TaskId, Epoch)>,
        /// Placements that will never be leased, because a newer placement has been.
        #[serde(rename = "s", default, skip_serializing_if = "Vec::is_empty")]
        stale: Vec<(TaskId, Epoch)>,
    },
    /// These placements keep running although newer ones were made. The host writes the new values to the token files.
    #[serde(rename = "f")]
    Token(Vec<(TaskId, Epoch, Epoch)>),
    /// These placements have finished, so their leases can be granted to others.
    #[serde(rename = "y")]
    Released(Vec<(TaskId, Epoch)>),
    /// These jobs were not accepted after all.
    #[serde(rename = "z")]
    Disown(Vec<JobId>),
    /// The sender holds these placements, although it reported them as lost. Reports follow.
    #[serde(rename = "x")]
    Found(Vec<(TaskId, Epoch)>),
    /// A member reports its changed load to a scout of its group.
    #[serde(rename = "t")]
    Occupied(NodeLoad),
    /// Asks a scout for the best nodes in its group for such tasks.
    #[serde(rename = "i")]
    Find {
        /// Request ID, echoed in the response.
        #[serde(rename = "q")]
        request: u64,
        /// The resources that each task needs.
        #[serde(rename = "n")]
        need: Resources,
        /// The workload class; 0 if unknown.
        #[serde(rename = "c", default, skip_serializing_if = "is_default")]
        class: ClassId,
        /// [`JobSpec::max_slowdown`].
        #[serde(rename = "m", default, skip_serializing_if = "is_default")]
        max_slowdown: u32,
        /// Constraints that a node must satisfy.
        #[serde(rename = "k", default, skip_serializing_if = "Vec::is_empty")]
        constraints: Vec<Constraint>,
        /// Number of tasks.
        #[serde(rename = "t")]
        tasks: u32,
    },
    /// Announces the homes of volumes.
    #[serde(rename = "v")]
    Volumes(Vec<VolumeHome>),
    /// A checksum of the sender's volume homes. A receiver with a different checksum responds with its own entries.
    #[serde(rename = "s")]
    VolumesSum(StaticHash),
    /// Asks an acting owner whether the dependencies of a job are met.
    #[serde(rename = "j")]
    Await {
        /// The dependent job.
        #[serde(rename = "j")]
        job: JobId,
        /// The project of the job and its dependencies.
        #[serde(rename = "p", default, skip_serializing_if = "String::is_empty")]
        project: String,
        /// The dependencies.
        #[serde(rename = "i")]
        items: Vec<After>,
        /// The dependencies that only one job of their name can meet.
        #[serde(rename = "n", default, skip_serializing_if = "SortedMap::is_empty")]
        pinned: SortedMap<String, JobId>,
    },
    /// The response to [`JobMessage::Await`], covering the dependencies for which the sender is the acting owner.
    #[serde(rename = "q")]
    Awaited {
        /// The dependent job.
        #[serde(rename = "j")]
        job: JobId,
        /// The index of each dependency in the request, and whether it is met.
        #[serde(rename = "i")]
        items: Vec<(u32, bool)>,
    },
    /// Reports or requests the current versions of services. Since protocol 7.
    #[serde(rename = "uv")]
    Versions(starling_spec::update::Versions),
    /// Announces copies of volumes.
    #[serde(rename = "vc")]
    VolumeCopies(Vec<VolumeCopy>),
    /// A checksum of the sender's volume copies. A receiver with a different checksum responds with its own entries.
    #[serde(rename = "vs")]
    VolumeCopiesSum(StaticHash),
    /// Asks the receiver to promote its copy, because the home of this term is lost or is handing the volume over.
    #[serde(rename = "vt")]
    TakeVolume {
        /// The volume's name.
        #[serde(rename = "v")]
        volume: String,
        /// The term of its home.
        #[serde(rename = "t")]
        term: u32,
    },
    /// The home hands these volumes over: promote exactly these copies.
    #[serde(rename = "vg")]
    GiveVolumes(Vec<VolumeCopy>),
    /// The home refuses tasks that use this volume.
    #[serde(rename = "vu")]
    VolumeUnavailable {
        /// The volume's name.
        #[serde(rename = "v")]
        volume: String,
        /// The reason, for users.
        #[serde(rename = "r")]
        reason: String,
    },
    /// The response to [`JobMessage::Find`].
    #[serde(rename = "e")]
    Places {
        /// The request ID.
        #[serde(rename = "q")]
        request: u64,
        /// The candidate nodes, best first.
        #[serde(rename = "i")]
        items: Vec<CandidateNode>,
        /// The records of the best candidates, if the requester's view may lack them.
        #[serde(rename = "r", default, skip_serializing_if = "Vec::is_empty")]
        records: Vec<Aged>,
        /// The static parts of these records.
        #[serde(rename = "p", default, skip_serializing_if = "Vec::is_empty")]
        parts: Vec<ByteBuf>,
    },
    /// The receiver is no longer a scout of the sender.
    #[serde(rename = "lg")]
    LeaveGroup,
    /// The sender's group is full and excludes the receiver, which must use other scouts.
    #[serde(rename = "gf")]
    GroupFull,
    /// The sender is draining or leaving, and asks the owner to replace these replicas. The list replaces the previous one.
    #[serde(rename = "ev")]
    Evacuate {
        /// The placements to move.
        #[serde(rename = "t")]
        tasks: Vec<(TaskId, Epoch)>,
        /// Whether the sender is shutting down, so that replicas are stopped even if they cannot be replaced.
        #[serde(rename = "u", default, skip_serializing_if = "std::ops::Not::not")]
        urgent: bool,
    },
    /// Asks for the active runs of a scheduled job, including those of its earlier versions.
    #[serde(rename = "rf")]
    FindRuns {
        /// The scheduled job.
        #[serde(rename = "j")]
        job: JobId,
        /// Its project; empty if it has none.
        #[serde(rename = "p", default, skip_serializing_if = "String::is_empty")]
        project: String,
        /// Its name.
        #[serde(rename = "n")]
        name: String,
    },
    /// The answer to [`JobMessage::FindRuns`].
    #[serde(rename = "ra")]
    ActiveRuns {
        /// The scheduled job.
        #[serde(rename = "j")]
        job: JobId,
        /// Each run, with its node if the schedule starts one run per node.
        #[serde(rename = "r")]
        runs: Vec<(JobId, Option<NodeId>)>,
    },
    /// Stops a run, because a newer one replaces it.
    #[serde(rename = "rs")]
    StopRun(JobId),
    /// Bids, holds, preemption and quotas. Since protocol 8.
    #[serde(rename = "x8")]
    Sharing(Box<crate::sharing::SharingMessage>),
    /// Measurements and resizing. Since protocol 9.
    #[serde(rename = "x9")]
    Sizing(Box<crate::sizing::SizingMessage>),
    /// The table of removed nodes. Since protocol 9.
    #[serde(rename = "rm")]
    Removals(crate::removals::RemovalMessage),
    /// Offers and keep-alive. Since protocol 9.
    #[serde(rename = "b9")]
    Batch(Box<crate::batch::BatchMessage>),
    /// The membership log. Since protocol 10.
    #[serde(rename = "ml")]
    Trust(Box<crate::trust::TrustMessage>),
    /// A checksum of the running placements that the sender expects the receiver to hold. Since protocol 10.
    #[serde(rename = "ad")]
    AuditDigest(u64),
    /// The sender's placements differ from an [`JobMessage::AuditDigest`], so it requests a [`JobMessage::Audit`].
    #[serde(rename = "am")]
    AuditMismatch,
}

/// A node where tasks could run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CandidateNode {
    /// The node's ID.
    #[serde(rename = "n")]
    pub node: NodeId,
    /// The node's load.
    #[serde(rename = "l")]
    pub load: NodeLoad,
    /// The age of `load`, in milliseconds.
    #[serde(rename = "a")]
    pub age_ms: u32,
}
