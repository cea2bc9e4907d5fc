//! `starling ps`: jobs, or a job's tasks.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, ValueEnum};
use starling_api::{
    JobState, JobSummary, LastRun, NodeRef, RunResult, TargetState, TaskState, TaskView,
    UpdateState,
};

use crate::connect::Connect;
use crate::error::CliError;
use crate::output::{self, Style, Tone};
use crate::table::Rows;
use crate::{performance, resolve, runs, units, values};

/// List the cluster's jobs, or a job's tasks
#[derive(Args, Debug)]
pub struct PsArgs {
    /// List the tasks of this job, given by name or ID
    job: Option<String>,
    /// Show only jobs in this state; may be repeated
    #[arg(long, value_enum, conflicts_with = "job")]
    state: Vec<StateFilter>,
    /// Show only jobs of this project
    #[arg(long, short, value_name = "NAME", conflicts_with = "job")]
    project: Option<String>,
    /// Show only jobs whose name contains this text
    #[arg(long, value_name = "TEXT", conflicts_with = "job")]
    name: Option<String>,
    /// Show only jobs submitted within this time, for example 2h
    #[arg(long, value_name = "TIME", value_parser = values::duration, conflicts_with = "job")]
    since: Option<Duration>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// A job state as displayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum StateFilter {
    Active,
    Asleep,
    Scheduled,
    Updating,
    Stopping,
    Finished,
    Failed,
    Stopped,
}

impl StateFilter {
    fn of(job: &JobSummary) -> Self {
        match job.state {
            JobState::Active if job.schedule.is_some() => Self::Scheduled,
            JobState::Active if replaces(job).is_some() => Self::Updating,
            JobState::Active if performance::state(job) == Some(TargetState::Asleep) => {
                Self::Asleep
            }
            JobState::Active => Self::Active,
            JobState::Stopping => Self::Stopping,
            JobState::Finished if job.failed > 0 => Self::Failed,
            JobState::Finished => Self::Finished,
            JobState::Stopped => Self::Stopped,
        }
    }
}

/// Returns the displayed state. Unlike in the API, a finished job with a failed task is `failed`.
pub(crate) fn job_state(job: &JobSummary) -> &'static str {
    match StateFilter::of(job) {
        StateFilter::Active => "active",
        StateFilter::Asleep => "asleep",
        StateFilter::Scheduled => "scheduled",
        StateFilter::Updating => "updating",
        StateFilter::Stopping => "stopping",
        StateFilter::Finished => "finished",
        StateFilter::Failed => "failed",
        StateFilter::Stopped => "stopped",
    }
}

/// Returns the job that this one is replacing in an unfinished update.
pub(crate) fn replaces(job: &JobSummary) -> Option<&str> {
    let update = job.update.as_ref()?;
    let in_progress = matches!(update.state, UpdateState::UnderWay | UpdateState::Paused);
    in_progress.then_some(&update.replaces)
}

impl PsArgs {
    /// Whether a job passes the filters.
    fn wants(&self, job: &JobSummary, now_ms: u64) -> bool {
        let since = self.since.map(|since| since.as_millis());
        let age = u128::from(now_ms.saturating_sub(job.submitted_at_ms));
        (self.state.is_empty() || self.state.contains(&StateFilter::of(job)))
            && (self.project.as_ref()).is_none_or(|project| *project == job.project)
            && (self.name.as_ref()).is_none_or(|name| job.name.contains(name))
            && since.is_none_or(|since| age <= since)
    }
}

pub(crate) async fn ps(args: PsArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    let style = Style::of_stdout();
    let now = units::now_ms();
    match &args.job {
        None => {
            let mut jobs = client.jobs().await?;
            jobs.items.retain(|job| args.wants(job, now));
            if args.json {
                output::json(&jobs)?;
            } else {
                output::line(&jobs_table(&jobs.items, now, style))?;
                silent(&jobs.silent);
            }
        }
        Some(id) => {
            let (job, index) = resolve::job(&client, id).await?;
            let mut job = client.job(&job).await?;
            if let Some(index) = index {
                job.tasks = vec![resolve::task(&job, index)?.clone()];
            }
            if args.json {
                output::json(&job)?;
            } else {
                output::line(&tasks_table(&job.tasks, now, style))?;
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Warns about nodes that did not respond.
pub(crate) fn silent(nodes: &[NodeRef]) {
    if !nodes.is_empty() {
        let names: Vec<_> = nodes
            .iter()
            .map(|node| output::plain(node.label()))
            .collect();
        output::note(&format!(
            "no response from {}; the results may be incomplete",
            names.join(", ")
        ));
    }
}

pub(crate) fn jobs_table(jobs: &[JobSummary], now_ms: u64, style: Style) -> String {
    let mut heads = vec![
        "JOB",
        "NAME",
        "STATE",
        ">TASKS",
        ">WAIT",
        ">RUN",
        ">OK",
        ">FAILED",
        "?>STOPPED",
        "?>RETRIES",
        ">AGE",
        "?OWNER",
    ];
    let has_schedules = jobs.iter().any(|job| job.schedule.is_some());
    if has_schedules {
        heads.extend(["LAST RUN", "RESULT", "NEXT RUN"]);
    }
    let target = |job: &JobSummary| Some(performance::summary(job.target.as_ref()?, now_ms));
    if jobs.iter().filter_map(target).any(|text| !text.is_empty()) {
        // On a narrow terminal, these columns are dropped before IDs are truncated.
        (heads[4], heads[6], heads[7], heads[10]) = ("?>WAIT", "?>OK", "?>FAILED", "?>AGE");
        heads.push("~TARGET");
    }
    let mut rows = Rows::new(&heads);
    let replaced: BTreeSet<&str> = jobs.iter().filter_map(replaces).collect();
    for job in jobs {
        let state = match replaced.contains(&*job.id) {
            true => "replaced",
            false => job_state(job),
        };
        let schedule = job.schedule.as_ref();
        let time = |at: Option<u64>| at.map_or_else(|| "-".to_owned(), units::zoned);
        let run = last_run(job);
        let planned = schedule.and_then(|schedule| schedule.last_at_ms);
        let last = time(run.map(|run| run.at_ms).or(planned));
        let result = run.map_or_else(|| "-".to_owned(), runs::result);
        let next = time(schedule.and_then(|schedule| schedule.next_at_ms.first().copied()));
        let runs = if has_schedules {
            vec![last, result, next]
        } else {
            Vec::new()
        };
        rows.row(
            job_tone(job),
            [
                job.id.clone(),
                or_dash(&job.name),
                state.to_owned(),
                job.count.to_string(),
                job.pending.to_string(),
                (job.starting + job.running).to_string(),
                job.succeeded.to_string(),
                job.failed.to_string(),
                job.stopped.to_string(),
                job.retries.to_string(),
                units::ago(now_ms, job.submitted_at_ms),
                job.owner.label().to_owned(),
            ]
            .into_iter()
            .chain(runs)
            .chain([target(job).unwrap_or_default()]),
        );
    }
    if rows.is_empty() {
        return "no jobs\n".to_owned();
    }
    rows.render(style)
}

pub(crate) fn tasks_table(tasks: &[TaskView], now_ms: u64, style: Style) -> String {
    let mut rows = Rows::new(&[
        "TASK", "STATE", "NODE", ">TRIES", "?>MOVES", ">EXIT", ">RAN", "~REASON",
    ]);
    for task in tasks {
        let node = task.node.as_ref().map_or("-", |node| node.label());
        let exit = task.exit_code.map(|code| code.to_string());
        let reason = task
            .waits_for
            .as_ref()
            .map(|what| format!("waits for {what}"));
        let reason = reason.or_else(|| task.reason.clone());
        rows.row(
            task_tone(task.state),
            [
                task.id.clone(),
                state(task),
                node.to_owned(),
                task.attempts.to_string(),
                task.moves.to_string(),
                exit.unwrap_or_else(|| "-".to_owned()),
                ran(task, now_ms).unwrap_or_else(|| "-".to_owned()),
                reason.unwrap_or_default(),
            ],
        );
    }
    rows.render(style)
}

/// Formats a task's state with its health or readiness.
pub(crate) fn state(task: &TaskView) -> String {
    match (task.health, task.ready) {
        (Some(health), _) => format!("{} ({health})", task.state),
        (None, Some(false)) => format!("{} (not ready)", task.state),
        _ => task.state.to_string(),
    }
}

/// How long a task has run, or ran.
pub(crate) fn ran(task: &TaskView, now_ms: u64) -> Option<String> {
    let now = (task.state != TaskState::Pending).then_some(now_ms);
    Some(units::ago(task.ended_at_ms.or(now)?, task.started_at_ms?))
}

fn last_run(job: &JobSummary) -> Option<&LastRun> {
    job.schedule.as_ref()?.last_run.as_ref()
}

fn job_tone(job: &JobSummary) -> Tone {
    let last_result = last_run(job).and_then(|run| run.result);
    match job.state {
        _ if job.failed > 0 => Tone::Bad,
        JobState::Active if last_result == Some(RunResult::Failed) => Tone::Bad,
        JobState::Active => match performance::state(job) {
            Some(TargetState::NotMet) => Tone::Bad,
            Some(TargetState::Asleep) => Tone::Plain,
            _ => Tone::Good,
        },
        JobState::Stopping => Tone::Busy,
        JobState::Finished => Tone::Plain,
        JobState::Stopped => Tone::Dim,
    }
}

pub(crate) const fn task_tone(state: TaskState) -> Tone {
    match state {
        TaskState::Pending | TaskState::Starting => Tone::Busy,
        TaskState::Running => Tone::Good,
        TaskState::Succeeded => Tone::Plain,
        TaskState::Failed => Tone::Bad,
        TaskState::Stopped => Tone::Dim,
    }
}

fn or_dash(text: &str) -> String {
    if text.is_empty() { "-" } else { text }.to_owned()
}
