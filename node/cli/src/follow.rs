//! `starling follow`.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use starling_api::fleet::{FollowRequest, FollowView, short_commit};
use starling_api::{Client, Quantity};
use tokio::time::{Instant, sleep};

use crate::connect::Connect;
use crate::error::CliError;
use crate::output::{self, Style, Tone};
use crate::table::Rows;
use crate::{units, values};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum wait for the first poll.
const FIRST_POLL_TIMEOUT: Duration = Duration::from_secs(120);

/// Keep a project equal to a git branch or tag, or list the projects that follow one
///
/// An admin node polls the repository, and applies each commit that changes the project, with your permissions. It also undoes
/// changes by other commands. The project's secrets fill the variables, env files and Secrets that the commit lacks. A commit
/// that cannot be read changes nothing. Volumes are never removed.
#[derive(Args, Debug)]
pub struct FollowArgs {
    /// Repository: an https://, http://, ssh:// or git:// URL, or USER@HOST:PATH
    #[arg(requires = "project")]
    url: Option<String>,
    /// Project name
    #[arg(short, long, value_name = "NAME")]
    project: Option<String>,
    /// File or directory in the repository [default: its root]
    #[arg(long, value_name = "DIR", requires = "url")]
    path: Option<String>,
    /// Branch or tag [default: the repository's default branch]
    #[arg(long, visible_alias = "tag", value_name = "NAME", requires = "url")]
    branch: Option<String>,
    /// Secret of the project with USER:PASSWORD, a token or an SSH private key
    #[arg(long, value_name = "NAME", requires = "url")]
    secret: Option<String>,
    /// Time between polls [default: 1m]
    #[arg(long, value_name = "TIME", requires = "url", value_parser = values::timeout)]
    every: Option<Quantity>,
    /// Run all jobs on this node
    #[arg(long, value_name = "NODE", requires = "url")]
    on: Option<String>,
    /// Accept how Starling differs for this key or Kubernetes kind, or leave out this path of the repository; may be repeated
    #[arg(long, value_name = "KEY", requires = "url")]
    ignore: Vec<String>,
    /// Do not wait for the first poll
    #[arg(long, requires = "url")]
    detach: bool,
    /// Stop following; the project's jobs keep running
    #[arg(long, requires = "project", conflicts_with = "url")]
    stop: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(crate) async fn follow(args: FollowArgs) -> Result<ExitCode, CliError> {
    let (client, project) = (args.connect.client()?, args.project.unwrap_or_default());
    let mut view = match args.url {
        Some(url) => {
            let request = FollowRequest {
                url,
                branch: args.branch,
                path: args.path,
                every: args.every,
                on: args.on,
                ignore: args.ignore,
                secret: args
                    .secret
                    .map(|it| it.trim_start_matches(&format!("{project}/")).to_owned()),
            };
            client.follow_repository(&project, &request).await?
        }
        None if args.stop => client.unfollow(&project).await?,
        None => return list(&client, &project, args.json).await,
    };
    let deadline = Instant::now() + FIRST_POLL_TIMEOUT;
    while !args.stop && !args.detach && view.polled_at_ms.is_none() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        let newer = client
            .follows()
            .await?
            .items
            .into_iter()
            .find(|it| it.project == project);
        view = newer
            .ok_or_else(|| CliError::Other("another command has ended the following".to_owned()))?;
    }
    let (name, url) = (output::plain(&project), output::plain(&view.repository.url));
    match (&view.commit, args.json) {
        (_, true) => output::json(&view)?,
        _ if args.stop => output::line(&format!(
            "{name} no longer follows {url}; its jobs keep running"
        ))?,
        (Some(commit), _) if view.polled_at_ms.is_some() && view.error.is_none() => {
            output::line(&format!(
                "{name} follows {url}; applied commit {}",
                short_commit(commit)
            ))?;
            for warning in &view.warnings {
                output::note(&output::plain(&format!("warning: {warning}")));
            }
        }
        _ => output::line(&format!(
            "{name} follows {url}; `starling follow` shows its state"
        ))?,
    }
    match view
        .error
        .filter(|_| !args.stop && view.polled_at_ms.is_some())
    {
        Some(error) => Err(CliError::Other(format!(
            "{}; the polls continue until `starling follow --stop -p {name}`",
            output::plain(&error)
        ))),
        None => Ok(ExitCode::SUCCESS),
    }
}

async fn list(client: &Client, project: &str, json: bool) -> Result<ExitCode, CliError> {
    let mut follows = client.follows().await?;
    follows
        .items
        .retain(|it| project.is_empty() || it.project == project);
    let mut rows = Rows::new(&[
        "PROJECT",
        "REPOSITORY",
        "?BRANCH",
        "?PATH",
        "COMMIT",
        "?POLLED",
        "?NODE",
        "?USER",
        "STATE",
    ]);
    for FollowView {
        project,
        repository,
        user,
        node,
        polled_at_ms,
        commit,
        drift,
        updating,
        error,
        ..
    } in follows.items.clone()
    {
        let (tone, state) = match polled_at_ms {
            _ if error.is_some() => (Tone::Bad, "failed".to_owned()),
            _ if !drift.is_empty() => (Tone::Busy, format!("drift: {}", drift.join(", "))),
            _ if !updating.is_empty() => (Tone::Busy, format!("updating: {}", updating.join(", "))),
            None => (Tone::Busy, "pending".to_owned()),
            Some(_) => (Tone::Plain, "applied".to_owned()),
        };
        let or_none = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let (commit, node) = (
            commit.map(|it| short_commit(&it).to_owned()),
            node.map(|it| it.label().to_owned()),
        );
        let polled = polled_at_ms.map(units::moment);
        rows.row(
            tone,
            [
                project,
                repository.url,
                or_none(repository.branch),
                or_none(repository.path),
                or_none(commit),
                or_none(polled),
                or_none(node),
                user,
                state,
            ],
        );
    }
    match (json, follows.items.is_empty()) {
        (true, _) => return Ok(output::json(&follows).map(|()| ExitCode::SUCCESS)?),
        (false, true) => output::note(
            "no project follows a repository; `starling follow URL -p PROJECT` begins that",
        ),
        (false, false) => output::line(&rows.render(Style::of_stdout()))?,
    }
    for view in &follows.items {
        let warnings = view.warnings.iter().map(|text| format!("warning: {text}"));
        for text in view.error.iter().cloned().chain(warnings) {
            output::line(&output::plain(&format!("{}: {text}", view.project)))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Warns that the next poll undoes a command, if the job's project follows a repository.
pub(crate) async fn warn_of_poll(client: &Client, job: &str) {
    // The command itself reports a failure of the connection or of permissions.
    let follows = client
        .follows()
        .await
        .map(|it| it.items)
        .unwrap_or_default();
    if follows.is_empty() {
        return;
    }
    if let Ok(job) = client.job_without_tasks(job).await
        && follows.iter().any(|it| it.project == job.summary.project)
    {
        let project = output::plain(&job.summary.project);
        output::note(&format!(
            "warning: {project} follows a repository, and the next poll undoes this; change the repository, or run `starling follow --stop -p {project}`"
        ));
    }
}
