//! `bench real`: what learning and targets gain for unmodified programs on real daemons.
//!
//! Each run has a new cluster of two machines with one core each. Runs with and without learning alternate.

mod batch;
pub(super) mod lab;
mod neighbours;
mod services;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::ValueEnum;

use self::lab::{Lab, Setup};
use super::targets::table::{Bound, Table, Unit, interval, mean};
use super::{BenchError, find_exe};
use crate::commands::FAILED;

/// Learning may be this many times worse than placement by load, beyond the noise.
const MAX_LOSS: f64 = 1.05;
const PROGRAMS: [&str; 9] = [
    "bash",
    "taskset",
    "setpriv",
    "xz",
    "ffmpeg",
    "gunicorn",
    "redis-server",
    "redis-cli",
    "pgbench",
];

/// Options of the benchmark with real programs.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Parts to run [default: all]
    #[arg(value_enum)]
    parts: Vec<Part>,
    /// Number of runs of each part and policy
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=100))]
    rounds: u64,
    /// The seed of the first round
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u32,
    /// Also write the results to FILE as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Path to the `starling` executable [default: next to this program]
    #[arg(long, value_name = "FILE")]
    exe: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// xz finds the faster of two machines from inputs of different sizes
    Faster,
    /// xz compresses items of different sizes on equal machines
    Items,
    /// xz and ffmpeg with and without a deadline
    Deadline,
    /// The learned cost of a request to PostgreSQL, Redis and gunicorn
    Costs,
    /// gunicorn with and without a p95 target, and the p95 of PostgreSQL by its name
    Latency,
    /// PostgreSQL beside a recurring backup
    Backup,
    /// The CPU use of a daemon with 30 services
    Overhead,
}

/// One result of a run. Lower is better, unless its aim is a minimum.
struct Figure {
    name: String,
    value: f64,
    aim: Option<Bound>,
}

fn figure(name: impl Into<String>, value: f64, aim: impl Into<Option<Bound>>) -> Figure {
    Figure {
        name: name.into(),
        value,
        aim: aim.into(),
    }
}

type Figures = Result<Vec<Figure>, BenchError>;

impl Part {
    async fn run(self, lab: &Lab) -> Figures {
        match self {
            Self::Faster => batch::faster(lab).await,
            Self::Items => batch::items(lab).await,
            Self::Deadline => batch::deadline(lab).await,
            Self::Costs => services::costs(lab).await,
            Self::Latency => services::latency(lab).await,
            Self::Overhead => services::overhead(lab).await,
            Self::Backup => neighbours::backup(lab).await,
        }
    }

    /// Whether its figures are outcomes, and not the accuracy of the model.
    const fn has_rival(self) -> bool {
        !matches!(self, Self::Costs)
    }
}

/// The table of a part, from its runs with and without learning.
fn table(part: Part, runs: &[Vec<Vec<Figure>>; 2]) -> Table {
    let mut table = Table::new(&[("value", Unit::Number)]);
    for (at, Figure { name, aim, .. }) in runs[0].iter().take(1).flatten().enumerate() {
        let [ours, theirs] = runs.each_ref().map(|runs| {
            runs.iter()
                .filter_map(|run| Some(run.get(at)?.value))
                .collect::<Vec<_>>()
        });
        let [learning, load] = [&ours, &theirs].map(|it| mean(it.iter().copied()));
        table.add_runs(name, "learning", ours.as_chunks::<1>().0);
        if let Some(aim) = aim {
            table.check(name.clone(), Unit::Number, learning, *aim);
        }
        if theirs.is_empty() {
            continue;
        }
        table.add_runs(name, "by load", theirs.as_chunks::<1>().0);
        let noise = interval(
            &ours
                .iter()
                .zip(&theirs)
                .map(|(a, b)| a - b)
                .collect::<Vec<_>>(),
        );
        let bound = match aim {
            _ if part == Part::Overhead => Bound::AtMost(load + services::MAX_OVERHEAD),
            Some(Bound::AtLeast(_)) => Bound::AtLeast(load / MAX_LOSS - noise),
            _ => Bound::AtMost(load * MAX_LOSS + noise),
        };
        table.check(
            format!("{name}, against placement by load:"),
            Unit::Number,
            learning,
            bound,
        );
    }
    table
}

pub(crate) async fn run(args: &Args) -> Result<ExitCode, BenchError> {
    let exe = find_exe(args.exe.clone())?;
    let (mut parts, mut missed) = (Vec::new(), 0);
    let save = |parts: &[serde_json::Value]| {
        let all = serde_json::json!({ "rounds": args.rounds, "seed": args.seed, "parts": parts });
        args.json
            .iter()
            .try_for_each(|path| std::fs::write(path, format!("{all:#}\n")))
            .map_err(BenchError::io("cannot write the JSON file"))
    };
    save(&parts)?;
    for part in Part::value_variants()
        .iter()
        .filter(|it| args.parts.is_empty() || args.parts.contains(it))
    {
        let (value, mut runs) = (
            part.to_possible_value().unwrap_or_default(),
            [Vec::new(), Vec::new()],
        );
        println!(
            "\n{}: {}",
            value.get_name(),
            value.get_help().cloned().unwrap_or_default()
        );
        for round in 0..args.rounds {
            for learns in [round % 2 == 0, round % 2 == 1]
                .into_iter()
                .filter(|learns| *learns || part.has_rival())
            {
                eprintln!(
                    "  round {} of {}, {}",
                    round + 1,
                    args.rounds,
                    if learns { "learning" } else { "by load" }
                );
                let setup = Setup {
                    learns,
                    has_guard: true,
                    programs: &PROGRAMS,
                };
                let lab = Lab::start(&exe, setup, u64::from(args.seed) + round).await?;
                let figures = Box::pin(part.run(&lab)).await;
                lab.stop().await;
                runs[usize::from(!learns)].push(figures?);
            }
        }
        let table = table(*part, &runs);
        print!("{table}");
        missed += table.verdicts().filter(|is_met| !is_met).count();
        parts.push(table.json(value.get_name()));
        save(&parts)?;
    }
    println!("\n{missed} aims missed");
    Ok(if missed == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(FAILED)
    })
}
