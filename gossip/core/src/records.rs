//! Merges records into the view. The greater (incarnation, version) wins regardless of arrival order, so the merge is
//! commutative, associative and idempotent. A record that is undecodable, out of range or wrongly signed is counted
//! against its sender and is not forwarded.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use serde_bytes::ByteBuf;
use starling_types::codec::MAX_FRAME;
use starling_types::gossip::{MAX_RECORDS, Rumour};
use starling_types::ids::rendezvous;
use starling_types::record::Aged;
use starling_types::{Load, NodeId, OpenRecord, Time};

use crate::config::MAX_DIAL_BACKOFF;
use crate::exchange::aged;
use crate::timers::Timer;
use crate::view::{Entry, MemberState};
use crate::{Gossip, Output};

/// One node in this many keeps a dead member in a full view.
const KEEP_DEAD_RATIO: usize = 8;
/// Number of invalid records after which the rest of a message is ignored.
const MAX_INVALID_PER_MESSAGE: usize = 4;
/// Maximum number of peers whose invalid records are counted individually.
const MAX_QUARANTINED_PEERS: usize = 64;
/// Window of the moving average of the share of unknown nodes, in records.
const NOVELTY_WINDOW: f32 = 16.0;
/// A record signed at least this long after a suspicion began is evidence against the suspicion.
const EVIDENCE_DELAY: Duration = Duration::from_millis(100);
/// A view that has gained no member for this long is considered complete.
const SETTLE_DELAY: Duration = Duration::from_secs(30);

impl Gossip {
    /// Whether the view holds the whole cluster: it is not full, and has stopped growing.
    pub fn is_complete(&self) -> bool {
        self.has_all() && self.now.since(self.last_admitted) >= SETTLE_DELAY
    }

    /// The records and static parts of members, for [`Gossip::take_records`] at a node that may not know them. As many as
    /// fit into half a frame.
    pub fn records_of(&self, nodes: impl Iterator<Item = NodeId>) -> (Vec<Aged>, Vec<ByteBuf>) {
        let entries = nodes.filter_map(|node| self.view.get(&node));
        let whole =
            entries.filter_map(|entry| Some((entry, self.statics.bytes(&entry.record().fixed)?)));
        let mut left = MAX_FRAME / 2;
        let fitting = whole.take(MAX_RECORDS).map_while(|(entry, part)| {
            left = left.checked_sub(entry.size() + part.len())?;
            Some((aged(entry, self.now), part.clone()))
        });
        fitting.unzip()
    }

    /// Merges records that arrived outside gossip. They are validated like any other.
    pub fn take_records(
        &mut self,
        now: Time,
        from: NodeId,
        records: Vec<Aged>,
        parts: &[ByteBuf],
        out: &mut Vec<Output>,
    ) {
        let now = self.begin_input(now);
        if !self.left && !records.is_empty() {
            self.on_records(now, from, records, parts, out);
            self.finish_input(now, out);
        }
    }

    /// Merges the records of a message and the accompanying static parts.
    pub(crate) fn on_records(
        &mut self,
        now: Time,
        from: NodeId,
        records: Vec<Aged>,
        parts: &[ByteBuf],
        out: &mut Vec<Output>,
    ) {
        let (mut bad, mut gone) = (0, Vec::new());
        for aged in records.into_iter().take(MAX_RECORDS) {
            match self.take_record(now, from, aged, out) {
                Ok(rumour) => gone.extend(rumour),
                Err(()) => bad += 1,
            }
            if bad == MAX_INVALID_PER_MESSAGE {
                break;
            }
        }
        if !gone.is_empty() {
            self.send_rumours(now, from, gone, out);
        }
        self.take_parts(now, from, parts.iter().take(MAX_RECORDS), out);
        self.fetch_from(now, from, out);
    }

    /// Merges one record. If its node is dead or has left, returns the rumour to send back.
    fn take_record(
        &mut self,
        now: Time,
        from: NodeId,
        aged: Aged,
        out: &mut Vec<Output>,
    ) -> Result<Option<Rumour>, ()> {
        let opened = self.signer.open(&aged.record);
        let Some(open) = opened.ok().filter(|open| in_range(&open.record.load)) else {
            self.quarantine(from);
            return Err(());
        };
        let record = &open.record;
        let node = record.node;
        if node == self.me {
            let own = (self.own.incarnation, self.own.version);
            if record.stamp() > own {
                // The record is from an earlier run whose incarnation was not saved.
                self.refute(now, record.incarnation, from, out);
            }
            return Ok(None);
        }
        // The sender's log may be newer or older, so the record does not count against it.
        if !self.counts(&node) {
            return Ok(None);
        }
        let produced = now - Duration::from_millis(aged.age_ms.into());
        let Some(stored) = self.view.get(&node) else {
            self.admit(now, from, open, produced, out);
            return Ok(None);
        };
        if record.stamp() <= stored.stamp {
            let direct = from == node;
            return Ok(self.gone_rumour(&node).filter(|_| !direct));
        }
        if !stored.state.is_live() && !stored.is_back_with(record) {
            return Ok(self.gone_rumour(&node).filter(|_| from != node));
        }
        self.renew(now, from, open, produced, out);
        Ok(None)
    }

    /// Adds a new member to the view.
    fn admit(
        &mut self,
        now: Time,
        from: NodeId,
        open: Arc<OpenRecord>,
        produced: Time,
        out: &mut Vec<Output>,
    ) {
        if self.view.len() >= self.config.view_limit && !self.evict(now) {
            return;
        }
        let (node, incarnation) = (open.record.node, open.record.incarnation);
        self.counters.records_taken += 1;
        self.last_admitted = now;
        self.novelty += (1.0 - self.novelty) / NOVELTY_WINDOW;
        self.statics.acquire(open.record.fixed, node, from);
        if self.links.full && self.statics.get(&open.record.fixed).is_some() {
            // A reinstalled machine has the static part of its predecessor, so none arrives.
            self.schedule_address_save(now);
        }
        self.view.insert(Entry::new(open, produced, now));
        if from == node
            && let Some(local) = self.view.local_mut(&node)
        {
            local.heard = Some(now);
        }
        out.push(Output::Changed {
            node,
            from: None,
            to: MemberState::Alive,
            incarnation,
        });
        self.reconsider_for(now, &node);
        let dial_delay = self.dial_delay(&node);
        self.want(now, node, dial_delay);
        self.check_protocol(now, node, out);
    }

    /// Replaces a member's record with a newer one.
    fn renew(
        &mut self,
        now: Time,
        from: NodeId,
        open: Arc<OpenRecord>,
        produced: Time,
        out: &mut Vec<Output>,
    ) {
        let record = &open.record;
        let node = record.node;
        let Some(stored) = self.view.get(&node) else {
            return;
        };
        let (state, incarnation) = (stored.state, record.incarnation);
        let greater = incarnation > stored.record().incarnation;
        self.counters.records_taken += 1;
        self.novelty -= self.novelty / NOVELTY_WINDOW;
        let fixed = stored.record().fixed;
        self.swap_statics(record, fixed, from);
        self.view.set_record(open, produced);
        if self.has_old_protocol(&node) {
            self.check_protocol(now, node, out);
        } else if !state.is_live() {
            self.counters.returns += 1;
            self.rumours.refuted(&node, incarnation);
            self.links.reset(&node);
            self.move_to(now, node, MemberState::Alive, out);
            self.reconsider(now);
            let dial_delay = self.dial_delay(&node);
            self.want(now, node, dial_delay);
        } else if greater {
            self.links.reset(&node);
            self.rumours.refuted(&node, incarnation);
            if let Some(local) = self.view.local_mut(&node) {
                local.clear_confirmations();
            }
            if state == MemberState::Suspect {
                self.clear_suspicion(now, node, out);
            } else {
                let (from, to) = (Some(state), state);
                out.push(Output::Changed {
                    node,
                    from,
                    to,
                    incarnation,
                });
            }
        } else if let Some(suspicion) = self.detect.suspicions.get(&node)
            && produced > suspicion.start + EVIDENCE_DELAY
        {
            self.vouched(now, node, out);
        }
    }

    /// Drops a member entirely.
    pub(crate) fn forget(&mut self, node: &NodeId) {
        let Some(entry) = self.view.remove(node) else {
            return;
        };
        self.statics.release(&entry.record().fixed);
        if let Some(previous) = entry.local.sparse().and_then(|sparse| sparse.previous) {
            self.statics.release(&previous);
        }
        self.cancel_detection(node);
        self.timers.cancel(Timer::Watch(*node));
        if self.links.is_linked(node) {
            self.links.strangers.insert(*node);
        } else {
            self.timers.cancel(Timer::Dial(*node));
            self.timers.cancel(Timer::DialTimeout(*node));
            self.links.forget(node);
            self.links.address_book.remove(node);
        }
    }

    /// Evicts one member from a full view: the one that has been gone longest, else one with a stale record, else a
    /// random one that is not needed.
    fn evict(&mut self, now: Time) -> bool {
        let kept = self.kept_dead();
        if let Some(node) = kept {
            self.want(now, node, MAX_DIAL_BACKOFF);
        }
        let stale = self.refresh() * 4;
        let old = self.view.oldest(8).iter();
        let old = old.filter(|dated| now.since(dated.produced) > stale);
        let mut old = old.map(|dated| self.view.node(dated));
        let mut chosen = self
            .view
            .gone()
            .find(|node| !self.is_pinned(node) && Some(*node) != kept);
        chosen = chosen.or_else(|| old.find(|node| self.is_spare(node) && Some(*node) != kept));
        if chosen.is_none() {
            // Identities are random, so those after a random one are random members.
            let start = NodeId(self.rng.random());
            let around = || {
                self.view
                    .successors(&start)
                    .take(64)
                    .filter(|node| Some(*node) != kept)
            };
            // Otherwise a node that keeps asking all members of its view would never find the one that it lacks.
            let linked = || around().find(|node| !self.is_pinned(node));
            chosen = around().find(|node| self.is_spare(node)).or_else(linked);
        }
        let Some(node) = chosen else {
            return false;
        };
        self.counters.evictions += 1;
        self.forget(&node);
        true
    }

    /// The dead member that this node does not evict. Otherwise the sides of a partition would forget each other, and
    /// never dial again. Each node ranks the dead differently, so later deaths do not displace all of them.
    fn kept_dead(&self) -> Option<NodeId> {
        let is_chosen = (self.me.tag() as usize).is_multiple_of(KEEP_DEAD_RATIO);
        let gone = is_chosen.then(|| self.view.gone())?;
        gone.filter(|node| self.view.state(node) == Some(MemberState::Dead))
            .min_by_key(|node| rendezvous(self.me.head(), node.head()))
    }

    pub(crate) fn is_spare(&self, node: &NodeId) -> bool {
        !self.is_pinned(node) && !self.links.is_linked(node)
    }

    pub(crate) fn quarantine(&mut self, from: NodeId) {
        self.counters.quarantined += 1;
        if self.quarantine.len() < MAX_QUARANTINED_PEERS || self.quarantine.contains_key(&from) {
            *self.quarantine.entry(from).or_default() += 1;
        }
    }
}

/// Whether the values of a load are plausible for any machine.
fn in_range(load: &Load) -> bool {
    const CPU: u32 = 1_000_000_000;
    const BYTES: u64 = 1 << 62;
    const COUNT: u32 = 1 << 30;
    load.free.cpu <= CPU
        && load.idle_cpu <= CPU
        && load.free.memory <= BYTES
        && load.free.disk <= BYTES
        && load.running <= COUNT
        && load.queue <= COUNT
        && load.waiting <= COUNT
}
