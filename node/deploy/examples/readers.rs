//! Prints the time and memory that each reader takes for a usual file, for ten times that file, and for files beyond the
//! limits: `cargo run --release -p starling-deploy --example readers [SIZE]`.

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

#[path = "../tests/readers/inputs.rs"]
mod inputs;

use inputs::{Cost, Files, excessive, measure, usual};

const MIB: f64 = (1 << 20) as f64;

/// The fastest of several runs.
fn best(files: &Files, runs: usize) -> Cost {
    (0..runs)
        .map(|_| measure(files))
        .min_by_key(|cost| cost.time)
        .unwrap()
}

fn row(name: &str, files: &Files, cost: &Cost) -> String {
    let length: usize = files.iter().map(|(_, text)| text.len()).sum();
    let (time, peak, allocated) = (
        cost.time.as_secs_f64() * 1e3,
        cost.peak as f64 / MIB,
        cost.allocated as f64 / MIB,
    );
    format!(
        "{name:<26} {:>7} {time:>9.1} {peak:>9.2} {allocated:>13.1}",
        length / 1000
    )
}

fn main() {
    let size = std::env::args()
        .nth(1)
        .map_or(20, |size| size.parse().unwrap());
    println!(
        "{:<26} {:>7} {:>9} {:>9} {:>13}",
        "", "kB", "ms", "peak MiB", "allocated MiB"
    );
    for ((name, small), (_, large)) in usual(size).into_iter().zip(usual(10 * size)) {
        let (one, ten) = (best(&small, 9), best(&large, 9));
        let (time, peak) = (
            ten.time.div_duration_f64(one.time),
            ten.peak as f64 / one.peak as f64,
        );
        println!("{}  {:?} jobs", row(name, &small, &one), one.outcome);
        println!(
            "{}  {:?} jobs; {time:.1} times the time, {peak:.1} times the memory",
            row("  ten times", &large, &ten),
            ten.outcome
        );
    }
    for (name, files, _) in excessive() {
        let cost = best(&files, 1);
        let outcome = if cost.outcome.is_err() {
            "refused"
        } else {
            "ACCEPTED"
        };
        println!("{}  {outcome}", row(name, &files, &cost));
    }
}
