//! Commands and views for batch work and frameworks.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_wire::{Epoch, JobId, Launch, NodeId, TaskId, Time};

/// A command for a batch job, a pool or a job with offers. This node must act for the job, unless stated otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BatchCommand {
    /// Run the failed and the skipped tasks of a job again. Any owner accepts it.
    Retry(JobId),
    /// Like [`Command::Scale`](crate::Command::Scale), and stop these replicas at once.
    Scale {
        /// The job.
        job: JobId,
        /// The new count.
        count: u32,
        /// The indices of the replicas to stop.
        remove: Vec<u32>,
    },
    /// Renew a job that has `keep_alive`. Any owner accepts it.
    Renew(JobId),
    /// Start an offered task.
    Launch {
        /// The task.
        task: TaskId,
        /// The epoch of the offer. `None` accepts the task's current offer.
        epoch: Option<Epoch>,
        /// The program to run.
        launch: Box<Launch>,
    },
    /// Give an offer back.
    Decline {
        /// The task.
        task: TaskId,
        /// The epoch of the offer. `None` declines the task's current offer.
        epoch: Option<Epoch>,
        /// How long the job gets no further offer on that node. At most an hour counts.
        avoid: Duration,
    },
}

/// Capacity that a host keeps for a task until the job's framework launches or declines it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenOffer {
    /// The task.
    pub task: TaskId,
    /// The epoch of its placement.
    pub epoch: Epoch,
    /// The host.
    pub node: NodeId,
    /// When the offer lapses.
    pub expires: Time,
}

/// Time after the lapse of an offer in which its launch may still arrive.
pub(crate) const LAUNCH_TIMEOUT: Duration = Duration::from_secs(5);
