//! This node's history of events and placement decisions, stored as JSON lines. The oldest file is deleted when the
//! size limit is reached. A separate thread writes the files, so a slow disk blocks nothing. If it falls behind by
//! [`QUEUE_CAPACITY`] records, further records are dropped and a warning is logged.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use starling_api::{CandidateView, Event, EventKind, HistoryLine, TaskState, VerdictView, WhyView};
use tokio::sync::oneshot;

/// Capacity of the writer's queue, in records.
const QUEUE_CAPACITY: usize = 8_192;
/// The writer flushes after this long without a new record.
const FLUSH_DELAY: Duration = Duration::from_secs(5);
/// Maximum number of files.
const FILES: u64 = 8;
/// Maximum number of history lines returned for a task.
const MAX_TASK_LINES: usize = 50;

/// A stored event, with its wall-clock time.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Record {
    pub event: Event,
    /// The task's state after the event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) state: Option<TaskState>,
    /// The placement decision. Tasks placed in one batch share it, and it is stored only with the first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) why: Option<Box<WhyView>>,
}

enum WriterRequest {
    Append(Box<Record>),
    Flush(oneshot::Sender<()>),
}

/// A node's history. Cheap to clone. Disabled if its size limit is zero.
#[derive(Clone)]
pub struct History {
    dir: Arc<Path>,
    writer: Option<SyncSender<WriterRequest>>,
    lost: Arc<Mutex<u64>>,
}

impl History {
    /// Opens the history in `dir` with a limit of `size` bytes. On failure, logs a warning and disables the history.
    pub fn open(dir: &Path, size: u64) -> Self {
        let mut history = Self {
            dir: dir.into(),
            writer: None,
            lost: Arc::default(),
        };
        if size > 0 {
            match begin(dir, size) {
                Ok(writer) => history.writer = Some(writer),
                Err(error) => {
                    tracing::warn!(%error, "cannot open {}; event history is disabled", dir.display())
                }
            }
        }
        history
    }

    /// Queues a record for writing. Drops it if the queue is full.
    pub(crate) fn append_record(&self, record: Record) {
        let Some(writer) = &self.writer else {
            return;
        };
        let mut lost = self.lost.lock();
        match writer.try_send(WriterRequest::Append(Box::new(record))) {
            Ok(()) if *lost > 0 => {
                tracing::warn!(
                    events = *lost,
                    "the disk was too slow; events were dropped from the history"
                );
                *lost = 0;
            }
            Ok(()) => {}
            Err(TrySendError::Full(_) | TrySendError::Disconnected(_)) => *lost += 1,
        }
    }

    pub(crate) const fn is_enabled(&self) -> bool {
        self.writer.is_some()
    }

    /// Waits until all queued records can be read.
    pub async fn flush(&self) {
        let Some(writer) = self.writer.clone() else {
            return;
        };
        let (done, written) = oneshot::channel();
        // Sending blocks while the queue is full.
        let sent = starling_spawn::spawn_blocking(move || writer.send(WriterRequest::Flush(done)));
        if matches!(sent.await, Ok(Ok(()))) {
            let _ = written.await;
        }
    }

    /// The files, oldest first. Callers read them one at a time to bound memory use.
    pub fn files(&self) -> Vec<PathBuf> {
        if self.writer.is_none() {
            return Vec::new();
        }
        numbered(&self.dir)
            .into_iter()
            .map(|(_, path)| path)
            .collect()
    }

    /// Up to `most` of the latest events, oldest first.
    pub(crate) fn last(&self, most: usize) -> VecDeque<Event> {
        let mut last = VecDeque::new();
        for path in self.files().iter().rev() {
            // Decode only the lines that are returned.
            let mut tail = VecDeque::new();
            for line in lines(path) {
                if tail.len() == most - last.len() {
                    tail.pop_front();
                }
                tail.push_back(line);
            }
            let records = tail.iter().filter_map(|line| decode(line));
            let mut events: VecDeque<Event> = records.map(|record| record.event).collect();
            events.append(&mut last);
            last = events;
            if last.len() >= most {
                break;
            }
        }
        last
    }

    /// Explains a task's placement as of `at_ms` (milliseconds since 1970). `None` if the history has no record of it.
    pub fn why(&self, task: &str, at_ms: u64) -> Option<WhyView> {
        let job = task.split_once('.').map_or(task, |(job, _)| job);
        let mut records = TaskRecords::default();
        for path in self.files().iter().rev() {
            let mut of_job: Vec<Record> = read(path, |line| line.contains(job)).collect();
            of_job.retain(|record| record.event.at_ms <= at_ms);
            for record in of_job.into_iter().rev() {
                records.take(record, task, job);
            }
            if records.is_complete() {
                break;
            }
        }
        records.into_view(task)
    }
}

fn begin(dir: &Path, size: u64) -> io::Result<SyncSender<WriterRequest>> {
    // Other users of this machine must not see which jobs run here.
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)?;
    let (writer, requests) = sync_channel(QUEUE_CAPACITY);
    let files = Files::open(dir, size)?;
    std::thread::Builder::new()
        .name("history".to_owned())
        .spawn(move || write(files, &requests))?;
    Ok(writer)
}

/// A task's records, collected from newest to oldest.
#[derive(Default)]
struct TaskRecords {
    state: Option<TaskState>,
    /// The latest event in which the task was placed or reported as waiting.
    placed: Option<Event>,
    why: Option<Box<WhyView>>,
    history: VecDeque<HistoryLine>,
}

impl TaskRecords {
    fn take(&mut self, record: Record, task: &str, job: &str) {
        let event = record.event;
        if event.task.as_deref() == Some(task) {
            self.state = self.state.or(record.state);
            if self.history.len() < MAX_TASK_LINES {
                self.history.push_front(HistoryLine {
                    at_ms: event.at_ms,
                    text: event.message.clone(),
                });
            }
            let decides = matches!(event.kind, EventKind::TaskPlaced | EventKind::TaskWaiting);
            if decides && self.placed.is_none() {
                self.placed = Some(event);
            }
        }
        let of_job = |why: &WhyView| why.task.split_once('.').map(|(of, _)| of) == Some(job);
        if self.placed.is_some() && self.why.is_none() {
            self.why = record.why.filter(|why| of_job(why));
        }
    }

    const fn is_complete(&self) -> bool {
        self.placed.is_some() && self.why.is_some()
    }

    fn into_view(self, task: &str) -> Option<WhyView> {
        let placed = self.placed?;
        let mut why = *self.why?;
        if why.task != task {
            let chosen = placed
                .subject
                .filter(|_| placed.kind == EventKind::TaskPlaced);
            for candidate in &mut why.candidates {
                let is_chosen = chosen
                    .as_ref()
                    .is_some_and(|node| node.id == candidate.node.id);
                set_chosen(candidate, is_chosen);
            }
        }
        task.clone_into(&mut why.task);
        why.state = self.state.unwrap_or(why.state);
        // These fields describe the first task of the batch.
        (why.waits_for, why.promise) = (None, None);
        (why.ran_ms, why.unit_seconds) = (None, None);
        why.history = self.history.into();
        Some(why)
    }
}

/// Adapts a batch's shared decision to one task: only that task's node counts as chosen.
fn set_chosen(candidate: &mut CandidateView, is_chosen: bool) {
    if is_chosen {
        (candidate.verdict, candidate.reason) = (VerdictView::Chosen, None);
    } else if candidate.verdict == VerdictView::Chosen {
        candidate.verdict = VerdictView::Outranked;
        candidate.reason = Some("chosen for other tasks of the batch".to_owned());
    }
}

/// Decodes the lines of a file that pass the filter.
pub fn read(path: &Path, filter: impl Fn(&str) -> bool) -> impl Iterator<Item = Record> {
    lines(path).filter_map(move |line| filter(&line).then(|| decode(&line))?)
}

fn lines(path: &Path) -> impl Iterator<Item = String> {
    let files = File::open(path).into_iter();
    let lines = files.flat_map(|file| BufReader::new(file).split(b'\n').map_while(Result::ok));
    let lines = lines.filter_map(|line| String::from_utf8(line).ok());
    lines.filter(|line| !line.is_empty())
}

/// Returns `None` for a line that a crash truncated or a newer version wrote.
fn decode(line: &str) -> Option<Record> {
    serde_json::from_str(line).ok()
}

/// The history's files, sorted by number.
fn numbered(dir: &Path) -> Vec<(u64, PathBuf)> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut files: Vec<(u64, PathBuf)> = entries
        .filter_map(|entry| {
            let path = entry.path();
            let number = path.file_name()?.to_str()?.strip_suffix(".jsonl")?;
            Some((number.parse().ok()?, path))
        })
        .collect();
    files.sort();
    files
}

/// Appends to the newest file and rotates the files.
struct Files {
    dir: PathBuf,
    /// Maximum size of one file in bytes.
    most: u64,
    last: BufWriter<File>,
    number: u64,
    length: u64,
}

impl Files {
    fn open(dir: &Path, size: u64) -> io::Result<Self> {
        let number = numbered(dir).last().map_or(1, |(number, _)| *number);
        let (last, length) = append(dir, number)?;
        let mut files = Self {
            dir: dir.to_owned(),
            most: (size / FILES).max(1),
            last,
            number,
            length,
        };
        // Terminate a line that a crash truncated, so that it does not corrupt the next one.
        if length > 0 {
            files.last.write_all(b"\n")?;
        }
        Ok(files)
    }

    fn append_record(&mut self, record: &Record) -> io::Result<()> {
        let mut line = serde_json::to_vec(record)?;
        line.push(b'\n');
        let length = u64::try_from(line.len()).unwrap_or(u64::MAX);
        if self.length > 0 && self.length.saturating_add(length) > self.most {
            self.last.flush()?;
            (self.last, self.length) = append(&self.dir, self.number + 1)?;
            self.number += 1;
            for (number, path) in numbered(&self.dir) {
                if number + FILES <= self.number {
                    fs::remove_file(path)?;
                }
            }
        }
        self.length += length;
        self.last.write_all(&line)
    }
}

fn append(dir: &Path, number: u64) -> io::Result<(BufWriter<File>, u64)> {
    let path = dir.join(format!("{number:08}.jsonl"));
    let file = File::options().create(true).append(true).open(path)?;
    let length = file.metadata()?.len();
    Ok((BufWriter::new(file), length))
}

/// Writes records until all senders are dropped.
fn write(mut files: Files, requests: &Receiver<WriterRequest>) {
    let mut warned = false;
    let mut check = |result: io::Result<()>| match result {
        Ok(()) => warned = false,
        Err(error) if !warned => {
            warned = true;
            tracing::warn!(%error, "cannot write events to disk");
        }
        Err(_) => {}
    };
    let mut is_dirty = false;
    loop {
        let request = if is_dirty {
            requests.recv_timeout(FLUSH_DELAY)
        } else {
            requests.recv().map_err(|_| RecvTimeoutError::Disconnected)
        };
        match request {
            Ok(WriterRequest::Append(record)) => {
                check(files.append_record(&record));
                is_dirty = true;
            }
            Ok(WriterRequest::Flush(done)) => {
                check(files.last.flush());
                is_dirty = false;
                let _ = done.send(());
            }
            Err(RecvTimeoutError::Timeout) => {
                check(files.last.flush());
                is_dirty = false;
            }
            Err(RecvTimeoutError::Disconnected) => return check(files.last.flush()),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use starling_fixtures::samples::{node_ref, why};

    use super::*;

    fn record(at_ms: u64, kind: EventKind, task: &str) -> Record {
        Record {
            event: Event {
                seq: at_ms,
                at_ms,
                node: node_ref(),
                kind,
                job: task.split_once('.').map(|(job, _)| job.to_owned()),
                task: Some(task.to_owned()),
                subject: Some(node_ref()),
                message: format!("{task}: {kind}"),
            },
            state: Some(TaskState::Running),
            why: None,
        }
    }

    #[tokio::test]
    async fn rotation_deletes_the_oldest_file_and_preserves_order() {
        let dir = tempfile::tempdir().unwrap();
        for life in 0..2 {
            let history = History::open(dir.path(), 64 << 10);
            for at in 0..1_000 {
                history.append_record(record(life * 1_000 + at, EventKind::TaskStarted, "abc.0"));
            }
            history.flush().await;
        }
        // A crash in the middle of a line loses only that line.
        let path = dir.path().join("00000099.jsonl");
        fs::write(&path, "{\"event\":{\"se").unwrap();
        let history = History::open(dir.path(), 64 << 10);
        history.append_record(record(2_000, EventKind::TaskEnded, "abc.0"));
        history.flush().await;
        let last: Vec<u64> = history.last(5).iter().map(|event| event.at_ms).collect();
        assert_eq!(last, [1_996, 1_997, 1_998, 1_999, 2_000]);
        let size = |path: &PathBuf| fs::metadata(path).unwrap().len();
        let total: u64 = history.files().iter().map(size).sum();
        assert!((32 << 10..=72 << 10).contains(&total), "{total}");
    }

    #[tokio::test]
    async fn why_returns_the_decision_at_the_given_time() {
        let dir = tempfile::tempdir().unwrap();
        let history = History::open(dir.path(), 1 << 20);
        let mut sample = why();
        for candidate in &mut sample.candidates {
            candidate.node.id.clone_from(&candidate.node.name);
        }
        let job = sample.task.split_once('.').unwrap().0.to_owned();
        let (first, second) = (sample.task.clone(), format!("{job}.77"));
        let mut placed = record(10, EventKind::TaskPlaced, &first);
        placed.why = Some(Box::new(sample.clone()));
        history.append_record(placed);
        let mut other = record(11, EventKind::TaskPlaced, &second);
        other.event.subject = Some(sample.candidates[1].node.clone());
        history.append_record(other);
        history.append_record(record(20, EventKind::TaskStarted, &second));
        history.flush().await;
        assert_eq!(history.why(&first, 9), None);
        assert_eq!(history.why("other.0", 99), None);
        let then = history.why(&second, 15).unwrap();
        assert_eq!((&then.task, then.history.len()), (&second, 1));
        let chosen = |why: &WhyView| {
            let mut all = why.candidates.iter();
            all.position(|candidate| candidate.verdict == VerdictView::Chosen)
        };
        assert_eq!(chosen(&then), Some(1));
        assert_eq!(chosen(&history.why(&first, 99).unwrap()), chosen(&sample));
        assert_eq!(history.why(&second, 99).unwrap().history.len(), 2);
    }

    #[tokio::test]
    async fn a_size_of_zero_disables_the_history() {
        let dir = tempfile::tempdir().unwrap();
        let history = History::open(&dir.path().join("history"), 0);
        history.append_record(record(1, EventKind::TaskStarted, "abc.0"));
        history.flush().await;
        assert!(history.last(9).is_empty() && !dir.path().join("history").exists());
    }
}
