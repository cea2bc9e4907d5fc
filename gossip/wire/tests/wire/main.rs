//! Frames of earlier and later versions.
#![allow(clippy::unwrap_used)]

mod newer;
mod recorded;
