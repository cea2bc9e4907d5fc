//! Custom ranking rules, for experiments in the simulator. A rule replaces the total of the [`Fit`], and nothing else.

use starling_placement::{Fit, FitScore, Need, NodeFacts, NodeLoad, Part};

/// Scores are limited to this magnitude, so that sums and comparisons stay finite.
const MAX_SCORE: f64 = 1e9;

/// A node that is scored for a task.
#[derive(Clone, Copy, Debug)]
pub struct Choice<'a> {
    /// The task's reservation, constraints and class.
    pub task: Need<'a>,
    /// The node's capacity, labels and platform.
    pub node: NodeFacts<'a>,
    /// The node's load without the task. It is gossiped, and may be stale, or comes from a probe.
    pub load: &'a NodeLoad,
    /// The score of the default rule, and its prediction of the task's speed.
    pub default: &'a FitScore,
}

/// A rule that orders the nodes which the filters and preferences of the node selection leave.
#[derive(Clone, Copy, Debug)]
pub struct Ranking {
    /// The name in `--policy` and in reports.
    pub name: &'static str,
    score: fn(&Choice<'_>) -> f64,
}

impl Ranking {
    /// A rule that prefers the greatest `score`. Scores less than 0.05 apart may be probed in any order, and NaN ranks
    /// last. The function must depend on its argument alone, or a seed no longer repeats a run.
    pub const fn new(name: &'static str, score: fn(&Choice<'_>) -> f64) -> Self {
        Self { name, score }
    }
}

/// A fit with the scores of a custom rule. It keeps the default's predictions, so slowdown limits still hold.
pub(crate) struct Reranked<F>(pub(crate) F, pub(crate) Option<Ranking>);

impl<F: Fit> Fit for Reranked<F> {
    fn fit(&self, need: &Need<'_>, facts: &NodeFacts<'_>, load: &NodeLoad) -> FitScore {
        let default = self.0.fit(need, facts, load);
        let Some(rule) = self.1 else { return default };
        let score = (rule.score)(&Choice {
            task: *need,
            node: *facts,
            load,
            default: &default,
        });
        let value = match score.is_nan() {
            true => -MAX_SCORE,
            false => score.clamp(-MAX_SCORE, MAX_SCORE),
        };
        let name = rule.name.into();
        FitScore {
            parts: vec![Part { name, value }],
            predicted: default.predicted,
        }
    }

    fn weight(&self, facts: &NodeFacts<'_>) -> f64 {
        self.0.weight(facts)
    }

    fn spreads(&self, need: &Need<'_>) -> bool {
        self.0.spreads(need)
    }
}
