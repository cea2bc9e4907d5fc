//! Fetches static parts. Each is transferred once, requested by hash after a record refers to it: first from the
//! record's sender, then from its own node or any other peer.

use serde_bytes::ByteBuf;
use starling_sorted::SortedMap;
use starling_types::gossip::{GossipMessage, MAX_STATICS};
use starling_types::{NodeId, NodeStatic, Record, StaticHash, Time};
use starling_units::Backoff;

use crate::statics::{Accepted, Missing};
use crate::timers::Timer;
use crate::view::{Entry, MemberState};
use crate::{Gossip, Output};

/// Approximate encoded size of a static part, in bytes.
pub(crate) const STATIC_BYTES: usize = 350;
/// Intervals between requests for a missing part.
const RETRY: Backoff = Backoff::millis(500, 32_000);
/// Number of attempts before exponential backoff starts in a large cluster, where no linked peer may have the part.
const ATTEMPTS_BEFORE_BACKOFF: u32 = 4;
/// Number of failed attempts after which a member of a large view is evicted in favour of a usable one.
const MAX_ATTEMPTS: u32 = 6;

impl Gossip {
    /// Sends the static parts that a peer asks for, within the budget.
    pub(crate) fn on_fetch(
        &mut self,
        now: Time,
        from: NodeId,
        hashes: &[StaticHash],
        out: &mut Vec<Output>,
    ) {
        let mut left = self.budget.available(now);
        let mut parts: Vec<ByteBuf> = Vec::new();
        for hash in hashes.iter().take(MAX_STATICS) {
            let Some(bytes) = self.statics.bytes(hash) else {
                continue;
            };
            if bytes.len() + 8 > left {
                self.counters.budget_drops += 1;
                break;
            }
            left -= bytes.len() + 8;
            parts.push(bytes.clone());
        }
        if !parts.is_empty() {
            self.send(now, from, GossipMessage::Statics(parts), false, out);
        }
    }

    pub(crate) fn on_statics(
        &mut self,
        now: Time,
        from: NodeId,
        parts: &[ByteBuf],
        out: &mut Vec<Output>,
    ) {
        self.take_parts(now, from, parts.iter().take(MAX_STATICS), out);
        self.fetch_from(now, from, out);
        if !self.statics.is_missing() {
            self.timers.cancel(Timer::Statics);
        }
    }

    /// Stores those of `parts` that are missing.
    pub(crate) fn take_parts<'a>(
        &mut self,
        now: Time,
        from: NodeId,
        parts: impl Iterator<Item = &'a ByteBuf>,
        out: &mut Vec<Output>,
    ) {
        for bytes in parts {
            match self.statics.accept(bytes, &*self.signer) {
                Accepted::Taken(owner) => {
                    self.schedule_address_save(now);
                    let dial_delay = self.dial_delay(&owner);
                    self.want(now, owner, dial_delay);
                    if self.view.state(&owner).is_some_and(MemberState::is_live) {
                        self.check_protocol(now, owner, out);
                    }
                }
                Accepted::Refused => self.quarantine(from),
                Accepted::Unrequested => {}
            }
        }
    }

    /// Requests missing parts again: from their own node, then from the record's sender, then from a random peer.
    pub(crate) fn on_missing(&mut self, now: Time, out: &mut Vec<Output>) {
        if !self.links.full {
            let exhausted = |missing: &Missing| missing.asked > MAX_ATTEMPTS && missing.due <= now;
            let given_up = self.statics.missing().filter(|missing| exhausted(missing));
            let given_up: Vec<NodeId> = given_up.map(|missing| missing.owner).collect();
            for node in given_up {
                if self.is_spare(&node) {
                    self.forget(&node);
                }
            }
        }
        let full = self.links.full;
        let random_peer = self.random_linked(1, &self.me.clone()).first().copied();
        let mut by_target: SortedMap<NodeId, Vec<StaticHash>> = SortedMap::new();
        let mut space = self.budget.available(now) / STATIC_BYTES;
        let soonest = if space > 0 {
            now + RETRY.first
        } else {
            now + RETRY.first.max(self.budget.wait(now, STATIC_BYTES))
        };
        for (hash, missing) in self.statics.missing_mut() {
            if missing.due > now {
                continue;
            }
            let mut options = vec![missing.owner, missing.source];
            options.retain(|node| self.links.is_linked(node));
            // In a large cluster, other peers are unlikely to have the part.
            if full || options.is_empty() || missing.asked > 1 {
                options.extend(random_peer);
            }
            let turn = missing.asked as usize % options.len().max(1);
            let Some(target) = options.get(turn) else {
                continue;
            };
            let asked = by_target.entry(*target).or_default();
            if space == 0 || asked.len() >= MAX_STATICS {
                continue;
            }
            space -= 1;
            let doubled = if self.links.full {
                0
            } else {
                missing.asked.saturating_sub(ATTEMPTS_BEFORE_BACKOFF)
            };
            missing.due = now + RETRY.nth(doubled);
            missing.asked = missing.asked.saturating_add(1);
            asked.push(*hash);
        }
        for (target, hashes) in by_target {
            if !hashes.is_empty() {
                self.send(now, target, GossipMessage::Fetch(hashes), false, out);
            }
        }
        if let Some(due) = self.statics.due() {
            self.timers.set(Timer::Statics, due.max(soonest));
        }
    }

    /// Asks `from` for the static parts that its records refer to and that have not been requested yet.
    pub(crate) fn fetch_from(&mut self, now: Time, from: NodeId, out: &mut Vec<Output>) {
        if !self.statics.is_missing() {
            return;
        }
        let space = self.budget.available(now) / STATIC_BYTES;
        let mut hashes = Vec::new();
        for (hash, missing) in self.statics.missing_mut() {
            if hashes.len() < space.min(MAX_STATICS) && missing.asked == 0 && missing.source == from
            {
                missing.asked = 1;
                missing.due = now + RETRY.first;
                hashes.push(*hash);
            }
        }
        if !hashes.is_empty() {
            self.send(now, from, GossipMessage::Fetch(hashes), false, out);
        }
        self.timers.set_sooner(Timer::Statics, now + RETRY.first);
    }

    /// Switches to the static part that a new record refers to. The old part stays visible until the new one arrives.
    pub(crate) fn swap_statics(&mut self, record: &Record, old: StaticHash, from: NodeId) {
        if record.fixed == old {
            return;
        }
        self.statics.acquire(record.fixed, record.node, from);
        let known = self.statics.get(&old).is_some();
        let released = match self.view.local_mut(&record.node) {
            Some(local) if known => local.sparse_mut().previous.replace(old),
            _ => Some(old),
        };
        if let Some(released) = released {
            self.statics.release(&released);
        }
    }

    pub(crate) fn fixed_of(&self, entry: &Entry) -> Option<&NodeStatic> {
        let previous = || self.statics.get(&entry.local.sparse()?.previous?);
        self.statics.get(&entry.record().fixed).or_else(previous)
    }
}
