//! Live members that this node has no route to, and the members through which it hears of them.

use std::time::Duration;

use starling_types::{NodeId, Time};

use crate::config::MAX_DIAL_BACKOFF;
use crate::view::MemberState;
use crate::{Gossip, Output};

/// An indirect ack names an intermediary for this long. Each failed dial asks for a new one.
const INTERMEDIARY_TTL: Duration = Duration::from_secs(90);
/// How much longer than its failure timeout a link may be silent while other members hear from the peer.
const BROKEN_LINK_TIMEOUT: Duration = Duration::from_secs(30);

impl Gossip {
    /// Whether messages can be expected to reach a member. A member without a route is still alive while others reach
    /// it.
    pub fn has_route(&self, node: &NodeId) -> bool {
        // A node that needs no link is dialled only on demand, so its failure must expire.
        self.links
            .failed_at(node)
            .is_none_or(|at| self.now.since(at) > MAX_DIAL_BACKOFF && !self.needs_link(node))
    }

    /// The member that has links to both this node and a live member without a route, if one is known.
    pub fn intermediary(&self, node: &NodeId) -> Option<NodeId> {
        let (next, at) = *self.detect.intermediaries.get(node)?;
        let is_alive = |node| self.view.state(node) == Some(MemberState::Alive);
        let is_current = self.now.since(at) < INTERMEDIARY_TTL && self.links.is_linked(&next);
        (is_current && !self.has_route(node) && is_alive(node) && is_alive(&next)).then_some(next)
    }

    /// The members that have an [`intermediary`](Self::intermediary), each with it.
    pub fn intermediaries(&self) -> impl Iterator<Item = (NodeId, NodeId)> {
        let nodes = self.detect.intermediaries.keys();
        nodes.filter_map(|node| Some((*node, self.intermediary(node)?)))
    }

    /// Asks who reaches a member after a dial has failed.
    pub(crate) fn seek_intermediary(&mut self, now: Time, node: NodeId, out: &mut Vec<Output>) {
        if self.view.state(&node) == Some(MemberState::Alive)
            && self.needs_indirect_probe(now, &node)
        {
            self.send_ping_reqs(now, node, out);
        }
    }

    /// `asker` has no link to `target`, which may be behind NAT. In a large cluster `target` would not dial by itself, but
    /// an indirect ack makes it do so.
    pub(crate) fn request_dial_back(
        &mut self,
        now: Time,
        asker: NodeId,
        target: NodeId,
        out: &mut Vec<Output>,
    ) {
        if !self.links.full && self.links.is_linked(&target) {
            if !self.has_all() {
                self.correct(now, target, asker, out);
            }
            self.vouch(now, asker, target, out);
        }
    }

    /// Records that `next` has heard from the member `node`. A link that has long been silent meanwhile is broken, and
    /// a new dial may find another route.
    pub(crate) fn note_intermediary(
        &mut self,
        now: Time,
        node: NodeId,
        next: NodeId,
        out: &mut Vec<Output>,
    ) {
        let limit = BROKEN_LINK_TIMEOUT + self.failure_timeout(&node).unwrap_or_default();
        if self.links.full
            && self.links.is_linked(&node)
            && self.detect.watch.contains(&node)
            && !self.heard_within(now, &node, limit)
        {
            self.hang_up(node, out);
            self.dial_now(now, node, out);
        }
        // Several members answer. A handover to the first takes time, so it is not replaced while it answers.
        let is_kept = |(known, at): &(NodeId, Time)| {
            *known != next && now.since(*at) < INTERMEDIARY_TTL / 2 && self.links.is_linked(known)
        };
        if self.links.fails(&node) && !self.detect.intermediaries.get(&node).is_some_and(is_kept) {
            let all = &mut self.detect.intermediaries;
            all.retain(|_, (_, at)| now.since(*at) < INTERMEDIARY_TTL);
            all.insert(node, (next, now));
        }
    }
}
