//! Conversions between a task's [`Demand`] and the job specs and frames that carry it.

use starling_placement::{ClassId, Need, Resources, Terms};
use starling_wire::jobs::JobMessage;
use starling_wire::sharing::{SharingMessage, TaskDemand};
use starling_wire::{JobSpec, NodeId, Port, Restart};

use crate::context::Ctx;

/// The requirements of one task.
pub(crate) type Demand<'a> = starling_placement::Demand<'a, Port>;

/// The demand of each task of a job. It names the job only if that has affinity rules.
pub(crate) fn demand_of(spec: &JobSpec) -> Demand<'_> {
    basic_demand_of(spec)
        .with_ports(spec.required_ports())
        .with_terms(terms_of(spec, spec.sharing.has_affinity()))
}

/// The demand of each task of a job, with the name by which other jobs may exclude it from their nodes.
pub(crate) fn named_demand_of(spec: &JobSpec) -> Demand<'_> {
    demand_of(spec).with_terms(terms_of(spec, true))
}

fn basic_demand_of(spec: &JobSpec) -> Demand<'_> {
    let class = ClassId::of(&spec.class_name());
    demand_from(spec.need, class, spec.max_slowdown).with_constraints(&spec.constraints)
}

pub(crate) fn terms_of(spec: &JobSpec, is_named: bool) -> Terms {
    let sharing = &spec.sharing;
    let resolve = |name: &String| is_named.then(|| spec.resolve_name(name));
    let own = sharing.each_node.then_some(&spec.name);
    Terms {
        priority: spec.priority(),
        project: spec.project.clone(),
        items: sharing.resources.clone(),
        name: resolve(&spec.name).unwrap_or_default(),
        near: sharing.near.iter().filter_map(resolve).collect(),
        apart: sharing
            .apart
            .iter()
            .chain(own)
            .filter_map(resolve)
            .collect(),
    }
}

/// The part of a job's demand by which nodes are ranked.
pub(crate) fn need_of(spec: &JobSpec) -> Need<'_> {
    basic_demand_of(spec).need()
}

/// The need of a job's task at the lower end of its CPU range.
pub(crate) fn least_need_of(spec: &JobSpec) -> Need<'_> {
    let mut need = need_of(spec);
    need.resources.cpu = spec.sizing.cpu.map_or(spec.need.cpu, |cpu| cpu.min);
    need
}

pub(crate) fn to_wire(demand: &Demand<'_>) -> TaskDemand {
    TaskDemand {
        need: demand.resources,
        class: demand.class,
        max_slowdown: demand.max_slowdown,
        ports: demand.ports.clone(),
        terms: demand.terms.clone(),
    }
}

pub(crate) fn from_wire(demand: TaskDemand) -> Demand<'static> {
    demand_from(demand.need, demand.class, demand.max_slowdown)
        .with_ports(demand.ports)
        .with_terms(demand.terms)
}

/// Whether a message about this demand carries its terms. Default terms need none.
pub(crate) fn sends_terms(demand: &Demand<'_>) -> bool {
    demand.terms != Terms::default()
}

/// A demand from the fields that all frames and rows have in common.
pub(crate) fn demand_from(
    resources: Resources,
    class: ClassId,
    max_slowdown: u32,
) -> Demand<'static> {
    Demand::new(resources)
        .with_class(class)
        .with_max_slowdown(max_slowdown)
}

/// Asks a host how many such tasks it would accept.
pub(crate) fn send_probe(host: NodeId, request: u64, demand: &Demand<'_>, ctx: &mut Ctx<'_>) {
    let message = match sends_terms(demand) {
        true => SharingMessage::Probe(request, to_wire(demand)).into(),
        false => JobMessage::Probe {
            request,
            need: demand.resources,
            class: demand.class,
            max_slowdown: demand.max_slowdown,
            ports: demand.ports.clone(),
        },
    };
    ctx.send(host, message);
}

/// Joins a host's waitlist with `tasks` waiting tasks.
pub(crate) fn wait_message(demand: &Demand<'_>, tasks: u32) -> JobMessage {
    JobMessage::Wait {
        need: demand.resources,
        class: demand.class,
        max_slowdown: demand.max_slowdown,
        ports: demand.ports.clone(),
        tasks,
    }
}

/// Asks a scout for the best nodes for `tasks` tasks.
pub(crate) fn find_message(request: u64, demand: &Demand<'_>, tasks: u32) -> JobMessage {
    JobMessage::Find {
        request,
        need: demand.resources,
        class: demand.class,
        max_slowdown: demand.max_slowdown,
        constraints: demand.constraints.to_vec(),
        tasks,
    }
}

/// Whether placement must probe hosts directly, because scouts do not know their reserved ports or their volumes.
pub(crate) fn asks_hosts(spec: &JobSpec) -> bool {
    !spec.reserved_ports().is_empty()
        || spec.binding_volumes().next().is_some()
        || spec.state_paths().next().is_some()
        || (spec.restart == Restart::Always && spec.has_anonymous_volumes())
}
