//! Scenario files: a cluster, network, workload, faults and expectations, in TOML. The format is described in
//! `docs/experiments/scenarios.md`.
//!
//! [`load`] reads and validates everything that does not depend on a seed, including the files that the scenario
//! references. [`Scenario::case`] generates a [`Case`] from a seed. An error names the file, line and key, and suggests
//! a fix.
//!
//! | file | subject |
//! | --- | --- |
//! | `reader`, `amount`, `error` | TOML with locations, quantities with units, errors |
//! | `sheet` | referenced CSV files, plain or compressed |
//! | `dice` | random streams by seed and purpose |
//! | `cluster`, `network` | machines and the links between them |
//! | `truth`, `generator`, `measured` | speeds and contention: inline, generated, or from files |
//! | `fault`, `churn`, `timeline` | faults and their resulting timeline |
//! | `sharing` | projects, drains, named resources and the options of jobs |
//! | `expect`, `settings` | expectations; simulator settings |
//! | `synthetic`, `snapshot` | the two sources of machines and jobs: generators, or a real cluster |
//! | `change` | overrides of scenario keys |
//!
//! The workload is in [`crate::workload`].

pub(crate) mod amount;
mod change;
mod churn;
pub(crate) mod cluster;
pub(crate) mod dice;
pub(crate) mod error;
mod expect;
mod fault;
mod generator;
mod measured;
mod network;
pub(crate) mod reader;
mod settings;
pub(crate) mod sharing;
pub(crate) mod sheet;
mod snapshot;
mod synthetic;
#[cfg(test)]
mod tests;
mod timeline;
pub(crate) mod truth;

use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::case::{Case, SimSettings};
use churn::Churn;
use cluster::Fleet;
use fault::FaultSpec;
use reader::Table;
use settings::Settings;
use sharing::DrainSpec;
pub(crate) use snapshot::Recorded;
use synthetic::Synthetic;

pub use change::Change;
pub use cluster::MOST_MACHINES;
pub use error::{At, Complaint, FileLocation, ScenarioError};
pub use expect::{Expect, Expectation, Op};
pub use starling_sim::cli::seed_range;

/// A parsed and validated scenario.
#[derive(Clone, Debug)]
pub struct Scenario {
    name: String,
    about: String,
    seeds: RangeInclusive<u64>,
    policies: Vec<(At, String)>,
    source: Source,
    faults: Vec<FaultSpec>,
    churn: Churn,
    drains: Vec<DrainSpec>,
    expect: Expect,
    settings: Settings,
}

/// The source of the machines, the network and the jobs.
#[derive(Clone, Debug)]
enum Source {
    Synthetic(Box<Synthetic>),
    Snapshot(Arc<Recorded>),
}

/// Reads and validates a scenario file. Paths in it are relative to its directory.
///
/// # Errors
///
/// Fails if the scenario is invalid. The error names the file, line and key.
pub fn load(path: &Path) -> Result<Scenario, ScenarioError> {
    let base = path.parent().unwrap_or_else(|| Path::new(""));
    parse(&read_text(path)?, &path.display().to_string(), base)
}

/// The text of a scenario file. A snapshot in JSON is converted to TOML.
pub(crate) fn read_text(path: &Path) -> Result<String, ScenarioError> {
    let unreadable = |cause: String| {
        let at = At {
            file: Arc::from(path.display().to_string()),
            line: 1,
            key: String::new(),
        };
        at.error(
            format!("cannot read the file: {cause}"),
            "specify a scenario file, or the output of `starling snapshot`",
        )
    };
    let text = std::fs::read_to_string(path).map_err(|error| unreadable(error.to_string()))?;
    match text.trim_start().starts_with('{') {
        true => snapshot::from_json(&text).map_err(unreadable),
        false => Ok(text),
    }
}

/// Parses and validates the text of a scenario. Errors refer to it as `file`, and paths in it are relative to `base`.
///
/// # Errors
///
/// As [`load`].
pub fn parse(text: &str, file: &str, base: &Path) -> Result<Scenario, ScenarioError> {
    let scenario = reader::with_root(text, file, |root| Scenario::read(root, text, base))?;
    // Check the names in faults against the generated machines.
    let fleet = scenario.fleet(*scenario.seeds.start())?;
    scenario.check_faults(&fleet)?;
    Ok(scenario)
}

/// The keys of every scenario. Its source has further ones.
const KEYS: [&str; 10] = [
    "name", "about", "seed", "seeds", "policies", "fault", "churn", "expect", "sim", "drain",
];

impl Scenario {
    fn read(root: Table<'_>, text: &str, base: &Path) -> Result<Self, ScenarioError> {
        let only = |own: &[&str]| root.clone().only(&[&KEYS, own].concat());
        let source = if root.has("format") {
            Source::Snapshot(Arc::new(Recorded::read(&only(&snapshot::KEYS)?, text)?))
        } else {
            Source::Synthetic(Box::new(Synthetic::read(&only(&synthetic::KEYS)?, base)?))
        };
        let text = |key: &str, default| {
            let text = root.get(key).map(|value| value.text("a string"));
            text.unwrap_or(Ok(default)).map(str::to_owned)
        };
        let policies = root
            .get("policies")
            .map_or(Ok(Vec::new()), |value| value.texts("the name of a policy"))?;
        Ok(Self {
            name: text("name", "snapshot")?,
            about: text("about", "")?,
            seeds: seeds(&root)?,
            policies,
            source,
            faults: fault::read(&root)?,
            churn: Churn::read(&root, base)?,
            drains: DrainSpec::read(&root)?,
            expect: Expect::read(&root)?,
            settings: Settings::read(&root)?,
        })
    }

    /// The real cluster in which the scenario begins, if it is a snapshot.
    pub(crate) fn snapshot(&self) -> Option<&Recorded> {
        match &self.source {
            Source::Synthetic(_) => None,
            Source::Snapshot(recorded) => Some(recorded),
        }
    }

    /// Refuses a snapshot, for a command or an option that needs generated machines and jobs.
    pub fn refuse_snapshot(&self, user: &str) -> Result<(), ScenarioError> {
        self.synthetic(user).map(|_| ())
    }

    fn synthetic(&self, user: &str) -> Result<&Synthetic, ScenarioError> {
        match &self.source {
            Source::Synthetic(synthetic) => Ok(synthetic),
            Source::Snapshot(recorded) => Err(recorded.at.error(
                format!("`{user}` does not support snapshots"),
                "use a scenario with `[cluster]` and `[workload]`",
            )),
        }
    }

    /// Returns the scenario's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the scenario's description, which may be empty.
    pub fn about(&self) -> &str {
        &self.about
    }

    /// The policies to compare; empty if the scenario names none.
    pub fn policies(&self) -> impl Iterator<Item = &str> {
        self.policies.iter().map(|(_, name)| name.as_str())
    }

    /// Validates the policy names with `known`. Its error must have the form `problem; remedy`.
    ///
    /// # Errors
    ///
    /// Returns the first name that `known` rejects, with its location.
    pub fn check_policies(
        &self,
        known: impl Fn(&str) -> Result<(), String>,
    ) -> Result<(), ScenarioError> {
        for (at, name) in &self.policies {
            if let Err(why) = known(name) {
                let (problem, remedy) = why
                    .split_once("; ")
                    .unwrap_or((why.as_str(), "specify an existing policy"));
                return Err(at.error(problem, remedy));
            }
        }
        Ok(())
    }

    /// Whether the scenario has projects, drains or options of jobs, which only the production engine supports.
    pub fn uses_sharing(&self) -> bool {
        match &self.source {
            Source::Synthetic(it) => it.uses_sharing() || !self.drains.is_empty(),
            Source::Snapshot(_) => true,
        }
    }

    /// The seeds to run, one after the other.
    pub fn seeds(&self) -> RangeInclusive<u64> {
        self.seeds.clone()
    }

    /// Returns the expectations that a run must meet.
    pub const fn expect(&self) -> &Expect {
        &self.expect
    }

    /// Names of the groups of jobs, by [`crate::case::Job::group`].
    pub fn groups(&self) -> Vec<String> {
        match &self.source {
            Source::Synthetic(it) => it.workload.groups(),
            Source::Snapshot(_) => Vec::new(),
        }
    }

    /// Names of the zones, by [`crate::case::Machine::zone`].
    pub fn zones(&self) -> &[String] {
        match &self.source {
            Source::Synthetic(it) => &it.cluster.zones,
            Source::Snapshot(it) => &it.zones,
        }
    }

    /// Returns the number of machines in a case.
    pub fn nodes(&self) -> u32 {
        match &self.source {
            Source::Synthetic(it) => it.nodes.unwrap_or_else(|| it.cluster.size()),
            Source::Snapshot(it) => u32::try_from(it.replay.machines().count()).unwrap_or(u32::MAX),
        }
    }

    /// Returns the scenario scaled to `nodes` machines, keeping the proportions of its groups. A `load` is preserved,
    /// and a `rate` is not scaled.
    ///
    /// # Errors
    ///
    /// Fails if `nodes` is 0 or above [`MOST_MACHINES`], or if a fault names a machine that no longer exists.
    pub fn with_nodes(&self, nodes: u32) -> Result<Self, ScenarioError> {
        let mut synthetic = Box::new(self.synthetic("--nodes")?.clone());
        if nodes == 0 || nodes > MOST_MACHINES {
            return Err(synthetic.cluster.at().error(
                format!("invalid number of machines: {nodes}"),
                format!("specify 1 to {MOST_MACHINES} machines"),
            ));
        }
        synthetic.nodes = Some(nodes);
        let scenario = Self {
            source: Source::Synthetic(synthetic),
            ..self.clone()
        };
        let fleet = scenario.fleet(*scenario.seeds.start())?;
        scenario.check_faults(&fleet)?;
        Ok(scenario)
    }

    /// Generates the case for a seed. The same seed gives the same case on every machine.
    ///
    /// # Errors
    ///
    /// Fails on errors that only appear during generation: too many tasks, or a load that cannot be computed.
    pub fn case(&self, seed: u64) -> Result<Case, ScenarioError> {
        let fleet = self.fleet(seed)?;
        let (mut case, periods) = match &self.source {
            Source::Synthetic(it) => it.case(&fleet, seed)?,
            Source::Snapshot(it) => it.case(),
        };
        let (loss, until) = (case.network.loss, periods.submission);
        let faults = timeline::draw(&self.faults, &self.churn, &fleet, loss, seed, until)?;
        for drain in &self.drains {
            case.sim
                .sharing
                .drains
                .push(drain.resolve(&fleet.machines)?);
        }
        let last_fault = faults.last().map_or(Duration::ZERO, |fault| fault.at);
        let drain = self.settings.drain.unwrap_or(periods.drain);
        let end = until.max(last_fault).saturating_add(drain);
        Ok(Case {
            name: self.name.clone(),
            seed,
            end,
            measured_until: self.snapshot().map_or(case.measured_until, |_| end),
            machines: fleet.machines,
            faults,
            sim: SimSettings {
                treatment: case.sim.treatment,
                sharing: case.sim.sharing,
                ..self.settings.sim.clone()
            },
            ..case
        })
    }

    fn fleet(&self, seed: u64) -> Result<Fleet, ScenarioError> {
        match &self.source {
            Source::Synthetic(it) => it.fleet(seed, self.uses_sharing()),
            Source::Snapshot(it) => Ok(it.fleet()),
        }
    }

    fn check_faults(&self, fleet: &Fleet) -> Result<(), ScenarioError> {
        timeline::check(&self.faults, &self.churn, fleet)
    }
}

/// The periods of a workload.
struct Periods {
    /// Jobs arrive, and faults repeat, until this time.
    submission: Duration,
    /// The default of `sim.drain`.
    drain: Duration,
}

/// Reads the keys `seed` and `seeds`.
fn seeds(root: &Table<'_>) -> Result<RangeInclusive<u64>, ScenarioError> {
    const REMEDY: &str = "write two numbers, for example \"1..6\" for 1, 2, 3, 4, 5";
    match root.one_of(&["seed", "seeds"])? {
        None => Ok(1..=1),
        Some(("seed", value)) => {
            let seed = value.count(0, u64::from(u32::MAX))?;
            Ok(seed..=seed)
        }
        Some((_, value)) => {
            let text = value.text("two numbers, for example \"1..6\"")?;
            seed_range(text).ok_or_else(|| value.wrong("is not a range of seeds", REMEDY))
        }
    }
}
