//! The number of workers for a queue.

use std::collections::VecDeque;

/// Workers are removed when they were not needed in this many steps (a minute).
const HOLD_STEPS: usize = 30;

/// Counts workers by the length of their queue.
///
/// A worker that is stopped may lose its item. While items wait, every worker has one, so a shorter queue removes
/// only the workers for which there is no item at all.
#[derive(Clone, Debug, Default)]
pub struct BacklogController {
    /// The number of workers that may have had an item, in each of the last steps.
    occupied: VecDeque<u32>,
}

impl BacklogController {
    /// Measurements are missing, so no worker may be removed for a minute.
    pub fn interrupt(&mut self) {
        self.occupied.clear();
    }

    /// Adds one period in which `busy` of `count` workers were seen to work. Returns the next count.
    pub fn step(&mut self, items: u32, per_task: u32, (busy, count): (u32, u32)) -> u32 {
        self.occupied.truncate(HOLD_STEPS - 1);
        self.occupied.push_front(items.max(busy));
        let peak = self
            .occupied
            .iter()
            .max()
            .filter(|_| self.occupied.len() == HOLD_STEPS);
        items
            .div_ceil(per_task.max(1))
            .max(peak.map_or(count, |peak| count.min(*peak)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_workers_without_an_item_are_removed() {
        let (mut controller, mut count) = (BacklogController::default(), 0);
        let counts = [(31, 0, 1), (5, 0, 90), (0, 2, 29), (0, 2, 1), (0, 0, 30)].map(
            |(items, busy, steps)| {
                (0..steps).for_each(|_| count = controller.step(items, 10, (busy, count)));
                count
            },
        );
        assert_eq!(counts, [4, 4, 4, 2, 0]);
    }
}
