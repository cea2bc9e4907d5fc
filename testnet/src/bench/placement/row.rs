//! A row of the placement benchmark: its cases, policies and targets.

use std::path::Path;
use std::time::Duration;

use starling_sorted::Order as _;
use starling_testnet::case::{Case, Fault, FaultKind};
use starling_testnet::scenario::{self, Scenario};

/// A row: several settings of one experiment.
pub(super) struct Row {
    /// Name that `--only` matches.
    pub(super) name: &'static str,
    /// Short description of the experiment.
    pub(super) about: String,
    pub(super) columns: Vec<Column>,
    pub(super) settings: Vec<Setting>,
    /// Targets that the results should meet.
    pub(super) aims: Vec<Aim>,
    /// Skipped settings, with the reason.
    pub(super) skipped: Vec<String>,
}

impl Row {
    /// Keeps the settings whose name contains `text`, and the targets that need no others. Returns whether any is left.
    pub(super) fn select(&mut self, text: &str) -> bool {
        self.settings.retain(|setting| setting.name.contains(text));
        self.aims.retain(|aim| {
            let other = match &aim.against {
                Against::Alone => &aim.what,
                Against::Ratio(other) | Against::Difference(other) => other,
            };
            aim.what.setting.contains(text) && other.setting.contains(text)
        });
        !self.settings.is_empty()
    }
}

/// A column of a row's table.
#[derive(Clone, Copy)]
pub(super) struct Column {
    /// The measure, a name of `report::names` or of [`super::measure`].
    pub(super) measure: &'static str,
    /// Column heading.
    pub(super) head: &'static str,
}

/// A scenario and the policies that run it.
pub(super) struct Setting {
    /// Unique within the row.
    pub(super) name: String,
    /// Scenario source, included in the JSON output.
    pub(super) text: String,
    pub(super) scenario: Scenario,
    /// Policies.
    pub(super) players: Vec<&'static str>,
    /// The mean service time in seconds, by which responses are divided.
    pub(super) service: f64,
    /// Tasks that finish in this window of the workload are also measured separately.
    pub(super) stretch: Option<(Duration, Duration)>,
    /// Maximum number of seeds to run.
    pub(super) most_seeds: usize,
    /// The central component fails halfway through the job arrivals.
    pub(super) centre_dies: bool,
}

impl Setting {
    /// Parses a scenario. Paths in it are relative to `base`.
    ///
    /// # Errors
    ///
    /// Fails if the scenario or a file that it references is invalid.
    pub(super) fn new(
        name: impl Into<String>,
        text: String,
        base: &Path,
        players: &[&'static str],
    ) -> Result<Self, String> {
        let name = name.into();
        let scenario = scenario::parse(&text, "bench placement", base)
            .map_err(|why| format!("{name}: {why}"))?;
        Ok(Self {
            name,
            text,
            scenario,
            players: players.to_vec(),
            service: 1.0,
            stretch: None,
            most_seeds: usize::MAX,
            centre_dies: false,
        })
    }

    /// Sets the mean service time in seconds.
    pub(super) fn service(mut self, seconds: f64) -> Self {
        self.service = seconds;
        self
    }

    /// Sets a window, in seconds from the start of the workload, that is measured separately.
    pub(super) fn stretch(mut self, from: u64, until: u64) -> Self {
        self.stretch = Some((Duration::from_secs(from), Duration::from_secs(until)));
        self
    }

    /// Makes the central component fail permanently halfway through the job arrivals.
    pub(super) fn without_centre(mut self) -> Self {
        self.centre_dies = true;
        self
    }

    /// The case of a seed.
    ///
    /// # Errors
    ///
    /// Fails on scenario errors that only appear when the case is generated.
    pub(super) fn case(&self, seed: u64) -> Result<Case, String> {
        let case = self.scenario.case(seed);
        let mut case = case.map_err(|why| format!("{}: {why}", self.name))?;
        if self.centre_dies {
            let last = case.jobs.last().map_or(Duration::ZERO, |job| job.at);
            case.faults.push(Fault {
                at: last / 2,
                what: FaultKind::CentreDies,
            });
            case.faults.order_by_key(|fault| fault.at);
        }
        Ok(case)
    }

    /// Limits the number of seeds.
    pub(super) fn at_most(mut self, seeds: usize) -> Self {
        self.most_seeds = seeds;
        self
    }
}

/// Identifies a measure of one policy in one setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cell {
    pub(super) setting: String,
    pub(super) policy: &'static str,
    pub(super) measure: &'static str,
}

/// Shorthand for a cell.
pub(super) fn cell(
    setting: impl Into<String>,
    policy: &'static str,
    measure: &'static str,
) -> Cell {
    Cell {
        setting: setting.into(),
        policy,
        measure,
    }
}

/// The reference that a value is compared with, seed by seed, before the bound is checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Against {
    /// The value itself is checked.
    Alone,
    /// The value divided by another.
    Ratio(Cell),
    /// The value minus another.
    Difference(Cell),
}

/// The acceptable range of a value.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Bound {
    AtMost(f64),
    AtLeast(f64),
    /// Inclusive range.
    Between(f64, f64),
}

/// A performance target.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Aim {
    pub(super) what: Cell,
    pub(super) against: Against,
    pub(super) bound: Bound,
}

impl Bound {
    /// Returns whether `value` is within the bound.
    pub(super) fn holds(self, value: f64) -> bool {
        match self {
            Self::AtMost(most) => value <= most,
            Self::AtLeast(least) => value >= least,
            Self::Between(least, most) => value >= least && value <= most,
        }
    }
}

impl Aim {
    /// A target for the value itself.
    pub(super) fn alone(what: Cell, bound: Bound) -> Self {
        Self {
            what,
            against: Against::Alone,
            bound,
        }
    }

    /// A target for the ratio of two values.
    pub(super) fn ratio(what: Cell, other: Cell, bound: Bound) -> Self {
        Self {
            what,
            against: Against::Ratio(other),
            bound,
        }
    }

    /// A target for the difference of two values.
    pub(super) fn difference(what: Cell, other: Cell, bound: Bound) -> Self {
        Self {
            what,
            against: Against::Difference(other),
            bound,
        }
    }

    /// Describes the target.
    pub(super) fn describe(&self) -> String {
        let Cell {
            setting,
            policy,
            measure,
        } = &self.what;
        let other = |cell: &Cell| {
            let mut text = cell.policy.to_owned();
            if cell.setting != *setting {
                text += " in ";
                text += &cell.setting;
            }
            if cell.measure != *measure {
                text = format!("{} of {text}", cell.measure);
            }
            text
        };
        let against = match &self.against {
            Against::Alone => String::new(),
            Against::Ratio(cell) => format!(", relative to {}", other(cell)),
            Against::Difference(cell) => format!(", minus {}", other(cell)),
        };
        let bound = match self.bound {
            Bound::AtMost(most) => format!("at most {most}"),
            Bound::AtLeast(least) => format!("at least {least}"),
            Bound::Between(least, most) => format!("{least} to {most}"),
        };
        format!("{setting}: {measure} of {policy}{against}: {bound}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_description_and_bounds() {
        let aim = Aim::ratio(
            cell("load 0.9", "starling", "response"),
            cell("load 0.5", "p2c", "response"),
            Bound::AtMost(1.5),
        );
        assert_eq!(
            aim.describe(),
            "load 0.9: response of starling, relative to p2c in load 0.5: at most 1.5"
        );
        assert!(aim.bound.holds(1.5) && !aim.bound.holds(1.6));
        assert!(Bound::Between(0.9, 1.1).holds(1.0) && !Bound::Between(0.9, 1.1).holds(1.2));
        assert!(Bound::AtLeast(2.0).holds(2.0) && !Bound::AtLeast(2.0).holds(1.0));
    }

    #[test]
    fn scenario_error_names_the_setting() {
        let wrong = Setting::new("here", "name = 1".to_owned(), Path::new(""), &["p2c"]);
        assert!(wrong.is_err_and(|why| why.starts_with("here: ")));
    }
}
