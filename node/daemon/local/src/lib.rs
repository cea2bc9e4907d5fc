//! This node as the parts of the daemon see it: its engine's handle, clock, identity and events.

// Only the deterministic packages must avoid the clock and unseeded randomness.
#![allow(clippy::disallowed_methods)]

pub mod clock;
pub mod handle;
pub mod history;
pub mod identity;
pub mod latency;
pub mod notes;
pub mod programs;
pub mod shipping;
pub mod signals;
pub mod timeouts;
pub mod traces;
pub mod trust;
