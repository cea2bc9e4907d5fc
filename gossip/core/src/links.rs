//! Link management and the dial loop, which retries indefinitely.
//!
//! Up to a limit, the nodes form a full mesh. Beyond it, a node keeps links to its ring neighbours, the nodes that it
//! watches and its recent exchange partners, and closes idle links first. This is HyParView's active view (Leitao et
//! al. 2007), maintained on demand instead of by shuffles. Dead members are also dialled, at the lowest rate.

use std::time::Duration;

use rand::RngExt;
use starling_sorted::{SortedMap, SortedSet};
use starling_types::{NodeId, Time};

use crate::addresses::SavedAddresses;
use crate::config::{DIAL_COURTESY, DIAL_TIMEOUT, FIRST_DIAL_BACKOFF, MAX_DIAL_BACKOFF};
use crate::round_trip::RoundTrip;
use crate::sites::is_public;
use crate::timers::Timer;
use crate::view::MemberState;
use crate::{Gossip, Output};

/// A link that breaks within this time of coming up, twice in a minute, is not redialled immediately.
const FLAP_WINDOW: Duration = Duration::from_secs(10);
/// Minimum interval between corrections sent to one peer.
const CORRECTION_INTERVAL: Duration = Duration::from_millis(500);
/// Minimum interval between introductions to one peer.
const GREETING_INTERVAL: Duration = Duration::from_secs(60);
/// A link counts as in use for this long after it comes up or receives a frame. Links in use may exceed the link limit
/// by the factor [`BUSY_LINK_FACTOR`].
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
const BUSY_LINK_FACTOR: usize = 4;
/// The time that a node needs to converge on its ring neighbours.
const RING_SETTLE_DELAY: Duration = Duration::from_secs(10);
/// In a cluster beyond the link limit, all seeds are dialled while fewer links than this are up. About this many seeds
/// are dialled indefinitely, because they may be in a partition that has never met this one.
const MIN_SEED_LINKS: usize = 4;

/// The connection state of a peer.
#[derive(Debug, Default)]
struct Peer {
    up: Option<Time>,
    /// No exchange has found matching checksums since the link came up.
    fresh: bool,
    dialling: bool,
    /// Whether a message of the engine waits for the dial.
    is_awaited: bool,
    /// When a dial last failed since the last link.
    failed: Option<Time>,
    /// When a link last broke soon after coming up.
    closed: Option<Time>,
    /// The retry delay after the next failure.
    backoff: Option<Duration>,
    corrected_at: Option<Time>,
    /// When this node last introduced itself to the peer.
    greeted: Option<Time>,
    round_trip: RoundTrip,
}

/// All peers that are linked, being dialled, or to be dialled.
#[derive(Debug, Default)]
pub(crate) struct Links {
    peers: SortedMap<NodeId, Peer>,
    linked: SortedSet<NodeId>,
    /// A superset of the linked peers that are not live members.
    pub(crate) strangers: SortedSet<NodeId>,
    /// The linked peers, oldest link first.
    by_age: SortedSet<(Time, NodeId)>,
    /// Neighbours in the ring, in a cluster beyond the link limit.
    pub(crate) ring: SortedSet<NodeId>,
    /// Peers whose links are not closed to stay within the limit.
    kept: SortedSet<NodeId>,
    /// Peers with an open call. Its bytes do not pass through the protocol.
    calling: SortedSet<NodeId>,
    /// Whether the nodes form a full mesh.
    pub(crate) full: bool,
    /// Exchanges to open when there is budget for them.
    pub(crate) owed: SortedSet<NodeId>,
    /// Addresses of seeds and of discovered nodes.
    pub(crate) address_book: SortedMap<NodeId, Vec<String>>,
    pub(crate) saved_addresses: Option<SavedAddresses>,
}

impl Links {
    pub(crate) fn is_linked(&self, node: &NodeId) -> bool {
        self.linked.contains(node)
    }

    pub(crate) const fn linked(&self) -> &SortedSet<NodeId> {
        &self.linked
    }

    /// The number of links that are up or being dialled.
    fn begun(&self) -> usize {
        let begun = |peer: &&Peer| peer.dialling || peer.up.is_some();
        self.peers.values().filter(begun).count()
    }

    pub(crate) fn is_fresh(&self, node: &NodeId) -> bool {
        self.peers.get(node).is_some_and(|peer| peer.fresh)
    }

    /// Whether silence from `node` is evidence of failure: a link is up, or dialling has not succeeded. Silence means
    /// nothing while a link that the peer closed is waiting to be redialled.
    pub(crate) fn would_hear(&self, node: &NodeId) -> bool {
        let peer = self.peers.get(node);
        peer.is_some_and(|peer| peer.up.is_some() || peer.failed.is_some() || peer.dialling)
    }

    /// Whether there is no link to `node` and the last dial failed.
    pub(crate) fn fails(&self, node: &NodeId) -> bool {
        self.failed_at(node).is_some()
    }

    /// When the last dial of `node` failed, if there has been no link since.
    pub(crate) fn failed_at(&self, node: &NodeId) -> Option<Time> {
        self.peers.get(node)?.failed
    }

    pub(crate) fn round_trip(&self, node: &NodeId) -> Option<&RoundTrip> {
        Some(&self.peers.get(node)?.round_trip)
    }

    pub(crate) fn round_trip_mut(&mut self, node: &NodeId) -> Option<&mut RoundTrip> {
        Some(&mut self.peers.get_mut(node)?.round_trip)
    }

    /// Records that an exchange with `node` found matching checksums.
    pub(crate) fn settled(&mut self, node: &NodeId) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.fresh = false;
        }
    }

    /// Rate-limits the corrections sent to `node`.
    pub(crate) fn may_send_correction(&mut self, node: &NodeId, now: Time) -> bool {
        let Some(peer) = self.peers.get_mut(node) else {
            return false;
        };
        let may = peer
            .corrected_at
            .is_none_or(|corrected_at| now.since(corrected_at) >= CORRECTION_INTERVAL);
        if may {
            peer.corrected_at = Some(now);
        }
        may
    }

    /// Whether to introduce this node to `node`. Returns false after a recent introduction that was made after `since`.
    pub(crate) fn may_greet(&mut self, node: &NodeId, since: Time, now: Time) -> bool {
        let Some(peer) = self.peers.get_mut(node) else {
            return false;
        };
        let is_recent = |at: Time| at >= since && now.since(at) < GREETING_INTERVAL;
        let may = !peer.greeted.is_some_and(is_recent);
        if may {
            peer.greeted = Some(now);
        }
        may
    }

    /// Resets the dial backoff of `node`.
    pub(crate) fn reset(&mut self, node: &NodeId) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.backoff = None;
            peer.closed = None;
        }
    }

    pub(crate) fn forget(&mut self, node: &NodeId) {
        self.drop_link(node);
        self.peers.remove(node);
        self.ring.remove(node);
    }

    fn drop_link(&mut self, node: &NodeId) -> Option<Time> {
        self.linked.remove(node);
        self.owed.remove(node);
        let peer = self.peers.get_mut(node)?;
        peer.fresh = false;
        let up = peer.up.take()?;
        self.by_age.remove(&(up, *node));
        Some(up)
    }

    /// The peer with the oldest link among those for which `spare` is true.
    fn oldest(&self, spare: impl Fn(&NodeId) -> bool) -> Option<NodeId> {
        let nodes = self.by_age.iter().map(|(_, node)| *node);
        nodes.into_iter().find(spare)
    }

    pub(crate) fn await_dial(&mut self, node: &NodeId) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.is_awaited = peer.dialling;
        }
    }
}

impl Gossip {
    pub(crate) fn on_link_up(&mut self, now: Time, node: NodeId, out: &mut Vec<Output>) {
        let peer = self.links.peers.entry(node).or_default();
        let dialled = std::mem::take(&mut peer.dialling);
        (peer.failed, peer.is_awaited) = (None, false);
        self.detect.intermediaries.remove(&node);
        let first = peer.up.is_none();
        if first {
            peer.up = Some(now);
            peer.fresh = true;
            peer.round_trip.on_link_up(now);
        }
        self.links.linked.insert(node);
        self.links.strangers.insert(node);
        if first {
            self.links.by_age.insert((now, node));
        }
        self.timers.cancel(Timer::Dial(node));
        self.timers.cancel(Timer::DialTimeout(node));
        self.hear(now, node, out);
        if first {
            self.greet(now, node, dialled, out);
            self.trim(now, &node, out);
            // A large cluster has many short-lived links, and measures only those that it watches or that reply late.
            if self.links.full {
                self.measure(now, node, out);
            }
        }
    }

    pub(crate) fn on_link_down(&mut self, now: Time, node: NodeId, out: &mut Vec<Output>) {
        let Some(up) = self.links.drop_link(&node) else {
            return;
        };
        if !self.needs_link(&node) {
            self.timers.cancel(Timer::Dial(node));
            self.forget_stranger(&node);
            return;
        }
        // Redial immediately, because the result shows whether the peer has failed. Back off if the link closes
        // repeatedly, because the peer is then closing it on purpose.
        let short = now.since(up) < FLAP_WINDOW;
        let is_recent = |at: Time| now.since(at) < FLAP_WINDOW * 6;
        let closed = self.links.peers.get(&node).and_then(|peer| peer.closed);
        let flaps = short && closed.is_some_and(is_recent);
        if !flaps {
            self.links.reset(&node);
        }
        if let Some(peer) = self.links.peers.get_mut(&node) {
            peer.closed = short.then_some(now);
        }
        if flaps || !self.dial_now(now, node, out) {
            self.dial_later(now, node);
        }
    }

    pub(crate) fn on_dial_failed(
        &mut self,
        now: Time,
        node: NodeId,
        refused: bool,
        out: &mut Vec<Output>,
    ) {
        self.timers.cancel(Timer::DialTimeout(node));
        let Some(peer) = self.links.peers.get_mut(&node) else {
            return;
        };
        peer.dialling = false;
        if peer.up.is_some() {
            return;
        }
        peer.failed = Some(now);
        let is_awaited = std::mem::take(&mut peer.is_awaited);
        if self.needs_link(&node) {
            self.dial_later(now, node);
        } else {
            self.forget_stranger(&node);
        }
        if refused {
            self.on_refused(now, node, out);
        } else if self.links.full || is_awaited {
            // Not after every dial of a large cluster: the members that are asked would dial, fail and ask too.
            self.seek_intermediary(now, node, out);
        }
    }

    /// The dial loop of `node` is due.
    pub(crate) fn on_dial(&mut self, now: Time, node: NodeId, out: &mut Vec<Output>) {
        let needs_link = self.needs_link(&node);
        if needs_link && !self.dial_now(now, node, out) && !self.is_linked_or_dialling(&node) {
            self.dial_later(now, node);
        }
    }

    /// Whether this node needs a link to `node`.
    pub(crate) fn needs_link(&self, node: &NodeId) -> bool {
        if *node == self.me || self.left {
            return false;
        }
        match self.view.state(node) {
            None => {
                self.links.address_book.contains_key(node)
                    && (self.is_chosen(node) || self.links.begun() < MIN_SEED_LINKS)
            }
            // A removal deletes the addresses, and `starling join` adds them again.
            Some(MemberState::Left) => {
                self.awaits_return(node)
                    && (!self.is_removed(node) || self.links.address_book.contains_key(node))
            }
            Some(MemberState::Dead) => {
                // With very many dead members, only a fixed number is dialled.
                let share = self.view.gone_len() / self.config.link_limit.max(1) + 1;
                (node.tag() as usize).is_multiple_of(share) || self.is_pinned(node)
            }
            Some(MemberState::Alive | MemberState::Suspect) => {
                self.links.full
                    || self.links.ring.contains(node)
                    || self.detect.watch.contains(node)
            }
        }
    }

    /// Whether a node that has left must be dialled. If it is public, it cannot dial this one behind NAT when it returns.
    pub(crate) fn awaits_return(&self, node: &NodeId) -> bool {
        let fixed = self.view.get(node).and_then(|entry| self.fixed_of(entry));
        fixed.is_some_and(is_public) && !is_public(self.my_fixed()) && self.roster.is_member(node)
    }

    /// Whether an address book entry is always dialled. Each node selects a different subset.
    fn is_chosen(&self, node: &NodeId) -> bool {
        let share = self.links.address_book.len() / MIN_SEED_LINKS + 1;
        self.links.full || ((node.tag() ^ self.me.tag()) as usize).is_multiple_of(share)
    }

    /// Starts the dial loops for a subset of the seeds.
    pub(crate) fn want_some(&mut self, now: Time, peers: SortedSet<NodeId>) {
        let mut begun = 0;
        for node in peers {
            if begun < MIN_SEED_LINKS || self.is_chosen(&node) {
                self.want(now, node, Duration::ZERO);
                begun += 1;
            }
        }
    }

    /// Begins the dial loop of `node` after `delay`, unless it runs or the link is up.
    pub(crate) fn want(&mut self, now: Time, node: NodeId, delay: Duration) {
        if !self.is_linked_or_dialling(&node) && self.needs_link(&node) {
            self.timers.set_sooner(Timer::Dial(node), now + delay);
        }
    }

    /// Dials `node` unless it is linked, being dialled, or no address is known.
    pub(crate) fn dial_now(&mut self, now: Time, node: NodeId, out: &mut Vec<Output>) -> bool {
        if self.left || self.is_linked_or_dialling(&node) {
            return false;
        }
        let addrs = self.addrs(&node);
        if addrs.is_empty() {
            return false;
        }
        let peer = self.links.peers.entry(node).or_default();
        peer.dialling = true;
        self.timers.cancel(Timer::Dial(node));
        let timeout = now + DIAL_TIMEOUT;
        self.timers.set(Timer::DialTimeout(node), timeout);
        out.push(Output::Dial { peer: node, addrs });
        true
    }

    /// The link to `node` is to be closed; it counts as down from now on.
    pub(crate) fn hang_up(&mut self, node: NodeId, out: &mut Vec<Output>) {
        if self.links.drop_link(&node).is_some() {
            out.push(Output::HangUp { peer: node });
        }
    }

    /// The delay before dialling a new member. The lower ID dials first, and an unwatched neighbour can wait until
    /// nearer ones have been found.
    pub(crate) fn dial_delay(&self, node: &NodeId) -> Duration {
        if !self.links.full && !self.detect.watch.contains(node) {
            RING_SETTLE_DELAY
        } else if self.me < *node {
            Duration::ZERO
        } else {
            DIAL_COURTESY
        }
    }

    pub(crate) fn dial_later(&mut self, now: Time, node: NodeId) {
        let (first, longest) = (FIRST_DIAL_BACKOFF, MAX_DIAL_BACKOFF);
        let peer = self.links.peers.entry(node).or_default();
        let pause = peer.backoff.unwrap_or(first);
        peer.backoff = Some((pause * 8 / 5).min(longest));
        let pause = pause.mul_f64(self.rng.random_range(0.7..1.0));
        self.timers.set(Timer::Dial(node), now + pause);
    }

    /// Drops the state of a peer that is not a member, not linked and not needed.
    pub(crate) fn forget_stranger(&mut self, node: &NodeId) {
        if self.view.get(node).is_none() && !self.links.is_linked(node) {
            self.links.forget(node);
        }
    }

    fn is_linked_or_dialling(&self, node: &NodeId) -> bool {
        let peer = self.links.peers.get(node);
        peer.is_some_and(|peer| peer.dialling || peer.up.is_some())
    }

    /// Whether the link has a call, has carried traffic recently, or has just come up.
    fn is_used(&self, now: Time, node: &NodeId) -> bool {
        let up = self.links.peers.get(node).and_then(|peer| peer.up);
        up.is_some_and(|up| now.since(up) < IDLE_TIMEOUT)
            || self.heard_within(now, node, IDLE_TIMEOUT)
            || self.links.calling.contains(node)
    }

    /// Sets the peers with which a call is open. Their links count as in use when the next link comes up.
    pub fn set_calling(&mut self, peers: impl IntoIterator<Item = NodeId>) {
        self.links.calling = peers.into_iter().collect();
    }

    /// Sets the peers whose links are not closed to stay within the link limit, at most as many as the view holds. They
    /// are neither dialled nor watched for that.
    pub fn keep_links(&mut self, peers: impl IntoIterator<Item = NodeId>) {
        self.links.kept = peers.into_iter().take(self.config.view_limit).collect();
    }

    /// Closes unneeded links above the limit. Links in use are retained as long as possible, because closing a link
    /// loses the frames in flight.
    fn trim(&mut self, now: Time, newest: &NodeId, out: &mut Vec<Output>) {
        while !self.links.full && self.links.linked.len() > self.config.link_limit {
            let has_space = self.links.linked.len() <= self.config.link_limit * BUSY_LINK_FACTOR;
            let spare = |node: &NodeId| {
                let is_used = has_space && self.is_used(now, node);
                let is_kept = self.is_protected(node) || self.links.kept.contains(node);
                node != newest && !is_used && !is_kept
            };
            let Some(node) = self.links.oldest(spare) else {
                return;
            };
            self.hang_up(node, out);
        }
    }
}
