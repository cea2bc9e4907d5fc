//! The lines that the receiver does not have yet.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_exec::logs::Stream;
use starling_sorted::SortedMap;
use starling_wire::{JobSpec, TaskId};
use tokio::time::Instant;

use super::Key;
use super::receiver::Rejection;

/// Size from which the queue is full, in bytes.
pub(super) const CAPACITY: usize = 8 << 20;
/// Memory of a line besides its text, in bytes.
const OVERHEAD: usize = 128;
/// Maximum size of a batch, in bytes.
const MAX_BATCH: usize = 512 << 10;
/// Time without progress after which `status` reports the receiver.
pub(super) const STALL_TIME: Duration = Duration::from_secs(5);
/// How long `status` reports a loss.
const LOSS_TTL: Duration = Duration::from_mins(10);

/// The names with which a task's lines are labelled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Origin {
    pub(super) project: String,
    pub(super) job: String,
}

impl Origin {
    pub(super) fn of(task: TaskId, spec: &JobSpec) -> Self {
        let job = if spec.name.is_empty() {
            task.job.to_string()
        } else {
            spec.name.clone()
        };
        Self {
            project: spec.project.clone(),
            job,
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Line {
    pub(super) key: Key,
    pub(super) origin: Arc<Origin>,
    pub(super) stream: Stream,
    /// The offset of its first byte in the stream.
    pub(super) offset: u64,
    /// The time of writing, in milliseconds since 1970.
    pub(super) at_ms: u64,
    pub(super) text: String,
}

impl Line {
    const fn size(&self) -> usize {
        self.text.len() + OVERHEAD
    }
}

/// Counts since the daemon's start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    pub shipped_lines: u64,
    /// Lines that the receiver refused.
    pub dropped_lines: u64,
    /// Output that was deleted from its file before it was read.
    pub missed_bytes: u64,
    /// Finished tasks whose output was given up, because too many were waiting.
    pub skipped_tasks: u64,
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    lines: VecDeque<Line>,
    bytes: usize,
    /// When the first line was first sent.
    sending_since: Option<Instant>,
    /// The cause of the last attempt's failure.
    error: Option<String>,
    last_loss: Option<Instant>,
    pub(super) totals: Totals,
}

impl Queue {
    pub(super) fn is_stalled(&self, now: Instant) -> bool {
        self.sending_since
            .is_some_and(|since| now >= since + STALL_TIME)
    }

    /// Whether further output should stay in its files for now.
    pub(super) const fn is_full(&self) -> bool {
        self.bytes >= CAPACITY
    }

    /// Adds the lines of one chunk.
    pub(super) fn extend(&mut self, lines: Vec<Line>, missed_bytes: u64, now: Instant) {
        if missed_bytes > 0 {
            self.last_loss = Some(now);
        }
        self.totals.missed_bytes += missed_bytes;
        self.bytes += lines.iter().map(Line::size).sum::<usize>();
        self.lines.extend(lines);
    }

    pub(super) const fn skip_task(&mut self, now: Instant) {
        self.totals.skipped_tasks += 1;
        self.last_loss = Some(now);
    }

    /// The lines to send next. They stay in the queue.
    pub(super) fn batch(&mut self, now: Instant) -> Vec<Line> {
        if !self.lines.is_empty() {
            self.sending_since.get_or_insert(now);
        }
        let mut bytes = 0;
        let fits = |line: &&Line| {
            bytes += line.size();
            bytes <= MAX_BATCH
        };
        self.lines.iter().take_while(fits).cloned().collect()
    }

    fn remove(&mut self, count: usize) {
        self.bytes -= self.lines.drain(..count).map(|it| it.size()).sum::<usize>();
        self.sending_since = None;
    }

    pub(super) fn sent(&mut self, count: usize) {
        self.remove(count);
        self.totals.shipped_lines += count as u64;
        self.error = None;
    }

    /// Removes a batch that the receiver has responded to. It does not report which lines it has rejected.
    pub(super) fn delivered(&mut self, count: usize, rejection: Option<Rejection>, now: Instant) {
        let Some(Rejection { lines, reason }) = rejection else {
            return self.sent(count);
        };
        let rejected = lines.min(count);
        self.sent(count - rejected);
        self.refused(rejected, now);
        self.failed(format!("the collector has rejected lines: {reason}"));
    }

    pub(super) fn refused(&mut self, count: usize, now: Instant) {
        self.remove(count);
        self.totals.dropped_lines += count as u64;
        self.last_loss = Some(now);
    }

    /// Returns whether this is the first failure in a row.
    pub(super) fn failed(&mut self, cause: String) -> bool {
        self.error.replace(cause).is_none()
    }

    /// The offset of the first line of each stream that has any.
    pub(super) fn offsets(&self) -> SortedMap<(Key, Stream), u64> {
        let mut offsets = SortedMap::new();
        for line in &self.lines {
            offsets
                .entry((line.key, line.stream))
                .or_insert(line.offset);
        }
        offsets
    }

    pub(super) fn problem(&self, now: Instant) -> Option<String> {
        let Totals {
            dropped_lines,
            missed_bytes,
            skipped_tasks,
            ..
        } = self.totals;
        let has_lost = self.last_loss.is_some_and(|at| now < at + LOSS_TTL);
        let mut text = match (&self.error, self.is_stalled(now)) {
            (_, false) if !has_lost => return None,
            (Some(error), _) => {
                format!("cannot ship logs: {error}; check `ship_logs` and its receiver")
            }
            (None, true) => {
                "cannot ship logs: no response; check the receiver of `ship_logs`".to_owned()
            }
            (None, false) => "some output was not shipped".to_owned(),
        };
        if has_lost && dropped_lines > 0 {
            text += &format!("; dropped lines: {dropped_lines}");
        }
        if has_lost && skipped_tasks > 0 {
            text += &format!("; skipped tasks: {skipped_tasks}");
        }
        if has_lost && missed_bytes > 0 {
            text += &format!("; {missed_bytes} bytes were deleted unread, so raise `output_limit`");
        }
        Some(text)
    }
}
