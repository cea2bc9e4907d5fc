//! Freezing tasks for the last pass of a volume copy, or for an injected fault.
//!
//! Processes are frozen through a temporary control group, and containers are paused by their runtime. Each step is
//! written to a journal before it is taken. The daemon normally undoes the steps itself. If it exits, reloads or hangs,
//! a guard process does; if both are killed, the next daemon does.

mod guard;
mod journal;
mod processes;

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use starling_runner::client::{ExecConfig, Processes};
use starling_runner::paths;
use starling_runner::runner::Key;
use starling_sorted::SortedSet;
use starling_spawn::spawn_blocking;
use starling_wire::{Epoch, TaskId};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::containers::{Containers, Pausable};
use guard::Guard;
use journal::{Journal, Step};
use processes::Members;

pub(crate) use guard::{GUARD_ARG, guard_main};

/// Why tasks were not frozen, or did not stay frozen.
#[derive(Debug, thiserror::Error)]
pub enum FreezeError {
    /// The journal, the guard process or a control group failed.
    #[error("cannot freeze the tasks: {0}")]
    Io(#[from] io::Error),
    /// The container runtime refused the request or did not respond.
    #[error("cannot pause the container: {0}")]
    Engine(String),
    /// A process did not stop in time, or a task was started, stopped or resumed. A retry may succeed.
    #[error("a task was started, stopped or resumed, or is blocked in the kernel")]
    Interrupted,
    /// The container runtime has not resumed a container, despite retries.
    #[error("a container is still paused; resume it with `docker unpause`, or restart its job")]
    NotResumed,
    /// The tasks were thawed because this limit was reached.
    #[error("the tasks were frozen for the maximum of {}", crate::error::format_duration(*.0))]
    TimedOut(Duration),
}

/// Tasks that are frozen. Dropping it thaws them.
#[derive(Debug)]
pub struct Frozen {
    release: oneshot::Sender<()>,
    outcome: JoinHandle<Result<Duration, FreezeError>>,
}

impl Frozen {
    /// Returns when the freeze has ended early. [`Frozen::thaw`] then gives the reason.
    pub async fn interrupted(&mut self) {
        self.release.closed().await;
    }

    /// Thaws the tasks and returns the duration of the freeze. Fails unless they were frozen all the time.
    pub async fn thaw(self) -> Result<Duration, FreezeError> {
        // If the freeze has ended already, its outcome gives the reason.
        let _ = self.release.send(());
        self.outcome.await.map_err(io::Error::other)?
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Checks and commands wait for the end of the freeze.
    #[default]
    Copy,
    /// Checks and commands meet a task that does not respond.
    Fault,
}

#[derive(Debug, Default)]
struct State {
    purpose: Purpose,
    tasks: SortedSet<Key>,
    is_interrupted: bool,
}

/// Freezes one set of tasks at a time.
#[derive(Clone, Debug)]
pub(crate) struct Freezer(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    dir: PathBuf,
    exe: PathBuf,
    enter_args: Vec<OsString>,
    runtime: Handle,
    exclusive: Mutex<()>,
    state: watch::Sender<State>,
    /// Tasks that are stopping, until their end is acknowledged.
    stopping: watch::Sender<SortedSet<Key>>,
}

impl Freezer {
    /// Thaws, in the background, the tasks that an earlier daemon left frozen.
    pub(crate) fn open(config: &ExecConfig) -> Self {
        let dir = config.dir.join(paths::FROZEN);
        for journal in Journal::all(&dir) {
            tracing::warn!("thawing tasks that the previous daemon left frozen");
            starling_spawn::spawn(journal.recover());
        }
        Self(Arc::new(Shared {
            dir,
            exe: config.exe.clone(),
            enter_args: config.enter_args.clone(),
            runtime: Handle::current(),
            exclusive: Mutex::default(),
            state: watch::Sender::default(),
            stopping: watch::Sender::default(),
        }))
    }

    pub(crate) async fn freeze(
        &self,
        tasks: &[(TaskId, Epoch)],
        (processes, containers): (&Processes, &Containers),
        limit: Duration,
        purpose: Purpose,
    ) -> Result<Frozen, FreezeError> {
        let mut stopping = self.0.stopping.subscribe();
        let have_ended =
            stopping.wait_for(|stopping| !tasks.iter().any(|key| stopping.contains(key)));
        // A freeze would use up their grace period.
        if timeout(limit, have_ended).await.is_err() {
            return Err(FreezeError::Interrupted);
        }
        let (in_runtime, own): (Vec<Key>, Vec<Key>) =
            tasks.iter().partition(|key| containers.knows(**key));
        let pausable = in_runtime.into_iter().map(|key| containers.pausable(key));
        let pausable: Result<Vec<Vec<_>>, _> = pausable.collect();
        let freeze = Freeze {
            containers: pausable
                .map_err(FreezeError::Engine)?
                .into_iter()
                .flatten()
                .collect(),
            members: Members::of(&own, processes),
            shared: Arc::clone(&self.0),
            tasks: tasks.iter().copied().collect(),
            limit,
            purpose,
        };
        let (release, released) = oneshot::channel();
        let (ready, is_ready) = oneshot::channel();
        // In a task of its own, so that cancelling the caller never leaves a step half done.
        let outcome = starling_spawn::spawn(freeze.run(ready, released));
        let frozen = Frozen { release, outcome };
        match is_ready.await {
            Ok(()) => Ok(frozen),
            Err(_) => Err(frozen
                .thaw()
                .await
                .err()
                .unwrap_or(FreezeError::Interrupted)),
        }
    }

    /// Returns when a task is frozen for a copy, or when it is not.
    pub(crate) async fn until(&self, key: Key, is_frozen: bool) {
        let mut state = self.0.state.subscribe();
        // The sender is part of `self`.
        let _ = state
            .wait_for(|state| {
                (state.purpose == Purpose::Copy && state.tasks.contains(&key)) == is_frozen
            })
            .await;
    }

    /// Ends the current freeze, if there is one.
    pub(crate) fn interrupt(&self) {
        self.0
            .state
            .send_modify(|state| state.is_interrupted = true);
    }

    /// The ends of these tasks have been acknowledged.
    pub(crate) fn forget(&self, tasks: &[Key]) {
        self.0.stopping.send_modify(|stopping| {
            for key in tasks {
                stopping.remove(key);
            }
        });
    }

    /// Stops a task by `action`, after thawing it if necessary. If it `runs`, further freezes wait for its end.
    pub(crate) fn stop(&self, key: Key, runs: bool, action: impl FnOnce() + Send + 'static) {
        if runs {
            self.0
                .stopping
                .send_if_modified(|stopping| stopping.insert(key));
        }
        if !self.0.state.borrow().tasks.contains(&key) {
            return action();
        }
        self.interrupt();
        let freezer = self.clone();
        self.0.runtime.spawn(async move {
            // The lock is released after the thaw.
            let _exclusive = freezer.0.exclusive.lock().await;
            action();
        });
    }

    /// See [`crate::Executors::check_within`].
    pub(crate) async fn check_within<E, F: Future<Output = Result<(), E>>>(
        &self,
        key: Key,
        mut left: Duration,
        mut check: impl FnMut() -> F,
    ) -> Option<Result<(), E>> {
        let mut running = Box::pin(check());
        let mut may_repeat = true;
        let mut was_frozen = false;
        loop {
            self.until(key, false).await;
            let start = Instant::now();
            tokio::select! {
                biased;
                () = self.until(key, true) => {
                    left = left.saturating_sub(start.elapsed());
                    was_frozen = true;
                }
                result = timeout(left, &mut running) => match result {
                    // The freeze may be the cause: a runtime refuses commands in a paused container.
                    Ok(Err(_)) if was_frozen && std::mem::take(&mut may_repeat) => {
                        running = Box::pin(check());
                    }
                    result => return result.ok(),
                },
            }
        }
    }
}

/// One freeze, from its first step to the thaw.
struct Freeze {
    shared: Arc<Shared>,
    tasks: SortedSet<Key>,
    members: Members,
    containers: Vec<Pausable>,
    limit: Duration,
    purpose: Purpose,
}

impl Freeze {
    async fn run(
        self,
        ready: oneshot::Sender<()>,
        released: oneshot::Receiver<()>,
    ) -> Result<Duration, FreezeError> {
        let shared = &*self.shared;
        let _exclusive = shared.exclusive.lock().await;
        if ready.is_closed() {
            return Err(FreezeError::Interrupted);
        }
        let journal = Journal::create(&shared.dir)?;
        let mut guard = match Guard::start(shared, &journal, self.limit).await {
            Ok(guard) => guard,
            Err(error) => {
                journal.remove();
                return Err(error.into());
            }
        };
        shared.state.send_replace(State {
            purpose: self.purpose,
            tasks: self.tasks.clone(),
            is_interrupted: false,
        });
        let mut state = shared.state.subscribe();
        let start = Instant::now();
        let result = async {
            self.stop_all(&journal).await?;
            // If the caller is gone, `released` ends as well.
            let _ = ready.send(());
            tokio::select! {
                _ = released => self.verify(&journal).await,
                _ = async { state.wait_for(|state| state.is_interrupted).await.is_ok() } => {
                    Err(FreezeError::Interrupted)
                }
                () = guard.exited() => Err(FreezeError::Interrupted),
                () = sleep(self.limit.saturating_sub(start.elapsed())) => {
                    Err(FreezeError::TimedOut(self.limit))
                }
            }
        };
        let result = result.await;
        let is_resumed = journal.resume().await;
        let mut duration = start.elapsed();
        shared.state.send_replace(State::default());
        if is_resumed {
            journal.finish().await;
        } else {
            tracing::warn!(tasks = ?self.tasks, "a frozen task could not be resumed; retrying");
            if !journal.recover().await {
                return Err(FreezeError::NotResumed);
            }
            duration = start.elapsed();
        }
        result.map(|()| duration)
    }

    async fn stop_all(&self, journal: &Journal) -> Result<(), FreezeError> {
        for container in &self.containers {
            // A container that a user has paused stays paused.
            if container.is_running().await.map_err(FreezeError::Engine)? {
                journal.append(&Step::Paused(container.address()))?;
                if let Err(problem) = container.pause().await {
                    let has_ended = container.is_running().await == Ok(false);
                    has_ended
                        .then_some(())
                        .ok_or(FreezeError::Engine(problem))?;
                }
            }
        }
        let (members, journal) = (self.members.clone(), journal.clone());
        let frozen = spawn_blocking(move || members.freeze(&journal));
        frozen.await.map_err(io::Error::other)?
    }

    /// Checks that no process of the tasks has been started or resumed.
    async fn verify(&self, journal: &Journal) -> Result<(), FreezeError> {
        for container in &self.containers {
            if container.is_running().await.map_err(FreezeError::Engine)? {
                return Err(FreezeError::Interrupted);
            }
        }
        let (members, journal) = (self.members.clone(), journal.clone());
        let verified = spawn_blocking(move || members.are_frozen(&journal));
        let verified = verified.await.map_err(io::Error::other)?;
        verified.then_some(()).ok_or(FreezeError::Interrupted)
    }
}
