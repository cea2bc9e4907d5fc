//! Admission: whether a host accepts a task now.
//!
//! A host calls [`admit`] for claims, for probes and for its offers to waiting owners, so all three follow the same rules.

use std::collections::BTreeMap;

use crate::classes::ClassId;
use crate::demand::{Demand, slowdown_factor};
use crate::items::Items;
use crate::learn::{Colocation, Sensed};
use crate::resources::Resources;

/// The state of a host, as far as admission depends on it. `P` is the caller's type for a host port.
pub struct HostState<'a, P> {
    /// Resources that the requesting owner may reserve.
    pub free: Resources,
    /// Items of named resources that the requesting owner may reserve.
    pub items: &'a Items,
    /// The jobs that have an unfinished task on the host.
    pub neighbours: &'a [Neighbour<'a>],
    /// The host's labels.
    pub labels: &'a BTreeMap<String, String>,
    /// Maximum number of tasks to accept.
    pub max_tasks: u32,
    /// Whether the host refuses all new tasks.
    pub draining: bool,
    /// Whether the task's volumes can be used on this host.
    pub volumes_available: bool,
    /// Whether a port conflicts with one that another task has reserved.
    pub is_port_taken: &'a dyn Fn(&P) -> bool,
    /// The class and slowdown limit, in thousandths, of the tasks on the host that have a limit.
    pub slowdown_limits: &'a [(ClassId, u32)],
    /// The contention model of the host. Without one, slowdown limits are assumed to be met.
    pub colocation: Option<&'a Colocation<'a>>,
}

/// A job that has a task on a host. Names are `PROJECT/NAME`, or `NAME` outside a project.
#[derive(Clone, Debug)]
pub struct Neighbour<'a> {
    /// The job's name.
    pub name: String,
    /// The jobs that must not join it.
    pub apart: &'a [String],
}

impl<'a> Neighbour<'a> {
    /// A job that must not be joined by the jobs in `apart`.
    pub const fn new(name: String, apart: &'a [String]) -> Self {
        Self { name, apart }
    }
}

impl<P> HostState<'_, P> {
    /// An idle host with `free` resources and no labels.
    pub fn new(free: Resources) -> Self {
        static NO_LABELS: BTreeMap<String, String> = BTreeMap::new();
        static NO_ITEMS: Items = Items::NONE;
        Self {
            free,
            items: &NO_ITEMS,
            neighbours: &[],
            labels: &NO_LABELS,
            max_tasks: u32::MAX,
            draining: false,
            volumes_available: true,
            is_port_taken: &|_| false,
            slowdown_limits: &[],
            colocation: None,
        }
    }
}

/// The result of [`admit`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admission {
    /// The host accepts up to this many such tasks, at least one.
    Accept(u32),
    /// The host accepts no such task.
    Reject(Rejection),
}

impl Admission {
    /// Number of tasks that can start now.
    pub const fn tasks(&self) -> u32 {
        match self {
            Self::Accept(tasks) => *tasks,
            Self::Reject(_) => 0,
        }
    }
}

/// The reason for a rejection. If several apply, [`admit`] returns the first in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The host refuses all new tasks.
    Draining,
    /// The host's labels do not meet a constraint.
    Constraint,
    /// A volume cannot be used on this host.
    Volume,
    /// A job in the task's `near` list has no task on the host.
    Near,
    /// The task and a job on the host must run apart.
    Apart,
    /// A resource or the number of tasks is exhausted.
    Capacity,
    /// Too few items of a named resource are free.
    Items,
    /// A port is taken.
    Port,
    /// The slowdown limit of the new task, or of a task on the host, would be exceeded.
    Slowdown,
}

/// Decides how many tasks with this demand a host accepts.
///
/// ```
/// use starling_placement::{Admission, Demand, HostState, Resources, admit};
///
/// let cpu = |cpu| Resources { cpu, ..Resources::default() };
/// let demand = Demand::<u16>::new(cpu(1_500));
/// assert_eq!(admit(&demand, &HostState::new(cpu(4_000))), Admission::Accept(2));
/// ```
pub fn admit<P>(demand: &Demand<'_, P>, state: &HostState<'_, P>) -> Admission {
    let tasks = state.free.room_for(&demand.resources, state.max_tasks);
    let terms = &demand.terms;
    let with_items = state.items.tasks_for(&terms.items, tasks);
    let is_here = |name: &String| state.neighbours.iter().any(|other| other.name == *name);
    let repels = |other: &Neighbour<'_>| other.apart.contains(&terms.name);
    let has_limits = demand.max_slowdown > 0 || !state.slowdown_limits.is_empty();
    let rejection = if state.draining {
        Rejection::Draining
    } else if !demand.constraints.iter().all(|it| it.met_by(state.labels)) {
        Rejection::Constraint
    } else if !state.volumes_available {
        Rejection::Volume
    } else if !terms.near.iter().all(is_here) {
        Rejection::Near
    } else if terms.apart.iter().any(is_here) || state.neighbours.iter().any(repels) {
        Rejection::Apart
    } else if tasks == 0 {
        Rejection::Capacity
    } else if with_items == 0 {
        Rejection::Items
    } else if demand.ports.iter().any(state.is_port_taken) {
        Rejection::Port
    } else if has_limits && exceeds_slowdown_limit(demand, state) {
        Rejection::Slowdown
    } else if has_limits || !demand.ports.is_empty() || terms.apart.contains(&terms.name) {
        // A second task would conflict with the first, or could exceed a limit that was checked for one.
        return Admission::Accept(1);
    } else {
        return Admission::Accept(with_items);
    };
    Admission::Reject(rejection)
}

/// Whether one more task is predicted to exceed its own slowdown limit or that of a task on the host.
fn exceeds_slowdown_limit<P>(demand: &Demand<'_, P>, state: &HostState<'_, P>) -> bool {
    let Some(before) = state.colocation else {
        return false;
    };
    let exceeds = |slowdown: Sensed, limit: u32| slowdown.at_most() > slowdown_factor(limit);
    if demand.max_slowdown > 0 && exceeds(before.newcomer(demand.class), demand.max_slowdown) {
        return true;
    }
    let after = before.with(demand.class);
    let mut limits = state.slowdown_limits.iter();
    limits.any(|(class, limit)| exceeds(after.resident(*class), *limit))
}

#[cfg(test)]
mod tests {

    use super::Admission::{Accept, Reject};
    use super::*;
    use crate::classes::CellEstimate;
    use crate::constraint::{Constraint, Operator};
    use crate::learn::{Column, Learned};

    const BUSY: ClassId = ClassId(1);

    fn cpu(cpu: u32) -> Resources {
        Resources {
            cpu,
            ..Resources::default()
        }
    }

    fn demand(millis: u32) -> Demand<'static, u16> {
        Demand::new(cpu(millis))
    }

    #[test]
    fn the_scarcest_resource_and_the_task_limit_bound_the_count() {
        let mut state = HostState::new(Resources {
            memory: 2_048,
            ..cpu(4_000)
        });
        assert_eq!(admit(&demand(1_000), &state), Accept(4));
        assert_eq!(admit(&demand(4_001), &state), Reject(Rejection::Capacity));
        let large = Demand::new(Resources {
            memory: 1_024,
            ..cpu(1_000)
        });
        assert_eq!(admit(&large, &state), Accept(2));
        state.max_tasks = 3;
        assert_eq!(admit(&demand(0), &state), Accept(3));
        state.max_tasks = 0;
        assert_eq!(admit(&demand(0), &state), Reject(Rejection::Capacity));
    }

    #[test]
    fn a_port_is_given_to_one_task() {
        let mut state = HostState::new(cpu(4_000));
        state.is_port_taken = &|port| *port == 80;
        let listening = |ports: &[u16]| demand(100).with_ports(ports.to_vec());
        assert_eq!(admit(&listening(&[443]), &state), Accept(1));
        assert_eq!(
            admit(&listening(&[443, 80]), &state),
            Reject(Rejection::Port)
        );
    }

    #[test]
    fn affinity_is_checked_in_both_directions() {
        let job = |name: &str, near: &[&str], apart: &[&str]| {
            let mut demand = demand(100);
            demand.terms.name = name.to_owned();
            demand.terms.near = near.iter().map(ToString::to_string).collect();
            demand.terms.apart = apart.iter().map(ToString::to_string).collect();
            demand
        };
        let apart = ["encode".to_owned()];
        let neighbours = [Neighbour::new("db".to_owned(), &apart)];
        let mut state = HostState::new(cpu(300));
        state.neighbours = &neighbours;
        for (demand, admission) in [
            (job("web", &["db"], &[]), Accept(3)),
            (job("web", &["db", "cache"], &[]), Reject(Rejection::Near)),
            (job("web", &[], &["db"]), Reject(Rejection::Apart)),
            (job("encode", &[], &[]), Reject(Rejection::Apart)),
            (job("web", &[], &["web"]), Accept(1)),
        ] {
            assert_eq!(admit(&demand, &state), admission, "{:?}", demand.terms);
        }
    }

    #[test]
    fn the_first_failing_rule_is_the_reason() {
        let constraints = [Constraint {
            key: "zone".to_owned(),
            operator: Operator::Is,
            values: vec!["a".to_owned()],
        }];
        let labels = BTreeMap::from([("zone".to_owned(), "a".to_owned())]);
        let demand = demand(100).with_constraints(&constraints);
        let mut state = HostState::new(cpu(0));
        (state.draining, state.volumes_available) = (true, false);
        assert_eq!(admit(&demand, &state), Reject(Rejection::Draining));
        state.draining = false;
        assert_eq!(admit(&demand, &state), Reject(Rejection::Constraint));
        state.labels = &labels;
        assert_eq!(admit(&demand, &state), Reject(Rejection::Volume));
        state.volumes_available = true;
        assert_eq!(admit(&demand, &state), Reject(Rejection::Capacity));
        state.free = cpu(100);
        assert_eq!(admit(&demand, &state), Accept(1));
    }

    #[test]
    fn slowdown_limits_protect_the_new_task_and_running_tasks() {
        let mut learned = Learned::default();
        learned.learn(
            BUSY,
            Column::Threads,
            Some(CellEstimate {
                mean: 1.0,
                count: 4.0,
            }),
        );
        // A second busy task on one CPU doubles the run time of both.
        let colocation = Colocation::new(&learned, 1.0, [(BUSY, 1.0)]);
        let busy = |limit| demand(100).with_class(BUSY).with_max_slowdown(limit);
        let mut state = HostState::new(cpu(900));
        assert_eq!(admit(&busy(1_500), &state), Accept(1), "no model");

        state.colocation = Some(&colocation);
        assert_eq!(admit(&busy(0), &state), Accept(9));
        assert_eq!(admit(&busy(1_500), &state), Reject(Rejection::Slowdown));
        assert_eq!(admit(&busy(9_000), &state), Accept(1));
        state.slowdown_limits = &[(BUSY, 1_500)];
        assert_eq!(admit(&busy(0), &state), Reject(Rejection::Slowdown));
    }
}
