//! `live`: runs a scenario on real daemons and compares the result with the simulator's prediction.

mod cluster;
mod watch;

use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use parking_lot::Mutex;
use starling_placement::Policy;
use starling_testnet::live::faults;
use starling_testnet::play::{Plan, Played, Player, judge, play};
use starling_testnet::report::Report;
use starling_testnet::report::progress::{Progress, interrupted};
use starling_testnet::scenario::{self, Scenario};

use self::cluster::Cluster;
use super::{FAILED, threads, wrong};
use crate::bench::error::BenchError;
use crate::bench::run_until_interrupted;

/// Number of simulated runs in the prediction.
const SEEDS: u64 = 20;

/// Run a scenario's jobs and faults on real daemons
///
/// Starts temporary daemons on this machine, or uses an existing cluster. Tasks sleep for their simulated duration.
#[derive(Parser)]
pub(crate) struct Args {
    /// The scenario file
    scenario: PathBuf,
    /// Seed to run [default: the scenario's first]
    #[arg(long)]
    seed: Option<u64>,
    /// Use the cluster of the daemon with this data directory; only nodes labelled chaos=yes take part
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Like --data-dir, but connect to this TCP address with the token in STARLING_API_TOKEN
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "data_dir")]
    api: Option<String>,
    /// Path to the `starling` executable for temporary daemons [default: next to this program]
    #[arg(long, value_name = "FILE")]
    exe: Option<PathBuf>,
    /// Write report.html, report.json, report.csv and the scenario to DIR
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
}

pub(crate) fn main(args: &Args) -> ExitCode {
    let (scenario, text) = match read(args) {
        Ok(read) => read,
        Err(problem) => return wrong(problem),
    };
    let seed = args.seed.unwrap_or_else(|| *scenario.seeds().start());
    let case = match scenario.case(seed) {
        Ok(case) => case,
        Err(error) => return wrong(error),
    };
    // Reject unsupported faults before starting anything.
    if let Err(error) = faults(&case, &[]) {
        return wrong(error);
    }
    if let Some(client) = cluster::client(args) {
        let checked = run_until_interrupted("live", async {
            cluster::faulty_nodes(&client, &case)
                .await
                .map(|_| ExitCode::SUCCESS)
        });
        if checked != ExitCode::SUCCESS {
            return checked;
        }
    }
    let player = Player::Starling(Policy::default());
    let mut played = match predict(&scenario, player, seed) {
        Ok(played) => played,
        Err(error) => return wrong(error),
    };

    let code = run_until_interrupted("live", async {
        let cluster = Cluster::open(args, &case).await?;
        let check = scenario.expect().check.as_deref();
        let (outcome, replicas) = cluster.play(&case, check).await?;
        let mut real = judge(&scenario, player, &case, outcome);
        real.run = real.run.without_messages().with_replicas(replicas);
        played.push(real);
        print_report(args, text, played)
    });
    if code == ExitCode::from(130)
        && let Some(client) = cluster::client(args)
    {
        // Otherwise jobs and faults would continue on the existing cluster.
        cluster::clean_up(client);
    }
    code
}

/// Simulates the scenario with several seeds, because a job's owners are chosen at random, as on real daemons.
fn predict(
    scenario: &Scenario,
    player: Player,
    seed: u64,
) -> Result<Vec<Played>, Box<dyn std::error::Error>> {
    let plan = Plan {
        scenario,
        players: vec![("simulated".to_owned(), player)],
        seeds: (seed..seed + SEEDS).collect(),
        threads: threads(),
        trace: Mutex::default(),
    };
    let progress = Progress::new(plan.seeds.len());
    let played = play(&plan, &*interrupted()?, &progress);
    progress.finish();
    Ok(played?)
}

fn read(args: &Args) -> Result<(Scenario, String), String> {
    let scenario = scenario::load(&args.scenario).map_err(|error| error.to_string())?;
    scenario
        .refuse_snapshot("live")
        .map_err(|error| error.to_string())?;
    let text = std::fs::read_to_string(&args.scenario).map_err(|error| error.to_string())?;
    Ok((scenario, text))
}

fn print_report(args: &Args, text: String, played: Vec<Played>) -> Result<ExitCode, BenchError> {
    let mut failed = false;
    for Played { run, missed } in &played {
        for what in run.violations.iter().chain(missed) {
            failed = true;
            eprintln!("{}: {what}", run.policy);
        }
    }
    let command = format!("starling-testnet live {}", args.scenario.display());
    let runs = played.into_iter().map(|played| played.run).collect();
    let report = Report::new(text, command, runs);
    if args.json {
        let json = report.json();
        println!(
            "{}",
            json.map_err(|error| BenchError::Wrong(error.to_string()))?
        );
    } else {
        print!("{}", report.table(std::io::stdout().is_terminal()));
    }
    if let Some(dir) = &args.out {
        let files = report.write(dir);
        for file in files.map_err(|error| BenchError::Wrong(error.to_string()))? {
            eprintln!("wrote {}", file.display());
        }
    }
    Ok(match failed {
        true => ExitCode::from(FAILED),
        false => ExitCode::SUCCESS,
    })
}
