//! A task as the acting owner of its job sees it.

mod transitions;

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use starling_placement::{Decision, Predicted};
use starling_wire::jobs::{Progress, Slowed};
use starling_wire::{Epoch, Health, NodeId, Outcome, Time};

use super::SearchLog;
pub(crate) use transitions::{StoredTask, TaskMut};

/// How many earlier placements of a task are remembered, by the acting owner of its job.
pub const MAX_PRIOR_PLACEMENTS: usize = 8;
/// The state of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TaskState {
    /// It is not placed.
    Pending,
    /// A node was asked to run it, or has accepted it and not yet reported it running.
    Starting,
    /// It runs.
    Running,
    /// It exited with code 0.
    Succeeded,
    /// It finished unsuccessfully and is not retried.
    Failed,
    /// It was stopped on request.
    Stopped,
}

impl TaskState {
    /// Whether the task has finished and is not retried.
    pub const fn is_over(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed | Self::Stopped)
    }

    /// Whether the task is placed on a node.
    pub(crate) const fn is_placed(self) -> bool {
        matches!(self, Self::Starting | Self::Running)
    }

    /// The state's name in output and in the API.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Stopped => "stopped",
        }
    }
}

/// An earlier placement of a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PriorPlacement {
    /// When it ended.
    pub at: Time,
    /// The node that it was on.
    pub node: NodeId,
    /// The reason why it ended, for users.
    pub why: String,
}

/// Whether a running task is ready: by its readiness check if the job has one, otherwise by its health.
pub(crate) fn is_task_ready(is_checked: bool, ready: Option<bool>, health: Option<Health>) -> bool {
    match is_checked {
        true => ready == Some(true),
        false => health.is_none_or(|health| health == Health::Healthy),
    }
}

/// A task of a job that this node owns.
///
/// The public fields are stored on disk. The fields of [`TaskStatus`] can be read through a task as well.
#[derive(Clone, Debug)]
pub struct Task {
    /// The task's state.
    pub state: TaskState,
    /// Its current or last node.
    pub node: Option<NodeId>,
    /// Its last placement's fencing number; 0 before the first.
    pub epoch: Epoch,
    /// Number of attempts that exited by themselves.
    pub attempts: u32,
    /// Number of times that it was rescheduled because its node was lost or evicted it.
    pub moves: u32,
    /// The outcome of its last attempt.
    pub outcome: Option<Outcome>,
    /// When its current or last instance started.
    pub started: Option<Time>,
    /// When it finished.
    pub ended: Option<Time>,
    /// How long it ran, by its host's clock.
    pub ran: Option<Duration>,
    /// Whether a stop was requested.
    pub halting: bool,
    fencing: Fencing,
    status: TaskStatus,
}

/// The state of a task that only the acting owner has. It is neither stored nor replicated.
#[derive(Clone, Debug, Default)]
pub struct TaskStatus {
    /// The progress that the current instance has reported, if any.
    pub progress: Option<Progress>,
    /// Earlier placements, oldest first, at most [`MAX_PRIOR_PLACEMENTS`].
    pub past: Vec<PriorPlacement>,
    /// The decision that led to its placement.
    pub decision: Option<Arc<Decision<NodeId>>>,
    /// The offers and refusals that led to that decision.
    pub search: Option<Arc<SearchLog>>,
    /// The health of the current instance, if it has health checks.
    pub health: Option<Health>,
    /// Since when it has been ready.
    pub ready_since: Option<Time>,
    /// Whether the current instance has been ready at any time.
    pub was_ready: bool,
    /// When the current instance first became ready, if this owner has followed it from its start.
    pub first_ready: Option<Time>,
    /// Number of crashes in a row, without a clean exit, a move or five minutes of running between them.
    pub crash_streak: u32,
    /// When it is stopped because of an update, a move or a scale-down.
    pub leaves_at: Option<Time>,
    /// Its monitored slowdown, and the time of that report.
    pub slowed: Option<(Slowed, Time)>,
    /// Whether its node waits until a majority of the job's owners leases it.
    pub leasing: bool,
    /// The end of the delay before it is retried or rescheduled.
    pub pauses_until: Option<Time>,
    /// Whether its host has reported it running since this owner started.
    confirmed: bool,
    /// Start time of the current instance, as its host reported it.
    began: Option<Time>,
    retries: Retries,
}

/// The epochs by which an owner distinguishes the current placement of a task from earlier ones.
#[derive(Clone, Debug, Default)]
struct Fencing {
    /// The fencing token of the current instance if it differs from the epoch, otherwise 0.
    token: Epoch,
    /// The highest epoch seen for any instance.
    highest_epoch: Epoch,
    /// The highest epoch of the exited instances. Delayed reports up to it are ignored.
    ended_epoch: Epoch,
    /// Placements that were abandoned on unreachable nodes, and may return.
    orphaned: Vec<(NodeId, Epoch)>,
    /// Number of times that a recorded result was discarded, see
    /// [`TaskReplica::generation`](starling_wire::replicas::TaskCopy::generation).
    generation: u32,
}

/// The recent attempts of a task, which determine where and when it is retried.
#[derive(Clone, Debug, Default)]
struct Retries {
    /// Attempts that exited with code 0 after being ready for the update's `watch` time. Not saved or replicated.
    clean_exits: u32,
    /// Number of consecutive short attempts.
    short_runs: u32,
    /// Whether an attempt has ended after its program started.
    has_exited: bool,
    /// Number of consecutive nodes on which it could not start.
    not_started: u32,
    /// The node on which it is retried when its delay ends.
    retry_node: Option<NodeId>,
}

impl Deref for Task {
    type Target = TaskStatus;

    fn deref(&self) -> &TaskStatus {
        &self.status
    }
}

impl Task {
    /// Whether the part that owners replicate differs from that of a new task.
    pub(crate) fn has_replicated_state(&self) -> bool {
        let has_run = self.attempts > 0 || self.moves > 0 || self.generation() > 0;
        has_run || self.halting || self.state.is_over()
    }

    pub(crate) fn new() -> Self {
        Self {
            state: TaskState::Pending,
            node: None,
            epoch: 0,
            attempts: 0,
            moves: 0,
            outcome: None,
            started: None,
            ended: None,
            ran: None,
            halting: false,
            fencing: Fencing::default(),
            status: TaskStatus::default(),
        }
    }

    /// Whether the host has reported the task running since this owner started.
    pub(crate) const fn is_confirmed(&self) -> bool {
        self.status.confirmed
    }

    /// Start time of the current placement, as its host reported it.
    pub(crate) const fn began(&self) -> Option<Time> {
        self.status.began
    }

    /// The fencing token of the current placement if it differs from the epoch, otherwise 0.
    pub(crate) const fn token(&self) -> Epoch {
        self.fencing.token
    }

    pub(crate) const fn highest_epoch(&self) -> Epoch {
        self.fencing.highest_epoch
    }

    pub(crate) const fn ended_epoch(&self) -> Epoch {
        self.fencing.ended_epoch
    }

    pub(crate) const fn generation(&self) -> u32 {
        self.fencing.generation
    }

    /// Whether a placement was abandoned while its node was unreachable, and may return.
    pub(crate) fn has_orphan(&self, node: NodeId, epoch: Epoch) -> bool {
        self.fencing.orphaned.contains(&(node, epoch))
    }

    /// Number of attempts that count as failures of an update.
    pub(crate) const fn crashes(&self) -> u32 {
        self.attempts
            .saturating_sub(self.status.retries.clean_exits)
    }

    /// Whether it has lost a placement, apart from those on which it could not start.
    pub const fn was_displaced(&self) -> bool {
        self.moves > self.status.retries.not_started
    }

    /// Number of consecutive short attempts.
    pub(crate) const fn short_runs(&self) -> u32 {
        self.status.retries.short_runs
    }

    /// Whether its program has started. An attempt can end before that, by a stop or a failed start.
    pub(crate) fn has_started(&self) -> bool {
        let has_result = self
            .outcome
            .as_ref()
            .is_some_and(|it| !matches!(it, Outcome::NotStarted(_)));
        self.started.is_some()
            || self.status.retries.has_exited
            || (has_result && self.attempts > u32::from(self.halting))
    }

    /// The node on which the task is retried when its delay ends.
    pub(crate) const fn retry_node(&self) -> Option<NodeId> {
        self.status.retries.retry_node
    }

    /// The prediction for a run on `node`, and the actual seconds for the run or for one unit of its work.
    pub(crate) fn predicted(&self, node: NodeId, ran: Duration) -> Option<(&Predicted, f64)> {
        let predicted = self.decision.as_ref()?.predicted(node)?;
        let unit = self
            .progress
            .and_then(|progress| progress.seconds_per_unit(ran));
        Some((predicted, unit.unwrap_or(ran.as_secs_f64())))
    }
}
