//! The `[expect]` table: conditions on metrics that a run must meet. [`crate::play::judge`] evaluates them.

use super::amount;
use super::error::{At, ScenarioError};
use super::reader::Table;
use crate::report;

/// A scenario's expectations.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Expect {
    /// In the order of their keys.
    pub metrics: Vec<Expectation>,
    /// A shell command that must succeed on a real cluster, both before the first fault and at the end.
    pub check: Option<String>,
}

/// A condition on one metric.
#[derive(Clone, Debug, PartialEq)]
pub struct Expectation {
    /// Name of a report measure.
    pub metric: String,
    /// The comparison operator.
    pub op: Op,
    /// The reference value: seconds for durations, 0 or 1 for `converged`.
    pub value: f64,
    /// Location in the scenario, for error messages.
    pub at: At,
}

/// A comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    /// The metric is the value.
    Equal,
    /// The metric is at most the value.
    Below,
    /// The metric is at least the value.
    Above,
}

/// The type of an expectation's value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    Number,
    Time,
    Flag,
}

fn unit(metric: &str) -> Option<Unit> {
    match metric {
        "converged" => Some(Unit::Flag),
        _ => report::named(metric).map(|name| match name.unit {
            "s" => Unit::Time,
            _ => Unit::Number,
        }),
    }
}

impl Op {
    /// The comparison in words.
    pub const fn words(self) -> &'static str {
        match self {
            Self::Equal => "exactly",
            Self::Below => "at most",
            Self::Above => "at least",
        }
    }

    /// Returns whether `found` meets the expectation. NaN never does.
    pub fn holds(self, found: f64, value: f64) -> bool {
        match self {
            Self::Equal => (found - value).abs() <= 1e-9 * value.abs(),
            Self::Below => found <= value,
            Self::Above => found >= value,
        }
    }
}

impl Expect {
    /// Reads the table: `metric`, `metric_below` or `metric_above`.
    pub(crate) fn read(root: &Table<'_>) -> Result<Self, ScenarioError> {
        let mut expect = Self::default();
        let Some(value) = root.get("expect") else {
            return Ok(expect);
        };
        for (key, value) in value.any_table()?.entries() {
            if key == "check" {
                expect.check = Some(
                    value
                        .text("a command, for example \"curl --fail http://web/\"")?
                        .to_owned(),
                );
                continue;
            }
            let (metric, op) = if let Some(metric) = key.strip_suffix("_below") {
                (metric, Op::Below)
            } else if let Some(metric) = key.strip_suffix("_above") {
                (metric, Op::Above)
            } else {
                (key.as_str(), Op::Equal)
            };
            let Some(unit) = unit(metric) else {
                let known = report::names().iter().map(|name| name.name);
                return Err(value.at.error(
                    format!("unknown metric `{metric}`"),
                    amount::instead(metric, known),
                ));
            };
            let number = match unit {
                Unit::Time => value.time()?.as_secs_f64(),
                Unit::Number => value.at_least_zero("a number of at least 0")?,
                Unit::Flag if op == Op::Equal => f64::from(u8::from(value.flag()?)),
                Unit::Flag => {
                    return Err(value
                        .at
                        .error("the metric is a boolean", format!("write {metric} = true")));
                }
            };
            expect.metrics.push(Expectation {
                metric: metric.to_owned(),
                op,
                value: number,
                at: value.at,
            });
        }
        Ok(expect)
    }
}
