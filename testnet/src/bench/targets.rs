//! `bench targets`: runs jobs with performance targets on the production engine, beside other ways to size them, and
//! checks the aims for reliability and cost.
//!
//! | file | subject |
//! | --- | --- |
//! | `inputs` | loads, scale-up curves and task durations |
//! | `cluster` | production engines in virtual time |
//! | `service`, `autoscalers` | a service with a `p95` target, and its baselines |
//! | `finish`, `size`, `quasar` | deadlines, right-sizing, and a cluster with a mix of jobs |
//! | `live` | real daemons |
//! | `table` | results and aims |

mod autoscalers;
pub(super) mod cluster;
mod finish;
pub(super) mod inputs;
pub(crate) mod live;
mod quasar;
mod service;
mod size;
pub(crate) mod table;

use std::io::Write as _;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::ValueEnum;
use serde_json::{Value, json};

use self::inputs::{Arrays, Curves, Loads};
use self::table::Table;
use super::placement::data_directory;
use super::{BenchError, run_until_interrupted};
use crate::commands::{FAILED, wrong};

/// Options of the targets benchmark.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Parts to run [default: all but `live`]
    #[arg(value_enum)]
    parts: Vec<Part>,
    /// Use shorter runs and fewer jobs, with less precise results
    #[arg(long)]
    quick: bool,
    /// Run only the cases whose name contains TEXT
    #[arg(
        long,
        value_name = "TEXT",
        default_value = "",
        hide_default_value = true
    )]
    only: String,
    /// Omit the baselines that no aim refers to
    #[arg(long)]
    no_baselines: bool,
    /// The first seed
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u32,
    /// Number of seeds to average, with 95% confidence intervals; `faults` uses three times as many
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100))]
    seeds: u32,
    /// Use other seeds and other parts of the data, for work on the controllers
    #[arg(long)]
    tune: bool,
    /// Directory of measured data sets; without it, the inputs are generated
    #[arg(long, value_name = "DIR", env = "STARLING_DATA")]
    data: Option<PathBuf>,
    /// Also write the results to FILE as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Print Starling's decisions and the details of each run to standard error
    #[arg(long)]
    verbose: bool,
    /// For `live`: path to the `starling` executable [default: next to this program]
    #[arg(long, value_name = "FILE")]
    exe: Option<PathBuf>,
}

impl Args {
    fn seeds(&self, times: u32) -> Range<u64> {
        let first = u64::from(self.seed) + 1_000 * u64::from(self.tune);
        first..first + u64::from(self.seeds * times)
    }

    fn selects(&self, case: &str) -> bool {
        case.contains(&self.only)
    }

    const fn by_size<T: Copy>(&self, full: T, quick: T) -> T {
        if self.quick { quick } else { full }
    }
}

/// An experiment of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// A p95 target through a day's load, played four times as fast
    Day,
    /// A p95 target while the load changes up to fourfold every 15 minutes
    Steps,
    /// A p95 target while the load jumps from minute to minute
    Bursts,
    /// A p95 target with 2 to 20 clients that each wait for their answer
    Clients,
    /// A p95 target with three requests a minute
    Idle,
    /// A p95 target in the 30 minutes after a fault
    Faults,
    /// Deadlines of single tasks that scale up to 8 cores
    Deadline,
    /// Deadlines of jobs with many tasks, of which one in 30 becomes four times slower
    Stragglers,
    /// Right-sizing of 30 services for 14 days
    Size,
    /// Services, batch jobs and best-effort work on 200 machines of 14 types
    Quasar,
    /// An HTTP server under stepped load on real daemons; requires two cores and taskset
    Live,
}

/// Runs the parts and prints each as it finishes.
pub(crate) fn main(args: &Args) -> ExitCode {
    run(args).unwrap_or_else(wrong)
}

fn run(args: &Args) -> Result<ExitCode, String> {
    let data = data_directory(args.data.as_deref())?;
    let (mut parts, mut failures, mut verdicts) = (Vec::new(), Vec::new(), Vec::new());
    // The file is written after each part, so that an interrupted run leaves its results.
    let save = |parts: &[Value], failures: &[String]| {
        let Some(path) = &args.json else {
            return Ok(());
        };
        let all = json!({ "quick": args.quick, "seed": args.seed, "seeds": args.seeds, "tune": args.tune, "parts": parts, "failures": failures });
        std::fs::write(path, format!("{all:#}\n"))
            .map_err(|why| format!("--json: {}: {why}", path.display()))
    };
    let print = |text: String| {
        write!(std::io::stdout(), "{text}").map_err(|why| format!("standard output: {why}"))
    };
    save(&parts, &failures)?;
    for part in Part::value_variants() {
        if !args.parts.contains(part) && (!args.parts.is_empty() || *part == Part::Live) {
            continue;
        }
        let value = part.to_possible_value().unwrap_or_default();
        let (name, about) = (
            value.get_name(),
            value.get_help().cloned().unwrap_or_default(),
        );
        print(format!("\n{name}: {about}\n"))?;
        // The world panics when an invariant is violated. The other parts can still run.
        let measured = catch_unwind(AssertUnwindSafe(|| measure(*part, args, data)));
        match measured.unwrap_or_else(|_| Err(Failure::Run("the simulator panicked".to_owned()))) {
            Ok(table) => {
                print(table.to_string())?;
                verdicts.extend(table.verdicts());
                parts.push(table.json(name));
            }
            Err(Failure::Run(why)) => {
                print(format!("  FAILED {why}\n"))?;
                failures.push(format!("{name}: {why}"));
            }
            Err(Failure::Input(why)) => return Err(why),
            Err(Failure::Exit(code)) => return Ok(code),
        }
        save(&parts, &failures)?;
    }
    let missed = verdicts.iter().filter(|is_met| !**is_met).count();
    let (aims, failed) = (verdicts.len(), failures.len());
    if aims + failed == 0 && !args.only.is_empty() {
        return Err(format!(
            "--only: no case with an aim contains `{}`; omit the option to see the cases",
            args.only
        ));
    }
    print(format!(
        "\n{aims} aims, {missed} missed, {failed} parts failed\n"
    ))?;
    Ok(match missed + failed {
        0 => ExitCode::SUCCESS,
        _ => ExitCode::from(FAILED),
    })
}

/// The reason why a part has no results.
enum Failure {
    /// A data set is invalid.
    Input(String),
    /// A run failed.
    Run(String),
    /// The daemons failed or the user interrupted them. The cause has been printed.
    Exit(ExitCode),
}

fn measure(part: Part, args: &Args, data: Option<&Path>) -> Result<Table, Failure> {
    let loads = || {
        data.map_or_else(
            || Ok(Loads::generate()),
            |data| Loads::read(data, args.tune),
        )
        .map_err(Failure::Input)
    };
    let curves = || {
        data.map_or_else(
            || Ok(Curves::generate()),
            |data| Curves::read(data, args.tune),
        )
        .map_err(Failure::Input)
    };
    let arrays = || {
        data.map_or_else(
            || Ok(Arrays::generate()),
            |data| Arrays::read(data, args.tune),
        )
        .map_err(Failure::Input)
    };
    let table = match part {
        Part::Day => service::day(args, &loads()?),
        Part::Steps => service::steps(args),
        Part::Bursts => service::bursts(args, &loads()?),
        Part::Clients => service::clients(args),
        Part::Idle => service::idle(args),
        Part::Faults => service::faults(args),
        Part::Deadline => finish::deadlines(args, &curves()?),
        Part::Stragglers => finish::stragglers(args, &arrays()?),
        Part::Size => Ok(size::measure(args, &loads()?)),
        Part::Quasar => quasar::measure(args),
        Part::Live => {
            let mut table = None;
            let code = run_until_interrupted("bench", async {
                table = Some(live::measure(args).await?);
                Ok::<_, BenchError>(ExitCode::SUCCESS)
            });
            return table.ok_or(Failure::Exit(code));
        }
    };
    let mut table = table.map_err(Failure::Run)?;
    if data.is_none()
        && !matches!(
            part,
            Part::Steps | Part::Clients | Part::Idle | Part::Faults | Part::Quasar
        )
    {
        table
            .notes
            .push("the inputs are generated: no measured data (--data)".to_owned());
    }
    Ok(table)
}
