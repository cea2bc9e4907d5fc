//! `run --print`: the output of each task in the order of the items. Only a task's last attempt is printed, so a task
//! that is retried or rescheduled appears once.

use futures::{StreamExt as _, stream};
use starling_api::{Client, ClientError, LogEntry};
use starling_units::Backoff;

use super::Reading;
use crate::error::{CliError, describe};
use crate::output;
use crate::reconnect::Reconnect;
use crate::run::batch;

/// Number of tasks whose output is held in memory. The nodes limit the output of each.
const AHEAD: usize = 8;
const POLL_INTERVAL: Backoff = Backoff::millis(10, 500);

/// Prints the output of a job's tasks as they finish. Returns false if some output was lost.
pub(crate) async fn in_order(client: &Client, job: &str, count: u32) -> Result<bool, CliError> {
    let tasks = stream::iter(0..count)
        .map(|index| async move { (index, final_output(client, job, index).await) });
    let (mut tasks, mut incomplete) = (tasks.buffered(AHEAD), Vec::new());
    while let Some((index, entries)) = tasks.next().await {
        let mut reading = Reading::of_task(client, job, index);
        let entries = entries.map_err(CliError::from);
        let problem =
            match entries.and_then(|all| all.iter().try_for_each(|entry| reading.take(entry))) {
                Ok(()) => reading
                    .outcome
                    .lost
                    .then(|| "some was discarded".to_owned()),
                Err(CliError::Client(ClientError::Refused(error))) => Some(describe(&error)),
                Err(error) => return Err(error),
            };
        incomplete.extend(problem.map(|problem| (index, problem)));
    }
    if !incomplete.is_empty() {
        report(client, job, &incomplete).await;
    }
    Ok(incomplete.is_empty())
}

/// Names the tasks whose output is incomplete, with their items.
async fn report(client: &Client, job: &str, incomplete: &[(u32, String)]) {
    let items = match client.job_without_tasks(job).await {
        Ok(detail) => batch::items(client, &detail.spec).await,
        Err(_) => None,
    };
    for (index, problem) in incomplete {
        let item = batch::mention(items.as_ref(), *index);
        output::note(&format!(
            "the output of task {job}.{index}{item} is incomplete: {problem}"
        ));
    }
    output::note("`starling logs TASK` prints the output of a task whose node has returned");
}

/// Waits for a task to finish, and returns its output. A restart of the daemon repeats the read.
async fn final_output(
    client: &Client,
    job: &str,
    index: u32,
) -> Result<Vec<LogEntry>, ClientError> {
    let (mut pause, mut reconnect) = (POLL_INTERVAL.first, Reconnect::default());
    loop {
        match output_if_finished(client, job, index).await {
            Ok(Some(entries)) => return Ok(entries),
            Ok(None) => reconnect.reset(),
            Err(error) if reconnect.wait(&error) => {}
            Err(error) => return Err(error),
        }
        tokio::time::sleep(pause).await;
        pause = POLL_INTERVAL.after(pause);
    }
}

async fn output_if_finished(
    client: &Client,
    job: &str,
    index: u32,
) -> Result<Option<Vec<LogEntry>>, ClientError> {
    let detail = client.job_with_task(job, index).await?;
    let mut tasks = detail.tasks.iter();
    let Some(task) = tasks.find(|task| task.index == index && task.state.is_over()) else {
        return Ok(None);
    };
    let mut entries = Vec::new();
    if task.node.is_some() {
        let reading = Reading::of_task(client, job, index);
        let mut stream = client
            .job_logs_with(job, &reading.query(), reading.options)
            .await?;
        while let Some(entry) = stream.next().await {
            entries.push(entry?);
        }
    }
    Ok(Some(entries))
}
