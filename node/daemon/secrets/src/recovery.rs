//! Backups that only the recovery key opens.
//!
//! ```text
//!   admin ── backup: a signed manifest, and each signed value ──▶ backup nodes (workers) ── store
//!   node with the recovery key ◀── restore: verifies, merges and opens ──┘
//! ```
//!
//! Anyone can seal to a public key, so an admin's signature proves a value. The manifest lists the versions and the
//! removals, so a backup node cannot omit one of them without a trace; it can only present an older manifest, which is dated.

mod backup;
mod restore;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod schedules;
mod store;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use starling_api::ApiError;
use starling_engine::Engine;
use starling_engine::trust::Roster;
use starling_peer::secrets::{Recipient, SecretId};
use starling_sorted::SortedSet;
use starling_types::codec;
use starling_types::ids::{Digest, NodeId};
use starling_types::sign::Signature;

use crate::seal::label;
use crate::{Sealed, SecretError, Secrets};
pub use restore::Restored;
pub(crate) use store::{Inventory, Store};

/// The label of sealed entries. Stored data depends on it.
const ENTRIES_LABEL: &[u8] = b"entries";

/// The name of a version on the backup nodes, which do not learn the names of secrets.
pub(crate) fn alias(id: &SecretId) -> Digest {
    Digest(blake3::hash(&label(id)).into())
}

/// A part of a backup.
trait Document: Serialize + DeserializeOwned {
    /// Separates the signatures from all others of the node's key. Stored data depends on it.
    const DOMAIN: &[u8];
}

/// The state of one admin's catalog.
#[derive(Clone, Serialize, Deserialize)]
struct Manifest {
    /// Changes with the contents.
    state: Digest,
    /// The cluster's time, in milliseconds since 1970.
    at_ms: u64,
    live: SortedSet<Digest>,
    removed: SortedSet<Digest>,
    /// The entries of all those versions.
    entries: Sealed,
}

impl Document for Manifest {
    const DOMAIN: &[u8] = b"starling secret manifest 1\0";
}

/// The backup of one version.
#[derive(Serialize, Deserialize)]
struct Backup {
    alias: Digest,
    /// A list with its entry.
    entries: Sealed,
    value: Sealed,
}

impl Document for Backup {
    const DOMAIN: &[u8] = b"starling secret backup 1\0";
}

/// An encoded [`Document`] with an admin's signature.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Signed {
    signer: NodeId,
    #[serde(with = "serde_bytes")]
    bytes: Vec<u8>,
    signature: Signature,
}

fn signed_bytes<T: Document>(bytes: &[u8]) -> Vec<u8> {
    [T::DOMAIN, blake3::hash(bytes).as_bytes()].concat()
}

impl Signed {
    /// Decodes the document without verifying it.
    fn decode<T: Document>(&self) -> Result<T, SecretError> {
        codec::decode_shared(&self.bytes, self.bytes.len()).map_err(|_| SecretError::Forged)
    }
}

/// Whether another node's backup with this signer counts. A lost admin may have been expelled already. A demoted one is
/// a worker, and could sign anything.
fn is_trusted(signer: &NodeId, roster: &Roster) -> bool {
    match roster.member(signer) {
        Some(_) => roster.is_admin(signer),
        None => roster.was_admin(signer) && !roster.is_member(signer),
    }
}

impl Secrets {
    /// The key to which backups are sealed.
    fn recovery_recipient(&self) -> Option<Recipient> {
        crate::seal::recovery_recipient(&self.roster().recovery_key()?.0)
    }

    async fn sign<T: Document>(&self, document: &T) -> Result<Signed, ApiError> {
        let bytes = codec::encode(document);
        let message = signed_bytes::<T>(&bytes);
        let sign = move |engine: &Engine| engine.gossip().signer().sign(&message);
        Ok(Signed {
            signer: self.0.node.me,
            signature: self.0.node.handle.read(sign).await?,
            bytes,
        })
    }

    /// Decodes a document if its signature is genuine. The role of the signer is not checked.
    async fn verify<T: Document>(&self, signed: &Signed) -> Result<T, ApiError> {
        let (signer, signature) = (signed.signer, signed.signature);
        let message = signed_bytes::<T>(&signed.bytes);
        let verify = move |it: &Engine| it.gossip().signer().verify(&signer, &message, &signature);
        match self.0.node.handle.read(verify).await? {
            true => Ok(signed.decode()?),
            false => Err(SecretError::Forged.into()),
        }
    }
}
