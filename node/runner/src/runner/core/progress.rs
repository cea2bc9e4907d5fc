//! Progress reports. Each task has a named pipe to which it writes one number per line: the units of work done since
//! the previous line.
//!
//! Unlike a file, a pipe is bounded by the kernel. At most [`CHUNK`] bytes are read per [`READ_INTERVAL`], and a faster
//! writer blocks. The runner holds both ends open, so writers never wait for a reader and may close their end at any
//! time.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::event::epoll;
use rustix::fs::{CWD, FileType, Mode, OFlags, mknodat};
use starling_wire::jobs::Progress;

use super::tasks::Entry;
use crate::paths;
use crate::protocol::Event;
use crate::runner::Key;
use crate::runner::core::{PROGRESS, Runner};
use crate::runner::timers::Timer;
use crate::runner::users::User;

/// The variable that holds the pipe's path.
pub(super) const VARIABLE: &str = "STARLING_PROGRESS";
/// Minimum interval between reads of one task's pipe.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum bytes per read, which is the default capacity of a pipe.
const CHUNK: usize = 64 << 10;
/// Maximum line length. Longer lines are ignored.
const MAX_LINE: usize = 64;
/// Maximum number of units in one line.
const MAX_UNITS: f64 = 1e12;

/// Recreates the directory of pipes. No task outlives its runner, so all old pipes are stale.
pub(crate) fn clear() -> io::Result<()> {
    paths::make_passable(Path::new(paths::PROGRESS))
}

/// A task's progress pipe and its totals. The pipe is removed on drop.
#[derive(Debug)]
pub(super) struct ProgressPipe {
    path: PathBuf,
    pipe: File,
    tally: Tally,
    /// The totals last sent to the daemon.
    reported: Progress,
}

impl ProgressPipe {
    /// Creates the pipe, owned by `user` if given.
    pub(super) fn new((task, epoch): Key, user: Option<&User>) -> io::Result<Self> {
        let path = std::env::current_dir()?.join(paths::progress(task, epoch));
        let create = || mknodat(CWD, &path, FileType::Fifo, Mode::from_raw_mode(0o600), 0);
        if create().is_err() {
            // An earlier start attempt may have created it.
            let _ = fs::remove_file(&path);
            create()?;
        }
        let open = File::options()
            .read(true)
            .write(true)
            .custom_flags(OFlags::NONBLOCK.bits().cast_signed())
            .open(&path);
        let given = open.and_then(|pipe| {
            user.map_or(Ok(()), |user| user.own(&path))?;
            Ok(pipe)
        });
        let progress_pipe = given.map(|pipe| Self {
            path: path.clone(),
            pipe,
            tally: Tally::default(),
            reported: Progress::default(),
        });
        if progress_pipe.is_err() {
            let _ = fs::remove_file(&path);
        }
        progress_pipe
    }

    /// The pipe's full path.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Registers the pipe with the event loop for one wakeup.
    pub(super) fn watch(&self, epoll: &OwnedFd, number: u64) -> io::Result<()> {
        let data = epoll::EventData::new_u64(PROGRESS | number);
        let flags = epoll::EventFlags::IN | epoll::EventFlags::ONESHOT;
        Ok(epoll::add(epoll, &self.pipe, data, flags)?)
    }

    fn watch_again(&self, epoll: &OwnedFd, number: u64) -> io::Result<()> {
        let data = epoll::EventData::new_u64(PROGRESS | number);
        let flags = epoll::EventFlags::IN | epoll::EventFlags::ONESHOT;
        Ok(epoll::modify(epoll, self.pipe.as_fd(), data, flags)?)
    }

    /// Reads the pipe. Returns the totals if they have changed.
    fn read_totals(&mut self, buffer: &mut [u8]) -> Option<Progress> {
        let limit = buffer.len().min(CHUNK);
        if let Ok(count) = self.pipe.read(&mut buffer[..limit]) {
            self.tally.take(&buffer[..count]);
        }
        let now = self.tally.progress();
        let news = now != self.reported;
        self.reported = now;
        news.then_some(now)
    }
}

impl Drop for ProgressPipe {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// Adds up lines.
#[derive(Debug, Default)]
struct Tally {
    /// The incomplete current line.
    line: Vec<u8>,
    /// Whether that line is too long already.
    overlong: bool,
    units: f64,
    ignored: u64,
}

impl Tally {
    fn take(&mut self, bytes: &[u8]) {
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            let (text, ends) = match piece.split_last() {
                Some((b'\n', text)) => (text, true),
                _ => (piece, false),
            };
            if self.line.len() + text.len() > MAX_LINE {
                self.overlong = true;
            } else {
                self.line.extend_from_slice(text);
            }
            if ends {
                self.end_line();
            }
        }
    }

    fn end_line(&mut self) {
        let text = std::str::from_utf8(&self.line).map_or("", str::trim);
        let units = text.parse::<f64>().ok();
        // The range also excludes NaN.
        let units = units.filter(|units| !self.overlong && (0.0..=MAX_UNITS).contains(units));
        match units {
            Some(units) => self.units += units,
            None if text.is_empty() && !self.overlong && self.line.is_ascii() => {}
            None => self.ignored = self.ignored.saturating_add(1),
        }
        self.line.clear();
        self.overlong = false;
    }

    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    const fn progress(&self) -> Progress {
        Progress {
            // The cast saturates.
            done: (self.units * 1e3) as u64,
            ignored: self.ignored,
            rate: 0,
        }
    }
}

impl Runner {
    /// Reads a task's progress pipe, and delays the next read.
    pub(super) fn progress(&mut self, now: Instant, number: u64) {
        let Some(key) = self.by_number.get(&number).copied() else {
            return;
        };
        self.read_progress(key);
        self.timers.add(now, READ_INTERVAL, Timer::Progress(key));
    }

    /// Reads a task's progress pipe and forwards the totals to the daemon.
    pub(super) fn read_progress(&mut self, key: Key) {
        let Some(Entry::Running(running)) = self.tasks.get_mut(&key) else {
            return;
        };
        let progress_pipe = running.progress.as_mut();
        if let Some(progress) =
            progress_pipe.and_then(|progress_pipe| progress_pipe.read_totals(&mut self.buffer))
        {
            self.push(Event::Progress(key.0, key.1, progress));
        }
    }

    /// Rearms a task's progress pipe.
    pub(super) fn progress_due(&mut self, key: Key) {
        let Some(Entry::Running(running)) = self.tasks.get(&key) else {
            return;
        };
        if let Some(progress_pipe) = &running.progress
            && let Err(error) = progress_pipe.watch_again(&self.epoll, running.number)
        {
            self.warn(&format!("cannot monitor a task's progress: {error}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(pieces: &[&[u8]]) -> Progress {
        let mut tally = Tally::default();
        for piece in pieces {
            tally.take(piece);
        }
        assert!(tally.line.len() <= MAX_LINE);
        tally.progress()
    }

    #[test]
    fn lines_add_up_when_split_at_any_byte() {
        let text = b"1\n2.5\n\n 0.25 \n1e2\n";
        for cut in 0..text.len() {
            let progress = parse(&[&text[..cut], &text[cut..]]);
            assert_eq!((progress.done, progress.ignored), (103_750, 0));
        }
        assert_eq!(parse(&[b"0.0004\n".as_slice(); 5]).done, 2);
    }

    #[test]
    fn invalid_lines_are_ignored_and_counted() {
        let long = [b'1'; 200];
        let lines: [&[u8]; 8] = [
            b"-1\n", b"nan\n", b"inf\n", b"2e12\n", b"\xff\n", b"five\n", &long, b"\n7\n",
        ];
        let progress = parse(&lines);
        assert_eq!((progress.done, progress.ignored), (7_000, 7));
    }

    proptest! {
        #[test]
        fn arbitrary_input_is_tolerated(pieces in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..300), 0..20)) {
            let pieces: Vec<&[u8]> = pieces.iter().map(Vec::as_slice).collect();
            parse(&pieces);
        }
    }
}
