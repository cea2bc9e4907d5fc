//! The output of a job's tasks, gathered with one request per node. A followed task stays followed when it restarts or
//! is rescheduled.

use std::time::Duration;

use starling_api::{
    ApiError, ItemStream, LogEntry, LogOptions, LogStream, NodeRef, TaskLog, TaskRead, TaskState,
    TaskView, codes,
};
use starling_http::{JobRef, LogsOf};
pub(crate) use starling_peer::attempts::not_run;
use starling_peer::attempts::{Source, is_between_attempts};
use starling_peer::call;
use starling_peer::logs::{LogQuery, LogRange};
use starling_sorted::{SortedMap, SortedSet};
use starling_units::Backoff;
use starling_wire::{Epoch, JobId, NodeId, TaskId};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{StreamExt, StreamMap};

use crate::{Cluster, Owner};

/// Maximum number of tasks per request.
const MAX_TASKS_PER_REQUEST: usize = 2000;
/// Maximum number of tasks that one request can follow.
const MAX_FOLLOWED: usize = 1000;
/// Minimum and maximum interval between polls of the tasks' placements.
const POLL_INTERVAL_RANGE: Backoff = Backoff::millis(2, 500);
/// Time for which a node may be unreachable, for example during a restart or upgrade, before its output is abandoned.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of chunks buffered for the client.
const BUFFERED_CHUNKS: usize = 4;

type Pieces = mpsc::Sender<Result<LogEntry, ApiError>>;

/// The client has disconnected.
struct Disconnected;

/// The read position in a task's output.
struct Reading {
    /// The epoch being read, or 0 for none.
    epoch: Epoch,
    node: Option<NodeRef>,
    /// Offsets in standard output and standard error. `None` until the start position is known.
    bytes: Option<[u64; 2]>,
    /// Whether this epoch's output has been read to the end.
    complete: bool,
    problem: Option<ApiError>,
    /// When the task's node stopped responding.
    silent: Option<Instant>,
}

impl Cluster {
    /// The output of a job's tasks.
    pub(crate) async fn job_output(
        &self,
        job: &JobRef,
        requested: LogsOf,
        options: LogOptions,
    ) -> Result<ItemStream<LogEntry>, ApiError> {
        let (id, owner) = self.find(job).await?;
        let count = self.job_from(id, &owner, false).await?.summary.count;
        let mut tasks = requested.tasks;
        if tasks.is_empty() {
            tasks.extend((0..count).map(|index| TaskRead {
                index,
                ..TaskRead::default()
            }));
        }
        if let Some(beyond) = tasks.iter().find(|task| task.index >= count) {
            let task = TaskId {
                job: id,
                index: beyond.index,
            };
            return Err(ApiError::not_found("task", &task.to_string()));
        }
        let follow = requested.follow && !options.previous;
        if follow && tasks.len() > MAX_FOLLOWED {
            return Err(ApiError::new(
                codes::INVALID,
                format!(
                    "too many tasks to follow: {} (maximum {MAX_FOLLOWED})",
                    tasks.len()
                ),
            )
            .with_remedy(format!("select fewer tasks, or a single one as {id}.INDEX")));
        }
        let (pieces, output) = mpsc::channel(BUFFERED_CHUNKS);
        let mut asked = LogRequest {
            cluster: self.clone(),
            job: id,
            owner,
            tail: requested.tail,
            options,
            pieces,
        };
        starling_spawn::spawn(async move {
            // Fails only if the client has disconnected.
            let _ = if follow {
                asked.follow(tasks).await
            } else {
                asked.read(&tasks).await
            };
        });
        Ok(Box::pin(ReceiverStream::new(output)))
    }

    /// Asks a node for the output of its tasks.
    async fn output_of(
        &self,
        node: &NodeRef,
        query: LogQuery,
    ) -> Result<ItemStream<LogEntry>, ApiError> {
        if node.id == self.me.id {
            return Ok(self.local.output(query));
        }
        let output = starling_peer::subscribe(&self.net, parse(node)?, &call::Output(query)).await;
        output.map_err(|error| unreachable(node, error))
    }
}

/// A log request in progress.
struct LogRequest {
    cluster: Cluster,
    job: JobId,
    owner: Owner,
    tail: Option<u64>,
    options: LogOptions,
    pieces: Pieces,
}

impl LogRequest {
    fn query(&self, tasks: Vec<LogRange>, follow: bool) -> LogQuery {
        let since_ms = self.options.since_ms;
        LogQuery {
            job: self.job,
            tasks,
            tail: self.tail,
            follow,
            since_ms,
            timestamps: self.options.timestamps || since_ms.is_some(),
        }
    }

    /// Forwards the existing output, one task after another.
    async fn read(&self, tasks: &[TaskRead]) -> Result<(), Disconnected> {
        for tasks in tasks.chunks(MAX_TASKS_PER_REQUEST) {
            let located = async {
                let indexes = tasks.iter().map(|task| task.index).collect();
                let views = self
                    .cluster
                    .tasks_from(self.job, &self.owner, indexes)
                    .await?;
                let sources = self
                    .cluster
                    .sources(self.job, &views, self.options.previous)
                    .await?;
                Ok(views.into_iter().zip(sources).collect::<Vec<_>>())
            };
            let located = match located.await {
                Ok(located) => located,
                Err(error) => return self.emit(Err(error)).await,
            };
            let mut by_node: SortedMap<&str, (&NodeRef, Vec<LogRange>)> = SortedMap::new();
            for (view, source) in &located {
                if let Ok(Source { node, epoch, .. }) = source {
                    let (_, requested) = by_node.entry(&node.id).or_insert((node, Vec::new()));
                    requested.push(LogRange(view.index, *epoch, None));
                }
            }
            let opened = by_node.into_iter().map(|(id, (node, tasks))| async move {
                (
                    id,
                    self.cluster.output_of(node, self.query(tasks, false)).await,
                )
            });
            let opened = futures::future::join_all(opened).await;
            let mut streams: SortedMap<&str, _> = opened.into_iter().collect();
            for (view, source) in &located {
                let problem = match source {
                    Err(error) => Some(error.clone()),
                    Ok(source) => match streams.get_mut(&*source.node.id) {
                        Some(opened) => self.forward(source, opened).await?,
                        None => None,
                    },
                };
                if let Some(problem) = problem {
                    let end = TaskLog::end(view.index, view.epoch, Some(problem));
                    self.emit(Ok(end.into())).await?;
                }
            }
        }
        Ok(())
    }

    /// Forwards the output of one task. If the node's stream fails, the error replaces it and is returned.
    async fn forward(
        &self,
        source: &Source,
        opened: &mut Result<ItemStream<LogEntry>, ApiError>,
    ) -> Result<Option<ApiError>, Disconnected> {
        loop {
            let next = match opened {
                Ok(stream) => stream.next().await,
                Err(error) => return Ok(Some(error.clone())),
            };
            match next {
                Some(Ok(mut entry)) if entry.log.end => {
                    entry.warning.clone_from(&source.warning);
                    return self.emit(Ok(entry)).await.map(|()| None);
                }
                Some(Ok(entry)) => self.emit(Ok(entry)).await?,
                Some(Err(error)) => *opened = Err(unreachable(&source.node, error)),
                None => *opened = Err(ApiError::internal("the output stream ended unexpectedly")),
            }
        }
    }

    /// Starts tasks that wait for their next attempt with the output of the last one. Errors are left to `refresh`.
    async fn start_with_last_attempts(
        &self,
        readings: &mut SortedMap<u32, Reading>,
    ) -> Result<(), ApiError> {
        let fresh = readings.iter().filter(|(_, reading)| reading.epoch == 0);
        let indexes = fresh.map(|(index, _)| *index).collect();
        let mut views = self
            .cluster
            .tasks_from(self.job, &self.owner, indexes)
            .await?;
        views.retain(is_between_attempts);
        let sources = self.cluster.sources(self.job, &views, false).await?;
        for (view, source) in views.iter().zip(sources) {
            if let (Some(reading), Ok(source)) = (readings.get_mut(&view.index), source)
                && source.epoch > 0
            {
                (reading.epoch, reading.node) = (source.epoch, Some(source.node));
            }
        }
        Ok(())
    }

    /// Forwards output until all tasks have finished.
    async fn follow(&mut self, tasks: Vec<TaskRead>) -> Result<(), Disconnected> {
        let begin = |task: TaskRead| {
            let known = task.epoch > 0;
            let reading = Reading {
                epoch: task.epoch,
                node: None,
                bytes: known.then_some(task.bytes),
                complete: false,
                problem: None,
                silent: None,
            };
            (task.index, reading)
        };
        let mut readings: SortedMap<u32, Reading> = tasks.into_iter().map(begin).collect();
        let _ = self.start_with_last_attempts(&mut readings).await;
        let mut streams = StreamMap::new();
        let mut open: SortedSet<(u32, Epoch)> = SortedSet::new();
        let mut pause = POLL_INTERVAL_RANGE.first;
        let mut lost: Option<Instant> = None;
        loop {
            match self.refresh(&mut readings).await {
                Ok(ended) => {
                    lost = None;
                    for (index, reading) in ended {
                        let end = TaskLog::end(index, reading.epoch, reading.problem);
                        self.emit(Ok(end.into())).await?;
                    }
                }
                Err(error) => {
                    let since = *lost.get_or_insert_with(Instant::now);
                    if since.elapsed() > UNREACHABLE_TIMEOUT || !is_transient(&error) {
                        return self.emit(Err(error)).await;
                    }
                }
            }
            if readings.is_empty() {
                return Ok(());
            }
            self.open(&mut readings, &mut streams, &mut open).await;
            let deadline = Instant::now() + pause;
            let ended = self.listen(&mut readings, &mut streams, deadline).await?;
            pause = if ended {
                POLL_INTERVAL_RANGE.first
            } else {
                POLL_INTERVAL_RANGE.after(pause)
            };
        }
    }

    /// Refreshes the tasks' placements. Removes and returns the tasks that have finished and are fully read.
    async fn refresh(
        &mut self,
        readings: &mut SortedMap<u32, Reading>,
    ) -> Result<Vec<(u32, Reading)>, ApiError> {
        let indexes = readings.keys().copied().collect();
        let found = self
            .cluster
            .tasks_from(self.job, &self.owner, indexes)
            .await;
        let views = match found {
            Ok(views) => views,
            Err(error) => {
                // The acting owner may have changed.
                if let Ok(job) = self.job.to_string().parse()
                    && let Ok((_, owner)) = self.cluster.find(&job).await
                {
                    self.owner = owner;
                }
                return Err(error);
            }
        };
        let mut ended = Vec::new();
        for view in views {
            let Some(reading) = readings.get_mut(&view.index) else {
                continue;
            };
            if view.epoch > reading.epoch || reading.node.is_none() {
                reading.move_to(&view);
            }
            let finished = view.state.is_over() && view.epoch <= reading.epoch;
            let timed_out = reading.has_timed_out();
            if finished
                && (reading.complete || view.node.is_none() || timed_out)
                && let Some(reading) = readings.remove(&view.index)
            {
                ended.push((view.index, reading));
            }
        }
        Ok(ended)
    }

    /// Opens one stream per node for all of its unread tasks. Reopens the stream if a task was added.
    async fn open(
        &self,
        readings: &mut SortedMap<u32, Reading>,
        streams: &mut StreamMap<String, ItemStream<LogEntry>>,
        open: &mut SortedSet<(u32, Epoch)>,
    ) {
        let mut by_node: SortedMap<String, (NodeRef, Vec<LogRange>, bool)> = SortedMap::new();
        for (index, reading) in readings.iter() {
            if let Some(node) = reading.node.as_ref().filter(|_| !reading.complete) {
                let is_open =
                    open.contains(&(*index, reading.epoch)) && streams.contains_key(&node.id);
                let fresh = (node.clone(), Vec::new(), false);
                let (_, requested, is_new) = by_node.entry(node.id.clone()).or_insert(fresh);
                requested.push(LogRange(*index, reading.epoch, reading.bytes));
                *is_new |= !is_open;
            }
        }
        for (id, (node, tasks, is_new)) in by_node {
            if !is_new {
                continue;
            }
            streams.remove(&id);
            let keys: Vec<(u32, Epoch)> = tasks.iter().map(|task| (task.0, task.1)).collect();
            match self.cluster.output_of(&node, self.query(tasks, true)).await {
                Ok(stream) => {
                    open.extend(&keys);
                    streams.insert(id, stream);
                }
                Err(error) => mark_unreachable(readings, &id, &error),
            }
        }
    }

    /// Forwards output until the deadline or a stream error. Returns true early if a task's output ends.
    async fn listen(
        &self,
        readings: &mut SortedMap<u32, Reading>,
        streams: &mut StreamMap<String, ItemStream<LogEntry>>,
        deadline: Instant,
    ) -> Result<bool, Disconnected> {
        loop {
            if streams.is_empty() {
                tokio::select! {
                    () = sleep(deadline.saturating_duration_since(Instant::now())) => {}
                    () = self.pieces.closed() => return Err(Disconnected),
                }
                return Ok(false);
            }
            let Ok(next) = timeout_at(deadline, streams.next()).await else {
                return if self.pieces.is_closed() {
                    Err(Disconnected)
                } else {
                    Ok(false)
                };
            };
            let entry = match next {
                None => continue,
                Some((_, Ok(entry))) => entry,
                Some((node, Err(error))) => {
                    streams.remove(&node);
                    mark_unreachable(readings, &node, &error);
                    return Ok(false);
                }
            };
            let log = &entry.log;
            let Some(reading) = readings.get_mut(&log.index) else {
                continue;
            };
            reading.silent = None;
            if log.end {
                (reading.complete, reading.problem) = (true, entry.log.problem);
                return Ok(true);
            }
            let stream = usize::from(log.chunk.stream == LogStream::Err);
            let length = log.chunk.bytes().map_or(0, |bytes| bytes.len() as u64);
            let bytes = reading.bytes.get_or_insert_default();
            bytes[stream] = log.chunk.at.unwrap_or(bytes[stream]) + length;
            self.emit(Ok(entry)).await?;
        }
    }

    async fn emit(&self, log: Result<LogEntry, ApiError>) -> Result<(), Disconnected> {
        self.pieces.send(log).await.map_err(|_| Disconnected)
    }
}

impl Reading {
    /// Switches to the latest placement, once the previous one is fully read or unreachable.
    fn move_to(&mut self, view: &TaskView) {
        let is_read = self.complete || self.node.is_none() || self.silent.is_some();
        if view.state == TaskState::Starting || view.node.is_none() || !is_read {
            return;
        }
        if view.epoch != self.epoch {
            // A later placement is read from its beginning.
            self.bytes = (self.epoch > 0).then_some([0, 0]);
        }
        self.epoch = view.epoch;
        self.node.clone_from(&view.node);
        (self.complete, self.problem, self.silent) = (false, None, None);
    }

    fn has_timed_out(&self) -> bool {
        self.silent
            .is_some_and(|since| since.elapsed() > UNREACHABLE_TIMEOUT)
    }
}

/// Marks the tasks on a node as unreachable.
fn mark_unreachable(readings: &mut SortedMap<u32, Reading>, id: &str, error: &ApiError) {
    for reading in readings.values_mut() {
        if let Some(node) = &reading.node
            && node.id == id
            && !reading.complete
        {
            reading.silent.get_or_insert_with(Instant::now);
            reading.problem = Some(unreachable(node, error.clone()));
        }
    }
}

/// Whether the error is transient.
fn is_transient(error: &ApiError) -> bool {
    [
        codes::NOT_FOUND,
        codes::UNAVAILABLE,
        codes::TIMEOUT,
        codes::BUSY,
    ]
    .contains(&&*error.code)
}

pub(crate) fn unreachable(node: &NodeRef, error: ApiError) -> ApiError {
    let label = node.label();
    error.with_remedy(format!("the output is on {label}, where the task ran"))
}

pub(crate) fn parse(node: &NodeRef) -> Result<NodeId, ApiError> {
    node.id
        .parse()
        .map_err(|_| ApiError::internal("invalid node ID"))
}
