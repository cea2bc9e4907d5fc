//! Claims that hosts have not answered yet.

use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{Epoch, JobId, Load, NodeId, TaskId};

/// A claim that was not answered yet.
#[derive(Clone, Debug)]
pub(super) struct PendingClaim {
    pub(super) job: JobId,
    pub(super) node: NodeId,
    pub(super) tasks: Vec<(u32, Epoch)>,
    pub(super) tries: u32,
    /// The load by which the node was chosen. `None` if the node offered capacity.
    pub(super) load: Option<Load>,
}

/// Pending claims by request number.
#[derive(Debug, Default)]
pub(in crate::owner) struct PendingClaims(SortedMap<u64, PendingClaim>);

impl PendingClaims {
    pub(super) fn insert(&mut self, request: u64, claim: PendingClaim) {
        self.0.insert(request, claim);
    }

    /// Removes a claim that was not answered in time.
    pub(super) fn remove(&mut self, request: u64) -> Option<PendingClaim> {
        self.0.remove(&request)
    }

    /// Removes a claim that `node` has answered. An answer to another's claim removes nothing.
    pub(super) fn answered(&mut self, request: u64, node: NodeId) -> Option<PendingClaim> {
        self.0.get(&request).filter(|claim| claim.node == node)?;
        self.0.remove(&request)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &PendingClaim> {
        self.0.values()
    }

    pub(super) fn at(&self, node: NodeId) -> impl Iterator<Item = &PendingClaim> {
        self.0.values().filter(move |claim| claim.node == node)
    }

    /// The tasks with a pending claim at a node.
    pub(in crate::owner) fn tasks_at(&self, node: NodeId) -> SortedSet<TaskId> {
        let tasks = self.at(node).flat_map(|claim| {
            let job = claim.job;
            let tasks = claim.tasks.iter();
            tasks.map(move |(index, _)| TaskId { job, index: *index })
        });
        tasks.collect()
    }

    pub(in crate::owner) fn has_job(&self, job: JobId) -> bool {
        self.0.values().any(|claim| claim.job == job)
    }

    pub(super) fn forget_job(&mut self, job: JobId) {
        self.0.retain(|_, claim| claim.job != job);
    }

    pub(super) fn forget_node(&mut self, node: NodeId) {
        self.0.retain(|_, claim| claim.node != node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_node_that_was_asked_answers_a_claim() {
        let [a, b] = [1, 2].map(|n| NodeId([n; 32]));
        let claim = |job, node| PendingClaim {
            job: JobId(job),
            node,
            tasks: vec![(3, 1)],
            tries: 1,
            load: None,
        };
        let mut claims = PendingClaims::default();
        claims.insert(1, claim(1, a));
        claims.insert(2, claim(2, a));
        claims.insert(3, claim(2, b));
        let task = |job| TaskId {
            job: JobId(job),
            index: 3,
        };
        assert_eq!(claims.tasks_at(a), SortedSet::from([task(1), task(2)]));
        assert!(claims.answered(1, b).is_none() && claims.answered(1, a).is_some());
        assert!(!claims.has_job(JobId(1)));
        claims.forget_node(a);
        assert!(claims.at(a).next().is_none() && claims.has_job(JobId(2)));
        claims.forget_job(JobId(2));
        assert!(claims.remove(3).is_none());
    }
}
