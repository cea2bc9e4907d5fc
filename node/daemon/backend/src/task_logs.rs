//! The output of tasks that run or ran on this node, for local clients and other nodes.

use std::path::Path;
use std::time::Duration;

use starling_api::{ApiError, ItemStream, LogChunk, LogEntry, LogStream, TaskLog, codes};
use starling_exec::logs::{LogError, LogReader, Piece, Start, Stream, attempts, placements};
use starling_peer::logs::{LogQuery, LogRange, StoredAttempts};
use starling_sorted::SortedMap;
use starling_units::Backoff;
use starling_wire::{Epoch, JobId, TaskId};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

use super::node_service::NodeService;

/// Minimum and maximum interval between polls for more output.
const POLL_INTERVAL_RANGE: Backoff = Backoff::millis(5, 50);
/// Interval between checks for exited tasks while other tasks write continuously.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A reader that consumes nothing for this long stops blocking the task, unless the job is attached.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Time that a running task gets to complete a partial line.
const PARTIAL_LINE_DELAY: Duration = Duration::from_millis(50);
/// Number of chunks buffered for the client.
const BUFFERED_CHUNKS: usize = 4;

/// Sends output chunks to the client. Sending fails once the client has disconnected.
struct Pieces(mpsc::Sender<Result<LogEntry, ApiError>>);

/// Consecutive pieces of a stream, each with its time of writing if that was requested and is known.
type Parts = Vec<(Piece, Option<u64>)>;

/// The client has disconnected.
struct Disconnected;

/// A task's output that is being read.
struct Reading {
    index: u32,
    epoch: Epoch,
    reader: LogReader,
    /// Whether the task is still running.
    live: bool,
    finished: bool,
}

impl NodeService {
    /// The output of tasks on this node, each followed by an end marker. Tasks are sent one after another, or
    /// interleaved with `follow`.
    pub(crate) fn output(&self, query: LogQuery) -> ItemStream<LogEntry> {
        let (pieces, output) = mpsc::channel(BUFFERED_CHUNKS);
        let local = self.clone();
        starling_spawn::spawn(async move {
            let pieces = Pieces(pieces);
            let result = if query.follow {
                local.follow_output(query, &pieces).await
            } else {
                local.read_output(query, &pieces).await
            };
            if let Ok(Err(error)) = result {
                let _ = pieces.0.send(Err(error)).await;
            }
        });
        Box::pin(ReceiverStream::new(output))
    }

    /// The output of one task on this node. With `follow`, streams until the task exits.
    pub(crate) fn logs(
        &self,
        task: TaskId,
        tail: Option<u64>,
        follow: bool,
    ) -> ItemStream<LogChunk> {
        let output = self.output(LogQuery {
            job: task.job,
            tasks: vec![LogRange(task.index, 0, None)],
            tail,
            follow,
            since_ms: None,
            timestamps: false,
        });
        Box::pin(output.filter_map(|log| match log {
            Ok(LogEntry { log, .. }) => match log.problem {
                Some(error) => Some(Err(error)),
                None => (!log.end).then_some(Ok(log.chunk)),
            },
            Err(error) => Some(Err(error)),
        }))
    }

    /// The latest attempt with output on this node for each task in `bounds`, up to the epoch given there.
    pub(crate) async fn stored_attempts(
        &self,
        job: JobId,
        bounds: &[(u32, Epoch)],
    ) -> Result<StoredAttempts, ApiError> {
        let all = self.list(job, attempts).await?;
        let latest = |&(index, epoch): &(u32, Epoch)| {
            all.range((index, 0)..=(index, epoch)).next_back().copied()
        };
        let indexes = bounds.iter().map(|(index, _)| *index);
        Ok(StoredAttempts {
            latest: bounds.iter().filter_map(latest).collect(),
            removed: indexes
                .filter(|&index| self.logs.is_removed(TaskId { job, index }))
                .collect(),
        })
    }

    async fn read_output(
        &self,
        query: LogQuery,
        pieces: &Pieces,
    ) -> Result<Result<(), ApiError>, Disconnected> {
        let known = match self.list(query.job, placements).await {
            Ok(known) => known,
            Err(error) => return Ok(Err(error)),
        };
        let live = match self.running(query.job).await {
            Ok((live, _)) => live,
            Err(error) => return Ok(Err(error)),
        };
        for &LogRange(index, epoch, from) in &query.tasks {
            let start = start(from, query.tail);
            let epoch = Some(epoch).filter(|epoch| *epoch > 0);
            let Some(epoch) = epoch.or_else(|| known.get(&index).copied()) else {
                pieces.end(index, 0, self.removed(query.job, index)).await?;
                continue;
            };
            let task = TaskId {
                job: query.job,
                index,
            };
            let mut reader = LogReader::read(self.logs.dir(), task, epoch, start).await;
            if let Ok(first) = &reader
                && first.is_within_line()
                && live.get(&index) == Some(&epoch)
            {
                // The partial line is either still being written or final for now, like a prompt.
                sleep(PARTIAL_LINE_DELAY).await;
                if first.has_more() {
                    reader = LogReader::read_lines(self.logs.dir(), task, epoch, start).await;
                }
            }
            let mut problem = None;
            match reader.and_then(|reader| skip_older(reader, &query, from)) {
                Err(error) => problem = Some(unreadable(&error)),
                Ok(mut reader) => loop {
                    match next_parts(&mut reader, false, &query) {
                        Ok(Some(parts)) => pieces.send(index, epoch, parts).await?,
                        Ok(None) => break,
                        Err(error) => {
                            problem = Some(unreadable(&error));
                            break;
                        }
                    }
                },
            }
            pieces.end(index, epoch, problem).await?;
        }
        Ok(Ok(()))
    }

    async fn follow_output(
        &self,
        query: LogQuery,
        pieces: &Pieces,
    ) -> Result<Result<(), ApiError>, Disconnected> {
        let job = query.job;
        let (mut live, is_attached) = match self.running(job).await {
            Ok(running) => running,
            Err(error) => return Ok(Err(error)),
        };
        let mut readings = Vec::new();
        for range in &query.tasks {
            let index = range.0;
            match self.begin(&query, *range, &live).await {
                Ok(Some(reading)) => {
                    if (query.tail.is_some() || query.since_ms.is_some()) && range.2.is_none() {
                        pieces.begin(&reading).await?;
                    }
                    readings.push(reading);
                }
                Ok(None) => pieces.end(index, range.1, self.removed(job, index)).await?,
                Err(error) => pieces.end(index, range.1, Some(error)).await?,
            }
        }
        let mut pause = POLL_INTERVAL_RANGE.first;
        let mut last_check = Instant::now();
        while !readings.is_empty() {
            let mut quiet = true;
            for at in 0..readings.len() {
                let reading = &mut readings[at];
                let (index, epoch) = (reading.index, reading.epoch);
                match next_parts(&mut reading.reader, reading.live, &query) {
                    Ok(Some(parts)) => {
                        quiet = false;
                        if !is_attached && pieces.is_stalled().await {
                            for reading in &mut readings {
                                reading.reader.detach();
                            }
                        }
                        pieces.send(index, epoch, parts).await?;
                    }
                    Ok(None) if reading.live => {}
                    Ok(None) => {
                        reading.finished = true;
                        pieces.end(index, epoch, None).await?;
                    }
                    Err(error) => {
                        reading.finished = true;
                        pieces.end(index, epoch, Some(unreadable(&error))).await?;
                    }
                }
            }
            readings.retain(|reading| !reading.finished);
            if quiet {
                tokio::select! {
                    () = sleep(pause) => {}
                    () = pieces.0.closed() => return Err(Disconnected),
                }
                pause = POLL_INTERVAL_RANGE.after(pause);
            } else {
                pause = POLL_INTERVAL_RANGE.first;
            }
            if quiet || last_check.elapsed() >= EXIT_CHECK_INTERVAL {
                last_check = Instant::now();
                live = match self.running(job).await {
                    Ok((live, _)) => live,
                    Err(error) => return Ok(Err(error)),
                };
                for reading in &mut readings {
                    // The remaining output of an exited task is still read to the end.
                    reading.live &= live.get(&reading.index) == Some(&reading.epoch);
                }
            }
        }
        Ok(Ok(()))
    }

    /// Opens a task's output. `None` if this node has none.
    async fn begin(
        &self,
        query: &LogQuery,
        LogRange(index, epoch, from): LogRange,
        live: &SortedMap<u32, Epoch>,
    ) -> Result<Option<Reading>, ApiError> {
        let task = TaskId {
            job: query.job,
            index,
        };
        let running = live.get(&index).copied();
        let epoch = match (epoch, running) {
            (0, Some(running)) => running,
            (0, None) => match self.list(query.job, placements).await?.remove(&index) {
                Some(latest) => latest,
                None => return Ok(None),
            },
            (epoch, _) => epoch,
        };
        let live = running == Some(epoch);
        let start = start(from, query.tail);
        let dir = self.logs.dir();
        let reader = if live {
            LogReader::attach(dir, task, epoch, start).await
        } else {
            LogReader::read(dir, task, epoch, start).await
        };
        let reader = reader.and_then(|reader| skip_older(reader, query, from));
        let reader = reader.map_err(|error| unreadable(&error))?;
        if !live && reader.is_missing() {
            return Ok(None);
        }
        Ok(Some(Reading {
            index,
            epoch,
            reader,
            live,
            finished: false,
        }))
    }

    /// The epochs of a job's unfinished tasks on this node, and whether the job is attached, so that no output may be
    /// skipped.
    async fn running(&self, job: JobId) -> Result<(SortedMap<u32, Epoch>, bool), ApiError> {
        self.read(move |engine| {
            let held = engine.held();
            let live = held.filter(|held| held.task.job == job && held.ended.is_none());
            let live = live.map(|held| (held.task.index, held.epoch)).collect();
            let spec = engine.hosted().find(|hosted| hosted.job == job);
            let spec = spec.and_then(|hosted| hosted.spec);
            (live, spec.is_some_and(|spec| spec.attached))
        })
        .await
    }

    /// Lists a job's logs on a blocking thread.
    async fn list<T: Send + 'static>(
        &self,
        job: JobId,
        list: fn(&Path, JobId) -> Result<T, LogError>,
    ) -> Result<T, ApiError> {
        let dir = self.logs.dir().to_owned();
        let found = starling_spawn::spawn_blocking(move || list(&dir, job)).await;
        let found = found.map_err(|error| ApiError::internal(error.to_string()))?;
        found.map_err(|error| unreadable(&error))
    }

    /// The error for a task whose output was deleted.
    fn removed(&self, job: JobId, index: u32) -> Option<ApiError> {
        let task = TaskId { job, index };
        self.logs.is_removed(task).then(|| {
            let (bytes, tasks) = self.logs.bounds();
            let mib = bytes >> 20;
            ApiError::new(
                codes::GONE,
                format!("the output of task {task} has been deleted"),
            )
            .with_remedy(format!(
                "its node retains the output of the last {tasks} tasks, up to {mib} MiB; raise the limits with \
                 `starling up --output-tasks` and `--output-total`"
            ))
        })
    }
}

impl Pieces {
    async fn emit(&self, entry: LogEntry) -> Result<(), Disconnected> {
        self.0.send(Ok(entry)).await.map_err(|_| Disconnected)
    }

    async fn send(&self, index: u32, epoch: Epoch, parts: Parts) -> Result<(), Disconnected> {
        for (piece, written_at_ms) in parts {
            let stream = match piece.stream {
                Stream::Out => LogStream::Out,
                Stream::Err => LogStream::Err,
            };
            let mut entry = LogEntry::from(TaskLog {
                index,
                epoch,
                chunk: LogChunk::new(stream, &piece.bytes).at(piece.at),
                end: false,
                problem: None,
            });
            entry.written_at_ms = written_at_ms;
            self.emit(entry).await?;
        }
        Ok(())
    }

    /// Sends the offsets at which reading starts, as empty chunks.
    async fn begin(&self, reading: &Reading) -> Result<(), Disconnected> {
        let empty = |(stream, at)| {
            let bytes = Vec::new();
            (Piece { stream, at, bytes }, None)
        };
        let parts = reading.reader.places().map(empty).collect();
        self.send(reading.index, reading.epoch, parts).await
    }

    async fn end(
        &self,
        index: u32,
        epoch: Epoch,
        problem: Option<ApiError>,
    ) -> Result<(), Disconnected> {
        self.emit(TaskLog::end(index, epoch, problem).into()).await
    }

    /// Waits for buffer space. Returns true on timeout.
    async fn is_stalled(&self) -> bool {
        timeout(STALL_TIMEOUT, self.0.reserve()).await.is_err()
    }
}

/// Applies the query's `since_ms`, unless the client resumes at known offsets.
fn skip_older(
    mut reader: LogReader,
    query: &LogQuery,
    from: Option<[u64; 2]>,
) -> Result<LogReader, LogError> {
    if let (Some(since_ms), None) = (query.since_ms, from) {
        reader.skip_before(since_ms)?;
    }
    Ok(reader)
}

fn next_parts(
    reader: &mut LogReader,
    follow: bool,
    query: &LogQuery,
) -> Result<Option<Parts>, LogError> {
    match reader.piece_now(follow)? {
        Some(piece) if query.timestamps => reader.split_by_time(piece).map(Some),
        piece => Ok(piece.map(|piece| vec![(piece, None)])),
    }
}

fn start(from: Option<[u64; 2]>, tail: Option<u64>) -> Start {
    match (from, tail) {
        (Some(places), _) => Start::At(places),
        (None, Some(lines)) => Start::Lines(lines),
        (None, None) => Start::First,
    }
}

fn unreadable(error: &LogError) -> ApiError {
    ApiError::internal(starling_api::text::report(error))
}
