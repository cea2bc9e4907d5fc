//! The rule for job replicas from workers. An admin signs the jobs that it stores, so it must store only signed ones.

use std::sync::Arc;

use starling_wire::replicas::{JobHead, JobReplica};
use starling_wire::{JobId, Time};

use super::Screen;
use crate::proofs::facts::{covers, permits_sizing};

impl Screen<'_> {
    /// Whether the sender owns the job of a replica. Values that only an admin may set are restored.
    pub(super) fn admit_replica(&mut self, replica: &mut JobReplica) -> bool {
        let (id, local) = (replica.job, self.job(replica.job));
        let is_owner = match (local, &mut replica.head) {
            (Some(job), head) => {
                // The merge may discard the record of a rolled-back update, and store this head instead.
                if let Some(head) = head {
                    head.spec = Arc::clone(&job.spec);
                    (head.first_version, head.submitted) = (job.first_version, job.submitted);
                }
                job.lists(&self.from) || self.ownership(id).is_some()
            }
            (None, Some(head)) => self.is_signed(id, head),
            (None, None) => self.ownership(id).is_some(),
        };
        if !is_owner {
            self.removed.replicas.push(id);
        } else if let Some(sizing) = &mut replica.sizing {
            let spec = replica.head.as_ref().map(|head| &head.spec);
            let spec = spec.or_else(|| local.map(|job| &job.spec));
            (sizing.settings).take_if(|it| !spec.is_some_and(|spec| permits_sizing(spec, it)));
        }
        is_owner
    }

    /// Whether an admin has signed the head of a job that is new here. Its lineage is taken from the proof.
    fn is_signed(&mut self, id: JobId, head: &mut JobHead) -> bool {
        let Some(proof) = self.ownership(id).filter(|proof| covers(proof, &head.spec)) else {
            return false;
        };
        let facts = &proof.facts;
        (head.first_version, head.submitted) = match proof.run {
            Some(run) => (None, Time(run.planned.saturating_mul(1_000_000))),
            None => (Some(facts.service).filter(|it| *it != id), facts.submitted),
        };
        true
    }
}
