//! Policies for tasks that exit or become unreachable in a network partition.

use serde::{Deserialize, Serialize};
use starling_placement::Priority;
use starling_types::newer::extensible;

use crate::error::SpecError;
use crate::job::JobSpec;

/// Minimum number of owners of which a majority survives the loss of one.
pub const MIN_GRANTORS: usize = 3;

/// Whether a task is restarted after it exits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Restart {
    /// A failed task stays failed.
    #[default]
    #[serde(rename = "never")]
    Never,
    /// A failed task is retried, up to the job's number of attempts.
    #[serde(rename = "on-failure")]
    OnFailure,
    /// A task is restarted whatever its outcome, until it is stopped.
    #[serde(rename = "always")]
    Always,
}

extensible!(Restart, Restart::default());

/// Behaviour of a job's tasks during a network partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Partition {
    /// At least once: each side keeps running and reschedules the tasks that it cannot reach.
    #[default]
    #[serde(rename = "keep")]
    Keep,
    /// At most once: a task runs only while its node holds a lease from a majority of the job's owners. The node stops
    /// the task before the owners can lease it to another node.
    #[serde(rename = "stop")]
    Stop,
    /// For a single task that finishes: it starts with a lease that does not expire. No partition stops it, and it is
    /// not rescheduled while it may still run.
    #[serde(rename = "wait")]
    Wait,
}

extensible!(Partition, Partition::default());

impl Partition {
    /// Whether this is the default policy.
    #[allow(clippy::trivially_copy_pass_by_ref)] // serde passes it by reference.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl JobSpec {
    /// Whether a service, which has [`Restart::Always`], leaves a task alone that has exited with 0.
    pub const fn ends_on_success(&self) -> bool {
        self.group.ends_on_success
    }

    pub const fn set_ends_on_success(&mut self, ends: bool) {
        self.group.ends_on_success = ends;
    }

    /// Whether its task, or that of each run, waits for an unreachable host if the job has that many `owners`. In a pair
    /// the survivor must be able to continue, and a pinned task has no second node to run on.
    pub fn waits_for_host(&self, owners: usize) -> bool {
        let is_each_node = self.schedule.as_ref().is_some_and(|it| it.each_node);
        self.partition == Partition::Wait
            && owners >= MIN_GRANTORS
            && !self.is_pinned()
            && !is_each_node
    }

    /// Whether its tasks start only with a lease from a majority of that many `owners`.
    pub fn needs_lease(&self, owners: usize) -> bool {
        self.partition == Partition::Stop || self.waits_for_host(owners)
    }

    /// Whether its tasks may be stopped, and started again, to make room for others. A best-effort job asks for that.
    pub fn may_be_interrupted(&self) -> bool {
        self.partition != Partition::Wait || self.priority() == Priority::BestEffort
    }

    /// The setting that excludes [`Partition::Wait`], if there is one.
    pub fn obstacle_to_waiting(&self) -> Option<&'static str> {
        let obstacles = [
            (self.ends_on_success(), "`service`"),
            (self.restart == Restart::Always, "`restart = \"always\"`"),
            (self.count != 1 || self.items.is_some(), "several tasks"),
            (self.sharing.gang, "`gang`"),
            (self.batch.needs_host(), "`offers` or `keep_alive`"),
            (!self.sizing.is_default(), "a target or an automatic size"),
            (self.replace_after_ms > 0, "`replace_after`"),
            (!self.reconcile.is_default(), "`reconcile`"),
        ];
        obstacles
            .into_iter()
            .find_map(|(is_set, setting)| is_set.then_some(setting))
    }

    pub(crate) fn check_partition(&self) -> Result<(), SpecError> {
        match (self.partition, self.obstacle_to_waiting()) {
            (Partition::Stop, _) if !self.reconcile.is_default() => Err(SpecError::new(
                "reconcile",
                "with partition = stop, a task never has two instances to choose from",
                "omit `reconcile` or `partition`",
            )),
            (Partition::Wait, Some(setting)) => Err(SpecError::new(
                "partition",
                format!(
                    "`wait` is for a single task that finishes, and not for a job with {setting}"
                ),
                "omit `partition`",
            )),
            _ => Ok(()),
        }
    }
}

/// Which of two instances of a task keeps running when a partition heals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Reconcile {
    /// The instance that was placed last.
    #[serde(rename = "replacement")]
    Replacement,
    /// The instance that was placed first. If it has succeeded in the meantime, that result is used.
    #[serde(rename = "original")]
    Original,
    /// The instance that has run longest, so that the least work is lost. If either has succeeded in the meantime, that
    /// result is used.
    #[default]
    #[serde(rename = "longest-running")]
    LongestRunning,
}

extensible!(Reconcile, Reconcile::default());

impl Reconcile {
    /// Whether this is the default policy.
    #[allow(clippy::trivially_copy_pass_by_ref)] // serde passes it by reference.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// The keyword in job files.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Replacement => "replacement",
            Self::Original => "original",
            Self::LongestRunning => "longest-running",
        }
    }
}
