//! The entries in their order of arrival, with constant-time ancestry.

use std::sync::Arc;

use starling_sorted::SortedMap;
use starling_types::NodeId;
use starling_types::trust::{Action, Entry, EntryHash, NodeRole};

/// A set of entries, by their position in the graph.
#[derive(Clone, Debug, Default)]
pub(super) struct EntrySet(Vec<u64>);

impl EntrySet {
    pub(super) fn contains(&self, at: usize) -> bool {
        self.0
            .get(at / 64)
            .is_some_and(|word| (word >> (at % 64)) & 1 == 1)
    }

    pub(super) fn insert(&mut self, at: usize) {
        self.grow(at / 64 + 1);
        self.0[at / 64] |= 1 << (at % 64);
    }

    fn extend(&mut self, other: &Self) {
        self.grow(other.0.len());
        for (word, other) in self.0.iter_mut().zip(&other.0) {
            *word |= other;
        }
    }

    fn grow(&mut self, words: usize) {
        if self.0.len() < words {
            self.0.resize(words, 0);
        }
    }
}

/// A key in one capacity. The same bytes as a node and as a recovery key are different signers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Principal {
    Node(NodeId),
    Recovery(NodeId),
}

impl Principal {
    pub(super) const fn signer_of(entry: &Entry) -> Self {
        if entry.is_recovery {
            Self::Recovery(entry.signer)
        } else {
            Self::Node(entry.signer)
        }
    }

    /// The principals that may sign entries because of `entry`.
    pub(super) fn empowered_by(entry: &Entry) -> Vec<Self> {
        match &entry.action {
            Action::Genesis { admins, .. } => {
                let all = admins.iter().chain([&entry.signer]);
                all.copied().map(Self::Node).collect()
            }
            Action::Admit { node, role, .. } | Action::Grant { node, role, .. }
                if *role == NodeRole::Admin =>
            {
                vec![Self::Node(*node)]
            }
            Action::RecoveryKey { key } => vec![Self::Recovery(NodeId(key.0))],
            _ => Vec::new(),
        }
    }

    /// The principal that may no longer sign entries because of `entry`.
    pub(super) fn removed_by(entry: &Entry) -> Option<Self> {
        match &entry.action {
            Action::Expel { node, .. } | Action::Suspend { node } => Some(Self::Node(*node)),
            Action::Grant { node, role, .. } if *role != NodeRole::Admin => Some(Self::Node(*node)),
            Action::RecoveryKey { .. } if entry.is_recovery => Some(Self::Recovery(entry.signer)),
            _ => None,
        }
    }
}

#[derive(Debug)]
struct Vertex {
    entry: Entry,
    ancestors: EntrySet,
    /// Length of the longest path to the genesis entry.
    depth: usize,
}

/// Entries by position. Parents come before their children.
#[derive(Clone, Debug, Default)]
pub(super) struct Graph {
    vertices: Vec<Arc<Vertex>>,
    positions: SortedMap<EntryHash, usize>,
    /// For each principal, the entries that empower it, whether or not they are valid.
    grants: SortedMap<Principal, Vec<usize>>,
}

impl Graph {
    pub(super) const fn len(&self) -> usize {
        self.vertices.len()
    }

    pub(super) fn entry(&self, at: usize) -> &Entry {
        &self.vertices[at].entry
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.vertices.iter().map(|vertex| &vertex.entry)
    }

    pub(super) fn position(&self, hash: &EntryHash) -> Option<usize> {
        self.positions.get(hash).copied()
    }

    /// The positions of an entry's parents.
    pub(super) fn parents(&self, at: usize) -> impl Iterator<Item = usize> {
        let parents = self.entry(at).parents.iter();
        parents.filter_map(|hash| self.position(hash))
    }

    pub(super) fn grants(&self, principal: Principal) -> &[usize] {
        self.grants.get(&principal).map_or(&[], Vec::as_slice)
    }

    /// Whether `earlier` is a proper ancestor of `later`.
    pub(super) fn precedes(&self, earlier: usize, later: usize) -> bool {
        self.vertices[later].ancestors.contains(earlier)
    }

    /// A total order that is the same on all nodes, and in which ancestors come first.
    pub(super) fn rank(&self, at: usize) -> (usize, EntryHash) {
        (self.vertices[at].depth, self.entry(at).hash)
    }

    /// The given entries and their ancestors.
    pub(super) fn closure(&self, entries: impl IntoIterator<Item = usize>) -> EntrySet {
        let mut all = EntrySet::default();
        for at in entries {
            all.extend(&self.vertices[at].ancestors);
            all.insert(at);
        }
        all
    }

    /// The given entries that are not ancestors of another one, newest first. `entries` must be in ascending order.
    pub(super) fn heads(&self, entries: impl DoubleEndedIterator<Item = usize>) -> Vec<usize> {
        let (mut heads, mut covered) = (Vec::new(), EntrySet::default());
        for at in entries.rev() {
            if !covered.contains(at) {
                covered.extend(&self.vertices[at].ancestors);
                heads.push(at);
            }
        }
        heads
    }

    /// The ancestors of an entry that is not in the graph yet, or `None` if a parent is missing.
    pub(super) fn ancestors_of(&self, entry: &Entry) -> Option<EntrySet> {
        let parents = entry.parents.iter().map(|hash| self.position(hash));
        Some(self.closure(parents.collect::<Option<Vec<_>>>()?))
    }

    /// Adds an entry whose parents are in the graph.
    pub(super) fn push(&mut self, entry: Entry, ancestors: EntrySet) {
        let at = self.len();
        let parents = entry.parents.iter().filter_map(|hash| self.position(hash));
        let depth = parents.map(|parent| self.vertices[parent].depth + 1).max();
        self.positions.insert(entry.hash, at);
        for principal in Principal::empowered_by(&entry) {
            self.grants.entry(principal).or_default().push(at);
        }
        self.vertices.push(Arc::new(Vertex {
            entry,
            ancestors,
            depth: depth.unwrap_or(0),
        }));
    }
}
