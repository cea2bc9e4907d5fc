//! Translates a fault request into one part per affected node.

use std::time::Duration;

use starling_api::{
    ApiError, CHAOS_LABEL, Fault, FaultRequest, NodeRef, NodeState, NodeView, choose_node, codes,
};
use starling_peer::faults::{Block, FaultEffect, NoLink, Part};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{NodeId, TaskId};

/// Maximum number of faults per request.
const MAX_FAULTS: usize = 1_024;
/// Maximum time from the request to the end of a fault.
const MAX_DURATION: Duration = Duration::from_secs(7 * 24 * 3600);
/// Maximum message delay in milliseconds.
const MAX_DELAY: u64 = 60_000;
/// Maximum duration of a CPU load fault.
const MAX_LOAD_DURATION: Duration = Duration::from_secs(3_600);
/// Maximum number of nodes named in a description.
const MAX_NAMED: usize = 5;

/// The parts of each node.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Plan {
    pub parts: SortedMap<NodeId, Vec<Part>>,
    /// Live nodes that do not allow faults.
    pub spared: Vec<NodeRef>,
}

/// A node that allows faults.
#[derive(Clone, Debug)]
struct Site {
    id: NodeId,
    name: String,
}

/// Assigns the faults to nodes. Fails if a named node does not allow faults.
pub(crate) fn plan(
    request: u64,
    faults: &[FaultRequest],
    nodes: &[NodeView],
) -> Result<Plan, ApiError> {
    if faults.is_empty() || faults.len() > MAX_FAULTS {
        let problem = format!("invalid number of faults: {}", faults.len());
        let remedy = format!("request 1 to {MAX_FAULTS}");
        return Err(ApiError::invalid("faults", problem, remedy));
    }
    let is_live = |node: &&NodeView| matches!(node.state, NodeState::Alive | NodeState::Suspect);
    let (allowing, spared): (Vec<&NodeView>, Vec<&NodeView>) =
        nodes.iter().filter(is_live).partition(|node| allows(node));
    let all: Vec<Site> = allowing.into_iter().filter_map(site).collect();
    let mut plan = Plan {
        parts: SortedMap::new(),
        spared: spared.into_iter().map(NodeView::reference).collect(),
    };
    for (at, fault) in faults.iter().enumerate() {
        let field = |name: &str| format!("faults[{at}].{name}");
        let times = (
            Duration::from_millis(fault.after_ms),
            Duration::from_millis(fault.for_ms),
        );
        if times.1.is_zero() || times.0.saturating_add(times.1) > MAX_DURATION {
            let problem = format!("invalid fault duration: {}ms", fault.for_ms);
            let remedy = "use a positive duration that ends within a week";
            return Err(ApiError::invalid(&field("for_ms"), problem, remedy));
        }
        let (sites, hosts) =
            find_targets(fault, nodes).map_err(|error| error.with_field(&field("nodes")))?;
        if fault.nodes.is_empty() {
            let remedy = "name at least one node";
            return Err(ApiError::invalid(
                &field("nodes"),
                "the list is empty",
                remedy,
            ));
        }
        check(&fault.fault, &field("fault"))?;
        if matches!(fault.fault, Fault::Load { .. }) && times.1 > MAX_LOAD_DURATION {
            let problem = "the CPU load lasts too long (maximum 1h)";
            return Err(ApiError::invalid(
                &field("for_ms"),
                problem,
                "use a shorter duration",
            ));
        }
        let mut add = |site: &Site, what: FaultEffect, text: String| {
            let part = Part {
                request,
                after: times.0,
                length: times.1,
                what,
                text,
            };
            plan.parts.entry(site.id).or_default().push(part);
        };
        for (site, tasks) in hosts.into_values() {
            let (what, text) = task_fault(&fault.fault, tasks);
            add(&site, what, text);
        }
        match &fault.fault {
            _ if sites.is_empty() => {}
            Fault::Cut { to, one_way } => {
                let to = match find(to, nodes).map_err(|e| e.with_field(&field("fault.to")))? {
                    none if none.is_empty() => without(&all, &sites),
                    some => some,
                };
                add_partition(&sites, &to, *one_way, &mut add);
            }
            fault => add_node_fault(fault, &sites, &without(&all, &sites), &mut add),
        }
    }
    Ok(plan)
}

fn allows(node: &NodeView) -> bool {
    node.labels
        .get(CHAOS_LABEL)
        .is_some_and(|value| value == "yes")
}

fn site(node: &NodeView) -> Option<Site> {
    Some(Site {
        id: node.id.parse().ok()?,
        name: node.reference().label().to_owned(),
    })
}

/// The targeted tasks, by node.
type Hosts = SortedMap<NodeId, (Site, SortedSet<TaskId>)>;

/// Resolves the targets: whole nodes and, for a kill or a pause, tasks as `NODE:TASK`.
fn find_targets(fault: &FaultRequest, nodes: &[NodeView]) -> Result<(Vec<Site>, Hosts), ApiError> {
    let (mut whole, mut hosts) = (Vec::new(), Hosts::new());
    for name in &fault.nodes {
        let task = name
            .rsplit_once(':')
            .and_then(|(node, task)| Some((node, task.parse().ok()?)));
        let Some((node, task)) = task.filter(|_| matches!(fault.fault, Fault::Kill | Fault::Pause))
        else {
            whole.push(name.clone());
            continue;
        };
        for site in find(&[node.to_owned()], nodes)? {
            hosts
                .entry(site.id)
                .or_insert_with(|| (site, SortedSet::new()))
                .1
                .insert(task);
        }
    }
    Ok((find(&whole, nodes)?, hosts))
}

fn task_fault(fault: &Fault, tasks: SortedSet<TaskId>) -> (FaultEffect, String) {
    let plural = if tasks.len() == 1 { "" } else { "s" };
    let tasks_text = format!("{} task{plural}", tasks.len());
    match fault {
        Fault::Pause => (
            FaultEffect::PauseTasks(tasks),
            format!("pause of {tasks_text}"),
        ),
        _ => (
            FaultEffect::KillTasks(tasks),
            format!("kill of {tasks_text}"),
        ),
    }
}

/// Resolves node names. Fails if a node does not allow faults.
fn find(names: &[String], nodes: &[NodeView]) -> Result<Vec<Site>, ApiError> {
    let one = |name: &String| {
        let found = choose_node(name, nodes)?;
        let node = nodes.iter().find(|node| node.id == found.id);
        let node = node.ok_or_else(|| ApiError::not_found("node", name))?;
        if !allows(node) {
            let problem = format!("node {} does not allow fault injection", found.label());
            return Err(ApiError::new(codes::FORBIDDEN, problem)
                .with_remedy("start its daemon with `--label chaos=yes`"));
        }
        site(node).ok_or_else(|| ApiError::internal("invalid node ID"))
    };
    names.iter().map(one).collect()
}

fn check(fault: &Fault, field: &str) -> Result<(), ApiError> {
    let wrong = |problem: String, remedy| Err(ApiError::invalid(field, problem, remedy));
    match fault {
        Fault::Loss { share } if !(0.0..=1.0).contains(share) => wrong(
            format!("invalid loss rate: {share}"),
            "use a value from 0 to 1",
        ),
        Fault::Delay { ms } if !(1..=MAX_DELAY).contains(ms) => wrong(
            format!("invalid delay: {ms}ms"),
            "use a value from 1 to 60000",
        ),
        Fault::Load { cpu: 0 } => wrong("the CPU load is zero".to_owned(), "use a value above 0"),
        _ => Ok(()),
    }
}

fn without(all: &[Site], some: &[Site]) -> Vec<Site> {
    let some: SortedSet<NodeId> = some.iter().map(|site| site.id).collect();
    let rest = all.iter().filter(|site| !some.contains(&site.id));
    rest.cloned().collect()
}

fn ids(sites: &[Site]) -> SortedSet<NodeId> {
    sites.iter().map(|site| site.id).collect()
}

fn names(sites: &[Site]) -> String {
    let some: Vec<&str> = sites
        .iter()
        .take(MAX_NAMED)
        .map(|site| &*site.name)
        .collect();
    let more = match sites.len().saturating_sub(MAX_NAMED) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    format!("{}{more}", some.join(", "))
}

/// Blocks the traffic on both sides, so that it does not matter which side opens a link.
fn add_partition(
    from: &[Site],
    to: &[Site],
    one_way: bool,
    add: &mut impl FnMut(&Site, FaultEffect, String),
) {
    let links = Some(NoLink::Silent);
    for (sites, others, sends, hears) in [(from, to, true, !one_way), (to, from, !one_way, true)] {
        let text = match (sends, hears) {
            (true, true) => format!("network partition from {}", names(others)),
            (true, false) => format!("one-way partition (cannot send to {})", names(others)),
            _ => format!("one-way partition (cannot receive from {})", names(others)),
        };
        for site in sites {
            let mut peers = ids(others);
            peers.remove(&site.id);
            let block = Block {
                sends,
                hears,
                links,
            };
            add(site, FaultEffect::Block { peers, block }, text.clone());
        }
    }
}

/// Adds the parts for a fault on `sites`, including how it appears to the other nodes that allow faults.
fn add_node_fault(
    fault: &Fault,
    sites: &[Site],
    others: &[Site],
    add: &mut impl FnMut(&Site, FaultEffect, String),
) {
    let (what, text, seen) = match fault {
        Fault::Crash { tasks: true } => (
            FaultEffect::Crash { tasks: true },
            "power loss (daemon and tasks)".to_owned(),
            Some(Block::WHOLE),
        ),
        Fault::Crash { tasks: false } => (
            FaultEffect::Crash { tasks: false },
            "daemon crash".to_owned(),
            Some(Block {
                links: Some(NoLink::Refused),
                ..Block::WHOLE
            }),
        ),
        // Frames for a paused node queue up there.
        Fault::Pause => (
            FaultEffect::Pause,
            "daemon pause".to_owned(),
            Some(Block {
                links: Some(NoLink::Silent),
                ..Block::default()
            }),
        ),
        Fault::Loss { share } => {
            let text = format!("{:.3}% loss of outgoing messages", share * 100.0);
            (FaultEffect::Loss(*share), text.replace(".000", ""), None)
        }
        Fault::Delay { ms } => (
            FaultEffect::Delay(Duration::from_millis(*ms)),
            format!("{ms}ms delay of outgoing messages"),
            None,
        ),
        Fault::Load { cpu } => {
            let text = format!("background CPU load of {cpu} millicores");
            (FaultEffect::Load(*cpu), text, None)
        }
        Fault::Cut { .. } | Fault::Kill => {
            (FaultEffect::Kill, "kill of all tasks".to_owned(), None)
        }
    };
    for site in sites {
        add(site, what.clone(), text.clone());
    }
    let Some(block) = seen else { return };
    for other in others {
        let peers = ids(sites);
        let text = format!("no response from {}", names(sites));
        add(other, FaultEffect::Block { peers, block }, text);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn node(name: &str, allows: bool) -> NodeView {
        let id = NodeId([name.as_bytes()[0]; 32]);
        let labels = allows.then(|| (CHAOS_LABEL.to_owned(), "yes".to_owned()));
        NodeView {
            id: id.to_string(),
            name: name.to_owned(),
            state: NodeState::Alive,
            labels: labels.into_iter().collect(),
            ..starling_fixtures::samples::node()
        }
    }

    fn fault(nodes: &[&str], fault: Fault) -> FaultRequest {
        FaultRequest {
            nodes: nodes.iter().map(ToString::to_string).collect(),
            fault,
            after_ms: 0,
            for_ms: 1_000,
        }
    }

    #[test]
    fn both_sides_enforce_a_partition() {
        let nodes = ["a", "b", "c"].map(|name| node(name, true));
        let [a, b, c] = ["a", "b", "c"].map(|name| NodeId([name.as_bytes()[0]; 32]));
        let one_way = Fault::Cut {
            to: Vec::new(),
            one_way: true,
        };
        let plan = plan(7, &[fault(&["a"], one_way)], &nodes).unwrap();
        let blocks = |id: NodeId| match &plan.parts[&id][..] {
            [
                Part {
                    what: FaultEffect::Block { peers, block },
                    ..
                },
            ] => (peers.clone(), block.sends, block.hears),
            other => panic!("{other:?}"),
        };
        assert_eq!(blocks(a), ([b, c].into(), true, false));
        assert_eq!(blocks(b), ([a].into(), false, true));
        assert_eq!(blocks(c), ([a].into(), false, true));
    }

    #[test]
    fn a_fault_of_tasks_affects_only_their_hosts() {
        let nodes = [node("a", true), node("b", false), node("c", true)];
        let task: TaskId = "3q2ky6dzjc1t6.0".parse().unwrap();
        let of = |name: &str, kind| plan(7, &[fault(&[&format!("{name}:{task}")], kind)], &nodes);
        let parts = of("a", Fault::Pause).unwrap().parts.into_values().flatten();
        let effects: Vec<_> = parts.map(|part| part.what).collect();
        assert_eq!(effects, [FaultEffect::PauseTasks([task].into())]);
        assert_eq!(of("b", Fault::Kill).unwrap_err().code, codes::FORBIDDEN);
        let crash = of("a", Fault::Crash { tasks: true });
        assert_eq!(crash.unwrap_err().code, codes::NOT_FOUND);
    }

    #[test]
    fn only_nodes_that_allow_faults_get_parts() {
        let nodes = [node("a", true), node("b", false), node("c", true)];
        let crash = Fault::Crash { tasks: true };
        let made = plan(7, &[fault(&["a"], crash.clone())], &nodes).unwrap();
        assert_eq!(made.parts.len(), 2);
        assert_eq!(made.spared, [nodes[1].reference()]);
        let error = plan(7, &[fault(&["b"], crash.clone())], &nodes).unwrap_err();
        assert_eq!(error.code, codes::FORBIDDEN);
        assert!(error.to_string().contains("chaos=yes"), "{error}");
        let error = plan(7, &[fault(&["x"], crash.clone())], &nodes).unwrap_err();
        assert_eq!(error.code, codes::NOT_FOUND);
        let endless = FaultRequest {
            for_ms: 0,
            ..fault(&["a"], crash)
        };
        assert!(plan(7, &[endless], &nodes).is_err());
        assert!(plan(7, &[fault(&["a"], Fault::Loss { share: 2.0 })], &nodes).is_err());
    }
}
