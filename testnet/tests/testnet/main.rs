//! Tests of the `starling-testnet` program, and of the structure of the workspace.
#![allow(clippy::unwrap_used)]

mod ahead;
mod live;
mod pairs;
mod ranking;
mod released_programs;
mod scenarios;
mod snapshots;
mod targets;
mod tidy;
mod whatif;
