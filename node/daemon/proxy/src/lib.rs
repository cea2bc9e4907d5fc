//! The proxy process, which forwards ingress requests and connections by name to tasks. It outlives the daemon, so that a
//! reload or a crash cuts no connection.
//!
//! The proxy decides only which ready task gets a connection. The daemon binds its listeners and sends it the state of the
//! cluster ([`protocol`]).
//!
//! ```text
//!   daemon ── process ──▶ router ◀── http: the ingress
//!                           │  ▲──── service, datagrams: TCP and UDP by name
//!                           ├ local ─────────────────────────────────────────▶ a task on this node
//!                           └ links ┬ TLS ──▶ the proxy of another node ─────▶ its task
//!                                   └ daemon: a call to a relayed node
//! ```
// Only the deterministic packages must avoid the clock and unseeded randomness.
#![allow(clippy::disallowed_methods)]

mod balance;
pub mod channel;
mod connection;
mod daemon;
mod datagrams;
pub mod endpoint;
mod exchanges;
mod http;
mod limit;
mod links;
mod local;
pub mod log;
mod meters;
mod pool;
mod process;
pub mod protocol;
mod relay;
mod router;
mod service;
mod splice;
mod threads;
mod tunnel;
mod view;
mod wait;

use balance::Prefer;
use connection::{Backend, Reusable};
pub use datagrams::Datagrams;
use endpoint::JobRoutes;
pub use http::certificates::preference;
pub use limit::ConnectionLimit;
pub use local::{connect_task, open_datagrams};
use meters::{Counted, PendingRequest};
pub use process::main;
pub use relay::relay;
pub use service::Subnet;
pub use tunnel::{Impairment, Tunnel};
pub use view::{LocatedEndpoint, Ports, View};
