//! Sends and handles rumours. Urgent rumours are batched and sent immediately: to all linked members in a small
//! cluster, and to a few random ones in a large cluster. Each received rumour is checked against direct evidence, and
//! never overrides a frame that has just arrived from its subject.

use rand::RngExt;
use starling_types::gossip::{Claim, GossipMessage, MAX_RUMOURS, Rumour};
use starling_types::{NodeId, Time};

use crate::config::{MAX_BROADCAST_LINKS, RUMOUR_FANOUT};
use crate::view::MemberState;
use crate::{Gossip, Output};

/// Maximum amount by which a rumour can exceed the known incarnation. Rumours are unsigned, and a single false one must
/// not exhaust the incarnation numbers. A node that has lost its disk catches up in steps.
const MAX_INCARNATION_STEP: u32 = 1 << 10;

impl Gossip {
    /// Spreads this node's own claim about a member's present incarnation.
    pub(crate) fn broadcast(&mut self, now: Time, node: NodeId, claim: Claim) {
        let Some(entry) = self.view.get(&node) else {
            return;
        };
        let rumour = Rumour {
            node,
            incarnation: entry.record().incarnation,
            claim,
            by: self.me,
        };
        self.piggyback(now, rumour, true);
        self.news.push(rumour);
    }

    /// Sends the urgent rumours of this input.
    pub(crate) fn flush_urgent_rumours(&mut self, now: Time, out: &mut Vec<Output>) {
        if self.news.is_empty() {
            return;
        }
        let news = std::mem::take(&mut self.news);
        let mut targets = self.rumour_targets();
        for rumour in &news {
            // The suspect must receive the rumour in order to refute it.
            if self.links.is_linked(&rumour.node) && !targets.contains(&rumour.node) {
                targets.push(rumour.node);
            }
        }
        for target in targets {
            self.send_rumours(now, target, news.clone(), out);
        }
    }

    pub(crate) fn send_rumours(
        &mut self,
        now: Time,
        to: NodeId,
        rumours: Vec<Rumour>,
        out: &mut Vec<Output>,
    ) {
        for part in rumours.chunks(MAX_RUMOURS) {
            self.send(now, to, GossipMessage::Rumours(part.to_vec()), true, out);
        }
    }

    /// Handles rumours. Those about unknown nodes or stale incarnations do not change the view.
    pub(crate) fn on_rumours(
        &mut self,
        now: Time,
        from: NodeId,
        rumours: Vec<Rumour>,
        out: &mut Vec<Output>,
    ) {
        for rumour in rumours.into_iter().take(MAX_RUMOURS) {
            self.on_rumour(now, from, rumour, out);
        }
    }

    fn on_rumour(&mut self, now: Time, from: NodeId, mut rumour: Rumour, out: &mut Vec<Output>) {
        let Some(entry) = self.view.get(&rumour.node) else {
            return;
        };
        let plausible = entry
            .record()
            .incarnation
            .saturating_add(MAX_INCARNATION_STEP);
        rumour.incarnation = rumour.incarnation.min(plausible);
        if rumour.node == self.me {
            let dead = matches!(rumour.claim, Claim::Dead | Claim::Left);
            if dead && rumour.incarnation == self.own.incarnation {
                self.counters.false_deaths += 1;
            }
            return self.refute(now, rumour.incarnation, from, out);
        }
        if rumour.by == self.me || !self.counts(&rumour.by) {
            return;
        }
        if rumour.incarnation < entry.record().incarnation {
            return self.correct(now, from, rumour.node, out);
        }
        if !entry.state.is_live() {
            return;
        }
        match rumour.claim {
            Claim::Silent | Claim::Refused => self.on_suspect(now, rumour, out),
            Claim::Dead => self.on_dead_or_left(now, from, rumour, MemberState::Dead, out),
            Claim::Left => self.on_dead_or_left(now, from, rumour, MemberState::Left, out),
        }
    }

    /// Handles a suspicion of a live member by probing the member, unless it was just heard from.
    fn on_suspect(&mut self, now: Time, rumour: Rumour, out: &mut Vec<Output>) {
        let node = rumour.node;
        if rumour.by == node {
            return;
        }
        if rumour.claim == Claim::Silent && self.has_just_heard(now, &node) {
            return self.vouch(now, node, rumour.by, out);
        }
        if !self.add_confirmation(now, &rumour) {
            return;
        }
        self.piggyback(now, rumour, false);
        if self.detect.suspicions.contains_key(&node) {
            return self.evaluate(now, node, out);
        }
        let concerned = self.links.full || self.is_protected(&node);
        if self.links.is_linked(&node) || concerned && rumour.claim == Claim::Silent {
            self.start_ping(now, node, true, Some(rumour.by), out);
        } else if concerned {
            self.dial_now(now, node, out);
        }
    }

    /// Handles a rumour that a live member is dead or has left. The rumour is rejected if the member was just heard
    /// from.
    fn on_dead_or_left(
        &mut self,
        now: Time,
        from: NodeId,
        rumour: Rumour,
        state: MemberState,
        out: &mut Vec<Output>,
    ) {
        let node = rumour.node;
        let suspicion = self.detect.suspicions.get(&node);
        let refused = suspicion.is_some_and(|held| held.refused.is_some());
        let from_subject = from == node && rumour.claim == Claim::Left;
        if !from_subject && !refused && self.heard_within(now, &node, self.config.watch_after) {
            self.vouch(now, node, from, out);
            // Forward the rumour so that the member can refute it.
            if self.links.is_linked(&node) && self.links.may_send_correction(&node, now) {
                self.send_rumours(now, node, vec![rumour], out);
            }
            return;
        }
        let suspected = self.detect.suspicions.contains_key(&node);
        if !from_subject && !suspected && self.links.is_linked(&node) {
            // A node that returns from a partition still has all others marked dead, so probe the member first.
            self.add_confirmation(now, &rumour);
            self.start_ping(now, node, true, Some(from), out);
            return;
        }
        if let Some(local) = self.view.local_mut(&node) {
            let sparse = local.sparse_mut();
            sparse.gone_as = sparse.gone_as.max(rumour.incarnation);
        }
        self.piggyback(now, rumour, false);
        self.declare_gone(now, node, state, out);
    }

    /// Sends the record of `node` to a peer that has an older one, or may have none.
    pub(crate) fn correct(&mut self, now: Time, from: NodeId, node: NodeId, out: &mut Vec<Output>) {
        if !self.links.is_linked(&from) || !self.links.may_send_correction(&from, now) {
            return;
        }
        let Some(entry) = self.view.get(&node) else {
            return;
        };
        let records = vec![crate::exchange::aged(entry, now)];
        let message = GossipMessage::Delta {
            records,
            wants: Vec::new(),
            strange: 0,
            parts: Vec::new(),
            rumours: Vec::new(),
        };
        self.send(now, from, message, true, out);
    }

    /// Notifies all linked peers that this node is leaving.
    pub(crate) fn announce_leave(&mut self, now: Time, out: &mut Vec<Output>) {
        let rumour = Rumour {
            node: self.me,
            incarnation: self.own.incarnation,
            claim: Claim::Left,
            by: self.me,
        };
        let linked: Vec<NodeId> = self.links.linked().iter().copied().collect();
        for peer in linked {
            self.send_rumours(now, peer, vec![rumour], out);
        }
    }

    /// The recipients of urgent rumours.
    pub(crate) fn rumour_targets(&mut self) -> Vec<NodeId> {
        if self.links.linked().len() <= MAX_BROADCAST_LINKS {
            return self.links.linked().iter().copied().collect();
        }
        let me = self.me;
        self.random_linked(RUMOUR_FANOUT, &me)
    }

    /// Up to `count` random linked members that are alive, other than `except`.
    pub(crate) fn random_linked(&mut self, count: usize, except: &NodeId) -> Vec<NodeId> {
        let linked = self.links.linked().iter().copied();
        let mut pool: Vec<NodeId> = linked.filter(|node| node != except).collect();
        let mut chosen = Vec::with_capacity(count.min(pool.len()));
        // Look up only the nodes that are drawn.
        while chosen.len() < count && !pool.is_empty() {
            let node = pool.swap_remove(self.rng.random_range(0..pool.len()));
            if self.view.state(&node) == Some(MemberState::Alive) {
                chosen.push(node);
            }
        }
        chosen
    }

    /// Queues a rumour for piggybacking, about `3 log2 n` times minus the number of direct recipients.
    fn piggyback(&mut self, now: Time, rumour: Rumour, sent_directly: bool) {
        let members = u32::try_from(self.view.live_len()).unwrap_or(u32::MAX);
        let times = 3 * members.saturating_add(1).ilog2().saturating_add(1);
        let directly = if sent_directly {
            self.links.linked().len().min(MAX_BROADCAST_LINKS)
        } else {
            0
        };
        let directly = u32::try_from(directly).unwrap_or(0);
        self.rumours
            .add(now, rumour, times.saturating_sub(directly).max(2));
    }
}
