//! The text form of a user's credential: `PREFIX_SECRET,NODE@ADDRESS+ADDRESS,...`.

use std::fmt;
use std::str::FromStr;
use std::sync::LazyLock;

use data_encoding::{Encoding, Specification};

use crate::{ApiNode, CredentialKind};

/// Maximum number of nodes in a credential.
pub const MAX_API_NODES: usize = 8;
/// Maximum number of addresses per node.
const MAX_ADDRESSES: usize = 4;

const PREFIXES: [(CredentialKind, &str); 3] = [
    (CredentialKind::Invite, "starling-user_"),
    (CredentialKind::Key, "starling-key_"),
    (CredentialKind::Token, "starling-api_"),
];

/// The encoding of node IDs.
static BASE32: LazyLock<Encoding> = LazyLock::new(|| {
    let mut specification = Specification::new();
    let symbols = "0123456789abcdefghjkmnpqrstvwxyz";
    specification.symbols.push_str(symbols);
    let encoding = specification.encoding();
    encoding.unwrap_or(data_encoding::BASE32HEX_NOPAD)
});

pub(crate) fn encode_key(key: &[u8; 32]) -> String {
    BASE32.encode(key)
}

fn decode_key(text: &str) -> Option<[u8; 32]> {
    BASE32.decode(text.as_bytes()).ok()?.try_into().ok()
}

/// A user's secret, with the nodes to which it may be presented.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential {
    kind: CredentialKind,
    secret: [u8; 32],
    nodes: Vec<ApiNode>,
}

/// An error from parsing or creating a credential. It never quotes the credential.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CredentialError {
    /// The text does not start like a credential.
    #[error("the text is not a line or token from `starling user add`")]
    Unknown,
    /// The text is truncated or was changed.
    #[error("the line or token is incomplete; copy all of it")]
    Damaged,
    /// The operating system provides no random numbers.
    #[error("cannot get random numbers from the operating system")]
    NoRandomness,
    /// The cryptography library rejected the key.
    #[error("cannot create a certificate for the key")]
    Certificate,
}

impl Credential {
    /// Creates a credential with a random secret.
    pub fn generate(kind: CredentialKind, nodes: &[ApiNode]) -> Result<Self, CredentialError> {
        let mut secret = [0; 32];
        let filled = crate::tls::provider().secure_random.fill(&mut secret);
        filled.map_err(|_| CredentialError::NoRandomness)?;
        let mut credential = Self {
            kind,
            secret,
            nodes: Vec::new(),
        };
        credential.update_nodes(nodes);
        Ok(credential)
    }

    /// Returns the form of the credential.
    pub const fn kind(&self) -> CredentialKind {
        self.kind
    }

    /// Returns the secret of a token, or the seed of an Ed25519 key.
    pub const fn secret(&self) -> &[u8; 32] {
        &self.secret
    }

    /// Returns the public key for which the secret is the seed.
    pub fn public_key(&self) -> Result<[u8; 32], CredentialError> {
        let (certificate, _) = crate::tls::self_signed(&self.secret, Vec::new())?;
        crate::tls::key_of(&certificate).ok_or(CredentialError::Certificate)
    }

    /// Returns the nodes whose keys are trusted.
    pub fn nodes(&self) -> &[ApiNode] {
        &self.nodes
    }

    /// Replaces the nodes with `current`. Nodes that stay keep their place and their earlier addresses, which may be
    /// those of a tunnel.
    pub(crate) fn update_nodes(&mut self, current: &[ApiNode]) {
        let is_current = |node: &ApiNode| current.iter().any(|it| it.id == node.id);
        self.nodes.retain(is_current);
        for node in current {
            for address in &node.addresses {
                self.add_address(&node.id, address);
            }
        }
    }

    /// Adds an address of a node. If the node has too many, the last is replaced.
    pub(crate) fn add_address(&mut self, id: &str, address: &str) {
        if decode_key(id).is_none() || !is_address(address) {
            return;
        }
        let has_capacity = self.nodes.len() < MAX_API_NODES;
        match self.nodes.iter_mut().find(|node| node.id == id) {
            Some(node) if node.addresses.iter().any(|known| known == address) => {}
            Some(node) => {
                node.addresses.truncate(MAX_ADDRESSES - 1);
                node.addresses.insert(0, address.to_owned());
            }
            None if has_capacity => {
                let node = ApiNode::new(id.to_owned(), vec![address.to_owned()]);
                self.nodes.push(node);
            }
            None => {}
        }
    }

    /// Returns the text without the nodes, which suffices as a bearer token.
    pub(crate) fn bearer(&self) -> String {
        let prefix = PREFIXES.iter().find(|(kind, _)| *kind == self.kind);
        let prefix = prefix.map_or("", |(_, prefix)| prefix);
        format!("{prefix}{}", encode_key(&self.secret))
    }

    /// Returns the text form, which contains the secret.
    pub fn reveal(&self) -> String {
        let nodes = self.nodes.iter();
        let nodes = nodes.map(|node| format!(",{}@{}", node.id, node.addresses.join("+")));
        self.bearer() + &nodes.collect::<String>()
    }
}

fn is_address(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte);
    text.rsplit_once(':').is_some_and(|(host, port)| {
        (1..=255).contains(&host.len())
            && host.bytes().all(is_allowed)
            && port.parse::<u16>().is_ok()
    })
}

impl FromStr for Credential {
    type Err = CredentialError;

    fn from_str(text: &str) -> Result<Self, CredentialError> {
        let after_prefix = |(kind, prefix)| Some((kind, text.trim().strip_prefix(prefix)?));
        let found = PREFIXES.into_iter().find_map(after_prefix);
        let (kind, rest) = found.ok_or(CredentialError::Unknown)?;
        let mut parts = rest.split(',');
        let secret = parts.next().and_then(decode_key);
        let node = |part: &str| {
            let (id, addresses) = part.split_once('@')?;
            decode_key(id)?;
            let addresses = addresses.split('+').take(MAX_ADDRESSES);
            let addresses = addresses.map(|it| is_address(it).then(|| it.to_owned()));
            Some(ApiNode::new(
                id.to_owned(),
                addresses.collect::<Option<_>>()?,
            ))
        };
        let nodes: Option<_> = parts.take(MAX_API_NODES).map(node).collect();
        let (secret, nodes) = secret.zip(nodes).ok_or(CredentialError::Damaged)?;
        Ok(Self {
            kind,
            secret,
            nodes,
        })
    }
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("Credential");
        shown.field("kind", &self.kind).field("nodes", &self.nodes);
        shown.finish_non_exhaustive()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn node(byte: u8, addresses: &[&str]) -> ApiNode {
        let addresses = addresses.iter().map(ToString::to_string);
        ApiNode::new(encode_key(&[byte; 32]), addresses.collect())
    }

    #[test]
    fn a_credential_survives_its_text_form_and_debug_hides_the_secret() {
        let nodes = [
            node(1, &["attic:7700", "[fd00::1]:7700"]),
            node(2, &["10.0.0.2:1"]),
        ];
        for (kind, _) in PREFIXES {
            let credential = Credential::generate(kind, &nodes).unwrap();
            let text = credential.reveal();
            assert_eq!(format!("{text}\n").parse(), Ok(credential.clone()));
            assert_eq!(
                text[..90].parse::<Credential>(),
                Err(CredentialError::Damaged)
            );
            assert!(!format!("{credential:?}").contains("secret"));
        }
    }

    #[test]
    fn an_update_drops_former_admins_and_keeps_known_addresses() {
        let before = [node(1, &["a:1"]), node(2, &["tunnel:2"]), node(3, &["c:3"])];
        let mut credential = Credential::generate(CredentialKind::Key, &before).unwrap();
        let after = [
            node(4, &["d:4", "x,y:4"]),
            node(3, &[]),
            node(2, &["b:2"]),
            node(5, &[]),
        ];
        credential.update_nodes(&after);
        let expected = [
            node(2, &["b:2", "tunnel:2"]),
            node(3, &["c:3"]),
            node(4, &["d:4"]),
        ];
        assert_eq!(credential.nodes(), expected);
    }

    proptest! {
        #[test]
        fn parsing_never_panics(rest in "[0-9a-z]{50,53}(,[0-9a-z]{52}@\\PC{0,12}){0,3}") {
            if let Ok(credential) = format!("starling-api_{rest}").parse::<Credential>() {
                prop_assert_eq!(credential.reveal().parse(), Ok(credential));
            }
        }
    }
}
