//! `learn`: predicts from a few measurements and evaluates the predictions.

use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand, ValueEnum};
use starling_sorted::SortedMap;
use starling_testnet::learn::{eval, files, live, predict};
use starling_testnet::report::progress::Progress;

use super::{FAILED, wrong};
use crate::bench::host::Host;

/// Predict run times and speeds from a few measurements, and evaluate the predictions
#[derive(Parser)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Evaluate the model and baseline predictors on public data sets
    Eval(Eval),
    /// Measure small programs on this machine, predict unseen pairs, and evaluate the resulting placements
    Live(Live),
    /// Predict missing cells of a class-by-column matrix from the measured cells
    Predict(Predict),
}

#[derive(Parser)]
struct Eval {
    /// Directory that contains the data sets.
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Number of repetitions of each trial with different seeds; the reference values used 20 and 10.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    seeds: u32,
    /// Evaluate only data sets whose name contains TEXT.
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
    /// Print JSON instead of tables.
    #[arg(long)]
    json: bool,
}

#[derive(Parser)]
struct Live {
    /// Take fewer measurements: under a minute, with unreliable results.
    #[arg(long)]
    quick: bool,
    /// Print JSON instead of tables.
    #[arg(long)]
    json: bool,
}

/// Meaning of the values.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Kind {
    /// Times or slowdowns: lower is better.
    Time,
    /// Speeds: higher is better.
    Rate,
}

#[derive(Parser)]
struct Predict {
    /// Measurements: CSV with the columns class, column, value and optionally weight.
    #[arg(long, value_name = "FILE")]
    observations: PathBuf,
    /// Cells to predict: CSV with the columns class and column.
    #[arg(long, value_name = "FILE")]
    queries: PathBuf,
    /// Features of the classes when run alone: CSV with the column class and numeric columns.
    #[arg(long, value_name = "FILE")]
    features: Option<PathBuf>,
    /// Meaning of the values; `--json` uses it to pick the best column of each class.
    #[arg(long, value_enum, default_value = "time")]
    kind: Kind,
    /// Print JSON, including the source of each prediction, instead of CSV.
    #[arg(long)]
    json: bool,
}

pub(crate) fn main(args: &Args) -> ExitCode {
    match &args.command {
        Command::Eval(args) => judge(args),
        Command::Live(args) => measure(args),
        Command::Predict(args) => match answer(args) {
            Ok(()) => ExitCode::SUCCESS,
            Err(problem) => wrong(problem),
        },
    }
}

fn judge(args: &Eval) -> ExitCode {
    let progress = Progress::new(1);
    let on_progress = |what: &str| progress.says(what);
    let report = eval::run(&args.data, args.seeds, args.only.as_deref(), &on_progress);
    progress.finish();
    let report = match report {
        Ok(report) => report,
        Err(problem) => return wrong(problem),
    };
    let text = if args.json {
        serde_json::to_string_pretty(&report).unwrap_or_else(|error| error.to_string()) + "\n"
    } else {
        report.tables()
    };
    if std::io::stdout().write_all(text.as_bytes()).is_err() {
        return ExitCode::from(FAILED);
    }
    if report.missed() == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(FAILED)
    }
}

/// Formats an error with its chain of sources.
fn chain(error: &dyn std::error::Error) -> String {
    match error.source() {
        Some(source) => format!("{error}: {}", chain(source)),
        None => error.to_string(),
    }
}

fn measure(args: &Live) -> ExitCode {
    let machine = Host::detect().line();
    let progress = Progress::new(1);
    let on_progress = |what: &str| progress.says(what);
    let effort = if args.quick {
        live::Effort::QUICK
    } else {
        live::Effort::FULL
    };
    let measured = live::run(machine, effort, &on_progress);
    progress.finish();
    let live = match measured {
        Ok(live) => live,
        Err(problem) => return wrong(chain(&problem)),
    };
    let text = if args.json {
        serde_json::to_string_pretty(&live).unwrap_or_else(|error| error.to_string()) + "\n"
    } else {
        live.tables()
    };
    if std::io::stdout().write_all(text.as_bytes()).is_err() {
        return ExitCode::from(FAILED);
    }
    ExitCode::SUCCESS
}

/// Returns the best queried column of each class.
fn best(all: &[predict::Predicted], kind: Kind) -> SortedMap<&str, &str> {
    let mut best: SortedMap<&str, &predict::Predicted> = SortedMap::new();
    for one in all {
        let better = best.get(one.class.as_str()).is_none_or(|other| match kind {
            Kind::Time => one.prediction < other.prediction,
            Kind::Rate => one.prediction > other.prediction,
        });
        if better {
            best.insert(&one.class, one);
        }
    }
    let named = best.into_iter();
    named
        .map(|(class, one)| (class, one.column.as_str()))
        .collect()
}

fn answer(args: &Predict) -> Result<(), String> {
    let describe = |error: files::FileError| error.to_string();
    let measured = files::measurements(&args.observations).map_err(describe)?;
    let questions = files::questions(&args.queries).map_err(describe)?;
    let features = args.features.as_deref().map(files::features);
    let features = features.transpose().map_err(describe)?.unwrap_or_default();
    let all = predict::predict(&measured, &questions, &features);
    let out = std::io::stdout().lock();
    let failed = |error: String| format!("cannot write: {error}");
    if args.json {
        let report = serde_json::json!({ "predictions": all, "best": best(&all, args.kind) });
        let mut out = std::io::BufWriter::new(out);
        serde_json::to_writer_pretty(&mut out, &report)
            .map_err(|error| failed(error.to_string()))?;
        return writeln!(out).map_err(|error| failed(error.to_string()));
    }
    let mut out = csv::Writer::from_writer(out);
    let written = || -> Result<(), csv::Error> {
        out.write_record(["class", "column", "prediction", "low", "high"])?;
        for one in &all {
            let numbers = [one.prediction, one.low, one.high].map(|value| value.to_string());
            let [prediction, low, high] = &numbers;
            out.write_record([&one.class, &one.column, prediction, low, high])?;
        }
        Ok(out.flush()?)
    };
    let mut written = written;
    written().map_err(|error| failed(error.to_string()))
}
