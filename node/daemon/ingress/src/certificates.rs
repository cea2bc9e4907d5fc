//! This node's certificates: those in the user's directory, those of TLS secrets, and those ordered through ACME. For
//! each host, the valid one that expires last is presented.

mod dns;
mod own;
pub(crate) mod provided;
mod stored;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use rustls::pki_types::UnixTime;
use starling_api::HealthLevel;
use starling_proxy::preference;
use starling_proxy::protocol::Credential;
use starling_services::Supervisor;
use starling_sorted::SortedMap;
use tokio::sync::watch;

use crate::certificate::Certificate;
use crate::schedule::expires_soon;
pub(crate) use own::OwnCertificates;
use provided::Provided;
pub(crate) use stored::CertificateDir;

/// Maximum number of certificates of each kind.
pub(crate) const MAX: usize = 4_096;
/// Maximum size of a certificate file in bytes.
const MAX_BYTES: u64 = 1 << 20;

/// All certificates of this node. Clones share their state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Certificates(watch::Sender<CertificateSet>);

#[derive(Debug, Default)]
struct CertificateSet {
    own: Vec<Arc<Certificate>>,
    provided: Vec<Provided>,
    dns: dns::DnsOrders,
    /// Keyed by the host that they were ordered for.
    ordered: SortedMap<String, Arc<Certificate>>,
    /// Whether this node has a usable CA.
    can_order: bool,
    /// The cause of the last failed order of each host, until it has a new certificate.
    failures: BTreeMap<String, String>,
}

impl CertificateSet {
    /// The user's certificates for a host.
    fn own_for<'a>(&'a self, host: &'a str) -> impl Iterator<Item = &'a Arc<Certificate>> {
        let provided = self.provided.iter().filter(|it| it.is_for(host));
        let own = self.own.iter().filter(|own| own.is_for(host));
        own.chain(provided.map(|it| &it.certificate))
    }
}

impl Certificates {
    /// Gives the proxy the certificates after each change. Never returns.
    pub(crate) async fn publish(&self, proxy: &Supervisor) {
        let mut changes = self.0.subscribe();
        changes.mark_changed();
        while changes.changed().await.is_ok() {
            proxy.set_certificates(self.credentials());
        }
    }

    fn credentials(&self) -> Vec<Credential> {
        let known = self.0.borrow();
        let own = known.own.iter().map(|it| it.credential(it.names.clone()));
        let provided = known
            .provided
            .iter()
            .map(|it| it.certificate.credential(it.hosts()));
        let ordered = known
            .ordered
            .iter()
            .map(|(host, it)| it.credential(vec![host.clone()]));
        own.chain(provided).chain(ordered).collect()
    }

    /// Whether this node can order certificates at present. Other nodes take over its names if it cannot.
    pub(crate) fn can_order(&self) -> bool {
        let known = self.0.borrow();
        known.can_order
    }

    pub(crate) fn set_can_order(&self, can_order: bool) {
        self.0.send_modify(|known| {
            known.can_order = can_order;
        });
    }

    /// The certificate to present for a host. `host` must be in lower case.
    pub(crate) fn find(&self, host: &str) -> Option<Arc<Certificate>> {
        self.find_at(host, UnixTime::now().as_secs())
    }

    fn find_at(&self, host: &str, now: u64) -> Option<Arc<Certificate>> {
        let known = self.0.borrow();
        let all = known
            .own_for(host)
            .chain(known.ordered.get(host))
            .chain(known.ordered.get(&dns::wildcard_of(host)));
        all.max_by_key(|it| preference(it.validity, &it.key, now))
            .cloned()
    }

    /// Whether a certificate is the one to present for any of its names.
    pub(crate) fn is_served(&self, certificate: &Arc<Certificate>) -> bool {
        let known = self.0.borrow();
        // The wildcard of a TLS secret applies only to the hosts of its routes.
        let provided = known.provided.iter();
        let provided = provided.filter(|it| Arc::ptr_eq(&it.certificate, certificate));
        let mut names = certificate.names.clone();
        names.extend(
            provided
                .flat_map(|it| &it.routes)
                .map(|it| it.name.host.clone()),
        );
        drop(known);
        let mut found = names.iter().filter_map(|name| self.find(name));
        found.any(|found| Arc::ptr_eq(&found, certificate))
    }

    /// The names and the expiry time of each certificate that is presented.
    pub(crate) fn expiries(&self) -> Vec<(String, u64)> {
        let own = self.own().into_iter().map(|own| (own.names(), own));
        let served = own
            .chain(self.ordered())
            .filter(|(_, it)| self.is_served(it));
        served.map(|(name, it)| (name, it.validity.1)).collect()
    }

    /// Whether the user has a valid certificate for a host.
    pub(crate) fn has_own(&self, host: &str, now: u64) -> bool {
        let known = self.0.borrow();
        known.own_for(host).any(|own| own.is_valid(now))
    }

    /// The certificate that was ordered for a host.
    pub(crate) fn ordered_for(&self, host: &str) -> Option<Arc<Certificate>> {
        let known = self.0.borrow();
        known.ordered.get(host).cloned()
    }

    /// The ordered certificates, with their hosts.
    pub(crate) fn ordered(&self) -> Vec<(String, Arc<Certificate>)> {
        let known = self.0.borrow();
        let ordered = known.ordered.iter();
        ordered
            .map(|(host, one)| (host.clone(), Arc::clone(one)))
            .collect()
    }

    /// The certificates from the user's directory and from TLS secrets.
    pub(crate) fn own(&self) -> Vec<Arc<Certificate>> {
        let known = self.0.borrow();
        let provided = known.provided.iter().map(|it| &it.certificate);
        known.own.iter().chain(provided).cloned().collect()
    }

    fn set_provided(&self, provided: Vec<Provided>) {
        self.0.send_modify(|known| {
            known.provided = provided;
        });
    }

    pub(crate) fn set_own(&self, own: Vec<Arc<Certificate>>) {
        self.0.send_modify(|known| {
            known.own = own;
        });
    }

    pub(crate) fn add_ordered(&self, host: String, certificate: Certificate) {
        self.0.send_modify(|known| {
            known.failures.remove(&host);
            if known.ordered.len() < MAX || known.ordered.contains_key(&host) {
                known.ordered.insert(host, Arc::new(certificate));
            }
        });
    }

    pub(crate) fn note_failure(&self, host: &str, cause: &str) {
        self.0.send_modify(|known| {
            if known.failures.len() >= MAX {
                known.failures.pop_first();
            }
            known.failures.insert(host.to_owned(), cause.to_owned());
        });
    }

    /// Describes why HTTPS for a host fails, or soon will.
    pub(crate) fn problem(&self, host: &str, now: u64) -> Option<(HealthLevel, String)> {
        let failure = self.0.borrow().failures.get(host).cloned();
        let failure = failure.filter(|_| !self.has_own(host, now));
        let (level, state) = match self.find_at(host, now).map(|it| it.validity) {
            Some((_, until)) if until <= now => (HealthLevel::Error, "has expired"),
            Some((from, _)) if now < from => (HealthLevel::Error, "is not valid yet"),
            Some(validity) if expires_soon(validity, now) => (HealthLevel::Warning, "expires soon"),
            _ if failure.is_none() => return None,
            Some(_) => (HealthLevel::Warning, "cannot be renewed"),
            None => (HealthLevel::Error, "cannot be obtained"),
        };
        let cause = failure.map(|it| format!(": {it}")).unwrap_or_default();
        Some((level, format!("the certificate for {host} {state}{cause}")))
    }

    pub(crate) fn forget_ordered(&self, host: &str) {
        self.0.send_modify(|known| {
            known.ordered.remove(host);
        });
    }
}

fn files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(dir)?;
    let mut files: Vec<PathBuf> = entries
        .map(|entry| entry.map(|entry| entry.path()))
        .collect::<Result<_, _>>()?;
    files.sort();
    Ok(files)
}

/// Reads a small text file. Other kinds of files are refused, because opening a named pipe would block.
pub(crate) fn text(path: &Path) -> io::Result<String> {
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    if metadata.len() > MAX_BYTES {
        let text = format!("the file is too large (maximum {} MiB)", MAX_BYTES >> 20);
        return Err(io::Error::other(text));
    }
    Ok(String::from_utf8_lossy(&fs::read(path)?).into_owned())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {

    use super::super::certificate::tests::pem;
    use super::*;

    #[test]
    fn the_certificate_that_expires_last_is_presented() {
        let all = Certificates::default();
        let until = |host: &str| all.find(host).map(|found| found.validity.1);
        assert_eq!(until("a.b"), None);
        let read = |hosts: &[&str], year| Certificate::read(pem(hosts, year)).unwrap();
        all.add_ordered("a.b".into(), read(&["a.b"], 2030));
        let ordered = until("a.b");
        all.set_own(vec![
            read(&["*.b"], 2031).into(),
            read(&["c.b"], 2029).into(),
        ]);
        assert!(until("a.b") > ordered && until("x.b") == until("a.b"));
        all.set_own(Vec::new());
        assert_eq!((until("a.b"), until("x.b")), (ordered, None));
        all.forget_ordered("a.b");
        assert_eq!(until("a.b"), None);
    }

    #[test]
    fn a_certificate_that_is_not_valid_yet_waits() {
        let all = Certificates::default();
        let read = |year| Certificate::read(pem(&["a.b"], year)).unwrap();
        let (current, mut next) = (read(2030), read(2031));
        let start = current.validity.1 - 10;
        next.validity.0 = start;
        all.set_own(vec![current.into(), next.into()]);
        let is_next = |now| all.find_at("a.b", now).unwrap().validity.0 == start;
        assert!(!is_next(start - 1) && is_next(start));
    }

    #[test]
    fn a_failed_order_is_a_problem_until_there_is_a_new_certificate() {
        let (all, certificate) = (
            Certificates::default(),
            Certificate::read(pem(&["a.b"], 2100)).unwrap(),
        );
        let ((from, until), level) = (certificate.validity, |now| {
            all.problem("a.b", now).map(|it| it.0)
        });
        assert_eq!(level(from), None);
        all.note_failure("a.b", "refused");
        assert_eq!(level(from), Some(HealthLevel::Error));
        all.add_ordered("a.b".into(), certificate);
        assert_eq!(
            [from, until - 1, until].map(level),
            [None, Some(HealthLevel::Warning), Some(HealthLevel::Error)]
        );
        assert_eq!(level(from - 1), Some(HealthLevel::Error));
        all.note_failure("a.b", "refused");
        assert!(
            all.problem("a.b", from)
                .unwrap()
                .1
                .ends_with("cannot be renewed: refused")
        );
    }

    #[test]
    fn each_name_has_one_expiry_time() {
        let all = Certificates::default();
        let read = |year| Certificate::read(pem(&["a.b"], year)).unwrap();
        all.add_ordered("a.b".into(), read(2100));
        all.set_own(vec![
            read(2101).into(),
            read(2021).into(),
            read(2101).into(),
        ]);
        assert_eq!(all.expiries(), [("a.b".to_owned(), read(2101).validity.1)]);
    }
}
