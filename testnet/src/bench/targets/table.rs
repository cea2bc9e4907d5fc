//! The results of one part, and their aims.

use std::fmt;

use serde::Serialize;
use serde_json::{Value, json};
use starling_sorted::SortedMap;

pub(in crate::bench) use crate::bench::sharing::{Unit, mean};

/// The name of the production engine among the policies.
pub(in crate::bench) const STARLING: &str = "starling";

/// The limit of a value. A missing value is NaN, and is within no limit.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(in crate::bench) enum Bound {
    AtLeast(f64),
    AtMost(f64),
}

#[derive(Debug, Serialize)]
struct Aim {
    measure: String,
    unit: Unit,
    value: f64,
    bound: Bound,
    met: bool,
}

/// One line of values for each case and policy.
#[derive(Debug)]
pub(in crate::bench) struct Table {
    columns: &'static [(&'static str, Unit)],
    rows: Vec<(String, String, Vec<f64>)>,
    /// For each row of several runs, half the width of the 95% confidence interval of each value.
    intervals: SortedMap<usize, Vec<f64>>,
    aims: Vec<Aim>,
    /// Remarks on the inputs and the method.
    pub(in crate::bench) notes: Vec<String>,
}

impl Table {
    pub(in crate::bench) const fn new(columns: &'static [(&'static str, Unit)]) -> Self {
        Self {
            columns,
            rows: Vec::new(),
            intervals: SortedMap::new(),
            aims: Vec::new(),
            notes: Vec::new(),
        }
    }

    pub(in crate::bench) fn add(&mut self, case: &str, policy: &str, values: &[f64]) {
        let row = (case.to_owned(), policy.to_owned(), values.to_vec());
        self.rows.push(row);
    }

    /// Adds the means of several runs.
    pub(in crate::bench) fn add_runs<const N: usize>(
        &mut self,
        case: &str,
        policy: &str,
        runs: &[[f64; N]],
    ) {
        if runs.len() > 1 {
            let column = |at| {
                interval(
                    &runs
                        .iter()
                        .map(|run: &[f64; N]| run[at])
                        .collect::<Vec<_>>(),
                )
            };
            self.intervals
                .insert(self.rows.len(), (0..N).map(column).collect());
        }
        self.add(case, policy, &means(runs));
    }

    /// Checks that none of the `rivals` has both more in the column `gain` and less in the column `cost`.
    pub(in crate::bench) fn aim_unbeaten(
        &mut self,
        case: &str,
        rivals: impl Fn(&str) -> bool,
        (gain, cost): (usize, usize),
    ) {
        let rows = || self.rows.iter().filter(|row| row.0 == case);
        let Some((.., ours)) = rows().find(|row| row.1 == STARLING) else {
            return;
        };
        let better = rows()
            .filter(|(_, policy, it)| {
                rivals(policy) && it[gain] > ours[gain] && it[cost] < ours[cost]
            })
            .count();
        self.check(
            format!("{case}: rivals that are better and cheaper"),
            Unit::Count,
            better as f64,
            Bound::AtMost(0.0),
        );
    }

    /// Checks the mean of Starling's values in a column, over those of `cases` that were run.
    pub(in crate::bench) fn aim(&mut self, cases: &[&str], column: usize, bound: Bound) {
        let rows = self.rows.iter();
        let rows = rows.filter(|(case, policy, _)| policy == STARLING && cases.contains(&&**case));
        let (cases, values): (Vec<&str>, Vec<f64>) = rows
            .map(|(case, _, values)| (&**case, values[column]))
            .unzip();
        if cases.is_empty() {
            return;
        }
        let ((name, unit), value) = (self.columns[column], mean(values));
        self.check(
            format!("{}: {name}", cases.join(" and ")),
            unit,
            value,
            bound,
        );
    }

    /// Adds an aim.
    pub(in crate::bench) fn check(
        &mut self,
        measure: String,
        unit: Unit,
        value: f64,
        bound: Bound,
    ) {
        self.aims.push(Aim {
            measure,
            unit,
            value,
            bound,
            met: match bound {
                Bound::AtLeast(least) => value >= least,
                Bound::AtMost(most) => value <= most,
            },
        });
    }

    /// Whether each aim is met.
    pub(in crate::bench) fn verdicts(&self) -> impl Iterator<Item = bool> {
        self.aims.iter().map(|aim| aim.met)
    }

    pub(in crate::bench) fn json(&self, part: &str) -> Value {
        let rows = self
            .rows
            .iter()
            .enumerate()
            .map(|(at, (case, policy, values))| {
                let mut row = json!({ "case": case, "policy": policy });
                for ((name, _), value) in self.columns.iter().zip(values) {
                    row[name] = json!(value);
                }
                for ((name, _), half) in self
                    .columns
                    .iter()
                    .zip(self.intervals.get(&at).into_iter().flatten())
                {
                    row["intervals"][name] = json!(half);
                }
                row
            });
        json!({ "part": part, "rows": rows.collect::<Value>(), "aims": self.aims, "notes": self.notes })
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.columns.iter().map(|(name, _)| *name);
        let heading = ["case", "policy"].into_iter().chain(names);
        let mut lines: Vec<Vec<String>> = vec![heading.map(str::to_owned).collect()];
        for (row, (case, policy, values)) in self.rows.iter().enumerate() {
            let values = self.columns.iter().zip(values);
            let values =
                values
                    .enumerate()
                    .map(|(at, ((_, unit), value))| match self.intervals.get(&row) {
                        Some(halves) if value.is_finite() => {
                            format!("{} +-{}", unit.show(*value), unit.show(halves[at]))
                        }
                        _ => unit.show(*value),
                    });
            lines.push(
                [case.clone(), policy.clone()]
                    .into_iter()
                    .chain(values)
                    .collect(),
            );
        }
        for line in &lines {
            for (at, cell) in line.iter().enumerate() {
                let cells = lines.iter().filter_map(|line| line.get(at));
                let width = cells.map(String::len).max().unwrap_or(0);
                match at {
                    0 | 1 => write!(f, "  {cell:width$}")?,
                    _ => write!(f, "  {cell:>width$}")?,
                }
            }
            writeln!(f)?;
        }
        for note in &self.notes {
            writeln!(f, "  note    {note}")?;
        }
        for aim in &self.aims {
            let verdict = if aim.met { "met" } else { "MISSED" };
            let (relation, limit) = match aim.bound {
                Bound::AtLeast(least) => ("at least", least),
                Bound::AtMost(most) => ("at most", most),
            };
            let [value, limit] = [aim.value, limit].map(|value| aim.unit.show(value));
            writeln!(
                f,
                "  {verdict:6}  {} {value}, {relation} {limit}",
                aim.measure
            )?;
        }
        Ok(())
    }
}

/// Half the width of the 95% confidence interval of the mean, by Student's t. It is 0 for a single value.
pub(in crate::bench) fn interval(values: &[f64]) -> f64 {
    const T: [f64; 9] = [12.71, 4.30, 3.18, 2.78, 2.57, 2.45, 2.36, 2.31, 2.26];
    let Some(at) = values.len().checked_sub(2) else {
        return 0.0;
    };
    let (centre, freedom) = (mean(values.iter().copied()), at as f64 + 1.0);
    let t = T.get(at).copied().unwrap_or(1.96 + 2.6 / freedom);
    t * (mean(values.iter().map(|it| (it - centre).powi(2))) / freedom).sqrt()
}

/// The mean of each column of several runs.
pub(in crate::bench) fn means<const N: usize>(runs: &[[f64; N]]) -> [f64; N] {
    std::array::from_fn(|at| mean(runs.iter().map(|run| run[at])))
}

/// The fraction of the values that are true, or NaN without values.
pub(in crate::bench) fn share(values: impl IntoIterator<Item = bool>) -> f64 {
    mean(values.into_iter().map(f64::from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aims_judge_the_mean_of_starling_and_a_missing_value_misses() {
        let mut table = Table::new(&[("met", Unit::Fraction), ("cost", Unit::Number)]);
        table.add("a", STARLING, &[1.0, f64::NAN]);
        table.add("a", "oracle", &[1.0, 1.0]);
        table.add("b", STARLING, &[0.5, 1.0]);
        table.aim(&["a", "b"], 0, Bound::AtLeast(0.75));
        table.aim(&["a", "b"], 0, Bound::AtLeast(0.8));
        table.aim(&["a"], 1, Bound::AtMost(2.0));
        table.aim(&["not run"], 0, Bound::AtLeast(0.0));
        assert_eq!(table.verdicts().collect::<Vec<_>>(), [true, false, false]);
    }
}
