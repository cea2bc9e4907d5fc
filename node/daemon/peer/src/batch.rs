//! Requests for retries, pools and offers.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_engine::BatchCommand;
use starling_wire::{Epoch, JobId, Launch, TaskId};

/// A change to a job. The response is a number, which is 0 unless the variant describes it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum BatchRequest {
    /// Runs the failed tasks again. Returns their number.
    Retry,
    /// Scales a pool, and stops the listed tasks.
    Scale { count: u32, remove: Vec<u32> },
    /// Restarts the keep-alive period. Returns its length in milliseconds.
    Renew,
    /// Accepts an offer.
    Launch(OfferId, Box<Launch>),
    /// Declines an offer, and avoids its node for a time.
    Decline(OfferId, Duration),
}

/// Identifies an offer of a job.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct OfferId {
    pub index: u32,
    /// `None` is the task's current offer.
    pub epoch: Option<Epoch>,
}

impl BatchRequest {
    /// The engine's command for this request.
    pub fn command(self, job: JobId) -> BatchCommand {
        let task = |index| TaskId { job, index };
        match self {
            Self::Retry => BatchCommand::Retry(job),
            Self::Scale { count, remove } => BatchCommand::Scale { job, count, remove },
            Self::Renew => BatchCommand::Renew(job),
            Self::Launch(OfferId { index, epoch }, launch) => BatchCommand::Launch {
                task: task(index),
                epoch,
                launch,
            },
            Self::Decline(OfferId { index, epoch }, avoid) => BatchCommand::Decline {
                task: task(index),
                epoch,
                avoid,
            },
        }
    }
}
