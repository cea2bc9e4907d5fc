//! Manages one container from its start or adoption to its exit.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bollard::errors::Error;
use bollard::models::ContainerState;
use bollard::query_parameters::{CreateContainerOptions, StartContainerOptions};
use futures::StreamExt;
use starling_runner::launch::{Allocation, ExecEvent, Launch, TaskLimits};
use starling_runner::runner::Key;
use starling_wire::{Container, Health, Outcome, TaskId};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::client::{RuntimeClient, StartError, is_missing, is_name_conflict};
use super::exits::{self, Cause, Found, WaitResult};
use super::image::Image;
use super::notes::Note;
use super::output::{Output, Target};
use super::{
    Shared, Sockets, TrackedContainer, anonymous, create, health, image, labels, lock, networks,
    remove, resize, resolvers,
};

/// How long a container start waits for an unreachable runtime.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// The same, if the runtime has not responded since the daemon started. It may be starting too.
const BOOT_TIMEOUT: Duration = Duration::from_mins(10);
/// How long a container is assumed to run while the runtime is unreachable. Its task is then reported as lost and may
/// be rescheduled, until the runtime returns and reports the container again.
const LOST_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay before an interrupted request is retried.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Maximum wait for the remaining output of a stopped container.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(10);

/// Manages one container.
#[derive(Debug)]
pub(super) struct Worker {
    shared: Arc<Shared>,
    key: Key,
    name: String,
    grace: Duration,
    /// Opaque data that is returned to the daemon after a restart.
    note: Vec<u8>,
    stop: watch::Receiver<Option<Outcome>>,
    limits: watch::Receiver<Option<TaskLimits>>,
    /// The outcome to report, once the container has been asked to stop.
    stop_outcome: Option<Outcome>,
    /// When the grace period ends and SIGKILL is sent.
    kill_at: Option<Instant>,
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
        let mut tracked = lock(&shared.tracked);
        if tracked.contains_key(&key) {
            return None;
        }
        let (sender, receiver) = watch::channel(stop);
        let (wanted, limits) = watch::channel(None);
        tracked.insert(
            key,
            TrackedContainer {
                stop: sender,
                limits: wanted,
                networks: Vec::new(),
                given_up: false,
                ended: None,
            },
        );
        Some(Self {
            shared: Arc::clone(shared),
            key,
            name: labels::name(key, &shared.node),
            grace: Duration::ZERO,
            note: Vec::new(),
            stop: receiver,
            limits,
            stop_outcome: None,
            kill_at: None,
            start_sent: false,
            attached: false,
            output: None,
        })
    }

    /// Stores settings from the launch or from the container's labels.
    fn configure(&mut self, grace: Duration, note: Vec<u8>, networks: Vec<String>) {
        (self.grace, self.note) = (grace, note);
        if let Some(entry) = lock(&self.shared.tracked).get_mut(&self.key) {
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
        let outcome = match self.start(&launch).await {
            Ok(watched) => {
                let (task, epoch) = self.key;
                let started = ExecEvent::Started {
                    task,
                    epoch,
                    pid: 0,
                };
                // The daemon is shutting down. The container keeps running.
                if self.shared.events.send(started).await.is_err() {
                    return;
                }
                self.follow(watched).await
            }
            Err(outcome) => outcome,
        };
        self.end(outcome).await;
    }

    /// Tracks an adopted container until it exits.
    pub(super) async fn resume(mut self) {
        let outcome = self.follow(false).await;
        self.end(outcome).await;
    }

    async fn end(self, outcome: Outcome) {
        // Store the outcome, because a later daemon may be unable to determine it.
        self.shared
            .notes
            .change(self.key, |note| note.told = Some(outcome.clone()));
        if let Some(entry) = lock(&self.shared.tracked).get_mut(&self.key) {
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

    /// Starts the container. Returns whether the runtime stayed reachable throughout.
    async fn start(&mut self, launch: &Launch) -> Result<bool, Outcome> {
        let Some(container) = &launch.container else {
            return Err(Outcome::NotStarted(
                "the task is not a container".to_owned(),
            ));
        };
        let shared = Arc::clone(&self.shared);
        let mut stop = self.stop.clone();
        // The deadline is set by the first connection failure. Until then, the image fetch may take any time.
        let mut until = None;
        let problem = loop {
            // A stop cancels the preparation but not the creation: once the container may be running, it gets its grace
            // period.
            let prepared = async {
                anonymous::await_slot(&shared, self.key, container, self.grace).await;
                prepare(&shared, self.key.0, container, until).await
            };
            let ready = tokio::select! {
                biased;
                outcome = stop_requested(&mut stop) => Err(outcome),
                ready = prepared => Ok(ready),
            };
            let made = match ready {
                Err(outcome) => break outcome,
                Ok(Ok((client, image))) => {
                    self.create_and_start(&client, launch, container, &image)
                        .await
                }
                Ok(Err(error)) => Err(error),
            };
            let Err(error) = made else {
                return Ok(until.is_none());
            };
            shared.recheck.notify_one();
            match error {
                StartError::Refused(why) if shared.is_in_service().await => {
                    break Outcome::NotStarted(why);
                }
                // A refusal from a runtime that is shutting down is not final.
                StartError::Refused(why) | StartError::Unreachable(why) => {
                    let until = *until.get_or_insert_with(|| Instant::now() + START_TIMEOUT);
                    if Instant::now() < until {
                        sleep(RETRY_DELAY).await;
                    } else if self.start_sent {
                        // The container may be running. Its state is checked when the runtime returns.
                        return Ok(false);
                    } else {
                        // The task has not failed. It can run elsewhere, or here later.
                        break Outcome::Moved(why);
                    }
                }
            }
        };
        // Remove any partly created container, now or when the exit is acknowledged.
        shared.remove(self.key).await;
        Err(problem)
    }

    /// Creates and starts the container. Safe to retry after a connection failure.
    async fn create_and_start(
        &mut self,
        client: &Arc<RuntimeClient>,
        launch: &Launch,
        container: &Container,
        image: &Image<'_>,
    ) -> Result<(), StartError> {
        let shared = Arc::clone(&self.shared);
        let _permit = shared.starts.acquire().await;
        let container = &mut container.clone();
        container.image.clone_from(&image.reference);
        anonymous::mount(&shared, self.key, container, &image.volumes)?;
        let container = &resolvers::ensure(&shared, client, container).await?;
        let (body, unsupported) = create::body(launch, container, shared.origin(), client.can);
        for what in unsupported {
            shared
                .warn_once(format!(
                    "the container runtime cannot enforce a {what} limit on this node; containers run without it"
                ))
                .await;
        }
        let note = Note {
            boot: shared.boot.clone(),
            launch: launch.note.clone(),
            ..Note::default()
        };
        if let Err(error) = shared.notes.begin(self.key, &note) {
            return Err(StartError::Refused(format!(
                "cannot save container state: {error}"
            )));
        }
        let options = CreateContainerOptions {
            name: Some(self.name.clone()),
            ..CreateContainerOptions::default()
        };
        let create = || {
            let (options, body) = (Some(options.clone()), body.clone());
            client.docker.create_container(options, body)
        };
        match create().await {
            Ok(_) => {}
            Err(error) if is_name_conflict(&error) => {
                let found = exits::inspect(client, &self.name, &shared.node).await;
                let found = found.map_err(|error| StartError::of("", &error))?;
                if found.is_worth_keeping(&shared.boot, false) {
                    // An earlier attempt started the container. It must not run twice.
                    return Ok(());
                }
                // The container never ran, or was terminated by a reboot.
                remove(client, &self.name).await;
                create().await.map_err(|error| StartError::of("", &error))?;
            }
            Err(error) => return Err(StartError::of("", &error)),
        }
        networks::join_rest(client, &self.name, &container.runtime, &shared.node).await?;
        self.start_sent = true;
        self.output = Some(Output::from_start(client, self.target()).await);
        let started = client
            .docker
            .start_container(&self.name, None::<StartContainerOptions>)
            .await;
        match started {
            Ok(()) => Ok(()),
            // Already started by an earlier attempt.
            Err(Error::DockerResponseServerError {
                status_code: 304, ..
            }) => Ok(()),
            Err(error) => Err(StartError::of("", &error)),
        }
    }

    /// Tracks the container until it exits. `watched` is true if it was seen running.
    async fn follow(&mut self, mut watched: bool) -> Outcome {
        let shared = Arc::clone(&self.shared);
        loop {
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
            shared.pids.begin(self.key, found.pid);
            starling_runner::cgroup::make_slice_idle(found.pid);
            let state = self.apply_inspection(found).await;
            let output = self.output.take();
            let output = output.unwrap_or_else(|| Output::from_log(&client, self.target()));
            let result = self.watch(&client, state).await;
            if matches!(result, WaitResult::Unreachable) {
                drop(output);
                watched = false;
                self.delay_retry().await;
                continue;
            }
            self.finish(output).await;
            let exit = match result {
                WaitResult::Exit(exit) => exit,
                // Restarted externally. The output is read again from the runtime's log.
                WaitResult::Restarted => continue,
                _ => return self.lost(),
            };
            if let Some(outcome) = self.stop_outcome.take() {
                return outcome;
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
        if !self.shared.is_given_up(self.key) {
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
    async fn apply_inspection(&mut self, found: Found) -> Option<ContainerState> {
        if let Some(labels) = found.labels {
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
        found.state
    }

    /// The destination of the container's output.
    fn target(&self) -> Target {
        Target {
            name: self.name.clone(),
            dir: self.shared.dir.clone(),
            key: self.key,
            limit: self.shared.log_limit,
            attached: self.attached,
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

    /// Waits for the container to exit. Resizes it on request, and stops it on request or when it becomes unhealthy.
    async fn watch(&mut self, client: &RuntimeClient, state: Option<ContainerState>) -> WaitResult {
        let name = self.name.clone();
        let mut exit = std::pin::pin!(exits::exit_of(client, &name));
        let mut health = std::pin::pin!(health::follow(client, &name, state));
        let mut resizing = std::pin::pin!(resize::follow(client, &name, self.limits.clone()));
        let mut stop = self.stop.clone();
        loop {
            let news = self.stop_outcome.clone();
            tokio::select! {
                biased;
                result = &mut exit => return result,
                outcome = changed(&mut stop, news.as_ref()) => self.request_stop(client, outcome).await,
                Some(update) = health.next(), if news.is_none() => {
                    self.report_health(update.health).await;
                    if update.health == Health::Unhealthy {
                        self.request_stop(client, Outcome::Failed(update.reason)).await;
                    }
                }
                never = &mut resizing, if news.is_none() => match never {},
                () = due(self.kill_at) => {
                    self.kill_at = None;
                    exits::signal(client, &self.name, "SIGKILL").await;
                }
            }
        }
    }

    /// Stores the outcome, and sends the stop signal unless it was sent already.
    async fn request_stop(&mut self, client: &RuntimeClient, outcome: Outcome) {
        self.shared
            .notes
            .change(self.key, |note| note.told = Some(outcome.clone()));
        if self.stop_outcome.replace(outcome).is_none() {
            self.kill_at = Some(Instant::now() + self.grace);
            let signal = exits::stop_signal(client, &self.name).await;
            exits::signal(client, &self.name, &signal).await;
        }
    }

    async fn report_health(&self, health: Health) {
        let (task, epoch) = self.key;
        let news = ExecEvent::Health {
            task,
            epoch,
            health,
        };
        // Sending fails only if the daemon is shutting down.
        let _ = self.shared.events.send(news).await;
    }
}

/// Waits for the runtime and fetches the image, which is protected from eviction until the result is dropped.
async fn prepare<'a>(
    shared: &'a Arc<Shared>,
    task: TaskId,
    container: &Container,
    until: Option<Instant>,
) -> Result<(Arc<RuntimeClient>, Image<'a>), StartError> {
    let max_wait = match until {
        _ if shared.sockets == Sockets::Off => Duration::ZERO,
        Some(until) => until.saturating_duration_since(Instant::now()),
        None if !shared.has_connected.load(Ordering::Relaxed) => BOOT_TIMEOUT,
        None => START_TIMEOUT,
    };
    let Some(client) = shared.await_client(max_wait).await else {
        let why = shared.unavailable_reason();
        return Err(match shared.sockets {
            Sockets::Off => StartError::Refused(why),
            _ => StartError::Unreachable(why),
        });
    };
    let image = image::ensure(shared, &client, container, task).await?;
    Ok((client, image))
}

/// Waits until a stop is requested.
async fn stop_requested(stop: &mut watch::Receiver<Option<Outcome>>) -> Outcome {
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

async fn due(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at).await,
        None => std::future::pending().await,
    }
}
