//! Tombstones reject delayed claims for placements that have been stopped.

use std::collections::VecDeque;

use starling_sorted::SortedMap;
use starling_wire::{Epoch, NodeId, TaskId};

use crate::epoch::term_of;

/// Maximum number of tombstones. The oldest is dropped first.
const MAX_TOMBSTONES: usize = 16_384;

/// The highest stopped epoch of each task, per owner and term. No owner can block the tasks of another, or block its
/// own by stopping a placement of a later term whose owners are gone.
#[derive(Debug, Default)]
pub(super) struct Tombstones {
    epochs: SortedMap<(NodeId, TaskId, u32), Epoch>,
    order: VecDeque<(NodeId, TaskId, u32)>,
}

impl Tombstones {
    pub(super) fn insert(&mut self, owner: NodeId, task: TaskId, epoch: Epoch) {
        let key = (owner, task, term_of(epoch));
        let highest = self.epochs.entry(key).or_insert_with(|| {
            self.order.push_back(key);
            0
        });
        *highest = epoch.max(*highest);
        if self.order.len() > MAX_TOMBSTONES
            && let Some(oldest) = self.order.pop_front()
        {
            self.epochs.remove(&oldest);
        }
    }

    /// Whether this placement, or a later one of its term, was stopped by `owner`.
    pub(super) fn covers(&self, owner: NodeId, task: TaskId, epoch: Epoch) -> bool {
        self.epochs
            .get(&(owner, task, term_of(epoch)))
            .is_some_and(|highest| *highest >= epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{A, B, task};

    #[test]
    fn a_tombstone_covers_earlier_epochs_of_one_owner_until_it_is_dropped() {
        let (mut tombstones, id) = (Tombstones::default(), task(0, 0));
        tombstones.insert(A, id, 5);
        tombstones.insert(A, id, 3);
        tombstones.insert(A, id, crate::epoch::next_epoch(1, 0));
        assert!(tombstones.covers(A, id, 5));
        assert!(!tombstones.covers(A, id, 6) && !tombstones.covers(B, id, 1));
        for job in 1..=MAX_TOMBSTONES as u64 {
            tombstones.insert(A, task(job, 0), 1);
        }
        assert!(!tombstones.covers(A, id, 5) && tombstones.covers(A, task(1, 0), 1));
    }
}
