//! Runs a case on the production engine.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use starling_engine::{Config, Ranking};
use starling_gossip::GossipConfig;
use starling_placement::Policy;
use starling_sorted::SortedMap;
use starling_wire::{JobId, NodeId, Time};

use super::agenda::{Attempt, Todo};
use super::ledger::Fates;
use super::lookahead::Lookahead;
use super::oracle::oracle;
use super::tally::Tally;
use super::trace::Sink;
use super::world::{Options, World};
use crate::case::{Case, Job};
use crate::outcome::{Messages, Outcome, Replicas};

/// Default number of samples per run.
const MOMENTS: u32 = 200;

/// The progress callback is called after this many events, even if little virtual time has passed.
const EVENTS_PER_PROGRESS_CALL: u64 = 20_000;

/// Time allowed for views to converge after a run ends.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// Progress reporting, tracing and threading options of a run.
#[derive(Default)]
pub struct Watch<'a> {
    /// Called periodically with the completed fraction of the run. Returning false stops the run.
    pub progress: Option<&'a dyn Fn(f64) -> bool>,
    /// Receives a line of text for every event.
    pub trace: Option<Sink>,
    /// Number of extra lookahead threads. It does not affect the outcome.
    pub helpers: usize,
}

/// Runs `case` under the production engine with `policy` in force, named `name` in the outcome.
pub fn run(case: &Case, name: &str, policy: Policy, watch: Watch<'_>) -> Outcome {
    run_with_replicas(case, name, policy, watch).0
}

/// Like [`run`], and also returns the number of service replicas over time.
pub fn run_with_replicas(
    case: &Case,
    name: &str,
    policy: Policy,
    watch: Watch<'_>,
) -> (Outcome, Replicas) {
    let finished = run_ranked(case, name, (policy, None), watch);
    (finished.outcome, finished.replicas)
}

/// An outcome, with the details that only the production engine has.
pub struct Finished {
    pub outcome: Outcome,
    pub replicas: Replicas,
    /// The longest outage of a replica, by the index of each service that had one.
    pub gaps: SortedMap<u32, Duration>,
}

/// Like [`run`], optionally with a custom rule for ranking nodes.
pub fn run_ranked(
    case: &Case,
    name: &str,
    (policy, ranking): (Policy, Option<Ranking>),
    watch: Watch<'_>,
) -> Finished {
    let options = Options {
        machines: case.machines.clone(),
        truth: Arc::clone(&case.truth),
        config: config(case, policy),
        acquaintances: case.sim.acquaintances,
        helpers: watch.helpers,
    };
    let mut world = World::new(case.seed, options);
    world.set_ranking(ranking);
    world.network.shape(&case.network);
    plan_case(&mut world, case, Time::ZERO + case.sim.form, &case.jobs);
    drive(world, case, name, watch)
}

/// Plays the faults of a case on a world that [began in a real cluster's state](World::from_state). `nodes` and `jobs`
/// are the case's machines and jobs in that world. The world's own checks presume that it has seen every task start, so
/// they are off.
pub fn resume(
    mut world: World,
    (nodes, jobs): (&[NodeId], &[JobId]),
    case: &Case,
    name: &str,
    watch: Watch<'_>,
) -> Finished {
    world.order = Vec::from_iter(nodes.iter().filter_map(|it| world.machines.find(it)));
    (world.is_checked, world.violations) = (false, Vec::new());
    world.network.keep_partitions();
    let origin = world.now;
    plan_case(&mut world, case, origin, &[]);
    world.adopt(jobs);
    let helpers = 0;
    drive(world, case, name, Watch { helpers, ..watch })
}

fn drive(mut world: World, case: &Case, name: &str, mut watch: Watch<'_>) -> Finished {
    world.trace_to(watch.trace.take());
    world.ahead = Lookahead::new(
        watch.helpers,
        case.network.latency.least(),
        case.machines.len(),
    );
    let origin = world.fates.origin;
    let end = origin + case.end;
    let last = case.jobs.last().map_or(Duration::ZERO, |job| job.at);
    let last = case.faults.last().map_or(last, |fault| last.max(fault.at));
    let slice = (case.sim.form + case.end) / 500;
    let slice = slice.max(Duration::from_millis(1));
    let mut forming = true;
    let mut availability = None;
    let planned = origin + case.planned_until();
    let should_continue = |now: Time| {
        let share = now.since(Time::ZERO).as_secs_f64() / end.since(Time::ZERO).as_secs_f64();
        watch
            .progress
            .is_none_or(|progress| progress(share.min(1.0)))
    };
    while world.now < end {
        if forming && world.now >= origin {
            // Do not count the messages that formed the cluster.
            world.tally = Tally::default();
            forming = false;
        }
        let until = (world.now + slice).min(if forming { origin } else { end });
        let mut handled = 0;
        let mut stopped = false;
        while !stopped && world.violations.is_empty() && world.step(until) {
            handled += 1;
            stopped = handled % EVENTS_PER_PROGRESS_CALL == 0 && !should_continue(world.now);
        }
        if stopped || !world.violations.is_empty() {
            break;
        }
        world.now = until;
        if availability.is_none() && world.now >= planned {
            availability = world.fates.services.availability(world.now);
        }
        // Stop early once all tasks have finished and all faults have occurred.
        if world.fates.is_done() && world.now > origin + last + Duration::from_secs(2) {
            break;
        }
        if !should_continue(world.now) {
            break;
        }
    }
    world.stop_lookahead();
    if world.violations.is_empty() {
        world.note_moment();
    }
    let ended = world.now;
    let gaps = world.fates.services.gaps(ended);
    // The last fault or boot may be recent, so give the views time to converge.
    let mut converged = world.has_converged();
    while world.violations.is_empty() && !converged && world.now < ended + CONVERGENCE_TIMEOUT {
        let until = world.now + Duration::from_secs(1);
        while world.violations.is_empty() && world.step(until) {}
        world.now = until;
        converged = world.has_converged();
    }
    let messages = messages(&world);
    // Dropping many machines takes seconds, so do it in the background.
    let machines = std::mem::take(&mut world.machines);
    thread::spawn(move || drop(machines));
    let outcome = Outcome {
        policy: name.to_owned(),
        seed: case.seed,
        messages,
        end: ended.since(origin),
        events: world.handled(),
        digest: world.digest(),
        converged: Some(converged),
        duplicate_seconds: world.fates.duplicate_seconds(world.now),
        recovery: world.fates.outages.recovery(),
        availability: availability.or_else(|| world.fates.services.availability(ended)),
        tasks: std::mem::take(&mut world.fates.tasks),
        course: std::mem::take(&mut world.fates.course),
        violations: world.violations,
    };
    Finished {
        outcome,
        replicas: world.fates.services.replicas(origin),
        gaps,
    }
}

/// The settings of each engine in a case.
pub fn config(case: &Case, policy: Policy) -> Config {
    let usual = Config::default();
    Config {
        gossip: GossipConfig {
            // Scale the refresh interval of idle records with the gossip period.
            idle_refresh: usual.gossip.idle_refresh.max(case.gossip_period * 3),
            period: case.gossip_period,
            view_limit: case.sim.view_limit,
            book_limit: case.sim.view_limit,
            byte_budget: case.sim.byte_budget,
            watch_after: case.sim.probe,
            ..GossipConfig::default()
        },
        // A case can submit any number of jobs and tasks.
        max_jobs: usize::MAX,
        max_tasks: usize::MAX,
        retention: case.sim.retention,
        owners: case.sim.owners,
        audit: usual.audit.max(case.sim.probe),
        policy,
        classes: oracle(case),
        ..Config::default()
    }
}

/// Schedules the `submitted` jobs and the faults of a case, whose times count from `origin`.
fn plan_case(world: &mut World, case: &Case, origin: Time, submitted: &[Job]) {
    world.keeps_history = false;
    world.jobs = Arc::new(case.jobs.clone());
    let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    world.spawn = (micros(case.sim.spawn.0), micros(case.sim.spawn.1));
    let named = case.machines.iter().zip(&world.order);
    let mut names: Vec<_> = named
        .map(|(machine, at)| (*at, machine.name.clone()))
        .collect();
    names.sort_unstable();
    let names = names.into_iter();
    let names = names
        .map(|(at, name)| (world.machines.node(at), name))
        .collect();
    world.trace.set_labels(origin, names);
    world.fates = Fates::of(case, origin, &world.order);
    world.plan_sharing(case);
    for (job, spec) in (0..).zip(submitted) {
        let attempt = Attempt {
            job,
            machine: spec.home,
            tries: 0,
        };
        world.submit_at(origin + spec.at, attempt);
    }
    for fault in &case.faults {
        world.plan(origin + fault.at, Todo::Fault(fault.what.clone()));
    }
    let every = case.sim.sample.unwrap_or(case.end / MOMENTS);
    let every = every.max(Duration::from_millis(1));
    world.agenda.every = Some(every);
    world.plan(origin + every, Todo::Moment);
}

/// Message counts from the network, plus the counters of the running engines.
fn messages(world: &World) -> Messages {
    let mut messages = world.tally.messages;
    for engine in world.machines.iter().filter_map(|m| m.engine.as_ref()) {
        let counters = engine.counters();
        messages.bounces += counters.bounced;
        messages.steals += counters.pulled;
    }
    messages
}
