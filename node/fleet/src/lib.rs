//! Real daemons on one machine, with networks and disks that can fail: for the demo, the end-to-end tests and benchmarks.

// Only the deterministic packages must avoid the clock and unseeded randomness.
#![allow(clippy::disallowed_methods)]

pub mod disks;
mod error;
pub mod fleet;
pub mod network;

pub use error::DeviceError;
pub use starling_runner::clear_groups;
