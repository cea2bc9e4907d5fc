//! Production engines in virtual time.

use std::sync::Arc;
use std::time::Duration;

use starling_engine::sizing::TargetStatus;
use starling_placement::sizing::Bounds;
use starling_placement::{Capability, Resources};
use starling_sim::load::Workload;
use starling_sorted::Order as _;
use starling_testnet::case::{Latency, Machine};
use starling_testnet::sim::{Options, World};
use starling_testnet::truth::Truth;
use starling_wire::{JobId, JobSpec, NodeId, PerformanceTarget, Sizing, Time};

/// Seconds from the placement of a task until it is ready.
pub(in crate::bench) const START: f64 = 10.0;
/// The factor by which gossip is slowed to shorten a run in which no node fails.
pub(super) const SLOW_GOSSIP: u32 = 5;
/// The range of `cpu = "auto"`, in millicores.
const AUTO_CPU: Bounds<u32> = Bounds::new(10, None);
/// Seconds for a cluster to form.
pub(in crate::bench) const FORMED: f64 = 30.0;

/// A truth with one class, and a platform for each speed.
pub(in crate::bench) fn platforms(speeds: &[f64]) -> Truth {
    Truth {
        platforms: (0..speeds.len()).map(|at| format!("p{at}")).collect(),
        speed: vec![speeds.to_vec()],
        ..Truth::uniform()
    }
}

/// The options of machines, each given by its platform and millicores. The first `ingresses` run an ingress.
pub(in crate::bench) fn options(
    truth: Truth,
    machines: impl IntoIterator<Item = (u16, u32)>,
    ingresses: usize,
) -> Options {
    let machine = |(at, (platform, cpu))| {
        let capacity = Resources {
            cpu,
            memory: 1 << 40,
            disk: 1 << 40,
        };
        // Names sort in the order of the machines.
        Machine::new(format!("n{at:04}"), platform, capacity)
    };
    let mut options = Options::new(0);
    options.machines = machines.into_iter().enumerate().map(machine).collect();
    options.truth = Arc::new(truth);
    options.acquaintances = 8;
    options.enable_sizing(ingresses);
    let Capability { label, value, .. } = Capability::DYNAMIC_PORTS;
    for machine in &mut options.machines {
        machine.labels.push((label.to_owned(), value.to_owned()));
    }
    options
}

/// A job with one task of one core. The replicas of a service have dynamic ports, so that they can share a node.
pub(in crate::bench) fn spec(workload: &Workload, name: &str) -> JobSpec {
    let mut spec = workload.spec(name, Duration::from_secs_f64(START));
    for published in &mut spec.publish {
        (published.port, spec.expose) = (0, vec![0]);
    }
    spec
}

/// Sizing settings with a target and a range of millicores.
pub(in crate::bench) fn sizing(target: PerformanceTarget, cpu: Bounds<u32>) -> Sizing {
    Sizing {
        target: Some(target),
        cpu: Some(cpu),
        ..Sizing::default()
    }
}

/// The sizing settings of a batch job that reports its progress and has `seconds` to finish.
pub(super) fn deadline(seconds: f64, cpu: Bounds<u32>) -> Sizing {
    let mut sizing = sizing(PerformanceTarget::Finish((seconds * 1e3) as u64), cpu);
    sizing.total = Some(1_000_000_000);
    sizing
}

/// The sizing settings of a service with at least two replicas, whose p95 should be below `seconds`.
pub(super) fn p95(seconds: f64) -> Sizing {
    let mut sizing = sizing(PerformanceTarget::P95((seconds * 1e6) as u64), AUTO_CPU);
    sizing.count = Some(Bounds::new(2, Some(64)));
    sizing
}

pub(super) fn seconds(time: Time) -> f64 {
    time.since(Time::ZERO).as_secs_f64()
}

/// A world whose cluster has formed.
pub(in crate::bench) struct Cluster {
    pub(in crate::bench) world: World,
    /// The nodes in the order of the machines.
    pub(in crate::bench) nodes: Vec<NodeId>,
}

impl Cluster {
    pub(in crate::bench) fn start(seed: u64, options: Options) -> Self {
        let mut world = World::new(seed, options.at_one_site());
        world.network.latency =
            Latency::Uniform(Duration::from_millis(2), Duration::from_millis(20));
        world.skip_durability_checks();
        let mut nodes = world.nodes();
        nodes.order_by_cached_key(|node| world.machines[node].fixed.name.clone());
        let mut cluster = Self { world, nodes };
        cluster.advance(FORMED);
        cluster
    }

    pub(in crate::bench) fn now(&self) -> f64 {
        seconds(self.world.now())
    }

    /// Runs until `to` seconds after the start of the world.
    pub(in crate::bench) fn advance(&mut self, to: f64) {
        let to = Time::ZERO + Duration::from_secs_f64(to);
        self.world.run_for(to.since(self.world.now()));
    }

    /// Submits a job to the machine `home`, counted cyclically.
    pub(in crate::bench) fn submit(&mut self, home: usize, spec: JobSpec) -> Result<JobId, String> {
        let (node, name) = (self.nodes[home % self.nodes.len()], spec.name.clone());
        let submitted = self.world.submit(node, spec);
        submitted.map_err(|error| format!("job {name} was refused: {error}"))
    }

    /// The acting owner's view of a job's target.
    pub(super) fn status(&self, job: JobId) -> Option<TargetStatus> {
        let mut engines = self
            .nodes
            .iter()
            .filter_map(|node| self.world.engine(*node));
        engines.find_map(|engine| engine.target_status(job))
    }

    /// Prints the acting owner's decisions after `since`.
    pub(super) fn print_decisions(&self, job: JobId, since: f64) {
        for (at, decision) in self.status(job).unwrap_or_default().decisions {
            if seconds(at) > since {
                eprintln!("    {:7.0} s  {decision}", seconds(at));
            }
        }
    }
}
