//! Chooses the nodes to probe, and distributes tasks according to their responses.
//!
//! Candidates are sampled from the cached view in proportion to capacity, because uniform two-choices is unstable on
//! unequal machines. They are ranked by fit, with random tie-breaking to avoid herding. The best are probed, and their
//! responses decide the placement. Taking the best node of the whole view would be worse than a random choice once the
//! view is older than about 1.5 service times.

use std::time::Duration;

use rand::{Rng, RngExt};
use starling_sorted::Order as _;

use crate::feasible::{Miss, Need, NodeFacts, NodeLoad, could_ever, feasible};
use crate::fit::{Fit, FitScore};
use crate::policy::Policy;

/// Maximum number of nodes probed in one round.
pub const MAX_PROBES: usize = 256;

/// Maximum number of candidates sampled for a batch.
const MAX_DRAWN: usize = 256;

/// Maximum number of ruled-out nodes listed in a plan.
const MAX_RULED_OUT: usize = 16;

/// Scores closer than this are as good as equal: the order among them is random.
const TIE_ZONE: f64 = 0.05;

/// A node as the cached view shows it.
#[derive(Clone, Copy, Debug)]
pub struct CachedNode<'a, K> {
    /// The node's ID.
    pub node: K,
    /// Static properties.
    pub facts: NodeFacts<'a>,
    /// Its last known load.
    pub load: NodeLoad,
    /// Age of the load record.
    pub age: Duration,
}

/// A scored candidate node.
#[derive(Clone, Debug)]
pub struct Ranked<K> {
    /// The node's ID.
    pub node: K,
    /// Its cached fit.
    pub score: FitScore,
    /// Age of the cached record.
    pub age: Duration,
}

/// The nodes to probe, and the nodes that were ruled out.
#[derive(Clone, Debug)]
pub struct Plan<K> {
    /// Sampled nodes, best first. The caller probes the first [`Plan::probes`] of them.
    pub candidates: Vec<Ranked<K>>,
    /// Number of candidates to probe.
    pub probes: usize,
    /// The first few nodes that are infeasible according to the cached view, with the reason.
    pub ruled_out: Vec<(K, Miss)>,
}

/// Settings for sampling, ranking and probing candidates.
#[derive(Clone, Copy)]
pub struct Rule<'a> {
    /// The enabled parts of the rule.
    pub policy: Policy,
    /// The scoring function.
    pub fit: &'a dyn Fit,
    /// Number of candidates to sample for a single task; see [`crate::sample`].
    pub sample: usize,
}

/// Plans the placement of `count` identical tasks over the cached `view`.
///
/// Nodes that appear full are probed only if there are too few others, since their records may be stale.
pub fn plan<K: Copy + Ord>(
    need: &Need<'_>,
    count: u32,
    view: &[CachedNode<'_, K>],
    rule: &Rule<'_>,
    rng: &mut impl Rng,
) -> Plan<K> {
    let mut available = Vec::new();
    let mut full = Vec::new();
    let mut ruled_out = Vec::new();
    for cached_node in view {
        let possible = feasible(need, &cached_node.facts, &cached_node.load);
        match possible.and_then(|()| check_slowdown_limit(need, cached_node, rule.fit)) {
            Ok(()) => available.push(cached_node),
            Err(miss) => {
                if could_ever(need, &cached_node.facts).is_ok() && !cached_node.load.draining {
                    full.push(cached_node);
                }
                if ruled_out.len() < MAX_RULED_OUT {
                    ruled_out.push((cached_node.node, miss));
                }
            }
        }
    }
    let least = if rule.policy.live { 2 } else { 1 };
    let sample = if rule.policy.cached { rule.sample } else { 0 };
    // A single task benefits from a few candidates per probe. A batch mainly needs enough capacity.
    let batch = (count as usize).saturating_mul(2).min(MAX_DRAWN);
    let wanted = sample.max(least).max(if count > 1 { batch } else { 0 });
    let drawn = draw(&available, wanted, rule, rng);
    let mut ranked = rank(drawn, need, rule, rng);
    let mut probes = probes_for_batch(need, count, &ranked).max(least);
    if ranked.len() < probes {
        let more = draw(&full, probes - ranked.len(), rule, rng);
        ranked.extend(rank(more, need, rule, rng));
    }
    probes = probes.min(ranked.len());
    let candidates = ranked
        .into_iter()
        .map(|(cached_node, score)| Ranked {
            node: cached_node.node,
            score,
            age: cached_node.age,
        })
        .collect();
    Plan {
        candidates,
        probes,
        ruled_out,
    }
}

/// Checks the predicted slowdown on a node against the task's limit.
fn check_slowdown_limit<K>(
    need: &Need<'_>,
    cached_node: &CachedNode<'_, K>,
    fit: &dyn Fit,
) -> Result<(), Miss> {
    if need.max_slowdown.is_infinite() {
        return Ok(());
    }
    fit.fit(need, &cached_node.facts, &cached_node.load)
        .within(need)
}

/// Number of ranked nodes to probe so that their cached free capacity is twice the batch's need. Half of it may already
/// be gone.
fn probes_for_batch<K>(
    need: &Need<'_>,
    count: u32,
    ranked: &[(&CachedNode<'_, K>, FitScore)],
) -> usize {
    if count <= 1 {
        return 0;
    }
    let wanted = u64::from(count) * 2;
    let mut room = 0;
    for (asked, (cached_node, _)) in (1..).zip(ranked.iter().take(MAX_PROBES)) {
        room += u64::from(cached_node.load.free.room_for(&need.resources, count));
        if room >= wanted {
            return asked;
        }
    }
    MAX_PROBES.min(count as usize * 2)
}

/// Draws up to `wanted` nodes without replacement, in proportion to their weight.
fn draw<'a, K: Copy>(
    from: &[&'a CachedNode<'a, K>],
    wanted: usize,
    rule: &Rule<'_>,
    rng: &mut impl Rng,
) -> Vec<&'a CachedNode<'a, K>> {
    let mut left: Vec<_> = from
        .iter()
        .map(|cached_node| (weight(cached_node, rule), *cached_node))
        .collect();
    let mut total: u64 = left.iter().map(|(weight, _)| weight).sum();
    let mut drawn = Vec::with_capacity(wanted.min(left.len()));
    while drawn.len() < wanted && !left.is_empty() {
        let mut at = rng.random_range(0..total);
        let chosen = left
            .iter()
            .position(|(weight, _)| {
                let here = at < *weight;
                at = at.saturating_sub(*weight);
                here
            })
            .unwrap_or(left.len() - 1);
        let (weight, cached_node) = left.swap_remove(chosen);
        total -= weight;
        drawn.push(cached_node);
    }
    drawn
}

/// A node's sampling weight: its cores times their estimated speed.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
fn weight<K>(cached_node: &CachedNode<'_, K>, rule: &Rule<'_>) -> u64 {
    if !rule.policy.capacity {
        return 1;
    }
    let cpu = f64::from(cached_node.facts.capacity.cpu.max(1));
    let speed = rule.fit.weight(&cached_node.facts).clamp(1e-3, 1e3);
    (cpu * speed * 1e3).clamp(1.0, 1e15) as u64
}

/// Orders by fit, best first, with a random order within the tie zone.
fn rank<'a, K>(
    cached_node: Vec<&'a CachedNode<'a, K>>,
    need: &Need<'_>,
    rule: &Rule<'_>,
    rng: &mut impl Rng,
) -> Vec<(&'a CachedNode<'a, K>, FitScore)> {
    let mut keyed: Vec<_> = cached_node
        .into_iter()
        .map(|cached_node| {
            let score = rule.fit.fit(need, &cached_node.facts, &cached_node.load);
            let jitter = rng.random_range(0.0..TIE_ZONE);
            (score.total() + jitter, cached_node, score)
        })
        .collect();
    keyed.order_by(|a, b| b.0.total_cmp(&a.0));
    let ranked = keyed.into_iter();
    ranked
        .map(|(_, cached_node, score)| (cached_node, score))
        .collect()
}

/// A node's response to a probe.
#[derive(Clone, Copy, Debug)]
pub struct Answer<'a, K> {
    /// The node's ID.
    pub node: K,
    /// Static properties.
    pub facts: NodeFacts<'a>,
    /// Its fresh load.
    pub load: NodeLoad,
    /// Number of such tasks that the node would accept now.
    pub room: u32,
}

/// Assigns up to `count` tasks one by one, each to the node that fits best after the earlier assignments. Skips nodes
/// on which the slowdown limit would be exceeded. Returns the number of tasks for each answer, in order. The sum may be
/// less than `count`.
pub fn share<K>(need: &Need<'_>, count: u32, answers: &[Answer<'_, K>], fit: &dyn Fit) -> Vec<u32> {
    let mut loads: Vec<_> = answers.iter().map(|answer| answer.load).collect();
    let mut scores: Vec<_> = answers
        .iter()
        .map(|answer| allowed(&fit.fit(need, &answer.facts, &answer.load), need))
        .collect();
    let mut given = vec![0; answers.len()];
    for _ in 0..count {
        let best = (0..answers.len())
            .filter(|&i| given[i] < answers[i].room && scores[i].is_some())
            .max_by(|&a, &b| {
                let score = |at: usize| scores[at].unwrap_or_default();
                score(a).total_cmp(&score(b)).then(b.cmp(&a))
            });
        let Some(best) = best else { break };
        given[best] += 1;
        let load = &mut loads[best];
        load.add(need);
        scores[best] = allowed(&fit.fit(need, &answers[best].facts, load), need);
    }
    given
}

/// The best score among the nodes that have free capacity and meet the slowdown limit, if there are any.
pub fn best<K>(need: &Need<'_>, answers: &[Answer<'_, K>], fit: &dyn Fit) -> Option<f64> {
    answers
        .iter()
        .filter(|answer| answer.room > 0)
        .filter_map(|answer| allowed(&fit.fit(need, &answer.facts, &answer.load), need))
        .max_by(f64::total_cmp)
}

/// The total score, or `None` if the slowdown limit would be exceeded.
fn allowed(score: &FitScore, need: &Need<'_>) -> Option<f64> {
    score.within(need).is_ok().then(|| score.total())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::fit::MeasuredFit;
    use crate::resources::Resources;
    use proptest::prelude::*;
    use rand::SeedableRng;
    use rand_chacha::ChaCha12Rng;

    fn rng(seed: u64) -> ChaCha12Rng {
        ChaCha12Rng::seed_from_u64(seed)
    }

    fn need() -> Need<'static> {
        Need {
            resources: Resources {
                cpu: 100,
                ..Resources::default()
            },
            constraints: &[],
            class: crate::classes::ClassId::default(),
            max_slowdown: f64::INFINITY,
        }
    }

    fn rule(sample: usize) -> Rule<'static> {
        Rule {
            policy: Policy::default(),
            fit: &MeasuredFit,
            sample,
        }
    }

    fn cached_node(
        labels: &BTreeMap<String, String>,
        node: u32,
        cpu: u32,
        free: u32,
    ) -> CachedNode<'_, u32> {
        let capacity = Resources {
            cpu,
            memory: 1 << 30,
            disk: 1 << 30,
        };
        CachedNode {
            node,
            facts: NodeFacts {
                capacity,
                labels,
                platform: "",
            },
            load: NodeLoad {
                free: Resources {
                    cpu: free,
                    ..capacity
                },
                idle_cpu: free,
                ..NodeLoad::default()
            },
            age: Duration::from_millis(100),
        }
    }

    #[test]
    fn draws_in_proportion_to_capacity() {
        let labels = BTreeMap::new();
        let view = [
            cached_node(&labels, 0, 1_000, 1_000),
            cached_node(&labels, 1, 9_000, 9_000),
        ];
        let view: Vec<_> = view.iter().collect();
        let mut rng = rng(1);
        let large = (0..2_000)
            .filter(|_| draw(&view, 1, &rule(1), &mut rng)[0].node == 1)
            .count();
        assert!(
            (1_740..1_860).contains(&large),
            "{large} of 2000 draws, 1800 expected"
        );
    }

    #[test]
    fn an_overloaded_node_ranks_last_and_gets_the_fewest_tasks() {
        let labels = BTreeMap::new();
        let mut view: Vec<_> = (0..4)
            .map(|i| cached_node(&labels, i, 4_000, 4_000))
            .collect();
        view[2].load.idle_cpu = 0;
        for seed in 0..50 {
            let plan = plan(&need(), 1, &view, &rule(4), &mut rng(seed));
            assert_eq!(plan.candidates.last().map(|c| c.node), Some(2));
        }
        let answers: Vec<_> = view
            .iter()
            .map(|k| Answer {
                node: k.node,
                facts: k.facts,
                load: k.load,
                room: 40,
            })
            .collect();
        let given = share(&need(), 60, &answers, &MeasuredFit);
        assert_eq!(given, [20, 20, 0, 20]);
    }

    #[test]
    fn full_nodes_are_probed_only_if_others_are_too_few() {
        let labels = BTreeMap::new();
        let view = [
            cached_node(&labels, 0, 1_000, 0),
            cached_node(&labels, 1, 1_000, 500),
        ];
        let plan = plan(&need(), 1, &view, &rule(8), &mut rng(3));
        let order: Vec<_> = plan.candidates.iter().map(|c| c.node).collect();
        assert_eq!((order, plan.probes), (vec![1, 0], 2));
        assert_eq!(plan.ruled_out.len(), 1);
    }

    proptest! {
        #[test]
        fn no_node_gets_more_tasks_than_it_offered(
            rooms in prop::collection::vec(0u32..30, 0..10),
            count in 0u32..200,
        ) {
            let labels = BTreeMap::new();
            let answers: Vec<_> = rooms
                .iter()
                .map(|&room| {
                    let cached_node = cached_node(&labels, 0, 4_000, room * 100);
                    Answer { node: 0, facts: cached_node.facts, load: cached_node.load, room }
                })
                .collect();
            let given = share(&need(), count, &answers, &MeasuredFit);
            for (given, room) in given.iter().zip(&rooms) {
                prop_assert!(given <= room);
            }
            prop_assert_eq!(given.iter().sum::<u32>(), count.min(rooms.iter().sum()));
        }

        #[test]
        fn candidates_are_distinct_and_feasible(
            cpus in prop::collection::vec((50u32..5_000, 0u32..5_000), 0..40),
            count in 1u32..50,
            seed: u64,
        ) {
            let labels = BTreeMap::new();
            let view: Vec<_> = (0u32..)
                .zip(&cpus)
                .map(|(i, &(cpu, free))| cached_node(&labels, i, cpu, free.min(cpu)))
                .collect();
            let plan = plan(&need(), count, &view, &rule(8), &mut rng(seed));
            let mut nodes: Vec<_> = plan.candidates.iter().map(|c| c.node).collect();
            nodes.sort_unstable();
            nodes.dedup();
            prop_assert_eq!(nodes.len(), plan.candidates.len());
            prop_assert!(plan.probes <= plan.candidates.len() && plan.probes <= MAX_PROBES);
            for candidate in &plan.candidates {
                prop_assert!(view[candidate.node as usize].facts.capacity.cpu >= 100);
            }
            let able = view.iter().filter(|k| k.facts.capacity.cpu >= 100).count();
            prop_assert!(plan.candidates.len() >= able.min(2));
        }
    }
}
