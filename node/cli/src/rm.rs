//! `starling rm`.

use std::process::ExitCode;

use clap::Args;
use starling_api::{Client, JobSummary};

use crate::connect::Connect;
use crate::error::CliError;
use crate::output;

/// Delete finished jobs, with their logs
///
/// A name deletes all finished jobs of that name. For an active schedule, it deletes the failed runs. Volumes stay.
#[derive(Args, Debug)]
pub struct RmArgs {
    /// Jobs (names or IDs)
    #[arg(required = true, value_name = "JOB")]
    jobs: Vec<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(crate) async fn rm(args: RmArgs) -> Result<ExitCode, CliError> {
    let (client, mut selected, mut removed) = (args.connect.client()?, Vec::new(), Vec::new());
    let all = client.jobs().await?.items;
    for text in &args.jobs {
        selected.extend(select(&client, text, &all).await?);
    }
    selected.sort();
    selected.dedup();
    for id in selected {
        let job = client.remove_job(&id).await?;
        if !args.json {
            let name = if job.name.is_empty() {
                id
            } else {
                format!("{} ({id})", job.qualified_name())
            };
            output::line(&output::plain(&format!("removed {name}")))?;
        }
        removed.push(job);
    }
    if args.json {
        output::json(&removed)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// The IDs of the jobs that an argument stands for. Removing only the newest of a name would expose an earlier failure.
async fn select(client: &Client, text: &str, all: &[JobSummary]) -> Result<Vec<String>, CliError> {
    let job = client.job(text).await?.summary;
    let name = job.qualified_name();
    let is_selected = |other: &&JobSummary| match job.state.is_over() {
        true => {
            other.id == job.id
                || ((text == job.name || text == name) && other.qualified_name() == name)
        }
        false => other.failed > 0 && other.run_of.as_ref().is_some_and(|of| of.job == job.id),
    };
    let ids: Vec<_> = all
        .iter()
        .filter(|it| it.state.is_over())
        .filter(is_selected)
        .map(|it| it.id.clone())
        .collect();
    if ids.is_empty() {
        return Err(CliError::Other(format!(
            "job {name} has not finished; stop it first with `starling stop {name}`"
        )));
    }
    Ok(ids)
}
