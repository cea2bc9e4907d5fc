//! Expiry that a wrong clock cannot undo.
//!
//! A deadline has passed if the clock, a valid entry that follows the token, or this node's memory shows it. A clock
//! from before the token's creation proves nothing, so the token is refused. An entry that is dated in the future thus
//! ends the tokens that exist, but does not affect later ones.

use std::time::Duration;

use starling_types::Time;

use super::TrustError;
use super::graph::Graph;
use super::rules::Status;

/// Time by which a clock may be behind that of the node that created a token.
pub const CLOCK_TOLERANCE: Duration = Duration::from_secs(300);

/// Checks a deadline of a token. `passed` is the latest of its deadlines that is known to have passed.
pub(super) fn check(
    deadline: Option<Time>,
    (created, passed): (Time, Option<Time>),
    date: Time,
) -> Result<(), TrustError> {
    match deadline {
        Some(end) if date >= end || passed >= deadline => Err(TrustError::TokenExpired),
        Some(_) if created.since(date) > CLOCK_TOLERANCE => Err(TrustError::ClockBehind),
        _ => Ok(()),
    }
}

/// The latest of `deadlines` that is not after `date`.
pub(super) fn last_passed(deadlines: [Option<Time>; 2], date: Option<Time>) -> Option<Time> {
    let passed = deadlines.into_iter().filter(|end| *end <= date);
    passed.max().flatten()
}

/// For each entry, the latest time of a valid entry that follows it.
pub(super) fn later_dates(graph: &Graph, status: &[Status]) -> Vec<Option<Time>> {
    let mut dates = vec![None; graph.len()];
    for at in (0..graph.len()).rev() {
        let own = (status[at] == Status::Valid).then(|| graph.entry(at).at);
        let latest = dates[at].max(own);
        for parent in graph.parents(at) {
            dates[parent] = dates[parent].max(latest);
        }
    }
    dates
}
