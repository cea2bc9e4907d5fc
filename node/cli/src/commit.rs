//! The internal command with which the daemon applies a commit of a followed repository.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use starling_api::fleet::{DEFERRED, Freshness, PullImages};
use starling_api::{
    Client, ClientError, DeclaredState, JobRequest, PlanAction, SOCKET_FILE, clipped, codes,
};
use starling_deploy::plan::Plan;
use starling_deploy::{DEPENDENCY_TIMEOUT, Rollout, shares_state};
use starling_jobfile::desired_jobs::{DesiredJob, DesiredJobs};
use starling_sorted::SortedMap;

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
    let mut file = FileArgs::of_commit(path, args.project.clone())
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
                "{line}: `{directory}` is a path of the checkout, which no node keeps; mount at most 1 MiB of files with `ro`, or use `configs` or a named volume"
            ));
        }
    }
    check_absent_env_files(&client, &args.project, &file.wanted).await?;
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
        takes_over: false,
    }
    .execute(&plan)
    .await?;
    if defers {
        output::line(DEFERRED)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// The variables of each Compose service that a job consists of.
fn variables(job: &JobRequest) -> SortedMap<&str, &BTreeMap<String, String>> {
    let steps = job.steps().map(|step| (step.name.as_str(), &step.env));
    steps
        .chain([(job.name.as_deref().unwrap_or_default(), &job.env)])
        .collect()
}

/// Fails if a service would lose values that may have come from an optional env file, which the commit lacks. A user's
/// `apply` may have read the file, or an earlier commit may have had it.
async fn check_absent_env_files(
    client: &Client,
    project: &str,
    wanted: &DesiredJobs,
) -> Result<(), CliError> {
    if wanted.absent_env_files.is_empty() {
        return Ok(());
    }
    let revisions = match client.history(project).await {
        Err(ClientError::Refused(error)) if error.code == codes::NOT_FOUND => Vec::new(),
        history => history?.items,
    };
    // After a commit, a variable that is still set has got its new value from the repository.
    let may_change = revisions.last().is_some_and(|last| last.commit.is_some());
    let mut jobs = Vec::new();
    for summary in client.jobs().await?.items {
        if summary.project == project && !summary.state.is_over() {
            jobs.push(client.job_without_tasks(&summary.id).await?.spec);
        }
    }
    let running = SortedMap::from_iter(jobs.iter().flat_map(variables));
    let committed = SortedMap::from_iter(wanted.jobs.iter().flat_map(|one| variables(&one.job)));
    for (service, new) in &committed {
        let Some(path) = wanted.absent_env_files.get(*service) else {
            continue;
        };
        // A service that does not run yet may be a renamed one.
        let is_earlier_version = |name: &str| match running.contains_key(service) {
            true => name == *service,
            false => !committed.contains_key(name),
        };
        for (name, old) in running.iter().filter(|(name, _)| is_earlier_version(name)) {
            let lost = old.iter().filter(|(variable, value)| {
                new.get(*variable)
                    .is_none_or(|new| new != *value && !may_change)
            });
            let lost = Vec::from_iter(lost.map(|(variable, _)| variable.as_str()));
            if !lost.is_empty() {
                return Err(CliError::Usage(format!(
                    "it lacks the env file {path}, and would change {} of the running service `{name}`; commit the file, or remove it from `env_file`",
                    clipped(&lost.join(", "))
                )));
            }
        }
    }
    Ok(())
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

fn host_ports(job: &JobRequest) -> BTreeSet<String> {
    let mapped = job.ports.iter().filter_map(|it| it.rsplit(':').nth(1));
    let own = job
        .expose
        .iter()
        .filter(|_| job.image.is_none())
        .map(u16::to_string);
    mapped
        .map(str::to_owned)
        .chain(own)
        .filter(|it| it != "0")
        .collect()
}

/// Whether the plan removes jobs, and all of them can run beside the jobs of the file.
async fn may_defer(client: &Client, jobs: &[DesiredJob], plan: &Plan) -> Result<bool, CliError> {
    let taken = BTreeSet::from_iter(jobs.iter().flat_map(|one| host_ports(&one.job)));
    let removed = plan
        .steps
        .iter()
        .filter(|it| it.action == PlanAction::Removed);
    let removed = Vec::from_iter(removed.filter_map(|it| it.job.as_ref()));
    for job in &removed {
        let old = client.job_without_tasks(job).await?.spec;
        if !taken.is_disjoint(&host_ports(&old))
            || shares_state(&old, jobs.iter().map(|one| &one.job))
        {
            return Ok(false);
        }
    }
    Ok(!removed.is_empty())
}
