//! The standard error of a group's task, which all its containers write to. Steps write both their streams there, with
//! their name before each line, so that standard output is that of the main program alone.
//!
//! The length of the log does not show how much of one container's output is stored. A file with one counter per
//! container and stream records that for the next daemon.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use starling_runner::logs::file::LogFile;
use tokio::sync::Mutex;

use super::output::{Target, store};
use crate::group::with_prefix;

/// The log of one group.
#[derive(Debug)]
pub(super) struct GroupLog {
    counters: File,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    file: LogFile,
    /// The counter of the stream whose last line is incomplete.
    open_line: Option<u64>,
}

/// One container's access to the log.
#[derive(Clone, Debug)]
pub(super) struct Writer {
    log: Arc<GroupLog>,
    /// The container's position in the start order.
    index: usize,
    /// The name of a step; `None` for the main program.
    step: Option<String>,
}

impl GroupLog {
    pub(super) fn open(target: &Target, counters: &Path) -> io::Result<Arc<Self>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false);
        Ok(Arc::new(Self {
            counters: options.open(counters)?,
            state: Mutex::new(State {
                file: LogFile::resume(target.location(true))?,
                open_line: None,
            }),
        }))
    }

    pub(super) fn writer(self: &Arc<Self>, index: usize, step: Option<String>) -> Writer {
        let log = Arc::clone(self);
        Writer { log, index, step }
    }
}

impl Writer {
    /// Whether this stream of the container goes to the group's log.
    pub(super) const fn takes(&self, is_error: bool) -> bool {
        is_error || self.step.is_some()
    }

    /// The offset of a stream's counter in the file.
    fn counter(&self, is_error: bool) -> u64 {
        (self.index as u64 * 2 + u64::from(is_error)) * 8
    }

    /// The number of bytes of a stream that have been stored.
    pub(super) fn stored(&self, is_error: bool) -> u64 {
        let mut bytes = [0; 8];
        let read = self
            .log
            .counters
            .read_exact_at(&mut bytes, self.counter(is_error));
        read.map_or(0, |()| u64::from_le_bytes(bytes))
    }

    /// When any container of the group last wrote to the log, in milliseconds since 1970.
    pub(super) async fn written_ms(&self, target: &Target) -> u64 {
        let state = self.log.state.lock().await;
        state.file.tail(target.location(true)).at_ms
    }

    /// Records that output is missing.
    pub(super) async fn mark_gap(&self, target: &Target) {
        let mut state = self.log.state.lock().await;
        state.file.mark_gap(target.location(true));
    }

    fn set_stored(&self, is_error: bool, count: u64) {
        // After a failure, the next daemon repeats some output.
        let _ = self
            .log
            .counters
            .write_all_at(&count.to_le_bytes(), self.counter(is_error));
    }

    /// Prepares for a new container of this step.
    pub(super) fn reset(&self) {
        self.set_stored(false, 0);
        self.set_stored(true, 0);
    }

    /// Stores output. Returns the error that caused output to be lost, if any.
    pub(super) async fn write(
        &self,
        target: &Target,
        is_error: bool,
        at_ms: u64,
        bytes: &[u8],
    ) -> Option<io::Error> {
        let last = *bytes.last()?;
        let mut state = self.log.state.lock().await;
        let stream = self.counter(is_error);
        let open_line = std::mem::replace(&mut state.open_line, (last != b'\n').then_some(stream));
        let mut text = Vec::from_iter(open_line.filter(|other| *other != stream).map(|_| b'\n'));
        match &self.step {
            Some(name) => text.extend(with_prefix(name, bytes, open_line == Some(stream))),
            None => text.extend(bytes),
        }
        let problem = store(&mut state.file, target, true, at_ms, &text).await;
        self.set_stored(is_error, self.stored(is_error) + bytes.len() as u64);
        problem
    }
}
