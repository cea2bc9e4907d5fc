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
#[cfg(test)]
mod tests;
mod timeline;
pub(crate) mod truth;

use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use starling_placement::Capability;

use crate::case::{Case, EstimateSource, Network, Project, SimSettings};
use crate::truth::Truth;
use crate::workload::{Drawn, Scene, Workload};
use churn::Churn;
use cluster::{Cluster, Fleet};
use fault::FaultSpec;
use reader::Table;
use sharing::DrainSpec;
use truth::TruthSpec;

use settings::Settings;

pub use change::Change;
pub use cluster::MOST_MACHINES;
pub use error::{At, Complaint, FileLocation, ScenarioError};
#[allow(deprecated)]
pub use expect::BESIDES;
pub use expect::{Expect, Expectation, Op};
pub use starling_sim::cli::seed_range;

/// A parsed and validated scenario.
#[derive(Clone, Debug)]
pub struct Scenario {
    name: String,
    about: String,
    seeds: RangeInclusive<u64>,
    policies: Vec<(At, String)>,
    cluster: Cluster,
    /// Overrides the scenario's number of machines.
    nodes: Option<u32>,
    truth: TruthSpec,
    beliefs: EstimateSource,
    network: Network,
    gossip_period: Duration,
    workload: Workload,
    faults: Vec<FaultSpec>,
    churn: Churn,
    projects: Vec<Project>,
    drains: Vec<DrainSpec>,
    expect: Expect,
    settings: Settings,
}

/// Reads and validates a scenario file. Paths in it are relative to its directory.
///
/// # Errors
///
/// Fails if the scenario is invalid. The error names the file, line and key.
pub fn load(path: &Path) -> Result<Scenario, ScenarioError> {
    let file = path.display().to_string();
    let text = std::fs::read_to_string(path).map_err(|error| {
        let at = At {
            file: Arc::from(file.as_str()),
            line: 1,
            key: String::new(),
        };
        at.error(
            format!("cannot read the file: {error}"),
            "specify a scenario file, for example scenarios/three-pis.toml",
        )
    })?;
    parse(&text, &file, path.parent().unwrap_or_else(|| Path::new("")))
}

/// Parses and validates the text of a scenario. Errors refer to it as `file`, and paths in it are relative to `base`.
///
/// # Errors
///
/// As [`load`].
pub fn parse(text: &str, file: &str, base: &Path) -> Result<Scenario, ScenarioError> {
    let scenario = reader::with_root(text, file, |root| Scenario::read(root, base))?;
    // Check the names in faults against the generated machines.
    let fleet = scenario.fleet(*scenario.seeds.start())?;
    scenario.check_faults(&fleet)?;
    Ok(scenario)
}

const KEYS: [&str; 16] = [
    "name", "about", "seed", "seeds", "policies", "cluster", "truth", "beliefs", "network",
    "workload", "fault", "churn", "expect", "sim", "project", "drain",
];

impl Scenario {
    fn read(root: Table<'_>, base: &Path) -> Result<Self, ScenarioError> {
        let root = root.only(&KEYS)?;
        let text = |key: &str| {
            root.get(key)
                .map_or(Ok(""), |value| value.text("a string"))
                .map(str::to_owned)
        };
        let truth = TruthSpec::read(&root, base)?;
        let cluster = Cluster::read(&root, &truth, base)?;
        let (network, gossip_period) = network::read(&root, &cluster, base)?;
        let name = root.need("name", "a name, for example name = \"three Pis\"")?;
        let policies = root
            .get("policies")
            .map_or(Ok(Vec::new()), |value| value.texts("the name of a policy"))?;
        Ok(Self {
            name: name.text("a string")?.to_owned(),
            about: text("about")?,
            seeds: seeds(&root)?,
            policies,
            nodes: None,
            beliefs: truth::beliefs(&root)?,
            network,
            gossip_period,
            workload: Workload::read(&root, &truth.classes(), &cluster.platforms, base)?,
            faults: fault::read(&root)?,
            churn: Churn::read(&root, base)?,
            projects: sharing::projects(&root)?,
            drains: DrainSpec::read(&root)?,
            expect: Expect::read(&root)?,
            settings: Settings::read(&root)?,
            cluster,
            truth,
        })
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
                    .map_or((why.as_str(), "specify an existing policy"), |both| both);
                return Err(at.error(problem, remedy));
            }
        }
        Ok(())
    }

    /// Whether the scenario has projects, drains or options of jobs, which only the production engine supports.
    pub fn uses_sharing(&self) -> bool {
        !self.projects.is_empty() || !self.drains.is_empty() || self.workload.has_options()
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
        self.workload.groups()
    }

    /// Names of the zones, by [`crate::case::Machine::zone`].
    pub fn zones(&self) -> &[String] {
        &self.cluster.zones
    }

    /// Returns the number of machines in a case.
    pub fn nodes(&self) -> u32 {
        self.nodes.unwrap_or_else(|| self.cluster.size())
    }

    /// Returns the scenario scaled to `nodes` machines, keeping the proportions of its groups. A `load` is preserved,
    /// and a `rate` is not scaled.
    ///
    /// # Errors
    ///
    /// Fails if `nodes` is 0 or above [`MOST_MACHINES`], or if a fault names a machine that no longer exists.
    pub fn with_nodes(&self, nodes: u32) -> Result<Self, ScenarioError> {
        if nodes == 0 || nodes > MOST_MACHINES {
            return Err(self.cluster.at().error(
                format!("invalid number of machines: {nodes}"),
                format!("specify 1 to {MOST_MACHINES} machines"),
            ));
        }
        let scenario = Self {
            nodes: Some(nodes),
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
        let truth = self.truth.draw(seed, &self.cluster.platforms);
        let drawn = self.workload.draw(Scene {
            fleet: &fleet,
            truth: &truth,
            seed,
        })?;
        let faults = timeline::draw(
            &self.faults,
            &self.churn,
            &fleet,
            self.network.loss,
            seed,
            drawn.submitted_until,
        )?;
        let last_fault = faults.last().map_or(Duration::ZERO, |fault| fault.at);
        let drain = self
            .settings
            .drain
            .unwrap_or_else(|| default_drain(&drawn, &truth));
        let mut sharing = drawn.sharing;
        sharing.projects.clone_from(&self.projects);
        for drain in &self.drains {
            sharing
                .drains
                .push(drain.resolve(&fleet.machines, &faults)?);
        }
        Ok(Case {
            name: self.name.clone(),
            seed,
            truth: Arc::new(truth),
            beliefs: self.beliefs,
            network: self.network.clone(),
            gossip_period: self.gossip_period,
            warmup: drawn.warmup,
            measured_until: drawn.measured_until,
            end: drawn.submitted_until.max(last_fault).saturating_add(drain),
            machines: fleet.machines,
            jobs: drawn.jobs,
            faults,
            sim: SimSettings {
                treatment: self.workload.treatment,
                sharing,
                ..self.settings.sim.clone()
            },
        })
    }

    fn fleet(&self, seed: u64) -> Result<Fleet, ScenarioError> {
        let mut fleet = self.cluster.draw(self.nodes, seed)?;
        let Capability { label, value, .. } = Capability::SHARING;
        for machine in fleet.machines.iter_mut().filter(|_| self.uses_sharing()) {
            machine.labels.push((label.to_owned(), value.to_owned()));
        }
        Ok(fleet)
    }

    fn check_faults(&self, fleet: &Fleet) -> Result<(), ScenarioError> {
        timeline::check(&self.faults, &self.churn, fleet)
    }
}

/// Returns 30 s plus half the submission period plus twice the longest task's duration at the lowest speed.
fn default_drain(drawn: &Drawn, truth: &Truth) -> Duration {
    let slowest = truth
        .speed
        .iter()
        .flatten()
        .copied()
        .filter(|speed| *speed > 0.0)
        .fold(1.0, f64::min);
    let longest = drawn.longest.as_secs_f64() / slowest * 2.0;
    let drain = 30.0 + drawn.submitted_until.as_secs_f64() / 2.0 + longest;
    amount::seconds(drain).unwrap_or(Duration::from_secs(86_400))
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

/// The former name of [`FileLocation`].
#[deprecated = "renamed to `FileLocation`"]
pub type Within = FileLocation;
