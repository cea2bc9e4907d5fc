//! The scout role. A scout knows the occupancy of each node in its group, and answers owners' queries for candidates.

use rand::RngExt;
use starling_placement::plan::CachedNode;
use starling_placement::preempt::{Cost, cheapest};
use starling_placement::select::Purpose;
use starling_placement::{Need, Plan, Resources, Rule, plan};
use starling_sorted::{Order as _, SortedSet};
use starling_wire::NodeId;
use starling_wire::jobs::{CandidateNode, JobMessage};
use starling_wire::sharing::{Preemptible, SharingMessage};

use crate::context::{Ctx, as_cached_node};
use crate::demand::Demand;
use crate::groups::{ONE_GROUP, Scouts, is_one_group, view_is_partial};

/// Number of candidates offered for a single task. The first may be full by the time it is claimed.
const OFFERED: usize = 4;

/// Number of further nodes offered for a preemption, because other owners may choose the same victims.
const SPARE_COSTS: usize = 7;

/// Maximum number of candidates that are sent in one reply, or accepted from one.
pub(crate) const MAX_OFFERED: usize = 64;

/// Ranks these nodes for `tasks` tasks by their cached state.
pub(crate) fn best_of(
    need: &Need<'_>,
    tasks: u32,
    view: &[CachedNode<'_, NodeId>],
    ctx: &mut Ctx<'_>,
) -> Plan<NodeId> {
    let mut policy = ctx.config.policy;
    policy.live = false;
    let rng = &mut *ctx.rng;
    let mut plan = ctx.knowledge.judge(&policy, |fit| {
        let rule = Rule {
            policy,
            fit,
            sample: view.len(),
        };
        plan(need, tasks, view, &rule, rng)
    });
    plan.probes = plan.probes.max(OFFERED).min(plan.candidates.len());
    plan
}

/// Redirects a node that has contacted this scout to other scouts if the group is full, which means that too many nodes
/// know this one.
pub(crate) fn redirect_if_full(node: NodeId, ctx: &mut Ctx<'_>) {
    if is_one_group(ctx.gossip) || !ctx.group.is_full_for(&node, ctx.now) {
        return;
    }
    ctx.send(node, JobMessage::GroupFull);
}

/// The nodes that this scout can offer.
pub(crate) fn places(ctx: &mut Ctx<'_>) -> SortedSet<NodeId> {
    let gossip = ctx.gossip;
    if is_one_group(gossip) {
        return gossip.live().collect();
    }
    let mut places: SortedSet<NodeId> = ctx.group.members(ctx.now).collect();
    places.insert(ctx.me);
    // A node that is asked although it is no scout has no group, so it uses gossiped loads.
    let is_scout = Scouts::in_view(gossip).contains(&ctx.me);
    let sample = gossip
        .members_from(&NodeId(ctx.rng.random()))
        .take(ONE_GROUP);
    let sample = sample.filter(|member| !is_scout || member.fixed.is_none());
    places.extend(sample.map(|member| member.node));
    places
}

/// Answers an owner's query for candidates in this node's group.
pub(crate) fn on_find(owner: NodeId, request: u64, need: &Need<'_>, tasks: u32, ctx: &mut Ctx<'_>) {
    let gossip = ctx.gossip;
    let members = places(ctx)
        .into_iter()
        .filter_map(|node| gossip.member(&node));
    let view: Vec<_> = members
        .filter_map(as_cached_node)
        .filter(|node| Purpose::Place.admits(need, node))
        .collect();
    let plan = best_of(need, tasks, &view, ctx);
    let best = plan.candidates.iter().take(plan.probes.min(MAX_OFFERED));
    let items = best.filter_map(|ranked| {
        let known = view.iter().find(|known| known.node == ranked.node)?;
        Some(CandidateNode {
            node: known.node,
            load: known.load,
            age_ms: u32::try_from(known.age.as_millis()).unwrap_or(u32::MAX),
        })
    });
    let items: Vec<CandidateNode> = items.collect();
    // If this view lacks members, so does the owner's. It needs one candidate per task, and a spare.
    let unknown = if view_is_partial(gossip) {
        tasks.saturating_add(1) as usize
    } else {
        0
    };
    let (records, parts) = gossip.records_of(items.iter().take(unknown).map(|place| place.node));
    ctx.send(
        owner,
        JobMessage::Places {
            request,
            items,
            records,
            parts,
        },
    );
    redirect_if_full(owner, ctx);
}

/// Answers an owner's query for the nodes in this group where preemption costs least. `own` lists this node's tasks.
pub(crate) fn on_find_victims(
    owner: NodeId,
    request: u64,
    (demand, tasks): (&Demand<'_>, u32),
    own: &[Preemptible],
    ctx: &mut Ctx<'_>,
) {
    let (gossip, need) = (ctx.gossip, demand.need());
    let members = places(ctx)
        .into_iter()
        .filter_map(|node| as_cached_node(gossip.member(&node)?));
    let able = members.filter(|known| Purpose::Preempt.admits(&need, known));
    let costs = able.filter_map(|known| {
        let (at, tasks) = match known.node == ctx.me {
            true => (ctx.now, own),
            false => ctx.group.preemptible(&known.node)?,
        };
        let age_ms = ctx.now.as_millis().saturating_sub(at.as_millis());
        Some((
            known.node,
            estimate_cost(demand, known.load.free, tasks, age_ms)?,
        ))
    });
    let mut items: Vec<(NodeId, Cost)> = costs.collect();
    items.order_by_key(|(_, cost)| *cost);
    items.truncate(
        (tasks as usize)
            .saturating_add(SPARE_COSTS)
            .min(MAX_OFFERED),
    );
    let unknown = items
        .iter()
        .map(|(node, _)| *node)
        .filter(|_| view_is_partial(gossip));
    let (records, parts) = gossip.records_of(unknown);
    ctx.send(
        owner,
        SharingMessage::Costs {
            request,
            items,
            records,
            parts,
        }
        .into(),
    );
}

/// The cost of preempting for one task on a node whose list of `tasks` is `age_ms` old.
fn estimate_cost(
    demand: &Demand<'_>,
    free: Resources,
    tasks: &[Preemptible],
    age_ms: u64,
) -> Option<Cost> {
    let lower = tasks
        .iter()
        .filter(|(priority, ..)| *priority < demand.terms.priority);
    let (costs, sizes): (Vec<Cost>, Vec<Resources>) = lower
        .map(|(priority, cpu, mebibytes, tenths, members)| {
            let cost = Cost::of_task(*priority, *cpu, u64::from(*tenths) * 100 + age_ms, *members);
            // Disk space is not reported, so the host decides about it.
            (
                cost,
                Resources {
                    cpu: *cpu,
                    memory: u64::from(*mebibytes) << 20,
                    disk: demand.resources.disk,
                },
            )
        })
        .unzip();
    let suffices = |set: &[usize]| {
        demand
            .resources
            .fits(&set.iter().fold(free, |sum, at| sum.plus(&sizes[*at])))
    };
    cheapest(&costs, suffices).map(|(_, cost)| cost)
}
