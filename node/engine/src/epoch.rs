//! Terms and epochs. Each owner that begins to act for a job begins a term; the epoch of a placement is its fencing
//! number, and grows with each placement and each term.
//!
//! An epoch has its term in its upper bits. The low eight bits of a term identify the owner that began it, so that
//! two owners that begin to act at the same time do so in different terms.

use starling_sorted::SortedSet;
use starling_wire::{Epoch, NodeId};

/// How many of an epoch's low bits count placements within a term.
const PLACEMENT_BITS: u32 = 24;
/// How many of a term's low bits identify its owner.
const OWNER_BITS: u32 = 8;
/// A job's first term.
pub(crate) const FIRST_TERM: u32 = 1 << OWNER_BITS;
/// Maximum number of terms that can begin while a node is unreachable.
const MAX_TERMS_AHEAD: u32 = 1 << 16;
/// Maximum term count.
const MAX_TERMS: u32 = u32::MAX >> OWNER_BITS;

/// The term in which a placement was made.
pub(crate) fn term_of(epoch: Epoch) -> u32 {
    u32::try_from(epoch >> PLACEMENT_BITS).unwrap_or(u32::MAX)
}

/// The epoch after `last` of a placement made in `term`.
pub(crate) fn next_epoch(term: u32, last: Epoch) -> Epoch {
    (last + 1).max((Epoch::from(term) << PLACEMENT_BITS) + 1)
}

/// The low bits of the terms of `node`: a byte of its ID, or the next free value if a peer with a lower ID has that.
fn owner_bits(node: NodeId, peers: &[NodeId]) -> u32 {
    let mask = (1 << OWNER_BITS) - 1;
    let lower: SortedSet<_> = peers.iter().filter(|it| **it < node).collect();
    let free = |taken: &[u32], node: &NodeId| {
        let mut values = (0..=mask).map(|step| node.tag().wrapping_add(step) & mask);
        values.find(|it| !taken.contains(it)).unwrap_or(0)
    };
    let mut taken = Vec::new();
    for peer in lower {
        taken.push(free(&taken, peer));
    }
    free(&taken, &node)
}

/// The term after `last` in which `node` would act. It differs from those of the `peers`, which may act too.
pub(crate) fn next_term(last: u32, node: NodeId, peers: &[NodeId]) -> u32 {
    let count = (last >> OWNER_BITS) + 1;
    // Unreachable in practice, see `MAX_TERMS_AHEAD`.
    let count = if count > MAX_TERMS { MAX_TERMS } else { count };
    (count << OWNER_BITS) | owner_bits(node, peers)
}

/// Whether a peer's `term` is credible when `known` is the latest local one. A larger jump could exhaust the terms for
/// later owners.
pub(crate) const fn is_plausible(term: u32, known: u32) -> bool {
    term >> OWNER_BITS <= (known >> OWNER_BITS).saturating_add(MAX_TERMS_AHEAD)
}

/// The first term of a job that several nodes may create at once.
pub(crate) fn first_term_of(node: NodeId, peers: &[NodeId]) -> u32 {
    next_term(0, node, peers)
}

/// Whether another term has preceded this one.
pub(crate) const fn is_later_term(term: u32) -> bool {
    term >> OWNER_BITS > 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn epochs_only_grow_within_a_term_and_over_terms() {
        let [a, b] = [1, 2].map(|n| NodeId([n; 32]));
        let first = next_epoch(FIRST_TERM, 0);
        let second = next_epoch(FIRST_TERM, first);
        let (term, other) = (next_term(FIRST_TERM, a, &[]), next_term(FIRST_TERM, b, &[]));
        assert_ne!(term, other);
        let third = next_epoch(term, first);
        assert!(0 < first && first < second && second < third);
        assert_eq!(
            [first, second, third].map(term_of),
            [FIRST_TERM, FIRST_TERM, term]
        );
        assert!(next_term(term, b, &[]) > term);
    }

    #[test]
    fn owners_with_similar_ids_have_different_terms() {
        let owners = [(1, 255), (2, 255), (3, 0), (4, 255)].map(|(rest, byte)| {
            let mut id = [rest; 32];
            id[3] = byte;
            NodeId(id)
        });
        let terms = owners.map(|it| next_term(FIRST_TERM, it, &owners));
        assert_eq!(terms, [0x2ff, 0x200, 0x201, 0x202]);
    }

    #[test]
    fn terms_saturate_and_implausible_ones_are_detected() {
        let node = NodeId([1; 32]);
        assert_eq!(next_term(u32::MAX, node, &[]) >> OWNER_BITS, MAX_TERMS);
        assert!(is_plausible(next_term(FIRST_TERM, node, &[]), FIRST_TERM));
        assert!(!is_plausible(u32::MAX, FIRST_TERM));
    }
}
