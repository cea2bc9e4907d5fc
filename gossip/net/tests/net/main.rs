//! Nodes that connect over loopback.
#![allow(clippy::unwrap_used)]

mod calls;
mod common;
mod links;
mod policy;
mod quic;
mod routes;
