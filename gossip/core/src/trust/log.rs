//! Storing, merging and appending entries within fixed bounds.
//!
//! An entry is stored only if one of its ancestors names its signer as an admin or recovery key, so workers and
//! strangers cannot add any. A former admin can still sign back-dated entries. They are void, and only a few are stored
//! unless a current admin has built on them.

mod memory;

use std::sync::Arc;

use starling_sorted::SortedSet;
use starling_types::trust::{Action, Entry, EntryHash, KeyId, MAX_PARENTS, NodeRole, SignedEntry};
use starling_types::{NodeId, Signer, Time};

use super::TrustError;
use super::evaluate::{Evaluation, decide};
use super::graph::{EntrySet, Graph, Principal};
use super::retained::Subject;
use super::roster::{Conflict, Roster};
use super::rules::Status;
pub use memory::Memory;

/// Maximum number of entries. Beyond it, only the expulsion of an admin is stored.
pub const MAX_ENTRIES: usize = 8_192;
/// Number of entries that are reserved for ending rights.
const RESERVED_ENTRIES: usize = 512;
/// Maximum number of hashes in [`Log::known`].
pub const MAX_HAVE: usize = 96;
/// Maximum number of loose entries that are accepted from signers without rights. An entry is loose if it is void and no
/// other entry needs it. Each one can cost a few passes in every evaluation.
const MAX_LOOSE: usize = 32;
/// Additional loose entries for recovery keys, because a back-dated expulsion can void the entry that set the key.
const RECOVERY_ALLOWANCE: usize = 8;
/// Number of invalid entries after which the rest of a batch is ignored.
const MAX_INVALID: usize = 4;

/// The result of [`Log::merge`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Merged {
    /// Number of new entries. They are the last ones of [`Log::entries`].
    pub added: usize,
    /// The reason for the first entry that was refused.
    pub error: Option<TrustError>,
}

/// The membership log of one node, with its evaluation.
#[derive(Clone, Debug, Default)]
pub struct Log {
    graph: Graph,
    roster: Arc<Roster>,
    /// The entries that are not void, in ascending order.
    effective: Vec<usize>,
    disputed: Vec<usize>,
    loose: usize,
    sum: u64,
    other_genesis: Option<EntryHash>,
    /// The restrictions that have been in force on this node.
    applied: SortedSet<usize>,
    /// The void restrictions that no valid entry replaces. Other nodes may keep them.
    undecided: Vec<usize>,
    memory: Memory,
    /// The earliest deadline that is not known to have passed.
    next_expiry: Option<Time>,
    /// See [`Log::date`].
    date: Time,
}

impl Log {
    /// Verifies the log of another node against the hash of its first entry.
    pub fn from_entries(
        genesis: EntryHash,
        entries: &[SignedEntry],
        verifier: &dyn Signer,
    ) -> Result<Self, TrustError> {
        if entries.first().ok_or(TrustError::NoLog)?.hash() != genesis {
            return Err(TrustError::OtherGenesis);
        }
        let mut log = Self::default();
        match log.merge(entries, verifier).error {
            // The other node may hold more void entries than this one accepts.
            None | Some(TrustError::NotAdmin | TrustError::MissingParent) if !log.is_empty() => {
                Ok(log)
            }
            error => Err(error.unwrap_or(TrustError::NoLog)),
        }
    }

    /// Restores all entries that a log held, in the same order.
    pub fn restore(entries: &[SignedEntry], verifier: &dyn Signer) -> Result<Self, TrustError> {
        let mut log = Self::default();
        for signed in entries {
            let entry = signed.open(verifier)?;
            let ancestors = log.place(&entry)?;
            log.graph.push(entry, ancestors);
        }
        log.refresh();
        Ok(log)
    }

    /// The cached result of [`evaluate`](super::evaluate). The pointer changes only when the roster does.
    pub const fn roster(&self) -> &Arc<Roster> {
        &self.roster
    }

    /// The hash of the first entry.
    pub fn genesis(&self) -> Option<EntryHash> {
        self.entries().next().map(|entry| entry.hash)
    }

    /// The number of entries.
    pub const fn len(&self) -> usize {
        self.graph.len()
    }

    /// Whether the cluster has no log.
    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All entries in their order of arrival, including void ones. Parents come first.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.graph.entries()
    }

    /// The entry with this hash.
    pub fn get(&self, hash: &EntryHash) -> Option<&Entry> {
        self.graph.position(hash).map(|at| self.graph.entry(at))
    }

    /// The signed form of [`Log::entries`].
    pub fn signed(&self) -> Vec<SignedEntry> {
        self.entries().map(|entry| entry.signed.clone()).collect()
    }

    /// A checksum that is equal for two logs that have nothing to exchange. 0 for the empty log.
    pub const fn sum(&self) -> u64 {
        self.sum
    }

    /// Describes this log to a peer: the first entry, the latest ones, and older ones at doubling distances in case the
    /// peer lacks the latest.
    pub fn known(&self) -> Vec<EntryHash> {
        let mut known = vec![0; self.len().min(1)];
        let effective = self.graph.heads(self.effective.iter().copied());
        known.extend(effective.into_iter().take(MAX_PARENTS));
        let heads = self.graph.heads(0..self.len());
        known.extend(heads.into_iter().take(MAX_LOOSE + RECOVERY_ALLOWANCE));
        known.extend((1..16).filter_map(|power| self.len().checked_sub(1 << power)));
        known.sort_unstable();
        known.dedup();
        let hash = |at: usize| self.graph.entry(at).hash;
        known.into_iter().map(hash).collect()
    }

    /// The first entries that a peer with [`Log::known`] may lack, and whether there are more than `max_bytes`.
    pub fn missing(&self, known: &[EntryHash], max_bytes: usize) -> (Vec<SignedEntry>, bool) {
        let (entries, next) = self.missing_from(known, 0, max_bytes);
        (entries, next.is_some())
    }

    /// Like [`Log::missing`], from position `start`. Returns at least one entry if any is missing, and the position at
    /// which to continue.
    pub fn missing_from(
        &self,
        known: &[EntryHash],
        start: usize,
        max_bytes: usize,
    ) -> (Vec<SignedEntry>, Option<usize>) {
        let known = known.iter().take(MAX_HAVE);
        let known = self
            .graph
            .closure(known.filter_map(|hash| self.graph.position(hash)));
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for at in (start..self.len()).filter(|at| !known.contains(*at)) {
            let signed = &self.graph.entry(at).signed;
            bytes += signed.size();
            if bytes > max_bytes && !entries.is_empty() {
                return (entries, Some(at));
            }
            entries.push(signed.clone());
        }
        (entries, None)
    }

    /// Records that a peer has another log, or no longer has. It appears in [`Roster::conflicts`].
    pub fn set_other_genesis(&mut self, other: Option<EntryHash>) {
        if std::mem::replace(&mut self.other_genesis, other) != other {
            let conflicts = &mut Arc::make_mut(&mut self.roster).conflicts;
            conflicts.retain(|conflict| !matches!(conflict, Conflict::OtherGenesis(_)));
            conflicts.extend(other.map(Conflict::OtherGenesis));
        }
    }

    /// Adds the new ones among `entries`, in which parents must come first. An empty log takes any genesis entry.
    pub fn merge(&mut self, entries: &[SignedEntry], verifier: &dyn Signer) -> Merged {
        let (before, mut invalid, mut batch) = (self.len(), Vec::new(), Vec::new());
        let new = entries.iter().filter(|it| self.get(&it.hash()).is_none());
        for signed in new {
            match signed.open(verifier) {
                Ok(entry) => batch.push(entry),
                Err(error) => invalid.push(TrustError::Entry(error)),
            }
            if invalid.len() == MAX_INVALID {
                break;
            }
        }
        // The evaluation of some entries can restore the rights of the signers of others.
        let mut error = None;
        while !batch.is_empty() {
            let len = self.len();
            error = self.store(&batch);
            if self.len() == len {
                break;
            }
            self.refresh();
            batch.retain(|entry| self.get(&entry.hash).is_none());
        }
        Merged {
            added: self.len() - before,
            error: invalid.into_iter().next().or(error),
        }
    }

    /// Stores the entries that fit within the bounds. Returns the reason for the first that does not.
    fn store(&mut self, batch: &[Entry]) -> Option<TrustError> {
        let backed = self.backed(batch);
        let (mut error, mut loose) = (None, self.loose);
        let mut admins = self.signers();
        for entry in batch {
            if self.get(&entry.hash).is_some() {
                continue;
            }
            let is_backed = backed.contains(&entry.hash);
            let max_loose = MAX_LOOSE
                + if entry.is_recovery {
                    RECOVERY_ALLOWANCE
                } else {
                    0
                };
            let placed = self.place(entry).and_then(|ancestors| {
                let mut expels_admin = || match &entry.action {
                    Action::Expel { node, .. } => admins.remove(&Principal::Node(*node)),
                    _ => false,
                };
                if !is_backed && loose >= max_loose {
                    Err(TrustError::NotAdmin)
                } else if self.len() >= MAX_ENTRIES && !(is_backed && expels_admin()) {
                    Err(TrustError::Full)
                } else {
                    Ok(ancestors)
                }
            });
            match placed {
                Ok(ancestors) => {
                    loose += usize::from(!is_backed);
                    self.graph.push(entry.clone(), ancestors);
                }
                Err(reason) => drop(error.get_or_insert(reason)),
            }
        }
        error
    }

    /// The entries of a batch whose signers appear to have rights, and their ancestors.
    fn backed(&self, batch: &[Entry]) -> SortedSet<EntryHash> {
        let (mut signers, mut backed) = (self.signers(), SortedSet::new());
        // An entry that is stored or cannot be stored must not vouch for others.
        let mut trial = self.clone();
        for entry in batch {
            let (None, Ok(ancestors)) = (trial.get(&entry.hash), trial.place(entry)) else {
                continue;
            };
            if trial.is_empty() || signers.contains(&Principal::signer_of(entry)) {
                backed.insert(entry.hash);
                signers.extend(Principal::empowered_by(entry));
                if let Some(removed) = Principal::removed_by(entry) {
                    signers.remove(&removed);
                }
            }
            trial.graph.push(entry.clone(), ancestors);
        }
        for entry in batch.iter().rev() {
            if backed.contains(&entry.hash) {
                backed.extend(&entry.parents);
            }
        }
        backed
    }

    /// The listed admins and the recovery keys.
    fn signers(&self) -> SortedSet<Principal> {
        let members = self.roster.members().iter();
        let admins = members.filter(|(_, member)| member.role == NodeRole::Admin);
        let keys = self.roster.recovery_keys();
        let keys = keys.iter().map(|key| Principal::Recovery(NodeId(key.0)));
        let admins = admins.map(|(node, _)| Principal::Node(*node));
        admins.chain(keys).collect()
    }

    /// The ancestors of an entry, if they are all stored and one of them empowers its signer.
    fn place(&self, entry: &Entry) -> Result<EntrySet, TrustError> {
        if entry.parents.is_empty() {
            let root = self.is_empty().then(EntrySet::default);
            return root.ok_or(TrustError::OtherGenesis);
        }
        let ancestors = self.graph.ancestors_of(entry);
        let ancestors = ancestors.ok_or(TrustError::MissingParent)?;
        let grants = self.graph.grants(Principal::signer_of(entry));
        let is_empowered = grants.iter().any(|grant| ancestors.contains(*grant));
        is_empowered
            .then_some(ancestors)
            .ok_or(TrustError::NotAdmin)
    }

    pub(super) fn evaluation(&self) -> Evaluation {
        decide(&self.graph, &self.applied, &self.memory.passed)
    }

    fn refresh(&mut self) {
        let mut evaluation = self.evaluation();
        if self.accept_awaited(&evaluation.verdict) {
            evaluation = self.evaluation();
        }
        self.remember(&evaluation);
        let Evaluation {
            mut roster,
            verdict,
            ..
        } = evaluation;
        let other = self.other_genesis.map(Conflict::OtherGenesis);
        roster.conflicts.extend(other);
        if roster != *self.roster {
            self.roster = Arc::new(roster);
        }
        let all = 0..self.len();
        let is_effective = |at: &usize| verdict.status[*at] != Status::Void;
        self.effective = all.clone().filter(is_effective).collect();
        self.disputed = verdict.disputed;
        let heads = self.graph.heads(self.effective.iter().copied());
        let needed = self.graph.closure(heads);
        self.loose = all.clone().filter(|at| !needed.contains(*at)).count();
        // Two logs at the limit may hold different loose entries, and neither accepts those of the other.
        let counted = all.filter(|at| self.loose < MAX_LOOSE || needed.contains(*at));
        let heads = counted.map(|at| NodeId(self.graph.entry(at).hash.0).head());
        self.sum = heads.fold(0, u64::wrapping_add);
    }

    /// Checks an action, signs it as an admin or with the recovery key, and adds it.
    pub fn append(
        &mut self,
        signer: &dyn Signer,
        at: Time,
        action: Action,
    ) -> Result<SignedEntry, TrustError> {
        let signed = match (&action, self.is_empty()) {
            (Action::Genesis { .. }, true) => SignedEntry::sign(signer, Vec::new(), at, &action),
            (Action::Genesis { .. }, false) => return Err(TrustError::OtherGenesis),
            (_, true) => return Err(TrustError::NoLog),
            (_, false) => self.sign(signer, at, &action)?,
        };
        let mut next = self.clone();
        if let Some(error) = next.merge(std::slice::from_ref(&signed), signer).error {
            return Err(error);
        }
        let position = next.graph.position(&signed.hash());
        if position.is_none_or(|at| next.effective.binary_search(&at).is_err()) {
            return Err(TrustError::NotAdmin);
        }
        *self = next;
        Ok(signed)
    }

    fn sign(
        &self,
        signer: &dyn Signer,
        at: Time,
        action: &Action,
    ) -> Result<SignedEntry, TrustError> {
        let (key, signers) = (signer.node(), self.signers());
        if signers.contains(&Principal::Node(key)) {
            self.check(action, false)?;
            return Ok(SignedEntry::sign(signer, self.parents(action), at, action));
        }
        let grant = self.graph.grants(Principal::Recovery(key)).first();
        let grant = grant.ok_or(TrustError::NotAdmin)?;
        self.check(action, true)?;
        // If a back-dated expulsion has voided the key, the new entry must not acknowledge that expulsion.
        let parents = if signers.contains(&Principal::Recovery(key)) {
            self.parents(action)
        } else {
            vec![self.graph.entry(*grant).hash]
        };
        Ok(SignedEntry::sign_for_recovery(signer, parents, at, action))
    }

    /// The latest entries that are not void. An expulsion omits the disputed entries of its subject and everything after
    /// them, so that it voids them on all nodes. A change of rights also follows the void restrictions that it replaces.
    fn parents(&self, action: &Action) -> Vec<EntryHash> {
        let graph = &self.graph;
        let mut omitted = self.disputed.clone();
        omitted.retain(
            |at| matches!(action, Action::Expel { node, .. } if graph.entry(*at).signer == *node),
        );
        let kept = self.effective.iter().copied().filter(|at| {
            let follows = |omitted: &usize| graph.precedes(*omitted, *at);
            !omitted.iter().any(follows)
        });
        let mut kept: Vec<usize> = kept.collect();
        if matches!(action, Action::Grant { .. } | Action::Suspend { .. }) {
            let subject = Subject::of(action);
            let undecided = self.undecided.iter().copied();
            kept.extend(undecided.filter(|at| Subject::of(&graph.entry(*at).action) == subject));
            kept.sort_unstable();
        }
        let heads = graph.heads(kept.into_iter()).into_iter().take(MAX_PARENTS);
        heads.map(|at| graph.entry(at).hash).collect()
    }

    /// Whether a former admin has removed a current one in an entry that may be valid on other nodes.
    fn has_lost_dispute(&self, node: &NodeId) -> bool {
        let mut disputed = self.disputed.iter().map(|at| self.graph.entry(*at));
        !self.roster.is_admin(node)
            && disputed.any(|entry| {
                entry.signer == *node
                    && matches!(Principal::removed_by(entry), Some(Principal::Node(it)) if self.roster.is_admin(&it))
            })
    }

    /// Refuses an action that would have no effect or would lock the operator out.
    fn check(&self, action: &Action, is_recovery: bool) -> Result<(), TrustError> {
        let roster = &self.roster;
        let is_offer = |key: &KeyId| {
            roster.invites().contains_key(key) || roster.credentials().contains_key(key)
        };
        let is_last_admin = |node: &NodeId| {
            let mut members = roster.members().iter();
            !is_recovery && members.all(|(other, it)| other == node || it.role != NodeRole::Admin)
        };
        let is_nearly_full = self.len() + RESERVED_ENTRIES >= MAX_ENTRIES;
        Err(match action {
            Action::Invite(_)
            | Action::Admit { .. }
            | Action::Credential(_)
            | Action::Ingress(_)
            | Action::Isolate { .. }
            | Action::Names(_)
            | Action::Upgrade(_)
                if is_nearly_full =>
            {
                TrustError::Full
            }
            Action::Invite(it) if is_offer(&it.key) => TrustError::Duplicate(it.key),
            Action::Credential(it) if is_offer(&it.id) => TrustError::Duplicate(it.id),
            Action::Revoke { key } if !is_offer(key) => TrustError::UnknownToken,
            Action::Admit { node, .. } | Action::Grant { node, .. } if roster.is_expelled(node) => {
                TrustError::Expelled(*node)
            }
            Action::Grant {
                node,
                role: NodeRole::Admin,
                ..
            } if self.has_lost_dispute(node) => TrustError::Disputed(*node),
            Action::Expel { node, .. }
            | Action::Grant {
                node,
                role: NodeRole::Worker,
                ..
            } if is_last_admin(node) => TrustError::LastAdmin(*node),
            Action::RecoveryKey { key }
                if !self
                    .graph
                    .grants(Principal::Recovery(NodeId(key.0)))
                    .is_empty() =>
            {
                TrustError::Duplicate(*key)
            }
            _ => return Ok(()),
        })
    }
}
