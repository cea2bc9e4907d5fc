//! The daemon's handle on its runner. Calls never block. They write directly to the socket from the calling thread, so
//! a start involves no task switch. The connection task writes whatever the socket does not accept at once. Requests
//! are tracked until they complete, so a runner that dies is replaced without losing or duplicating any.

mod drive;
mod frames;
mod link;
mod tracker;

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use starling_sorted::SortedMap;
use starling_wire::{Epoch, JobId, Outcome, TaskId};
use tokio::net::UnixStream;
use tokio::sync::{Notify, mpsc, watch};

use crate::context::TaskContext;
use crate::error::{ExecError, InsideError};
use crate::executor::Executor;
use crate::launch::{Allocation, ExecEvent, Launch, TaskLimits};
use crate::protocol::{Event, Request, Settings, push_frame, should_retry};
use crate::runner::Key;
use crate::task_pids::TaskPids;
use tracker::TaskTracker;

/// Capacity of the event channel. When it is full, the runner buffers further events.
const EVENT_CAPACITY: usize = 4096;
/// Time beyond the deadline that a shutdown waits for the runner to exit.
const RUNNER_EXIT_TIMEOUT: Duration = Duration::from_secs(3);
/// The default of [`ExecConfig::hang_timeout`]. A machine that swaps can stall a healthy runner for many seconds.
const HANG_TIMEOUT: Duration = Duration::from_secs(40);
/// Maximum time for the runner to reply with a task's context.
const CONTEXT_TIMEOUT: Duration = Duration::from_secs(15);

/// Configuration of the process executor.
#[derive(Clone, Debug)]
pub struct ExecConfig {
    /// The runner's directory, for example `tasks` in the data directory. It is created if missing.
    pub dir: PathBuf,
    /// The runner's executable. `/proc/self/exe` stays valid during an upgrade.
    pub exe: PathBuf,
    /// The arguments that make it call [`crate::runner_main`] with `dir`.
    pub runner_args: Vec<OsString>,
    /// The arguments that make it call [`crate::enter_main`] with the remaining arguments. If empty, tasks cannot have
    /// limits or their own user.
    pub enter_args: Vec<OsString>,
    /// Maximum log size per stream of a task, in bytes, including the rotated file.
    pub log_limit: u64,
    /// Maximum total log size of finished tasks, in bytes. The oldest logs are removed first.
    pub logs_bytes: u64,
    /// Maximum number of finished tasks whose logs are retained. The oldest logs are removed first.
    pub logs_tasks: u64,
    /// How long a runner that holds no task waits for a daemon before it exits.
    pub idle_exit: Duration,
    /// Time without a response after which the runner is killed and replaced. Its tasks are then lost.
    pub hang_timeout: Duration,
    /// Whether tasks start with only `PATH`, `LANG`, `HOME` and `USER` instead of the runner's environment.
    pub clean_environment: bool,
    /// Whether the daemon enforces log retention itself, instead of the runner.
    pub keeps_logs: bool,
}

impl ExecConfig {
    /// The default configuration: 8 MiB of log per stream, retention of 1 GiB and 10,000 tasks, and a runner that exits
    /// after 10 s without a daemon or a task.
    pub fn new(dir: impl Into<PathBuf>, exe: impl Into<PathBuf>) -> Self {
        let usual = Settings::default();
        Self {
            dir: dir.into(),
            exe: exe.into(),
            runner_args: Vec::new(),
            enter_args: Vec::new(),
            log_limit: usual.log_limit,
            logs_bytes: usual.logs_bytes,
            logs_tasks: usual.logs_tasks,
            idle_exit: Duration::from_millis(usual.idle_exit_ms),
            hang_timeout: HANG_TIMEOUT,
            clean_environment: false,
            keeps_logs: false,
        }
    }

    fn settings(&self) -> Settings {
        Settings {
            log_limit: self.log_limit,
            logs_bytes: self.logs_bytes,
            logs_tasks: self.logs_tasks,
            idle_exit_ms: u64::try_from(self.idle_exit.as_millis()).unwrap_or(u64::MAX),
            enter: self.enter_args.clone(),
            daemon_keeps_logs: self.keeps_logs,
            clean_environment: self.clean_environment,
            knows_resizing: true,
            knows_contexts: true,
            knows_isolation: true,
            knows_release: true,
        }
    }
}

/// A handle to the current runner's PID, for the sensors.
#[derive(Clone, Debug, Default)]
pub struct RunnerPid(Arc<AtomicU32>);

impl RunnerPid {
    /// The pid, if there is a runner.
    pub fn get(&self) -> Option<u32> {
        Some(self.0.load(Ordering::Relaxed)).filter(|pid| *pid != 0)
    }

    fn set(&self, pid: u32) {
        self.0.store(pid, Ordering::Relaxed);
    }
}

/// The daemon's handle on its runner. When the last clone is dropped the connection is closed; the
/// runner keeps the tasks.
#[derive(Clone, Debug)]
pub struct Processes {
    handle: Arc<Handle>,
}

/// Notifies the connection task when the last clone is dropped.
#[derive(Debug)]
struct Handle {
    shared: Arc<Shared>,
    dir: PathBuf,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.dropped.notify_one();
    }
}

impl Processes {
    /// Connects to the runner of `config.dir`, starting one if none responds. Returns its allocations: running tasks
    /// and unacknowledged exits. Requires a Tokio runtime with I/O and time enabled.
    pub async fn open(
        config: ExecConfig,
    ) -> Result<(Self, Vec<Allocation>, mpsc::Receiver<ExecEvent>), ExecError> {
        let link = link::open_current(&config).await?;
        let (events, receiver) = mpsc::channel(EVENT_CAPACITY);
        let shared = Arc::new(Shared::default());
        let allocations = link.allocations.clone();
        shared.state().tracker = TaskTracker::of(&allocations);
        let dir = config.dir.clone();
        shared.attach(&link);
        tokio::spawn(drive::drive(Arc::clone(&shared), config, link, events));
        Ok((
            Self {
                handle: Arc::new(Handle { shared, dir }),
            },
            allocations,
            receiver,
        ))
    }

    /// Extends task leases to the given times, in nanoseconds of [`crate::monotonic`].
    pub fn lease(&self, leases: Vec<(TaskId, Epoch, u64)>) {
        let mut state = self.handle.shared.state();
        state.send(vec![Request::Lease(leases)], &self.handle.shared.wake);
    }

    /// Writes `token` to the token file of a task that was started with one.
    pub fn token(&self, task: TaskId, epoch: Epoch, token: Epoch) {
        let mut state = self.handle.shared.state();
        let request = Request::Token(task, epoch, token);
        state.send(vec![request], &self.handle.shared.wake);
    }

    /// Whether the runner can resize tasks. One that an earlier version started cannot.
    pub fn can_resize(&self) -> bool {
        self.handle.shared.state().can_resize
    }

    /// Whether the runner can isolate projects. One that an earlier version started cannot.
    pub fn can_isolate(&self) -> bool {
        self.handle.shared.state().can_isolate
    }

    /// Changes the weight and the limits of a task that is running or starting.
    pub fn resize(&self, task: TaskId, epoch: Epoch, limits: TaskLimits) {
        let mut state = self.handle.shared.state();
        let request = state.tracker.resize((task, epoch), limits);
        state.send(request.into_iter().collect(), &self.handle.shared.wake);
    }

    /// Sets the CPU weight of all tasks together until the next connection, in millicores. `None` restores the usual one.
    pub fn weigh(&self, millis: Option<u32>) {
        let mut state = self.handle.shared.state();
        if state.is_current {
            state.send(vec![Request::Weigh(millis)], &self.handle.shared.wake);
        }
    }

    /// The context of a running task, whose main process is `pid`.
    pub(crate) async fn context(&self, key: Key, pid: u32) -> Result<TaskContext, InsideError> {
        let shared = &self.handle.shared;
        if !shared.state().has_contexts {
            return TaskContext::of_process(pid).map_err(InsideError::ProcessGone);
        }
        let reply = shared.state().request_context(key, &shared.wake);
        let mut reply = reply.ok_or(InsideError::NoRunner)?;
        let Ok(Ok(())) = tokio::time::timeout(CONTEXT_TIMEOUT, reply.changed()).await else {
            return Err(InsideError::NoRunner);
        };
        let context = reply.borrow().clone();
        context.ok_or_else(|| InsideError::ProcessGone(io::ErrorKind::NotFound.into()))
    }

    /// The runner's directory, for [`crate::logs`].
    pub fn dir(&self) -> &Path {
        &self.handle.dir
    }

    /// A handle to the current runner's PID, updated when the runner is replaced.
    pub fn runner_pid(&self) -> RunnerPid {
        self.handle.shared.pid.clone()
    }

    /// The main PIDs of running tasks, kept up to date.
    pub fn task_pids(&self) -> TaskPids {
        self.handle.shared.state().tracker.pids()
    }
}

impl Executor for Processes {
    fn start(&self, launches: Vec<Launch>) {
        let mut state = self.handle.shared.state();
        let fresh = launches
            .into_iter()
            .filter(|launch| state.tracker.start(launch))
            .collect();
        state.send(vec![Request::Start(fresh)], &self.handle.shared.wake);
    }

    /// Sends SIGTERM to the task's process group, and later SIGKILL to all its remaining processes.
    fn stop(&self, task: TaskId, epoch: Epoch, outcome: Outcome) {
        let mut state = self.handle.shared.state();
        state.tracker.stop((task, epoch), &outcome);
        state.send(
            vec![Request::Stop(task, epoch, outcome)],
            &self.handle.shared.wake,
        );
    }

    fn acknowledge(&self, mut tasks: Vec<(TaskId, Epoch)>) {
        let mut state = self.handle.shared.state();
        tasks.retain(|key| state.tracker.acknowledge(*key));
        state.send(vec![Request::Acknowledge(tasks)], &self.handle.shared.wake);
    }

    /// Also stops the runner.
    fn shutdown(&self, deadline: Duration) -> BoxFuture<'_, ()> {
        let shared = &self.handle.shared;
        let mut left = shared.left.subscribe();
        {
            let mut state = shared.state();
            state.leaving = Some(deadline);
            state.send_shutdown(&shared.wake);
        }
        Box::pin(async move {
            let gone = left.wait_for(|left| *left);
            let _ = tokio::time::timeout(deadline + RUNNER_EXIT_TIMEOUT, gone).await;
        })
    }
}

/// State shared by the handle and the connection task.
#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    /// Notified when buffered bytes remain to be written.
    wake: Notify,
    /// Notified when the last handle is dropped.
    dropped: Notify,
    /// Whether the runner has exited after a shutdown.
    left: watch::Sender<bool>,
    pid: RunnerPid,
}

impl Default for Shared {
    fn default() -> Self {
        Self {
            state: Mutex::default(),
            wake: Notify::new(),
            dropped: Notify::new(),
            left: watch::Sender::new(false),
            pid: RunnerPid::default(),
        }
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Switches to a new connection and reconciles the state of both sides.
    fn attach(&self, link: &link::Link) -> Vec<ExecEvent> {
        let mut state = self.state();
        let (events, requests) = state.tracker.reconcile(&link.allocations);
        state.socket = Some(Arc::clone(&link.socket));
        state.can_resize = link.can_resize;
        state.has_contexts = link.has_contexts;
        state.can_isolate = link.can_isolate;
        state.is_current = link.is_current;
        self.pid.set(link.pid);
        state.send(requests, &self.wake);
        state.send_shutdown(&self.wake);
        events
    }

    fn detach(&self) {
        let mut state = self.state();
        (state.socket, state.out, state.sent) = (None, Vec::new(), 0);
        state.context_requests.clear();
        self.pid.set(0);
    }
}

#[derive(Debug, Default)]
struct State {
    tracker: TaskTracker,
    socket: Option<Arc<UnixStream>>,
    out: Vec<u8>,
    sent: usize,
    leaving: Option<Duration>,
    can_resize: bool,
    has_contexts: bool,
    can_isolate: bool,
    is_current: bool,
    /// The unanswered requests, at most one for each task.
    context_requests: SortedMap<Key, watch::Sender<Option<TaskContext>>>,
}

impl State {
    /// Returns the channel of the reply, or `None` without a connection.
    fn request_context(
        &mut self,
        key: Key,
        wake: &Notify,
    ) -> Option<watch::Receiver<Option<TaskContext>>> {
        self.socket.as_ref()?;
        if !self.context_requests.contains_key(&key) {
            self.send(vec![Request::Context(key.0, key.1)], wake);
        }
        Some(self.context_requests.entry(key).or_default().subscribe())
    }

    /// Asks the runner for a sign of life, if it has tasks. Returns whether it did. The request is one for the context of
    /// a task that does not exist, to which the runners of earlier releases also reply.
    fn ping(&mut self, wake: &Notify) -> bool {
        let is_due = self.has_contexts && !self.tracker.is_empty();
        if is_due {
            let none = TaskId {
                job: JobId(0),
                index: 0,
            };
            self.send(vec![Request::Context(none, 0)], wake);
        }
        is_due
    }

    /// Applies an event from the runner, and returns it if the daemon needs it.
    fn apply(&mut self, event: Event) -> Option<ExecEvent> {
        let Event::Context(task, epoch, context) = event else {
            return self.tracker.apply(event);
        };
        self.context_requests
            .remove(&(task, epoch))?
            .send_replace(context);
        None
    }

    /// Writes requests to the socket. Without a connection they are dropped, and rebuilt from the tracker on reconnect.
    fn send(&mut self, mut requests: Vec<Request>, wake: &Notify) {
        if self.socket.is_none() {
            return;
        }
        // A runner closes the connection after a request that it cannot decode.
        requests.retain(|request| self.can_resize || !matches!(request, Request::Resize(..)));
        let begin = self.out.len();
        for list in frames::into_frames(requests) {
            if let Err(error) = push_frame(&mut self.out, &list) {
                // Only a single oversized launch can exceed the frame limit.
                tracing::error!(%error, "dropped an oversized request to the runner");
            }
        }
        if self.out.len() > begin && !self.flush() {
            wake.notify_one();
        }
    }

    fn send_shutdown(&mut self, wake: &Notify) {
        if let Some(deadline) = self.leaving {
            let millis = u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX);
            self.send(vec![Request::Shutdown(millis)], wake);
        }
    }

    /// Writes buffered bytes. Returns false if some must be written later.
    fn flush(&mut self) -> bool {
        let Some(socket) = &self.socket else {
            return true;
        };
        while self.sent < self.out.len() {
            match socket.try_write(&self.out[self.sent..]) {
                Ok(count) => self.sent += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if should_retry(&error) => return false,
                // The connection task sees the same error when it reads.
                Err(_) => break,
            }
        }
        self.out.clear();
        self.sent = 0;
        true
    }
}
