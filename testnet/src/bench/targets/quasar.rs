//! The large experiment of Delimitrou and Kozyrakis, "Quasar", ASPLOS 2014: 1,200 jobs arrive one per second at 200
//! machines of 14 types. The paper's programs are not available, so the jobs are generated.

use std::f64::consts::TAU;

use rand::RngExt;
use rand_chacha::ChaCha12Rng;
use starling_engine::Command;
use starling_placement::Priority;
use starling_placement::sizing::Bounds;
use starling_sim::load::{App, Minute, Program, Workload};
use starling_sorted::{Order as _, SortedMap};
use starling_testnet::truth::{Contention, Truth, log_normal};
use starling_wire::{JobId, JobSpec};

use super::Args;
use super::autoscalers::Hpa;
use super::cluster::{self, Cluster, seconds};
use super::inputs::{log_uniform, random};
use super::service::apps;
use super::table::{Bound, STARLING, Table, Unit, mean, share};

/// The cores of each type of machine.
const TYPES: [u32; 14] = [2, 4, 8, 16, 4, 8, 2, 8, 16, 4, 8, 4, 16, 8];
const CLASSES: usize = 20;
/// The classes of services, of batch jobs and of best-effort jobs.
const CLASS_RANGES: [std::ops::Range<usize>; 3] = [0..6, 6..17, 17..CLASSES];
const INGRESSES: usize = 2;
/// The share of all cores that services, batch jobs and best-effort jobs need under an ideal allocation. The paper's
/// workload then "uses almost all cores". At 1.25 times the ideal cost, the first two fill the cluster.
const DEMAND: [f64; 3] = [0.4, 0.4, 0.1];
/// The mean slowdown by interference that the ideal sizes allow for.
const SLOWDOWN: f64 = 1.1;
/// Seconds until every node knows all others, and the first job arrives. The gossip budget limits how fast 200 nodes meet.
const FORMED: f64 = 360.0;
/// Seconds during which jobs arrive. Services arrive in the first quarter, and run until the end.
const ARRIVALS: f64 = 1_200.0;
/// The range of a batch job's deadline, and of a best-effort job's run time, in seconds.
const DURATIONS: std::ops::Range<f64> = 120.0..480.0;
/// Seconds from the submission of a service until its requests begin.
const LEAD_TIME: f64 = 30.0;
/// The relative amplitude of a service's request rate, whose period is `ARRIVALS`.
const SWING: f64 = 0.3;
/// The greatest size of a batch task, and the greatest size of a replica with a fixed reservation, in cores.
const MAX_CORES: (f64, f64) = (8.0, 2.0);

enum Role {
    /// With its mean request rate, and the phase of its cycle.
    Service(App, f64, f64),
    /// With its deadline.
    Batch(Program, f64),
    BestEffort(Program),
}

struct Job {
    at: f64,
    class: usize,
    role: Role,
    tasks: u32,
    /// The cores per task that just meet the target on an average machine. For a service, at its peak.
    ideal: f64,
    /// The factor by which a user misjudges that size.
    error: f64,
    /// The bytes that it reads per second of work. They vary within a class as those of compressors do.
    input_rate: f64,
}

#[derive(Clone, Copy, PartialEq)]
enum Policy {
    Targets(Classes),
    /// Like `Informed`, but HPA scales the services at 60% of their CPU.
    Autoscaled,
    /// Batch jobs reserve 1.2 times the ideal size, and services the size for their peak.
    Informed,
    /// As the paper reports of a production cluster, 70% of the jobs reserve up to 10 times too much, and 20% up to 5
    /// times too little.
    Guessed,
}

/// The engines' knowledge of speeds and interference.
#[derive(Clone, Copy, PartialEq)]
enum Classes {
    Given,
    Learned,
    Off,
}

/// The cores of a replica with a fixed reservation: at most `most`, and no more than its workers can use.
fn replica_size(app: &App, most: f64) -> f64 {
    most.min(app.workers as f64 * app.cpu / (app.cpu + app.wait))
}

struct Experiment {
    seed: u64,
    truth: Truth,
    machines: Vec<(u16, u32)>,
    /// Ordered by arrival.
    jobs: Vec<Job>,
}

fn truth(rng: &mut ChaCha12Rng) -> Truth {
    let speeds: Vec<f64> = (0..TYPES.len())
        .map(|at| 1.0 - 0.5 * at as f64 / 13.0)
        .collect();
    let mut vectors = |most: f64| -> Vec<_> {
        (0..CLASSES)
            .map(|_| [0.0, 1.0, 1.0, 1.0].map(|used| used * most * rng.random::<f64>()))
            .collect()
    };
    Truth {
        contention: Contention::Vectors {
            sensitivity: vectors(1.0),
            pressure: vectors(0.04),
        },
        classes: (0..CLASSES).map(|at| format!("c{at}")).collect(),
        speed: (0..CLASSES)
            .map(|_| {
                speeds
                    .iter()
                    .map(|speed| speed * log_normal(0.1, rng))
                    .collect()
            })
            .collect(),
        ..cluster::platforms(&speeds)
    }
}

impl Experiment {
    fn draw(seed: u64, nodes: usize) -> Self {
        let rng = &mut random(seed, "quasar");
        let machines = (0..)
            .zip(TYPES.map(|cores| cores * 1_000))
            .take(TYPES.len())
            .cycle()
            .take(nodes);
        let mut it = Self {
            seed,
            truth: truth(rng),
            machines: machines.collect(),
            jobs: Vec::new(),
        };
        // Of 12 jobs, one is a service, nine are batch jobs and two are best-effort.
        let (count, duration) = (
            6.0 * nodes as f64,
            f64::midpoint(DURATIONS.start, DURATIONS.end),
        );
        let running = [
            count / 12.0,
            count * 0.75 * duration / ARRIVALS,
            count / 6.0 * duration / ARRIVALS,
        ];
        for at in 0..6 * nodes {
            let kind = [0, 2, 2].get(at % 12).copied().unwrap_or(1);
            let cores = DEMAND[kind] * it.cores() / running[kind] * rng.random_range(0.5..1.5);
            it.jobs.push(it.job(kind, cores, rng));
        }
        it.jobs.order_by(|a, b| a.at.total_cmp(&b.at));
        it
    }

    fn cores(&self) -> f64 {
        self.machines
            .iter()
            .map(|(_, cpu)| f64::from(*cpu) / 1e3)
            .sum()
    }

    /// Draws a job that ideally needs `cores` on average. `kind` is an index into [`DEMAND`].
    fn job(&self, kind: usize, cores: f64, rng: &mut ChaCha12Rng) -> Job {
        let class = rng.random_range(CLASS_RANGES[kind].clone());
        let capacity = |(platform, cpu): &(u16, u32)| {
            self.truth.alone(class as u16, *platform) * f64::from(*cpu) / 1e3
        };
        let speed = self.machines.iter().map(capacity).sum::<f64>() / self.cores() / SLOWDOWN;
        let duration = rng.random_range(DURATIONS);
        let (role, tasks, total) = match kind {
            0 => {
                // Square-root staffing: capacity = load + 1.5 sqrt(load).
                let load = ((0.5625 + cores * speed).sqrt() - 0.75).powi(2);
                let highest = load * (1.0 + SWING);
                let total = (highest + 1.5 * highest.sqrt()) / speed;
                let app = apps()[class % 3].1;
                let (rate, tasks) = (load / app.cpu, (total / MAX_CORES.1).ceil().max(2.0));
                (Role::Service(app, rate, rng.random()), tasks, total)
            }
            1 => {
                let tasks = f64::from(rng.random_range(1..=3));
                let mut program = Program::amdahl(log_uniform(0.02, 0.2, rng), MAX_CORES.0, 1.0);
                program.work = vec![program.speed(cores / tasks) * speed * duration];
                (Role::Batch(program, duration), tasks, cores)
            }
            _ => (
                Role::BestEffort(Program::linear(1.0, speed * duration)),
                cores.round().max(1.0),
                cores.round().max(1.0),
            ),
        };
        Job {
            at: FORMED + rng.random::<f64>() * if kind == 0 { ARRIVALS / 4.0 } else { ARRIVALS },
            class,
            role,
            tasks: tasks as u32,
            ideal: total / tasks,
            input_rate: 2e6 * log_normal(0.3, rng),
            error: match rng.random_range(0..10) {
                0 => 1.0,
                1 | 2 => log_uniform(0.2, 1.0, rng),
                _ => log_uniform(1.0, 10.0, rng),
            },
        }
    }

    fn spec(&self, job: &Job, name: &str, policy: Policy) -> (JobSpec, Workload) {
        let mut workload = match &job.role {
            Role::Service(app, ..) => Workload::requests(*app, 0.0),
            Role::Batch(program, _) | Role::BestEffort(program) => {
                Workload::compute(program.clone())
            }
        };
        (workload.can_burst, workload.input_rate) = (true, job.input_rate);
        let mut spec = cluster::spec(&workload, name);
        spec.class.clone_from(&self.truth.classes[job.class]);
        let factor = if policy == Policy::Guessed {
            job.error
        } else {
            1.0
        };
        let millicores = |cores: f64| (cores * 1e3).ceil() as u32;
        match (&job.role, policy) {
            (Role::BestEffort(_), _) => {
                (spec.count, spec.need.cpu) = (job.tasks, 1_000);
                spec.sharing.priority = Some(Priority::BestEffort);
            }
            (Role::Service(app, ..), Policy::Targets(_)) => {
                spec.set_sizing(cluster::p95(app.slow_after))
            }
            (Role::Service(app, ..), Policy::Autoscaled) => {
                (spec.count, spec.need.cpu) = (2, millicores(replica_size(app, 1.0)))
            }
            (Role::Service(app, ..), _) => {
                let total = job.ideal * f64::from(job.tasks) * factor;
                let tasks = (total / replica_size(app, MAX_CORES.1)).ceil().max(2.0);
                (spec.count, spec.need.cpu) = (tasks as u32, millicores(total / tasks));
            }
            (Role::Batch(_, deadline), Policy::Targets(_)) => {
                spec.count = job.tasks;
                spec.set_sizing(cluster::deadline(
                    *deadline,
                    Bounds::new(100, Some(millicores(MAX_CORES.0))),
                ));
                spec.sizing.total = None;
            }
            (Role::Batch(..), _) => {
                let factor = if policy == Policy::Guessed {
                    factor
                } else {
                    1.2
                };
                (spec.count, spec.need.cpu) =
                    (job.tasks, millicores((job.ideal * factor).min(MAX_CORES.0)));
            }
        }
        (spec, workload)
    }

    /// The core-seconds so far that jobs with a target reserved and used, and that best-effort jobs used.
    fn usage(&self, cluster: &Cluster, submitted: usize) -> [f64; 3] {
        let mut sums = [0.0; 3];
        for (at, job) in self.jobs.iter().enumerate().take(submitted) {
            let load = cluster.world.load(&name(at));
            match job.role {
                Role::BestEffort(_) => sums[2] += load.used,
                _ => (sums[0], sums[1]) = (sums[0] + load.reserved, sums[1] + load.used),
            }
        }
        sums
    }

    /// Runs one period of HPA for each service. `scalers` also has the used and the reserved core-seconds before it.
    fn autoscale(
        &self,
        cluster: &mut Cluster,
        submitted: &[(JobId, f64)],
        scalers: &mut SortedMap<usize, (Hpa, f64, f64)>,
    ) {
        let all = self.jobs.iter().zip(submitted).enumerate();
        for (at, (_, &(job, _))) in
            all.filter(|(_, (job, _))| matches!(job.role, Role::Service(..)))
        {
            let (hpa, used, reserved) = scalers
                .entry(at)
                .or_insert_with(|| (Hpa::new(0.6, 1.0), 0.0, 0.0));
            let (load, before) = (cluster.world.load(&name(at)), hpa.count);
            if load.reserved > *reserved {
                hpa.scale(
                    (load.used - *used) / (load.reserved - *reserved),
                    load.sizes.len(),
                );
            }
            (*used, *reserved) = (load.used, load.reserved);
            if hpa.count != before {
                cluster.world.command(
                    cluster.nodes[at % cluster.nodes.len()],
                    Command::Scale {
                        job,
                        count: hpa.count as u32,
                    },
                );
            }
        }
    }

    fn run(&self, policy: Policy, args: &Args) -> Result<[f64; 7], String> {
        let mut options =
            cluster::options(self.truth.clone(), self.machines.iter().copied(), INGRESSES);
        let has_targets = matches!(policy, Policy::Targets(_));
        if policy == Policy::Targets(Classes::Given) {
            // Quasar profiles each job before it places it, with about this error.
            options.know_classes(0.08, self.seed);
        } else if policy != Policy::Targets(Classes::Learned) {
            (
                options.config.policy.classes,
                options.config.policy.contention,
            ) = (false, false);
        }
        let mut cluster = Cluster::start(self.seed, options);
        while !cluster.world.is_formed() && cluster.now() < FORMED {
            cluster.advance(cluster.now() + 10.0);
        }
        let formed = cluster.now();
        cluster.advance(FORMED);
        if !cluster.world.is_formed() {
            return Err(format!("the cluster did not form in {FORMED} s"));
        }
        let steady = [FORMED + DURATIONS.end, FORMED + ARRIVALS];
        let (mut submitted, mut usage): (Vec<(JobId, f64)>, _) = (Vec::new(), Vec::new());
        let mut scalers = SortedMap::new();
        for second in FORMED as u32..(steady[1] + 1.25 * DURATIONS.end) as u32 {
            let now = f64::from(second);
            while let Some(job) = self
                .jobs
                .get(submitted.len())
                .filter(|job| job.at < now + 1.0)
            {
                let (at, since) = (submitted.len(), cluster.now());
                let (spec, workload) = self.spec(job, &name(at), policy);
                cluster.world.set_workload(&name(at), workload);
                submitted.push((cluster.submit(at, spec)?, since));
            }
            for (at, job) in self.jobs.iter().enumerate().take(if second % 10 == 0 {
                submitted.len()
            } else {
                0
            }) {
                if let Role::Service(_, rate, phase) = job.role
                    && now >= job.at + LEAD_TIME
                {
                    let rate = rate * (1.0 + SWING * libm::sin(TAU * (phase + now / ARRIVALS)));
                    cluster
                        .world
                        .change_workload(&name(at), |workload| workload.rate = rate);
                }
            }
            if policy == Policy::Autoscaled && second % 15 == 0 {
                self.autoscale(&mut cluster, &submitted, &mut scalers);
            }
            if steady.contains(&now) {
                usage.push(self.usage(&cluster, submitted.len()));
            }
            cluster.advance(now + 1.0);
            cluster.world.events.clear();
        }
        let (mut services, mut batches) = (Vec::new(), Vec::new());
        for (at, (job, (id, since))) in self.jobs.iter().zip(submitted).enumerate() {
            let load = cluster.world.load(&name(at));
            let (list, performance) = match job.role {
                Role::Service(..) => {
                    let minutes = load.minutes.iter().take((steady[1] / 60.0) as usize);
                    (
                        &mut services,
                        share(minutes.filter(|it| it.requests > 0).map(Minute::is_met)),
                    )
                }
                // An unfinished job counts as nothing for Starling, and as just finished for the baselines.
                Role::Batch(_, deadline) if load.finished.len() < job.tasks as usize => (
                    &mut batches,
                    f64::from(!has_targets) * deadline / (cluster.now() - since),
                ),
                Role::Batch(_, deadline) => {
                    let end = load
                        .finished
                        .iter()
                        .map(|(_, end)| seconds(*end))
                        .fold(0.0, f64::max);
                    (&mut batches, deadline / (end - since))
                }
                Role::BestEffort(_) => continue,
            };
            list.push(if performance > 1.0 { 1.0 } else { performance });
            if args.verbose && has_targets && performance < 1.0 {
                let kind = if let Role::Batch(_, deadline) = job.role {
                    format!("due in {deadline:.0} s")
                } else {
                    "service".to_owned()
                };
                eprintln!(
                    "  job{at} at {since:.0} s, {kind}: performance {performance:.2}, ideal {} x {:.1} cores, {:.0} core-seconds, {} starts",
                    job.tasks, job.ideal, load.reserved, load.starts,
                );
                cluster.print_decisions(id, 0.0);
            }
        }
        let all = || services.iter().chain(&batches).copied();
        let [reserved, used, best_effort] = [0, 1, 2]
            .map(|at| (usage[1][at] - usage[0][at]) / (steady[1] - steady[0]) / self.cores());
        let by_kind = [&services, &batches].map(|list| mean(list.iter().copied()));
        let met = share(all().map(|it| it >= 1.0));
        let [performance, jobs, cpu] = [mean(all()), met, used + best_effort].map(|it| 100.0 * it);
        eprintln!(
            "  seed {}: formed in {formed:.0} s, performance {performance:.2}%, jobs met {jobs:.1}%, CPU used {cpu:.1}%",
            self.seed
        );
        Ok([
            mean(all()),
            by_kind[0],
            by_kind[1],
            met,
            used + best_effort,
            used,
            reserved,
        ])
    }
}

fn name(at: usize) -> String {
    format!("job{at}")
}

/// A job's performance is at most 100%. For a batch job it is the time allowed divided by the time taken. For a service
/// it is the share of minutes in which its target was met.
pub(super) fn measure(args: &Args) -> Result<Table, String> {
    let mut table = Table::new(&[
        ("performance", Unit::Fraction),
        ("services", Unit::Fraction),
        ("batch", Unit::Fraction),
        ("jobs met", Unit::Fraction),
        ("CPU used", Unit::Fraction),
        ("without best-effort", Unit::Fraction),
        ("reserved", Unit::Fraction),
    ]);
    let nodes = args.by_size(200, 28);
    let (case, experiments) = (
        format!("{nodes} machines"),
        args.seeds(1).map(|seed| Experiment::draw(seed, nodes)),
    );
    let experiments: Vec<_> = experiments.collect();
    // Reservations overload the cluster, which is slow to simulate, so they come last.
    for (name, policy) in [
        (STARLING, Policy::Targets(Classes::Learned)),
        ("starling, classes given", Policy::Targets(Classes::Given)),
        ("starling, classes off", Policy::Targets(Classes::Off)),
        ("HPA, and informed batch jobs", Policy::Autoscaled),
        ("informed reservations, least loaded", Policy::Informed),
        ("guessed reservations, least loaded", Policy::Guessed),
    ] {
        if name == STARLING || !args.no_baselines {
            eprintln!("{name}");
            let runs: Result<Vec<_>, _> =
                experiments.iter().map(|it| it.run(policy, args)).collect();
            table.add_runs(&case, name, &runs?);
        }
    }
    table.notes.push(
        "`starling` learns its classes from a cold start; no job reports progress".to_owned(),
    );
    table.aim(&[&case], 0, Bound::AtLeast(0.95));
    table.aim(&[&case], 4, Bound::AtLeast(0.62));
    Ok(table)
}
