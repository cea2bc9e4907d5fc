//! Replication of all tables. A change is pushed to the linked peers. It may miss some, so a node also sends its
//! checksums to each new peer and regularly to a random one, which answers a different checksum with its rows.

use std::time::Duration;

use rand::seq::IteratorRandom;
use starling_sorted::SortedSet;
use starling_wire::declared::DeclaredMessage;
use starling_wire::jobs::JobMessage;
use starling_wire::removals::RemovalMessage;
use starling_wire::sharing::SharingMessage;
use starling_wire::trust::TrustMessage;
use starling_wire::{NodeId, Time};

use super::Engine;
use crate::context::context;
use crate::effect::Effects;
use crate::owner::is_holder;

/// Interval at which the tables are compared with those of a random peer.
const COMPARE_INTERVAL: Duration = Duration::from_secs(10);
/// Only one comparison in this many may use a metered link.
const METERED_ROUNDS: u32 = 60;

#[derive(Clone, Copy)]
pub(super) enum Kind {
    Homes,
    Copies,
    Projects,
    Removals,
    /// Only admins have it. It is large, so the owner compares it in parts.
    Declarations,
    /// The membership log. Its entries depend on each other, so `trust` sends them.
    Log,
}

impl Kind {
    const ALL: [Self; 6] = [
        Self::Log,
        Self::Homes,
        Self::Copies,
        Self::Projects,
        Self::Removals,
        Self::Declarations,
    ];
}

#[derive(Debug, Default)]
pub(super) struct Comparisons {
    /// Linked peers that get the checksums as soon as their record is known.
    pub(super) new_peers: SortedSet<NodeId>,
    /// `None` while all tables of an unmetered node are empty.
    pub(super) next: Option<Time>,
    rounds: u32,
}

impl Engine {
    fn has_rows(&self, kind: Kind) -> bool {
        !match kind {
            Kind::Homes => self.volumes.is_empty(),
            Kind::Copies => self.volumes.copies.is_empty(),
            Kind::Projects => self.projects.entries.is_empty(),
            Kind::Removals => self.removals.entries.is_empty(),
            Kind::Declarations => self.declarations().is_empty(),
            Kind::Log => self.trust_log().is_empty(),
        }
    }

    fn checksum(&self, kind: Kind, is_reply: bool) -> JobMessage {
        match kind {
            Kind::Homes => JobMessage::VolumesSum(self.volumes.sum()),
            Kind::Copies => JobMessage::VolumeCopiesSum(self.volumes.copies.sum()),
            Kind::Projects => SharingMessage::ProjectsSum(self.projects.sum(), is_reply).into(),
            Kind::Removals => {
                JobMessage::Removals(RemovalMessage::Sum(self.removals.sum(), is_reply))
            }
            Kind::Declarations => DeclaredMessage::Sum(self.declarations().sum()).into(),
            Kind::Log => JobMessage::Trust(Box::new(TrustMessage::Sum(self.trust_log().sum()))),
        }
    }

    /// Sends the checksums that are due.
    pub(super) fn compare_tables(&mut self, now: Time, fx: &mut Effects) {
        let is_metered = starling_gossip::is_metered(self.gossip.my_fixed());
        let mut asks_for_all = false;
        if !is_metered && !Kind::ALL.iter().any(|kind| self.has_rows(*kind)) {
            self.comparisons = Comparisons::default();
            return;
        }
        let (gossip, state) = (&self.gossip, &mut self.comparisons);
        let has_record = |peer: &NodeId| {
            gossip
                .member(peer)
                .is_some_and(|member| member.fixed.is_some())
        };
        state.new_peers.retain(|peer| gossip.is_linked(peer));
        let new_peers: Vec<NodeId> = state.new_peers.extract_if(.., has_record).collect();
        let mut peers = new_peers.clone();
        if *state.next.get_or_insert(now + COMPARE_INTERVAL) <= now {
            (state.next, state.rounds) = (
                Some(now + COMPARE_INTERVAL),
                (state.rounds + 1) % METERED_ROUNDS,
            );
            self.projects.expire(now);
            let is_free = |peer: &NodeId| !gossip.is_metered(peer) && !is_metered;
            let linked = gossip
                .members()
                .filter(|it| it.linked && it.node != gossip.me())
                .map(|it| it.node);
            peers.extend(
                linked
                    .filter(|peer| state.rounds == 0 || is_free(peer))
                    .choose(&mut self.rng),
            );
            let is_admin = |peer: &NodeId| gossip.roster().is_admin(peer);
            // Peers seldom choose a metered node, so it also asks for the tables of which it has no row.
            asks_for_all = state.rounds == 0 && is_metered;
            if asks_for_all && !peers.iter().any(is_admin) {
                // A worker supplies only its own rows, and the next comparison is far off.
                let admins = gossip
                    .live()
                    .filter(|it| is_admin(it) && gossip.is_linked(it));
                peers.extend(admins.choose(&mut self.rng));
            }
        }
        peers.retain(has_record);
        for peer in peers {
            for kind in Kind::ALL {
                let is_shared = !matches!(kind, Kind::Declarations)
                    || [peer, self.gossip.me()]
                        .iter()
                        .all(|it| is_holder(it, &self.gossip));
                // Only an empty table answers these checksums with its own. A node that has just joined, and gets a
                // single row before them, would lack the other volumes until its next comparison.
                let asks = asks_for_all
                    || (matches!(kind, Kind::Homes | Kind::Copies) && new_peers.contains(&peer));
                if is_shared && (asks || self.has_rows(kind)) {
                    let message = self.checksum(kind, false);
                    self.split(now, fx).2.send(peer, message);
                }
            }
        }
    }

    /// Sends a table to a peer whose checksum differs. With `asks`, the peer then sends its own.
    pub(super) fn on_difference(
        &mut self,
        kind: Kind,
        peer: NodeId,
        asks: bool,
        now: Time,
        fx: &mut Effects,
    ) {
        let mut ctx = context!(self, now, fx, &self.volumes);
        match kind {
            Kind::Homes => ctx.send_rows(&self.volumes.homes.rows(), peer),
            Kind::Copies => ctx.send_rows(&self.volumes.copies.known.rows(), peer),
            Kind::Projects => ctx.send_rows(&self.projects.entries.rows(), peer),
            Kind::Removals => ctx.send_rows(&self.removals.entries.rows(), peer),
            Kind::Declarations | Kind::Log => {}
        }
        self.touched = true;
        if asks {
            let message = self.checksum(kind, true);
            self.split(now, fx).2.send(peer, message);
        }
    }
}
