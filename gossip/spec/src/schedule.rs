//! Jobs that run on a cron schedule.

mod times;

use serde::{Deserialize, Serialize};
use starling_types::ids::{JobId, NodeId};
use starling_types::newer::extensible;

use crate::error::SpecError;
use crate::job::JobSpec;
pub use times::Times;

/// Maximum length of a cron expression or time zone name, in bytes.
const MAX_TEXT: usize = 128;
/// Maximum value of [`Schedule::late_ms`] (one day).
pub const MAX_LATE_MS: u64 = 24 * 3_600_000;
/// Default value of [`Schedule::late_ms`] (one hour).
pub const DEFAULT_LATE_MS: u64 = 3_600_000;

/// The policy for a run that is due while the previous run is still active.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Overlap {
    /// The new run is skipped.
    #[default]
    #[serde(rename = "s")]
    Skip,
    /// Both run.
    #[serde(rename = "a")]
    Allow,
    /// The previous run is stopped.
    #[serde(rename = "r")]
    Replace,
}

extensible!(Overlap, Overlap::default());

/// The cron schedule of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Schedule {
    /// Minute, hour, day of the month, month and day of the week, as in a crontab.
    #[serde(rename = "p")]
    pub pattern: String,
    /// The time zone of the pattern, for example `Europe/Berlin`.
    #[serde(rename = "z")]
    pub time_zone: String,
    /// The policy for a run that is due while the previous run is still active.
    #[serde(rename = "o")]
    pub overlap: Overlap,
    /// Maximum delay with which a missed run may still start, in milliseconds.
    #[serde(rename = "l")]
    pub late_ms: u64,
    /// Whether a run starts on every node that satisfies the job's constraints.
    #[serde(rename = "e", skip_serializing_if = "std::ops::Not::not")]
    pub each_node: bool,
}

impl Schedule {
    /// Checks the fields that do not depend on a calendar.
    pub(crate) fn check(&self) -> Result<(), SpecError> {
        for (field, text) in [("schedule", &self.pattern), ("time_zone", &self.time_zone)] {
            if text.is_empty() || text.len() > MAX_TEXT || text.contains(char::is_control) {
                return Err(SpecError::new(
                    field,
                    "the value is empty, too long or contains control characters",
                    "write a five-field cron expression, for example `30 3 * * *`, and a time zone such as \
                     Europe/Berlin",
                ));
            }
        }
        if self.late_ms > MAX_LATE_MS {
            return Err(SpecError::new(
                "late",
                "the delay is longer than a day",
                "specify at most 24h",
            ));
        }
        Ok(())
    }
}

/// Identifies one run of a scheduled job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunOf {
    /// The job with the schedule.
    #[serde(rename = "j")]
    pub job: JobId,
    /// The scheduled start time, in seconds since 1970.
    #[serde(rename = "t")]
    pub planned: u64,
    /// The run's node, if the schedule starts a run on every node.
    #[serde(rename = "n", default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
}

/// The name of the scheduled job that started a run, whose record may have expired. Empty if it had no name, or if
/// `run` is not a run.
pub fn schedule_name(run: &JobSpec) -> &str {
    let name = match run.run_of {
        None => None,
        Some(RunOf { node: None, .. }) => Some(run.name.as_str()),
        Some(_) => run.name.rsplit_once('@').map(|(name, _)| name),
    };
    let name = name.and_then(|name| name.rsplitn(3, '-').nth(2));
    name.unwrap_or_default()
}
