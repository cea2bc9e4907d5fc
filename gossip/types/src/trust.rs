//! Entries of the membership log. Each entry is signed and names the latest entries that its signer knew, so the log is
//! a hash graph with one root, the [`Action::Genesis`] entry. `starling_gossip::trust` stores and evaluates it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use core::net::IpAddr;
use serde::de;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_bytes::ByteBuf;
use sha2::{Digest as _, Sha256};
use starling_placement::Constraint;
use starling_sorted::SortedMap;

use crate::codec::{decode_shared, encode};
use crate::ids::{ArrayVisitor, BASE32, IdError, NodeId, thirty_two_bytes};
use crate::sign::{Signature, Signer};
use crate::time::Time;

/// Maximum size of an entry, in bytes.
pub const MAX_ENTRY: usize = 4 * 1024;
/// Maximum size of the first entry, in bytes. It can list about 1,100 admins.
pub const MAX_GENESIS: usize = 40 * 1024;
/// Maximum number of parents of an entry.
pub const MAX_PARENTS: usize = 32;
/// The user IDs of isolated projects. Distributions, systemd and the default subordinate ranges leave them unused.
pub const PROJECT_USERS: std::ops::Range<u32> = 0x7000_0000..0x7ffe_0000;

const ENTRY_DOMAIN: &[u8] = b"starling membership entry 1\0";
const PROOF_DOMAIN: &[u8] = b"starling invitation proof 1\0";

/// The SHA-256 hash of an entry's signed bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryHash(pub [u8; 32]);

thirty_two_bytes!(EntryHash, "entry hash");

/// The Ed25519 public key of a token, a user or the recovery key, or the hash of a bearer token.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId(pub [u8; 32]);

thirty_two_bytes!(KeyId, "key id");

impl From<NodeId> for KeyId {
    fn from(key: NodeId) -> Self {
        Self(key.0)
    }
}

/// Labels that an admin has granted to a node, as opposed to those that the node declares.
pub type GrantedLabels = BTreeMap<String, String>;

/// The rights of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeRole {
    /// May do everything, including changing the log.
    Admin,
    /// Runs tasks, relays and stores job records.
    Worker,
}

impl fmt::Display for NodeRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Admin => "admin",
            Self::Worker => "worker",
        })
    }
}

/// The rights of an API user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UserRole {
    /// May read, except the values of variables.
    Viewer,
    /// May also change the jobs of some projects.
    Deployer {
        /// The names of the projects.
        projects: BTreeSet<String>,
        /// Additional permissions, such as host mounts. An unknown one grants nothing.
        permissions: BTreeSet<String>,
    },
    /// May do everything.
    Admin,
}

/// A join token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invite {
    /// The token's public key.
    pub key: KeyId,
    /// The role of the nodes that join with it.
    pub role: NodeRole,
    /// The labels granted to those nodes.
    pub labels: GrantedLabels,
    /// The wall-clock time from which it is refused.
    pub expires: Option<Time>,
    /// Maximum number of nodes that may join with it.
    pub uses: Option<u32>,
}

impl Invite {
    /// A token without labels, an expiry or a limit on uses.
    pub const fn new(key: KeyId, role: NodeRole) -> Self {
        Self {
            key,
            role,
            labels: GrantedLabels::new(),
            expires: None,
            uses: None,
        }
    }
}

/// How a user proves a [`Credential`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CredentialKind {
    /// The ID is the public key of a one-time invitation. [`Action::Redeem`] binds it to the user's own key.
    Key,
    /// The ID is the hash of a bearer token.
    Bearer,
}

/// An API credential.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    /// Identifies the credential, also in [`Action::Revoke`].
    pub id: KeyId,
    /// The meaning of `id`.
    pub kind: CredentialKind,
    /// The user's name.
    pub name: String,
    /// The user's rights.
    pub role: UserRole,
    /// The wall-clock time from which it is refused.
    pub expires: Option<Time>,
    /// The wall-clock time from which the invitation can no longer be redeemed.
    pub redeem_by: Option<Time>,
    /// Whether the secret can be derived from the issuer's disk. If so, it ends when the issuer is no longer an admin.
    pub is_derived: bool,
    /// The user that added it, as the audit log names it. Empty if that is unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub added_by: String,
}

impl Credential {
    /// A credential that does not expire and is not derived from the issuer's key.
    pub const fn new(id: KeyId, kind: CredentialKind, name: String, role: UserRole) -> Self {
        Self {
            id,
            kind,
            name,
            role,
            expires: None,
            redeem_by: None,
            is_derived: false,
            added_by: String::new(),
        }
    }
}

/// The packages of one version of Starling.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrade {
    pub version: String,
    pub packages: Vec<Package>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Package {
    /// The CPU architecture, as Rust names it.
    pub arch: String,
    /// Whether it is a Debian package, and not an archive.
    pub is_deb: bool,
    /// Its name in the content store, which is a hash.
    pub content: crate::ids::Digest,
}

/// The ingress settings of a cluster. The fields are the configuration keys of the same names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SharedIngress {
    /// Selects the nodes that run the ingress.
    pub constraints: Vec<Constraint>,
    pub address: Vec<IpAddr>,
    pub public_port: Option<u16>,
    pub trusted_proxies: Vec<String>,
    pub acme: Option<String>,
    pub acme_contact: Option<String>,
}

/// The change that an entry makes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Founds the log.
    Genesis {
        /// The cluster's ID.
        cluster: [u8; 8],
        /// An authenticator made with the shared secret, for nodes that missed the upgrade. The log does not check it.
        proof: Option<[u8; 32]>,
        /// The first admins besides the signer.
        admins: Vec<NodeId>,
        /// Whether the cluster starts without a shared secret.
        locked: bool,
    },
    /// Creates a join token.
    Invite(Invite),
    /// Admits a node that has proved to the signer that it holds a token.
    Admit {
        /// The new member.
        node: NodeId,
        /// Its name when it joined.
        name: String,
        /// The token's public key.
        token: KeyId,
        /// The token's role.
        role: NodeRole,
        /// The token's labels.
        labels: GrantedLabels,
    },
    /// Sets the role and labels of a node. It also admits the node without a token, which confirms a suspended
    /// admission. A demotion voids the node's entries that are not ancestors of this one.
    Grant {
        /// The node.
        node: NodeId,
        /// Its new role.
        role: NodeRole,
        /// All labels that are granted to it.
        labels: GrantedLabels,
    },
    /// Creates an API credential.
    Credential(Credential),
    /// Binds a credential to the key of a user who has proved to the signer that they hold its invitation.
    Redeem {
        /// The credential's ID.
        credential: KeyId,
        /// The user's public key.
        key: KeyId,
    },
    /// Ends a join token or a credential.
    Revoke {
        /// The token's key or the credential's ID.
        key: KeyId,
    },
    /// Removes a node permanently. Of the entries that it signed, only the ancestors of this one stay valid.
    Expel {
        /// The node.
        node: NodeId,
        /// Its last known name.
        name: String,
    },
    /// Sets the recovery key. A key that replaces itself is revoked. One that an admin replaces voids its successor if it
    /// is used again.
    RecoveryKey {
        /// The public key.
        key: KeyId,
    },
    /// Ends the use of the shared secret.
    Lock,
    /// Removes a node until a later [`Action::Grant`]. An admin signs it to uphold an expulsion that has become void.
    Suspend {
        /// The node.
        node: NodeId,
    },
    /// Records the names of members that joined without a token.
    Names(SortedMap<NodeId, String>),
    /// Isolates a project from the others, permanently.
    Isolate {
        /// The project's name.
        project: String,
        /// The user and group ID of its processes, from [`PROJECT_USERS`].
        user: u32,
    },
    /// Makes the nodes install a version of Starling. It replaces an earlier upgrade.
    Upgrade(Upgrade),
    /// Ends an upgrade.
    HaltUpgrade {
        /// The entry of the upgrade.
        upgrade: EntryHash,
        /// The cause, for users.
        reason: String,
    },
    /// Replaces or removes the cluster's ingress settings.
    Ingress(Option<SharedIngress>),
    /// An action of a later version. The entry is stored and forwarded, and has no effect.
    Unknown,
}

/// The reason why an entry is invalid in any log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum EntryError {
    /// The entry exceeds its size limit or has too many parents.
    #[error("the log entry is too large; use fewer or shorter names and labels")]
    TooLarge,
    /// The entry cannot be decoded, or only one of "is the first entry" and "has no parents" is true.
    #[error("the log entry is malformed")]
    Malformed,
    /// The signature is not that of the named signer.
    #[error("the log entry has an invalid signature")]
    Signature,
}

#[derive(Serialize, Deserialize)]
struct Body {
    #[serde(rename = "s")]
    signer: NodeId,
    #[serde(rename = "r")]
    is_recovery: bool,
    #[serde(rename = "p")]
    parents: Vec<EntryHash>,
    #[serde(rename = "t")]
    at: Time,
    /// Encoded separately, so that an entry whose action cannot be decoded keeps its place in the graph.
    #[serde(rename = "a")]
    action: ByteBuf,
}

/// An entry as it is sent and stored. The signed bytes are never encoded again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedEntry {
    #[serde(rename = "b")]
    body: ByteBuf,
    #[serde(rename = "s")]
    signature: Signature,
}

/// An entry whose signature has been verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The entry's identity.
    pub hash: EntryHash,
    /// The node or recovery key that signed it.
    pub signer: NodeId,
    /// Whether the signer acts as the recovery key.
    pub is_recovery: bool,
    /// The latest entries that the signer knew.
    pub parents: Vec<EntryHash>,
    /// The signer's wall-clock time. It can only make earlier tokens expire, because a signer can choose any time.
    pub at: Time,
    /// The change.
    pub action: Action,
    /// The signed form.
    pub signed: SignedEntry,
}

impl SignedEntry {
    /// Signs an entry as a node. Nothing is checked until it is opened.
    pub fn sign(signer: &dyn Signer, parents: Vec<EntryHash>, at: Time, action: &Action) -> Self {
        Self::new(signer, false, parents, at, action)
    }

    /// Signs an entry as the recovery key.
    pub fn sign_for_recovery(
        key: &dyn Signer,
        parents: Vec<EntryHash>,
        at: Time,
        action: &Action,
    ) -> Self {
        Self::new(key, true, parents, at, action)
    }

    fn new(
        signer: &dyn Signer,
        is_recovery: bool,
        parents: Vec<EntryHash>,
        at: Time,
        action: &Action,
    ) -> Self {
        let body = encode(&Body {
            signer: signer.node(),
            is_recovery,
            parents,
            at,
            action: ByteBuf::from(encode(action)),
        });
        Self {
            signature: signer.sign(&[ENTRY_DOMAIN, &body].concat()),
            body: ByteBuf::from(body),
        }
    }

    /// The entry's identity.
    pub fn hash(&self) -> EntryHash {
        let hasher = Sha256::new().chain_update(ENTRY_DOMAIN);
        EntryHash(hasher.chain_update(&self.body).finalize().into())
    }

    /// An upper bound of the encoded size, in bytes.
    pub fn size(&self) -> usize {
        self.body.len() + 80
    }

    /// Decodes the entry and verifies its signature. Any signer can verify.
    pub fn open(&self, verifier: &dyn Signer) -> Result<Entry, EntryError> {
        if self.body.len() > MAX_GENESIS {
            return Err(EntryError::TooLarge);
        }
        let body: Body =
            decode_shared(&self.body, MAX_GENESIS).map_err(|_| EntryError::Malformed)?;
        let is_root = body.parents.is_empty();
        if body.parents.len() > MAX_PARENTS || (!is_root && self.body.len() > MAX_ENTRY) {
            return Err(EntryError::TooLarge);
        }
        let action = decode_shared(&body.action, MAX_GENESIS).unwrap_or(Action::Unknown);
        if is_root != matches!(action, Action::Genesis { .. }) {
            return Err(EntryError::Malformed);
        }
        let signed = [ENTRY_DOMAIN, &self.body].concat();
        if !verifier.verify(&body.signer, &signed, &self.signature) {
            return Err(EntryError::Signature);
        }
        Ok(Entry {
            hash: self.hash(),
            signer: body.signer,
            is_recovery: body.is_recovery,
            parents: body.parents,
            at: body.at,
            action,
            signed: self.clone(),
        })
    }
}

/// Proof that the holder of a join token or a user's invitation wants a key to be entered in one cluster's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InviteProof {
    /// The public key of the token or invitation.
    pub invite: KeyId,
    /// The ID of the new node, or the user's public key.
    pub subject: KeyId,
    signature: Signature,
}

impl InviteProof {
    /// Signs `subject` with the private key of the token or invitation.
    pub fn sign(invite: &dyn Signer, genesis: EntryHash, subject: KeyId) -> Self {
        Self {
            invite: invite.node().into(),
            subject,
            signature: invite.sign(&[PROOF_DOMAIN, &genesis.0, &subject.0].concat()),
        }
    }

    /// Whether the proof is valid in the cluster with this first entry.
    pub fn verify(&self, verifier: &dyn Signer, genesis: EntryHash) -> bool {
        let signed = [PROOF_DOMAIN, &genesis.0, &self.subject.0].concat();
        verifier.verify(&NodeId(self.invite.0), &signed, &self.signature)
    }
}

/// A message that synchronises the logs of two nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrustMessage {
    /// The checksum of the sender's log. A receiver with another checksum responds with [`TrustMessage::Have`].
    #[serde(rename = "s")]
    Sum(u64),
    /// Requests the entries that the sender lacks.
    #[serde(rename = "h")]
    Have {
        /// Entries that the sender has, with all their ancestors. The first is its genesis entry.
        #[serde(rename = "h")]
        known: Vec<EntryHash>,
        /// The position in the receiver's log from which entries are requested.
        #[serde(rename = "s")]
        start: u32,
        /// Whether the receiver must not respond with a request of its own.
        #[serde(rename = "f")]
        is_final: bool,
    },
    /// Entries, parents first.
    #[serde(rename = "e")]
    Entries {
        /// The entries.
        #[serde(rename = "e")]
        entries: Vec<SignedEntry>,
        /// The position to request next, if more entries are missing than fit into this message.
        #[serde(rename = "n")]
        next: Option<u32>,
    },
}
