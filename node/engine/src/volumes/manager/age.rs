//! A disk can go back in time. The home records the time of its last copy, also on the volume's directory. A newer copy
//! in the table was therefore made from data that the home no longer has.

use std::time::Duration;

use super::Manager;
use crate::members::counts;
use crate::volumes::data::LocalVolume;
use crate::volumes::quorum::{Confirmations, Voters};

/// Time in which the other members reconnect, once the first one has.
const RECONNECT_TIME: Duration = Duration::from_secs(10);

impl Manager<'_> {
    /// Compares the data of each volume with its newest copy.
    pub(super) fn compare_with_copies(&mut self) {
        let names = self
            .volumes
            .local
            .all
            .iter()
            .filter(|it| it.1.record.term.is_some());
        for name in names.map(|it| it.0.clone()).collect::<Vec<_>>() {
            let newest = self
                .volumes
                .copies_of(&name)
                .max_by_key(|it| it.taken)
                .cloned();
            if self.volumes.copies.promotion(&name).is_some() {
                continue;
            }
            let before = self
                .volumes
                .local
                .all
                .get(&name)
                .and_then(LocalVolume::fault);
            self.update(&name, |volume| volume.compare_with(newest.as_ref()));
            self.on_fault_changed(&name, before);
        }
    }

    /// Whether the first copy after the daemon's start has to wait. The holders get time to reconnect, because any of
    /// them may have the newest copy. If none answers, a majority has to confirm the age of the data.
    pub(super) fn awaits_holders(
        &self,
        name: &str,
        state: &Confirmations,
        voters: &Voters<'_>,
    ) -> bool {
        let volume = self.volumes.local.all.get(name);
        if volume.is_none_or(|it| it.is_current || it.copy_begun.is_some()) {
            return false;
        }
        let (answered, silent): (Vec<&_>, Vec<&_>) = self
            .volumes
            .copies_of(name)
            .map(|it| &it.node)
            .filter(|it| **it != self.ctx.me && counts(it, self.gossip))
            .partition(|it| state.answers.contains_key(*it));
        if silent.is_empty() {
            return false;
        }
        let has_waited = self.host.is_leaving()
            || voters
                .others
                .iter()
                .any(|it| it.state.is_live() && self.now.since(it.since) >= RECONNECT_TIME);
        !has_waited
            || (answered.is_empty()
                && !voters.is_majority(|it| state.answers.contains_key(&it.node)))
    }

    /// Ends the wait after a worker's unproven report of a newer copy. Without another admin, that wait would never end.
    pub(super) fn settle_objection(
        &mut self,
        name: &str,
        state: &mut Confirmations,
        voters: &Voters<'_>,
    ) {
        let Some(objector) = state.objector else {
            return;
        };
        let mut admins = voters
            .others
            .iter()
            .filter(|it| self.gossip.roster().is_admin(&it.node))
            .peekable();
        if self.volumes.local.is_current(name)
            || state.answers.contains_key(&objector)
            || admins.peek().is_none()
            || admins.any(|it| state.answers.contains_key(&it.node))
        {
            state.objector = None;
            self.host.volume_freed();
        }
    }

    /// Whether the newest reachable copy may replace outdated data. Without `lost_after`, no newer one is given up.
    pub(super) fn may_replace_outdated(&self, name: &str) -> bool {
        let Some(volume) = self.volumes.local.all.get(name) else {
            return false;
        };
        let reachable = self
            .volumes
            .copies_of(name)
            .filter(|it| self.ctx.is_alive(&it.node))
            .map(|it| it.taken)
            .max();
        let mut groups = self.volumes.requested_groups().into_iter();
        let fails_over =
            groups.any(|it| it.fails_over && it.volumes.iter().any(|other| other == name));
        reachable == Some(self.volumes.newest_taken(name))
            || (fails_over && reachable > volume.record.taken)
    }
}
