//! Candidate nodes for placement, and temporary backoff from unreliable ones.

use std::collections::VecDeque;
use std::time::Duration;

use rand::RngExt;
use starling_placement::plan::CachedNode;
use starling_placement::select::is_free;
use starling_placement::{Need, NodeFacts};
use starling_sorted::SortedMap;
use starling_units::Backoff;
use starling_wire::{JobId, NodeId, Time};

use crate::context::{Ctx, as_candidate};

/// In clusters up to this size all members are candidates; in larger ones a random sample is.
const MAX_UNSAMPLED: usize = 64;
/// Size of the random sample for a single task.
const SAMPLE_SIZE: usize = 48;
/// Backoff from a node that refused a claim despite reporting free capacity.
const BACKOFF: Backoff = Backoff::seconds(1, 64);
/// Maximum number of nodes that are avoided at a time.
const MAX_BACKED_OFF: usize = 1_024;

/// Nodes that are temporarily avoided because they refused a claim while still reporting free capacity.
#[derive(Debug, Default)]
pub(super) struct Distrusted {
    nodes: SortedMap<NodeId, (Time, Duration)>,
}

impl Distrusted {
    /// A node refused a claim despite reporting free capacity. Claims that were sent together count once.
    pub(super) fn add(&mut self, node: NodeId, now: Time) {
        if !self.trusts(&node, now) {
            return;
        }
        if self.nodes.len() >= MAX_BACKED_OFF {
            self.nodes.retain(|_, (until, _)| *until > now);
        }
        if self.nodes.len() >= MAX_BACKED_OFF && !self.nodes.contains_key(&node) {
            return;
        }
        let last = self.nodes.get(&node).map(|(_, last)| *last);
        let pause = BACKOFF.after(last.unwrap_or_default());
        self.nodes.insert(node, (now + pause, pause));
    }

    /// A node accepted a claim.
    pub(super) fn clear(&mut self, node: &NodeId) {
        self.nodes.remove(node);
    }

    /// Whether a node is currently a candidate.
    pub(super) fn trusts(&self, node: &NodeId, now: Time) -> bool {
        self.nodes.get(node).is_none_or(|(until, _)| *until <= now)
    }
}

/// Number of jobs that must fail in a row on a node before it is avoided.
const FAILED_JOBS: usize = 3;
/// Time for which such a node is avoided. Each further failing job doubles it.
const FAILURE_BACKOFF: Backoff = Backoff::seconds(30, 600);

/// Nodes on which several jobs failed in a row, for example because of a worn disk or a missing library. Other nodes
/// are preferred.
#[derive(Debug, Default)]
pub(super) struct Failing {
    nodes: SortedMap<NodeId, Failures>,
}

#[derive(Debug, Default)]
struct Failures {
    /// The last jobs of which a task failed there, with no success since.
    jobs: VecDeque<JobId>,
    pause: Duration,
    until: Time,
}

impl Failing {
    /// A task failed on a node.
    pub(super) fn failed(&mut self, node: NodeId, job: JobId, now: Time) {
        if self.nodes.len() >= MAX_BACKED_OFF && !self.nodes.contains_key(&node) {
            return;
        }
        let failures = self.nodes.entry(node).or_default();
        if failures.jobs.contains(&job) {
            return;
        }
        failures.jobs.push_back(job);
        if failures.jobs.len() >= FAILED_JOBS {
            failures.pause = FAILURE_BACKOFF.after(failures.pause);
            failures.until = now + failures.pause;
        }
        if failures.jobs.len() > FAILED_JOBS {
            failures.jobs.pop_front();
        }
    }

    /// A task succeeded on a node.
    pub(super) fn succeeded(&mut self, node: &NodeId) {
        self.nodes.remove(node);
    }

    /// Whether others are to be tried first.
    pub(super) fn avoids(&self, node: &NodeId, now: Time) -> bool {
        self.nodes
            .get(node)
            .is_some_and(|failures| failures.until > now)
    }
}

/// The candidates of a round. A large view is sampled, unless too few nodes in the sample have free capacity.
pub(super) fn sample_view<'a>(
    need: &Need<'_>,
    count: u32,
    distrusted: &Distrusted,
    ctx: &mut Ctx<'a>,
) -> Vec<CachedNode<'a, NodeId>> {
    let gossip = ctx.gossip;
    let usable = as_candidate(gossip);
    if gossip.member_count() > MAX_UNSAMPLED {
        let start = NodeId(ctx.rng.random());
        let part = SAMPLE_SIZE.max(count as usize * 2);
        let members = gossip.members_from(&start).filter_map(usable);
        let view: Vec<_> = members.take(part).collect();
        let roomy = |known: &&CachedNode<'_, NodeId>| {
            is_free(need, known) && distrusted.trusts(&known.node, ctx.now)
        };
        if view.iter().filter(roomy).count() >= SAMPLE_SIZE / 8 + count as usize {
            return view;
        }
    }
    gossip.members().filter_map(usable).collect()
}

/// The static facts of a live member.
pub(in crate::owner) fn facts_of<'a>(ctx: &Ctx<'a>, node: &NodeId) -> Option<NodeFacts<'a>> {
    let gossip = ctx.gossip;
    let member = gossip.member(node).filter(|m| m.state.is_live())?;
    let fixed = member.fixed?;
    Some(NodeFacts {
        capacity: fixed.capacity,
        labels: &fixed.labels,
        platform: &fixed.platform,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_where_three_jobs_failed_in_a_row_is_avoided_for_a_while() {
        let (mut failing, node) = (Failing::default(), NodeId([1; 32]));
        for _ in 0..5 {
            failing.failed(node, JobId(1), Time::ZERO);
        }
        failing.failed(node, JobId(2), Time::ZERO);
        assert!(!failing.avoids(&node, Time::ZERO), "it may be the jobs");
        failing.failed(node, JobId(3), Time::ZERO);
        assert!(failing.avoids(&node, Time::ZERO));
        assert!(!failing.avoids(&node, Time::ZERO + FAILURE_BACKOFF.first));
        failing.failed(node, JobId(4), Time::ZERO);
        assert!(failing.avoids(&node, Time::ZERO + FAILURE_BACKOFF.first));
        failing.succeeded(&node);
        assert!(!failing.avoids(&node, Time::ZERO));
    }

    #[test]
    fn a_burst_of_refusals_counts_once() {
        let (mut backoff, node) = (Distrusted::default(), NodeId([1; 32]));
        for _ in 0..10 {
            backoff.add(node, Time::ZERO);
        }
        assert!(backoff.trusts(&node, Time::ZERO + BACKOFF.first));
    }

    #[test]
    fn a_backoff_grows_and_ends() {
        let (mut backoff, node) = (Distrusted::default(), NodeId([1; 32]));
        let second = Duration::from_secs(1);
        backoff.add(node, Time::ZERO);
        assert!(!backoff.trusts(&node, Time::ZERO));
        assert!(backoff.trusts(&node, Time::ZERO + second));
        backoff.add(node, Time::ZERO + second);
        assert!(!backoff.trusts(&node, Time::ZERO + 2 * second));
        backoff.clear(&node);
        assert!(backoff.trusts(&node, Time::ZERO + 2 * second));
    }
}
