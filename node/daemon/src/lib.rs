//! Starling, a masterless cluster scheduler. To use a cluster from Rust, start with [`client`]. The other items are the
//! entry points of the programs.

// Only the deterministic packages must avoid the clock and unseeded randomness.
#![allow(clippy::disallowed_methods)]
#![warn(missing_docs)]

mod cli;
pub mod client;
mod demo;
mod internal_commands;
mod readiness;
mod runner_program;
mod service;
mod task_commands;
mod up;
mod upgrade;

pub use cli::main;
pub use task_commands::runner_main;
