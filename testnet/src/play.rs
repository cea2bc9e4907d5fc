//! Runs a scenario: every policy with every seed on the same cases, checked against the scenario's expectations.

pub mod command;

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use starling_api::text::plain;
use starling_placement::Policy;

use crate::Ranking;
use crate::case::Case;
use crate::model::{self, Own, PolicyName};
use crate::outcome::Outcome;
use crate::report::{Run, parallel, progress::Progress};
use crate::scenario::{Scenario, ScenarioError};
use crate::sim::{self, Sink, Watch};

/// A scheduler under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Player {
    /// The production engine, with the given components of its placement policy enabled.
    Starling(Policy),
    /// A baseline policy in the queueing model.
    Rival(PolicyName),
    /// A custom policy in the queueing model.
    Own(Own),
}

/// The name of the production engine among policies.
pub const STARLING: &str = "starling";

impl Player {
    /// Parses `starling`, `starling:-classes,-bounce`, or the name of a baseline policy.
    ///
    /// # Errors
    ///
    /// Returns a message with the problem and, after a semicolon, the valid values.
    pub fn parse(name: &str) -> Result<Self, String> {
        Self::parse_with(name, &[])
    }

    /// Like [`Player::parse`], but also accepts the custom policies in `own`.
    ///
    /// # Errors
    ///
    /// Returns a message with the problem and, after a semicolon, the valid values.
    pub fn parse_with(name: &str, own: &[Own]) -> Result<Self, String> {
        if let Some(own) = own.iter().find(|own| own.name == name) {
            return Ok(Self::Own(*own));
        }
        let (base, parts) = name.split_once(':').unwrap_or((name, ""));
        if base == STARLING {
            let policy = parts.parse::<Policy>();
            return policy
                .map(Self::Starling)
                .map_err(|error| error.to_string());
        }
        let own =
            "`starling` (the production engine), `starling:-PART` (with one component disabled)";
        model::parse(name)
            .map(Self::Rival)
            .map_err(|error| format!("{error}, {own}"))
    }

    /// Runs a case.
    pub fn run(self, case: &Case, name: &str, watch: Watch<'_>) -> Outcome {
        let progress = watch.progress;
        let on_progress = |share: f64| {
            let _ = progress.is_none_or(|progress| progress(share));
        };
        match self {
            Self::Starling(policy) => sim::run(case, name, policy, watch),
            Self::Own(own) => model::run_own(case, own, Some(&on_progress)),
            Self::Rival(rival) => {
                let mut outcome = model::run(case, rival, Some(&on_progress));
                name.clone_into(&mut outcome.policy);
                outcome
            }
        }
    }
}

/// A run and its unmet expectations.
#[derive(Clone, Debug)]
pub struct Played {
    /// The run.
    pub run: Run,
    /// Descriptions of the unmet expectations. Expectations apply only to the production engine.
    pub missed: Vec<String>,
}

/// The runs to perform.
pub struct Plan<'a> {
    /// The scenario that generates the cases.
    pub scenario: &'a Scenario,
    /// The policies, with their names.
    pub players: Vec<(String, Player)>,
    /// The seeds to run.
    pub seeds: Vec<u64>,
    /// Number of threads.
    pub threads: usize,
    /// Receives every event of the first run, one per line.
    pub trace: Mutex<Option<Sink>>,
}

/// Runs all policies with all seeds. Runs that are interrupted or not yet started when `stop` is set are omitted.
///
/// # Errors
///
/// Fails if a case cannot be generated.
pub fn play(
    plan: &Plan<'_>,
    stop: &AtomicBool,
    progress: &Progress,
) -> Result<Vec<Played>, ScenarioError> {
    play_ranked(plan, &[], stop, progress)
}

/// The rule that a policy name such as `spare` or `spare:-classes` selects, and the components that follow it.
fn ranking_of<'a>(name: &'a str, rankings: &[Ranking]) -> Option<(Ranking, &'a str)> {
    let (base, parts) = name.split_once(':').unwrap_or((name, ""));
    Some((*rankings.iter().find(|it| it.name == base)?, parts))
}

/// Like [`play`]. A production engine with the name of one of the `rankings` uses that rule.
fn play_ranked(
    plan: &Plan<'_>,
    rankings: &[Ranking],
    stop: &AtomicBool,
    progress: &Progress,
) -> Result<Vec<Played>, ScenarioError> {
    let mut cases = Vec::new();
    for seed in &plan.seeds {
        cases.push(plan.scenario.case(*seed)?);
    }
    let mut jobs = Vec::new();
    for (name, player) in &plan.players {
        for case in &cases {
            jobs.push((name, *player, case));
        }
    }
    // Spare cores help to parallelise individual runs.
    let helpers = (plan.threads / jobs.len().max(1)).saturating_sub(1);
    let runs = parallel(
        jobs,
        plan.threads,
        stop,
        progress,
        |at, (name, player, case)| {
            let mut traced = plan.trace.lock();
            let sink = if at == 0 { traced.take() } else { None };
            drop(traced);
            progress.says(&format!("{name}, seed {}", case.seed));
            let keep_running = |share: f64| {
                progress.part(at, share);
                !stop.load(Ordering::Relaxed)
            };
            let watch = Watch {
                progress: Some(&keep_running),
                trace: sink,
                helpers,
            };
            let played = match player {
                Player::Starling(policy) => {
                    let rule = (policy, ranking_of(name, rankings).map(|(rule, _)| rule));
                    run_engine(plan.scenario, case, name, rule, watch, progress)
                }
                _ => judge(plan.scenario, player, case, player.run(case, name, watch)),
            };
            (!stop.load(Ordering::Relaxed)).then_some(played)
        },
    );
    Ok(runs.into_iter().flatten().flatten().collect())
}

/// Runs and judges a case of the production engine.
fn run_engine(
    scenario: &Scenario,
    case: &Case,
    name: &str,
    rule: (Policy, Option<Ranking>),
    watch: Watch<'_>,
    progress: &Progress,
) -> Played {
    let player = Player::Starling(rule.0);
    let Some(snapshot) = scenario.snapshot() else {
        let finished = sim::run_ranked(case, name, rule, watch);
        let run = Run::new(case, finished.outcome).with_replicas(finished.replicas);
        return check(scenario, player, run);
    };
    let (finished, drift) = snapshot.replay.run(case, name, rule, watch);
    if let Some(drift) = drift {
        progress.line(&format!(
            "warning: {name}, seed {}: {}",
            case.seed,
            plain(&drift)
        ));
    }
    let jobs = snapshot.replay.jobs().map(|(_, name)| name);
    check(scenario, player, Run::of_snapshot(case, finished, jobs))
}

/// Measures an outcome and checks it against the scenario's expectations.
pub fn judge(scenario: &Scenario, player: Player, case: &Case, outcome: Outcome) -> Played {
    check(scenario, player, Run::new(case, outcome))
}

fn check(scenario: &Scenario, player: Player, run: Run) -> Played {
    let mut missed = Vec::new();
    if matches!(player, Player::Starling(_)) {
        for expected in &scenario.expect().metrics {
            let found = run.measures.get(&expected.metric);
            let holds = found.is_some_and(|found| expected.op.holds(found, expected.value));
            if !holds {
                let found =
                    found.map_or_else(|| "not available".to_owned(), |found| format!("{found}"));
                missed.push(format!(
                    "{} is {found}, expected {} {}",
                    expected.metric,
                    expected.op.words(),
                    expected.value
                ));
            }
        }
    }
    Played { run, missed }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policies_are_parsed_by_name() {
        assert_eq!(
            Player::parse("starling"),
            Ok(Player::Starling(Policy::default()))
        );
        assert!(matches!(Player::parse("p2c"), Ok(Player::Rival(_))));
        assert!(
            Player::parse("starling:-classes")
                .is_ok_and(|p| p != Player::Starling(Policy::default()))
        );
        for wrong in ["starling:-speed", "p2d", "quasar:-live"] {
            assert!(
                Player::parse(wrong).is_err_and(|text| text.contains(';')),
                "{wrong}"
            );
        }
    }
}
