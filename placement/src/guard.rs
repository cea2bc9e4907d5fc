//! The guard of a host, which protects its services from tasks of a lower priority, as Heracles does (Lo et al., ISCA
//! 2015).
//!
//! The host calls [`Guard::step`] once a second. While a service is at risk, the guard lowers the CPU weight of its
//! neighbours, which costs them no idle CPU. It limits only a class that has been shown to slow the service: the service
//! recovered while the class was frozen or limited for a trial, and relapsed afterwards.

mod balance;
mod bursts;
mod probe;
mod restraint;
mod symptoms;
#[cfg(test)]
mod tests;
mod tolerance;
mod watch;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_sorted::SortedMap;

use crate::classes::ClassId;
use crate::priority::Priority;
pub use balance::{Side, process_weight};
pub use restraint::{Restraint, Risk, Step, batch_weight};
pub use symptoms::{LATE, Symptoms};
use watch::Watch;

/// A class that uses fewer cores and fewer disk bytes per second than these is never a suspect.
const ACTIVE_CORES: f64 = 0.05;
const ACTIVE_DISK: f64 = 256e3;
/// The bytes per second from which a class can saturate a slow disk.
const HEAVY_DISK: f64 = 2e6;
/// The cores that a class is assumed to use if its tasks end before they are measured.
const SHORT_TASK_CORES: f64 = 1.0;
/// The part of a class's activity that is remembered for the next period. A writer may wait for seconds between bursts.
const ACTIVITY_MEMORY: f64 = 0.8;

/// The tasks of one class that the guard protects.
#[derive(Clone, Copy, Debug)]
pub struct Service {
    /// Their class.
    pub class: ClassId,
    /// Their priority.
    pub priority: Priority,
    /// Their measurements of the last period.
    pub symptoms: Symptoms,
}

/// The tasks of one class that the guard may restrain, with their activity in the last period.
#[derive(Clone, Copy, Debug, Default)]
pub struct Neighbour {
    /// Their class.
    pub class: ClassId,
    /// The lowest of their priorities.
    pub priority: Priority,
    /// Their number.
    pub tasks: u32,
    /// The cores that they used. `None` if no task lived long enough to be measured.
    pub cores: Option<f64>,
    /// The bytes per second that they read from disks or wrote to them.
    pub disk: f64,
    /// The cores of the last period alone. The guard adds its memory of earlier periods to the other fields.
    latest_cores: f64,
}

impl Neighbour {
    fn uses_disks(&self) -> bool {
        self.disk >= ACTIVE_DISK
    }

    fn is_heavy_writer(&self) -> bool {
        self.disk >= HEAVY_DISK
    }

    fn assumed_cores(&self) -> f64 {
        self.cores.unwrap_or(SHORT_TASK_CORES)
    }

    fn is_active(&self) -> bool {
        self.uses_disks() || self.assumed_cores() >= ACTIVE_CORES
    }
}

/// A decision that the host carries out once. Weights and limits follow from [`Guard::restraint`].
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Freeze the tasks of these classes for this time.
    Freeze(Vec<ClassId>, Duration),
    /// Evict the tasks of a class, because no limit is enough.
    Evict(ClassId),
    /// Publish that a class slows the service by this factor.
    Blame(ClassId, f64),
}

/// The guard's knowledge about the neighbours of a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Disturbance {
    /// They are being frozen in order to find out whether they slow it.
    #[serde(rename = "s")]
    Suspected,
    /// They are limited because they slow it.
    #[serde(rename = "p")]
    Proved,
    /// Nothing is known.
    #[default]
    #[serde(rename = "u", other)]
    Unknown,
}

/// The guard of one host.
#[derive(Clone, Debug, Default)]
pub struct Guard {
    /// By the class of the service.
    watches: SortedMap<ClassId, Watch>,
    /// The recent activity of each neighbour.
    neighbours: SortedMap<ClassId, Neighbour>,
}

impl Guard {
    /// Evaluates one period. Returns the actions, each with the service that it is for. `is_known` returns whether the
    /// cluster has learned that its first class slows its second.
    pub fn step(
        &mut self,
        services: &[Service],
        neighbours: &[Neighbour],
        is_known: impl Fn(ClassId, ClassId) -> bool,
    ) -> Vec<(Service, Action)> {
        self.remember(neighbours);
        self.watches.retain(|class, watch| {
            services.iter().any(|service| service.class == *class) || watch.rest(neighbours)
        });
        let mut actions = Vec::new();
        for service in services {
            let lower = self.neighbours.values().filter(|neighbour| {
                neighbour.priority < service.priority && neighbour.class != service.class
            });
            let lower: Vec<Neighbour> = lower.copied().collect();
            // Two experiments at once would be taken for each other's effect.
            let may_freeze = !self.watches.values().any(Watch::is_probing);
            let watch = self.watches.entry(service.class).or_default();
            let is_noisy = |class| is_known(class, service.class);
            let decided = watch.step(service, &lower, may_freeze, is_noisy);
            actions.extend(decided.into_iter().map(|action| (*service, action)));
        }
        actions
    }

    fn remember(&mut self, neighbours: &[Neighbour]) {
        let before = std::mem::take(&mut self.neighbours);
        for mut neighbour in neighbours.iter().copied() {
            neighbour.latest_cores = neighbour.assumed_cores();
            if let Some(last) = before.get(&neighbour.class) {
                let faded = last.cores.map_or(0.0, |cores| ACTIVITY_MEMORY * cores);
                neighbour.cores = neighbour.cores.map(|cores| cores.max(faded));
                neighbour.disk = neighbour.disk.max(ACTIVITY_MEMORY * last.disk);
            }
            self.neighbours.insert(neighbour.class, neighbour);
        }
    }

    /// Whether a neighbour may be the reason why a service is slow.
    pub fn disturbance(&self, service: ClassId) -> Disturbance {
        let watch = self.watches.get(&service);
        watch.map(Watch::disturbance).unwrap_or_default()
    }

    /// The tightest restraint on tasks of a class and a priority, and the class of the service that it protects.
    pub fn restraint(&self, class: ClassId, priority: Priority) -> Option<(ClassId, Restraint)> {
        let all = self
            .watches
            .iter()
            .filter_map(|(service, watch)| Some((*service, watch.restraint(class, priority)?)));
        all.max_by_key(|(_, restraint)| restraint.tightness())
    }
}
