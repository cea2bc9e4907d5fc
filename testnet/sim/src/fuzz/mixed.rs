//! The composed fuzzer. A seed draws a cluster, jobs, operations and faults independently, and writes them down as a
//! [`Plan`]. All oracles apply to every plan. A plan that fails is shrunk, and then serves as the regression test.

mod addresses;
mod client;
mod cluster;

mod ending;
mod faults;
mod features;
mod generate;
mod hosts;
mod job;
mod model;
mod outcomes;
mod plan;
mod projects;
mod report;
mod roles;
mod run;
mod safety;
mod shrink;
mod stages;

pub(super) use features::feature_names;
pub use plan::{Plan, PlanError};
pub(super) use report::Report;
pub use run::Failure;

/// The name of this fuzzer among the fault profiles.
pub(super) const NAME: &str = "mixed";
