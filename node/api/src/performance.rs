//! The state of a job's performance target, and the measured usage of its tasks.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::NodeRef;

/// The state of a job's target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum TargetState {
    /// There are too few measurements yet.
    #[default]
    Learning,
    /// The target is met, or the job has none and is awake.
    Met,
    /// The target is missed, and capacity is being added.
    Adjusting,
    /// The service has no tasks until the next connection.
    Asleep,
    /// No measurements arrive, so the size is kept.
    Unmeasured,
    /// The target cannot be met.
    NotMet,
    /// A state that was added in a newer version.
    #[serde(other)]
    Other,
}

impl fmt::Display for TargetState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Learning => "learning",
            Self::Met => "met",
            Self::Adjusting => "adjusting",
            Self::Asleep => "asleep",
            Self::Unmeasured => "unmeasured",
            Self::NotMet => "not met",
            Self::Other => "unknown",
        })
    }
}

/// The kind of a target, which sets the unit of its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum TargetKind {
    /// The 95th percentile of the latency, in milliseconds.
    P95,
    /// Units of progress per second.
    Rate,
    /// The time from the submission or the scheduled start to the end, in milliseconds.
    Finish,
    /// Items in a queue per task.
    Backlog,
    /// A kind that was added in a newer version.
    #[serde(other)]
    Other,
}

/// The current state of a job with `target` or `sleep_after`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct TargetView {
    /// The state.
    pub state: TargetState,
    /// The kind of target; omitted if the job only has `sleep_after`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<TargetKind>,
    /// The target's value, in the unit of `kind`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<f64>,
    /// The measured value, or the forecast for `finish`, in the unit of `kind`; omitted while it is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub measured: Option<f64>,
    /// The deadline of a `finish` target, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due_at_ms: Option<u64>,
    /// The expected or actual end of a job with a `finish` target, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ends_at_ms: Option<u64>,
    /// Why the target is not met or not measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The action that removes the reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
    /// The count that `scale` has pinned; omitted while the target chooses it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pinned: Option<u32>,
}

// The values are finite.
impl Eq for TargetView {}

/// An amount of CPU and memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SizeView {
    /// CPU in millicores.
    pub cpu_millis: u32,
    /// Memory in bytes.
    pub memory: u64,
}

/// The size and usage of a running task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TaskUsageView {
    /// Index in the job.
    pub index: u32,
    /// The node that runs the task.
    pub node: NodeRef,
    /// Its reservation.
    pub reserved: SizeView,
    /// Its recent CPU use and its working set.
    pub used: SizeView,
    /// The reservation that `auto` would choose; omitted until the task has been measured for a minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suggested: Option<SizeView>,
    /// The ports that the node chose: `NODE_PORT` for a process, otherwise `NODE_PORT:TASK_PORT[/udp]`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<String>,
    /// Whether it has the lowest CPU weight, because it would slow a service on its node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub yields: bool,
    /// The measures that its node's guard takes against the job, or against others for its sake, as sentences.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub guard: Vec<String>,
}

/// A class that has been found to slow a service, or such a service.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct StallView {
    /// The name of the other class.
    pub class: String,
    /// The factor by which the service was slowed.
    pub slowdown: f64,
}

/// The requests that all ingress nodes have sent to a job in about the last minute.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RequestsView {
    /// Requests per second.
    pub per_second: f64,
    /// Median latency in milliseconds.
    pub p50_ms: f64,
    /// 95th percentile of the latency in milliseconds.
    pub p95_ms: f64,
}

/// The CPU that a service needs, in cores of the fastest platform: `cores = per_second * cost_ms / 1000 + margin`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct NeedView {
    /// The total.
    pub cores: f64,
    /// Requests or units of progress per second.
    pub per_second: f64,
    /// CPU time for each, in milliseconds.
    pub cost_ms: f64,
    /// The cores for bursts and for overdue requests.
    pub margin: f64,
    /// The most cores that one task can use; omitted if no limit was observed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task_limit: Option<f64>,
}

/// One point of a job's chart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct SampleView {
    /// The end of the period, in milliseconds since 1970.
    pub at_ms: u64,
    /// The measured value, in the unit of the target's `kind`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub measured: Option<f64>,
    /// Requests or units of progress per second.
    pub per_second: f64,
    /// Number of placed tasks.
    pub tasks: u32,
    /// The CPU that all tasks reserve, in millicores.
    pub reserved_cpu_millis: u32,
    /// The CPU that all tasks use, in millicores.
    pub used_cpu_millis: u32,
}

/// A change of the size, count or place of a job's tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DecisionView {
    /// Time of the decision, in milliseconds since 1970.
    pub at_ms: u64,
    /// The change and its reason.
    pub message: String,
}

/// A job's target, usage and sizing decisions. The history begins when the acting owner began to act for the job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct PerformanceView {
    /// Job ID.
    pub job: String,
    /// The state of the target; omitted if the job has neither `target` nor `sleep_after`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<TargetView>,
    /// Number of minutes in the last day in which the target was met.
    pub minutes_met: u32,
    /// Number of minutes in the last day in which the target was measured.
    pub minutes_measured: u32,
    /// The calculation for a `p95` or `rate` target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub need: Option<NeedView>,
    /// Requests through the ingress; omitted if there were none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests: Option<RequestsView>,
    /// The largest CPU and memory suggested for any task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suggested: Option<SizeView>,
    /// The running tasks, in index order.
    pub tasks: Vec<TaskUsageView>,
    /// Measurements, oldest first. Older ones are further apart.
    pub history: Vec<SampleView>,
    /// The latest decisions, oldest first.
    pub decisions: Vec<DecisionView>,
    /// The noisy neighbours of the job's class, worst first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub slowed_by: Vec<StallView>,
    /// The services for which the job's class is a noisy neighbour, worst first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub slows: Vec<StallView>,
    /// The nodes that did not respond.
    pub silent: Vec<NodeRef>,
}

/// The size and duration that earlier runs of a job's class predict for each task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EstimateView {
    /// Number of measurements behind the estimate. If it is 0, the other fields are omitted.
    pub runs: u32,
    /// The first reservation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<SizeView>,
    /// The first number of tasks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tasks: Option<u32>,
    /// The eligible node with the fastest platform; omitted if platforms do not differ.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeRef>,
    /// Start of the 80% interval of the run time, in milliseconds; omitted for a service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shortest_ms: Option<u64>,
    /// End of that interval, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub longest_ms: Option<u64>,
}
