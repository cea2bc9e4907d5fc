//! A context for the tests of one part, without an engine.

use rand::SeedableRng;
use starling_gossip::Output;
use starling_wire::{Ed25519, NodeStatic, PROTOCOL, decode_frame};

use super::*;

/// The state of a node that is linked to one live peer.
pub(crate) struct Shared {
    pub(crate) peer: NodeId,
    pub(crate) config: Config,
    pub(crate) gossip: Gossip,
    pub(crate) knowledge: Knowledge,
    pub(crate) members: Members,
    pub(crate) group: Group,
    pub(crate) full_scouts: FullScouts,
    pub(crate) volumes: Volumes,
    pub(crate) projects: Projects,
    pub(crate) proofs: Proofs,
    pub(crate) rng: ChaCha12Rng,
    pub(crate) fx: Effects,
    pub(crate) local: VecDeque<JobMessage>,
    pub(crate) unlinked: Vec<NodeId>,
}

fn node(key: u8) -> Gossip {
    let fixed = NodeStatic {
        name: format!("n{key}"),
        protocol: PROTOCOL,
        ..NodeStatic::default()
    };
    let (signer, rng) = (
        Ed25519::from_seed(&[key; 32]),
        ChaCha12Rng::seed_from_u64(0),
    );
    Gossip::new(
        Config::default().gossip,
        Box::new(signer),
        1,
        fixed,
        Vec::new(),
        rng,
        Time::ZERO,
    )
}

impl Shared {
    pub(crate) fn new() -> Self {
        let mut nodes = [1, 2].map(node);
        let ids = nodes.each_ref().map(Gossip::me);
        let mut sent = [Vec::new(), Vec::new()];
        for at in [0, 1] {
            nodes[at].link_up(Time::ZERO, ids[1 - at], &mut sent[at]);
        }
        for step in 0..40 {
            let (at, now) = (step as usize % 2, Time(step * 25_000));
            for output in std::mem::take(&mut sent[1 - at]) {
                if let Output::Send { frame, .. } = output
                    && let Ok(Message::Gossip(message)) = decode_frame(&frame)
                {
                    nodes[at].handle(now, ids[1 - at], message, frame.len(), &mut sent[at]);
                }
            }
            nodes[at].tick(now, &mut sent[at]);
        }
        let [gossip, _] = nodes;
        assert!(gossip.member(&ids[1]).and_then(as_cached_node).is_some());
        Self {
            peer: ids[1],
            config: Config::default(),
            gossip,
            knowledge: Knowledge::default(),
            members: Members::default(),
            group: Group::default(),
            full_scouts: FullScouts::default(),
            volumes: Volumes::default(),
            projects: Projects::default(),
            proofs: Proofs::default(),
            rng: ChaCha12Rng::seed_from_u64(0),
            fx: Effects::default(),
            local: VecDeque::new(),
            unlinked: Vec::new(),
        }
    }

    pub(crate) fn ctx(&mut self, now: Time) -> Ctx<'_> {
        context!(self, now, &mut self.fx, &self.volumes)
    }
}
