//! `starling outdated`, and the pulls of `apply --pull`.

use std::process::ExitCode;

use clap::Args;
use starling_api::fleet::{Freshness, ImageCheck, ImageQuery, PullImages};
use starling_api::{Client, PullPolicy};
use starling_deploy::Deployer;
use starling_jobfile::desired_jobs::DesiredJob;
use starling_sorted::Order as _;

use crate::connect::Connect;
use crate::error::CliError;
use crate::output::{self, Style, Tone};
use crate::table::Rows;

/// List the services and schedules whose registry has a newer image
///
/// For a changed image, a node begins a pull and cancels it at the first missing layer, which a registry may count.
/// `starling apply --pull` deploys the newer images. Exits with 1 if a registry could not be asked.
#[derive(Args, Debug)]
pub struct OutdatedArgs {
    /// Only this project
    #[arg(short, long, value_name = "NAME")]
    project: Option<String>,
    /// Also list the images that are current or were built locally
    #[arg(short, long)]
    all: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

fn job_name(check: &ImageCheck) -> String {
    format!("{}/{}", check.project, check.name)
        .trim_start_matches('/')
        .to_owned()
}

fn warn(check: &ImageCheck) {
    for error in &check.errors {
        output::note(&output::plain(&format!(
            "warning: {} of {}: {error}",
            check.image,
            job_name(check)
        )));
    }
}

pub(crate) async fn outdated(args: OutdatedArgs) -> Result<ExitCode, CliError> {
    let query = ImageQuery {
        project: args.project,
    };
    let mut checks = args.connect.client()?.check_images(&query).await?;
    checks.items.order_by_key(job_name);
    checks.items.iter().for_each(warn);
    let (count, has_failed) = (
        checks.items.len(),
        checks.items.iter().any(|it| it.state == Freshness::Unknown),
    );
    checks
        .items
        .retain(|it| args.all || it.state > Freshness::Current);
    let mut rows = Rows::new(&["JOB", "IMAGE", "STATE", "?LATEST"]);
    for check in &checks.items {
        let (tone, state) = match check.state {
            Freshness::Local => (Tone::Dim, "local"),
            Freshness::Current => (Tone::Plain, "current"),
            Freshness::Outdated => (Tone::Busy, "outdated"),
            Freshness::RolledBack => (Tone::Bad, "rolled back"),
            Freshness::Unknown => (Tone::Bad, "unknown"),
        };
        let digest = check
            .latest
            .as_deref()
            .and_then(|it| it.split_once("@sha256:")?.1.get(..12));
        rows.row(
            tone,
            [
                job_name(check),
                check.image.clone(),
                state.to_owned(),
                digest.unwrap_or("-").to_owned(),
            ],
        );
    }
    match (args.json, checks.items.is_empty()) {
        (true, _) => output::json(&checks)?,
        (false, true) => output::note(&format!("no outdated images among {count}")),
        (false, false) => output::line(&rows.render(Style::of_stdout()))?,
    }
    Ok(ExitCode::from(u8::from(has_failed)))
}

/// Pulls the images that the file does not build. Fails if one cannot be pulled for any architecture.
pub(crate) async fn pull(
    client: &Client,
    jobs: &mut [DesiredJob],
) -> Result<Vec<ImageCheck>, CliError> {
    let mut request = PullImages::default();
    for one in jobs.iter_mut().filter(|it| it.job.image.is_some()) {
        if one.builds().next().is_none() {
            request.jobs.push(one.job.clone());
        }
    }
    output::note(&format!(
        "pulling the images of {}",
        output::count(request.jobs.len() as u64, "job")
    ));
    let checks = client.pull_images(&request).await?.items;
    if let Some(failed) = checks.iter().find(|it| it.state == Freshness::Unknown) {
        let text = format!(
            "cannot pull {}, so no job was changed: {}",
            failed.image,
            failed.errors.join("; ")
        );
        return Err(CliError::Other(output::plain(&text)));
    }
    checks.iter().for_each(warn);
    Ok(checks)
}

/// Restarts a service that pulls its outdated image whenever a task starts, and returns its new job. Such a service
/// records no image, so its definition is unchanged.
pub(crate) async fn restart_unrecorded(
    deployer: Deployer<'_>,
    one: &DesiredJob,
    checks: &[ImageCheck],
    detach: bool,
) -> Result<Option<String>, CliError> {
    let steps = one.job.steps().map(|step| (&step.image, step.pull));
    let images = steps.chain([(&one.job.image, one.job.pull)]);
    let unrecorded = images.filter(|(_, pull)| *pull == Some(PullPolicy::Always));
    let unrecorded = Vec::from_iter(unrecorded.filter_map(|(image, _)| image.as_ref()));
    let outdated = checks.iter().find(|check| {
        check.state == Freshness::Outdated
            && unrecorded.contains(&&check.image)
            && one.key() == (check.project.clone(), check.name.clone())
    });
    let Some(name) = outdated.filter(|_| one.job.is_service()).map(job_name) else {
        return Ok(None);
    };
    output::note(&output::plain(&format!(
        "restarting {name} with its newer image"
    )));
    let job = deployer.client.restart_job(&name).await?.job;
    if !detach {
        deployer.follow(&job).await?;
    }
    Ok(Some(job))
}
