//! The distance of each candidate from a job's files and from the services that it uses.

use starling_gossip::Gossip;
use starling_placement::site;
use starling_sorted::SortedSet;
use starling_wire::NodeId;

use crate::job::Job;
use crate::owner::jobs::Jobs;

pub(super) struct Sites<'a> {
    gossip: &'a Gossip,
    /// The nodes near which the job should run.
    homes: SortedSet<NodeId>,
    /// The size of its files.
    bytes: u64,
}

impl<'a> Sites<'a> {
    pub(super) fn of(job: &Job, jobs: &Jobs, gossip: &'a Gossip) -> Self {
        let mut homes = Self::hosts_of_used_services(job, jobs);
        if homes.is_empty() {
            homes.insert(job.taker);
        }
        let bytes = job
            .spec
            .files
            .iter()
            .map(|file| file.size)
            .fold(0, u64::saturating_add);
        Self {
            gossip,
            homes,
            bytes,
        }
    }

    pub(super) fn distance(&self, node: &NodeId) -> f64 {
        let is_elsewhere = !self
            .homes
            .iter()
            .any(|home| self.gossip.share_site(home, node));
        site::penalty(
            is_elsewhere,
            if self.gossip.is_remote(node) {
                self.bytes
            } else {
                0
            },
        )
    }

    /// The hosts of the jobs that a job connects to or waits for, among the jobs that this node acts for.
    fn hosts_of_used_services(job: &Job, jobs: &Jobs) -> SortedSet<NodeId> {
        let spec = &job.spec;
        let awaited = spec.after.iter().map(|after| &after.name);
        let names = spec.services.iter().chain(awaited);
        let names: Vec<String> = names.map(|name| spec.resolve_name(name)).collect();
        if names.is_empty() {
            return SortedSet::new();
        }
        let open = jobs.values();
        let open = open.filter(|other| other.actor == job.actor && !other.state.is_over());
        let used = open.filter(|other| names.contains(&other.spec.resolve_name(&other.spec.name)));
        let tasks = used.flat_map(|other| &other.tasks);
        let placed = tasks.filter(|task| task.state.is_placed());
        placed.filter_map(|task| task.node).collect()
    }
}
