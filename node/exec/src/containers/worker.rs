//! Manages one container from its start or adoption to its exit.

mod start;
mod supervise;

use std::sync::Arc;
use std::time::Duration;

use starling_runner::launch::{Allocation, ExecEvent, Launch, TaskLimits};
use starling_runner::runner::Key;
use starling_wire::{Container, Health, Outcome, Step};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::client::{RuntimeClient, is_missing};
use super::exits::{self, Cause, Found, WaitResult};
use super::group::{self, Plan};
use super::group_log::Writer;
use super::output::{Output, Target};
use super::{Shared, TrackedContainer, health, labels, networks};

/// How long a container start waits for an unreachable runtime.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a container is assumed to run while the runtime is unreachable. Its task is then reported as lost and may
/// be rescheduled, until the runtime returns and reports the container again.
const LOST_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay before an interrupted request is retried.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Maximum wait for the remaining output of a stopped container.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(10);

/// The part of a task that a container is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The only container of its task.
    Only,
    /// The container that holds the network of a group.
    Sandbox,
    /// The main container of a group.
    Main,
    /// An init step or a sidecar.
    Step,
}

impl Role {
    /// Whether the container has the placement's name, note and networks.
    const fn is_leader(self) -> bool {
        matches!(self, Self::Only | Self::Sandbox)
    }

    /// Whether the container's process and health are the task's.
    const fn is_main(self) -> bool {
        matches!(self, Self::Only | Self::Main)
    }
}

/// The state of a container of a group.
#[derive(Clone, Debug, Default)]
pub(super) struct Status {
    /// Whether it has ever been started.
    pub(super) has_started: bool,
    /// Whether it has been started since the last exit of a sidecar.
    pub(super) runs: bool,
    /// Whether the runtime has no health check for it, or that check has passed.
    pub(super) is_healthy: bool,
    /// For a container with start hooks or delayed checks: the time of its start, once its checks may begin.
    pub(super) since_ms: Option<u64>,
    /// Whether a sidecar is ready.
    pub(super) is_ready: bool,
    /// Whether a sidecar has ever been ready.
    pub(super) was_ready: bool,
    /// Why the first container of a sidecar was not started.
    pub(super) refusal: Option<Outcome>,
}

/// Manages one container.
#[derive(Debug)]
pub(super) struct Worker {
    pub(super) shared: Arc<Shared>,
    pub(super) key: Key,
    pub(super) name: String,
    pub(super) role: Role,
    pub(super) status: watch::Sender<Status>,
    /// The log of its group.
    pub(super) log: Option<Writer>,
    grace: Duration,
    /// Opaque data that is returned to the daemon after a restart.
    note: Vec<u8>,
    pub(super) stop: watch::Receiver<Option<Outcome>>,
    limits: watch::Receiver<Option<TaskLimits>>,
    /// The outcome to report, once the container has been asked to stop.
    stop_outcome: Option<Outcome>,
    /// When the grace period ends and SIGKILL is sent.
    kill_at: Option<Instant>,
    has_signalled: bool,
    /// Whether the start request has been sent to the runtime.
    start_sent: bool,
    /// Whether a client is attached, so that no output may be dropped.
    attached: bool,
    /// The output stream attached at the start, until `follow` takes it.
    output: Option<Output>,
}

impl Worker {
    /// Creates the worker for a placement, or returns `None` if it has one. `stop` is the outcome of a stop that an
    /// earlier daemon requested.
    pub(super) fn register(shared: &Arc<Shared>, key: Key, stop: Option<Outcome>) -> Option<Self> {
        let mut tracked = shared.tracked.lock();
        if tracked.contains_key(&key) {
            return None;
        }
        let (sender, receiver) = watch::channel(stop);
        let (wanted, limits) = watch::channel(None);
        let worker = Self::new(shared, key, receiver, limits);
        tracked.insert(
            key,
            TrackedContainer {
                stop: sender,
                limits: wanted,
                networks: Vec::new(),
                given_up: false,
                ended: None,
                group: None,
                status: worker.status.subscribe(),
                ephemeral_ports: starling_sorted::SortedSet::new(),
            },
        );
        Some(worker)
    }

    /// Creates the worker for a step of a group, or for its main container.
    pub(super) fn member(
        shared: &Arc<Shared>,
        launch: &Launch,
        step: Option<&Step>,
        stop: watch::Receiver<Option<Outcome>>,
        status: watch::Sender<Status>,
    ) -> Self {
        let key = (launch.task, launch.epoch);
        let id = shared.main_id(key).filter(|_| step.is_none());
        let tracked = shared.tracked.lock();
        let resized = tracked.get(&key).filter(|_| step.is_none());
        let limits =
            resized.map_or_else(|| watch::channel(None).1, |entry| entry.limits.subscribe());
        Self {
            name: id.unwrap_or_else(|| labels::member_name(key, &shared.node, step)),
            role: if step.is_some() {
                Role::Step
            } else {
                Role::Main
            },
            status,
            grace: Duration::from_millis(launch.grace_ms.into()),
            attached: launch.attached,
            ..Self::new(shared, key, stop, limits)
        }
    }

    fn new(
        shared: &Arc<Shared>,
        key: Key,
        stop: watch::Receiver<Option<Outcome>>,
        limits: watch::Receiver<Option<TaskLimits>>,
    ) -> Self {
        Self {
            shared: Arc::clone(shared),
            key,
            name: labels::name(key, &shared.node),
            role: Role::Only,
            status: watch::Sender::default(),
            log: None,
            grace: Duration::ZERO,
            note: Vec::new(),
            stop,
            limits,
            stop_outcome: None,
            kill_at: None,
            has_signalled: false,
            start_sent: false,
            attached: false,
            output: None,
        }
    }

    /// Stores settings from the launch or from the container's labels.
    fn configure(&mut self, grace: Duration, note: Vec<u8>, networks: Vec<String>) {
        (self.grace, self.note) = (grace, note);
        if let Some(entry) = self.shared.tracked.lock().get_mut(&self.key) {
            entry.networks = networks;
        }
    }

    /// Starts the container and tracks it until it exits.
    pub(super) async fn begin(mut self, launch: Launch) {
        let container = launch.container.as_ref();
        let networks = container.map(|container| networks::own(&container.runtime));
        let networks = networks.unwrap_or_default();
        let grace = Duration::from_millis(launch.grace_ms.into());
        self.configure(grace, launch.note.clone(), networks);
        self.attached = launch.attached;
        let outcome = match Plan::of(&launch) {
            Some(plan) => Box::pin(group::run(&mut self, plan, true)).await,
            None => self.run(&launch, false).await,
        };
        self.end(outcome).await;
    }

    /// Starts the container and tracks it until it exits. With `may_exist`, an earlier daemon may have started it.
    pub(super) async fn run(&mut self, launch: &Launch, may_exist: bool) -> Outcome {
        if may_exist {
            match self.follow(false).await {
                Outcome::Lost => {}
                outcome => return outcome,
            }
        }
        match self.start(launch, &[]).await {
            Ok(watched) => {
                let options = launch.container.as_deref().map(Container::options);
                self.report_pending_check(&options.unwrap_or_default())
                    .await;
                if self.role == Role::Only {
                    self.shared.report_start(self.key).await;
                }
                self.follow(watched).await
            }
            Err(outcome) => outcome,
        }
    }

    /// Tracks an adopted container until it exits.
    pub(super) async fn resume(mut self) {
        let outcome = match self.shared.notes.plan(self.key) {
            Some(plan) => Box::pin(group::run(&mut self, plan, false)).await,
            None => {
                self.name = self.shared.leader_name(self.key);
                self.follow(false).await
            }
        };
        self.end(outcome).await;
    }

    async fn end(self, outcome: Outcome) {
        // Store the outcome, because a later daemon may be unable to determine it.
        self.shared
            .notes
            .change(self.key, |note| note.told = Some(outcome.clone()));
        if let Some(entry) = self.shared.tracked.lock().get_mut(&self.key) {
            entry.ended = Some(outcome.clone());
        }
        self.shared.progress.notify_waiters();
        self.report_exit(outcome).await;
    }

    async fn report_exit(&self, outcome: Outcome) {
        let (task, epoch) = self.key;
        self.shared.pids.end(self.key);
        let ended = ExecEvent::Ended {
            task,
            epoch,
            outcome,
        };
        // If the daemon is shutting down, the next one adopts the container.
        let _ = self.shared.events.send(ended).await;
    }

    /// Tracks the container until it exits. `watched` is true if it was seen running.
    pub(super) async fn follow(&mut self, mut watched: bool) -> Outcome {
        let shared = Arc::clone(&self.shared);
        loop {
            // An outage ends the attached stream as an exit does, so only the runtime's log is known to be complete.
            if !watched || shared.client.borrow().is_none() {
                self.output = None;
            }
            let client = match self.client().await {
                Ok(client) => client,
                Err(outcome) => return outcome,
            };
            let found = match exits::inspect(&client, &self.name, &shared.node).await {
                Ok(found) => found,
                Err(error) if is_missing(&error) => return self.lost(),
                Err(_) => {
                    watched = false;
                    self.delay_retry().await;
                    continue;
                }
            };
            let known = watched || self.stop.borrow().is_some();
            if !found.is_worth_keeping(&shared.boot, known) {
                return self.lost();
            }
            watched |= found.runs();
            if found.has_ended() {
                // An earlier daemon may have stored the outcome before it could report it.
                self.stop_outcome = self.stop.borrow().clone();
            }
            let pid = found.pid;
            if self.role.is_main() {
                shared.pids.begin(self.key, pid);
            } else {
                shared.pids.set_member(self.key, pid, true);
            }
            let is_delayed = found
                .labels
                .as_ref()
                .is_some_and(|it| it.options.delays_checks());
            if is_delayed && self.status.borrow().since_ms.is_none() {
                self.report_health(Health::Starting).await;
            }
            self.status.send_modify(|status| {
                (status.has_started, status.runs) = (true, true);
                status.is_healthy |=
                    !is_delayed && !found.state.as_ref().is_some_and(health::is_checked);
            });
            starling_runner::cgroup::make_slice_idle(found.pid);
            self.apply_inspection(&found).await;
            let output = self.output.take();
            let output = output.unwrap_or_else(|| Output::from_log(&client, self.target()));
            let result = self.watch(&client, found).await;
            shared.pids.set_member(self.key, pid, false);
            if matches!(result, WaitResult::Unreachable) {
                drop(output);
                watched = false;
                self.delay_retry().await;
                continue;
            }
            self.finish(output).await;
            let exit = match result {
                // A restart would give it another network namespace than the rest of its group.
                _ if self.role == Role::Sandbox => return self.lost(),
                WaitResult::Exit(exit) => exit,
                // Restarted externally. The output is read again from the runtime's log.
                WaitResult::Restarted => continue,
                _ => return self.lost(),
            };
            if let Some(outcome) = self.stop_outcome.take() {
                return outcome;
            }
            if exit.is_unrecorded(&client) {
                return Outcome::Lost;
            }
            match exits::cause(&client, &self.name, watched).await {
                Ok(Cause::Itself) => return exit.outcome(),
                Ok(Cause::Runtime) => return Outcome::Lost,
                Ok(Cause::None) => {}
                Err(_) => {
                    watched = false;
                    self.delay_retry().await;
                }
            }
        }
    }

    /// The outcome for a container that is missing or never ran.
    fn lost(&mut self) -> Outcome {
        let requested = self.stop.borrow().clone();
        self.stop_outcome
            .take()
            .or(requested)
            .unwrap_or(Outcome::Lost)
    }

    async fn delay_retry(&self) {
        self.shared.recheck.notify_one();
        sleep(RETRY_DELAY).await;
    }

    /// Waits for the runtime. After a timeout the task is reported as lost so that it can be rescheduled, but the wait
    /// continues, because containers may outlive the runtime. Fails if a stop is requested meanwhile.
    async fn client(&mut self) -> Result<Arc<RuntimeClient>, Outcome> {
        if !self.role.is_leader() {
            // The worker of the sandbox reports the loss.
            if let Some(client) = self.shared.await_client(LOST_TIMEOUT).await {
                return Ok(client);
            }
        } else if !self.shared.is_given_up(self.key) {
            if let Some(client) = self.shared.await_client(LOST_TIMEOUT).await {
                return Ok(client);
            }
            let requested = self.stop.borrow().clone();
            if let Some(outcome) = requested {
                return Err(outcome);
            }
            self.shared.set_given_up(self.key, true);
            self.shared
                .notes
                .change(self.key, |note| note.given_up = true);
            self.report_exit(Outcome::Lost).await;
        }
        let mut stop = self.stop.clone();
        let mut client = self.shared.client.subscribe();
        tokio::select! {
            biased;
            outcome = stop_requested(&mut stop) => Err(outcome),
            client = client.wait_for(Option::is_some) => {
                let client = client.ok().and_then(|client| client.clone());
                client.ok_or(Outcome::Lost)
            }
        }
    }

    /// Applies the container's labels. A container that was reported as lost is reported as found.
    async fn apply_inspection(&mut self, found: &Found) {
        if !self.role.is_leader() {
            return;
        }
        if let Some(labels) = found.labels.clone() {
            self.configure(labels.grace, labels.note, labels.networks);
        }
        if self.shared.is_given_up(self.key) {
            self.shared
                .notes
                .change(self.key, |note| note.given_up = false);
            let (task, epoch) = self.key;
            let found = ExecEvent::Found(Allocation {
                task,
                epoch,
                pid: 0,
                ended: None,
                note: self.note.clone(),
            });
            // If the daemon is shutting down, the next one adopts the container.
            let _ = self.shared.events.send(found).await;
            self.shared.set_given_up(self.key, false);
        }
    }

    /// The destination of the container's output.
    pub(super) fn target(&self) -> Target {
        Target {
            name: self.name.clone(),
            dir: self.shared.dir.clone(),
            key: self.key,
            limit: self.shared.log_limit,
            attached: self.attached,
            group: self.log.clone(),
        }
    }

    /// Waits until all output is on disk. The wait is limited once a stop has been requested.
    async fn finish(&self, mut output: Output) {
        let mut stop = self.stop.clone();
        let problem = tokio::select! {
            problem = output.finish() => problem,
            () = async { stop_requested(&mut stop).await; sleep(OUTPUT_TIMEOUT).await } => None,
        };
        if let Some(problem) = problem {
            let text = format!("cannot store container output: {problem}");
            self.shared.warn_once(text).await;
        }
    }
}

/// Waits until a stop is requested.
pub(super) async fn stop_requested(stop: &mut watch::Receiver<Option<Outcome>>) -> Outcome {
    changed(stop, None).await
}

/// Waits until a stop is requested with an outcome other than `known`.
async fn changed(stop: &mut watch::Receiver<Option<Outcome>>, known: Option<&Outcome>) -> Outcome {
    let news = stop
        .wait_for(|stop| stop.is_some() && stop.as_ref() != known)
        .await;
    match news.ok().and_then(|news| news.clone()) {
        Some(outcome) => outcome,
        // The sender is gone, so no stop can be requested.
        None => std::future::pending().await,
    }
}
