//! Runs a task that consists of several containers. Each has its own [`Worker`].
//!
//! ```text
//!   sandbox  ─────────────────────────────────────────────────────  holds the network, and stands for the task
//!   steps       init ── init ── sidecar ── (restarts) ───────────
//!   main                                └ ready ── main ──────
//! ```
//!
//! The launch and the number of containers that have been started are on disk, so the next daemon continues there.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use starling_runner::launch::Launch;
use starling_runner::runner::Key;
use starling_wire::job::DEFAULT_CPU;
use starling_wire::{Container, Outcome, Pull, Step};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::client::StartError;
use super::group_log::GroupLog;
use super::sidecar::Sidecar;
use super::worker::{Role, START_TIMEOUT, Status, Worker, stop_requested};
use super::{Containers, Shared, identity, labels, mounts, sandbox};
use crate::group::failure;

/// A task's launch, with the fields that a [`Launch`] does not serialize.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Plan {
    task: Launch,
    main: Container,
    steps: Vec<Step>,
}

/// The state of a group that other parts of the daemon read.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    /// The status of each container after the sandbox, in start order. The main container is last.
    statuses: Vec<watch::Receiver<Status>>,
    /// The positions of the sidecars.
    sidecars: Vec<usize>,
    /// The names of the containers after the sandbox.
    pub(super) names: Vec<String>,
}

impl Plan {
    /// The plan of a launch that needs a sandbox.
    pub(super) fn of(launch: &Launch) -> Option<Self> {
        let main = launch.container.as_deref()?;
        let has_storage =
            !main.options().storage.is_empty() || !mounts::held_by_sandbox(launch).is_empty();
        let is_group = !launch.steps.is_empty() || has_storage || identity::needs_address(main);
        is_group.then(|| Self {
            task: launch.clone(),
            main: main.clone(),
            steps: launch.steps.clone(),
        })
    }

    pub(super) const fn has_steps(&self) -> bool {
        !self.steps.is_empty()
    }

    /// The launch of the whole task.
    fn task(&self) -> Launch {
        Launch {
            container: Some(Box::new(self.main.clone())),
            steps: self.steps.clone(),
            ..self.task.clone()
        }
    }

    /// The launch of a step's container, or of the main container.
    fn launch(&self, step: Option<&Step>) -> Launch {
        let mut launch = match step {
            Some(step) => self.launch_of_step(step),
            None => self.task(),
        };
        if let Some(container) = &mut launch.container {
            container.fs_group = self.main.fs_group;
            sandbox::copy_host_settings(&self.main.runtime, &mut container.runtime);
            sandbox::copy_sharing(&self.main, container);
            sandbox::remove_network_settings(container);
            labels::mark_member(container, step);
        }
        launch
    }

    fn container_of(&self, step: &Step) -> Container {
        let mut container = step.container.as_deref().cloned().unwrap_or_default();
        if container.image == self.main.image && container.pull != Pull::Always {
            container.resolved = self.main.resolved.clone();
        }
        container
    }

    fn launch_of_step(&self, step: &Step) -> Launch {
        let mut launch = self.task.for_member(self.container_of(step));
        let inherited = self
            .task
            .env
            .iter()
            .filter(|(key, _)| key.starts_with("STARLING_"));
        launch.env = step.env.clone();
        launch
            .env
            .extend(inherited.map(|(key, value)| (key.clone(), value.clone())));
        (launch.command, launch.dir, launch.user) =
            (step.command.clone(), step.dir.clone(), step.user.clone());
        (launch.cpu_limit, launch.memory_limit) = (step.cpu_limit, step.memory_limit);
        launch.isolation.cpu_request = Some(if step.need.cpu > 0 {
            step.need.cpu
        } else {
            DEFAULT_CPU
        });
        launch
    }

    /// The names of the containers after the sandbox, in start order.
    pub(super) fn names(&self, node: &str) -> Vec<String> {
        let key = (self.task.task, self.task.epoch);
        let steps = self.steps.iter().map(Some).chain([None]);
        steps
            .map(|step| labels::member_name(key, node, step))
            .collect()
    }
}

/// A group whose sandbox has been started.
struct Group {
    shared: Arc<Shared>,
    key: Key,
    plan: Plan,
    /// The task's stop request.
    stop: watch::Receiver<Option<Outcome>>,
    /// The number of containers that had been started when this daemon took over, or `None` for a new task.
    resumed_at: Option<usize>,
}

/// Runs a task, or continues one that an earlier daemon started. `leader` becomes the worker of the sandbox.
pub(super) async fn run(leader: &mut Worker, plan: Plan, is_new: bool) -> Outcome {
    let (shared, key) = (Arc::clone(&leader.shared), leader.key);
    leader.role = Role::Sandbox;
    let statuses: Vec<_> = (0..=plan.steps.len())
        .map(|_| watch::Sender::default())
        .collect();
    let sidecars = plan
        .steps
        .iter()
        .enumerate()
        .filter(|(_, step)| step.is_sidecar);
    if let Some(entry) = shared.tracked.lock().get_mut(&key) {
        entry.group = Some(Progress {
            statuses: statuses.iter().map(watch::Sender::subscribe).collect(),
            sidecars: sidecars.map(|(index, _)| index).collect(),
            names: plan.names(&shared.node),
        });
    }
    let mut watched = false;
    if is_new {
        if let Err(error) = shared.notes.write_plan(key, &plan) {
            return Outcome::NotStarted(format!("cannot save container state: {error}"));
        }
        let steps: Vec<_> = plan
            .steps
            .iter()
            .map(|step| (step, plan.container_of(step)))
            .collect();
        match leader
            .start(&sandbox::launch(&plan.task(), &plan.main), &steps)
            .await
        {
            Ok(was_reachable) => watched = was_reachable,
            Err(outcome) => return outcome,
        }
        // Without steps, a task that runs counts as ready, so its start is that of the main container.
        if plan.has_steps() {
            shared.report_start(key).await;
        }
    }
    // From here on, the sandbox stops last.
    let (stop_sandbox, sandbox_stop) = watch::channel(None);
    let group = Group {
        resumed_at: (!is_new).then(|| shared.notes.read(key).started),
        stop: std::mem::replace(&mut leader.stop, sandbox_stop),
        shared: Arc::clone(&shared),
        key,
        plan,
    };
    let log = GroupLog::open(&leader.target(), &shared.notes.counters(key));
    let members = async {
        let outcome = match log {
            Ok(log) => group.run(&log, statuses).await,
            Err(error) => Outcome::Failed(format!("cannot open the task's log: {error}")),
        };
        stop_sandbox.send_replace(Some(outcome.clone()));
        outcome
    };
    let sandbox = async {
        leader.follow(watched).await;
        // Without the sandbox, the other containers have no network.
        shared.stop(key, Outcome::Lost);
    };
    tokio::join!(members, sandbox).0
}

impl Group {
    async fn run(&self, log: &Arc<GroupLog>, statuses: Vec<watch::Sender<Status>>) -> Outcome {
        let (stop_sidecars, sidecar_stop) = watch::channel(None);
        let mut sidecars = JoinSet::new();
        // The first reason not to start further containers. Those of an earlier daemon are still stopped in order.
        let mut ended = self.prepare_volumes().await.err();
        if let Some(outcome) = &ended {
            self.shared.stop(self.key, outcome.clone());
        }
        for (index, status) in statuses.into_iter().enumerate() {
            let step = self.plan.steps.get(index);
            let is_started = self.resumed_at.is_some_and(|started| index < started);
            let may_exist = self.resumed_at.is_some_and(|started| index <= started);
            if ended.is_some() && !may_exist {
                break;
            }
            let launch = self.plan.launch(step);
            let writer = log.writer(index, step.map(|step| step.name.clone()));
            let mut worker = Worker::member(&self.shared, &launch, step, self.stop.clone(), status);
            worker.log = Some(writer);
            let result = match step {
                None => Err(self
                    .run_main(worker, &launch, (is_started, may_exist))
                    .await),
                Some(step) if step.is_sidecar => {
                    let status = worker.status.subscribe();
                    let sidecar = Sidecar::new(step, launch, sidecar_stop.clone());
                    sidecars.spawn(sidecar.keep_running(worker, may_exist, is_started));
                    match is_started {
                        true => Ok(()),
                        false => self.await_sidecar(step, status).await,
                    }
                }
                Some(_) if is_started => Ok(()),
                Some(step) => self.run_init(worker, step, &launch, may_exist).await,
            };
            match result {
                Ok(()) => self.record_start(index),
                Err(outcome) => ended = ended.or(Some(outcome)),
            }
        }
        let outcome = ended.unwrap_or(Outcome::Lost);
        self.shared
            .notes
            .change(self.key, |note| note.told = Some(outcome.clone()));
        stop_sidecars.send_replace(Some(Outcome::Stopped));
        sidecars.join_all().await;
        outcome
    }

    /// Applies `fs_group` and opens claims, unless a container has been started.
    async fn prepare_volumes(&self) -> Result<(), Outcome> {
        if self.resumed_at > Some(0) || !mounts::need_preparation(&self.plan.task()) {
            return Ok(());
        }
        let prepare = async {
            let client = self.shared.await_client(START_TIMEOUT).await;
            let client =
                client.ok_or_else(|| StartError::Unreachable(self.shared.unavailable_reason()))?;
            mounts::prepare(&self.shared, &client, &self.plan.task()).await
        };
        let mut stop = self.stop.clone();
        tokio::select! {
            outcome = stop_requested(&mut stop) => Err(outcome),
            prepared = prepare => prepared.map_err(|error| match error {
                StartError::Refused(why) => Outcome::NotStarted(why),
                StartError::Unreachable(why) => Outcome::Moved(why),
            }),
        }
    }

    fn record_start(&self, index: usize) {
        self.shared
            .notes
            .change(self.key, |note| note.started = note.started.max(index + 1));
    }

    async fn run_init(
        &self,
        mut worker: Worker,
        step: &Step,
        launch: &Launch,
        may_exist: bool,
    ) -> Result<(), Outcome> {
        let outcome = worker.run(launch, may_exist).await;
        match self.stop.borrow().clone() {
            Some(requested) => Err(requested),
            None if outcome.is_success() => Ok(()),
            None => Err(failure(step, outcome)),
        }
    }

    /// Waits until the next container may start.
    async fn await_sidecar(
        &self,
        step: &Step,
        mut status: watch::Receiver<Status>,
    ) -> Result<(), Outcome> {
        let mut stop = self.stop.clone();
        let is_passed =
            |it: &Status| it.was_ready || (step.no_wait && it.has_started) || it.refusal.is_some();
        let refusal = tokio::select! {
            biased;
            outcome = stop_requested(&mut stop) => return Err(outcome),
            status = status.wait_for(is_passed) => status.map_or(Some(Outcome::Lost), |it| it.refusal.clone()),
        };
        refusal.map_or(Ok(()), |outcome| Err(failure(step, outcome)))
    }

    async fn run_main(
        &self,
        mut worker: Worker,
        launch: &Launch,
        (is_started, may_exist): (bool, bool),
    ) -> Outcome {
        if is_started {
            // A container that has disappeared must not run a second time.
            return worker.follow(false).await;
        }
        let mut status = worker.status.subscribe();
        let record = async {
            if status.wait_for(|status| status.has_started).await.is_ok() {
                self.record_start(self.plan.steps.len());
                if !self.plan.has_steps() {
                    self.shared.report_start(self.key).await;
                }
            }
            std::future::pending().await
        };
        tokio::select! {
            outcome = worker.run(launch, may_exist) => outcome,
            never = record => never,
        }
    }
}

impl Shared {
    /// The state of a task's group, if it has one.
    pub(super) fn group(&self, key: Key) -> Option<Progress> {
        self.tracked.lock().get(&key)?.group.clone()
    }

    /// Identifies the container of a task's main program.
    pub(super) fn main_name(&self, key: Key) -> String {
        let name = self.main_id(key).or_else(|| self.group(key)?.names.pop());
        name.unwrap_or_else(|| labels::name(key, &self.node))
    }

    pub(super) fn main_status(&self, key: Key) -> Option<Status> {
        let tracked = self.tracked.lock();
        let entry = tracked.get(&key)?;
        let main = entry.group.as_ref().and_then(|it| it.statuses.last());
        Some(main.unwrap_or(&entry.status).borrow().clone())
    }
}

impl Containers {
    /// Whether the main container of a task has started.
    pub(crate) fn has_started(&self, key: Key) -> bool {
        self.shared
            .main_status(key)
            .is_some_and(|main| main.has_started)
    }

    /// Whether the main container has started, and has then exited or failed a check.
    pub(crate) fn has_crashed(&self, key: Key) -> bool {
        let ended = self
            .shared
            .tracked
            .lock()
            .get(&key)
            .and_then(|it| it.ended.clone());
        matches!(
            ended,
            Some(Outcome::Exited(_) | Outcome::Failed(_) | Outcome::OutOfMemory)
        ) && self.has_started(key)
    }

    /// Whether the sidecars of a task are ready and, with `needs_health`, the main container is healthy if it has a
    /// check.
    pub(crate) fn are_members_ready(&self, key: Key, needs_health: bool) -> bool {
        let are_ready = |group: Progress| {
            let mut sidecars = group
                .sidecars
                .iter()
                .filter_map(|index| group.statuses.get(*index));
            sidecars.all(|it| it.borrow().is_ready)
        };
        self.shared.group(key).is_none_or(are_ready)
            && self
                .shared
                .main_status(key)
                .is_some_and(|it| it.is_healthy || !needs_health)
    }
}
