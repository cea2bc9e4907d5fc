//! Tests of the engine that need no simulator.
#![allow(clippy::unwrap_used)]

mod model;
mod renamed;
mod restart;
