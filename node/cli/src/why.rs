//! `starling why`: explains a task's placement or a job's size.

use std::borrow::Borrow;
use std::fmt::Write as _;
use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use starling_api::{
    AllocationsView, CandidateView, Client, ClientError, JobDetail, OfferView, PerformanceView,
    PredictedView, ScorePart, SlowdownView, StallView, TaskState, VerdictView, WhyView,
};
use starling_deploy::fits;
use starling_sorted::SortedMap;

use crate::connect::Connect;
use crate::error::CliError;

use crate::output::{self, Page, Style, Tone};
use crate::table::Rows;
use crate::{performance, ps, resolve, units};

/// Maximum number of jobs with holds to list, and of nodes for each.
const MAX_LISTED: usize = 5;

/// Explain a task's placement, why it is pending, or a job's size
///
/// For a job with several tasks, a target, a range or `sleep_after`, shows whether the target is met, the CPU that it
/// needs, the usage of each task, and the latest changes of size and count with their reasons.
///
/// For a task, lists the scouts' offers and the candidate nodes. For each candidate, --verbose shows the score from cached gossip (SCORE),
/// the score from the node's response if it was queried (LIVE), how many such tasks fit (FITS), the predicted
/// performance with its source, and the reason for a refusal. For a finished task it also shows the actual run time.
///
/// For a pending task it lists the capacity that eligible nodes hold for other jobs, and for a running task its assigned
/// items of named resources.
#[derive(Args, Debug)]
pub struct WhyArgs {
    /// Task (JOB.INDEX) or job
    task: String,
    /// Explain the placement at a past time, if it is still retained: 2h (ago), 08:30, 2026-12-20T08:30
    #[arg(long, value_name = "TIME", value_parser = crate::values::moment)]
    at: Option<u64>,
    /// Show the scores of the candidate nodes
    #[arg(short, long)]
    verbose: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(crate) async fn why(args: WhyArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    if let Some(at) = args.at {
        let task = match args.task.contains('.') {
            true => args.task.clone(),
            false => format!("{}.0", args.task),
        };
        return show(
            &client.why_at(&task, at).await?,
            &[],
            &PerformanceView::default(),
            &args,
        );
    }
    let task = match resolve::job(&client, &args.task).await? {
        (job, Some(index)) => format!("{job}.{index}"),
        (job, None) => {
            let job = client.job(&job).await?;
            if job.summary.count > 1 || !performance::sizing(&job.spec).is_default() {
                return whole_job(&client, &job, args.json).await;
            }
            format!("{}.0", job.summary.id)
        }
    };
    let why = client.why(&task).await?;
    // The explanation is useful without these details.
    let allocations = allocations(&client, &why).await.unwrap_or_default();
    let (job, _) = why.task.split_once('.').unwrap_or_default();
    let noise = client.job_performance(job).await.unwrap_or_default();
    show(&why, &allocations, &noise, &args)
}

async fn whole_job(client: &Client, job: &JobDetail, json: bool) -> Result<ExitCode, CliError> {
    let view = client.job_performance(&job.summary.id).await?;
    if json {
        output::json(&view)?;
    } else {
        let page = performance::why_page(job, &view, units::now_ms(), Style::of_stdout());
        output::line(&page)?;
        ps::silent(&view.silent);
    }
    Ok(ExitCode::SUCCESS)
}

/// The items of a task, or while it is pending, the holds for other jobs on the nodes that could run it.
async fn allocations(client: &Client, why: &WhyView) -> Result<Vec<AllocationsView>, ClientError> {
    let (job, _) = why.task.split_once('.').unwrap_or_default();
    let spec = client.job_without_tasks(job).await?.spec;
    let is_pending = why.state == TaskState::Pending;
    if !is_pending && spec.resources.is_empty() {
        return Ok(Vec::new());
    }
    let nodes = client.nodes().await?.items;
    let mut allocations = client.allocations().await?.items;
    allocations.retain_mut(|there| {
        let is_eligible = nodes
            .iter()
            .any(|node| node.id == there.node.id && fits(&spec, node));
        there
            .holds
            .retain(|hold| is_pending && is_eligible && hold.job != job);
        there.items.retain(|item| item.task == why.task);
        !there.holds.is_empty() || !there.items.is_empty()
    });
    Ok(allocations)
}

fn show(
    why: &WhyView,
    allocations: &[AllocationsView],
    noise: &PerformanceView,
    args: &WhyArgs,
) -> Result<ExitCode, CliError> {
    #[derive(Serialize)]
    struct Explanation<'a> {
        #[serde(flatten)]
        why: &'a WhyView,
        #[serde(skip_serializing_if = "<[_]>::is_empty")]
        allocations: &'a [AllocationsView],
        #[serde(skip_serializing_if = "<[_]>::is_empty")]
        slowed_by: &'a [StallView],
        #[serde(skip_serializing_if = "<[_]>::is_empty")]
        slows: &'a [StallView],
    }
    if args.json {
        output::json(&Explanation {
            why,
            allocations,
            slowed_by: &noise.slowed_by,
            slows: &noise.slows,
        })?;
    } else {
        output::line(&why_page(
            why,
            allocations,
            noise,
            args.verbose,
            units::now_ms(),
            Style::of_stdout(),
        ))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn items(allocations: &[AllocationsView]) -> String {
    let items = allocations.iter().flat_map(|there| &there.items);
    let items = items.map(|item| match item.amount < 1.0 {
        true => format!("{} of {} {}", item.amount, item.resource, item.id),
        false => format!("{} {}", item.resource, item.id),
    });
    items.collect::<Vec<_>>().join(", ")
}

/// Lists the jobs that have holds, each with its nodes.
fn holds(allocations: &[AllocationsView]) -> String {
    let mut jobs: SortedMap<String, Vec<&str>> = SortedMap::new();
    for there in allocations {
        for hold in &there.holds {
            let gang = if hold.gang { " gang" } else { "" };
            let job = format!("{} ({}{gang})", hold.name, hold.priority);
            jobs.entry(job).or_default().push(there.node.label());
        }
    }
    let jobs = jobs.into_iter().map(|(job, mut nodes)| {
        nodes.dedup();
        format!("for {job} on {}", shortened(&nodes, ", "))
    });
    shortened(&jobs.collect::<Vec<_>>(), "; ")
}

fn shortened(parts: &[impl Borrow<str>], separator: &str) -> String {
    match parts.split_at_checked(MAX_LISTED) {
        Some((first, rest @ [_, ..])) => {
            format!("{} and {} more", first.join(separator), rest.len())
        }
        _ => parts.join(separator),
    }
}

pub(crate) fn why_page(
    why: &WhyView,
    allocations: &[AllocationsView],
    noise: &PerformanceView,
    is_verbose: bool,
    now_ms: u64,
    style: Style,
) -> String {
    let chosen = why
        .candidates
        .iter()
        .find(|c| c.verdict == VerdictView::Chosen);
    let chosen = chosen.map(|candidate| candidate.node.label().to_owned());
    let decided = why.decided_at_ms.map(|at| {
        let tasks = output::count(why.batch.into(), "task");
        format!(
            "{}, {} ago, for {tasks}",
            units::zoned(at),
            units::ago(now_ms, at)
        )
    });
    let expected = predicted(why);
    let offers: Vec<_> = why.offers.iter().map(offer).collect();
    let (no_node, no_decision) = match why.state {
        TaskState::Pending => ("none yet", "not yet"),
        TaskState::Stopped => ("none", "no decision; the task was stopped or skipped"),
        _ if why.decided_at_ms.is_some() => ("none yet", ""),
        _ => (
            "",
            "earlier; no reachable node has the decision in its history",
        ),
    };
    let state = why.state.to_string();
    let mut page = Page::new(style);
    page.lead(&sentence(why))
        .fact("task", &why.task)
        .fact("state", if why.offered { "offered" } else { &state })
        .fact("waits for", why.waits_for.as_deref().unwrap_or_default())
        .fact("holds", &holds(allocations))
        .fact("items", &items(allocations))
        .fact(
            "slowdown",
            &why.promise.as_ref().map(promise).unwrap_or_default(),
        )
        .fact("chosen", &chosen.unwrap_or_else(|| no_node.to_owned()))
        .fact(
            "decided",
            &decided.unwrap_or_else(|| no_decision.to_owned()),
        )
        .fact("scouts", &offers.join("; "))
        .fact("expected", &expected.map(time).unwrap_or_default())
        .fact("ran", &ran(why.ran_ms, why.unit_seconds, expected));
    performance::noise_facts(&mut page, noise);
    if !why.candidates.is_empty() {
        page.block(&match is_verbose {
            true => candidates(why, style),
            false => verdicts(why, style),
        });
    }
    if !why.history.is_empty() {
        let mut text = style.paint(Tone::Strong, "history");
        for line in &why.history {
            let _ = write!(
                text,
                "\n{}  {}",
                units::zoned(line.at_ms),
                output::plain(&line.text)
            );
        }
        page.block(&text);
    }
    page.finish()
}

fn offer(offer: &OfferView) -> String {
    let scout = offer.scout.label();
    let best: Vec<_> = offer.best.iter().map(|node| node.label()).collect();
    match offer.places {
        None => format!("{scout} did not respond"),
        Some(0) => format!("{scout} had no candidate"),
        Some(places) if best.is_empty() => format!("{scout} searched its own group of {places}"),
        Some(places) if places > best.len() => format!(
            "{scout} offered {} and {} more",
            best.join(", "),
            places - best.len()
        ),
        Some(_) => format!("{scout} offered {}", best.join(", ")),
    }
}

/// Minimum ratio between two nodes for the difference to be given as the reason.
const BETTER: f64 = 1.1;

/// The answer in one sentence.
fn sentence(why: &WhyView) -> String {
    let state = why.state;
    match (&why.waits_for, summary(why)) {
        (Some(what), _) => format!("The task waits for {what}."),
        (None, _) if state == TaskState::Pending => "The task has not been placed yet.".to_owned(),
        (None, Some(summary)) => format!("The task was placed {summary}."),
        (None, None) if state == TaskState::Stopped => {
            "The task was stopped or skipped.".to_owned()
        }
        (None, None) => format!(
            "The task's state is {state}, and no reachable node has a record of its placement."
        ),
    }
}

/// Summarizes the placement: the main disadvantage of the best other node.
fn summary(why: &WhyView) -> Option<String> {
    let of = |verdict| move |c: &&CandidateView| c.verdict == verdict;
    let chosen = why.candidates.iter().find(of(VerdictView::Chosen))?;
    let here = chosen.node.label();
    let score = |c: &&CandidateView| c.live_score.or(c.cached_score).unwrap_or(f64::MIN);
    let others = why.candidates.iter().filter(|c| c.node != chosen.node);
    let able = others.clone().filter(|c| {
        matches!(
            c.verdict,
            VerdictView::Outranked | VerdictView::NotAsked | VerdictView::Chosen
        )
    });
    let Some(other) = able.max_by(|a, b| score(a).total_cmp(&score(b))) else {
        let mut others = others.filter_map(|c| Some((c.node.label(), c.reason.as_ref()?)));
        return Some(match others.next() {
            Some((node, reason)) => format!("on {here}, because {node} cannot run it: {reason}"),
            None => format!("on {here}, the only candidate"),
        });
    };
    let there = other.node.label();
    let (Some(mine), Some(theirs)) = (&chosen.predicted, &other.predicted) else {
        return Some(format!(
            "on {here}, which had more free capacity than {there}"
        ));
    };
    let slower = mine.speed / theirs.speed.max(1e-3);
    let crowded = theirs.slowdown / mine.slowdown;
    let harm = theirs.harm - mine.harm;
    let because = if slower.max(crowded) < BETTER && harm < BETTER - 1.0 {
        format!("which suits it as well as {there} and had more free capacity")
    } else if harm > slower.max(crowded) - 1.0 {
        format!("because on {there} it would slow down others more")
    } else if slower > crowded {
        format!("because {there} is {slower:.1} times slower for it")
    } else {
        format!(
            "because the tasks on {there} would slow it down {:.1}x",
            theirs.slowdown
        )
    };
    Some(format!("on {here}, {because}"))
}

const fn tone(verdict: VerdictView) -> Tone {
    match verdict {
        VerdictView::Chosen => Tone::Good,
        VerdictView::Refused | VerdictView::Silent => Tone::Bad,
        VerdictView::RuledOut => Tone::Dim,
        VerdictView::Outranked | VerdictView::NotAsked => Tone::Plain,
    }
}

fn verdicts(why: &WhyView, style: Style) -> String {
    let mut rows = Rows::new(&["CANDIDATE", "VERDICT", "~WHY"]);
    for it in &why.candidates {
        let reason = it.reason.clone().unwrap_or_default();
        rows.row(
            tone(it.verdict),
            [it.node.label().to_owned(), it.verdict.to_string(), reason],
        );
    }
    rows.render(style)
}

fn candidates(why: &WhyView, style: Style) -> String {
    let mut rows = Rows::new(&[
        "CANDIDATE",
        "VERDICT",
        ">SCORE",
        "?SCORE PARTS",
        "?>AGE",
        "?>LIVE",
        "?>FITS",
        "?EXPECTED",
        "~WHY",
    ]);
    for candidate in &why.candidates {
        let live = parts(&candidate.live_parts);
        let cached = parts(&candidate.cached_parts);
        let live = if live.is_empty() || live == cached {
            String::new()
        } else {
            format!("live: {live}")
        };
        rows.row(
            tone(candidate.verdict),
            [
                candidate.node.label().to_owned(),
                candidate.verdict.to_string(),
                score(candidate.cached_score),
                cached,
                units::span(candidate.record_age_ms),
                score(candidate.live_score),
                candidate
                    .room
                    .map_or_else(|| "-".to_owned(), |room| room.to_string()),
                candidate
                    .predicted
                    .as_ref()
                    .map_or_else(String::new, expectation),
                candidate.reason.clone().unwrap_or(live),
            ],
        );
    }
    rows.render(style)
}

/// Formats a predicted time with its 80% range. Empty if only ratios are known.
fn time(predicted: &PredictedView) -> String {
    predicted.seconds.map_or_else(String::new, |seconds| {
        let (low, high) = (seconds / predicted.within, seconds * predicted.within);
        format!(
            "{} ({} .. {})",
            units::seconds(seconds),
            units::seconds(low),
            units::seconds(high)
        )
    })
}

/// Formats the actual run time and compares it with the prediction.
#[allow(clippy::cast_precision_loss)]
fn ran(ran_ms: Option<u64>, unit: Option<f64>, expected: Option<&PredictedView>) -> String {
    let Some(ran) = ran_ms else {
        return String::new();
    };
    let mut text = units::span(ran);
    if let Some(unit) = unit {
        let _ = write!(text, ", {} per unit of work", units::seconds(unit));
    }
    let seconds = expected.and_then(|expected| expected.seconds);
    if let Some(seconds) = seconds.filter(|seconds| *seconds > 0.0) {
        let times = unit.unwrap_or(ran as f64 / 1e3) / seconds;
        let _ = write!(text, ", {times:.2}x the expected time");
    }
    text
}

/// Formats a task's slowdown limit and current slowdown.
pub(crate) fn promise(view: &SlowdownView) -> String {
    let most = view.most;
    let mut text = format!("limit {most}x: ");
    match (view.times, view.broken_ms) {
        (None, _) => text.push_str("not monitored, no measurements on this node yet"),
        (Some(times), None) => {
            let _ = write!(text, "met, currently {times:.2}x");
        }
        (Some(times), Some(since)) => {
            let _ = write!(
                text,
                "exceeded for {}, currently {times:.2}x",
                units::span(since)
            );
        }
    }
    text
}

/// Returns the prediction for the chosen node.
pub(crate) fn predicted(why: &WhyView) -> Option<&PredictedView> {
    why.candidates.iter().find_map(|candidate| {
        let chosen = candidate.verdict == VerdictView::Chosen;
        candidate.predicted.as_ref().filter(|_| chosen)
    })
}

/// Formats a prediction: speed and slowdown with their sources, harm to other tasks, and the 80% range factor.
pub(crate) fn expectation(predicted: &PredictedView) -> String {
    let mut text = format!("speed {:.2} ({})", predicted.speed, predicted.speed_from);
    if let Some(from) = predicted.slowdown_from {
        let (slowdown, harm) = (predicted.slowdown, predicted.harm);
        let _ = write!(text, ", {slowdown:.2}x ({from}), harm {harm:.2}");
    }
    let _ = write!(text, ", within {:.2}x", predicted.within);
    text
}

fn score(score: Option<f64>) -> String {
    score.map_or_else(|| "-".to_owned(), |score| format!("{score:.2}"))
}

fn parts(parts: &[ScorePart]) -> String {
    let parts = parts
        .iter()
        // Omit parts that round to zero.
        .filter(|part| part.value.abs() >= 0.005)
        .map(|part| format!("{} {:.2}", part.name, part.value));
    parts.collect::<Vec<_>>().join(" + ")
}
