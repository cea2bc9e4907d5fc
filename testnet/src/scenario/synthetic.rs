//! Machines, a network and jobs that are generated from a scenario's description.

use std::path::Path;
use std::time::Duration;

use starling_placement::Capability;

use super::cluster::{Cluster, Fleet};
use super::reader::Table;
use super::truth::{self, TruthSpec};
use super::{Periods, ScenarioError, amount, network, sharing};
use crate::case::{Case, EstimateSource, Network, Project};
use crate::truth::Truth;
use crate::workload::{Drawn, Scene, Workload};

pub(super) const KEYS: [&str; 6] = [
    "cluster", "truth", "beliefs", "network", "workload", "project",
];

#[derive(Clone, Debug)]
pub(super) struct Synthetic {
    pub(super) cluster: Cluster,
    /// Overrides the scenario's number of machines.
    pub(super) nodes: Option<u32>,
    truth: TruthSpec,
    beliefs: EstimateSource,
    network: Network,
    gossip_period: Duration,
    pub(super) workload: Workload,
    projects: Vec<Project>,
}

impl Synthetic {
    pub(super) fn read(root: &Table<'_>, base: &Path) -> Result<Self, ScenarioError> {
        let truth = TruthSpec::read(root, base)?;
        let cluster = Cluster::read(root, &truth, base)?;
        let (network, gossip_period) = network::read(root, &cluster, base)?;
        root.need("name", "a name, for example name = \"three Pis\"")?;
        Ok(Self {
            nodes: None,
            beliefs: truth::beliefs(root)?,
            network,
            gossip_period,
            workload: Workload::read(root, &truth.classes(), &cluster.platforms, base)?,
            projects: sharing::projects(root)?,
            cluster,
            truth,
        })
    }

    pub(super) fn uses_sharing(&self) -> bool {
        !self.projects.is_empty() || self.workload.has_options()
    }

    pub(super) fn fleet(&self, seed: u64, uses_sharing: bool) -> Result<Fleet, ScenarioError> {
        let mut fleet = self.cluster.draw(self.nodes, seed)?;
        let Capability { label, value, .. } = Capability::SHARING;
        for machine in fleet.machines.iter_mut().filter(|_| uses_sharing) {
            machine.labels.push((label.to_owned(), value.to_owned()));
        }
        Ok(fleet)
    }

    /// A case without machines and faults.
    pub(super) fn case(&self, fleet: &Fleet, seed: u64) -> Result<(Case, Periods), ScenarioError> {
        let truth = self.truth.draw(seed, &self.cluster.platforms);
        let drawn = self.workload.draw(Scene {
            fleet,
            truth: &truth,
            seed,
        })?;
        let periods = Periods {
            submission: drawn.submitted_until,
            drain: default_drain(&drawn, &truth),
        };
        let mut case = Case {
            beliefs: self.beliefs,
            network: self.network.clone(),
            gossip_period: self.gossip_period,
            warmup: drawn.warmup,
            measured_until: drawn.measured_until,
            jobs: drawn.jobs,
            ..Case::empty(truth)
        };
        (case.sim.treatment, case.sim.sharing) = (self.workload.treatment, drawn.sharing);
        case.sim.sharing.projects.clone_from(&self.projects);
        Ok((case, periods))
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
