//! In a large cluster, nodes do not agree on the list of members. Each home therefore names its voters, and replaces them
//! one at a time. Half of a panel learn of a change before it counts, so every majority of that panel knows the next one.

use std::time::Duration;

use starling_sorted::{Order as _, SortedSet};
use starling_wire::NodeId;
use starling_wire::ids::rendezvous;
use starling_wire::quorum::{PANEL_SIZE, Panel};

use super::Manager;
use crate::members::{DISCOVERY_TIME, counts};
use crate::saved::volumes::save_panel;
use crate::volumes::quorum::Voters;

/// Time after which an absent voter is replaced.
const VACANCY_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether the `informed` members block every majority of the previous panel. The newest voter is the last one.
pub(super) fn is_established(panel: &Panel, informed: &SortedSet<NodeId>) -> bool {
    let earlier = panel.voters.iter().rev().skip(1);
    earlier.filter(|it| informed.contains(it)).count() >= panel.voters.len() / 2
}

impl Manager<'_> {
    /// Chooses this node's panel if it needs one, or fills a vacancy.
    pub(super) fn maintain_panel(&mut self) {
        let Some(voters) = self.next_voters() else {
            return;
        };
        let (quorum, date) = (&mut self.volumes.quorum, self.gossip.date_at(self.now));
        let chosen = quorum
            .panel
            .as_ref()
            .map_or(date, |it| date.max(it.chosen + Duration::from_micros(1)));
        let panel = quorum.panel.insert(Panel {
            home: self.ctx.me,
            chosen,
            voters,
        });
        self.ctx.fx.saves.push(save_panel(panel));
        for state in quorum.confirmations.values_mut() {
            state.announce(self.now);
        }
    }

    fn next_voters(&mut self) -> Option<Vec<NodeId>> {
        let (me, now, gossip) = (self.ctx.me, self.now, self.gossip);
        let quorum = &mut self.volumes.quorum;
        let mut voters = quorum
            .panel
            .as_ref()
            .map(|it| it.voters.clone())
            .unwrap_or_default();
        voters.retain(|it| counts(it, gossip));
        let absent = voters.iter().position(|it| !self.ctx.is_alive(it));
        if voters.len() == PANEL_SIZE && absent.is_none() {
            quorum.vacant = None;
            return None;
        }
        let all = Voters::on(me, None, self.ctx.members, gossip);
        let candidates = || {
            let others = all.others.iter().filter(|it| {
                Voters::can_ask(it) && gossip.has_route(&it.node) && !voters.contains(&it.node)
            });
            let mut nodes: Vec<_> = others.map(|it| it.node).collect();
            nodes.order_by_cached_key(|it| {
                (gossip.is_metered(it), rendezvous(me.head(), it.head()))
            });
            nodes.truncate(PANEL_SIZE);
            nodes
        };
        let Some(panel) = &quorum.panel else {
            let may_choose = all.need_panel()
                && all.live() >= all.total / 2
                && now.since(self.host.started()) >= DISCOVERY_TIME;
            return may_choose
                .then(candidates)
                .filter(|it| it.len() == PANEL_SIZE);
        };
        let is_due = now.since(*quorum.vacant.get_or_insert(now)) >= VACANCY_TIMEOUT;
        let remaining = Panel {
            voters: voters.clone(),
            ..*panel
        };
        let is_confirmed = voters.iter().filter(|it| self.ctx.is_alive(it)).count()
            >= voters.len() / 2
            && quorum
                .confirmations
                .values()
                .all(|it| is_established(&remaining, &it.informed));
        let next = *(is_due && is_confirmed).then(candidates)?.first()?;
        if let Some(at) = absent.filter(|_| voters.len() == PANEL_SIZE) {
            voters.remove(at);
        }
        voters.push(next);
        Some(voters)
    }

    /// Keeps the voters on this node, and on the homes that it is about to replace, in a partial view.
    pub(super) fn update_contacts(&mut self) {
        let quorum = &self.volumes.quorum;
        let own = quorum
            .panel
            .iter()
            .filter(|_| !quorum.confirmations.is_empty());
        let panels = own.chain(quorum.polls.values().flat_map(|it| &it.panel));
        let holders = quorum
            .polls
            .keys()
            .filter(|_| !self.gossip.sees_all())
            .flat_map(|name| self.volumes.copies_of(name));
        let contacts = panels
            .flat_map(|it| &it.voters)
            .copied()
            .chain(holders.map(|it| it.node))
            .filter(|it| *it != self.ctx.me)
            .collect();
        let quorum = &mut self.volumes.quorum;
        if quorum.contacts != contacts {
            (quorum.contacts, quorum.has_new_contacts, *self.touched) = (contacts, true, true);
        }
    }
}
