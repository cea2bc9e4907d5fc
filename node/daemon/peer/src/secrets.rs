//! Requests about secrets. `starling-secrets` authorises and answers them.

use std::fmt;

use serde::{Deserialize, Serialize};
use starling_engine::ClaimProof;
use starling_sorted::SortedSet;
use starling_wire::secrets::SecretVersion;
use starling_wire::{Digest, JobId, NodeId, Signature, TaskId};

/// Maximum number of nodes that an [`Entry`] lists. At that limit, the value counts as exposed to all nodes.
const MAX_EXPOSED: usize = 256;
/// Maximum number of versions that an [`Order`] lists. At that limit, it also follows all lower ones.
const MAX_FOLLOWED: usize = 32;

/// Identifies one value of a secret.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SecretId {
    pub project: String,
    pub name: String,
    pub version: SecretVersion,
}

impl SecretId {
    pub fn is_same_secret(&self, other: &Self) -> bool {
        self.project == other.project && self.name == other.name
    }
}

/// The position of a version among those of its secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// The cluster's time at which the value was last stored, in milliseconds since 1970. It is raised above that of
    /// each version that the node knew.
    pub at_ms: u64,
    /// The versions that the node knew, except the removed ones.
    follows: SortedSet<SecretVersion>,
}

impl Order {
    pub fn new(at_ms: u64, known: impl IntoIterator<Item = SecretVersion>) -> Self {
        let mut follows = SortedSet::from_iter(known);
        while follows.len() > MAX_FOLLOWED {
            follows.pop_first();
        }
        Self { at_ms, follows }
    }

    /// Whether the node knew a version.
    pub fn is_after(&self, version: SecretVersion) -> bool {
        self.follows.contains(&version)
            || self.follows.len() >= MAX_FOLLOWED && Some(&version) < self.follows.first()
    }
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
    /// Milliseconds since 1970, or 0 if the version was recovered from a host's copy.
    pub created_at_ms: u64,
    /// Whether `apply` stored the version.
    pub from_file: bool,
    /// Whether the version was removed. The entry remains, so that a holder that was off learns of the removal.
    pub is_removed: bool,
    /// The nodes that have been given the value.
    pub exposed: SortedSet<NodeId>,
    /// `None` for a version that a release before 0.4.0 stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<Order>,
}

impl Entry {
    /// An entry that adds nothing when it is merged into another.
    pub const fn new(id: SecretId) -> Self {
        Self {
            id,
            created_at_ms: 0,
            from_file: false,
            is_removed: false,
            exposed: SortedSet::new(),
            order: None,
        }
    }

    /// Adds another node's knowledge of the same version. The order of merges does not matter.
    pub fn merge(&mut self, other: &Self) {
        self.is_removed |= other.is_removed;
        self.from_file |= other.from_file;
        self.created_at_ms = self.created_at_ms.max(other.created_at_ms);
        if let Some(other) = &other.order {
            let own = self.order.take().unwrap_or_default();
            let known = own.follows.union(&other.follows).copied();
            self.order = Some(Order::new(own.at_ms.max(other.at_ms), known));
        }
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
    /// A value for a job that is placed on the caller, or that it owns.
    Release(SecretId, Recipient, Box<ClaimProof>),
    /// The node's entries of TLS keys. For nodes with the granted label `ingress`.
    Certificates,
    /// A TLS key with its certificates. For the same nodes.
    Certificate(SecretId, Recipient),
    /// The versions that the node's jobs refer to. For admins.
    Uses,
    /// The secret that a task on the node waits for, as a message.
    Waiting(TaskId),
    /// Whether a job may still have tasks, if the node has its record.
    IsUnfinished(JobId),
    /// Those of these versions that are removed.
    Removed(Vec<SecretId>),
    /// The values that the node can release as a standby. For admins.
    Standby,
    /// The versions that the node has released to another as a standby. For admins.
    Relayed(NodeId),
    /// Makes the node fetch the caller's backups, unless it has this state. Returns the manifests of other admins
    /// that list one of the caller's versions as removed. For admins.
    BackUp(Digest),
    /// An admin's signed list of its versions.
    Manifest,
    /// One of those versions, signed, and sealed to the recovery key.
    Backup(Digest),
    /// The backups that the node stores for the present recovery key. For admins.
    BackedUp,
    /// The manifests that the node stores, and the list of its backups.
    Backups,
    /// One of those backups.
    StoredBackup(Digest),
    /// Like `Offer`, from a worker on which the recovery key has restored the entries. The key signs both nodes' IDs.
    HandOver(Vec<Entry>, Signature),
    /// The entries of the registry credentials with this project and name. Since version 16.
    Login(String, String),
}
