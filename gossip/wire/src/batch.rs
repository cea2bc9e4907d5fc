//! Messages about offers and keep-alive. Since protocol 9.

use serde::{Deserialize, Serialize};
pub use starling_spec::batch::*;
use starling_spec::job::Epoch;
use starling_types::ids::{JobId, TaskId};

use crate::jobs::JobMessage;

/// A message about a job with [`Batch`] settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BatchMessage {
    /// Starts an offered placement.
    #[serde(rename = "l")]
    Launch(TaskId, Epoch, Launch),
    /// Milliseconds since the job's last renewal. `None` if the sender knows of none.
    #[serde(rename = "r")]
    Renewed(JobId, Option<u64>),
    /// Asks an owner for the job's last renewal. Answered by [`Self::Renewed`].
    #[serde(rename = "q")]
    FindRenewal(JobId),
}

impl From<BatchMessage> for JobMessage {
    fn from(message: BatchMessage) -> Self {
        Self::Batch(Box::new(message))
    }
}
