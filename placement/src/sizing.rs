//! The sizes and counts of tasks that meet a performance target. Each controller is a small value that is given
//! measurements and returns a size; the engine decides when to ask it.
//!
//! CPU is in cores and time in seconds, except where another unit is stated.

mod backlog;
pub mod canary;
mod deadline;
mod layout;
mod right_size;
mod service;
mod traffic;

pub use backlog::BacklogController;
pub use deadline::{
    DeadlineController, ScaleUp, is_worth_moving, seconds_per_wave, size_by_cpu_time, tasks_at_once,
};
pub use layout::{Adjustment, Limits, Replica, adjust};
pub use right_size::RightSizer;
pub use service::{Activity, Goal, Requirement, ServiceController, Tuning};
pub use traffic::{Latencies, RequestCounts};

use serde::{Deserialize, Serialize};

/// A service that uses fewer cores than this is quiet. A high CPU weight keeps it fast, instead of a reservation.
pub const QUIET: f64 = 0.1;

/// Converts millicores to cores.
pub fn cores(millis: u32) -> f64 {
    f64::from(millis) / 1e3
}

/// Converts cores to millicores, rounded up to a hundredth of a core.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // Casts from floats saturate.
pub fn millis(cores: f64) -> u32 {
    (libm::ceil(cores * 100.0 - 1e-6) as u32).saturating_mul(10)
}

/// An inclusive range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bounds<T> {
    /// The least value.
    #[serde(rename = "l")]
    pub min: T,
    /// The greatest value. `None` is unlimited.
    #[serde(rename = "h")]
    pub max: Option<T>,
}

impl<T: Copy + Ord> Bounds<T> {
    /// The range from `min` to `max`.
    pub const fn new(min: T, max: Option<T>) -> Self {
        Self { min, max }
    }

    /// The value in the range that is nearest to `value`.
    pub fn limit(&self, value: T) -> T {
        self.max.map_or(value, |max| value.min(max)).max(self.min)
    }
}
