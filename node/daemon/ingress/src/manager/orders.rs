//! The orders of this node: which are due, the one in progress, and the delays after failures.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use instant_acme::CertificateIdentifier;
use starling_api::EventKind;
use starling_secrets::Secrets;
use starling_sorted::{SortedMap, SortedSet};
use starling_views::presence::span;
use starling_wire::secrets::SecretVersion;
use tokio_util::task::AbortOnDropHandle;

use crate::acme::{Authority, OrderError, Suggestion};
use crate::certificate::Certificate;
use crate::certificates::Certificates;
use crate::schedule::{CA_RETRY_DELAYS, FailedOrders, Renewal, retry_delays};

/// The file that records failed orders.
const FAILED_ORDERS_FILE: &str = "tries.json";

/// The result of an exchange with the CA.
enum Outcome {
    Order(String, Result<Certificate, OrderError>),
    /// The host, and the validity of the certificate that the suggestion is for.
    Suggestion(String, (u64, u64), Option<Suggestion>),
    /// A query for a suggestion found the CA unavailable.
    Unavailable(instant_acme::Error),
    Contact,
}

/// An event to publish.
pub(super) type Report = (EventKind, String);

/// Orders a certificate for a host, as the successor of another.
type Issue = dyn Fn(String, Option<CertificateIdentifier<'static>>) -> Issuing + Send + Sync;
type Issuing = BoxFuture<'static, Result<Certificate, OrderError>>;

pub(super) struct Orders {
    /// A simulation replaces the CA here.
    pub(super) issue: Box<Issue>,
    authority: Authority,
    certificates: Certificates,
    tries: SortedMap<String, FailedOrders>,
    /// The request for a DNS challenge with which each unissued name was last tried. Another one ends the delay.
    tried_requests: SortedMap<String, Option<SecretVersion>>,
    /// Failures to reach the CA or to get an account. They suspend all orders of this node.
    ca_tries: FailedOrders,
    renewals: SortedMap<String, Renewal>,
    /// Hosts for which an event has reported that the CA issues no certificates.
    unsupported: BTreeSet<String>,
    /// Hosts for which a notification has reported a failed order.
    notified: BTreeSet<String>,
    /// The only exchange with the CA in progress.
    pending: Option<AbortOnDropHandle<Outcome>>,
    /// The name for which that exchange runs lego.
    pending_dns: Option<String>,
}

impl Orders {
    pub(super) fn new(authority: Authority, certificates: Certificates) -> Self {
        let tries = authority.dir.read(FAILED_ORDERS_FILE);
        let tries = tries.and_then(|text| serde_json::from_str(&text).ok());
        certificates.set_can_order(true);
        let issuer = authority.clone();
        Self {
            issue: Box::new(move |host, replaces| issuer.clone().order(host, replaces).boxed()),
            authority,
            certificates,
            tries: tries.unwrap_or_default(),
            tried_requests: SortedMap::new(),
            ca_tries: FailedOrders::default(),
            renewals: SortedMap::new(),
            unsupported: BTreeSet::new(),
            notified: BTreeSet::new(),
            pending: None,
            pending_dns: None,
        }
    }

    fn spawn(&mut self, exchange: impl Future<Output = Outcome> + Send + 'static) {
        self.pending = Some(AbortOnDropHandle::new(starling_spawn::spawn(exchange)));
    }

    /// Sends a changed contact address to the CA.
    pub(super) fn update_contact(&mut self) {
        let update = self.authority.clone().update_contact();
        self.spawn(update.map(|()| Outcome::Contact));
    }

    /// Whether this node may start an exchange with the CA.
    pub(super) fn is_idle(&self, now: u64) -> bool {
        self.pending.is_none() && self.ca_tries.next() <= now
    }

    fn renewal(&self, host: &str, validity: (u64, u64)) -> Renewal {
        let known = self.renewals.get(host).filter(|it| it.validity == validity);
        known.copied().unwrap_or_else(|| Renewal::new(validity))
    }

    fn has_new_request(&self, host: &str) -> bool {
        let tried = self.tried_requests.get(host);
        tried.is_some_and(|tried| *tried != self.certificates.dns_order(host).map(|it| it.0))
    }

    /// Whether a host needs a certificate now.
    pub(super) fn is_due(&self, host: &str, now: u64) -> bool {
        let current = self.certificates.ordered_for(host);
        let is_new = self.has_new_request(host);
        let is_wanted = self.certificates.dns_order(host).is_some()
            || (self.authority.signs(host) && !self.certificates.has_own(host, now));
        is_wanted
            && current.is_none_or(|it| self.renewal(host, it.validity).time() <= now)
            && self
                .tries
                .get(host)
                .is_none_or(|tries| is_new || tries.next() <= now)
    }

    pub(super) fn order(&mut self, host: String, secrets: &Secrets) {
        let request = self.certificates.dns_order(&host);
        self.tried_requests
            .insert(host.clone(), request.as_ref().map(|it| it.0));
        if let Some((_, request)) = request {
            self.pending_dns = Some(host.clone());
            let order = self
                .authority
                .clone()
                .order_by_dns(request, secrets.clone());
            return self.spawn(order.map(|result| Outcome::Order(host, result)));
        }
        // Only a CA that has made a suggestion knows the certificate.
        let current = self.certificates.ordered_for(&host);
        let current = current.filter(|it| self.renewal(&host, it.validity).is_suggested());
        let replaces = current.and_then(|it| it.id.clone());
        let order = (self.issue)(host.clone(), replaces);
        self.spawn(order.map(|result| Outcome::Order(host, result)));
    }

    /// Queries the renewal information of the first certificate for which that is due. Every node does so, because it
    /// may have to take over.
    pub(super) fn check_renewals(&mut self, hosts: &BTreeSet<String>, now: u64) {
        let due = hosts.iter().find_map(|host| {
            let current = self.certificates.ordered_for(host)?;
            let is_due = self.renewal(host, current.validity).check_at <= now;
            let id = current.id.as_ref().filter(|_| is_due)?;
            Some((host.clone(), current.validity, id.clone()))
        });
        if let Some((host, validity, id)) = due {
            let query = self.authority.clone().suggestion(id);
            self.spawn(query.map(move |result| match result {
                Ok(suggestion) => Outcome::Suggestion(host, validity, suggestion),
                Err(error) => Outcome::Unavailable(error),
            }));
        }
    }

    /// Reports, once for each, the hosts for which the CA issues no certificate and the user has none.
    pub(super) fn unsupported(&mut self, hosts: &SortedSet<&String>, now: u64) -> Vec<Report> {
        self.unsupported.retain(|host| hosts.contains(host));
        let new = hosts.iter().filter(|host| {
            !self.authority.signs(host)
                && !self.certificates.has_own(host, now)
                && self.unsupported.insert((**host).clone())
        });
        let report = |host| {
            let text = format!(
                "no certificate for {host}: Let's Encrypt issues only for public names; \
                 for HTTPS, set `certificates`, or set `acme` to a private certificate authority"
            );
            (EventKind::Certificate, text)
        };
        new.map(report).collect()
    }

    /// Handles the result of a finished exchange. `node` is this node's name.
    pub(super) async fn finish(&mut self, node: &str, now: u64) -> Option<Report> {
        // lego may wait for many minutes with settings that the user has corrected or removed since.
        if self
            .pending_dns
            .as_ref()
            .is_some_and(|it| self.has_new_request(it))
        {
            (self.pending, self.pending_dns) = (None, None);
        }
        let finished = self.pending.take_if(|pending| pending.is_finished());
        let outcome = match finished {
            Some(finished) => {
                self.pending_dns = None;
                finished.await.ok()
            }
            None => None,
        };
        let report = outcome.and_then(|outcome| self.apply(outcome, node, now));
        self.certificates.set_can_order(self.ca_tries.next() <= now);
        report
    }

    fn apply(&mut self, outcome: Outcome, node: &str, now: u64) -> Option<Report> {
        let report = match outcome {
            Outcome::Order(host, Ok(certificate)) => self.issued(host, certificate, now),
            Outcome::Order(host, Err(error)) => self.failed(&host, &error, node, now),
            Outcome::Suggestion(host, validity, suggestion) => {
                let mut renewal = self.renewal(&host, validity);
                renewal.update(&host, suggestion, now);
                self.renewals.insert(host, renewal);
                self.ca_tries = FailedOrders::default();
                return None;
            }
            Outcome::Unavailable(error) => {
                let error = starling_api::text::report(&error);
                tracing::warn!(error, "cannot reach the certificate authority");
                self.ca_tries.fail(now, CA_RETRY_DELAYS, 0);
                return None;
            }
            Outcome::Contact => return None,
        };
        let text = serde_json::to_string(&self.tries).unwrap_or_default();
        if let Err(error) = self.authority.dir.write(FAILED_ORDERS_FILE, &text) {
            tracing::warn!(error, "cannot save the retry state of certificate orders");
        }
        Some(report)
    }

    fn issued(&mut self, host: String, certificate: Certificate, now: u64) -> Report {
        let days = certificate.validity.1.saturating_sub(now) / 86_400;
        let text = format!("certificate for {host} issued, valid for {days} days");
        self.ca_tries = FailedOrders::default();
        self.forget(&host);
        let renewal = Renewal::after_order(certificate.validity, now);
        self.renewals.insert(host.clone(), renewal);
        super::store(&self.authority.dir, &self.certificates, host, certificate);
        (EventKind::Certificate, text)
    }

    fn failed(&mut self, host: &str, error: &OrderError, node: &str, now: u64) -> Report {
        let expiry = |it: Arc<Certificate>| it.validity.1;
        let expiry = self.certificates.ordered_for(host).map(expiry);
        let (tries, delays) = if error.is_for_all_hosts {
            (&mut self.ca_tries, CA_RETRY_DELAYS)
        } else {
            self.ca_tries = FailedOrders::default();
            let tries = self.tries.entry(host.to_owned()).or_default();
            (tries, retry_delays(expiry, now))
        };
        tries.fail(now, delays, error.retry_after);
        self.certificates.note_failure(host, &error.cause);
        let is_missing = expiry.is_none_or(|expiry| expiry <= now);
        let kind = if is_missing && self.notified.insert(host.to_owned()) {
            EventKind::CertificateMissing
        } else {
            EventKind::Certificate
        };
        let (delay, cause) = (span(Duration::from_secs(tries.next() - now)), &error.cause);
        let text = if error.is_for_all_hosts {
            let ca = &self.authority.directory;
            format!(
                "{node} cannot order the certificate for {host} or any other at {ca}, \
                 retrying in {delay} unless another ingress node gets it: {cause}"
            )
        } else {
            format!("cannot get a certificate for {host}, retrying on {node} in {delay}: {cause}")
        };
        (kind, text)
    }

    pub(super) fn forget(&mut self, host: &str) {
        self.tries.remove(host);
        self.tried_requests.remove(host);
        self.renewals.remove(host);
        self.notified.remove(host);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use instant_acme::LetsEncrypt;

    use super::*;
    use crate::certificate::tests::pem;
    use crate::certificates::CertificateDir;

    const HOST: &str = "a.example.com";
    /// A time in 2023.
    const NOW: u64 = 1_700_000_000;

    /// The tests start no exchange, so the CA is never contacted.
    fn orders(dir: &tempfile::TempDir) -> Orders {
        let authority = Authority {
            directory: LetsEncrypt::Production.url().to_owned(),
            contact: None,
            eab_file: None,
            dir: CertificateDir::open(
                dir.path().to_owned(),
                starling_secrets::SealingKey::from_seed(&[1; 32]),
            )
            .unwrap(),
            challenges: crate::acme::Challenges::default(),
        };
        Orders::new(authority, Certificates::default())
    }

    fn fail(orders: &mut Orders, is_for_all_hosts: bool, retry_after: u64) -> EventKind {
        let error = OrderError {
            cause: "refused".to_owned(),
            is_for_all_hosts,
            retry_after,
        };
        let outcome = Outcome::Order(HOST.to_owned(), Err(error));
        orders.apply(outcome, "attic", NOW).unwrap().0
    }

    #[test]
    fn only_the_first_failure_notifies_and_retry_after_survives_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let mut first = orders(&dir);
        assert_eq!(fail(&mut first, false, 0), EventKind::CertificateMissing);
        assert!(!first.is_due(HOST, NOW + 60) && orders(&dir).is_due(HOST, NOW + 60));
        assert_eq!(fail(&mut first, false, 86_400), EventKind::Certificate);
        let second = orders(&dir);
        assert!(!second.is_due(HOST, NOW + 86_399) && second.is_due(HOST, NOW + 86_400));
        assert!(second.is_idle(NOW) && second.is_due("b.example.com", NOW));
    }

    #[tokio::test]
    async fn an_unreachable_authority_suspends_the_node_but_not_the_host() {
        let dir = tempfile::tempdir().unwrap();
        let mut orders = orders(&dir);
        fail(&mut orders, true, 0);
        for (now, can_order) in [(NOW, false), (NOW + 60, true)] {
            orders.finish("attic", now).await;
            assert_eq!(orders.certificates.can_order(), can_order);
            assert_eq!(orders.is_idle(now), can_order);
            assert!(orders.is_due(HOST, now));
        }
    }

    #[test]
    fn a_suggestion_applies_only_to_its_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let mut orders = orders(&dir);
        let certificate = |year| Certificate::read(pem(&[HOST], year)).unwrap();
        let validity = certificate(2100).validity;
        orders.issued(HOST.to_owned(), certificate(2100), NOW);
        assert!(!orders.is_due(HOST, NOW));
        let revoked = Some(Suggestion {
            window: (NOW - 2, NOW - 1),
            retry_after: 0,
        });
        orders.apply(Outcome::Suggestion(HOST.into(), validity, revoked), "", NOW);
        assert!(orders.is_due(HOST, NOW));
        let fetched = certificate(2101);
        orders.certificates.add_ordered(HOST.into(), fetched);
        assert!(!orders.is_due(HOST, NOW));
    }

    #[test]
    fn a_private_name_is_reported_once() {
        let dir = tempfile::tempdir().unwrap();
        let mut orders = orders(&dir);
        let hosts = ["nas.lan".to_owned(), HOST.to_owned()];
        let reports = orders.unsupported(&hosts.iter().collect(), NOW);
        assert!(matches!(&reports[..], [(_, text)] if text.contains("nas.lan")));
        assert!(orders.unsupported(&hosts.iter().collect(), NOW).is_empty());
        assert!(!orders.is_due("nas.lan", NOW));
    }
}
