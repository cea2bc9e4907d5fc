//! Clusters that exceed the view limit. A job's owners and hosts may never have been in contact, and a node that is
//! missing from a view may still be alive.

use std::time::Duration;

use crate::seeds::seeds;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha12Rng;
use starling_engine::{Command, EventKind, Reply, RequestId};
use starling_placement::{Capability, Resources};
use starling_sim::sim::{Options, World};
use starling_sorted::SortedMap;
use starling_wire::{JobId, JobSpec, NodeId, Restart, TaskId};

const SECOND: Duration = Duration::from_secs(1);
const NODES: usize = 60;

fn spec(rng: &mut ChaCha12Rng) -> JobSpec {
    JobSpec {
        name: "test".into(),
        count: rng.random_range(1..6),
        command: vec![
            "sim".into(),
            rng.random_range(500..8_000).to_string(),
            "0".into(),
        ],
        need: Resources {
            cpu: 500,
            memory: 1 << 20,
            disk: 0,
        },
        attempts: 1,
        ..JobSpec::default()
    }
}

pub(crate) fn large(seed: u64) -> (World, Vec<NodeId>) {
    with_partial_views(seed, NODES)
}

/// Each machine has a view of at most 24 nodes and about 12 links.
pub(crate) fn with_partial_views(seed: u64, nodes: usize) -> (World, Vec<NodeId>) {
    let mut options = Options::new(nodes);
    options.config.gossip.view_limit = 24;
    options.config.gossip.link_limit = 12;
    options.config.gossip.ring_links = 4;
    options.acquaintances = 4;
    let Capability { label, value, .. } = Capability::SHARING;
    for machine in &mut options.machines {
        machine.labels.push((label.into(), value.into()));
    }
    let mut world = World::new(seed, options);
    world.run_for(30 * SECOND);
    let nodes = world.nodes();
    (world, nodes)
}

fn acknowledged(world: &World, requests: &[RequestId]) -> Vec<JobId> {
    let ids = requests.iter().filter_map(|request| {
        let Some(Ok(Reply::Submitted { job, .. })) = world.replies.get(request) else {
            return None;
        };
        Some(*job)
    });
    ids.collect()
}

/// The announcements of each task's result and of the job's, from all nodes.
fn ends(world: &World, job: JobId) -> SortedMap<Option<TaskId>, Vec<(String, NodeId)>> {
    let mut announced: SortedMap<_, Vec<_>> = SortedMap::new();
    for (at, by, event) in &world.events {
        let ends = matches!(event.kind, EventKind::JobFinished | EventKind::TaskEnded);
        if ends && event.job == Some(job) {
            let by = (at.to_string(), *by);
            announced.entry(event.task).or_default().push(by);
        }
    }
    announced
}

/// Number of starts of each task of a job.
fn starts(world: &World, job: JobId) -> Vec<usize> {
    let starts = world.starts.iter().filter(|(task, _)| task.job == job);
    starts.map(|(_, starts)| starts.len()).collect()
}

fn all_finished(world: &World, job: JobId) -> bool {
    let nodes = world.nodes();
    let mut held = nodes
        .iter()
        .filter_map(|node| world.job(*node, job))
        .peekable();
    held.peek().is_some() && held.all(|job| job.state.is_over())
}

fn all_end_once(seed: u64, world: &mut World, jobs: &[JobId]) {
    for job in jobs {
        let finished = world.run_until(120 * SECOND, |w| all_finished(w, *job));
        assert!(finished, "seed {seed}: {job} did not finish");
        let announced = ends(world, *job);
        for (task, announced) in announced {
            assert_eq!(
                announced.len(),
                1,
                "seed {seed}: {job} {task:?}: {announced:?}"
            );
        }
    }
}

/// No node is wrongly marked dead, so each job has one acting owner and each task runs once.
fn calm(seed: u64) {
    let (mut world, nodes) = large(seed);
    let mut rng = ChaCha12Rng::seed_from_u64(seed);
    let mut requests = Vec::new();
    for _ in 0..40 {
        let node = *nodes.choose(&mut rng).unwrap();
        let spec = spec(&mut rng);
        requests.push(world.command(node, Command::Submit(Box::new(spec))));
        world.run_for(Duration::from_millis(rng.random_range(0..1_000)));
    }
    world.run_for(2 * SECOND);
    let jobs = acknowledged(&world, &requests);
    assert_eq!(jobs.len(), requests.len(), "seed {seed}");
    all_end_once(seed, &mut world, &jobs);
    for job in jobs {
        let runs = starts(&world, job);
        assert!(runs.iter().all(|n| *n == 1), "seed {seed}: {job} {runs:?}");
    }
}

/// The node that accepted the jobs is destroyed. Another owner takes over and learns the running tasks from the hosts.
/// Each result is announced once.
fn lethal(seed: u64) {
    let (mut world, nodes) = large(seed);
    let mut rng = ChaCha12Rng::seed_from_u64(seed);
    let acceptor = *nodes.choose(&mut rng).unwrap();
    let mut requests = Vec::new();
    for _ in 0..6 {
        let spec = spec(&mut rng);
        requests.push(world.command(acceptor, Command::Submit(Box::new(spec))));
    }
    world.run_for(2 * SECOND);
    let jobs = acknowledged(&world, &requests);
    assert_eq!(jobs.len(), requests.len(), "seed {seed}");
    world.run_for(Duration::from_millis(rng.random_range(0..4_000)));
    let done: Vec<JobId> = jobs
        .iter()
        .copied()
        .filter(|j| all_finished(&world, *j))
        .collect();
    world.lose(acceptor);
    all_end_once(seed, &mut world, &jobs);
    for job in jobs.iter().filter(|job| !done.contains(job)) {
        let runs = starts(&world, *job);
        assert!(runs.iter().all(|n| *n <= 2), "seed {seed}: {job} {runs:?}");
    }
}

#[test]
fn a_job_has_one_acting_owner_with_partial_views() {
    seeds(12).for_each(calm);
}

#[test]
fn owners_take_over_in_order_with_partial_views() {
    seeds(12).for_each(lethal);
}

#[test]
fn a_service_on_each_node_is_refused() {
    let (mut world, nodes) = large(0);
    let mut spec = spec(&mut ChaCha12Rng::seed_from_u64(0));
    (spec.count, spec.restart, spec.sharing.each_node) = (1, Restart::Always, true);
    let error = world.submit(nodes[0], spec).unwrap_err().to_string();
    assert!(error.contains("fewer than 24 nodes"), "{error}");
}
