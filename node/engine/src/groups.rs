//! Which nodes are scouts, and for whom. A node tells three scouts at once what runs there, so that an owner asks a scout
//! instead of many nodes. A scout's group is the nodes that tell it.
//!
//! Up to 64 members the three with the lowest ids are the scouts of all. In a larger cluster each node whose id lies in
//! the lowest part of the id space is a scout, and a member chooses three by rendezvous hashing (Thaler and Ravishankar
//! 1998). Ids are random, so the size of a group does not depend on that of the cluster, which nobody needs to know.
//! Nothing is agreed on or saved: views that are different samples lead to different, equally good choices.

use std::cmp::Reverse;

use starling_gossip::{Gossip, Member, MemberState};
use starling_wire::NodeId;
use starling_wire::ids::rendezvous;

use crate::versions::{knows_v2, knows_v5};

/// Up to this many members there is one group.
pub(crate) const ONE_GROUP: usize = 64;
/// How many scouts a node has.
const SCOUTS: usize = 3;
/// One node in this many is a scout. A group has [`SCOUTS`] times as many members on average.
const ONE_IN: u64 = 32;
/// A full view that is smaller than this has no room for a group.
const MIN_SAMPLE: usize = 256;

/// Whether all members are in one group.
pub(crate) const fn is_one_group(gossip: &Gossip) -> bool {
    gossip.live_count() <= ONE_GROUP
}

/// The scouts in a node's view, ordered by id.
#[derive(Debug)]
pub(crate) struct Scouts(Vec<NodeId>);

impl Scouts {
    /// Nodes of versions that do not know the messages are left out.
    pub(crate) fn in_view(gossip: &Gossip) -> Self {
        if !gossip.has_all() && gossip.live_count() < MIN_SAMPLE {
            return Self(Vec::new());
        }
        let one_group = is_one_group(gossip);
        let knows = if one_group { knows_v2 } else { knows_v5 };
        let is_able = |member: &Member<'_>| {
            member.state == MemberState::Alive
                && (member.node == gossip.me() || member.fixed.is_some_and(knows))
        };
        let able = gossip.members().filter(is_able);
        Self::among(able.map(|member| member.node), one_group)
    }

    /// `members` are ordered by id.
    fn among(members: impl Iterator<Item = NodeId>, one_group: bool) -> Self {
        let limit = if one_group { 0 } else { u64::MAX / ONE_IN };
        let lowest = members.enumerate();
        let lowest = lowest.take_while(|(rank, node)| *rank < SCOUTS || node.head() < limit);
        Self(lowest.map(|(_, node)| node).collect())
    }

    pub(crate) const fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn contains(&self, node: &NodeId) -> bool {
        self.0.contains(node)
    }

    /// The scouts of a member.
    pub(crate) fn of(&self, member: &NodeId) -> Vec<NodeId> {
        let mut scouts = self.0.clone();
        if scouts.len() > SCOUTS {
            scouts.sort_by_cached_key(|scout| Reverse(rendezvous(member.head(), scout.head())));
            scouts.truncate(SCOUTS);
        }
        scouts
    }

    /// Whether each of them is a scout of every member.
    pub(crate) const fn know_all(&self) -> bool {
        self.0.len() <= SCOUTS
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha12Rng;

    use super::*;

    fn members(count: usize) -> BTreeSet<NodeId> {
        let mut rng = ChaCha12Rng::seed_from_u64(1);
        (0..count).map(|_| NodeId(rng.random())).collect()
    }

    #[test]
    fn in_one_group_the_three_lowest_ids_are_the_scouts_of_all() {
        let members = members(ONE_GROUP);
        let scouts = Scouts::among(members.iter().copied(), true);
        let lowest: Vec<_> = members.iter().copied().take(3).collect();
        assert!(members.iter().all(|member| scouts.of(member) == lowest));
    }

    #[test]
    fn groups_do_not_grow_with_the_cluster() {
        for count in [2_000, 10_000] {
            let members = members(count);
            let scouts = Scouts::among(members.iter().copied(), false);
            let mut groups = BTreeMap::<NodeId, usize>::new();
            for scout in members.iter().flat_map(|member| scouts.of(member)) {
                *groups.entry(scout).or_default() += 1;
            }
            let is_usual = |size: &usize| (48..160).contains(size);
            assert!(groups.values().all(is_usual), "{count}: {groups:?}");
        }
    }

    #[test]
    fn a_member_keeps_the_scouts_that_stay() {
        let members = members(1_000);
        let before = Scouts::among(members.iter().copied(), false);
        let after = Scouts::among(members.iter().copied().skip(1), false);
        for member in &members {
            let mut staying = before.of(member);
            staying.retain(|scout| after.contains(scout));
            assert!(after.of(member).starts_with(&staying));
        }
    }
}
