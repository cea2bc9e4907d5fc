//! The results of one part, and their aims.

use std::fmt;

use serde::Serialize;
use serde_json::{Value, json};

pub(super) use crate::bench::sharing::{Unit, mean};

/// The name of the production engine among the policies.
pub(super) const STARLING: &str = "starling";

/// The limit of a value. A missing value is NaN, and is within no limit.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Bound {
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
pub(super) struct Table {
    columns: &'static [(&'static str, Unit)],
    rows: Vec<(String, String, Vec<f64>)>,
    aims: Vec<Aim>,
    /// Remarks on the inputs and the method.
    pub(super) notes: Vec<String>,
}

impl Table {
    pub(super) const fn new(columns: &'static [(&'static str, Unit)]) -> Self {
        Self {
            columns,
            rows: Vec::new(),
            aims: Vec::new(),
            notes: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, case: &str, policy: &str, values: &[f64]) {
        let row = (case.to_owned(), policy.to_owned(), values.to_vec());
        self.rows.push(row);
    }

    /// Checks the mean of Starling's values in a column, over those of `cases` that were run.
    pub(super) fn aim(&mut self, cases: &[&str], column: usize, bound: Bound) {
        let rows = self.rows.iter();
        let rows = rows.filter(|(case, policy, _)| policy == STARLING && cases.contains(&&**case));
        let (cases, values): (Vec<&str>, Vec<f64>) = rows
            .map(|(case, _, values)| (&**case, values[column]))
            .unzip();
        if cases.is_empty() {
            return;
        }
        let ((name, unit), value) = (self.columns[column], mean(values));
        self.aims.push(Aim {
            measure: format!("{}: {name}", cases.join(" and ")),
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
    pub(super) fn verdicts(&self) -> impl Iterator<Item = bool> {
        self.aims.iter().map(|aim| aim.met)
    }

    pub(super) fn json(&self, part: &str) -> Value {
        let rows = self.rows.iter().map(|(case, policy, values)| {
            let mut row = json!({ "case": case, "policy": policy });
            for ((name, _), value) in self.columns.iter().zip(values) {
                row[name] = json!(value);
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
        for (case, policy, values) in &self.rows {
            let values = self.columns.iter().zip(values);
            let values = values.map(|((_, unit), value)| unit.show(*value));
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

/// The mean of each column of several runs.
pub(super) fn means<const N: usize>(runs: &[[f64; N]]) -> [f64; N] {
    std::array::from_fn(|at| mean(runs.iter().map(|run| run[at])))
}

/// The fraction of the values that are true, or NaN without values.
pub(super) fn share(values: impl IntoIterator<Item = bool>) -> f64 {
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
