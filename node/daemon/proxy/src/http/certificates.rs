//! The certificates that the ingress presents.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use parking_lot::RwLock;
use rustls::ServerConfig;
use rustls::crypto::ring;
use rustls::pki_types::{PrivateKeyDer, UnixTime};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio_rustls::TlsAcceptor;

use crate::protocol::Credential;

/// Of the certificates for a host, the one with the greatest value is presented: the valid one that expires last. The
/// same certificate may be there with and without its chain. Times are in seconds since 1970.
pub fn preference((from, until): (u64, u64), key: &CertifiedKey, now: u64) -> impl Ord + use<> {
    (from <= now && now < until, until, key.cert.len())
}

type Entry = ((u64, u64), Arc<CertifiedKey>);

/// The certificates of each host name, and of the wildcard below each domain.
#[derive(Debug, Default)]
struct Index {
    hosts: HashMap<String, Vec<Entry>>,
    domains: HashMap<String, Vec<Entry>>,
}

impl Index {
    fn of(&self, host: &str) -> impl Iterator<Item = &Entry> {
        let wildcard = host
            .split_once('.')
            .and_then(|(_, domain)| self.domains.get(domain));
        wildcard.into_iter().chain(self.hosts.get(host)).flatten()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Certificates(RwLock<Index>);

impl Certificates {
    pub(crate) fn set(&self, all: &[Credential]) {
        let mut index = Index::default();
        for it in all {
            let key = PrivateKeyDer::try_from(&it.key[..]).ok();
            let Some(key) = key.and_then(|key| ring::sign::any_supported_type(&key).ok()) else {
                tracing::warn!(hosts = ?it.hosts, "cannot use the key of a certificate");
                continue;
            };
            let chain = it.chain.iter().map(|der| der.to_vec().into());
            let key = Arc::new(CertifiedKey::new(chain.collect(), key));
            for host in &it.hosts {
                let entries = match host.strip_prefix("*.") {
                    Some(domain) => index.domains.entry(domain.to_owned()),
                    None => index.hosts.entry(host.clone()),
                };
                entries.or_default().push((it.validity, Arc::clone(&key)));
            }
        }
        *self.0.write() = index;
    }

    /// `host` must be in lower case.
    pub(crate) fn has(&self, host: &str) -> bool {
        let index = self.0.read();
        index.of(host).next().is_some()
    }

    pub(crate) fn acceptor(self: &Arc<Self>) -> io::Result<TlsAcceptor> {
        let tls = ServerConfig::builder_with_provider(starling_api::tls::provider());
        let tls = tls
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?;
        let mut tls = tls
            .with_no_client_auth()
            .with_cert_resolver(Arc::clone(self) as _);
        tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Arc::new(tls).into())
    }
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let (host, now) = (
            hello.server_name()?.to_ascii_lowercase(),
            UnixTime::now().as_secs(),
        );
        let index = self.0.read();
        let best = index
            .of(&host)
            .max_by_key(|(validity, key)| preference(*validity, key, now));
        best.map(|(_, key)| Arc::clone(key))
    }
}
