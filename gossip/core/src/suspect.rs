//! SWIM's suspicion mechanism (Das et al. 2002), with Lifeguard's shorter timeout after independent confirmations
//! (Dadgar et al. 2018).
//!
//! There are two kinds of evidence. Silence requires the full timeout. A refused connection is almost proof, and
//! suffices if the port refuses again after a short grace period and has also refused another node. Any sign of life
//! clears a suspicion completely.

use std::time::Duration;

use starling_types::gossip::{Claim, Rumour};
use starling_types::{NodeId, Time};

use crate::config::{
    FIRST_DIAL_BACKOFF, MAX_BROADCAST_LINKS, REFUSED_GRACE, SUSPICION_ALONE, SUSPICION_CONFIRMED,
};
use crate::exchange::RETURN_PERIOD;
use crate::timeouts::is_metered;
use crate::timers::Timer;
use crate::view::MemberState;
use crate::{Gossip, Output};

/// Retry delay after a refused connection.
const REFUSED_RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long another node's confirmation remains valid.
const CONFIRMATION_TTL: Duration = Duration::from_secs(10);
/// How long an indirect ack overrides a refused connection, since the dialled address may be wrong.
const INDIRECT_ACK_TTL: Duration = Duration::from_secs(5);
/// Number of confirmations beyond which this node does not broadcast its own suspicion.
const SUFFICIENT_CONFIRMATIONS: usize = 2;

/// This node's own suspicion of a member.
#[derive(Debug)]
pub(crate) struct Suspicion {
    pub(crate) start: Time,
    /// When its port first refused.
    pub(crate) refused: Option<Time>,
    /// Whether the port still refused at the end of the grace period.
    again: bool,
}

impl Gossip {
    /// Suspects a member that did not respond, and broadcasts the suspicion.
    pub(crate) fn raise_suspicion(&mut self, now: Time, node: NodeId, out: &mut Vec<Output>) {
        if self.view.state(&node) != Some(MemberState::Alive) {
            return;
        }
        self.start_suspicion(now, node, out);
        if self.confirmations(now, &node).0 < SUFFICIENT_CONFIRMATIONS {
            self.broadcast(now, node, Claim::Silent);
        }
        if self.links.linked().len() > MAX_BROADCAST_LINKS {
            // Recipients of the rumour probe the suspect themselves, but with this many links not all peers receive it.
            self.send_ping_reqs(now, node, out);
        }
        self.sweep(now, out);
        self.evaluate(now, node, out);
    }

    /// The port of a member refused a connection.
    pub(crate) fn on_refused(&mut self, now: Time, node: NodeId, out: &mut Vec<Output>) {
        let Some(entry) = self.view.get(&node) else {
            return;
        };
        let vouched = entry.local.vouched;
        if !entry.state.is_live() || vouched.is_some_and(|at| now.since(at) < INDIRECT_ACK_TTL) {
            return;
        }
        if entry.state == MemberState::Alive {
            self.start_suspicion(now, node, out);
        }
        let grace = REFUSED_GRACE;
        let Some(suspicion) = self.detect.suspicions.get_mut(&node) else {
            return;
        };
        match suspicion.refused {
            Some(first) if now >= first + grace => suspicion.again = true,
            Some(_) => {}
            None => {
                suspicion.refused = Some(now);
                self.timers
                    .set(Timer::Refused(node), now + REFUSED_RETRY_DELAY.min(grace));
                if self.confirmations(now, &node).1 < SUFFICIENT_CONFIRMATIONS {
                    self.broadcast(now, node, Claim::Refused);
                }
            }
        }
        self.evaluate(now, node, out);
    }

    /// Retries a port that refused a connection.
    pub(crate) fn on_refused_timer(&mut self, now: Time, node: NodeId, out: &mut Vec<Output>) {
        let Some(suspicion) = self.detect.suspicions.get(&node) else {
            return;
        };
        let Some(first) = suspicion.refused else {
            return;
        };
        let end = first + REFUSED_GRACE;
        let next = if now < end {
            end
        } else {
            now + REFUSED_RETRY_DELAY
        };
        self.timers.set(Timer::Refused(node), next);
        self.dial_now(now, node, out);
    }

    /// Marks a suspect dead if its timeout has expired or its port keeps refusing. Otherwise sets the timer.
    pub(crate) fn evaluate(&mut self, now: Time, node: NodeId, out: &mut Vec<Output>) {
        let Some(suspicion) = self.detect.suspicions.get(&node) else {
            return;
        };
        let (confirmations, refused) = self.confirmations(now, &node);
        let timeout = if confirmations == 0 {
            SUSPICION_ALONE
        } else {
            SUSPICION_CONFIRMED
        };
        // Neither this node nor its suspects can confirm.
        let no_witnesses = self.view.live_len() <= 1 + self.detect.suspicions.len();
        let far = self.far_suspicion(&node, no_witnesses);
        let due = suspicion.start + self.health.scale(timeout).max(far);
        let refuses = suspicion.again && (refused > 0 || no_witnesses);
        if refuses || now >= due {
            self.declare_gone(now, node, MemberState::Dead, out);
            self.broadcast(now, node, Claim::Dead);
        } else {
            self.timers.set(Timer::Suspicion(node), due);
        }
    }

    /// Clears the suspicion of a member that has shown a sign of life.
    pub(crate) fn clear_suspicion(&mut self, now: Time, node: NodeId, out: &mut Vec<Output>) {
        self.counters.refutations += 1;
        self.cancel_detection(&node);
        self.rumours.settled(&node);
        self.move_to(now, node, MemberState::Alive, out);
        if self.detect.watch.contains(&node) {
            let due = now + self.silence(&node);
            self.timers.set(Timer::Watch(node), due);
        }
    }

    /// Marks a member as dead or left, on local evidence or because of a rumour.
    pub(crate) fn declare_gone(
        &mut self,
        now: Time,
        node: NodeId,
        state: MemberState,
        out: &mut Vec<Output>,
    ) {
        let suspicion = self.detect.suspicions.get(&node);
        if state == MemberState::Dead
            && suspicion.is_some_and(|it| it.refused.is_none())
            && let Some(link) = self.links.round_trip_mut(&node)
        {
            link.on_timed_out(now);
        }
        self.cancel_detection(&node);
        self.counters.deaths += u64::from(state == MemberState::Dead);
        self.move_to(now, node, state, out);
        self.hang_up(node, out);
        self.links.reset(&node);
        self.timers.cancel(Timer::Dial(node));
        let pause = FIRST_DIAL_BACKOFF;
        self.want(now, node, pause);
        if is_metered(&self.own.fixed) {
            self.timers.set_sooner(Timer::Exchange, now + RETURN_PERIOD);
        }
        let longest = self.view.gone().find(|gone| !self.is_pinned(gone));
        if let Some(longest) = longest.filter(|_| self.view.gone_len() > self.config.view_limit / 4)
        {
            self.forget(&longest);
        }
        self.reconsider(now);
    }

    /// Forgets the probes and suspicions of a node.
    pub(crate) fn cancel_detection(&mut self, node: &NodeId) {
        self.detect.pings.remove(node);
        self.detect.suspicions.remove(node);
        self.timers.cancel(Timer::Ping(*node));
        self.timers.cancel(Timer::Suspicion(*node));
        self.timers.cancel(Timer::Refused(*node));
    }

    /// Changes a member's state and outputs the change.
    pub(crate) fn move_to(
        &mut self,
        now: Time,
        node: NodeId,
        to: MemberState,
        out: &mut Vec<Output>,
    ) {
        let from = self.view.set_state(&node, to, now);
        if !to.is_live() && self.links.is_linked(&node) {
            self.links.strangers.insert(node);
        }
        if let Some(entry) = self.view.get(&node)
            && from != Some(to)
        {
            out.push(Output::Changed {
                node,
                from,
                to,
                incarnation: entry.record().incarnation,
            });
        }
    }

    /// Records another node's suspicion of a live member's current incarnation. Returns whether it is new.
    pub(crate) fn add_confirmation(&mut self, now: Time, rumour: &Rumour) -> bool {
        let Some(local) = self.view.local_mut(&rumour.node) else {
            return false;
        };
        let local = local.sparse_mut();
        let refused = rumour.claim == Claim::Refused;
        local
            .confirmations
            .retain(|held| now.since(held.at) < CONFIRMATION_TTL);
        if let Some(held) = local
            .confirmations
            .iter_mut()
            .find(|held| held.by == rumour.by)
        {
            let news = refused && !held.refused;
            held.refused |= refused;
            return news;
        }
        let has_space = local.confirmations.len() < 8;
        if has_space {
            local.confirmations.push(crate::view::Confirmation {
                by: rumour.by,
                refused,
                at: now,
            });
        }
        has_space
    }

    /// The number of valid confirmations for a member, and how many of them are due to a refused connection.
    fn confirmations(&self, now: Time, node: &NodeId) -> (usize, usize) {
        let held = self.view.get(node).and_then(|entry| entry.local.sparse());
        let present = held.into_iter().flat_map(|sparse| &sparse.confirmations);
        let present = present.filter(|confirmation| now.since(confirmation.at) < CONFIRMATION_TTL);
        present.fold((0, 0), |(all, refused), confirmation| {
            (all + 1, refused + usize::from(confirmation.refused))
        })
    }

    fn start_suspicion(&mut self, now: Time, node: NodeId, out: &mut Vec<Output>) {
        self.counters.suspicions += 1;
        let suspicion = Suspicion {
            start: now,
            refused: None,
            again: false,
        };
        self.detect.suspicions.insert(node, suspicion);
        self.move_to(now, node, MemberState::Suspect, out);
    }
}
