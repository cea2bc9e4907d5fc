//! The names whose certificates are ordered with a DNS challenge.

use std::collections::BTreeSet;

use starling_api::CertificateView;
use starling_secrets::DnsOrder;
use starling_sorted::SortedMap;
use starling_wire::secrets::SecretVersion;

use super::Certificates;

pub(super) type DnsOrders = SortedMap<String, (SecretVersion, DnsOrder)>;

/// The wildcard that covers a host.
pub(super) fn wildcard_of(host: &str) -> String {
    format!("*.{}", host.split_once('.').unwrap_or_default().1)
}

impl Certificates {
    pub(super) fn set_dns_orders(&self, orders: DnsOrders) {
        self.0.send_modify(|known| {
            known
                .failures
                .retain(|name, _| known.dns.get(name) == orders.get(name));
            known.dns = orders;
        });
    }

    pub(crate) fn dns_order(&self, name: &str) -> Option<(SecretVersion, DnsOrder)> {
        self.0.borrow().dns.get(name).cloned()
    }

    /// The names that need their own certificate: the requested ones, and the `published` hosts that no requested wildcard
    /// covers. A host keeps renewing its certificate while the wildcard has none.
    pub(crate) fn needed(
        &self,
        published: impl IntoIterator<Item = String>,
        now: u64,
    ) -> BTreeSet<String> {
        let known = self.0.borrow();
        let uncovered = published.into_iter().filter(|host| {
            let wildcard = wildcard_of(host);
            let is_issued = known
                .ordered
                .get(&wildcard)
                .is_some_and(|it| it.is_valid(now));
            !known.dns.contains_key(&wildcard) || (!is_issued && known.ordered.contains_key(host))
        });
        uncovered.chain(known.dns.keys().cloned()).collect()
    }

    /// For each request: its version, whether this node has a valid certificate, and its state.
    pub(crate) fn dns_views(&self, now: u64) -> Vec<(SecretVersion, bool, CertificateView)> {
        let known = self.0.borrow();
        let views = known.dns.iter().map(|(name, (version, order))| {
            let issued = known.ordered.get(name);
            let view = CertificateView {
                name: name.clone(),
                dns: order.provider.clone(),
                secret: order.secret.clone(),
                expires_at_ms: issued.map(|it| it.validity.1.saturating_mul(1_000)),
                error: known.failures.get(name).cloned(),
                nodes: Vec::new(),
            };
            (*version, issued.is_some_and(|it| it.is_valid(now)), view)
        });
        views.collect()
    }
}
