//! Names of the baseline policies.

use std::fmt;

use starling_sorted::Order as _;

use super::{
    Make, Policy, central, choices, dodoor, greedy, jiq, late, prequal, sampled, stale, tarcil,
};
use crate::case::Case;

/// A baseline policy, as returned by [`parse`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PolicyName(usize);

const NAMES: &[(&str, &str)] = &[
    (
        "random",
        "random machines, different ones for the tasks of a job",
    ),
    (
        "p2c",
        "the shorter queue of two random machines, by probing",
    ),
    (
        "p3",
        "the shortest queue of three random machines, by probing",
    ),
    (
        "p5",
        "the shortest queue of five random machines, by probing",
    ),
    (
        "p2c-weighted",
        "probes two machines sampled in proportion to capacity and speed",
    ),
    ("jsq", "the shortest queue of all, probed without delay"),
    (
        "p2c-stale",
        "the shorter queue of two random machines, by a gossiped table",
    ),
    (
        "per-task",
        "Sparrow's per-task sampling: two probes for each task",
    ),
    (
        "sparrow-batch",
        "Sparrow's batch sampling: a job's probes are shared by its tasks",
    ),
    (
        "sparrow-late",
        "Sparrow's late binding: reservations, pulls, cancellation",
    ),
    (
        "sparrow-late-keep",
        "Sparrow's late binding without cancellation",
    ),
    (
        "central",
        "one central queue; a random machine with free capacity",
    ),
    (
        "least-loaded",
        "central without any delay: the shortest queue of all",
    ),
    (
        "quasar",
        "central greedy: the machine with the highest estimated benefit",
    ),
    ("oracle", "central greedy with exact estimates"),
    (
        "tarcil",
        "a sample sized for the target quality; reimplemented from the paper's abstract",
    ),
    (
        "dodoor",
        "two choices on a central store's pushed snapshot, as published",
    ),
    (
        "dodoor-corrected",
        "Dodoor with each candidate's load normalised by its own capacity",
    ),
    (
        "jiq",
        "a machine that reported being idle, otherwise a random one",
    ),
    (
        "prequal",
        "a pool of asynchronous probes, by requests in flight and latency",
    ),
];

const MAKE: &[Make] = &[
    |_| Box::new(choices::Random::default()),
    |_| Box::new(choices::Choices::uniform(2)),
    |_| Box::new(choices::Choices::uniform(3)),
    |_| Box::new(choices::Choices::uniform(5)),
    |_| Box::new(choices::Choices::weighted(2)),
    |_| Box::new(choices::Shortest::asked()),
    |case| Box::new(stale::Stale::new(case)),
    |_| Box::new(sampled::PerTask::default()),
    |_| Box::new(sampled::Batch::default()),
    |case| Box::new(late::Late::new(case, true)),
    |case| Box::new(late::Late::new(case, false)),
    |case| Box::new(central::Central::any(case)),
    |_| Box::new(choices::Shortest::central()),
    |case| {
        Box::new(central::Central::best(
            case,
            greedy::Greedy::estimated(case),
        ))
    },
    |case| Box::new(central::Central::best(case, greedy::Greedy::exact(case))),
    |case| Box::new(tarcil::Tarcil::new(case)),
    |case| Box::new(dodoor::Dodoor::new(case, false)),
    |case| Box::new(dodoor::Dodoor::new(case, true)),
    |case| Box::new(jiq::Idle::new(case)),
    |case| Box::new(prequal::Prequal::new(case)),
];

const _: () = assert!(NAMES.len() == MAKE.len());

/// Returns the name and description of every baseline policy.
pub fn names() -> &'static [(&'static str, &'static str)] {
    NAMES
}

/// Looks up a baseline policy by name.
///
/// # Errors
/// Fails if the name is unknown. The message lists the valid names, the most similar first.
pub fn parse(name: &str) -> Result<PolicyName, String> {
    if let Some(at) = NAMES.iter().position(|(known, _)| *known == name) {
        return Ok(PolicyName(at));
    }
    let mut known: Vec<&str> = NAMES.iter().map(|(known, _)| *known).collect();
    known.order_by_key(|known| strsim::levenshtein(name, known));
    Err(format!(
        "unknown policy {name:?}; available: {}",
        known.join(", ")
    ))
}

impl PolicyName {
    /// Returns the policy's name.
    pub fn as_str(self) -> &'static str {
        NAMES[self.0].0
    }

    pub(in crate::model) fn make(self, case: &Case) -> Box<dyn Policy> {
        MAKE[self.0](case)
    }
}

impl fmt::Display for PolicyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_name_lists_the_closest_match_first() {
        for (name, what) in names() {
            assert_eq!(parse(name).map(PolicyName::as_str), Ok(*name));
            assert!(!what.is_empty());
        }
        let error = parse("sparow-late").expect_err("misspelt");
        assert!(error.contains("available: sparrow-late, "), "{error}");
    }
}
