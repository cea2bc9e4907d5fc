//! The production engine in virtual time, and fuzzing of small clusters by seed.
//!
//! A [`case::Case`] is the input of one run, identical for every policy. [`sim`] runs it on production engines and
//! checks their invariants. One seeded event queue drives the engines, over a network with delay, loss and partitions,
//! on machines that crash and restart. The result is an [`outcome::Outcome`]. [`fuzz`] generates its own runs from
//! seeds.

pub mod case;
pub mod cli;
pub mod fuzz;
pub mod load;
pub mod outcome;
pub mod progress;
pub mod sim;
pub mod truth;
