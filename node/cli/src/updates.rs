//! `starling scale`, `restart` and `rollback`, and waiting for rolling updates.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use starling_api::quantity::AUTO;
use starling_api::{Changed, Client, JobSummary, UpdateState};

use crate::connect::Connect;
use crate::error::CliError;
use crate::{output, resolve};

/// Interval between update status requests.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Change the number of replicas of a service
///
/// The remaining replicas keep running. A service is a job with restart = "always". If its `count` is a range, a number pins
/// the count and `auto` lets the target choose it again.
#[derive(Args, Debug)]
pub struct ScaleArgs {
    /// Job name or ID
    job: String,
    /// Desired number of replicas, or `auto`
    #[arg(value_parser = replicas)]
    count: Replicas,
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
        Ok(count @ 1..=100_000) => Ok(Replicas::Fixed(count)),
        _ if text == AUTO => Ok(Replicas::Auto),
        _ => Err(format!("expected a number from 1 to 100000, or `{AUTO}`")),
    }
}

/// Restart all tasks of a job, one after another
///
/// Performs a rolling update to the same specification, waiting for each new task to become ready. For a scheduled job,
/// use `trigger`.
#[derive(Args, Debug)]
pub struct RestartArgs {
    /// Job name or ID
    job: String,
    #[command(flatten)]
    flags: UpdateFlags,
    #[command(flatten)]
    connect: Connect,
}

/// Roll a job back to its previous version
///
/// Cancels an update in progress. After a completed update, starts a rolling update to the previous version.
#[derive(Args, Debug)]
pub struct RollbackArgs {
    /// Job name or ID
    job: String,
    #[command(flatten)]
    flags: UpdateFlags,
    #[command(flatten)]
    connect: Connect,
}

/// Flags shared by `restart` and `rollback`.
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
    let (changed, text) = match args.count {
        Replicas::Auto => {
            let text = format!("the target of {job} chooses its count");
            (client.unpin_job(&job).await?, text)
        }
        Replicas::Fixed(count) => {
            let is_range = client
                .job_without_tasks(&job)
                .await?
                .spec
                .max_count
                .is_some();
            let mut text = format!("scaling {job} to {}", output::count(count.into(), "task"));
            if is_range {
                text += &format!("; the count is pinned until `starling scale {job} {AUTO}`");
            }
            (client.scale_job(&job, count).await?, text)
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
    let job = whole_job(&client, &args.job).await?;
    let changed = client.restart_job(&job).await?;
    report(&client, &changed, args.flags).await
}

pub(crate) async fn roll_back(args: RollbackArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    let job = whole_job(&client, &args.job).await?;
    let changed = client.roll_back_job(&job).await?;
    if !changed.is_new && !args.flags.json {
        output::line(&format!(
            "the update was rolled back; {} keeps running",
            changed.job
        ))?;
        return Ok(ExitCode::SUCCESS);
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
    if !flags.json {
        output::line(&changed.job)?;
    }
    if changed.is_new && !flags.detach {
        follow(client, &changed.job).await?;
    }
    if flags.json {
        output::json(changed)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Waits for an update to complete and prints its progress. Fails if it is paused or rolled back.
pub(crate) async fn follow(client: &Client, job: &str) -> Result<(), CliError> {
    let mut last_ready = None;
    loop {
        let now = client.job_summary(job).await?;
        let Some(update) = &now.update else {
            return Ok(());
        };
        let name = output::plain(if now.name.is_empty() { job } else { &now.name });
        let reason = || match &update.reason {
            Some(reason) => output::plain(reason),
            None => format!("see `starling events --job {job}`"),
        };
        match update.state {
            UpdateState::Complete => return Ok(()),
            UpdateState::TakenBack => {
                return Err(CliError::Other(format!(
                    "the update of {name} was rolled back, and {} keeps running: {}",
                    update.replaces,
                    reason()
                )));
            }
            UpdateState::Paused => {
                return Err(CliError::Other(format!(
                    "the update of {name} is paused with tasks of both versions: {}; undo it with `starling rollback {job}`",
                    reason()
                )));
            }
            UpdateState::UnderWay => {
                if last_ready.replace(update.ready) != Some(update.ready) {
                    output::note(&progress(&name, &now, update.ready));
                }
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn progress(name: &str, job: &JobSummary, ready: u32) -> String {
    format!("updating {name}: {ready} of {} new tasks ready", job.count)
}
