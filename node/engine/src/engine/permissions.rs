//! The rules for job messages from workers. An admin may send any message, and with a shared secret every peer is one.
//!
//! A message that fails its rule is dropped in whole or in part. Its sender repeats it like a lost one, so nodes may learn of
//! a new role at different times.

mod replicas;
mod tables;

use starling_gossip::Gossip;
use starling_wire::batch::BatchMessage;
use starling_wire::declared::DeclaredMessage;
use starling_wire::jobs::{JobMessage, Refusal, Report};
use starling_wire::proofs::{JobFacts, JobProof};
use starling_wire::removals::RemovalMessage;
use starling_wire::sharing::SharingMessage;
use starling_wire::sizing::SizingMessage;
use starling_wire::update::ServiceVersion;
use starling_wire::{Epoch, JobId, JobSpec, NodeId, TaskId, Time, VolumeCopy, VolumeHome};

use crate::host::Host;
use crate::job::Job;
use crate::owner::Owner;
use crate::projects::Projects;
use crate::proofs::Proofs;
use crate::proofs::chain::{is_current, is_current_except, names, owner_link};
use crate::proofs::facts::{covers, hash_of, name_hash, name_of, permits_sizing};
use crate::proofs::transport::Presented;
use crate::schedule::schedule_name;
use crate::volumes::Volumes;

/// Judges one message from a worker.
pub(super) struct Screen<'a> {
    pub(super) from: NodeId,
    pub(super) now: Time,
    pub(super) presented: &'a Presented,
    pub(super) proofs: &'a mut Proofs,
    pub(super) gossip: &'a Gossip,
    pub(super) owner: &'a Owner,
    pub(super) host: &'a Host,
    pub(super) volumes: &'a Volumes,
    pub(super) projects: &'a Projects,
    pub(super) removed: Removed,
}

/// The parts that were removed from a message and still need a response.
#[derive(Default)]
pub(super) struct Removed {
    /// The jobs of refused replicas.
    pub(super) replicas: Vec<JobId>,
    /// Reports about jobs that the sender does not host.
    pub(super) reports: Vec<Report>,
    /// Homes that the sender cannot prove.
    pub(super) homes: Vec<VolumeHome>,
    /// Copies that the sender may not publish.
    pub(super) copies: Vec<VolumeCopy>,
}

impl<'a> Screen<'a> {
    /// Removes the parts of a message that the sender may not send. Returns whether the rest is to be handled.
    ///
    /// The matches have no wildcard, so that a new message does not compile without a rule.
    pub(super) fn admit(&mut self, message: &mut JobMessage) -> bool {
        match message {
            // Questions, and hints about capacity.
            JobMessage::Probe { .. }
            | JobMessage::Room { .. }
            | JobMessage::Wait { .. }
            | JobMessage::Pass
            | JobMessage::Occupied(_)
            | JobMessage::Find { .. }
            | JobMessage::Places { .. }
            | JobMessage::LeaveGroup
            | JobMessage::GroupFull
            | JobMessage::AuditMismatch
            | JobMessage::Await { .. }
            | JobMessage::FindRuns { .. }
            | JobMessage::VolumesSum(_)
            | JobMessage::VolumeCopiesSum(_) => {}
            JobMessage::Trust(_) => {} // Entries of the membership log carry their own signatures.
            // The host applies these only for the owners that a claim or `Acting` has named.
            JobMessage::Halt(_)
            | JobMessage::Noted(_)
            | JobMessage::Audit(_)
            | JobMessage::AuditDigest(_)
            | JobMessage::Token(_)
            | JobMessage::Leased { .. } => {}
            // The handler compares the sender with the peer, the acting owner, the task's host or the volume's home.
            JobMessage::Copied { .. }
            | JobMessage::Disown(_)
            | JobMessage::Released(_)
            | JobMessage::Evacuate { .. }
            | JobMessage::VolumeUnavailable { .. } => {}
            JobMessage::Claim { job, spec, .. } => return self.may_claim(*job, spec),
            JobMessage::Acting(items) => items.retain(|item| self.may_direct(item.job)),
            JobMessage::Copy { items, .. } => items.retain_mut(|item| self.admit_replica(item)),
            JobMessage::Claimed {
                job,
                accepted,
                refused,
                ..
            } => return self.was_claimed(*job, accepted, refused),
            JobMessage::Reports { items, .. } => {
                self.removed.reports = items.extract_if(.., |it| !self.hosts(it.task)).collect();
            }
            JobMessage::Lease { tasks, .. } | JobMessage::Found(tasks) => {
                tasks.retain(|(task, _)| self.hosts(*task));
            }
            JobMessage::Awaited { job, items } => items.retain(|it| self.owns_awaited(*job, it.0)),
            JobMessage::Versions(versions) => versions.current.retain(|it| self.owns_version(it)),
            JobMessage::ActiveRuns { job, runs } => runs.retain(|it| self.owns_run(*job, it.0)),
            JobMessage::StopRun(run) => return self.owns_schedule_of(*run),
            JobMessage::Volumes(homes) => {
                self.removed.homes = homes.extract_if(.., |it| !self.may_set_home(it)).collect();
            }
            JobMessage::VolumeCopies(copies) => {
                self.removed.copies = copies.extract_if(.., |it| !self.may_publish(it)).collect();
            }
            JobMessage::GiveVolumes(all) => return all.iter().all(|it| self.is_home(&it.volume)),
            JobMessage::TakeVolume { volume, .. } => {
                let hash = hash_of(volume);
                return self.owns_any(|facts| facts.volumes.contains(&hash));
            }
            // A worker may only announce its own return.
            JobMessage::Removals(RemovalMessage::Entries(entries)) => {
                entries.retain(|entry| entry.node == self.from && !entry.is_removed);
            }
            JobMessage::Removals(RemovalMessage::Sum(..)) => {}
            JobMessage::Sharing(message) => return self.admit_sharing(message),
            JobMessage::Sizing(message) => return self.admit_sizing(message),
            JobMessage::Batch(message) => return self.admit_batch(message),
        }
        true
    }

    fn admit_sharing(&mut self, message: &mut SharingMessage) -> bool {
        match message {
            // Questions, and hints about capacity.
            SharingMessage::Probe(..)
            | SharingMessage::Unfit(..)
            | SharingMessage::Bid { .. }
            | SharingMessage::Offer { .. }
            | SharingMessage::Contested
            | SharingMessage::Occupied(..)
            | SharingMessage::FindVictims { .. }
            | SharingMessage::Costs { .. }
            | SharingMessage::ProjectsSum(..) => {}
            // The handler compares the sender with the host of the hold or task, the owner that was asked, or the ledger.
            SharingMessage::HoldStates(_)
            | SharingMessage::Preempted(..)
            | SharingMessage::Yield { .. }
            | SharingMessage::Yielded { .. }
            | SharingMessage::Allowance { .. } => {}
            // The host preempts nothing for a worker's hold.
            SharingMessage::Holds(holds) => {
                holds.retain(|hold| hold.tasks == 0 || self.ownership(hold.job).is_some());
            }
            // Every member has a vote. The handler compares the sender of a claim with the volume's home.
            SharingMessage::Quorum(_) => {}
            SharingMessage::Declared(message) => return self.admit_declared(message),
            SharingMessage::Usage(entry, report) => {
                // Nothing is preempted at a worker's request.
                report.precedence.waiting.clear();
                return self.admit_project(entry);
            }
            SharingMessage::Projects(all) => all.retain_mut(|entry| self.admit_project(entry)),
        }
        true
    }

    fn admit_declared(&mut self, message: &DeclaredMessage) -> bool {
        match message {
            // A question, and an answer whose handler compares the sender with the hosts that were asked.
            DeclaredMessage::Orphans(_) | DeclaredMessage::Fetched(..) => true,
            DeclaredMessage::Fetch(job, spec) => self.may_claim(*job, spec),
            // Workers neither read nor write the table.
            DeclaredMessage::Sum(_)
            | DeclaredMessage::Buckets(..)
            | DeclaredMessage::Entries(_)
            | DeclaredMessage::Store(..)
            | DeclaredMessage::Stored(_)
            | DeclaredMessage::Locate(_)
            | DeclaredMessage::Located(_)
            | DeclaredMessage::HandOver(_)
            | DeclaredMessage::Directions(..) => false,
        }
    }

    fn admit_sizing(&mut self, message: &mut SizingMessage) -> bool {
        match message {
            // Every node has service proxies, and can cause the same with real requests.
            SizingMessage::Traffic(_) | SizingMessage::Wake(_) => true,
            // The host compares the sender with the task's owner.
            SizingMessage::Resize { .. } | SizingMessage::Measure(_) => true,
            // The host cannot verify a job of which it has no task.
            SizingMessage::Reserve(..) | SizingMessage::Waking(_) => false,
            SizingMessage::Usage { job, items, .. } => {
                let job = *job;
                items.retain(|it| {
                    self.hosts(TaskId {
                        job,
                        index: it.index,
                    })
                });
                !items.is_empty()
            }
            SizingMessage::Settings(job, sizing) => {
                let spec = self.host.spec(job);
                self.may_direct(*job) && spec.is_some_and(|spec| permits_sizing(&spec, sizing))
            }
        }
    }

    fn admit_batch(&self, message: &BatchMessage) -> bool {
        match message {
            // A launch has a command that no admin has signed.
            BatchMessage::Launch(..) => false,
            BatchMessage::Renewed(job, _) => self.job(*job).is_some_and(|it| it.lists(&self.from)),
            BatchMessage::FindRenewal(_) => true,
        }
    }

    fn job(&self, id: JobId) -> Option<&'a Job> {
        self.owner.jobs().get(&id)
    }

    fn is_valid(&mut self, proof: &JobProof) -> bool {
        is_current(proof, self.gossip.roster())
            && self.proofs.verifier.is_genuine(proof, self.gossip)
    }

    /// The proof that was presented for a job. The ID of a run is a short hash, so the local spec must agree.
    fn proof_of(&self, id: JobId) -> Option<&'a JobProof> {
        let proof = self.presented.get(&id)?;
        let local = self.job(id).map(|job| job.spec.run_of);
        let local = local.or_else(|| self.host.spec(&id).map(|spec| spec.run_of));
        (proof.run.is_none() || local.is_none_or(|run| run == proof.run)).then_some(proof)
    }

    /// The sender's valid proof that it owns a job.
    fn ownership(&mut self, id: JobId) -> Option<&'a JobProof> {
        let proof = self.proof_of(id)?;
        (owner_link(proof, &self.from).is_some() && self.is_valid(proof)).then_some(proof)
    }

    /// Whether the sender proves that it owns a job whose facts match.
    fn owns_any(&mut self, matches: impl Fn(&JobFacts) -> bool) -> bool {
        let mut all = self.presented.iter();
        all.any(|(id, proof)| matches(&proof.facts) && self.ownership(*id).is_some())
    }

    /// A new task needs a valid proof, even from a known owner.
    fn may_claim(&mut self, id: JobId, spec: &JobSpec) -> bool {
        let is_hosted = self.host.spec(&id).is_some_and(|own| *own == *spec);
        let proof = self.ownership(id);
        proof.is_some_and(|proof| is_hosted || covers(proof, spec))
    }

    /// Whether the sender was asked to host the tasks for which it answers.
    fn was_claimed(
        &mut self,
        job: JobId,
        accepted: &[(u32, Epoch)],
        refused: &[(u32, Epoch, Refusal)],
    ) -> bool {
        let refused = refused.iter().map(|it| it.0);
        let mut indices = accepted.iter().map(|it| it.0).chain(refused);
        indices.any(|index| self.hosts(TaskId { job, index }))
    }

    /// Whether the sender may direct the tasks of a job that this node hosts.
    fn may_direct(&mut self, id: JobId) -> bool {
        match self.host.owners_of(id) {
            Some(owners) => owners.contains(&self.from) || self.ownership(id).is_some(),
            None => false,
        }
    }

    /// Whether the sender may report on a task. The signature of an owner that was expelled still counts, so that its
    /// tasks keep running. Without the job's record, a report changes nothing.
    fn hosts(&mut self, id: TaskId) -> bool {
        let Some(job) = self.job(id.job) else {
            return true;
        };
        let from = self.from;
        let is_placed = job.task(id.index).is_some_and(|it| it.node == Some(from));
        let is_proven = |proof: &JobProof| {
            names(proof, &from)
                && is_current_except(proof, self.gossip.roster(), |it| job.lists(it))
        };
        is_placed
            || job.lists(&from)
            || self.proofs.has_issued(id.job, &from)
            || (self.proof_of(id.job).filter(|proof| is_proven(proof)))
                .is_some_and(|proof| self.proofs.verifier.is_genuine(proof, self.gossip))
    }

    /// Whether the sender owns the job that a prerequisite of `id` names.
    fn owns_awaited(&mut self, id: JobId, index: u32) -> bool {
        let spec = self.job(id).map(|job| &job.spec);
        let Some((spec, after)) = spec.and_then(|it| Some((it, it.after.get(index as usize)?)))
        else {
            return false;
        };
        let name = name_hash(&spec.project, &after.name);
        let pinned = spec.pipeline.jobs.get(&after.name);
        self.owns_any(|facts| facts.name == name && pinned.is_none_or(|id| *id == facts.job))
    }

    fn owns_version(&mut self, version: &ServiceVersion) -> bool {
        self.ownership(version.job)
            .is_some_and(|JobProof { facts, .. }| {
                *version == ServiceVersion::new(facts.service, facts.job, facts.submitted)
            })
    }

    /// Whether the sender owns a run of a schedule or of one of its earlier versions.
    fn owns_run(&mut self, schedule: JobId, run: JobId) -> bool {
        let name = self.job(schedule).map(|job| name_of(&job.spec));
        self.ownership(run)
            .is_some_and(|proof| Some(proof.facts.name) == name)
    }

    fn owns_schedule_of(&mut self, run: JobId) -> bool {
        let Some(spec) = self.job(run).map(|job| &job.spec) else {
            return false;
        };
        let name = (!schedule_name(spec).is_empty()).then(|| name_of(spec));
        let schedule = spec.run_of.map(|run| run.job);
        self.owns_any(|it| it.runs.is_some() && (Some(it.job) == schedule || Some(it.name) == name))
    }
}
