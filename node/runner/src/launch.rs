//! Launch requests and task events.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use starling_wire::jobs::Progress;
use starling_wire::local_data::{LocalData, LocalKind};
use starling_wire::{
    Container, ContainerRuntime, Epoch, Health, JobSpec, Outcome, Port, Restart, Step, TaskId,
};

use crate::cgroup::Throttle;
use crate::isolation::Isolation;
use crate::vms::Machine;

/// A request to start a task. A task is identified by its ID and its placement's epoch. Each pair is started once,
/// however often it is requested.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Launch {
    /// The task.
    pub task: TaskId,
    /// Its placement's fencing number.
    pub epoch: Epoch,
    /// Program and arguments. A program without a slash is looked for in the task's `PATH`.
    pub command: Vec<String>,
    /// Variables added to the runner's own environment, including `STARLING_*`. The runner's own `STARLING_*` variables
    /// are not inherited. The runner adds `STARLING_RUN`, by which a later runner identifies the task's processes.
    pub env: BTreeMap<String, String>,
    /// The working directory, which must exist. `None` creates an empty directory that is removed when the task's exit
    /// is acknowledged.
    pub dir: Option<String>,
    /// The user to run as, by name or ID. `None` means the runner's user.
    pub user: Option<String>,
    /// Hard CPU limit in millicores (1000 is one core). `None` means unlimited.
    pub cpu_limit: Option<u32>,
    /// Hard memory limit in bytes. `None` means unlimited.
    pub memory_limit: Option<u64>,
    /// Maximum number of processes and threads. `None` means unlimited.
    #[serde(default)]
    pub pids_limit: Option<u32>,
    /// CPU weight, priority and devices. A runner of an earlier version ignores them.
    #[serde(default)]
    pub isolation: Isolation,
    /// Milliseconds between SIGTERM and SIGKILL when the task is stopped.
    pub grace_ms: u32,
    /// Lease expiry, in nanoseconds of [`crate::monotonic`]. Unless the lease is extended, the task is then killed and
    /// reported as evicted. `None` means no lease.
    #[serde(default)]
    pub lease: Option<u64>,
    /// Whether the task gets a token file, named by `STARLING_TOKEN_FILE`. The file contains the epoch, or a later
    /// value from [`Processes::token`](crate::Processes::token). It is removed as soon as the task is being stopped.
    #[serde(default)]
    pub fence: bool,
    /// Whether the task may report progress through the pipe named by `STARLING_PROGRESS`. Containers and virtual
    /// machines cannot.
    #[serde(default)]
    pub progress: bool,
    /// Whether a client streams all output. If so, no output is dropped before it is read, and a slow reader blocks the
    /// task, as with a pipe.
    #[serde(default)]
    pub attached: bool,
    /// Container settings, or `None` for other tasks. Containers are never sent to the runner.
    #[serde(skip)]
    pub container: Option<Box<Container>>,
    /// Init steps and sidecars, in start order. The runner gets a supervisor's command instead.
    #[serde(skip)]
    pub steps: Vec<Step>,
    /// Virtual machine settings, or `None` for other tasks. A virtual machine has no command.
    #[serde(default)]
    pub machine: Option<Box<Machine>>,
    /// Opaque data that is returned in the [`Allocation`] after a daemon restart.
    #[serde(default, with = "serde_bytes")]
    pub note: Vec<u8>,
}

/// The new CPU weight and limits of a task that is resized in place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskLimits {
    /// The CPU request in millicores, which is the task's weight under contention.
    pub cpu_request: u32,
    /// Hard CPU limit in millicores. `None` means unlimited.
    pub cpu_limit: Option<u32>,
    /// Hard memory limit in bytes. `None` means unlimited. A limit below the present one is ignored.
    pub memory_limit: Option<u64>,
    /// The limits on disks and file cache. A runner of an earlier version ignores them.
    #[serde(default)]
    pub throttle: Throttle,
}

impl TaskLimits {
    /// A weight and limits without a throttle.
    pub const fn new(cpu_request: u32, cpu_limit: Option<u32>, memory_limit: Option<u64>) -> Self {
        Self {
            cpu_request,
            cpu_limit,
            memory_limit,
            throttle: Throttle {
                disk: None,
                cache: None,
            },
        }
    }

    /// The single change that has the effect of `earlier` followed by this one.
    #[must_use]
    pub fn after(self, earlier: Option<Self>) -> Self {
        let memory_limit = earlier.map_or(self.memory_limit, |it| self.raise(it.memory_limit));
        Self {
            memory_limit,
            ..self
        }
    }

    /// The memory limit that replaces the `present` one.
    pub fn raise(self, present: Option<u64>) -> Option<u64> {
        Some(present?.max(self.memory_limit?))
    }
}

/// An event of a task or of its executor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExecEvent {
    /// The task's process exists. A task with limits or a user of its own may still end with
    /// [`Outcome::NotStarted`] afterwards, when its program turns out not to be executable.
    Started {
        /// The task.
        task: TaskId,
        /// Its placement's fencing number.
        epoch: Epoch,
        /// Its main process, which leads a process group of its own; 0 for a container.
        pid: u32,
    },
    /// The health status of a running container changed.
    Health {
        /// The task.
        task: TaskId,
        /// Its placement's fencing number.
        epoch: Epoch,
        /// The new status.
        health: Health,
    },
    /// The result of the daemon's readiness check changed.
    Ready {
        /// The task.
        task: TaskId,
        /// Its placement's fencing number.
        epoch: Epoch,
        /// Whether the task is ready.
        ready: bool,
    },
    /// A container that was reported as lost, or was not known, was found after the container runtime became reachable.
    Found(Allocation),
    /// The task has exited. The executor retains it until it is acknowledged.
    Ended {
        /// The task.
        task: TaskId,
        /// Its placement's fencing number.
        epoch: Epoch,
        /// The outcome.
        outcome: Outcome,
    },
    /// A running task reported progress.
    Progress {
        /// The task.
        task: TaskId,
        /// Its placement's fencing number.
        epoch: Epoch,
        /// The totals so far, without a rate.
        progress: Progress,
    },
    /// A warning for the operator, for example that this host does not support limits, with the remedy.
    Warning(String),
    /// The container runtime changed. `None` if the node can no longer run containers.
    Containers(Option<ContainerRuntime>),
    /// The runner died, and a new one is starting. The old runner's tasks are reported as ended with [`Outcome::Lost`].
    RunnerLost,
}

/// A task that an executor held when the daemon connected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Allocation {
    /// The task.
    pub task: TaskId,
    /// Its placement's fencing number.
    pub epoch: Epoch,
    /// Its main PID, or 0 if it is queued, has exited or is a container.
    pub pid: u32,
    /// Its outcome, if it has exited.
    pub ended: Option<Outcome>,
    /// The launch's note. Empty if the runner that received it has been replaced.
    #[serde(default, with = "serde_bytes")]
    pub note: Vec<u8>,
}

/// Label of a container whose anonymous volumes are kept. The value is `PROJECT/NAME`, or empty outside a project.
pub const SERVICE_LABEL: &str = "starling.keep-volumes";
/// Label of a container whose anonymous volumes are its job's state. The value is the name of their rows, without a path.
pub const ROWS_LABEL: &str = "starling.volume-rows";
/// Label with the ID of the job that the container's job replaces.
pub const REPLACES_LABEL: &str = "starling.replaces";
/// The variable that describes a group of processes to its supervisor.
pub const GROUP_VARIABLE: &str = "STARLING_GROUP";

impl Launch {
    /// A launch of another container of this task, without a command, limits or devices.
    #[must_use]
    pub fn for_member(&self, container: Container) -> Self {
        Self {
            command: Vec::new(),
            env: BTreeMap::new(),
            dir: None,
            user: None,
            cpu_limit: None,
            memory_limit: None,
            isolation: Isolation {
                is_best_effort: self.isolation.is_best_effort,
                is_batch: self.isolation.is_batch,
                project: self.isolation.project.clone(),
                ..Isolation::default()
            },
            container: Some(Box::new(container)),
            steps: Vec::new(),
            note: Vec::new(),
            ..self.clone()
        }
    }

    /// The published ports of a container or virtual machine, in the order of [`JobSpec::ports`].
    pub fn ports_mut(&mut self) -> Option<&mut [Port]> {
        match (&mut self.container, &mut self.machine) {
            (Some(container), _) => Some(&mut container.ports),
            (None, Some(machine)) => Some(machine.ports_mut()),
            (None, None) => None,
        }
    }

    /// Resizes a task that has not started yet.
    pub fn resize(&mut self, limits: TaskLimits) {
        self.isolation.cpu_request = Some(limits.cpu_request);
        self.isolation.is_resizable |= self.machine.is_none();
        self.isolation.throttle = Some(limits.throttle).filter(|it| *it != Throttle::default());
        self.cpu_limit = limits.cpu_limit;
        self.memory_limit = limits.raise(self.memory_limit);
    }

    /// Keeps the container's anonymous volumes for a later start of the task, or for a later version of its job. Has no
    /// effect if neither is possible.
    pub fn keep_anonymous_volumes(&mut self, spec: &JobSpec) {
        let service = match spec.project.is_empty() || spec.run_of.is_some() {
            _ if spec.is_one_off() => return,
            true if spec.restart == Restart::Never && spec.replaces.is_none() => return,
            true => String::new(),
            false => format!("{}/{}", spec.project, spec.name),
        };
        if let Some(container) = &mut self.container {
            let labels = &mut container.runtime.labels;
            labels.insert(SERVICE_LABEL.to_owned(), service);
            if spec.keeps_anonymous_volumes() {
                let rows = LocalData::of(spec, LocalKind::Anonymous, "");
                labels.insert(ROWS_LABEL.to_owned(), rows.name());
            }
            let replaces = spec.replaces.map(|job| job.to_string());
            labels.extend(replaces.map(|job| (REPLACES_LABEL.to_owned(), job)));
        }
    }
}
