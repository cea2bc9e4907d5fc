//! Selection of scouts and their groups. Each node reports its occupancy to three scouts, so that an owner can query
//! one scout instead of many nodes. A scout's group consists of the nodes that report to it.
//!
//! With up to 64 members, the three with the lowest IDs are the scouts of all. In a larger cluster every node in the
//! lowest part of the ID space is a scout, and each member chooses three by rendezvous hashing (Thaler and Ravishankar
//! 1998). IDs are random, so the size of a group is independent of the cluster's size, which no node needs to know.
//! Groups are neither agreed on nor stored, and different partial views lead to different choices.
//!
//! Partial views are not uniform samples. Gossip forwards the newest records first, so a few nodes are in nearly all
//! views. Such a scout's group fills up. It then rejects new members, which choose other scouts, as in consistent
//! hashing with bounded loads (Mirrokni et al. 2018).

use std::cmp::Reverse;
use std::time::Duration;

use starling_gossip::{Gossip, Member, MemberState};
use starling_sorted::{Order as _, SortedMap};
use starling_wire::ids::rendezvous;
use starling_wire::sharing::Preemptible;
use starling_wire::{JobSpec, NodeId, Time};

/// Up to this many members there is one group.
pub(crate) const ONE_GROUP: usize = 64;
/// How many scouts a node has.
const SCOUTS: usize = 3;
/// One node in this many is a scout. A group has [`SCOUTS`] times as many members on average.
const ONE_IN: u64 = 32;
/// Minimum size of a saturated view that can hold a group.
const MIN_SAMPLE: usize = 256;
/// Maximum size of a group: twice the average. A scout has a link to each member, and needs spare links for owners.
pub(crate) const MAX_MEMBERS: usize = 192;
/// Delay before a scout with a full group is retried.
const FULL_RETRY_DELAY: Duration = Duration::from_secs(300);
/// Maximum number of scouts that are remembered as full.
const MAX_FULL: usize = 64;

/// Whether all members are in one group.
pub(crate) const fn is_one_group(gossip: &Gossip) -> bool {
    gossip.live_count() <= ONE_GROUP
}

/// Whether there are several groups and the view may lack members: it is full, or still growing.
pub(crate) fn view_is_partial(gossip: &Gossip) -> bool {
    !is_one_group(gossip) && !gossip.is_complete()
}

/// Whether a job should run on each node, but the view cannot hold them all.
pub(crate) fn may_miss_nodes(spec: &JobSpec, gossip: &Gossip) -> bool {
    !gossip.has_all()
        && (spec.sharing.each_node || spec.schedule.as_ref().is_some_and(|it| it.each_node))
}

/// Scouts that have rejected this node, and when.
#[derive(Debug, Default)]
pub(crate) struct FullScouts(SortedMap<NodeId, Time>);

impl FullScouts {
    pub(crate) fn insert(&mut self, scout: NodeId, now: Time) {
        self.0.retain(|_, at| now.since(*at) < FULL_RETRY_DELAY);
        if self.0.len() < MAX_FULL {
            self.0.insert(scout, now);
        }
    }

    pub(crate) fn contains(&self, scout: &NodeId, now: Time) -> bool {
        self.0
            .get(scout)
            .is_some_and(|at| now.since(*at) < FULL_RETRY_DELAY)
    }
}

/// The scouts in a node's view, ordered by id.
#[derive(Debug)]
pub(crate) struct Scouts(Vec<NodeId>);

impl Scouts {
    /// The scouts among the members that are alive, and whose records are complete.
    pub(crate) fn in_view(gossip: &Gossip) -> Self {
        if !gossip.has_all() && gossip.live_count() < MIN_SAMPLE {
            return Self(Vec::new());
        }
        let is_able =
            |member: &Member<'_>| member.state == MemberState::Alive && member.fixed.is_some();
        let able = gossip.members().filter(is_able);
        Self::among(able.map(|member| member.node), gossip.live_count())
    }

    /// `able` is a subset of the cluster's `members`, ordered by ID.
    fn among(able: impl Iterator<Item = NodeId>, members: usize) -> Self {
        let limit = if members <= ONE_GROUP {
            0
        } else {
            u64::MAX / ONE_IN
        };
        // By chance too few IDs may lie below the limit. The groups must still be able to hold every member.
        let least = SCOUTS.max((SCOUTS * members).div_ceil(MAX_MEMBERS));
        let lowest = able.enumerate();
        let lowest = lowest.take_while(|(rank, node)| *rank < least || node.head() < limit);
        Self(lowest.map(|(_, node)| node).collect())
    }

    /// Excludes scouts whose groups are full.
    pub(crate) fn without(mut self, full: &FullScouts, now: Time) -> Self {
        self.0.retain(|scout| !full.contains(scout, now));
        self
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
            scouts.order_by_cached_key(|scout| Reverse(rendezvous(member.head(), scout.head())));
            scouts.truncate(SCOUTS);
        }
        scouts
    }

    /// Whether each of them is a scout of every member.
    pub(crate) const fn know_all(&self) -> bool {
        self.0.len() <= SCOUTS
    }
}

/// Interval at which a member repeats its occupancy if there are several groups.
pub(crate) const REPEAT_INTERVAL: Duration = Duration::from_secs(120);

/// A member that has missed two repetitions is removed from the group.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(REPEAT_INTERVAL.as_secs() * 5 / 2);

/// Maximum number of preemptible tasks that a member reports.
pub(crate) const MAX_PREEMPTIBLE: usize = 16;

/// The nodes that have chosen this one as their scout, and when each was last heard. They stay in the gossip view.
#[derive(Debug, Default)]
pub(crate) struct Group {
    members: SortedMap<NodeId, Time>,
    /// The preemptible tasks of each node, and when they were reported. With one group, reports are not repeated.
    preemptible: SortedMap<NodeId, (Time, Vec<Preemptible>)>,
    changed: bool,
}

impl Group {
    /// A node has reported its occupancy.
    pub(crate) fn on_occupied(&mut self, node: NodeId, now: Time) {
        if let Some(heard) = self.members.get_mut(&node) {
            *heard = now;
            return;
        }
        self.members
            .retain(|_, heard| now.since(*heard) < MEMBER_TIMEOUT);
        if self.members.len() < MAX_MEMBERS {
            self.members.insert(node, now);
            self.changed = true;
        }
    }

    pub(crate) fn set_preemptible(&mut self, node: NodeId, mut tasks: Vec<Preemptible>, now: Time) {
        if tasks.is_empty() || !self.members.contains_key(&node) {
            self.preemptible.remove(&node);
            return;
        }
        if self.preemptible.len() > MAX_MEMBERS {
            self.preemptible
                .retain(|node, _| self.members.contains_key(node));
        }
        tasks.truncate(MAX_PREEMPTIBLE);
        self.preemptible.insert(node, (now, tasks));
    }

    /// A node's preemptible tasks, and the time at which they had their reported age.
    pub(crate) fn preemptible(&self, node: &NodeId) -> Option<(Time, &[Preemptible])> {
        self.preemptible
            .get(node)
            .map(|(at, tasks)| (*at, &tasks[..]))
    }

    /// Whether a node is no member, and cannot become one.
    pub(crate) fn is_full_for(&self, node: &NodeId, now: Time) -> bool {
        self.members.len() >= MAX_MEMBERS
            && !self.members.contains_key(node)
            && self.members(now).count() >= MAX_MEMBERS
    }

    pub(crate) fn on_leave(&mut self, node: &NodeId) {
        self.changed |= self.members.remove(node).is_some();
        self.preemptible.remove(node);
    }

    pub(crate) fn members(&self, now: Time) -> impl Iterator<Item = NodeId> {
        let members = self.members.iter();
        members
            .filter_map(move |(node, heard)| (now.since(*heard) < MEMBER_TIMEOUT).then_some(*node))
    }

    /// Whether a node has joined or left since the last call.
    pub(crate) const fn take_changed(&mut self) -> bool {
        std::mem::replace(&mut self.changed, false)
    }
}

#[cfg(test)]
mod tests {

    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha12Rng;
    use starling_sorted::SortedSet;

    use super::*;

    fn members(count: usize) -> SortedSet<NodeId> {
        let mut rng = ChaCha12Rng::seed_from_u64(1);
        (0..count).map(|_| NodeId(rng.random())).collect()
    }

    #[test]
    fn in_one_group_the_three_lowest_ids_are_the_scouts_of_all() {
        let members = members(ONE_GROUP);
        let scouts = Scouts::among(members.iter().copied(), members.len());
        let lowest: Vec<_> = members.iter().copied().take(3).collect();
        assert!(members.iter().all(|member| scouts.of(member) == lowest));
    }

    #[test]
    fn groups_do_not_grow_with_the_cluster() {
        for count in [2_000, 10_000] {
            let members = members(count);
            let scouts = Scouts::among(members.iter().copied(), members.len());
            let mut groups = SortedMap::<NodeId, usize>::new();
            for scout in members.iter().flat_map(|member| scouts.of(member)) {
                *groups.entry(scout).or_default() += 1;
            }
            let is_usual = |size: &usize| (48..160).contains(size);
            assert!(groups.values().all(is_usual), "{count}: {groups:?}");
        }
    }

    #[test]
    fn groups_can_hold_all_members_when_no_id_is_low() {
        let mut members = members(400);
        members.retain(|node| node.head() >= u64::MAX / ONE_IN);
        let scouts = Scouts::among(members.iter().copied(), members.len());
        assert!(scouts.len() * MAX_MEMBERS >= SCOUTS * members.len());
    }

    #[test]
    fn a_full_scout_is_replaced_and_retried_later() {
        let members = members(1_000);
        let member = members.last().unwrap();
        let all = || Scouts::among(members.iter().copied(), members.len());
        let first = all().of(member);
        let mut full = FullScouts::default();
        full.insert(first[0], Time::ZERO);
        let next = all().without(&full, Time::ZERO).of(member);
        assert_eq!((&next[..2], next.len()), (&first[1..], SCOUTS));
        assert!(!next.contains(&first[0]));
        assert_eq!(
            all()
                .without(&full, Time::ZERO + FULL_RETRY_DELAY)
                .of(member),
            first
        );
    }

    #[test]
    fn a_member_keeps_the_scouts_that_stay() {
        let members = members(1_000);
        let before = Scouts::among(members.iter().copied(), members.len());
        let after = Scouts::among(members.iter().copied().skip(1), members.len());
        for member in &members {
            let mut staying = before.of(member);
            staying.retain(|scout| after.contains(scout));
            assert!(after.of(member).starts_with(&staying));
        }
    }

    #[test]
    fn a_group_forgets_members_that_leave_or_fall_silent() {
        let [leaves, silent, stays] = [1, 2, 3].map(|byte| NodeId([byte; 32]));
        let mut group = Group::default();
        for node in [leaves, silent, stays] {
            group.on_occupied(node, Time::ZERO);
        }
        group.on_leave(&leaves);
        group.on_occupied(stays, Time::ZERO + REPEAT_INTERVAL);
        assert!(
            group
                .members(Time::ZERO + 2 * REPEAT_INTERVAL)
                .eq([silent, stays])
        );
        assert!(group.members(Time::ZERO + 3 * REPEAT_INTERVAL).eq([stays]));
    }
}
