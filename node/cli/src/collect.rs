//! `starling collect`: download output files.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::ExitCode;

use clap::Args;
use futures::{StreamExt, TryStreamExt, stream};
use indicatif::ProgressBar;
use starling_api::{Client, JobDetail, TaskResults, TaskState};
use starling_content::{ContentError, Destination, Existing, Merge, Part, TreeFile, read_tree};

use crate::connect::Connect;
use crate::error::CliError;
use crate::{output, resolve, signals, units};

/// Number of tasks, and of files, that are downloaded concurrently.
const DOWNLOADS: usize = 6;
/// Number of concurrent requests for the chunks of one file.
const CHUNKS_AHEAD: usize = 3;
/// Maximum number of problems to list.
const MAX_LISTED: usize = 10;

/// Download a job's output files
///
/// Downloads the files that match the job's `collect` patterns. Files that are already there are skipped, and no file is
/// overwritten. Exits with 1 if a name is taken by a different file, or if files are missing.
///
/// A node retains the files for a day after the task exits, within a quarter of its --content-cache.
#[derive(Args, Debug)]
pub struct CollectArgs {
    /// Job, or one of its tasks (JOB.INDEX)
    #[arg(value_name = "ID")]
    id: String,
    /// Directory to download into
    #[arg(long, value_name = "DIR", default_value = ".")]
    into: PathBuf,
    #[command(flatten)]
    layout: Layout,
    #[command(flatten)]
    connect: Connect,
}

/// Flags that select where the files of each task go.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct Layout {
    /// Download the files of all succeeded tasks into one directory [default for jobs with items]
    #[arg(long)]
    merge: bool,
    /// Download the files of each task into its own directory, JOB.INDEX [default for other jobs]
    #[arg(long, conflicts_with = "merge")]
    per_task: bool,
}

pub(crate) async fn collect(args: CollectArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    let (job, index) = resolve::job(&client, &args.id).await?;
    let mut detail = client.job(&job).await?;
    if let Some(index) = index {
        detail.tasks = vec![resolve::task(&detail, index)?.clone()];
    }
    if detail.spec.collect.is_empty() {
        return Err(CliError::Other(format!(
            "job {} has no output files: it was submitted without `collect`",
            detail.summary.id
        )));
    }
    let code = download(&client, &detail, &args.into, args.layout).await?;
    Ok(ExitCode::from(code))
}

/// Downloads the output files of a job's tasks, and prints the problems and a summary. Returns the exit code.
pub(crate) async fn download(
    client: &Client,
    job: &JobDetail,
    into: &Path,
    layout: Layout,
) -> Result<u8, CliError> {
    let spec = &job.spec;
    let has_items = spec.each_file.is_some() || spec.each_line.is_some() || spec.array.is_some();
    let download = Download {
        client,
        into: Destination::open(into).map_err(failed)?,
        merge: layout.merge || (has_items && !layout.per_task),
        report: RefCell::default(),
    };
    let (mut stop, bar) = (signals::Stop::new()?, ProgressBar::new(0));
    let result = tokio::select! {
        result = download.job(job, &bar) => Some(result),
        () = stop.asked() => None,
    };
    bar.finish_and_clear();
    let report = download.report.into_inner();
    for line in report.lines(into) {
        output::note(&output::plain(&line));
    }
    if result.transpose()?.is_none() {
        let id = &job.summary.id;
        output::note(&format!("interrupted; `starling collect {id}` continues"));
        return Ok(signals::INTERRUPTED);
    }
    Ok(u8::from(
        report.collisions + report.missing + report.omitted > 0,
    ))
}

#[allow(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn failed(error: ContentError) -> CliError {
    CliError::Other(error.to_string())
}

/// A file to download, and the ID of the node that has it. Without an ID, the connected node has it.
type RemoteFile = (Option<String>, TreeFile);

struct Download<'a> {
    client: &'a Client,
    into: Destination,
    merge: bool,
    report: RefCell<Report>,
}

impl Download<'_> {
    async fn job(&self, job: &JobDetail, bar: &ProgressBar) -> Result<(), CliError> {
        let mut tasks = self.locate(job).await?;
        if self.merge {
            // The partial files of a failed task would collide with those of its retry.
            let all = tasks.len();
            tasks.retain(|task| task.state == TaskState::Succeeded);
            self.report.borrow_mut().omitted = (all - tasks.len()) as u64;
        }
        bar.set_length(tasks.len() as u64);
        let mut claimed = Merge::default();
        // Names are assigned in task order, so a second run makes the same choices.
        let wanted = stream::iter(tasks)
            .map(|task| async { (self.list(&task).await, task) })
            .buffered(DOWNLOADS)
            .map(|(files, task)| {
                bar.inc(1);
                self.choose(&task, files, &mut claimed)
            })
            .map_ok(|files| stream::iter(files).map(Ok))
            .try_flatten();
        let files = wanted.map_ok(|wanted| self.file(wanted));
        files.try_buffer_unordered(DOWNLOADS).try_collect().await
    }

    async fn locate(&self, job: &JobDetail) -> Result<Vec<TaskResults>, CliError> {
        let index = match &job.tasks[..] {
            [task] => Some(task.index),
            _ => None,
        };
        Ok(self.client.job_results(&job.summary.id, index).await?)
    }

    async fn list(&self, task: &TaskResults) -> Result<Vec<TreeFile>, CliError> {
        let Some(name) = task.hash.as_ref().and_then(|hash| hash.parse().ok()) else {
            return Err(CliError::Other(task.problem.clone().unwrap_or_default()));
        };
        read_tree(name, |part| self.read(task.node.as_deref(), part), failed).await
    }

    async fn read(&self, node: Option<&str>, part: Part) -> Result<Vec<u8>, CliError> {
        let (Part::List(hash) | Part::Chunk(hash)) = part;
        let (client, hash) = (self.client, hash.to_string());
        let bytes = match (part, node) {
            (Part::List(_), Some(node)) => client.content_on(node, &hash).await?,
            (Part::List(_), None) => client.content(&hash).await?,
            (Part::Chunk(_), Some(node)) => client.chunk_on(node, &hash).await?,
            (Part::Chunk(_), None) => client.chunk(&hash).await?,
        };
        match part.matches(&bytes) {
            true => Ok(bytes),
            false => Err(failed(ContentError::Corrupt("the daemon's response"))),
        }
    }

    /// Decides where each file of a task goes, and returns those to download.
    fn choose(
        &self,
        task: &TaskResults,
        files: Result<Vec<TreeFile>, CliError>,
        claimed: &mut Merge,
    ) -> Result<Vec<RemoteFile>, CliError> {
        let (mut report, id) = (self.report.borrow_mut(), &task.task);
        let files = match files {
            Ok(files) => files,
            Err(error) => {
                report.missing += 1;
                report.problem(format!(
                    "cannot collect the output files of task {id}: {error}"
                ));
                return Ok(Vec::new());
            }
        };
        report.tasks += 1;
        if files.is_empty() && report.unmatched.is_none() && !task.unmatched.is_empty() {
            let names = task.unmatched.join(", ");
            report.unmatched = Some(format!("no file matched; task {id} had {names}"));
        }
        if !self.merge {
            self.into.directory(id).map_err(failed)?;
        }
        let mut wanted = Vec::new();
        for mut file in files {
            let name = file.path.clone();
            let mut existing = match self.merge.then(|| self.into.compare(&file)) {
                Some(Existing::None) => match claimed.add(&file, task.index) {
                    Ok(true) => Existing::None,
                    Ok(false) => Existing::Same,
                    Err(_) => Existing::Different,
                },
                merged => merged.unwrap_or(Existing::Different),
            };
            if existing == Existing::Different {
                file.path = format!("{id}/{name}");
                existing = self.into.compare(&file);
                let path = &file.path;
                if existing == Existing::Different {
                    report.collision(format!("`{path}` exists with other content and was kept"));
                } else if self.merge {
                    report.collision(format!(
                        "`{name}` is taken by a different file; see `{path}`"
                    ));
                }
            }
            match existing {
                Existing::None => wanted.push((task.node.clone(), file)),
                Existing::Same => report.skipped += 1,
                Existing::Different => {}
            }
        }
        Ok(wanted)
    }

    async fn file(&self, (node, file): RemoteFile) -> Result<(), CliError> {
        let mut partial = self.into.create(&file).map_err(failed)?;
        let chunks = stream::iter(&file.chunks);
        let chunks = chunks.map(|chunk| self.read(node.as_deref(), Part::Chunk(chunk.hash)));
        let mut chunks = pin!(chunks.buffered(CHUNKS_AHEAD));
        while let Some(bytes) = chunks.try_next().await? {
            partial.write(&bytes).map_err(failed)?;
        }
        partial.finish().map_err(failed)?;
        let mut report = self.report.borrow_mut();
        report.files += 1;
        report.bytes += file.size();
        Ok(())
    }
}

/// The outcome of a download.
#[derive(Debug, Default)]
struct Report {
    /// Number of tasks whose files were listed.
    tasks: u64,
    /// Number and size of the files written.
    files: u64,
    bytes: u64,
    /// Number of files that were already there.
    skipped: u64,
    collisions: u64,
    /// Number of tasks whose files are not available.
    missing: u64,
    /// Number of tasks that were not merged because they have not succeeded.
    omitted: u64,
    /// The files of the first task in which no file matched.
    unmatched: Option<String>,
    /// The first problems.
    problems: Vec<String>,
}

impl Report {
    fn problem(&mut self, text: String) {
        if self.problems.len() < MAX_LISTED {
            self.problems.push(text);
        }
    }

    fn collision(&mut self, text: String) {
        self.collisions += 1;
        self.problem(text);
    }

    /// The problems, and the summary.
    fn lines(&self, into: &Path) -> Vec<String> {
        let (files, size) = (output::count(self.files, "file"), units::bytes(self.bytes));
        let (tasks, into) = (output::count(self.tasks, "task"), into.display());
        let mut summary = format!("collected {files} ({size}) from {tasks} into {into}");
        for (number, noun, rest) in [
            (self.skipped, "file", " already there"),
            (self.collisions, "name collision", ""),
            (self.missing, "task", " without output files"),
            (self.omitted, "task", " omitted that did not succeed"),
        ] {
            if number > 0 {
                summary += &format!("; {}{rest}", output::count(number, noun));
            }
        }
        let hint = self
            .unmatched
            .iter()
            .filter(|_| self.files + self.skipped + self.collisions == 0);
        self.problems
            .iter()
            .chain([&summary])
            .chain(hint)
            .cloned()
            .collect()
    }
}
