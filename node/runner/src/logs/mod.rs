//! Stores and reads task output. Each stream has a current and a rotated file (`NAME.1`). A reader goes from the older
//! to the newer, and detects a rotation by file identity. Following uses polling, which needs no watcher and costs
//! nothing without a follower. An *attached* reader loses no output: unread output is not dropped, and a slow reader
//! blocks the task, as with a pipe.

mod cursor;
mod extent;
pub mod file;
mod node;
mod removed;
pub(crate) mod reserve;
pub(crate) mod retained;
mod times;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{Epoch, JobId, TaskId};

use crate::paths;
use cursor::Cursor;
pub use node::Logs;

/// Poll interval of a followed log.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// An output stream of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stream {
    /// Standard output.
    Out,
    /// Standard error.
    Err,
}

/// Which streams to read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Select {
    /// Standard output only.
    Out,
    /// Standard error only.
    Err,
    /// Both streams. Their relative order is not preserved.
    #[default]
    Both,
}

/// Where reading begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// At the first retained line.
    #[default]
    First,
    /// At the last N lines of each stream.
    Lines(u64),
    /// At these byte offsets of standard output and standard error.
    At([u64; 2]),
}

/// A chunk of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// The stream.
    pub stream: Stream,
    /// The chunk's offset in the stream. Any bytes between the previous chunk and this offset were lost.
    pub at: u64,
    /// The data. Empty if the end of the stream was lost; `at` is then the stream's length.
    pub bytes: Vec<u8>,
}

/// Why a log cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// This node has no log of the task: it wrote nothing, ran elsewhere, or its log was removed by retention.
    #[error("no output of task {0} is stored on this node")]
    None(TaskId),
    /// A file could not be read.
    #[error("cannot read `{}`", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
}

/// Reads the log of one task at one placement.
#[derive(Debug)]
pub struct LogReader {
    epoch: Epoch,
    cursors: Vec<Cursor>,
}

impl LogReader {
    /// Opens a task's log in the runner's directory `dir`. Without `epoch`, the latest placement that has a log is
    /// used. With `epoch`, the log need not exist yet. With `tail`, reading starts that many lines before the end of
    /// each stream.
    pub async fn open(
        dir: &Path,
        task: TaskId,
        epoch: Option<Epoch>,
        select: Select,
        tail: Option<u64>,
    ) -> Result<Self, LogError> {
        let start = tail.map_or(Start::First, Start::Lines);
        let epoch = match epoch {
            Some(epoch) => Some(epoch),
            None => latest(dir, task)?,
        };
        let epoch = epoch.ok_or(LogError::None(task))?;
        Self::begin(dir.to_owned(), (task, epoch), select, start, false).await
    }

    /// Attaches to the log of a running placement. The task blocks rather than have unread output dropped.
    pub async fn attach(
        dir: &Path,
        task: TaskId,
        epoch: Epoch,
        start: Start,
    ) -> Result<Self, LogError> {
        Self::begin(dir.to_owned(), (task, epoch), Select::Both, start, true).await
    }

    /// Opens the log of a placement without attaching, to read the output written so far.
    pub async fn read(
        dir: &Path,
        task: TaskId,
        epoch: Epoch,
        start: Start,
    ) -> Result<Self, LogError> {
        Self::begin(dir.to_owned(), (task, epoch), Select::Both, start, false).await
    }

    /// Like [`LogReader::read`], but omits an incomplete last line.
    pub async fn read_lines(
        dir: &Path,
        task: TaskId,
        epoch: Epoch,
        start: Start,
    ) -> Result<Self, LogError> {
        let mut reader = Self::read(dir, task, epoch, start).await?;
        for cursor in &mut reader.cursors {
            let cut = cursor.end_with_line(start);
            cut.map_err(|source| cursor.error(source))?;
        }
        Ok(reader)
    }

    async fn begin(
        dir: PathBuf,
        key: (TaskId, Epoch),
        select: Select,
        start: Start,
        attached: bool,
    ) -> Result<Self, LogError> {
        let begun = tokio::task::spawn_blocking(move || {
            Self::begin_now(&dir, key, select, start, attached)
        });
        begun.await.unwrap_or(Err(LogError::None(key.0)))
    }

    fn begin_now(
        dir: &Path,
        (task, epoch): (TaskId, Epoch),
        select: Select,
        start: Start,
        attached: bool,
    ) -> Result<Self, LogError> {
        let streams: &[Stream] = match select {
            Select::Out => &[Stream::Out],
            Select::Err => &[Stream::Err],
            Select::Both => &[Stream::Out, Stream::Err],
        };
        let mut cursors = Vec::new();
        for stream in streams {
            let location = file::LogLocation {
                root: dir,
                key: (task, epoch),
                is_error: *stream == Stream::Err,
            };
            let mut cursor = Cursor::new(*stream, location.path(), attached);
            cursor.begin(start).map_err(|source| cursor.error(source))?;
            cursors.push(cursor);
        }
        Ok(Self { epoch, cursors })
    }

    /// Skips the lines that were written before `since_ms`, in milliseconds since 1970. Output without a recorded time
    /// is skipped only if it is certainly older.
    pub fn skip_before(&mut self, since_ms: u64) -> Result<(), LogError> {
        for cursor in &mut self.cursors {
            let skipped = cursor.skip_before(since_ms);
            skipped.map_err(|source| cursor.error(source))?;
        }
        Ok(())
    }

    /// Splits a piece into parts, each with the time of writing in milliseconds since 1970, if that was recorded.
    pub fn split_by_time(&self, piece: Piece) -> Result<Vec<(Piece, Option<u64>)>, LogError> {
        let is_its = |cursor: &&Cursor| cursor.stream() == piece.stream;
        match self.cursors.iter().find(is_its) {
            Some(cursor) => {
                times::split(cursor.path(), piece).map_err(|source| cursor.error(source))
            }
            None => Ok(vec![(piece, None)]),
        }
    }

    /// Whether the log has no files: the task wrote nothing, or they were removed.
    pub fn is_missing(&self) -> bool {
        self.cursors.iter().all(Cursor::is_missing)
    }

    /// Whether a stream ended in the middle of a line when it was opened.
    pub fn is_within_line(&self) -> bool {
        self.cursors.iter().any(Cursor::is_within_line)
    }

    /// Whether the task has written more since the log was opened.
    pub fn has_more(&self) -> bool {
        self.cursors.iter().any(Cursor::has_more)
    }

    /// The reader's offset in each stream.
    pub fn places(&self) -> impl Iterator<Item = (Stream, u64)> {
        self.cursors
            .iter()
            .map(|cursor| (cursor.stream(), cursor.at()))
    }

    /// Stops blocking the task. The reader can still read the output that is retained.
    pub fn detach(&mut self) {
        self.cursors.iter_mut().for_each(Cursor::detach);
    }

    /// The placement whose log this is.
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The next bytes of a stream, at most 64 KiB. Without `follow`, returns `None` at the end of the output that
    /// existed when the log was opened. With `follow`, waits indefinitely for more. Cancel-safe, so a follower can
    /// select between this and the task's exit, and then read the rest without `follow`.
    pub async fn next_chunk(
        &mut self,
        follow: bool,
    ) -> Result<Option<(Stream, Vec<u8>)>, LogError> {
        while let Some(piece) = self.next_piece(follow).await? {
            if !piece.bytes.is_empty() {
                return Ok(Some((piece.stream, piece.bytes)));
            }
        }
        Ok(None)
    }

    /// Like [`LogReader::next_chunk`], with the stream offset, which reveals lost output.
    pub async fn next_piece(&mut self, follow: bool) -> Result<Option<Piece>, LogError> {
        loop {
            if let Some(piece) = self.piece_now(follow)? {
                return Ok(Some(piece));
            }
            if !follow {
                return Ok(None);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Reads on the calling thread. Recent output is in the page cache, and chunks are small.
    pub fn piece_now(&mut self, follow: bool) -> Result<Option<Piece>, LogError> {
        for turn in 0..self.cursors.len() {
            let cursor = &mut self.cursors[turn];
            let read = cursor.read(follow).map_err(|source| cursor.error(source))?;
            if let Some((at, bytes)) = read {
                let stream = cursor.stream();
                // Alternate between the streams.
                self.cursors.rotate_left(turn + 1);
                return Ok(Some(Piece { stream, at, bytes }));
            }
        }
        Ok(None)
    }
}

/// The latest placement of a task that left a log.
fn latest(dir: &Path, task: TaskId) -> Result<Option<Epoch>, LogError> {
    Ok(placements(dir, task.job)?.remove(&task.index))
}

/// The tasks of a job that have a log below `dir`, each with its latest such placement.
pub fn placements(dir: &Path, job: JobId) -> Result<SortedMap<u32, Epoch>, LogError> {
    // Later epochs replace earlier ones.
    let mut latest = SortedMap::new();
    latest.extend(attempts(dir, job)?);
    Ok(latest)
}

/// The task index and epoch of each placement of a job that has a log below `dir`.
pub fn attempts(dir: &Path, job: JobId) -> Result<SortedSet<(u32, Epoch)>, LogError> {
    let path = dir.join(paths::job_logs(job));
    let mut found = SortedSet::new();
    let entries = match fs::read_dir(&path) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(found),
        Err(source) => return Err(LogError::Io { path, source }),
    };
    for entry in entries.flatten() {
        let name = entry.file_name();
        let mut parts = name.to_str().unwrap_or_default().split('.');
        let mut number = || parts.next()?.parse::<u64>().ok();
        let (Some(index), Some(epoch)) = (number(), number()) else {
            continue;
        };
        if let Ok(index) = u32::try_from(index) {
            found.insert((index, epoch));
        }
    }
    Ok(found)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::io::Write;

    fn task() -> TaskId {
        TaskId {
            job: JobId(5),
            index: 3,
        }
    }

    fn write(dir: &Path, epoch: u64, name: &str, text: &str) -> PathBuf {
        let path = dir.join(paths::log(task(), epoch, name));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        path
    }

    async fn rest(reader: &mut LogReader) -> String {
        let mut all = Vec::new();
        while let Some((_, bytes)) = reader.next_chunk(false).await.unwrap() {
            all.extend(bytes);
        }
        String::from_utf8(all).unwrap()
    }

    #[tokio::test]
    async fn tails_count_lines_over_both_files() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), 2, "out.1", "a\nb\nc");
        write(dir.path(), 2, "out", "c\nd\ne");
        write(dir.path(), 1, "out", "old\n");
        let cases = [
            (None, "a\nb\ncc\nd\ne"),
            (Some(0), ""),
            (Some(1), "e"),
            (Some(2), "d\ne"),
            (Some(3), "cc\nd\ne"),
            (Some(4), "b\ncc\nd\ne"),
            (Some(99), "a\nb\ncc\nd\ne"),
        ];
        for (tail, expected) in cases {
            let mut reader = LogReader::open(dir.path(), task(), None, Select::Out, tail)
                .await
                .unwrap();
            assert_eq!(
                (reader.epoch(), rest(&mut reader).await.as_str()),
                (2, expected)
            );
        }
        let other = TaskId {
            job: JobId(6),
            index: 0,
        };
        let none = LogReader::open(dir.path(), other, None, Select::Both, None).await;
        assert!(matches!(none, Err(LogError::None(_))));
    }

    const LIMIT: u64 = 2048;

    /// Writes a task's output to files of 1 KiB.
    struct Writer<'a> {
        dir: &'a Path,
        file: file::LogFile,
        attached: bool,
    }

    impl Writer<'_> {
        /// Writes numbered lines. Returns the number of bytes consumed.
        fn write(&mut self, lines: std::ops::Range<u32>) -> usize {
            let text: String = lines.map(line).collect();
            let location = file::LogLocation {
                root: self.dir,
                key: (task(), 1),
                is_error: false,
            };
            let bound = file::Bound {
                limit: LIMIT,
                attached: self.attached,
                exited: false,
            };
            let kept = self.file.store(text.as_bytes(), bound, location);
            assert!(kept.problem.is_none(), "{kept:?}");
            kept.taken
        }
    }

    /// A line of eight bytes.
    fn line(number: u32) -> String {
        format!("{number:07}\n")
    }

    fn lines(range: std::ops::Range<u32>) -> String {
        range.map(line).collect()
    }

    fn writer(dir: &Path) -> Writer<'_> {
        Writer {
            dir,
            file: file::LogFile::default(),
            attached: false,
        }
    }

    #[tokio::test]
    async fn a_reader_tracks_its_offset_across_rotations() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = writer(dir.path());
        let reader = LogReader::read(dir.path(), task(), 1, Start::First).await;
        let mut reader = reader.unwrap();
        assert_eq!(reader.next_piece(false).await.unwrap(), None);
        // Each round fills one file.
        for round in 0..10 {
            writer.write(round * 128..(round + 1) * 128);
            let piece = reader.piece_now(true).unwrap().unwrap();
            assert_eq!(piece.at, u64::from(round) * 1024);
            let text = String::from_utf8(piece.bytes).unwrap();
            assert_eq!(text, lines(round * 128..(round + 1) * 128));
        }
        assert_eq!(reader.piece_now(true).unwrap(), None);
        // A new reader starts at a line boundary, and its offset shows how much was dropped.
        writer.write(1280..1290);
        let reader = LogReader::read(dir.path(), task(), 1, Start::First).await;
        let piece = reader.unwrap().piece_now(false).unwrap().unwrap();
        assert_eq!(piece.at, 9 * 1024 + 8);
        assert!(piece.bytes.starts_with(line(1153).as_bytes()));
        // A reader can resume at an offset in either file.
        for known in [1200, 1280, 1285, 1290] {
            let start = Start::At([u64::from(known) * 8, 0]);
            let reader = LogReader::read(dir.path(), task(), 1, start).await;
            assert_eq!(rest(&mut reader.unwrap()).await, lines(known..1290));
        }
    }

    #[tokio::test]
    async fn a_writer_waits_for_an_attached_reader_and_loses_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = writer(dir.path());
        // The reader attaches before the first byte.
        let reader = LogReader::attach(dir.path(), task(), 1, Start::First).await;
        let mut reader = reader.unwrap();
        let (mut next, mut text) = (0, String::new());
        while next < 5000 {
            let taken = writer.write(next..next + 100);
            assert_eq!(taken % 8, 0);
            next += u32::try_from(taken / 8).unwrap();
            if taken < 800 {
                // The writer blocks until some output is read.
                assert_eq!(writer.write(next..next + 100), 0);
                let piece = reader.piece_now(true).unwrap().unwrap();
                text.push_str(std::str::from_utf8(&piece.bytes).unwrap());
                while let Some(piece) = reader.piece_now(true).unwrap() {
                    text.push_str(std::str::from_utf8(&piece.bytes).unwrap());
                }
            }
        }
        text.push_str(&rest(&mut reader).await);
        assert!(text == lines(0..next));
        // After the reader detaches, the oldest output is dropped.
        reader.detach();
        assert_eq!(writer.write(next..next + 1000), 8000);
        let piece = reader.piece_now(true).unwrap().unwrap();
        assert!(piece.at > u64::from(next) * 8 && piece.at % 8 == 0);
    }

    #[tokio::test]
    async fn an_attached_task_waits_for_its_reader_to_connect() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = writer(dir.path());
        writer.attached = true;
        assert_eq!(writer.write(0..1000), 2048);
        assert_eq!(writer.write(256..300), 0);
        let reader = LogReader::attach(dir.path(), task(), 1, Start::First).await;
        let mut reader = reader.unwrap();
        assert_eq!(writer.write(256..300), 0);
        assert_eq!(rest(&mut reader).await, lines(0..256));
        assert_eq!(reader.piece_now(true).unwrap(), None);
        assert_eq!(writer.write(256..300), 44 * 8);
    }

    #[tokio::test]
    async fn the_tail_of_a_busy_task_has_the_requested_length() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = writer(dir.path());
        for next in 0..600 {
            writer.write(next..next + 1);
            let reader = LogReader::read(dir.path(), task(), 1, Start::Lines(5)).await;
            let mut reader = reader.unwrap();
            // Before the tail is read, the task writes more than the log retains.
            let kept = writer.file.end();
            if next % 50 == 49 {
                writer.write(0..400);
            }
            let text = rest(&mut reader).await;
            assert_eq!(text.lines().count(), 5.min(next as usize + 1), "{kept}");
            assert!(text.ends_with(&line(next)));
            writer.file = file::LogFile::default();
            fs::remove_dir_all(dir.path().join(paths::LOGS)).unwrap();
            writer.write(0..next + 1);
        }
    }

    #[tokio::test]
    async fn files_without_an_extent_can_be_followed() {
        let dir = tempfile::tempdir().unwrap();
        let reader = LogReader::attach(dir.path(), task(), 1, Start::First).await;
        let mut reader = reader.unwrap();
        for round in 0..5 {
            // Rotate as older runners do, without an extent file.
            let path = dir.path().join(paths::log(task(), 1, "out"));
            if round > 0 {
                fs::rename(&path, paths::rotated(&path)).unwrap();
            }
            let mut file = fs::File::options();
            let mut file = file.append(true).create(true).open(path).unwrap();
            file.write_all(lines(round..round + 1).as_bytes()).unwrap();
            let piece = reader.piece_now(true).unwrap().unwrap();
            assert_eq!(piece.at, u64::from(round) * 8);
            assert_eq!(piece.bytes, line(round).as_bytes());
        }
    }
}
