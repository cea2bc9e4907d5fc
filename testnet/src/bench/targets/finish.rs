//! Batch jobs with a `finish` target.

use std::time::Duration;

use rand::RngExt;
use rand_chacha::ChaCha12Rng;
use starling_engine::EventKind;
use starling_placement::sizing::{Bounds, cores};
use starling_sim::load::{Drift, Program, Workload};
use starling_sorted::SortedMap;
use starling_testnet::truth::log_normal;
use starling_wire::{JobId, TaskId};

use super::Args;
use super::cluster::{self, Cluster, FORMED, SLOW_GOSSIP, START, seconds};
use super::inputs::{Arrays, Curves, log_uniform, peak, random};
use super::table::{Bound, STARLING, Table, Unit, mean, share};

/// Seconds for which the interference with a task is constant.
const PERIOD: f64 = 10.0;
/// A task's run time with 8 cores and without interference, in seconds.
const WORK: f64 = 1_200.0;
/// The range of a task's size in millicores.
const SIZES: (u32, u32) = (500, 8_000);

/// A job of one task.
struct Batch {
    program: Program,
    /// The program as earlier runs suggest it: measured on another type of machine, and with another input.
    expected: Program,
    /// The factor of its speed in each period.
    interference: Vec<f64>,
    deadline: f64,
    is_feasible: bool,
}

impl Batch {
    fn draw(curves: &Curves, is_feasible: bool, rng: &mut ChaCha12Rng) -> Self {
        let machines = &curves.0[rng.random_range(..curves.0.len())];
        let [mut program, expected] = [0.0, 0.25].map(|sigma| {
            let times = machines[rng.random_range(..machines.len())];
            let mut program = Program::linear(8.0, WORK * log_normal(sigma, rng));
            program.curve = [2.0, 4.0, 8.0]
                .into_iter()
                .zip(times.map(|time| times[2] / time))
                .collect();
            program
        });
        let phases = [(); 4].map(|()| log_normal(0.2, rng));
        program.phases = phases.map(|phase| phase / mean(phases)).into();
        let drift = Drift::new(rng.random(), 0.1, 60.0).take(1_000);
        let mut batch = Self {
            program,
            expected,
            interference: drift.map(|drift| drift * log_normal(0.1, rng)).collect(),
            deadline: 0.0,
            is_feasible,
        };
        let slack = if is_feasible {
            log_uniform(1.1, 3.0, rng)
        } else {
            rng.random_range(0.6..0.9)
        };
        batch.deadline = slack * batch.run(4.0).min(batch.run(8.0));
        batch
    }

    /// The run time with a fixed size.
    fn run(&self, cores: f64) -> f64 {
        let (mut left, mut now) = (
            self.program.remaining(0, 0.0) / self.program.speed(cores),
            0.0,
        );
        for factor in self.interference.iter().cycle() {
            if left <= factor * PERIOD {
                return now + left / factor;
            }
            (left, now) = (left - factor * PERIOD, now + PERIOD);
        }
        now
    }

    /// The smallest size that meets the deadline.
    fn best_size(&self) -> f64 {
        least_size(|cores| self.run(cores) <= self.deadline)
    }

    /// The smallest size that is expected to be 50% faster than needed, or within 3% of the greatest speed.
    fn predicted_size(&self) -> f64 {
        let needed = 1.5 * self.expected.remaining(0, 0.0) / self.deadline;
        let best = self
            .expected
            .curve
            .iter()
            .map(|point| point.1)
            .fold(0.0, f64::max);
        least_size(|cores| self.expected.speed(cores) >= needed.min(0.97 * best))
    }
}

/// The smallest size that is enough, in the engine's steps of a hundredth of a core, or else the greatest size.
fn least_size(is_enough: impl Fn(f64) -> bool) -> f64 {
    let first = |from: u32, step| {
        (from..=SIZES.1)
            .step_by(step)
            .find(|size| is_enough(cores(*size)))
    };
    let size = first(SIZES.0, 250).and_then(|coarse| first(SIZES.0.max(coarse - 250), 10));
    cores(size.unwrap_or(SIZES.1))
}

/// The outcome of a job. Times are in seconds after its submission.
#[derive(Clone, Copy)]
struct Outcome {
    /// Infinite if the job did not finish.
    end: f64,
    core_seconds: f64,
    /// The first report that the deadline cannot be met.
    warned: Option<f64>,
}

/// Runs the jobs at the same time on a cluster with enough capacity. Their classes are unknown.
fn run_batches(jobs: &[Batch], seed: u64, args: &Args) -> Result<Vec<Outcome>, String> {
    let machines = std::iter::repeat_n((0, 256_000), jobs.len() / 24 + 3);
    let mut options = cluster::options(cluster::platforms(&[1.0]), machines, 0);
    options.slow_gossip(SLOW_GOSSIP);
    let mut cluster = Cluster::start(seed, options);
    let mut submitted: Vec<(JobId, f64)> = Vec::new();
    let mut open = Vec::new();
    let horizon =
        FORMED + jobs.len() as f64 + 2.0 * jobs.iter().map(|job| job.deadline).fold(WORK, f64::max);
    let mut period = 0;
    while cluster.now() < horizon && (submitted.len() < jobs.len() || !open.is_empty()) {
        // Jobs start at the beginning of a period, so that they see the same interference as under the baselines.
        let begin = FORMED + period as f64 * PERIOD;
        for (at, job) in jobs.iter().enumerate().skip(submitted.len()).take(10) {
            let (name, workload) = (format!("job{at}"), Workload::compute(job.program.clone()));
            let mut spec = cluster::spec(&workload, &name);
            let cpu = Bounds::new(SIZES.0, Some(SIZES.1));
            spec.set_sizing(cluster::deadline(job.deadline, cpu));
            cluster.world.set_workload(&name, workload);
            let now = cluster.now();
            submitted.push((cluster.submit(at, spec)?, now));
            open.push((at, period));
        }
        open.retain(|(at, first)| {
            let (task, factors) = (
                TaskId {
                    job: submitted[*at].0,
                    index: 0,
                },
                &jobs[*at].interference,
            );
            cluster
                .world
                .slow_task(task, factors[(period - first) % factors.len()]);
            !cluster
                .world
                .ends
                .get(&task)
                .is_some_and(|ends| ends.iter().any(|end| end.outcome.is_success()))
        });
        cluster.advance(begin + PERIOD);
        period += 1;
    }
    let mut warnings = SortedMap::new();
    for (at, _, event) in &cluster.world.events {
        if event.kind == EventKind::TargetMissed {
            warnings.entry(event.job).or_insert_with(|| seconds(*at));
        }
    }
    let outcome = |(at, (id, since)): (usize, (JobId, f64))| {
        let (load, job) = (cluster.world.load(&format!("job{at}")), &jobs[at]);
        let end = load
            .finished
            .first()
            .map_or(f64::INFINITY, |(_, end)| seconds(*end) - since);
        let warned = warnings.get(&Some(id)).map(|at| at - since);
        if args.verbose {
            let (deadline, best, curve) = (job.deadline, job.best_size(), &job.program.curve);
            eprintln!(
                "  job{at}: ended at {end:.0} s of {deadline:.0} s with {:.1} cores on average, oracle {best:.1}, \
                 cost {:.2}, feasible {}, warned at {warned:.0?}, {} starts, curve {curve:.2?}",
                load.reserved / end,
                load.reserved / best / job.run(best),
                job.is_feasible,
                load.starts,
            );
        }
        Outcome {
            end,
            core_seconds: load.reserved,
            warned,
        }
    };
    Ok(submitted.into_iter().enumerate().map(outcome).collect())
}

/// Feasible deadlines are 1.1 to 3 times a job's shortest run time, and infeasible ones 0.6 to 0.9 times.
pub(super) fn deadlines(args: &Args, curves: &Curves) -> Result<Table, String> {
    let mut table = Table::new(&[
        ("jobs met", Unit::Fraction),
        ("core-hours", Unit::Count),
        ("cost / oracle", Unit::Number),
        ("infeasible reported early", Unit::Fraction),
        ("false alarms", Unit::Fraction),
    ]);
    let mut runs = Vec::new();
    for seed in args.seeds(1) {
        let rng = &mut random(seed, "deadlines");
        let jobs: Vec<_> = (0..args.by_size(500, 50))
            .map(|at| Batch::draw(curves, at % 5 < 4, rng))
            .collect();
        let outcomes = run_batches(&jobs, seed, args)?;
        runs.extend(jobs.into_iter().zip(outcomes));
    }
    let (feasible, infeasible): (Vec<_>, Vec<_>) =
        runs.iter().partition(|(job, _)| job.is_feasible);
    let judge = |outcomes: &mut dyn Iterator<Item = (f64, f64)>| {
        let (ends, costs): (Vec<f64>, Vec<f64>) = outcomes.unzip();
        let met = share(
            feasible
                .iter()
                .zip(ends)
                .map(|((job, _), end)| end <= job.deadline),
        );
        (met, costs.iter().sum::<f64>() / 3_600.0)
    };
    let fixed = |size: &dyn Fn(&Batch) -> f64| {
        let sized = feasible.iter().map(|(job, _)| (job, size(job)));
        judge(&mut sized.map(|(job, cores)| (job.run(cores), cores * job.run(cores))))
    };
    let oracle = fixed(&Batch::best_size);
    let case = format!("{} feasible jobs", feasible.len());
    let mut add = |policy, (met, hours): (f64, f64), [early, false_alarms]: [f64; 2]| {
        table.add(
            &case,
            policy,
            &[met, hours, hours / oracle.1, early, false_alarms],
        );
    };
    if !args.no_baselines {
        add("static, 4 cores", fixed(&|_| 4.0), [f64::NAN; 2]);
        add("static, 8 cores", fixed(&|_| 8.0), [f64::NAN; 2]);
        add(
            "predicted once, +50%",
            fixed(&Batch::predicted_size),
            [f64::NAN; 2],
        );
    }
    let early = infeasible
        .iter()
        .map(|(job, it)| it.warned.is_some_and(|at| at <= job.deadline / 4.0));
    let on_time = feasible.iter().filter(|(job, it)| it.end <= job.deadline);
    let warnings = [
        share(early),
        share(on_time.map(|(_, it)| it.warned.is_some())),
    ];
    add(
        STARLING,
        judge(&mut feasible.iter().map(|(_, it)| (it.end, it.core_seconds))),
        warnings,
    );
    add("oracle, best static size", oracle, [f64::NAN; 2]);
    let note = format!(
        "early: in the first quarter of the time allowed, of {} more jobs",
        infeasible.len()
    );
    table.notes.push(note);
    table.aim(&[&case], 0, Bound::AtLeast(0.98));
    table.aim(&[&case], 2, Bound::AtMost(1.2));
    table.aim(&[&case], 3, Bound::AtLeast(0.8));
    table.aim(&[&case], 4, Bound::AtMost(0.1));
    Ok(table)
}

/// The speeds of the machines for jobs with stragglers.
const SPEEDS: [f64; 3] = [1.0, 0.8, 0.6];
/// The work of a job's longest task, in seconds at speed 1.
const LONGEST: f64 = 600.0;
/// The share of placements that become stragglers, and the factor of their speed.
const STRAGGLERS: (f64, f64) = (1.0 / 30.0, 0.25);
/// Seconds after which the baselines notice a straggler.
const NOTICE: f64 = 30.0;
/// Seconds between the submissions of jobs with stragglers.
const SUBMIT_INTERVAL: usize = 20;

/// A task of one core.
struct Piece {
    work: f64,
    /// For its first two placements: the share of the work that is done at full speed, and the factor afterwards.
    fates: [(f64, f64); 2],
    /// The speed of the machine on which Starling first placed it. The baselines use the same.
    speed: f64,
    /// The error with which the median rule measures its speed.
    noise: f64,
}

impl Piece {
    /// The run time of a placement on a machine of this speed.
    fn run(&self, attempt: usize, speed: f64) -> f64 {
        let (share, factor) = self.fates[attempt];
        START + self.work / speed * (share + (1.0 - share) / factor)
    }

    /// The end if it stays, and the end if it is moved to a typical machine when the baselines look at it.
    fn ends(&self) -> (f64, f64) {
        let (stays, noticed) = (
            self.run(0, self.speed),
            START + self.fates[0].0 * self.work / self.speed + NOTICE,
        );
        (
            stays,
            if noticed < stays {
                noticed + self.run(1, SPEEDS[1])
            } else {
                stays
            },
        )
    }

    fn measured_speed(&self) -> f64 {
        self.speed * self.fates[0].1 * self.noise
    }
}

struct Array {
    pieces: Vec<Piece>,
    deadline: f64,
}

impl Array {
    fn draw(arrays: &Arrays, rng: &mut ChaCha12Rng) -> Self {
        let durations = &arrays.0[rng.random_range(..arrays.0.len())];
        let scale = LONGEST / peak(durations);
        let piece = |duration: &f64| Piece {
            work: scale * duration,
            fates: [(); 2].map(|()| {
                (
                    rng.random(),
                    if rng.random_bool(STRAGGLERS.0) {
                        STRAGGLERS.1
                    } else {
                        1.0
                    },
                )
            }),
            speed: f64::NAN,
            noise: log_normal(0.1, rng),
        };
        Self {
            pieces: durations.iter().map(piece).collect(),
            deadline: LONGEST / SPEEDS[2] * rng.random_range(1.1..2.0),
        }
    }

    /// Whether the deadline is met, the core-seconds and the moves, if the tasks that `moves` selects are moved.
    fn run(&self, moves: impl Fn(&Piece) -> bool) -> [f64; 3] {
        let (mut last, mut cost, mut moved) = (0.0_f64, 0.0, 0.0);
        for piece in &self.pieces {
            let (stays, again) = piece.ends();
            let end = if moves(piece) { again } else { stays };
            (last, cost, moved) = (
                last.max(end),
                cost + end,
                moved + f64::from(end.total_cmp(&stays).is_ne()),
            );
        }
        [f64::from(last <= self.deadline), cost, moved]
    }
}

/// Runs the jobs on a cluster with enough capacity, and records the first placement of each task.
fn run_arrays(jobs: &mut [Array], seed: u64, args: &Args) -> Result<Vec<[f64; 3]>, String> {
    let machines = (0..3).cycle().take(36).map(|platform| (platform, 128_000));
    let mut options = cluster::options(cluster::platforms(&SPEEDS), machines, 0);
    options.slow_gossip(SLOW_GOSSIP);
    let mut cluster = Cluster::start(seed, options);
    cluster.world.start_slowly(Duration::from_secs_f64(START));
    let mut submitted: SortedMap<JobId, (usize, f64)> = SortedMap::new();
    let mut attempts: SortedMap<TaskId, usize> = SortedMap::new();
    // The tasks that will become slow, by the second in which they do, each with the number of its placement.
    let mut onsets: SortedMap<usize, Vec<(TaskId, usize)>> = SortedMap::new();
    let horizon =
        jobs.len() * SUBMIT_INTERVAL + (STRAGGLERS.1.recip() * LONGEST / SPEEDS[2]) as usize;
    for second in FORMED as usize..horizon + 100 {
        if second % SUBMIT_INTERVAL == 0
            && let Some(job) = jobs.get(submitted.len())
        {
            let (at, mut program) = (submitted.len(), Program::linear(1.0, LONGEST));
            program.work = job.pieces.iter().map(|piece| piece.work).collect();
            let (name, workload) = (format!("job{at}"), Workload::compute(program));
            let mut spec = cluster::spec(&workload, &name);
            spec.count = job.pieces.len() as u32;
            spec.set_sizing(cluster::deadline(
                job.deadline,
                Bounds::new(1_000, Some(1_000)),
            ));
            cluster.world.set_workload(&name, workload);
            submitted.insert(cluster.submit(at, spec)?, (at, second as f64));
        }
        cluster.advance(second as f64 + 1.0);
        cluster.world.events.clear();
        for (task, starts) in std::mem::take(&mut cluster.world.starts) {
            let piece = &mut jobs[submitted[&task.job].0].pieces[task.index as usize];
            for (at, node) in starts {
                let speed = SPEEDS[usize::from(cluster.world.machines[&node].platform)];
                let attempt = attempts.entry(task).or_default();
                if *attempt == 0 {
                    piece.speed = speed;
                }
                let (share, factor) = piece.fates[*attempt % 2];
                *attempt += 1;
                if factor < 1.0 {
                    let onset = seconds(at) + START + share * piece.work / speed;
                    onsets
                        .entry(second.max(onset as usize))
                        .or_default()
                        .push((task, *attempt));
                }
            }
        }
        for (task, attempt) in onsets.remove(&second).unwrap_or_default() {
            if attempts[&task] == attempt {
                cluster.world.slow_task(task, STRAGGLERS.1);
            }
        }
    }
    let outcome = |(id, (at, since)): (JobId, (usize, f64))| {
        let (load, job) = (cluster.world.load(&format!("job{at}")), &jobs[at]);
        let (tasks, deadline) = (job.pieces.len(), job.deadline);
        let end = load
            .finished
            .iter()
            .map(|(_, end)| seconds(*end) - since)
            .fold(0.0, f64::max);
        let is_met = load.finished.len() >= tasks && end <= deadline;
        if args.verbose && !is_met {
            eprintln!(
                "  job{at}, submitted at {since:.0} s: {tasks} tasks ended after {end:.0} s of {deadline:.0} s"
            );
            for (task, _) in load
                .finished
                .iter()
                .filter(|(_, end)| seconds(*end) - since > deadline)
            {
                let Piece {
                    work, fates, speed, ..
                } = job.pieces[task.index as usize];
                let starts = attempts[task];
                eprintln!(
                    "    task {}: work {work:.0}, speed {speed}, fates {fates:.2?}, {starts} starts",
                    task.index
                );
            }
            cluster.print_decisions(id, 0.0);
        }
        [
            f64::from(is_met),
            load.reserved,
            f64::from(load.starts) - tasks as f64,
        ]
    };
    Ok(submitted.into_iter().map(outcome).collect())
}

/// Deadlines are 1.1 to 2 times the run time of a job's longest task on the slowest machine.
pub(super) fn stragglers(args: &Args, arrays: &Arrays) -> Result<Table, String> {
    let mut table = Table::new(&[
        ("jobs met", Unit::Fraction),
        ("core-hours", Unit::Count),
        ("moves", Unit::Count),
    ]);
    let (mut jobs, mut ours) = (Vec::new(), Vec::new());
    for seed in args.seeds(1) {
        let rng = &mut random(seed, "stragglers");
        let mut drawn: Vec<_> = (0..args.by_size(200, 20))
            .map(|_| Array::draw(arrays, rng))
            .collect();
        ours.extend(run_arrays(&mut drawn, seed, args)?);
        jobs.append(&mut drawn);
    }
    let case = format!("{} jobs", jobs.len());
    let mut add = |policy, runs: Vec<[f64; 3]>| {
        let sum = |at: usize| runs.iter().map(|run| run[at]).sum::<f64>();
        table.add(
            &case,
            policy,
            &[sum(0) / runs.len() as f64, sum(1) / 3_600.0, sum(2)],
        );
    };
    let by_median = |job: &Array| {
        let median =
            crate::bench::sharing::quantile(job.pieces.iter().map(Piece::measured_speed), 0.5);
        job.run(|piece| piece.measured_speed() < median / 1.5)
    };
    let oracle = |job: &Array| job.run(|piece| piece.ends().0 > job.deadline.max(piece.ends().1));
    if !args.no_baselines {
        add(
            "no moves",
            jobs.iter().map(|job| job.run(|_| false)).collect(),
        );
        add(
            "move if 50% slower than the median",
            jobs.iter().map(by_median).collect(),
        );
    }
    add(STARLING, ours);
    add("oracle", jobs.iter().map(oracle).collect());
    table.aim(&[&case], 0, Bound::AtLeast(0.93));
    Ok(table)
}
