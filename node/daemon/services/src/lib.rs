//! Service discovery: which tasks are ready, on any node, and connections to them by name.
//!
//! There is no registration. Each node derives its ready tasks from its own engine. A node that needs names subscribes
//! to the others ([`members`]), and discards a node's endpoints when the link to it is lost.
//!
//! ```text
//!   engine ── local ─ report ─▶ members (of other nodes) ──▶ Directory ──┐
//!   containers: networks ─┬ segment: dns ─┬ proxies ──▶ descriptors ─────┴─ supervisor ──▶ the proxy process
//!   the machine: machine ─┘               │
//!   processes: variables ───── processes ─┘
//! ```
//!
//! The proxy process (`starling-proxy`) forwards the connections. The daemon relays only those with nodes that a proxy
//! cannot dial ([`calls`]). The owners of a service with `sleep_after` report its names too, so that a client can wake it
//! ([`wake`]). The proxy's counts reach the engine through [`traffic`].

// Only the deterministic packages must avoid the clock and unseeded randomness.
#![allow(clippy::disallowed_methods)]

mod addresses;
mod assignments;
mod calls;
mod closed_ports;
mod descriptors;
mod directory;
mod dns;
mod local;
mod machine;
mod members;
mod names;
mod namespace;
pub mod netlink;
mod networks;
mod processes;
mod proxies;
mod refusal;
mod resolv_conf;
mod routes;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod schedules;
mod seen_ports;
mod segment;
pub mod supervisor;
pub mod task_port;
mod traffic;
mod wake;
mod workers;

use std::path::Path;
use std::sync::Arc;

pub use descriptors::{Descriptors, Registered};
pub use directory::{Directory, Faults};
pub use endpoint::{Endpoint, JobRoutes, Metering, Sleeper};
use futures::future::OptionFuture;
pub use members::Endpoints;
use networks::Networks;
pub use processes::{ForProcesses, ListenError};
use proxies::Proxies;
pub use routes::RouteTable;
use starling_exec::Executors;
use starling_local::handle::Handle;
use starling_net::Net;
use starling_proxy::endpoint;
pub use starling_proxy::{Impairment, LocatedEndpoint};
pub use supervisor::Supervisor;
pub use traffic::{RecentRequests, Totals};

/// The configuration of service discovery.
pub struct Settings<'a> {
    pub data_dir: &'a Path,
    /// The seed of the node's key.
    pub key: [u8; 32],
    /// Whether programs that are not tasks can resolve names too.
    pub for_machine: bool,
    /// The default user of processes, unless that is the daemon's.
    pub task_user: Option<u32>,
}

/// Starts service discovery. Returns the directory, the proxies for processes, and the future that keeps them up to date.
pub fn begin(
    net: Net,
    engine: Handle,
    executors: &Executors,
    supervisor: Supervisor,
    settings: &Settings<'_>,
) -> (
    Directory,
    ForProcesses,
    impl Future<Output = ()> + Send + 'static + use<>,
) {
    let (directory, watched) = Directory::with_proxy(
        Arc::new(net.clone()),
        engine,
        executors.network(),
        supervisor.clone(),
    );
    let proxies = Proxies::new(directory.clone(), settings.data_dir, settings.task_user);
    let networks = Networks::new(proxies.clone());
    let containers = executors.containers();
    containers.resolve_by(Arc::new(networks.clone()));
    let networks = networks.keep(executors.clone());
    let processes = ForProcesses::new(proxies.clone());
    let machine = settings.for_machine.then(|| machine::serve(proxies));
    let for_processes = processes.clone().keep();
    let supervised = supervisor.run(directory.clone(), net, settings.key);
    let all = async {
        let machine = OptionFuture::from(machine);
        tokio::join!(watched, networks, for_processes, machine, supervised);
    };
    (directory, processes, all)
}
