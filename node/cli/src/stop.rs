//! `starling stop`.

use std::process::ExitCode;

use clap::Args;
use starling_api::{Client, ClientError, JobSummary, Stopped, codes};

use crate::connect::Connect;
use crate::error::CliError;
use crate::{output, resolve};

/// Stop a job or a task
///
/// Running tasks get SIGTERM, then SIGKILL after the job's grace period. Pending tasks never start. A stopped task of a
/// service is replaced; use `scale` to run fewer replicas. For a job that runs once per node as NAME@NODE, NAME stops
/// all of them.
#[derive(Args, Debug)]
pub struct StopArgs {
    /// Job (name or ID) or task (JOB.INDEX)
    id: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(crate) async fn stop(args: StopArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    let stopped = match resolve::job(&client, &args.id).await? {
        (job, Some(index)) => client.stop_task(&format!("{job}.{index}")).await?,
        (job, None) => match client.stop_job(&job).await {
            Ok(stopped) => {
                crate::follow::warn_of_poll(&client, &job).await;
                stopped
            }
            Err(error) => {
                let jobs = resolve::per_node(&client, &job, error).await?;
                stop_each(&client, job, &jobs).await?
            }
        },
    };
    if args.json {
        output::json(&stopped)?;
    } else {
        let tasks = output::count(stopped.tasks.into(), "task");
        output::line(&format!("stopping {tasks} of {}", stopped.target))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Stops the jobs `NAME@NODE`. Fails if one cannot be stopped, or if all have finished already.
async fn stop_each(
    client: &Client,
    name: String,
    jobs: &[JobSummary],
) -> Result<Stopped, ClientError> {
    let (mut tasks, mut finished, mut failed) = (None, None, None);
    for job in jobs {
        match client.stop_job(&job.id).await {
            Ok(stopped) => *tasks.get_or_insert(0) += stopped.tasks,
            Err(error)
                if error
                    .api()
                    .is_some_and(|it| it.code == codes::ALREADY_FINISHED) =>
            {
                finished = Some(error)
            }
            Err(error) => failed = Some(error),
        }
    }
    let stopped = Stopped {
        target: name,
        tasks: tasks.unwrap_or(0),
    };
    failed
        .or_else(|| finished.filter(|_| tasks.is_none()))
        .map_or(Ok(stopped), Err)
}
