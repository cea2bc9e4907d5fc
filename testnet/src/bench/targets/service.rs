//! A service with a `p95` target on 16 nodes of three speeds. Every policy gets the same requests and disturbances.

use rand::RngExt;
use starling_sim::load::{App, Drift, Kind, Minute, Workload};

use super::Args;
use super::autoscalers::{Calibration, Hpa, Oracle, serve, tuned_hpa, tuned_knative};
use super::cluster::{self, Cluster, SLOW_GOSSIP};
use super::inputs::{Loads, interpolate, peak, random};
use super::table::{Bound, STARLING, Table, Unit, mean, share};

/// Seconds for which the request rate is constant.
pub(super) const TICK: f64 = 2.0;
pub(super) const TICKS_PER_MINUTE: usize = 30;
/// The relative speed of each platform, and the platform of each node.
const SPEEDS: [f64; 3] = [1.0, 0.8, 0.6];
const PLATFORMS: [u16; 16] = [0, 0, 1, 1, 1, 1, 2, 2, 2, 2, 2, 2, 2, 2, 2, 2];
/// The highest rate of every load, in requests per second.
pub(super) const PEAK: f64 = 40.0;
/// Minutes at the start of a run that are not judged. The first has no requests.
const WARM_UP: usize = 11;
/// The minute in which a fault begins.
const FAULT_MINUTE: usize = 30;
/// Minutes for which the database is slow, and the seconds that it adds to each request.
const SLOW_DATABASE: (usize, f64) = (15, 1.5);
const NAME: &str = "web";
/// The share of minutes that every load must meet.
pub(super) const MINUTES_MET: f64 = 0.97;

/// The services by name. `tight` has a target of 2.2 times the p95 of an idle fast node. `loose` waits for a database.
/// `2 workers` cannot use more than half a core per task.
pub(super) fn apps() -> [(&'static str, App); 3] {
    [
        ("tight", App::new(0.25, 0.0, 16, 1.2)),
        ("loose", App::new(0.25, 0.5, 64, 3.0)),
        ("2 workers", App::new(0.125, 0.375, 2, 1.5)),
    ]
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The acting owner, which runs no task, loses power.
    OwnerKilled,
    /// The node on which the service has the most CPU loses power.
    NodeLost,
    /// Every request waits for longer than the target allows.
    SlowDatabase,
}

#[derive(Clone)]
pub(super) struct Node {
    /// Its usual speed.
    pub(super) speed: f64,
    pub(super) cores: u32,
    /// The factor by which interference changes its speed, for each minute.
    pub(super) drift: Vec<f64>,
}

/// The input of a run.
#[derive(Clone)]
pub(super) struct Case {
    pub(super) seed: u64,
    pub(super) app: App,
    /// The fastest come first.
    pub(super) nodes: Vec<Node>,
    /// Requests per second for each tick.
    pub(super) rates: Vec<f64>,
    /// The first minute that is judged. A fault begins then.
    pub(super) judged_from: usize,
    pub(super) fault: Option<Fault>,
    /// Whether `rates` are numbers of clients, each of which sends a request as soon as it has the last answer.
    pub(super) is_closed: bool,
}

impl Case {
    pub(super) fn new(seed: u64, app: &App, rates: &[f64]) -> Self {
        let rates = [&[0.0; TICKS_PER_MINUTE], rates].concat();
        let (rng, minutes) = (
            &mut random(seed, "nodes"),
            rates.len() / TICKS_PER_MINUTE + 1,
        );
        let node = |platform| Node {
            speed: SPEEDS[usize::from(platform)],
            cores: rng.random_range(2..=4),
            drift: Drift::new(rng.random(), 0.1, 10.0).take(minutes).collect(),
        };
        Self {
            seed,
            app: *app,
            nodes: PLATFORMS.map(node).into(),
            rates,
            judged_from: WARM_UP,
            fault: None,
            is_closed: false,
        }
    }

    pub(super) fn clients(&self, tick: usize) -> usize {
        if self.is_closed {
            self.rates[tick] as usize
        } else {
            0
        }
    }

    /// The part of a rate that arrives whatever the latency.
    pub(super) const fn open_rate(&self, rate: f64) -> f64 {
        if self.is_closed { 0.0 } else { rate }
    }

    /// Whether `fault` begins in this tick.
    pub(super) fn begins(&self, fault: Fault, tick: usize) -> bool {
        self.fault == Some(fault) && tick == self.judged_from * TICKS_PER_MINUTE
    }

    /// Seconds for which a request waits for the database in this tick.
    pub(super) fn wait(&self, tick: usize) -> f64 {
        let minutes = self.judged_from..self.judged_from + SLOW_DATABASE.0;
        let is_slow =
            self.fault == Some(Fault::SlowDatabase) && minutes.contains(&(tick / TICKS_PER_MINUTE));
        self.app.wait + f64::from(is_slow) * SLOW_DATABASE.1
    }
}

/// The result of a run, including its warm-up.
pub(super) struct Served {
    pub(super) minutes: Vec<Minute>,
    /// The reserved cores in each tick.
    pub(super) cores: Vec<f64>,
    /// Task starts after the warm-up.
    pub(super) starts: f64,
}

impl Served {
    fn minutes(&self, case: &Case) -> impl Iterator<Item = &Minute> + Clone {
        self.minutes
            .iter()
            .skip(case.judged_from)
            .filter(|minute| minute.requests > 0)
    }

    fn cores(&self, case: &Case) -> &[f64] {
        &self.cores[case.judged_from * TICKS_PER_MINUTE..]
    }

    /// The fraction of minutes in which the target was met.
    pub(super) fn met(&self, case: &Case) -> f64 {
        share(self.minutes(case).map(Minute::is_met))
    }

    /// The fraction of requests that were slow or failed.
    pub(super) fn slow(&self, case: &Case) -> f64 {
        let minutes = self.minutes(case);
        mean(minutes.clone().map(|it| it.slow as f64)) / mean(minutes.map(|it| it.requests as f64))
    }

    pub(super) fn core_hours(&self, case: &Case) -> f64 {
        self.cores(case).iter().sum::<f64>() * TICK / 3_600.0
    }
}

/// Runs a case on production engines. Two more machines run no tasks: the ingress, and the first acting owner.
fn starling(case: &Case, args: &Args) -> Result<Served, String> {
    const OWNER: usize = 1;
    let hosts = PLATFORMS
        .into_iter()
        .zip(case.nodes.iter().map(|node| node.cores * 1_000));
    let machines = [(2, 1), (2, 1)].into_iter().chain(hosts);
    let mut options = cluster::options(cluster::platforms(&SPEEDS), machines, 1);
    options.know_classes(0.1, case.seed);
    if case.fault.is_none() {
        options.slow_gossip(SLOW_GOSSIP);
    }
    let mut cluster = Cluster::start(case.seed, options);
    let mut workload = Workload::requests(case.app, 0.0);
    workload.seed = Some(case.seed);
    let mut spec = cluster::spec(&workload, NAME);
    spec.class
        .clone_from(&cluster::platforms(&SPEEDS).classes[0]);
    spec.set_sizing(cluster::p95(case.app.slow_after));
    cluster.world.set_workload(NAME, workload);
    let job = cluster.submit(OWNER, spec)?;
    let (mut cores, mut reserved, mut early_starts) = (Vec::new(), 0.0, 0);
    for (tick, rate) in case.rates.iter().enumerate() {
        let (minute, now) = (tick / TICKS_PER_MINUTE, tick as f64 * TICK);
        if tick % TICKS_PER_MINUTE == 0 {
            for (id, node) in cluster.nodes[OWNER + 1..].iter().zip(&case.nodes) {
                cluster.world.set_speed(*id, node.drift[minute]);
            }
            cluster.world.events.clear();
            if args.verbose && minute > 0 {
                describe(&cluster, job, minute - 1, case.rates[tick - 1]);
                cluster.print_decisions(job, now - 60.0);
            }
        }
        if case.begins(Fault::OwnerKilled, tick) {
            cluster.world.unplug(cluster.nodes[OWNER]);
        }
        if case.begins(Fault::NodeLost, tick) {
            let sizes = cluster.world.load(NAME).sizes;
            let cpu = |node| {
                sizes
                    .iter()
                    .filter(|it| it.1 == node)
                    .map(|it| it.2.cpu)
                    .sum::<u32>()
            };
            let busiest = sizes.iter().map(|it| it.1).max_by_key(|node| cpu(*node));
            cluster
                .world
                .unplug(busiest.ok_or("the service has no task")?);
        }
        cluster.world.change_workload(NAME, |workload| {
            (workload.rate, workload.clients) = (case.open_rate(*rate), case.clients(tick));
            if let Kind::Requests(app) = &mut workload.kind {
                app.wait = case.wait(tick);
            }
        });
        cluster.advance(now + TICK);
        let load = cluster.world.load(NAME);
        cores.push((load.reserved - std::mem::replace(&mut reserved, load.reserved)) / TICK);
        if minute < case.judged_from {
            early_starts = load.starts;
        }
    }
    let load = cluster.world.load(NAME);
    Ok(Served {
        minutes: load.minutes.to_vec(),
        cores,
        starts: (load.starts - early_starts).into(),
    })
}

/// Prints the outcome of a minute, and the state at its end. A task is shown as `CORES@NODE`.
fn describe(cluster: &Cluster, job: starling_wire::JobId, minute: usize, rate: f64) {
    let (load, status) = (
        cluster.world.load(NAME),
        cluster.status(job).unwrap_or_default(),
    );
    let counts = load.minutes.get(minute).copied().unwrap_or_default();
    let tasks = load.sizes.iter().map(|(_, node, size)| {
        let name = cluster.world.machines[node]
            .fixed
            .name
            .trim_start_matches(['n', '0']);
        format!("{:.1}@{name}", f64::from(size.cpu) / 1e3)
    });
    eprintln!(
        "  minute {minute} {}: {} of {} slow, {rate:.1}/s, {}, {:.2?}, tasks {}",
        if counts.is_met() { "met" } else { "MISSED" },
        counts.slow,
        counts.requests,
        status.state.word(),
        status.need.unwrap_or_default(),
        tasks.collect::<Vec<_>>().join(" "),
    );
}

/// Runs a case with the selected baselines and Starling. `oracle` adds the static size and the oracle, which is last.
fn compare(case: &Case, args: &Args, oracle: bool) -> Result<Vec<(&'static str, Served)>, String> {
    let calibration = oracle.then(|| Calibration::find(case));
    let mut runs = Vec::new();
    if !args.no_baselines {
        let fixed = calibration
            .iter()
            .map(|it| serve(case, &mut Oracle::fixed(it, peak(&case.rates))));
        runs.extend(fixed.map(|served| ("static, for the peak", served)));
        runs.push(("HPA 80%", serve(case, &mut Hpa::new(0.8, 1.0))));
        runs.push(("HPA 50%", serve(case, &mut Hpa::new(0.5, 1.0))));
        if case.fault.is_none() {
            runs.extend(tuned_hpa(case).map(|it| ("HPA, tuned", it)));
            runs.extend(tuned_knative(case).map(|it| ("Knative, tuned", it)));
        }
    }
    runs.push((STARLING, starling(case, args)?));
    runs.extend(calibration.map(|it| ("oracle", it.serve(case))));
    Ok(runs)
}

/// Adds the mean values of each policy over the cases of several seeds. `values` also receives the last result.
fn add_rows<const N: usize>(
    table: &mut Table,
    name: &str,
    cases: impl Iterator<Item = Case>,
    args: &Args,
    oracle: bool,
    values: impl Fn(&Case, &Served, &Served) -> [f64; N],
) -> Result<(), String> {
    let mut rows: Vec<(&str, Vec<[f64; N]>)> = Vec::new();
    for case in cases {
        let runs = compare(&case, args, oracle)?;
        rows.resize(runs.len(), ("", Vec::new()));
        for (row, (policy, served)) in rows.iter_mut().zip(&runs) {
            row.0 = policy;
            row.1.push(values(&case, served, &runs[runs.len() - 1].1));
        }
    }
    for (policy, runs) in rows {
        table.add_runs(name, policy, &runs);
    }
    Ok(())
}

/// Runs the three services through a load. `aims` are the minutes met and the relative cost of the two CPU-bound ones.
/// A load without them has no oracle.
fn measure(
    args: &Args,
    rates: &[f64],
    is_closed: bool,
    aims: Option<(f64, f64)>,
) -> Result<Table, String> {
    let mut table = Table::new(&[
        ("minutes met", Unit::Fraction),
        ("slow requests", Unit::Fraction),
        ("core-hours", Unit::Number),
        ("cost / oracle", Unit::Number),
        ("starts", Unit::Count),
    ]);
    let rates = &rates[..rates.len() / args.by_size(1, 2)];
    for (name, app) in apps().iter().filter(|(name, _)| args.selects(name)) {
        let cases = args.seeds(1).map(|seed| Case {
            is_closed,
            ..Case::new(seed, app, rates)
        });
        add_rows(
            &mut table,
            name,
            cases,
            args,
            aims.is_some(),
            |case, served, oracle| {
                let (met, hours) = (served.met(case), served.core_hours(case));
                [
                    met,
                    served.slow(case),
                    hours,
                    aims.map_or(f64::NAN, |_| hours / oracle.core_hours(case)),
                    served.starts,
                ]
            },
        )?;
        table.aim(&[name], 0, Bound::AtLeast(MINUTES_MET));
        if !args.no_baselines {
            table.aim_unbeaten(name, |policy| policy != "oracle", (0, 2));
        }
    }
    let Some(aims) = aims else {
        return Ok(table);
    };
    table.aim(&["tight", "loose"], 0, Bound::AtLeast(aims.0));
    table.aim(&["tight", "loose"], 3, Bound::AtMost(aims.1));
    table.aim(&["2 workers"], 3, Bound::AtMost(1.2));
    Ok(table)
}

/// The rate for each tick when the calls of each minute are played `pace` times as fast.
fn replay(calls: &[f64], pace: usize) -> Vec<f64> {
    let scale = PEAK / peak(calls);
    let points: Vec<_> = (0..)
        .zip(calls)
        .map(|(at, calls)| (f64::from(at), scale * calls))
        .collect();
    let ticks = (0..calls.len() * TICKS_PER_MINUTE).step_by(pace);
    ticks
        .map(|tick| interpolate(&points, tick as f64 * TICK / 60.0))
        .collect()
}

pub(super) fn day(args: &Args, loads: &Loads) -> Result<Table, String> {
    measure(args, &replay(&loads.day, 4), false, Some((0.99, 1.2)))
}

pub(super) fn steps(args: &Args) -> Result<Table, String> {
    let mut levels = [10, 10, 20, 10, 40, 20, 30, 10, 30, 40, 10, 20];
    if args.tune {
        levels.reverse();
    }
    let rates = levels.map(|level| [f64::from(level); 15 * TICKS_PER_MINUTE]);
    measure(args, rates.as_flattened(), false, Some((0.98, 1.25)))
}

pub(super) fn bursts(args: &Args, loads: &Loads) -> Result<Table, String> {
    measure(args, &replay(&loads.bursts, 1), false, Some((0.985, 1.25)))
}

pub(super) fn clients(args: &Args) -> Result<Table, String> {
    let clients = [4.0, 10.0, 20.0, 6.0, 12.0, 2.0].map(|it| [it; 20 * TICKS_PER_MINUTE]);
    measure(args, clients.as_flattened(), true, None)
}

pub(super) fn idle(args: &Args) -> Result<Table, String> {
    measure(args, &vec![0.05; 180 * TICKS_PER_MINUTE], false, None)
}

/// Runs `tight` at 20 requests per second for an hour, with a fault in the middle.
pub(super) fn faults(args: &Args) -> Result<Table, String> {
    let mut table = Table::new(&[
        ("minutes missed", Unit::Number),
        ("core-hours", Unit::Number),
        ("most cores", Unit::Number),
        ("most / usual cores", Unit::Number),
    ]);
    let faults = [
        ("no fault", None),
        ("owner killed", Some(Fault::OwnerKilled)),
        ("node lost", Some(Fault::NodeLost)),
        ("slow database", Some(Fault::SlowDatabase)),
    ];
    let (rates, [(_, app), ..]) = (
        vec![20.0; (2 * FAULT_MINUTE - 1) * TICKS_PER_MINUTE],
        apps(),
    );
    for (name, fault) in faults.into_iter().filter(|(name, _)| args.selects(name)) {
        let cases = args.seeds(args.by_size(3, 1)).map(|seed| Case {
            fault,
            judged_from: FAULT_MINUTE,
            ..Case::new(seed, &app, &rates)
        });
        add_rows(&mut table, name, cases, args, false, |case, served, _| {
            let missed = served
                .minutes(case)
                .filter(|minute| !minute.is_met())
                .count();
            let before = &served.cores[WARM_UP * TICKS_PER_MINUTE..FAULT_MINUTE * TICKS_PER_MINUTE];
            let most = peak(served.cores(case));
            [
                missed as f64,
                served.core_hours(case),
                most,
                most / mean(before.iter().copied()),
            ]
        })?;
    }
    table.notes.push(
        "the baselines replace lost tasks at once, and their controllers never fail".to_owned(),
    );
    table.aim(&["owner killed"], 0, Bound::AtMost(1.0));
    table.aim(&["node lost"], 0, Bound::AtMost(1.0));
    table.aim(&["slow database"], 3, Bound::AtMost(2.0));
    Ok(table)
}
