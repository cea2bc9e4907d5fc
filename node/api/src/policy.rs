//! The policies that a job request selects.
//!
//! The comment of a variant is also its text in `--help`, unless `value(help)` replaces it.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The action to take when a scheduled run is due while the previous run is still active.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "kebab-case")]
pub enum OverlapPolicy {
    /// Skip the new run.
    Skip,
    /// Let both runs proceed.
    Allow,
    /// Stop the previous run and start the new one.
    Replace,
}

/// The behaviour of a job's tasks during a network partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "kebab-case")]
pub enum PartitionPolicy {
    /// At least once: each side keeps running and reschedules the tasks that it cannot reach.
    #[cfg_attr(
        feature = "clap",
        value(help = "At least once: both sides keep running")
    )]
    Keep,
    /// At most once: a task runs only with the agreement of a majority of the job's owners. A node that loses contact
    /// with them kills the task before it is rescheduled.
    #[cfg_attr(
        feature = "clap",
        value(help = "At most once: only one side runs the task")
    )]
    Stop,
    /// For a single task that finishes: it starts with the agreement of a majority of the job's owners, and is neither
    /// stopped nor rescheduled while its node is unreachable.
    #[cfg_attr(
        feature = "clap",
        value(help = "A single task waits for its node, and is not preempted")
    )]
    Wait,
}

/// When to pull a container image from its registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "kebab-case")]
pub enum PullPolicy {
    /// Pull if the node does not have the image.
    Missing,
    /// Never pull; the node must have the image.
    Never,
    /// Pull before every start.
    Always,
}

/// Which instance of a duplicated task to keep when a network partition heals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "kebab-case")]
pub enum ReconcilePolicy {
    /// Keep the instance that was placed first; if it has already succeeded, use its result.
    Original,
    /// Keep the instance that was placed last.
    Replacement,
    /// Keep the instance that has run longest; if one has already succeeded, use its result.
    LongestRunning,
}

/// When to restart a task that exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "kebab-case")]
pub enum RestartPolicy {
    /// Never restart a task.
    Never,
    /// Retry a failed task, up to the job's `attempts`.
    #[cfg_attr(
        feature = "clap",
        value(help = "Retry a failed task, up to --attempts")
    )]
    OnFailure,
    /// Restart a task whenever it exits, until the job is stopped.
    #[cfg_attr(
        feature = "clap",
        value(help = "Restart a task whenever it exits, until the job is stopped")
    )]
    Always,
}

/// The priority of a job's tasks. A task preempts only tasks of a lower priority.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "kebab-case")]
pub enum JobPriority {
    /// Also uses CPU that other tasks have reserved but leave idle, and needs no quota.
    BestEffort,
    /// For tasks that finish.
    #[default]
    Batch,
    /// For services; preempts batch tasks.
    Service,
    /// For services that others depend on; preempts all other tasks.
    System,
}

impl fmt::Display for JobPriority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::BestEffort => "best-effort",
            Self::Batch => "batch",
            Self::Service => "service",
            Self::System => "system",
        })
    }
}
