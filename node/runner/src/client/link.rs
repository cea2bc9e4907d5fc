//! Connects to the runner of a directory, starting a detached one if necessary.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use starling_units::Backoff;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};

use super::ExecConfig;
use super::drive::await_exit;
use crate::launch::Allocation;
use crate::open_files::with_original_limit;
use crate::protocol::{Event, FrameError, FrameReader, RELEASE, Request, VERSION, push_frame};
use crate::{ExecError, NOTIFY_SOCKET, cgroup, paths, procfs, runner};

/// Maximum time until a runner responds. It may have to kill orphans first, or to replace one that hangs.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Initial and maximum delay between connection attempts.
const RETRY_DELAY: Backoff = Backoff::new(Duration::from_micros(500), Duration::from_millis(20));
/// Maximum number of runner starts, and the delay after a runner exits.
const MAX_STARTS: u32 = 5;
const RESTART_DELAY: Duration = Duration::from_millis(200);
/// Size in bytes at which the runner's stderr file is discarded.
const STDERR_LIMIT: u64 = 1 << 20;

/// A connection to a runner that has completed the handshake.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) socket: Arc<UnixStream>,
    /// Holds the bytes that arrived after the runner's greeting.
    pub(super) reader: FrameReader,
    /// Events that followed the greeting in its last frame.
    pub(super) early: Vec<Event>,
    pub(super) allocations: Vec<Allocation>,
    pub(super) pid: u32,
    pub(super) can_resize: bool,
    pub(super) has_contexts: bool,
    pub(super) can_isolate: bool,
    /// Whether the runner is of this program's release.
    pub(super) is_current: bool,
}

/// Connects to the directory's runner, starting one if none responds.
pub(super) async fn open(config: &ExecConfig) -> Result<Link, ExecError> {
    paths::make(&config.dir)
        .map_err(|error| ExecError::io("create the directory", &config.dir, error))?;
    let deadline = Instant::now() + START_TIMEOUT;
    let mut pause = RETRY_DELAY.first;
    let mut runner = None;
    let mut starts = 0;
    loop {
        let problem = match connect(config).await {
            Ok(link) => return Ok(link),
            Err(error @ ExecError::Version { .. }) => return Err(error),
            Err(error) => error,
        };
        // A runner that closed the connection exists: another daemon displaced this one, or the runner is exiting.
        let exists = matches!(problem, ExecError::Protocol(_));
        let is_alive = runner
            .as_ref()
            .is_some_and(|wait: &tokio::task::JoinHandle<_>| !wait.is_finished());
        if Instant::now() >= deadline || (!is_alive && !exists && starts == MAX_STARTS) {
            return Err(ExecError::NoRunner(format!(
                "{problem}{}",
                stderr_tail(&config.dir)
            )));
        }
        if is_alive || exists {
            sleep(pause).await;
            pause = RETRY_DELAY.after(pause);
            continue;
        }
        if starts > 0 {
            // The runner exited, perhaps because another runner has locked the directory and will respond.
            sleep(RESTART_DELAY).await;
        }
        // Only the first start requests a scope, in case none is available.
        let mut child = start(config, starts == 0)?;
        starts += 1;
        runner = Some(tokio::spawn(async move { child.wait().await }));
    }
}

/// Like [`open`], but replaces a runner of another release if it has no tasks. It would otherwise stay for as long as
/// a daemon is connected.
pub(super) async fn open_current(config: &ExecConfig) -> Result<Link, ExecError> {
    let link = open(config).await?;
    let is_idle = !link.is_current && link.allocations.is_empty();
    if !is_idle || !cgroup::is_replaceable(&runner::tag(&config.dir), &config.exe, link.pid) {
        if !link.has_contexts {
            tracing::warn!(
                "the runner is from an earlier version, and lacks this version's security fixes; to replace it, drain \
                 the node and stop the daemon for 15 seconds"
            );
        }
        return Ok(link);
    }
    let mut request = Vec::new();
    push_frame(&mut request, &[Request::Shutdown(0)]).map_err(refused)?;
    if link.socket.writable().await.is_ok() && link.socket.try_write(&request).is_ok() {
        await_exit(link.pid).await;
    }
    open(config).await
}

/// Connects to the directory's runner without starting one.
pub(super) async fn connect(config: &ExecConfig) -> Result<Link, ExecError> {
    let dir = File::open(&config.dir)
        .map_err(|error| ExecError::io("open the directory", &config.dir, error))?;
    let path = paths::socket(&config.dir, &dir);
    let socket = UnixStream::connect(&path)
        .await
        .map_err(|error| ExecError::io("connect to", config.dir.join(paths::SOCKET), error))?;
    let pid = socket
        .peer_cred()
        .ok()
        .and_then(|peer| u32::try_from(peer.pid()?).ok());
    match timeout(config.hang_timeout, greet(config, socket)).await {
        Ok(link) => link,
        Err(_) => {
            if let Some(pid) = pid {
                let warning = kill_hung(pid, config.hang_timeout);
                tracing::warn!("{warning}");
            }
            Err(ExecError::Protocol("the handshake timed out".to_owned()))
        }
    }
}

/// Kills a runner that does not respond, so that another one can start. Returns a warning for the operator.
///
/// A runner that waits for a disk is spared. It would die only when the disk responds, just as it could continue.
pub(super) fn kill_hung(pid: u32, silence: Duration) -> String {
    let problem = format!("the runner has not responded for {} s", silence.as_secs());
    if procfs::stat(pid).is_some_and(|stat| stat.is_blocked) {
        return format!("{problem}, because it waits for a disk");
    }
    procfs::signal(pid, Signal::KILL);
    format!("{problem}, so it is replaced and its tasks start again")
}

async fn greet(config: &ExecConfig, mut socket: UnixStream) -> Result<Link, ExecError> {
    let broken = |error: io::Error| ExecError::Protocol(error.to_string());
    let mut hello = Vec::new();
    push_frame(&mut hello, &[Request::Hello(config.settings())]).map_err(refused)?;
    socket.write_all(&hello).await.map_err(broken)?;
    let mut reader = FrameReader::default();
    let mut allocations = Vec::new();
    let mut early = Vec::new();
    let (mut ready, mut can_resize, mut has_contexts) = (None, false, false);
    let mut can_isolate = false;
    let mut is_current = false;
    while ready.is_none() {
        if socket.read_buf(reader.buffer()).await.map_err(broken)? == 0 {
            return Err(ExecError::Protocol(
                "the runner closed the connection".to_owned(),
            ));
        }
        while ready.is_none()
            && let Some(events) = reader.next::<Event>().map_err(refused)?
        {
            for event in events {
                match event {
                    Event::Held(some) => allocations.extend(some),
                    Event::Ready(pid) => ready = Some(pid),
                    Event::CanResize => can_resize = true,
                    Event::HasContexts => has_contexts = true,
                    Event::CanIsolate => can_isolate = true,
                    Event::Release(release) => is_current = release == RELEASE,
                    other => early.push(other),
                }
            }
        }
    }
    let pid = ready.unwrap_or_default();
    Ok(Link {
        socket: Arc::new(socket),
        reader,
        early,
        allocations,
        pid,
        can_resize,
        has_contexts,
        can_isolate,
        is_current,
    })
}

fn refused(error: FrameError) -> ExecError {
    match error {
        FrameError::Version(theirs) => ExecError::Version {
            theirs,
            ours: VERSION,
        },
        other => ExecError::Protocol(other.to_string()),
    }
}

/// Starts a runner, in its own systemd scope if `scoped` is set and one is available. The runner detaches itself. The
/// caller waits for it only to avoid a zombie.
fn start(config: &ExecConfig, scoped: bool) -> Result<tokio::process::Child, ExecError> {
    let path = config.dir.join(paths::STDERR);
    if fs::metadata(&path).is_ok_and(|meta| meta.len() > STDERR_LIMIT) {
        let _ = fs::remove_file(&path);
    }
    let stderr = OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(&path)
        .map_err(|error| ExecError::io("open", &path, error))?;
    let spawn = |command: std::process::Command| {
        let mut command = Command::from(command);
        command
            .args(&config.runner_args)
            .env_remove(NOTIFY_SOCKET)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::from(stderr.try_clone()?));
        with_original_limit(|| command.spawn())
    };
    let scope = scoped.then(|| cgroup::in_scope(&runner::tag(&config.dir), &config.exe));
    if let Some(command) = scope.flatten()
        && let Ok(child) = spawn(command)
    {
        return Ok(child);
    }
    spawn(std::process::Command::new(&config.exe))
        .map_err(|error| ExecError::io("start the runner", &config.exe, error))
}

/// The last line of the runner's stderr, formatted as a suffix for an error message.
fn stderr_tail(dir: &Path) -> String {
    let text = fs::read(dir.join(paths::STDERR)).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let line = text.lines().rev().find(|line| !line.trim().is_empty());
    line.map(|line| format!("; last runner output: {}", crate::protocol::clip(line)))
        .unwrap_or_default()
}
