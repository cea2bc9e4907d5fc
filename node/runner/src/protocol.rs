//! The protocol between the daemon and the runner. A frame consists of a length (4 bytes, little-endian), a version
//! byte and a CBOR list. Lists allow batching: a hundred starts are one write. A side that reads another version
//! replies with an empty frame of its own version and closes the connection.

use std::ffi::OsString;
use std::io;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use starling_wire::jobs::Progress;
use starling_wire::{Epoch, Outcome, TaskId, codec};

use crate::context::TaskContext;
use crate::launch::{Allocation, Launch, TaskLimits};

/// The protocol version.
pub(crate) const VERSION: u8 = 1;
/// The version of this program.
pub(crate) const RELEASE: &str = env!("CARGO_PKG_VERSION");
/// Maximum size of a frame, in bytes, excluding the length prefix.
pub(crate) const MAX_FRAME: usize = 16 << 20;
/// Size in bytes at which a frame is closed and the next one is started.
pub(crate) const FRAME_TARGET: usize = 1 << 20;
/// Maximum length of a reason or a warning, in characters.
pub(crate) const MAX_TEXT: usize = 500;

/// A request from the daemon to the runner.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// The first request of a connection. The runner replies with its allocations.
    Hello(Settings),
    /// Start tasks.
    Start(Vec<Launch>),
    /// Stop a task and report it with this outcome.
    Stop(TaskId, Epoch, Outcome),
    /// Extend leases to these times, in nanoseconds of the monotonic clock.
    Lease(Vec<(TaskId, Epoch, u64)>),
    /// Write a new value to the token file of a running task.
    Token(TaskId, Epoch, Epoch),
    /// Forget tasks that ended.
    Acknowledge(Vec<(TaskId, Epoch)>),
    /// Stop all tasks within this many milliseconds, then exit.
    Shutdown(u64),
    /// Change a task's weight and limits. Sent only to a runner that has sent [`Event::CanResize`].
    Resize(TaskId, Epoch, TaskLimits),
    /// Reply with a task's context. Sent only to a runner that has sent [`Event::HasContexts`].
    Context(TaskId, Epoch),
    /// Set the CPU weight of all tasks together, in millicores. Sent only to a runner of the daemon's release.
    Weigh(Option<u32>),
}

/// The runner's part of the daemon's configuration.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Settings {
    /// Maximum log size per stream of a task, in bytes, including the rotated file.
    pub(crate) log_limit: u64,
    /// Maximum total log size of finished tasks, in bytes.
    pub(crate) logs_bytes: u64,
    /// Maximum number of finished tasks whose logs are retained.
    pub(crate) logs_tasks: u64,
    /// Milliseconds without a daemon and a task after which the runner exits.
    pub(crate) idle_exit_ms: u64,
    /// The arguments that make the binary call `enter_main`; empty if it has none.
    pub(crate) enter: Vec<OsString>,
    /// Whether the daemon enforces log retention instead of the runner.
    pub(crate) daemon_keeps_logs: bool,
    /// Whether tasks begin with a clean environment instead of the runner's.
    pub(crate) clean_environment: bool,
    /// Whether the daemon can decode [`Event::CanResize`].
    pub(crate) knows_resizing: bool,
    /// Whether the daemon can decode [`Event::HasContexts`].
    pub(crate) knows_contexts: bool,
    /// Whether the daemon can decode [`Event::CanIsolate`].
    pub(crate) knows_isolation: bool,
    /// Whether the daemon can decode [`Event::Release`].
    pub(crate) knows_release: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            log_limit: 8 << 20,
            logs_bytes: 1 << 30,
            logs_tasks: 10_000,
            idle_exit_ms: 10_000,
            enter: Vec::new(),
            daemon_keeps_logs: false,
            clean_environment: false,
            knows_resizing: false,
            knows_contexts: false,
            knows_isolation: false,
            knows_release: false,
        }
    }
}

/// An event from the runner to the daemon.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Event {
    /// A batch of the runner's allocations, in reply to a hello.
    Held(Vec<Allocation>),
    /// All allocations have been sent. Carries the runner's PID.
    Ready(u32),
    /// A task's process exists.
    Started(TaskId, Epoch, u32),
    /// A task reported progress. Sent only if its launch requested it, so a daemon without this variant never receives
    /// it.
    Progress(TaskId, Epoch, Progress),
    /// A task has exited.
    Ended(TaskId, Epoch, Outcome),
    /// A warning for the operator.
    Warning(String),
    /// The runner can decode [`Request::Resize`]. Precedes [`Event::Ready`], if the hello asked for it.
    CanResize,
    /// The runner can decode [`Request::Context`]. Precedes [`Event::Ready`], if the hello asked for it.
    HasContexts,
    /// The reply to [`Request::Context`]: `None` unless the task is running.
    Context(TaskId, Epoch, Option<TaskContext>),
    /// The runner isolates projects. Precedes [`Event::Ready`], if the hello asked for it.
    CanIsolate,
    /// The runner's [`RELEASE`]. Precedes [`Event::Ready`], if the hello asked for it. Runners before 0.5.0 send none.
    Release(String),
}

/// Why a frame is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    /// The other side uses another protocol version.
    #[error("unsupported protocol version {0}")]
    Version(u8),
    /// The length is out of range.
    #[error("invalid frame length of {0} bytes")]
    Length(usize),
    /// The content cannot be encoded or decoded.
    #[error("invalid frame: {0}")]
    Content(String),
}

/// Appends a frame that holds `items` to `out`. Fails, and leaves `out` as it was, if they do not
/// fit into one.
pub(crate) fn push_frame<T: Serialize>(out: &mut Vec<u8>, items: &[T]) -> Result<(), FrameError> {
    let start = out.len();
    out.extend_from_slice(&[0, 0, 0, 0, VERSION]);
    let written = codec::write(out, &items);
    let length = out.len() - start - 4;
    let problem = match written {
        Err(error) => Some(FrameError::Content(error.to_string())),
        Ok(()) if length > MAX_FRAME => Some(FrameError::Length(length)),
        Ok(()) => None,
    };
    if let Some(problem) = problem {
        out.truncate(start);
        return Err(problem);
    }
    let bytes = u32::try_from(length).unwrap_or(0).to_le_bytes();
    out[start..start + 4].copy_from_slice(&bytes);
    Ok(())
}

/// Buffers received bytes and yields complete frames.
#[derive(Debug, Default)]
pub(crate) struct FrameReader {
    bytes: Vec<u8>,
    at: usize,
}

impl FrameReader {
    /// Where received bytes are to be appended.
    pub(crate) fn buffer(&mut self) -> &mut Vec<u8> {
        if self.at > 0 {
            self.bytes.drain(..self.at);
            self.at = 0;
        }
        &mut self.bytes
    }

    /// The next whole frame, if there is one.
    pub(crate) fn next<T: DeserializeOwned>(&mut self) -> Result<Option<Vec<T>>, FrameError> {
        let Some((head, rest)) = self.bytes[self.at..].split_first_chunk::<4>() else {
            return Ok(None);
        };
        let length = usize::try_from(u32::from_le_bytes(*head)).unwrap_or(usize::MAX);
        if length == 0 || length > MAX_FRAME {
            return Err(FrameError::Length(length));
        }
        if let Some(&version) = rest.first()
            && version != VERSION
        {
            return Err(FrameError::Version(version));
        }
        let Some(body) = rest.get(1..length) else {
            return Ok(None);
        };
        let items = codec::read(body).map_err(|error| FrameError::Content(error.to_string()))?;
        self.at += 4 + length;
        Ok(Some(items))
    }
}

/// Whether an I/O operation should be retried later.
pub(crate) fn should_retry(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
    )
}

/// Truncates a text to the maximum length of a message.
pub fn clip(text: &str) -> String {
    text.chars().take(MAX_TEXT).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use starling_wire::JobId;

    fn task(index: u32) -> TaskId {
        TaskId {
            job: JobId(7),
            index,
        }
    }

    #[test]
    fn frames_can_be_split_at_any_byte() {
        let mut bytes = Vec::new();
        for index in 0..3 {
            let list = [Event::Ended(
                task(index),
                5,
                Outcome::NotStarted("no".into()),
            )];
            push_frame(&mut bytes, &list).unwrap();
        }
        for cut in 0..bytes.len() {
            let mut reader = FrameReader::default();
            let mut seen = 0;
            for part in [&bytes[..cut], &bytes[cut..]] {
                reader.buffer().extend_from_slice(part);
                while let Some(list) = reader.next::<Event>().unwrap() {
                    assert!(matches!(list[..], [Event::Ended(t, 5, _)] if t == task(seen)));
                    seen += 1;
                }
            }
            assert_eq!(seen, 3);
        }
    }

    #[test]
    fn garbage_is_an_error_and_no_panic() {
        for bytes in [
            &[0, 0, 0, 0, VERSION][..],
            &[255, 255, 255, 255, VERSION],
            &[3, 0, 0, 0, VERSION, 255, 255],
            &[3, 0, 0, 0, VERSION + 1, 0, 0],
        ] {
            let mut reader = FrameReader::default();
            reader.buffer().extend_from_slice(bytes);
            assert!(reader.next::<Request>().is_err());
        }
    }

    #[test]
    fn another_version_is_reported_as_a_version_error() {
        let mut reader = FrameReader::default();
        reader.buffer().extend_from_slice(&[1, 0, 0, 0, 9]);
        assert_eq!(
            reader.next::<Request>().unwrap_err(),
            FrameError::Version(9)
        );
    }
}
