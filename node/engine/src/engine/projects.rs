//! Changes of the project table, and this node's work as a ledger.

use starling_gossip::{Member, MemberState};
use starling_wire::sharing::{ProjectEntry, UsageReport};
use starling_wire::{NodeId, Time};

use super::Engine;
use crate::effect::{CommandError, Effects, Reply};
use crate::ledger::WARM_UP;
use crate::projects::ProjectStatus;
use crate::saved;
use crate::table::Row;

impl Engine {
    /// The projects that have settings, or unfinished jobs for which this node acts.
    pub fn projects(&self) -> Vec<ProjectStatus> {
        let mut all = self.owner.project_usage(self.gossip.me());
        for entry in self.projects.iter().filter(|entry| {
            entry.weight.is_some() || !entry.quota.is_empty() || !entry.addresses.is_empty()
        }) {
            all.entry(entry.name.clone()).or_default();
        }
        let statuses = all.into_iter().map(|(name, usage)| ProjectStatus {
            weight: self.projects.weight(&name),
            quota: self.projects.quota(&name).cloned().unwrap_or_default(),
            ledger: self
                .projects
                .get(&name)
                .and_then(|entry| Some(entry.ledger?.1)),
            addresses: self
                .projects
                .get(&name)
                .map(|it| it.addresses.clone())
                .unwrap_or_default(),
            name,
            ..usage
        });
        statuses.collect()
    }

    pub(super) fn set_project(
        &mut self,
        name: &str,
        change: impl FnOnce(&mut ProjectEntry),
        now: Time,
        fx: &mut Effects,
    ) -> Result<Reply, CommandError> {
        let known = self
            .projects
            .get(name)
            .filter(|_| !self.projects.needs_ledger(name, &self.gossip, now));
        let known = known
            .cloned()
            .unwrap_or_else(|| self.projects.appoint(name, None, &self.gossip, now));
        let version = known.version.saturating_add(1).max(now.as_micros());
        let mut entry = ProjectEntry { version, ..known };
        change(&mut entry);
        self.projects.check(&entry)?;
        self.merge_projects(self.gossip.me(), &[entry], now, fx);
        Ok(Reply::Done)
    }

    /// Merges entries, pushes the changed ones to the other peers, and corrects those that the sender has in an older
    /// version.
    pub(super) fn merge_projects(
        &mut self,
        from: NodeId,
        entries: &[ProjectEntry],
        now: Time,
        fx: &mut Effects,
    ) {
        let (mut changed, mut newer) = (Vec::new(), Vec::new());
        for news in entries.iter().take(ProjectEntry::PER_MESSAGE) {
            changed.extend(self.projects.merge(news, now).cloned());
            newer.extend(
                self.projects
                    .get(&news.name)
                    .filter(|known| *known != news)
                    .cloned(),
            );
        }
        if from != self.gossip.me() {
            self.split(now, fx).2.send_rows(&newer, from);
        }
        if !changed.is_empty() {
            let stored = changed.iter().filter(|entry| entry.version > 0);
            fx.saves.extend(stored.map(saved::save_project));
            // An owner sends an appointment only to the ledger, so every change is forwarded.
            self.split(now, fx).2.push_rows(&changed, None);
            self.owner.on_projects_changed();
        }
    }

    /// An owner reports to the node that it considers the project's ledger.
    pub(super) fn on_usage(
        &mut self,
        from: NodeId,
        (entry, report): (ProjectEntry, UsageReport),
        now: Time,
        fx: &mut Effects,
    ) {
        self.merge_projects(from, std::slice::from_ref(&entry), now, fx);
        // By this node's clock, an entry without settings may have expired.
        let entry = self.projects.get(&entry.name).unwrap_or(&entry);
        if entry
            .ledger
            .is_none_or(|(_, node)| node != self.gossip.me())
            || self.projects.check(entry).is_err()
        {
            return;
        }
        let gossip = &self.gossip;
        // The successor of an owner behind a far link reports its tasks only after the long failure timeout.
        let is_failing = |member: Member<'_>| {
            let is_recent = member.state == MemberState::Dead && now < member.since + WARM_UP;
            (is_recent || member.state == MemberState::Suspect)
                && gossip.failure_timeout(&member.node).is_some()
        };
        let since = self.projects.stable_since(&entry.name);
        let is_warm =
            since.is_some_and(|since| since + WARM_UP <= now) && !gossip.members().any(is_failing);
        self.ledger.expire(
            |owner| gossip.state(owner).is_none_or(|state| state.is_live()),
            now,
        );
        let messages = self
            .ledger
            .report((&entry.name, &entry.quota), from, report, is_warm, now);
        let (_, _, mut ctx) = self.split(now, fx);
        for (to, message) in messages {
            ctx.send(to, message.into());
        }
    }
}
