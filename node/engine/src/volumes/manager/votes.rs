//! A member confirms the homes of volumes, and votes on replacing them. The next home collects those votes.

use std::time::Duration;

use starling_gossip::Member;
use starling_sorted::SortedMap;
use starling_wire::jobs::JobMessage;
use starling_wire::quorum::{
    HomeClaim, MAX_CLAIMS, MAX_USAGE_BYTES, PANEL_SIZE, Panel, QuorumMessage,
};
use starling_wire::{NodeId, Time, VolumeHome};

use super::Manager;
use crate::members::{DISCOVERY_TIME, disk_hangs};
use crate::saved::volumes as rows;
use crate::volumes::quorum::{Poll, Voters};

/// How long a vote counts. The voter confirms the old home only after twice that time.
const VOTE_TTL: Duration = Duration::from_secs(2);
/// Minimum interval between two requests for votes.
const REQUEST_INTERVAL: Duration = Duration::from_millis(500);
/// Time after which a poll ends unless the job's owner repeats its request.
const POLL_TTL: Duration = Duration::from_secs(5);

/// How long the confirmation of a creation counts. The member admits another creator a little later.
pub(super) const CREATION_TTL: Duration = Duration::from_secs(3);
/// Maximum number of concurrent creations.
const MAX_CREATORS: usize = 1_024;

impl Manager<'_> {
    pub(crate) fn quorum_message(&mut self, from: NodeId, message: QuorumMessage) {
        match message {
            QuorumMessage::Confirm(sent, claims) => {
                let claims = claims.into_iter().take(MAX_CLAIMS);
                let confirmed: Vec<_> = claims.filter_map(|it| self.confirm(from, it)).collect();
                if !confirmed.is_empty() {
                    self.ctx
                        .send(from, QuorumMessage::Confirmed(sent, confirmed).into());
                }
            }
            QuorumMessage::Confirmed(sent, volumes) => self.on_confirmed(from, sent, &volumes),
            QuorumMessage::Poll(sent, home) => {
                if self.vote(from, &home) {
                    let grant = self.volumes.quorum.grants.get(&home.volume);
                    let panel = grant
                        .and_then(|it| it.panel.clone())
                        .filter(|it| Some(it.home) == home.node);
                    let vote = match panel {
                        Some(panel) => QuorumMessage::PanelVote(sent, home, panel),
                        None => QuorumMessage::Vote(sent, home),
                    };
                    self.ctx.send(from, vote.into());
                }
            }
            QuorumMessage::Vote(sent, home) => self.on_vote(from, sent, &home, None),
            QuorumMessage::PanelVote(sent, home, panel) => {
                self.on_vote(from, sent, &home, Some(panel))
            }
        }
    }

    fn on_vote(&mut self, from: NodeId, sent: Time, home: &VolumeHome, panel: Option<Panel>) {
        if let Some(poll) = self.volumes.quorum.polls.get_mut(&home.volume)
            && poll.home == *home
            && sent <= self.now
        {
            poll.votes.insert(from, sent);
            if let Some(panel) = panel.filter(|it| it.voters.len() <= PANEL_SIZE)
                && poll
                    .panel
                    .as_ref()
                    .is_none_or(|it| it.chosen < panel.chosen)
            {
                (poll.panel, poll.next_request) = (Some(panel), self.now);
            }
            self.volumes.next = Some(self.now);
        }
    }

    /// Sends the volume's home if it supersedes the one that a peer has named. Returns whether it does.
    fn correct_home(&mut self, peer: NodeId, named: &VolumeHome) -> bool {
        let own = self
            .volumes
            .confirmed(&named.volume)
            .filter(|it| it.replaces(named))
            .cloned();
        own.map(|it| self.ctx.send(peer, JobMessage::Volumes(vec![it])))
            .is_some()
    }

    fn confirm(&mut self, from: NodeId, claim: HomeClaim) -> Option<(String, u32)> {
        if self.correct_home(from, &claim.home) {
            return None;
        }
        let VolumeHome {
            volume, term, node, ..
        } = claim.home;
        if node.is_none() {
            return (!claim.is_exclusive || self.admit_creator(from, &volume, term))
                .then_some((volume, term));
        }
        self.volumes
            .get(&volume)
            .filter(|it| (it.term, it.node) == (term, Some(from)))?;
        if self.volumes.newest_taken(&volume) > claim.taken {
            let copies = self.volumes.copies_of(&volume).cloned().collect();
            self.ctx.send(from, JobMessage::VolumeCopies(copies));
            return None;
        }
        let own = self
            .volumes
            .copies
            .at(&volume, self.ctx.me)
            .filter(|it| it.is_kept() && it.taken < claim.taken);
        if let Some(copy) = own.filter(|_| claim.usages.is_some()) {
            // The home may replace it after this first confirmation, unless it has forked.
            self.ctx
                .send(from, JobMessage::VolumeCopies(vec![copy.clone()]));
        }
        let quorum = &mut self.volumes.quorum;
        if quorum
            .votes
            .get(&volume)
            .is_some_and(|it| it.0 == term && self.now.since(it.1) < VOTE_TTL * 2)
        {
            return None;
        }
        let grant = quorum.grants.entry(volume.clone()).or_default();
        let usages = claim
            .usages
            .filter(|it| it.len() <= MAX_USAGE_BYTES && *it != grant.usages);
        let panel = claim.panel.filter(|it| {
            it.home == from && it.voters.len() <= PANEL_SIZE && grant.panel.as_ref() != Some(it)
        });
        if usages.is_some() || panel.is_some() || grant.lease_ms != claim.lease_ms {
            grant.panel = panel.or_else(|| grant.panel.take());
            grant.usages = usages.unwrap_or_else(|| grant.usages.clone());
            grant.lease_ms = claim.lease_ms;
            self.ctx
                .fx
                .saves
                .push(rows::save_grant(&volume, Some(grant)));
        }
        grant.given = Some(self.now);
        Some((volume, term))
    }

    /// Lets one node at a time create a volume. Of two that wait for each other, the one with the greater ID proceeds.
    fn admit_creator(&mut self, from: NodeId, volume: &str, term: u32) -> bool {
        let (me, now, quorum) = (self.ctx.me, self.now, &mut self.volumes.quorum);
        quorum.creators.retain(|_, it| now < it.1);
        // A node that has just joined does not know the members that it cannot reach.
        let voters = Voters::on(me, None, self.ctx.members, self.gossip);
        let agrees = voters.is_majority(|it| it.state.is_live())
            && (from > me || !quorum.confirmations.contains_key(volume))
            && quorum
                .creator(volume, term, now)
                .map_or(quorum.creators.len() < MAX_CREATORS, |it| it == from);
        if agrees {
            quorum.creators.insert(
                (volume.to_owned(), term),
                (from, now + CREATION_TTL + CREATION_TTL / 3),
            );
        }
        agrees
    }

    fn vote(&mut self, from: NodeId, home: &VolumeHome) -> bool {
        let Some(node) = home.node.filter(|_| !self.correct_home(from, home)) else {
            return false;
        };
        let (now, started) = (self.now, self.host.started());
        let is_gone = match self.gossip.state(&node) {
            Some(state) => !state.is_live() || disk_hangs(&node, self.gossip),
            None => now.since(started) >= DISCOVERY_TIME,
        };
        let grant = self.volumes.quorum.grants.get(&home.volume);
        let is_bound = grant.is_some_and(|it| {
            now.since(it.given.unwrap_or(started)) < Duration::from_millis(it.lease_ms)
        }) || (self.ctx.members.saw_shutdown(&node)
            && grant.is_none_or(|it| it.lease_ms > 0));
        // The candidate may know fewer members, if it has joined during a partition.
        let voters = Voters::on(node, None, self.ctx.members, self.gossip);
        let agrees = is_gone
            && (voters.need_panel() || voters.live() >= voters.majority())
            && !is_bound
            && self.volumes.get(&home.volume).is_some();
        if agrees {
            self.volumes
                .quorum
                .votes
                .insert(home.volume.clone(), (home.term, now));
        }
        agrees
    }

    /// Begins or continues to collect votes against a home. Returns whether a majority has voted at `since` or later.
    pub(super) fn is_outvoted(&mut self, home: &VolumeHome, since: Time) -> bool {
        let (Some(node), now) = (home.node, self.now) else {
            return false;
        };

        let polls = &mut self.volumes.quorum.polls;
        let poll = polls
            .remove(&home.volume)
            .filter(|it| it.home == *home && now < it.expires);
        let mut poll = poll.unwrap_or_else(|| Poll {
            home: home.clone(),
            votes: SortedMap::new(),
            panel: None,
            next_request: now,
            expires: now + POLL_TTL,
        });
        let mut voters = Voters::on(node, poll.panel.as_ref(), self.ctx.members, self.gossip);
        let is_holder = |it: &Member<'_>| self.volumes.has_copy(&home.volume, it.node);
        let has_voted = |it: &Member<'_>| poll.votes.contains_key(&it.node);
        if poll.panel.is_none()
            && voters.need_panel()
            && !voters
                .others
                .iter()
                .any(|it| is_holder(it) && has_voted(it))
        {
            // Every holder knows whether the home has a panel.
            voters.others.retain(is_holder);
        } else if voters.have_voted(&poll.votes, since.max(now - VOTE_TTL)) {
            return true;
        }
        if poll.next_request <= now {
            poll.next_request = now + REQUEST_INTERVAL;
            for voter in voters.others.iter().filter(|voter| Voters::can_ask(voter)) {
                self.split()
                    .2
                    .send(voter.node, QuorumMessage::Poll(now, home.clone()).into());
            }
        }
        self.volumes.quorum.polls.insert(home.volume.clone(), poll);
        false
    }

    /// A volume has another home. If that is this node, it continues with the policies of the previous one.
    pub(super) fn end_grant(&mut self, home: &VolumeHome) {
        let (name, saves) = (&home.volume, &mut self.ctx.fx.saves);
        self.volumes.quorum.votes.remove(name);
        if home.node.is_none_or(|it| it == self.ctx.me)
            && let Some(grant) = self.volumes.quorum.grants.remove(name)
        {
            saves.push(rows::save_grant(name, None));
            if home.node.is_some() {
                self.volumes.local.adopt_usages(&grant.usages, saves);
            }
        }
    }
}
