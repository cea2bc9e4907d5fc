//! The division of a project's quota among the owners of its jobs.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};
use starling_sorted::{Order as _, SortedMap};

use crate::fairness::{Amounts, DEFAULT_WEIGHT, Share};
use crate::priority::Priority;

/// A quota is handed out in about this many steps.
const STEPS: u64 = 256;

/// Tasks of one size that an owner runs or would like to run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The tasks' priority.
    #[serde(rename = "p")]
    pub priority: Priority,
    /// The amounts of one task, or of a whole gang.
    #[serde(rename = "u")]
    pub unit: Amounts,
    /// Number of such units.
    #[serde(rename = "n")]
    pub count: u32,
    /// Submission time, in any unit. Of equal owners, the one with the earlier request is served first.
    #[serde(rename = "s")]
    pub since: u64,
}

impl Request {
    /// A request for `count` times `unit`.
    pub const fn new(priority: Priority, unit: Amounts, count: u32, since: u64) -> Self {
        Self {
            priority,
            unit,
            count,
            since,
        }
    }
}

/// Divides `quota` among owners. Each has an amount that it keeps in any case, and requests in the order in which it
/// serves them. Whole units go to the highest priority first, and then to the owner that has the least.
pub fn divide(quota: &Amounts, owners: &[(&Amounts, &[Request])]) -> Vec<Amounts> {
    let mut left = quota.clone();
    let mut parts = Vec::new();
    for (kept, _) in owners {
        left.subtract(kept, 1);
        parts.push(quota.map(|name, _| kept.get(name)));
    }
    // For each owner, its next request and the units that this has received.
    let mut cursors = vec![(0, 0); owners.len()];
    loop {
        let next = owners.iter().zip(&cursors).enumerate();
        let next =
            next.filter_map(|(at, ((_, requests), (next, _)))| Some((at, requests.get(*next)?)));
        let Some((at, request)) = next.min_by_key(|(at, request)| {
            let share = Share::of(&parts[*at], quota, DEFAULT_WEIGHT);
            (Reverse(request.priority), share, request.since)
        }) else {
            return parts;
        };
        let (next, given) = &mut cursors[at];
        let step = (quota.times(&request.unit) / STEPS).max(1);
        let units = step
            .min(left.times(&request.unit))
            .min(u64::from(request.count) - *given);
        left.subtract(&request.unit, units);
        parts[at] = parts[at]
            .map(|name, part| part.saturating_add(request.unit.get(name).saturating_mul(units)));
        *given += units;
        if units == 0 {
            (*next, *given) = (*next + 1, 0);
        }
    }
}

/// An owner's part in preemption within a quota.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Precedence {
    /// The placed tasks that a higher priority may preempt.
    #[serde(rename = "p")]
    pub preemptible: SortedMap<Priority, Amounts>,
    /// The unplaced tasks above the priority `batch`, and whether the quota holds them back.
    #[serde(rename = "w")]
    pub waiting: Vec<(Request, bool)>,
}

/// A priority, and the most that an owner's preemptible tasks of that priority may use. Repeating it preempts no more.
pub type Ceiling = (Priority, Amounts);

/// The next owner that must preempt tasks for waiting ones of a higher priority. `usage` is that of all owners.
///
/// One owner preempts at a time, because whole tasks may free more than was asked for.
pub fn next_ceiling(
    quota: &Amounts,
    mut usage: Amounts,
    owners: &[&Precedence],
) -> Option<(usize, Ceiling)> {
    let mut waiting: Vec<_> = owners.iter().flat_map(|it| &it.waiting).collect();
    waiting.order_by_key(|(it, is_blocked)| (Reverse(it.priority), *is_blocked, it.since));
    waiting.into_iter().find_map(|(request, is_blocked)| {
        let lower = owners.iter().enumerate().flat_map(|(at, it)| {
            it.preemptible
                .range(..request.priority)
                .map(move |(priority, used)| (*priority, at, used))
        });
        let mut room = quota.clone();
        for (.., used) in lower.clone() {
            room = room.map(|name, left| left.saturating_add(used.get(name)));
        }
        room.subtract(&usage, 1);
        let units = room.times(&request.unit).min(request.count.into());
        usage.add(&request.unit, units);
        let excess = quota.map(|name, limit| usage.get(name).saturating_sub(limit));
        let lacking = excess.iter().filter(|(name, excess)| {
            *is_blocked && units > 0 && *excess > 0 && request.unit.get(name) > 0
        });
        let useful = lower.filter(|(.., used)| lacking.clone().any(|(name, _)| used.get(name) > 0));
        let (priority, at, used) = useful.min_by_key(|it| it.0)?;
        let most =
            lacking.map(|(name, excess)| (name.to_owned(), used.get(name).saturating_sub(excess)));
        Some((at, (priority, most.collect())))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cpu(amount: u64) -> Amounts {
        [("cpu".to_owned(), amount)].into_iter().collect()
    }

    /// Each owner keeps an amount, and has one request of (priority, size, count). Earlier owners submitted first.
    fn parts<const N: usize>(quota: u64, owners: [(u64, Priority, u64, u32); N]) -> Vec<u64> {
        let owners = (0..)
            .zip(owners)
            .map(|(since, (kept, priority, size, count))| {
                (cpu(kept), [Request::new(priority, cpu(size), count, since)])
            });
        let owners: Vec<_> = owners.collect();
        let owners: Vec<_> = owners
            .iter()
            .map(|(kept, requests)| (kept, &requests[..]))
            .collect();
        divide(&cpu(quota), &owners)
            .iter()
            .map(|part| part.get("cpu"))
            .collect()
    }

    #[test]
    fn owners_get_equal_parts_up_to_their_requests() {
        let batch = |count| (0, Priority::Batch, 1, count);
        assert_eq!(
            parts(100, [batch(10), batch(500), batch(500)]),
            [10, 45, 45]
        );
    }

    #[test]
    fn parts_are_whole_units_so_that_some_task_can_run() {
        assert_eq!(parts(9, [(0, Priority::Batch, 4, 9); 3]), [4, 4, 0]);
        assert_eq!(
            parts(
                9,
                [(0, Priority::Batch, 10, 1), (0, Priority::Batch, 1, 99)]
            ),
            [0, 9]
        );
    }

    #[test]
    fn kept_amounts_and_higher_priorities_come_first() {
        let owners = [
            (0, Priority::Batch, 1, 99),
            (0, Priority::Service, 2, 3),
            (3, Priority::Batch, 1, 0),
        ];
        assert_eq!(parts(10, owners), [1, 6, 3]);
        assert_eq!(parts(2, owners), [0, 0, 3]);
    }
}
