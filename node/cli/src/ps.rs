//! `starling ps`: jobs, or a job's tasks.

use std::cmp::Reverse;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, ValueEnum};
use starling_api::{
    HealthLevel, JobCondition, JobState, JobSummary, NodeRef, TargetState, TaskState, TaskView,
    UpdateState,
};
use starling_sorted::Order as _;

use crate::connect::Connect;
use crate::error::CliError;
use crate::output::{self, Style, Tone};
use crate::table::Rows;
use crate::{performance, resolve, runs, units, values};

/// Number of finished jobs in the table, unless all are requested.
const RECENT_JOBS: usize = 10;
/// Number of nodes or ports in a cell.
const MAX_LISTED: usize = 3;

/// List the cluster's jobs, or a job's tasks
///
/// Unfinished jobs come first, by project and name. The ten most recent finished jobs follow; with --all, --state,
/// --since or --json, all of them are listed.
#[derive(Args, Debug)]
pub struct PsArgs {
    /// List the tasks of this job, given by name or ID, or the jobs of this project
    job: Option<String>,
    /// Also list old jobs and replaced versions
    #[arg(long, short)]
    all: bool,
    /// Show only jobs or tasks in this state; may be repeated
    #[arg(long, value_enum)]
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

/// The state of a job or task, as displayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum StateFilter {
    Healthy,
    Degraded,
    CrashLooping,
    Down,
    Starting,
    Updating,
    Asleep,
    Scheduled,
    Pending,
    Running,
    Succeeded,
    Failed,
    Stopping,
    Stopped,
    Replaced,
    /// Unfinished, and neither scheduled, updating nor asleep
    Active,
    /// Finished without a failed task
    Finished,
}

impl StateFilter {
    fn is(self, state: &str) -> bool {
        self.to_possible_value()
            .is_some_and(|value| value.get_name() == state)
    }

    /// Whether a job has this health, or this state in the coarser terms of version 0.2.0.
    fn matches_job(self, job: &JobSummary) -> bool {
        let update = job.update.as_ref().map(|update| update.state);
        let coarse = match job.state {
            JobState::Active if job.schedule.is_some() => Self::Scheduled,
            JobState::Active
                if matches!(update, Some(UpdateState::UnderWay | UpdateState::Paused)) =>
            {
                Self::Updating
            }
            JobState::Active if performance::state(job) == Some(TargetState::Asleep) => {
                Self::Asleep
            }
            JobState::Active => Self::Active,
            JobState::Stopping => Self::Stopping,
            JobState::Finished if job.failed > 0 => Self::Failed,
            JobState::Finished => Self::Finished,
            JobState::Stopped => Self::Stopped,
        };
        self == coarse || self.is(job.health().state.name())
    }

    fn matches_task(self, task: &TaskView) -> bool {
        match self {
            Self::Active => !task.state.is_over(),
            Self::Finished => task.state == TaskState::Succeeded,
            _ => self.is(&task.state.to_string()),
        }
    }
}

impl PsArgs {
    /// Whether a job passes the filters.
    fn wants(&self, job: &JobSummary, now_ms: u64) -> bool {
        let since = self.since.map(|since| since.as_millis());
        let age = u128::from(now_ms.saturating_sub(job.submitted_at_ms));
        (self.state.is_empty() || self.state.iter().any(|state| state.matches_job(job)))
            && (self.project.as_ref()).is_none_or(|project| *project == job.project)
            && (self.name.as_ref()).is_none_or(|name| job.name.contains(name))
            && since.is_none_or(|since| age <= since)
    }
}

/// Sorts jobs for the table, and removes old ones unless `all` is set. Returns the number of removed jobs.
pub(crate) fn arrange(jobs: &mut Vec<JobSummary>, all: bool) -> usize {
    let before = jobs.len();
    jobs.retain(|job| all || !job.state.is_over() || job.health().state != JobCondition::Replaced);
    jobs.order_by_cached_key(|job| match job.state.is_over() {
        // The sort is stable, so jobs without a name remain newest first.
        false => (
            false,
            job.name.is_empty(),
            job.project.clone(),
            job.name.clone(),
            Reverse(0),
        ),
        true => {
            let ended = job.health().ended_at_ms.unwrap_or(job.submitted_at_ms);
            (true, false, String::new(), String::new(), Reverse(ended))
        }
    });
    if !all {
        jobs.truncate(jobs.partition_point(|job| !job.state.is_over()) + RECENT_JOBS);
    }
    before - jobs.len()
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
                let all = args.all || !args.state.is_empty() || args.since.is_some();
                let hidden = arrange(&mut jobs.items, all);
                output::line(&jobs_table(&jobs.items, now, style))?;
                if hidden > 0 {
                    let older = output::count(hidden as u64, "older job");
                    output::note(&format!("{older} not shown; use --all"));
                }
                silent(&jobs.silent);
            }
        }
        Some(id) => {
            let (job, index) = resolve::job(&client, id).await?;
            let mut job = match client.job(&job).await {
                Ok(job) => job,
                Err(error) => {
                    resolve::project(&client, id, error.into()).await?;
                    let project = args.job.clone();
                    return Box::pin(ps(PsArgs {
                        job: None,
                        project,
                        ..args
                    }))
                    .await;
                }
            };
            if let Some(index) = index {
                job.tasks = vec![resolve::task(&job, index)?.clone()];
            }
            if !args.state.is_empty() {
                job.tasks
                    .retain(|task| args.state.iter().any(|state| state.matches_task(task)));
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
    if jobs.is_empty() {
        return "no jobs\n".to_owned();
    }
    let details = |job: &JobSummary| {
        let target = job
            .target
            .as_ref()
            .map(|target| performance::summary(target, now_ms));
        let target = target.filter(|text| !text.is_empty());
        // The target's summary includes the reason why it is not met.
        let is_missed = performance::state(job) == Some(TargetState::NotMet);
        let health = job.health();
        match health.ready == health.wanted && is_missed {
            true => target,
            false => health.reason.or(target),
        }
    };
    let has_projects = jobs.iter().any(|job| !job.project.is_empty());
    let has_schedules = jobs.iter().any(|job| job.schedule.is_some());
    let has_details = jobs.iter().any(|job| details(job).is_some());
    let mut heads = vec!["!JOB"];
    heads.extend(has_projects.then_some("PROJECT"));
    heads.extend(["NAME", "!STATE"]);
    // A service's state has its counts.
    let has_batch = jobs.iter().any(|job| !job.health().service);
    if has_batch {
        // On a narrow terminal, the counts are dropped before the reason.
        heads.extend(match has_details {
            true => ["?>TASKS", "?>WAIT", "?>RUN", "?>OK", "?>FAILED"],
            false => [">TASKS", ">WAIT", ">RUN", ">OK", ">FAILED"],
        });
        heads.push("?>STOPPED");
    }
    heads.extend(["?>RETRIES", "?>AGE", "NODES"]);
    let has_images = jobs.iter().any(|job| job.image.is_some());
    let has_ports = jobs.iter().any(|job| !job.ports.is_empty());
    heads.extend(has_images.then_some("?IMAGE"));
    heads.extend(has_ports.then_some("?PORTS"));
    if has_schedules {
        heads.extend(["?LAST RUN", "?RESULT", "?NEXT RUN"]);
    }
    heads.extend(has_details.then_some("~DETAILS"));
    let mut rows = Rows::new(&heads);
    for job in jobs {
        let health = job.health();
        let mut cells = vec![job.id.clone()];
        cells.extend(has_projects.then(|| or_dash(&job.project)));
        cells.extend([or_dash(&job.name), health.label]);
        let counts = [
            job.count,
            job.pending + job.starting,
            job.running,
            job.succeeded,
            job.failed,
            job.stopped,
        ];
        if has_batch {
            cells.extend(counts.map(|count| count.to_string()));
        }
        cells.extend([
            job.retries.to_string(),
            units::ago(now_ms, job.submitted_at_ms),
            listed(&job.nodes),
        ]);
        cells.extend(has_images.then(|| or_dash(job.image.as_deref().unwrap_or_default())));
        cells.extend(has_ports.then(|| listed(&job.ports)));
        if has_schedules {
            cells.extend(schedule_cells(job));
        }
        cells.push(details(job).unwrap_or_default());
        rows.row(tone(health.level), cells);
    }
    rows.render(style)
}

/// The first values of a list, for a cell.
fn listed(values: &[String]) -> String {
    match values.split_at_checked(MAX_LISTED) {
        Some((first, [_, ..])) => format!("{},...", first.join(",")),
        _ => or_dash(&values.join(",")),
    }
}

/// The time and result of a job's last run, and the time of its next one.
fn schedule_cells(job: &JobSummary) -> [String; 3] {
    let schedule = job.schedule.as_ref();
    let time = |at: Option<u64>| at.map_or_else(|| "-".to_owned(), units::zoned);
    let run = schedule.and_then(|schedule| schedule.last_run.as_ref());
    let planned = schedule.and_then(|schedule| schedule.last_at_ms);
    [
        time(run.map(|run| run.at_ms).or(planned)),
        run.map_or_else(|| "-".to_owned(), runs::result),
        time(schedule.and_then(|schedule| schedule.next_at_ms.first().copied())),
    ]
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
        _ if task.offered => "offered".to_owned(),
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

pub(crate) const fn tone(level: HealthLevel) -> Tone {
    match level {
        HealthLevel::Ok => Tone::Good,
        HealthLevel::Busy | HealthLevel::Warning => Tone::Busy,
        HealthLevel::Error => Tone::Bad,
        _ => Tone::Plain,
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
