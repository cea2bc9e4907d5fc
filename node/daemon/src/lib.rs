//! Starling, a masterless cluster scheduler. To use a cluster from Rust, start with [`client`]. The other items are the
//! `starling` program as a library, and helpers for tests.

// Only the deterministic packages must avoid the clock and unseeded randomness.
#![allow(clippy::disallowed_methods)]

pub mod cli;
pub mod client;
mod demo;
mod internal_commands;
mod runner_program;
mod service;
mod task_commands;
mod up;
mod upgrade;

pub use cli::main;
pub use starling_fleet::{disks, fleet, network};
pub use starling_http as http;
#[doc(hidden)]
pub use task_commands::runner_main;

/// The former name of [`network`].
#[deprecated = "renamed to `network`"]
pub mod wires {
    pub use crate::network::*;
}
