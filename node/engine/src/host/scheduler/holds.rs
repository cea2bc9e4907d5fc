//! Holds: capacity that this host keeps for tasks that cannot start yet. They are not stored, and expire unless their
//! owner renews them.
//!
//! Capacity goes to holds in order: locked gangs, then by priority, then those that have preempted, then by rank. Each hold
//! keeps all that its tasks need, even if that is more than is free.

use std::cmp::Reverse;
use std::time::Duration;

use starling_placement::{Capacity, Priority, Resources};
use starling_wire::sharing::{HoldMode, HoldState};
use starling_wire::{Epoch, JobId, NodeId, TaskId, Time};

use crate::demand::Demand;

/// Lifetime of a hold that is not renewed.
pub(super) const LIFETIME: Duration = Duration::from_secs(6);
/// Maximum number of holds, including those that have recently ended.
const MAX_HOLDS: usize = 512;

/// A read-only view of a hold.
#[derive(Clone, Copy, Debug)]
pub struct HoldView<'a> {
    /// The job.
    pub job: JobId,
    /// The job's name, or its ID if it has none.
    pub name: &'a str,
    /// The job's acting owner.
    pub owner: NodeId,
    /// The job's priority.
    pub priority: Priority,
    /// Number of tasks for which capacity is kept.
    pub tasks: u32,
    /// How many of them could start now.
    pub ready: u32,
    /// Whether the tasks are members of a gang.
    pub is_gang: bool,
    /// Whether the gang is about to start, so that no other task can take the capacity.
    pub is_locked: bool,
}

/// Identifies a hold: its owner, its job and the owner's ID for it.
pub(super) type HoldKey = (NodeId, JobId, u64);

/// How far a hold has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum HoldStage {
    /// It keeps nothing: a rival of its gang has a lower bid.
    Outbid,
    /// It keeps nothing until this owner has agreed to give up these placements of this project.
    Asking(NodeId, String, Vec<(TaskId, Epoch)>),
    /// It keeps capacity as other tasks finish.
    Waiting,
    /// Its victims are being stopped.
    Preempting,
    Locked,
    /// It was refused, released or claimed. It is remembered so that a duplicate of its request has no effect.
    Ended,
}

#[derive(Clone, Debug)]
pub(super) struct Hold {
    pub(super) key: HoldKey,
    pub(super) version: u64,
    pub(super) name: String,
    pub(super) demand: Demand<'static>,
    pub(super) tasks: u32,
    pub(super) mode: HoldMode,
    pub(super) stage: HoldStage,
    /// The owner's rank for it, or the time at which it preempted or was locked.
    pub(super) rank: Time,
    pub(super) state: HoldState,
    /// The state that the owner is known to have.
    pub(super) reported: Option<HoldState>,
    pub(super) expires: Time,
    /// When it ends although it is renewed, because its victims have not exited or their owner has not answered.
    pub(super) deadline: Option<Time>,
}

impl Hold {
    pub(super) const fn is_gang(&self) -> bool {
        matches!(
            self.mode,
            HoldMode::Gather(_) | HoldMode::Lock | HoldMode::Clear(_)
        )
    }

    pub(super) const fn priority(&self) -> Priority {
        self.demand.terms.priority
    }

    /// Number of tasks for which it keeps capacity.
    pub(super) fn kept(&self) -> u32 {
        match self.stage {
            HoldStage::Waiting | HoldStage::Preempting | HoldStage::Locked => {
                self.tasks.min(self.state.possible)
            }
            HoldStage::Outbid | HoldStage::Asking(..) | HoldStage::Ended => 0,
        }
    }

    pub(super) fn end(&mut self) {
        (self.stage, self.state, self.deadline) = (HoldStage::Ended, HoldState::default(), None);
    }

    fn order(&self) -> (bool, Reverse<Priority>, bool, Time, JobId) {
        let is_locked = self.stage == HoldStage::Locked;
        let priority = if is_locked {
            Priority::System
        } else {
            self.priority()
        };
        (
            !is_locked,
            Reverse(priority),
            self.stage != HoldStage::Preempting,
            self.rank,
            self.key.1,
        )
    }
}

#[derive(Debug, Default)]
pub(super) struct Holds(Vec<Hold>);

impl Holds {
    /// All holds, in the order in which they get capacity.
    pub(super) fn all(&self) -> &[Hold] {
        &self.0
    }

    /// The holds, for changes that do not affect their order.
    pub(super) fn all_mut(&mut self) -> &mut [Hold] {
        &mut self.0
    }

    pub(super) fn take(&mut self, key: &HoldKey) -> Option<Hold> {
        let at = self.0.iter().position(|hold| hold.key == *key)?;
        Some(self.0.remove(at))
    }

    pub(super) const fn is_full(&self) -> bool {
        self.0.len() >= MAX_HOLDS
    }

    pub(super) fn insert(&mut self, hold: Hold) {
        self.0.insert(self.ahead_of(&hold).len(), hold);
    }

    /// The holds that get capacity before one that is not in the table.
    pub(super) fn ahead_of(&self, hold: &Hold) -> &[Hold] {
        let behind = |other: &Hold| other.stage != HoldStage::Ended && other.order() > hold.order();
        &self.0[..self.0.iter().position(behind).unwrap_or(self.0.len())]
    }

    /// The holds that a task which preempts now must respect.
    pub(super) fn ahead_of_preemption(&self, priority: Priority) -> &[Hold] {
        let last = (
            true,
            Reverse(priority),
            false,
            Time(u64::MAX),
            JobId(u64::MAX),
        );
        let behind = |other: &Hold| other.stage != HoldStage::Ended && other.order() > last;
        &self.0[..self.0.iter().position(behind).unwrap_or(self.0.len())]
    }

    /// Ends an owner's holds for a job. Those of a gang's earlier attempt remain if its claims were lost or its owner has
    /// restarted. Returns whether capacity was freed.
    pub(super) fn end_of_job(&mut self, owner: NodeId, job: JobId) -> bool {
        let mut freed = false;
        for hold in self
            .0
            .iter_mut()
            .filter(|hold| (hold.key.0, hold.key.1) == (owner, job))
        {
            freed |= hold.kept() > 0;
            hold.end();
        }
        freed
    }

    pub(super) fn is_preempting(&self) -> bool {
        self.0
            .iter()
            .any(|hold| hold.stage == HoldStage::Preempting)
    }

    /// The holds whose capacity a task without a hold cannot use. With `borrows`, it may use that of unlocked gangs.
    pub(super) fn barring(&self, priority: Priority, borrows: bool) -> impl Iterator<Item = &Hold> {
        let borrows = borrows && priority == Priority::Batch && !self.is_preempting();
        self.0.iter().filter(move |hold| {
            let outranks = hold.priority() >= priority && !(borrows && hold.is_gang());
            hold.kept() > 0 && (outranks || hold.stage == HoldStage::Locked)
        })
    }

    /// The resources that batch tasks cannot use.
    pub(super) fn total(&self) -> Resources {
        let each = self
            .barring(Priority::Batch, true)
            .flat_map(|hold| (0..hold.kept()).map(|_| hold.demand.resources));
        each.fold(Resources::default(), |sum, one| sum.plus(&one))
    }

    /// Removes the holds that were not renewed, and ends those that are overdue. Returns whether capacity was freed.
    pub(super) fn expire(&mut self, now: Time) -> bool {
        let mut freed = false;
        self.0.retain_mut(|hold| {
            if hold.expires <= now || hold.deadline.is_some_and(|at| at <= now) {
                freed |= hold.kept() > 0;
                hold.end();
            }
            hold.expires > now
        });
        freed
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.0
            .iter()
            .map(|hold| {
                hold.deadline
                    .map_or(hold.expires, |at| at.min(hold.expires))
            })
            .min()
    }

    pub(super) fn view(&self) -> impl Iterator<Item = HoldView<'_>> {
        self.0
            .iter()
            .filter(|hold| hold.kept() > 0)
            .map(|hold| HoldView {
                job: hold.key.1,
                name: &hold.name,
                owner: hold.key.0,
                priority: hold.priority(),
                tasks: hold.kept(),
                ready: hold.state.ready,
                is_gang: hold.is_gang(),
                is_locked: hold.stage == HoldStage::Locked,
            })
    }
}

/// The capacity that remains after these holds.
pub(super) fn after<'a>(
    holds: impl IntoIterator<Item = &'a Hold>,
    mut capacity: Capacity,
) -> Capacity {
    for hold in holds {
        capacity.hold(&hold.demand, hold.kept());
    }
    capacity
}
