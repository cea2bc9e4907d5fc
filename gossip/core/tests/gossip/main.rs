//! Gossip between simulated nodes. One program, so that the simulated network is compiled once.
#![allow(clippy::unwrap_used)]

mod abuse;
mod detection;
mod exchange;
mod observations;
mod world;
