//! The experiment in virtual time. Each machine has four cores and one replica of a service.

use starling_placement::Priority;
use starling_placement::sizing::{Bounds, millis};
use starling_sim::load::{App, Kind, Program, Workload};
use starling_wire::PerformanceTarget;

use super::{BenchError, PEAK, PERIOD, Period, Policy, Run, STEP_PERIODS, schedule};
use crate::bench::targets::cluster::{Cluster, FORMED, START, options, platforms, sizing, spec};

const CORES: f64 = 4.0;
/// Each service and the CPU seconds of its requests. Their target is ten times that.
const SERVICES: [(&str, f64); 3] = [("web", 0.05), ("db", 0.08), ("cache", 0.03)];
const TARGET_FACTOR: f64 = 10.0;
/// Each queue, the CPU seconds of its items, and the seconds that an item adds to the requests on its machine.
const QUEUES: [(&str, f64, f64); 3] = [
    ("compile", 3.0, 0.0),
    ("compress", 6.0, 0.0),
    ("write", 2.0, 0.02),
];
/// The cores that one item reserves and uses.
const ITEM_CORES: f64 = 0.5;
const ITEMS_PER_MACHINE: u32 = 150;
/// The periods at the lowest load before the first that is judged.
const WARM_UP: usize = 9;

fn replicas(machines: u32) -> u32 {
    machines / SERVICES.len() as u32
}

fn start(machines: u32, policy: Policy, seed: u64) -> Result<Cluster, String> {
    let machines = replicas(machines) * SERVICES.len() as u32;
    let mut options = options(
        platforms(&[1.0]),
        (0..machines).map(|_| (0, millis(CORES))),
        2,
    );
    options.config.has_guard = policy == Policy::Guard;
    let mut cluster = Cluster::start(seed, options);
    for (at, (name, cost)) in SERVICES.into_iter().enumerate() {
        let mut app = App::new(cost, 0.0, 64, TARGET_FACTOR * cost);
        app.recorded_seconds = 1.0;
        let mut workload = Workload::requests(app, 0.0);
        workload.can_burst = true;
        let mut spec = spec(&workload, name);
        spec.count = replicas(machines);
        spec.sharing.apart = SERVICES.map(|(name, _)| name.to_owned()).into();
        if policy.allowance(0.0).is_none() {
            let target = PerformanceTarget::P95((1e6 * app.slow_after) as u64);
            spec.set_sizing(sizing(target, Bounds::new(10, None)));
        } else {
            spec.need.cpu = millis(PEAK * CORES);
        }
        cluster.world.set_workload(name, workload);
        cluster.submit(at, spec)?;
    }
    cluster.advance(FORMED + 2.0 * START);
    for (at, (name, seconds, disk_wait)) in QUEUES.into_iter().enumerate() {
        let mut program = Program::linear(ITEM_CORES, 0.0);
        program.work = [0.7, 1.0, 1.3].map(|factor| factor * seconds).into();
        let mut workload = Workload::compute(program);
        (workload.disk_wait, workload.io_rate) = (disk_wait, 20 << 20);
        let mut spec = spec(&workload, name);
        (spec.count, spec.need.cpu) = (ITEMS_PER_MACHINE * machines, millis(ITEM_CORES));
        if policy.allowance(0.0).is_some() {
            // They fill each machine, and `set_load` confines them.
            spec.sharing.priority = Some(Priority::BestEffort);
        }
        cluster.world.set_workload(name, workload);
        if policy != Policy::Alone {
            cluster.submit(SERVICES.len() + at, spec)?;
        }
    }
    Ok(cluster)
}

/// Sets the rates of the services, and divides a rival's allowance among the items that run.
fn set_load(cluster: &mut Cluster, policy: Policy, load: f64) {
    let (world, cores) = (&mut cluster.world, CORES * cluster.nodes.len() as f64);
    for (name, cost) in SERVICES {
        let rate = load * cores / SERVICES.len() as f64 / cost;
        world.change_workload(name, |workload| workload.rate = rate);
    }
    let Some(allowance) = policy.allowance(load) else {
        return;
    };
    let items: usize = QUEUES
        .iter()
        .map(|(name, ..)| world.load(name).sizes.len())
        .sum();
    let each = (allowance * cores / items.max(1) as f64).min(ITEM_CORES);
    for (name, _, disk_wait) in QUEUES {
        world.change_workload(name, |workload| {
            workload.disk_wait = disk_wait * each / ITEM_CORES;
            if let Kind::Compute(program) = &mut workload.kind {
                program.curve = vec![(each, each)];
            }
        });
    }
}

/// The share of slow requests among those that arrived at a service in some seconds.
fn slow_share(cluster: &Cluster, name: &str, from: usize, seconds: usize) -> f64 {
    let load = cluster.world.load(name);
    let records = || load.minutes.iter().skip(from).take(seconds);
    let requests: u64 = records().map(|record| record.requests).sum();
    records().map(|record| record.slow).sum::<u64>() as f64 / requests.max(1) as f64
}

pub(super) fn run(machines: u32, policy: Policy, seed: u64) -> Result<Run, BenchError> {
    let mut cluster = start(machines, policy, seed).map_err(BenchError::Wrong)?;
    let loads = [vec![schedule()[0]; WARM_UP], schedule()].concat();
    let (origin, length) = (cluster.now() as usize, PERIOD as usize);
    let mut readings = Vec::new();
    for load in &loads {
        for _ in 0..PERIOD {
            set_load(&mut cluster, policy, *load);
            cluster.advance(cluster.now() + 1.0);
        }
        let used = |name: &str| cluster.world.load(name).used;
        let served: f64 = SERVICES.iter().map(|(name, ..)| used(name)).sum();
        readings.push((
            served,
            QUEUES.iter().map(|(name, ..)| used(name)).sum::<f64>(),
        ));
    }
    // The last requests are answered.
    cluster.advance(cluster.now() + f64::from(PERIOD));
    let capacity = CORES * cluster.nodes.len() as f64 * f64::from(PERIOD);
    let periods = (WARM_UP..loads.len()).map(|at| {
        let served = readings[at].0 - readings[at - 1].0;
        // The model takes CPU from batch tasks a second after the services have used it.
        let work = (readings[at].1 - readings[at - 1].1).min(capacity - served);
        let slow =
            SERVICES.map(|(name, _)| slow_share(&cluster, name, origin + at * length, length));
        Period {
            used: (served + work) / capacity,
            work: work / capacity,
            slow: slow.into(),
        }
    });
    let absorbed = |name: &str, rise: usize| {
        let holds = |delay: &usize| {
            let slow =
                |seconds| slow_share(&cluster, name, origin + rise * length + delay, seconds);
            slow(1) <= 0.05 && slow(5) <= 0.05
        };
        let step = STEP_PERIODS * length;
        (0..step - 4).find(holds).unwrap_or(step) as f64
    };
    let rises = (1..loads.len()).filter(|at| loads[*at] > loads[at - 1]);
    let delays = rises.flat_map(|rise| SERVICES.map(|(name, _)| absorbed(name, rise)));
    Ok(Run {
        periods: periods.collect(),
        absorbed: delays.fold(0.0, f64::max),
    })
}
