//! TLS 1.3 in which both sides are identified by Ed25519 keys. Certificates are self-signed and only carry the key, so
//! their names and dates are ignored.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error,
    PeerIncompatible, ServerConfig, SignatureScheme,
};

use crate::credential::encode_key;
use crate::{Credential, CredentialError, CredentialKind};

/// The DER that precedes the seed in a PKCS #8 private key (RFC 8410).
const PRIVATE_KEY_PREFIX: &[u8] =
    b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
/// The DER that precedes the key in a SubjectPublicKeyInfo.
const PUBLIC_KEY_PREFIX: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";

/// Returns the cryptography provider.
#[expect(
    deprecated,
    reason = "ring lacks post-quantum key exchange, but the links between nodes use it, and a second library would enlarge the program"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Creates a certificate for the key with this seed. The same arguments give the same certificate.
pub fn self_signed(
    seed: &[u8; 32],
    names: Vec<String>,
) -> Result<(CertificateDer<'static>, PrivateKeyDer<'static>), CredentialError> {
    let key = PrivatePkcs8KeyDer::from([PRIVATE_KEY_PREFIX, seed].concat());
    let certificate = rcgen::KeyPair::from_pkcs8_der_and_sign_algo(&key, &rcgen::PKCS_ED25519)
        .and_then(|pair| rcgen::CertificateParams::new(names)?.self_signed(&pair))
        .map_err(|_| CredentialError::Certificate)?;
    Ok((certificate.into(), key.into()))
}

/// Returns the Ed25519 key of a certificate.
pub fn key_of(certificate: &CertificateDer<'_>) -> Option<[u8; 32]> {
    let parsed = ParsedCertificate::try_from(certificate).ok()?;
    let info = parsed.subject_public_key_info();
    info.strip_prefix(PUBLIC_KEY_PREFIX)?.try_into().ok()
}

/// Configures a server that accepts any Ed25519 client certificate, or none. The caller must look the key up.
pub fn server_config(
    certificate: CertificateDer<'static>,
    key: PrivateKeyDer<'static>,
) -> Result<ServerConfig, Error> {
    let provider = provider();
    let verifier = KeyVerifier {
        nodes: Vec::new(),
        algorithms: provider.signature_verification_algorithms,
    };
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(Arc::new(verifier))
        .with_single_cert(vec![certificate], key)?;
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// Configures a client that accepts only the nodes of `credential`.
pub(crate) fn client_config(credential: &Credential) -> Result<ClientConfig, Error> {
    let provider = provider();
    let verifier = KeyVerifier {
        nodes: credential.nodes().iter().map(|it| it.id.clone()).collect(),
        algorithms: provider.signature_verification_algorithms,
    };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    if credential.kind() == CredentialKind::Token {
        return Ok(builder.with_no_client_auth());
    }
    let (certificate, key) = self_signed(credential.secret(), Vec::new())
        .map_err(|error| Error::General(error.to_string()))?;
    builder.with_client_auth_cert(vec![certificate], key)
}

/// The error for a server whose key is not pinned.
pub(crate) const UNKNOWN_NODE: Error = Error::InvalidCertificate(CertificateError::UnknownIssuer);

#[derive(Debug)]
struct KeyVerifier {
    /// The IDs of the acceptable servers.
    nodes: Vec<String>,
    algorithms: WebPkiSupportedAlgorithms,
}

/// The methods that the verifiers of both sides share.
macro_rules! signature_checks {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls12NotOfferedOrEnabled.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, certificate, signature, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }
    };
}

impl ServerCertVerifier for KeyVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match key_of(certificate) {
            Some(key) if self.nodes.contains(&encode_key(&key)) => {
                Ok(ServerCertVerified::assertion())
            }
            _ => Err(UNKNOWN_NODE),
        }
    }

    signature_checks!();
}

impl ClientCertVerifier for KeyVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let key = key_of(certificate).ok_or(CertificateError::BadEncoding);
        Ok(key.map(|_| ClientCertVerified::assertion())?)
    }

    signature_checks!();
}
