//! Sending proofs with job messages, and collecting them on arrival.

use starling_sorted::SortedMap;
use starling_wire::jobs::JobMessage;
use starling_wire::proofs::{JobProof, Proven};
use starling_wire::replicas::MAX_REPLICAS_PER_MESSAGE;
use starling_wire::{JobId, MAX_FRAME, Message, NodeId, encode_frame};

use super::chain::{is_well_formed, job_of};

/// Number of proofs of the maximum size that fit into one frame.
const PROOFS_PER_FRAME: usize = 16;
/// Maximum number of peers whose proofs wait for their message.
const MAX_PEERS: usize = 8;

/// The proofs that came with one message, by job. They are well-formed, but not verified.
pub(crate) type Presented = SortedMap<JobId, JobProof>;

/// The frames of a message with proofs. Proofs that do not fit precede the message.
pub(crate) fn frames(message: JobMessage, proofs: Vec<JobProof>) -> Vec<Vec<u8>> {
    let frame = |proofs: &[JobProof], message| {
        let proofs = proofs.to_vec();
        encode_frame(&Message::Proven(Proven { proofs, message }))
    };
    let whole = frame(&proofs, Some(message.clone()));
    if whole.len() <= MAX_FRAME {
        return vec![whole];
    }
    let ahead = proofs.chunks(PROOFS_PER_FRAME).map(|it| frame(it, None));
    let last = encode_frame(&Message::Jobs(message));
    ahead.chain([last]).collect()
}

/// Proofs that have arrived ahead of their message.
#[derive(Debug, Default)]
pub(crate) struct Arrivals {
    peers: SortedMap<NodeId, Presented>,
}

impl Arrivals {
    /// Keeps proofs for the peer's next message.
    pub(crate) fn keep(&mut self, from: NodeId, proofs: Vec<JobProof>) {
        let all = self.take(from, proofs);
        if self.peers.len() >= MAX_PEERS {
            self.peers.pop_first();
        }
        self.peers.insert(from, all);
    }

    /// The proofs of a message: those that it carries, and those that preceded it.
    pub(crate) fn take(&mut self, from: NodeId, proofs: Vec<JobProof>) -> Presented {
        let mut all = self.peers.remove(&from).unwrap_or_default();
        for proof in proofs.into_iter().filter(is_well_formed) {
            if all.len() >= MAX_REPLICAS_PER_MESSAGE {
                all.pop_first();
            }
            all.insert(job_of(&proof), proof);
        }
        all
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use starling_wire::proofs::Delegation;
    use starling_wire::{Signature, StaticHash, decode_frame};

    use super::super::chain::MAX_CHAIN;
    use super::super::facts::{MAX_VOLUMES, facts_of};
    use super::*;
    use crate::testing::{A, B, ME, job};

    fn largest_proof(id: u64) -> JobProof {
        let mut facts = facts_of(&job(u64::MAX - id, 1));
        facts.volumes = vec![StaticHash([1; 16]); MAX_VOLUMES];
        let link = |at| Delegation {
            signer: A,
            job: facts.job,
            nodes: vec![ME, A, B],
            is_host: at == MAX_CHAIN,
            signature: Signature([7; 64]),
        };
        let (run, chain) = (None, (0..=MAX_CHAIN).map(link).collect());
        JobProof { facts, run, chain }
    }

    #[test]
    fn proofs_that_exceed_a_frame_arrive_with_their_message() {
        for count in [1, 40, MAX_REPLICAS_PER_MESSAGE] {
            let (mut arrivals, mut received) = (Arrivals::default(), Vec::new());
            let proofs = (0..).take(count).map(largest_proof).collect();
            for frame in frames(JobMessage::Pass, proofs) {
                match decode_frame(&frame).unwrap() {
                    Message::Proven(it) if it.message.is_none() => arrivals.keep(A, it.proofs),
                    Message::Proven(it) => received.push(arrivals.take(A, it.proofs).len()),
                    _ => received.push(arrivals.take(A, Vec::new()).len()),
                }
            }
            assert_eq!(received, [count]);
        }
    }

    #[test]
    fn chains_that_are_broken_or_too_long_are_dropped() {
        let is_dropped = |change: fn(&mut JobProof)| {
            let mut proof = largest_proof(0);
            change(&mut proof);
            Arrivals::default().take(A, vec![proof]).is_empty()
        };
        assert!(!is_dropped(|_| ()));
        assert!(is_dropped(|it| it.chain.clear()));
        assert!(is_dropped(|it| it.chain[MAX_CHAIN].is_host = false));
        assert!(is_dropped(|it| it.chain[1].signer = NodeId([99; 32])));
        assert!(is_dropped(|it| it.chain[1].job = JobId(5)));
        assert!(is_dropped(|it| it.chain[0].is_host = true));
    }
}
