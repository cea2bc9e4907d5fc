//! A task that still fetches its image, files or secrets is neither running nor ready.

use std::time::Duration;

use starling_engine::{Command, TaskState};
use starling_sim::sim::World;
use starling_wire::job::Partition;
use starling_wire::{Container, JobId, JobSpec, NodeId};

use crate::acting_owner::acting_job;
use crate::common::{ask, plain_service, running, starts, with_containers};

const SECOND: Duration = Duration::from_secs(1);
/// Duration of a start. It spans several audits.
const FETCH: Duration = Duration::from_secs(50);

/// A cluster that runs a service, and in which each later start is slow.
fn serving(seed: u64) -> (World, Vec<NodeId>, JobId) {
    let (mut world, nodes) = with_containers(seed, 3);
    world.checks_consistency = true;
    let job = world.submit(nodes[0], plain_service(1)).unwrap();
    world.run_for(5 * SECOND);
    world.start_slowly(FETCH);
    (world, nodes, job)
}

fn is_shown_running(world: &World, job: JobId) -> bool {
    let task = acting_job(world, job).and_then(|job| job.task(0));
    task.is_some_and(|task| task.state == TaskState::Running)
}

fn is_shown_ready(world: &World, job: JobId) -> bool {
    let task = acting_job(world, job).and_then(|job| job.task(0));
    is_shown_running(world, job) && task.is_some_and(|task| task.ready_since.is_some())
}

#[test]
fn an_update_keeps_the_old_replica_until_the_new_one_runs() {
    for seed in 0..5 {
        let (mut world, nodes, old) = serving(seed);
        let mut spec = plain_service(1);
        spec.replaces = Some(old);
        let new = world.submit(nodes[0], spec).unwrap();
        let is_early = |w: &World| is_shown_running(w, new) || running(w, old).is_empty();
        assert!(!world.run_until(FETCH - SECOND, is_early), "seed {seed}");
        let is_done = |w: &World| is_shown_ready(w, new) && running(w, old).is_empty();
        assert!(world.run_until(30 * SECOND, is_done), "seed {seed}");
        assert_eq!(starts(&world, new), [1], "seed {seed}");
    }
}

#[test]
fn a_drain_keeps_the_old_replica_until_the_new_one_runs() {
    for seed in 0..5 {
        let (mut world, _, job) = serving(seed);
        let host = running(&world, job)[0];
        let deadline = Some(2 * FETCH);
        ask(&mut world, host, Command::Drain { on: true, deadline }).unwrap();
        let has_left = |w: &World| !running(w, job).contains(&host);
        assert!(!world.run_until(FETCH - SECOND, has_left), "seed {seed}");
        assert!(world.run_until(30 * SECOND, has_left), "seed {seed}");
        assert_eq!(starts(&world, job), [2], "seed {seed}");
    }
}

#[test]
fn a_new_owner_ends_up_with_one_instance_of_a_starting_task() {
    for seed in 0..5 {
        let (mut world, nodes, _) = serving(seed);
        let job = world.submit(nodes[0], plain_service(1)).unwrap();
        world.run_for(5 * SECOND);
        world.kill(nodes[0], true);
        let is_early = world.run_until(FETCH - 6 * SECOND, |w| is_shown_running(w, job));
        assert!(!is_early, "seed {seed}");
        world.run_for(2 * FETCH);
        assert!(is_shown_ready(&world, job), "seed {seed}");
        assert_eq!(running(&world, job).len(), 1, "seed {seed}");
    }
}

#[test]
fn a_task_that_its_host_restarts_alone_is_not_ready_before_it_runs() {
    let spec = JobSpec {
        container: Some(Box::new(Container {
            image: "db".into(),
            volumes: vec!["data:/data".parse().unwrap()],
            ..Container::default()
        })),
        ..plain_service(1)
    };
    let mut judged = 0;
    for seed in 0..10 {
        let (mut world, mut nodes) = with_containers(seed, 6);
        let job = world.submit(nodes[0], spec.clone()).unwrap();
        world.run_for(5 * SECOND);
        let host = running(&world, job)[0];
        if world.job(host, job).is_some() {
            continue;
        }
        judged += 1;
        nodes.retain(|node| *node != host);
        world.start_slowly(2 * FETCH);
        world.cut(&[host], &nodes);
        world.kill(host, true);
        world.boot(host);
        assert!(world.run_until(300 * SECOND, |w| starts(w, job) == [2]));
        world.heal();
        world.run_for(FETCH);
        let is_ready = |w: &World| is_shown_ready(w, job);
        assert!(!world.run_until(FETCH - SECOND, is_ready), "seed {seed}");
        assert!(world.run_until(30 * SECOND, is_ready), "seed {seed}");
    }
    assert!(judged > 0, "each host was an owner");
}

#[test]
fn a_task_that_has_its_lease_is_not_shown_as_waiting_for_it() {
    for seed in 0..5 {
        let (mut world, nodes) = with_containers(seed, 3);
        let mut spec = plain_service(1);
        spec.partition = Partition::Stop;
        let job = world.submit(nodes[0], spec).unwrap();
        world.run_for(5 * SECOND);
        world.start_slowly(FETCH);
        world.kill(running(&world, job)[0], true);
        let is_waiting = |w: &World| {
            let task = acting_job(w, job).and_then(|job| job.task(0));
            task.is_some_and(|task| task.leasing)
        };
        assert!(world.run_until(30 * SECOND, is_waiting), "seed {seed}");
        world.run_for(FETCH / 2);
        assert!(
            !is_waiting(&world) && !is_shown_running(&world, job),
            "seed {seed}"
        );
        assert!(
            world.run_until(FETCH, |w| is_shown_ready(w, job)),
            "seed {seed}"
        );
    }
}

#[test]
fn a_starting_dependency_is_not_reported_as_missing() {
    let (mut world, nodes, _) = serving(0);
    let db = JobSpec {
        name: "db".into(),
        ..plain_service(1)
    };
    world.submit(nodes[0], db).unwrap();
    for (node, name) in [(nodes[0], "db"), (nodes[1], "db"), (nodes[0], "absent")] {
        let mut spec = plain_service(1);
        spec.after = vec![name.parse().unwrap()];
        let job = world.submit(node, spec).unwrap();
        world.run_for(10 * SECOND);
        let (_, reason) = acting_job(&world, job).unwrap().waits.as_ref().unwrap();
        assert_eq!(reason.contains("no such job"), name == "absent", "{reason}");
    }
}
