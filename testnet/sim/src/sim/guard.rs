//! The guard's effects on simulated tasks, and its invariants:
//!
//! 1. Only a task with at most the priority `batch` is limited or frozen, and a task with a check is never limited.
//! 2. A freeze is short, and limits end with the last service of a higher priority on their machine.

use std::time::Duration;

use starling_engine::sizing::Resize;
use starling_placement::Priority;
use starling_sorted::SortedMap;
use starling_wire::{Epoch, TaskId};

use super::execute::Runs;
use super::loads::Placement;
use super::world::World;
use crate::load::Kind;

const MAX_FREEZE: Duration = Duration::from_secs(8);
/// Maximum number of seconds for which limits outlast their reason.
const RELEASE_DELAY: u32 = 3;

/// The number of consecutive seconds for which each placement has been limited without a reason.
pub(super) type StaleLimits = SortedMap<Placement, u32>;

/// The weight and the limits that an executor applies besides those of the job.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Treatment {
    /// The CPU weight in millicores, once the task has been resized.
    pub(super) weight: Option<u32>,
    /// Whether its CPU limit is the guard's.
    pub(super) is_limited: bool,
    pub(super) disk_limit: Option<u64>,
    pub(super) frozen_until: starling_wire::Time,
}

impl Runs {
    /// Whether it gets only the CPU that tasks with their own weight leave.
    pub(super) fn yields(&self) -> bool {
        let weight = self.treatment.weight;
        self.spec.priority() == Priority::BestEffort
            || weight.is_some_and(|weight| weight < self.size.cpu)
    }
}

/// Whether the guard may have set the CPU limit of a resize, given the highest that a user has specified.
pub(super) fn may_limit(runs: &Runs, resize: &Resize, specified: Option<u32>) -> bool {
    let is_lower = |limit| specified.is_none_or(|specified| limit <= specified);
    runs.spec.priority() <= Priority::Batch
        && runs.spec.health.is_none()
        && !runs.spec.has_ready_check()
        && resize.cpu_limit.is_some_and(is_lower)
}

impl World {
    /// Whether a task runs with a lowered CPU weight.
    pub fn yields(&self, task: TaskId) -> bool {
        let mut placed = self.live().filter_map(|machine| machine.tasks.get(&task));
        placed.any(Runs::yields)
    }

    pub(super) fn freeze(&mut self, at: u32, tasks: &[(TaskId, Epoch)], duration: Duration) {
        for (task, epoch) in tasks {
            let runs = self.machines.at_mut(at).tasks.get_mut(task);
            let Some(runs) = runs.filter(|runs| runs.epoch == *epoch) else {
                continue;
            };
            runs.treatment.frozen_until = self.now + duration;
            let (load, priority) = (runs.load, runs.spec.priority());
            self.verdicts.count("guard", None);
            if priority > Priority::Batch || duration > MAX_FREEZE {
                self.violated(
                    at,
                    format!("froze the {priority} task {task} for {duration:?}"),
                );
            }
            if let Some(index) = load {
                self.run_load(index);
            }
        }
    }

    /// Checks every second that no limit outlasts its reason.
    pub(super) fn audit_limits(&mut self) {
        let before = std::mem::take(&mut self.loads.stale_limits);
        let instances = self.loads.list.iter().flat_map(|load| &load.instances);
        let mut stale = StaleLimits::new();
        for placement @ (at, task, epoch) in instances.map(|it| it.placement) {
            let machine = self.machines.at(at);
            let Some(runs) = machine.placed(task, epoch) else {
                continue;
            };
            if !runs.treatment.is_limited || runs.is_stopping() || !self.is_reporting(at) {
                continue;
            }
            self.verdicts.count("guard", None);
            let is_protected = |other: &Runs| {
                let serves = |index: usize| {
                    matches!(self.loads.list[index].workload.kind, Kind::Requests(_))
                };
                other.ended.is_none()
                    && other.spec.priority() > runs.spec.priority()
                    && other.load.is_some_and(serves)
            };
            if !machine.tasks.values().any(is_protected) {
                stale.insert(placement, before.get(&placement).map_or(1, |it| it + 1));
            }
        }
        if let Some(((at, task, _), _)) = stale.iter().find(|it| *it.1 > RELEASE_DELAY) {
            self.violated(
                *at,
                format!("limits {task}, although no service needs that"),
            );
        }
        self.loads.stale_limits = stale;
    }
}
