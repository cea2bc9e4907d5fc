//! The members that decide whether the home of a volume is lost, and the state of their leases and votes.
//!
//! A majority must vote before a copy is promoted. A member that confirms a home does not vote against it for the time of
//! a lease. The home runs its tasks only while the members without such a grant are no majority.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use starling_gossip::{Gossip, Member, MemberState};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::quorum::Panel;
use starling_wire::{Load, NodeId, Time, VolumeHome};

use crate::members::{Members, counts};

/// Up to this number of members, all of them vote.
const MAX_FULL_VOTE: usize = 64;

/// The members that vote on a home, except that node.
pub(crate) struct Voters<'a> {
    pub(crate) others: Vec<Member<'a>>,
    /// Their number, with the home unless it was removed.
    pub(crate) total: usize,
    gossip: &'a Gossip,
}

impl<'a> Voters<'a> {
    /// The home's panel, or else all members.
    pub(crate) fn on(
        home: NodeId,
        panel: Option<&Panel>,
        members: &'a Members,
        gossip: &'a Gossip,
    ) -> Self {
        let others: Vec<_> = match panel {
            Some(panel) => panel
                .voters
                .iter()
                .filter(|it| counts(it, gossip))
                .map(|it| panelist(*it, members, gossip))
                .collect(),
            None => members.all(gossip).filter(|it| it.node != home).collect(),
        };

        Self {
            total: others.len() + usize::from(counts(&home, gossip)),
            others,
            gossip,
        }
    }

    /// Whether the cluster is too large for all members to vote.
    pub(crate) fn need_panel(&self) -> bool {
        self.total > MAX_FULL_VOTE || !self.gossip.sees_all()
    }

    /// Whether the home and the members that agree are more than half. Those that have shut down count for neither side.
    pub(crate) fn is_majority(&self, agrees: impl Fn(&Member<'_>) -> bool) -> bool {
        let present = self
            .others
            .iter()
            .filter(|it| it.state != MemberState::Left);
        let agreeing = present.clone().filter(|member| agrees(member));
        2 * agreeing.count() >= present.count()
    }

    /// One of two nodes has to decide alone.
    pub(crate) const fn is_pair(&self) -> bool {
        self.total <= 2
    }

    pub(crate) const fn majority(&self) -> usize {
        if self.is_pair() {
            1
        } else {
            self.total / 2 + 1
        }
    }

    pub(crate) fn live(&self) -> usize {
        self.others.iter().filter(|it| it.state.is_live()).count()
    }

    pub(crate) const fn can_ask(member: &Member<'_>) -> bool {
        member.state.is_live() && member.fixed.is_some()
    }

    /// The start of the home's lease. A member that has shut down does not vote until it has reached the home again.
    /// Half of the members suffice.
    pub(crate) fn lease_start(&self, answers: &SortedMap<NodeId, Time>, now: Time) -> Option<Time> {
        let granted = |member: &Member<'_>| match member.state {
            MemberState::Left => Some(now),
            _ => answers.get(&member.node).copied(),
        };
        let mut times: Vec<_> = self.others.iter().map(granted).collect();
        times.sort_unstable();

        times.get(self.majority() - 1).copied().unwrap_or(Some(now))
    }

    /// Whether a majority has answered requests that were sent at `since` or later.
    pub(crate) fn have_voted(&self, votes: &SortedMap<NodeId, Time>, since: Time) -> bool {
        let agrees = |member: &&Member<'_>| votes.get(&member.node).is_some_and(|at| *at >= since);
        self.is_pair() || self.others.iter().filter(agrees).count() >= self.majority()
    }
}

/// A member of a panel. With partial views, one that has shut down does not remember to abstain, so it counts as dead.
fn panelist<'a>(node: NodeId, members: &'a Members, gossip: &'a Gossip) -> Member<'a> {
    let member = gossip
        .member(&node)
        .or_else(|| members.unseen(gossip).find(|it| it.node == node));
    member
        .filter(|it| it.state != MemberState::Left || gossip.sees_all())
        .unwrap_or_else(|| Member {
            node,
            state: MemberState::Dead,
            incarnation: 0,
            fixed: None,
            load: Load::default(),
            age: Duration::ZERO,
            linked: false,
            since: Time::ZERO,
        })
}

/// The confirmations that this node has collected for a volume since its start, in one term of the home.
#[derive(Debug, Default)]
pub(crate) struct Confirmations {
    pub(crate) term: u32,
    pub(crate) began: Time,
    /// Zero if the tasks need no lease.
    pub(crate) lease: Duration,
    pub(crate) usages: ByteBuf,
    /// When the lease's length, the usages or the panel last changed.
    pub(crate) changed: Time,
    /// The time of the last request that each member has confirmed.
    pub(crate) answers: SortedMap<NodeId, Time>,
    /// The members that have confirmed since that change and since their return.
    pub(crate) informed: SortedSet<NodeId>,
    /// The live members that have not. They may have a newer copy, which must not be overwritten.
    pub(crate) awaited: SortedSet<NodeId>,
    /// No node may get a copy, because it would outrank a newer one that only absent members know.
    pub(crate) awaits_holders: bool,
    pub(crate) last_request: Option<Time>,
    /// The first request that has not renewed the lease.
    pub(crate) unanswered: Option<Time>,
    /// The expiry that the executor last got.
    pub(crate) enforced: Option<Time>,
    /// The reachable members have had the chance to send later rows.
    pub(crate) is_synced: bool,
    /// A worker that has named a newer copy instead. An admin has to settle that.
    pub(crate) objector: Option<NodeId>,
    /// No member knows of another home.
    pub(crate) is_unanimous: bool,
    pub(crate) may_start: bool,
    /// The tasks were stopped for lack of a lease.
    pub(crate) is_fenced: bool,
    /// The number of voters before that.
    pub(crate) total: usize,
}

impl Confirmations {
    /// The claim has changed, so all members must get it again.
    pub(crate) fn announce(&mut self, now: Time) {
        self.informed.clear();
        (self.changed, self.last_request) = (now, None);
    }
}

/// This node's grant to the home of a volume.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Grant {
    #[serde(rename = "l")]
    pub(crate) lease_ms: u64,
    /// The usages, which this node adopts if it becomes the home.
    #[serde(rename = "u")]
    pub(crate) usages: ByteBuf,
    #[serde(rename = "p", skip_serializing_if = "Option::is_none")]
    pub(crate) panel: Option<Panel>,
    /// After a restart, the grant counts from that.
    #[serde(skip)]
    pub(crate) given: Option<Time>,
}

/// The votes for promoting a copy on this node.
#[derive(Debug)]
pub(crate) struct Poll {
    pub(crate) home: VolumeHome,
    pub(crate) votes: SortedMap<NodeId, Time>,
    /// The latest one that a voter has named.
    pub(crate) panel: Option<Panel>,
    pub(crate) next_request: Time,
    pub(crate) expires: Time,
}

/// All maps are by volume.
#[derive(Debug, Default)]
pub(crate) struct Quorum {
    pub(crate) confirmations: SortedMap<String, Confirmations>,
    pub(crate) grants: SortedMap<String, Grant>,
    pub(crate) polls: SortedMap<String, Poll>,
    /// The terms that this node has voted to end, and when.
    pub(crate) votes: SortedMap<String, (u32, Time)>,
    /// The nodes that may create a volume after a term, and until when.
    pub(crate) creators: SortedMap<(String, u32), (NodeId, Time)>,
    /// The panel of this node's volumes.
    pub(crate) panel: Option<Panel>,
    /// Since when it has lacked a live member.
    pub(crate) vacant: Option<Time>,
    /// The nodes that must stay in a partial view.
    pub(crate) contacts: SortedSet<NodeId>,
    pub(crate) has_new_contacts: bool,
}

impl Quorum {
    pub(crate) fn creator(&self, volume: &str, term: u32, now: Time) -> Option<NodeId> {
        self.creators
            .get(&(volume.to_owned(), term))
            .filter(|it| now < it.1)
            .map(|it| it.0)
    }

    pub(crate) fn is_fenced(&self, volume: &str) -> bool {
        self.confirmations
            .get(volume)
            .is_some_and(|it| it.is_fenced)
    }

    pub(crate) fn is_synced(&self, volume: &str) -> bool {
        self.confirmations.get(volume).is_none_or(|it| it.is_synced)
    }

    pub(crate) fn awaits(&self, volume: &str, node: &NodeId) -> bool {
        self.confirmations
            .get(volume)
            .is_some_and(|it| it.awaits_holders || it.awaited.contains(node))
    }
}
