//! The CPU weight of all processes together, relative to all containers together.
//!
//! Weights compare only siblings, and processes and containers have different parent groups. Without a weight for the
//! parent, a batch task of one kind would get half of the CPU from a service of the other kind.

use super::Symptoms;
use crate::sizing::millis;

/// The weight of the containers' parent, in millicores.
const EQUAL: u32 = 1_000;
/// The highest weight. The daemon and other programs compete with the processes too.
const MAX_WEIGHT: u32 = 8 * EQUAL;
/// The factor by which a service's demand may rise before the next period.
const HEADROOM: f64 = 2.0;

/// The running tasks of one kind, without best-effort tasks. Those have a parent of their own.
#[derive(Clone, Copy, Debug, Default)]
pub struct Side {
    has_services: bool,
    has_batch: bool,
    /// The sum of their weights, and the same with each service limited to its demand.
    weight: u32,
    needed_weight: u32,
    /// The cores that the services have used or waited for.
    demand: f64,
}

impl Side {
    /// Adds a task of a service, with its weight in millicores.
    pub fn add_service(&mut self, weight: u32, period: Symptoms) {
        let demand = period.demand();
        self.has_services = true;
        self.demand += demand;
        self.add(weight, weight.min(millis(HEADROOM * demand)));
    }

    /// Adds a batch task, with its lowered weight in millicores.
    pub const fn add_batch_task(&mut self, weight: u32) {
        self.has_batch = true;
        self.add(weight, weight);
    }

    const fn add(&mut self, weight: u32, needed: u32) {
        self.weight = self.weight.saturating_add(weight);
        self.needed_weight = self.needed_weight.saturating_add(needed);
    }

    /// The weight that the tasks should have together. Batch tasks would inherit the weight of an idle service.
    fn claim(&self) -> f64 {
        let weight = match self.has_batch {
            true => self.needed_weight,
            false => self.weight,
        };
        weight.max(1).into()
    }
}

/// The weight of the processes' parent in millicores, on a machine with this many cores. `None` if no batch task competes
/// with a service of the other kind.
pub fn process_weight(processes: &Side, containers: &Side, cores: f64) -> Option<u32> {
    let may_fall = processes.has_batch && containers.has_services;
    let may_rise = containers.has_batch && processes.has_services;
    let lowest = if may_fall { 1 } else { EQUAL };
    let highest = match (may_rise, processes.has_batch) {
        (false, _) => EQUAL,
        (true, false) => MAX_WEIGHT,
        (true, true) => {
            // Any further weight would go to the batch processes.
            let rest = (cores - HEADROOM * processes.demand).max(f64::EPSILON);
            millis(HEADROOM * processes.demand / rest).clamp(EQUAL, MAX_WEIGHT)
        }
    };
    (may_fall || may_rise)
        .then(|| millis(processes.claim() / containers.claim()).clamp(lowest, highest))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Services with a weight of 2 cores and these demands, and batch tasks with a weight of 50 millicores.
    fn side(demands: &[f64], batch_tasks: u32) -> Side {
        let mut side = Side::default();
        for demand in demands {
            let period = Symptoms {
                seconds: 1.0,
                used: demand / 2.0,
                waited: demand / 2.0,
                ..Symptoms::default()
            };
            side.add_service(2_000, period);
        }
        (0..batch_tasks).for_each(|_| side.add_batch_task(50));
        side
    }

    #[test]
    fn batch_processes_get_no_weight_from_an_idle_service() {
        let weight = |demands: &[f64]| process_weight(&side(demands, 2), &side(&[1.5], 0), 2.0);
        assert_eq!(weight(&[]), Some(50));
        assert_eq!(weight(&[0.0]), Some(50));
        assert_eq!(weight(&[0.25]), Some(300));
        assert_eq!(weight(&[1.5]), Some(EQUAL));
    }

    #[test]
    fn a_service_outweighs_batch_containers_without_favouring_batch_processes() {
        let weight = |demand, tasks| process_weight(&side(&[demand], tasks), &side(&[], 2), 2.0);
        assert_eq!(weight(0.0, 0), Some(MAX_WEIGHT));
        assert_eq!(weight(0.25, 2), Some(EQUAL));
        assert_eq!(weight(0.75, 2), Some(3_000));
        assert_eq!(weight(2.0, 2), Some(MAX_WEIGHT));
    }

    #[test]
    fn nothing_changes_unless_a_batch_task_meets_a_service_of_the_other_kind() {
        let sides = [
            (side(&[1.0], 0), side(&[1.0], 0)),
            (side(&[1.0], 2), side(&[], 0)),
            (side(&[], 0), side(&[1.0], 2)),
            (side(&[], 2), side(&[], 2)),
        ];
        for (processes, containers) in sides {
            assert_eq!(process_weight(&processes, &containers, 2.0), None);
        }
    }
}
