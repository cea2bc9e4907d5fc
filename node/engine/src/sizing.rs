//! The inputs, commands, effects and views of performance targets, right-sizing and sleep.
//!
//! Hosts measure tasks and size those that need no knowledge of others. The acting owner counts, sizes and moves the
//! replicas of a service with a target. The rules are in [`starling_placement::sizing`].

pub(crate) mod estimate;

use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_placement::Resources;
use starling_placement::sizing::ServiceController;
pub use starling_wire::sizing::Traffic;
use starling_wire::{Epoch, JobId, NodeId, PerformanceTarget, Sizing, TaskId, Time};

/// Interval at which a driver reports traffic and the usage of tasks with sizing settings.
pub const MEASUREMENT_INTERVAL: Duration = Duration::from_secs(1);

/// Interval at which the host of a sleeping service is asked to keep its capacity.
pub(crate) const RESERVE_INTERVAL: Duration = Duration::from_secs(20);

/// The reason with which that host rejects other services.
pub(crate) const RESERVED_FOR_SLEEPER: &str = "its capacity is kept for a sleeping service";

/// The reasons with which a host rejects a task for which it has free capacity.
pub(crate) const LACKS_MEMORY: &str = "its available memory is too low for the expected peak";
pub(crate) const PROTECTS_SERVICE: &str =
    "tasks of this class make a service there miss its target";

/// Whether the acting owner chooses the CPU of a job's tasks, because they serve its target together.
pub(crate) const fn is_sized_by_owner(sizing: &Sizing) -> bool {
    matches!(
        sizing.target,
        Some(PerformanceTarget::P95(_) | PerformanceTarget::Rate(_))
    )
}

/// Interval at which hosts report the tasks of a job, and at which its acting owner evaluates the reports.
pub(crate) fn report_interval(sizing: &Sizing) -> Duration {
    let span = match sizing.target {
        Some(PerformanceTarget::Finish(ms)) => Some(ms),
        Some(_) => return ServiceController::PERIOD,
        None => sizing.sleep_after_ms,
    };
    Duration::from_millis(span.unwrap_or(u64::MAX) / 10)
        .clamp(MEASUREMENT_INTERVAL, 10 * MEASUREMENT_INTERVAL)
}

/// A measurement by the driver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SizingInput {
    /// The usage of running tasks on this node.
    Usage(Vec<(TaskId, Epoch, TaskUsage)>),
    /// The traffic from this node to placements, each with its host. An ingress lists those of jobs with a target or
    /// `sleep_after` also without requests, because silence does not count as idleness. The engine sends unchanged counts
    /// less often.
    Traffic(Vec<(NodeId, Traffic)>),
    /// The time that this machine needs for a computation that is the same on all nodes. It may be repeated.
    Calibration(Duration),
    /// The number of items in the queue of a job for which this node acts, or the reason why it is unknown.
    Backlog(JobId, Result<u32, String>),
    /// The bytes that tasks have read in their first seconds. They may exit before their usage is measured.
    Reads(Vec<(TaskId, Epoch, u64)>),
}

/// One reading of a task's usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskUsage {
    /// The CPU time that it has used since it started.
    pub cpu: Duration,
    /// The time for which its own CPU limit has held it back since it started.
    pub throttled: Duration,
    /// Its working set in bytes; 0 if unknown.
    pub memory: u64,
    /// Its read position in the file of [`Sizing::file`] and the size of that file, in bytes.
    pub position: Option<(u64, u64)>,
    /// The bytes that it has read, written or sent since it started.
    #[serde(default)]
    pub io_bytes: u64,
    /// The bytes that it has read since it started; 0 if unknown.
    #[serde(default)]
    pub read_bytes: u64,
}

/// A request about a job with sizing settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SizingCommand {
    /// Start a sleeping service, or keep it awake. Any owner accepts this, and it may be repeated.
    Wake(JobId),
    /// Change the target, the ranges and `sleep_after` without a restart. This node must act for the job.
    Retarget(JobId, Box<Sizing>),
    /// Let the target choose the count again after [`Command::Scale`](crate::Command::Scale). This node must act for the job.
    Unpin(JobId),
}

/// Changes the reservation and the limits of a task without a restart. Idempotent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resize {
    /// The task.
    pub task: TaskId,
    /// The epoch of its placement.
    pub epoch: Epoch,
    /// The new reservation.
    pub size: Resources,
    /// The CPU weight in millicores. It exceeds the reservation while a task with a `p95` target is quiet. It is lower for
    /// a batch task beside a service, and 0 while the guard restrains a task.
    pub weight: u32,
    /// The hard CPU limit in millicores. `None` is unlimited.
    pub cpu_limit: Option<u32>,
    /// The hard memory limit in bytes. `None` is unlimited. An executor ignores a limit below the task's present one.
    pub memory_limit: Option<u64>,
    /// The bytes per second that the task may read from each disk, and write to it. `None` is unlimited.
    pub disk_limit: Option<u64>,
    /// The memory in bytes above which the task's file cache is reclaimed. `None` is unlimited.
    pub cache_limit: Option<u64>,
}

/// The measurements of a task on its host. Every running task has them, also without sizing settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TaskSize {
    /// Its reservation.
    pub reserved: Resources,
    /// Its recent CPU use in millicores.
    pub cpu: u32,
    /// Its working set in bytes.
    pub memory: u64,
    /// The reservation that right-sizing would choose, once the task has been measured for a minute.
    pub suggested: Option<Resources>,
}

/// The state of a job's target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TargetState {
    /// There are too few measurements yet.
    #[default]
    Learning,
    /// The target is met.
    Met,
    /// The target is missed, and capacity is being added.
    Adjusting,
    /// The service has no tasks until the next connection.
    Asleep,
    /// No measurements arrive, so the size is kept.
    Unmeasured,
    /// The target cannot be met.
    NotMet,
}

impl TargetState {
    /// The state's name in output and in the API.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Learning => "learning",
            Self::Met => "met",
            Self::Adjusting => "adjusting",
            Self::Asleep => "asleep",
            Self::Unmeasured => "unmeasured",
            Self::NotMet => "not met",
        }
    }
}

/// The reason why a target is not met or not measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortfall {
    /// The job has its maximum number of tasks, and they cannot use more CPU.
    CountLimit,
    /// The tasks are at the top of their CPU range.
    CpuLimit,
    /// No node has free capacity. Contains the missing millicores.
    NoCapacity(u32),
    /// The project's quota is used up.
    Quota,
    /// More CPU did not help, and was given back.
    NotCpuBound,
    /// A task or an ingress does not report.
    NoReports,
    /// The tasks report no progress, or their total is unknown.
    NoProgress,
    /// The tasks respond with server errors. Contains their percentage.
    Errors(u8),
    /// The length of the queue cannot be read.
    NoBacklog,
    /// Responses are often slow although the tasks get the CPU that they ask for.
    Slow,
}

impl Shortfall {
    /// The reason, for users.
    pub fn reason(self) -> String {
        match self {
            Self::CountLimit => "at the count limit".to_owned(),
            Self::CpuLimit => "at the cpu limit".to_owned(),
            Self::NoCapacity(cpu) => format!(
                "no free capacity for {:.1} more cores",
                f64::from(cpu.max(100)) / 1e3
            ),
            Self::Quota => "at the project's quota".to_owned(),
            Self::NotCpuBound => "more CPU does not help".to_owned(),
            Self::NoReports => "a task or an ingress does not report".to_owned(),
            Self::NoProgress => "progress is unknown".to_owned(),
            Self::Slow => "responses are often slow".to_owned(),
            Self::NoBacklog => "the backlog cannot be read".to_owned(),
            Self::Errors(percent) => format!("{percent}% of the responses are server errors"),
        }
    }

    /// The action that a user can take.
    pub const fn remedy(self) -> &'static str {
        match self {
            Self::CountLimit => {
                "raise `count`, or release a pinned count with `starling scale JOB auto`"
            }
            Self::CpuLimit => "raise `cpu`, or relax the target",
            Self::NoCapacity(_) => "add a node, or stop other jobs",
            Self::Quota => "raise the quota with `starling project set`",
            Self::NotCpuBound | Self::Slow => {
                "check its noisy neighbours in `starling why`, the disks and services that it waits for and its number of threads, or relax the target"
            }
            Self::Errors(_) => "check `starling logs` and the services that the job uses",
            Self::NoBacklog => {
                "check `target.service`; the job's decisions in `starling why` contain the error"
            }
            Self::NoReports => "check `starling nodes`, and that a node runs an ingress",
            Self::NoProgress => {
                "write progress to $STARLING_PROGRESS or set `progress.metric`; `finish` also needs `progress.total` or `progress.file`"
            }
        }
    }
}

/// One point of a job's chart.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct TargetSample {
    /// The end of the period, in the engine's time.
    pub at: Time,
    /// The p95 in seconds, the rate in units per second, or the expected seconds from the submission to the end.
    pub measured: Option<f64>,
    /// Requests or units of progress per second.
    pub rate: f64,
    /// Number of placed tasks.
    pub tasks: u32,
    /// The CPU that all tasks reserve, in millicores.
    pub reserved: u32,
    /// The CPU that all tasks use, in millicores.
    pub used: u32,
}

/// The CPU that a service needs, in cores of the fastest platform: `cores = rate * cost + margin`.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct TargetNeed {
    /// The total.
    pub cores: f64,
    /// Requests or units of progress per second.
    pub rate: f64,
    /// CPU seconds for each.
    pub cost: f64,
    /// The cores for bursts and for overdue requests.
    pub margin: f64,
    /// The most cores that one task can use, if a limit was observed.
    pub knee: Option<f64>,
}

/// The acting owner's view of a job with sizing settings. The history begins when that owner began to act.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TargetStatus {
    /// The state. A job without a target is `Met` unless it sleeps.
    pub state: TargetState,
    /// The reason, in the states `NotMet` and `Unmeasured`.
    pub shortfall: Option<Shortfall>,
    /// The current values.
    pub latest: TargetSample,
    /// The minutes of the last day in which the target was met, and those in which it was measured.
    pub minutes: (u32, u32),
    /// The calculation of a `p95` or `rate` target.
    pub need: Option<TargetNeed>,
    /// The index and the reservation of each placed task.
    pub sizes: Vec<(u32, Resources)>,
    /// Earlier values, oldest first. Older ones are further apart.
    pub history: Vec<TargetSample>,
    /// The latest decisions with their reasons, oldest first.
    pub decisions: Vec<(Time, String)>,
}

/// The size and duration that earlier runs of a class predict for one task.
#[derive(Clone, Debug, PartialEq)]
pub struct SizeEstimate {
    /// The first reservation.
    pub size: Resources,
    /// The first number of tasks.
    pub count: u32,
    /// The node with the fastest platform that could run it, if platforms differ.
    pub node: Option<NodeId>,
    /// The 80% interval of its run time, unless it is a service.
    pub duration: Option<RangeInclusive<Duration>>,
    /// Number of measurements behind the estimate.
    pub runs: u32,
}
