//! The ring orders live members by ID. Each node watches its neighbours, half on each side, so every node is watched
//! equally with no coordination beyond the view (as with the successor list of Chord, Stoica et al. 2001). Neighbours
//! watch each other, so a ping from either side serves both.

use std::time::Duration;

use starling_sorted::SortedSet;
use starling_types::{NodeId, Time};

use crate::config::RING_WATCH;
use crate::timeouts::is_metered;
use crate::timers::Timer;
use crate::view::MemberState;
use crate::{Gossip, Output};

/// The time after startup by which a node has rediscovered as many members as it knew before.
const REDISCOVERY_TIMEOUT: Duration = Duration::from_secs(300);
/// A peer that is more than this many members away in the ring did not dial as a neighbour.
const MAX_NEIGHBOUR_DISTANCE: usize = 16;
/// Number of members on each side of a new peer that are introduced to it.
const REFERRALS_PER_SIDE: usize = 1;

impl Gossip {
    /// Recomputes whom this node watches and whose links it needs, after the membership changed.
    pub(crate) fn reconsider(&mut self, now: Time) {
        let me = self.me;
        let behind = RING_WATCH / 2;
        let ahead = RING_WATCH - behind;
        let mut watch: SortedSet<NodeId> = self.view.successors(&me).take(ahead).collect();
        watch.extend(self.view.predecessors(&me).take(behind));
        let extra = self.detect.extra.iter().copied();
        let is_live = |node: &NodeId| self.view.state(node).is_some_and(MemberState::is_live);
        watch.extend(extra.filter(is_live));
        watch.remove(&me);
        let full = self.view.live_len().max(self.remembered(now)) <= self.config.link_limit;
        let mut ring = SortedSet::new();
        if !full {
            let half = self.config.ring_links / 2;
            ring.extend(self.view.successors(&me).take(half));
            ring.extend(self.view.predecessors(&me).take(half));
        }
        if full == self.links.full && watch == self.detect.watch && ring == self.links.ring {
            return;
        }
        let mut needed: SortedSet<NodeId> = watch.difference(&self.detect.watch).copied().collect();
        needed.extend(ring.difference(&self.links.ring));
        if full && !self.links.full {
            needed.extend(self.view.live());
        }
        let before = std::mem::replace(&mut self.detect.watch, watch);
        let ring_before = std::mem::replace(&mut self.links.ring, ring);
        self.links.full = full;
        for node in before.difference(&self.detect.watch) {
            self.timers.cancel(Timer::Watch(*node));
        }
        for node in ring_before.union(&before) {
            if !self.needs_link(node) {
                self.timers.cancel(Timer::Dial(*node));
            }
        }
        for node in needed {
            let later = !self.links.full && !self.detect.watch.contains(&node);
            let delay = if later {
                self.dial_delay(&node)
            } else {
                Duration::ZERO
            };
            self.want(now, node, delay);
        }
        for node in self.detect.watch.difference(&before) {
            let linked = self.links.is_linked(node);
            let entry = self.view.get(node);
            let last = entry.map(|entry| crate::detect::last_sign(entry, linked));
            let due = last.unwrap_or(now) + self.silence(node);
            self.timers.set(Timer::Watch(*node), due);
        }
    }

    /// Handles the timer of a watched node. A timer that is skipped keeps running, because the ring may change.
    pub(crate) fn on_watch_timer(&mut self, now: Time, node: NodeId, out: &mut Vec<Output>) {
        if self.is_unprobed_neighbour(&node) {
            let next = now + self.silence(&node);
            self.timers.set(Timer::Watch(node), next);
        } else {
            self.on_watch(now, node, out);
        }
    }

    /// Pings are most of a metered node's traffic, so it exchanges none with an unmetered predecessor. Each of the two
    /// is still watched by its other neighbour.
    fn is_unprobed_neighbour(&self, node: &NodeId) -> bool {
        let theirs = self.view.get(node).and_then(|entry| self.fixed_of(entry));
        let (before, after) = match (is_metered(&self.own.fixed), theirs.map(is_metered)) {
            (false, Some(true)) => (self.me, *node),
            (true, Some(false)) => (*node, self.me),
            _ => return false,
        };
        self.view.live_len() > 2
            && RING_WATCH >= 2
            && !self.detect.extra.contains(node)
            && self.view.successors(&before).next() == Some(after)
    }

    /// The members on either side of `peer` that are nearer to it in the ring than this node, if `peer` is close enough
    /// to have dialled as a neighbour. When views are samples, nodes converge on their neighbours through these
    /// referrals (T-Man, Jelasity and Babaoglu 2005).
    pub(crate) fn nearer(&self, peer: &NodeId) -> Vec<NodeId> {
        if self.links.full || self.view.apart(&self.me, peer) > MAX_NEIGHBOUR_DISTANCE {
            return Vec::new();
        }
        let is_between = |node: &NodeId| *node != self.me;
        let after = self.view.successors(peer).take(REFERRALS_PER_SIDE);
        let before = self.view.predecessors(peer).take(REFERRALS_PER_SIDE);
        let mut nearer: Vec<NodeId> = after.take_while(is_between).collect();
        nearer.extend(before.take_while(is_between));
        nearer.sort_unstable();
        nearer.dedup();
        nearer
    }

    /// The number of nodes known in the previous run, until there has been time to rediscover them. When a large
    /// cluster starts at once, this prevents nodes from mistaking it for a small one and dialling every member.
    fn remembered(&self, now: Time) -> usize {
        if now.since(self.started_at) < REDISCOVERY_TIMEOUT {
            self.links.address_book.len()
        } else {
            0
        }
    }

    /// Like [`Gossip::reconsider`] after `node` joined or left, but skips the work if that node is far away in the
    /// ring.
    pub(crate) fn reconsider_for(&mut self, now: Time, node: &NodeId) {
        let far = !self.links.full && self.view.live_len() > self.config.link_limit + 1;
        if far && !self.is_protected(node) && !self.detect.extra.contains(node) {
            let reach = (self.config.ring_links / 2).max(RING_WATCH);
            // Dead and departed members occupy ring positions, but are not neighbours.
            if self.view.apart(&self.me, node) > reach + self.view.gone_len() {
                return;
            }
        }
        self.reconsider(now);
    }

    /// Whether a node is watched or a neighbour in the ring.
    pub(crate) fn is_protected(&self, node: &NodeId) -> bool {
        *node == self.me || self.links.ring.contains(node) || self.detect.watch.contains(node)
    }
}
