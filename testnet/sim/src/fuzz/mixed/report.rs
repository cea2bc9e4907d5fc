//! The coverage of a campaign: the features that were active together, and the work of each oracle.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Serialize, Serializer};
use starling_sorted::SortedMap;

use super::features::{FEATURES, Set};
use crate::sim::Verdicts;

/// Maximum number of missing pairs that the text names.
const MAX_NAMED: usize = 12;

#[derive(Debug, Default, Serialize)]
pub(in crate::fuzz) struct Report {
    /// For each feature, those that were active in the same second.
    #[serde(rename = "missing_pairs", serialize_with = "serialize_missing")]
    together: SortedMap<usize, Set>,
    pub(super) oracles: Verdicts,
}

fn all_pairs() -> impl Iterator<Item = (usize, usize)> {
    (0..FEATURES.len()).flat_map(|b| (0..b).map(move |a| (a, b)))
}

fn missing(together: &SortedMap<usize, Set>) -> BTreeSet<String> {
    let pairs = all_pairs().filter(|(a, b)| together.get(a).is_none_or(|set| set & (1 << b) == 0));
    pairs
        .map(|(a, b)| format!("{}+{}", FEATURES[a].name(), FEATURES[b].name()))
        .collect()
}

fn serialize_missing<S: Serializer>(
    together: &SortedMap<usize, Set>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    missing(together).serialize(serializer)
}

impl Report {
    pub(super) fn note_together(&mut self, active: Set) {
        for bit in (0..FEATURES.len()).filter(|bit| active & (1 << bit) != 0) {
            *self.together.entry(bit).or_default() |= active;
        }
    }

    pub(in crate::fuzz) fn add(&mut self, other: &Self) {
        for (bit, set) in &other.together {
            *self.together.entry(*bit).or_default() |= set;
        }

        self.oracles.add(&other.oracles);
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (missing, all) = (missing(&self.together), all_pairs().count());
        write!(
            f,
            "{} of {all} pairs of features were active together",
            all - missing.len()
        )?;
        if (1..=MAX_NAMED).contains(&missing.len()) {
            write!(f, "; missing: {}", Vec::from_iter(missing).join(", "))?;
        }
        writeln!(f, "\n\n{:14} {:>10} {:>9}", "oracle", "judged", "excused")?;
        for (oracle, counts) in &self.oracles.0 {
            writeln!(
                f,
                "{oracle:14} {:>10} {:>9}",
                counts.judged,
                counts.excused.values().sum::<u64>()
            )?;
            for (reason, count) in &counts.excused {
                writeln!(f, "{count:>35}  {reason}")?;
            }
        }
        Ok(())
    }
}
