//! Removing nodes that will not return. A removal never affects a node that is alive, and is cancelled when its node
//! returns.

use std::collections::BTreeMap;
use std::time::Duration;

use starling_gossip::{Member, MemberState};
use starling_wire::jobs::JobMessage;
use starling_wire::removals::{Removal, RemovalMessage};
use starling_wire::{NodeId, SpecError, Time};

use super::Engine;
use super::tables::Kind;
use crate::effect::{CommandError, Effects, Reply};
use crate::members::DISCOVERY_TIME;
use crate::projects::checksum;
use crate::saved;
use crate::table::{Row, Table};

/// Maximum number of entries. They fit into one frame, and the oldest is dropped first.
const MAX_REMOVALS: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Removals {
    pub(super) entries: Table<Removal>,
}

impl Removals {
    /// Merges an entry. Returns whether that changes the table.
    fn merge(&mut self, news: Removal) -> bool {
        let has_changed = self.entries.merge(&news);
        if self.entries.len() > MAX_REMOVALS
            && let Some(oldest) = self.entries.values().min().copied()
        {
            self.entries.remove(&oldest.node);
        }
        has_changed && self.entries.contains_key(&news.node)
    }

    pub(super) fn sum(&self) -> u64 {
        checksum(&self.entries.encoded())
    }
}

impl Engine {
    /// The members that this node has not seen since its start, if they were dead before or it has had time to find them.
    pub fn missing_members(&self) -> impl Iterator<Item = Member<'_>> {
        let unseen: Vec<_> = self.members.unseen(&self.gossip).collect();
        let is_linked = unseen.len() + self.gossip.member_count() <= self.config.gossip.link_limit;
        let has_searched = is_linked || self.gossip.is_complete();
        unseen.into_iter().filter(move |it| {
            has_searched
                && (self.members.was_dead(&it.node)
                    || self.gossip.now().since(it.since) >= DISCOVERY_TIME)
        })
    }

    /// The name of a member, also if it is missing.
    pub fn member_name(&self, node: &NodeId) -> Option<&str> {
        let stored = self.members.fixed(node, &self.gossip).map(|it| &*it.name);
        stored.or_else(|| self.gossip.roster().member(node).map(|it| &*it.name))
    }

    /// The last known labels of a member, also if it is missing.
    pub fn member_labels(&self, node: &NodeId) -> Option<&BTreeMap<String, String>> {
        self.members.labels(node, &self.gossip)
    }

    pub(super) fn restore_removals(&mut self, entries: Vec<Removal>, now: Time, fx: &mut Effects) {
        for entry in entries {
            if self.removals.merge(entry) && entry.is_removed {
                self.gossip.restore_removed([entry.node]);
                let (owner, _, ctx) = self.split(now, fx);
                owner.note_gone(entry.node, true, &ctx);
            }
        }
    }

    /// Removes a node that is dead, has left or is unknown. Without `force`, the home of a volume is refused.
    pub(super) fn remove_node(
        &mut self,
        node: NodeId,
        force: bool,
        now: Time,
        fx: &mut Effects,
    ) -> Result<Reply, CommandError> {
        let fixed = self.gossip.member(&node).and_then(|member| member.fixed);
        let name = fixed.map_or_else(|| node.short(), |fixed| fixed.name.clone());
        if self.gossip.state(&node).is_some_and(MemberState::is_live) {
            let remedy =
                format!("`starling leave {name}` moves its tasks away and stops its daemon");
            Err(SpecError::new(
                "node",
                format!("node {name} is alive"),
                remedy,
            ))?;
        }
        if let Some(home) = self
            .volumes()
            .find(|home| !force && home.node == Some(node))
        {
            let volume = &home.volume;
            let mut copies = self.volume_copies().filter(|copy| copy.volume == *volume);
            let (data, remedy) = match copies.any(|copy| copy.is_of(home)) {
                true => (
                    "the newest data",
                    format!("`starling volume promote {volume}` continues from a copy"),
                ),
                false => (
                    "the only data",
                    format!(
                        "`starling restore KEY --volume {volume} --force` continues from a backup, and `starling volume forget {volume}` gives that data up"
                    ),
                ),
            };
            let problem = format!("node {name} has {data} of volume {volume}");
            let remedy = format!("{remedy}; with --force the volume's tasks keep waiting");
            Err(SpecError::new("node", problem, remedy))?;
        }
        self.record_removal(node, true, now, fx);
        Ok(Reply::Done)
    }

    fn record_removal(&mut self, node: NodeId, is_removed: bool, now: Time, fx: &mut Effects) {
        let known = self.removals.entries.get(&node);
        let after = known.map(|known| known.at + Duration::from_micros(1));
        let entry = Removal {
            at: self.gossip.date_at(now).max(after.unwrap_or_default()),
            node,
            incarnation: self.gossip.member(&node).map_or(0, |it| it.incarnation),
            is_removed,
        };
        self.merge_removals(None, vec![entry], now, fx);
    }

    fn merge_removals(
        &mut self,
        from: Option<NodeId>,
        mut entries: Vec<Removal>,
        now: Time,
        fx: &mut Effects,
    ) {
        entries.truncate(MAX_REMOVALS);
        let before: Vec<NodeId> = self.removals.entries.keys().copied().collect();
        entries.retain(|entry| self.removals.merge(*entry));
        if entries.is_empty() {
            return;
        }
        fx.saves
            .push(saved::save_removals(&self.removals.entries.rows()));
        self.split(now, fx).2.push_rows(&entries, from);
        for node in before {
            if !self
                .removals
                .entries
                .get(&node)
                .is_some_and(|it| it.is_removed)
            {
                self.gossip.readmit(now, &node);
            }
        }
        for entry in entries {
            self.apply_removal(entry.node, now, fx);
        }
    }

    /// Applies the removal of a node, if there is one, or cancels it because the node has returned.
    pub(super) fn apply_removal(&mut self, node: NodeId, now: Time, fx: &mut Effects) {
        let Some(entry) = self.removals.entries.get(&node).filter(|it| it.is_removed) else {
            return;
        };
        if let Some(member) = self.gossip.member(&node).filter(|it| it.state.is_live()) {
            // Otherwise this node has yet to detect the failure.
            if node == self.gossip.me() || member.incarnation > entry.incarnation {
                self.record_removal(node, false, now, fx);
            }
            return;
        }
        self.with_gossip(now, fx, |g, out| g.remove(now, node, out));
        // Gossip reports no change for a node that is not in the view.
        let (owner, _, ctx) = self.split(now, fx);
        owner.note_gone(node, true, &ctx);
    }

    pub(super) fn removal_message(
        &mut self,
        from: NodeId,
        message: RemovalMessage,
        now: Time,
        fx: &mut Effects,
    ) {
        match message {
            RemovalMessage::Entries(entries) => self.merge_removals(Some(from), entries, now, fx),
            RemovalMessage::Sum(sum, _) if sum == self.removals.sum() => {}
            RemovalMessage::Sum(_, is_reply) => {
                self.on_difference(Kind::Removals, from, !is_reply, now, fx)
            }
        }
    }
}

impl Row for Removal {
    type Key = NodeId;
    const CAPACITY: usize = MAX_REMOVALS + 1;
    const PER_MESSAGE: usize = MAX_REMOVALS;

    fn key(&self) -> Self::Key {
        self.node
    }

    fn join(&self, other: &Self) -> Self {
        *self.max(other)
    }

    fn message(rows: Vec<Self>) -> JobMessage {
        JobMessage::Removals(RemovalMessage::Entries(rows))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_tables_keep_the_newest_entries_in_any_order() {
        let entries = (0..300_u16).map(|number| {
            let mut node = NodeId([0; 32]);
            node.0[..2].copy_from_slice(&number.to_be_bytes());
            Removal {
                at: Time(number.into()),
                node,
                incarnation: 1,
                is_removed: true,
            }
        });
        let (mut one, mut other) = (Removals::default(), Removals::default());
        for (first, last) in entries.clone().zip(entries.clone().rev()) {
            one.merge(first);
            other.merge(last);
        }
        assert_eq!((one.entries.len(), one.sum()), (MAX_REMOVALS, other.sum()));
        assert!(entries.into_iter().all(|entry| !one.merge(entry)));
    }
}
