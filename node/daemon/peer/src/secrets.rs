//! Requests about secrets. `starling-secrets` authorises and answers them.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};
use starling_engine::ClaimProof;
use starling_wire::secrets::SecretVersion;
use starling_wire::{Digest, NodeId, TaskId};

/// Maximum number of nodes that an [`Entry`] lists. At that limit, the value counts as exposed to all nodes.
const MAX_EXPOSED: usize = 256;

/// Identifies one value of a secret.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SecretId {
    pub project: String,
    pub name: String,
    pub version: SecretVersion,
}

/// Formats the secret's name for messages, without the version.
impl fmt::Display for SecretId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.project.is_empty() {
            write!(f, "{}/", self.project.escape_debug())?;
        }
        write!(f, "{}", self.name.escape_debug())
    }
}

/// The state of a version, without its value. A node that reports an entry stores the value, unless it is removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub id: SecretId,
    /// Milliseconds since 1970.
    pub created_at_ms: u64,
    /// Whether `apply` stored the version.
    pub from_file: bool,
    /// Whether the version was removed. The entry remains, so that a holder that was off learns of the removal.
    pub is_removed: bool,
    /// The nodes that have been given the value.
    pub exposed: BTreeSet<NodeId>,
}

impl Entry {
    /// Adds another node's knowledge of the same version. The order of merges does not matter.
    pub fn merge(&mut self, other: &Self) {
        self.is_removed |= other.is_removed;
        self.exposed.extend(&other.exposed);
        while self.exposed.len() > MAX_EXPOSED {
            self.exposed.pop_last();
        }
    }

    /// Whether a node may have been given the value.
    pub fn is_exposed_to(&self, node: &NodeId) -> bool {
        self.exposed.len() >= MAX_EXPOSED || self.exposed.contains(node)
    }
}

/// The public key to which a value is sealed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recipient(pub [u8; 32]);

/// A request about secrets. Since version 10.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum SecretCall {
    /// The node's entries, of one project or of all. For admins.
    List(Option<String>),
    /// The versions of a secret whose values have this keyed hash. For admins.
    Compare {
        project: String,
        name: String,
        salt: [u8; 32],
        digest: Digest,
    },
    /// Makes the node merge these entries and fetch the values that it lacks. Returns its resulting entries. For admins.
    Offer(Vec<Entry>),
    /// The value of an offered entry.
    Fetch(SecretId, Recipient),
    /// A value for a job that is placed on the caller.
    Release(SecretId, Recipient, Box<ClaimProof>),
    /// The node's entries of TLS keys. For nodes with the granted label `ingress`.
    Certificates,
    /// A TLS key with its certificates. For the same nodes.
    Certificate(SecretId, Recipient),
    /// The versions that the node's jobs refer to. For admins.
    Uses,
    /// The secret that a task on the node waits for, as a message.
    Waiting(TaskId),
}
