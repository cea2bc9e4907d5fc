//! One node's part in holding one address.

use core::net::IpAddr;
use std::time::Duration;

use starling_gossip::{LINK_LABEL, MemberState, WIRELESS};
use starling_placement::subnet::{can_hold, listed};
use starling_wire::ids::rendezvous;
use starling_wire::labels::INGRESS_ADDRESS;
use starling_wire::{NodeId, Time};

use super::{
    AddressAction, AddressChange, Claim, Interfaces, Lan, Link, Mac, Mark, Operation,
    RELOAD_LIFETIME, Readiness, STANDBY_LABEL, State, User,
};

/// Interval between a candidate's probes, and between a holder's first offers.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// Interval at which a holder renews and announces the address.
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// The kernel removes the address after this time, so a dead or frozen daemon cannot keep it.
pub const LIFETIME: Duration = Duration::from_secs(3);
/// Unanswered probes after which the first candidate takes the address. Each later rank waits for one more.
const MISSES: u32 = 4;
/// The same on Wi-Fi, which stalls for seconds.
const WIRELESS_MISSES: u32 = 20;
/// Later candidates share this rank, so that an outdated view costs little time.
const MAX_RANK: u32 = 2;
/// Number of offers after which every rank has had its turn.
const OFFERS: u32 = MAX_RANK + 2;
/// The duration of those offers.
pub(crate) const HANDOVER: Duration = PROBE_INTERVAL.saturating_mul(OFFERS);
/// A machine that answers for this long without a holder's announcement is foreign. It exceeds [`LIFETIME`].
const FOREIGN_AFTER: Duration = Duration::from_secs(5);
/// Unanswered probes, one per second, after which a foreign machine's address counts as free. It may only be rebooting.
const FOREIGN_MISSES: u32 = 300;
/// The same for the address of another service or cluster, which may be failing over.
const RIVAL_MISSES: u32 = 20;
/// Time for which an adopted address waits for the first readiness check of its task.
const ADOPTION_GRACE: Duration = Duration::from_secs(10);
/// Delay after a failed operation.
const RETRY_DELAY: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    Watching,
    Holding {
        renewed: Time,
    },
    /// Another machine has the address, until it has missed this many probes.
    InUse(Mac, u32),
}

#[derive(Debug)]
pub(super) struct Candidacy {
    address: IpAddr,
    user: User,
    tag: u32,
    readiness: Readiness,
    link: Result<Link, State>,
    phase: Phase,
    next: Time,
    /// The cause of the last failure, until the address is renewed or another node holds it.
    failure: Option<String>,
    /// The last other node that announced the address.
    peer: Option<Mac>,
    /// The first and the last of the recent claims that no holder accounts for.
    unexplained: Option<(Time, Time)>,
    is_probed: bool,
    is_answered: bool,
    misses: u32,
    /// Consecutive offers that this node has made as the holder, or heard as a candidate.
    offers: u32,
    /// Whether the holder has answered a rival since its last renewal.
    has_defended: bool,
    grace_until: Time,
}

impl Candidacy {
    pub(super) const fn new(
        address: IpAddr,
        user: User,
        tag: u32,
        readiness: Readiness,
        now: Time,
    ) -> Self {
        Self {
            address,
            user,
            tag,
            readiness,
            link: Err(State::NoSubnet),
            phase: Phase::Watching,
            next: now,
            failure: None,
            peer: None,
            unexplained: None,
            is_probed: false,
            is_answered: false,
            misses: 0,
            offers: 0,
            has_defended: false,
            grace_until: now,
        }
    }

    pub(super) const fn user(&self) -> &User {
        &self.user
    }

    pub(super) const fn holds(&self) -> bool {
        matches!(self.phase, Phase::Holding { .. })
    }

    pub(super) fn is_standby(&self) -> bool {
        self.readiness == Readiness::Ready && self.state() == State::Candidate
    }

    pub(super) const fn awaits_successor(&self) -> bool {
        self.holds() && self.offers < OFFERS
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.link.is_ok().then_some(self.next)
    }

    pub(super) fn state(&self) -> State {
        match (&self.link, &self.phase, &self.failure) {
            (Err(state), ..) => state.clone(),
            (_, Phase::InUse(mac, _), _) => State::InUse(*mac),
            (.., Some(cause)) => State::Failed(cause.clone()),
            (_, Phase::Holding { .. }, _) => State::Holder,
            _ if self.readiness <= Readiness::Unready => State::Unready,
            _ => State::Candidate,
        }
    }

    pub(super) fn attach(&mut self, interfaces: &Interfaces, lan: &mut Lan<'_>) {
        let link = interfaces.link_for(self.address, self.link.clone().ok());
        let index = |link: &Result<Link, State>| link.as_ref().ok().map(|it| it.index);
        if index(&link) != index(&self.link) {
            if link == Err(State::Configured) {
                // A release would delete the user's address.
                self.link = link.clone();
            }
            self.release("its network interface has changed", lan);
            (self.misses, self.is_probed, self.next) = (0, false, lan.now);
        }
        self.link = link;
    }

    /// Continues to hold an address that the previous daemon has left.
    pub(super) fn adopt(&mut self, lan: &Lan<'_>) {
        if self.link.is_ok() {
            self.phase = Phase::Holding { renewed: lan.now };
            if self.readiness == Readiness::Unready {
                self.grace_until = lan.now + ADOPTION_GRACE;
            }
        }
    }

    pub(super) fn set_readiness(&mut self, readiness: Readiness, lan: &mut Lan<'_>) {
        let before = std::mem::replace(&mut self.readiness, readiness);
        if before != readiness && self.holds() {
            (self.next, self.grace_until, self.offers) = (lan.now, lan.now, 0);
            if before <= Readiness::Unready && readiness > Readiness::Unready {
                self.forget_flows(lan);
            }
        }
    }

    pub(super) const fn on_probed(&mut self) {
        self.is_probed = true;
    }

    pub(super) fn on_failure(&mut self, cause: String, lan: &mut Lan<'_>) {
        if self.failure.as_ref() != Some(&cause) {
            self.report(
                AddressChange::Failed,
                "cannot hold",
                &format!(": {cause}"),
                lan,
            );
        }
        self.failure = Some(cause);
        self.release("", lan);
        self.next = lan.now + RETRY_DELAY;
    }

    pub(super) fn on_claim(
        &mut self,
        Claim { from, mark, .. }: Claim,
        is_warm: bool,
        lan: &mut Lan<'_>,
    ) {
        let Ok(link) = self.link else { return };
        (self.is_answered, self.misses) = (true, 0);
        let Some(mark) = mark else {
            return self.on_reply(from, lan);
        };
        self.unexplained = None;
        if self.holds() && (self.is_offering(lan.now), link.mac) < (mark.is_offer, from) {
            // Clients may have followed the other announcement.
            if !std::mem::replace(&mut self.has_defended, true) {
                self.renew(lan);
            }
            return;
        }
        if mark.tag != self.tag {
            return self.concede(from, RIVAL_MISSES, lan);
        }
        self.release("another node has it", lan);
        (self.phase, self.peer, self.failure) = (Phase::Watching, Some(from), None);
        self.offers = if mark.is_offer {
            self.offers.saturating_add(1)
        } else {
            0
        };
        if mark.is_offer && is_warm && self.is_standby() && self.offers > self.rank(lan) {
            self.take(lan);
        }
    }

    /// Handles a claim without a mark. A holder's kernel may reply through any of its interfaces, and without its daemon.
    fn on_reply(&mut self, from: Mac, lan: &mut Lan<'_>) {
        if self.peer == Some(from) && !self.holds() {
            self.unexplained = None;
            return;
        }
        let recent = self
            .unexplained
            .filter(|(_, last)| lan.now < *last + LIFETIME);
        let first = recent.map_or(lan.now, |(first, _)| first);
        self.unexplained = Some((first, lan.now));
        if first + FOREIGN_AFTER <= lan.now {
            // Until then it may be a holder whose daemon reloads, and whose announcements this node has missed.
            let is_certain = first + RELOAD_LIFETIME + LIFETIME <= lan.now;
            self.concede(from, if is_certain { FOREIGN_MISSES } else { 1 }, lan);
        }
    }

    fn concede(&mut self, to: Mac, misses: u32, lan: &mut Lan<'_>) {
        self.release("another machine has it", lan);
        let misses = match self.phase {
            Phase::InUse(_, known) => known.max(misses),
            _ => {
                self.report(
                    AddressChange::Failed,
                    "cannot take",
                    &format!(": the machine {to} uses it"),
                    lan,
                );
                misses
            }
        };
        (self.phase, self.peer) = (Phase::InUse(to, misses), None);
    }

    pub(super) fn tick(&mut self, lan: &mut Lan<'_>) {
        if self.next_deadline().is_none_or(|at| at > lan.now) {
            return;
        }
        let is_missed =
            std::mem::take(&mut self.is_probed) & !std::mem::take(&mut self.is_answered);
        self.misses = self.misses.saturating_add(is_missed.into());
        match self.phase {
            Phase::Holding { renewed } if renewed + LIFETIME < lan.now => {
                self.release("the daemon has stalled", lan)
            }
            Phase::Holding { .. }
                if self.readiness <= Readiness::Unready && self.offers >= OFFERS =>
            {
                self.release("it has no ready task", lan);
            }
            Phase::Holding { .. } => {
                (self.has_defended, self.failure) = (false, None);
                self.offers = self.offers.saturating_add(self.is_offering(lan.now).into());
                self.renew(lan);
            }
            Phase::InUse(_, misses) if self.misses >= misses => {
                (self.phase, self.misses) = (Phase::Watching, 1)
            }
            Phase::Watching if self.is_due(lan) => self.take(lan),
            _ => {}
        }
        let is_watching = self.phase == Phase::Watching;
        // A holder probes too, because a foreign machine may start without an announcement.
        self.run(
            Operation::Probe(self.peer.filter(|_| is_watching && self.misses == 0)),
            lan,
        );
        let is_urgent = matches!(self.phase, Phase::Watching | Phase::InUse(_, ..=MISSES))
            || (self.holds() && (1..=OFFERS).contains(&self.offers));
        self.next = lan.now
            + if is_urgent {
                PROBE_INTERVAL
            } else {
                RENEW_INTERVAL
            };
    }

    pub(super) fn exit(mut self, has_successor: bool, lan: &mut Lan<'_>) {
        let is_serving = self.readiness > Readiness::Unready || lan.now < self.grace_until;
        match self.phase {
            Phase::Holding { renewed }
                if has_successor && is_serving && lan.now <= renewed + LIFETIME =>
            {
                // Without a daemon, the node could not release the address after an offer.
                self.run(
                    Operation::Hold(
                        RELOAD_LIFETIME,
                        Mark {
                            tag: self.tag,
                            is_offer: false,
                        },
                    ),
                    lan,
                );
            }
            _ => self.release("the daemon is exiting", lan),
        }
    }

    /// Whether enough probes were unanswered for this node to take the address.
    fn is_due(&self, lan: &Lan<'_>) -> bool {
        if self.misses < MISSES || self.readiness <= Readiness::Unready {
            return false;
        }
        let mut all = lan
            .gossip
            .members()
            .filter_map(|it| Some(&it.fixed?.labels));
        let has_wireless = all.any(|labels| {
            labels.get(LINK_LABEL).is_some_and(|it| it == WIRELESS)
                && can_hold(labels, self.address)
                && (self.user != User::Ingress || labels.contains_key(INGRESS_ADDRESS))
        });
        let rank = if self.readiness == Readiness::Ready {
            self.rank(lan)
        } else {
            MAX_RANK + 1
        };
        self.misses
            >= rank
                + if has_wireless {
                    WIRELESS_MISSES
                } else {
                    MISSES
                }
    }

    /// The number of live candidates before this node. All addresses of a user have the same order.
    fn rank(&self, lan: &Lan<'_>) -> u32 {
        let weight = |node: NodeId| rendezvous(self.tag.into(), node.head());
        let (own, address) = (weight(lan.gossip.me()), self.address.to_string());
        let earlier = lan.gossip.members().filter(|it| {
            it.state == MemberState::Alive
                && weight(it.node) > own
                && it.fixed.is_some_and(|fixed| {
                    listed(&fixed.labels, STANDBY_LABEL).any(|it| it == address)
                })
        });
        earlier.take(MAX_RANK as usize).count() as u32
    }

    fn is_offering(&self, now: Time) -> bool {
        self.readiness != Readiness::Ready && self.grace_until <= now
    }

    fn mark(&self, now: Time) -> Mark {
        Mark {
            tag: self.tag,
            is_offer: self.is_offering(now),
        }
    }

    fn take(&mut self, lan: &mut Lan<'_>) {
        (self.offers, self.has_defended) = (0, false);
        self.renew(lan);
        if self.failure.is_none() {
            self.forget_flows(lan);
            self.report(AddressChange::Taken, "took", "", lan);
        }
    }

    fn renew(&mut self, lan: &mut Lan<'_>) {
        self.phase = Phase::Holding { renewed: lan.now };
        self.run(Operation::Hold(LIFETIME, self.mark(lan.now)), lan);
    }

    fn forget_flows(&self, lan: &mut Lan<'_>) {
        if self.user != User::Ingress {
            self.run(Operation::ForgetFlows, lan);
        }
    }

    /// Gives the address up, if this node holds it.
    fn release(&mut self, reason: &str, lan: &mut Lan<'_>) {
        if self.holds() {
            (self.phase, self.misses, self.offers) = (Phase::Watching, 0, 0);
            self.next = self.next.min(lan.now + PROBE_INTERVAL);
            self.run(Operation::Release, lan);
            if self.failure.is_none() {
                self.report(
                    AddressChange::Released,
                    "released",
                    &format!(": {reason}"),
                    lan,
                );
            }
        }
    }

    fn run(&self, operation: Operation, lan: &mut Lan<'_>) {
        if let Ok(link) = self.link {
            lan.actions
                .push(AddressAction::Run(self.address, link, operation));
        }
    }

    fn report(&self, change: AddressChange, verb: &str, rest: &str, lan: &mut Lan<'_>) {
        let (node, address, user) = (&lan.gossip.my_fixed().name, self.address, &self.user);
        lan.actions.push(AddressAction::Report(
            change,
            format!("{node} {verb} the address {address} of {user}{rest}"),
        ));
    }
}
