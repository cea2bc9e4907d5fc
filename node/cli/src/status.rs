//! `starling status`: the cluster on one screen.

use std::collections::BTreeMap;
use std::process::ExitCode;

use clap::Args;
use starling_api::{ClusterStatus, JobCondition, JobSummary};

use crate::connect::Connect;
use crate::error::CliError;
use crate::output::{self, Page, Style, Tone};
use crate::ps;
use crate::table::Rows;

/// Maximum numbers of problems and of projects on the screen.
const MAX_ROWS: usize = 8;

/// Summarise the cluster and list its problems
///
/// Exits with 1 if there is a problem. A failed job stops being one after `starling rm`, when a newer job has its name,
/// or when it expires from the job history.
#[derive(Args, Debug)]
pub struct StatusArgs {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(crate) async fn status(args: StatusArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    let status = client.status().await?;
    if args.json {
        output::json(&status)?;
    } else {
        let jobs = client.jobs().await?.items;
        output::line(&page(&status, &jobs, Style::of_stdout()))?;
    }
    Ok(ExitCode::from(u8::from(status.level.is_problem())))
}

pub(crate) fn page(status: &ClusterStatus, jobs: &[JobSummary], style: Style) -> String {
    let total = status.problems.len() + status.more_problems;
    let verdict = match total {
        0 => "no problems".to_owned(),
        _ => output::count(total as u64, "problem"),
    };
    let current = jobs
        .iter()
        .filter(|job| job.health().state != JobCondition::Replaced);
    let nodes = status
        .nodes
        .iter()
        .map(|(state, count)| format!("{count} {state}"));
    let mut page = Page::new(style);
    page.fact("status", &verdict)
        .fact("nodes", &Vec::from_iter(nodes).join(", "))
        .fact("jobs", &tally(current.clone()));
    if total > 0 {
        let mut rows = Rows::new(&["!LEVEL", "~PROBLEM"]);
        for problem in status.problems.iter().take(MAX_ROWS) {
            let cells = [problem.level.name().to_owned(), problem.text.clone()];
            rows.row(ps::tone(problem.level), cells);
        }
        page.block(&finish(rows, total, "status --json", style));
    }
    let mut projects: BTreeMap<&str, Vec<&JobSummary>> = BTreeMap::new();
    for job in current.filter(|job| !job.state.is_over() && !job.project.is_empty()) {
        projects.entry(&job.project).or_default().push(job);
    }
    if !projects.is_empty() {
        let mut projects = Vec::from_iter(projects);
        let worst = |jobs: &[&JobSummary]| jobs.iter().map(|job| job.health().level).max();
        projects.sort_by_cached_key(|(_, jobs)| std::cmp::Reverse(worst(jobs)));
        let mut rows = Rows::new(&["PROJECT", "~JOBS"]);
        for (project, jobs) in projects.iter().take(MAX_ROWS) {
            let cells = [(*project).to_owned(), tally(jobs.iter().copied())];
            rows.row(worst(jobs).map_or(Tone::Plain, ps::tone), cells);
        }
        page.block(&finish(rows, projects.len(), "ps", style));
    }
    page.finish()
}

/// Renders a table of at most [`MAX_ROWS`] of `total` items, and names the command that lists the rest.
fn finish(mut rows: Rows, total: usize, command: &str, style: Style) -> String {
    if total > MAX_ROWS {
        let more = format!("{} more; see `starling {command}`", total - MAX_ROWS);
        rows.row(Tone::Dim, [String::new(), more]);
    }
    rows.render(style)
}

/// The number of jobs in each condition, the worst first.
fn tally<'a>(jobs: impl Iterator<Item = &'a JobSummary>) -> String {
    let mut counts: BTreeMap<JobCondition, usize> = BTreeMap::new();
    for job in jobs {
        *counts.entry(job.health().state).or_default() += 1;
    }
    let counts = Vec::from_iter(
        counts
            .iter()
            .map(|(state, count)| format!("{count} {state}")),
    );
    match counts.is_empty() {
        true => "none".to_owned(),
        false => counts.join(", "),
    }
}
