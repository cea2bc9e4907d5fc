//! `starling exec --new`: the life of the job in which the command runs. Only this client starts the command, so it runs
//! at most once. The job ends when the client stops renewing it.

use std::hash::{BuildHasher, RandomState};
use std::process::ExitCode;
use std::time::Duration;

use starling_api::{Client, JobDetail, TaskState};
use starling_request::{one_off, spec_from_request};
use starling_spec::JobSpec;
use starling_spec::local_data::state_path_names;
use tokio::time::{Instant, sleep, timeout};

use crate::apply::deployer;
use crate::error::CliError;
use crate::signals::{INTERRUPTED, Stop};
use crate::{output, resolve, wait};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time after which the reason for a delayed start is shown.
const NOTICE_DELAY: Duration = Duration::from_secs(3);
/// Maximum time to wait for a node, and for the task to start there. It may be pulling an image.
const PLACEMENT_TIMEOUT: Duration = Duration::from_mins(1);
const START_TIMEOUT: Duration = Duration::from_mins(30);
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(20);

/// Starts a task like those of the job `name`, calls `session` with it and the command to run there, and removes it.
pub(crate) async fn run(
    client: &Client,
    name: &str,
    entrypoint: Option<String>,
    mut command: Vec<String>,
    session: impl AsyncFnOnce(&str, Vec<String>) -> Result<ExitCode, CliError>,
) -> Result<ExitCode, CliError> {
    let (service, index) = resolve::job(client, name).await?;
    let service = client.job(&service).await?;
    let spec =
        spec_from_request(service.spec.clone()).map_err(starling_api::ClientError::Refused)?;
    let suffix = format!("{:06x}", RandomState::new().hash_one(name) & 0xff_ffff);
    let mut job = one_off(&spec, &service.summary.id, &suffix);
    match (&spec.container, entrypoint) {
        _ if spec.vm.is_some() => {
            return Err(CliError::Usage(
                "--new does not support virtual machines".to_owned(),
            ));
        }
        (None, Some(_)) => {
            return Err(CliError::Usage(
                "--entrypoint applies only to containers".to_owned(),
            ));
        }
        (None, None) if command.is_empty() => command.clone_from(&spec.command),
        (None, None) => {}
        (Some(_), None) if command.is_empty() => {}
        (Some(_), entrypoint) => {
            job.command = std::mem::take(&mut command);
            job.entrypoint = entrypoint.map(|program| vec![program]).or(job.entrypoint);
        }
    }
    let node = node_with_data(client, &service, &spec, index).await?;
    job.constraints
        .extend(node.map(|node| format!("name={node}")));

    let mut stop = Stop::new()?;
    let submitted = client.submit(&job).await?;
    deployer(client).submitted(&submitted);
    let id = &submitted.job;
    let result = tokio::select! {
        result = async { session(&started(client, id).await?, command).await } => result,
        () = stop.asked() => Ok(ExitCode::from(INTERRUPTED)),
        () = wait::keep_alive(client, id) => Ok(ExitCode::FAILURE),
    };
    let is_removed = tokio::select! {
        removed = timeout(REMOVAL_TIMEOUT, remove(client, id)) => matches!(removed, Ok(Ok(()))),
        () = stop.asked() => false,
    };
    if !is_removed {
        output::note(&format!(
            "warning: job {id} was not removed, and stops by itself; delete it with `starling rm {id}`"
        ));
    }
    result
}

/// The node that has the service's data, unless a named volume or a constraint leads there.
async fn node_with_data(
    client: &Client,
    service: &JobDetail,
    spec: &JobSpec,
    index: Option<u32>,
) -> Result<Option<String>, CliError> {
    let chosen = index
        .map(|index| resolve::task(service, index))
        .transpose()?;
    let has_local_data = spec.has_host_paths() || spec.sharing.each_node || chosen.is_some();
    if !has_local_data || spec.binding_volumes().next().is_some() || spec.pinned_node().is_some() {
        return Ok(None);
    }
    let paths = state_path_names(spec);
    if chosen.is_none() && !paths.is_empty() {
        let mut homes = client.volumes().await?.items.into_iter();
        if let Some(home) = homes.find(|home| paths.contains(&home.name)) {
            return Ok(Some(home.node.name));
        }
    }
    let placed = service.tasks.iter().filter(|task| task.node.is_some());
    let task = chosen.or_else(|| placed.max_by_key(|task| task.started_at_ms));
    Ok(task.and_then(|task| Some(task.node.as_ref()?.name.clone())))
}

/// Waits until the job's task runs, and returns its ID.
async fn started(client: &Client, job: &str) -> Result<String, CliError> {
    let (begin, mut shown) = (Instant::now(), None);
    loop {
        let detail = client.job(job).await?;
        let task = resolve::task(&detail, 0)?;
        let limit = match task.state {
            TaskState::Running => return Ok(task.id.clone()),
            TaskState::Pending => PLACEMENT_TIMEOUT,
            TaskState::Starting => START_TIMEOUT,
            TaskState::Succeeded | TaskState::Failed | TaskState::Stopped => Duration::ZERO,
        };
        let waits = task
            .waits_for
            .as_ref()
            .map(|text| format!("waiting for {text}"));
        let cause = waits
            .or_else(|| task.reason.clone())
            .map(|text| output::plain(&text));
        if begin.elapsed() >= limit {
            let cause = cause.unwrap_or_else(|| format!("its state is {}", task.state));
            return Err(CliError::Other(format!(
                "the new task did not start: {cause}"
            )));
        }
        if begin.elapsed() >= NOTICE_DELAY && cause != shown {
            cause.iter().for_each(|text| output::note(text));
            shown = cause;
        }
        sleep(POLL_INTERVAL.max(begin.elapsed().min(NOTICE_DELAY) / 4)).await;
    }
}

async fn remove(client: &Client, job: &str) -> Result<(), CliError> {
    if !client.job_summary(job).await?.state.is_over() {
        client.stop_job(job).await?;
    }
    wait::ended(client, job).await?;
    client.remove_job(job).await?;
    Ok(())
}
