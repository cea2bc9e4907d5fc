//! The jobs that have placements on this host. All parts of the host share this table.

use std::sync::Arc;

use starling_sorted::SortedMap;
use starling_wire::{JobId, JobSpec, NodeId, Restart, Time};

use super::placements::Placements;
use crate::invariant::violated;

/// A read-only view of a job with allocations on this host.
#[derive(Clone, Copy, Debug)]
pub struct HostedJob<'a> {
    /// The job's ID.
    pub job: JobId,
    /// The job's owners, in order of succession.
    pub owners: &'a [NodeId],
    /// The job's spec, if known.
    pub spec: Option<&'a JobSpec>,
}

/// A host's record of a job with allocations here.
#[derive(Clone, Debug)]
pub(super) struct JobEntry {
    /// The job's owners, in order of succession.
    pub(super) owners: Vec<NodeId>,
    /// The latest term that is known here.
    pub(super) term: u32,
    /// `None` if the spec was lost in a restart.
    pub(super) spec: Option<Arc<JobSpec>>,
    /// Number of allocations.
    pub(super) count: u32,
    /// When its reports were last sent to an owner that is not known to act.
    pub(super) redirected: Time,
}

/// Whether a host could not serve or size a task without its spec.
pub(super) fn needs_spec(spec: &JobSpec) -> bool {
    spec.restart == Restart::Always || !spec.sizing.is_default()
}

/// The jobs that have placements on this host, and their owners.
#[derive(Debug, Default)]
pub(super) struct HostedJobs {
    jobs: SortedMap<JobId, JobEntry>,
    /// Number of these jobs that each node owns, acting or not.
    known_owners: SortedMap<NodeId, u32>,
    owners_changed: bool,
}

impl HostedJobs {
    pub(super) fn get(&self, job: &JobId) -> Option<&JobEntry> {
        self.jobs.get(job)
    }

    pub(super) fn contains(&self, job: &JobId) -> bool {
        self.jobs.contains_key(job)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&JobId, &JobEntry)> {
        self.jobs.iter()
    }

    pub(super) fn spec(&self, job: &JobId) -> Option<&Arc<JobSpec>> {
        self.get(job)?.spec.as_ref()
    }

    pub(super) fn set_spec(&mut self, job: JobId, spec: Arc<JobSpec>) {
        if let Some(entry) = self.jobs.get_mut(&job) {
            entry.spec = Some(spec);
        }
    }

    /// Replaces the owners of a job.
    pub(super) fn set_owners(&mut self, job: JobId, owners: Vec<NodeId>) {
        let Some(entry) = self.jobs.get_mut(&job) else {
            return violated!("cannot set the owners of {job}: it has no allocation");
        };
        for node in &owners {
            let count = self.known_owners.entry(*node).or_default();
            *count += 1;
            self.owners_changed |= *count == 1;
        }
        for node in std::mem::replace(&mut entry.owners, owners) {
            if let Some(count) = self.known_owners.get_mut(&node) {
                *count -= 1;
                if *count == 0 {
                    self.known_owners.remove(&node);
                    self.owners_changed = true;
                }
            }
        }
    }

    /// Counts a new allocation of a job, and records the job's spec and owners.
    pub(super) fn hold(
        &mut self,
        job: JobId,
        owners: &[NodeId],
        term: u32,
        spec: Option<&Arc<JobSpec>>,
    ) {
        let entry = self.jobs.entry(job).or_insert_with(|| JobEntry {
            owners: Vec::new(),
            term: 0,
            spec: None,
            count: 0,
            redirected: Time::ZERO,
        });
        entry.count += 1;
        if entry.spec.is_none() {
            entry.spec = spec.cloned();
        }
        let newer = term >= entry.term && !owners.is_empty();
        if newer {
            entry.term = term;
        }
        if (newer || entry.owners.is_empty()) && entry.owners != owners {
            self.set_owners(job, owners.to_vec());
        }
    }

    /// Releases one placement of a job. Returns whether it was the last, which removes the job.
    pub(super) fn release(&mut self, job: JobId) -> bool {
        let Some(entry) = self.jobs.get_mut(&job).filter(|entry| entry.count > 0) else {
            violated!("cannot release a task of {job}: it has no allocation");
            return false;
        };
        entry.count -= 1;
        let was_last = entry.count == 0;
        if was_last {
            self.set_owners(job, Vec::new());
            self.jobs.remove(&job);
        }
        was_last
    }

    /// Records the term of a job's acting owner.
    pub(super) fn set_term(&mut self, job: JobId, term: u32) {
        if let Some(entry) = self.jobs.get_mut(&job) {
            entry.term = term;
        }
    }

    /// Records that a job's reports go to an owner that is not known to act.
    pub(super) fn note_redirect(&mut self, job: JobId, now: Time) {
        if let Some(entry) = self.jobs.get_mut(&job) {
            entry.redirected = now;
        }
    }

    /// Fills in the specs that were not saved before a restart.
    pub(super) fn learn_specs(&mut self, spec_of: impl Fn(&JobId) -> Option<Arc<JobSpec>>) {
        for (id, entry) in &mut self.jobs {
            entry.spec = entry.spec.take().or_else(|| spec_of(id));
        }
    }

    /// All owners of these jobs.
    pub(super) fn owners(&self) -> impl Iterator<Item = NodeId> {
        self.known_owners.keys().copied()
    }

    /// Whether [`Self::owners`] has changed since the last call.
    pub(super) const fn take_owners_changed(&mut self) -> bool {
        std::mem::replace(&mut self.owners_changed, false)
    }

    /// Compares the counts with the placements. The error describes the difference.
    pub(super) fn check(&self, held: &Placements) -> Result<(), String> {
        let mut jobs: SortedMap<JobId, u32> = SortedMap::new();
        for (task, _) in held {
            *jobs.entry(task.job).or_default() += 1;
        }
        let counted = self.jobs.iter().map(|(job, entry)| (*job, entry.count));
        if !jobs.into_iter().eq(counted) {
            return Err("the allocation counts of the hosted jobs are wrong".to_owned());
        }
        let mut owners: SortedMap<NodeId, u32> = SortedMap::new();
        for owner in self.jobs.values().flat_map(|entry| &entry.owners) {
            *owners.entry(*owner).or_default() += 1;
        }
        if owners != self.known_owners {
            return Err(format!(
                "hosted jobs have owners {owners:?}, but the index has {:?}",
                self.known_owners
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::testing::{A, B};

    #[test]
    fn a_job_has_the_owners_of_its_latest_term_until_its_last_placement_is_released() {
        let (mut jobs, id) = (HostedJobs::default(), JobId(1));
        jobs.hold(id, &[A], 2, None);
        assert!(jobs.take_owners_changed());
        jobs.hold(id, &[B], 1, None);
        assert!(jobs.owners().eq([A]) && !jobs.take_owners_changed());
        jobs.hold(id, &[B], 3, None);
        assert!(jobs.owners().eq([B]));
        assert_eq!([0; 3].map(|_| jobs.release(id)), [false, false, true]);
        assert_eq!(jobs.check(&Placements::default()), Ok(()));
    }
}
