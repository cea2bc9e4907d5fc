//! Counts how often each oracle judged, and why it did not. An oracle that is nearly always excused proves little.

use serde::Serialize;
use starling_sorted::SortedMap;

#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Counts {
    pub(crate) judged: u64,
    /// By reason.
    pub(crate) excused: SortedMap<&'static str, u64>,
}

/// The counts of each oracle.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Verdicts(pub(crate) SortedMap<&'static str, Counts>);

impl Verdicts {
    pub(crate) fn count(&mut self, oracle: &'static str, excuse: Option<&'static str>) {
        let counts = self.0.entry(oracle).or_default();
        match excuse {
            None => counts.judged += 1,
            Some(reason) => *counts.excused.entry(reason).or_default() += 1,
        }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        for (oracle, more) in &other.0 {
            let counts = self.0.entry(oracle).or_default();
            counts.judged += more.judged;
            for (reason, count) in &more.excused {
                *counts.excused.entry(reason).or_default() += count;
            }
        }
    }
}
