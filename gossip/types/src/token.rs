//! Join tokens. A token is one line that contains a credential, addresses of members and a checksum. The checksum
//! distinguishes a truncated or corrupted token from a token of another cluster.

use std::fmt;

use data_encoding::BASE32_NOPAD;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::codec;
use crate::ids::NodeId;

/// The prefix of both kinds of token, so that earlier versions report an invite as a token of a newer version.
const PREFIX: &str = "starling1";
/// Length of the trailing checksum in bytes.
const CHECKSUM_LEN: usize = 5;
/// Maximum length of a token in bytes.
const MAX_LEN: usize = 8 * 1024;

/// The contents of a join token. `Debug` does not print key material.
#[derive(Clone, Debug)]
pub struct Token {
    /// The proof that the holder may join.
    pub credential: Credential,
    /// Members and their addresses. The first one issued the token.
    pub seeds: Vec<(NodeId, Vec<String>)>,
}

/// The secret part of a token.
#[derive(Clone)]
pub enum Credential {
    /// The cluster's shared secret. A locked cluster rejects it.
    Secret([u8; 32]),
    /// The private key of an invite in the membership log.
    Invite(InviteKey),
}

/// The private key of an invite, and the cluster whose log contains the invite.
#[derive(Clone, Serialize, Deserialize)]
pub struct InviteKey {
    /// The cluster's public ID.
    #[serde(rename = "c", with = "serde_bytes")]
    pub cluster: [u8; 8],
    /// The hash of the log's first entry.
    #[serde(rename = "g", with = "serde_bytes")]
    pub genesis: [u8; 32],
    /// The seed of the invite's Ed25519 key.
    #[serde(rename = "k", with = "serde_bytes")]
    pub seed: [u8; 32],
}

impl InviteKey {
    /// The key with this `seed`, for the log that begins with the entry `genesis`.
    pub const fn new(cluster: [u8; 8], genesis: [u8; 32], seed: [u8; 32]) -> Self {
        Self {
            cluster,
            genesis,
            seed,
        }
    }
}

impl fmt::Debug for InviteKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("InviteKey(..)")
    }
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Secret(_) => f.write_str("Secret(..)"),
            Self::Invite(key) => key.fmt(f),
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Body {
    #[serde(rename = "s", default, skip_serializing_if = "Option::is_none")]
    secret: Option<serde_bytes::ByteArray<32>>,
    #[serde(rename = "i", default, skip_serializing_if = "Option::is_none")]
    invite: Option<InviteKey>,
    #[serde(rename = "n")]
    seeds: Vec<(NodeId, Vec<String>)>,
}

/// An invalid join token.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid join token: {0}; copy the whole line that `starling token` prints")]
pub struct TokenError(&'static str);

impl Token {
    /// A token with these contents.
    pub const fn new(credential: Credential, seeds: Vec<(NodeId, Vec<String>)>) -> Self {
        Self { credential, seeds }
    }

    /// The token as one line.
    pub fn print(&self) -> String {
        let (secret, invite) = match &self.credential {
            Credential::Secret(secret) => (Some((*secret).into()), None),
            Credential::Invite(key) => (None, Some(key.clone())),
        };
        line_of(codec::encode(&Body {
            secret,
            invite,
            seeds: self.seeds.clone(),
        }))
    }

    /// Parses a token, ignoring surrounding whitespace.
    pub fn parse(text: &str) -> Result<Self, TokenError> {
        const NEWER: TokenError = TokenError("it was created by a newer version");
        let text = text.trim();
        let rest = text
            .strip_prefix(PREFIX)
            .ok_or(TokenError("it does not start with `starling1`"))?;
        if text.len() > MAX_LEN {
            return Err(TokenError("it is too long"));
        }
        let bytes = BASE32_NOPAD
            .decode(rest.to_ascii_uppercase().as_bytes())
            .map_err(|_| TokenError("a character is missing or invalid"))?;
        let (body, check) = bytes
            .split_last_chunk::<CHECKSUM_LEN>()
            .ok_or(TokenError("it is truncated"))?;
        if Sha256::digest(body)[..CHECKSUM_LEN] != *check {
            return Err(TokenError("checksum mismatch (truncated or corrupted)"));
        }
        let body: Body = codec::decode_shared(body, MAX_LEN).map_err(|_| NEWER)?;
        let credential = match (body.secret, body.invite) {
            (Some(secret), None) => Credential::Secret(secret.into_array()),
            (None, Some(key)) => Credential::Invite(key),
            _ => return Err(NEWER),
        };
        Ok(Self::new(credential, body.seeds))
    }
}

/// Adds the prefix and the checksum to an encoded body. Fuzz targets use it to get past the checksum.
pub fn line_of(mut body: Vec<u8>) -> String {
    let check = Sha256::digest(&body);
    body.extend(&check[..CHECKSUM_LEN]);
    format!("{PREFIX}{}", BASE32_NOPAD.encode(&body).to_lowercase())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn tokens() -> [Token; 2] {
        let invite = InviteKey::new([5; 8], [6; 32], [171; 32]);
        [Credential::Secret([171; 32]), Credential::Invite(invite)].map(|credential| {
            let addrs = vec!["/ip4/10.0.0.1/tcp/1".into()];
            Token::new(credential, vec![(NodeId([1; 32]), addrs)])
        })
    }

    #[test]
    fn a_token_round_trips_and_hides_its_key() {
        for token in tokens() {
            let back = Token::parse(&format!("  {}\n", token.print())).unwrap();
            assert_eq!((back.print(), &back.seeds), (token.print(), &token.seeds));
            assert!(!format!("{back:?}").contains("171"));
        }
    }

    #[test]
    fn a_secret_keeps_the_encoding_of_earlier_versions() {
        let body = [&b"\xa2\x61s\x58\x20"[..], &[7; 32], b"\x61n\x80"].concat();
        let token = Token::new(Credential::Secret([7; 32]), Vec::new());
        assert_eq!(token.print(), line_of(body));
    }

    #[test]
    fn a_truncated_or_corrupted_token_is_rejected() {
        for line in tokens().map(|token| token.print()) {
            for cut in 0..line.len() {
                assert!(Token::parse(&line[..cut]).is_err());
            }
            for at in PREFIX.len()..line.len() {
                let mut garbled = line.clone().into_bytes();
                garbled[at] = if garbled[at] == b'a' { b'b' } else { b'a' };
                assert!(Token::parse(&String::from_utf8(garbled).unwrap()).is_err());
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(52), ..ProptestConfig::default() })]

        #[test]
        fn no_text_panics_the_decoder(text in "(starling1)?\\PC{0,60}") {
            prop_assert!(Token::parse(&text).is_err());
        }

        #[test]
        fn an_altered_body_is_rejected_or_round_trips(
            kind in 0..2_usize,
            changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..4),
        ) {
            let line = tokens()[kind].print().to_uppercase();
            let mut body = BASE32_NOPAD.decode(&line.as_bytes()[PREFIX.len()..]).unwrap();
            body.truncate(body.len() - CHECKSUM_LEN);
            for (at, to) in changes {
                *at.get_mut(&mut body) = to;
            }
            if let Ok(token) = Token::parse(&line_of(body)) {
                prop_assert_eq!(Token::parse(&token.print()).unwrap().print(), token.print());
            }
        }
    }
}
