//! TLS 1.3 in which both nodes prove their own Ed25519 keys, as raw public keys (RFC 7250).

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, ring, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{
    CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, Connection, DigitallySignedStruct,
    DistinguishedName, Error, ServerConfig, ServerConnection, SignatureScheme,
};
use starling_net::LINK_PROTOCOL;
use starling_wire::{Ed25519, NodeId, Signer as _};

/// The DER before the 32 bytes of an Ed25519 key (RFC 8410).
const PUBLIC_PREFIX: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";
const PRIVATE_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

pub(crate) struct Tls {
    pub(super) me: NodeId,
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

impl Tls {
    pub(super) fn new(seed: &[u8; 32]) -> Result<Self, Error> {
        let me = Ed25519::from_seed(seed).node();
        let private = PrivatePkcs8KeyDer::from([PRIVATE_PREFIX, seed].concat());
        let public = vec![[PUBLIC_PREFIX, &me.0].concat().into()];
        let key = Arc::new(CertifiedKey::new(
            public,
            ring::sign::any_eddsa_type(&private)?,
        ));
        let provider = Arc::new(provider());
        let verifier = Arc::new(AnyNode(provider.signature_verification_algorithms));

        let mut client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::clone(&verifier) as _)
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(
                Arc::clone(&key),
            )));
        (client.alpn_protocols, client.enable_sni) = (vec![LINK_PROTOCOL.to_vec()], false);
        client.resumption = Resumption::disabled();

        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(key)));
        (server.alpn_protocols, server.send_tls13_tickets) = (vec![LINK_PROTOCOL.to_vec()], 0);
        server.session_storage = Arc::new(NoServerSessionStorage {});
        // The client's order applies, unless AES is slow here.
        server.ignore_client_order = !has_aes();
        Ok(Self {
            me,
            client: Arc::new(client),
            server: Arc::new(server),
        })
    }

    pub(super) fn client(&self) -> Result<Connection, Error> {
        let name = ServerName::from(std::net::Ipv4Addr::UNSPECIFIED);
        ClientConnection::new(Arc::clone(&self.client), name).map(Connection::Client)
    }

    pub(super) fn server(&self) -> Result<Connection, Error> {
        ServerConnection::new(Arc::clone(&self.server)).map(Connection::Server)
    }
}

fn has_aes() -> bool {
    #[cfg(target_arch = "x86_64")]
    return std::arch::is_x86_feature_detected!("aes");
    #[cfg(target_arch = "aarch64")]
    return std::arch::is_aarch64_feature_detected!("aes");
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    false
}

fn provider() -> CryptoProvider {
    use ring::cipher_suite::{
        TLS13_AES_128_GCM_SHA256 as AES, TLS13_CHACHA20_POLY1305_SHA256 as CHACHA,
    };
    CryptoProvider {
        cipher_suites: if has_aes() {
            vec![AES, CHACHA]
        } else {
            vec![CHACHA, AES]
        },
        ..Arc::unwrap_or_clone(starling_api::tls::provider())
    }
}

fn node_of(key: &CertificateDer<'_>) -> Result<NodeId, Error> {
    let key = key
        .strip_prefix(PUBLIC_PREFIX)
        .and_then(|it| it.try_into().ok());
    key.map(NodeId)
        .ok_or_else(|| CertificateError::BadEncoding.into())
}

/// The node whose key a completed handshake has proved.
pub(super) fn peer_of(tls: &Connection) -> Option<NodeId> {
    node_of(tls.peer_certificates()?.first()?).ok()
}

/// Accepts the holder of any Ed25519 key. The caller then checks [`peer_of`].
#[derive(Debug)]
struct AnyNode(WebPkiSupportedAlgorithms);

/// The methods that both verifiers have.
macro_rules! signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(CertificateError::BadSignature.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            key: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let key = SubjectPublicKeyInfoDer::from(key.as_ref());
            verify_tls13_signature_with_raw_key(message, &key, signature, &self.0)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for AnyNode {
    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        node_of(key).map(|_| ServerCertVerified::assertion())
    }

    signatures!();
}

impl ClientCertVerifier for AnyNode {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        node_of(key).map(|_| ClientCertVerified::assertion())
    }

    signatures!();
}
