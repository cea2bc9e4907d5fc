//! Signed jobs. A link proves its peer's ID, and the roster has its role, so an admin needs no proof. A
//! worker proves that it owns or hosts a job with a chain of delegations that an admin has begun.

pub(crate) mod chain;
pub(crate) mod facts;
pub(crate) mod transport;

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_gossip::Gossip;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::declared::DeclaredMessage;
use starling_wire::jobs::JobMessage;
use starling_wire::proofs::{JobFacts, JobProof};
use starling_wire::sharing::SharingMessage;
use starling_wire::sizing::SizingMessage;
use starling_wire::{JobId, JobSpec, NodeId, RunOf, StaticHash, Time};

use crate::effect::Save;
use crate::job::Job;
use crate::saved;
use chain::{MAX_CHAIN, Verifier, extend, is_current, is_well_formed, job_of, names, owner_link};
use facts::{covers, facts_of, hash_of};
use transport::{Arrivals, Presented};

/// Interval at which audits repeat a host's proof, in case it was lost.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// Interval at which the proofs of deleted jobs are removed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of proofs that are selected by a name.
const MAX_SELECTED: usize = 64;

/// A host's evidence that an owner has placed a job on it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClaimProof {
    #[serde(rename = "j")]
    job: JobId,
    #[serde(rename = "s")]
    spec: Arc<JobSpec>,
    #[serde(rename = "p", default, skip_serializing_if = "Option::is_none")]
    proof: Option<JobProof>,
}

/// The reason why a [`ClaimProof`] was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProofError {
    /// The proof is missing or forged, or is about another node or spec.
    #[error("the node has no valid proof that job {0} was placed on it")]
    Invalid(JobId),
    /// A signer was expelled or demoted, or is not known here yet.
    #[error(
        "no current admin has signed job {0}; if this persists, submit it again on an admin node"
    )]
    Unsigned(JobId),
}

impl ClaimProof {
    /// The job.
    pub const fn job(&self) -> JobId {
        self.job
    }

    /// The nodes that were owners of the job when they signed.
    pub fn signers(&self) -> impl Iterator<Item = NodeId> {
        let links = self.proof.iter().flat_map(|proof| &proof.chain);
        links.map(|link| link.signer)
    }

    pub(crate) fn check(&self, host: NodeId, gossip: &Gossip) -> Result<Arc<JobSpec>, ProofError> {
        let roster = gossip.roster();
        if roster.is_admin(&host) {
            return Ok(Arc::clone(&self.spec));
        }
        let proof = self.proof.as_ref().filter(|proof| {
            roster.is_member(&host)
                && is_well_formed(proof)
                && job_of(proof) == self.job
                && names(proof, &host)
                && covers(proof, &self.spec)
                && Verifier::default().is_genuine(proof, gossip)
        });
        match is_current(proof.ok_or(ProofError::Invalid(self.job))?, roster) {
            true => Ok(Arc::clone(&self.spec)),
            false => Err(ProofError::Unsigned(self.job)),
        }
    }
}

/// The proofs that name this node for one job. This is also their stored form.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Received {
    #[serde(rename = "o", default, skip_serializing_if = "Option::is_none")]
    owner: Option<JobProof>,
    #[serde(rename = "h", default, skip_serializing_if = "Option::is_none")]
    host: Option<JobProof>,
}

impl Received {
    fn as_host(&self) -> Option<&JobProof> {
        self.host.as_ref().or(self.owner.as_ref())
    }
}

/// The proofs that this node has signed for one job.
#[derive(Debug)]
struct Issued {
    /// The chain that this node extends. An admin's is empty.
    base: JobProof,
    owners: Option<JobProof>,
    /// The owners that were sent a proof.
    informed: SortedSet<NodeId>,
    /// The proof of each host, and when it was last sent.
    hosts: SortedMap<NodeId, (JobProof, Time)>,
}

/// This node's proofs. In a cluster without workers there are none.
#[derive(Debug, Default)]
pub(crate) struct Proofs {
    received: SortedMap<JobId, Received>,
    /// Jobs whose entry in `received` has changed, and whether it is new.
    unsaved: SortedMap<JobId, bool>,
    issued: SortedMap<JobId, Issued>,
    next_sweep: Time,
    pub(crate) arrivals: Arrivals,
    pub(crate) verifier: Verifier,
}

impl Proofs {
    pub(crate) fn restore(&mut self, received: SortedMap<JobId, Received>) {
        self.received = received;
    }

    fn of_owner(&self, job: JobId) -> Option<&JobProof> {
        self.received.get(&job)?.owner.as_ref()
    }

    fn of_host(&self, job: JobId) -> Option<&JobProof> {
        self.received.get(&job)?.as_host()
    }

    pub(crate) fn claim_proof(&self, job: JobId, spec: Arc<JobSpec>) -> ClaimProof {
        let proof = self.of_host(job).cloned();
        ClaimProof { job, spec, proof }
    }

    pub(crate) fn owner_proof(&self, job: JobId, spec: Arc<JobSpec>) -> ClaimProof {
        let proof = self.of_owner(job).cloned();
        ClaimProof { job, spec, proof }
    }

    /// Whether other nodes accept this node's claims for a job.
    pub(crate) fn is_authorized(&self, job: JobId, gossip: &Gossip) -> bool {
        let roster = gossip.roster();
        roster.is_admin(&gossip.me()) || self.of_owner(job).is_some_and(|it| is_current(it, roster))
    }

    /// Whether this node can make `node` an owner of a job. A chain of the maximum length leads only to admins.
    pub(crate) fn can_delegate(&self, job: JobId, node: &NodeId, gossip: &Gossip) -> bool {
        let roster = gossip.roster();
        let is_short = |proof: &JobProof| proof.chain.len() < MAX_CHAIN;
        self.is_authorized(job, gossip)
            && (roster.is_admin(&gossip.me())
                || roster.is_admin(node)
                || self.of_owner(job).is_some_and(is_short))
    }

    /// Keeps the presented proofs that name this node and are better than its own. Those from an admin are not verified.
    pub(crate) fn receive(&mut self, from: NodeId, presented: &Presented, gossip: &Gossip) {
        let (me, roster) = (gossip.me(), gossip.roster());
        let is_trusted = roster.is_admin(&from);
        if !is_trusted && roster.is_admin(&me) {
            return;
        }
        for (job, proof) in presented {
            let mut links = proof.chain.iter();
            let hosting = links.position(|link| link.is_host && link.nodes.contains(&me));
            let Some(end) = hosting.or_else(|| owner_link(proof, &me)) else {
                continue;
            };
            let is_host = hosting.is_some();
            let own = self.received.get(job);
            let own = own.and_then(|it| if is_host { &it.host } else { &it.owner }.as_ref());
            let is_better = own.is_none_or(|own| match is_trusted {
                true => own != proof,
                false => !is_current(own, roster) || end + 1 < own.chain.len(),
            });
            if !is_better {
                continue;
            }
            let mut proof = proof.clone();
            proof.chain.truncate(end + 1);
            if is_trusted
                || (is_current(&proof, roster) && self.verifier.is_genuine(&proof, gossip))
            {
                self.store(*job, proof, is_host);
            }
        }
    }

    fn store(&mut self, job: JobId, proof: JobProof, is_host: bool) {
        let is_new = !self.received.contains_key(&job);
        self.unsaved.entry(job).or_insert(is_new);
        let entry = self.received.entry(job).or_default();
        if is_host {
            entry.host = Some(proof);
        } else {
            entry.owner = Some(proof);
            self.issued.remove(&job);
        }
    }

    /// Derives the proof of a run from that of its schedule.
    pub(crate) fn derive_run(&mut self, run: RunOf) {
        if let Some(mut proof) = self.of_owner(run.job).cloned() {
            proof.run = Some(run);
            self.store(job_of(&proof), proof, false);
        }
    }

    /// The proofs that this node has signed for a job. `None` if it cannot sign any.
    fn issuer(&mut self, job: &Job, gossip: &Gossip) -> Option<&mut Issued> {
        if !self.issued.contains_key(&job.id) {
            let base = if gossip.roster().is_admin(&gossip.me()) {
                let (facts, run, chain) = (facts_of(job), None, Vec::new());
                JobProof { facts, run, chain }
            } else {
                let own = self.of_owner(job.id);
                own.filter(|it| is_current(it, gossip.roster()))?.clone()
            };
            let issued = Issued {
                base,
                owners: None,
                informed: SortedSet::new(),
                hosts: SortedMap::new(),
            };
            self.issued.insert(job.id, issued);
        }
        self.issued.get_mut(&job.id)
    }

    /// The proof for a replica that is sent to a worker which owns the job. It is sent with each head, and once without.
    pub(crate) fn issue_to_owner(
        &mut self,
        job: &Job,
        to: NodeId,
        has_head: bool,
        gossip: &Gossip,
    ) -> Option<JobProof> {
        if gossip.roster().is_admin(&to) || !job.owners.contains(&to) {
            return None;
        }
        let issued = self.issuer(job, gossip)?;
        // A worker's own proof is sent in any case.
        if owner_link(&issued.base, &to).is_some() || issued.base.chain.len() >= MAX_CHAIN {
            return None;
        }
        if !issued.owners.as_ref().is_some_and(|it| names(it, &to)) {
            let proof = extend(issued.base.clone(), job.owners.clone(), false, gossip);
            issued.owners = Some(proof);
            issued.informed.retain(|node| job.owners.contains(node));
        }
        let is_due = issued.informed.insert(to) || has_head;
        issued.owners.as_ref().filter(|_| is_due).cloned()
    }

    /// An owner lacks a valid proof, so the next replica carries one.
    pub(crate) fn reissue(&mut self, job: JobId, owner: &NodeId) {
        if let Some(issued) = self.issued.get_mut(&job) {
            issued.informed.remove(owner);
        }
    }

    /// The proof for a worker that is to host a job. It is signed once per host.
    pub(crate) fn issue_to_host(
        &mut self,
        job: &Job,
        host: NodeId,
        now: Time,
        gossip: &Gossip,
    ) -> Option<JobProof> {
        if gossip.roster().is_admin(&host) || host == gossip.me() {
            return None;
        }
        let Issued { base, hosts, .. } = self.issuer(job, gossip)?;
        let sign = || (extend(base.clone(), vec![host], true, gossip), now);
        let (proof, sent) = hosts.entry(host).or_insert_with(sign);
        *sent = now;
        Some(proof.clone())
    }

    /// When a host was last sent its proof.
    fn issued_at(&self, job: JobId, host: &NodeId) -> Option<Time> {
        Some(self.issued.get(&job)?.hosts.get(host)?.1)
    }

    /// Whether this node has placed a job on `host`, as far as it remembers.
    pub(crate) fn has_issued(&self, job: JobId, host: &NodeId) -> bool {
        self.issued_at(job, host).is_some()
    }

    /// Whether the next audit of a host carries its proof.
    pub(crate) fn is_repeat_due(&self, job: JobId, host: &NodeId, now: Time) -> bool {
        (self.issued_at(job, host)).is_none_or(|at| at + REPEAT_INTERVAL <= now)
    }

    /// Discards this node's signatures, because the roles of nodes have changed.
    pub(crate) fn clear_issued(&mut self) {
        self.issued.clear();
    }

    /// This worker's valid proofs of ownership whose facts match.
    pub(crate) fn select(
        &self,
        gossip: &Gossip,
        matches: impl Fn(&JobFacts) -> bool,
    ) -> Vec<JobProof> {
        let own = self.received.values().filter_map(|it| it.owner.as_ref());
        let own = own.filter(|it| matches(&it.facts) && is_current(it, gossip.roster()));
        own.take(MAX_SELECTED).cloned().collect()
    }

    /// Adds the proofs with which other nodes accept a message from this worker.
    pub(crate) fn attach(&self, message: &JobMessage, proofs: &mut Vec<JobProof>, gossip: &Gossip) {
        let own = self.received.values().flat_map(|it| [&it.owner, &it.host]);
        let valid = own.flatten().filter(|it| is_current(it, gossip.roster()));
        let is_owner = |proof: &&JobProof| owner_link(proof, &gossip.me()).is_some();
        let of_project = |name: &String| {
            let project = hash_of(name);
            let mut owned = valid.clone().filter(is_owner);
            owned.find(|it| it.facts.project == project)
        };
        let of_volume = |name: &String| {
            let volume = facts::volume_hash(name);
            (valid.clone()).filter(move |it| it.facts.volumes.contains(&volume))
        };
        let owned = |jobs: &mut dyn Iterator<Item = JobId>| -> Vec<&JobProof> {
            jobs.filter_map(|job| self.of_owner(job)).collect()
        };
        let hosted = |jobs: &mut dyn Iterator<Item = JobId>| -> Vec<&JobProof> {
            jobs.filter_map(|job| self.of_host(job)).collect()
        };
        let needed = match message {
            JobMessage::Claim { job, .. } => Vec::from_iter(self.of_owner(*job)),
            JobMessage::Copy { items, .. } => owned(&mut items.iter().map(|it| it.job)),
            JobMessage::Acting(items) => owned(&mut items.iter().map(|it| it.job)),
            JobMessage::Versions(it) => owned(&mut it.current.iter().map(|it| it.job)),
            JobMessage::ActiveRuns { runs, .. } => owned(&mut runs.iter().map(|it| it.0)),
            JobMessage::Claimed { job, .. } => Vec::from_iter(self.of_host(*job)),
            JobMessage::Reports { items, .. } => hosted(&mut items.iter().map(|it| it.task.job)),
            JobMessage::Lease { tasks, .. } | JobMessage::Found(tasks) => {
                hosted(&mut tasks.iter().map(|it| it.0.job))
            }
            JobMessage::TakeVolume { volume, .. } => {
                Vec::from_iter(of_volume(volume).find(is_owner))
            }
            JobMessage::Volumes(homes) => {
                let own = homes.iter().filter(|it| it.node == Some(gossip.me()));
                own.filter_map(|it| of_volume(&it.volume).next()).collect()
            }
            JobMessage::Sharing(message) => match &**message {
                SharingMessage::Holds(holds) => owned(&mut holds.iter().map(|it| it.job)),
                SharingMessage::Declared(DeclaredMessage::Fetch(job, _)) => {
                    Vec::from_iter(self.of_owner(*job))
                }
                SharingMessage::Usage(entry, _) => Vec::from_iter(of_project(&entry.name)),
                SharingMessage::Projects(all) => {
                    all.iter().filter_map(|it| of_project(&it.name)).collect()
                }
                _ => Vec::new(),
            },
            JobMessage::Sizing(message) => match &**message {
                SizingMessage::Usage { job, .. } => Vec::from_iter(self.of_host(*job)),
                _ => Vec::new(),
            },
            _ => Vec::new(),
        };
        let mut jobs: SortedSet<JobId> = proofs.iter().map(job_of).collect();
        let needed = needed.into_iter().filter(|it| jobs.insert(job_of(it)));
        proofs.extend(needed.cloned());
    }

    /// Saves the changed proofs of jobs that this node has. Those of other jobs are dropped.
    pub(crate) fn flush(&mut self, has_job: impl Fn(JobId) -> bool, saves: &mut Vec<Save>) {
        while let Some((job, is_new)) = self.unsaved.pop_first() {
            if is_new && !has_job(job) {
                self.received.remove(&job);
            } else if let Some(entry) = self.received.get(&job) {
                let save = saved::proofs::save(job, entry);
                // A host's proof is as durable as its allocation.
                saves.push(if entry.owner.is_some() {
                    save
                } else {
                    save.lazy()
                });
            }
        }
    }

    pub(crate) fn is_sweep_due(&self, now: Time) -> bool {
        self.next_sweep <= now && !(self.received.is_empty() && self.issued.is_empty())
    }

    /// Removes the proofs of jobs that this node no longer has, except one for each volume whose home it is.
    pub(crate) fn sweep(
        &mut self,
        has_job: impl Fn(JobId) -> bool,
        mut volumes: SortedSet<StaticHash>,
        (now, gossip): (Time, &Gossip),
        saves: &mut Vec<Save>,
    ) {
        self.next_sweep = now + SWEEP_INTERVAL;
        self.issued.retain(|job, _| has_job(*job));
        self.received.retain(|job, entry| {
            let proof = entry.as_host().filter(|it| is_current(it, gossip.roster()));
            let proven = proof.iter().flat_map(|proof| &proof.facts.volumes);
            let is_kept = has_job(*job) || proven.filter(|it| volumes.remove(it)).count() > 0;
            if !is_kept {
                saves.push(saved::proofs::forget(*job).lazy());
            }
            is_kept
        });
    }
}
