//! Service discovery: which tasks are ready, on any node, and connections to them by name.
//!
//! There is no registration. Each node derives its ready tasks from its own engine. A node that needs names subscribes
//! to the others ([`members`]), and discards a node's endpoints when the link to it is lost.
//!
//! ```text
//!   engine ── local ─ report ─▶ members (of other nodes) ──▶ Directory ── connect ── TCP, local
//!                                                            ▲               └── a call's stream ── serve ── TCP, remote
//!   containers: networks ─┬ segment: dns, proxies ── proxy ──┤
//!   the machine: machine ─┘                                  │
//!   processes: variables ───────── processes ── proxy ───────┘
//! ```
//!
//! The owners of a service with `sleep_after` report its names too, so that a client can wake it ([`wait`]). Connections
//! and requests are counted in [`meters`], and reach the engine through [`reports`].
//!
//! An internal package of the daemon, without a stable API.

#![doc(hidden)]
// Only the deterministic packages must avoid the clock and unseeded randomness.
#![allow(clippy::disallowed_methods)]

mod addresses;
mod assignments;
mod balance;
mod closed_ports;
mod connection;
mod datagrams;
mod directory;
mod dns;
mod endpoint;
mod exchanges;
mod handover;
mod limit;
mod local;
mod machine;
mod members;
mod meters;
mod namespace;
mod networks;
mod processes;
mod proxies;
mod proxy;
mod reports;
mod resolv_conf;
mod routes;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod schedules;
mod seen_ports;
mod segment;
mod serve;
mod splice;
pub mod task_port;
mod tunnel;
mod wait;
mod workers;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub use balance::Prefer;
pub use connection::{Backend, Connection, Reusable, Stream};
pub use directory::{Directory, LocatedEndpoint};
pub use endpoint::{Endpoint, Metering, Sleeper};
use futures::future::OptionFuture;
pub(crate) use handover::Handover;
pub use members::Endpoints;
pub use meters::{Counted, PendingRequest, Purpose, RecentRequests};
use networks::Networks;
pub use processes::{ForProcesses, ListenError};
use proxies::Proxies;
pub use routes::{JobRoutes, RouteTable};
use starling_exec::Executors;
use starling_local::handle::Handle;
use starling_peer::Peers;
pub use tunnel::{Impairment, Tunnel};
pub use wait::{Wait, WaitError};

/// How long sockets of the previous daemon stay open without a user. The container runtime may be slow to respond.
const INHERIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts service discovery. Returns the directory, the proxies for processes, the descriptors that survive a reload,
/// and the future that keeps them up to date. With `for_machine`, programs that are not tasks can resolve names too.
/// `task_user` is the default user of processes, unless that is the daemon's.
pub fn begin(
    net: Arc<dyn Peers>,
    engine: Handle,
    executors: &Executors,
    data_dir: &Path,
    for_machine: bool,
    task_user: Option<u32>,
) -> (
    Directory,
    ForProcesses,
    Handover,
    impl Future<Output = ()> + Send + 'static,
) {
    let (directory, watched) = Directory::new(net, engine, executors.network());
    let handover = Handover::inherit(std::io::stdin());
    proxy::resume(&handover, &directory);
    let proxies = Proxies::new(directory.clone(), handover.clone(), data_dir, task_user);
    let networks = Networks::new(proxies.clone());
    let containers = executors.containers();
    containers.resolve_by(Arc::new(networks.clone()));
    let networks = networks.keep(executors.clone());
    let processes = ForProcesses::new(proxies.clone());
    let machine = for_machine.then(|| machine::serve(proxies.clone()));
    let for_processes = processes.clone().keep();
    let release = async move {
        tokio::time::sleep(INHERIT_TIMEOUT).await;
        proxies.handover().release_inherited();
    };
    let all = async {
        let machine = OptionFuture::from(machine);
        tokio::join!(watched, networks, for_processes, machine, release);
    };
    (directory, processes, handover, all)
}
