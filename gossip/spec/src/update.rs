//! Rolling updates, in which a job replaces an earlier one task by task.

use serde::{Deserialize, Serialize};
use starling_types::ids::{JobId, NodeId};
use starling_types::newer::extensible;
use starling_types::time::Time;

use crate::error::SpecError;
use crate::job::MAX_COUNT;

/// Maximum duration in an update, in milliseconds (one day).
pub const MAX_SPAN_MS: u64 = 24 * 3_600_000;
/// Default value of [`Update::watch_ms`].
pub const DEFAULT_WATCH_MS: u64 = 5_000;
/// Default value of [`Update::within_ms`].
pub const DEFAULT_STEP_TIMEOUT_MS: u64 = 600_000;

/// Whether the new task starts before or after the old one stops.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Order {
    /// Starts the new task first, unless a port, a volume or a lack of free capacity prevents it.
    #[default]
    #[serde(rename = "a")]
    Automatic,
    /// Starts the new task, and stops the old one when the new one is ready.
    #[serde(rename = "n")]
    StartFirst,
    /// Stops the old task, and starts the new one when the old one has exited.
    #[serde(rename = "o")]
    StopFirst,
}

extensible!(Order, Order::default());

/// The action to take when the new tasks of an update do not become ready.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum OnFailure {
    /// The update is rolled back, and the earlier job continues with all its tasks.
    #[default]
    #[serde(rename = "r")]
    RollBack,
    /// The update is paused, with tasks of both jobs running.
    #[serde(rename = "p")]
    Pause,
}

extensible!(OnFailure, OnFailure::default());

/// Rolling update settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Update {
    /// Whether the new task starts before or after the old one stops.
    #[serde(rename = "o")]
    pub order: Order,
    /// How many tasks are replaced at a time.
    #[serde(rename = "n")]
    pub at_once: u32,
    /// How long a task must stay ready before the next step starts, in milliseconds.
    #[serde(rename = "w")]
    pub watch_ms: u64,
    /// Maximum time for the task of one step to become ready, in milliseconds.
    #[serde(rename = "d")]
    pub within_ms: u64,
    /// The action to take when the new tasks do not become ready.
    #[serde(rename = "f")]
    pub on_failure: OnFailure,
}

impl Default for Update {
    fn default() -> Self {
        Self {
            order: Order::default(),
            at_once: 1,
            watch_ms: DEFAULT_WATCH_MS,
            within_ms: DEFAULT_STEP_TIMEOUT_MS,
            on_failure: OnFailure::default(),
        }
    }
}

impl Update {
    /// Checks every range.
    pub(crate) fn check(&self) -> Result<(), SpecError> {
        if !(1..=MAX_COUNT).contains(&self.at_once) {
            return Err(SpecError::new(
                "update.at_once",
                format!("{} tasks is out of range", self.at_once),
                format!("specify 1 to {MAX_COUNT}, or omit it"),
            ));
        }
        for (field, span) in [
            ("update.watch", self.watch_ms),
            ("update.within", self.within_ms),
        ] {
            if span > MAX_SPAN_MS {
                return Err(SpecError::new(
                    field,
                    "the duration is longer than a day",
                    "specify at most 24h",
                ));
            }
        }
        if self.within_ms == 0 {
            return Err(SpecError::new(
                "update.within",
                "the timeout is zero",
                "specify how long a task may take to become ready, for example 5m, or omit it",
            ));
        }
        Ok(())
    }
}

/// The progress of a rolling update. Every field is monotonic, so that the owners' values can be merged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UpdateProgress {
    /// Number of new tasks that may be placed. A job that replaces none sets it once its `after` conditions are met.
    #[serde(rename = "r", skip_serializing_if = "is_zero")]
    pub released: u32,
    /// Number of tasks of the earlier job that must stop. For a schedule, the last minute since 1970 that was handled.
    #[serde(rename = "w", skip_serializing_if = "is_zero")]
    pub withdrawn: u32,
    /// Whether the update is paused because its tasks did not become ready.
    #[serde(rename = "p", skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// Whether the update must be rolled back, unless it is already complete.
    #[serde(rename = "g", skip_serializing_if = "std::ops::Not::not")]
    pub given_up: bool,
    /// Whether all tasks have been replaced.
    #[serde(rename = "c", skip_serializing_if = "std::ops::Not::not")]
    pub complete: bool,
}

/// Maximum number of versions in a [`Versions`] message.
pub const MAX_VERSIONS: usize = 256;

/// The current version of a service, according to its acting owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceVersion {
    /// The service, identified by its first version.
    #[serde(rename = "s")]
    pub service: JobId,
    /// The version.
    #[serde(rename = "j")]
    pub job: JobId,
    /// Submit time of the version. It is later than that of every version that it descends from.
    #[serde(rename = "b")]
    pub submitted: Time,
}

impl ServiceVersion {
    /// Version `job` of `service`.
    pub const fn new(service: JobId, job: JobId, submitted: Time) -> Self {
        Self {
            service,
            job,
            submitted,
        }
    }
}

/// Lets the records of a job, or the versions of a service, find each other when a partition has given them different owners.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Versions {
    /// Current versions for which the sender acts.
    #[serde(rename = "c", skip_serializing_if = "Vec::is_empty")]
    pub current: Vec<ServiceVersion>,
    /// A service whose current version the receiver should report if it acts for it.
    #[serde(rename = "w", skip_serializing_if = "Option::is_none")]
    pub wanted: Option<JobId>,
    /// The sender owns jobs that were submitted to this node, and asks for their other owners.
    #[serde(rename = "t", skip_serializing_if = "Option::is_none")]
    pub taker: Option<NodeId>,
    /// The response to `taker`: the same node, and the members to ask about its jobs.
    #[serde(rename = "r", skip_serializing_if = "Option::is_none")]
    pub referral: Option<(NodeId, Vec<NodeId>)>,
}

impl Versions {
    /// Reports current versions.
    pub const fn report(current: Vec<ServiceVersion>) -> Self {
        Self {
            current,
            wanted: None,
            taker: None,
            referral: None,
        }
    }

    /// Asks for the current version of a service.
    pub const fn query(service: JobId) -> Self {
        Self {
            current: Vec::new(),
            wanted: Some(service),
            taker: None,
            referral: None,
        }
    }
}

/// The task count of a job that was scaled after it was submitted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Scale {
    /// Grows with each change. The higher version wins.
    #[serde(rename = "v")]
    pub version: u32,
    /// Number of tasks.
    #[serde(rename = "n")]
    pub count: u32,
}

impl Scale {
    /// Whether the job was never scaled.
    pub const fn is_original(&self) -> bool {
        self.version == 0
    }
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde passes it by reference.
const fn is_zero(value: &u32) -> bool {
    *value == 0
}

impl UpdateProgress {
    /// Whether nothing has happened yet.
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }

    /// Merges the progress known to another owner.
    #[must_use]
    pub fn merged(self, other: Self) -> Self {
        Self {
            released: self.released.max(other.released),
            withdrawn: self.withdrawn.max(other.withdrawn),
            paused: self.paused || other.paused,
            given_up: self.given_up || other.given_up,
            complete: self.complete || other.complete,
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_invalid_field() {
        assert_eq!(Update::default().check(), Ok(()));
        type Mutation = fn(&mut Update);
        let cases: [(&str, Mutation); 4] = [
            ("update.at_once", |u| u.at_once = 0),
            ("update.watch", |u| u.watch_ms = MAX_SPAN_MS + 1),
            ("update.within", |u| u.within_ms = MAX_SPAN_MS + 1),
            ("update.within", |u| u.within_ms = 0),
        ];
        for (field, mutate) in cases {
            let mut update = Update::default();
            mutate(&mut update);
            assert_eq!(update.check().unwrap_err().field, field);
        }
    }

    #[test]
    fn progress_merges_in_any_order() {
        let one = UpdateProgress {
            released: 3,
            withdrawn: 1,
            ..UpdateProgress::default()
        };
        let other = UpdateProgress {
            released: 2,
            withdrawn: 2,
            paused: true,
            ..UpdateProgress::default()
        };
        let both = one.merged(other);
        assert_eq!(both, other.merged(one));
        assert_eq!((both.released, both.withdrawn, both.paused), (3, 2, true));
        assert_eq!(both.merged(one), both);
        assert!(UpdateProgress::default().is_none() && !both.is_none());
    }
}
