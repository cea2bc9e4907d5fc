//! The internal command with which the daemon applies a commit of a followed repository.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use starling_api::fleet::{DEFERRED, Freshness, PullImages};
use starling_api::{Client, DeclaredState, JobRequest, PlanAction, SOCKET_FILE};
use starling_deploy::plan::Plan;
use starling_deploy::{DEPENDENCY_TIMEOUT, Rollout};
use starling_jobfile::desired_jobs::DesiredJob;

use crate::apply::{FileArgs, deployer};
use crate::error::CliError;
use crate::{files, output};

/// A commit whose files are in the current directory. `STARLING_TICKET` gives the permissions of a user.
#[derive(Args, Debug)]
pub struct CommitArgs {
    /// The commit has been declared, and only its removals may remain
    #[arg(long)]
    resume: bool,
    data_dir: PathBuf,
    project: String,
    commit: String,
    path: PathBuf,
}

pub async fn apply_commit(args: CommitArgs) -> Result<ExitCode, CliError> {
    let ticket = std::env::var("STARLING_TICKET")
        .map_err(|_| CliError::Usage("apply-commit is an internal command".to_owned()))?;
    let client = Client::unix(args.data_dir.join(SOCKET_FILE)).with_ticket(&ticket);
    starling_jobfile::text_file::confine(Path::new("."))?;
    if !args.path.exists() {
        return Err(CliError::Usage(format!(
            "it has no `{}`; restore that, or run `follow` with another --path",
            args.path.display()
        )));
    }
    // With the prefix, the name `-` is no special case.
    let path = if args.path == Path::new("-") {
        Path::new(".").join("-")
    } else {
        args.path
    };
    let mut file = FileArgs::of_project(path, args.project.clone())
        .read(Some(&client))
        .await?;
    let refuse = |text: String| Err(CliError::Usage(text));
    if file.wanted.jobs.is_empty() {
        return refuse(format!(
            "it defines no job; to stop all of them, run `starling down {}`",
            args.project
        ));
    }
    for one in &mut file.wanted.jobs {
        let name = one.name().to_owned();
        if name.is_empty() || one.job.project.as_ref() != Some(&args.project) {
            return refuse(format!(
                "each job needs a name and must belong to the project {}, unlike `{name}`",
                args.project
            ));
        }
        if one.builds().next().is_some() {
            return refuse(format!(
                "`{name}` has `build`, and a followed project builds nothing; push the image to a registry, and set `image`"
            ));
        }
        if let Some((line, directory)) = &one.local {
            return refuse(format!(
                "{line}: `{directory}` is a directory of the checkout, which no node keeps; use `configs` for its files, or a named volume"
            ));
        }
    }
    let deployer = deployer(&client);
    file.commit = Some(args.commit);
    files::send_all(&client, file.prepare_files().await?).await?;
    file.fit_and_store(deployer).await?;
    let (jobs, mut plan) = (&file.wanted.jobs, Plan::make(deployer, &file, true).await?);
    // A version that is rolled back may need the jobs that the commit removes.
    let may_defer = may_defer(&client, jobs, &plan).await?;
    if args.resume {
        if !may_defer {
            return Ok(ExitCode::SUCCESS);
        }
        let services = client.declared(&args.project).await?.services;
        let mut wanted = services
            .iter()
            .filter(|it| jobs.iter().any(|one| one.name() == it.name));
        if wanted.any(|it| it.state != DeclaredState::Applied) {
            return Ok(output::line(DEFERRED).map(|()| ExitCode::SUCCESS)?);
        }
    }
    fetch_images(&client, jobs, &plan).await?;
    let defers = may_defer
        && !args.resume
        && plan
            .steps
            .iter()
            .any(|it| it.action == PlanAction::Changed || it.update.is_some());
    if defers {
        plan = Plan::make(deployer, &file, false).await?;
    }
    Rollout {
        deployer,
        file: &file,
        within: DEPENDENCY_TIMEOUT,
        detach: true,
    }
    .execute(&plan)
    .await?;
    if defers {
        output::line(DEFERRED)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Pulls the images with new names. Fails if one is neither in its registry nor on a node.
async fn fetch_images(client: &Client, jobs: &[DesiredJob], plan: &Plan) -> Result<(), CliError> {
    let mut request = PullImages::default();
    for (one, step) in jobs.iter().zip(&plan.steps) {
        if one.job.image.is_some()
            && (step.action == PlanAction::New || step.fields.iter().any(|it| it == "image"))
        {
            request.jobs.push(one.job.clone());
        }
    }
    if request.jobs.is_empty() {
        return Ok(());
    }
    let checks = client.pull_images(&request).await?.items;
    match checks
        .iter()
        .find(|it| it.state == Freshness::Unknown && !it.is_on_node)
    {
        Some(it) => Err(CliError::Other(output::plain(&format!(
            "the image of {} is unavailable: {}",
            it.name,
            it.errors.join("; ")
        )))),
        None => Ok(()),
    }
}

/// The volumes and host ports of a job.
fn resources(job: &JobRequest) -> BTreeSet<String> {
    let volumes = job.volumes.iter().filter_map(|it| it.split(':').next());
    let mapped = job.ports.iter().filter_map(|it| it.rsplit(':').nth(1));
    let own = job
        .expose
        .iter()
        .filter(|_| job.image.is_none())
        .map(u16::to_string);
    volumes
        .chain(mapped)
        .map(str::to_owned)
        .chain(own)
        .filter(|it| it != "0")
        .collect()
}

/// Whether the plan removes jobs, and all of them can run beside the jobs of the file.
async fn may_defer(client: &Client, jobs: &[DesiredJob], plan: &Plan) -> Result<bool, CliError> {
    let taken = BTreeSet::from_iter(jobs.iter().flat_map(|it| resources(&it.job)));
    let removed = plan
        .steps
        .iter()
        .filter(|it| it.action == PlanAction::Removed);
    let removed = Vec::from_iter(removed.filter_map(|it| it.job.as_ref()));
    for job in &removed {
        if !taken.is_disjoint(&resources(&client.job_without_tasks(job).await?.spec)) {
            return Ok(false);
        }
    }
    Ok(!removed.is_empty())
}
