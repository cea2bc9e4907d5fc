//! The running node: the driver of the engine, the backend of the API, file transfer, injected faults and notifications.
//!
//! An internal package of the daemon, without a stable API.

#![doc(hidden)]
// Only the deterministic packages must avoid the clock and unseeded randomness.
#![allow(clippy::disallowed_methods)]

pub mod cluster;
pub mod content;
pub mod faults;
pub mod node;
pub mod notify;
pub mod reload;
pub mod volumes;
