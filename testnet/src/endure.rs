//! `endure`: real daemons under faults. [`stream`] checks the results of many short jobs. [`history`] plays seeded faults
//! and commands, and judges by processes, ports and files.

pub(crate) mod app;
mod backups;
mod faults;
mod history;
mod judge;
mod lab;
mod machine;
mod observers;
pub(crate) mod outage;
mod stream;
mod user;
mod verdict;

use std::ops::RangeInclusive;
use std::process::ExitCode;

use crate::bench::run_until_interrupted;
use faults::Fault;

/// Inject faults into real daemons, and verify what they have acknowledged
///
/// By default, runs a stream of jobs on five daemons. With --seeds, plays random faults and commands against services,
/// and checks their processes, ports and files. Requires root and iproute2, and with --seeds also git and restic: the daemons run in namespaces, on small
/// dedicated disks. Everything is removed afterwards.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Duration of the job stream in minutes; each of the four faults gets a quarter of it
    #[arg(long, default_value_t = 10.0, value_parser = minutes)]
    minutes: f64,
    /// Jobs submitted per second
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=200))]
    rate: u32,
    /// Play one history of faults and commands for each seed, instead of the job stream
    #[arg(long, value_name = "A..B", value_parser = seeds, conflicts_with_all = ["minutes", "rate"])]
    seeds: Option<RangeInclusive<u64>>,
    /// Number of nodes in a history [default: 2 to 5, by the seed]
    #[arg(long, requires = "seeds", value_parser = clap::value_parser!(u8).range(2..=9))]
    nodes: Option<u8>,
    /// Number of faults in a history
    #[arg(long, requires = "seeds", default_value_t = 4)]
    rounds: u8,
    /// The faults to draw from [default: all]
    #[arg(long, requires = "seeds", value_delimiter = ',')]
    faults: Vec<Fault>,
    /// Omit the container service, which needs dockerd and a static busybox
    #[arg(long, requires = "seeds")]
    no_containers: bool,
    /// Print one line of JSON for each history
    #[arg(long, requires = "seeds")]
    json: bool,
    /// Path to the `starling` executable [default: next to this program]
    #[arg(long, value_name = "FILE")]
    exe: Option<std::path::PathBuf>,
    /// Save the daemons' logs in DIR
    #[arg(long, value_name = "DIR")]
    logs: Option<std::path::PathBuf>,
}

fn seeds(text: &str) -> Result<RangeInclusive<u64>, &'static str> {
    starling_sim::cli::seed_range(text).ok_or("expected a range, such as 1..6 for the seeds 1 to 5")
}

fn minutes(text: &str) -> Result<f64, String> {
    match text.parse() {
        Ok(minutes) if (0.2..=10_000.0).contains(&minutes) => Ok(minutes),
        _ => Err("expected a number of minutes from 0.2 to 10000, such as 10".to_owned()),
    }
}

/// Runs the test and prints the verdict.
pub(crate) fn main(args: Args) -> ExitCode {
    run_until_interrupted("endure", async {
        if let Some(seeds) = args.seeds.clone() {
            return history::play_all(&args, seeds).await;
        }
        let verdict = stream::endure(&args).await?;
        print!("{verdict}");
        Ok(if verdict.holds() {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        })
    })
}
