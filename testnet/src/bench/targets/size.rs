//! Right-sizing. The rule that hosts apply is called directly, because 14 days of gossip would add nothing.

use std::time::Duration;

use rand::RngExt;
use rand_chacha::ChaCha12Rng;
use starling_placement::Resources;
use starling_placement::sizing::RightSizer;
use starling_testnet::truth::log_normal;

use super::Args;
use super::inputs::{DAY, Loads, log_uniform, peak, random};
use super::table::{Bound, STARLING, Table, Unit, means, share};

const DAYS: usize = 14;
const MEBIBYTE: f64 = 1_048_576.0;
/// The chance that a node is full for ten minutes, and refuses to let Starling's reservation grow.
const REFUSALS: f64 = 0.2;
/// The resources, each with the least reservation of VPA and of Starling, in millicores or MiB.
const RESOURCES: [(&str, f64, f64); 2] = [("cpu", 25.0, 10.0), ("memory", 250.0, 16.0)];

/// The millicores and MiB that a service uses in each minute. Its day is shifted and scaled at random each day.
fn usage(day: &[f64], kind: usize, rng: &mut ChaCha12Rng) -> [Vec<f64>; 2] {
    let (most, extra) = (peak(day), rng.random_range(0.5..1.5));
    let (cpu, memory) = (
        log_uniform(100.0, 4_000.0, rng),
        log_uniform(40.0, 2_000.0, rng),
    );
    let mut usage = [Vec::new(), Vec::new()];
    for first in (0..DAYS * DAY).step_by(DAY) {
        let (shift, scale) = (rng.random_range(DAY - 45..=DAY + 45), log_normal(0.15, rng));
        for minute in first..first + DAY {
            let load = scale * day[(minute + shift) % DAY] / most;
            // The trace has no memory use. It is steady, follows the load, grows, or peaks each night or each week.
            let shape = match kind % 5 {
                0 => 1.0,
                1 => 0.6 + 0.6 * load,
                2 => 1.0 + minute as f64 / DAY as f64 / 10.0,
                3 => 1.0 + extra * f64::from(minute % DAY / 20 == 9),
                _ => 1.0 + extra * f64::from(minute % (7 * DAY) / 60 == 51),
            };
            usage[0].push(cpu * load * log_normal(0.05, rng));
            usage[1].push(memory * shape * log_normal(0.02, rng));
        }
    }
    usage
}

/// Starling's reservations in each minute.
fn starling(usage: &[Vec<f64>; 2], first: [f64; 2], rng: &mut ChaCha12Rng) -> [Vec<f64>; 2] {
    let mut reserved = Resources {
        cpu: first[0] as u32,
        memory: (first[1] * MEBIBYTE) as u64,
        disk: 0,
    };
    let (mut sizer, mut sizes, mut is_full) =
        (RightSizer::default(), [Vec::new(), Vec::new()], false);
    for (minute, (cpu, memory)) in usage[0].iter().zip(&usage[1]).enumerate() {
        sizes[0].push(f64::from(reserved.cpu));
        sizes[1].push(reserved.memory as f64 / MEBIBYTE);
        if minute % 10 == 0 {
            is_full = rng.random_bool(REFUSALS);
        }
        sizer.observe(
            Duration::from_secs(60),
            cpu / 1e3,
            (memory * MEBIBYTE) as u64,
        );
        let mut next = sizer.next(&reserved);
        if is_full {
            (next.cpu, next.memory) =
                (next.cpu.min(reserved.cpu), next.memory.min(reserved.memory));
        }
        reserved = next;
    }
    sizes
}

/// VPA's histogram, whose buckets are 5% apart. It tracks the median, the p90 and the p95.
struct Histogram {
    weights: [f64; Self::BUCKETS],
    total: f64,
    /// For each quantile, its bucket and the weight of the buckets below it.
    cursors: [(usize, f64); 3],
}

impl Histogram {
    const BUCKETS: usize = 190;
    const QUANTILES: [f64; 3] = [0.5, 0.9, 0.95];

    const fn new() -> Self {
        Self {
            weights: [0.0; Self::BUCKETS],
            total: 0.0,
            cursors: [(0, 0.0); 3],
        }
    }

    /// Adds a sample. A negative weight removes one.
    fn add(&mut self, value: f64, weight: f64) {
        let bucket = (value.max(1.0).log(1.05).ceil() as usize).min(Self::BUCKETS - 1);
        self.weights[bucket] += weight;
        self.total += weight;
        for (at, below) in &mut self.cursors {
            *below += if bucket < *at { weight } else { 0.0 };
        }
    }

    fn quantiles(&mut self) -> [f64; 3] {
        std::array::from_fn(|which| {
            let ((at, below), rank) = (
                &mut self.cursors[which],
                Self::QUANTILES[which] * self.total,
            );
            while *at > 0 && *below >= rank {
                *at -= 1;
                *below -= self.weights[*at];
            }
            while *at + 1 < Self::BUCKETS && *below + self.weights[*at] < rank {
                *below += self.weights[*at];
                *at += 1;
            }
            1.05_f64.powi(*at as i32)
        })
    }
}

/// Kubernetes' Vertical Pod Autoscaler, written from its documentation: the p90 plus 15%, where weights halve in a day
/// and the samples of memory are daily peaks. A request changes when it leaves the confidence bounds, or by at least 10%
/// after 12 hours. It is resized in place, and is never refused.
fn vpa(usage: &[f64], first: f64, least: f64, is_memory: bool) -> Vec<f64> {
    let (mut histogram, mut request, mut changed, mut day_peak) =
        (Histogram::new(), first, 0, (0.0, 0.0));
    let step = |(minute, used): (usize, &f64)| {
        let (before, days) = (request, (minute + 1) as f64 / DAY as f64);
        let sample = (*used, days.exp2());
        if !is_memory || minute % DAY == 0 {
            histogram.add(sample.0, sample.1);
            day_peak = sample;
        } else if *used > day_peak.0 {
            histogram.add(day_peak.0, -day_peak.1);
            day_peak.0 = *used;
            histogram.add(day_peak.0, day_peak.1);
        }
        let [low, target, high] = histogram.quantiles().map(|it| (1.15 * it).max(least));
        let is_outside =
            request < low / (1.0 + 0.001 / days).powi(2) || request > high * (1.0 + 1.0 / days);
        if is_outside || (minute - changed >= DAY / 2 && (target / request - 1.0).abs() >= 0.1) {
            (request, changed) = (target, minute);
        }
        before
    };
    usage.iter().enumerate().map(step).collect()
}

/// After the first day: the share of minutes in which the reservation covers the use, and the unused share of it.
fn judge(used: &[f64], reserved: &[f64]) -> [f64; 2] {
    let minutes = || used.iter().zip(reserved).skip(DAY);
    let useful: f64 = minutes().map(|(used, reserved)| used.min(*reserved)).sum();
    let covered = share(minutes().map(|(used, reserved)| used <= reserved));
    [covered, 1.0 - useful / reserved[DAY..].iter().sum::<f64>()]
}

pub(super) fn measure(args: &Args, loads: &Loads) -> Table {
    const POLICIES: [&str; 4] = [
        "static, first day's peak + 50%",
        "VPA",
        "VPA with Starling's minimum",
        STARLING,
    ];
    let mut results: [[Vec<[f64; 2]>; POLICIES.len()]; 2] = Default::default();
    for seed in args.seeds(1) {
        let (rng, refusals) = (&mut random(seed, "usage"), &mut random(seed, "refusals"));
        for (kind, day) in loads.services.iter().enumerate().take(args.by_size(30, 5)) {
            let usage = usage(day, kind, rng);
            let first = [0, 1].map(|at| 1.5 * peak(&usage[at][..DAY]));
            for (at, ours) in starling(&usage, first, refusals).into_iter().enumerate() {
                let ((_, theirs, least), used) = (RESOURCES[at], &usage[at]);
                let [vpa, smaller] =
                    [theirs, least].map(|least| vpa(used, first[at], least, at == 1));
                for (runs, reserved) in
                    results[at]
                        .iter_mut()
                        .zip([vec![first[at]; used.len()], vpa, smaller, ours])
                {
                    runs.push(judge(used, &reserved));
                }
            }
        }
    }
    let mut table = Table::new(&[
        ("time covered", Unit::PreciseFraction),
        ("slack", Unit::Fraction),
    ]);
    for (((name, ..), results), (covered, slack)) in RESOURCES
        .iter()
        .zip(&results)
        .zip([(0.99, 0.48), (0.9999, 0.4)])
    {
        if args.selects(name) {
            for (policy, runs) in POLICIES.iter().zip(results) {
                table.add(name, policy, &means(runs));
            }
            table.aim(&[name], 0, Bound::AtLeast(covered));
            table.aim(&[name], 1, Bound::AtMost(slack));
        }
    }
    table.notes.push(
        "calls the engine's rule directly, without a simulated cluster; memory use is generated"
            .to_owned(),
    );
    table
}
