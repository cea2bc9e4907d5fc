//! The placement queue. For each job it holds the ready tasks, the current round, and the backoff after a round without
//! free capacity. Jobs are ordered by priority and submission time.

use std::time::Duration;

use starling_placement::Priority;
use starling_placement::order::RoundRobin;
use starling_sorted::{SortedMap, SortedSet};
use starling_units::Backoff;
use starling_wire::{JobId, NodeId, Time};

use crate::job::QueueKey;

/// One in this many rounds of a waiting job is a full search.
const ROUNDS_PER_SEARCH: u32 = 4;

/// The jobs of one priority and project, which take turns.
pub(super) type Lane = (Priority, String);

/// The placement state of a job's pending tasks.
#[derive(Debug, Default)]
pub(super) struct Entry {
    /// Tasks that may be placed now.
    ready: SortedSet<u32>,
    /// The round in progress.
    round: Option<u64>,
    /// Earliest time of the next round after one that found no capacity. Offers are still accepted.
    blocked: Option<Time>,
    /// Number of consecutive rounds that found no capacity.
    failed_rounds: u32,
    /// The time of the first of those rounds.
    waits_since: Time,
    /// Nodes probed since the job last waited. The next round prefers others.
    asked: SortedSet<NodeId>,
    /// Whether the job last waited for its project's quota.
    is_over_quota: bool,
}

impl Entry {
    /// How many tasks may be placed now.
    pub(super) fn count(&self) -> usize {
        self.ready.len()
    }

    pub(super) fn tasks(&self) -> impl DoubleEndedIterator<Item = u32> {
        self.ready.iter().copied()
    }

    pub(super) fn contains(&self, task: u32) -> bool {
        self.ready.contains(&task)
    }

    pub(super) const fn is_over_quota(&self) -> bool {
        self.is_over_quota
    }

    pub(super) const fn round(&self) -> Option<u64> {
        self.round
    }

    /// Whether the last round left a task unplaced.
    pub(super) const fn waits(&self) -> bool {
        self.failed_rounds > 0
    }

    /// Whether a round asks hosts until one accepts. A job that waits is on their waitlists, but hosts restart and join.
    pub(super) const fn searches(&self) -> bool {
        self.failed_rounds.is_multiple_of(ROUNDS_PER_SEARCH)
    }

    /// The time since a round first left a task unplaced.
    pub(super) fn waited(&self, now: Time) -> Duration {
        match self.waits() {
            true => now.since(self.waits_since),
            false => Duration::ZERO,
        }
    }

    pub(super) const fn asked(&self) -> &SortedSet<NodeId> {
        &self.asked
    }
}

/// A job that waits for capacity.
pub(super) struct Blocked {
    /// When its next round starts.
    pub(super) until: Time,
    /// How many of its tasks wait.
    pub(super) count: usize,
    /// Nodes probed since the job last waited.
    pub(super) asked: SortedSet<NodeId>,
}

/// The tasks to be placed, by job.
#[derive(Debug, Default)]
pub(super) struct Queue {
    jobs: SortedMap<QueueKey, Entry>,
    /// For each job with batch settings, the ready tasks that may not be placed yet.
    pub(super) backlogs: SortedMap<QueueKey, SortedSet<u32>>,
    /// The order in which waiting jobs get capacity.
    turns: SortedMap<Lane, RoundRobin<QueueKey>>,
}

impl Queue {
    pub(super) fn extend(&mut self, key: QueueKey, tasks: impl IntoIterator<Item = u32>) {
        self.jobs.entry(key).or_default().ready.extend(tasks);
    }

    /// Adds tasks that are not queued yet, to the job's backlog if it has one.
    pub(super) fn push(&mut self, key: QueueKey, tasks: impl IntoIterator<Item = u32>) {
        let Some(backlog) = self.backlogs.get_mut(&key) else {
            return self.extend(key, tasks);
        };
        let entry = self.jobs.get(&key);
        let is_new = |task: &u32| entry.is_none_or(|entry| !entry.contains(*task));
        backlog.extend(tasks.into_iter().filter(is_new));
    }

    /// Removes a task that is placed or has finished.
    pub(super) fn remove(&mut self, key: &QueueKey, task: u32) {
        if let Some(entry) = self.jobs.get_mut(key) {
            entry.ready.remove(&task);
            if entry.ready.is_empty() && entry.round.is_none() {
                self.jobs.remove(key);
            }
        }
    }

    /// Takes the next `count` tasks of a job for a claim.
    pub(super) fn take(&mut self, key: &QueueKey, count: u32) -> Vec<u32> {
        let Some(entry) = self.jobs.get_mut(key) else {
            return Vec::new();
        };
        let ready = std::iter::from_fn(|| entry.ready.pop_first());
        ready.take(count as usize).collect()
    }

    /// Ends a job's wait if all its tasks have been claimed.
    pub(super) fn claimed(&mut self, key: &QueueKey) {
        if let Some(entry) = self.jobs.get_mut(key)
            && entry.ready.is_empty()
        {
            entry.failed_rounds = 0;
            if entry.round.is_none() {
                self.jobs.remove(key);
            }
        }
    }

    pub(super) fn forget(&mut self, key: &QueueKey) {
        self.jobs.remove(key);
    }

    pub(super) fn get(&self, key: &QueueKey) -> Option<&Entry> {
        self.jobs.get(key)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&QueueKey, &Entry)> {
        self.jobs.iter()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Up to `most` jobs that may begin a round.
    pub(super) fn due(&self, most: usize) -> Vec<QueueKey> {
        let due = self.jobs.iter().filter(|(_, entry)| {
            entry.round.is_none() && entry.blocked.is_none() && !entry.ready.is_empty()
        });
        due.map(|(key, _)| *key).take(most).collect()
    }

    pub(super) fn begin_round(&mut self, key: &QueueKey, round: u64) {
        if let Some(entry) = self.jobs.get_mut(key) {
            entry.round = Some(round);
        }
    }

    /// Ends a job's round. Returns the number of its unplaced tasks, or `None` if it had no such round.
    pub(super) fn end_round(&mut self, key: &QueueKey, round: u64) -> Option<usize> {
        let entry = self.jobs.get_mut(key)?;
        entry.round.take_if(|known| *known == round)?;
        let count = entry.ready.len();
        if count == 0 {
            self.jobs.remove(key);
        }
        Some(count)
    }

    /// Makes the job's next round prefer nodes other than these. Returns whether the job is queued.
    pub(super) fn add_asked(&mut self, key: &QueueKey, nodes: &[NodeId]) -> bool {
        let entry = self.jobs.get_mut(key);
        entry.is_some_and(|entry| {
            entry.asked.extend(nodes);
            true
        })
    }

    /// Blocks a job that found no capacity. The delay starts at `pause` and grows with each failed round.
    pub(super) fn block(&mut self, key: QueueKey, pause: Duration, now: Time) -> Blocked {
        let entry = self.jobs.entry(key).or_default();
        entry.is_over_quota = false;
        let until = now + Backoff::new(pause, pause * 4).nth(entry.failed_rounds);
        if !entry.waits() {
            entry.waits_since = now;
        }
        entry.failed_rounds += 1;
        entry.blocked = Some(until);
        Blocked {
            until,
            count: entry.ready.len(),
            asked: std::mem::take(&mut entry.asked),
        }
    }

    /// Marks a blocked job as waiting for quota.
    pub(super) fn mark_over_quota(&mut self, key: &QueueKey) {
        if let Some(entry) = self.jobs.get_mut(key) {
            entry.is_over_quota = true;
        }
    }

    /// Unblocks the jobs that wait for quota: one, or all.
    pub(super) fn unblock_over_quota(&mut self, key: Option<&QueueKey>) {
        let entries = match key {
            Some(key) => self.jobs.range_mut(*key..=*key),
            None => self.jobs.range_mut(..),
        };
        for (_, entry) in entries.filter(|(_, entry)| entry.is_over_quota) {
            entry.blocked = None;
        }
    }

    /// Starts no round for a job before `until`, regardless of capacity.
    pub(super) fn block_until(&mut self, key: &QueueKey, until: Time) {
        if let Some(entry) = self.jobs.get_mut(key) {
            entry.blocked = Some(until);
        }
    }

    /// Unblocks a job whose delay has passed.
    pub(super) fn unblock_due(&mut self, key: &QueueKey, now: Time) {
        if let Some(entry) = self.jobs.get_mut(key) {
            entry.blocked.take_if(|until| *until <= now);
        }
    }

    /// Unblocks the selected jobs immediately.
    pub(super) fn unblock(&mut self, which: impl Fn(&JobId) -> bool) {
        for (key, entry) in &mut self.jobs {
            if entry.blocked.is_some() && which(&key.job) {
                entry.blocked = None;
            }
        }
    }

    /// Number of tasks that wait for capacity.
    pub(super) fn blocked_tasks(&self) -> usize {
        let blocked = self.jobs.values().filter(|entry| entry.blocked.is_some());
        blocked.map(|entry| entry.ready.len()).sum()
    }

    /// Lets a blocked job take turns for the capacity that hosts offer.
    pub(super) fn join_turns(&mut self, lane: Lane, key: QueueKey) {
        self.turns.entry(lane).or_default().join(key);
    }

    /// The lanes in which jobs may be waiting.
    pub(super) fn lanes(&self) -> impl Iterator<Item = &Lane> {
        self.turns.keys()
    }

    /// The jobs of a lane in the order in which they are served. Some may have stopped waiting.
    pub(super) fn by_turn(&self, lane: &Lane) -> impl Iterator<Item = &QueueKey> + use<'_> {
        self.turns.get(lane).into_iter().flat_map(RoundRobin::iter)
    }

    /// The jobs of a lane that wait for capacity, in the order in which they are served.
    pub(super) fn waiting(
        &self,
        lane: &Lane,
    ) -> impl Iterator<Item = (&QueueKey, &Entry)> + use<'_> {
        let entries = self
            .by_turn(lane)
            .filter_map(|key| Some((key, self.get(key)?)));
        entries.filter(|(_, entry)| entry.waits() && entry.count() > 0)
    }

    /// Moves the `served` jobs of a lane to its back, and removes those that have stopped waiting.
    pub(super) fn advance_turns(
        &mut self,
        lane: &Lane,
        served: impl Iterator<Item = QueueKey>,
        stale: &[QueueKey],
    ) {
        let Some(turns) = self.turns.get_mut(lane) else {
            return;
        };
        served.for_each(|key| turns.served(key));
        stale.iter().for_each(|key| turns.leave(key));
        if turns.is_empty() {
            self.turns.remove(lane);
        }
    }

    pub(super) fn clear_turns(&mut self) {
        self.turns.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: QueueKey = QueueKey::new(Time(1), JobId(1));

    #[test]
    fn a_job_is_due_unless_it_has_a_round_or_waits() {
        let mut queue = Queue::default();
        queue.extend(KEY, 0..3);
        assert_eq!(queue.due(9), [KEY]);
        queue.begin_round(&KEY, 7);
        assert!(queue.due(9).is_empty());
        assert_eq!(queue.end_round(&KEY, 6), None, "another round");
        assert_eq!(queue.end_round(&KEY, 7), Some(3));
        let pause = Duration::from_secs(1);
        let waits = [0, 0, 0, 0].map(|_| queue.block(KEY, pause, Time(0)).until);
        let seconds = |n: u64| Time(0) + pause * u32::try_from(n).unwrap_or(0);
        assert_eq!(waits, [1, 2, 4, 4].map(seconds));
        assert_eq!((queue.due(9).len(), queue.blocked_tasks()), (0, 3));
        queue.unblock_due(&KEY, seconds(3));
        assert!(queue.due(9).is_empty(), "it is too early");
        queue.unblock_due(&KEY, seconds(4));
        assert_eq!(queue.due(9), [KEY]);
    }

    #[test]
    fn a_job_without_tasks_stays_only_for_its_round() {
        let mut queue = Queue::default();
        queue.extend(KEY, 0..2);
        queue.begin_round(&KEY, 1);
        assert_eq!(queue.take(&KEY, 1), [0]);
        queue.claimed(&KEY);
        queue.remove(&KEY, 1);
        assert!(!queue.is_empty());
        assert_eq!(queue.end_round(&KEY, 1), Some(0));
        assert!(queue.is_empty());
    }
}
