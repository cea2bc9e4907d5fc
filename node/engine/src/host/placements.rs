//! The allocations on this node, with their totals: reserved resources, and counts by class and by owner.

use std::time::Duration;

use starling_placement::items::AssignedItem;
use starling_placement::{ClassId, Priority, Resources};
use starling_sorted::SortedMap;
use starling_sorted::map::{Iter, IterMut};
use starling_wire::{Epoch, Health, JobId, NodeId, Outcome, TaskId, Time};

use super::delivery::Delivery;
use super::jobs::{JobEntry, needs_spec};
use super::monitor::cpu::CpuMeter;
use super::monitor::pressure::Mark;
use super::monitor::progress::Work;
use super::monitor::slowdown::LimitStatus;
use super::sizing::meter::UsageMeter;
use crate::demand::{Demand, demand_from};
use crate::input::RecoveredTask;
use crate::invariant::{invariant, violated};
use crate::job::bounded;
use crate::saved::AllocationRow;
use crate::sizing::Resize;

/// The lifecycle stage of an allocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// It waits until a majority of its owners leases it to this node, or it is offered and waits for its launch.
    Leasing,
    /// Handed to the executor.
    Starting,
    /// Its process runs.
    Running,
    /// It is being stopped.
    Stopping,
    /// It has finished, and its owner may not know yet.
    Ended(Outcome),
}

impl Stage {
    /// The stage of a stored allocation, according to the executor's state.
    pub(super) fn restored(held: Option<&RecoveredTask>) -> Self {
        match held.map(|held| &held.ended) {
            Some(None) => Self::Running,
            Some(Some(outcome)) => Self::Ended(bounded(outcome.clone())),
            None => Self::Ended(Outcome::Lost),
        }
    }
}

/// A task's priority and items on this host.
#[derive(Clone, Debug)]
struct Grant {
    /// Ports are tracked by the scheduler, and constraints and affinity apply only at admission.
    demand: Demand<'static>,
    /// Name of the workload class. Empty if unknown.
    class_name: String,
    items: Vec<AssignedItem>,
    is_preemptible: bool,
    /// Whether it runs in capacity that is held for a gang.
    is_borrower: bool,
    /// Whether its CPU is not reserved, but lent by services.
    borrows_cpu: bool,
}

/// A task that this host holds for an owner.
#[derive(Clone, Debug)]
pub(super) struct Allocation {
    // Fields that `Placements` aggregates are changed only there.
    owner: NodeId,
    grant: Grant,
    stage: Stage,
    pub(super) epoch: Epoch,

    pub(super) since: Time,
    /// Whether its process was seen to run.
    pub(super) ran: bool,
    /// The start of its run, if that was observed.
    pub(super) start: Option<Mark>,
    pub(super) cpu: CpuMeter,
    /// Its usage and its sizing state, once it has either.
    pub(super) usage: Option<Box<UsageMeter>>,
    /// The size, the weight and the limits that the executor has. `None` after a restart of the daemon.
    pub(super) applied: Option<Resize>,
    /// The time for which it has wanted a CPU and got almost none.
    pub(super) starved_for: Duration,
    /// The state of its slowdown limit, once monitored.
    pub(super) watched: Option<LimitStatus>,
    /// The progress that it reported.
    pub(super) work: Option<Work>,
    pub(super) ended: Option<Time>,
    /// The fencing token if it differs from the epoch, otherwise 0.
    pub(super) token: Epoch,
    /// The result of its health checks, if it has any.
    pub(super) health: Option<Health>,
    /// The result of its readiness check, once one has run.
    pub(super) ready: Option<bool>,
    pub(super) delivery: Delivery,
}

impl Allocation {
    /// Creates an allocation, either new or restored from disk.
    pub(super) fn new(row: AllocationRow, limit: u32, stage: Stage, now: Time) -> Self {
        let class = if row.class.is_empty() {
            ClassId::default()
        } else {
            ClassId::of(&row.class)
        };
        let mut demand = demand_from(row.need, class, limit);
        demand.terms.priority = row.priority.unwrap_or_default();
        Self {
            owner: row.owner,
            grant: Grant {
                demand,
                class_name: row.class,
                items: row.items,
                is_preemptible: row.priority.is_some(),
                is_borrower: false,
                borrows_cpu: false,
            },
            ran: stage == Stage::Running,
            ended: matches!(stage, Stage::Ended(_)).then_some(now),
            stage,
            epoch: row.epoch,
            since: row.since,
            start: None,
            cpu: CpuMeter::default(),
            usage: None,
            applied: None,
            starved_for: Duration::ZERO,
            watched: None,
            work: None,
            token: 0,
            health: None,
            ready: None,
            delivery: Delivery::new(now),
        }
    }

    /// The owner that receives its reports.
    pub(super) const fn owner(&self) -> NodeId {
        self.owner
    }

    pub(super) const fn demand(&self) -> &Demand<'static> {
        &self.grant.demand
    }

    pub(super) fn class_name(&self) -> &str {
        &self.grant.class_name
    }

    pub(super) const fn priority(&self) -> Priority {
        self.grant.demand.terms.priority
    }

    /// Gives a new allocation the priority of its job. The row of a task that cannot be preempted has none.
    pub(super) fn raise_priority(&mut self, priority: Priority) {
        let own = &mut self.grant.demand.terms.priority;
        *own = priority.max(*own);
    }

    pub(super) fn items(&self) -> &[AssignedItem] {
        &self.grant.items
    }

    /// Assigns other items to a finished allocation that is about to restart.
    pub(super) fn reassign(&mut self, items: Vec<AssignedItem>) {
        self.grant.items = items;
    }

    /// Whether it may be preempted, and is not being stopped already.
    pub(super) fn is_preemptible(&self) -> bool {
        self.grant.is_preemptible && !self.is_finished() && self.stage != Stage::Stopping
    }

    pub(super) const fn is_borrower(&self) -> bool {
        self.grant.is_borrower
    }

    /// Only a preemptible task can borrow.
    pub(super) const fn set_borrower(&mut self, borrows: bool) {
        self.grant.is_borrower = borrows && self.grant.is_preemptible;
    }

    pub(super) const fn borrows_cpu(&self) -> bool {
        self.grant.borrows_cpu
    }

    /// The resources that are unavailable to other tasks. A best-effort task has none.
    pub(super) fn reserves(&self) -> Resources {
        match self.priority() {
            Priority::BestEffort => Resources::default(),
            _ if self.grant.borrows_cpu => Resources {
                cpu: 0,
                ..self.grant.demand.resources
            },
            _ => self.grant.demand.resources,
        }
    }

    pub(super) const fn stage(&self) -> &Stage {
        &self.stage
    }

    pub(super) const fn is_finished(&self) -> bool {
        matches!(self.stage, Stage::Ended(_))
    }

    /// Advances to a later stage other than `Ended`.
    pub(super) fn advance(&mut self, stage: Stage) {
        let open = !matches!(stage, Stage::Ended(_));
        invariant!(
            open && !self.is_finished(),
            "invalid transition from {:?} to {stage:?}",
            self.stage
        );
        self.stage = stage;
    }

    /// The stored form of the allocation.
    pub(super) fn row(&self, job: Option<&JobEntry>) -> AllocationRow {
        AllocationRow {
            epoch: self.epoch,
            owner: self.owner,
            need: self.grant.demand.resources,
            since: self.since,
            class: self.grant.class_name.clone(),
            owners: job.map(|job| job.owners.clone()).unwrap_or_default(),
            priority: self.grant.is_preemptible.then(|| self.priority()),
            items: self.grant.items.clone(),
            needs_spec: job
                .and_then(|job| job.spec.as_deref())
                .is_some_and(needs_spec),
        }
    }
}

/// The requests of some allocations, by the way in which they are served.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Totals {
    reserved: Resources,
    best_effort: Resources,
    borrowed_cpu: u32,
}

impl Totals {
    fn of(held: &Allocation) -> Self {
        let unreserved = held.demand().resources.minus(&held.reserves());
        let mut totals = Self {
            reserved: held.reserves(),
            ..Self::default()
        };
        match held.priority() {
            Priority::BestEffort => totals.best_effort = unreserved,
            _ => totals.borrowed_cpu = unreserved.cpu,
        }
        totals
    }

    fn add(&mut self, held: &Allocation) {
        let own = Self::of(held);
        self.reserved = self.reserved.plus(&own.reserved);
        self.best_effort = self.best_effort.plus(&own.best_effort);
        self.borrowed_cpu = self.borrowed_cpu.saturating_add(own.borrowed_cpu);
    }

    fn subtract(&mut self, held: &Allocation) {
        let own = Self::of(held);
        self.reserved = self.reserved.minus(&own.reserved);
        self.best_effort = self.best_effort.minus(&own.best_effort);
        self.borrowed_cpu = self.borrowed_cpu.saturating_sub(own.borrowed_cpu);
    }
}

/// All allocations on this node, including finished ones that their owners have not acknowledged.
#[derive(Debug, Default)]
pub(super) struct Placements {
    held: SortedMap<TaskId, Allocation>,
    totals: Totals,
    running: u32,
    classes: SortedMap<ClassId, u32>,
    by_owner: SortedMap<NodeId, u32>,
    /// Whether an owner gained its first allocation or lost its last one since the flag was reset.
    owners_changed: bool,
}

impl Placements {
    pub(super) fn insert(&mut self, task: TaskId, held: Allocation) {
        let before = self.held.get(&task);
        invariant!(
            before.is_none_or(Allocation::is_finished),
            "{task} is allocated twice"
        );
        if !held.is_finished() {
            self.count(&held);
        }
        self.held.insert(task, held);
    }

    fn count(&mut self, held: &Allocation) {
        self.totals.add(held);
        self.running += 1;
        *self.classes.entry(held.demand().class).or_default() += 1;
        self.count_owner(held.owner);
    }

    fn count_owner(&mut self, owner: NodeId) {
        let count = self.by_owner.entry(owner).or_default();
        *count += 1;
        self.owners_changed |= *count == 1;
    }

    fn discount_owner(&mut self, owner: NodeId) {
        self.owners_changed |= discount(&mut self.by_owner, &owner);
    }

    /// Restarts a finished allocation, and reserves its resources again.
    pub(super) fn restart(&mut self, task: TaskId, stage: Stage, now: Time) {
        let Some(held) = self.held.get_mut(&task) else {
            return violated!("cannot restart {task}: it has no allocation");
        };
        invariant!(
            held.is_finished(),
            "cannot restart {task}: it has not finished"
        );
        (held.stage, held.since, held.ended) = (stage, now, None);
        held.grant.borrows_cpu = false;
        held.delivery.mark_restart();
        let held = held.clone();
        self.count(&held);
    }

    /// Changes the request of an unfinished allocation.
    pub(super) fn resize(&mut self, task: TaskId, size: Resources) {
        self.change_grant(task, |grant| grant.demand.resources = size);
    }

    /// Lets an unfinished batch task borrow its CPU, or reserve it.
    pub(super) fn set_borrows_cpu(&mut self, task: TaskId, borrows: bool) {
        self.change_grant(task, |grant| grant.borrows_cpu = borrows);
    }

    fn change_grant(&mut self, task: TaskId, change: impl FnOnce(&mut Grant)) {
        let Some(held) = self.held.get_mut(&task).filter(|held| !held.is_finished()) else {
            return violated!("cannot change the reservation of {task}: it does not run");
        };
        self.totals.subtract(held);
        change(&mut held.grant);
        self.totals.add(held);
    }

    /// Marks an allocation as finished and frees its resources.
    pub(super) fn end(&mut self, task: TaskId, outcome: Outcome, now: Time) {
        let Some(held) = self.held.get_mut(&task) else {
            return violated!("{task} exited but has no allocation");
        };
        let counted = self.running > 0 && held.reserves().fits(&self.totals.reserved);
        invariant!(
            counted && !held.is_finished(),
            "{task} exited but had no reservation"
        );
        (held.stage, held.ended) = (Stage::Ended(outcome), Some(now));
        self.totals.subtract(held);
        self.running -= 1;
        let (class, owner) = (held.demand().class, held.owner);
        discount(&mut self.classes, &class);
        self.discount_owner(owner);
    }

    /// Changes the owner that receives an allocation's reports. Returns the previous owner if it differs.
    pub(super) fn set_owner(&mut self, task: TaskId, owner: NodeId) -> Option<NodeId> {
        let held = self.held.get_mut(&task)?;
        let before = std::mem::replace(&mut held.owner, owner);
        if before == owner {
            return None;
        }
        if !held.is_finished() {
            self.discount_owner(before);
            self.count_owner(owner);
        }
        Some(before)
    }

    /// Removes a finished allocation.
    pub(super) fn remove(&mut self, task: &TaskId) -> Option<Allocation> {
        let held = self.held.remove(task)?;
        invariant!(held.is_finished(), "{task} was removed before it finished");
        Some(held)
    }

    pub(super) fn get(&self, task: &TaskId) -> Option<&Allocation> {
        self.held.get(task)
    }

    pub(super) fn get_mut(&mut self, task: &TaskId) -> Option<&mut Allocation> {
        self.held.get_mut(task)
    }

    pub(super) fn of_job(&self, job: JobId) -> impl Iterator<Item = (&TaskId, &Allocation)> {
        let (first, last) = (0, u32::MAX);
        let tasks = TaskId { job, index: first }..=TaskId { job, index: last };
        self.held.range(tasks)
    }

    pub(super) fn len(&self) -> usize {
        self.held.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// The unfinished allocations.
    pub(super) fn open(&self) -> impl Iterator<Item = (&TaskId, &Allocation)> {
        self.held.iter().filter(|(_, held)| !held.is_finished())
    }

    /// The total requests of the unfinished best-effort allocations.
    pub(super) const fn best_effort(&self) -> Resources {
        self.totals.best_effort
    }

    /// The total CPU that unfinished batch tasks borrow, in millicores.
    pub(super) const fn borrowed_cpu(&self) -> u32 {
        self.totals.borrowed_cpu
    }

    /// The total resources reserved by the other unfinished allocations.
    pub(super) const fn reserved(&self) -> Resources {
        self.totals.reserved
    }

    /// Number of unfinished allocations.
    pub(super) const fn running(&self) -> u32 {
        self.running
    }

    /// Number of unfinished allocations by class.
    pub(super) const fn classes(&self) -> &SortedMap<ClassId, u32> {
        &self.classes
    }

    /// The owners of the unfinished allocations.
    pub(super) fn owners(&self) -> impl Iterator<Item = NodeId> {
        self.by_owner.keys().copied()
    }

    pub(super) const fn take_owners_changed(&mut self) -> bool {
        std::mem::replace(&mut self.owners_changed, false)
    }

    /// Compares the totals with the allocations. The error describes the difference.
    pub(super) fn check(&self) -> Result<(), String> {
        let mut sums = Self::default();
        for held in self.held.values().filter(|held| !held.is_finished()) {
            sums.count(held);
        }
        let of = |all: &Self| {
            let (classes, owners) = (all.classes.clone(), all.by_owner.clone());
            (all.running, all.totals, classes, owners)
        };
        if of(&sums) == of(self) {
            Ok(())
        } else {
            let (there, counted) = (of(&sums), of(self));
            Err(format!(
                "allocations sum to {there:?}, but the totals are {counted:?}"
            ))
        }
    }
}

impl<'a> IntoIterator for &'a Placements {
    type Item = (&'a TaskId, &'a Allocation);
    type IntoIter = Iter<'a, TaskId, Allocation>;

    fn into_iter(self) -> Self::IntoIter {
        self.held.iter()
    }
}

impl<'a> IntoIterator for &'a mut Placements {
    type Item = (&'a TaskId, &'a mut Allocation);
    type IntoIter = IterMut<'a, TaskId, Allocation>;

    fn into_iter(self) -> Self::IntoIter {
        self.held.iter_mut()
    }
}

/// Decrements a count. Returns whether it reached zero.
fn discount<K: Ord + Copy>(counts: &mut SortedMap<K, u32>, key: &K) -> bool {
    let Some(count) = counts.get_mut(key) else {
        violated!("a finished allocation was not counted");
        return false;
    };
    *count -= 1;
    let last = *count == 0;
    if last {
        counts.remove(key);
    }
    last
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId([1; 32]);
    const B: NodeId = NodeId([2; 32]);

    fn held(owner: NodeId, cpu: u32) -> Allocation {
        let row = crate::testing::allocation_row(owner, cpu);
        Allocation::new(row, 0, Stage::Starting, Time::ZERO)
    }

    #[test]
    fn sums_follow_placements_through_their_life() {
        let task = |index| TaskId {
            job: JobId(1),
            index,
        };
        let mut all = Placements::default();
        all.insert(task(0), held(A, 100));
        all.insert(task(1), held(A, 50));
        assert!(all.take_owners_changed());
        assert_eq!((all.running(), all.reserved().cpu), (2, 150));
        all.end(task(0), Outcome::Exited(0), Time(1));
        assert_eq!(all.set_owner(task(0), B), Some(A));
        assert!(!all.take_owners_changed(), "it has finished");
        assert_eq!(all.set_owner(task(1), B), Some(A));
        assert_eq!(all.set_owner(task(1), B), None);
        assert!(all.take_owners_changed() && all.owners().eq([B]));
        all.restart(task(0), Stage::Starting, Time(2));
        assert_eq!((all.running(), all.reserved().cpu), (2, 150));
        assert_eq!(all.check(), Ok(()));
        for index in 0..2 {
            all.end(task(index), Outcome::Lost, Time(3));
            assert!(all.remove(&task(index)).is_some());
        }
        assert_eq!(
            (all.reserved(), all.classes().len()),
            (Resources::default(), 0)
        );
        assert!(all.is_empty() && all.check().is_ok());
    }
}
