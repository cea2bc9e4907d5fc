//! Replication of job records between owners: membership, leadership, merging and commits.

mod admins;
mod announce;
mod co_owners;
mod copies;
mod forget;
mod handover;
mod leadership;
pub(super) mod merge;
pub(super) mod owner_set;
mod replicator;
pub(super) mod retention;
mod routes;
mod separated;
mod submits;
mod tombstones;
mod uncommitted;

use starling_sorted::SortedMap;
use starling_wire::replicas::JobReplica;
use starling_wire::{JobId, NodeId, TaskId, Time};

use super::jobs::Jobs;
use crate::context::Ctx;
use crate::input::RequestId;
use crate::job::Job;
use co_owners::CoOwners;
use replicator::Replicator;
use separated::OwnerSearch;
use submits::Submits;
use tombstones::Tombstones;
use uncommitted::Uncommitted;

/// Maximum number of jobs whose new owners are remembered.
const MAX_MOVED: usize = 256;
/// Maximum number of rolled-back updates whose last term is remembered.
const MAX_ROLLED_BACK: usize = 256;

/// The state of replication: which nodes share this node's jobs, and which changes they have stored.
#[derive(Default)]
pub(super) struct Replication {
    replicator: Replicator,
    co_owners: CoOwners,
    uncommitted: Uncommitted,
    submits: Submits,
    tombstones: Tombstones,
    search: OwnerSearch,
    /// The other owners of the jobs that are submitted to this node.
    companions: Vec<NodeId>,
    /// Other owners that are gone, and since when.
    absent: SortedMap<NodeId, Time>,
    /// The last known head of each job whose record this node has passed to others.
    moved: SortedMap<JobId, JobReplica>,
    /// The last term of each rolled-back update whose record is deleted. Hosts may know that term, so a record in
    /// which other owners have completed the update must continue in a later one.
    rolled_back_terms: SortedMap<JobId, u32>,
    /// The jobs that were recently handed over because of a missing route, and when.
    unrouted: SortedMap<JobId, Time>,
    /// Whether a handover is waiting to be retried.
    handing_over: bool,
}

impl Replication {
    /// Registers the other owners of a job, current and former.
    pub(super) fn add_job(&mut self, job: &Job, me: NodeId) {
        self.co_owners.insert(job, me);
        // Changes that were queued for a node without a route are sent only to an owner.
        job.owners
            .iter()
            .for_each(|it| self.replicator.on_reachable(*it));
    }

    /// Drops all pending work for a job whose record is deleted.
    fn forget_job(&mut self, job: &Job) {
        self.co_owners.remove(job);
        self.replicator.drop_job(job.id);
        self.uncommitted.take(job.id, |_| true);
        self.submits.take(job.id);
        if job.is_rolled_back() && job.is_stopping() {
            if self.rolled_back_terms.len() == MAX_ROLLED_BACK {
                self.rolled_back_terms.pop_first();
            }
            self.rolled_back_terms.insert(job.id, job.term);
        }
    }

    pub(super) const fn co_owners(&self) -> &CoOwners {
        &self.co_owners
    }

    /// The nodes that the search for separated owners needs in the view.
    pub(super) fn contacts(&self) -> impl Iterator<Item = NodeId> {
        self.search.contacts()
    }

    /// Whether the set of owners to monitor has changed since the last call.
    pub(super) const fn take_peers_changed(&mut self) -> bool {
        self.co_owners.take_changed() | self.search.take_changed()
    }

    /// Queues a job's spec and list of owners for one peer.
    pub(super) fn send_head(&mut self, peer: NodeId, job: JobId) {
        self.replicator.head(peer, job);
    }

    /// Queues the state of a job, and optionally of one task, for one peer.
    pub(super) fn send_state(&mut self, peer: NodeId, job: JobId, task: Option<u32>) {
        self.replicator.state(peer, job, task);
    }

    /// Queues a job's whole record for one peer.
    pub(super) fn send_record(&mut self, peer: NodeId, job: &Job) {
        self.replicator.all(peer, job, true);
    }

    /// Queues the state of a job, and optionally of one task, for all its other owners.
    pub(super) fn broadcast_state(&mut self, job: &Job, task: Option<u32>, me: NodeId) {
        for owner in job.owners.iter().filter(|owner| **owner != me) {
            self.send_state(*owner, job.id, task);
        }
    }

    /// Whether a peer has stored all changes to a job that were queued for it.
    pub(super) fn is_up_to_date(&self, peer: &NodeId, job: JobId) -> bool {
        self.replicator.has_all(peer, job)
    }

    /// Whether all reachable owners are up to date and no handover is pending.
    pub(super) fn is_idle(&self, ctx: &Ctx<'_>) -> bool {
        let is_awaited = |peer| ctx.is_alive(peer) && self.co_owners.contains(peer);
        !self.handing_over && !self.replicator.lagging().any(is_awaited)
    }

    /// Number of nodes known to have stored the job's record, including this one.
    pub(super) fn copies_of(
        &self,
        job: &Job,
        ctx_alive: impl Fn(&NodeId) -> bool,
        me: NodeId,
    ) -> u32 {
        let others = job.owners.iter().filter(|owner| {
            let has_it = !job.refused_by.contains(owner) && self.is_up_to_date(owner, job.id);
            **owner != me && ctx_alive(owner) && has_it
        });
        let others = u32::try_from(others.count()).unwrap_or(u32::MAX);
        others + u32::from(job.durable && job.owners.contains(&me))
    }

    /// Holds back the announcement of a task's result until a second owner has stored it.
    pub(super) fn await_commit(&mut self, task: TaskId) {
        self.uncommitted.insert(task);
    }

    /// The result of a task was discarded before it was committed.
    pub(super) fn cancel_commit(&mut self, task: TaskId) {
        self.uncommitted.remove(task);
    }

    pub(super) fn is_uncommitted(&self, task: TaskId) -> bool {
        self.uncommitted.contains(task)
    }

    pub(super) fn uncommitted_jobs(&self) -> Vec<JobId> {
        self.uncommitted.jobs()
    }

    /// Removes the unanswered submit request of a job.
    pub(super) fn cancel_submit(&mut self, job: JobId) -> Option<RequestId> {
        self.submits.take(job)
    }

    /// Whether a job has finished and its record was deleted.
    pub(super) fn has_tombstone(&self, job: JobId) -> bool {
        self.tombstones.contains(job)
    }

    /// The last known head of a job whose record this node has passed to others.
    pub(super) fn moved(&self, job: JobId) -> Option<&JobReplica> {
        self.moved.get(&job)
    }

    fn remember_moved(&mut self, head: JobReplica) {
        self.moved.insert(head.job, head);
        if self.moved.len() > MAX_MOVED {
            self.moved.pop_first();
        }
    }

    fn forget_moved(&mut self, job: JobId) {
        self.moved.remove(&job);
    }

    /// Records that another owner is gone. Returns since when it has been.
    fn mark_absent(&mut self, owner: NodeId, now: Time) -> Time {
        *self.absent.entry(owner).or_insert(now)
    }

    fn mark_present(&mut self, owner: &NodeId) {
        self.absent.remove(owner);
    }

    /// Forgets the absence of nodes that no longer share a job with this one.
    fn prune_absent(&mut self) {
        self.absent.retain(|node, _| self.co_owners.contains(node));
    }

    pub(super) const fn is_handing_over(&self) -> bool {
        self.handing_over
    }

    /// Compares the indices with the job records. The error describes the difference.
    pub(super) fn check(&self, jobs: &Jobs, me: NodeId) -> Result<(), String> {
        for job in jobs.values() {
            let mut others = job.owners.iter().chain(&job.former);
            if let Some(peer) =
                others.find(|peer| **peer != me && !self.co_owners.shares(peer, &job.id))
            {
                return Err(format!(
                    "job {} is not indexed under its owner {peer:?}",
                    job.id
                ));
            }
        }
        for (peer, ids) in self.co_owners.iter() {
            let owns = |job: &Job| job.owners.contains(peer) || job.former.contains(peer);
            if let Some(id) = ids.iter().find(|id| !jobs.get(id).is_some_and(owns)) {
                return Err(format!("{peer:?} is wrongly indexed as an owner of {id}"));
            }
        }
        let is_over = |id: &TaskId| jobs.task(*id).is_some_and(|task| task.state.is_over());
        match self.uncommitted.iter().find(|id| !is_over(id)) {
            Some(id) => Err(format!("{id} has an uncommitted result, but has not ended")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::testing::{A, B, ME, job, task};

    #[test]
    fn only_reachable_owners_with_all_changes_count_as_copies() {
        let (mut replication, mut job) = (Replication::default(), job(1, 1));
        job.durable = true;
        assert_eq!(replication.copies_of(&job, |_| true, ME), 3);
        assert_eq!(replication.copies_of(&job, |node| *node != B, ME), 2);
        replication.send_head(A, job.id);
        assert_eq!(replication.copies_of(&job, |_| true, ME), 2);
        replication.broadcast_state(&job, Some(0), ME);
        assert_eq!(replication.copies_of(&job, |_| true, ME), 1);
        assert!(replication.is_up_to_date(&ME, job.id));
    }

    #[test]
    fn forgetting_a_job_drops_its_pending_work() {
        let (mut replication, job) = (Replication::default(), job(1, 2));
        replication.add_job(&job, ME);
        replication.send_record(A, &job);
        replication.await_commit(task(1, 0));
        replication.await_commit(task(1, 1));
        replication.cancel_commit(task(1, 0));
        assert!(!replication.is_uncommitted(task(1, 0)) && replication.is_uncommitted(task(1, 1)));
        assert!(replication.check(&Jobs::default(), ME).is_err());
        replication.forget_job(&job);
        assert!(replication.is_up_to_date(&A, job.id) && replication.uncommitted_jobs().is_empty());
        assert_eq!(replication.check(&Jobs::default(), ME), Ok(()));
    }
}
