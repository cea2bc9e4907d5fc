//! Feasibility: whether a node may run a task at all, now or ever, and if not, why.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::capability::Capability;
use crate::classes::{ClassId, Mix};
use crate::compact::{bytes, mebi};
use crate::constraint::Constraint;
use crate::resources::{Pressure, Resources};

/// The requirements of one task by which nodes are filtered and ranked.
#[derive(Clone, Copy, Debug)]
pub struct Need<'a> {
    /// Resources that the task reserves.
    pub resources: Resources,
    /// Conditions on the node's labels.
    pub constraints: &'a [Constraint],
    /// Workload class. [`ClassId::default`] if unknown.
    pub class: ClassId,
    /// Slowdown limit, as a multiple of the run time on an idle node. Infinite if there is no limit.
    pub max_slowdown: f64,
}

/// The properties of a node that rarely change and affect placement.
#[derive(Clone, Copy, Debug)]
pub struct NodeFacts<'a> {
    /// Total resources available to tasks.
    pub capacity: Resources,
    /// Labels, including `arch`, `os` and `name`.
    pub labels: &'a BTreeMap<String, String>,
    /// Hardware class.
    pub platform: &'a str,
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde passes a reference.
const fn is_zero(value: &u32) -> bool {
    *value == 0
}

/// The load that a node reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeLoad {
    /// Resources that no task has reserved.
    #[serde(rename = "f", with = "mebi")]
    pub free: Resources,
    /// Idle CPU over the last few seconds, in millicores. Also reflects load that Starling did not start.
    #[serde(rename = "i")]
    pub idle_cpu: u32,
    /// Number of running tasks.
    #[serde(rename = "r")]
    pub running: u32,
    /// Number of owners waiting for free capacity on this node.
    #[serde(rename = "q")]
    pub queue: u32,
    /// Number of pending tasks in the jobs that this node owns.
    #[serde(rename = "w", skip_serializing_if = "is_zero")]
    pub waiting: u32,
    /// A sample of the classes of the running tasks.
    #[serde(rename = "m", skip_serializing_if = "Mix::is_empty")]
    pub mix: Mix,
    /// Pressure on each shared resource.
    #[serde(rename = "p", with = "bytes")]
    pub pressure: Pressure,
    /// Whether the node refuses new tasks.
    #[serde(rename = "d", skip_serializing_if = "std::ops::Not::not")]
    pub draining: bool,
}

impl NodeLoad {
    /// Accounts for one more running task.
    pub fn add(&mut self, need: &Need<'_>) {
        self.free = self.free.minus(&need.resources);
        self.idle_cpu = self.idle_cpu.saturating_sub(need.resources.cpu);
        self.running = self.running.saturating_add(1);
        self.mix.add(need.class);
    }
}

/// The reason why a node cannot run a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Miss {
    /// The node's labels do not meet a constraint.
    Constraint {
        /// The constraint.
        constraint: Constraint,
        /// The node's value of that label, if it has one.
        found: Option<String>,
    },
    /// A resource is insufficient.
    Resource {
        /// `cpu` (millicores), `memory` or `disk` (bytes).
        resource: String,
        /// Requested amount.
        need: u64,
        /// Available amount.
        have: u64,
    },
    /// A port that the task needs is in use by another task, or by the ingress.
    Port(u16),
    /// A volume that the task uses is stored on another node.
    Volume(String),
    /// The node refuses new tasks.
    Draining,
    /// The predicted slowdown exceeds the task's limit.
    Slowed {
        /// Predicted slowdown including the uncertainty margin, in thousandths.
        expected: u32,
        /// Slowdown limit, in thousandths.
        most: u32,
    },
}

/// Explains an unmet constraint that Starling added itself. Returns `None` for a user's constraint.
fn explain_implicit_constraint(constraint: &Constraint) -> Option<String> {
    if *constraint == Constraint::runs_containers() {
        return Some("node cannot run containers: no container runtime is responding; start Docker or Podman, or see `starling inspect NODE`".to_owned());
    }
    if *constraint == Constraint::runs_vms() {
        return Some("node cannot run virtual machines: QEMU was not found; install it".to_owned());
    }
    if let Some(address) = crate::subnet::required(constraint) {
        return Some(format!(
            "node cannot hold the address {address}: it is in another subnet or is no host address, or the daemon is not root or too old"
        ));
    }
    let mut all = Capability::ALL.iter();
    let missing = all.find(|capability| capability.constraint() == *constraint)?;
    Some(format!(
        "node's Starling version is too old for {}; upgrade the node",
        missing.feature
    ))
}

impl fmt::Display for Miss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Self::Constraint { constraint, found } = self
            && let Some((resource, least)) = crate::items::required(constraint)
        {
            let have = found.as_deref().unwrap_or("0");
            return write!(
                f,
                "insufficient {resource}: {least} requested, the node has {have}"
            );
        }
        match self {
            Self::Constraint {
                constraint,
                found: Some(found),
            } => {
                write!(f, "{constraint} is not met: {} is {found}", constraint.key)
            }
            Self::Constraint {
                constraint,
                found: None,
            } => match explain_implicit_constraint(constraint) {
                Some(text) => f.write_str(&text),
                None => write!(
                    f,
                    "{constraint} is not met: node has no label {}",
                    constraint.key
                ),
            },
            Self::Resource {
                resource,
                need,
                have,
            } if resource == "cpu" => {
                write!(f, "insufficient cpu: {need}m requested, {have}m available")
            }
            Self::Resource {
                resource,
                need,
                have,
            } => {
                write!(
                    f,
                    "insufficient {resource}: {} MiB requested, {} MiB available",
                    need >> 20,
                    have >> 20
                )
            }
            Self::Port(port) => write!(f, "port {port} is in use by another task or the ingress"),
            Self::Volume(name) => write!(f, "its volume {name} is on another node"),
            Self::Draining => f.write_str("node is draining"),
            Self::Slowed { expected, most } => {
                let times = |milli: &u32| f64::from(*milli) / 1e3;
                write!(
                    f,
                    "predicted slowdown of up to {:.2}x exceeds the limit of {:.2}x",
                    times(expected),
                    times(most)
                )
            }
        }
    }
}

/// Whether the node could run the task if it were empty.
pub fn could_ever(need: &Need<'_>, facts: &NodeFacts<'_>) -> Result<(), Miss> {
    let unmet = need
        .constraints
        .iter()
        .find(|constraint| !constraint.met_by(facts.labels));
    if let Some(constraint) = unmet {
        return Err(Miss::Constraint {
            constraint: constraint.clone(),
            found: facts.labels.get(&constraint.key).cloned(),
        });
    }
    fits(&need.resources, &facts.capacity)
}

/// Whether the node can accept the task now.
pub fn feasible(need: &Need<'_>, facts: &NodeFacts<'_>, load: &NodeLoad) -> Result<(), Miss> {
    could_ever(need, facts)?;
    if load.draining {
        return Err(Miss::Draining);
    }
    fits(&need.resources, &load.free)
}

fn fits(need: &Resources, have: &Resources) -> Result<(), Miss> {
    let short = [
        ("cpu", u64::from(need.cpu), u64::from(have.cpu)),
        ("memory", need.memory, have.memory),
        ("disk", need.disk, have.disk),
    ]
    .into_iter()
    .find(|(_, need, have)| need > have);
    match short {
        None => Ok(()),
        Some((resource, need, have)) => Err(Miss::Resource {
            resource: resource.to_owned(),
            need,
            have,
        }),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {

    use super::*;

    #[test]
    fn the_first_unmet_requirement_is_reported() {
        let labels = BTreeMap::from([("arch".to_owned(), "aarch64".to_owned())]);
        let capacity = Resources {
            cpu: 4_000,
            memory: 1 << 30,
            disk: 1 << 30,
        };
        let facts = NodeFacts {
            capacity,
            labels: &labels,
            platform: "",
        };
        let load = NodeLoad {
            free: Resources {
                cpu: 50,
                ..capacity
            },
            ..NodeLoad::default()
        };
        let constraints = ["arch=x86_64".parse().unwrap()];

        let need = Need {
            resources: Resources {
                cpu: 100,
                ..Resources::default()
            },
            constraints: &constraints,
            class: ClassId::default(),
            max_slowdown: f64::INFINITY,
        };
        let miss = feasible(&need, &facts, &load).unwrap_err();
        assert_eq!(miss.to_string(), "arch=x86_64 is not met: arch is aarch64");

        let constraints = [Constraint::runs_containers()];
        let container = Need {
            constraints: &constraints,
            ..need
        };
        let miss = could_ever(&container, &facts).unwrap_err();
        assert!(miss.to_string().starts_with("node cannot run containers"));
        let able = BTreeMap::from([("containers".to_owned(), "podman".to_owned())]);
        let able = NodeFacts {
            labels: &able,
            ..facts
        };
        assert_eq!(could_ever(&container, &able), Ok(()));

        let constraints = [Constraint::runs_vms()];
        let machine = Need {
            constraints: &constraints,
            ..need
        };
        let miss = could_ever(&machine, &facts).unwrap_err();
        assert!(miss.to_string().starts_with("node cannot run virtual"));

        let need = Need {
            constraints: &[],
            class: ClassId::default(),
            max_slowdown: f64::INFINITY,
            ..need
        };
        assert_eq!(could_ever(&need, &facts), Ok(()));
        let miss = feasible(&need, &facts, &load).unwrap_err();
        assert_eq!(
            miss.to_string(),
            "insufficient cpu: 100m requested, 50m available"
        );

        let load = NodeLoad {
            draining: true,
            ..load
        };
        assert_eq!(feasible(&need, &facts, &load), Err(Miss::Draining));
    }
}
