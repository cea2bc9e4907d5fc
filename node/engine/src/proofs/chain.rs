//! Signing and verifying chains of delegations.

use starling_gossip::Gossip;
use starling_gossip::trust::Roster;
use starling_sorted::SortedSet;
use starling_wire::proofs::{Delegation, Fingerprint, JobProof};
use starling_wire::replicas::MAX_OWNERS;
use starling_wire::{JobId, NodeId, Signature};

use super::facts::MAX_VOLUMES;
use crate::schedule::run_id;

/// Maximum number of delegations to owners in one chain. One to a host may follow.
pub(super) const MAX_CHAIN: usize = 8;
/// Maximum number of signatures that are remembered as valid.
const MAX_CACHED: usize = 16_384;

/// The job that a proof is about.
pub(crate) fn job_of(proof: &JobProof) -> JobId {
    proof.run.as_ref().map_or(proof.facts.job, run_id)
}

/// The position of the first delegation that makes `node` an owner.
pub(crate) fn owner_link(proof: &JobProof, node: &NodeId) -> Option<usize> {
    let mut chain = proof.chain.iter();
    chain.position(|link| !link.is_host && link.nodes.contains(node))
}

/// Whether a proof names `node` as an owner or a host.
pub(crate) fn names(proof: &JobProof, node: &NodeId) -> bool {
    proof.chain.iter().any(|link| link.nodes.contains(node))
}

/// Whether a proof is within its bounds, and each later signer is an owner by an earlier delegation.
pub(super) fn is_well_formed(proof: &JobProof) -> bool {
    let (facts, job) = (&proof.facts, job_of(proof));
    let is_linked = |(at, link): (usize, &Delegation)| {
        link.nodes.len() <= MAX_OWNERS
            && (link.job == facts.job || link.job == job)
            && (at < MAX_CHAIN || link.is_host)
            && (at == 0 || owner_link(proof, &link.signer).is_some_and(|named| named < at))
    };
    (1..=MAX_CHAIN + 1).contains(&proof.chain.len())
        && facts.volumes.len() <= MAX_VOLUMES
        && (proof.run).is_none_or(|run| run.job == facts.job && facts.runs.is_some())
        && proof.chain.iter().enumerate().all(is_linked)
}

/// Whether the first signer is an admin, and the others are members.
pub(crate) fn is_current(proof: &JobProof, roster: &Roster) -> bool {
    is_current_except(proof, roster, |_| false)
}

/// Like [`is_current`], but the signers that are `excused` may have been expelled or demoted.
pub(crate) fn is_current_except(
    proof: &JobProof,
    roster: &Roster,
    excused: impl Fn(&NodeId) -> bool,
) -> bool {
    let mut signers = proof.chain.iter().map(|link| &link.signer);
    // Before the lock any key that is not listed counts as an admin, also one that a worker has made up.
    let is_listed = |node| roster.member(node).is_some() && roster.is_admin(node);
    let is_admin = |node| is_listed(node) || (roster.was_admin(node) && excused(node));
    signers.next().is_some_and(is_admin) && signers.all(|it| roster.is_member(it) || excused(it))
}

/// Appends this node's delegation to a chain.
pub(super) fn extend(
    mut proof: JobProof,
    nodes: Vec<NodeId>,
    is_host: bool,
    gossip: &Gossip,
) -> JobProof {
    let mut link = Delegation {
        signer: gossip.me(),
        job: job_of(&proof),
        nodes,
        is_host,
        signature: Signature([0; 64]),
    };
    let bytes = link.signed_bytes(&proof.facts, gossip.roster().genesis());
    link.signature = gossip.signer().sign(&bytes);
    proof.chain.push(link);
    proof
}

/// Verifies signatures, and remembers the valid ones.
#[derive(Debug, Default)]
pub(crate) struct Verifier {
    valid: SortedSet<Fingerprint>,
}

impl Verifier {
    /// Whether all signatures of a proof are genuine. The roles of the signers are not checked.
    pub(crate) fn is_genuine(&mut self, proof: &JobProof, gossip: &Gossip) -> bool {
        proof.chain.iter().all(|link| {
            let bytes = link.signed_bytes(&proof.facts, gossip.roster().genesis());
            let key = Fingerprint::of(&[&link.signature.0, bytes.as_slice()].concat());
            if self.valid.contains(&key) {
                return true;
            }
            let is_valid = (gossip.signer()).verify(&link.signer, &bytes, &link.signature);
            if is_valid {
                if self.valid.len() >= MAX_CACHED {
                    self.valid.pop_first();
                }
                self.valid.insert(key);
            }
            is_valid
        })
    }
}
