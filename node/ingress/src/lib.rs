//! HTTP ingress. Ingress nodes accept requests from outside the cluster and route them to a ready task, on any node, of
//! the job that publishes the requested name.
//!
//! ```text
//!   port 80 ──┐          ┌ challenges, redirects (published)
//!             ├─ server ─┤
//!   port 443 ─┘    │     └ forward ── published ── services: a connection to a task
//!      certificates ◀── manager ── acme: the certificate authority
//!                          └────── calls: other ingress nodes
//! ```
//!
//! An internal package of the daemon, without a stable API.

#![doc(hidden)]

mod acme;
mod calls;
mod certificate;
mod certificates;
mod clients;
mod forward;
mod head;
mod local;
mod manager;
mod published;
mod reply;
mod schedule;
mod server;
mod site;
mod start;
mod timeout_body;
mod traefik;

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use hyper::StatusCode;
use tokio::sync::Semaphore;

use acme::Challenges;
use certificates::Certificates;
use clients::ClientLimits;
pub use local::LocalNode;
use published::Names;
pub use start::{IngressListeners, OpenError, Settings};
pub use traefik::traefik;

/// The node label that identifies ingress nodes.
pub const LABEL: &str = starling_wire::labels::INGRESS;
/// The label's values for nodes that order certificates, and for those that do not.
pub const CERTIFIED: &str = "certified";
pub const SERVED: &str = "served";
/// Maximum number of concurrent challenge lookups on other nodes.
const MAX_CHALLENGE_LOOKUPS: usize = 8;
/// Number of status classes, 1xx to 5xx.
const CLASSES: usize = 5;

/// The ingress state of this node. Clones share it. Inactive unless the node has the ingress role.
#[derive(Clone, Debug, Default)]
pub struct Ingress(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// The HTTP and HTTPS listen addresses. `None` without the ingress role.
    listens: Option<(SocketAddr, SocketAddr)>,
    certificates: Certificates,
    challenges: Challenges,
    names: Names,
    clients: ClientLimits,
    lookup_permits: Semaphore,
    answers: [AtomicU64; CLASSES],
}

impl Default for Shared {
    fn default() -> Self {
        Self {
            listens: None,
            certificates: Certificates::default(),
            challenges: Challenges::default(),
            names: Names::default(),
            clients: ClientLimits::default(),
            lookup_permits: Semaphore::new(MAX_CHALLENGE_LOOKUPS),
            answers: Default::default(),
        }
    }
}

impl Ingress {
    fn new(listens: (SocketAddr, SocketAddr)) -> Self {
        Self(Arc::new(Shared {
            listens: Some(listens),
            ..Shared::default()
        }))
    }

    fn is_on(&self) -> bool {
        self.0.listens.is_some()
    }

    /// The HTTPS port.
    fn secure_port(&self) -> u16 {
        self.0.listens.map_or(0, |(_, secure)| secure.port())
    }

    fn certificates(&self) -> &Certificates {
        &self.0.certificates
    }

    fn challenges(&self) -> &Challenges {
        &self.0.challenges
    }

    fn names(&self) -> &Names {
        &self.0.names
    }

    fn lookup_permits(&self) -> &Semaphore {
        &self.0.lookup_permits
    }

    /// The number of open client connections. `None` without the ingress role.
    pub fn connections(&self) -> Option<usize> {
        self.is_on().then(|| self.0.clients.count())
    }

    /// The number of responses in each status class.
    pub fn answers(&self) -> [u64; CLASSES] {
        self.0
            .answers
            .each_ref()
            .map(|count| count.load(Ordering::Relaxed))
    }

    /// The expiry time of each certificate, in seconds since 1970.
    pub fn certificate_expiries(&self) -> Vec<(String, u64)> {
        let own = self.certificates().own().into_iter();
        let own = own.map(|own| (own.names(), own.validity.1));
        let ordered = self.certificates().ordered().into_iter();
        own.chain(ordered.map(|(host, one)| (host, one.validity.1)))
            .collect()
    }

    fn count(&self, status: StatusCode) {
        let class = usize::from(status.as_u16() / 100).clamp(1, CLASSES);
        self.0.answers[class - 1].fetch_add(1, Ordering::Relaxed);
    }
}
