//! The membership log in the engine: commands, storage and synchronisation.
//!
//! The signer pushes a new entry to its linked peers. Two nodes also compare checksums when they connect, and at an
//! interval. A peer that is not a member may only present entries, and its link is closed unless they admit it.

mod upkeep;

use std::sync::Arc;
use std::time::Duration;

use rand::seq::IteratorRandom;
use starling_gossip::MemberState;
use starling_sorted::SortedMap;
use starling_wire::jobs::JobMessage;
use starling_wire::trust::{Action, EntryHash, InviteProof, NodeRole, SignedEntry, TrustMessage};
use starling_wire::{Message, NodeId, Time, encode_frame};

use super::Engine;
use crate::effect::{Effect, Effects};
use crate::saved::{self, Saved, SavedError};
use crate::table::gossip_targets;
use crate::trust::{Log, Mode, Roster, Suspension, TrustCommand, TrustError, reinstates};
use upkeep::Upkeep;

/// Time in which a peer that is not a member must present its admission.
const STRANGER_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of links to peers that are not members.
const MAX_STRANGERS: usize = 64;
/// Maximum size of the entries in one message, in bytes.
const MAX_BATCH: usize = 48 * 1024;
/// Number of peers to which entries from another node are forwarded, unless the entries end a permission.
const FANOUT: usize = 3;
/// Maximum length of a node's name in an entry, in characters.
const MAX_NAME: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Trust {
    log: Log,
    /// Linked peers that are not members, and when their links are closed.
    strangers: SortedMap<NodeId, Time>,
    /// The peer that was last found to have another log.
    dissenter: Option<NodeId>,
    upkeep: Upkeep,
}

impl Trust {
    pub(super) fn next_deadline(&self) -> Option<Time> {
        let strangers = self.strangers.values().copied();
        strangers.chain(self.upkeep.next_deadline()).min()
    }

    pub(super) fn on_link_down(&mut self, peer: &NodeId) {
        self.strangers.remove(peer);
        self.upkeep.on_link_down(peer);
    }

    fn request(&self, start: u32, is_final: bool) -> TrustMessage {
        TrustMessage::Have {
            known: self.log.known(),
            start,
            is_final,
        }
    }

    /// Whether this log would lose nothing if another replaced it.
    fn is_replaceable(&self) -> bool {
        self.log.len() <= 1 && self.log.roster().mode() != Mode::Locked
    }
}

fn send(to: NodeId, message: TrustMessage, fx: &mut Effects) {
    let message = Message::Jobs(JobMessage::Trust(Box::new(message)));
    fx.now.push(Effect::Send {
        to,
        urgent: true,
        bytes: encode_frame(&message),
    });
}

impl Engine {
    /// The members and their rights. The pointer changes only when the roster does.
    pub const fn roster(&self) -> &Arc<Roster> {
        self.gossip.roster()
    }

    /// The membership log.
    pub const fn trust_log(&self) -> &Log {
        &self.trust.log
    }

    /// The wall-clock time by which tokens and credentials expire: that of most admins, or else this node's.
    pub fn cluster_time(&self, now: Time) -> Time {
        self.gossip.admins_date(now, self.trust.log.date())
    }

    /// Loads the log. This precedes everything that consults the roster.
    pub(super) fn restore_trust(
        &mut self,
        saved: &Saved,
        now: Time,
        fx: &mut Effects,
    ) -> Result<(), SavedError> {
        self.trust.log = saved.trust_log(self.gossip.signer())?;
        self.trust.upkeep = Upkeep::restored(&self.trust.log, now);
        if !self.trust.log.is_empty() {
            let roster = Arc::clone(self.trust.log.roster());
            self.with_gossip(now, fx, |g, out| g.set_roster(now, roster, out));
        }
        Ok(())
    }

    pub(super) fn trust_command(
        &mut self,
        command: TrustCommand,
        now: Time,
        fx: &mut Effects,
    ) -> Result<(), TrustError> {
        let (date, stored) = (self.cluster_time(now), self.trust.log.len());
        let action = match &command {
            TrustCommand::Append(action) => Some(action.clone()),
            TrustCommand::Admit { proof, name } => self.admission(proof, name, date)?,
            TrustCommand::Redeem(proof) => self.redemption(proof, date)?,
            TrustCommand::Merge(_) if stored == 0 => return Err(TrustError::NoLog),
            TrustCommand::Adopt(_) | TrustCommand::Merge(_) => None,
        };
        let error = match (action, command) {
            (Some(action), _) => self.append_entry(action, date).err(),
            (_, TrustCommand::Adopt(entries) | TrustCommand::Merge(entries)) => {
                self.trust.log.merge(&entries, self.gossip.signer()).error
            }
            _ => None,
        };
        self.log_changed(stored, None, now, fx);
        error.map_or(Ok(()), Err)
    }

    /// Signs an entry with this node's key.
    fn append_entry(&mut self, action: Action, date: Time) -> Result<(), TrustError> {
        let me = self.gossip.me();
        let demoted = match &action {
            Action::Grant { node, role, .. } if *role != NodeRole::Admin => {
                Some(*node).filter(|node| self.roster().is_admin(node))
            }
            _ => None,
        };
        if demoted == Some(me) {
            self.check_other_admin()?;
        }
        // A worker must not be able to take the name of a member that joined without a token. Users show their issuer's.
        if matches!(
            action,
            Action::Admit { .. } | Action::Grant { .. } | Action::Credential(_)
        ) {
            self.record_names(date);
        }
        self.trust.log.append(self.gossip.signer(), date, action)?;
        if let Some(node) = demoted.filter(|node| *node != me) {
            let is_unreachable = !self.is_reachable(&node);
            self.trust.log.set_awaited(node, is_unreachable);
        }
        Ok(())
    }

    fn is_reachable(&self, node: &NodeId) -> bool {
        let gossip = &self.gossip;
        let links_on_demand = gossip.member_count() > self.config.gossip.link_limit;
        gossip.state(node) == Some(MemberState::Alive)
            && (gossip.is_linked(node) || links_on_demand && gossip.has_route(node))
    }

    /// Checks that the cluster can be changed without this node.
    fn check_other_admin(&self) -> Result<(), TrustError> {
        let (me, roster) = (self.gossip.me(), self.roster());
        let members = roster.members().keys();
        let admins = members.filter(|it| **it != me && roster.is_admin(it));
        let mut admins = admins.filter(|it| !self.gossip.is_removed(it)).peekable();
        if admins.peek().is_none() {
            return Err(TrustError::LastAdmin(me));
        }
        match admins.any(|it| self.is_reachable(it)) {
            true => Ok(()),
            false => Err(TrustError::NoOtherAdmin),
        }
    }

    fn verify_proof(&self, proof: &InviteProof) -> Result<(), TrustError> {
        let genesis = self.roster().genesis().ok_or(TrustError::NoLog)?;
        let is_valid = proof.verify(self.gossip.signer(), genesis);
        is_valid.then_some(()).ok_or(TrustError::UnknownToken)
    }

    /// The entry that admits a node, or `None` if it is a member already.
    fn admission(
        &self,
        proof: &InviteProof,
        name: &str,
        date: Time,
    ) -> Result<Option<Action>, TrustError> {
        self.verify_proof(proof)?;
        let (node, roster) = (NodeId(proof.subject.0), self.roster());
        if roster.is_expelled(&node) {
            return Err(TrustError::Expelled(node));
        }
        if roster.member(&node).is_some() {
            return Ok(None);
        }
        let suspension = roster.suspended().get(&node).map(|it| it.reason);
        if suspension == Some(Suspension::Removed) {
            return Err(TrustError::Suspended(node));
        }
        let state = roster.invites().get(&proof.invite);
        let state = state.ok_or(TrustError::UnknownToken)?;
        state.check(date)?;
        Ok(Some(Action::Admit {
            node,
            name: name.chars().take(MAX_NAME).collect(),
            token: proof.invite,
            role: state.invite.role,
            labels: state.invite.labels.clone(),
        }))
    }

    /// The entry that binds a credential to a user's key, or `None` if it is bound to that key already.
    fn redemption(&self, proof: &InviteProof, date: Time) -> Result<Option<Action>, TrustError> {
        self.verify_proof(proof)?;
        let credentials = self.roster().credentials();
        let state = credentials.get(&proof.invite);
        let state = state.ok_or(TrustError::UnknownToken)?;
        if state.key == Some(proof.subject) && !state.is_revoked {
            return Ok(None);
        }
        state.check(date)?;
        if credentials.values().any(|it| it.key == Some(proof.subject)) {
            return Err(TrustError::Duplicate(proof.subject));
        }
        Ok(Some(Action::Redeem {
            credential: proof.invite,
            key: proof.subject,
        }))
    }

    /// Saves, spreads and applies the entries from position `stored` on, which came from a peer or from a command.
    fn log_changed(&mut self, stored: usize, from: Option<NodeId>, now: Time, fx: &mut Effects) {
        let log = &self.trust.log;
        if log.len() == stored {
            return;
        }
        let new = log.entries().enumerate().skip(stored);
        let new = new.map(|(at, entry)| saved::trust::save_entry(at, &entry.signed));
        fx.saves.extend(new);
        self.trust.upkeep.on_log_changed(log, now, fx);
        self.spread_entries(stored, from, fx);
        self.apply_roster(now, fx);
    }

    fn spread_entries(&mut self, stored: usize, from: Option<NodeId>, fx: &mut Effects) {
        let (log, before) = (&self.trust.log, self.gossip.roster());
        let roster = log.roster();
        let mut peers = gossip_targets(&self.gossip, None);
        // A node that stops its tasks when it is expelled leaves no duplicates behind.
        for peer in &peers {
            let expulsion = roster.expelled().get(peer);
            if let Some(entry) = expulsion.and_then(|it| log.get(&it.entry)) {
                let (entries, next) = (vec![entry.signed.clone()], None);
                send(*peer, TrustMessage::Entries { entries, next }, fx);
            }
        }
        peers.retain(|peer| roster.is_member(peer) && Some(*peer) != from);
        let mut members = before.members().iter();
        let ends_rights = roster.expelled().len() > before.expelled().len()
            || members.any(|(node, was)| roster.role(node) != Some(was.role));
        if from.is_some() && !ends_rights {
            peers = peers.into_iter().sample(&mut self.rng, FANOUT);
        }
        let (entries, _) = log.missing_from(&[], stored, MAX_BATCH);
        for peer in peers {
            if from.is_none() {
                let (entries, next) = (entries.clone(), None);
                send(peer, TrustMessage::Entries { entries, next }, fx);
            }
            send(peer, TrustMessage::Sum(log.sum()), fx);
        }
    }

    /// Passes the log's roster to gossip, and acts on the differences.
    fn apply_roster(&mut self, now: Time, fx: &mut Effects) {
        let (before, roster) = (self.roster(), self.trust.log.roster());
        if Arc::ptr_eq(before, roster) {
            return;
        }
        let (before, roster) = (Arc::clone(before), Arc::clone(roster));
        self.with_gossip(now, fx, |g, out| {
            g.set_roster(now, Arc::clone(&roster), out);
        });
        for (peer, _) in self.trust.strangers.clone() {
            if roster.is_member(&peer) || roster.is_expelled(&peer) {
                self.trust.strangers.remove(&peer);
                self.link_up(now, peer, fx);
            }
        }
        self.roster_changed(&before, now, fx);
    }

    /// Acts on a new roster. After a restart, `before` is that of the empty log.
    pub(super) fn roster_changed(&mut self, before: &Roster, now: Time, fx: &mut Effects) {
        let roster = Arc::clone(self.roster());
        for node in roster.expelled().keys().chain(roster.suspended().keys()) {
            let is_new =
                before.is_member(node) || before.is_expelled(node) != roster.is_expelled(node);
            if is_new && *node != self.gossip.me() {
                // Gossip reports no change for a node that is not in the view.
                let left = MemberState::Left;
                self.member_changed(now, *node, Some(left), left, fx);
            } else if is_new && roster.is_expelled(node) {
                tracing::error!("this node was expelled from the cluster, and stops its tasks");
                let (_, host, mut ctx) = self.split(now, fx);
                host.drain(true, Some(Duration::ZERO), &mut ctx);
                // The drain follows from the log, and must not outlast it if the node joins again.
                fx.saves.extend(saved::save_draining(false, None));
            }
        }
        self.renew_proofs(before, now, fx);
        if before.members() != roster.members() || before.isolated() != roster.isolated() {
            let (owner, _, mut ctx) = self.split(now, fx);
            owner.on_rights_changed(&mut ctx);
        }
    }

    /// Handles a new link. Returns whether the peer is a member.
    pub(super) fn admit_link(&mut self, peer: NodeId, now: Time, fx: &mut Effects) -> bool {
        let (trust, roster) = (&mut self.trust, self.gossip.roster());
        if !roster.is_member(&peer) {
            if roster.is_expelled(&peer) || trust.strangers.len() >= MAX_STRANGERS {
                fx.now.push(Effect::HangUp(peer));
            } else {
                trust
                    .strangers
                    .entry(peer)
                    .or_insert(now + STRANGER_TIMEOUT);
                send(peer, trust.request(0, true), fx);
            }
            return false;
        }
        if trust.log.is_awaited(&peer) {
            trust.upkeep.on_return(peer, now);
        }
        if roster.mode() == Mode::Locked {
            // The peer sends no record until it has this node's admission.
            send(peer, TrustMessage::Sum(trust.log.sum()), fx);
        }
        true
    }

    /// Runs the upkeep of the log, and closes the links of strangers that have presented no admission in time.
    pub(super) fn maintain_trust(&mut self, now: Time, fx: &mut Effects) {
        self.keep_log(now, fx);
        self.trust.strangers.retain(|peer, deadline| {
            if *deadline <= now {
                fx.now.push(Effect::HangUp(*peer));
            }
            *deadline > now
        });
    }

    pub(super) fn trust_message(
        &mut self,
        from: NodeId,
        message: TrustMessage,
        now: Time,
        fx: &mut Effects,
    ) {
        let is_member = self.roster().is_member(&from);
        if !is_member && !self.trust.strangers.contains_key(&from) {
            return;
        }
        match message {
            TrustMessage::Sum(sum) if sum != self.trust.log.sum() => {
                send(from, self.trust.request(0, !is_member), fx);
            }
            TrustMessage::Sum(_) if self.trust.dissenter == Some(from) => {
                self.note_other_log(None, now, fx);
            }
            TrustMessage::Have {
                known,
                start,
                is_final,
            } if is_member => self.on_have(from, &known, (start, is_final), now, fx),
            TrustMessage::Entries { entries, next } => {
                self.on_entries(from, &entries, now, fx);
                if let Some(next) = next.filter(|_| !self.roster().is_expelled(&from)) {
                    send(from, self.trust.request(next, true), fx);
                }
            }
            _ => {}
        }
    }

    fn on_have(
        &mut self,
        from: NodeId,
        known: &[EntryHash],
        (start, is_final): (u32, bool),
        now: Time,
        fx: &mut Effects,
    ) {
        let log = &self.trust.log;
        if !is_final && known.iter().any(|hash| log.get(hash).is_none()) {
            send(from, self.trust.request(0, true), fx);
        }
        if known.len() > 1 && !log.is_empty() && log.genesis() != Some(known[0]) {
            // Neither log can be merged into the other, unless the peer replaces this one.
            if !self.trust.is_replaceable() && self.roster().is_admin(&from) {
                self.note_other_log(Some((from, known[0])), now, fx);
            }
            return;
        }
        let (entries, next) = log.missing_from(known, start as usize, MAX_BATCH);
        if !entries.is_empty() {
            let next = next.and_then(|next| u32::try_from(next).ok());
            send(from, TrustMessage::Entries { entries, next }, fx);
        }
    }

    fn note_other_log(&mut self, other: Option<(NodeId, EntryHash)>, now: Time, fx: &mut Effects) {
        let (peer, genesis) = other.unzip();
        self.trust.dissenter = peer;
        self.trust.log.set_other_genesis(genesis);
        self.apply_roster(now, fx);
    }

    fn on_entries(&mut self, from: NodeId, entries: &[SignedEntry], now: Time, fx: &mut Effects) {
        let (log, signer) = (&self.trust.log, self.gossip.signer());
        let first = entries.first().map(SignedEntry::hash);
        if self.trust.is_replaceable() && first != log.genesis() {
            // If two nodes enable the log at once, a log with further entries wins, and then the lower hash.
            let mut other = Log::default();
            other.merge(entries, signer);
            let root = other.entries().next().map(|entry| &entry.action);
            let wins = matches!(root, Some(Action::Genesis { locked: false, .. }))
                && (log.is_empty() || other.len() > 1 || first < log.genesis());
            if wins {
                self.trust.log = other;
                return self.log_changed(0, Some(from), now, fx);
            }
        }
        let stored = log.len();
        if stored == 0 {
            return;
        }
        let before = (!self.roster().is_member(&from)).then(|| log.clone());
        if let Some(error) = self.trust.log.merge(entries, signer).error {
            tracing::debug!(?from, %error, "membership log entry refused");
        }
        match before.filter(|it| reinstates(it.roster(), self.trust.log.roster())) {
            Some(before) => self.trust.log = before,
            None => self.log_changed(stored, Some(from), now, fx),
        }
    }
}
