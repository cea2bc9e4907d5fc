//! The output of a project, and of the earlier versions of a service.

use std::process::ExitCode;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use starling_api::{Client, JobSummary};
use starling_sorted::SortedMap;

use super::{LogsArgs, exit_code, noted, print};
use crate::error::CliError;
use crate::resolve;

/// Maximum number of streams at once. Each needs a connection.
const MAX_STREAMS: usize = 64;
/// Interval between requests for the jobs of a project.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The other versions of a job that ran after the time of `--since`, oldest first. `all` are newest first.
pub(super) fn earlier_versions<'a>(
    all: &'a [JobSummary],
    job: &JobSummary,
    args: &LogsArgs,
) -> Vec<&'a JobSummary> {
    let Some(since) = args
        .since
        .filter(|_| !args.previous && !job.name.is_empty())
    else {
        return Vec::new();
    };
    let is_earlier = |old: &&JobSummary| {
        (&old.project, &old.name) == (&job.project, &job.name)
            && (old.state.is_over() || !args.follow)
            && old.id != job.id
            && old.health().ended_at_ms.is_none_or(|end| end >= since)
    };
    all.iter().rev().filter(is_earlier).collect()
}

/// Prints the output of a project's jobs, except its schedules.
pub(super) async fn print_project(
    client: &Client,
    all: Vec<JobSummary>,
    args: &LogsArgs,
) -> Result<ExitCode, CliError> {
    let (mut failed, current) = (false, resolve::current(all.clone()));
    for job in current.iter().filter(|job| job.schedule.is_none()) {
        let is_open =
            |it: &&JobSummary| !it.state.is_over() && it.name == job.name && !it.name.is_empty();
        let mut versions = earlier_versions(&all, job, args);
        // During an update, two versions run.
        let others = all
            .iter()
            .rev()
            .filter(is_open)
            .filter(|it| it.id != job.id && args.since.is_none());
        versions.extend(others);
        versions.push(job);
        for version in versions
            .into_iter()
            .filter(|it| it.count > 0 && (it.state.is_over() || !args.follow))
        {
            failed |= noted(print(client, version, None, args, true).await)?;
        }
    }
    Ok(exit_code(
        args.follow && follow(client, all, args).await? || failed,
    ))
}

/// Follows the unfinished jobs and those that appear later, until none is left. Returns whether output was unavailable.
async fn follow(
    client: &Client,
    mut jobs: Vec<JobSummary>,
    args: &LogsArgs,
) -> Result<bool, CliError> {
    let from_start = LogsArgs {
        tail: None,
        ..args.clone()
    };
    // The number of tasks of each job that are or were followed.
    let finished = jobs.iter().filter(|job| job.state.is_over());
    let mut seen: SortedMap<String, u32> =
        finished.map(|job| (job.id.clone(), job.count)).collect();
    let (mut streams, mut options, mut failed) = (FuturesUnordered::new(), args, false);
    loop {
        for job in jobs.iter().filter(|job| job.schedule.is_none()) {
            let indexes: Vec<Option<u32>> = match seen.insert(job.id.clone(), job.count) {
                None | Some(0) if job.count > 0 => vec![None],
                before => (before.unwrap_or(0)..job.count).map(Some).collect(),
            };
            for index in indexes {
                let job = job.clone();
                streams.push(async move { noted(print(client, &job, index, options, true).await) });
            }
        }
        if streams.len() > MAX_STREAMS {
            let text = format!(
                "cannot follow more than {MAX_STREAMS} jobs at once; specify one as PROJECT/NAME"
            );
            return Err(CliError::Usage(text));
        }
        if streams.is_empty() && jobs.iter().all(|job| job.state.is_over()) {
            return Ok(failed);
        }
        let mut listed = std::pin::pin!(async {
            tokio::time::sleep(POLL_INTERVAL).await;
            client.jobs().await
        });
        let listed = loop {
            tokio::select! {
                Some(ended) = streams.next() => failed |= ended?,
                listed = &mut listed => break listed,
            }
        };
        match listed {
            Ok(listed) => jobs = listed.items,
            // The streams wait for a daemon that restarts, and report one that does not return.
            Err(_) if !streams.is_empty() => {}
            Err(error) => return Err(error.into()),
        }
        jobs.retain(|job| job.project == args.id && job.run_of.is_none());
        options = &from_start;
    }
}
