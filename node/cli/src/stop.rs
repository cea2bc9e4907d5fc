//! `starling stop`.

use std::process::ExitCode;

use clap::Args;
use starling_api::{Client, ClientError, JobSummary, Stopped, codes};

use crate::connect::Connect;
use crate::error::CliError;
use crate::{output, resolve};

/// Stop jobs or tasks
///
/// Running tasks get SIGTERM, then SIGKILL after the job's grace period. Pending tasks never start. A stopped task of a
/// service is replaced; use `scale` to run fewer replicas. For a job that runs once per node as NAME@NODE, NAME stops
/// all of them.
#[derive(Args, Debug)]
pub struct StopArgs {
    /// Jobs (names or IDs) or tasks (JOB.INDEX)
    #[arg(value_name = "ID", required = true)]
    ids: Vec<String>,
    /// Print JSON; with several arguments, one line for each
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(crate) async fn stop(args: StopArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    let mut code = ExitCode::SUCCESS;
    for id in &args.ids {
        match stop_one(&client, id).await {
            Ok(stopped) if args.json && args.ids.len() == 1 => output::json(&stopped)?,
            Ok(stopped) if args.json => output::json_line(&stopped)?,
            Ok(stopped) => {
                let tasks = output::count(stopped.tasks.into(), "task");
                // A closed pipe must not spare the remaining jobs.
                drop(output::line(&format!(
                    "stopping {tasks} of {}",
                    stopped.target
                )));
            }
            Err(CliError::Client(error)) if error.is_no_daemon() => return Err(error.into()),
            Err(error) => {
                let error = resolve::project(&client, id, error)
                    .await
                    .err()
                    .unwrap_or_else(|| {
                        let id = output::plain(id);
                        CliError::Other(format!(
                            "`{id}` is a project; `starling down {id}` stops all its jobs"
                        ))
                    });
                if args.ids.len() == 1 {
                    return Err(error);
                }
                code = error.report();
            }
        }
    }
    Ok(code)
}

async fn stop_one(client: &Client, id: &str) -> Result<Stopped, CliError> {
    Ok(match resolve::job(client, id).await? {
        (job, Some(index)) => client.stop_task(&format!("{job}.{index}")).await?,
        (job, None) => match client.stop_job(&job).await {
            Ok(stopped) => {
                crate::follow::warn_of_poll(client, &job).await;
                stopped
            }
            Err(error) => {
                let jobs = resolve::per_node(client, &job, error).await?;
                stop_each(client, job, &jobs).await?
            }
        },
    })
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
