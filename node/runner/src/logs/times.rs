//! Records when a stream's output was written. An index file beside the stream holds *marks* of a stream offset and a
//! time. The bytes from one mark to the next were written within [`RESOLUTION_MS`] of the first mark's time. A mark is
//! stored before its bytes, and only when there is output. Bytes before the first mark have no known time.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use starling_replace::{Durability, replace};

use super::{Piece, extent};
use crate::paths;

/// Minimum time between two marks, in milliseconds.
const RESOLUTION_MS: u64 = 100;
/// Size of a mark: two little-endian 64-bit numbers.
const MARK_SIZE: usize = 16;
/// Minimum and maximum number of marks at which an index is full. In between, it is a quarter of the stream's size limit.
const CAPACITY_RANGE: (u64, u64) = (64, 1 << 17);

/// The time at which the bytes from a stream offset were written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Mark {
    offset: u64,
    /// Milliseconds since 1970.
    at_ms: u64,
}

/// Appends to the index of a stream. The file is not kept open, because a runner holds thousands of streams.
#[derive(Debug, Default)]
pub(super) struct TimeWriter {
    /// Time of the last mark.
    last_ms: Option<u64>,
}

impl TimeWriter {
    /// Whether output written at `at_ms` needs a new mark. That includes the time after the clock was set back.
    pub(super) fn is_due(&self, at_ms: u64) -> bool {
        self.last_ms
            .is_none_or(|last| !(last..last.saturating_add(RESOLUTION_MS)).contains(&at_ms))
    }

    /// Adds a mark to the index of the stream `log`, whose size limit is `limit`. A full index loses its oldest quarter.
    pub(super) fn mark(
        &mut self,
        log: &Path,
        offset: u64,
        at_ms: u64,
        limit: u64,
    ) -> io::Result<()> {
        let path = paths::times(log);
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false);
        let index = Index::new(options.open(&path)?)?;
        let mark = [offset.to_le_bytes(), at_ms.to_le_bytes()].concat();
        let capacity = (limit / 4 / MARK_SIZE as u64).clamp(CAPACITY_RANGE.0, CAPACITY_RANGE.1);
        if index.count < capacity {
            // This overwrites an incomplete mark that a full disk left behind.
            index
                .file
                .write_all_at(&mark, index.count * MARK_SIZE as u64)?;
        } else {
            let mut newest = index.bytes(index.count - capacity / 4 * 3, index.count)?;
            newest.extend(mark);
            replace(&path, &newest, Durability::Cached)?;
        }
        self.last_ms = Some(at_ms);
        Ok(())
    }
}

/// An open index file.
struct Index {
    file: File,
    count: u64,
}

impl Index {
    fn new(file: File) -> io::Result<Self> {
        let count = file.metadata()?.len() / MARK_SIZE as u64;
        Ok(Self { file, count })
    }

    /// Opens the index of the stream `log`. Older versions wrote none.
    fn open(log: &Path) -> io::Result<Option<Self>> {
        extent::open(&paths::times(log))?.map(Self::new).transpose()
    }

    /// The marks at the positions `from..to`, encoded. At most the capacity of an index is read.
    fn bytes(&self, from: u64, to: u64) -> io::Result<Vec<u8>> {
        let count = to.saturating_sub(from).min(CAPACITY_RANGE.1);
        let mut bytes = vec![0; usize::try_from(count).unwrap_or(0) * MARK_SIZE];
        self.file
            .read_exact_at(&mut bytes, from * MARK_SIZE as u64)?;
        Ok(bytes)
    }

    fn marks(&self, from: u64, to: u64) -> io::Result<Vec<Mark>> {
        let bytes = self.bytes(from, to)?;
        let mark = |bytes: &[u8; MARK_SIZE]| {
            Some(Mark {
                offset: u64::from_le_bytes(*bytes.first_chunk()?),
                at_ms: u64::from_le_bytes(*bytes.last_chunk()?),
            })
        };
        Ok(bytes.as_chunks().0.iter().filter_map(mark).collect())
    }

    /// The number of marks at or before a stream offset.
    fn count_until(&self, offset: u64) -> io::Result<u64> {
        let (mut low, mut high) = (0, self.count);
        while low < high {
            let middle = low.midpoint(high);
            let mark = self.marks(middle, middle + 1)?.pop();
            if mark.is_some_and(|mark| mark.offset <= offset) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Ok(low)
    }
}

/// The offset from which the stream `log` may have been written at or after `since_ms`. `None` if all of it is older.
pub(super) fn offset_since(log: &Path, since_ms: u64) -> io::Result<Option<u64>> {
    let marks = match Index::open(log)? {
        Some(index) => index.marks(0, index.count)?,
        None => Vec::new(),
    };
    if marks.is_empty() {
        let modified = fs::metadata(log).and_then(|meta| meta.modified());
        let is_older = modified.is_ok_and(|at| crate::clock::unix_ms(at) < since_ms);
        return Ok((!is_older).then_some(0));
    }
    // Times need not increase, so the search starts at the end.
    Ok(match marks.iter().rposition(|mark| mark.at_ms < since_ms) {
        Some(older) => marks.get(older + 1).map(|mark| mark.offset),
        None => Some(0),
    })
}

/// Splits a piece of the stream `log` at its marks. Returns the parts with their times.
pub(super) fn split(log: &Path, mut piece: Piece) -> io::Result<Vec<(Piece, Option<u64>)>> {
    let mut parts = Vec::new();
    if let Some(last) = (piece.bytes.len() as u64).checked_sub(1)
        && let Some(index) = Index::open(log)?
    {
        let from = index.count_until(piece.at)?.saturating_sub(1);
        for mark in index
            .marks(from, index.count_until(piece.at + last)?)?
            .iter()
            .rev()
        {
            let at = mark.offset.max(piece.at);
            let length = usize::try_from(at - piece.at).unwrap_or(usize::MAX);
            if length < piece.bytes.len() {
                let (stream, bytes) = (piece.stream, piece.bytes.split_off(length));
                parts.push((Piece { stream, at, bytes }, Some(mark.at_ms)));
            }
        }
    }
    if parts.is_empty() || !piece.bytes.is_empty() {
        parts.push((piece, None));
    }
    parts.reverse();
    Ok(parts)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use starling_wire::{JobId, TaskId};

    use super::*;
    use crate::logs::file::{Bound, LogFile, LogLocation};
    use crate::logs::{LogReader, Start};

    const TASK: TaskId = TaskId {
        job: JobId(5),
        index: 0,
    };
    const LIMIT: u64 = 8192;

    fn location(root: &Path) -> LogLocation<'_> {
        LogLocation {
            root,
            key: (TASK, 1),
            is_error: false,
        }
    }

    /// Appends texts with their times, as a writer does after a daemon restart.
    fn write(root: &Path, writes: &[(u64, &str)]) {
        let mut file = LogFile::resume(location(root)).unwrap();
        let bound = Bound {
            limit: LIMIT,
            attached: false,
            exited: false,
        };
        for (at_ms, text) in writes {
            let stored = file.store_at(text.as_bytes(), *at_ms, bound, location(root));
            assert!(stored.problem.is_none());
        }
    }

    /// The output since a time, with each part as `TIME:TEXT`.
    async fn read(root: &Path, start: Start, since_ms: u64) -> String {
        let mut reader = LogReader::read(root, TASK, 1, start).await.unwrap();
        reader.skip_before(since_ms).unwrap();
        let mut text = String::new();
        while let Some(piece) = reader.piece_now(false).unwrap() {
            for (part, at_ms) in reader.split_by_time(piece).unwrap() {
                text += &at_ms.map_or_else(|| "?:".to_owned(), |at_ms| format!("{at_ms}:"));
                text += std::str::from_utf8(&part.bytes).unwrap();
            }
        }
        text
    }

    #[tokio::test]
    async fn output_is_split_and_selected_by_time() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        write(root, &[(1000, "a\n"), (1099, "b\n"), (1100, "c\nd")]);
        write(root, &[(5000, "d\ne\n"), (6000, "f\n")]);
        for (start, since_ms, expected) in [
            (Start::First, 0, "1000:a\nb\n1100:c\nd5000:d\ne\n6000:f\n"),
            (Start::First, 1100, "1100:c\nd5000:d\ne\n6000:f\n"),
            // A line has the time of its first byte.
            (Start::First, 1101, "5000:e\n6000:f\n"),
            (Start::First, 6001, ""),
            (Start::Lines(1), 1100, "6000:f\n"),
            (Start::Lines(5), 0, "1000:b\n1100:c\nd5000:d\ne\n6000:f\n"),
            (Start::Lines(5), 6000, "6000:f\n"),
        ] {
            assert_eq!(read(root, start, since_ms).await, expected, "{since_ms}");
        }
    }

    #[tokio::test]
    async fn output_of_an_older_version_has_no_time() {
        let dir = tempfile::tempdir().unwrap();
        let (root, path) = (dir.path(), location(dir.path()).path());
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, "old\n").unwrap();
        assert_eq!(read(root, Start::First, 1000).await, "?:old\n");
        // The file's modification time still excludes it.
        assert_eq!(read(root, Start::First, u64::MAX).await, "");
        write(root, &[(2000, "new\n")]);
        assert_eq!(read(root, Start::First, 1000).await, "?:old\n2000:new\n");
        assert_eq!(read(root, Start::First, 2001).await, "");
    }

    #[tokio::test]
    async fn the_index_is_bounded_and_spans_rotations() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        let writes: Vec<_> = (0..3000).map(|step| (step * 100, "1234567\n")).collect();
        write(root, &writes);
        let index = fs::metadata(paths::times(&location(root).path())).unwrap();
        assert!(index.len() <= LIMIT / 4);
        let last = read(root, Start::First, 299_800).await;
        assert_eq!(last, "299800:1234567\n299900:1234567\n");
        assert!(read(root, Start::First, 0).await.starts_with("?:1234567\n"));
    }
}
