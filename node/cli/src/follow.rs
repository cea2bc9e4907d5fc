//! `starling follow`, and the internal command with which the daemon applies a commit.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use starling_api::fleet::{FollowRequest, FollowView, short_commit};
use starling_api::{Client, Quantity, SOCKET_FILE};
use starling_deploy::plan::Plan;
use starling_deploy::{DEPENDENCY_TIMEOUT, Rollout};
use tokio::time::{Instant, sleep};

use crate::apply::{FileArgs, deployer};
use crate::connect::Connect;
use crate::error::CliError;
use crate::output::{self, Style, Tone};
use crate::table::Rows;
use crate::{files, units, values};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum wait for the first poll.
const FIRST_POLL_TIMEOUT: Duration = Duration::from_secs(120);

/// Keep a project equal to a git branch, or list the projects that follow one
///
/// An admin node polls the repository, and applies each new commit like `apply --prune`, with your permissions. It also undoes
/// changes by other commands. A commit that cannot be read changes nothing. Volumes are never removed.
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
    /// Branch [default: the repository's default branch]
    #[arg(long, value_name = "NAME", requires = "url")]
    branch: Option<String>,
    /// Secret of the project with USER:PASSWORD, a token or an SSH private key
    #[arg(long, value_name = "NAME", requires = "url")]
    secret: Option<String>,
    /// Time between polls [default: 1m]
    #[arg(long, value_name = "TIME", requires = "url", value_parser = values::timeout)]
    every: Option<Quantity>,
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
            let mut request = FollowRequest::default();
            (request.url, request.branch, request.path, request.every) =
                (url, args.branch, args.path, args.every);
            request.secret = args
                .secret
                .map(|it| it.trim_start_matches(&format!("{project}/")).to_owned());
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
        error,
        ..
    } in follows.items.clone()
    {
        let (tone, state) = match polled_at_ms {
            _ if error.is_some() => (Tone::Bad, "failed".to_owned()),
            _ if !drift.is_empty() => (Tone::Busy, format!("drift: {}", drift.join(", "))),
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
    for (project, error) in follows
        .items
        .iter()
        .filter_map(|it| Some((&it.project, it.error.as_ref()?)))
    {
        output::line(&output::plain(&format!("{project}: {error}")))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// A commit whose files are in the current directory. `STARLING_TICKET` gives the permissions of a user.
#[derive(Args, Debug)]
pub struct CommitArgs {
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
    let plan = Plan::make(deployer, &file, true).await?;
    Rollout {
        deployer,
        file: &file,
        within: DEPENDENCY_TIMEOUT,
        detach: true,
    }
    .execute(&plan)
    .await?;
    Ok(ExitCode::SUCCESS)
}
