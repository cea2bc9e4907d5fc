//! Failure detection with direct and indirect probes, after SWIM (Das et al. 2002). SWIM probes a random member in each
//! period. Here a node probes its ring neighbours and the nodes that it works with, and only when they are silent.
//! Detection time is therefore bounded instead of geometrically distributed, and any traffic replaces a probe.

use std::time::Duration;

use starling_sorted::{SortedMap, SortedSet};
use starling_types::gossip::{Claim, GossipMessage, Rumour};
use starling_types::{NodeId, Time};

use crate::config::{INDIRECT_PROBES, MAX_BROADCAST_LINKS, RING_WATCH, WATCH_FAR};
use crate::suspect::Suspicion;
use crate::timers::Timer;
use crate::view::{Entry, MemberState};
use crate::{Gossip, Output};

/// Maximum number of ping-req senders that wait for the result of one ping.
const MAX_ASKERS: usize = 8;
/// Maximum number of rumours piggybacked on a ping or an ack.
const MAX_PIGGYBACKED: usize = 4;
/// How much longer an indirect ack defers the next ping than a direct frame does.
const INDIRECT_ACK_DELAY: Duration = Duration::from_millis(500);
/// The same for a node without a link to this one, which may never get a link.
const UNLINKED_INDIRECT_ACK_DELAY: Duration = Duration::from_secs(4);
/// A node that has no link and has been silent for this long is considered not directly reachable.
const DIRECT_CONTACT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long indirect probes of such a node may fail before it is suspected.
const INDIRECT_PROBE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum interval between indirect probes.
const PING_REQ_INTERVAL: Duration = Duration::from_secs(2);

/// An outstanding probe.
#[derive(Debug)]
pub(crate) struct Ping {
    seq: u32,
    pub(crate) sent: Time,
    /// Whether a timeout raises a suspicion.
    raise_suspicion: bool,
    /// The nodes to notify if the target responds.
    askers: Vec<NodeId>,
}

/// The state of the failure detector.
#[derive(Debug, Default)]
pub(crate) struct Detect {
    /// Nodes that are watched for this node's jobs, whether or not they are members.
    pub(crate) extra: SortedSet<NodeId>,
    /// Nodes that are not watched, but stay in the view for this node's jobs.
    pub(crate) known: SortedSet<NodeId>,
    /// Number of consecutive requests for the nodes in both sets that are missing from the view.
    pub(crate) sought: u32,
    /// The members that are watched.
    pub(crate) watch: SortedSet<NodeId>,
    pub(crate) pings: SortedMap<NodeId, Ping>,
    pub(crate) suspicions: SortedMap<NodeId, Suspicion>,
    pub(crate) seq: u32,
    /// When all silent neighbours were last probed at once.
    pub(crate) swept: Option<Time>,
    /// See [`Gossip::longest_round_trip`].
    pub(crate) longest_round_trip: Duration,
    /// The sender and the time of the last indirect ack for each member whose dials fail.
    pub(crate) intermediaries: SortedMap<NodeId, (NodeId, Time)>,
}

/// The time of the last direct or indirect evidence that a member is alive.
pub(crate) fn last_sign(entry: &Entry, linked: bool) -> Time {
    let bonus = if linked {
        INDIRECT_ACK_DELAY
    } else {
        UNLINKED_INDIRECT_ACK_DELAY
    };
    let vouched = entry.local.vouched.map(|at| at + bonus);
    let heard = entry.local.heard.max(vouched).unwrap_or_default();
    heard.max(entry.added).max(entry.since)
}

impl Gossip {
    /// Records that `node` is alive, because a frame arrived or a link came up.
    pub(crate) fn hear(&mut self, now: Time, node: NodeId, out: &mut Vec<Output>) {
        if let Some(local) = self.view.local_mut(&node) {
            local.heard = Some(now);
            local.clear_confirmations();
        }
        if let Some(ping) = self.detect.pings.remove(&node) {
            self.timers.cancel(Timer::Ping(node));
            if now.since(ping.sent) <= self.ping_timeout(&node) {
                self.health.improve();
            }
            for asker in ping.askers {
                self.vouch(now, node, asker, out);
            }
        }
        if self.detect.suspicions.contains_key(&node) {
            self.clear_suspicion(now, node, out);
        }
        let state = self.view.state(&node);
        if state.is_some_and(|state| !state.is_live()) && self.links.may_send_correction(&node, now)
        {
            let rumour = self.gone_rumour(&node);
            self.send_rumours(now, node, rumour.into_iter().collect(), out);
        }
    }

    /// Pings a watched node if it has been silent for too long.
    pub(crate) fn on_watch(&mut self, now: Time, node: NodeId, out: &mut Vec<Output>) {
        let Some(entry) = self.view.get(&node) else {
            return;
        };
        if !self.detect.watch.contains(&node) || !entry.state.is_live() {
            return;
        }
        let silence = self.silence_with_backoff(&node);
        let (due, state) = (self.watch_due(entry), entry.state);
        self.measure(now, node, out);
        // The last ack arrived just after its ping, so one wake-up serves both deadlines.
        if due > now + silence / 8 {
            self.timers.set(Timer::Watch(node), due);
            return;
        }
        if state == MemberState::Alive {
            self.start_ping(now, node, true, None, out);
        }
        let next = self.coalesce(now + self.silence(&node), silence);
        self.timers.set(Timer::Watch(node), next);
    }

    /// How long a watched node may be silent before it is pinged. A joining node that knows only its seed backs off,
    /// because all other joining nodes contact that seed too.
    fn silence_with_backoff(&self, node: &NodeId) -> Duration {
        let alone = self.view.live_len() <= 1 + RING_WATCH;
        self.silence(node) * if alone { self.exchange_backoff } else { 1 }
    }

    /// The time at which a watched member is pinged if it stays silent.
    fn watch_due(&self, entry: &Entry) -> Time {
        let silence = self.silence_with_backoff(&entry.node);
        // When two nodes watch each other, the lower ID pings first. Its ping arrives in time to replace the other's.
        let offset = if self.me < entry.node {
            Duration::ZERO
        } else if self.links.full {
            silence / 8
        } else {
            silence / 4
        };
        let due = last_sign(entry, self.links.is_linked(&entry.node)) + silence + offset;
        self.coalesce(due, silence)
    }

    /// Rounds a deadline to a quarter of the interval, so that one wake-up serves several watched nodes in a large
    /// cluster. Each node has its own phase, so that the nodes do not all wake up at once.
    fn coalesce(&self, due: Time, silence: Duration) -> Time {
        let step = u64::try_from(silence.as_micros() / 4).unwrap_or(u64::MAX);
        if self.links.full || step == 0 {
            return due;
        }
        let phase = u64::from(self.me.tag()) % step;
        let steps = (due.as_micros() + step / 2).saturating_sub(phase) / step;
        Time(steps.saturating_mul(step).saturating_add(phase))
    }

    /// How long a watched node may be silent.
    pub(crate) fn silence(&self, node: &NodeId) -> Duration {
        let near = if self.links.full {
            self.config.watch_after
        } else if self.detect.extra.contains(node) {
            // This still detects a partition in time, and a large cluster has many such nodes.
            self.config.watch_after * 4
        } else {
            // A longer exchange period also tolerates slower detection.
            WATCH_FAR.max(self.config.period * 2)
        };
        near.max(self.far_silence(node))
    }

    /// Probes `node`, unless a probe is under way.
    pub(crate) fn start_ping(
        &mut self,
        now: Time,
        node: NodeId,
        raise_suspicion: bool,
        asker: Option<NodeId>,
        out: &mut Vec<Output>,
    ) {
        let fresh = !self.detect.pings.contains_key(&node);
        let seq = self.detect.seq;
        let ping = self.detect.pings.entry(node).or_insert_with(|| Ping {
            seq,
            sent: now,
            raise_suspicion: false,
            askers: Vec::new(),
        });
        ping.raise_suspicion |= raise_suspicion;
        if let Some(asker) = asker
            && ping.askers.len() < MAX_ASKERS
            && !ping.askers.contains(&asker)
        {
            ping.askers.push(asker);
        }
        if fresh {
            self.detect.seq = self.detect.seq.wrapping_add(1);
            let half = now + self.ping_timeout(&node) / 2;
            self.timers.set(Timer::Ping(node), half);
            self.probe(now, node, seq, out);
        }
    }

    /// Handles an unanswered ping. It is retried once and then raises a suspicion. Retries continue while the suspicion
    /// lasts.
    pub(crate) fn on_ping_timer(&mut self, now: Time, node: NodeId, out: &mut Vec<Output>) {
        let Some(ping) = self.detect.pings.get(&node) else {
            return;
        };
        let (sent, seq, raise_suspicion) = (ping.sent, ping.seq, ping.raise_suspicion);
        let due = sent + self.ping_timeout(&node);
        if now < due {
            self.timers.set(Timer::Ping(node), due);
            self.probe(now, node, seq, out);
            return;
        }
        let waited = now.since(sent);
        if raise_suspicion
            && waited < INDIRECT_PROBE_TIMEOUT
            && self.needs_indirect_probe(now, &node)
        {
            // A missing link is weak evidence: other members can reach the node, or soon will.
            self.timers
                .set(Timer::Ping(node), now + waited.min(PING_REQ_INTERVAL));
            self.probe(now, node, seq, out);
            return;
        }
        if raise_suspicion && self.links.would_hear(&node) {
            self.raise_suspicion(now, node, out);
        }
        if self.detect.suspicions.contains_key(&node) {
            let again = now + self.retry_interval(&node);
            self.timers.set(Timer::Ping(node), again);
            self.probe(now, node, seq, out);
        } else {
            self.detect.pings.remove(&node);
        }
    }

    pub(crate) fn on_ping(&mut self, now: Time, from: NodeId, seq: u32, out: &mut Vec<Output>) {
        let rumours = self.rumours.take(now, MAX_PIGGYBACKED);
        let ack = GossipMessage::Ack { seq, rumours };
        self.send(now, from, ack, true, out);
        // If both nodes watch each other, this ping defers the local timer and saves a wake-up.
        if self.detect.watch.contains(&from)
            && let Some(entry) = self.view.get(&from)
            && entry.state == MemberState::Alive
        {
            let due = self.watch_due(entry);
            self.timers.set(Timer::Watch(from), due);
        }
    }

    /// Handles a ping-req: `from` asks this node to probe `target`.
    pub(crate) fn on_ping_req(
        &mut self,
        now: Time,
        from: NodeId,
        target: NodeId,
        out: &mut Vec<Output>,
    ) {
        self.request_dial_back(now, from, target, out);
        if target == self.me || self.has_just_heard(now, &target) {
            self.vouch(now, target, from, out);
        } else if self.view.state(&target).is_some_and(MemberState::is_live) {
            self.start_ping(now, target, false, Some(from), out);
        }
    }

    /// Handles an indirect ack: `from` has heard from `target` since this node asked, or `target` cannot dial this node.
    pub(crate) fn on_indirect_ack(
        &mut self,
        now: Time,
        from: NodeId,
        target: NodeId,
        incarnation: u32,
        out: &mut Vec<Output>,
    ) {
        let held = self
            .view
            .get(&target)
            .map(|entry| entry.record().incarnation);
        if from == target || target == self.me || held.is_none_or(|held| incarnation < held) {
            return;
        }
        if !self.links.full && self.has_route(&target) {
            self.dial_now(now, target, out);
        }
        self.note_intermediary(now, target, from, out);
        self.vouched(now, target, out);
    }

    /// Records indirect evidence that `node` is alive.
    pub(crate) fn vouched(&mut self, now: Time, node: NodeId, out: &mut Vec<Output>) {
        if let Some(local) = self.view.local_mut(&node) {
            local.vouched = Some(now);
            local.clear_confirmations();
        }
        if let Some(suspicion) = self.detect.suspicions.get(&node) {
            if suspicion.refused.is_none() {
                self.health.degrade();
            }
            self.clear_suspicion(now, node, out);
        }
        if self.needs_indirect_probe(now, &node) {
            // No direct ack will arrive.
            self.detect.pings.remove(&node);
            self.timers.cancel(Timer::Ping(node));
        }
    }

    /// Whether `node` was heard from so recently that a probe is unnecessary.
    pub(crate) fn has_just_heard(&self, now: Time, node: &NodeId) -> bool {
        self.heard_within(now, node, self.config.watch_after / 2)
    }

    pub(crate) fn heard_within(&self, now: Time, node: &NodeId, time: Duration) -> bool {
        let heard = self.view.get(node).and_then(|entry| entry.local.heard);
        heard.is_some_and(|heard| now.since(heard) <= time)
    }

    /// Sends `asker` an indirect ack for `target`.
    pub(crate) fn vouch(
        &mut self,
        now: Time,
        target: NodeId,
        asker: NodeId,
        out: &mut Vec<Output>,
    ) {
        let Some(entry) = self.view.get(&target) else {
            return;
        };
        if asker == target || asker == self.me || !entry.state.is_live() {
            return;
        }
        let incarnation = entry.record().incarnation;
        let answer = GossipMessage::AckFor {
            target,
            incarnation,
        };
        self.send(now, asker, answer, true, out);
    }

    /// Probes all silent linked members after one has failed to respond, so that this node soon finds out if it is the
    /// one that is partitioned.
    pub(crate) fn sweep(&mut self, now: Time, out: &mut Vec<Output>) {
        let is_recent = |at: Time| now.since(at) < Duration::from_secs(1);
        if self.links.linked().len() > MAX_BROADCAST_LINKS
            || self.detect.swept.is_some_and(is_recent)
        {
            return;
        }
        self.detect.swept = Some(now);
        let linked: Vec<NodeId> = self.links.linked().iter().copied().collect();
        for node in linked {
            let alive = self.view.state(&node) == Some(MemberState::Alive);
            if alive && !self.heard_within(now, &node, self.config.watch_after) {
                self.start_ping(now, node, true, None, out);
            }
        }
    }

    /// The rumour that describes a member that is dead or has left.
    pub(crate) fn gone_rumour(&self, node: &NodeId) -> Option<Rumour> {
        let entry = self.view.get(node)?;
        let claim = match entry.state {
            MemberState::Alive | MemberState::Suspect => return None,
            // It would refute the rumour again and again.
            MemberState::Dead if self.has_old_protocol(node) => return None,
            MemberState::Dead => Claim::Dead,
            MemberState::Left => Claim::Left,
        };
        Some(Rumour {
            node: *node,
            incarnation: entry.last_incarnation(),
            claim,
            by: self.me,
        })
    }

    /// Sends one ping, or dials first if there is no link. Uses indirect probes for a node that cannot be reached
    /// directly.
    fn probe(&mut self, now: Time, node: NodeId, seq: u32, out: &mut Vec<Output>) {
        if self.links.is_linked(&node) {
            let rumours = self.rumours.take(now, MAX_PIGGYBACKED);
            let ping = GossipMessage::Ping { seq, rumours };
            self.send(now, node, ping, true, out);
            return;
        }
        if !self.timers.is_set(Timer::Dial(node)) {
            self.dial_now(now, node, out);
        }
        // A dial that does not succeed immediately may never succeed.
        let slow = |ping: &Ping| now > ping.sent || self.links.fails(&node);
        let ping = self.detect.pings.get(&node);
        if ping.is_some_and(|ping| ping.raise_suspicion && slow(ping))
            && self.needs_indirect_probe(now, &node)
        {
            self.send_ping_reqs(now, node, out);
        }
    }

    /// Whether a link to the member is unlikely to come up soon. Two nodes that both accept no connections never get
    /// one.
    pub(crate) fn needs_indirect_probe(&self, now: Time, node: &NodeId) -> bool {
        !self.links.is_linked(node) && !self.heard_within(now, node, DIRECT_CONTACT_TIMEOUT)
    }

    /// Asks a few random members to probe `node`.
    pub(crate) fn send_ping_reqs(&mut self, now: Time, node: NodeId, out: &mut Vec<Output>) {
        for helper in self.random_linked(INDIRECT_PROBES, &node) {
            let ask = GossipMessage::PingFor { target: node };
            self.send(now, helper, ask, true, out);
        }
    }
}
