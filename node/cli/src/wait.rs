//! `starling wait` and `--wait`: shows progress or output, handles Ctrl-C, and computes the exit code.

use std::io::IsTerminal;
use std::path::Path;
use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use starling_api::{
    Client, EventKind, EventQuery, JobDetail, JobRequest, JobSummary, RestartPolicy, Submitted,
    TaskState,
};
use starling_sorted::Order as _;
use starling_units::Backoff;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::Instant;

use crate::apply::deployer;
use crate::connect::Connect;
use crate::error::CliError;
use crate::reconnect::Reconnect;
use crate::run::Submitting;
use crate::updates::whole_job;
use crate::{collect, logs, output, signals, units, values};

/// Initial and maximum polling interval. Events report completion immediately; polling covers missed events.
const POLL_INTERVAL: Backoff = Backoff::millis(5, 1_000);
/// Interval between progress updates on a terminal, and otherwise.
const PROGRESS_INTERVAL: (Duration, Duration) =
    (Duration::from_millis(200), Duration::from_secs(5));
/// Maximum number of failed tasks to list.
const MAX_NAMED: usize = 10;
/// Exit code after `--timeout`, as with timeout(1).
const TIMED_OUT: u8 = 124;

/// Wait for jobs to finish
///
/// Shows progress, and lists failed tasks. Exits with 0 if all tasks succeeded, or else with the exit code of the first
/// job that failed, as `run --wait` does. The jobs keep running after Ctrl-C or a timeout.
#[derive(Args, Debug)]
pub struct WaitArgs {
    /// Job names or IDs
    #[arg(value_name = "JOB", required = true)]
    jobs: Vec<String>,
    /// Exit with code 124 if the jobs have not finished after this time, for example 10m [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = values::duration)]
    timeout: Option<Duration>,
    /// Print the finished jobs as JSON, one line per job
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(crate) async fn wait_for_jobs(args: WaitArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    let mut jobs = Vec::new();
    // Resolve all names first, so that a wrong one is reported at once.
    for name in &args.jobs {
        let job = whole_job(&client, name).await?;
        let JobDetail { summary, spec, .. } = client.job_without_tasks(&job).await?;
        let is_lasting = spec.restart == Some(RestartPolicy::Always) || spec.schedule.is_some();
        if is_lasting && !summary.state.is_over() {
            let name = output::plain(name);
            output::note(&format!(
                "job {name} runs until it is stopped; waiting for that"
            ));
        }
        if !jobs.contains(&summary.id) {
            jobs.push(summary.id);
        }
    }
    let timeout = args.timeout.unwrap_or(Duration::MAX);
    let Ok(finished) = tokio::time::timeout(timeout, all(&client, &jobs)).await else {
        for job in &jobs {
            let summary = client.job_summary(job).await?;
            if !summary.state.is_over() {
                let (name, numbers) = (label(&summary), numbers(&summary));
                output::note(&format!("timed out waiting for job {name}: {numbers}"));
            }
        }
        return Ok(ExitCode::from(TIMED_OUT));
    };
    let Some(finished) = finished? else {
        return Ok(ExitCode::from(signals::INTERRUPTED));
    };
    if args.json {
        finished.iter().try_for_each(output::json_line)?;
    }
    let mut codes = finished.iter().map(code);
    Ok(ExitCode::from(codes.find(|code| *code != 0).unwrap_or(0)))
}

/// Waits for the jobs with these IDs, shows their joint progress, and reports the result of each in order. Returns `None`
/// after Ctrl-C, which leaves the jobs running.
pub(crate) async fn all(
    client: &Client,
    jobs: &[String],
) -> Result<Option<Vec<JobDetail>>, CliError> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut finished = Vec::new();
    for job in jobs {
        tokio::select! {
            ended = ended(client, job) => ended?,
            _ = progress(client, jobs) => {}
            _ = interrupt.recv() => {
                output::note("stopped waiting; unfinished jobs keep running");
                return Ok(None);
            }
        }
        let detail = client.job(job).await?;
        let end = detail
            .tasks
            .iter()
            .filter_map(|task| task.ended_at_ms)
            .max();
        let took = end
            .unwrap_or(0)
            .saturating_sub(detail.summary.submitted_at_ms);
        report_tasks(client, &detail).await;
        report_job(&detail.summary, Duration::from_millis(took));
        finished.push(detail);
    }
    Ok(Some(finished))
}

/// Submits a job, waits for it to finish and returns its exit code.
pub(crate) async fn submit(
    client: &Client,
    job: &JobRequest,
    flags: &Submitting,
) -> Result<ExitCode, CliError> {
    // Install the handler first, so that Ctrl-C cannot leave a just-accepted job running.
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut asked = false;
    let mut accepted = pin!(async {
        // Attach to a single task so that none of its output is discarded.
        match job.count == 1 && !flags.json {
            true => client.submit_attached(job).await,
            false => client.submit(job).await,
        }
    });
    let submitted = loop {
        tokio::select! {
            submitted = &mut accepted => break submitted?,
            _ = interrupt.recv() => {
                if std::mem::replace(&mut asked, true) {
                    return Ok(ExitCode::from(signals::INTERRUPTED));
                }
                output::note("the job will be stopped once it is accepted; press Ctrl-C again to exit now");
            }
        }
    };
    deployer(client).submitted(&submitted);
    let interrupts = async {
        tokio::select! {
            () = interrupts(client, &submitted.job, interrupt, asked) => {}
            () = keep_alive(client, &submitted.job), if job.keep_alive.is_some() => {}
        }
    };
    wait(client, &submitted, flags, interrupts).await
}

/// Renews a job three times per `keep_alive` period. Never returns.
pub(crate) async fn keep_alive(client: &Client, job: &str) {
    loop {
        let renewed = client.renew_job(job).await;
        let pause = renewed.map_or(PROGRESS_INTERVAL.0, |it| {
            Duration::from_millis(it.keep_alive_ms / 3)
        });
        tokio::time::sleep(pause).await;
    }
}

/// Like [`submit`], for an existing job.
pub(crate) async fn until_finished(
    client: &Client,
    job: &str,
    flags: &Submitting,
) -> Result<ExitCode, CliError> {
    let interrupt = signal(SignalKind::interrupt())?;
    let submitted = Submitted {
        job: job.to_owned(),
        tasks: client.job_summary(job).await?.count,
        copies: 0,
        file_copies: None,
        warnings: Vec::new(),
    };
    let interrupts = interrupts(client, job, interrupt, false);
    wait(client, &submitted, flags, interrupts).await
}

async fn wait(
    client: &Client,
    submitted: &Submitted,
    flags: &Submitting,
    interrupts: impl Future<Output = ()>,
) -> Result<ExitCode, CliError> {
    let (job, json) = (&submitted.job, flags.json);
    let single = submitted.tasks == 1;
    if !(single || flags.print) || std::io::stderr().is_terminal() {
        let tasks = output::count(submitted.tasks.into(), "task");
        output::note(&format!("job {job}: {tasks}"));
    }
    let start = Instant::now();
    let mut end = pin!(ended(client, job));
    // Boxed, so that it can be dropped: the bar must be gone before the report.
    let mut show = Box::pin(async {
        match (single, json) {
            (true, false) => logs::follow_one(client, job, 0).await,
            (true, true) => Ok(true),
            (false, _) if flags.print => logs::in_order(client, job, submitted.tasks).await,
            (false, _) => progress(client, std::slice::from_ref(job)).await,
        }
    });
    let mut interrupts = pin!(interrupts);
    // Whether the output was complete (once known), and whether the job has finished.
    let (mut whole, mut finished) = (None, false);
    while !finished || (single || flags.print) && whole.is_none() {
        tokio::select! {
            ended = &mut end, if !finished => {
                ended?;
                finished = true;
            }
            shown = &mut show, if whole.is_none() => {
                // Like a program that gets SIGPIPE, the job ends when its reader does.
                if flags.print && matches!(shown, Err(CliError::Io(_))) && client.stop_job(job).await.is_ok() {
                    output::note(&format!("stopping job {job}, because its output cannot be written"));
                }
                whole = Some(check_display(shown)?);
            }
            () = &mut interrupts => return Ok(ExitCode::from(signals::INTERRUPTED)),
        }
    }
    drop(show);
    let detail = client.job(job).await?;
    if json {
        output::json(&detail)?;
    }
    report_tasks(client, &detail).await;
    if detail.summary.count > 1 && !(flags.print && code(&detail) == 0) {
        report_job(&detail.summary, start.elapsed());
    }
    if let Some(hint) = upload_hint(&detail) {
        output::note(&output::plain(&hint));
    }
    let mut code = code(&detail);
    if whole == Some(false) {
        code = code.max(1);
    }
    if !detail.spec.collect.is_empty() {
        code = code.max(collect::download(client, &detail, &flags.into, flags.layout).await?);
    }
    Ok(ExitCode::from(code))
}

/// Reports a display error without ending the wait, unless it is an I/O error. Returns whether the output was complete.
fn check_display(result: Result<bool, CliError>) -> Result<bool, CliError> {
    match result {
        Err(error @ CliError::Io(_)) => Err(error),
        Err(error) => {
            output::note(&format!("cannot show the output: {error}"));
            Ok(false)
        }
        Ok(whole) => Ok(whole),
    }
}

/// Waits for the job to finish.
pub(crate) async fn ended(client: &Client, job: &str) -> Result<(), CliError> {
    let query = EventQuery {
        follow: true,
        job: Some(job.to_owned()),
        kinds: vec![EventKind::JobFinished, EventKind::JobStopped],
        new_only: true,
    };
    let mut events = client.events(&query).await.ok();
    let mut pause = POLL_INTERVAL.first;
    let mut reconnect = Reconnect::default();
    loop {
        match client.job_summary(job).await {
            Ok(summary) if summary.state.is_over() => return Ok(()),
            Ok(_) => reconnect.reset(),
            Err(error) if reconnect.wait(&error) => {}
            Err(error) => return Err(error.into()),
        }
        let Some(stream) = &mut events else {
            tokio::time::sleep(POLL_INTERVAL.max).await;
            events = client.events(&query).await.ok();
            continue;
        };
        match tokio::time::timeout(pause, stream.next()).await {
            Ok(Some(Ok(_))) => pause = POLL_INTERVAL.first,
            // The daemon ended the stream; it may be restarting.
            Ok(Some(Err(_)) | None) => events = None,
            Err(_) => pause = POLL_INTERVAL.after(pause),
        }
    }
}

/// Stops the job on the first Ctrl-C, or immediately if `asked`. Returns on the next Ctrl-C.
async fn interrupts(client: &Client, job: &str, mut interrupt: Signal, asked: bool) {
    if !asked {
        interrupt.recv().await;
    }
    output::note(&format!(
        "stopping job {job}; press Ctrl-C again to exit without waiting"
    ));
    let stop = async {
        if let Err(error) = client.stop_job(job).await {
            output::note(&format!("cannot stop job {job}: {error}"));
        }
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = stop => {}
        _ = interrupt.recv() => {}
    }
}

/// Shows the progress of the tasks of these jobs. Never returns.
async fn progress(client: &Client, jobs: &[String]) -> Result<bool, CliError> {
    if !std::io::stderr().is_terminal() {
        let mut last = None;
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL.1).await;
            if let Some(summary) = total(client, jobs).await {
                let text = numbers(&summary);
                if last.as_ref() != Some(&text) {
                    output::note(&text);
                    last = Some(text);
                }
            }
        }
    }
    let bar = ProgressBar::new(0);
    if let Ok(style) = ProgressStyle::with_template("{bar:30} {pos}/{len}  {msg}  {elapsed}") {
        bar.set_style(style);
    }
    let bar = Bar(bar);
    loop {
        if let Some(summary) = total(client, jobs).await {
            bar.0.set_length(summary.count.into());
            bar.0.set_position(summary.over().into());
            bar.0.set_message(numbers(&summary));
        }
        tokio::time::sleep(PROGRESS_INTERVAL.0).await;
    }
}

/// The summary of the first job, with the task counts of all. `None` if a request fails.
async fn total(client: &Client, jobs: &[String]) -> Option<JobSummary> {
    let (first, others) = jobs.split_first()?;
    let mut total = client.job_summary(first).await.ok()?;
    for job in others {
        let other = client.job_summary(job).await.ok()?;
        total.count += other.count;
        total.pending += other.pending;
        total.starting += other.starting;
        total.running += other.running;
        total.succeeded += other.succeeded;
        total.failed += other.failed;
        total.stopped += other.stopped;
        total.retries += other.retries;
    }
    Some(total)
}

/// A progress bar that is cleared on drop.
struct Bar(ProgressBar);

impl Drop for Bar {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}

pub(crate) fn numbers(summary: &JobSummary) -> String {
    let parts = [
        (summary.pending, "waiting"),
        (summary.starting, "starting"),
        (summary.running, "running"),
        (summary.succeeded, "succeeded"),
        (summary.failed, "failed"),
        (summary.stopped, "stopped"),
        (summary.retries, "retried"),
    ];
    let parts = parts.iter().filter(|(number, _)| *number > 0);
    let parts: Vec<_> = parts
        .map(|(number, what)| format!("{number} {what}"))
        .collect();
    parts.join(", ")
}

/// Lists the tasks that did not succeed, failed ones first. Tasks that never ran share one line.
async fn report_tasks(client: &Client, detail: &JobDetail) {
    let bad = |state| matches!(state, TaskState::Failed | TaskState::Stopped);
    let tasks = detail.tasks.iter().filter(|task| bad(task.state));
    let (unplaced, mut failed): (Vec<_>, Vec<_>) =
        tasks.partition(|task| task.state == TaskState::Stopped && task.node.is_none());
    failed.order_by_key(|task| task.state != TaskState::Failed);
    let items = match failed.is_empty() {
        true => None,
        false => crate::run::batch::items(client, &detail.spec).await,
    };
    for task in failed.iter().take(MAX_NAMED) {
        let item = crate::run::batch::mention(items.as_ref(), task.index);
        let reason = task.reason.as_deref().unwrap_or("unknown reason");
        let node = task.node.as_ref().map_or("-", |node| node.label());
        let (node, reason) = (output::plain(node), output::plain(reason));
        output::note(&format!(
            "task {}{item} on {node} {}: {reason}",
            task.id, task.state
        ));
    }
    if failed.len() > MAX_NAMED {
        let rest = failed.len() - MAX_NAMED;
        output::note(&format!(
            "and {rest} more: `starling ps {}`",
            detail.summary.id
        ));
    }
    if let Some(first) = unplaced.first() {
        let tasks = output::count(unplaced.len() as u64, "task");
        let reason = output::plain(first.reason.as_deref().unwrap_or("stopped"));
        output::note(&format!("{tasks} did not run: {reason}"));
    }
}

fn report_job(job: &JobSummary, took: Duration) {
    let took = units::span(u64::try_from(took.as_millis()).unwrap_or(u64::MAX));
    let (name, state, numbers) = (label(job), job.state, numbers(job));
    output::note(&format!("job {name} {state} in {took}: {numbers}"));
    if job.failed > 0 && job.count > 1 {
        output::note(&format!(
            "`starling retry {}` runs the failed tasks again",
            job.id
        ));
    }
}

/// A job's name, or else its ID.
fn label(job: &JobSummary) -> String {
    match (job.project.as_str(), job.name.as_str()) {
        (_, "") => job.id.clone(),
        ("", name) => output::plain(name),
        (project, name) => output::plain(&format!("{project}/{name}")),
    }
}

/// Suggests `--file` if a task could not find a program that is a file on this machine.
fn upload_hint(detail: &JobDetail) -> Option<String> {
    let program = detail.spec.command.first()?;
    let mut reasons = detail
        .tasks
        .iter()
        .filter_map(|task| task.reason.as_deref());
    let is_missing = reasons.any(|reason| reason.contains("no such program"));
    let path = Path::new(program);
    let name = path.file_name()?.to_str()?;
    (is_missing && path.is_file()).then(|| {
        format!("`{program}` is a local file; upload it with `starling run --file {program} -- ./{name}`")
    })
}

/// Returns the exit code of a single task. For several tasks, returns 0 if all succeeded and 1 otherwise.
pub(crate) fn code(detail: &JobDetail) -> u8 {
    if let [task] = detail.tasks.as_slice() {
        return match (task.state, task.exit_code) {
            (TaskState::Succeeded, _) => 0,
            // Use the low byte, as a shell does, but never report a failure as 0.
            (_, Some(code)) => u8::try_from(code & 0xff).unwrap_or(1).max(1),
            (_, None) => 1,
        };
    }
    u8::from(detail.summary.succeeded != detail.summary.count)
}
