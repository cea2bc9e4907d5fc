//! HTTP ingress. Ingress nodes accept requests from outside the cluster and route them to a ready task, on any node, of
//! the job that publishes the requested name.
//!
//! ```text
//!   port 80 ──┐                     ┌ path, routing, basic_auth, forward_auth
//!             ├─ server ── handler ─┤
//!   port 443 ─┘    │                └ forward ── pool, published ── services: a connection to a task
//!      certificates ◀── manager ── acme: the certificate authority
//!                          └────── calls: other ingress nodes
//! ```
//!
//! An internal package of the daemon, without a stable API.

#![doc(hidden)]

mod acme;
mod basic_auth;
mod calls;
mod certificate;
mod certificates;
mod clients;
mod forward;
mod forward_auth;
mod handler;
mod head;
mod local;
mod manager;
mod path;
mod pool;
mod published;
mod reply;
mod routing;
mod schedule;
mod server;
mod site;
mod start;
mod traefik;
mod upload;
mod upstream;

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use hyper::StatusCode;
use tokio::sync::Semaphore;

use acme::Challenges;
use certificates::Certificates;
use clients::ClientLimits;
pub use local::LocalNode;
use published::Hosts;
pub use start::{IngressListeners, OpenError, Settings, seal_stored_keys};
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
    /// Whether the node has the ingress role.
    is_on: bool,
    certificates: Certificates,
    challenges: Challenges,
    hosts: Hosts,
    clients: ClientLimits,
    lookup_permits: Semaphore,
    answers: [AtomicU64; CLASSES],
}

impl Default for Shared {
    fn default() -> Self {
        Self {
            is_on: false,
            certificates: Certificates::default(),
            challenges: Challenges::default(),
            hosts: Hosts::default(),
            clients: ClientLimits::default(),
            lookup_permits: Semaphore::new(MAX_CHALLENGE_LOOKUPS),
            answers: Default::default(),
        }
    }
}

impl Ingress {
    fn new() -> Self {
        Self(Arc::new(Shared {
            is_on: true,
            ..Shared::default()
        }))
    }

    fn is_on(&self) -> bool {
        self.0.is_on
    }

    fn certificates(&self) -> &Certificates {
        &self.0.certificates
    }

    fn challenges(&self) -> &Challenges {
        &self.0.challenges
    }

    fn hosts(&self) -> &Hosts {
        &self.0.hosts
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

    /// The expiry time of each certificate that is served, in seconds since 1970.
    pub fn certificate_expiries(&self) -> Vec<(String, u64)> {
        self.certificates().expiries()
    }

    /// The hosts of the certificates from ACME, with their expiry in seconds since 1970.
    pub fn ordered_certificates(&self) -> Vec<(String, u64)> {
        let ordered = self.certificates().ordered().into_iter();
        ordered.map(|(host, one)| (host, one.validity.1)).collect()
    }

    /// A published host for which this node has no certificate.
    pub fn uncertified_host(&self) -> Option<String> {
        let mut hosts = self.hosts().current().into_iter();
        hosts.find(|host| self.certificates().find(host).is_none())
    }

    /// The problems of the certificates of published hosts. `now` is in seconds since 1970.
    pub fn certificate_problems(&self, now: u64) -> Vec<(starling_api::HealthLevel, String)> {
        self.hosts()
            .current()
            .iter()
            .filter_map(|host| self.certificates().problem(host, now))
            .collect()
    }

    fn count(&self, status: StatusCode) {
        let class = usize::from(status.as_u16() / 100).clamp(1, CLASSES);
        self.0.answers[class - 1].fetch_add(1, Ordering::Relaxed);
    }
}
