//! Rules for moving the replicas of a service, shared by hosts and owners.

use std::time::Duration;

use starling_placement::items::Items;
use starling_placement::plan::CachedNode;
use starling_placement::select::Purpose;
use starling_placement::{Capacity, NodeFacts, Share, could_ever};
use starling_wire::{JobId, JobSpec, NodeId, Restart};

use crate::context::Ctx;
use crate::context::as_candidate;
use crate::demand::{demand_of, need_of};
use crate::trust::could_run;

/// Time between a task's removal from service and its stop, in which open connections finish.
pub(crate) const DRAIN_PERIOD: Duration = Duration::from_secs(2);

/// Whether a job is a service: its tasks are replicas that run until the job is stopped.
pub(crate) fn is_service(spec: &JobSpec) -> bool {
    spec.restart == Restart::Always && spec.schedule.is_none()
}

/// Whether a project that is left with `share` gives up tasks to one that then has the share `claimant`. Other tasks
/// finish by themselves and need a margin, but only preemption makes the share of replicas fair.
pub(crate) fn yields(share: Share, claimant: Share, are_replicas: bool) -> bool {
    const ROUNDING: f64 = 1.001;
    share.yields_to(claimant) || (are_replicas && share.as_f64() * ROUNDING >= claimant.as_f64())
}

/// Whether clients may connect to a job's tasks. A container or VM can listen on ports that the job does not list.
pub(crate) fn takes_connections(spec: &JobSpec) -> bool {
    spec.container.is_some()
        || spec.vm.is_some()
        || spec.ready.is_some()
        || spec.is_published()
        || !spec.proxy_protocol.is_empty()
        || spec.has_dynamic_port()
        || !spec.reserved_ports().is_empty()
}

/// The nodes other than `from` that accept tasks and meet a job's constraints, regardless of their free capacity. A
/// service on each node has none.
pub(crate) fn destinations<'a>(
    spec: &'a JobSpec,
    from: NodeId,
    ctx: &Ctx<'a>,
) -> impl Iterator<Item = CachedNode<'a, NodeId>> + use<'a> {
    let (gossip, need) = (ctx.gossip, need_of(spec));
    let members = gossip
        .members()
        .filter(move |member| member.node != from && !spec.sharing.each_node);
    members
        .filter_map(as_candidate(gossip))
        .filter(move |known| Purpose::Place.admits(&need, known))
        .filter(move |known| could_run(gossip, &known.node, known.facts.labels, spec))
}

/// How many of a job's tasks an empty node could run at a time.
pub(crate) fn tasks_per_node(spec: &JobSpec, facts: &NodeFacts<'_>) -> u32 {
    let demand = demand_of(spec);
    let most = match could_ever(&demand.need(), facts) {
        Err(_) => 0,
        Ok(()) if !demand.ports.is_empty() || demand.terms.apart.contains(&demand.terms.name) => 1,
        Ok(()) => u32::MAX,
    };
    Capacity::new(facts.capacity, Items::from_labels(facts.labels)).tasks_for(&demand, most)
}

/// The idempotency key of the job that starts a stopped one again.
pub(crate) fn start_key(stopped: JobId) -> String {
    format!("start-{stopped}")
}

/// Whether a job has a [`start_key`], and is not an update of such a job.
pub(crate) fn is_start(spec: &JobSpec) -> bool {
    spec.replaces.is_none()
        && spec
            .key
            .strip_prefix("start-")
            .is_some_and(|id| id.parse::<JobId>().is_ok())
}
