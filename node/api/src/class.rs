//! Learned performance of workload classes.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::NodeRef;

/// A workload class and its estimates on the responding node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ClassView {
    /// Class name: set by the job, or derived from the program and the job name.
    pub name: String,
    /// Number of nodes that have measured the class.
    pub observers: u32,
    /// Estimates, one per column.
    pub cells: Vec<CellView>,
    /// Similar classes, nearest first, used to estimate speed on platforms without measurements.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub neighbours: Vec<NeighbourView>,
}

/// A similar class.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct NeighbourView {
    /// Class name.
    pub class: String,
    /// Weight in the estimate, 0 to 1.
    pub share: f64,
}

/// The estimate for a class under one condition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct CellView {
    /// The condition. `platform:NAME` is the run time on that platform. `pressed:RESOURCE/LEVEL` is the slowdown when
    /// that resource is the most contended and total contention is at `LEVEL`, in quarters of the maximum.
    /// `exerts:RESOURCE` is the slowdown that one task causes for work that needs only that resource.
    pub column: String,
    /// Median of the observers' means: seconds for `platform`, a factor for `pressed`, a fraction for `exerts`.
    pub value: f64,
    /// Estimated 10th percentile.
    pub low: f64,
    /// Estimated 90th percentile.
    pub high: f64,
    /// Effective number of measurements: at most 64 per observer, halved every week.
    pub count: f64,
    /// Weight of the measurements relative to the prior, 0 to 1.
    pub confidence: f64,
    /// Age of the latest measurement, in milliseconds.
    pub age_ms: u64,
    /// Number of the responding node's measurements that were excluded as outliers.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub set_aside: u32,
    /// Measurements per observer, newest first.
    pub observers: Vec<ObserverView>,
}

/// The measurements of one node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ObserverView {
    /// The observing node.
    pub node: NodeRef,
    /// Mean, in the unit of the cell.
    pub value: f64,
    /// Number of measurements.
    pub count: u32,
    /// Age of the latest measurement, in milliseconds.
    pub age_ms: u64,
}

/// The responding node's estimate of how much one class slows down another.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct InterferenceView {
    /// The class that is slowed down.
    pub class: String,
    /// The co-located class.
    pub beside: String,
    /// Run time next to one task of the other class, relative to running alone; at least 1.
    pub slowdown: f64,
    /// Estimated 10th percentile.
    pub low: f64,
    /// Estimated 90th percentile.
    pub high: f64,
    /// The resource that contributes most to the slowdown. Empty if no resource explains it.
    pub by: String,
    /// Slowdown measured under similar contention from any source; omitted if there is no such measurement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub measured: Option<f64>,
    /// Number of slowdown measurements behind the estimate.
    pub suffered: f64,
    /// Number of measurements of the contention that the other class causes.
    pub exerted: f64,
    /// Weight of the measurements relative to the prior, 0 to 1.
    pub confidence: f64,
}

/// An estimate of how much one class slows down another, and the measurements of that pair.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct PairView {
    /// The estimate.
    #[serde(flatten)]
    pub estimate: InterferenceView,
    /// The platform that the estimate is for: that of the responding node, unless the pair ran only on others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub platform: Option<String>,
    /// Number of measurements of the class next to the other on that platform, counted up to 15. If there are none, the
    /// estimate is inferred from other pairs and from resource use.
    #[serde(default)]
    pub samples: u32,
    /// Probability that a task runs out of memory if the two classes share a node, 0 to 1.
    #[serde(default)]
    pub failure_risk: f64,
    /// Number of tasks of either class that ran out of memory just after they met the other, counted up to 30.
    #[serde(default)]
    pub failures: u32,
}

impl From<InterferenceView> for PairView {
    fn from(estimate: InterferenceView) -> Self {
        Self {
            estimate,
            platform: None,
            samples: 0,
            failure_risk: 0.0,
            failures: 0,
        }
    }
}

/// A request to discard the measurements of a class.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ForgetClass {
    /// Class name.
    pub class: String,
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde passes a reference.
const fn is_zero(number: &u32) -> bool {
    *number == 0
}
