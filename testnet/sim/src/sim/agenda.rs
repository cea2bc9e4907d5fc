//! Scheduled actions of the world: job submissions, faults and samples.

mod handlers;

use std::time::Duration;

use starling_sorted::SortedMap;
use starling_wire::Time;

use crate::case::FaultKind;

/// A scheduled action.
#[derive(Clone, Debug)]
pub(super) enum Todo {
    /// Inject a fault.
    Fault(FaultKind),
    /// Record a sample of the time series.
    Moment,
}

/// An attempt to submit a job of the case. Each retry goes to another machine.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    pub(super) job: u32,
    /// Index of the machine in the case.
    pub(super) machine: u32,
    pub(super) tries: u32,
}

/// Scheduled actions, ordered by time and then by insertion.
#[derive(Default)]
pub(crate) struct Agenda {
    todo: SortedMap<(Time, u64), Todo>,
    made: u64,
    /// Sampling interval. `None` disables sampling.
    pub(super) every: Option<Duration>,
    /// Whether a fault has occurred that can cause live nodes to be marked dead.
    pub(super) divided: bool,
}

/// A client retries on another node if it has no acknowledgement after this time.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before a client retries on another node.
const RETRY_DELAY: Duration = Duration::from_millis(100);
