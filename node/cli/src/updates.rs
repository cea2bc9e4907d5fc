//! `starling scale`, `restart` and `rollback`.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use starling_api::quantity::AUTO;
use starling_api::{Changed, Client, JobState, JobSummary, TaskState, TaskView, codes};
use starling_sorted::Order as _;
use starling_spec::update::DEFAULT_STEP_TIMEOUT_MS;

use crate::connect::Connect;
use crate::error::CliError;
use crate::{output, resolve};

/// Interval between requests for the state of a task.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Number of exits after which the restart of a single task has failed, as an update would have.
const MAX_EXITS: u32 = 3;

/// Change the number of replicas of a service
///
/// The remaining replicas keep running. A service is a job with restart = "always". If its `count` is a range, a number pins
/// the count and `auto` lets the target choose it again. 0 stops all replicas, until the next `scale`, `start` or `apply`.
#[derive(Args, Debug)]
pub struct ScaleArgs {
    /// Job name or ID
    job: String,
    /// Desired number of replicas, or `auto`
    #[arg(value_parser = replicas)]
    count: Replicas,
    /// Stop the replicas with these indexes, for example 1,4 [default: the cluster chooses]
    #[arg(long, value_name = "INDEX", value_delimiter = ',')]
    remove: Vec<u32>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Clone, Copy, Debug)]
enum Replicas {
    Fixed(u32),
    Auto,
}

fn replicas(text: &str) -> Result<Replicas, String> {
    match text.parse() {
        Ok(count @ 0..=100_000) => Ok(Replicas::Fixed(count)),
        _ if text == AUTO => Ok(Replicas::Auto),
        _ => Err(format!("expected a number from 0 to 100000, or `{AUTO}`")),
    }
}

/// Restart a job one task at a time, a project, or one replica
///
/// Performs a rolling update to the same specification, waiting for each new task to become ready. A single replica of a
/// service is stopped first, and then started on any node. For a scheduled job, use `trigger`. The services of a project
/// restart one after another, oldest first, and a failure spares the remaining ones.
#[derive(Args, Debug)]
pub struct RestartArgs {
    /// Job name or ID, a task (JOB.INDEX) or a project
    job: String,
    #[command(flatten)]
    flags: UpdateFlags,
    #[command(flatten)]
    connect: Connect,
}

/// Roll a job back to its previous version, or a project to a revision
///
/// Cancels an update in progress. After a completed update, starts a rolling update to the previous version.
///
/// With a revision, the project's services and schedules get the definitions, images and counts that they had then, and
/// later ones are stopped. Volumes keep their data.
#[derive(Args, Debug)]
pub struct RollbackArgs {
    /// Job name or ID, or a project if a revision follows
    job: String,
    /// Revision number, as `starling history` lists it
    revision: Option<u32>,
    #[command(flatten)]
    flags: UpdateFlags,
    #[command(flatten)]
    connect: Connect,
}

/// Continue an update that waits after its canaries or a wave
///
/// The keys `canary` and `waves` in a job's `update` divide it into stages. `starling rollback` cancels the update instead.
#[derive(Args, Debug)]
pub struct PromoteArgs {
    /// Job name or ID
    job: String,
    /// Continue through all remaining stages, even if the current one has not ended
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    flags: UpdateFlags,
    #[command(flatten)]
    connect: Connect,
}

/// Flags shared by `restart`, `rollback` and `promote`.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct UpdateFlags {
    /// Return immediately; the update continues in the background
    #[arg(long)]
    detach: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(crate) async fn scale(args: ScaleArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    let job = whole_job(&client, &args.job).await?;
    crate::follow::warn_of_poll(&client, &job).await;
    let (changed, text) = match args.count {
        Replicas::Auto if !args.remove.is_empty() => {
            let text = format!("--remove needs a number of replicas instead of `{AUTO}`");
            return Err(CliError::Usage(text));
        }
        Replicas::Auto => {
            let text = format!("the target of {job} chooses its count");
            (client.unpin_job(&job).await?, text)
        }
        Replicas::Fixed(count) => {
            let spec = client.job_without_tasks(&job).await?.spec;
            let mut text = format!("scaling {job} to {}", output::count(count.into(), "task"));
            if count == 0 && spec.offers.is_none() && spec.keep_alive.is_none() {
                text += &format!("; `starling start {job}` starts it again");
            } else if spec.max_count.is_some() {
                text += &format!("; the count is pinned until `starling scale {job} {AUTO}`");
            }
            (client.scale_pool(&job, count, args.remove).await?, text)
        }
    };
    if args.json {
        output::json(&changed)?;
    } else {
        output::line(&text)?;
    }
    Ok(ExitCode::SUCCESS)
}

pub(crate) async fn restart(args: RestartArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    match resolve::job(&client, &args.job).await? {
        (job, None) => match client.restart_job(&job).await {
            Ok(changed) => report(&client, &changed, args.flags).await,
            Err(error) => {
                let jobs = resolve::project(&client, &job, error.into()).await?;
                restart_project(&client, resolve::current(jobs), args.flags).await
            }
        },
        (job, Some(index)) => restart_task(&client, &job, index, args.flags).await,
    }
}

async fn restart_project(
    client: &Client,
    mut jobs: Vec<JobSummary>,
    flags: UpdateFlags,
) -> Result<ExitCode, CliError> {
    jobs.retain(|job| job.state == JobState::Active && job.health().service && job.count > 0);
    jobs.order_by_key(|job| job.submitted_at_ms);
    if jobs.is_empty() {
        let text =
            "the project has no running service; `starling start -p PROJECT` starts stopped ones";
        return Err(CliError::Other(text.to_owned()));
    }
    for job in jobs {
        output::note(&format!(
            "restarting {}",
            output::plain(&job.qualified_name())
        ));
        print_change(client, &client.restart_job(&job.id).await?, flags).await?;
    }
    Ok(ExitCode::SUCCESS)
}

async fn restart_task(
    client: &Client,
    job: &str,
    index: u32,
    flags: UpdateFlags,
) -> Result<ExitCode, CliError> {
    let name = output::plain(&format!("{job}.{index}"));
    let job = client.job_with_task(job, index).await?;
    let before = resolve::task(&job, index)?;
    let changed = client.restart_task(&before.id).await?;
    let text = match flags.detach {
        true => format!("restarting {name}"),
        false => {
            let node = follow_task(client, &changed.job, before, &name).await?;
            format!("{name} is ready on {node}")
        }
    };
    match flags.json {
        true => output::json(&changed)?,
        false => output::line(&text)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Waits until the instance that follows `before` is ready, and returns its node. Fails if it keeps exiting.
async fn follow_task(
    client: &Client,
    job: &str,
    before: &TaskView,
    name: &str,
) -> Result<String, CliError> {
    let deadline = Instant::now() + Duration::from_millis(DEFAULT_STEP_TIMEOUT_MS);
    let mut last = None;
    loop {
        let now = client.job_with_task(job, before.index).await?;
        let task = resolve::task(&now, before.index)?;
        let node = task.node.as_ref().map(|node| output::plain(node.label()));
        if task.epoch > before.epoch && task.ready == Some(true) {
            return Ok(node.unwrap_or_default());
        }
        let exits = task.attempts.saturating_sub(before.attempts);
        let problem = if now.summary.state != JobState::Active || now.summary.count == 0 {
            Some("its job was stopped or updated".to_owned())
        } else if exits >= MAX_EXITS || task.ended_at_ms.is_some() {
            Some(format!(
                "it exited {}; see `starling logs {name}`",
                output::count(exits.into(), "time")
            ))
        } else {
            (Instant::now() >= deadline).then(|| format!("timed out; see `starling why {name}`"))
        };
        if let Some(problem) = problem {
            return Err(CliError::Other(format!(
                "task {name} did not become ready: {problem}"
            )));
        }
        let stage = match (task.state, node) {
            _ if task.epoch <= before.epoch => "stopping".to_owned(),
            (TaskState::Starting | TaskState::Running, Some(node)) => format!("starting on {node}"),
            _ => "pending".to_owned(),
        };
        if last.as_ref() != Some(&stage) {
            output::note(&format!("restarting {name}: {stage}"));
            last = Some(stage);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(crate) async fn roll_back(args: RollbackArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    if let Some(revision) = args.revision {
        let applied = crate::apply::deployer_for(&client, args.flags.json)
            .roll_back(&args.job, revision, args.flags.detach)
            .await?;
        if args.flags.json {
            output::json(&applied)?;
        }
        return Ok(ExitCode::SUCCESS);
    }
    let job = whole_job(&client, &args.job).await?;
    crate::follow::warn_of_poll(&client, &job).await;
    let changed = match client.roll_back_job(&job).await {
        Err(error)
            if error.api().is_some_and(|it| it.code == codes::NOT_FOUND)
                && client.history(&job).await.is_ok() =>
        {
            let project = output::plain(&job);
            output::note(&format!(
                "to roll the project back, add a revision from `starling history {project}`"
            ));
            return Err(error.into());
        }
        changed => changed?,
    };
    if !changed.is_new && !args.flags.json {
        output::line(&format!(
            "the update was rolled back; {} remains the current version",
            changed.job
        ))?;
        return Ok(ExitCode::SUCCESS);
    }
    report(&client, &changed, args.flags).await
}

pub(crate) async fn promote(args: PromoteArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    let changed = client
        .promote(&whole_job(&client, &args.job).await?, args.all)
        .await?;
    if !args.flags.detach {
        crate::apply::deployer(&client).follow(&changed.job).await?;
    }
    report(&client, &changed, args.flags).await
}

/// Resolves a job argument. Fails if it names a task.
pub(crate) async fn whole_job(client: &Client, name: &str) -> Result<String, CliError> {
    match resolve::job(client, name).await? {
        (job, None) => Ok(job),
        (job, Some(_)) => Err(CliError::Usage(format!(
            "`{name}` is a task; specify its job: {job}"
        ))),
    }
}

async fn report(
    client: &Client,
    changed: &Changed,
    flags: UpdateFlags,
) -> Result<ExitCode, CliError> {
    print_change(client, changed, flags).await?;
    Ok(ExitCode::SUCCESS)
}

async fn print_change(
    client: &Client,
    changed: &Changed,
    flags: UpdateFlags,
) -> Result<(), CliError> {
    if !flags.json {
        output::line(&changed.job)?;
    }
    if changed.is_new && !flags.detach {
        crate::apply::deployer(client).follow(&changed.job).await?;
    }
    if flags.json {
        output::json(changed)?;
    }
    Ok(())
}
