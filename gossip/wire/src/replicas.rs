//! Replication of job records between owners, so that any of them can become the acting owner.
//!
//! A job replica carries the state that no other node can supply: the spec, user requests and task results. It omits
//! where tasks run, because hosts report that to the acting owner. Merging replicas is idempotent and commutative, so
//! duplicates, delays and reordering all produce the same record.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use starling_spec::job::{Epoch, JobSpec, Outcome};
use starling_spec::update::{Scale, UpdateProgress};
use starling_types::ids::{JobId, NodeId};
use starling_types::time::Time;

/// Maximum number of owners of a job.
pub const MAX_OWNERS: usize = 3;
/// Maximum number of jobs in one message between owners.
pub const MAX_REPLICAS_PER_MESSAGE: usize = 512;

/// The part of a job's record that seldom changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobHead {
    /// The job's spec.
    #[serde(rename = "s")]
    pub spec: Arc<JobSpec>,
    /// The node that accepted the job.
    #[serde(rename = "t")]
    pub taker: NodeId,
    /// The owners, in order of succession.
    #[serde(rename = "o")]
    pub owners: Vec<NodeId>,
    /// The submit time, according to the node that accepted the job.
    #[serde(rename = "b")]
    pub submitted: Time,
    /// For an update, the first version of its service.
    #[serde(rename = "f", default, skip_serializing_if = "Option::is_none")]
    pub first_version: Option<JobId>,
}

/// The final result of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskEnd {
    /// The outcome. `None` if the task was stopped before it started.
    #[serde(rename = "o", default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<Outcome>,
    /// Whether the task was stopped on request.
    #[serde(rename = "x", default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
    /// The finish time, according to the owner that received the report.
    #[serde(rename = "t")]
    pub ended: Time,
    /// How long it ran, in microseconds, by its host's clock.
    #[serde(rename = "r", default, skip_serializing_if = "Option::is_none")]
    pub ran_us: Option<u64>,
    /// The node on which the task ran.
    #[serde(rename = "n", default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The epoch of the placement.
    #[serde(rename = "e")]
    pub epoch: Epoch,
}

/// The replicated state of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskReplica {
    /// Its index in the job.
    #[serde(rename = "i")]
    pub index: u32,
    /// Number of times that the task started and exited without being stopped.
    #[serde(rename = "a", default, skip_serializing_if = "is_zero")]
    pub attempts: u32,
    /// Whether a stop was requested.
    #[serde(rename = "h", default, skip_serializing_if = "std::ops::Not::not")]
    pub halting: bool,
    /// The final result, if the task has finished.
    #[serde(rename = "e", default, skip_serializing_if = "Option::is_none")]
    pub end: Option<TaskEnd>,
    /// Increases when a recorded result is revoked because another instance of the task keeps running. Results and
    /// attempts from earlier generations are ignored.
    #[serde(rename = "g", default, skip_serializing_if = "is_zero")]
    pub generation: u32,
}

/// An update to an owner's replica of a job record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobReplica {
    /// The job.
    #[serde(rename = "j")]
    pub job: JobId,
    /// Increases with each takeover. The greater term wins.
    #[serde(rename = "m")]
    pub term: u32,
    /// The acting owner in that term. `None` means the sender.
    #[serde(rename = "a", default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<NodeId>,
    /// The part that seldom changes, included if the receiver may lack it.
    #[serde(rename = "h", default, skip_serializing_if = "Option::is_none")]
    pub head: Option<JobHead>,
    /// Whether a stop was requested.
    #[serde(rename = "x", default, skip_serializing_if = "std::ops::Not::not")]
    pub stopping: bool,
    /// The finish time of the last task, if all tasks have finished.
    #[serde(rename = "f", default, skip_serializing_if = "Option::is_none")]
    pub finished: Option<Time>,
    /// The owner that reported the job's completion to users, if the sender knows of one.
    #[serde(rename = "d", default, skip_serializing_if = "Option::is_none")]
    pub teller: Option<NodeId>,
    /// Number of finished tasks known to the sender.
    #[serde(rename = "n", default, skip_serializing_if = "is_zero")]
    pub ended: u32,
    /// The tasks that have changed.
    #[serde(rename = "t", default, skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<TaskReplica>,
    /// Whether the receiver now has the sender's complete state of this job.
    #[serde(rename = "w", default, skip_serializing_if = "std::ops::Not::not")]
    pub whole: bool,
    /// The greatest task generation known to the sender. `finished`, `teller` and `ended` refer to this generation.
    #[serde(rename = "g", default, skip_serializing_if = "is_zero")]
    pub generation: u32,
    /// The progress of the rolling update.
    #[serde(rename = "u", default, skip_serializing_if = "UpdateProgress::is_none")]
    pub update: UpdateProgress,
    /// The task count, if the job was scaled.
    #[serde(rename = "k", default, skip_serializing_if = "Scale::is_original")]
    pub scale: Scale,
    /// The changed sizing settings and the controller's state, if the job has any.
    #[serde(rename = "z", default, skip_serializing_if = "Option::is_none")]
    pub sizing: Option<Box<crate::sizing::SizingReplica>>,
}

/// Announces a job's acting owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acting {
    /// The job.
    #[serde(rename = "j")]
    pub job: JobId,
    /// The term. The greater term wins.
    #[serde(rename = "m")]
    pub term: u32,
    /// The acting owner.
    #[serde(rename = "a")]
    pub actor: NodeId,
    /// All owners of the job.
    #[serde(rename = "o")]
    pub owners: Vec<NodeId>,
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde passes it by reference.
const fn is_zero(value: &u32) -> bool {
    *value == 0
}
