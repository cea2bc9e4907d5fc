//! Performance targets, right-sizing and sleep.

mod backlog;
mod deadlines;
mod faults;
mod guard;
mod invariants;
mod ordinary;
mod services;
mod signals;
mod sleep;

use std::time::Duration;

use starling_engine::sizing::{Shortfall, TargetState, TargetStatus};
use starling_engine::{Command, EventKind, Job};
use starling_placement::{Constraint, Operator};
use starling_sim::load::{App, Workload};
use starling_sim::sim::{Options, World};
use starling_wire::sizing::{Bounds, PerformanceTarget};
use starling_wire::{JobId, JobSpec, NodeId, Sizing};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
/// Each request takes a tenth of a core-second, so ten requests a second fill a core.
const APP: App = App::new(0.1, 0.0, 64, 0.5);

/// A formed cluster of machines with four cores. Its nodes are ordered by name, and the first have an ingress.
fn cluster(nodes: usize, ingresses: usize) -> (World, Vec<NodeId>) {
    let mut options = Options::new(nodes);
    options.enable_sizing(ingresses);
    let mut world = World::new(1, options);
    world.checks_consistency = true;
    assert!(world.run_until(MINUTE, World::is_formed));
    let mut nodes = world.nodes();
    nodes.sort_by_key(|node| world.machines[node].fixed.name.clone());
    (world, nodes)
}

const fn range<T: Copy + Ord>(min: T, max: T) -> Option<Bounds<T>> {
    Some(Bounds::new(min, Some(max)))
}

/// A target of 500 ms, with 1 to 8 tasks of 0.1 to 2 cores.
fn p95() -> Sizing {
    Sizing {
        target: Some(PerformanceTarget::P95(500_000)),
        count: range(1, 8),
        cpu: range(100, 2_000),
        ..Sizing::default()
    }
}

/// Sleep after four minutes, without a target.
fn sleeping() -> Sizing {
    Sizing {
        sleep_after_ms: Some(240_000),
        ..Sizing::default()
    }
}

/// The constraint to run on one node.
fn on(name: &str) -> Constraint {
    Constraint {
        key: "name".into(),
        operator: Operator::Is,
        values: vec![name.to_owned()],
    }
}

/// Sets the CPU quota of the default project, and waits until it is in force.
fn set_quota(world: &mut World, node: NodeId, cpu: u64) {
    let quota = [("cpu".to_owned(), cpu)].into_iter().collect();
    world.command(
        node,
        Command::SetProject {
            name: String::new(),
            weight: None,
            quota,
        },
    );
    world.run_for(15 * SECOND);
}

/// Sets a workload, and returns a job for it whose tasks are ready after three seconds.
fn job_for(world: &mut World, name: &str, workload: Workload, sizing: Sizing) -> JobSpec {
    let mut spec = workload.spec(name, 3 * SECOND);
    spec.set_sizing(sizing);
    world.set_workload(name, workload);
    spec
}

/// Submits the service `web`, and runs it for three minutes at a rate.
fn serve(world: &mut World, node: NodeId, sizing: Sizing, rate: f64) -> JobId {
    let spec = job_for(world, "web", Workload::requests(APP, 0.0), sizing);
    let job = world.submit(node, spec).unwrap();
    world.run_for(5 * SECOND);
    run_at(world, rate, 3 * MINUTE);
    job
}

fn run_at(world: &mut World, rate: f64, length: Duration) {
    world.change_workload("web", |workload| workload.rate = rate);
    world.run_for(length);
}

/// The millicores of each running task.
fn sizes(world: &World, name: &str) -> Vec<u32> {
    world
        .load(name)
        .sizes
        .iter()
        .map(|(.., size)| size.cpu)
        .collect()
}

fn count(world: &World) -> usize {
    sizes(world, "web").len()
}

fn millicores(world: &World) -> u32 {
    sizes(world, "web").iter().sum()
}

/// A job as its acting owner has it.
fn acting(world: &World, id: JobId) -> &Job {
    let mut nodes = world.nodes().into_iter();
    nodes
        .find_map(|node| world.job(node, id).filter(|job| job.actor == node))
        .unwrap()
}

fn status(world: &World, job: JobId) -> TargetStatus {
    world
        .engine(acting(world, job).actor)
        .unwrap()
        .target_status(job)
        .unwrap()
}

fn shortfall(world: &World, job: JobId) -> Option<Shortfall> {
    let status = status(world, job);
    status
        .shortfall
        .filter(|_| status.state == TargetState::NotMet)
}

fn events(world: &World, kind: EventKind) -> usize {
    world
        .events
        .iter()
        .filter(|(.., event)| event.kind == kind)
        .count()
}

/// Gives a command to a job's acting owner, and checks that it succeeds.
#[track_caller]
fn command(world: &mut World, job: JobId, command: Command) {
    let request = world.command(acting(world, job).actor, command);
    world.run_for(SECOND);
    assert!(
        world.replies[&request].is_ok(),
        "{:?}",
        world.replies[&request]
    );
}

/// Asserts that at most 5% of the requests of the last minutes were slow.
#[track_caller]
fn assert_met(world: &World, job: JobId, minutes: usize) {
    let last = world.load("web").minutes.iter().rev().take(minutes);
    let (requests, slow) = last.fold((0, 0), |(all, slow), it| {
        (all + it.requests, slow + it.slow)
    });
    assert!(
        requests > 0 && slow * 20 <= requests,
        "{slow} of {requests} are slow: {}",
        explain(world, job)
    );
}

/// The decisions about a job, for failure messages.
fn explain(world: &World, job: JobId) -> String {
    let TargetStatus {
        state,
        shortfall,
        need,
        sizes,
        decisions,
        ..
    } = status(world, job);
    let decisions = decisions.iter().map(|(at, text)| format!("\n{at} {text}"));
    let sizes: Vec<u32> = sizes.iter().map(|(_, size)| size.cpu).collect();
    format!(
        "at {} {state:?} {shortfall:?} {sizes:?} {need:?}{}",
        world.now(),
        decisions.collect::<String>()
    )
}
