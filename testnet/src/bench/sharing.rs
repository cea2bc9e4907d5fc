//! `bench sharing`: runs the production engine and central schedulers on the same workloads in virtual time, and checks
//! the targets for fair shares, quotas, preemption and gangs.
//!
//! | file | subject |
//! | --- | --- |
//! | `workload` | the input of a run, and its record of task instances, from which everything is measured |
//! | `engine`, `central` | the schedulers |
//! | `fairness`, `preemption`, `gangs`, `trace` | workloads and their measures |
//! | `row` | results and targets |

mod central;
mod engine;
mod fairness;
mod gangs;
mod preemption;
mod row;
mod trace;
mod workload;

use std::cell::RefCell;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::ValueEnum;
use starling_sim::cli::trace_to;
use starling_testnet::report::progress::Progress;
use starling_testnet::sim::Sink;

use self::row::{HEADING, Row};
pub(super) use self::row::{Unit, mean, quantile};
pub(super) use self::trace::read_rows;
use self::workload::{Record, Workload};
use super::placement::data_directory;
use crate::commands::{FAILED, wrong};

/// Options of the sharing benchmark.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Parts to run [default: all]
    #[arg(value_enum)]
    parts: Vec<Part>,
    /// Use fewer seeds and shorter runs, with less precise results
    #[arg(long)]
    quick: bool,
    /// Cluster sizes, 5 to 800 [default: 5,50,500, or 5,50 with --quick]
    #[arg(long, value_name = "N,..", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(5..=800))]
    nodes: Vec<u32>,
    /// The first seed
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u32,
    /// Directory of measured data sets; without it, the part `alibaba` is skipped
    #[arg(long, value_name = "DIR", env = "STARLING_DATA")]
    data: Option<PathBuf>,
    /// Also write the results to FILE as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Write every event of the first run to FILE
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
}

/// A workload of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
enum Part {
    /// Fair shares of four projects with tasks of 30 s
    Drf,
    /// The same with tasks of 3 s
    Short,
    /// The same with 16 projects, from 50 nodes
    Many,
    /// Preemption for fairness, where tasks never finish
    Yield,
    /// A quota that several owners share, while its ledger fails
    Quota,
    /// Urgent tasks in a cluster that batch tasks fill
    Preempt,
    /// Small and large gangs beside single tasks
    Gang,
    /// Alibaba's GPU trace, on a cluster that is sized for it
    Alibaba,
}

/// The context of one part at one cluster size.
struct Setting<'a> {
    nodes: u32,
    quick: bool,
    first_seed: u64,
    trace: &'a RefCell<Option<Sink>>,
    /// Receives the completed fraction of the part.
    progress: &'a dyn Fn(f64),
}

impl Setting<'_> {
    /// Selects the value for a small, medium or large cluster. Large clusters have less variance and cost more.
    fn by_size<T: Copy>(&self, full: [T; 3], quick: [T; 3]) -> T {
        let values = if self.quick { quick } else { full };
        values[usize::from(self.nodes > 15) + usize::from(self.nodes > 150)]
    }

    /// Runs the production engine on the workloads of `seeds` seeds.
    fn run(
        &self,
        seeds: u32,
        make: impl Fn(u64) -> Workload,
    ) -> Result<Vec<(Workload, Record)>, String> {
        let one = |done: u32| {
            let workload = make(self.first_seed + u64::from(done));
            let progress =
                |share: f64| (self.progress)((f64::from(done) + share) / f64::from(seeds));
            let record = engine::run(&workload, self.trace.take(), &progress);
            let record = record.map_err(|why| format!("seed {}: {why}", workload.seed))?;
            Ok((workload, record))
        };
        (0..seeds).map(one).collect()
    }
}

/// Runs the parts and prints each as it finishes.
pub(crate) fn main(args: &Args) -> ExitCode {
    run(args).unwrap_or_else(wrong)
}

/// The selected parts, each with a cluster size. The trace chooses its own size.
fn plan(args: &Args) -> Vec<(Part, u32)> {
    let sizes: &[u32] = match (&args.nodes[..], args.quick) {
        ([], true) => &[5, 50],
        ([], false) => &[5, 50, 500],
        (given, _) => given,
    };
    let mut plan = Vec::new();
    for part in Part::value_variants() {
        if args.parts.is_empty() || args.parts.contains(part) {
            plan.extend(sizes.iter().map(|nodes| (*part, *nodes)));
        }
    }
    plan.retain(|(part, nodes)| *part != Part::Many || *nodes >= 50);
    plan.dedup_by(|a, b| a.0 == Part::Alibaba && b.0 == Part::Alibaba);
    plan
}

fn run(args: &Args) -> Result<ExitCode, String> {
    let data = data_directory(args.data.as_deref())?;
    let plan = plan(args);
    if plan.is_empty() {
        return Err(
            "--nodes: the part `many` needs at least 50 nodes; specify a larger size".to_owned(),
        );
    }
    let pods = data.filter(|_| plan.iter().any(|(part, _)| *part == Part::Alibaba));
    let pods = pods.map(trace::Trace::read).transpose()?;
    let trace = RefCell::new(args.trace.as_deref().map(trace_to).transpose()?);
    let (mut rows, mut failures) = (Vec::new(), Vec::new());
    // The file is written after each part, so that an interrupted run leaves its results.
    let save = |rows: &[Row], failures: &[String]| {
        let Some(path) = &args.json else {
            return Ok(());
        };
        let all = serde_json::json!({ "quick": args.quick, "seed": args.seed, "rows": rows, "failures": failures });
        std::fs::write(path, format!("{all:#}\n"))
            .map_err(|why| format!("--json: {}: {why}", path.display()))
    };
    save(&rows, &failures)?;
    let progress = Progress::new(plan.len());
    let print = |text: &str| {
        writeln!(std::io::stdout(), "{text}").map_err(|why| format!("standard output: {why}"))
    };
    let mut previous = None;
    for (at, (part, nodes)) in plan.into_iter().enumerate() {
        let value = part.to_possible_value().unwrap_or_default();
        let name = value.get_name();
        progress.says(name);
        let setting = Setting {
            nodes,
            quick: args.quick,
            first_seed: args.seed.into(),
            trace: &trace,
            progress: &|share| progress.part(at, share),
        };
        let mut lines = Vec::new();
        if previous.replace(part) != Some(part) {
            let about = value
                .get_help()
                .map(ToString::to_string)
                .unwrap_or_default();
            lines.push(format!("\n{name}: {about}\n{HEADING}"));
        }
        match measure(part, &setting, pods.as_ref()) {
            Ok(found) if found.is_empty() => {
                lines.push("  skipped: no measured data (--data)".to_owned())
            }
            Ok(found) => {
                lines.extend(found.iter().map(Row::to_string));
                rows.extend(found);
            }
            Err(why) => {
                let failure = format!("{name}, {nodes} nodes, {why}");
                lines.push(format!("  FAILED {failure}"));
                failures.push(failure);
            }
        }
        progress.part(at, 1.0);
        progress.done();
        progress.suspend(|| print(&lines.join("\n")))?;
        save(&rows, &failures)?;
    }
    progress.finish();
    let verdicts = || rows.iter().filter_map(Row::is_met);
    let missed = verdicts().filter(|is_met| !is_met).count();
    let (targets, failed) = (verdicts().count(), failures.len());
    print(&format!(
        "\n{targets} targets, {missed} missed, {failed} runs failed"
    ))?;
    Ok(match missed + failed {
        0 => ExitCode::SUCCESS,
        _ => ExitCode::from(FAILED),
    })
}

fn measure(
    part: Part,
    setting: &Setting<'_>,
    pods: Option<&trace::Trace>,
) -> Result<Vec<Row>, String> {
    match part {
        Part::Drf | Part::Short | Part::Many => fairness::shares(part, setting),
        Part::Yield => fairness::evictions(setting),
        Part::Quota => fairness::quota(setting),
        Part::Preempt => preemption::measure(setting),
        Part::Gang => gangs::measure(setting),
        Part::Alibaba => pods.map_or(Ok(Vec::new()), |pods| pods.measure(setting)),
    }
}
