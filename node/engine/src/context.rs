//! The context that the engine's parts share while they handle an input: time, configuration, the gossip view and the
//! output effects.

#[cfg(test)]
pub(crate) mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use rand_chacha::ChaCha12Rng;
use starling_gossip::{Gossip, Member, MemberState};
use starling_placement::NodeFacts;
use starling_placement::plan::CachedNode;
use starling_wire::jobs::JobMessage;
use starling_wire::proofs::{JobFacts, JobProof};
use starling_wire::{Message, NodeId, Time, encode_frame};

use crate::config::{Config, SEEK_TIMEOUT};
use crate::effect::{Effect, Effects, Event};
use crate::groups::{FullScouts, Group};
use crate::knowledge::Knowledge;
use crate::members::Members;
use crate::projects::Projects;
use crate::proofs::Proofs;
use crate::proofs::transport::frames;
use crate::volumes::Volumes;

/// The shared state that a handler may access.
pub(crate) struct Ctx<'a, V = &'a Volumes> {
    pub(crate) now: Time,
    pub(crate) me: NodeId,
    pub(crate) config: &'a Config,
    pub(crate) gossip: &'a Gossip,
    pub(crate) members: &'a Members,
    pub(crate) knowledge: &'a Knowledge,
    pub(crate) group: &'a Group,
    pub(crate) full_scouts: &'a FullScouts,
    /// `()` for the part that changes them.
    pub(crate) volumes: V,
    pub(crate) projects: &'a Projects,
    pub(crate) proofs: &'a mut Proofs,
    pub(crate) rng: &'a mut ChaCha12Rng,
    pub(crate) fx: &'a mut Effects,
    /// Messages from this node to itself.
    pub(crate) local: &'a mut VecDeque<JobMessage>,
    /// Peers that were sent to without a connection.
    pub(crate) unlinked: &'a mut Vec<NodeId>,
}

/// Borrows a [`Ctx`] from the fields of `$state` that have the same names.
macro_rules! context {
    ($state:expr, $now:expr, $fx:expr, $volumes:expr) => {
        $crate::context::Ctx {
            now: $now,
            me: $state.gossip.me(),
            config: &$state.config,
            gossip: &$state.gossip,
            members: &$state.members,
            knowledge: &$state.knowledge,
            group: &$state.group,
            full_scouts: &$state.full_scouts,
            projects: &$state.projects,
            proofs: &mut $state.proofs,
            rng: &mut $state.rng,
            local: &mut $state.local,
            unlinked: &mut $state.unlinked,
            volumes: $volumes,
            fx: $fx,
        }
    };
}
pub(crate) use context;

impl<V> Ctx<'_, V> {
    pub(crate) fn with_volumes<'b>(&'b mut self, volumes: &'b Volumes) -> Ctx<'b> {
        context!(self, self.now, self.fx, volumes)
    }

    /// Sends a message immediately. Messages to this node bypass the network.
    pub(crate) fn send(&mut self, to: NodeId, message: JobMessage) {
        self.send_with(to, message, Vec::new());
    }

    /// Sends a message with these proofs. A worker adds its own for the jobs that the message names.
    pub(crate) fn send_with(&mut self, to: NodeId, message: JobMessage, mut proofs: Vec<JobProof>) {
        if to == self.me {
            return self.local.push_back(message);
        }
        if !self.gossip.is_linked(&to) {
            self.unlinked.push(to);
        }
        if !self.is_admin(&self.me) {
            self.proofs.attach(&message, &mut proofs, self.gossip);
        }
        let send = |bytes| Effect::Send {
            to,
            urgent: true,
            bytes,
        };
        if proofs.is_empty() {
            let bytes = encode_frame(&Message::Jobs(message));
            self.fx.now.push(send(bytes));
        } else {
            let frames = frames(message, proofs);
            self.fx.now.extend(frames.into_iter().map(send));
        }
    }

    /// Sends a message that only the owner of a job with matching facts may send.
    pub(crate) fn send_as_owner(
        &mut self,
        to: NodeId,
        message: JobMessage,
        matches: impl Fn(&JobFacts) -> bool,
    ) {
        let proofs = match self.is_admin(&self.me) {
            true => Vec::new(),
            false => self.proofs.select(self.gossip, matches),
        };
        self.send_with(to, message, proofs);
    }

    /// Whether a node is an admin. With a shared secret every node is.
    pub(crate) fn is_admin(&self, node: &NodeId) -> bool {
        self.gossip.roster().is_admin(node)
    }

    /// Sends a message once the earlier saves are durable.
    pub(crate) fn send_after(&mut self, to: NodeId, message: JobMessage) {
        if to != self.me && !self.gossip.is_linked(&to) {
            self.unlinked.push(to);
        }
        let bytes = encode_frame(&Message::Jobs(message));
        self.fx.after.push(Effect::Send {
            to,
            urgent: true,
            bytes,
        });
    }

    /// Publishes an event.
    pub(crate) fn event(&mut self, event: Event) {
        self.fx.now.push(Effect::Event(event));
    }

    /// Whether a node is a live member.
    pub(crate) fn is_alive(&self, node: &NodeId) -> bool {
        self.gossip.state(node).is_some_and(MemberState::is_live)
    }

    /// Up to `count` other live members. Successive turns reach all of them.
    pub(crate) fn members_in_turn(&self, count: usize, turn: u32) -> Vec<NodeId> {
        let members = self.gossip.members().filter(|member| {
            member.node != self.me && member.state.is_live() && member.fixed.is_some()
        });
        let mut nodes: Vec<NodeId> = members.map(|member| member.node).collect();
        let first = (turn as usize).wrapping_mul(count) % nodes.len().max(1);
        nodes.rotate_left(first);
        nodes.truncate(count);
        nodes
    }

    /// Omits the nodes behind a metered link in most turns of a periodic message.
    pub(crate) fn spare_metered(&self, mut nodes: Vec<NodeId>, turn: u32) -> Vec<NodeId> {
        /// It is prime, so that all members get their turn.
        const METERED_PERIOD: u32 = 31;
        if !turn.is_multiple_of(METERED_PERIOD) {
            nodes.retain(|node| !self.gossip.is_metered(&self.me) && !self.gossip.is_metered(node));
        }
        nodes
    }

    /// When a wait for replies ends, which on a LAN takes `timeout`.
    pub(crate) fn reply_deadline(&self, timeout: Duration) -> Time {
        self.now + timeout + self.gossip.longest_round_trip()
    }

    /// Whether the view has the whole record of a node.
    pub(crate) fn has_record(&self, node: &NodeId) -> bool {
        let member = self.gossip.member(node);
        member.is_some_and(|member| member.fixed.is_some())
    }

    /// How long to search for a node that is not in the view before it counts as gone.
    pub(crate) fn search_timeout(&self) -> Duration {
        if self.gossip.is_alone() {
            Duration::ZERO
        } else if self.gossip.sees_all() {
            self.config.recovery / 2
        } else {
            SEEK_TIMEOUT
        }
    }
}

/// Converts members to placement candidates, if they are alive and reachable and their records are complete.
pub(crate) fn as_candidate<'a>(
    gossip: &'a Gossip,
) -> impl Fn(Member<'a>) -> Option<CachedNode<'a, NodeId>> + Copy {
    |member| as_cached_node(member).filter(|known| gossip.has_route(&known.node))
}

/// Like [`as_candidate`], but also for a member that this node has no route to.
pub(crate) fn as_cached_node(member: Member<'_>) -> Option<CachedNode<'_, NodeId>> {
    let fixed = member
        .fixed
        .filter(|_| member.state == MemberState::Alive)?;
    Some(CachedNode {
        node: member.node,
        facts: NodeFacts {
            capacity: fixed.capacity,
            labels: &fixed.labels,
            platform: &fixed.platform,
        },
        load: member.load,
        age: member.age,
    })
}
