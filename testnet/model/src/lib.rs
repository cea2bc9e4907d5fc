//! The queueing model in which the baseline policies run, and its validation. Use it through `starling-testnet`.
//!
//! It is a separate package so that it is optimised for speed, while the commands and benchmarks are optimised for size.

pub mod model;
pub mod validate;

use starling_sim::{case, outcome, truth};
