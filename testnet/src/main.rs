//! The `starling-testnet` command: simulations, benchmarks and tests of real daemons.

// Real processes are measured in wall-clock time.
#![allow(clippy::disallowed_methods)]

mod bench;
mod commands;
mod endure;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use starling_testnet::fuzz;
use starling_testnet::play::command;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Parser)]
#[command(
    name = "starling-testnet",
    version,
    about = "Simulate, test and benchmark Starling"
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Simulate a scenario or a snapshot in virtual time, and compare policies or settings
    #[command(visible_alias = "sweep")]
    Sim(command::Args),
    /// Simulate small clusters under random faults and check invariants
    Fuzz(fuzz::command::Args),
    /// Run a scenario on real daemons and compare the result with the simulator's prediction
    Live(commands::live::Args),
    /// Compare the queueing model with reference results
    Validate(commands::validate::Args),
    /// Predict run times and speeds from a few measurements, and evaluate the predictions
    Learn(commands::learn::Args),
    /// Reduce a failing scenario while it still fails
    Shrink(commands::shrink::Args),
    Endure(endure::Args),
    /// Run a task of `endure`
    #[command(hide = true)]
    EndureApp(endure::app::App),
    /// Benchmark real daemons on this machine, or the placement policy in virtual time
    Bench(bench::Args),
    /// Answer a question of `starling whatif`
    #[command(hide = true)]
    Whatif(commands::whatif::Args),
    /// Run a probe kernel as a measured program
    #[command(hide = true)]
    Steps(bench::classes::Steps),
    /// Run an HTTP server as a measured program
    #[command(hide = true)]
    Serve(bench::targets::live::Serve),
}

fn main() -> ExitCode {
    // Checked first, so that the measured task costs no more than the process start.
    if let Some(done) = bench::stamp::task() {
        return done;
    }
    match Cli::parse().command {
        Command::Sim(args) => command::main(&args, &[]),
        Command::Fuzz(args) => fuzz::command::main(&args),
        Command::Live(args) => commands::live::main(&args),
        Command::Validate(args) => commands::validate::main(&args),
        Command::Learn(args) => commands::learn::main(&args),
        Command::Shrink(args) => commands::shrink::main(&args),
        Command::Endure(args) => endure::main(args),
        Command::EndureApp(app) => app.main(),
        Command::Bench(args) => bench::main(args),
        Command::Whatif(args) => commands::whatif::main(&args),
        Command::Steps(args) => args.work(),
        Command::Serve(args) => args.work(),
    }
}
