//! Encryption to one node: HPKE (RFC 9180) in base mode with X25519, HKDF-SHA256 and ChaCha20-Poly1305.

use std::fmt;
use std::sync::Arc;

use ed25519_dalek::{SigningKey, VerifyingKey};
use hpke::aead::ChaCha20Poly1305;
use hpke::kdf::HkdfSha256;
use hpke::kem::X25519HkdfSha256 as X25519;
use hpke::{Deserializable, Kem, OpModeR, OpModeS, Serializable};
use serde::{Deserialize, Serialize};
use starling_peer::secrets::{Recipient, SecretId};
use starling_types::codec;
use zeroize::Zeroizing;

use crate::SecretError;

/// Separates the sealing key from other keys that derive from the node's seed. Stored data depends on it.
const KEY_CONTEXT: &str = "starling 2026-12-27 sealing key";
/// HPKE's `info`. Stored data depends on it.
const INFO: &[u8] = b"starling secret 1";

/// A clear value, which is overwritten when it is dropped.
pub(crate) type Value = Zeroizing<Vec<u8>>;

/// A value that only one node can read.
#[derive(Clone, Serialize, Deserialize)]
pub struct Sealed {
    to: Recipient,
    #[serde(with = "serde_bytes")]
    encapsulated: Vec<u8>,
    #[serde(with = "serde_bytes")]
    ciphertext: Vec<u8>,
}

impl Sealed {
    /// Encrypts a value. It opens only with the same `label`, so that one value cannot stand in for another.
    pub fn new(to: Recipient, label: &[u8], value: &[u8]) -> Result<Self, SecretError> {
        let sealed = Deserializable::from_bytes(&to.0).and_then(|key| {
            let mode = &OpModeS::Base;
            hpke::single_shot_seal::<ChaCha20Poly1305, HkdfSha256, X25519>(
                mode, &key, INFO, value, label,
            )
        });
        let (encapsulated, ciphertext) = sealed.map_err(|_| SecretError::Unsealable)?;
        Ok(Self {
            to,
            encapsulated: encapsulated.to_bytes().to_vec(),
            ciphertext,
        })
    }

    pub(crate) const fn recipient(&self) -> Recipient {
        self.to
    }
}

/// The label of a secret's value. Stored data depends on it.
pub(crate) fn label(id: &SecretId) -> Vec<u8> {
    codec::encode(&(&id.project, &id.name, id.version.to_string()))
}

/// The X25519 key that corresponds to a public recovery key, by the map between the curves in RFC 7748.
pub(crate) fn recovery_recipient(key: &[u8; 32]) -> Option<Recipient> {
    let key = VerifyingKey::from_bytes(key)
        .ok()
        .filter(|it| !it.is_weak())?;
    Some(Recipient(key.to_montgomery().to_bytes()))
}

/// The key pair with which a node reads sealed values.
#[derive(Clone)]
pub struct SealingKey {
    private: Arc<<X25519 as Kem>::PrivateKey>,
    public: Recipient,
}

/// Omits the private key.
impl fmt::Debug for SealingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SealingKey").finish_non_exhaustive()
    }
}

impl SealingKey {
    /// Derives the pair from the seed of the node's key.
    pub fn from_seed(seed: &[u8; 32]) -> Self {
        let material = Zeroizing::new(blake3::derive_key(KEY_CONTEXT, seed));
        let (private, public) = X25519::derive_keypair(&*material);
        Self {
            private: Arc::new(private),
            public: Recipient(public.to_bytes().into()),
        }
    }

    /// The pair of a recovery key, whose public part is [`recovery_recipient`].
    pub(crate) fn for_recovery(seed: &[u8; 32]) -> Result<Self, SecretError> {
        Self::from_private(&*Zeroizing::new(
            SigningKey::from_bytes(seed).to_scalar_bytes(),
        ))
    }

    pub(crate) fn from_private(bytes: &[u8]) -> Result<Self, SecretError> {
        let private = Deserializable::from_bytes(bytes).map_err(|_| SecretError::Unsealable)?;
        Ok(Self {
            public: Recipient(X25519::sk_to_pk(&private).to_bytes().into()),
            private: Arc::new(private),
        })
    }

    pub(crate) fn private_bytes(&self) -> Value {
        let mut bytes = Value::new(vec![0; <<X25519 as Kem>::PrivateKey>::size()]);
        self.private.write_exact(&mut bytes);
        bytes
    }

    pub const fn public(&self) -> Recipient {
        self.public
    }

    /// Decrypts a value that was sealed to this key with this label.
    pub fn open(&self, label: &[u8], sealed: &Sealed) -> Result<Value, SecretError> {
        let opened = Deserializable::from_bytes(&sealed.encapsulated).and_then(|key| {
            hpke::single_shot_open::<ChaCha20Poly1305, HkdfSha256, X25519>(
                &OpModeR::Base,
                &self.private,
                &key,
                INFO,
                &sealed.ciphertext,
                label,
            )
        });
        opened.map(Value::new).map_err(|_| SecretError::Unsealable)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_value_opens_only_with_its_key_and_label() {
        let [key, other] = [1, 2].map(|seed| SealingKey::from_seed(&[seed; 32]));
        let mut sealed = Sealed::new(key.public(), b"a", b"hunter2").unwrap();
        assert_eq!(*key.open(b"a", &sealed).unwrap(), b"hunter2");
        assert!(other.open(b"a", &sealed).is_err());
        assert!(key.open(b"b", &sealed).is_err());
        sealed.ciphertext[0] ^= 1;
        assert!(key.open(b"a", &sealed).is_err());
    }
}
