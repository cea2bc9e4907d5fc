//! Batch work and frameworks: limits, retries on request, pools, keep-alive and offers.

mod offers;
mod pools;
mod retry;

use std::time::Duration;

use starling_engine::{BatchCommand, Command, CommandError, EventKind, Job, JobState, Reply};
use starling_placement::{Capability, Priority};
use starling_sim::sim::{Durations, Options, World};
use starling_wire::{JobId, JobSpec, NodeId, Restart};

use crate::common::{all_succeeded, ask, running, starts};

const SECOND: Duration = Duration::from_secs(1);

/// A formed cluster of machines with four cores each.
fn cluster(seed: u64, nodes: usize) -> (World, Vec<NodeId>) {
    cluster_with(seed, Options::new(nodes))
}

fn cluster_with(seed: u64, mut options: Options) -> (World, Vec<NodeId>) {
    for machine in &mut options.machines {
        let labels = Capability::ALL.iter();
        machine
            .labels
            .extend(labels.map(|it| (it.label.to_owned(), it.value.to_owned())));
    }
    let mut world = World::new(seed, options);
    world.checks_consistency = true;
    assert!(world.run_until(60 * SECOND, World::is_formed));
    let nodes = world.nodes();
    (world, nodes)
}

/// A job whose tasks take one core for `length`.
fn array(count: u32, length: Duration) -> JobSpec {
    let mut spec = JobSpec {
        name: "array".into(),
        count,
        command: Durations::Fixed(length).command(),
        attempts: 1,
        ..JobSpec::default()
    };
    spec.need.cpu = 1_000;
    spec
}

/// A pool of batch workers that must be renewed every ten seconds.
fn pool(count: u32) -> JobSpec {
    let mut spec = array(count, 1_000_000 * SECOND);
    (spec.restart, spec.attempts) = (Restart::Always, u32::MAX);
    spec.sharing.priority = Some(Priority::Batch);
    spec.batch.keep_alive_ms = Some(10_000);
    spec
}

/// The acting owner's record.
fn record(world: &World, job: JobId) -> &Job {
    world.job(world.actor(job).unwrap(), job).unwrap()
}

fn tell(world: &mut World, job: JobId, command: BatchCommand) -> Result<Reply, CommandError> {
    ask(world, world.actor(job).unwrap(), Command::Batch(command))
}

fn scale(world: &mut World, job: JobId, count: u32, remove: &[u32]) {
    let remove = remove.to_vec();
    tell(world, job, BatchCommand::Scale { job, count, remove }).unwrap();
}

fn events(world: &World, job: JobId, kind: EventKind) -> Vec<&str> {
    let events = world.events.iter().map(|(.., event)| event);
    let events = events.filter(|event| event.job == Some(job) && event.kind == kind);
    events.map(|event| event.detail.as_str()).collect()
}

/// Runs until all running owners see a job finished.
#[track_caller]
fn await_end(world: &mut World, job: JobId, limit: Duration) {
    let is_over = |world: &World| world.records(job).all(|(_, job)| job.state.is_over());
    assert!(
        world.run_until(limit, is_over),
        "{:?}",
        record(world, job).counts
    );
    world.run_for(SECOND);
}

fn others(nodes: &[NodeId], except: &[NodeId]) -> Vec<NodeId> {
    nodes
        .iter()
        .copied()
        .filter(|it| !except.contains(it))
        .collect()
}
