//! The state of a job's offers and keep-alive, and the limits that follow from its batch settings. None of it is stored.

use std::time::Duration;

use starling_sorted::{SortedMap, SortedSet};
use starling_wire::job::MAX_COUNT;
use starling_wire::{JobFile, JobSpec, Launch, NodeId, Time};

use super::{Job, MAX_FAILING, Task, TaskState};
use crate::batch::OpenOffer;
use crate::text;

/// Maximum time for which a declined node is avoided.
const MAX_AVOID: Duration = Duration::from_secs(3_600);

/// An offer, until its placement has ended.
#[derive(Clone, Debug)]
pub(crate) struct Offered {
    pub(crate) offer: OpenOffer,
    pub(crate) launch: Option<Launch>,
}

/// An owner's knowledge of a job's renewals.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeepAlive {
    pub(crate) renewed: Option<Time>,
    /// The job does not expire before this time, so that its driver can find a new acting owner.
    pub(crate) not_before: Time,
    /// When the acting owner noticed that the job was not renewed in time.
    pub(crate) expired: Option<Time>,
    /// When another owner was last unreachable since then.
    pub(crate) apart: Option<Time>,
    /// The other owners that have answered since then.
    pub(crate) confirmed: SortedSet<NodeId>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct BatchState {
    pub(crate) offers: SortedMap<u32, Offered>,
    /// Replicas that the next adjustment to the replica limit stops.
    pub(crate) removals: SortedSet<u32>,
    pub(crate) keep_alive: KeepAlive,
    /// Nodes whose offers were declined, and until when they are avoided.
    declined: SortedMap<NodeId, Time>,
}

impl BatchState {
    /// Another owner acts. Only the last renewal is still relevant.
    pub(crate) fn step_down(&mut self) {
        let renewed = self.keep_alive.renewed;
        *self = Self::default();
        self.keep_alive.renewed = renewed;
    }

    pub(crate) fn avoid(&mut self, node: NodeId, span: Duration, now: Time) {
        self.declined.retain(|_, until| *until > now);
        if self.declined.len() >= MAX_FAILING {
            self.declined.pop_first();
        }
        let until = self.declined.entry(node).or_default();
        *until = (*until).max(now + span.min(MAX_AVOID));
    }

    pub(crate) fn avoids(&self, node: &NodeId, now: Time) -> bool {
        self.declined.get(node).is_some_and(|until| *until > now)
    }

    pub(crate) fn avoids_any(&self, now: Time) -> bool {
        self.declined.values().any(|until| *until > now)
    }
}

/// Number of task slots for a desired `count`. A job ends with its last task, so one with offers has a spare slot at the
/// end, which is never placed.
pub(super) fn slots_for(spec: &JobSpec, count: u32) -> u32 {
    let least = u32::from(starling_wire::batch::may_start_empty(spec));
    (count.min(MAX_COUNT) + u32::from(spec.batch.offers)).max(least)
}

impl Job {
    /// Whether the job was not renewed within its `keep_alive`. Only the acting owner knows it.
    pub const fn is_expired(&self) -> bool {
        self.batch.keep_alive.expired.is_some()
    }

    /// The reason why a task was skipped, if `max_failures` kept it from starting.
    pub fn skip_reason(&self, index: u32) -> Option<String> {
        let limit = self.spec.batch.max_failures?;
        let is_skipped = self.is_skipped(self.task(index)?);
        is_skipped.then(|| format!("skipped after {} failed (max_failures)", text::tasks(limit)))
    }

    pub(crate) fn is_skipped(&self, task: &Task) -> bool {
        let was_requested = task.halting || self.spec.batch.max_failures.is_none();
        task.state == TaskState::Stopped && task.outcome.is_none() && !was_requested
    }

    /// Whether the task is the last slot of a job with offers. An owner that knows a higher count may have placed it.
    pub(crate) fn is_spare(&self, index: u32) -> bool {
        self.spec.batch.offers && self.len().checked_sub(1) == Some(index)
    }

    /// Whether the job's framework has launched the task. The launch counts as its only attempt.
    pub(crate) fn is_launched(&self, index: u32) -> bool {
        self.spec.batch.offers && self.task(index).is_some_and(|task| task.attempts > 0)
    }

    /// Whether the job has reached its `max_failures`.
    pub(crate) fn has_failed_enough(&self) -> bool {
        let limit = self.spec.batch.max_failures;
        limit.is_some_and(|limit| self.counts.failed >= limit)
    }

    /// Number of placed tasks.
    pub(crate) const fn placed_count(&self) -> u32 {
        self.counts.starting + self.counts.running
    }

    /// Number of unfinished launches that the job's framework wants. `None` without offers.
    pub(crate) fn open_demand(&self) -> Option<u32> {
        let offers = self.spec.batch.offers;
        offers.then(|| self.wanted().saturating_sub(self.counts.ended()))
    }

    /// Number of further tasks that the batch settings allow to be placed.
    pub(crate) fn window(&self) -> u32 {
        if self.is_expired() || self.has_failed_enough() {
            return 0;
        }
        let limits = [
            self.spec.batch.max_parallel,
            self.open_demand(),
            self.sizes.at_once,
        ];
        let limit = limits.into_iter().flatten().min();
        limit.map_or(u32::MAX, |limit| limit.saturating_sub(self.placed_count()))
    }

    /// The offer of a task, with the task, if it is about the task's current placement.
    pub(crate) fn offered(&self, index: u32) -> Option<(&Offered, &Task)> {
        let (offered, task) = (self.batch.offers.get(&index)?, self.task(index)?);
        (task.state.is_placed() && task.epoch == offered.offer.epoch).then_some((offered, task))
    }

    /// The offer of a task, if it can be launched.
    pub fn open_offer(&self, index: u32) -> Option<OpenOffer> {
        let (offered, task) = self.offered(index)?;
        let is_closed = task.leaves_at.is_some() || task.halting || self.is_stopping();
        (task.attempts == 0 && !is_closed).then_some(offered.offer)
    }

    /// The offers that can be launched. Only the acting owner has them.
    pub fn open_offers(&self) -> impl Iterator<Item = OpenOffer> {
        let indices = self.batch.offers.keys();
        indices.filter_map(|index| self.open_offer(*index))
    }

    /// The input files of the unfinished launches that this node has made as the acting owner.
    pub fn launch_files(&self) -> impl Iterator<Item = &JobFile> {
        let indices = self.batch.offers.keys();
        let launches = indices.filter_map(|index| self.offered(*index)?.0.launch.as_ref());
        launches.flat_map(|launch| &launch.files)
    }
}
