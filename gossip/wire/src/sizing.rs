//! Messages by which tasks are measured and resized, and the settings for that. Since protocol 9.
//!
//! Counters are cumulative and requests are repeated, so any message may be lost. A host's report is the truth about the
//! size of its tasks.

use serde::{Deserialize, Serialize};
use starling_placement::guard::Disturbance;
use starling_placement::sizing::{Latencies, RequestCounts};
use starling_placement::{ClassId, Resources};
use starling_spec::job::Epoch;
pub use starling_spec::sizing::*;
pub use starling_spec::target_source::{TargetSource, selects};
pub use starling_spec::update_options::Staging;
use starling_types::ids::{JobId, NodeId, TaskId};
use starling_types::time::Time;

use crate::jobs::{JobMessage, is_default};

/// The traffic from a node's ingress and service proxies to one placement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    /// The task.
    #[serde(rename = "t")]
    pub task: TaskId,
    /// The epoch of its placement.
    #[serde(rename = "e")]
    pub epoch: Epoch,
    /// The counts so far.
    #[serde(rename = "c")]
    pub counts: RequestCounts,
    /// The latencies since the previous report. They are only displayed, so losing some is harmless.
    #[serde(rename = "l", default, skip_serializing_if = "Latencies::is_empty")]
    pub latencies: Latencies,
}

impl Traffic {
    /// The traffic to a placement.
    pub const fn new(
        task: TaskId,
        epoch: Epoch,
        counts: RequestCounts,
        latencies: Latencies,
    ) -> Self {
        Self {
            task,
            epoch,
            counts,
            latencies,
        }
    }
}

/// A host's forecast for a task with a deadline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Forecast {
    /// The expected time until the task finishes, in milliseconds.
    #[serde(rename = "l")]
    pub left_ms: u64,
    /// The CPU time of the whole task at the best speed that it has had here, in milliseconds.
    #[serde(rename = "w")]
    pub work_ms: u64,
    /// Whether the task has been late for a while, and growing has not helped or was not possible.
    #[serde(rename = "m", skip_serializing_if = "is_default")]
    pub is_missed: bool,
}

/// A host's measurements of one placement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UsageReport {
    /// The task's index.
    #[serde(rename = "i")]
    pub index: u32,
    /// The epoch of its placement.
    #[serde(rename = "e")]
    pub epoch: Epoch,
    /// Its reservation.
    #[serde(rename = "s")]
    pub size: Resources,
    /// The sequence number of the last [`SizingMessage::Resize`] that was applied.
    #[serde(rename = "q", skip_serializing_if = "is_default")]
    pub seq: u64,
    /// The CPU by which it could grow on its host, in millicores.
    #[serde(rename = "g", skip_serializing_if = "is_default")]
    pub spare: u32,
    /// The size that its host would choose if capacity and quota allowed it.
    #[serde(rename = "w", skip_serializing_if = "Option::is_none")]
    pub wanted: Option<Resources>,
    /// The time of the last CPU reading, by the host's clock.
    #[serde(rename = "a")]
    pub at: Time,
    /// Its CPU time at that reading, in milliseconds.
    #[serde(rename = "u")]
    pub cpu_ms: u64,
    /// Its progress in thousandths of a unit.
    #[serde(rename = "p", skip_serializing_if = "is_default")]
    pub progress: u64,
    /// The traffic from all nodes.
    #[serde(rename = "c", skip_serializing_if = "is_default")]
    pub counts: RequestCounts,
    /// The latencies since the previous report.
    #[serde(rename = "l", skip_serializing_if = "Latencies::is_empty")]
    pub latencies: Latencies,
    /// The nodes that have recently reported their traffic.
    #[serde(rename = "n", skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<NodeId>,
    /// The forecast, if it has a deadline and its progress is known.
    #[serde(rename = "f", skip_serializing_if = "Option::is_none")]
    pub forecast: Option<Forecast>,
    /// The recent time that it has waited for a CPU, in thousandths of the rest of the time.
    #[serde(rename = "d", skip_serializing_if = "is_default")]
    pub delay: u32,
    /// The bytes that it has read, written or sent.
    #[serde(rename = "b", skip_serializing_if = "is_default")]
    pub io_bytes: u64,
    /// Whether a service that is waking waits for capacity on its host.
    #[serde(rename = "y", skip_serializing_if = "is_default")]
    pub is_crowded: bool,
    /// Whether a neighbour may slow it. Nodes of 0.4.0 skip this field.
    #[serde(rename = "x", skip_serializing_if = "is_default")]
    pub disturbance: Disturbance,
}

/// The state of a job's controller that its other owners need after a takeover.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Calibration {
    /// The acting owner's term, and the number of the change in it. The greater pair wins.
    #[serde(rename = "v")]
    pub version: (u32, u32),
    /// The safety margin, in thousandths.
    #[serde(rename = "m")]
    pub margin: u32,
    /// The most CPU that one task can use, in millionths of a core; 0 if no limit is known.
    #[serde(rename = "k")]
    pub knee: u32,
    /// CPU time per request or unit of progress, in microseconds.
    #[serde(rename = "c")]
    pub cost_us: u64,
}

/// The replicated sizing state of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SizingReplica {
    /// The settings, if they have changed since the submission.
    #[serde(rename = "s", skip_serializing_if = "Option::is_none")]
    pub settings: Option<Sizing>,
    /// Number of task indices that have been used. A scale-in may keep the tasks with the highest ones.
    #[serde(rename = "n")]
    pub slots: u32,
    /// The controller's state.
    #[serde(rename = "c")]
    pub calibration: Calibration,
    /// The index and number of moves of each task in the same replica that has moved. Any job may have them, because
    /// `TaskReplica` cannot gain a field.
    #[serde(rename = "m", skip_serializing_if = "Vec::is_empty")]
    pub moves: Vec<(u32, u32)>,
    /// The progress of a staged update, because `UpdateProgress` cannot gain a field. Since protocol 16.
    #[serde(rename = "g", skip_serializing_if = "Staging::is_none")]
    pub staging: Staging,
}

/// A message about sizing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SizingMessage {
    /// Reports traffic to the host of the tasks.
    #[serde(rename = "t")]
    Traffic(Vec<Traffic>),
    /// Reports measurements to the acting owner.
    #[serde(rename = "u")]
    Usage {
        /// The job.
        #[serde(rename = "j")]
        job: JobId,
        /// [`Sizing::changed`] of the settings that the host has.
        #[serde(rename = "v", default, skip_serializing_if = "Option::is_none")]
        changed: Option<Time>,
        /// One report per placement.
        #[serde(rename = "i")]
        items: Vec<UsageReport>,
    },
    /// Asks a host to change a reservation. It grants growth as far as its capacity allows.
    #[serde(rename = "r")]
    Resize {
        /// The task.
        #[serde(rename = "t")]
        task: TaskId,
        /// The epoch of its placement.
        #[serde(rename = "e")]
        epoch: Epoch,
        /// Increases with each request, also across takeovers.
        #[serde(rename = "q")]
        seq: u64,
        /// The new reservation.
        #[serde(rename = "s")]
        size: Resources,
    },
    /// Gives a host the current settings of a job.
    #[serde(rename = "s")]
    Settings(JobId, Sizing),
    /// Asks the acting owner to start a sleeping service.
    #[serde(rename = "w")]
    Wake(JobId),
    /// Asks the only possible host of a service that may sleep to keep the capacity for its class. Since protocol 13.
    #[serde(rename = "k")]
    Reserve(ClassId, Resources),
    /// Notifies that host that the service is awake and has no task. Since protocol 13.
    #[serde(rename = "n")]
    Waking(ClassId),
    /// Asks a host for the [`Self::Usage`] of a job's tasks, also without sizing settings. Since protocol 16.
    #[serde(rename = "m")]
    Measure(JobId),
}

impl From<SizingMessage> for JobMessage {
    fn from(message: SizingMessage) -> Self {
        Self::Sizing(Box::new(message))
    }
}
