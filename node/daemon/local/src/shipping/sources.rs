//! Turns the log files of tasks into lines, and saves how far they have been shipped.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use starling_exec::logs::{LogError, LogReader, Piece, Start, Stream};
use starling_replace::{Durability, replace};
use starling_sorted::{SortedMap, SortedSet};
use starling_spawn::spawn_blocking;
use tokio::time::Instant;

use super::queue::{Line, Origin, Queue};
use super::{Key, Settings};

/// Maximum number of passes over all tasks in one call. Each reads one chunk of a task.
const MAX_PASSES: usize = 64;
/// Maximum number of finished tasks that wait for space in the queue.
pub(super) const MAX_WAITING: usize = 10_000;
/// Time after which the start of a line is shipped without its end.
pub(super) const PARTIAL_DELAY: Duration = Duration::from_secs(2);
const STREAMS: [Stream; 2] = [Stream::Out, Stream::Err];

/// A task in the file of offsets.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Saved {
    key: Key,
    origin: Origin,
    offsets: [u64; 2],
}

/// The line that a stream is in.
#[derive(Debug, Default)]
struct Partial {
    offset: u64,
    at_ms: u64,
    bytes: Vec<u8>,
    /// When its last bytes were read.
    read_at: Option<Instant>,
    /// Whether its start has been shipped, and nothing has followed.
    is_overdue: bool,
}

#[derive(Debug)]
struct Source {
    key: Key,
    origin: Arc<Origin>,
    reader: Option<LogReader>,
    partial: [Partial; 2],
    has_ended: bool,
    /// Whether all its lines have left the files.
    is_read: bool,
}

impl Source {
    fn new(key: Key, origin: Origin, offsets: [u64; 2]) -> Self {
        let partial = offsets.map(|offset| Partial {
            offset,
            ..Partial::default()
        });
        Self {
            key,
            origin: Arc::new(origin),
            reader: None,
            partial,
            has_ended: false,
            is_read: false,
        }
    }

    /// Ends the present line after `length` bytes.
    fn cut(&mut self, stream: Stream, length: usize) -> Line {
        let partial = &mut self.partial[usize::from(stream == Stream::Err)];
        let rest = partial.bytes.split_off(length);
        let (offset, bytes) = (partial.offset, std::mem::replace(&mut partial.bytes, rest));
        partial.offset += length as u64;
        let text = bytes
            .strip_suffix(b"\n")
            .map_or(&*bytes, |it| it.strip_suffix(b"\r").unwrap_or(it));
        let text = String::from_utf8_lossy(text).into_owned();
        Line {
            key: self.key,
            origin: Arc::clone(&self.origin),
            stream,
            offset,
            at_ms: partial.at_ms,
            text,
        }
    }

    fn flush(&mut self, stream: Stream) -> Option<Line> {
        let length = self.partial[usize::from(stream == Stream::Err)].bytes.len();
        (length > 0).then(|| self.cut(stream, length))
    }

    /// Ends the present line if the task has stopped in the middle of it.
    fn flush_overdue(&mut self, stream: Stream) -> Option<Line> {
        let partial = &mut self.partial[usize::from(stream == Stream::Err)];
        if partial.bytes.is_empty() || partial.read_at?.elapsed() < PARTIAL_DELAY {
            return None;
        }
        partial.is_overdue = true;
        self.flush(stream)
    }

    /// Adds the lines that a piece completes. Returns the number of bytes that are missing before it.
    fn take(&mut self, piece: &Piece, at_ms: u64, max_line: usize, lines: &mut Vec<Line>) -> u64 {
        let (stream, at) = (piece.stream, usize::from(piece.stream == Stream::Err));
        let missed = piece
            .at
            .saturating_sub(self.partial[at].offset + self.partial[at].bytes.len() as u64);
        if missed > 0 {
            lines.extend(self.flush(stream));
            self.partial[at].offset = piece.at;
        }
        for part in piece.bytes.split_inclusive(|byte| *byte == b'\n') {
            let (partial, is_complete) = (&mut self.partial[at], part.ends_with(b"\n"));
            if partial.bytes.is_empty() {
                partial.at_ms = at_ms;
            }
            if std::mem::take(&mut partial.is_overdue) && matches!(part, b"\n" | b"\r\n") {
                partial.offset += part.len() as u64;
                continue;
            }
            partial.bytes.extend(part);
            partial.read_at = Some(Instant::now());
            while self.partial[at].bytes.len() > max_line + usize::from(is_complete) {
                // A character has up to three continuation bytes.
                let begins = |index: &usize| self.partial[at].bytes[*index] & 0xc0 != 0x80;
                let length = (max_line - 3..=max_line).rfind(begins).unwrap_or(max_line);
                lines.push(self.cut(stream, length));
            }
            if is_complete {
                lines.extend(self.flush(stream));
            }
        }
        missed
    }

    /// Moves one chunk to the queue. Returns whether there was one.
    async fn read(&mut self, settings: &Settings, queue: &Mutex<Queue>) -> Result<bool, LogError> {
        let start = Start::At(
            self.partial
                .each_ref()
                .map(|it| it.offset + it.bytes.len() as u64),
        );
        let mut reader = match self.reader.take() {
            Some(reader) => reader,
            None => LogReader::read(&settings.logs, self.key.0, self.key.1, start).await?,
        };
        let (mut lines, mut missed, piece) = (Vec::new(), 0, reader.piece_now(true)?);
        let has_piece = piece.is_some();
        self.is_read = self.has_ended && !has_piece;
        if let Some(piece) = piece {
            let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
            for (part, at_ms) in reader.split_by_time(piece)? {
                let at_ms = at_ms.unwrap_or_else(|| now.as_secs() * 1_000);
                missed += self.take(&part, at_ms, settings.receiver.max_line(), &mut lines);
            }
        }
        if self.is_read {
            lines.extend(STREAMS.into_iter().filter_map(|it| self.flush(it)));
        } else {
            if !has_piece {
                lines.extend(
                    STREAMS
                        .into_iter()
                        .filter_map(|stream| self.flush_overdue(stream)),
                );
            }
            self.reader = Some(reader);
        }
        queue.lock().extend(lines, missed, Instant::now());
        Ok(has_piece)
    }
}

pub(super) struct Sources<'a> {
    settings: &'a Settings,
    all: SortedMap<Key, Source>,
    saved: Vec<Saved>,
    /// The task that was read last. A full queue must not starve those after it.
    turn: Option<Key>,
}

impl<'a> Sources<'a> {
    /// Without a valid file of offsets, the retained output of the running tasks is shipped.
    pub(super) async fn open(settings: &'a Settings) -> Self {
        let text = tokio::fs::read(&settings.offsets).await.unwrap_or_default();
        let saved: Vec<Saved> = serde_json::from_slice(&text).unwrap_or_default();
        let all = saved
            .iter()
            .map(|it| (it.key, Source::new(it.key, it.origin.clone(), it.offsets)));
        Self {
            settings,
            all: all.collect(),
            saved,
            turn: None,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn add(&mut self, tasks: Vec<(Key, Origin)>) {
        for (key, origin) in tasks {
            self.all
                .entry(key)
                .or_insert_with(|| Source::new(key, origin, [0; 2]));
        }
    }

    pub(super) fn end_all_but(&mut self, held: &SortedSet<Key>) {
        for (key, source) in &mut self.all {
            source.has_ended = !held.contains(key);
        }
    }

    /// Moves new output to the queue. Returns whether more can be moved soon.
    pub(super) async fn read(&mut self, queue: &Mutex<Queue>) -> bool {
        let mut keys: Vec<Key> = self
            .all
            .values()
            .filter(|it| !it.is_read)
            .map(|it| it.key)
            .collect();
        let earlier = keys.partition_point(|it| Some(*it) <= self.turn);
        keys.rotate_left(earlier);
        for _ in 0..MAX_PASSES {
            for key in std::mem::take(&mut keys) {
                let Some(source) = self.all.get_mut(&key) else {
                    continue;
                };
                if queue.lock().is_full() {
                    self.limit_waiting(queue);
                    return !queue.lock().is_stalled(Instant::now());
                }
                self.turn = Some(key);
                match source.read(self.settings, queue).await {
                    Ok(has_more) => keys.extend(has_more.then_some(key)),
                    Err(error) => {
                        // The log of a running task is opened again.
                        source.is_read = source.has_ended;
                        tracing::debug!(%error, "cannot read a log to ship it");
                    }
                }
                tokio::task::yield_now().await;
            }
        }
        !keys.is_empty()
    }

    /// Gives up the finished tasks beyond [`MAX_WAITING`].
    fn limit_waiting(&mut self, queue: &Mutex<Queue>) {
        let waiting = self
            .all
            .values_mut()
            .filter(|source| source.has_ended && !source.is_read);
        for source in waiting.skip(MAX_WAITING) {
            (source.is_read, source.reader) = (true, None);
            queue.lock().skip_task(Instant::now());
        }
    }

    /// Forgets the finished tasks whose lines have left the queue, and writes the offsets of the others if they have changed.
    pub(super) async fn save(&mut self, queue: &Mutex<Queue>) {
        let queued = queue.lock().offsets();
        self.all.retain(|key, it| {
            !it.is_read
                || STREAMS
                    .iter()
                    .any(|stream| queued.contains_key(&(*key, *stream)))
        });
        let saved = self.all.values().map(|it| Saved {
            key: it.key,
            origin: Origin::clone(&it.origin),
            offsets: [0, 1].map(|at| {
                queued
                    .get(&(it.key, STREAMS[at]))
                    .copied()
                    .unwrap_or(it.partial[at].offset)
            }),
        });
        let saved: Vec<_> = saved.collect();
        if saved == self.saved {
            return;
        }
        let path = self.settings.offsets.clone();
        let write = async {
            let bytes = serde_json::to_vec(&saved)?;
            spawn_blocking(move || replace(&path, &bytes, Durability::Cached)).await?
        };
        match write.await {
            Ok(()) => self.saved = saved,
            Err(error) => tracing::debug!(%error, "cannot save the offsets of shipped logs"),
        }
    }
}
