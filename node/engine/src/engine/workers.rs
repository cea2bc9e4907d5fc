//! The engine's entry points for signed jobs: messages with proofs, and the commands that a worker refuses.

use std::sync::Arc;

use starling_gossip::trust::Roster;
use starling_wire::jobs::JobMessage;
use starling_wire::proofs::JobProof;
use starling_wire::{JobId, JobSpec, NodeId, SpecError, Time};

use super::Engine;
use super::permissions::{Removed, Screen};
use crate::batch::BatchCommand;
use crate::effect::{CommandError, Effect, Effects};
use crate::host::Host;
use crate::input::{Command, RequestId};
use crate::owner::Owner;
use crate::proofs::chain::is_current;
use crate::proofs::facts::volume_hash;
use crate::proofs::transport::Presented;
use crate::proofs::{ClaimProof, ProofError};

fn has_job(owner: &Owner, host: &Host, id: JobId) -> bool {
    owner.remembers(id) || host.owners_of(id).is_some() || host.fetched_spec(id).is_some()
}

impl Engine {
    /// The evidence that an owner has placed a job on this node. `None` if the job has no allocation here.
    pub fn claim_proof(&self, job: JobId) -> Option<ClaimProof> {
        Some(
            self.proofs.claim_proof(
                job,
                self.host
                    .spec(&job)
                    .or_else(|| self.host.fetched_spec(job))?,
            ),
        )
    }

    /// The evidence that this node owns a job. [`Self::check_claim`] accepts it like that of a host.
    pub fn owner_proof(&self, job: JobId) -> Option<ClaimProof> {
        let spec = Arc::clone(&self.job(job)?.spec);
        Some(self.proofs.owner_proof(job, spec))
    }

    /// Whether this node may start tasks of a job that it owns. A worker needs the signature of a current admin.
    pub fn is_signed(&self, job: JobId) -> bool {
        self.proofs.is_authorized(job, &self.gossip)
    }

    /// Returns the spec of a job if `host` is an admin, or if an admin has signed the job and an owner has placed it on
    /// `host`, now or earlier.
    pub fn check_claim(
        &self,
        host: NodeId,
        proof: &ClaimProof,
    ) -> Result<Arc<JobSpec>, ProofError> {
        proof.check(host, &self.gossip)
    }

    /// Handles a job message from a peer, as far as the peer may send it.
    pub(super) fn peer_message(
        &mut self,
        now: Time,
        from: NodeId,
        (mut message, proofs): (JobMessage, Vec<JobProof>),
        fx: &mut Effects,
    ) {
        let presented = self.proofs.arrivals.take(from, proofs);
        self.proofs.receive(from, &presented, &self.gossip);
        if self.gossip.roster().is_admin(&from) {
            return self.job_message(now, from, message, fx);
        }
        let mut screen = Screen {
            from,
            now,
            presented: &presented,
            proofs: &mut self.proofs,
            gossip: &self.gossip,
            owner: &self.owner,
            host: &self.host,
            volumes: &self.volumes,
            projects: &self.projects,
            removed: Removed::default(),
        };
        if !screen.admit(&mut message) {
            return tracing::debug!(?from, "ignoring a message that the worker may not send");
        }
        let removed = screen.removed;
        self.volumes
            .learn_unconfirmed(removed.homes, self.gossip.me());
        self.volumes.note_objections(from, &removed.copies);
        if let JobMessage::Copy { seq, items } = message {
            let jobs = items.iter().map(|item| item.job);
            let unsigned = jobs.filter(|id| !self.is_presented(&presented, *id));
            let unsigned: Vec<JobId> = unsigned.collect();
            let (owner, _, mut ctx) = self.split(now, fx);
            owner.on_copy(from, seq, items, removed.replicas, &mut ctx);
            return owner.sign_again(from, &unsigned, &mut ctx);
        }
        self.job_message(now, from, message, fx);
        let (owner, _, mut ctx) = self.split(now, fx);
        owner.dismiss_reports(from, &removed.reports, &mut ctx);
    }

    fn is_presented(&self, presented: &Presented, job: JobId) -> bool {
        let proof = presented.get(&job);
        proof.is_some_and(|proof| is_current(proof, self.gossip.roster()))
    }

    pub(super) fn save_proofs(&mut self, fx: &mut Effects) {
        let (owner, host) = (&self.owner, &self.host);
        self.proofs
            .flush(|id| has_job(owner, host, id), &mut fx.saves);
    }

    pub(super) fn sweep_proofs(&mut self, now: Time, fx: &mut Effects) {
        if !self.proofs.is_sweep_due(now) {
            return;
        }
        let (owner, host, me) = (&self.owner, &self.host, self.gossip.me());
        let own = self.volumes.iter().filter(|home| home.node == Some(me));
        let own = own.map(|home| volume_hash(&home.volume)).collect();
        let has_job = |id| has_job(owner, host, id);
        (self.proofs).sweep(has_job, own, (now, &self.gossip), &mut fx.saves);
    }

    /// Replaces the proofs that a change of roles has voided, and issues those that new workers need.
    pub(super) fn renew_proofs(&mut self, before: &Roster, now: Time, fx: &mut Effects) {
        let roster = self.gossip.roster();
        let mut nodes = before.members().keys().chain(roster.members().keys());
        let has_changed = |node| before.is_member(node) && before.role(node) != roster.role(node);
        if before.mode() != roster.mode() || nodes.any(has_changed) {
            self.proofs.clear_issued();
            let (owner, _, mut ctx) = self.split(now, fx);
            owner.sign_all(&mut ctx);
        }
    }

    /// Whether a node has certainly had a job's spec. `None` if it was never allowed to.
    pub fn exposure(&self, job: &crate::Job, node: &NodeId) -> Option<bool> {
        let roster = self.gossip.roster();
        let is_certain = job.lists(node)
            || job.tasks.iter().any(|task| task.node == Some(*node))
            || (roster.was_admin(node) && job.spec.version().is_some());
        let is_possible =
            || roster.was_admin(node) || self.members.may_know(node, &job.spec, &self.gossip);
        (is_certain || is_possible()).then_some(is_certain)
    }

    /// Runs a command, unless this node's role forbids it.
    pub(super) fn checked_command(
        &mut self,
        now: Time,
        request: RequestId,
        command: Command,
        fx: &mut Effects,
    ) {
        match self.check_role(&command, now, fx) {
            Ok(()) => self.command(now, request, command, fx),
            Err(error) => fx.after.push(Effect::Reply {
                request,
                reply: Err(error),
            }),
        }
    }

    /// Refuses a command on a worker if other nodes would not accept its effects. The remaining ones concern only this
    /// node, its volumes or the jobs that it owns, and admins forward them to it.
    fn check_role(
        &mut self,
        command: &Command,
        now: Time,
        fx: &mut Effects,
    ) -> Result<(), CommandError> {
        let me = self.gossip.me();
        if self.gossip.roster().is_admin(&me) {
            return Ok(());
        }
        let mut remedy = "run the command on an admin node";
        let (action, job) = match command {
            Command::Submit(spec) => ("submit or update jobs", spec.replaces),
            Command::CancelUpdate(job)
                if self.job(*job).is_some_and(|it| it.spec.version().is_some()) =>
            {
                ("roll back updates", Some(*job))
            }
            Command::Start(job) => ("start jobs", Some(*job)),
            Command::Batch(BatchCommand::Launch { task, .. }) => ("launch tasks", Some(task.job)),
            Command::SetProject { .. } | Command::SetAddresses { .. } => ("change projects", None),
            Command::RemoveNode { .. } => ("remove nodes", None),
            Command::ForgetVolume(_) => ("forget volumes", None),
            Command::ForgetClass(_) => ("forget classes", None),
            Command::AdoptVolume(name) | Command::AdoptImport(name)
                if !self.volumes.is_open_to(name, me, &self.gossip) =>
            {
                remedy = "run `starling volume forget` on an admin node first";
                ("adopt a volume of which it has no copy", None)
            }
            _ => return Ok(()),
        };
        let (owner, _, mut ctx) = self.split(now, fx);
        if let Some(job) = job.filter(|id| owner.jobs().get(id).is_some()) {
            remedy = match owner.request_admin(job, &mut ctx) {
                true => "it is handing the job to an admin node; retry there in a moment",
                false => "no admin node can take the job over; stop it, and submit it again on one",
            };
        }
        let name = &self.gossip.my_fixed().name;
        let problem = format!("node {name} is a worker and cannot {action}");
        Err(SpecError::new("node", problem, remedy).into())
    }
}
