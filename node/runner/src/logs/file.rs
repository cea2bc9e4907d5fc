//! Writes one stream of a task's output to disk. The file is created with the first byte. At half the size limit it is
//! rotated to `NAME.1`, replacing the previous one. Output that is still being read is not dropped; the writer waits
//! instead.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::statvfs;

use super::extent::{self, Extent};
use super::times::TimeWriter;
use crate::runner::Key;
use crate::{clock, paths};

/// The minimum size limit of a stream, in bytes.
const MIN_LIMIT: u64 = 1 << 10;
/// Free disk space, in bytes, at which writing resumes after output was lost to a full disk.
const MIN_FREE_SPACE: u64 = 1 << 20;
/// How long the output of an attached task waits for a reader to connect.
const READER_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of bytes in a [`Tail`].
const MAX_TAIL: u64 = 64 << 10;

/// Identifies a log: the root directory, the placement and the stream.
#[derive(Clone, Copy, Debug)]
pub struct LogLocation<'a> {
    pub root: &'a Path,
    pub key: Key,
    /// Standard error, not standard output.
    pub is_error: bool,
}

impl LogLocation<'_> {
    pub(crate) fn path(&self) -> PathBuf {
        let name = if self.is_error { "err" } else { "out" };
        self.root.join(paths::log(self.key.0, self.key.1, name))
    }
}

/// The size limit of a stream, and whether its writer may block.
#[derive(Clone, Copy, Debug)]
pub struct Bound {
    /// Maximum size of both files together, in bytes.
    pub limit: u64,
    /// Whether a client is expected to read all output.
    pub attached: bool,
    /// Whether the task has exited, in which case writes no longer wait.
    pub exited: bool,
}

/// The result of a write.
#[derive(Debug, Default)]
pub struct WriteOutcome {
    /// Number of bytes consumed. The rest must wait for a reader.
    pub taken: usize,
    /// The error that caused output to be lost, if any.
    pub problem: Option<io::Error>,
}

/// The end of a stream.
#[derive(Debug, Default)]
pub struct Tail {
    /// The last bytes.
    pub bytes: Vec<u8>,
    /// The time of the last write, in milliseconds since 1970.
    pub at_ms: u64,
}

impl Tail {
    /// The last `count` bytes of a file.
    fn read(path: &Path, count: u64) -> io::Result<Self> {
        let mut file = File::open(path)?;
        let meta = file.metadata()?;
        file.seek(SeekFrom::Start(meta.len().saturating_sub(count)))?;
        let mut bytes = Vec::new();
        file.take(count).read_to_end(&mut bytes)?;
        let at_ms = clock::unix_ms(meta.modified()?);
        Ok(Self { bytes, at_ms })
    }
}

/// The current and the rotated file of one stream.
#[derive(Debug, Default)]
pub struct LogFile {
    file: Option<File>,
    /// Stream offset of the current file.
    begin: u64,
    /// Bytes in the current file.
    size: u64,
    /// Bytes in the rotated file.
    rotated: u64,
    /// Bytes after the current file that could not be written.
    lost: u64,
    /// When the wait for an absent reader began.
    waits_since: Option<std::time::Instant>,
    gave_up: bool,
    times: TimeWriter,
}

impl LogFile {
    /// Continues with the existing files. Rotated files without an extent, as older versions wrote them, are discarded.
    pub fn resume(location: LogLocation<'_>) -> io::Result<Self> {
        let path = location.path();
        let size = |path: &Path| match fs::metadata(path) {
            Ok(meta) => Ok(meta.len()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
            Err(error) => Err(error),
        };
        let (size, rotated) = (size(&path)?, size(&paths::rotated(&path))?);
        let extent = Extent::read(&path)?;
        if rotated > 0 && extent.is_none() {
            fs::remove_file(paths::rotated(&path))?;
            fs::remove_file(path)?;
            return Ok(Self::default());
        }
        Ok(Self {
            begin: extent.map_or(0, |extent| extent.newer_at),
            size,
            rotated,
            lost: extent.map_or(0, |extent| extent.lost),
            ..Self::default()
        })
    }

    /// Bytes kept on disk.
    pub(crate) const fn kept(&self) -> u64 {
        self.size + self.rotated
    }

    /// The stream's total length so far.
    pub const fn end(&self) -> u64 {
        self.begin + self.size + self.lost
    }

    /// The end of the output that is on disk, since the last gap. A file that cannot be read counts as empty.
    pub fn tail(&self, location: LogLocation<'_>) -> Tail {
        let path = location.path();
        let newer = Tail::read(&path, MAX_TAIL).unwrap_or_default();
        let missing = MAX_TAIL.saturating_sub(self.size);
        let mut older = Tail::read(&paths::rotated(&path), missing).unwrap_or_default();
        let extent = Extent::read(&path).ok().flatten().unwrap_or_default();
        if self.size > 0 && extent.older_at + self.rotated != self.begin {
            older.bytes.clear();
        }
        Tail {
            bytes: [older.bytes, newer.bytes].concat(),
            at_ms: newer.at_ms.max(older.at_ms),
        }
    }

    /// Records that an unknown amount of output is missing here. It counts as one byte.
    pub fn mark_gap(&mut self, location: LogLocation<'_>) {
        self.lose(1, location);
    }

    /// Appends bytes. Bytes that cannot be written are counted as lost. The error is returned once, until a write
    /// succeeds again.
    pub fn store(&mut self, bytes: &[u8], bound: Bound, location: LogLocation<'_>) -> WriteOutcome {
        self.store_at(bytes, clock::now_ms(), bound, location)
    }

    /// Like [`Self::store`], for bytes that the task wrote at `at_ms`, in milliseconds since 1970.
    pub fn store_at(
        &mut self,
        bytes: &[u8],
        at_ms: u64,
        bound: Bound,
        location: LogLocation<'_>,
    ) -> WriteOutcome {
        let mut taken = 0;
        while taken < bytes.len() {
            let rest = &bytes[taken..];
            match self.append(rest, at_ms, bound, location) {
                Ok(0) => break,
                Ok(count) => taken += count,
                Err(error) => {
                    let is_new = self.lost == 0;
                    self.lose(rest.len(), location);
                    return WriteOutcome {
                        taken: bytes.len(),
                        problem: is_new.then_some(error),
                    };
                }
            }
        }
        WriteOutcome {
            taken,
            problem: None,
        }
    }

    /// Appends some of the bytes. Returns 0 if that would drop output that a reader still needs.
    fn append(
        &mut self,
        bytes: &[u8],
        at_ms: u64,
        bound: Bound,
        location: LogLocation<'_>,
    ) -> io::Result<usize> {
        let half = bound.limit.max(MIN_LIMIT) / 2;
        if self.lost > 0 && !has_free_space(location.root) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let mut capacity = half.saturating_sub(self.size);
        // Output after a gap starts a new file.
        if capacity == 0 || self.lost > 0 {
            if self.may_drop(bound, location) {
                self.rotate(location)?;
                capacity = half;
            } else if !bound.exited {
                return Ok(0);
            } else if self.lost > 0 {
                return Err(io::ErrorKind::StorageFull.into());
            } else {
                // The task's final output is at most a pipe's capacity, so it may exceed the limit.
                capacity = u64::MAX;
            }
        }
        let capacity = usize::try_from(capacity).unwrap_or(usize::MAX);
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(open(&location.path())?),
        };
        if self.times.is_due(at_ms) {
            // The output matters more than its time. After a failure, the next write tries again.
            let offset = self.begin + self.size;
            let _ = self
                .times
                .mark(&location.path(), offset, at_ms, bound.limit);
        }
        loop {
            match file.write(&bytes[..capacity.min(bytes.len())]) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => {
                    self.size += count as u64;
                    return Ok(count);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Whether the rotated file may be dropped, because no reader is using it or expected to.
    fn may_drop(&mut self, bound: Bound, location: LogLocation<'_>) -> bool {
        if self.rotated == 0 {
            return true;
        }
        let path = location.path();
        let reads_older = is_read(&paths::rotated(&path));
        if reads_older || bound.attached && is_read(&path) {
            (self.waits_since, self.gave_up) = (None, false);
            return !reads_older;
        }
        if !bound.attached || self.gave_up {
            return true;
        }
        let since = *self.waits_since.get_or_insert_with(clock::now);
        self.gave_up = since.elapsed() >= READER_TIMEOUT;
        self.gave_up
    }

    fn rotate(&mut self, location: LogLocation<'_>) -> io::Result<()> {
        if self.size == 0 {
            // All output since the last rotation was lost.
            if self.lost > 0 {
                self.begin = self.end();
                self.lost = 0;
                let extent = Extent::read(&location.path())?.unwrap_or_default();
                let extent = Extent {
                    newer_at: self.begin,
                    lost: 0,
                    ..extent
                };
                extent.write(&location.path(), location.root)?;
            }
            return Ok(());
        }
        let path = location.path();
        let next = self.end();
        let extent = Extent {
            older: fs::metadata(&path)?.ino(),
            older_at: self.begin,
            newer_at: next,
            lost: 0,
        };
        extent.write(&path, location.root)?;
        fs::rename(&path, paths::rotated(&path))?;
        (self.file, self.rotated, self.size) = (None, self.size, 0);
        (self.begin, self.lost) = (next, 0);
        Ok(())
    }

    /// Records that bytes could not be written.
    fn lose(&mut self, count: usize, location: LogLocation<'_>) {
        self.lost += count as u64;
        let path = location.path();
        let extent = Extent::read(&path)
            .ok()
            .flatten()
            .unwrap_or_else(|| Extent {
                newer_at: self.begin,
                ..Extent::default()
            });
        let extent = Extent {
            lost: self.lost,
            ..extent
        };
        // There is no other way to record the loss.
        let _ = extent.write(&path, location.root);
    }
}

fn open(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.append(true).create(true);
    match options.open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            options.open(path)
        }
        opened => opened,
    }
}

/// Creates a stream's file if necessary, so that a reader can lock it before the first byte is written.
pub(super) fn touch(path: &Path) -> io::Result<File> {
    open(path)?;
    File::open(path)
}

/// Whether a reader has locked this file.
fn is_read(path: &Path) -> bool {
    let file = extent::open(path).ok().flatten();
    file.is_some_and(|file| matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock)))
}

fn has_free_space(root: &Path) -> bool {
    let root = if root.as_os_str().is_empty() {
        Path::new(".")
    } else {
        root
    };
    statvfs(root).is_ok_and(|disk| disk.f_bavail.saturating_mul(disk.f_frsize) >= MIN_FREE_SPACE)
}
