//! The members, tokens and credentials that follow from a log.

use std::fmt;

use starling_sorted::{SortedMap, SortedSet};
use starling_types::trust::{
    Action, Credential, CredentialKind, Entry, EntryHash, GrantedLabels, Invite, KeyId, NodeRole,
    PROJECT_USERS, SharedIngress, Upgrade, UserRole,
};
use starling_types::{NodeId, Time};

use super::{TrustError, expiry};

/// How a cluster recognises its members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// There is no log. Every peer that knows the shared secret is an admin.
    #[default]
    SharedSecret,
    /// There is a log, but a peer that it does not mention is an admin if it knows the shared secret.
    Enabled,
    /// Only the log counts.
    Locked,
}

/// A node that the log lists as a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    /// Its role.
    pub role: NodeRole,
    /// The labels that admins have granted to it.
    pub labels: GrantedLabels,
    /// Its name when it joined. If it did not join with a token, empty until an admin has recorded it.
    pub name: String,
    /// The signer of its first admission.
    pub admitted_by: NodeId,
    /// The token that it joined with.
    pub token: Option<KeyId>,
    /// The time of its first admission.
    pub since: Time,
    /// The length of the log's longest chain before its first admission. Unlike a time, it does not depend on a clock.
    pub seniority: usize,
}

/// A node that was expelled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expulsion {
    /// Its last known name.
    pub name: String,
    /// The admin or recovery key that expelled it.
    pub by: NodeId,
    /// When it was expelled.
    pub at: Time,
    /// The tokens and credentials that ended with it.
    pub revoked: Vec<KeyId>,
    /// The entry.
    pub entry: EntryHash,
}

/// The reason why an admission needs confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suspension {
    /// The token's uses were spent on another side of a partition.
    SurplusUse,
    /// The token was revoked by an admin that did not know of the admission.
    TokenRevoked,
    /// The admitting node was expelled or demoted by an admin that did not know of the admission.
    SignerRemoved,
    /// The node was expelled by an admin that was itself expelled or demoted at the same time.
    Removed,
}

impl fmt::Display for Suspension {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::SurplusUse => "its token had no uses left",
            Self::TokenRevoked => "its token was revoked",
            Self::SignerRemoved => "the node that admitted it is not an admin",
            Self::Removed => "it was expelled by an admin that lost its role at the same time",
        })
    }
}

/// A node that is not a member until an admin confirms it with [`Action::Grant`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Suspended {
    /// Its name when it joined.
    pub name: String,
    /// The role that it was admitted with.
    pub role: NodeRole,
    /// The labels that it was admitted with.
    pub labels: GrantedLabels,
    /// The reason.
    pub reason: Suspension,
}

/// A join token and its use so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InviteState {
    /// The token's terms.
    pub invite: Invite,
    /// The node that created it.
    pub issuer: NodeId,
    /// When it was created.
    pub created: Time,
    /// Number of nodes that have joined with it, including suspended ones.
    pub used: u32,
    /// Its deadline, if that is known to have passed.
    pub(super) passed: Option<Time>,
    /// Whether it was revoked, directly or by an expulsion or demotion.
    pub is_revoked: bool,
}

impl InviteState {
    /// Checks that another node may join at the wall-clock time `date`.
    pub fn check(&self, date: Time) -> Result<(), TrustError> {
        if self.is_revoked {
            return Err(TrustError::TokenRevoked);
        }
        expiry::check(self.invite.expires, (self.created, self.passed), date)?;
        match self.invite.uses {
            Some(uses) if self.used >= uses => Err(TrustError::TokenUsedUp),
            _ => Ok(()),
        }
    }

    pub(super) const fn deadlines(&self) -> [Option<Time>; 2] {
        [self.invite.expires, None]
    }
}

/// An API credential and its state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CredentialState {
    /// The credential's terms.
    pub credential: Credential,
    /// The node that created it.
    pub issuer: NodeId,
    /// When it was created.
    pub created: Time,
    /// The user's key, once the invitation has been redeemed.
    pub key: Option<KeyId>,
    /// The latest of its deadlines that is known to have passed.
    pub(super) passed: Option<Time>,
    /// Whether it was revoked, directly or by an expulsion or demotion.
    pub is_revoked: bool,
}

impl CredentialState {
    /// Checks that the invitation may be redeemed at the wall-clock time `date`.
    pub fn check(&self, date: Time) -> Result<(), TrustError> {
        let credential = &self.credential;
        if credential.kind != CredentialKind::Key {
            Err(TrustError::UnknownToken)
        } else if self.is_revoked {
            Err(TrustError::TokenRevoked)
        } else if self.key.is_some() {
            Err(TrustError::TokenUsedUp)
        } else {
            self.check_expiry(date)
        }
    }

    /// Checks that the credential, and its invitation if that is unused, has not expired at the wall-clock time `date`.
    pub fn check_expiry(&self, date: Time) -> Result<(), TrustError> {
        let deadline = self.deadlines().into_iter().flatten().min();
        expiry::check(deadline, (self.created, self.passed), date)
    }

    pub(super) fn deadlines(&self) -> [Option<Time>; 2] {
        let redeem_by = self.credential.redeem_by.filter(|_| self.key.is_none());
        [self.credential.expires, redeem_by]
    }

    fn in_force(&self, date: Time) -> Option<&Credential> {
        (!self.is_revoked && self.check_expiry(date).is_ok()).then_some(&self.credential)
    }
}

/// A disagreement that the log cannot settle, so that nodes may differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// An entry is ignored, because it contradicts one that this node saw first.
    Disputed {
        /// The ignored entry.
        entry: EntryHash,
        /// Its signer.
        signer: NodeId,
        /// Its action.
        action: Action,
    },
    /// A peer has a log with this first entry.
    OtherGenesis(EntryHash),
    /// A restriction is void, but stays in force on this node, which had applied it.
    Kept {
        /// The void entry.
        entry: EntryHash,
        /// Its signer.
        signer: NodeId,
        /// Its action.
        action: Action,
    },
}

impl Conflict {
    pub(super) fn disputed(entry: &Entry) -> Self {
        Self::Disputed {
            entry: entry.hash,
            signer: entry.signer,
            action: entry.action.clone(),
        }
    }

    pub(super) fn kept(entry: &Entry) -> Self {
        Self::Kept {
            entry: entry.hash,
            signer: entry.signer,
            action: entry.action.clone(),
        }
    }

    /// The conflict and its remedy, with the nodes as `name` shows them.
    pub fn describe(&self, name: impl Fn(&NodeId) -> String) -> String {
        let (signer, action) = match self {
            Self::Disputed { signer, action, .. } | Self::Kept { signer, action, .. } => {
                (name(signer), action)
            }
            Self::OtherGenesis(hash) => {
                let hash = hash.short();
                return format!(
                    "some nodes have another membership log ({hash}); run `starling join` on them"
                );
            }
        };
        let change = match action {
            Action::Expel { node, .. } => format!("expelled {}", name(node)),
            Action::Grant { node, .. } => format!("changed the role of {}", name(node)),
            Action::RecoveryKey { .. } => "set a recovery key".to_owned(),
            _ => "changed the membership log".to_owned(),
        };
        match self {
            Self::Kept { .. } => format!(
                "{signer} {change} and lost its role at the same time; this node keeps the change until an admin decides"
            ),
            _ => format!(
                "{signer} {change}, which contradicts a change that this node saw first, so {signer} has lost here. \
                 Expel the wrong node with the recovery key or a third admin, on a node where the right one won. \
                 Without either, expel it on the right one, and join the nodes where it won again with new keys"
            ),
        }
    }
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe(NodeId::short))
    }
}

/// The result of evaluating a log. The default is that of the empty log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    pub(super) mode: Mode,
    pub(super) genesis: Option<(EntryHash, [u8; 8])>,
    pub(super) members: SortedMap<NodeId, Membership>,
    pub(super) ever_admins: SortedSet<NodeId>,
    pub(super) expelled: SortedMap<NodeId, Expulsion>,
    pub(super) suspended: SortedMap<NodeId, Suspended>,
    pub(super) invites: SortedMap<KeyId, InviteState>,
    pub(super) credentials: SortedMap<KeyId, CredentialState>,
    pub(super) isolated: SortedMap<String, u32>,
    pub(super) upgrade: Option<(EntryHash, Upgrade)>,
    pub(super) upgrade_halt: Option<String>,
    pub(super) ingress: Option<(EntryHash, SharedIngress)>,
    pub(super) recovery_keys: Vec<KeyId>,
    pub(super) conflicts: Vec<Conflict>,
}

impl Roster {
    /// How the cluster recognises its members.
    pub const fn mode(&self) -> Mode {
        self.mode
    }

    /// The hash of the first entry.
    pub fn genesis(&self) -> Option<EntryHash> {
        self.genesis.map(|(hash, _)| hash)
    }

    /// The latest upgrade, and its entry.
    pub const fn upgrade(&self) -> Option<&(EntryHash, Upgrade)> {
        self.upgrade.as_ref()
    }

    /// The reason why the latest upgrade was halted, if it was.
    pub fn upgrade_halt(&self) -> Option<&str> {
        self.upgrade_halt.as_deref()
    }

    /// The cluster's ingress settings, and their entry.
    pub const fn ingress(&self) -> Option<&(EntryHash, SharedIngress)> {
        self.ingress.as_ref()
    }

    /// The projects that are isolated or have had a deployer. The jobs of a revoked deployer may still run.
    pub fn restricted_projects(&self) -> SortedSet<&str> {
        let roles = self.credentials.values().map(|it| &it.credential.role);
        let deployed = roles.filter_map(|role| match role {
            UserRole::Deployer { projects, .. } => Some(projects),
            _ => None,
        });
        let all = deployed.flatten().chain(self.isolated.keys());
        all.map(String::as_str).collect()
    }

    /// The cluster's ID.
    pub fn cluster(&self) -> Option<[u8; 8]> {
        self.genesis.map(|(_, cluster)| cluster)
    }

    /// The role of an authenticated peer. Until the cluster is locked, a peer that the log does not mention is an admin.
    pub fn role(&self, node: &NodeId) -> Option<NodeRole> {
        if let Some(member) = self.members.get(node) {
            return Some(member.role);
        }
        let is_out = self.is_expelled(node) || self.suspended.contains_key(node);
        (self.mode != Mode::Locked && !is_out).then_some(NodeRole::Admin)
    }

    /// Whether the node has a [`Roster::role`].
    pub fn is_member(&self, node: &NodeId) -> bool {
        self.role(node).is_some()
    }

    /// Whether the node's [`Roster::role`] is admin.
    pub fn is_admin(&self, node: &NodeId) -> bool {
        self.role(node) == Some(NodeRole::Admin)
    }

    /// Whether the node is an admin, or was listed as one.
    pub fn was_admin(&self, node: &NodeId) -> bool {
        self.is_admin(node) || self.ever_admins.contains(node)
    }

    /// Whether the node was expelled.
    pub fn is_expelled(&self, node: &NodeId) -> bool {
        self.expelled.contains_key(node)
    }

    /// Whether the node was granted a label with this key. Admins have every label.
    pub fn granted(&self, node: &NodeId, key: &str) -> bool {
        self.is_admin(node) || self.label(node, key).is_some()
    }

    /// Whether the node was granted this label with this value. Admins have every label.
    pub fn granted_value(&self, node: &NodeId, key: &str, value: &str) -> bool {
        self.is_admin(node) || self.label(node, key).is_some_and(|it| it == value)
    }

    fn label(&self, node: &NodeId, key: &str) -> Option<&String> {
        self.members.get(node)?.labels.get(key)
    }

    /// The node's membership, if the log lists it.
    pub fn member(&self, node: &NodeId) -> Option<&Membership> {
        self.members.get(node)
    }

    /// The members that the log lists.
    pub const fn members(&self) -> &SortedMap<NodeId, Membership> {
        &self.members
    }

    /// The expelled nodes.
    pub const fn expelled(&self) -> &SortedMap<NodeId, Expulsion> {
        &self.expelled
    }

    /// The nodes whose admission needs confirmation.
    pub const fn suspended(&self) -> &SortedMap<NodeId, Suspended> {
        &self.suspended
    }

    /// All join tokens, including those that have ended.
    pub const fn invites(&self) -> &SortedMap<KeyId, InviteState> {
        &self.invites
    }

    /// All API credentials, including those that have ended.
    pub const fn credentials(&self) -> &SortedMap<KeyId, CredentialState> {
        &self.credentials
    }

    /// The credential that a user's key is bound to, if it is in force at the wall-clock time `date`.
    pub fn user_by_key(&self, key: &KeyId, date: Time) -> Option<&Credential> {
        let all = self.credentials.values();
        all.filter(|state| state.key == Some(*key))
            .find_map(|state| state.in_force(date))
    }

    /// The credential of a bearer token's hash, if it is in force at the wall-clock time `date`.
    pub fn user_by_bearer(&self, hash: &KeyId, date: Time) -> Option<&Credential> {
        let credential = self.credentials.get(hash)?.in_force(date)?;
        (credential.kind == CredentialKind::Bearer).then_some(credential)
    }

    /// Whether a token or credential was revoked.
    pub(super) fn is_revoked(&self, key: &KeyId) -> bool {
        self.invites.get(key).is_some_and(|it| it.is_revoked)
            || self.credentials.get(key).is_some_and(|it| it.is_revoked)
    }

    /// The deadlines of tokens and credentials that are not known to have passed.
    pub(super) fn open_deadlines(&self) -> impl Iterator<Item = (KeyId, Time)> {
        let invites = self.invites.iter().filter(|(_, it)| !it.is_revoked);
        let invites = invites.map(|(key, it)| (*key, it.deadlines(), it.passed));
        let users = self.credentials.iter().filter(|(_, it)| !it.is_revoked);
        let users = users.map(|(key, it)| (*key, it.deadlines(), it.passed));
        let open = invites.chain(users).filter(|(.., passed)| passed.is_none());
        open.filter_map(|(key, deadlines, _)| Some((key, deadlines.into_iter().flatten().min()?)))
    }

    /// The isolated projects, with their user IDs.
    pub const fn isolated(&self) -> &SortedMap<String, u32> {
        &self.isolated
    }

    /// The user and group ID of a project, if it is isolated.
    pub fn project_user(&self, project: &str) -> Option<u32> {
        self.isolated.get(project).copied()
    }

    /// The entry that isolates a project. The user ID follows from the name, so both sides of a partition choose the same.
    pub fn isolation(&self, project: &str) -> Action {
        let fnv = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
        let offset =
            project.bytes().fold(0x811c_9dc5, fnv) % (PROJECT_USERS.end - PROJECT_USERS.start);
        Action::Isolate {
            project: project.to_owned(),
            user: self.free_user(PROJECT_USERS.start + offset),
        }
    }

    /// The first user ID from `start` on that no project has.
    pub(super) fn free_user(&self, start: u32) -> u32 {
        let mut users = (start..PROJECT_USERS.end).chain(PROJECT_USERS);
        let free = users.find(|user| self.isolated.values().all(|taken| taken != user));
        free.unwrap_or(start)
    }

    /// The public recovery key.
    pub fn recovery_key(&self) -> Option<KeyId> {
        self.recovery_keys.last().copied()
    }

    /// The keys that admins have replaced as lost, and then the current one. The use of a key voids all later ones.
    pub fn recovery_keys(&self) -> &[KeyId] {
        &self.recovery_keys
    }

    /// The disagreements that an operator must settle.
    pub fn conflicts(&self) -> &[Conflict] {
        &self.conflicts
    }
}
