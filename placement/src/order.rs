//! The order in which waiting work is served.
//!
//! | decision | made by | rule |
//! | --- | --- | --- |
//! | which job searches for nodes next | owner | [`QueueKey`]: the highest priority, then the earliest submission |
//! | which jobs get capacity that a host offers | owner | [`RoundRobin`] and [`deal`]: one task per job in turn |
//! | which project is offered free capacity | host | the highest priority, then [`next_bidder`](crate::fairness::next_bidder) |
//! | which of a project's owners gets the offer | host | [`Waitlist`]: the fewest waiting tasks |

use std::cmp::Reverse;
use std::collections::VecDeque;

use starling_sorted::SortedMap;

use crate::priority::Priority;
use crate::resources::Resources;

/// Maximum number of jobs that [`deal`] examines for one offer.
const MAX_EXAMINED: usize = 256;
/// Maximum number of jobs that [`deal`] skips because their tasks are too large for the offer.
const MAX_TOO_LARGE: usize = 16;
/// Maximum number of entries in a [`Waitlist`].
const MAX_WAITERS: usize = 1_024;
/// Maximum number of entries of one owner in a [`Waitlist`].
const MAX_PER_OWNER: usize = 256;
/// Maximum number of later entries that may overtake an entry of a [`Waitlist`].
const MAX_OVERTAKEN: u32 = 64;

/// A job's position in its owner's queue. The smallest key is served first; fields compare in declaration order.
///
/// `T` is the caller's type for a time, and `J` for a job ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueueKey<T, J> {
    priority: Reverse<Priority>,
    /// Submission time.
    pub submitted: T,
    /// The job. Its ID breaks ties.
    pub job: J,
}

impl<T, J> QueueKey<T, J> {
    /// The key of a batch job that was submitted at the given time.
    pub const fn new(submitted: T, job: J) -> Self {
        Self::with_priority(Priority::Batch, submitted, job)
    }

    /// The key of a job of any priority.
    pub const fn with_priority(priority: Priority, submitted: T, job: J) -> Self {
        Self {
            priority: Reverse(priority),
            submitted,
            job,
        }
    }
}

/// The jobs that wait for capacity, in the order of their turns. A small job does not wait for all tasks of a large one.
#[derive(Clone, Debug)]
pub struct RoundRobin<K> {
    last: u64,
    order: SortedMap<u64, K>,
    turn: SortedMap<K, u64>,
}

impl<K> Default for RoundRobin<K> {
    fn default() -> Self {
        Self {
            last: 0,
            order: SortedMap::new(),
            turn: SortedMap::new(),
        }
    }
}

impl<K: Copy + Ord> RoundRobin<K> {
    /// Adds a job at the back. A job that is already waiting keeps its position.
    pub fn join(&mut self, key: K) {
        if !self.turn.contains_key(&key) {
            self.last += 1;
            self.turn.insert(key, self.last);
            self.order.insert(self.last, key);
        }
    }

    /// Removes a job.
    pub fn leave(&mut self, key: &K) {
        if let Some(turn) = self.turn.remove(key) {
            self.order.remove(&turn);
        }
    }

    /// Moves a job that was served to the back.
    pub fn served(&mut self, key: K) {
        self.leave(&key);
        self.join(key);
    }

    /// Whether no job waits.
    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Removes all jobs.
    pub fn clear(&mut self) {
        self.order.clear();
        self.turn.clear();
    }

    /// The jobs, starting with the next one to be served.
    pub fn iter(&self) -> impl Iterator<Item = &K> {
        self.order.values()
    }
}

/// The waiting tasks of one job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backlog<K> {
    /// The job.
    pub key: K,
    /// Resources that each task reserves.
    pub resources: Resources,
    /// Number of waiting tasks.
    pub tasks: usize,
}

impl<K> Backlog<K> {
    /// A backlog of `tasks` tasks that each reserve `resources`.
    pub const fn new(key: K, resources: Resources, tasks: usize) -> Self {
        Self {
            key,
            resources,
            tasks,
        }
    }
}

/// The result of [`deal`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deal<K> {
    /// The jobs that get capacity, in turn order, each with its number of tasks.
    pub shares: Vec<(K, u32)>,
    /// A job that still waits for this host. A job that got nothing takes precedence.
    pub unmet: Option<Backlog<K>>,
}

/// Divides `free` capacity among `waiting` jobs, one task per job in turn, up to `max_tasks` in total.
///
/// `waiting` must be in turn order, and is consumed only as far as needed. Jobs for which `is_eligible` is false are skipped.
pub fn deal<K: Copy>(
    mut free: Resources,
    max_tasks: u32,
    waiting: impl IntoIterator<Item = Backlog<K>>,
    is_eligible: impl Fn(&K) -> bool,
) -> Deal<K> {
    let mut shares = Vec::new();
    let mut unmet = None;
    let (mut too_large, mut left) = (0, max_tasks);
    for (examined, job) in waiting.into_iter().enumerate() {
        if left == 0 || examined == MAX_EXAMINED || too_large == MAX_TOO_LARGE {
            break;
        }
        if job.tasks == 0 || !is_eligible(&job.key) {
            continue;
        }
        if job.resources.fits(&free) {
            free = free.minus(&job.resources);
            left -= 1;
            shares.push((job, 1_u32));
        } else {
            too_large += 1;
            unmet.get_or_insert(job);
        }
    }
    let mut again = true;
    while std::mem::take(&mut again) {
        for (job, given) in &mut shares {
            if job.tasks > *given as usize && left > 0 && job.resources.fits(&free) {
                free = free.minus(&job.resources);
                left -= 1;
                *given += 1;
                again = true;
            }
        }
    }
    let mut rests = shares.iter().map(|(job, given)| Backlog {
        tasks: job.tasks - *given as usize,
        ..*job
    });
    Deal {
        unmet: unmet.or_else(|| rests.find(|rest| rest.tasks > 0)),
        shares: shares
            .iter()
            .map(|(job, given)| (job.key, *given))
            .collect(),
    }
}

/// An entry of a [`Waitlist`].
#[derive(Clone, Debug)]
pub struct Waiter<O, D> {
    /// The owner that waits.
    pub owner: O,
    /// The demand of each waiting task.
    pub demand: D,
    /// The caller's time at which a smaller task first got capacity that was too little for this entry.
    pub bypassed_at: Option<u64>,
    tasks: u32,
    /// Number of later entries that were put before this one.
    overtaken: u32,
}

/// The owners that wait for capacity on one host.
///
/// Entries with fewer waiting tasks go first: a job finishes with its last task, so a job that is almost placed
/// should not wait for one that is just starting. `O` identifies an owner, and `D` is a demand.
#[derive(Clone, Debug)]
pub struct Waitlist<O, D>(VecDeque<Waiter<O, D>>);

impl<O, D> Default for Waitlist<O, D> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<O: PartialEq, D: PartialEq> Waitlist<O, D> {
    /// Number of entries.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds an entry for `tasks` waiting tasks. Returns false if the entry exists or a size limit is reached.
    pub fn join(&mut self, owner: O, demand: D, tasks: u32) -> bool {
        let mut own = self.0.iter().filter(|waiter| waiter.owner == owner);
        let exists = own.clone().any(|waiter| waiter.demand == demand);
        if exists || self.0.len() >= MAX_WAITERS || own.nth(MAX_PER_OWNER - 1).is_some() {
            return false;
        }
        let yields = |w: &&mut Waiter<O, D>| w.tasks > tasks && w.overtaken < MAX_OVERTAKEN;
        let mut passed = 0;
        for waiter in self.0.iter_mut().rev().take_while(yields) {
            waiter.overtaken += 1;
            passed += 1;
        }
        let waiter = Waiter {
            owner,
            demand,
            bypassed_at: None,
            tasks,
            overtaken: 0,
        };
        self.0.insert(self.0.len() - passed, waiter);
        true
    }

    /// Removes all entries of an owner.
    pub fn leave(&mut self, owner: &O) {
        self.0.retain(|waiter| waiter.owner != *owner);
    }

    /// The entries, in the order in which they are served.
    pub fn iter(&self) -> impl Iterator<Item = &Waiter<O, D>> + Clone {
        self.0.iter()
    }

    /// The entries, for modification.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Waiter<O, D>> {
        self.0.iter_mut()
    }

    /// Keeps only the selected entries.
    pub fn retain(&mut self, keep: impl FnMut(&Waiter<O, D>) -> bool) {
        self.0.retain(keep);
    }

    /// Takes one entry of an owner.
    pub fn remove(&mut self, owner: &O, demand: &D) -> Option<Waiter<O, D>> {
        let at = self
            .0
            .iter()
            .position(|it| it.owner == *owner && it.demand == *demand)?;
        self.0.remove(at)
    }

    /// Takes the next entry.
    pub fn pop(&mut self) -> Option<Waiter<O, D>> {
        self.0.pop_front()
    }

    /// Appends an entry that could not be served. A full pass of `pop` and `requeue` preserves the order.
    pub fn requeue(&mut self, waiter: Waiter<O, D>) {
        self.0.push_back(waiter);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cpu(cpu: u32) -> Resources {
        Resources {
            cpu,
            ..Resources::default()
        }
    }

    fn owners(mut waitlist: Waitlist<u8, u32>) -> Vec<u8> {
        std::iter::from_fn(|| waitlist.pop().map(|waiter| waiter.owner)).collect()
    }

    #[test]
    fn the_earliest_submission_is_first_and_the_job_id_breaks_ties() {
        let mut keys = [(2, 'a'), (1, 'c'), (1, 'b')].map(|(at, job)| QueueKey::new(at, job));
        keys.sort();
        assert_eq!(keys.map(|key| key.job), ['b', 'c', 'a']);
        assert!(QueueKey::with_priority(Priority::Service, 9, 'z') < keys[0]);
    }

    #[test]
    fn a_served_job_goes_behind_all_waiting_jobs() {
        let mut turns = RoundRobin::default();
        for key in ['b', 'a', 'b'] {
            turns.join(key);
        }
        turns.served('b');
        turns.join('c');
        turns.join('a');
        assert!(turns.iter().eq(&['a', 'b', 'c']));
        turns.leave(&'a');
        turns.served('b');
        assert!(turns.iter().eq(&['c', 'b']));
    }

    #[test]
    fn an_offer_is_dealt_one_task_per_job_in_turn() {
        let waiting =
            [('a', 100), ('b', 1), ('c', 100)].map(|(job, n)| Backlog::new(job, cpu(100), n));
        let dealt = deal(cpu(600), 256, waiting, |_| true);
        assert_eq!(dealt.shares, [('a', 3), ('b', 1), ('c', 2)]);
        assert_eq!(dealt.unmet, Some(Backlog::new('a', cpu(100), 97)));

        let limited = deal(cpu(600), 2, waiting, |job| *job != 'a');
        assert_eq!(limited.shares, [('b', 1), ('c', 1)]);
    }

    #[test]
    fn small_tasks_overtake_a_limited_number_of_large_ones() {
        let dealt = |large: usize| {
            let jobs = (0..large).map(|job| Backlog::new(job, cpu(900), 1));
            deal(
                cpu(100),
                256,
                jobs.chain([Backlog::new(99, cpu(100), 5)]),
                |_| true,
            )
        };
        assert_eq!(dealt(MAX_TOO_LARGE - 1).shares, [(99, 1)]);
        assert_eq!(dealt(1).unmet, Some(Backlog::new(0, cpu(900), 1)));
        assert_eq!(dealt(MAX_TOO_LARGE).shares, []);
    }

    #[test]
    fn fewer_waiting_tasks_go_first_and_equals_keep_their_order() {
        let mut waitlist = Waitlist::default();
        for (owner, tasks) in [(1, 100), (2, 100), (3, 5), (4, 5), (5, 100), (6, 1)] {
            assert!(waitlist.join(owner, 0, tasks));
        }
        assert!(!waitlist.join(2, 0, 1), "duplicate entry");
        waitlist.leave(&5);
        assert_eq!(owners(waitlist), [6, 3, 4, 1, 2]);
    }

    #[test]
    fn an_entry_is_overtaken_a_limited_number_of_times() {
        let mut waitlist = Waitlist::default();
        assert!(waitlist.join(0, 0, 100));
        for owner in 1..=100 {
            assert!(waitlist.join(owner, 0, 1));
        }
        let position = owners(waitlist).iter().position(|owner| *owner == 0);
        assert_eq!(position, Some(MAX_OVERTAKEN as usize));
    }

    #[test]
    fn the_waitlist_is_bounded_per_owner_and_in_total() {
        let mut waitlist = Waitlist::default();
        let accepted = [0, 1, 2, 3, 4].map(|owner| {
            (0..2_000)
                .filter(|demand| waitlist.join(owner, *demand, 1))
                .count()
        });
        assert_eq!(accepted[..4], [MAX_PER_OWNER; 4]);
        assert_eq!((accepted[4], waitlist.len()), (0, MAX_WAITERS));
    }
}
