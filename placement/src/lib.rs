//! Placement policy: task requirements, node capacity and the choice of a node for a task. The crate contains pure
//! functions and small values, without clocks, I/O or network types.
//!
//! A placement has four steps. [`feasible`](feasible::feasible) filters nodes by comparing a [`Need`] with their
//! [`NodeFacts`]. [`plan`](plan::plan) samples the remaining nodes and ranks them with a [`Fit`](fit::Fit). The caller
//! probes the best two or more. [`share`](plan::share) distributes the tasks according to the responses. A
//! [`Decision`](decision::Decision) records the reasons.
//!
//! [`order`] decides which waiting work is served first, and [`admit`](admit::admit) whether a host accepts a
//! [`Demand`]. The rules for sharing a full cluster are in [`fairness`], [`quota`], [`preempt`], [`gang`] and [`items`].
//! [`sizing`] chooses the size and count of tasks that have a performance target, and [`site`] keeps tasks near their
//! data.

pub mod admit;
mod capability;
mod capacity;
pub mod classes;
mod compact;
pub mod constraint;
pub mod decision;
pub mod delay;
pub mod demand;
pub mod fairness;
pub mod feasible;
pub mod fit;
pub mod gang;
pub mod guard;
pub mod items;
pub mod learn;
pub mod order;
mod origin;
pub mod plan;
pub mod policy;
pub mod preempt;
mod priority;
pub mod quota;
pub mod resources;
pub mod sample;
pub mod select;
pub mod site;
pub mod sizing;
pub mod subnet;

pub use admit::{Admission, HostState, Neighbour, Rejection, admit};
pub use capability::Capability;
pub use capacity::Capacity;
pub use classes::{CellEstimate, ClassId, Classes, Company, Contention, Mix, PRIOR, Speed};
pub use constraint::{
    CONTAINERS_LABEL, Constraint, ConstraintError, Operator, VMS_EMULATED, VMS_KVM, VMS_LABEL,
};
pub use decision::{Candidate, Decision, Verdict};
pub use demand::{Demand, Terms};
pub use fairness::{Amounts, Share};
pub use feasible::{Miss, Need, NodeFacts, NodeLoad, could_ever, feasible};
pub use fit::{Fit, FitScore, LearnedFit, MeasuredFit, Part, Predicted};
pub use learn::{Column, Learned, Origin};
pub use order::QueueKey;
pub use plan::{Answer, Plan, Rule, best, plan, share};
pub use policy::{Policy, PolicyError};
pub use priority::{Priority, PriorityError};
pub use resources::{Excess, Pressure, RESOURCES, Resources};
