//! The daemon's part of the HTTP ingress. It binds the ports, and gives the proxy (`starling-proxy`) the routes and the
//! certificates.
//!
//! ```text
//!   the proxy ◀─┬ published: the routes
//!               └ certificates ◀── manager ── acme: the certificate authority
//!                                     └────── calls: other ingress nodes
//! ```

mod acme;
mod calls;
mod certificate;
mod certificates;
mod local;
mod manager;
mod published;
mod schedule;
pub mod settings;
mod start;
mod traefik;

use std::sync::Arc;

use parking_lot::MutexGuard;
use starling_sorted::SortedMap;
use tokio::sync::Semaphore;

use acme::Challenges;
use certificate::Certificate;
use certificates::Certificates;
pub use local::LocalNode;
pub use manager::orderers;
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
    lookup_permits: Semaphore,
    /// The certificates of a backup, until the manager has stored them.
    restored: parking_lot::Mutex<SortedMap<String, Certificate>>,
}

impl Default for Shared {
    fn default() -> Self {
        Self {
            is_on: false,
            certificates: Certificates::default(),
            challenges: Challenges::default(),
            hosts: Hosts::default(),
            restored: parking_lot::Mutex::default(),
            lookup_permits: Semaphore::new(MAX_CHALLENGE_LOOKUPS),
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

    /// Whether the node has the ingress role.
    pub fn is_on(&self) -> bool {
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

    /// The expiry time of each certificate that is served, in seconds since 1970.
    pub fn certificate_expiries(&self) -> Vec<(String, u64)> {
        self.certificates().expiries()
    }

    /// The hosts of the certificates from ACME, with their expiry in seconds since 1970.
    pub fn ordered_certificates(&self) -> Vec<(String, u64)> {
        let ordered = self.certificates().ordered().into_iter();
        ordered.map(|(host, one)| (host, one.validity.1)).collect()
    }

    /// The key and the chain of each certificate from ACME, by host.
    pub fn certificates_for_backup(&self) -> Vec<(String, String)> {
        let ordered = self.certificates().ordered().into_iter();
        ordered.map(|(host, one)| (host, one.pem.clone())).collect()
    }

    /// Adopts one of those, unless this node has a later one. The error is a message for users.
    pub fn restore_certificate(&self, host: String, pem: String) -> Result<(), String> {
        let (certificate, mut restored) = (Certificate::read(pem)?, self.restored());
        let is_host = starling_wire::runtime::is_host(host.trim_start_matches("*."));
        if !self.is_on()
            || !is_host
            || !certificate.is_for(&host)
            || restored.len() >= certificates::MAX
        {
            return Err(
                "the node is no ingress, or the certificate is for another host".to_owned(),
            );
        }
        restored.insert(host, certificate);
        Ok(())
    }

    fn restored(&self) -> MutexGuard<'_, SortedMap<String, Certificate>> {
        self.0.restored.lock()
    }

    /// For each certificate with a DNS challenge: the version of its request, whether it is valid here, and its state.
    pub fn dns_certificates(
        &self,
        now: u64,
    ) -> Vec<(
        starling_wire::secrets::SecretVersion,
        bool,
        starling_api::CertificateView,
    )> {
        self.certificates().dns_views(now)
    }

    /// A published host for which this node has no certificate.
    pub fn uncertified_host(&self) -> Option<String> {
        let mut hosts = self.hosts().current().into_iter();
        hosts.find(|host| self.certificates().find(host).is_none())
    }

    /// The problems of the certificates of published hosts. `now` is in seconds since 1970.
    pub fn certificate_problems(&self, now: u64) -> Vec<(starling_api::HealthLevel, String)> {
        self.certificates()
            .needed(self.hosts().current(), now)
            .iter()
            .filter_map(|host| self.certificates().problem(host, now))
            .collect()
    }
}
