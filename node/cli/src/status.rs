//! `starling status`: the cluster on one screen.

use std::process::ExitCode;

use clap::Args;
use starling_api::{Client, ClusterStatus, JobCondition, JobSummary, Problem};
use starling_sorted::{Order as _, SortedMap};

use crate::connect::Connect;
use crate::error::CliError;
use crate::output::{self, Page, Style, Tone};
use crate::table::Rows;
use crate::{ps, resolve, units};

/// Maximum numbers of problems and of projects on the screen.
const MAX_ROWS: usize = 8;

/// Summarise the cluster and list its problems
///
/// Exits with 1 if there is a problem. A failed job stops being one after `starling rm`, when a newer job has its name,
/// or when it expires from the job history.
#[derive(Args, Debug)]
pub struct StatusArgs {
    /// Show only this job or project, and its problems
    name: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(crate) async fn status(args: StatusArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    if let Some(name) = &args.name {
        return status_of(&client, name, args.json).await;
    }
    let status = client.status().await?;
    if args.json {
        output::json(&status)?;
    } else {
        let jobs = client.jobs().await?.items;
        output::line(&page(&status, &jobs, Style::of_stdout()))?;
    }
    Ok(ExitCode::from(u8::from(status.level.is_problem())))
}

async fn status_of(client: &Client, name: &str, json: bool) -> Result<ExitCode, CliError> {
    #[derive(serde::Serialize)]
    struct Selection {
        jobs: Vec<JobSummary>,
        problems: Vec<Problem>,
    }
    let (job, _) = resolve::job(client, name).await?;
    let (jobs, project) = match client.job_summary(&job).await {
        Ok(job) => (vec![job], None),
        Err(error) => (
            resolve::current(resolve::project(client, name, error.into()).await?),
            Some(name),
        ),
    };
    let mut problems = client.status().await?.problems;
    problems.retain(|it| {
        jobs.iter().any(|job| it.job.as_ref() == Some(&job.id))
            || project.is_some() && it.project.as_deref() == project
    });
    // The cluster's list has a maximum length.
    let is_bad = !problems.is_empty() || jobs.iter().any(|job| job.health().level.is_problem());
    if json {
        output::json(&Selection { jobs, problems })?;
    } else {
        output::line(&ps::jobs_table(&jobs, units::now_ms(), Style::of_stdout()))?;
        for problem in problems {
            output::line(&output::plain(&format!(
                "{}: {}",
                problem.level.name(),
                problem.text
            )))?;
        }
    }
    Ok(ExitCode::from(u8::from(is_bad)))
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
    for note in status.guard.iter().take(MAX_ROWS) {
        page.fact("guard", note);
    }
    if total > 0 {
        let mut rows = Rows::new(&["!LEVEL", "~PROBLEM"]);
        for problem in status.problems.iter().take(MAX_ROWS) {
            let cells = [problem.level.name().to_owned(), problem.text.clone()];
            rows.row(ps::tone(problem.level), cells);
        }
        page.block(&finish(rows, total, "status --json", style));
    }
    let mut projects: SortedMap<&str, Vec<&JobSummary>> = SortedMap::new();
    for job in current.filter(|job| !job.state.is_over() && !job.project.is_empty()) {
        projects.entry(&job.project).or_default().push(job);
    }
    if !projects.is_empty() {
        let mut projects = Vec::from_iter(projects);
        let worst = |jobs: &[&JobSummary]| jobs.iter().map(|job| job.health().level).max();
        projects.order_by_cached_key(|(_, jobs)| std::cmp::Reverse(worst(jobs)));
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
    let mut counts: SortedMap<JobCondition, usize> = SortedMap::new();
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
