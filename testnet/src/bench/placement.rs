//! `bench placement`: runs the production engine and baseline policies on the same cases in virtual time. Each row
//! reports its measurements, their confidence intervals over seeds, its targets and whether they are met.
//!
//! | file | subject |
//! | --- | --- |
//! | `row` | row definition: settings, columns, targets |
//! | `queues`, `fleets`, `learning`, `faults`, `parts` | the rows |
//! | `measure`, `results`, `table` | from a run to numbers, verdicts, and text |

mod faults;
mod fleets;
mod learning;
mod measure;
mod parts;
mod queues;
mod results;
mod row;
mod table;

use std::io::{IsTerminal, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

use starling_testnet::play::Player;
use starling_testnet::report::parallel;
use starling_testnet::report::progress::{Progress, interrupted};
use starling_testnet::scenario::seed_range;
use starling_testnet::sim::Watch;

use self::measure::{Measured, measure};
use self::results::{Results, Verdict};
use self::row::{Row, Setting};
use self::table::{Json, block};
use crate::commands::{FAILED, threads, wrong};

/// The row that `bench learning` runs.
const LEARNING: &str = "learning";

/// Options of the placement benchmark.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Use smaller clusters and fewer tasks: takes a few minutes, with less precise results
    #[arg(long)]
    quick: bool,
    /// Seeds to run, excluding B [default: 1..6, or 1..4 with --quick]
    #[arg(long, value_name = "A..B")]
    seeds: Option<String>,
    /// Run only rows whose name contains TEXT
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
    /// Run only settings whose name contains TEXT, and check only their targets
    #[arg(long, value_name = "TEXT")]
    setting: Option<String>,
    /// Number of machines in the learning row; runs only its cold-start and exact-estimate settings
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(2..=100_000))]
    nodes: Option<u32>,
    /// Directory of measured data sets; without it, rows that need them are skipped
    #[arg(long, value_name = "DIR", env = "STARLING_DATA")]
    data: Option<PathBuf>,
    /// Also write the results to FILE as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Number of parallel runs [default: number of cores]
    #[arg(long, value_name = "N")]
    threads: Option<usize>,
}

/// A row's name and constructor.
type Make<'a> = (&'static str, Box<dyn Fn() -> Result<Row, String> + 'a>);

fn makers(quick: bool, nodes: Option<u32>, data: Option<&Path>) -> Vec<Make<'_>> {
    vec![
        ("M/M/1", Box::new(move || queues::single_servers(quick))),
        ("Sparrow", Box::new(move || queues::sparrow(quick))),
        ("heavy tail", Box::new(move || queues::heavy_tail(quick))),
        ("two speeds", Box::new(move || queues::two_speeds(quick))),
        (
            "heterogeneous",
            Box::new(move || fleets::unequal(quick, data)),
        ),
        (
            "interference",
            Box::new(move || fleets::interference(quick, data)),
        ),
        (
            LEARNING,
            Box::new(move || learning::learning(quick, nodes, data)),
        ),
        ("scale", Box::new(move || queues::scale(quick))),
        ("faults", Box::new(move || faults::faults(quick))),
        ("parts", Box::new(move || parts::parts(quick))),
    ]
}

/// Runs the learning row.
pub(crate) fn learn(mut args: Args) -> ExitCode {
    args.only = Some(LEARNING.to_owned());
    main(&args)
}

/// Runs the rows and prints each as it finishes.
pub(crate) fn main(args: &Args) -> ExitCode {
    match run(args) {
        Ok(code) => code,
        Err(problem) => wrong(problem),
    }
}

/// Checks the directory of measured data sets.
pub(super) fn data_directory(given: Option<&Path>) -> Result<Option<&Path>, String> {
    if let Some(given) = given.filter(|dir| !dir.is_dir()) {
        let given = given.display();
        return Err(format!(
            "--data: {given} is not a directory; specify one that contains dev/ and traces/"
        ));
    }
    Ok(given)
}

fn run(args: &Args) -> Result<ExitCode, String> {
    let range = args.seeds.as_deref();
    let range = range.unwrap_or(if args.quick { "1..4" } else { "1..6" });
    let seeds: Vec<u64> = seed_range(range)
        .ok_or_else(|| format!("--seeds: `{range}` is not a range; use A..B, for example 1..6"))?
        .collect();
    let data = data_directory(args.data.as_deref())?;
    let only = args.only.as_deref().unwrap_or("").to_lowercase();
    let mut rows = Vec::new();
    for (name, make) in makers(args.quick, args.nodes, data) {
        if name.to_lowercase().contains(&only) {
            rows.push(make()?);
        }
    }
    if rows.is_empty() {
        let known: Vec<_> = makers(args.quick, args.nodes, data)
            .iter()
            .map(|(name, _)| *name)
            .collect();
        let known = known.join(", ");
        return Err(format!(
            "--only: no row name contains `{only}`; available rows: {known}"
        ));
    }
    if let Some(text) = &args.setting {
        rows.retain_mut(|row| row.select(text));
        if rows.is_empty() {
            return Err(format!("--setting: no setting name contains `{text}`"));
        }
    }
    if let Some(path) = &args.json {
        // Fail now rather than after the run if the file is not writable.
        std::fs::write(path, "").map_err(|why| format!("--json: {}: {why}", path.display()))?;
    }
    let stop = interrupted().map_err(|why| format!("cannot install the Ctrl-C handler: {why}"))?;
    let runs = rows.iter().map(|row| runs(row, &seeds).len()).sum();
    let progress = Progress::new(runs);
    let color = std::io::stdout().is_terminal();
    let (mut done, mut missed, mut open) = (Vec::new(), 0, 0);
    for row in &rows {
        let results = play(
            row,
            &seeds,
            args.threads.unwrap_or_else(threads),
            &stop,
            &progress,
        )?;
        let stopped = stop.load(Ordering::Relaxed);
        if stopped && results.0.is_empty() {
            break;
        }
        let judged = results.judge_all(row);
        let text = block(row, &results, &judged, color);
        progress.line("");
        let mut out = std::io::stdout().lock();
        writeln!(out, "{text}").map_err(|why| format!("standard output: {why}"))?;
        missed += judged
            .iter()
            .filter(|j| j.verdict == Verdict::Missed)
            .count();
        open += judged.iter().filter(|j| j.verdict == Verdict::Open).count();
        open += results
            .0
            .iter()
            .flat_map(|r| &r.runs)
            .filter(|r| !r.violations.is_empty())
            .count();
        done.push((row, results, judged));
        if stopped {
            break;
        }
    }
    progress.finish();
    if let Some(path) = &args.json {
        let rows: Vec<_> = done
            .iter()
            .map(|(row, results, judged)| Json::new(row, results, judged))
            .collect();
        let all = serde_json::json!({ "quick": args.quick, "seeds": seeds, "rows": rows });
        let text = serde_json::to_string_pretty(&all).map_err(|why| format!("--json: {why}"))?;
        std::fs::write(path, text).map_err(|why| format!("--json: {}: {why}", path.display()))?;
    }
    if stop.load(Ordering::Relaxed) {
        eprintln!("interrupted: only completed runs are shown");
        return Ok(ExitCode::from(130));
    }
    let aims: usize = done.iter().map(|(_, _, judged)| judged.len()).sum();
    println!("{aims} targets, {missed} missed, {open} without a result");
    Ok(if missed + open > 0 {
        ExitCode::from(FAILED)
    } else {
        ExitCode::SUCCESS
    })
}

/// All runs of a row, setting by setting.
fn runs<'a>(row: &'a Row, seeds: &[u64]) -> Vec<(&'a Setting, &'static str, u64)> {
    let mut runs = Vec::new();
    for setting in &row.settings {
        for policy in &setting.players {
            for seed in seeds.iter().take(setting.most_seeds) {
                runs.push((setting, *policy, *seed));
            }
        }
    }
    runs
}

/// Runs a row. Runs interrupted by Ctrl-C are omitted.
fn play(
    row: &Row,
    seeds: &[u64],
    threads: usize,
    stop: &AtomicBool,
    progress: &Progress,
) -> Result<Results, String> {
    let jobs = runs(row, seeds);
    let work = |_: usize, (setting, policy, seed): (&Setting, &'static str, u64)| {
        let on_progress = |share: f64| {
            let (name, percent) = (&setting.name, share * 100.0);
            progress.says(&format!(
                "{}: {name}, {policy}, seed {seed}: {percent:.0}%",
                row.name
            ));
            !stop.load(Ordering::Relaxed)
        };
        let measured = one(setting, policy, seed, &on_progress);
        (!stop.load(Ordering::Relaxed)).then_some(measured)
    };
    let all = parallel(jobs.clone(), threads, stop, progress, work);
    let mut results = Results::default();
    for ((setting, policy, _), measured) in jobs.into_iter().zip(all) {
        if let Some(measured) = measured.flatten() {
            results.add(&setting.name, policy, measured?);
        }
    }
    Ok(results)
}

/// Performs one run and reduces it immediately, because an outcome with many tasks is large.
fn one(
    setting: &Setting,
    policy: &str,
    seed: u64,
    on_progress: &dyn Fn(f64) -> bool,
) -> Result<Measured, String> {
    let player = Player::parse(policy)?;
    let case = setting.case(seed)?;
    let watch = Watch {
        progress: Some(on_progress),
        ..Watch::default()
    };
    let outcome = player.run(&case, policy, watch);
    Ok(measure(setting, &case, outcome))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_builds_and_has_runs_for_its_targets() {
        for quick in [true, false] {
            for (name, make) in makers(quick, None, None) {
                let row = make().unwrap();
                assert_eq!(row.name, name);
                assert!(
                    !row.settings.is_empty() || !row.skipped.is_empty(),
                    "{name}"
                );
                for setting in &row.settings {
                    for policy in &setting.players {
                        assert!(Player::parse(policy).is_ok(), "{policy}");
                    }
                }
                let runs = runs(&row, &[1]);
                for aim in &row.aims {
                    let cells = match &aim.against {
                        row::Against::Alone => vec![&aim.what],
                        row::Against::Ratio(other) | row::Against::Difference(other) => {
                            vec![&aim.what, other]
                        }
                    };
                    for cell in cells {
                        let has = runs
                            .iter()
                            .any(|(s, policy, _)| s.name == cell.setting && *policy == cell.policy);
                        assert!(has, "{name}: {}", aim.describe());
                    }
                }
            }
        }
    }
}
