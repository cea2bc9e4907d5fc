//! Joining, users and the audit log of a node.

// Only the deterministic packages must avoid the clock and unseeded randomness.
#![allow(clippy::disallowed_methods)]

pub mod audit;
pub mod join;
pub mod members;
pub mod users;
