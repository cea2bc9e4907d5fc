//! This node's own record: when to publish a new version, and how to refute a suspicion. As in SWIM (Das et al. 2002),
//! only a node itself may raise its incarnation number. It also raises it at each start, so that a restarted node is
//! never confused with its dead predecessor.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use starling_placement::Resources;
use starling_types::gossip::GossipMessage;
use starling_types::{
    Load, NodeId, NodeStatic, OpenRecord, Record, SignedRecord, StaticHash, Time,
};

use crate::config::{LARGE_LOAD_INTERVAL, MAX_BROADCAST_LINKS, SMALL_LOAD_INTERVAL};
use crate::exchange::RECORD_BYTES;
use crate::statics::clipped;
use crate::view::{Entry, MemberState};
use crate::{Gossip, Output};

/// A load change of more than the capacity divided by this number is published immediately.
const LARGE_CHANGE_DIVISOR: u64 = 8;
/// Minimum interval between broadcast refutations.
const REFUTE_INTERVAL: Duration = Duration::from_millis(250);

/// The state that this node publishes.
#[derive(Debug)]
pub(crate) struct LocalNode {
    pub(crate) incarnation: u32,
    pub(crate) version: u32,
    pub(crate) fixed: NodeStatic,
    pub(crate) hash: StaticHash,
    pub(crate) load: Load,
    pub(crate) published: Load,
    pub(crate) published_at: Time,
    /// When the present incarnation began.
    pub(crate) raised_at: Time,
    /// When this node last broadcast a refutation.
    pub(crate) refuted_at: Option<Time>,
}

impl LocalNode {
    pub(crate) fn new(incarnation: u32, fixed: NodeStatic, now: Time) -> Self {
        Self {
            incarnation: incarnation.max(1),
            version: 0,
            fixed,
            hash: StaticHash::default(),
            load: Load::default(),
            published: Load::default(),
            published_at: now,
            raised_at: now,
            refuted_at: None,
        }
    }
}

impl Gossip {
    /// Puts this node into its own view and cache.
    pub(crate) fn init_own_record(&mut self, now: Time) {
        self.install_fixed(self.own.fixed.clone());
        let open = self.own_record();
        self.view.insert(Entry::new(open, now, now));
        self.own.version = 1;
        self.publish(now);
    }

    /// Sets the load, and publishes it now or later depending on the size of the change.
    pub(crate) fn take_load(&mut self, now: Time, load: Load) {
        self.own.load = load;
        let at = self.publish_at();
        // Until the first reading, the record shows no free capacity, which would mislead placement.
        let first = self.own.published == Load::default() && load != Load::default();
        if first || at <= now {
            self.publish(now);
        } else {
            self.timers.set(crate::timers::Timer::Publish, at);
        }
    }

    pub(crate) fn take_fixed(&mut self, now: Time, fixed: NodeStatic) {
        let fixed = clipped(fixed);
        if fixed == self.own.fixed {
            return;
        }
        let old = self.own.hash;
        self.install_fixed(fixed);
        self.statics.release(&old);
        self.publish(now);
    }

    /// Signs and installs a new version of the own record.
    pub(crate) fn publish(&mut self, now: Time) {
        match self.own.version.checked_add(1) {
            Some(version) => self.own.version = version,
            None if self.own.incarnation < u32::MAX => {
                self.own.incarnation += 1;
                self.own.version = 1;
            }
            None => {}
        }
        self.own.published = self.own.load;
        self.own.published_at = now;
        let open = self.own_record();
        self.view.set_record(open, now);
        let refresh = self.refresh();
        let jitter = self.rng.random_range(0.9..1.0);
        self.own_refresh = now + refresh.mul_f64(jitter);
        self.timers
            .set(crate::timers::Timer::Publish, self.own_refresh);
    }

    /// Refutes a rumour about incarnation `claimed` of this node by raising the incarnation beyond it. The new record
    /// is broadcast, or sent only to `to` if there was a recent broadcast.
    pub(crate) fn refute(&mut self, now: Time, claimed: u32, to: NodeId, out: &mut Vec<Output>) {
        let is_recent = |at: Time| now.since(at) < REFUTE_INTERVAL;
        let is_recent = self.own.refuted_at.is_some_and(is_recent);
        if claimed < self.own.incarnation {
            let was_sent = is_recent && self.links.linked().len() <= MAX_BROADCAST_LINKS;
            if !was_sent && self.links.may_send_correction(&to, now) {
                self.send_own(now, to, out);
            }
            return;
        }
        let before = self.own.incarnation;
        self.own.incarnation = claimed.saturating_add(1);
        if self.own.incarnation > before {
            self.own.version = 0;
            self.own.raised_at = now;
            out.push(Output::Changed {
                node: self.me,
                from: Some(MemberState::Alive),
                to: MemberState::Alive,
                incarnation: self.own.incarnation,
            });
        }
        self.publish(now);
        if is_recent {
            self.send_own(now, to, out);
            return;
        }
        self.own.refuted_at = Some(now);
        let mut targets = self.rumour_targets();
        if self.links.is_linked(&to) && !targets.contains(&to) {
            targets.push(to);
        }
        for target in targets {
            self.send_own(now, target, out);
        }
    }

    /// Sends this node's record, with the static part if the peer may not know this node.
    pub(crate) fn send_own(&mut self, now: Time, to: NodeId, out: &mut Vec<Output>) {
        let whole = !self.links.full || self.view.get(&to).is_none();
        if let Some(message) = self.own_record_message(now, whole, Vec::new()) {
            self.send(now, to, message, true, out);
        }
    }

    /// Sends a new peer this node's record and the records of members that are nearer to the peer in the ring.
    pub(crate) fn introduce_self(
        &mut self,
        now: Time,
        to: NodeId,
        nearer: &[NodeId],
        out: &mut Vec<Output>,
    ) {
        let whole = !self.links.full || self.view.get(&to).is_none();
        let Some(mut message) = self.own_record_message(now, whole, Vec::new()) else {
            return;
        };
        if let GossipMessage::Delta { records, parts, .. } = &mut message {
            for entry in nearer.iter().filter_map(|node| self.view.get(node)) {
                if let Some(part) = self.statics.bytes(&entry.record().fixed) {
                    records.push(crate::exchange::aged(entry, now));
                    parts.push(part.clone());
                }
            }
        }
        self.send(now, to, message, true, out);
    }

    /// Sends this node's record to a peer and requests the peer's.
    pub(crate) fn request_identity(&mut self, now: Time, peer: NodeId, out: &mut Vec<Output>) {
        if let Some(message) = self.own_record_message(now, true, vec![peer.tag()]) {
            self.send(now, peer, message, false, out);
        }
    }

    /// A message with this node's record, the static part if `whole` is set, and requests for the tags in `wants`.
    pub(crate) fn own_record_message(
        &self,
        now: Time,
        whole: bool,
        wants: Vec<u32>,
    ) -> Option<GossipMessage> {
        let entry = self.view.get(&self.me)?;
        let part = self.statics.bytes(&self.own.hash).filter(|_| whole);
        Some(GossipMessage::Delta {
            records: vec![crate::exchange::aged(entry, now)],
            strange: u32::try_from(wants.len()).unwrap_or(u32::MAX),
            wants,
            parts: part.into_iter().cloned().collect(),
            rumours: Vec::new(),
        })
    }

    fn install_fixed(&mut self, fixed: NodeStatic) {
        let bytes = starling_types::encode(&fixed);
        self.own.hash = StaticHash::of(&bytes);
        self.own.fixed = fixed.clone();
        self.statics.put_own(self.own.hash, fixed, bytes);
    }

    /// The own record as it is now, signed.
    fn own_record(&self) -> Arc<OpenRecord> {
        let record = Record {
            node: self.me,
            incarnation: self.own.incarnation,
            version: self.own.version,
            fixed: self.own.hash,
            load: self.own.load,
        };
        let signed = Arc::new(SignedRecord::sign(&record, &*self.signer));
        let size = starling_types::encode(&signed).len();
        Arc::new(OpenRecord {
            record,
            signed,
            size,
        })
    }

    /// The interval at which an unchanged record is signed again. In a large cluster it is extended so that all
    /// refreshes together use a quarter of the budget.
    pub(crate) fn refresh(&self) -> Duration {
        let members = self.view.live_len() as u64;
        let budget = u64::from(self.config.byte_budget / 4).max(1);
        let share = Duration::from_millis(members * 2 * RECORD_BYTES as u64 * 1_000 / budget);
        self.config.idle_refresh.max(share)
    }

    /// When the next version is due, given the present load.
    fn publish_at(&self) -> Time {
        let (old, new) = (&self.own.published, &self.own.load);
        if old == new {
            return self.own_refresh;
        }
        let wait = if is_large_change(old, new, &self.own.fixed.capacity) {
            LARGE_LOAD_INTERVAL
        } else {
            SMALL_LOAD_INTERVAL
        };
        (self.own.published_at + wait).min(self.own_refresh)
    }
}

/// Whether a change of load is large enough to publish immediately.
fn is_large_change(old: &Load, new: &Load, capacity: &Resources) -> bool {
    let differs = |a: u64, b: u64, whole: u64| {
        (a == 0) != (b == 0)
            || u128::from(a.abs_diff(b)) * u128::from(LARGE_CHANGE_DIVISOR) > u128::from(whole)
    };
    let pressure = |a: u8, b: u8| u64::from(a.abs_diff(b)) > 255 / LARGE_CHANGE_DIVISOR;
    let (cpu, a, b) = (u64::from(capacity.cpu), &old.free, &new.free);
    old.draining != new.draining
        || differs(a.cpu.into(), b.cpu.into(), cpu)
        || differs(a.memory, b.memory, capacity.memory)
        || differs(a.disk, b.disk, capacity.disk)
        || u64::from(old.idle_cpu.abs_diff(new.idle_cpu)) * LARGE_CHANGE_DIVISOR > cpu
        || (old.waiting == 0) != (new.waiting == 0)
        || differs(old.queue.into(), new.queue.into(), old.queue.max(8).into())
        || pressure(old.pressure.cpu, new.pressure.cpu)
        || pressure(old.pressure.memory, new.pressure.memory)
        || pressure(old.pressure.io, new.pressure.io)
        || pressure(old.pressure.network, new.pressure.network)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_load_changes_are_distinguished_from_small_ones() {
        let capacity = Resources {
            cpu: 8_000,
            memory: 8 << 30,
            disk: 0,
        };
        let old = Load {
            free: capacity,
            idle_cpu: 8_000,
            ..Load::default()
        };
        let with = |change: fn(&mut Load)| {
            let mut new = old;
            change(&mut new);
            is_large_change(&old, &new, &capacity)
        };
        assert!(!with(|load| load.free.cpu -= 1_000));
        assert!(with(|load| load.free.cpu -= 1_001));
        assert!(with(|load| load.free.memory = 0));
        assert!(with(|load| load.draining = true));
        assert!(with(|load| load.queue = 1));
        assert!(!with(|load| load.running = 1));
        assert!(with(|load| load.pressure.io = 40));
        assert!(!with(|load| load.idle_cpu = 7_500));
    }
}
