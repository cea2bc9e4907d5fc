//! The `sim` command: simulates a scenario and compares policies. Programs with custom policies call [`run_with`]
//! or [`run_with_rankings`].

use std::ffi::OsString;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::Parser;
use parking_lot::Mutex;
use starling_sim::cli::{FAILED, interrupted, threads, trace_to, wrong};

use super::{Plan, Played, Player, STARLING, play_ranked, ranking_of};
use crate::Ranking;
use crate::model::{self, Own};
use crate::report::progress::Progress;
use crate::report::{Report, ReportError, Run, Sweep};
use crate::scenario::{self, Change, Scenario};
use crate::sim::Sink;

/// Exit code after Ctrl-C.
const STOPPED: u8 = 130;

/// Simulate a scenario in virtual time, running the production engine and baseline policies on the same cases.
#[derive(Parser)]
pub struct Args {
    /// A scenario file, or the output of `starling snapshot`. The manual describes both under Experiments.
    scenario: PathBuf,
    /// Run only this seed.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Run the seeds from A to B, excluding B.
    #[arg(long, value_name = "A..B")]
    seeds: Option<String>,
    /// Scale the cluster to N machines, keeping the proportions of its groups.
    #[arg(long, value_name = "N")]
    nodes: Option<u32>,
    /// Override a scenario key, or sweep over several values: workload.load=0.5,0.7,0.9. May be repeated, but only one
    /// key may have several values.
    #[arg(long, value_name = "KEY=VALUE,..", value_parser = Change::parse)]
    set: Vec<Change>,
    /// Policies to run instead of the scenario's, such as `starling`, `starling:-classes` or `p2c`. `list` shows all.
    #[arg(long, value_name = "P,..")]
    policy: Option<String>,
    /// Write report.html, report.json, report.csv, the plots and the scenario to DIR.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Write a readable trace of every event of the first run to FILE.
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Number of parallel runs [default: number of cores].
    #[arg(long, value_name = "N")]
    threads: Option<usize>,
    /// Print JSON instead of a table.
    #[arg(long)]
    json: bool,
}

/// Splits a list of policies, keeping the components of one together: `starling:-live,-bounce,p2c`.
fn split(list: &str) -> Vec<String> {
    let mut names: Vec<String> = Vec::new();
    for word in list
        .split(',')
        .map(str::trim)
        .filter(|word| !word.is_empty())
    {
        match names.last_mut() {
            Some(last) if word.starts_with('-') && last.contains(':') => {
                *last += ",";
                *last += word;
            }
            _ => names.push(word.to_owned()),
        }
    }
    names
}

/// Parses the command line and runs `sim` with the custom policies in `own`.
pub fn run_with(own: &[Own]) -> ExitCode {
    main(&Args::parse(), own)
}

/// Runs `sim` with these arguments, of which the first is the program's name. Each of the `rankings` is a policy: the
/// production engine with that rule. Without `--policy`, they run beside the default rule.
pub fn run_with_rankings(
    args: impl IntoIterator<Item = impl Into<OsString> + Clone>,
    rankings: &[Ranking],
) -> ExitCode {
    let is_taken = |at: usize, name: &str| {
        let is_plain = name.starts_with(char::is_alphabetic) && !name.contains([':', ',', ' ']);
        let is_repeated = rankings[..at].iter().any(|it| it.name == name);
        !is_plain || is_repeated || name == "list" || Player::parse(name).is_ok()
    };
    match (0..).zip(rankings).find(|(at, it)| is_taken(*at, it.name)) {
        Some((_, rule)) => wrong(format!(
            "a rule cannot have the name `{}`; choose one word that no other policy has",
            rule.name
        )),
        None => run(&Args::parse_from(args), &[], rankings),
    }
}

/// Runs the command. `own` holds custom policies in addition to the built-in ones.
pub fn main(args: &Args, own: &[Own]) -> ExitCode {
    run(args, own, &[])
}

fn run(args: &Args, own: &[Own], rankings: &[Ranking]) -> ExitCode {
    if args.policy.as_deref() == Some("list") {
        println!(
            "starling: the production engine; starling:-PART disables one component of its placement policy"
        );
        for rule in rankings {
            println!(
                "{}: the production engine with a custom ranking rule",
                rule.name
            );
        }
        let own = own.iter().map(|own| (own.name, own.about));
        for (name, meaning) in own.chain(model::names().iter().copied()) {
            println!("{name}: {meaning}");
        }
        return ExitCode::SUCCESS;
    }
    study(args, own, rankings).unwrap_or_else(wrong)
}

/// A scenario with the values of one point of a study.
struct Point {
    /// Value of the swept key, if any.
    value: Option<String>,
    scenario: Scenario,
    text: String,
}

fn study(args: &Args, own: &[Own], rankings: &[Ranking]) -> Result<ExitCode, String> {
    let points = points(args)?;
    let players = players(args, &points[0].scenario, own, rankings)?;
    let snapshot = points[0].scenario.snapshot();
    let in_reality = snapshot.and_then(|it| it.affected.clone());
    for note in snapshot.iter().flat_map(|it| &it.notes) {
        eprintln!("note: {note}");
    }
    let mut trace = args.trace.as_deref().map(trace_to).transpose()?;
    let stop =
        interrupted().map_err(|error| format!("cannot install the Ctrl-C handler: {error}"))?;
    let (mut failed, mut reports) = (false, Vec::new());
    for point in points {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let played = play_point(
            args,
            &point,
            (players.clone(), rankings),
            trace.take(),
            &stop,
        )?;
        failed |= report_failures(args, &point, &played);
        let runs: Vec<Run> = played.into_iter().map(|played| played.run).collect();
        if !runs.is_empty() {
            let report = Report::new(point.text, command(args), runs);
            reports.push((point.value, report));
        }
    }
    if reports.is_empty() {
        eprintln!("interrupted before any run completed; nothing was written");
        return Ok(ExitCode::from(STOPPED));
    }
    show(args, reports)?;
    match in_reality.filter(|_| !args.json) {
        Some(jobs) if jobs.is_empty() => println!("affected in reality: no job"),
        Some(jobs) => println!("affected in reality: {}", jobs.join(", ")),
        None => {}
    }
    if stop.load(Ordering::Relaxed) {
        eprintln!("interrupted: only completed runs are shown");
        return Ok(ExitCode::from(STOPPED));
    }
    Ok(match failed {
        true => ExitCode::from(FAILED),
        false => ExitCode::SUCCESS,
    })
}

/// Returns the scenario with the overrides applied, once for each value of the swept key.
fn points(args: &Args) -> Result<Vec<Point>, String> {
    // Load the unmodified file first, so that its errors have correct line numbers.
    scenario::load(&args.scenario).map_err(|error| error.to_string())?;
    let mut text = scenario::read_text(&args.scenario).map_err(|error| error.to_string())?;
    let (fixed, varied): (Vec<&Change>, Vec<&Change>) =
        args.set.iter().partition(|change| change.values.len() == 1);
    for change in fixed {
        text = changed(&text, change, &change.values[0])?;
    }
    match varied[..] {
        [] => Ok(vec![point(args, None, text)?]),
        [change] => {
            let point = |value: &String| {
                let text = changed(&text, change, value)?;
                point(args, Some(value.clone()), text)
            };
            change.values.iter().map(point).collect()
        }
        [_, second, ..] => Err(format!(
            "--set: only one key may have several values; run the study once for each value of `{}`",
            second.key
        )),
    }
}

fn changed(text: &str, change: &Change, value: &str) -> Result<String, String> {
    let changed = change.apply(text, value);
    changed.map_err(|error| format!("--set {}: {error}", change.key))
}

fn point(args: &Args, value: Option<String>, text: String) -> Result<Point, String> {
    let base = args.scenario.parent().unwrap_or_else(|| Path::new(""));
    let file = args.scenario.display().to_string();
    let scenario =
        scenario::parse(&text, &file, base).map_err(|error| match args.set.is_empty() {
            true => error.to_string(),
            // The line numbers would not match the file.
            false => {
                let complaint = error.complaint();
                let key = Some(&*complaint.at.key).filter(|key| !key.is_empty());
                let key = key.map(|key| format!("{key}: ")).unwrap_or_default();
                format!("--set: {key}{}; {}", complaint.problem, complaint.remedy)
            }
        })?;
    let scenario = match args.nodes {
        Some(nodes) => scenario
            .with_nodes(nodes)
            .map_err(|error| error.to_string())?,
        None => scenario,
    };
    Ok(Point {
        value,
        scenario,
        text,
    })
}

fn players(
    args: &Args,
    scenario: &Scenario,
    own: &[Own],
    rankings: &[Ranking],
) -> Result<Vec<(String, Player)>, String> {
    let parse = |name: &str| match ranking_of(name, rankings) {
        Some((_, parts)) => Player::parse(&format!("{STARLING}:{parts}")),
        None => Player::parse_with(name, own),
    };
    scenario
        .check_policies(|name| parse(name).map(|_| ()))
        .map_err(|error| error.to_string())?;
    let mut names = match &args.policy {
        Some(list) => split(list),
        None if rankings.is_empty() => scenario.policies().map(str::to_owned).collect(),
        None => {
            let names = [STARLING]
                .into_iter()
                .chain(rankings.iter().map(|it| it.name));
            names.map(str::to_owned).collect()
        }
    };
    if names.is_empty() {
        names.push(STARLING.to_owned());
    }
    let player = |name: String| {
        let player = parse(&name).map_err(|why| format!("--policy: {why}"))?;
        if scenario.uses_sharing() && !matches!(player, Player::Starling(_)) {
            return Err(format!(
                "the policy `{name}` does not support projects, priorities, named resources, gangs, placement rules, \
                 drains or snapshots, which the scenario uses; run it with --policy {STARLING}"
            ));
        }
        Ok((name, player))
    };
    names.into_iter().map(player).collect()
}

fn play_point(
    args: &Args,
    point: &Point,
    (players, rankings): (Vec<(String, Player)>, &[Ranking]),
    trace: Option<Sink>,
    stop: &AtomicBool,
) -> Result<Vec<Played>, String> {
    let seeds: Vec<u64> = match (&args.seed, &args.seeds) {
        (Some(seed), _) => vec![*seed],
        (None, Some(range)) => scenario::seed_range(range)
            .ok_or_else(|| {
                format!("--seeds: `{range}` is not a range; use A..B, for example 1..6")
            })?
            .collect(),
        (None, None) => point.scenario.seeds().collect(),
    };
    let progress = Progress::new(players.len() * seeds.len());
    if let Some(value) = &point.value {
        progress.line(&format!("with {value}"));
    }
    let plan = Plan {
        scenario: &point.scenario,
        players,
        seeds,
        threads: args.threads.unwrap_or_else(threads),
        trace: Mutex::new(trace),
    };
    let played = play_ranked(&plan, rankings, stop, &progress);
    progress.finish();
    played.map_err(|error| error.to_string())
}

/// Prints the results, and writes them to `--out` if given.
fn show(args: &Args, mut reports: Vec<(Option<String>, Report)>) -> Result<(), String> {
    let color = std::io::stdout().is_terminal();
    let describe = |error: ReportError| error.to_string();
    let json = |json: Result<String, serde_json::Error>| json.map_err(|error| error.to_string());
    let files = if let [(None, report)] = &mut reports[..] {
        match args.json {
            true => println!("{}", json(report.json())?),
            false => print!("{}{}", report.table(color), report.digests()),
        }
        args.out.as_deref().map(|dir| report.write(dir))
    } else {
        let varied = args.set.iter().find(|change| change.values.len() > 1);
        let points = reports.into_iter();
        let sweep = Sweep {
            key: varied.map(|change| change.key.clone()).unwrap_or_default(),
            points: points
                .map(|(value, report)| (value.unwrap_or_default(), report))
                .collect(),
        };
        match args.json {
            true => println!("{}", json(sweep.json())?),
            false => print!("{}", sweep.table(color)),
        }
        args.out.as_deref().map(|dir| sweep.write(dir))
    };
    for file in files.transpose().map_err(describe)?.into_iter().flatten() {
        eprintln!("wrote {}", file.display());
    }
    Ok(())
}

/// Prints violations and unmet expectations with a replay command. Returns whether there were any.
fn report_failures(args: &Args, point: &Point, played: &[Played]) -> bool {
    let mut failed = false;
    let set = args.set.iter().map(|change| {
        let varied = point.value.as_ref().filter(|_| change.values.len() > 1);
        format!(
            " --set '{}={}'",
            change.key,
            varied.unwrap_or(&change.values[0])
        )
    });
    let mut set: String = set.collect();
    if point.scenario.snapshot().is_none() {
        set.insert_str(0, &format!(" --nodes {}", point.scenario.nodes()));
    }
    for Played { run, missed } in played {
        for text in run.violations.iter().chain(missed) {
            failed = true;
            eprintln!("{}, seed {}: {text}", run.policy, run.seed);
        }
        if !run.violations.is_empty() || !missed.is_empty() {
            eprintln!(
                "replay: starling-testnet sim {} --seed {}{set} --policy {} --trace trace.log",
                args.scenario.display(),
                run.seed,
                run.policy
            );
        }
    }
    failed
}

/// Returns the command line that reproduces this study.
fn command(args: &Args) -> String {
    let mut words = vec![
        "starling-testnet sim".to_owned(),
        args.scenario.display().to_string(),
    ];
    let mut option = |name: &str, value: Option<String>| {
        words.extend(value.map(|value| format!("{name} {value}")));
    };
    option("--seed", args.seed.map(|seed| seed.to_string()));
    option("--seeds", args.seeds.clone());
    option("--nodes", args.nodes.map(|nodes| nodes.to_string()));
    for change in &args.set {
        let set = format!("'{}={}'", change.key, change.values.join(","));
        option("--set", Some(set));
    }
    option("--policy", args.policy.clone());
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::split;

    #[test]
    fn parts_stay_with_their_policy() {
        assert_eq!(
            split("starling:-live,-bounce,p2c, random"),
            ["starling:-live,-bounce", "p2c", "random"]
        );
    }
}
