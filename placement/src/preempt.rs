//! The choice of the tasks that are stopped to free capacity for another.

use serde::{Deserialize, Serialize};
use starling_sorted::Order as _;

use crate::priority::Priority;

/// Maximum number of sets of victims that [`cheapest`] compares.
const MAX_STEPS: u32 = 512;
/// Tolerated excess over twice the expected cost, in core-milliseconds.
const SLACK: u64 = 10_000;

/// The cost of preempting tasks. Fields compare in declaration order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Cost {
    /// The highest priority among the victims.
    #[serde(rename = "p")]
    pub priority: Priority,
    /// The work that is lost, in core-milliseconds.
    #[serde(rename = "w")]
    pub work: u64,
}

impl Cost {
    /// The cost of preempting no task.
    pub const NONE: Self = Self {
        priority: Priority::BestEffort,
        work: 0,
    };

    /// The cost of preempting a task that has reserved `cpu` millicores for `age_ms`. A gang's `members` all lose their
    /// work.
    pub fn of_task(priority: Priority, cpu: u32, age_ms: u64, members: u32) -> Self {
        let work = u64::from(cpu).saturating_mul(age_ms) / 1_000;
        Self {
            priority,
            work: work.saturating_mul(members.into()),
        }
    }

    /// The highest cost at which a host preempts for an owner that expected this one. Above it, another host is
    /// probably cheaper.
    #[must_use]
    pub const fn limit(self) -> Self {
        Self {
            work: self.work.saturating_mul(2).saturating_add(SLACK),
            ..self
        }
    }

    fn plus(self, other: Self) -> Self {
        Self {
            priority: self.priority.max(other.priority),
            work: self.work.saturating_add(other.work),
        }
    }
}

/// Chooses the cheapest set of victims that `suffices`, as indices into `costs`. Returns `None` if all of them together
/// do not suffice. Adding a victim to a set that suffices must keep it sufficient.
///
/// ```
/// use starling_placement::Priority::Batch;
/// use starling_placement::preempt::{Cost, cheapest};
///
/// // Two cores are needed. One young task of two cores loses less than two older tasks of one core.
/// let tasks = [(1_000, 30_000), (1_000, 30_000), (2_000, 20_000)];
/// let costs = tasks.map(|(cpu, age)| Cost::of_task(Batch, cpu, age, 1));
/// let chosen = cheapest(&costs, |set| set.iter().map(|at| tasks[*at].0).sum::<u32>() >= 2_000);
/// assert_eq!(chosen.map(|(set, _)| set), Some(vec![2]));
/// ```
pub fn cheapest(costs: &[Cost], suffices: impl Fn(&[usize]) -> bool) -> Option<(Vec<usize>, Cost)> {
    let mut order: Vec<usize> = (0..costs.len()).collect();
    order.order_by_key(|at| costs[*at]);
    if !suffices(&order) {
        return None;
    }
    // The cheapest victims until they suffice, without those that turn out to be unnecessary.
    let lengths: Vec<usize> = (0..order.len()).collect();
    let mut set = order[..lengths.partition_point(|end| !suffices(&order[..*end]))].to_vec();
    for at in (0..set.len()).rev() {
        let victim = set.remove(at);
        if !suffices(&set) {
            set.insert(at, victim);
        }
    }
    let cost = set.iter().fold(Cost::NONE, |sum, at| sum.plus(costs[*at]));
    let mut search = Search {
        costs,
        suffices,
        best: (set, cost),
        steps: 0,
    };
    search.extend(&mut Vec::new(), Cost::NONE, &order);
    Some(search.best)
}

/// A branch-and-bound search for a cheaper set than `best`.
struct Search<'a, F> {
    costs: &'a [Cost],
    suffices: F,
    best: (Vec<usize>, Cost),
    steps: u32,
}

impl<F: Fn(&[usize]) -> bool> Search<'_, F> {
    fn extend(&mut self, set: &mut Vec<usize>, cost: Cost, rest: &[usize]) {
        for (at, victim) in rest.iter().enumerate() {
            let cost = cost.plus(self.costs[*victim]);
            if cost >= self.best.1 || self.steps == MAX_STEPS {
                continue;
            }
            self.steps += 1;
            set.push(*victim);
            if (self.suffices)(set) {
                self.best = (set.clone(), cost);
            } else {
                self.extend(set, cost, &rest[at + 1..]);
            }
            set.pop();
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_result_is_the_cheapest_of_all_sets(
            tasks in prop::collection::vec((0..2_usize, 1..5_u32, 0..100_000_u64), 0..9),
            needed in 0..12_u32,
        ) {
            let costs: Vec<Cost> = tasks.iter().map(|(at, cores, age)| Cost::of_task(Priority::ALL[*at], cores * 1_000, *age, 1)).collect();
            let suffices = |set: &[usize]| set.iter().map(|at| tasks[*at].1).sum::<u32>() >= needed;
            let sets = (0..1_u32 << tasks.len()).map(|bits| (0..tasks.len()).filter(|at| bits >> at & 1 == 1).collect::<Vec<_>>());
            let least = sets.filter(|set| suffices(set)).map(|set| set.iter().fold(Cost::NONE, |sum, at| sum.plus(costs[*at]))).min();
            let chosen = cheapest(&costs, suffices);
            prop_assert!(chosen.as_ref().is_none_or(|(set, _)| suffices(set)));
            prop_assert_eq!(chosen.map(|(_, cost)| cost), least);
        }
    }

    #[test]
    fn a_lower_priority_is_cheaper_than_any_amount_of_work() {
        let costs = [
            Cost::of_task(Priority::Service, 100, 1, 1),
            Cost::of_task(Priority::Batch, 100, 1 << 40, 1),
        ];
        assert_eq!(
            cheapest(&costs, |set| !set.is_empty()),
            Some((vec![1], costs[1]))
        );
    }
}
