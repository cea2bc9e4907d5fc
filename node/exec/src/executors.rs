//! Both executors behind one handle, which routes each task to the right one. Virtual machines run in the runner, like
//! processes.

mod addresses;
mod faults;
mod isolation;

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use starling_runner::ExecError;
use starling_runner::client::{ExecConfig, Processes, RunnerPid};
use starling_runner::executor::Executor;
use starling_runner::inside::{Dialogue, Inside};
use starling_runner::launch::{Allocation, ExecEvent, Launch, TaskLimits};
use starling_runner::logs::Logs;
use starling_runner::runner::Key;
use starling_runner::task_pids::TaskPids;
use starling_runner::vms::{self, Qemu};
use starling_sorted::SortedSet;
use starling_wire::{ContainerRuntime, Epoch, Outcome, Port, TaskId, Transport, VmMonitor};
use tokio::sync::mpsc::Receiver;
use tokio::sync::mpsc::error::TryRecvError;

use crate::containers::{Containers, ContainersConfig};
use crate::copy::{FileCopy, STEP};
use crate::devices::Devices;
use crate::error::CommandError;
use crate::floating_ports::FloatingPorts;
use crate::freeze::{FreezeError, Freezer, Frozen, Purpose};
use crate::group::status::ProcessGroups;
use crate::ports::DynamicPorts;

/// The executors of a node.
#[derive(Clone, Debug)]
pub struct Executors {
    processes: Processes,
    containers: Containers,
    logs: Logs,
    /// The QEMU installation, if any.
    qemu: Option<vms::Found>,
    inside: Inside,
    freezer: Freezer,
    devices: Arc<Devices>,
    ports: Arc<DynamicPorts>,
    floating: Arc<FloatingPorts>,
    groups: Arc<ProcessGroups>,
}

/// The addresses and ports of a node's tasks. Unlike the executors, it needs no runner.
#[derive(Clone, Debug)]
pub struct TaskNetwork {
    pub containers: Containers,
    ports: Arc<DynamicPorts>,
}

impl TaskNetwork {
    pub fn open(containers: Containers, dir: &Path) -> Self {
        let ports = Arc::new(DynamicPorts::open(dir, &containers.running()));
        Self { containers, ports }
    }

    pub fn dynamic_port(&self, key: Key, inside: u16, transport: Transport) -> Option<u16> {
        let mut ports = self.ports.of(key).into_iter();
        let port = ports.find(|port| (port.inside, port.transport) == (inside, transport))?;
        Some(port.host)
    }
}

/// The task events of both executors.
#[derive(Debug)]
pub struct ExecEvents {
    processes: Receiver<ExecEvent>,
    containers: Receiver<ExecEvent>,
    groups: Arc<ProcessGroups>,
}

impl ExecEvents {
    /// The next event, or `None` once both channels are closed. Cancel-safe.
    pub async fn recv(&mut self) -> Option<ExecEvent> {
        tokio::select! {
            Some(event) = self.processes.recv() => Some(self.explain(event)),
            Some(event) = self.containers.recv() => Some(event),
            else => None,
        }
    }

    /// Returns a pending event without waiting.
    pub fn try_recv(&mut self) -> Result<ExecEvent, TryRecvError> {
        match self.processes.try_recv() {
            Ok(event) => Ok(self.explain(event)),
            Err(_) => self.containers.try_recv(),
        }
    }

    /// Adds the reason why a group of processes failed.
    fn explain(&self, mut event: ExecEvent) -> ExecEvent {
        if let ExecEvent::Ended {
            task,
            epoch,
            outcome,
        } = &mut event
        {
            self.groups.explain((*task, *epoch), outcome);
        }
        event
    }
}

impl Executors {
    /// Opens both executors and returns their allocations. QEMU is detected only now. A container runtime that is not
    /// yet reachable is retried in the background, and its containers are assumed to run until it reports otherwise.
    pub async fn open(
        mut config: ExecConfig,
        containers: ContainersConfig,
        qemu: &Qemu,
    ) -> Result<(Self, Vec<Allocation>, ExecEvents), ExecError> {
        config.keeps_logs = true;
        let freezer = Freezer::open(&config);
        let probe_cache = config.dir.with_file_name("qemu");
        let (opened, qemu, found) = tokio::join!(
            Processes::open(config.clone()),
            vms::find(qemu, &probe_cache),
            Containers::open(containers, &config)
        );
        let (processes, mut held, process_events) = opened?;
        let inside = Inside::new(&config, processes.clone());
        let keys = held.iter().map(|held| (held.task, held.epoch)).collect();
        let groups = Arc::new(ProcessGroups::open(&config, &keys));
        for held in &mut held {
            if let Some(outcome) = &mut held.ended {
                groups.explain((held.task, held.epoch), outcome);
            }
        }
        let qemu = qemu.unwrap_or_else(|problem| {
            tracing::warn!("{problem}");
            None
        });
        let (containers, found, container_events) = found?;
        held.extend(found);
        let running = held.iter().filter(|held| held.ended.is_none());
        let mut running: SortedSet<Key> = running.map(|held| (held.task, held.epoch)).collect();
        running.extend(containers.running());
        let ports = Arc::new(DynamicPorts::open(&config.dir, &running));
        let floating = FloatingPorts::open(&config.dir, &running);
        containers
            .isolated()
            .release(|key, _| !running.contains(key));
        let bounds = (config.logs_bytes, config.logs_tasks);
        let logs = Logs::open(&config.dir, bounds, running).await;
        let executors = Self {
            processes,
            containers,
            logs,
            qemu,
            inside,
            freezer,
            devices: Arc::default(),
            ports,
            floating,
            groups: Arc::clone(&groups),
        };
        let events = ExecEvents {
            processes: process_events,
            containers: container_events,
            groups,
        };
        Ok((executors, held, events))
    }

    /// Sets the node's named resources, whose devices tasks get according to [`Isolation::items`](crate::Isolation).
    #[must_use]
    pub fn with_devices(self, devices: Devices) -> Self {
        Self {
            devices: Arc::new(devices),
            ..self
        }
    }

    /// The executors' directory, for [`crate::logs`].
    pub fn dir(&self) -> &Path {
        self.processes.dir()
    }

    /// The task logs on this node.
    pub const fn logs(&self) -> &Logs {
        &self.logs
    }

    /// A handle to the current runner's PID, updated when the runner is replaced.
    pub fn runner_pid(&self) -> RunnerPid {
        self.processes.runner_pid()
    }

    /// The main PIDs of running tasks, for the sensors: first of processes and virtual machines, then of containers.
    pub fn task_pids(&self) -> [TaskPids; 2] {
        [self.processes.task_pids(), self.containers.task_pids()]
    }

    /// Extends task leases to the given times, in nanoseconds of [`crate::monotonic`]. They are enforced even if the
    /// daemon is gone.
    pub fn lease(&self, mut leases: Vec<(TaskId, Epoch, u64)>) {
        for (task, epoch, until) in leases.extract_if(.., |it| self.containers.knows((it.0, it.1)))
        {
            self.containers.lease((task, epoch), until);
        }
        if !leases.is_empty() {
            self.processes.lease(leases);
        }
    }

    /// Writes `token` to the token file of a process that was started with one.
    pub fn token(&self, task: TaskId, epoch: Epoch, token: Epoch) {
        self.processes.token(task, epoch, token);
    }

    /// Whether tasks can be resized. They cannot while a runner of an earlier version holds tasks.
    pub fn can_resize(&self) -> bool {
        self.processes.can_resize()
    }

    /// Changes the weight and the limits of a process or container that is running or starting. Never blocks.
    pub fn resize(&self, key: (TaskId, Epoch), limits: TaskLimits) {
        if self.containers.knows(key) {
            self.containers.resize(key, limits);
        } else {
            self.processes.resize(key.0, key.1, limits);
        }
    }

    /// Sets the CPU weight of all processes together, in millicores. `None` restores the usual one. Never blocks.
    pub fn weigh_processes(&self, millis: Option<u32>) {
        self.processes.weigh(millis);
    }

    /// The ports that this node has chosen for a task. The port inside a process is 0.
    pub fn dynamic_ports(&self, key: (TaskId, Epoch)) -> Vec<Port> {
        self.ports.of(key)
    }

    /// The port that this node has chosen for one port of a task.
    pub fn dynamic_port(
        &self,
        key: (TaskId, Epoch),
        inside: u16,
        transport: Transport,
    ) -> Option<u16> {
        self.network().dynamic_port(key, inside, transport)
    }

    pub fn network(&self) -> TaskNetwork {
        TaskNetwork {
            containers: self.containers.clone(),
            ports: Arc::clone(&self.ports),
        }
    }

    /// The current container runtime. Changes are reported as
    /// [`ExecEvent::Containers`](crate::ExecEvent::Containers).
    pub fn container_engine(&self) -> Option<ContainerRuntime> {
        self.containers.engine()
    }

    /// Whether a container reported as lost may still run because the runtime is unreachable. If so, its resources must
    /// be retained. Its exit is reported again once confirmed.
    pub fn may_run(&self, task: TaskId, epoch: Epoch) -> bool {
        self.containers.may_run((task, epoch))
    }

    /// The containers that run or may run.
    pub fn running_containers(&self) -> SortedSet<(TaskId, Epoch)> {
        self.containers.running()
    }

    /// Freezes all processes of these tasks, for at most `limit`. They resume when the result is dropped or this process
    /// exits. Stopping one of them ends the freeze, and commands to run inside them wait for its end. If one is
    /// stopping already, its end is awaited first.
    pub async fn freeze(
        &self,
        tasks: &[(TaskId, Epoch)],
        limit: Duration,
    ) -> Result<Frozen, FreezeError> {
        let executors = (&self.processes, &self.containers);
        self.freezer
            .freeze(tasks, executors, limit, Purpose::Copy)
            .await
    }

    /// Runs a check of a task; none if it times out. Time in which the task is frozen does not count, and a check that
    /// fails across a freeze is repeated once.
    pub async fn check_within<E, F: Future<Output = Result<(), E>>>(
        &self,
        key: (TaskId, Epoch),
        timeout: Duration,
        check: impl FnMut() -> F,
    ) -> Option<Result<(), E>> {
        self.freezer.check_within(key, timeout, check).await
    }

    /// Whether the main program of a task with steps has started.
    pub fn has_started_main(&self, key: (TaskId, Epoch)) -> bool {
        self.containers.has_started(key) || self.groups.has_started(key)
    }

    /// The time until a check of a container with [`Checks`](starling_wire::options::Checks) or start hooks may begin.
    /// `None` until its hooks have run and its startup check has passed.
    pub fn remaining_delay(&self, key: (TaskId, Epoch), delay_ms: u32) -> Option<Duration> {
        self.containers.remaining_delay(key, delay_ms)
    }

    /// Whether the main container of a task has started and then ended without a stop request.
    pub fn has_crashed(&self, key: (TaskId, Epoch)) -> bool {
        self.containers.has_crashed(key)
    }

    /// Whether the main program of a task with steps has started, and its sidecar containers are ready. With
    /// `needs_health`, a health check that the container runtime runs must have passed too.
    pub fn is_group_ready(&self, key: (TaskId, Epoch), needs_health: bool) -> bool {
        let containers = &self.containers;
        self.has_started_main(key)
            && (!containers.knows(key) || containers.are_members_ready(key, needs_health))
    }

    /// Runs a command inside a process task or container, as its user and within its limits. Fails unless it exits with
    /// 0.
    pub async fn run_command(
        &self,
        key: (TaskId, Epoch),
        command: &[String],
    ) -> Result<(), CommandError> {
        self.freezer.until(key, false).await;
        if self.containers.knows(key) {
            return self.containers.run_inside(key, command).await;
        }
        let pid = self.processes.task_pids().of(key);
        let pid = pid.ok_or(CommandError::NotRunning)?;
        Ok(self.inside.run(key, pid, command).await?)
    }

    /// Runs an interactive command inside a process task or container. Returns its exit code.
    pub async fn run_interactive(
        &self,
        key: (TaskId, Epoch),
        dialogue: Dialogue,
    ) -> Result<i32, CommandError> {
        self.freezer.until(key, false).await;
        if self.containers.knows(key) {
            return self.containers.run_dialogue(key, dialogue).await;
        }
        let pid = self.processes.task_pids().of(key);
        let pid = pid.ok_or(CommandError::NotRunning)?;
        Ok(self.inside.run_dialogue(key, pid, dialogue).await?)
    }

    /// Copies files into or out of a process task or container. Returns an exit code, as a command would.
    pub async fn copy(
        &self,
        key: (TaskId, Epoch),
        copy: FileCopy,
        mut dialogue: Dialogue,
    ) -> Result<i32, CommandError> {
        self.freezer.until(key, false).await;
        if self.containers.knows(key) {
            let copied = self.containers.copy(key, copy, dialogue, self.dir()).await;
            return copied.map(|()| 0);
        }
        let pid = self.processes.task_pids().of(key);
        let pid = pid.ok_or(CommandError::NotRunning)?;
        dialogue.command = Vec::from_iter(serde_json::to_string(&copy));
        Ok(self.inside.run_step(key, pid, STEP, dialogue).await?)
    }

    /// An address at which a container's own ports are reached from here, if it has one.
    pub async fn address_of(&self, key: (TaskId, Epoch)) -> Option<IpAddr> {
        self.containers.address_of(key).await
    }

    /// The TCP ports at which a container can be reached at its own address.
    pub async fn ports_of(&self, key: (TaskId, Epoch)) -> SortedSet<u16> {
        self.containers.ports_of(key).await
    }

    /// Like [`Self::ports_of`], for UDP.
    pub async fn udp_ports_of(&self, key: (TaskId, Epoch)) -> SortedSet<u16> {
        self.containers.udp_ports_of(key).await
    }

    /// The container executor, for image and volume operations.
    pub const fn containers(&self) -> &Containers {
        &self.containers
    }

    /// The virtual machine monitor of this node, if any.
    pub fn vm_monitor(&self) -> Option<VmMonitor> {
        self.qemu.as_ref().map(|qemu| qemu.facts.clone())
    }

    /// Adds this node's ports, devices, QEMU and supervisor to a launch.
    fn prepare(&self, launch: &mut Launch) -> Result<(), Box<dyn std::error::Error>> {
        self.check_isolation(launch)?;
        self.ports.assign(launch)?;
        match &mut launch.machine {
            Some(machine) => machine.run_by(self.qemu.clone()),
            None => self.devices.apply(launch)?,
        }
        let supervised = self.groups.supervise(launch);
        Ok(supervised.map_err(|error| format!("cannot create the task's status file: {error}"))?)
    }

    /// Removes the firewall rules and the dynamic ports of tasks that have exited or never started.
    pub fn release_rules(&self, tasks: &[Key]) {
        let isolated = self.containers.isolated();
        isolated.release(|key, _| tasks.contains(key));
        for key in tasks {
            self.floating.release(*key);
            self.ports.release(*key);
        }
    }

    /// The executor of a started placement.
    fn of(&self, key: Key) -> &dyn Executor {
        if self.containers.knows(key) {
            &self.containers
        } else {
            &self.processes
        }
    }
}

impl Executor for Executors {
    fn start(&self, mut launches: Vec<Launch>) {
        launches.retain_mut(|launch| {
            let Err(error) = self.prepare(launch) else {
                return true;
            };
            // Stopping an unknown task reports it with this outcome.
            let outcome = Outcome::NotStarted(error.to_string());
            self.processes.stop(launch.task, launch.epoch, outcome);
            false
        });
        let is_container = |launch: &Launch| launch.container.is_some();
        let (containers, processes): (Vec<_>, Vec<_>) =
            launches.into_iter().partition(is_container);
        for (executor, launches) in [
            (&self.processes as &dyn Executor, processes),
            (&self.containers, containers),
        ] {
            if !launches.is_empty() {
                executor.start(launches);
            }
        }
    }

    fn stop(&self, task: TaskId, epoch: Epoch, outcome: Outcome) {
        let (executors, key) = (self.clone(), (task, epoch));
        let runs = self.containers.may_run(key) || self.processes.task_pids().of(key).is_some();
        // A frozen task could not use its grace period.
        self.freezer.stop(key, runs, move || {
            executors.of(key).stop(task, epoch, outcome);
        });
    }

    fn acknowledge(&self, tasks: Vec<(TaskId, Epoch)>) {
        self.freezer.forget(&tasks);
        tasks.iter().for_each(|key| self.ports.release(*key));
        self.logs.ended(tasks.clone());
        let is_container = |key: &Key| self.containers.knows(*key);
        let (containers, processes): (Vec<_>, Vec<_>) = tasks.into_iter().partition(is_container);
        if !processes.is_empty() {
            processes.iter().for_each(|key| self.groups.remove(*key));
            self.processes.acknowledge(processes);
        }
        if !containers.is_empty() {
            self.containers.acknowledge(containers);
        }
    }

    fn shutdown(&self, deadline: Duration) -> BoxFuture<'_, ()> {
        self.freezer.interrupt();
        let both = [
            self.processes.shutdown(deadline),
            self.containers.shutdown(deadline),
        ];
        Box::pin(async move {
            futures::future::join_all(both).await;
            let (isolated, pids) = (self.containers.isolated(), self.processes.task_pids());
            isolated.release(|key, is_process| is_process && pids.of(*key).is_none());
            isolated.clean_up().await;
            let runs = |key: &Key| self.containers.may_run(*key) || pids.of(*key).is_some();
            self.floating.clean_up(runs).await;
        })
    }
}
