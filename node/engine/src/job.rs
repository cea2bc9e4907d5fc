//! Jobs and tasks as their owner sees them.

mod batch;
mod completion;
mod role;
mod search_log;
mod sizes;
mod task;
mod territory;

use std::sync::Arc;
use std::time::Duration;

use starling_placement::{Decision, Priority, Resources};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::declared::Version;
use starling_wire::job::MAX_COUNT;
use starling_wire::sizing::Staging;
use starling_wire::update::DEFAULT_WATCH_MS;
use starling_wire::{
    Epoch, JobId, JobSpec, NodeId, Outcome, ResolvedImage, Scale, TaskId, Time, UpdateProgress,
};

use crate::demand::{Demand, asks_hosts, demand_of, named_demand_of};
use crate::epoch;
use crate::invariant::invariant;
pub(crate) use batch::Offered;
use batch::{BatchState, slots_for};
pub(crate) use completion::Completion;
use role::Leadership;
pub(crate) use role::{Role, Takeover};
pub use search_log::{Offer, SearchLog};
use sizes::Sizes;
pub use task::{MAX_PRIOR_PLACEMENTS, PriorPlacement, Task, TaskState, TaskStatus};
pub(crate) use task::{StoredTask, TaskMut, is_task_ready};
pub(crate) use territory::{Territory, position, wave_at};

/// A job's position in its owner's queue.
pub(crate) type QueueKey = starling_placement::QueueKey<Time, JobId>;

/// The state of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobState {
    /// At least one task is unfinished.
    Active,
    /// A stop was requested, and at least one task is unfinished.
    Stopping,
    /// All tasks have finished without a stop request.
    Finished,
    /// All tasks have finished after a stop request.
    Stopped,
}

impl JobState {
    /// Whether all tasks have finished.
    pub const fn is_over(self) -> bool {
        matches!(self, Self::Finished | Self::Stopped)
    }

    /// The state's name in output and in the API.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Stopping => "stopping",
            Self::Finished => "finished",
            Self::Stopped => "stopped",
        }
    }
}

/// How many tasks of a job are in each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Not placed yet.
    pub pending: u32,
    /// Assigned to a node, but not running yet.
    pub starting: u32,
    /// Running.
    pub running: u32,
    /// Exited with code 0.
    pub succeeded: u32,
    /// Finished unsuccessfully.
    pub failed: u32,
    /// Stopped on request.
    pub stopped: u32,
}

impl Counts {
    pub(crate) const fn of(&mut self, state: TaskState) -> &mut u32 {
        match state {
            TaskState::Pending => &mut self.pending,
            TaskState::Starting => &mut self.starting,
            TaskState::Running => &mut self.running,
            TaskState::Succeeded => &mut self.succeeded,
            TaskState::Failed => &mut self.failed,
            TaskState::Stopped => &mut self.stopped,
        }
    }

    /// Number of finished tasks.
    pub const fn ended(&self) -> u32 {
        self.succeeded + self.failed + self.stopped
    }

    /// Number of unfinished tasks.
    pub const fn open(&self) -> u32 {
        self.pending + self.starting + self.running
    }
}

/// The hosts that fetch the images, files and secrets of an update before an old task stops. It is not stored.
#[derive(Clone, Debug, Default)]
pub(crate) struct Prefetch {
    /// Each host that was asked, and whether it has finished.
    pub(crate) hosts: SortedMap<NodeId, bool>,
    pub(crate) next_request: Time,
}

/// A job that this node owns.
#[derive(Clone, Debug)]
pub struct Job {
    /// The job's ID.
    pub id: JobId,
    /// The submitted spec.
    pub spec: Arc<JobSpec>,
    /// The node that accepted the job.
    pub taker: NodeId,
    /// The nodes that store its record, in order of succession.
    pub owners: Vec<NodeId>,
    /// The acting owner.
    pub actor: NodeId,
    /// The last scheduled time that was handled, in seconds since 1970.
    pub planned: u64,
    /// The progress of replacing the job in `spec.replaces`.
    pub update: UpdateProgress,
    /// The progress through the stages of that update.
    pub(crate) staging: Staging,
    /// The nodes that the job keeps while a staged update replaces it on each node. It is not stored.
    pub(crate) remainder: Option<Territory>,
    /// For an update, the first version of its service, if known.
    pub(crate) first_version: Option<JobId>,
    /// The desired number of tasks, if the job was scaled.
    pub(crate) scale: Scale,
    pub(crate) sizes: Sizes,
    pub(crate) batch: BatchState,
    pub(crate) prefetch: Prefetch,
    /// Number of task slots beyond the submitted count.
    pub(crate) spares: u32,
    /// Increases whenever an owner begins to act. It forms the upper bits of the tasks' epochs.
    pub term: u32,
    /// When the job was accepted.
    pub submitted: Time,
    /// When its last task ended.
    pub finished: Option<Time>,
    /// The job's state.
    pub state: JobState,
    /// Its tasks, by index.
    pub tasks: Vec<Task>,
    /// Number of tasks in each state.
    pub counts: Counts,
    /// The last round that left tasks unplaced, and a description of the resources or conditions that they wait for.
    pub waits: Option<(Arc<Decision<NodeId>>, String)>,
    /// The log of the search for candidates, while tasks are unplaced.
    pub search: Option<Arc<SearchLog>>,
    /// When this node learned that the job had finished. It uses the local clock, because clocks differ.
    pub(crate) over_since: Option<Time>,
    /// Whether its record is on disk.
    pub(crate) durable: bool,
    /// Owners that were replaced while they were dead: they may act on a record of their own.
    pub(crate) former: Vec<NodeId>,
    /// Owners that refused its record.
    pub(crate) refused_by: SortedSet<NodeId>,
    /// Whether this node is the acting owner, with the state of that role.
    pub(crate) role: Role,
    /// Which owner announced its end.
    pub(crate) completion: Completion,
    /// Whether all its owners are known to have all its results.
    pub(crate) fully_replicated: bool,
    /// The greatest generation of its tasks.
    pub(crate) generation: u32,
    /// Number of consecutive failures on each node, and the time of the last one.
    pub(crate) failures: SortedMap<NodeId, (u32, Time)>,
    /// Nodes that moved its tasks off to meet a slowdown limit, and until when they are avoided.
    pub(crate) moved_off: SortedMap<NodeId, Time>,
    /// Whether hosts are probed directly, because one refused its tasks for a slowdown limit, which scouts do not know,
    /// after repeated refusals, or because its replicas are rebalanced.
    pub(crate) asks_hosts: bool,
    /// The nodes of the other members of its set, as of its latest round.
    pub(crate) siblings: Vec<NodeId>,
    /// Whether a host refused its tasks because another job must run apart from it.
    pub(crate) is_repelled: bool,
    /// Number of its claims in a row of which the host accepted nothing.
    pub(crate) refusals: u32,
}

/// How long a job avoids a node that moved one of its tasks off to meet a slowdown limit.
const MOVE_BACKOFF: Duration = Duration::from_secs(60);

/// Failures in a row after which a node is avoided for a job.
const MAX_FAILURES: u32 = 3;
/// How long such a node is avoided. Its fault may be fixed by then.
const FAILURE_BACKOFF: Duration = Duration::from_secs(60);
/// Maximum number of nodes whose failures are counted per job.
const MAX_FAILING: usize = 256;
/// Maximum number of former owners that are remembered.
pub(crate) const MAX_FORMER: usize = 8;

impl Job {
    /// Creates a job that `taker` has just accepted and not yet stored.
    pub(crate) fn new(
        id: JobId,
        spec: Arc<JobSpec>,
        taker: NodeId,
        owners: Vec<NodeId>,
        submitted: Time,
    ) -> Self {
        let count = slots_for(&spec, spec.count);
        Self {
            id,
            taker,
            owners,
            actor: taker,
            planned: 0,
            update: UpdateProgress::default(),
            staging: Staging::default(),
            remainder: None,
            first_version: None,
            scale: Scale::default(),
            sizes: Sizes::default(),
            batch: BatchState::default(),
            prefetch: Prefetch::default(),
            spares: count.saturating_sub(spec.count),
            term: epoch::FIRST_TERM,
            submitted,
            finished: None,
            over_since: None,
            state: JobState::Active,
            tasks: vec![Task::new(); count as usize],
            counts: Counts {
                pending: count,
                ..Counts::default()
            },
            waits: None,
            search: None,
            asks_hosts: false,
            siblings: Vec::new(),
            is_repelled: false,
            refusals: 0,
            durable: false,
            former: Vec::new(),
            refused_by: SortedSet::new(),
            role: Role::Acting(Leadership::default()),
            completion: Completion::default(),
            fully_replicated: false,
            generation: 0,
            failures: SortedMap::new(),
            moved_off: SortedMap::new(),
            spec,
        }
    }

    /// The epoch for a new placement of a task whose last one was `last`.
    pub(crate) fn next_epoch(&self, last: Epoch) -> Epoch {
        epoch::next_epoch(self.term, last)
    }

    /// Whether an epoch is of a term before the present one.
    pub(crate) fn is_earlier(&self, epoch: Epoch) -> bool {
        let term = epoch::term_of(epoch);
        term >= epoch::FIRST_TERM && term < self.term
    }

    /// Makes this node the acting owner, in a term after both `other` and the current one.
    pub(crate) fn begin_term(&mut self, me: NodeId, other: u32) {
        self.term = self.next_term(me, other);
        self.actor = me;
    }

    /// Another owner acts, in this term.
    pub(crate) fn follow(&mut self, actor: NodeId, term: u32) {
        (self.actor, self.term, self.role) = (actor, term, Role::STANDBY);
    }

    /// The job's position in the queue.
    pub(crate) fn queue_key(&self) -> QueueKey {
        QueueKey::with_priority(self.spec.priority(), self.submitted, self.id)
    }

    /// The demand of each task, as hosts are asked about it.
    pub(crate) fn demand(&self) -> Demand<'static> {
        let demand = if self.is_repelled {
            named_demand_of
        } else {
            demand_of
        };
        demand(&self.spec).without_constraints()
    }

    /// Whether only a host knows if a task fits, because of named resources, affinity or reclaimed capacity.
    pub(crate) fn needs_host(&self) -> bool {
        let sharing = &self.spec.sharing;
        self.is_repelled
            || sharing.has_affinity()
            || !sharing.resources.is_empty()
            || self.spec.priority() == Priority::BestEffort
    }

    /// Whether a host with free capacity may refuse a task because of the other tasks there.
    pub(crate) fn may_conflict(&self) -> bool {
        self.needs_host() || !self.spec.reserved_ports().is_empty()
    }

    /// Whether free CPU, memory and disk on a node are not enough to place a task there.
    pub(crate) fn is_host_bound(&self) -> bool {
        self.needs_host() || self.spec.sharing.gang || asks_hosts(&self.spec)
    }

    /// Orders the versions of a service by submission time.
    pub(crate) const fn version_key(&self) -> (Time, JobId) {
        (self.submitted, self.id)
    }

    /// The term after `other` and its own in which `node` would act.
    pub(crate) fn next_term(&self, node: NodeId, other: u32) -> u32 {
        let peers = [&self.owners[..], &self.former, &[self.actor]].concat();
        epoch::next_term(self.term.max(other), node, &peers)
    }

    /// Whether `me` may place a task now. Another owner may have taken over during a delay.
    pub(crate) fn is_placeable(&self, index: u32, me: NodeId) -> bool {
        let pending = |task: &Task| task.state == TaskState::Pending;
        // A scheduled job is never placed itself; only its runs are.
        let runs = self.spec.schedule.is_none() && !self.state.is_over();
        let free = self.actor == me && self.role.paused_until().is_none() && runs;
        free && !self.is_spare(index) && self.task(index).is_some_and(pending)
    }

    /// Records the result of an attempt on a node. A node where a task could not even start is avoided for a while, if
    /// there are others. So is one where a batch task ran out of memory, because a retry would meet the same neighbours.
    pub(crate) fn note_end(&mut self, node: NodeId, failure: Option<&Outcome>, now: Time) {
        let Some(failure) = failure else {
            self.failures.remove(&node);
            return;
        };
        if self.failures.len() < MAX_FAILING || self.failures.contains_key(&node) {
            let weight = match failure {
                Outcome::NotStarted(_) => MAX_FAILURES,
                Outcome::OutOfMemory if self.spec.restart == starling_wire::Restart::OnFailure => {
                    MAX_FAILURES
                }
                _ => 1,
            };
            let (count, last) = self.failures.entry(node).or_default();
            (*count, *last) = (count.saturating_add(weight), now);
        }
    }

    /// A node moved one of the job's tasks off to meet a slowdown limit.
    pub(crate) fn note_moved_off(&mut self, node: NodeId, now: Time) {
        self.moved_off.retain(|_, until| *until > now);
        if self.moved_off.len() < MAX_FAILING {
            self.moved_off.insert(node, now + MOVE_BACKOFF);
        }
    }

    /// Whether other nodes are preferred, because tasks recently failed repeatedly on this one or were moved off it.
    pub(crate) fn is_backed_off(&self, node: &NodeId, now: Time) -> bool {
        let failed = self.failures.get(node);
        failed.is_some_and(|(count, last)| *count >= MAX_FAILURES && *last + FAILURE_BACKOFF > now)
            || self.moved_off.get(node).is_some_and(|until| *until > now)
    }

    /// How long an owner waits for task reports after a takeover.
    pub(crate) fn replace_after(&self) -> Duration {
        let grace = self.role.takeover().map_or(Duration::ZERO, |t| t.grace);
        Duration::from_millis(self.spec.replace_after_ms).max(grace)
    }

    /// Whether a task is held back until `replace_after` has passed since a takeover, because it may still run on an
    /// unreachable node.
    pub fn waits_for_word(&self, index: u32, now: Time) -> bool {
        let after = self.replace_after();
        let takeover = self.role.takeover();
        let waits = takeover.is_some_and(|takeover| takeover.since + after > now);
        let unseen = |task: &Task| task.state == TaskState::Pending && task.node.is_none();
        waits && self.task(index).is_some_and(unseen)
    }

    /// Whether at most one task is desired.
    pub const fn has_one_replica(&self) -> bool {
        self.wanted() <= 1
    }

    /// The desired number of tasks.
    pub const fn wanted(&self) -> u32 {
        if self.scale.is_original() {
            self.len() - self.spares
        } else {
            self.scale.count
        }
    }

    /// The number of tasks with which a sleeping service wakes.
    pub fn awake_count(&self) -> u32 {
        let sizing = &self.spec.sizing;
        sizing
            .pinned
            .filter(|count| *count > 0)
            .or_else(|| Some(sizing.count?.min.max(1)))
            .unwrap_or(self.spec.count)
    }

    /// Whether the service has stopped its tasks until the next connection, or the next item in its queue.
    pub fn is_asleep(&self) -> bool {
        let sizing = &self.spec.sizing;
        let sleeps = sizing.may_sleep() && sizing.pinned != Some(0);
        sleeps && self.state == JobState::Active && self.wanted() == 0
    }

    /// Whether a user has scaled the service to no replicas. Connections do not wake it.
    pub fn is_scaled_to_zero(&self) -> bool {
        let is_empty = self.state == JobState::Active && self.wanted() == 0;
        is_empty && !self.is_asleep() && !self.spec.sharing.each_node && !self.spec.batch.offers
    }

    /// Whether a node is or was an owner according to this record.
    pub(crate) fn lists(&self, node: &NodeId) -> bool {
        self.actor == *node || self.owners.contains(node) || self.former.contains(node)
    }

    /// Number of task slots, including those that were scaled away.
    #[allow(clippy::cast_possible_truncation)] // There are at most `MAX_COUNT` and a spare.
    pub(crate) const fn len(&self) -> u32 {
        self.tasks.len() as u32
    }

    /// Applies a new scale. Returns the indices of the added tasks.
    pub(crate) fn rescale(&mut self, scale: Scale) -> std::ops::Range<u32> {
        self.scale = self.scale.max(scale);
        self.add_slots(slots_for(&self.spec, self.scale.count).max(scale.count))
    }

    /// Adds pending tasks until there are `count`, without changing the desired number.
    fn add_slots(&mut self, count: u32) -> std::ops::Range<u32> {
        let before = self.len();
        let count = before.max(if self.scale.is_original() {
            0
        } else {
            count.min(slots_for(&self.spec, MAX_COUNT))
        });
        self.tasks.resize(count as usize, Task::new());
        self.counts.pending += count - before;
        before..count
    }

    /// Whether the job is replacing an earlier version.
    pub fn is_updating(&self) -> bool {
        let begins = self.spec.replaces.is_some() && !self.update.complete;
        begins && self.state == JobState::Active
    }

    /// Whether a stop was requested.
    pub(crate) const fn is_stopping(&self) -> bool {
        matches!(self.state, JobState::Stopping | JobState::Stopped)
    }

    /// Records a former owner.
    pub(crate) fn remember(&mut self, node: NodeId) {
        if !self.former.contains(&node) {
            self.former.push(node);
            if self.former.len() > MAX_FORMER {
                self.former.remove(0);
            }
        }
    }

    /// The ID of the task at `index`.
    pub const fn task_id(&self, index: u32) -> TaskId {
        TaskId {
            job: self.id,
            index,
        }
    }

    /// The task at `index`.
    pub fn task(&self, index: u32) -> Option<&Task> {
        self.tasks.get(usize::try_from(index).ok()?)
    }

    pub(crate) fn task_mut(&mut self, index: u32) -> Option<TaskMut<'_>> {
        let task = self.tasks.get_mut(usize::try_from(index).ok()?)?;
        Some(TaskMut::new(task, &mut self.counts))
    }

    /// Begins a later generation of a task, which discards a recorded result. Returns whether there was one.
    pub(crate) fn begin_generation(&mut self, index: u32, generation: u32) -> bool {
        let Some(mut task) = self.task_mut(index) else {
            return false;
        };
        let was_over = task.begin_generation(generation);
        invariant!(generation > 0, "{} began generation 0 of a task", self.id);
        if generation > self.generation {
            self.generation = generation;
            // An announced end of an earlier generation is not the end of this one.
            self.completion.reset();
        }
        was_over
    }

    /// Marks the job as finished. `finished` is the time of its last result on the owner that recorded it.
    pub(crate) fn finish(&mut self, finished: Time, now: Time) {
        invariant!(
            self.counts.open() == 0,
            "{} finished with unfinished tasks",
            self.id
        );
        self.state = match self.state {
            JobState::Stopping => JobState::Stopped,
            _ => JobState::Finished,
        };
        self.finished = Some(finished);
        self.over_since = Some(now);
        self.waits = None;
        self.search = None;
    }

    /// Makes a finished job active again. Its end counts as unannounced.
    pub(crate) fn reopen(&mut self) {
        invariant!(
            self.state.is_over(),
            "{} was reopened but had not finished",
            self.id
        );
        self.state = match self.state {
            JobState::Stopped | JobState::Stopping => JobState::Stopping,
            JobState::Finished | JobState::Active => JobState::Active,
        };
        (self.finished, self.over_since) = (None, None);
        self.fully_replicated = false;
        self.completion.reset();
    }

    /// The number of a service's replicas that have succeeded, and are not meant to run again.
    pub fn completed_replicas(&self) -> u32 {
        match self.spec.ends_on_success() {
            true => self.counts.succeeded,
            false => 0,
        }
    }

    /// Whether both jobs run the same version of a service, as before and after a restart.
    pub fn is_same_version(&self, other: &Self) -> bool {
        // A restart records the image IDs if the job had none.
        let lacks_ids = |job: &Self| {
            job.spec
                .container
                .iter()
                .all(|it| it.resolved.ids.is_empty())
        };
        let has_new_image = |job: &Self| {
            let mut containers = job.spec.container.iter();
            containers.any(|it| !it.resolved.previous.is_empty())
        };
        let container = |job: &Self| {
            let mut container = job.spec.container.clone()?;
            if (lacks_ids(self) && !has_new_image(other))
                || (lacks_ids(other) && !has_new_image(self))
            {
                container.resolved = ResolvedImage::default();
            }
            Some(container)
        };
        let content = |job: &Self| JobSpec {
            container: container(job),
            need: Resources {
                cpu: job.spec.sizing.cpu.map_or(job.spec.need.cpu, |_| 0),
                memory: job.spec.sizing.memory.map_or(job.spec.need.memory, |_| 0),
                disk: job.spec.need.disk,
            },
            count: 0,
            ..job.spec.definition()
        };
        content(self) == content(other)
    }

    /// How long a task of this job must have been ready before its update continues.
    pub(crate) fn watch(&self) -> Duration {
        let update = self.spec.update.as_ref();
        Duration::from_millis(update.map_or(DEFAULT_WATCH_MS, |update| update.watch_ms))
    }

    /// Identifies the service across its versions. If a stored row lacks the first version, the previous one stands in.
    pub(crate) fn service(&self) -> JobId {
        self.first_version.or(self.spec.replaces).unwrap_or(self.id)
    }

    /// The job's position among those of its name. A job from before its declaration counts from its submission.
    pub(crate) fn version(&self) -> Version {
        let submitted = Version {
            definition: self.submitted,
            run: self.submitted,
            ..Version::default()
        };
        self.spec.version().unwrap_or(submitted)
    }

    /// Whether a task of the job has ever been placed, as far as this owner knows.
    pub(crate) fn has_started(&self) -> bool {
        self.tasks
            .iter()
            .any(|task| task.highest_epoch() > 0 || task.epoch > 0 || task.attempts > 0)
    }

    /// Whether the job has conditions and no release on record. An update waits before it releases any task.
    pub(crate) fn is_gated(&self) -> bool {
        !self.spec.after.is_empty() && self.spec.replaces.is_none() && self.update.released == 0
    }

    /// Whether this job is an update that was rolled back.
    pub(crate) const fn is_rolled_back(&self) -> bool {
        self.update.given_up && !self.update.complete
    }

    /// After a takeover, the end of `replace_after` for tasks that no host has reported.
    pub(crate) fn reports_due(&self) -> Option<Time> {
        Some(self.role.takeover()?.since + self.replace_after())
    }

    /// The time before which a pending task must not be placed: it may still run on an unreachable node, or its retry
    /// delay has not passed.
    pub(crate) fn delayed_until(&self, index: u32, now: Time) -> Option<Time> {
        let task = self.task(index)?;
        let unreported = self.reports_due();
        let unreported = unreported.filter(|_| self.waits_for_word(index, now));
        let until = unreported.max(task.pauses_until)?;
        (task.state == TaskState::Pending && until > now).then_some(until)
    }
}

/// Maximum size in bytes of a reason in a message, so that a report of many tasks fits into a frame.
const MAX_REASON: usize = 160;

/// Truncates a reason to [`MAX_REASON`].
pub(crate) fn bounded_reason(reason: String) -> String {
    if reason.len() <= MAX_REASON {
        return reason;
    }
    let end = reason.floor_char_boundary(MAX_REASON);
    format!("{}...", &reason[..end])
}

/// Truncates the reason of an outcome.
pub(crate) fn bounded(outcome: Outcome) -> Outcome {
    match outcome {
        Outcome::NotStarted(reason) => Outcome::NotStarted(bounded_reason(reason)),
        Outcome::Failed(reason) => Outcome::Failed(bounded_reason(reason)),
        Outcome::Moved(reason) => Outcome::Moved(bounded_reason(reason)),
        other => other,
    }
}
