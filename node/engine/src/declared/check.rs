//! Questions about commands that are not carried out.

use serde::{Deserialize, Serialize};
use starling_placement::Amounts;
use starling_wire::{JobId, JobSpec};

use super::Apply;

/// Asks whether this node would accept a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    pub subject: Subject,
    /// The quota that the project will have by then, if it changes.
    pub quota: Option<Amounts>,
}

/// The command of a [`Check`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Subject {
    /// One service or schedule of a declaration.
    Definition(Box<JobSpec>),
    /// A whole declaration.
    Apply(Apply),
    /// A job that is submitted, or that changes a running one in place.
    Job { spec: Box<JobSpec>, is_update: bool },
    /// Further jobs with this total number of tasks, after the jobs in `stops` have finished.
    Space {
        jobs: usize,
        tasks: usize,
        stops: Vec<JobId>,
    },
}
