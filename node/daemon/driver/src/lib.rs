//! One machine's node: the engine, driven by the network, the executor, the disk and the clock.

// Only the deterministic packages must avoid the clock and unseeded randomness.
#![allow(clippy::disallowed_methods)]

pub mod addresses;
mod clones;
pub mod conditions;
mod decisions;
pub mod driver;
pub mod faults;
mod fetches;
pub mod isolation;
mod journal;
pub mod launch;
pub mod links;
pub mod pressure;
pub mod readiness;
mod refusals;
pub mod reload;
pub mod scrape;
pub mod sensors;
pub mod storage;
pub mod task_rules;

pub use journal::Journal;
