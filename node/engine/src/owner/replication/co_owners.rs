//! The nodes that share jobs with this one, as current or former owners.

use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{JobId, NodeId};

use crate::job::Job;

/// Jobs indexed by their other owners, current and former.
#[derive(Debug, Default)]
pub(in crate::owner) struct CoOwners {
    all: SortedMap<NodeId, SortedSet<JobId>>,
    /// The subset of `all` that is unfinished or finished recently. These nodes are monitored.
    open: SortedMap<NodeId, SortedSet<JobId>>,
    /// Whether the set of nodes to monitor has changed since the flag was reset.
    changed: bool,
}

impl CoOwners {
    /// Adds a job under each of its other owners.
    pub(super) fn insert(&mut self, job: &Job, me: NodeId) {
        for owner in job.owners.iter().chain(&job.former) {
            if *owner == me {
                continue;
            }
            self.all.entry(*owner).or_default().insert(job.id);
            if !job.state.is_over() {
                let jobs = self.open.entry(*owner).or_insert_with(|| {
                    self.changed = true;
                    SortedSet::new()
                });
                jobs.insert(job.id);
            }
        }
    }

    pub(super) fn remove(&mut self, job: &Job) {
        self.close(job.id, job.owners.iter().chain(&job.former));
        for owner in job.owners.iter().chain(&job.former) {
            if let Some(jobs) = self.all.get_mut(owner) {
                jobs.remove(&job.id);
                if jobs.is_empty() {
                    self.all.remove(owner);
                }
            }
        }
    }

    /// Stops monitoring these owners on behalf of a finished job.
    pub(super) fn close<'a>(&mut self, id: JobId, owners: impl IntoIterator<Item = &'a NodeId>) {
        for owner in owners {
            if let Some(jobs) = self.open.get_mut(owner)
                && jobs.remove(&id)
                && jobs.is_empty()
            {
                self.open.remove(owner);
                self.changed = true;
            }
        }
    }

    /// Closes all jobs that are not open.
    pub(super) fn close_unless(&mut self, is_open: impl Fn(&JobId) -> bool) {
        let before = self.open.len();
        self.open.retain(|_, ids| {
            ids.retain(&is_open);
            !ids.is_empty()
        });
        self.changed |= self.open.len() != before;
    }

    /// The jobs that a node shares or shared with this one.
    pub(super) fn jobs_of(&self, node: &NodeId) -> Vec<JobId> {
        let jobs = self.all.get(node).into_iter().flatten();
        jobs.copied().collect()
    }

    pub(in crate::owner) fn contains(&self, node: &NodeId) -> bool {
        self.all.contains_key(node)
    }

    pub(super) fn shares(&self, node: &NodeId, job: &JobId) -> bool {
        self.all.get(node).is_some_and(|ids| ids.contains(job))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&NodeId, &SortedSet<JobId>)> {
        self.all.iter()
    }

    /// The nodes that share open jobs, each with those jobs.
    pub(in crate::owner) fn open(&self) -> impl Iterator<Item = (&NodeId, &SortedSet<JobId>)> {
        self.open.iter()
    }

    /// A job has a new acting owner, which changes the nodes to monitor.
    pub(super) const fn leader_changed(&mut self) {
        self.changed = true;
    }

    pub(super) const fn take_changed(&mut self) -> bool {
        std::mem::replace(&mut self.changed, false)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use starling_wire::{JobSpec, Time};

    use super::*;

    #[test]
    fn owners_of_finished_jobs_are_known_and_not_monitored() {
        let [me, a, b] = [1, 2, 3].map(|n| NodeId([n; 32]));
        let spec = Arc::new(JobSpec::default());
        let job = |id, other| {
            let owners = vec![me, other];
            Job::new(JobId(id), Arc::clone(&spec), me, owners, Time::ZERO)
        };
        let (one, two) = (job(1, a), job(2, b));
        let mut shared = CoOwners::default();
        shared.insert(&one, me);
        shared.insert(&two, me);
        assert!(shared.take_changed());
        shared.close(one.id, &one.owners);
        assert!(shared.take_changed());
        assert!(shared.open().map(|(node, _)| node).eq([&b]));
        assert!(shared.shares(&a, &one.id) && !shared.contains(&me));
        shared.close_unless(|_| false);
        assert!(shared.take_changed() && shared.open().next().is_none());
        shared.remove(&one);
        assert!(!shared.contains(&a) && shared.jobs_of(&b) == [two.id]);
        assert!(!shared.take_changed());
    }
}
