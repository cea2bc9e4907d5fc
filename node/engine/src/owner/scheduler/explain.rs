//! The reasons of a placement, for `why`.

use starling_placement::select::{Exclusion, Purpose};
use starling_placement::{Answer, Candidate, Decision, Fit, FitScore, Miss, Need, Verdict};
use starling_sorted::SortedSet;
use starling_wire::{JobSpec, NodeId, Time};

use super::round::Round;
use crate::context::{Ctx, as_cached_node};
use crate::demand::need_of;

/// Maximum number of nodes that are named as having no route.
const MAX_NAMED: usize = 3;
/// Maximum number of excluded nodes in a decision.
pub(super) const MAX_RULED_OUT: usize = 16;

/// Describes the node that a task waits for when no known node is eligible.
pub(super) fn describe_node(
    spec: &JobSpec,
    excluded: &[(NodeId, Exclusion)],
    ctx: &Ctx<'_>,
) -> String {
    let refusal = excluded.iter().find_map(|(_, why)| match why {
        Exclusion::NoIsolation => Some(format!(
            "a node that can isolate project {}; the log of each other node gives its reason",
            spec.project
        )),
        Exclusion::Ungranted(constraint) => Some(format!(
            "a node that may have its secrets; a worker needs a label from `starling trust grant` that meets `{constraint}`"
        )),
        _ => None,
    });
    refusal.unwrap_or_else(|| match spec.pinned_node() {
        Some(name) => describe_pinned_node(spec, name, ctx),
        None => describe_able_node(spec).to_owned(),
    })
}

fn describe_pinned_node(spec: &JobSpec, name: &str, ctx: &Ctx<'_>) -> String {
    let pinned = format!("{name}, to which it is pinned");
    let members = ctx.gossip.members();
    let named = members.filter(|member| member.fixed.is_some_and(|fixed| fixed.name == name));
    match named.max_by_key(|member| member.state.is_live()) {
        Some(member) if !member.state.is_live() => format!(
            "{pinned} and which is down; if it is lost, run `starling nodes replace {name} NEW`"
        ),
        Some(member) if member.load.draining => {
            format!("{pinned} and which is draining; `starling undrain {name}` lets the task start")
        }
        _ => format!("{}: {pinned}", describe_able_node(spec)),
    }
}

const fn describe_able_node(spec: &JobSpec) -> &'static str {
    if spec.vm.is_some() {
        "a node that can run virtual machines, is large enough, meets the constraints and accepts tasks"
    } else if spec.container.is_some() {
        "a node that can run containers, is large enough, meets the constraints and accepts tasks"
    } else {
        "a node that is large enough, meets the constraints and accepts tasks"
    }
}

/// Names the nodes that could run a job's tasks if this node could reach them. Empty if there are none.
pub(super) fn describe_missing_routes(spec: &JobSpec, ctx: &Ctx<'_>) -> String {
    let (need, gossip) = (need_of(spec), ctx.gossip);
    let unreachable = gossip.members().filter(|it| !gossip.has_route(&it.node));
    let names = unreachable.filter_map(|member| {
        as_cached_node(member).filter(|node| Purpose::Place.admits(&need, node))?;
        Some(member.fixed?.name.as_str())
    });
    match names.take(MAX_NAMED).collect::<Vec<_>>()[..] {
        [] => String::new(),
        ref names => format!(
            "; there is no route from {} to {}",
            gossip.my_fixed().name,
            names.join(", ")
        ),
    }
}

/// Each port once, also if it is for both TCP and UDP.
fn ports(spec: &JobSpec) -> Vec<String> {
    let numbers: SortedSet<u16> = spec.reserved_ports().iter().map(|port| port.host).collect();
    numbers
        .iter()
        .map(|number| format!("port {number}"))
        .collect()
}

/// Describes the wait of a task that only its ports keep from every suitable node.
pub(super) fn describe_ports(spec: &JobSpec) -> String {
    format!("{} free on one node", ports(spec).join(" and "))
}

/// Describes the capacity that a task needs on one node.
pub(super) fn describe_capacity(spec: &JobSpec) -> String {
    let need = &spec.need;
    let mut words = vec![format!("{}m of CPU", need.cpu)];
    for (amount, what) in [(need.memory, "memory"), (need.disk, "disk")] {
        if amount > 0 {
            words.push(format!("{} MiB of {what}", amount.div_ceil(1 << 20)));
        }
    }
    let items = spec.sharing.resources.iter();
    words.extend(items.map(|(name, amount)| format!("{} {name}", f64::from(*amount) / 1e3)));
    words.extend(ports(spec));
    let mut words = format!("{} free on one node", words.join(" and "));
    for (rule, names) in [
        ("near", &spec.sharing.near),
        ("apart from", &spec.sharing.apart),
    ] {
        if !names.is_empty() {
            words += &format!(", {rule} {}", names.join(" and "));
        }
    }
    match spec.max_slowdown {
        0 => words,
        most => {
            let most = f64::from(most) / 1e3;
            format!("{words}, with a slowdown of at most {most:.2}x")
        }
    }
}

/// Describes the node that a task waits for when the nodes with free capacity refuse it to protect their own tasks.
pub(super) const UNCONTENDED_NODE: &str =
    "a node where it does not push another task over its slowdown limit";

/// Describes the node that a task waits for while it avoids slow platforms.
pub(super) const FASTER_NODE: &str = "a node that is much faster for its class than the free ones";

/// The reason why a node that replied to a probe would accept no task.
enum NoCapacity {
    Miss(Miss),
    /// The task would exceed the slowdown limit of a task on that node.
    SlowsOthers,
    Full,
}

impl NoCapacity {
    /// `taken` is the conflicting port that the node reported, or 0.
    fn of(need: &Need<'_>, answer: &Answer<'_, NodeId>, taken: u16, fit: &dyn Fit) -> Self {
        if taken != 0 {
            return Self::Miss(Miss::Port(taken));
        }
        let score = fit.fit(need, &answer.facts, &answer.load);
        match score.within(need) {
            Err(miss) => Self::Miss(miss),
            Ok(()) if need.resources.fits(&answer.load.free) => Self::SlowsOthers,
            Ok(()) => Self::Full,
        }
    }

    fn text(&self) -> String {
        match self {
            Self::Miss(miss) => miss.to_string(),
            Self::SlowsOthers => "a task there would exceed its slowdown limit".to_owned(),
            Self::Full => "not enough free capacity".to_owned(),
        }
    }
}

/// Records the decision of a round for `why`. Also returns whether a node refused because of its own tasks' slowdown limits.
pub(super) fn explain(
    round: &Round,
    need: &Need<'_>,
    answers: &[Answer<'_, NodeId>],
    given: &[u32],
    fit: &dyn Fit,
    batch: u32,
    now: Time,
) -> (Decision<NodeId>, bool) {
    let mut slows_others = false;
    let ranked = round.plan.candidates.iter().map(|ranked| {
        let answer = answers
            .iter()
            .zip(given)
            .find(|(answer, _)| answer.node == ranked.node);
        let live = answer.map(|(answer, _)| fit.fit(need, &answer.facts, &answer.load));
        let slowed = live.as_ref().and_then(|score| score.within(need).err());
        let reason = round.reason(&ranked.node);
        let verdict = match answer {
            Some((_, given)) if *given > 0 => Verdict::Chosen,
            Some((answer, _)) if answer.room == 0 && answer.load.draining => {
                Verdict::Refused("it is draining".to_owned())
            }
            Some(_) if reason.is_some() => Verdict::Refused(reason.unwrap_or_default().to_owned()),
            Some((answer, _)) if answer.room == 0 => {
                let taken = round.taken(&answer.node);
                let reason = NoCapacity::of(need, answer, taken, fit);
                slows_others |= matches!(reason, NoCapacity::SlowsOthers);
                Verdict::Refused(reason.text())
            }
            Some(_) => match slowed {
                Some(miss) => Verdict::Refused(miss.to_string()),
                None => Verdict::Outranked,
            },
            None if round.asked.contains(&ranked.node) => Verdict::Silent,
            None => Verdict::NotAsked,
        };
        Candidate {
            node: ranked.node,
            cached: ranked.score.clone(),
            age_ms: u64::try_from(ranked.age.as_millis()).unwrap_or(u64::MAX),
            live,
            room: answer.map(|(answer, _)| answer.room),
            verdict,
        }
    });
    let asked = &round.plan.candidates;
    let full = round
        .plan
        .ruled_out
        .iter()
        .map(|(node, miss)| (*node, miss.to_string()));
    let excluded = round.excluded.iter().take(MAX_RULED_OUT);
    let ruled_out = full
        .chain(excluded.map(|(node, why)| (*node, why.to_string())))
        .filter(|(node, _)| asked.iter().all(|candidate| candidate.node != *node))
        .map(|(node, reason)| Candidate {
            node,
            cached: FitScore::default(),
            age_ms: 0,
            live: None,
            room: None,
            verdict: Verdict::RuledOut(reason),
        });
    let decision = Decision {
        at_us: now.as_micros(),
        batch,
        candidates: ranked.chain(ruled_out).collect(),
    };
    (decision, slows_others)
}
