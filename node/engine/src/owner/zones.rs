//! Failure domains. Nodes that fail together, such as a rack, a power strip or a site, share a `zone` label. A job's
//! owners and a service's replicas are spread over zones where possible. A job's `spread` names another label.

use starling_gossip::Gossip;
use starling_sorted::SortedMap;
use starling_wire::{NodeId, Restart};

use crate::context::Ctx;
use crate::job::{Job, Task};
use crate::sizing::is_sized_by_owner;

/// The label that names a node's failure domain.
const ZONE: &str = "zone";
/// Maximum number of replicas for which a service is placed one task at a time.
const MAX_REPLICAS: u32 = 64;
/// Number of nodes without a zone over which a service with a target is spread by default.
pub(super) const MIN_TARGET_NODES: usize = 3;

/// The value of a node's label `zone`, if it has one.
pub(super) fn zone<'a>(node: &NodeId, ctx: &Ctx<'a>) -> Option<&'a str> {
    let gossip = ctx.gossip;
    let fixed = if *node == ctx.me {
        Some(gossip.my_fixed())
    } else {
        ctx.members.fixed(node, gossip)
    };
    fixed
        .and_then(|fixed| fixed.labels.get(ZONE))
        .map(String::as_str)
}

/// Chooses among `able`, which is in order of preference. Admins precede workers. Among either, a node in a zone that
/// `held` lacks comes first, then a node without a zone.
pub(super) fn apart_from(
    held: &[NodeId],
    able: impl Iterator<Item = NodeId>,
    ctx: &Ctx<'_>,
) -> Option<NodeId> {
    let taken: Vec<&str> = held.iter().filter_map(|node| zone(node, ctx)).collect();
    // The first node wins a tie.
    able.min_by_key(|node| {
        let crowding = zone(node, ctx).map_or(1, |zone| u8::from(taken.contains(&zone)) * 2);
        (!ctx.is_admin(node), crowding)
    })
}

/// An owner other than this node that shares its zone with another owner, although an unused zone has an eligible node.
pub(super) fn crowded<'a>(
    owners: &[NodeId],
    able: impl FnOnce() -> &'a [NodeId],
    ctx: &Ctx<'_>,
) -> Option<NodeId> {
    let zones: Vec<Option<&str>> = owners.iter().map(|owner| zone(owner, ctx)).collect();
    let (at, _) = zones.iter().enumerate().rev().find(|(at, here)| {
        let shared = here.is_some() && zones.iter().filter(|other| other == here).count() > 1;
        shared && owners.get(*at) != Some(&ctx.me)
    })?;
    let other = |node: &NodeId| {
        let zone = zone(node, ctx);
        zone.is_some() && !zones.contains(&zone)
    };
    able().iter().any(other).then(|| owners.get(at).copied())?
}

/// Whether a job's replicas are placed one at a time, each where there are the fewest.
pub(super) fn is_spread(job: &Job) -> bool {
    let sharing = &job.spec.sharing;
    let by_default = job.spec.restart == Restart::Always && job.wanted() <= MAX_REPLICAS;
    let has_several = job.wanted() >= 2 || sharing.set.is_some();
    has_several && !sharing.each_node && (by_default || sharing.spread.is_some())
}

/// Whether the cluster has several zones.
pub(super) fn has_several(ctx: &Ctx<'_>) -> bool {
    let fixed = ctx.gossip.members().filter_map(|member| member.fixed);
    let mut zones = fixed.filter_map(|fixed| fixed.labels.get(ZONE));
    let first = zones.next();
    zones.any(|zone| Some(zone) != first)
}

/// A value of the label over which replicas are spread. A node without the label is its own domain.
pub(super) type Domain<'a> = Result<&'a str, NodeId>;

/// The number of a job's replicas in each domain.
pub(super) struct Spread<'a> {
    label: &'a str,
    gossip: &'a Gossip,
    counts: SortedMap<Domain<'a>, u32>,
    /// The nodes of the other members of the job's set.
    siblings: &'a [NodeId],
}

impl<'a> Spread<'a> {
    /// Counts a job's placed tasks, and one more on each of the `planned` nodes. `None` if the job is not spread.
    pub(super) fn of(
        job: &'a Job,
        planned: impl Iterator<Item = NodeId>,
        gossip: &'a Gossip,
    ) -> Option<Self> {
        let label = job.spec.sharing.spread.as_deref().unwrap_or(ZONE);
        let mut spread = is_spread(job).then(|| Self {
            label,
            gossip,
            counts: SortedMap::new(),
            siblings: &job.siblings,
        })?;
        // A task that has lost its placement still names its last node.
        let occupies = |task: &&Task| task.state.is_placed() || task.retry_node().is_some();
        for node in job
            .tasks
            .iter()
            .filter(occupies)
            .filter_map(|task| task.node)
            .chain(planned)
            .chain(job.siblings.iter().copied())
        {
            *spread.counts.entry(spread.domain(&node)).or_default() += 1;
        }
        // Beyond a few nodes, the speed of a node matters more to a target than the loss of one.
        let is_enough = job.spec.sharing.spread.is_none()
            && is_sized_by_owner(&job.spec.sizing)
            && spread.counts.len() >= MIN_TARGET_NODES
            && spread.counts.keys().all(Result::is_err);
        (!is_enough).then_some(spread)
    }

    pub(super) fn domain(&self, node: &NodeId) -> Domain<'a> {
        let fixed = self.gossip.member(node).and_then(|member| member.fixed);
        fixed
            .and_then(|fixed| fixed.labels.get(self.label))
            .map(String::as_str)
            .ok_or(*node)
    }

    /// Lower is better. The members of a set also avoid each other's nodes within a domain, because their volumes make the
    /// first choice permanent.
    pub(super) fn rank(&self, node: &NodeId) -> u32 {
        let count = |nodes: usize| u32::try_from(nodes).unwrap_or(u32::MAX);
        let here = self.siblings.iter().filter(|it| *it == node).count();
        self.beside(node)
            .saturating_mul(count(self.siblings.len() + 1))
            .saturating_add(count(here))
    }

    /// The number of replicas in a node's domain.
    pub(super) fn beside(&self, node: &NodeId) -> u32 {
        self.counts.get(&self.domain(node)).copied().unwrap_or(0)
    }
}
