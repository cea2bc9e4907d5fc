//! Results of a row: its runs, their means with confidence intervals over seeds, and the verdicts.

use serde::Serialize;
use starling_testnet::report::stats::{Estimate, paired};

use super::measure::Measured;
use super::row::{Against, Aim, Cell, Row};

/// The runs of a policy in a setting.
pub(super) struct Runs {
    pub(super) setting: String,
    pub(super) policy: &'static str,
    /// In the order of the seeds.
    pub(super) runs: Vec<Measured>,
}

/// All runs of a row.
#[derive(Default)]
pub(super) struct Results(pub(super) Vec<Runs>);

/// Whether a target was met.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Verdict {
    Met,
    Missed,
    /// No result, because a run is missing or none of its tasks finished.
    Open,
}

/// A target and its verdict.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Judged {
    /// Description of the target.
    pub(super) aim: String,
    pub(super) verdict: Verdict,
    /// The confidence interval crosses the bound.
    pub(super) close: bool,
    pub(super) found: Option<Estimate>,
}

impl Results {
    /// Adds a run.
    pub(super) fn add(&mut self, setting: &str, policy: &'static str, measured: Measured) {
        let known = self
            .0
            .iter_mut()
            .find(|runs| runs.setting == setting && runs.policy == policy);
        if let Some(runs) = known {
            runs.runs.push(measured);
        } else {
            self.0.push(Runs {
                setting: setting.to_owned(),
                policy,
                runs: vec![measured],
            });
        }
    }

    /// A cell's value by seed.
    fn values(&self, cell: &Cell) -> Vec<(u64, f64)> {
        let runs = self
            .0
            .iter()
            .find(|runs| runs.setting == cell.setting && runs.policy == cell.policy);
        let runs = runs.map_or(&[][..], |runs| &runs.runs);
        let value = |run: &Measured| Some((run.seed, *run.values.get(cell.measure)?));
        runs.iter().filter_map(value).collect()
    }

    /// A cell's mean with its interval over seeds.
    pub(super) fn estimate(&self, cell: &Cell) -> Option<Estimate> {
        let values = self.values(cell).into_iter().map(|(_, value)| value);
        Estimate::of(&values.collect::<Vec<_>>())
    }

    /// Evaluates a target.
    pub(super) fn judge(&self, aim: &Aim) -> Judged {
        let found = match &aim.against {
            Against::Alone => self.estimate(&aim.what),
            Against::Ratio(other) => self.pair(&aim.what, other).and_then(|pair| pair.ratio),
            Against::Difference(other) => self.pair(&aim.what, other).map(|pair| pair.difference),
        };
        let verdict = match found {
            None => Verdict::Open,
            Some(found) if aim.bound.holds(found.mean) => Verdict::Met,
            Some(_) => Verdict::Missed,
        };
        let close = found.is_some_and(|found| {
            let (low, high) = found.ends();
            let at = aim.bound.holds(found.mean);
            aim.bound.holds(low) != at || aim.bound.holds(high) != at
        });
        Judged {
            aim: aim.describe(),
            verdict,
            close,
            found,
        }
    }

    /// Compares two cells over the seeds that they have in common.
    fn pair(&self, ours: &Cell, theirs: &Cell) -> Option<starling_testnet::report::stats::Paired> {
        let theirs = self.values(theirs);
        let with = |(seed, value): (u64, f64)| {
            let other = theirs.iter().find(|(other, _)| *other == seed)?;
            Some((value, other.1))
        };
        let pairs: Vec<_> = self.values(ours).into_iter().filter_map(with).collect();
        paired(&pairs)
    }

    /// Evaluates all targets of a row.
    pub(super) fn judge_all(&self, row: &Row) -> Vec<Judged> {
        row.aims.iter().map(|aim| self.judge(aim)).collect()
    }
}

#[cfg(test)]
mod tests {

    use starling_sorted::SortedMap;

    use super::super::row::{Bound, cell};
    use super::*;

    fn measured(seed: u64, value: f64) -> Measured {
        Measured {
            seed,
            values: SortedMap::from([("x", value)]),
            violations: Vec::new(),
            digest: String::new(),
        }
    }

    #[test]
    fn targets_are_evaluated_over_common_seeds() {
        let mut results = Results::default();
        for seed in 1..4 {
            results.add("s", "ours", measured(seed, seed as f64 * 1.2));
        }
        for seed in 2..6 {
            results.add("s", "theirs", measured(seed, seed as f64));
        }
        let (ours, theirs) = (cell("s", "ours", "x"), cell("s", "theirs", "x"));
        let ratio = |most| {
            let aim = Aim::ratio(ours.clone(), theirs.clone(), Bound::AtMost(most));
            results.judge(&aim)
        };
        let found = ratio(1.3).found.unwrap();
        assert_eq!(found.n, 2);
        assert!((found.mean - 1.2).abs() < 1e-12);
        assert_eq!(ratio(1.3).verdict, Verdict::Met);
        assert_eq!(ratio(1.1).verdict, Verdict::Missed);
        let alone = results.judge(&Aim::alone(ours, Bound::AtLeast(2.3)));
        assert_eq!((alone.verdict, alone.close), (Verdict::Met, true));
        let none = cell("s", "missing", "x");
        let open = results.judge(&Aim::difference(theirs, none, Bound::AtMost(0.0)));
        assert_eq!(open.verdict, Verdict::Open);
    }
}
