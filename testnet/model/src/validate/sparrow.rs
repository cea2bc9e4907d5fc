//! The Sparrow experiment: workers with 4 slots, jobs of 100 equal tasks whose duration is exponential across jobs with
//! mean 100 ms, 0.5 ms one-way latency, and two probes per task. Compares the mean job response time, and its ratio to
//! the mean longest task, with results for the rules of Sparrow's published simulator.
//!
//! That simulator starts empty and stops when 3,000 jobs have launched their last task, while further jobs keep
//! arriving. It counts only those 3,000 jobs, and so does this check. It also omits the jobs of the first 500 ms, which
//! are counted here because that fits the single-seed reference best. One seed is unreliable at load 0.9, where the
//! means of batch sampling vary by 9% between seeds. The reference values are therefore means over many seeds under the
//! same rules, and the single-seed values are shown next to them.

use std::time::Duration;

use starling_sorted::Order as _;

use super::stats::Sample;
use super::workload::Spec;
use super::{Check, Job, Size};
use crate::model;

const GROUP: &str = "Sparrow";
const TOLERANCE: f64 = 0.05;
const TASKS: usize = 100;

/// Reference results for a policy at a load.
#[derive(Clone, Copy)]
struct Reference {
    policy: &'static str,
    load: f64,
    /// Mean job response time in milliseconds. It and `ratio`, its ratio to the longest task, are means over 40 seeds
    /// (12 at load 0.5) of an independent reimplementation of the published simulator.
    mean: f64,
    ratio: f64,
    /// The same two values from a single seed of another reimplementation.
    single: (f64, f64),
}

const fn reference(
    policy: &'static str,
    load: f64,
    (mean, ratio): (f64, f64),
    single: (f64, f64),
) -> Reference {
    Reference {
        policy,
        load,
        mean,
        ratio,
        single,
    }
}

const REFERENCE: [Reference; 17] = [
    reference("random", 0.5, (257.7, 2.562), (253.0, 2.54)),
    reference("per-task", 0.5, (112.0, 1.121), (110.0, 1.1)),
    reference("sparrow-batch", 0.5, (102.0, 1.021), (101.0, 1.02)),
    reference("sparrow-late-keep", 0.5, (101.5, 1.015), (102.0, 1.015)),
    reference("sparrow-late", 0.5, (101.5, 1.015), (102.0, 1.015)),
    reference("central", 0.5, (100.9, 1.005), (103.0, 1.005)),
    reference("random", 0.8, (551.8, 5.498), (566.0, 5.66)),
    reference("per-task", 0.8, (201.6, 2.012), (198.0, 2.04)),
    reference("sparrow-batch", 0.8, (151.8, 1.515), (147.0, 1.52)),
    reference("sparrow-late-keep", 0.8, (108.2, 1.083), (107.0, 1.062)),
    reference("sparrow-late", 0.8, (107.2, 1.072), (106.0, 1.054)),
    reference("central", 0.8, (101.0, 1.008), (103.0, 1.007)),
    reference("random", 0.9, (717.2, 7.147), (754.0, 7.53)),
    reference("per-task", 0.9, (246.6, 2.467), (230.0, 2.35)),
    reference("sparrow-batch", 0.9, (206.7, 2.067), (188.0, 1.91)),
    reference("sparrow-late-keep", 0.9, (126.1, 1.261), (120.0, 1.2)),
    reference("central", 0.9, (105.1, 1.049), (110.0, 1.07)),
];

/// Mean response in milliseconds, and its ratio to the mean longest task, of the first `counted`
/// jobs to have all their tasks launched.
fn measure(
    policy: model::PolicyName,
    load: f64,
    workers: usize,
    counted: usize,
    seed: u64,
) -> (f64, f64) {
    const WORK: f64 = 0.1;
    let slots = 4;
    let spec = Spec {
        machines: workers,
        slots,
        speeds: vec![1.0],
        between: WORK * TASKS as f64 / (load * workers as f64 * f64::from(slots)),
        // Extra jobs keep arriving while the counted ones are placed.
        jobs: counted + counted / 2,
        tasks: TASKS,
        work: WORK,
        latency: Duration::from_micros(500),
    };
    let case = spec.case(seed, &[]);
    let outcome = model::run(&case, policy, None);
    let mut jobs: Vec<(Duration, Duration, Duration, f64)> = Vec::new();
    for (job, fates) in case.jobs.iter().zip(outcome.tasks.chunks(TASKS)) {
        let launched = fates.iter().filter_map(|fate| fate.started).max();
        let ended = fates.iter().filter_map(|fate| fate.ended).max();
        if let (Some(launched), Some(ended)) = (launched, ended) {
            jobs.push((launched, job.at, ended, job.tasks[0].as_secs_f64()));
        }
    }
    jobs.order_by_key(|job| job.0);
    jobs.truncate(counted);
    let response: f64 = jobs.iter().map(|job| (job.2 - job.1).as_secs_f64()).sum();
    let longest: f64 = jobs.iter().map(|job| job.3).sum();
    (1e3 * response / jobs.len() as f64, response / longest)
}

/// The comparisons.
pub(super) fn jobs(size: Size) -> Vec<Job> {
    let (workers, counted, seeds) = match size {
        Size::Small => (0, 0, 0),
        Size::Full => (2_000, 3_000, 24),
    };
    if size == Size::Small {
        return vec![small()];
    }
    let mut jobs = Vec::new();
    for reference in REFERENCE {
        let Reference {
            policy: name, load, ..
        } = reference;
        let Ok(policy) = model::parse(name) else {
            continue;
        };
        jobs.push(Job {
            name: format!("{GROUP}: {name}, load {load}"),
            cost: seeds as f64 * counted as f64 * TASKS as f64 * 4.0,
            run: Box::new(move || {
                let runs: Vec<(f64, f64)> = (1..=seeds)
                    .map(|seed| measure(policy, load, workers, counted, seed))
                    .collect();
                let means: Sample = runs.iter().map(|run| run.0).collect();
                let ratios: Sample = runs.iter().map(|run| run.1).collect();
                let check = |what, reference, single, sample| {
                    let what = format!("{name}, load {load}: {what}");
                    let source = format!("Sparrow's rules (one seed: {single})");
                    Check::near(GROUP, what, reference, sample, TOLERANCE, &source)
                };
                let (mean, ratio) = reference.single;
                vec![
                    check("mean job response in ms", reference.mean, mean, &means),
                    check("ratio to longest task", reference.ratio, ratio, &ratios),
                ]
            }),
        });
    }
    jobs
}

/// A scaled-down experiment, at a load where queueing hardly depends on the cluster size.
fn small() -> Job {
    Job {
        name: format!("{GROUP}: sparrow-late, load 0.5"),
        cost: 1e5,
        run: Box::new(|| {
            let Ok(policy) = model::parse("sparrow-late") else {
                return Vec::new();
            };
            let runs = (1..=2).map(|seed| measure(policy, 0.5, 400, 120, seed).1);
            let what = "sparrow-late, load 0.5, 400 workers: ratio to longest task";
            let sample = runs.collect();
            let source = "Sparrow's rules";
            vec![Check::near(
                GROUP,
                what.to_owned(),
                1.015,
                &sample,
                TOLERANCE,
                source,
            )]
        }),
    }
}
