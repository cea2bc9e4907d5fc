//! Tasks as containers, with this machine's engine and an image of our own.

mod cached_addresses;
mod callers;
mod captured;
mod checked;
mod compose;
mod copied;
pub(crate) mod engine;
mod files;
mod images;
mod kube;
mod large;
mod measured;
mod names;
mod outside;
mod own;
mod refusing;
mod restarting;
pub(crate) mod running;
mod stacks;
mod surroundings;
mod surviving;
mod travelling;
mod updated;
mod volumes;
