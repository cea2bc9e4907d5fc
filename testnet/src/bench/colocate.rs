//! `bench colocate`: how much batch work fits beside services without breaking their latency targets.
//!
//! Three services share a machine with queues of batch tasks, under a load that steps between 10 and 70% of it. The
//! guard is compared with its absence, with reservations for the peak, and with a fixed threshold as in Koordinator.

mod blame;
mod clients;
mod cpu_group;
mod live;
mod pacer;
mod simulated;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::ValueEnum;
use starling_testnet::report::plot_over_time;

use super::targets::table::{Bound, STARLING, Table, Unit, mean, means, share};
use super::{BenchError, find_exe};
use crate::commands::FAILED;

/// The seconds over which a target is judged.
const PERIOD: u32 = 10;
/// The part of a machine that the services need in each step, and the periods of a step.
const LOADS: [f64; 4] = [0.1, 0.7, 0.1, 0.7];
const STEP_PERIODS: usize = 3;
const PEAK: f64 = 0.7;
/// The use of a machine up to which the fixed threshold lets batch tasks run.
const THRESHOLD: f64 = 0.65;

/// Options of the benchmark of services beside batch work.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Parts to run [default: all]
    #[arg(value_enum)]
    parts: Vec<Part>,
    /// Number of runs of each policy
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=100))]
    rounds: u64,
    /// Run only these policies [default: all]
    #[arg(long, value_enum, value_delimiter = ',')]
    policy: Vec<Policy>,
    /// Number of simulated machines
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = clap::value_parser!(u32).range(3..=2_000))]
    machines: u32,
    /// Also write the results as JSON and as plots into DIR
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Print the measurements of each period
    #[arg(long)]
    verbose: bool,
    /// Path to the `starling` executable [default: next to this program]
    #[arg(long, value_name = "FILE")]
    exe: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// nginx, PostgreSQL and Redis beside gcc, xz and dd; requires root and two cores
    Live,
    /// The same experiment on many machines, in virtual time
    Simulated,
    /// One of five neighbours of PostgreSQL slows it, through the CPU or the disk; requires root and two cores
    Blame,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Policy {
    /// Default settings
    Guard,
    /// The same without the guard
    NoGuard,
    /// Batch tasks get what the peak of the services leaves
    Peak,
    /// Batch tasks get what the services leave of 65%
    Threshold,
    /// No batch tasks, which shows how often the targets can be met at all
    Alone,
}

impl Policy {
    const fn label(self) -> &'static str {
        match self {
            Self::Guard => STARLING,
            Self::NoGuard => "no guard",
            Self::Peak => "reserved for the peak",
            Self::Threshold => "threshold of 65%",
            Self::Alone => "services alone",
        }
    }

    /// The part of a machine to which the policy confines all batch tasks. The rivals know the load exactly and at once.
    fn allowance(self, load: f64) -> Option<f64> {
        match self {
            Self::Guard | Self::NoGuard | Self::Alone => None,
            Self::Peak => Some(1.0 - PEAK),
            Self::Threshold => Some((THRESHOLD - load).max(0.01)),
        }
    }
}

/// The load in each period.
fn schedule() -> Vec<f64> {
    let steps = LOADS.iter().flat_map(|load| [*load; STEP_PERIODS]);
    steps.collect()
}

/// The measurements of one period.
#[derive(Clone, Debug)]
struct Period {
    /// The part of the CPU that was used.
    used: f64,
    /// The batch work, relative to the most that the machines can do.
    work: f64,
    /// For each service, the share of its requests that missed the target.
    slow: Vec<f64>,
}

/// One run of a policy.
struct Run {
    periods: Vec<Period>,
    /// The longest time from a rise of the load until the targets were met again, in seconds.
    absorbed: f64,
}

impl Run {
    fn values(&self) -> [f64; 4] {
        let periods = || self.periods.iter();
        [
            mean(periods().map(|period| period.used)),
            share(
                periods()
                    .flat_map(|period| &period.slow)
                    .map(|slow| *slow <= 0.05),
            ),
            self.absorbed,
            mean(periods().map(|period| period.work)),
        ]
    }
}

fn table(case: &str, runs: &[(Policy, Vec<Run>)]) -> Table {
    let mut table = Table::new(&[
        ("CPU used", Unit::Fraction),
        ("periods met", Unit::Fraction),
        ("step absorbed in", Unit::Seconds),
        ("batch work", Unit::Fraction),
    ]);
    let mut works = Vec::new();
    for (policy, runs) in runs {
        let values: Vec<[f64; 4]> = runs.iter().map(Run::values).collect();
        table.add_runs(case, policy.label(), &values);
        works.push((*policy, means(&values)[3]));
    }
    table.aim(&[case], 0, Bound::AtLeast(0.9));
    table.aim(&[case], 1, Bound::AtLeast(0.98));
    table.aim(&[case], 2, Bound::AtMost(5.0));
    let work = |policy| {
        let found = works.iter().find(|(other, _)| *other == policy);
        found.map(|(_, work)| *work)
    };
    for (rival, least) in [(Policy::Peak, 2.0), (Policy::Threshold, 1.5)] {
        if let Some((ours, theirs)) = work(Policy::Guard).zip(work(rival)) {
            let measure = format!("{case}: batch work / that of \"{}\"", rival.label());
            table.check(measure, Unit::Number, ours / theirs, Bound::AtLeast(least));
        }
    }
    table
}

/// Plots the means of all rounds.
fn write_plots(dir: &Path, case: &str, runs: &[(Policy, Vec<Run>)]) -> Result<(), BenchError> {
    type Reading = fn(&Period) -> f64;
    let readings: [(&str, &str, Reading); 2] = [
        ("work", "batch work, % of the CPU", |period| period.work),
        ("slow", "slow requests, %", |period| {
            mean(period.slow.iter().copied())
        }),
    ];
    for (name, axis, reading) in readings {
        let line = |runs: &[Run]| {
            let point = |at: usize| {
                let value = mean(runs.iter().map(|run| reading(&run.periods[at])));
                (f64::from(PERIOD) * (at as f64 + 0.5), 100.0 * value)
            };
            (0..schedule().len()).map(point).collect()
        };
        let lines = runs
            .iter()
            .map(|(policy, runs)| (policy.label(), line(runs)));
        let svg = plot_over_time(axis, lines.collect());
        let svg = svg.map_err(|error| BenchError::Wrong(error.to_string()))?;
        std::fs::write(dir.join(format!("{case}-{name}.svg")), svg)
            .map_err(BenchError::io("cannot write a plot"))?;
    }
    Ok(())
}

/// Runs the policies in turn, so that a drift of the machine affects all of them.
async fn compare(
    args: &Args,
    case: &str,
    run: impl AsyncFn(Policy, u64) -> Result<Run, BenchError>,
) -> Result<Table, BenchError> {
    let policies = Policy::value_variants().iter();
    let policies = policies.filter(|policy| args.policy.is_empty() || args.policy.contains(policy));
    let mut all: Vec<(Policy, Vec<Run>)> = policies.map(|policy| (*policy, Vec::new())).collect();
    for round in 1..=args.rounds {
        for (policy, runs) in &mut all {
            eprintln!("  round {round} of {}, {}", args.rounds, policy.label());
            let run = run(*policy, round).await?;
            for (period, load) in run.periods.iter().zip(schedule()).filter(|_| args.verbose) {
                eprintln!("    load {load}: {period:.3?}");
            }
            runs.push(run);
        }
    }
    if let Some(dir) = &args.out {
        write_plots(dir, case, &all)?;
    }
    Ok(table(case, &all))
}

pub(crate) async fn run(args: &Args) -> Result<ExitCode, BenchError> {
    let exe = || find_exe(args.exe.clone());
    if let Some(dir) = &args.out {
        std::fs::create_dir_all(dir).map_err(BenchError::io("cannot create the directory"))?;
    }
    let mut missed = 0;
    let parts = Part::value_variants().iter();
    for part in parts.filter(|part| args.parts.is_empty() || args.parts.contains(part)) {
        let value = part.to_possible_value().unwrap_or_default();
        let name = value.get_name();
        println!(
            "\n{name}: {}",
            value.get_help().cloned().unwrap_or_default()
        );
        let table = match part {
            Part::Live => {
                let run = async |policy, seed| live::run(&exe()?, policy, seed, args.verbose).await;
                Box::pin(compare(args, name, run)).await?
            }
            Part::Simulated => {
                let run = async |policy, seed| simulated::run(args.machines, policy, seed);
                compare(args, name, run).await?
            }
            Part::Blame => Box::pin(blame::run(&exe()?, args.verbose)).await?,
        };
        print!("{table}");
        missed += table.verdicts().filter(|is_met| !is_met).count();
        if let Some(dir) = &args.out {
            let json = format!("{:#}\n", table.json(name));
            std::fs::write(dir.join(format!("{name}.json")), json)
                .map_err(BenchError::io("cannot write the JSON file"))?;
        }
    }
    println!("\n{missed} aims missed");
    Ok(match missed {
        0 => ExitCode::SUCCESS,
        _ => ExitCode::from(FAILED),
    })
}
