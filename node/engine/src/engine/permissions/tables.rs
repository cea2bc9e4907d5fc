//! The rules for entries of the volume and project tables. A worker sets only entries that concern itself or its jobs.

use std::time::Duration;

use starling_gossip::MemberState;
use starling_wire::sharing::ProjectEntry;
use starling_wire::{NodeId, Time, VolumeCopy, VolumeHome};

use super::Screen;
use crate::job::Job;
use crate::projects::has_live_admin;
use crate::proofs::chain::names;
use crate::proofs::facts::{hash_of, volume_hash};

/// Maximum lead of a worker's appointment over the local clock. A later one could never be superseded.
const MAX_LEAD: Duration = Duration::from_secs(365 * 24 * 3_600);

impl Screen<'_> {
    pub(super) fn is_home(&self, volume: &str) -> bool {
        let home = self.volumes.confirmed(volume);
        home.is_some_and(|home| home.node == Some(self.from))
    }

    /// Whether the sender is a volume's home, or stands in for an absent one as the owner of a job that uses the volume.
    /// Every admin may have missed the entries, and such an owner could make itself the home anyway.
    fn speaks_for(&self, volume: &str) -> bool {
        let home = self.volumes.confirmed(volume).and_then(|home| home.node);
        let state = home.and_then(|node| self.gossip.state(&node));
        let is_absent =
            !state.is_some_and(MemberState::is_live) || self.volumes.quorum.is_fenced(volume);
        home == Some(self.from) || (is_absent && self.owns_user_of(volume))
    }

    fn owns_user_of(&self, volume: &str) -> bool {
        let is_user = |job: &Job| job.owners.contains(&self.from) && job.spec.keeps_volume(volume);
        self.owner.jobs().values().any(is_user)
    }

    /// A home may name its successor. A worker may name itself if it has a copy, replaces the home, or owns or hosts a job
    /// with the volume.
    pub(super) fn may_set_home(&mut self, home: &VolumeHome) -> bool {
        let (from, hash) = (self.from, volume_hash(&home.volume));
        let has_copy = self.volumes.has_copy(&home.volume, from);
        let uses = self.presented.values();
        let mut uses = uses.filter(|it| it.facts.volumes.contains(&hash) && names(it, &from));
        // A home whose disk was restored has forgotten that the volume left and returned.
        let me = Some(self.gossip.me());
        let is_reminder = home.node == me
            && self.volumes.home(&home.volume) == me
            && !self.volumes.local.is_current(&home.volume)
            && (has_copy || self.owns_user_of(&home.volume));
        let is_heir = has_copy || self.volumes.is_left_to(&home.volume, from, self.gossip);
        self.speaks_for(&home.volume)
            || is_reminder
            || (home.node == Some(from) && (is_heir || uses.any(|proof| self.is_valid(proof))))
    }

    /// The home publishes copies. A holder may withdraw its own, and name it to a home whose disk was restored.
    pub(super) fn may_publish(&self, copy: &VolumeCopy) -> bool {
        let is_reminder = self.volumes.home(&copy.volume) == Some(self.gossip.me())
            && !self.volumes.local.is_current(&copy.volume)
            && (self.volumes.has_copy(&copy.volume, self.from)
                || self.owns_user_of(&copy.volume)
                || (self.volumes.copies.at(&copy.volume, self.from).is_some()
                    && self.volumes.is_fork(copy)));
        self.speaks_for(&copy.volume)
            || (copy.node == self.from && (copy.parts.is_empty() || is_reminder))
    }

    /// The owner of a job may replace its project's ledger, unless that is a live admin. Settings are never taken.
    pub(super) fn admit_project(&mut self, entry: &mut ProjectEntry) -> bool {
        let project = hash_of(&entry.name);
        if !self.owns_any(|facts| facts.project == project) {
            return false;
        }
        let (roster, name) = (self.gossip.roster(), entry.name.clone());
        let mut own = self.projects.get(&name).cloned().unwrap_or_default();
        let is_vacant = self.projects.needs_ledger(&name, self.gossip, self.now)
            || own.ledger.is_some_and(|(_, node)| !roster.is_admin(&node));
        let is_eligible = |(at, node): &(Time, NodeId)| {
            *at <= self.now + MAX_LEAD && (roster.is_admin(node) || !has_live_admin(self.gossip))
        };
        own.ledger = (own.ledger).max(entry.ledger.filter(|it| is_vacant && is_eligible(it)));
        *entry = ProjectEntry { name, ..own };
        true
    }
}
