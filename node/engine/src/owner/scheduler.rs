//! The scheduler: queues pending tasks, finds nodes for them and claims capacity there.

mod accounts;
mod allowance;
mod anonymous_volumes;
mod backlog;
pub(super) mod candidates;
mod check;
pub(super) mod claim;
mod explain;
mod gang;
mod holds;
pub(super) mod offers;
mod pending_claims;
mod placement_index;
mod platforms;
mod precedence;
pub(super) mod predictions;
mod preempt;
mod queue;
mod round;
mod search;
mod selector;
mod shares;
mod sites;
pub(super) mod volumes;
mod waitlists;

use std::time::Duration;

use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{JobId, NodeId, TaskId, Time};

use super::Owner;
use super::jobs::Jobs;
use super::timers::{Timer, Timers};
use super::workloads::moves::Moves;
use crate::context::Ctx;
use crate::counters::Counters;
use crate::demand::asks_hosts;
use crate::job::{QueueKey, Task};
use crate::partitions::PartitionLog;
use crate::trust::is_restricted;
use accounts::Accounts;
use candidates::{Distrusted, Failing};
use gang::Gangs;
use holds::Holds;
use pending_claims::PendingClaims;
use placement_index::PlacementIndex;
use predictions::Predictions;
use preempt::Preemptions;
use queue::Queue;
use round::Round;
use search::Search;
use waitlists::Waitlists;

/// The scheduler's state: the queue, the placement work in progress, and the placements that it led to.
pub(super) struct Scheduler {
    queue: Queue,
    waitlists: Waitlists,
    /// Queries to scouts by request number. Each becomes the round with the same number.
    searches: SortedMap<u64, Search>,
    rounds: SortedMap<u64, Round>,
    claims: PendingClaims,
    placements: PlacementIndex,
    /// The last request number.
    requests: u64,
    /// Moving average of the run time of successful tasks.
    mean_service: Duration,
    predictions: Predictions,
    distrusted: Distrusted,
    failing: Failing,
    /// For each volume without a home, the task whose start creates it.
    volume_makers: SortedMap<String, TaskId>,
    holds: Holds,
    preemptions: Preemptions,
    gangs: Gangs,
    accounts: Accounts,
}

impl Default for Scheduler {
    fn default() -> Self {
        Self {
            queue: Queue::default(),
            waitlists: Waitlists::default(),
            searches: SortedMap::new(),
            rounds: SortedMap::new(),
            claims: PendingClaims::default(),
            placements: PlacementIndex::default(),
            requests: 0,
            mean_service: Duration::from_secs(1),
            predictions: Predictions::default(),
            distrusted: Distrusted::default(),
            failing: Failing::default(),
            volume_makers: SortedMap::new(),
            holds: Holds::default(),
            preemptions: Preemptions::default(),
            gangs: Gangs::default(),
            accounts: Accounts::default(),
        }
    }
}

/// The scheduler together with the shared state that it needs to search, probe and claim.
///
/// It cannot change the owner's other parts.
pub(super) struct Placer<'a> {
    scheduler: &'a mut Scheduler,
    jobs: &'a mut Jobs,
    moves: &'a Moves,
    timers: &'a mut Timers,
    counters: &'a mut Counters,
    partitions: &'a mut PartitionLog,
}

impl Owner {
    pub(super) const fn placer(&mut self) -> Placer<'_> {
        Placer {
            scheduler: &mut self.scheduler,
            jobs: &mut self.jobs,
            moves: self.workloads.moves(),
            timers: &mut self.timers,
            counters: &mut self.counters,
            partitions: self.liveness.partitions_mut(),
        }
    }
}

impl Placer<'_> {
    /// Starts the placement of a job's queued tasks again, because their size has changed.
    pub(super) fn requeue(&mut self, key: QueueKey, ctx: &mut Ctx<'_>) {
        let queued = self.scheduler.queued(&key);
        if !queued.is_empty() {
            self.release_holds(key.job, ctx);
            self.scheduler.cancel_placement(&key);
            self.scheduler.enqueue(key, queued);
        }
    }
}

/// The queue.
impl Scheduler {
    /// Queues pending tasks of a job for placement.
    pub(super) fn enqueue(&mut self, key: QueueKey, tasks: impl IntoIterator<Item = u32>) {
        self.queue.push(key, tasks);
        self.accounts.touch();
    }

    /// Removes a task that needs no placement any more.
    pub(super) fn dequeue(&mut self, key: &QueueKey, task: u32) {
        self.queue.remove(key, task);
        if let Some(backlog) = self.queue.backlogs.get_mut(key) {
            backlog.remove(&task);
        }
        self.accounts.touch();
    }

    /// The indices of a job's queued tasks, including its backlog.
    pub(super) fn queued(&self, key: &QueueKey) -> SortedSet<u32> {
        self.queue
            .get(key)
            .into_iter()
            .flat_map(|entry| entry.tasks())
            .chain(self.queue.backlogs.get(key).into_iter().flatten().copied())
            .collect()
    }

    /// Whether the last round for a job found too little capacity, and none is being freed for it by preemption.
    pub(super) fn lacks_capacity(&self, key: &QueueKey) -> bool {
        self.queue.get(key).is_some_and(|entry| entry.waits())
            && self.holds.preempting(key.job) == 0
    }

    /// The request number of a job's round in progress.
    pub(super) fn round_of(&self, key: &QueueKey) -> Option<u64> {
        self.queue.get(key)?.round()
    }

    /// Starts no round for a job before `until`.
    pub(super) fn postpone(&mut self, key: &QueueKey, until: Time, timers: &mut Timers) {
        self.queue.block_until(key, until);
        timers.set(until, Timer::Blocked(key.job));
    }

    /// Lets a job start a round if its delay has passed.
    pub(super) fn wake_if_due(&mut self, job: JobId, jobs: &Jobs, now: Time) {
        if let Some(job) = jobs.get(&job) {
            self.queue.unblock_due(&job.queue_key(), now);
        }
    }

    /// Lets a waiting job start a round immediately.
    pub(super) fn wake(&mut self, job: JobId) {
        self.queue.unblock(|waiting| *waiting == job);
    }

    /// Wakes the jobs that wait for a port or for a specific host. Offers do not serve them.
    fn wake_host_bound(&mut self, jobs: &Jobs) {
        self.queue
            .unblock(|id| jobs.get(id).is_some_and(|job| asks_hosts(&job.spec)));
    }

    /// Wakes the jobs that the membership log may keep off some nodes.
    pub(super) fn wake_restricted(&mut self, jobs: &Jobs, gossip: &starling_gossip::Gossip) {
        let is_restricted = |job: &crate::job::Job| is_restricted(&job.spec, gossip);
        self.queue
            .unblock(|id| jobs.get(id).is_some_and(is_restricted));
    }

    /// Removes a job from the queue, and cancels its search or round.
    pub(super) fn cancel_placement(&mut self, key: &QueueKey) {
        self.queue.forget(key);
        self.take_backlog(key);
        self.searches.retain(|_, search| search.job() != key.job);
        self.rounds.retain(|_, round| round.job != key.job);
    }

    /// Number of tasks that wait for capacity. It is rounded down to a power of two, so that gossip does not publish
    /// every change.
    pub(super) fn waiting(&self) -> u32 {
        let waiting = u32::try_from(self.queue.blocked_tasks()).unwrap_or(u32::MAX);
        waiting
            .min(1 << 20)
            .checked_ilog2()
            .map_or(0, |log| 1 << log)
    }

    const fn request(&mut self) -> u64 {
        self.requests += 1;
        self.requests
    }
}

/// Claims and placements.
impl Scheduler {
    pub(super) const fn claims(&self) -> &PendingClaims {
        &self.claims
    }

    pub(super) const fn placements(&self) -> &PlacementIndex {
        &self.placements
    }

    /// Records a placement that this scheduler did not make.
    pub(super) fn add_placement(&mut self, node: NodeId, task: TaskId) {
        self.placements.insert(node, task);
        self.accounts.touch();
    }

    /// The size of a placement, or the growth that a job waits for, has changed.
    pub(super) const fn on_resized(&mut self) {
        self.accounts.touch();
    }

    /// Removes a placement. Jobs that may have waited for its ports are woken.
    pub(super) fn remove_placement(&mut self, node: Option<NodeId>, task: TaskId, jobs: &Jobs) {
        let was_there = node.is_some_and(|node| self.placements.remove(node, task));
        self.accounts.touch();
        if was_there && jobs.get(&task.job).is_some_and(|job| asks_hosts(&job.spec)) {
            self.wake_host_bound(jobs);
        }
    }

    /// Whether the set of hosts or ledgers has changed since the last call.
    pub(super) const fn take_peers_changed(&mut self) -> bool {
        self.placements.take_changed() | self.accounts.take_ledgers_changed()
    }

    /// Another owner acts for a job.
    pub(super) fn step_down(&mut self, key: &QueueKey) {
        self.cancel_placement(key);
        self.claims.forget_job(key.job);
        self.accounts.hand_over();
    }

    /// A node is reachable again, and may have lost its waitlist.
    pub(super) fn on_node_alive(&mut self, node: NodeId) {
        self.waitlists.remove(&node);
    }

    pub(super) fn on_node_gone(&mut self, node: NodeId) {
        self.claims.forget_node(node);
        self.holds.forget_node(node);
    }
}

/// Feedback from finished attempts.
impl Scheduler {
    /// A task has succeeded on `node` after running for `ran`.
    pub(super) fn on_success(&mut self, node: NodeId, task: &Task, ran: Duration) {
        if let Some((predicted, seconds)) = task.predicted(node, ran) {
            self.predictions.add(predicted, seconds);
        }
        self.failing.succeeded(&node);
        // Failures are excluded: they often end at once.
        self.mean_service = (self.mean_service * 7 + ran) / 8;
    }

    /// A task of `job` has failed on `node`, or could not start there.
    pub(super) fn on_failure(&mut self, node: NodeId, job: JobId, now: Time) {
        self.failing.failed(node, job, now);
    }

    pub(super) const fn predictions(&self) -> Predictions {
        self.predictions
    }
}

#[cfg(test)]
mod tests {
    use starling_wire::JobSpec;

    use super::*;
    use crate::testing::{A, ME, at, job, job_from, task};

    #[test]
    fn a_postponed_job_is_due_again_after_its_delay() {
        let (mut scheduler, mut jobs, mut timers) =
            (Scheduler::default(), Jobs::default(), Timers::default());
        let (first, second) = (job(1, 5), job(2, 1));
        let keys = [first.queue_key(), second.queue_key()];
        jobs.insert(first);
        scheduler.enqueue(keys[1], [0]);
        scheduler.enqueue(keys[0], 0..5);
        scheduler.postpone(&keys[0], at(3), &mut timers);
        assert_eq!(
            (scheduler.waiting(), timers.next_deadline()),
            (4, Some(at(3)))
        );
        scheduler.wake_if_due(JobId(1), &jobs, at(2));
        assert_eq!(scheduler.queue.due(9), [keys[1]]);
        scheduler.wake_if_due(JobId(1), &jobs, at(3));
        assert_eq!(
            (scheduler.queue.due(9), scheduler.waiting()),
            (keys.to_vec(), 0)
        );
    }

    #[test]
    fn releasing_a_port_wakes_the_job_that_needs_it() {
        let (mut scheduler, mut jobs) = (Scheduler::default(), Jobs::default());
        let listening = |id| {
            job_from(
                id,
                JobSpec {
                    count: 1,
                    expose: vec![80],
                    ..JobSpec::default()
                },
            )
        };
        let waiting = listening(2);
        let key = waiting.queue_key();
        jobs.insert(listening(1));
        jobs.insert(waiting.clone());
        scheduler.add_placement(A, task(1, 0));
        scheduler.enqueue(key, [0]);
        scheduler.postpone(&key, at(9), &mut Timers::default());
        assert_eq!(scheduler.port_taken(&waiting, &A, &jobs), Some(80));
        scheduler.remove_placement(Some(A), task(1, 0), &jobs);
        assert_eq!(scheduler.port_taken(&waiting, &A, &jobs), None);
        assert_eq!(scheduler.queue.due(9), [key]);
        assert_eq!(scheduler.check(&jobs, ME), Ok(()));
    }
}
