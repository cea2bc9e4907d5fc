//! Loads, scale-up curves and task durations, from public data sets or else generated.
//!
//! The data sets are listed in testnet/README.md, and are not distributed with Starling. With `tune`, other
//! parts of them are read than those of the reported results.

use std::f64::consts::TAU;
use std::path::Path;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha12Rng;
use serde::Deserialize;
use starling_sim::load::Drift;
use starling_sorted::{Order as _, SortedMap, SortedSet};
use starling_testnet::truth::log_normal;

use crate::bench::sharing::read_rows;

/// Minutes in a day.
pub(super) const DAY: usize = 1_440;

/// The random numbers of one purpose, so that a change to one input leaves the others as they are.
pub(in crate::bench) fn random(seed: u64, purpose: &str) -> ChaCha12Rng {
    let mut rng = ChaCha12Rng::seed_from_u64(seed);
    rng.set_stream(twox_hash::XxHash3_64::oneshot(purpose.as_bytes()));
    rng
}

/// A value whose logarithm is uniformly distributed.
pub(super) fn log_uniform(least: f64, most: f64, rng: &mut ChaCha12Rng) -> f64 {
    least * libm::pow(most / least, rng.random())
}

/// The greatest value, or 0.
pub(super) fn peak(values: &[f64]) -> f64 {
    values.iter().copied().fold(0.0, f64::max)
}

/// Interpolates linearly between points that are ordered by their first value. Constant outside them.
pub(super) fn interpolate(points: &[(f64, f64)], x: f64) -> f64 {
    let at = points.partition_point(|point| point.0 < x);
    match (points[..at].last(), points.get(at)) {
        (Some((x0, y0)), Some((x1, y1))) => y0 + (y1 - y0) * (x - x0) / (x1 - x0),
        (Some((_, y)), None) | (None, Some((_, y))) => *y,
        (None, None) => f64::NAN,
    }
}

fn incomplete(path: &Path) -> String {
    let path = path.display();
    format!("--data: {path} lacks the rows that the benchmark uses; see testnet/README.md")
}

/// Request rates for each minute, in arbitrary units.
pub(super) struct Loads {
    /// A day of a service with a daily cycle.
    pub(super) day: Vec<f64>,
    /// Six hours of a service whose load jumps from minute to minute.
    pub(super) bursts: Vec<f64>,
    /// A day of each of 30 services.
    pub(super) services: Vec<Vec<f64>>,
}

impl Loads {
    /// Reads Huawei's serverless trace (Joosen et al., "How Does It Function?", SoCC 2023).
    pub(super) fn read(data: &Path, tune: bool) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Minute {
            time: usize,
            function: u32,
            calls: Option<f64>,
        }
        let path = data.join("traces/huawei_serverless_day1.csv.gz");
        let mut functions: SortedMap<u32, Vec<f64>> = SortedMap::new();
        for row in read_rows::<Minute>(&path)? {
            let day = functions
                .entry(row.function)
                .or_insert_with(|| vec![0.0; DAY]);
            day[row.time / 60 % DAY] = row.calls.unwrap_or(0.0);
        }
        let (daily, first) = if tune {
            (161, DAY / 4)
        } else {
            (150, DAY * 3 / 4)
        };
        let (Some(day), Some(bursts)) = (functions.get(&daily), functions.get(&100)) else {
            return Err(incomplete(&path));
        };
        let (day, bursts) = (day.clone(), bursts[first..][..DAY / 4].to_vec());
        let mut busiest: Vec<Vec<f64>> = functions.into_values().collect();
        busiest.order_by_cached_key(|day| std::cmp::Reverse(day.iter().sum::<f64>() as u64));
        Ok(Self {
            day,
            bursts,
            services: busiest
                .into_iter()
                .take(60)
                .skip(usize::from(!tune))
                .step_by(2)
                .collect(),
        })
    }

    pub(super) fn generate() -> Self {
        let rng = &mut random(0, "loads");
        let mut cycle = |depth: f64, sigma: f64, memory: f64| -> Vec<f64> {
            let noise = Drift::new(rng.random(), sigma, memory).take(DAY).zip(0..);
            let level = |minute: u32| 1.0 - depth * libm::cos(TAU * f64::from(minute) / DAY as f64);
            noise.map(|(noise, minute)| noise * level(minute)).collect()
        };
        Self {
            day: cycle(0.6, 0.05, 30.0),
            bursts: cycle(0.0, 0.6, 3.0)[..DAY / 4].to_vec(),
            services: (0..30)
                .map(|at| cycle(0.03 * f64::from(at), 0.2, 10.0))
                .collect(),
        }
    }
}

/// The run times of programs with 2, 4 and 8 CPUs. A program has one entry for each type of machine.
pub(super) struct Curves(pub(super) Vec<Vec<[f64; 3]>>);

impl Curves {
    /// Reads the Lumos data set of Hadoop and Spark jobs on cloud machines.
    pub(super) fn read(data: &Path, tune: bool) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Run {
            family: String,
            workload: String,
            cloud: String,
            vm_series: String,
            vcpu: u32,
            median_s: f64,
        }
        let path = data.join("dev/lumos_runtime.csv");
        let runs: Vec<Run> = read_rows(&path)?;
        let families: SortedSet<&str> = runs.iter().map(|run| &*run.family).collect();
        let families: Vec<&str> = families
            .into_iter()
            .skip(usize::from(!tune))
            .step_by(2)
            .collect();
        let mut programs: SortedMap<&str, SortedMap<_, [f64; 3]>> = SortedMap::new();
        for run in runs.iter().filter(|run| families.contains(&&*run.family)) {
            if let Some(at) = [2, 4, 8].iter().position(|cpus| *cpus == run.vcpu) {
                let machines = programs.entry(&run.workload).or_default();
                machines.entry((&run.cloud, &run.vm_series)).or_default()[at] = run.median_s;
            }
        }
        let is_complete = |times: &[f64; 3]| times.iter().all(|time| *time > 0.0);
        let programs = programs.into_values();
        let mut curves: Vec<Vec<_>> = programs
            .map(|it| it.into_values().filter(is_complete).collect())
            .collect();
        curves.retain(|machines| !machines.is_empty());
        if curves.is_empty() {
            return Err(incomplete(&path));
        }
        Ok(Self(curves))
    }

    /// Amdahl's law, with serial fractions of 2% to 50%.
    pub(super) fn generate() -> Self {
        let rng = &mut random(0, "curves");
        let program = |_| {
            let serial = log_uniform(0.02, 0.5, rng);
            let time = |cpus: f64| serial + (1.0 - serial) / cpus;
            let machine = |_| [2.0, 4.0, 8.0].map(|cpus| time(cpus) * log_normal(0.05, rng));
            (0..10).map(machine).collect()
        };
        Self((0..40).map(program).collect())
    }
}

/// The task durations of jobs with 10 to 500 tasks, in arbitrary units.
pub(super) struct Arrays(pub(super) Vec<Vec<f64>>);

impl Arrays {
    /// Reads half of a sample of Google's cluster trace.
    pub(super) fn read(data: &Path, tune: bool) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Job {
            task_durations_s: String,
        }
        let path = data.join("traces/google_GOOG_subtrace.csv.gz");
        let jobs: Vec<Job> = read_rows(&path)?;
        let durations = |job: &Job| {
            job.task_durations_s
                .split(' ')
                .flat_map(str::parse)
                .collect()
        };
        let (first, second) = jobs.split_at(jobs.len() / 2);
        let mut jobs: Vec<Vec<f64>> = if tune { first } else { second }
            .iter()
            .map(durations)
            .collect();
        jobs.retain(|tasks| (10..=500).contains(&tasks.len()) && peak(tasks) > 0.0);
        if jobs.is_empty() {
            return Err(incomplete(&path));
        }
        Ok(Self(jobs))
    }

    pub(super) fn generate() -> Self {
        let rng = &mut random(0, "arrays");
        let job = |_| {
            let tasks = log_uniform(10.0, 100.0, rng) as usize;
            (0..tasks).map(|_| log_normal(0.3, rng)).collect()
        };
        Self((0..300).map(job).collect())
    }
}
