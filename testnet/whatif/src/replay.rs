//! A snapshot as the start of a scenario.

use std::fmt;
use std::time::Duration;

use starling_api::whatif::{Snapshot, SnapshotNode};
use starling_engine::Ranking;
use starling_placement::Policy;
use starling_sim::case::{self, Case, Machine, SERVICE};
use starling_sim::sim::{self, Finished, Watch};
use starling_wire::NodeId;

use crate::cluster::{Cluster, Job, ZONE_LABEL};
use crate::trial::Trial;
use crate::{Invalid, boot};

/// A validated snapshot, on which cases run. Unlike a prediction, a run skips no part of a long wait.
pub struct Replay {
    cluster: Cluster,
    /// In the order of the snapshot.
    nodes: Vec<NodeId>,
}

impl fmt::Debug for Replay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Replay").field(&self.nodes).finish()
    }
}

impl Replay {
    pub fn new(snapshot: &Snapshot) -> Result<Self, Invalid> {
        let cluster = Cluster::read(snapshot)?;
        let nodes = snapshot
            .nodes
            .iter()
            .filter_map(|it| cluster.find(&it.name));
        let nodes = nodes.collect();
        Ok(Self { cluster, nodes })
    }

    /// The machines of a case, each with its zone and its site.
    pub fn machines(&self) -> impl Iterator<Item = (Machine, &str, &str)> {
        self.nodes.iter().map(|id| {
            let node: &SnapshotNode = &self.cluster.nodes[id].facts;
            let zone = node.labels.get(ZONE_LABEL).map_or("", String::as_str);
            (boot::machine(node), zone, node.site.as_str())
        })
    }

    fn simulated(&self) -> impl Iterator<Item = &Job> {
        self.cluster.jobs.iter().filter(|job| job.is_simulated())
    }

    /// The jobs of a case, each with its name.
    pub fn jobs(&self) -> impl Iterator<Item = (case::Job, &str)> {
        self.simulated().map(|job| {
            let of_case = case::Job {
                at: Duration::ZERO,
                home: 0,
                class: 0,
                group: 0,
                need: job.spec.need,
                tasks: vec![SERVICE; job.spec.count as usize],
            };
            (of_case, job.label.as_str())
        })
    }

    /// Runs a case that has these machines and jobs. Also returns a warning if tasks moved before the case began.
    pub fn run(
        &self,
        case: &Case,
        name: &str,
        (policy, ranking): (Policy, Option<Ranking>),
        watch: Watch<'_>,
    ) -> (Finished, Option<String>) {
        let mut world = boot::world(&self.cluster, case.seed, sim::config(case, policy));
        world.set_ranking(ranking);
        let mut trial = Trial::begin(&self.cluster, world, case.seed);
        trial.allow_copies(true);
        let (drift, jobs) = (
            trial.drift(),
            Vec::from_iter(self.simulated().map(|it| it.id)),
        );
        let finished = sim::resume(trial.world, (&self.nodes, &jobs), case, name, watch);
        (finished, drift)
    }
}
