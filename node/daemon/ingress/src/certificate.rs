//! A certificate and its private key, parsed from PEM.

use std::fmt;
use std::sync::Arc;

use instant_acme::CertificateIdentifier;
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use starling_proxy::protocol::Credential;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::parse_x509_certificate;

/// A certificate that the server can present.
pub(crate) struct Certificate {
    /// Its host names, which may be wildcards (`*.`).
    pub(crate) names: Vec<String>,
    /// Start and end of validity, in seconds since 1970.
    pub(crate) validity: (u64, u64),
    /// Its name in requests for renewal information, if it names its issuer's key.
    pub(crate) id: Option<CertificateIdentifier<'static>>,
    /// The key and the chain. Empty for the user's certificates, which are neither stored nor shared.
    pub(crate) pem: String,
    pub(crate) key: Arc<CertifiedKey>,
    private: PrivateKeyDer<'static>,
}

/// Omits the private key.
impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("Certificate");
        let shown = shown.field("names", &self.names);
        shown
            .field("validity", &self.validity)
            .finish_non_exhaustive()
    }
}

impl Certificate {
    /// Parses a key and a chain that starts with the leaf certificate. The error is a message for users.
    pub(crate) fn read(pem: String) -> Result<Self, String> {
        let bytes = pem.as_bytes();
        let key = PrivateKeyDer::from_pem_slice(bytes)
            .map_err(|error| format!("no private key could be read: {error}"))?;
        let chain: Vec<CertificateDer<'static>> = CertificateDer::pem_slice_iter(bytes)
            .collect::<Result<_, _>>()
            .map_err(|error| format!("no certificate could be read: {error}"))?;
        let certificate = Self::new(chain, key)?;
        Ok(Self { pem, ..certificate })
    }

    /// Combines a key and a chain that starts with the leaf certificate. The error is a message for users.
    pub(crate) fn new(
        chain: Vec<CertificateDer<'static>>,
        private: PrivateKeyDer<'static>,
    ) -> Result<Self, String> {
        let key = ring::sign::any_supported_type(&private)
            .map_err(|error| format!("cannot use the private key: {error}"))?;
        let key = Arc::new(CertifiedKey::new(chain, key));
        let first = key.cert.first().ok_or("no certificate found")?;
        let (_, leaf) = parse_x509_certificate(first)
            .map_err(|error| format!("cannot parse the certificate: {error}"))?;
        let (names, validity) = facts(&leaf)?;
        key.keys_match()
            .map_err(|error| format!("the private key does not match the certificate: {error}"))?;
        Ok(Self {
            names,
            validity,
            id: identifier(&leaf),
            pem: String::new(),
            key: Arc::clone(&key),
            private,
        })
    }

    /// The form in which the proxy gets it, for these hosts.
    pub(crate) fn credential(&self, hosts: Vec<String>) -> Credential {
        Credential {
            hosts,
            validity: self.validity,
            chain: self.key.cert.iter().map(|it| it.to_vec().into()).collect(),
            key: self.private.secret_der().to_vec().into(),
        }
    }

    /// Whether a time, in seconds since 1970, is within the validity period.
    pub(crate) const fn is_valid(&self, now: u64) -> bool {
        self.validity.0 <= now && now < self.validity.1
    }

    /// Whether the certificate covers a host. `host` must be in lower case.
    pub(crate) fn is_for(&self, host: &str) -> bool {
        let below = host.split_once('.').map(|(_, parent)| parent);
        self.names.iter().any(|name| match name.strip_prefix("*.") {
            Some(parent) => below == Some(parent),
            None => name == host,
        })
    }

    /// The host names, separated by commas.
    pub(crate) fn names(&self) -> String {
        self.names.join(", ")
    }
}

fn identifier(leaf: &X509Certificate<'_>) -> Option<CertificateIdentifier<'static>> {
    let mut extensions = leaf.iter_extensions();
    let issuer = extensions.find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(issuer) => issuer.key_identifier.as_ref(),
        _ => None,
    })?;
    let serial = leaf.raw_serial();
    Some(CertificateIdentifier::new(issuer.0.into(), serial.into()))
}

fn facts(read: &X509Certificate<'_>) -> Result<(Vec<String>, (u64, u64)), String> {
    let names = read.subject_alternative_name().ok().flatten();
    let names = names.iter().flat_map(|names| &names.value.general_names);
    let names = names.filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        _ => None,
    });
    let names: Vec<String> = names.collect();
    if names.is_empty() {
        return Err("the certificate has no DNS names in subjectAltName".to_owned());
    }
    let validity = read.validity();
    let seconds = |time: x509_parser::time::ASN1Time| u64::try_from(time.timestamp()).unwrap_or(0);
    Ok((
        names,
        (seconds(validity.not_before), seconds(validity.not_after)),
    ))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(crate) mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    /// A key and a certificate for these hosts, valid in the years from 2020 until `year`.
    pub(crate) fn pem(hosts: &[&str], year: i32) -> String {
        let hosts: Vec<String> = hosts.iter().map(ToString::to_string).collect();
        let mut asked = CertificateParams::new(hosts).unwrap();
        asked.not_before = date_time_ymd(2020, 1, 1);
        asked.not_after = date_time_ymd(year, 1, 1);
        let key = KeyPair::generate().unwrap();
        let certificate = asked.self_signed(&key).unwrap();
        key.serialize_pem() + &certificate.pem()
    }

    #[test]
    fn names_and_validity_are_parsed() {
        let read = Certificate::read(pem(&["A.example.com", "*.b.example.com"], 2030)).unwrap();
        assert_eq!(read.validity, (1_577_836_800, 1_893_456_000));
        for (host, is_for) in [
            ("a.example.com", true),
            ("x.b.example.com", true),
            ("b.example.com", false),
            ("x.y.b.example.com", false),
            ("example.com", false),
        ] {
            assert_eq!(read.is_for(host), is_for, "{host}");
        }
        assert!(!format!("{read:?}").contains("PRIVATE"));
    }

    #[test]
    fn invalid_files_are_rejected_with_the_cause() {
        let (one, other) = (pem(&["a.b"], 2030), pem(&["a.b"], 2030));
        let at = one.find("-----BEGIN CERTIFICATE").unwrap();
        let other_at = other.find("-----BEGIN CERTIFICATE").unwrap();
        for (text, word) in [
            (String::new(), "no private key"),
            (one[..at].to_owned(), "no certificate"),
            (one[at..].to_owned(), "no private key"),
            (one[..at].to_owned() + &other[other_at..], "does not match"),
        ] {
            let error = Certificate::read(text).unwrap_err();
            assert!(error.contains(word), "{word}: {error}");
        }
    }
}
