//! The `fuzz` command.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{fs, io};

use clap::Parser;
use parking_lot::Mutex;
use serde::Serialize;
use starling_sorted::SortedMap;

use super::mixed::{self, Plan, Report};
use super::{FaultProfile, Seen, play};
use crate::cli::{FAILED, interrupted, seed_range, threads, trace_to, wrong};
use crate::progress::Progress;
use crate::sim::Sink;

/// A profile's campaign stops after this many failing seeds. More would not help with debugging.
const MAX_FAILED: usize = 20;

/// Fuzz small simulated clusters with crashes, partitions, pauses and frame loss.
///
/// Checks that no acknowledged job is lost or reported twice, that at-most-once tasks never run twice at the same time,
/// and that no task or allocation is leaked.
#[derive(Parser)]
pub struct Args {
    /// Seeds to run for each fault profile, from A up to but not including B.
    #[arg(long, value_name = "A..B", default_value = "0..200")]
    seeds: String,
    /// Fault profiles to run: stormy, lethal, clear, leased, wild, pressed, split, orphaned, racked, worn, updated,
    /// ordered, copied, shared, targets, remote, batch, locked, dishonest. The default is all of these. `mixed` combines
    /// all features.
    #[arg(long, value_name = "W,..", value_delimiter = ',')]
    weather: Vec<String>,
    /// Play this plan of the `mixed` profile instead of seeds.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seeds", "weather"])]
    plan: Option<PathBuf>,
    /// Print failing plans without shrinking them.
    #[arg(long)]
    no_shrink: bool,
    /// Skip the `mixed` seeds whose plans lack one of these steps or options, such as `lost-after,partition`.
    #[arg(long, value_name = "F,..", value_delimiter = ',', value_parser = mixed::feature_names(), hide_possible_values = true)]
    using: Vec<String>,
    /// Write all events to this file. Requires a single seed and a single fault profile.
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Write a digest of each run to this file, or compare with the file if it exists. Digests change only if behaviour
    /// changes.
    #[arg(long, value_name = "FILE")]
    digests: Option<PathBuf>,
    /// Number of parallel runs. The default is the number of cores.
    #[arg(long, value_name = "N")]
    threads: Option<usize>,
    /// Print JSON instead of a table.
    #[arg(long)]
    json: bool,
}

/// The source of a campaign's runs.
enum Source {
    Profile(FaultProfile),
    Mixed,
    Plan(Plan),
}

impl Source {
    const fn name(&self) -> &'static str {
        match self {
            Self::Profile(profile) => profile.name(),
            Self::Mixed | Self::Plan(_) => mixed::NAME,
        }
    }

    fn skips(&self, seed: u64, args: &Args) -> bool {
        matches!(self, Self::Mixed) && !args.using.iter().all(|it| Plan::generate(seed).uses(it))
    }

    fn play(
        &self,
        seed: u64,
        args: &Args,
        trace: Option<Sink>,
        stop: &AtomicBool,
    ) -> Result<(Seen, Option<Report>), String> {
        let plan = match self {
            Self::Profile(profile) => return Ok((play(seed, *profile, trace)?, None)),
            Self::Mixed => Plan::generate(seed),
            Self::Plan(plan) => plan.clone(),
        };

        let failure = match plan.play(trace) {
            Ok((seen, report)) => return Ok((seen, Some(report))),
            Err(failure) => failure,
        };
        // A trace belongs to the plan as it was given.
        let is_final = || args.no_shrink || args.trace.is_some() || stop.load(Ordering::Relaxed);
        let (plan, failure) = plan.shrink(failure, &Plan::check, &is_final);
        Err(format!(
            "mixed, seed {seed}: {failure}\n# Save these lines, and play them with --plan FILE.\n{plan}"
        ))
    }
}

fn read_plan(path: &Path) -> Result<Plan, Box<dyn std::error::Error>> {
    Ok(fs::read_to_string(path)?.parse()?)
}

/// Totals for one fault profile.
#[derive(Debug, Default, Serialize)]
struct Line {
    weather: &'static str,
    seeds: u64,
    events: u64,
    faults: u64,
    jobs: u64,
    tasks: u64,
    /// Number of task starts after each task's first.
    again: u64,
    /// Number of tasks stopped for rescheduling to meet a slowdown limit.
    moved: u64,
    failures: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    coverage: Option<Report>,
    #[serde(skip)]
    digests: SortedMap<u64, u64>,
}

impl Line {
    fn add(&mut self, seed: u64, (seen, report): (Seen, Option<Report>)) {
        if let Some(report) = report {
            self.coverage.get_or_insert_default().add(&report);
        }
        self.digests.insert(seed, seen.digest);
        self.seeds += 1;
        self.events += seen.events;
        self.faults += seen.faults;
        self.jobs += seen.jobs;
        self.tasks += seen.tasks;
        self.again += seen.again;
        self.moved += seen.moved;
    }
}

/// Runs the command. The exit code is nonzero if a run failed or a digest differs.
pub fn main(args: &Args) -> ExitCode {
    let Some(mut seeds) = seed_range(&args.seeds) else {
        let problem = format!(
            "invalid range `{}`; use A..B, for example 0..200",
            args.seeds
        );
        return wrong(format!("--seeds: {problem}"));
    };
    let mut kinds = Vec::new();
    if let Some(path) = &args.plan {
        match read_plan(path) {
            Ok(plan) => {
                seeds = plan.seed..=plan.seed;
                kinds.push(Source::Plan(plan));
            }
            Err(error) => return wrong(format!("--plan: {}: {error}", path.display())),
        }
    }
    for name in &args.weather {
        if name == mixed::NAME {
            kinds.push(Source::Mixed);
            continue;
        }
        let Some(weather) = FaultProfile::named(name) else {
            let names: Vec<_> = FaultProfile::ALL
                .iter()
                .map(|weather| weather.name())
                .collect();
            let known = names.join(", ");
            return wrong(format!(
                "--weather: unknown fault profile `{name}`; use one of mixed, {known}"
            ));
        };
        kinds.push(Source::Profile(weather));
    }
    if kinds.is_empty() {
        kinds = FaultProfile::ALL.map(Source::Profile).into();
    }
    if args.trace.is_some() && (kinds.len() > 1 || seeds.start() != seeds.end()) {
        return wrong("--trace requires a single run; select one with --seeds and --weather");
    }
    let trace = match args.trace.as_deref().map(trace_to).transpose() {
        Ok(trace) => Mutex::new(trace),
        Err(problem) => return wrong(problem),
    };
    let stop = match interrupted() {
        Ok(stop) => stop,
        Err(error) => return wrong(format!("cannot install the Ctrl-C handler: {error}")),
    };
    let lines = campaign(&kinds, seeds, args, &trace, &stop);
    let failed: usize = lines.iter().map(|line| line.failures.len()).sum();
    if args.json {
        match serde_json::to_string_pretty(&lines) {
            Ok(text) => println!("{text}"),
            Err(error) => return wrong(error),
        }
    } else {
        print!("{}", table(&lines));
    }
    for failure in lines.iter().flat_map(|line| &line.failures) {
        eprintln!("{failure}\n");
    }
    if stop.load(Ordering::Relaxed) {
        eprintln!("interrupted: not all seeds were run");
    }
    let differ = match args.digests.as_deref().map(|file| digests(file, &lines)) {
        None => false,
        Some(Ok(differ)) => differ,
        Some(Err(problem)) => return wrong(problem),
    };
    if failed > 0 || differ {
        ExitCode::from(FAILED)
    } else {
        ExitCode::SUCCESS
    }
}

/// Writes the digests of all runs to a file, or compares them with it if it exists. Returns whether any digest differs.
fn digests(file: &Path, lines: &[Line]) -> Result<bool, String> {
    let of = |line: &Line| {
        let name = line.weather;
        let digests = line.digests.iter();
        let texts = digests.map(move |(seed, digest)| format!("{name} {seed} {digest:016x}\n"));
        texts.collect::<String>()
    };
    let now: String = lines.iter().map(of).collect();
    let problem = |error: io::Error| format!("{}: {error}", file.display());
    let before = match fs::read_to_string(file) {
        Ok(before) => before,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            fs::write(file, now).map_err(problem)?;
            return Ok(false);
        }
        Err(error) => return Err(problem(error)),
    };
    let differ = differing(&before, &now);
    match differ.as_slice() {
        [] => eprintln!("all digests match {}", file.display()),
        [first, ..] => eprintln!(
            "{} digests differ from {}; the first is {first}",
            differ.len(),
            file.display()
        ),
    }
    Ok(!differ.is_empty())
}

/// The runs that are in both texts with different digests.
fn differing(before: &str, now: &str) -> Vec<String> {
    let runs = |text: &str| -> BTreeMap<String, String> {
        let runs = text.lines().filter_map(|line| line.rsplit_once(' '));
        runs.map(|(run, digest)| (run.to_owned(), digest.to_owned()))
            .collect()
    };
    let before = runs(before);
    let differs = |(run, digest): &(String, String)| before.get(run).is_some_and(|b| b != digest);
    let now = runs(now).into_iter().filter(differs);
    now.map(|(run, _)| run).collect()
}

fn campaign(
    kinds: &[Source],
    seeds: RangeInclusive<u64>,
    args: &Args,
    trace: &Mutex<Option<Sink>>,
    stop: &AtomicBool,
) -> Vec<Line> {
    // Panics are reported with their seed, so do not print them here as well.
    std::panic::set_hook(Box::new(|_| {}));
    let (first, last) = seeds.into_inner();
    let runs = usize::try_from(last - first + 1).unwrap_or(usize::MAX);
    let progress = Progress::new(runs.saturating_mul(kinds.len()));
    let mut lines = Vec::new();
    for weather in kinds {
        let next = AtomicU64::new(first);
        let line = Mutex::new(Line {
            weather: weather.name(),
            ..Line::default()
        });
        progress.says(weather.name());
        std::thread::scope(|scope| {
            for _ in 0..args.threads.unwrap_or_else(threads).max(1) {
                scope.spawn(|| {
                    loop {
                        let seed = next.fetch_add(1, Ordering::Relaxed);
                        let full = line.lock().failures.len() >= MAX_FAILED;
                        if !(first..=last).contains(&seed) || full || stop.load(Ordering::Relaxed) {
                            return;
                        }
                        if weather.skips(seed, args) {
                            progress.done();
                            continue;
                        }
                        let trace = trace.lock().take();
                        match weather.play(seed, args, trace, stop) {
                            Ok(seen) => line.lock().add(seed, seen),
                            Err(problem) => {
                                let mut line = line.lock();
                                line.seeds += 1;
                                line.failures.push(problem);
                            }
                        }
                        progress.done();
                    }
                });
            }
        });
        lines.push(line.into_inner());
    }
    progress.finish();
    let _ = std::panic::take_hook();
    lines
}

fn table(lines: &[Line]) -> String {
    let mut text = format!(
        "{:8} {:>8} {:>14} {:>9} {:>9} {:>10} {:>9} {:>7} {:>7}\n",
        "profile", "seeds", "events", "faults", "jobs", "tasks", "restarts", "moved", "failed"
    );
    for line in lines {
        let _ = writeln!(
            text,
            "{:8} {:>8} {:>14} {:>9} {:>9} {:>10} {:>9} {:>7} {:>7}",
            line.weather,
            line.seeds,
            line.events,
            line.faults,
            line.jobs,
            line.tasks,
            line.again,
            line.moved,
            line.failures.len()
        );
    }
    for report in lines.iter().flat_map(|line| &line.coverage) {
        let _ = write!(text, "\n{report}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::differing;

    #[test]
    fn only_runs_with_changed_digests_differ() {
        let before = "stormy 1 aa\nstormy 2 bb\nwild 1 cc\n";
        let now = "stormy 1 aa\nstormy 2 b0\nstormy 3 dd\n";
        assert_eq!(differing(before, now), ["stormy 2"]);
        assert!(differing(before, before).is_empty());
    }
}
