//! The view holds the newest record of each member and defines the membership. Up to its limit it covers the whole
//! cluster. Beyond that it is a random sample, as in Cyclon (Voulgaris et al. 2005) but without shuffles: new members
//! evict random ones. Dead and departed members remain as entries but are excluded from the checksum and digests, so
//! joining nodes never learn of them.

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Duration;

use slab::Slab;
use starling_sorted::SortedSet;
use starling_types::{Load, NodeId, NodeStatic, OpenRecord, Record, StaticHash, Time};

/// The state of a member, as in SWIM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemberState {
    /// The member is known and not suspected.
    Alive,
    /// The member did not respond or refused a connection, and confirmation is pending.
    Suspect,
    /// The member failed without announcing its departure.
    Dead,
    /// The member announced its departure.
    Left,
}

impl MemberState {
    /// Whether it still counts as a member to work with.
    pub const fn is_live(self) -> bool {
        matches!(self, Self::Alive | Self::Suspect)
    }
}

/// A member as this node sees it.
#[derive(Clone, Copy, Debug)]
pub struct Member<'a> {
    /// The member's ID.
    pub node: NodeId,
    /// The member's state.
    pub state: MemberState,
    /// Its incarnation.
    pub incarnation: u32,
    /// Its static part, once that was fetched.
    pub fixed: Option<&'a NodeStatic>,
    /// The load from the member's record, or from a fresher direct response.
    pub load: Load,
    /// How old that load is.
    pub age: Duration,
    /// Whether there is a link to it.
    pub linked: bool,
    /// When the member entered its current state.
    pub since: Time,
}

/// Another node's independent suspicion of a member (a confirmation in Lifeguard).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Confirmation {
    pub(crate) by: NodeId,
    pub(crate) refused: bool,
    pub(crate) at: Time,
}

/// Local state about a member in addition to its record. No index depends on it.
#[derive(Debug, Default)]
pub(crate) struct LocalState {
    /// When the last frame from the member arrived.
    pub(crate) heard: Option<Time>,
    /// When the last indirect evidence arrived that the member is alive.
    pub(crate) vouched: Option<Time>,
    /// Rarely needed state, boxed to keep a large view small.
    sparse: Option<Box<SparseState>>,
}

/// State that only some members have.
#[derive(Debug, Default)]
pub(crate) struct SparseState {
    /// A fresher load than the record's, from a direct answer.
    pub(crate) observed: Option<(Load, Time)>,
    /// Other nodes' suspicions of the current incarnation.
    pub(crate) confirmations: Vec<Confirmation>,
    /// The greatest incarnation that was reported as dead or left.
    pub(crate) gone_as: u32,
    /// The static part before the present one, shown until that has arrived.
    pub(crate) previous: Option<StaticHash>,
}

impl LocalState {
    pub(crate) fn sparse(&self) -> Option<&SparseState> {
        self.sparse.as_deref()
    }

    /// The sparse state, allocated on first use.
    pub(crate) fn sparse_mut(&mut self) -> &mut SparseState {
        self.sparse.get_or_insert_default()
    }

    pub(crate) fn clear_confirmations(&mut self) {
        if let Some(sparse) = &mut self.sparse {
            sparse.confirmations.clear();
        }
    }
}

/// A member.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) node: NodeId,
    pub(crate) open: Arc<OpenRecord>,
    /// The record's stamp, cached to avoid dereferencing the record.
    pub(crate) stamp: (u32, u32),
    /// When the record was signed, in local time.
    pub(crate) produced: Time,
    pub(crate) state: MemberState,
    pub(crate) since: Time,
    pub(crate) added: Time,
    pub(crate) local: LocalState,
}

impl Entry {
    /// Creates an entry for a new member.
    pub(crate) fn new(open: Arc<OpenRecord>, produced: Time, now: Time) -> Self {
        Self {
            node: open.record.node,
            stamp: open.record.stamp(),
            open,
            produced,
            state: MemberState::Alive,
            since: now,
            added: now,
            local: LocalState::default(),
        }
    }

    pub(crate) fn record(&self) -> &Record {
        &self.open.record
    }

    /// The encoded size of the record and its age, in bytes.
    pub(crate) fn size(&self) -> usize {
        self.open.size + AGE_BYTES
    }

    /// The incarnation that a claim about it must reach, and a return must exceed.
    pub(crate) fn last_incarnation(&self) -> u32 {
        let gone_as = self.local.sparse().map_or(0, |sparse| sparse.gone_as);
        self.record().incarnation.max(gone_as)
    }

    /// Whether `record` shows that a dead or departed node has returned.
    pub(crate) fn is_back_with(&self, record: &Record) -> bool {
        let at_limit = record.incarnation == u32::MAX && record.stamp() > self.stamp;
        record.incarnation > self.last_incarnation() || at_limit
    }
}

/// The slot of a member's entry, with the fields that exchanges need. A scan over the members reads nothing else.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryRef {
    slot: u32,
    /// The stamp of its record.
    pub(crate) stamp: (u32, u32),
    pub(crate) is_live: bool,
}

/// A live member in the order of its record's age.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Dated {
    /// When the record was signed, in local time.
    pub(crate) produced: Time,
    /// The first four bytes of its id.
    pub(crate) tag: u32,
    slot: u32,
    pub(crate) stamp: (u32, u32),
}

/// All members, indexed for cheap access to the newest records, the ring neighbours and the checksum. The indexes are
/// flat arrays, so a view of a few hundred members fits in the L1 cache.
#[derive(Debug, Default)]
pub(crate) struct View {
    entries: Slab<Entry>,
    /// By id.
    order: Vec<EntryRef>,
    /// The first eight bytes of each ID, in the same order. They are nearly always unique.
    heads: Vec<u64>,
    /// The live ones, the oldest record first.
    by_age: Vec<Dated>,
    gone: SortedSet<(Time, NodeId)>,
    sum: u64,
}

impl View {
    /// Inserts an entry, replacing any entry of the same node.
    pub(crate) fn insert(&mut self, entry: Entry) {
        let node = entry.node;
        let at = match self.find(&node) {
            Ok(at) => {
                self.remove_at(at);
                at
            }
            Err(at) => at,
        };
        let (stamp, is_live) = (entry.stamp, entry.state.is_live());
        #[allow(clippy::cast_possible_truncation)] // The view limit is far below `u32::MAX`.
        let slot = self.entries.insert(entry) as u32;
        let entry_ref = EntryRef {
            slot,
            stamp,
            is_live,
        };
        self.order.insert(at, entry_ref);
        self.heads.insert(at, node.head());
        self.index(slot);
    }

    pub(crate) fn remove(&mut self, node: &NodeId) -> Option<Entry> {
        let at = self.find(node).ok()?;
        self.remove_at(at)
    }

    fn remove_at(&mut self, at: usize) -> Option<Entry> {
        self.unindex(self.order[at].slot);
        let entry_ref = self.order.remove(at);
        self.heads.remove(at);
        self.entries.try_remove(entry_ref.slot as usize)
    }

    /// Replaces the record of a member.
    pub(crate) fn set_record(&mut self, open: Arc<OpenRecord>, produced: Time) {
        let Ok(at) = self.find(&open.record.node) else {
            return;
        };
        let entry_ref = &mut self.order[at];
        entry_ref.stamp = open.record.stamp();
        let EntryRef { slot, is_live, .. } = *entry_ref;
        if is_live {
            self.unindex(slot);
        }
        if let Some(entry) = self.entries.get_mut(slot as usize) {
            entry.produced = entry.produced.max(produced);
            entry.stamp = open.record.stamp();
            entry.open = open;
        }
        if is_live {
            self.index(slot);
        }
    }

    /// Changes the state of a member and returns the previous state.
    pub(crate) fn set_state(
        &mut self,
        node: &NodeId,
        state: MemberState,
        now: Time,
    ) -> Option<MemberState> {
        let at = self.find(node).ok()?;
        let slot = self.order[at].slot;
        self.unindex(slot);
        self.order[at].is_live = state.is_live();
        let entry = self.entries.get_mut(slot as usize)?;
        let before = entry.state;
        if before != state {
            entry.state = state;
            entry.since = now;
        }
        self.index(slot);
        Some(before)
    }

    pub(crate) fn local_mut(&mut self, node: &NodeId) -> Option<&mut LocalState> {
        let at = self.find(node).ok()?;
        let entry = self.entries.get_mut(self.order[at].slot as usize)?;
        Some(&mut entry.local)
    }

    pub(crate) fn get(&self, node: &NodeId) -> Option<&Entry> {
        let at = self.find(node).ok()?;
        Some(self.at(&self.order[at]))
    }

    pub(crate) fn state(&self, node: &NodeId) -> Option<MemberState> {
        self.get(node).map(|entry| entry.state)
    }

    pub(crate) const fn len(&self) -> usize {
        self.order.len()
    }

    pub(crate) fn at(&self, entry_ref: &EntryRef) -> &Entry {
        &self.entries[entry_ref.slot as usize]
    }

    /// The id of a live member.
    pub(crate) fn node(&self, dated: &Dated) -> NodeId {
        self.entries[dated.slot as usize].node
    }

    /// All entries, by id.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.order.iter().map(|entry_ref| self.at(entry_ref))
    }

    /// All members in ring order, beginning at `start`.
    pub(crate) fn refs_from<'a>(
        &'a self,
        start: &NodeId,
    ) -> impl Iterator<Item = &'a EntryRef> + use<'a> {
        let (before, after) = self
            .order
            .split_at(self.find(start).unwrap_or_else(|at| at));
        after.iter().chain(before)
    }

    /// The members that are alive or suspect, this node among them, by id.
    pub(crate) fn live(&self) -> impl Iterator<Item = NodeId> {
        self.live_of(self.order.iter())
    }

    /// The number of live members.
    pub(crate) const fn live_len(&self) -> usize {
        self.by_age.len()
    }

    /// Live members by the age of their records, the newest first.
    pub(crate) fn newest(&self) -> impl Iterator<Item = &Dated> {
        self.by_age.iter().rev()
    }

    /// Up to `most` live members, the oldest record first.
    pub(crate) fn oldest(&self, most: usize) -> &[Dated] {
        &self.by_age[..most.min(self.by_age.len())]
    }

    /// The dead and departed, the longest gone first.
    pub(crate) fn gone(&self) -> impl Iterator<Item = NodeId> {
        self.gone.iter().map(|(_, node)| *node)
    }

    pub(crate) fn gone_len(&self) -> usize {
        self.gone.len()
    }

    /// The members whose ids begin with `tag`: rarely more than one.
    pub(crate) fn tagged(&self, tag: u32) -> &[EntryRef] {
        let from = first_from(&self.heads, u64::from(tag) << 32);
        let heads = self.heads[from..].iter();
        let count = heads.take_while(|head| *head >> 32 == u64::from(tag));
        &self.order[from..from + count.count()]
    }

    /// A checksum over the stamps of all live members: equal views have equal ones.
    pub(crate) const fn sum(&self) -> u64 {
        self.sum
    }

    /// The live members that follow `node` in the ring of ids, nearest first.
    pub(crate) fn successors(&self, node: &NodeId) -> impl Iterator<Item = NodeId> {
        let (before, after) = self.around(node);
        self.live_of(after.iter().chain(before))
    }

    /// The live members that precede `node` in the ring of ids, nearest first.
    pub(crate) fn predecessors(&self, node: &NodeId) -> impl Iterator<Item = NodeId> {
        let (before, after) = self.around(node);
        self.live_of(before.iter().rev().chain(after.iter().rev()))
    }

    /// The distance between two nodes in the ring, in the shorter direction.
    pub(crate) fn apart(&self, one: &NodeId, other: &NodeId) -> usize {
        let at = |node| self.find(node).unwrap_or_else(|at| at);
        let apart = at(one).abs_diff(at(other));
        apart.min(self.order.len().saturating_sub(apart))
    }

    /// The members before and after `node`.
    fn around(&self, node: &NodeId) -> (&[EntryRef], &[EntryRef]) {
        match self.find(node) {
            Ok(at) => (&self.order[..at], &self.order[at + 1..]),
            Err(at) => self.order.split_at(at),
        }
    }

    fn live_of<'a>(
        &'a self,
        refs: impl Iterator<Item = &'a EntryRef>,
    ) -> impl Iterator<Item = NodeId> {
        let live = refs.filter(|entry_ref| entry_ref.is_live);
        live.map(|entry_ref| self.at(entry_ref).node)
    }

    /// Where in `order` a node is, or would be.
    fn find(&self, node: &NodeId) -> Result<usize, usize> {
        let head = node.head();
        let mut at = first_from(&self.heads, head);
        while self.heads.get(at) == Some(&head) {
            match self.at(&self.order[at]).node.cmp(node) {
                Ordering::Less => at += 1,
                Ordering::Equal => return Ok(at),
                Ordering::Greater => break,
            }
        }
        Err(at)
    }

    /// Where in `by_age` a live entry is, or would be.
    fn find_dated(&self, entry: &Entry) -> Result<usize, usize> {
        self.by_age.binary_search_by(|dated| {
            let order = dated.produced.cmp(&entry.produced);
            order.then_with(|| self.node(dated).cmp(&entry.node))
        })
    }

    fn index(&mut self, slot: u32) {
        let entry = &self.entries[slot as usize];
        if !entry.state.is_live() {
            self.gone.insert((entry.since, entry.node));
            return;
        }
        let dated = Dated {
            produced: entry.produced,
            tag: entry.node.tag(),
            slot,
            stamp: entry.stamp,
        };
        self.sum = self.sum.wrapping_add(stamp_hash(entry.record()));
        let at = self.find_dated(entry).unwrap_or_else(|at| at);
        self.by_age.insert(at, dated);
    }

    fn unindex(&mut self, slot: u32) {
        let entry = &self.entries[slot as usize];
        if !entry.state.is_live() {
            self.gone.remove(&(entry.since, entry.node));
            return;
        }
        self.sum = self.sum.wrapping_sub(stamp_hash(entry.record()));
        if let Ok(at) = self.find_dated(entry) {
            self.by_age.remove(at);
        }
    }
}

/// The index of the first element of the sorted `heads` that is not less than `head`. IDs are uniformly distributed, so
/// this starts at the interpolated position and gallops from there, which touches far fewer elements than a binary
/// search.
fn first_from(heads: &[u64], head: u64) -> usize {
    let is_before = |at: usize| heads[at] < head;
    #[allow(clippy::cast_possible_truncation)] // The result is less than `heads.len()`.
    let guess = ((u128::from(head) * heads.len() as u128) >> 64) as usize;
    let (mut low, mut high, mut step) = (guess, guess, 4);
    while low > 0 && !is_before(low - 1) {
        high = low - 1;
        low = low.saturating_sub(step);
        step *= 2;
    }
    while high < heads.len() && is_before(high) {
        low = high + 1;
        high = (high + step).min(heads.len());
        step *= 2;
    }
    low + heads[low..high].partition_point(|other| *other < head)
}

/// Encoding overhead of a record in a message, including its age, in bytes.
const AGE_BYTES: usize = 10;

/// SplitMix64 over the id and the stamp; addition makes the sum independent of the order.
fn stamp_hash(record: &Record) -> u64 {
    let (incarnation, version) = record.stamp();
    let mut hash = u64::from(incarnation) << 32 | u64::from(version);
    for word in record.node.0.as_chunks().0 {
        hash = mix(hash ^ u64::from_be_bytes(*word));
    }
    hash
}

const fn mix(value: u64) -> u64 {
    let z = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::first_from;

    proptest! {
        #[test]
        fn interpolation_search_matches_binary_search(
            mut heads in prop::collection::vec(any::<u64>(), 0..300),
            crowded in prop::collection::vec(0_u64..9, 0..99),
            head in prop_oneof![any::<u64>(), 0_u64..9, Just(u64::MAX)],
        ) {
            heads.extend(crowded);
            heads.sort_unstable();
            let halving = heads.partition_point(|other| *other < head);
            prop_assert_eq!(first_from(&heads, head), halving);
        }
    }
}
