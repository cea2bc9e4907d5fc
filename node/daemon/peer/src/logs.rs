//! Requests for the output of tasks.

use futures::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use starling_api::{ApiError, ItemStream, LogChunk, LogEntry, LogStream, TaskLog, codes};
use starling_net::Net;
use starling_wire::{Epoch, JobId, NodeId, TaskId};

use crate::call;

/// The requested part of a task's output.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LogRange(
    /// The task's index.
    pub u32,
    /// The placement's epoch. 0 selects the running placement, or else the latest with output.
    pub Epoch,
    /// Start offsets in standard output and standard error. With `None`, the query's `tail` applies.
    pub Option<[u64; 2]>,
);

/// A query for the output of a job's tasks.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LogQuery {
    pub job: JobId,
    pub tasks: Vec<LogRange>,
    /// Number of lines to return from the end.
    pub tail: Option<u64>,
    /// Whether to stream until the tasks have exited on the node.
    pub follow: bool,
    /// Skips the lines written before this time, in milliseconds since 1970. Older nodes ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<u64>,
    /// Whether chunks get their time of writing. Older nodes ignore it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub timestamps: bool,
}

/// The attempts of which a node has output.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StoredAttempts {
    /// For each task that has one, its index and the latest epoch within the requested bound.
    pub latest: Vec<(u32, Epoch)>,
    /// The tasks of which retention has deleted output.
    pub removed: Vec<u32>,
}

/// Asks another node for the output of its tasks.
pub async fn open(
    net: &Net,
    node: NodeId,
    query: LogQuery,
) -> Result<ItemStream<LogEntry>, ApiError> {
    let request = call::Output(query.clone());
    let mut logs = super::subscribe(net, node, &request).await?;
    let net = net.clone();
    let understood = async move {
        // The first item shows whether the node understands the request.
        let logs: ItemStream<LogEntry> = match logs.next().await {
            Some(Err(error)) if error.code == codes::BAD_REQUEST => {
                output_of_older(&net, node, query)
            }
            first => Box::pin(stream::iter(first).chain(logs)),
        };
        logs
    };
    Ok(Box::pin(stream::once(understood).flatten()))
}

/// The fallback for older nodes, which need one request per task.
fn output_of_older(net: &Net, node: NodeId, query: LogQuery) -> ItemStream<LogEntry> {
    let (job, tail, follow) = (query.job, query.tail, query.follow);
    let tasks = query.tasks.into_iter();
    let each: Vec<ItemStream<LogEntry>> = tasks
        .map(|LogRange(index, epoch, from)| {
            let request = call::Logs {
                task: TaskId { job, index },
                tail,
                follow,
            };
            let net = net.clone();
            let opened = async move {
                let chunks = super::subscribe(&net, node, &request).await;
                chunks.unwrap_or_else(|error| Box::pin(stream::iter([Err(error)])))
            };
            let chunks = stream::once(opened).flatten();
            let mut at = [0, 0];
            let known = from.unwrap_or_default();
            let mut unread = move |chunk: Result<LogChunk, ApiError>| match chunk {
                Ok(chunk) => {
                    let chunk = unread_part(&chunk, &mut at, known)?;
                    Some(Ok(LogEntry::from(TaskLog {
                        chunk,
                        end: false,
                        ..TaskLog::end(index, epoch, None)
                    })))
                }
                Err(error) => Some(Err(error)),
            };
            let logs = chunks.filter_map(move |chunk| std::future::ready(unread(chunk)));
            let end = stream::iter([Ok(TaskLog::end(index, epoch, None).into())]);
            let logs: ItemStream<LogEntry> = Box::pin(logs.chain(end));
            logs
        })
        .collect();
    if follow {
        Box::pin(stream::select_all(each))
    } else {
        Box::pin(stream::iter(each).flatten())
    }
}

/// The part of a chunk beyond the `known` offsets, if any. Advances the stream offsets in `at`.
fn unread_part(chunk: &LogChunk, at: &mut [u64; 2], known: [u64; 2]) -> Option<LogChunk> {
    let stream = usize::from(chunk.stream == LogStream::Err);
    let bytes = chunk.bytes()?;
    let begin = at[stream];
    at[stream] += bytes.len() as u64;
    let skipped = known[stream].saturating_sub(begin);
    let rest = bytes.get(usize::try_from(skipped).ok()?..)?;
    (!rest.is_empty()).then(|| LogChunk::new(chunk.stream, rest).at(begin + skipped))
}
