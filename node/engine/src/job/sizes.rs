//! The sizes of a job's tasks, where they can differ from its request.

use std::time::Duration;

use starling_placement::{Amounts, Resources};
use starling_sorted::SortedMap;
use starling_wire::sizing::{Calibration, SizingReplica};
use starling_wire::{Epoch, Time};

use super::{Job, Task, TaskState};
use crate::replicas::is_service;

/// For this long after its submission, the size of a service counts as a guess.
const GUESS_AGE: Duration = Duration::from_secs(30);

/// A job's sizing state, apart from its settings and the state of its controller.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sizes {
    /// The only part that is stored and replicated.
    pub(crate) calibration: Calibration,
    /// The reservation of each placement by index and epoch, including growth that was requested. Others have the size
    /// with which tasks are placed.
    pub(crate) placements: SortedMap<(u32, Epoch), Resources>,
    /// The growth that waits for the project's quota.
    pub(crate) unfunded: Resources,
    /// The number of tasks that its deadline needs at a time. `None` is unlimited.
    pub(crate) at_once: Option<u32>,
}

impl Job {
    /// Whether the reservations of its tasks can change.
    pub(crate) fn is_resizable(&self) -> bool {
        self.spec.sizing.cpu.is_some() || self.spec.sizing.memory.is_some()
    }

    /// Whether a new service waits for its first task with a size that it may not need. It shrinks before it preempts.
    pub(crate) fn waits_with_guess(&self, now: Time) -> bool {
        let spec = &self.spec;
        spec.sizing
            .cpu
            .is_some_and(|range| range.min < spec.need.cpu)
            && spec.sizing.cpu_target().is_some()
            && is_service(spec)
            && spec.replaces.is_none()
            && self.counts.pending > 0
            && self.placed_count() == 0
            && now.since(self.submitted) < GUESS_AGE
    }

    /// The tasks that are placed, with their indices.
    pub(crate) fn placed(&self) -> impl Iterator<Item = (u32, &Task)> {
        (0..)
            .zip(&self.tasks)
            .filter(|(_, task)| task.state.is_placed())
    }

    /// The reservation of a task.
    pub fn size_of(&self, index: u32) -> Resources {
        let known = self
            .task(index)
            .and_then(|task| self.sizes.placements.get(&(index, task.epoch)));
        known.copied().unwrap_or(self.spec.need)
    }

    /// The amounts that one task reserves.
    pub(crate) fn amounts_of(&self, index: u32) -> Amounts {
        Amounts::of_tasks(&self.size_of(index), &self.spec.sharing.resources, 1)
    }

    /// Adds the amounts that its `placed` tasks reserve.
    pub(crate) fn add_reserved(&self, placed: u32, sum: &mut Amounts) {
        let items = &self.spec.sharing.resources;
        let mut others = placed;
        let mut sizes = self.sizes.placements.iter().peekable();
        while let Some((&(index, _), size)) = sizes.next() {
            // A replica that is being moved counts once, with the greater size, because the move may be abandoned.
            let larger = |one: Resources, other: &Resources| one.plus(&other.minus(&one));
            let mut most = larger(self.size_of(index), size);
            while let Some((_, size)) = sizes.next_if(|((other, _), _)| *other == index) {
                most = larger(most, size);
            }
            if self.task(index).is_some_and(|task| task.state.is_placed()) {
                sum.add_tasks(&most, items, 1);
                others = others.saturating_sub(1);
            }
        }
        sum.add_tasks(&self.spec.need, items, others.into());
    }

    /// The amounts that stay reserved for `returning` replicas that wait for a new node. Their old placements may still run.
    pub(crate) fn kept_for(&self, returning: u32) -> Amounts {
        let is_pending = |index| {
            self.task(index)
                .is_some_and(|task| task.state == TaskState::Pending)
        };
        let old = self
            .sizes
            .placements
            .iter()
            .filter(|((index, _), _)| is_pending(*index));
        let mut amounts = self.spec.amounts(returning);
        for (_, size) in old.take(returning as usize) {
            amounts.add_tasks(&size.minus(&self.spec.need), &SortedMap::new(), 1);
        }
        amounts
    }

    /// Whether an earlier acting owner placed a task whose host has not reported its size yet.
    pub(crate) fn lacks_sizes(&self) -> bool {
        let is_unknown = |(index, task): (u32, &Task)| {
            self.is_earlier(task.epoch) && !self.sizes.placements.contains_key(&(index, task.epoch))
        };
        self.is_resizable() && self.placed().any(is_unknown)
    }

    /// Records the size of the tasks that this owner has placed, before the size for further ones changes.
    pub(crate) fn freeze_sizes(&mut self) {
        let own = self
            .placed()
            .filter(|(_, task)| self.is_resizable() && !self.is_earlier(task.epoch));
        for key in own
            .map(|(index, task)| (index, task.epoch))
            .collect::<Vec<_>>()
        {
            self.sizes.placements.entry(key).or_insert(self.spec.need);
        }
    }

    /// The sizing state for its other owners. It includes the number of task slots, which may exceed the job's count.
    pub(crate) fn sizing_replica(&self) -> Option<Box<SizingReplica>> {
        let sizing = &self.spec.sizing;
        let has_spares = self.len() > self.wanted().max(self.spec.count);
        (!sizing.is_default() || has_spares || !self.staging.is_none()).then(|| {
            Box::new(SizingReplica {
                settings: sizing.changed.map(|_| sizing.clone()),
                slots: self.len(),
                calibration: self.sizes.calibration,
                moves: Vec::new(),
                staging: self.staging,
            })
        })
    }

    /// Restores the state of [`Job::sizing_replica`] in a new record, after its scale.
    pub(crate) fn restore_sizing(&mut self, replica: Option<&SizingReplica>) {
        if let Some(replica) = replica {
            self.sizes.calibration = replica.calibration;
            self.staging = replica.staging;
            self.add_slots(replica.slots);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{A, cpu_amount, job};

    #[test]
    fn a_replica_that_is_being_moved_counts_once_with_its_greater_size() {
        let (mut job, size) = (job(1, 2), |cpu| Resources {
            cpu,
            ..Resources::default()
        });
        for index in 0..2 {
            if let Some(mut task) = job.task_mut(index) {
                task.place(A, 2, None, None);
            }
        }
        job.sizes.placements =
            [((0, 1), size(900)), ((0, 2), size(700)), ((1, 2), size(50))].into();
        let mut sum = Amounts::default();
        job.add_reserved(2, &mut sum);
        assert_eq!(sum, cpu_amount(950));
    }
}
