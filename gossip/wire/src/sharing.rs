//! Messages by which nodes share a full cluster: bids, holds, preemption and quotas. Since protocol 8.
//!
//! All of them carry soft state, which its sender repeats and its receiver lets expire. Only project settings are stored.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use starling_placement::preempt::Cost;
use starling_placement::quota::{Ceiling, Precedence, Request};
use starling_placement::{
    Amounts, ClassId, Constraint, NodeLoad, Priority, Resources, Share, Terms,
};
use starling_spec::container::Port;
use starling_spec::job::Epoch;
use starling_types::ids::{JobId, NodeId, TaskId};
use starling_types::record::Aged;
use starling_types::time::Time;

use crate::jobs::{JobMessage, is_default};

/// The demand of each task, without its constraints.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskDemand {
    /// The resources that the task reserves.
    #[serde(rename = "n")]
    pub need: Resources,
    /// The workload class; 0 if unknown.
    #[serde(rename = "c")]
    pub class: ClassId,
    /// The slowdown limit in thousandths; 0 for none.
    #[serde(rename = "m", skip_serializing_if = "is_default")]
    pub max_slowdown: u32,
    /// The node ports that the task needs.
    #[serde(rename = "o", skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<Port>,
    /// Priority, project, named resources and affinity.
    #[serde(rename = "t")]
    pub terms: Terms,
}

/// A task that may be preempted, as a scout knows it: priority, CPU in millicores, memory in MiB, age in tenths of a
/// second, and the size of its gang or 1.
pub type Preemptible = (Priority, u32, u32, u32, u32);

/// The way in which a hold gets its capacity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HoldMode {
    /// Keep capacity as other tasks finish.
    #[serde(rename = "w")]
    Wait,
    /// Preempt tasks of a lower priority, at no more than this cost.
    #[serde(rename = "p")]
    Preempt(Cost),
    /// Preempt tasks of another project if their owner agrees. Contains the claimant's share after its task has started.
    #[serde(rename = "y")]
    Reclaim(Share),
    /// Like [`Self::Reclaim`], but only replicas of services are preempted. Since protocol 9.
    #[serde(rename = "s")]
    ReclaimReplicas(Share),
    /// Keep capacity for members of a gang, and lend it to single tasks meanwhile. Contains the project's bid.
    #[serde(rename = "g")]
    Gather(Share),
    /// Let no other task or gang take the gathered capacity.
    #[serde(rename = "l")]
    Lock,
    /// All members are locked: preempt the tasks that use the capacity. Contains the address of each member's node.
    #[serde(rename = "c")]
    Clear(Vec<String>),
}

/// The state of a hold, in numbers of tasks. A refused or ended hold has the default state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HoldState {
    /// Tasks that would fit if all but the host's services finished.
    #[serde(rename = "p")]
    pub possible: u32,
    /// Tasks that fit once the tasks that the hold displaces have exited.
    #[serde(rename = "a")]
    pub available: u32,
    /// Tasks that the host would accept now.
    #[serde(rename = "r")]
    pub ready: u32,
    /// Whether the hold is locked.
    #[serde(rename = "l", skip_serializing_if = "is_default")]
    pub is_locked: bool,
}

/// Creates, changes, renews or releases a hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldRequest {
    /// The job.
    #[serde(rename = "j")]
    pub job: JobId,
    /// Distinguishes the job's holds on one host.
    #[serde(rename = "i")]
    pub id: u64,
    /// Increases with each change. A renewal repeats it.
    #[serde(rename = "v")]
    pub version: u64,
    /// The job's name, for users.
    #[serde(rename = "n")]
    pub name: String,
    /// The demand of each task.
    #[serde(rename = "d")]
    pub demand: TaskDemand,
    /// Number of tasks. 0 releases the hold.
    #[serde(rename = "t")]
    pub tasks: u32,
    /// Within a priority, the hold with the earlier rank gets capacity first.
    #[serde(rename = "r")]
    pub rank: Time,
    /// The way in which it gets its capacity.
    #[serde(rename = "m")]
    pub mode: HoldMode,
    /// The state that the owner knows for this version. The host replies if it differs.
    #[serde(rename = "s", default, skip_serializing_if = "Option::is_none")]
    pub known: Option<HoldState>,
}

/// The reserved amounts of a project's tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Usage {
    /// Tasks above the priority `best-effort`. They count towards the quota.
    #[serde(rename = "g")]
    pub guaranteed: Amounts,
    /// Best-effort tasks.
    #[serde(rename = "b", skip_serializing_if = "Amounts::is_empty")]
    pub best_effort: Amounts,
}

/// An owner's report to the ledger of a project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UsageReport {
    /// The owner's placed tasks.
    #[serde(rename = "u")]
    pub usage: Usage,
    /// The replicas of services that have run, also while they are being restarted or rescheduled.
    #[serde(rename = "k", skip_serializing_if = "Amounts::is_empty")]
    pub established: Amounts,
    /// All other placed and waiting tasks, in the order in which the owner serves them.
    #[serde(rename = "r", skip_serializing_if = "Vec::is_empty")]
    pub requests: Vec<Request>,
    /// The allowance that the owner has.
    #[serde(rename = "a", skip_serializing_if = "Amounts::is_empty")]
    pub allowance: Amounts,
    /// The version of that allowance.
    #[serde(rename = "v", skip_serializing_if = "is_default")]
    pub version: u64,
    /// The tasks that may preempt or be preempted.
    #[serde(rename = "p", skip_serializing_if = "is_default")]
    pub precedence: Precedence,
}

/// A project's settings and ledger. Every node has a table of these.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProjectEntry {
    /// The project's name. Empty for the jobs without a project.
    #[serde(rename = "n")]
    pub name: String,
    /// The version of `weight`, `quota` and `addresses`; 0 if they were never set. The later one wins.
    #[serde(rename = "v")]
    pub version: u64,
    /// The weight in thousandths. `None` is 1.
    #[serde(rename = "w")]
    pub weight: Option<u32>,
    /// The quota. Resources that it does not list are unlimited.
    #[serde(rename = "q")]
    pub quota: Amounts,
    /// When the ledger was appointed, and its node. The later appointment wins.
    #[serde(rename = "l")]
    pub ledger: Option<(Time, NodeId)>,
    /// The ranges from which deployers may choose floating addresses. Since protocol 15.
    #[serde(rename = "a", skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<crate::route::IpRange>,
}

/// A message about sharing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SharingMessage {
    /// Asks a host how many such tasks it can accept. Answered by [`JobMessage::Room`] or [`Self::Unfit`].
    #[serde(rename = "p")]
    Probe(u64, TaskDemand),
    /// Answers a probe: the host accepts no such task, for a reason that its load does not show.
    #[serde(rename = "u")]
    Unfit(u64, NodeLoad, String),
    /// Joins a host's waitlist, and answers its offer.
    #[serde(rename = "b")]
    Bid {
        /// The demand of each waiting task.
        #[serde(rename = "d")]
        demand: TaskDemand,
        /// Number of waiting tasks. 0 leaves the waitlist.
        #[serde(rename = "t")]
        tasks: u32,
        /// The project's share. `None` if the sender knows of no rival.
        #[serde(rename = "s", default, skip_serializing_if = "Option::is_none")]
        share: Option<Share>,
    },
    /// Offers capacity for an entry of the waitlist.
    #[serde(rename = "o")]
    Offer {
        /// The entry's demand.
        #[serde(rename = "d")]
        demand: TaskDemand,
        /// Number of tasks that fit. With 0 the owner may request a hold.
        #[serde(rename = "t")]
        tasks: u32,
        /// The host's load, with the offered capacity as free.
        #[serde(rename = "l")]
        load: NodeLoad,
        /// The highest share at which the owner may accept. `None` is unconditional.
        #[serde(rename = "m", default, skip_serializing_if = "Option::is_none")]
        limit: Option<Share>,
        /// Whether projects compete. The entry then stays, and the host waits for a [`Self::Bid`].
        #[serde(rename = "c", default, skip_serializing_if = "is_default")]
        is_contested: bool,
    },
    /// Projects compete for the sender, so the receiver reports its usage to their ledgers.
    #[serde(rename = "c")]
    Contested,
    /// Changes or renews the sender's holds on a host.
    #[serde(rename = "h")]
    Holds(Vec<HoldRequest>),
    /// The job, ID, version and state of holds that have changed.
    #[serde(rename = "s")]
    HoldStates(Vec<(JobId, u64, u64, HoldState)>),
    /// Replaces [`JobMessage::Occupied`] on a node with preemptible tasks. The cheapest are listed.
    #[serde(rename = "t")]
    Occupied(NodeLoad, Vec<Preemptible>),
    /// Asks what preemption would cost.
    #[serde(rename = "q")]
    FindVictims {
        /// Request ID, echoed in the response.
        #[serde(rename = "q")]
        request: u64,
        /// The demand of each task.
        #[serde(rename = "d")]
        demand: TaskDemand,
        /// For a scout, the job's constraints and the number of its waiting tasks. `None` asks a host about itself.
        #[serde(rename = "g", default, skip_serializing_if = "Option::is_none")]
        group: Option<(Vec<Constraint>, u32)>,
    },
    /// The response to [`Self::FindVictims`].
    #[serde(rename = "e")]
    Costs {
        /// The request ID.
        #[serde(rename = "q")]
        request: u64,
        /// The cost for one task on each node.
        #[serde(rename = "i")]
        items: Vec<(NodeId, Cost)>,
        /// The records of these nodes, if the requester's view may lack them.
        #[serde(rename = "r", default, skip_serializing_if = "Vec::is_empty")]
        records: Vec<Aged>,
        /// The static parts of these records.
        #[serde(rename = "p", default, skip_serializing_if = "Vec::is_empty")]
        parts: Vec<ByteBuf>,
    },
    /// The grace period of these placements has begun. Contains the reason, for users.
    #[serde(rename = "v")]
    Preempted(Vec<(TaskId, Epoch)>, String),
    /// Asks an owner to give up placements of one project for a project with a lower share.
    #[serde(rename = "y")]
    Yield {
        /// Request ID, echoed in the response.
        #[serde(rename = "q")]
        request: u64,
        /// The placements.
        #[serde(rename = "t")]
        tasks: Vec<(TaskId, Epoch)>,
        /// The claimant's share after its task has started.
        #[serde(rename = "s")]
        claimant: Share,
    },
    /// The response to [`Self::Yield`].
    #[serde(rename = "z")]
    Yielded {
        /// The request ID.
        #[serde(rename = "q")]
        request: u64,
        /// Whether the owner gives the placements up.
        #[serde(rename = "a")]
        agrees: bool,
        /// The project's share without them.
        #[serde(rename = "s")]
        share: Share,
    },
    /// Reports to the ledger of a project. The entry is the sender's, so that both agree on quota and ledger.
    #[serde(rename = "r")]
    Usage(ProjectEntry, UsageReport),
    /// The ledger's message to an owner.
    #[serde(rename = "a")]
    Allowance {
        /// The project.
        #[serde(rename = "p")]
        project: String,
        /// The usage of the project's other owners.
        #[serde(rename = "o")]
        others: Usage,
        /// The part of the quota that the owner may use.
        #[serde(rename = "a", default, skip_serializing_if = "Amounts::is_empty")]
        allowance: Amounts,
        /// Increases with each change of the allowance.
        #[serde(rename = "v")]
        version: u64,
        /// Asks the owner to preempt tasks for a higher priority.
        #[serde(rename = "c", default, skip_serializing_if = "Option::is_none")]
        ceiling: Option<Ceiling>,
    },
    /// Entries of the project table.
    #[serde(rename = "j")]
    Projects(Vec<ProjectEntry>),
    /// A checksum of the sender's project table, and whether it answers the receiver's. A receiver with a different
    /// checksum responds with its entries.
    #[serde(rename = "k")]
    ProjectsSum(u64, bool),
    /// A message about the services of projects. Since protocol 11.
    #[serde(rename = "d11")]
    Declared(crate::declared::DeclaredMessage),
    /// A message about the home of a volume. Since protocol 12.
    #[serde(rename = "q12")]
    Quorum(crate::quorum::QuorumMessage),
}

impl From<SharingMessage> for JobMessage {
    fn from(message: SharingMessage) -> Self {
        Self::Sharing(Box::new(message))
    }
}
