//! The changes to the log that need no command: upholding kept restrictions, recording names, and noting expiries.

use std::time::Duration;

use starling_sorted::SortedMap;
use starling_wire::trust::Action;
use starling_wire::{NodeId, Time};

use super::MAX_NAME;
use crate::effect::Effects;
use crate::engine::Engine;
use crate::saved;
use crate::trust::{Conflict, Log, Memory};

/// Delay before a kept restriction is upheld, in which a decision about it may still arrive.
const UPHOLD_DELAY: Duration = Duration::from_secs(2);
/// Time for which a demoted admin must be connected to deliver its earlier entries.
const DELIVERY_TIME: Duration = Duration::from_secs(10);
/// Minimum interval between searches for members without a recorded name.
const NAMES_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of names in an entry. Each has at most 256 bytes.
const MAX_NAMES: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Upkeep {
    /// The stored state of [`Log::memory`].
    saved: Memory,
    uphold_at: Option<Time>,
    /// The awaited nodes that are connected, and when they will have delivered their entries.
    deliveries: SortedMap<NodeId, Time>,
    next_names: Time,
}

impl Upkeep {
    pub(super) fn restored(log: &Log, now: Time) -> Self {
        let mut upkeep = Self {
            saved: log.memory().clone(),
            ..Self::default()
        };
        upkeep.watch_kept(log, now);
        upkeep
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        let deliveries = self.deliveries.values().copied();
        deliveries.chain(self.uphold_at).min()
    }

    pub(super) fn on_log_changed(&mut self, log: &Log, now: Time, fx: &mut Effects) {
        self.watch_kept(log, now);
        self.save(log, fx);
    }

    pub(super) fn on_return(&mut self, node: NodeId, now: Time) {
        self.deliveries.entry(node).or_insert(now + DELIVERY_TIME);
    }

    pub(super) fn on_link_down(&mut self, node: &NodeId) {
        self.deliveries.remove(node);
    }

    fn watch_kept(&mut self, log: &Log, now: Time) {
        let mut conflicts = log.roster().conflicts().iter();
        if conflicts.any(|it| matches!(it, Conflict::Kept { .. })) {
            self.uphold_at.get_or_insert(now + UPHOLD_DELAY);
        }
    }

    fn save(&mut self, log: &Log, fx: &mut Effects) {
        if self.saved != *log.memory() {
            self.saved.clone_from(log.memory());
            fx.saves.push(saved::trust::save_memory(&self.saved));
        }
    }
}

impl Engine {
    pub(super) fn keep_log(&mut self, now: Time, fx: &mut Effects) {
        let stored = self.trust.log.len();
        if stored == 0 {
            return;
        }
        self.end_deliveries(now, fx);
        self.note_expiries(now, fx);
        let is_admin = self.roster().is_admin(&self.gossip.me());
        let upkeep = &mut self.trust.upkeep;
        if upkeep.uphold_at.take_if(|at| *at <= now).is_some() && is_admin {
            self.uphold(self.cluster_time(now));
        }
        if is_admin && self.trust.upkeep.next_names <= now {
            self.trust.upkeep.next_names = now + NAMES_INTERVAL;
            let roster = self.roster();
            if roster.members().keys().any(|it| !roster.is_admin(it)) && self.is_recorder() {
                self.record_names(self.cluster_time(now));
            }
        }
        self.log_changed(stored, None, now, fx);
    }

    /// Whether this node has the lowest ID of the live admins. If all recorded names, they would fill the log.
    fn is_recorder(&self) -> bool {
        let gossip = &self.gossip;
        let lower = gossip
            .members()
            .filter(|it| it.node < gossip.me() && it.state.is_live());
        let mut admins = lower.filter(|it| self.roster().is_admin(&it.node));
        !admins.any(|admin| admin.fixed.is_some())
    }

    fn end_deliveries(&mut self, now: Time, fx: &mut Effects) {
        let (upkeep, log) = (&mut self.trust.upkeep, &mut self.trust.log);
        let ended = upkeep.deliveries.extract_if(.., |_, at| *at <= now);
        for (node, _) in ended.collect::<Vec<_>>() {
            log.set_awaited(node, false);
            upkeep.save(log, fx);
        }
    }

    fn note_expiries(&mut self, now: Time, fx: &mut Effects) {
        let Some(next) = self.trust.log.next_expiry() else {
            return;
        };
        let date = self.cluster_time(now);
        if next <= date {
            self.trust.log.expire(date);
            self.trust.upkeep.save(&self.trust.log, fx);
            self.apply_roster(now, fx);
        }
    }

    /// Repeats the kept restrictions, so that they are also in force on the nodes that have not applied them.
    fn uphold(&mut self, date: Time) {
        for action in self.trust.log.upholding() {
            match self
                .trust
                .log
                .append(self.gossip.signer(), date, action.clone())
            {
                Ok(_) => {
                    tracing::warn!(?action, "upholding a change whose signer has lost its role")
                }
                Err(error) => tracing::warn!(?action, %error, "cannot uphold a change"),
            }
        }
    }

    /// Records the names of members that joined without a token. A worker cannot have the name of another member.
    pub(super) fn record_names(&mut self, date: Time) {
        let roster = self.trust.log.roster();
        let nameless = roster.members().iter().filter(|(_, it)| it.name.is_empty());
        let names = nameless.filter_map(|(node, _)| {
            let name = &self.members.fixed(node, &self.gossip)?.name;
            let name: String = name.chars().take(MAX_NAME).collect();
            let is_free = || roster.members().values().all(|it| it.name != name);
            (!name.is_empty() && (roster.is_admin(node) || is_free())).then_some((*node, name))
        });
        let names: SortedMap<_, _> = names.take(MAX_NAMES).collect();
        if !names.is_empty()
            && let Err(error) =
                (self.trust.log).append(self.gossip.signer(), date, Action::Names(names))
        {
            tracing::debug!(%error, "cannot record the names of members");
        }
    }
}
