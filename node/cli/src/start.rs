//! `starling start`.

use std::process::ExitCode;

use clap::Args;
use starling_api::{
    Client, DeclaredState, JobState, JobSummary, TargetState, UpdateState, clipped,
};
use starling_sorted::{Order as _, SortedMap};

use crate::connect::Connect;
use crate::error::CliError;
use crate::output;
use crate::ps::silent;
use crate::updates::whole_job;

/// Start stopped services or schedules again
///
/// Each starts as a new job with the same specification, images, volumes and count, and its ID is printed. That is
/// possible until the stopped job expires (`up --retention`, by default after a day). A service that was scaled to 0 never
/// expires, and gets the count with which it was submitted.
#[derive(Args, Debug)]
pub struct StartArgs {
    /// Job names or IDs
    #[arg(value_name = "JOB", required_unless_present = "project")]
    jobs: Vec<String>,
    /// Start all stopped services and schedules of this project
    #[arg(short, long, conflicts_with = "jobs")]
    project: Option<String>,
    /// Print JSON, one line per job
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(crate) async fn start(args: StartArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    let jobs = match &args.project {
        Some(project) => stopped_jobs(&client, project).await?,
        None => args
            .jobs
            .iter()
            .map(|job| (job.clone(), job.clone()))
            .collect(),
    };
    let mut code = ExitCode::SUCCESS;
    for (job, name) in jobs {
        let started =
            async { Ok::<_, CliError>(client.start_job(&whole_job(&client, &job).await?).await?) };
        match started.await {
            Ok(changed) if args.json => output::json_line(&changed)?,
            Ok(changed) => output::line(&format!(
                "{}  starting {}",
                changed.job,
                output::plain(&name)
            ))?,
            Err(CliError::Client(error)) if error.is_no_daemon() => return Err(error.into()),
            Err(error) => code = error.report(),
        }
    }
    Ok(code)
}

/// The IDs and names of a project's stopped services and schedules, oldest first.
async fn stopped_jobs(client: &Client, project: &str) -> Result<Vec<(String, String)>, CliError> {
    let all = client.jobs().await?;
    silent(&all.silent);
    let mut current: SortedMap<&str, &JobSummary> = SortedMap::new();
    // Jobs are listed newest first.
    for job in all.items.iter().rev() {
        let is_rolled_back = job
            .update
            .iter()
            .any(|it| it.state == UpdateState::TakenBack);
        if job.project == project && job.run_of.is_none() && !is_rolled_back {
            let name = if job.name.is_empty() {
                &job.id
            } else {
                &job.name
            };
            let known = current.entry(name).or_insert(job);
            if known.state != JobState::Active || job.state == JobState::Active {
                *known = job;
            }
        }
    }
    let mut current: Vec<_> = current.into_iter().collect();
    current.order_by_key(|(_, job)| job.submitted_at_ms);
    let mut stopped = Vec::new();
    for (name, job) in current {
        let is_asleep = job.target.iter().any(|it| it.state == TargetState::Asleep);
        if job.state == JobState::Active && (job.count > 0 || is_asleep) {
            continue;
        }
        let spec = client.job_without_tasks(&job.id).await?.spec;
        if spec.is_service() || spec.schedule.is_some() {
            stopped.push((job.id.clone(), format!("{project}/{name}")));
        }
    }
    // A restore declares stopped services without creating their jobs.
    for service in client.declared(project).await?.services {
        if service.state == DeclaredState::Stopped && service.job.is_none() {
            let name = format!("{project}/{}", service.name);
            stopped.push((name.clone(), name));
        }
    }
    if stopped.is_empty() {
        return Err(CliError::Other(format!(
            "project `{}` has no stopped service or schedule; `starling apply` deploys it from its file",
            output::plain(&clipped(project))
        )));
    }
    Ok(stopped)
}
