//! Results and their targets.

use std::fmt;

use serde::Serialize;
use starling_sorted::Order as _;

use super::Part;

pub(super) const HEADING: &str =
    "  nodes  measure                                      starling    central  target";

/// The unit in which a value is shown. JSON has fractions instead of percentages.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Unit {
    Fraction,
    PreciseFraction,
    Seconds,
    Number,
    Count,
}

impl Unit {
    pub(crate) fn show(self, value: f64) -> String {
        match self {
            _ if value.is_nan() => "-".to_owned(),
            Self::Seconds if value.is_infinite() => "never".to_owned(),
            Self::Fraction => format!("{:.1}%", 100.0 * value),
            Self::PreciseFraction => format!("{:.3}%", 100.0 * value),
            Self::Seconds if value < 100.0 => format!("{value:.2} s"),
            Self::Seconds => format!("{value:.0} s"),
            Self::Number => format!("{value:.2}"),
            Self::Count => format!("{value:.0}"),
        }
    }
}

/// A measure at one cluster size. A value that is missing is NaN, and meets no target.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Row {
    part: Part,
    nodes: usize,
    measure: String,
    unit: Unit,
    starling: f64,
    central: f64,
    target: Option<&'static str>,
    met: Option<bool>,
}

/// Returns a constructor of rows without a target, from their measure, unit, and values for Starling and for the central
/// scheduler.
pub(super) fn rows(part: Part, nodes: usize) -> impl Fn(&str, Unit, [f64; 2]) -> Row {
    move |measure, unit, [starling, central]| Row {
        part,
        nodes,
        measure: measure.to_owned(),
        unit,
        starling,
        central,
        target: None,
        met: None,
    }
}

impl Row {
    /// Adds a target. `is_met` receives the values for Starling and for the central scheduler.
    pub(super) fn target(self, text: &'static str, is_met: impl Fn(f64, f64) -> bool) -> Self {
        Self {
            target: Some(text),
            met: Some(is_met(self.starling, self.central)),
            ..self
        }
    }

    /// The verdict, if the row has a target.
    pub(super) const fn is_met(&self) -> Option<bool> {
        self.met
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { nodes, measure, .. } = self;
        let [starling, central] = [self.starling, self.central].map(|value| self.unit.show(value));
        write!(f, "  {nodes:5}  {measure:42} {starling:>10} {central:>10}")?;
        match self.target.zip(self.met) {
            Some((target, true)) => write!(f, "  met     {target}"),
            Some((target, false)) => write!(f, "  MISSED  {target}"),
            None => Ok(()),
        }
    }
}

/// The mean, or NaN without values.
pub(crate) fn mean(values: impl IntoIterator<Item = f64>) -> f64 {
    let (sum, count) = values
        .into_iter()
        .fold((0.0, 0.0), |(sum, count), value| (sum + value, count + 1.0));
    sum / count
}

/// The smallest value above which lies less than the fraction `1 - q`, or NaN without values. The median of two values is
/// the larger one.
pub(crate) fn quantile(values: impl IntoIterator<Item = f64>, q: f64) -> f64 {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.order_by(f64::total_cmp);
    let at = (q * values.len() as f64) as usize;
    values
        .get(at)
        .or_else(|| values.last())
        .copied()
        .unwrap_or(f64::NAN)
}
