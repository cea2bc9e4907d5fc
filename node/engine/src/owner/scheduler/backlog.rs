//! The backlog of jobs with batch settings. Their ready tasks enter the queue only as far as the job's window allows, so
//! bids, holds and quotas see only the tasks that may start.

use starling_sorted::SortedSet;

use super::Scheduler;
use crate::job::QueueKey;

impl Scheduler {
    /// Passes a job's ready tasks through a backlog from now on.
    pub(in crate::owner) fn open_backlog(&mut self, key: QueueKey) {
        self.queue.backlogs.entry(key).or_default();
    }

    pub(in crate::owner) fn close_backlog(&mut self, key: &QueueKey) {
        self.queue.backlogs.remove(key);
    }

    /// The jobs that have a backlog.
    pub(in crate::owner) fn backlogged(&self) -> Vec<QueueKey> {
        self.queue.backlogs.keys().copied().collect()
    }

    /// Moves tasks between the backlog and the queue until at most `window` are queued, lowest indices first. Returns
    /// the number of tasks in the backlog.
    pub(in crate::owner) fn admit(&mut self, key: QueueKey, window: usize) -> usize {
        let mut backlog = self.take_backlog(&key);
        let queued = self.queue.get(&key).map_or(0, |entry| entry.count());
        if queued > window {
            let entry = self.queue.get(&key).into_iter();
            let surplus = entry.flat_map(|entry| entry.tasks().rev().take(queued - window));
            for index in surplus.collect::<Vec<_>>() {
                self.queue.remove(&key, index);
                backlog.insert(index);
            }
            self.accounts.touch();
        } else if queued < window && !backlog.is_empty() {
            let next = std::iter::from_fn(|| backlog.pop_first());
            self.queue.extend(key, next.take(window - queued));
            self.accounts.touch();
        }
        let waiting = backlog.len();
        self.queue.backlogs.insert(key, backlog);
        waiting
    }

    pub(in crate::owner) fn take_backlog(&mut self, key: &QueueKey) -> SortedSet<u32> {
        let backlog = self.queue.backlogs.get_mut(key);
        backlog.map(std::mem::take).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::job;

    #[test]
    fn the_queue_follows_the_window_in_both_directions() {
        let (mut scheduler, key) = (Scheduler::default(), job(1, 5).queue_key());
        let queued = |it: &Scheduler| -> Vec<u32> {
            it.queue.iter().flat_map(|(_, it)| it.tasks()).collect()
        };
        scheduler.open_backlog(key);
        scheduler.enqueue(key, 0..5);
        assert!(queued(&scheduler).is_empty());
        assert_eq!(
            (scheduler.admit(key, 3), queued(&scheduler)),
            (2, vec![0, 1, 2])
        );
        assert_eq!((scheduler.admit(key, 1), queued(&scheduler)), (4, vec![0]));
        scheduler.enqueue(key, [0]);
        assert_eq!(scheduler.admit(key, 1), 4, "it is queued already");
        scheduler.dequeue(&key, 2);
        assert_eq!(scheduler.queued(&key), SortedSet::from([0, 1, 3, 4]));
    }
}
