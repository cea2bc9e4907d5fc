//! `starling logs`: print task output, and follow it across restarts and rescheduling.

mod in_order;
mod project;

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use starling_api::{
    ApiError, Client, ClientError, JobLogQuery, JobSummary, LogEntry, LogOptions, LogStream,
    Streamed, TaskRead, codes,
};
use starling_sorted::SortedMap;

use crate::connect::Connect;
use crate::error::{CliError, describe};
use crate::printer::Printer;
use crate::reconnect::Reconnect;
use crate::{output, resolve, runs};

pub(crate) use in_order::in_order;
use project::{earlier_versions, print_project};

/// Maximum number of tasks to follow at once.
const MAX_FOLLOWED: u32 = 1000;
/// Delay before reopening a broken stream.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Print the output of a task, a job or a project
///
/// A task's standard output and standard error go to the same streams of this command. With several tasks, each line
/// starts with the task index. Discarded output is reported on standard error. For a scheduled job, prints the last
/// run. For a job that runs once per node as NAME@NODE, NAME selects all of them. For a project, each line
/// starts with its job's name, and --follow continues with new versions and replicas.
#[derive(Args, Clone, Debug)]
pub struct LogsArgs {
    /// Task (JOB.INDEX), job or project
    id: String,
    /// Keep streaming until the task finishes
    #[arg(short, long)]
    follow: bool,
    /// Show only the last N lines
    #[arg(short = 'n', long, value_name = "N")]
    tail: Option<u64>,
    /// Show the previous attempt: the last one that ended and was or will be followed by another
    #[arg(short, long, conflicts_with = "follow")]
    previous: bool,
    /// Show only lines written since this time, also by earlier versions of a service: 10m, 08:30, 2026-12-20 or 2026-12-20T08:30
    #[arg(long, value_name = "TIME", value_parser = crate::values::moment)]
    since: Option<u64>,
    /// Start each line with the time at which it was written
    #[arg(short, long)]
    timestamps: bool,
    /// Print JSON, one chunk of output per line
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(crate) async fn logs(args: LogsArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    let (job, index) = resolve::job(&client, &args.id).await?;
    let summary = match client.job_summary(&job).await {
        Ok(summary) => summary,
        Err(error) => {
            return match resolve::per_node(&client, &job, error).await {
                Ok(jobs) => print_each(&client, &jobs, index, &args).await,
                Err(error) => {
                    let jobs = resolve::project(&client, &args.id, error).await?;
                    print_project(&client, jobs, &args).await
                }
            };
        }
    };
    if summary.schedule.is_none() {
        let mut failed = false;
        if args.since.is_some() && summary.update.is_some() && !resolve::is_id(&job) {
            let all = client.jobs().await?.items;
            for old in earlier_versions(&all, &summary, &args) {
                if index.is_none_or(|index| index < old.count) {
                    failed |= noted(print(&client, old, index, &args, false).await)?;
                }
            }
        }
        return Ok(exit_code(
            print(&client, &summary, index, &args, false).await? || failed,
        ));
    }
    let Some(last) = runs::last_run(&client, &summary.id).await? else {
        let job = output::plain(&job);
        return Err(CliError::Other(format!(
            "job {job} has not run yet; `starling trigger {job}` starts a run now"
        )));
    };
    let mut jobs = Vec::new();
    for run in &last.jobs {
        jobs.push(client.job_summary(run).await?);
    }
    print_each(&client, &jobs, index, &args).await
}

/// Reports a refusal as a failure of one job, so that an unreachable node does not hide the output of the others.
fn noted(printed: Result<bool, CliError>) -> Result<bool, CliError> {
    match printed {
        Err(CliError::Client(ClientError::Refused(error))) => output::note(&describe(&error)),
        Err(CliError::Other(text)) => output::note(&text),
        printed => return printed,
    }
    Ok(true)
}

/// Prints the output of jobs one after another, with a heading for each if there are several.
async fn print_each(
    client: &Client,
    jobs: &[JobSummary],
    index: Option<u32>,
    args: &LogsArgs,
) -> Result<ExitCode, CliError> {
    if let [job] = jobs {
        return Ok(exit_code(print(client, job, index, args, false).await?));
    }
    let mut failed = false;
    for job in jobs {
        output::note(&format!("==> {} <==", output::plain(&job.name)));
        failed |= noted(print(client, job, index, args, false).await)?;
    }
    Ok(exit_code(failed))
}

fn exit_code(failed: bool) -> ExitCode {
    ExitCode::from(u8::from(failed))
}

/// Prints the output of a job, or of one of its tasks. Returns whether that of some task was unavailable.
async fn print(
    client: &Client,
    summary: &JobSummary,
    index: Option<u32>,
    args: &LogsArgs,
    is_named: bool,
) -> Result<bool, CliError> {
    if index.is_some_and(|index| index >= summary.count) {
        let error = ApiError::not_found("task", &args.id);
        return Err(ClientError::Refused(error).into());
    }
    let single = !is_named && (index.is_some() || summary.count == 1);
    if args.follow && !single && summary.count > MAX_FOLLOWED {
        return Err(CliError::Usage(format!(
            "cannot follow {} tasks at once (maximum {MAX_FOLLOWED}); specify one task as {}.INDEX",
            summary.count, summary.id
        )));
    }
    let tasks = index.map_or(0..summary.count, |index| index..index + 1);
    let options = LogOptions {
        previous: args.previous,
        since_ms: args.since,
        timestamps: args.timestamps,
    };
    let is_from_start = args.tail.is_none() && args.since.is_none();
    let name = if summary.name.is_empty() {
        &summary.id
    } else {
        &summary.name
    };
    let mut printer =
        Printer::new(args.json, !single, summary.count).with_timestamps(args.timestamps);
    if is_named {
        printer = printer.with_job(&summary.id, name);
    }
    let mut reading = Reading {
        client,
        job: &summary.id,
        follow: args.follow,
        tail: args.tail,
        options,
        single,
        printer,
        tasks: tasks
            .map(|index| (index, Read::new(is_from_start)))
            .collect(),
        outcome: Outcome::default(),
    };
    reading.run().await?;
    let Outcome {
        failed,
        found,
        absent,
        ..
    } = reading.outcome;
    if let Some(first) = absent.filter(|_| args.previous && !found && !failed) {
        let (job, first) = (output::plain(name), describe(&first));
        return Err(CliError::Other(format!(
            "found no previous attempt of any task of job {job}\n  {first}"
        )));
    }
    Ok(failed)
}

/// Streams one task's output until the task finishes. Returns false if some output was lost.
pub(crate) async fn follow_one(client: &Client, job: &str, index: u32) -> Result<bool, CliError> {
    let mut reading = Reading::of_task(client, job, index);
    reading.run().await?;
    Ok(!reading.outcome.lost)
}

/// The read position in a task's output.
struct Read {
    epoch: u64,
    /// Expected offsets of the next chunks of standard output and standard error. Unknown at first with `--tail` or
    /// `--since`.
    at: [Option<u64>; 2],
    /// Whether missing times have been reported.
    untimed: bool,
}

impl Read {
    fn new(is_from_start: bool) -> Self {
        let begin = is_from_start.then_some(0);
        Self {
            epoch: 0,
            at: [begin, begin],
            untimed: false,
        }
    }
}

/// The state of printing a job's output.
struct Reading<'a> {
    client: &'a Client,
    job: &'a str,
    follow: bool,
    tail: Option<u64>,
    options: LogOptions,
    single: bool,
    printer: Printer,
    /// Tasks whose output has not ended.
    tasks: SortedMap<u32, Read>,
    outcome: Outcome,
}

/// The result of printing a job's output.
#[derive(Default)]
struct Outcome {
    /// Whether some output was lost.
    lost: bool,
    /// Whether the output of some task was unavailable.
    failed: bool,
    /// Whether the output of some task was read to its end.
    found: bool,
    /// The error of the first task that does not have the requested attempt.
    absent: Option<ApiError>,
}

impl<'a> Reading<'a> {
    /// Follows one task, and prints its output unchanged.
    fn of_task(client: &'a Client, job: &'a str, index: u32) -> Self {
        Self {
            client,
            job,
            follow: true,
            tail: None,
            options: LogOptions::default(),
            single: true,
            printer: Printer::new(false, false, 1),
            tasks: [(index, Read::new(true))].into(),
            outcome: Outcome::default(),
        }
    }

    /// Prints the existing output and, with `follow`, new output until the tasks finish. After a reconnect it resumes
    /// without repeating output.
    async fn run(&mut self) -> Result<(), CliError> {
        let mut reconnect = Reconnect::default();
        while !self.tasks.is_empty() {
            let query = self.query();
            let error = match self
                .client
                .job_logs_with(self.job, &query, self.options)
                .await
            {
                Err(error) => error,
                Ok(stream) => match self.print(stream, &mut reconnect).await? {
                    None => return Ok(()),
                    Some(error) => error,
                },
            };
            if !self.follow || !reconnect.wait(&error) {
                return Err(error.into());
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Ok(())
    }

    fn query(&self) -> JobLogQuery {
        let read = |(index, read): (&u32, &Read)| {
            let bytes = read.at.map(Option::unwrap_or_default);
            let is_known = read.at.iter().all(Option::is_some);
            TaskRead {
                index: *index,
                epoch: if is_known { read.epoch } else { 0 },
                bytes,
            }
        };
        let all = !self.follow && !self.single;
        JobLogQuery {
            follow: self.follow,
            tail: self.tail,
            tasks: if all {
                Vec::new()
            } else {
                self.tasks.iter().map(read).collect()
            },
        }
    }

    /// Prints a stream. Returns the error that interrupted it, if any.
    async fn print(
        &mut self,
        mut stream: Streamed<LogEntry>,
        reconnect: &mut Reconnect,
    ) -> Result<Option<ClientError>, CliError> {
        while let Some(log) = stream.next().await {
            match log {
                Ok(log) => {
                    reconnect.reset();
                    self.take(&log)?;
                }
                Err(error) => return Ok(Some(error)),
            }
        }
        Ok(None)
    }

    fn take(&mut self, entry: &LogEntry) -> Result<(), CliError> {
        let log = &entry.log;
        if log.end {
            self.tasks.remove(&log.index);
            self.printer.finish(log.index)?;
            self.outcome.found |= log.problem.is_none();
            if let Some(warning) = &entry.warning {
                output::note(&format!(
                    "task {}.{}: {}",
                    self.job,
                    log.index,
                    output::plain(warning)
                ));
            }
            return log.problem.as_ref().map_or(Ok(()), |problem| {
                self.outcome.lost = true;
                if self.single {
                    return Err(ClientError::Refused(problem.clone()).into());
                }
                // Some of the tasks may not have run yet.
                if problem.code == codes::NOT_FOUND {
                    self.outcome.absent.get_or_insert_with(|| problem.clone());
                } else {
                    self.outcome.failed = true;
                    output::note(&format!(
                        "{}.{}: {}",
                        self.job,
                        log.index,
                        describe(problem)
                    ));
                }
                Ok(())
            });
        }
        let Some(read) = self.tasks.get_mut(&log.index) else {
            return Ok(());
        };
        if read.epoch != log.epoch {
            if read.epoch != 0 {
                read.at = [Some(0), Some(0)];
            }
            read.epoch = log.epoch;
        }
        let is_error = log.chunk.stream == LogStream::Err;
        let expected = &mut read.at[usize::from(is_error)];
        let length = log.chunk.bytes().map_or(0, |bytes| bytes.len() as u64);
        let at = log.chunk.at.or(*expected).unwrap_or_default();
        let missing = expected.map_or(0, |expected| at.saturating_sub(expected));
        let begins = *expected == Some(0);
        *expected = Some(at + length);
        if missing > 0 {
            self.outcome.lost = true;
            self.printer.end_line(log.index, is_error)?;
            let stream = if is_error { "error" } else { "output" };
            // A container runtime does not report how much it has discarded.
            let extent = if begins { "the first" } else { "at least" };
            let bytes = output::count(missing, "byte");
            output::note(&format!(
                "task {}.{}: {extent} {bytes} of its standard {stream} are missing: they were discarded",
                self.job, log.index
            ));
        }
        if length == 0 {
            return Ok(());
        }
        let needs_time = self.options.timestamps || self.options.since_ms.is_some();
        if needs_time
            && entry.written_at_ms.is_none()
            && !std::mem::replace(&mut read.untimed, true)
        {
            let effect = self
                .options
                .since_ms
                .map_or("", |_| "; it is shown regardless of --since");
            output::note(&format!(
                "task {}.{}: some output has no time, because an older version stored it, or its time has \
                 expired{effect}",
                self.job, log.index
            ));
        }
        Ok(self.printer.take(entry)?)
    }
}
