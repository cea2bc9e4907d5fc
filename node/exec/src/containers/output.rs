//! Copies a container's output to the same log files that process tasks use.
//!
//! The daemon attaches before the container starts, as `docker run` does, which captures all output. Output missed
//! while the daemon or the runtime was down is read from the runtime's own log, from the place that
//! [`Search`] finds. Following the log alone is not enough, because the runtime may close it when the container exits,
//! before the last lines. The log also has the time of each line.

use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bollard::container::LogOutput;
use bollard::errors::Error;
use bollard::query_parameters::{AttachContainerOptions, LogsOptions};
use futures::{Stream, StreamExt, stream};
use starling_runner::clock;
use starling_runner::logs::file::{Bound, LogFile, LogLocation, Tail};
use starling_runner::runner::Key;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::client::RuntimeClient;
use super::exits;
use super::group_log::Writer;
use super::resume::{Resumption, Search, Stored};

/// Poll interval while the log is full of output that an attached reader has yet to read.
const BLOCKED_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Interval between looks at a container whose output has ended, but whose exit is not yet reported.
const EXIT_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Number of such looks before reading continues from the log. Docker reports an exit only after it has written its own
/// log, for which it allows ten seconds.
const MAX_EXIT_POLLS: u32 = 30;
/// Number of attempts to read the complete log of an exited container.
const MAX_LOG_ATTEMPTS: u32 = 5;

/// Maximum length of the timestamp before a message in the runtime's log, with its space.
const MAX_TIMESTAMP: usize = 36;

/// A container's output stream.
type OutputStream = Pin<Box<dyn Stream<Item = Result<LogOutput, Error>> + Send>>;

/// The source container and the destination of its output.
#[derive(Clone, Debug)]
pub(super) struct Target {
    pub(super) name: String,
    pub(super) dir: PathBuf,
    pub(super) key: Key,
    pub(super) limit: u64,
    /// Whether a client is attached, so that no output may be dropped.
    pub(super) attached: bool,
    /// The log that the containers of a group share.
    pub(super) group: Option<Writer>,
}

impl Target {
    pub(super) fn location(&self, is_error: bool) -> LogLocation<'_> {
        LogLocation {
            root: &self.dir,
            key: self.key,
            is_error,
        }
    }

    /// The group's log, if this stream goes there.
    fn shared(&self, is_error: bool) -> Option<&Writer> {
        self.group.as_ref().filter(|log| log.takes(is_error))
    }
}

/// The task that copies one container's output. Dropping this cancels it.
#[derive(Debug)]
pub(super) struct Output {
    exited: watch::Sender<bool>,
    /// Resolves to the first file error, if any.
    pump: JoinHandle<Option<std::io::Error>>,
}

impl Output {
    /// Attaches to a container that is about to start.
    pub(super) async fn from_start(client: &Arc<RuntimeClient>, target: Target) -> Self {
        let options = AttachContainerOptions {
            stream: true,
            stdout: true,
            stderr: true,
            ..AttachContainerOptions::default()
        };
        let docker = &client.docker;
        let attached = docker.attach_container(&target.name, Some(options)).await;
        // If attaching failed, the output is read from the log.
        Self::keep(
            client,
            target,
            attached.ok().map(|attached| attached.output),
        )
    }

    /// Reads the output of an already started container from the runtime's log.
    pub(super) fn from_log(client: &Arc<RuntimeClient>, target: Target) -> Self {
        Self::keep(client, target, None)
    }

    fn keep(client: &Arc<RuntimeClient>, target: Target, stream: Option<OutputStream>) -> Self {
        let (exited, has_exited) = watch::channel(false);
        Self {
            exited,
            pump: starling_spawn::spawn(pump(Arc::clone(client), target, stream, has_exited)),
        }
    }

    /// Waits until all output of the exited container is on disk. A full disk loses output but never fails the task.
    pub(super) async fn finish(&mut self) -> Option<std::io::Error> {
        self.exited.send_replace(true);
        (&mut self.pump).await.ok().flatten()
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        self.pump.abort();
    }
}

async fn pump(
    client: Arc<RuntimeClient>,
    target: Target,
    stream: Option<OutputStream>,
    mut exited: watch::Receiver<bool>,
) -> Option<std::io::Error> {
    let mut files = match Files::open(&target, has_terminal(&client, &target.name).await) {
        Ok(files) => files,
        Err(error) => return Some(error),
    };
    if let Some(stream) = stream {
        let complete = files.take(stream, [0, 0], false).await.is_ok();
        if complete && exit_follows(&client, &target.name, &mut exited).await {
            return files.problem;
        }
    }
    let mut tries = 0;
    loop {
        let has_exited = *exited.borrow();
        let complete = files.take_log(&client, !has_exited).await.is_ok();
        tries += u32::from(has_exited);
        if has_exited && (complete || tries == MAX_LOG_ATTEMPTS) {
            return files.problem;
        }
        let _ = timeout(EXIT_POLL_INTERVAL, exited.wait_for(|exited| *exited)).await;
    }
}

/// Whether the attached output has ended because the container has exited. Otherwise it continues in the log.
async fn exit_follows(
    client: &RuntimeClient,
    name: &str,
    exited: &mut watch::Receiver<bool>,
) -> bool {
    for _ in 0..MAX_EXIT_POLLS {
        let exit = exited.wait_for(|exited| *exited);
        if timeout(EXIT_POLL_INTERVAL, exit).await.is_ok() {
            return true;
        }
        if exits::runs_again(client, name).await {
            break;
        }
    }
    false
}

/// Whether a container has a terminal, in which case its output is not framed.
async fn has_terminal(client: &RuntimeClient, name: &str) -> bool {
    let inspected = client.docker.inspect_container(name, None).await;
    let config = inspected.ok().and_then(|container| container.config);
    config.and_then(|config| config.tty) == Some(true)
}

/// A stream from the runtime broke before its end.
struct Interrupted;

impl From<Error> for Interrupted {
    fn from(_: Error) -> Self {
        Self
    }
}

/// A part of a container's output.
struct Message<'a> {
    is_error: bool,
    /// The time in the runtime's log, in milliseconds since 1970.
    at_ms: Option<u64>,
    bytes: &'a [u8],
}

/// The files of both streams.
struct Files<'a> {
    target: &'a Target,
    out: LogFile,
    err: LogFile,
    /// Whether the container has a terminal.
    terminal: bool,
    problem: Option<std::io::Error>,
}

impl<'a> Files<'a> {
    fn open(target: &'a Target, terminal: bool) -> std::io::Result<Self> {
        let open = |is_error| LogFile::resume(target.location(is_error));
        Ok(Self {
            target,
            out: open(false)?,
            err: open(true)?,
            terminal,
            problem: None,
        })
    }

    /// Stores the part of the runtime's log that is new.
    async fn take_log(&mut self, client: &RuntimeClient, follow: bool) -> Result<(), Interrupted> {
        // A terminal's output is not framed, so timestamps could not be separated from it.
        let timestamps = !self.terminal;
        let name = &self.target.name;
        let open = |follow| {
            let options = LogsOptions {
                timestamps,
                follow,
                stdout: true,
                stderr: true,
                ..LogsOptions::default()
            };
            client.docker.logs(name, Some(options)).boxed()
        };
        let stored = [self.stored(false).await, self.stored(true).await];
        if stored.iter().all(|stream| stream.length == 0) {
            return self.take(open(follow), [0, 0], timestamps).await;
        }

        let mut search = Search::new(stored);
        let mut searched = open(false);
        let mut first = None;
        while let Some(part) = searched.next().await {
            let part = part?;
            let message = self.message(&part, timestamps)?;
            search.read(message.is_error, message.at_ms, message.bytes);
            first.get_or_insert(part);
        }
        let Resumption { skipped, has_gap } = search.finish();

        let mut log = open(follow);
        let Some(oldest) = log.next().await.transpose()? else {
            return Ok(());
        };
        if skipped != [0, 0] && first.is_some_and(|first| first != oldest) {
            // The runtime has rotated its log since the search.
            return Err(Interrupted);
        }
        if has_gap {
            self.mark_gap().await;
        }
        let log = stream::iter([Ok(oldest)]).chain(log).boxed();
        self.take(log, skipped, timestamps).await
    }

    async fn stored(&self, is_error: bool) -> Stored {
        let location = self.target.location(is_error);
        if let Some(log) = self.target.shared(is_error) {
            let tail = Tail {
                bytes: Vec::new(),
                at_ms: log.written_ms(self.target).await,
            };
            let length = log.stored(is_error);
            return Stored { length, tail };
        }
        let file = if is_error { &self.err } else { &self.out };
        Stored {
            length: file.end(),
            tail: file.tail(location),
        }
    }

    /// Records a gap in each stream that has had output.
    async fn mark_gap(&mut self) {
        for (is_error, file) in [(false, &mut self.out), (true, &mut self.err)] {
            match self.target.shared(is_error) {
                Some(log) if log.stored(is_error) > 0 => log.mark_gap(self.target).await,
                None if file.end() > 0 => file.mark_gap(self.target.location(is_error)),
                _ => {}
            }
        }
    }

    /// Stores the stream, without the first `skipped` bytes of stdout and stderr.
    async fn take(
        &mut self,
        mut stream: OutputStream,
        mut skipped: [u64; 2],
        timestamps: bool,
    ) -> Result<(), Interrupted> {
        while let Some(part) = stream.next().await {
            let part = part?;
            let message = self.message(&part, timestamps)?;
            let left = &mut skipped[usize::from(message.is_error)];
            let known = usize::try_from(*left).unwrap_or(usize::MAX);
            *left = left.saturating_sub(message.bytes.len() as u64);
            let new = message.bytes.get(known..).unwrap_or_default();
            let at_ms = message.at_ms.unwrap_or_else(clock::now_ms);
            self.keep(message.is_error, at_ms, new).await;
        }
        Ok(())
    }

    /// Decodes a part of a stream. With `timestamps`, it starts with its time.
    fn message<'p>(
        &self,
        part: &'p LogOutput,
        timestamps: bool,
    ) -> Result<Message<'p>, Interrupted> {
        let (is_error, bytes) = match part {
            LogOutput::StdOut { message } => (false, message),
            LogOutput::StdErr { message } => (true, message),
            // A terminal merges both streams. Without one, this variant is a truncated frame.
            LogOutput::Console { message } if self.terminal => (false, message),
            LogOutput::Console { .. } | LogOutput::StdIn { .. } => return Err(Interrupted),
        };
        let (at_ms, output) = timestamps.then(|| split_timestamp(bytes)).flatten().unzip();
        Ok(Message {
            is_error,
            at_ms,
            bytes: output.unwrap_or(bytes),
        })
    }

    async fn keep(&mut self, is_error: bool, at_ms: u64, bytes: &[u8]) {
        let file = if is_error {
            &mut self.err
        } else {
            &mut self.out
        };
        let problem = match self.target.shared(is_error) {
            Some(log) => log.write(self.target, is_error, at_ms, bytes).await,
            None => store(file, self.target, is_error, at_ms, bytes).await,
        };
        self.problem = self.problem.take().or(problem);
    }
}

/// Appends to a stream's file, and waits while a reader lags. Returns the first error that caused output to be lost.
pub(super) async fn store(
    file: &mut LogFile,
    target: &Target,
    is_error: bool,
    at_ms: u64,
    mut bytes: &[u8],
) -> Option<std::io::Error> {
    let bound = Bound {
        limit: target.limit,
        attached: target.attached,
        exited: false,
    };
    let mut problem = None;
    while !bytes.is_empty() {
        let written = file.store_at(bytes, at_ms, bound, target.location(is_error));
        problem = problem.or(written.problem);
        bytes = &bytes[written.taken..];
        if !bytes.is_empty() {
            sleep(BLOCKED_POLL_INTERVAL).await;
        }
    }
    problem
}

/// Splits a message of the runtime's log into its time, in milliseconds since 1970, and its output.
fn split_timestamp(message: &[u8]) -> Option<(u64, &[u8])> {
    let end = message
        .iter()
        .take(MAX_TIMESTAMP)
        .position(|byte| *byte == b' ')?;
    let at: jiff::Timestamp = std::str::from_utf8(&message[..end]).ok()?.parse().ok()?;
    Some((
        u64::try_from(at.as_millisecond()).unwrap_or(0),
        &message[end + 1..],
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_of_docker_and_podman_are_removed() {
        for time in [
            "2023-11-14T22:13:20.250000000Z",
            "2023-11-14T23:13:20.250000000+01:00",
        ] {
            let message = format!("{time}  a b\n");
            let expected = (1_700_000_000_250, &b" a b\n"[..]);
            assert_eq!(split_timestamp(message.as_bytes()), Some(expected));
        }
        assert_eq!(split_timestamp(b"no time\n"), None);
    }
}
