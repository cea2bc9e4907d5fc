//! The members that this node works with. They are never evicted from a full view. Missing ones are requested, first
//! from other members that this node works with, because those are likely to know them. Below the view limit, exchanges
//! would also supply them, but more slowly.

use std::time::Duration;

use starling_sorted::SortedSet;
use starling_types::gossip::GossipMessage;
use starling_types::{NodeId, Time};
use starling_units::Backoff;

use crate::timers::Timer;
use crate::view::MemberState;
use crate::{Gossip, Output};

/// A peer that dials in order to send a message introduces itself within this time.
const GREETING_DELAY: Duration = Duration::from_millis(25);
/// Retry delays of an unanswered request.
const RETRY: Backoff = Backoff::millis(250, 32_000);
/// Number of peers asked at a time.
const REQUEST_FANOUT: usize = 3;
/// Maximum number of members requested at a time.
const MAX_SOUGHT: usize = 32;

impl Gossip {
    /// Sets the nodes that this node works with, most important first. The `watched` nodes are probed. Both they and
    /// the `known` nodes stay in a full view, and are requested if the view lacks them. Watched nodes are limited to
    /// three quarters of the view, and both sets together to seven eighths.
    pub fn set_ties(
        &mut self,
        watched: impl IntoIterator<Item = NodeId>,
        known: impl IntoIterator<Item = NodeId>,
    ) {
        if self.left {
            return;
        }
        let limit = self.config.view_limit;
        let mut extra = SortedSet::new();
        for node in watched {
            if extra.len() >= limit / 4 * 3 {
                break;
            }
            extra.insert(node);
        }
        let mut others = SortedSet::new();
        for node in known {
            if extra.len() + others.len() >= limit / 8 * 7 {
                break;
            }
            if !extra.contains(&node) {
                others.insert(node);
            }
        }
        if extra == self.detect.extra && others == self.detect.known {
            return;
        }
        let is_new = |node: &&NodeId| {
            !self.detect.extra.contains(*node)
                && !self.detect.known.contains(*node)
                && self.view.get(node).is_none()
        };
        let seeks = extra.iter().chain(&others).find(is_new).is_some();
        let watches = extra != self.detect.extra;
        self.detect.extra = extra;
        self.detect.known = others;
        if watches {
            self.reconsider(self.now);
        }
        if seeks {
            self.detect.sought = 0;
            self.timers
                .set_sooner(Timer::Seek, self.now + GREETING_DELAY);
        }
    }

    /// Whether the view appears to hold the whole cluster. A node that is not in it then does not exist or has just
    /// joined.
    pub fn sees_all(&self) -> bool {
        let limit = self.config.view_limit / 2;
        self.view.len() < limit && self.links.address_book.len() < limit
    }

    /// Whether a node is among those that [`Gossip::set_ties`] named.
    pub fn works_with(&self, node: &NodeId) -> bool {
        self.detect.extra.contains(node) || self.detect.known.contains(node)
    }

    /// Whether a node must not be evicted from the view.
    pub(crate) fn is_pinned(&self, node: &NodeId) -> bool {
        self.is_protected(node) || self.works_with(node)
    }

    /// Requests missing members until they are found or no longer needed.
    pub(crate) fn on_seek(&mut self, now: Time, out: &mut Vec<Output>) {
        let ties = || self.detect.extra.iter().chain(&self.detect.known);
        let missing: Vec<NodeId> = ties()
            .filter(|node| **node != self.me && self.view.get(node).is_none())
            .take(MAX_SOUGHT)
            .copied()
            .collect();
        if missing.is_empty() {
            return;
        }
        // Ask the missing nodes themselves if they are linked, then related members, then random ones.
        let mut asked: Vec<NodeId> = missing.clone();
        asked.retain(|node| self.links.is_linked(node));
        let near = ties()
            .filter_map(|node| self.view.get(node))
            .filter(|tie| tie.state == MemberState::Alive && self.links.is_linked(&tie.node));
        let mut near: Vec<_> = near.map(|tie| (tie.local.heard, tie.node)).collect();
        near.sort_unstable_by(|a, b| b.cmp(a));
        // The most recently heard peer has just mentioned the missing nodes, so the first request usually succeeds.
        let first = self.detect.sought == 0;
        let most = if first { 1 } else { REQUEST_FANOUT };
        let before =
            (self.detect.sought as usize * REQUEST_FANOUT).saturating_sub(REQUEST_FANOUT - 1);
        let turn = before % near.len().max(1);
        near.rotate_left(turn);
        near.truncate(if first && !asked.is_empty() { 0 } else { most });
        asked.extend(near.into_iter().map(|(_, node)| node));
        let random_peers = if self.detect.sought > 2 {
            REQUEST_FANOUT
        } else {
            most.saturating_sub(asked.len())
        };
        if random_peers > 0 {
            asked.extend(self.random_linked(random_peers, &self.me.clone()));
        }
        asked.sort_unstable();
        asked.dedup();
        let wants: Vec<u32> = missing.iter().map(NodeId::tag).collect();
        for node in asked {
            let ask = GossipMessage::Delta {
                records: Vec::new(),
                wants: wants.clone(),
                strange: u32::MAX,
                parts: Vec::new(),
                rumours: Vec::new(),
            };
            self.send(now, node, ask, true, out);
        }
        let pause = RETRY.nth(self.detect.sought);
        self.detect.sought = self.detect.sought.saturating_add(1);
        self.timers.set(Timer::Seek, now + pause);
    }
}
