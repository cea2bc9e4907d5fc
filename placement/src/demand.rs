//! The demand of one task: everything that it requires of its host.

use serde::{Deserialize, Serialize};

use crate::classes::ClassId;
use crate::constraint::Constraint;
use crate::feasible::Need;
use crate::items::ItemRequest;
use crate::priority::Priority;
use crate::resources::Resources;

/// The terms on which a task shares a host with others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Terms {
    /// The task's priority.
    #[serde(rename = "p")]
    pub priority: Priority,
    /// The project whose share the task counts towards. Empty for a job without a project.
    #[serde(rename = "j", skip_serializing_if = "String::is_empty")]
    pub project: String,
    /// The named resources that the task needs.
    #[serde(rename = "i", skip_serializing_if = "ItemRequest::is_empty")]
    pub items: ItemRequest,
    /// The job's name, as `PROJECT/NAME` if it has a project. Empty if affinity is not to be checked.
    #[serde(rename = "n", skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Jobs that must each have a task on the host, in the form of `name`.
    #[serde(rename = "e", skip_serializing_if = "Vec::is_empty")]
    pub near: Vec<String>,
    /// Jobs that must have no task on the host, in the form of `name`.
    #[serde(rename = "a", skip_serializing_if = "Vec::is_empty")]
    pub apart: Vec<String>,
}

impl Terms {
    /// Whether a node's published load is not enough to decide that the task fits.
    pub fn need_host(&self) -> bool {
        self.priority == Priority::BestEffort
            || !(self.items.is_empty() && self.name.is_empty())
            || !(self.near.is_empty() && self.apart.is_empty())
    }
}

/// The requirements of one task. `P` is the caller's type for a host port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Demand<'a, P> {
    /// Resources that the task reserves.
    pub resources: Resources,
    /// Workload class. [`ClassId::default`] if unknown.
    pub class: ClassId,
    /// Slowdown limit in thousandths: 1,500 allows 1.5 times the run time on an idle host. 0 means no limit.
    pub max_slowdown: u32,
    /// Conditions on the host's labels.
    pub constraints: &'a [Constraint],
    /// Host ports that must be free.
    pub ports: Vec<P>,
    /// Priority, project, named resources and affinity.
    pub terms: Terms,
}

impl<'a, P> Demand<'a, P> {
    /// A demand for `resources`, without further requirements.
    pub fn new(resources: Resources) -> Self {
        Self {
            resources,
            class: ClassId::default(),
            max_slowdown: 0,
            constraints: &[],
            ports: Vec::new(),
            terms: Terms::default(),
        }
    }

    /// Sets the workload class.
    #[must_use]
    pub fn with_class(self, class: ClassId) -> Self {
        Self { class, ..self }
    }

    /// Sets the slowdown limit, in thousandths.
    #[must_use]
    pub fn with_max_slowdown(self, max_slowdown: u32) -> Self {
        Self {
            max_slowdown,
            ..self
        }
    }

    /// Sets the host ports.
    #[must_use]
    pub fn with_ports(self, ports: Vec<P>) -> Self {
        Self { ports, ..self }
    }

    /// Sets the terms of sharing.
    #[must_use]
    pub fn with_terms(self, terms: Terms) -> Self {
        Self { terms, ..self }
    }

    /// Sets the label constraints.
    #[must_use]
    pub fn with_constraints<'b>(self, constraints: &'b [Constraint]) -> Demand<'b, P> {
        Demand {
            resources: self.resources,
            class: self.class,
            max_slowdown: self.max_slowdown,
            constraints,
            ports: self.ports,
            terms: self.terms,
        }
    }

    /// Drops the label constraints, for a host that is known to meet them.
    #[must_use]
    pub fn without_constraints(self) -> Demand<'static, P> {
        self.with_constraints(&[])
    }

    /// The part of the demand that can be compared with a node's published state, for ranking.
    pub fn need(&self) -> Need<'a> {
        Need {
            resources: self.resources,
            constraints: self.constraints,
            class: self.class,
            max_slowdown: slowdown_factor(self.max_slowdown),
        }
    }
}

/// Converts a slowdown limit from thousandths to a factor. 0 becomes infinity.
pub(crate) fn slowdown_factor(thousandths: u32) -> f64 {
    match thousandths {
        0 => f64::INFINITY,
        limit => f64::from(limit) / 1e3,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowdown_limit_becomes_a_factor() {
        let demand = Demand::<u16>::new(Resources::default());
        assert_eq!(demand.need().max_slowdown, f64::INFINITY);
        assert_eq!(demand.with_max_slowdown(1_500).need().max_slowdown, 1.5);
    }

    #[test]
    fn dropping_constraints_keeps_the_other_requirements() {
        let constraints = [Constraint::runs_containers()];
        let plain = Demand::new(Resources::default())
            .with_class(ClassId(7))
            .with_max_slowdown(1_200)
            .with_ports(vec![80]);
        let constrained = plain.clone().with_constraints(&constraints);
        assert_eq!(constrained.need().constraints, constraints);
        assert_eq!(constrained.without_constraints(), plain);
    }
}
