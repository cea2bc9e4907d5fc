//! `starling apply`: create or update jobs from a file.

mod steps;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use starling_api::{
    Client, ClientError, DeployEvent, DeployEventKind, JobRequest, PlanAction, Quantity,
};
use starling_deploy::plan::Plan;
use starling_deploy::source::{Draft, Source};
use starling_deploy::{Asked, ClusterState, Deployer, Rollout};

use crate::connect::Connect;
use crate::error::CliError;
use crate::run::{Submitting, submit};
use crate::{bind_mounts, files, images, outdated, output, values, wait};

/// Create or update jobs from a file
///
/// Reads a Starling job file (TOML), a Compose file, or Kubernetes manifests. A job file defines one job, such as
/// command = ["sleep", "60"], or several in [[job]] tables. For all keys and their defaults, see `starling explain`.
/// Several Compose files are merged in order; several manifests or job files are applied together.
/// Manifests are merged with those that the project has stored, as with kubectl.
///
/// Jobs from [[job]] tables, Compose services and manifests belong to a project, in which they are identified by name.
/// Missing jobs are submitted and unchanged jobs keep running. A changed service gets a rolling
/// update; any other changed job is stopped and resubmitted. A job file with neither [[job]] tables nor a project
/// submits a new job every time. Changes of a project's services and schedules continue if the command is interrupted.
///
/// New services are watched for a moment. If one keeps crashing, its last output is shown and the exit code is 1.
///
/// With several jobs, --wait waits for all without restart = "always" or a schedule, and fails if one of them fails.
/// Ctrl-C leaves them running. A step that runs again also reruns the steps that wait for its success.
///
/// Use `starling plan` to preview the changes.
#[derive(Args, Debug)]
pub struct ApplyArgs {
    #[command(flatten)]
    file: FileArgs,
    /// Maximum time to wait for a job's dependencies
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = values::timeout)]
    within: Quantity,
    /// Do not wait for rolling updates or watch new services; updates continue in the background
    #[arg(long)]
    detach: bool,
    /// Pull the images from their registries first, and update the jobs whose images have changed
    #[arg(long)]
    pull: bool,
    /// Stop the Docker Compose project of the same name first, and continue with its data
    #[arg(long)]
    take_over: bool,
    #[command(flatten)]
    submitting: Submitting,
    #[command(flatten)]
    connect: Connect,
}

/// Flags that select the file and how it is read.
#[derive(Args, Debug, Default)]
pub(crate) struct FileArgs {
    /// File or directory to read; `-` reads standard input; may be repeated [default: COMPOSE_FILE, or the Compose file
    /// with its override file, starling.toml, job.toml or jobs.toml in the current directory]
    #[arg(short, long, value_name = "FILE")]
    file: Vec<PathBuf>,
    /// Files or directories, as with --file
    #[arg(value_name = "FILE", conflicts_with = "file")]
    paths: Vec<PathBuf>,
    /// Read the variables of a Compose file from this file instead of .env; may be repeated
    #[arg(long, value_name = "FILE")]
    env_file: Vec<PathBuf>,
    /// Project name [default: the one in the file, or else the name of the file's directory]
    #[arg(short, long, value_name = "NAME")]
    project: Option<String>,
    /// Run all jobs on this node
    #[arg(long, value_name = "NODE")]
    on: Option<String>,
    /// Enable a Compose profile, or `*` for all; may be repeated [default: COMPOSE_PROFILES]
    #[arg(long = "profile", value_name = "NAME")]
    profiles: Vec<String>,
    /// Accept how Starling differs for this key or Kubernetes kind, which removes its warning or refusal; may be repeated
    #[arg(long, value_name = "KEY")]
    ignore: Vec<String>,
    /// Stop jobs of the project that are not in the file, and drop the Kubernetes objects of earlier commands
    #[arg(long)]
    pub(crate) prune: bool,
}

impl FileArgs {
    /// Reads the file and prints its warnings. Without a cluster, it must be complete in itself.
    pub(crate) async fn read(&self, client: Option<&Client>) -> Result<Source, CliError> {
        let asked = Asked {
            project: self.project.as_deref(),
            on: self.on.as_deref(),
            profiles: &self.profiles,
            env_files: &self.env_file,
            ignore: &self.ignore,
            ..Asked::default()
        };
        let draft = Draft::read(&[&self.file[..], &self.paths].concat(), asked)?;
        let state = match client {
            Some(client) => {
                deployer(client)
                    .cluster_state(&draft.needs(asked, self.prune))
                    .await
            }
            None => Ok(ClusterState::default()),
        };
        if let Err(refusal @ ClientError::Refused(_)) = state {
            return Err(refusal.into());
        }
        // A problem of the file comes before one of the connection.
        let source = draft.parse(Asked {
            cluster: state.as_ref().ok(),
            ..asked
        })?;
        source.warn(&print);
        state?;
        Ok(source)
    }
}

/// Prints jobs to standard output, and all other progress to standard error.
fn print(event: DeployEvent) {
    let DeployEvent { kind, text, .. } = event;
    match kind {
        // A closed pipe must not interrupt a deployment.
        DeployEventKind::Job => drop(output::line(&text)),
        DeployEventKind::Warning => output::note(&format!("warning: {text}")),
        DeployEventKind::Note | DeployEventKind::Done => output::note(&text),
    }
}

/// Returns a deployer that prints its progress.
pub(crate) fn deployer(client: &Client) -> Deployer<'_> {
    Deployer {
        client,
        progress: &print,
    }
}

/// Like [`deployer`], but with `json` it leaves standard output to the result.
pub(crate) fn deployer_for(client: &Client, json: bool) -> Deployer<'_> {
    if !json {
        return deployer(client);
    }
    Deployer {
        client,
        progress: &|event| {
            if event.kind != DeployEventKind::Job {
                print(event);
            }
        },
    }
}

pub(crate) async fn apply(args: ApplyArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client();
    let mut file = args.file.read(client.as_ref().ok()).await?;
    let (client, flags) = (client?, &args.submitting);
    let deployer = deployer_for(&client, flags.json);
    files::send_all(&client, file.prepare_files().await?).await?;
    images::build(&client, &mut file.wanted.jobs).await?;
    bind_mounts::pin(&client, &mut file.wanted.jobs).await?;
    file.fit_and_store(deployer).await?;
    let mut pulled = Vec::new();
    if args.pull {
        pulled = outdated::pull(&client, &mut file.wanted.jobs).await?;
    }
    if let [one] = &file.wanted.jobs[..]
        && one.job.project.is_none()
    {
        let outcome = if one.job.is_service() && !flags.wait && !args.detach {
            submit_service(deployer, &one.job, flags.json).await
        } else {
            submit(&client, &one.job, flags).await
        };
        return outcome.map_err(|error| match error {
            CliError::Client(error) => CliError::Client(file.located(0, error)),
            error => error,
        });
    }
    let within = args.within.long_millis("within");
    let within = within.map_err(|error| CliError::Usage(error.to_string()))?;
    let plan = Plan::make(deployer, &file, args.file.prune).await?;
    let rollout = Rollout {
        deployer,
        file: &file,
        within: Duration::from_millis(within),
        detach: args.detach,
        takes_over: args.take_over,
    };
    let mut applied = rollout.execute(&plan).await?;
    let jobs = file.wanted.jobs.iter().zip(&plan.steps).zip(&mut applied);
    for ((one, _), done) in jobs.filter(|((_, step), done)| step.job.as_ref() == Some(&done.job)) {
        if let Some(job) = outdated::restart_unrecorded(deployer, one, &pulled, args.detach).await?
        {
            (done.job, done.action) = (job, PlanAction::Changed);
        }
    }
    if let (true, [one]) = (flags.wait, &applied[..]) {
        return wait::until_finished(&client, &one.job, flags).await;
    }
    if flags.wait {
        return steps::wait_for_steps(&rollout, &plan, &applied, flags).await;
    }
    if flags.json {
        output::json(&applied)?;
    }
    if !args.detach {
        rollout.verify(&plan, &applied).await?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Submits a service without a project, and watches its start.
async fn submit_service(
    deployer: Deployer<'_>,
    job: &JobRequest,
    json: bool,
) -> Result<ExitCode, CliError> {
    let submitted = deployer.client.submit(job).await?;
    deployer.submitted(&submitted);
    if json {
        output::json(&submitted)?;
    } else {
        output::line(&submitted.job)?;
    }
    deployer.watch(&[&submitted.job]).await?;
    Ok(ExitCode::SUCCESS)
}
