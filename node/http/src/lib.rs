//! The HTTP API: JSON under `/v1`, the OpenAPI document at `/openapi.json`, and events and logs as server-sent events.
//!
//! ```text
//!   api.sock ──┐                  ┌ guard: origin, user, role  ┐
//!              ├─ listen: accept ─┤                            ├─ routes ─ Backend
//!   TCP addr ──┘                  └ limits: time, size         ┘
//! ```
//!
//! File permissions control access to the Unix socket, and TCP requires a bearer token or a client certificate. Both
//! reject requests from other web origins: see [`guard`]. `access/routes.rs` lists the role that each route requires.

mod access;
pub mod backend;
mod clients;
mod connection;
mod deployments;
mod error;
mod extract;
mod guard;
mod listen;
pub mod manual;
mod memory;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod openapi;
mod page;
mod reader;
mod reply;
mod route_set;
mod router;
mod routes;
mod sessions;
mod sse;
mod state;
mod tls;
mod token;

pub use backend::{
    Backend, Change, ItemStream, JobRef, LogsOf, StopTarget, TaskRef, VolumeChange, choose_node,
    resolve_node,
};
pub use error::HttpError;
pub use listen::{HttpConfig, Listeners};
pub use reader::{limit_process, trial_main};
pub use router::OPENAPI;
