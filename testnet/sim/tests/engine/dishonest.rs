//! The checks of the `dishonest` profile can fail, and have jobs to watch.

use std::panic::catch_unwind;

use starling_sim::fuzz::dishonest::{Lie, run};

/// With a shared secret every peer is an admin, so each kind of lie must succeed and be found by its check.
#[test]
fn the_checks_fail_without_a_membership_log() {
    for (lie, finding) in [
        (Lie::Owners, "change of the owners"),
        (Lie::Results, "change of the results"),
        (Lie::Stop, "change of the stopped state"),
        (Lie::Claim, "which no admin signed"),
        (Lie::Member, "has the invented member"),
        (
            Lie::Observation,
            "has an observation of the invented member",
        ),
        (Lie::Mutation, "sees a change"),
    ] {
        let is_found = (0..20).any(|seed| {
            let result = catch_unwind(|| run(seed, &[lie], false));
            matches!(result, Ok(Err(problem)) if problem.contains(finding))
        });
        assert!(is_found, "{lie:?}");
    }
}

#[test]
fn most_runs_watch_jobs_that_the_liar_neither_owns_nor_hosts() {
    let watched = (0..10).map(|seed| run(seed, &[Lie::Member], true).map(|seen| seen.jobs));
    let watched = watched.sum::<Result<u64, String>>();
    assert!(
        watched.as_ref().is_ok_and(|jobs| *jobs >= 30),
        "{watched:?}"
    );
}
