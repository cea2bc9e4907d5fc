//! Starling's testnet: simulates the production engine and baseline policies in virtual time, and tests real daemons.
//!
//! A scenario generates cases, and every policy runs the same ones: production engines in [`sim`], baseline policies in
//! [`model`]. The simulator is the separate package `starling-sim`, so that engine tests do not have to build this one.

// The simulator uses virtual time, but the benchmarks time real processes.
#![allow(clippy::disallowed_methods)]

pub mod learn;
pub mod live;
pub mod play;
pub mod report;
pub mod scenario;
pub mod shrink;
pub mod workload;

pub use starling_engine::{Choice, Ranking};
pub use starling_model::{model, validate};
pub use starling_sim::{case, fuzz, outcome, sim, truth};
