//! Job dependencies (`after`), including dependencies with other acting owners.

use std::time::Duration;

use starling_engine::{Command, Job, Target};
use starling_placement::Resources;
use starling_sim::sim::World;
use starling_wire::{JobId, JobSpec, NodeId, Readiness, Restart, Time};

use crate::acting_owner::acting_job;
use crate::common::{starts, with_containers};

const SECOND: Duration = Duration::from_secs(1);

/// A job that runs for `seconds`.
fn job(name: &str, seconds: u64, after: &[&str]) -> JobSpec {
    JobSpec {
        name: name.into(),
        project: "shop".into(),
        count: 2,
        command: vec!["sim".into(), (seconds * 1_000).to_string(), "0".into()],
        attempts: 1,
        need: Resources {
            cpu: 10,
            ..Resources::default()
        },
        after: after.iter().map(|text| text.parse().unwrap()).collect(),
        ..JobSpec::default()
    }
}

/// A service that becomes ready `ready_after` milliseconds after its start.
fn service(name: &str, ready_after: u64, after: &[&str]) -> JobSpec {
    JobSpec {
        restart: Restart::Always,
        attempts: u32::MAX,
        ready: Some(Box::new(Readiness {
            command: vec!["sim".into(), ready_after.to_string()],
            interval_ms: 1_000,
            timeout_ms: 1_000,
            ..Readiness::default()
        })),
        ..job(name, 360_000, after)
    }
}

fn first_start(world: &World, job: JobId) -> Option<Time> {
    let of_it = world.starts.iter().filter(|(task, _)| task.job == job);
    of_it
        .filter_map(|(_, starts)| starts.first())
        .map(|(at, _)| *at)
        .min()
}

fn last_start(world: &World, job: JobId) -> Option<Time> {
    let of_it = world.starts.iter().filter(|(task, _)| task.job == job);
    of_it
        .filter_map(|(_, starts)| starts.last())
        .map(|(at, _)| *at)
        .max()
}

fn waits(world: &World, id: JobId) -> String {
    let job: Option<&Job> = acting_job(world, id);
    let waits = job.and_then(|job| job.waits.clone());
    waits.map(|(_, text)| text).unwrap_or_default()
}

fn formed(seed: u64) -> (World, Vec<NodeId>) {
    let (mut world, nodes) = with_containers(seed, 5);
    world.checks_consistency = true;
    (world, nodes)
}

#[test]
fn jobs_start_in_dependency_order_despite_owner_failures() {
    for seed in 0..12 {
        let (mut world, nodes) = formed(seed);
        // Submit in reverse order, each job to a different node.
        let web = service("web", 100, &["migrate:succeeded", "cache"]);
        let web = world.submit(nodes[0], web).unwrap();
        let migrate = world
            .submit(nodes[1], job("migrate", 20, &["db:healthy"]))
            .unwrap();
        world.run_for(5 * SECOND);
        assert_eq!(first_start(&world, migrate), None, "seed {seed}");
        let text = waits(&world, migrate);
        assert!(
            text.contains("job shop/db to become healthy (no such job"),
            "{text}"
        );
        let cache = world.submit(nodes[2], service("cache", 100, &[])).unwrap();
        let db = world.submit(nodes[3], service("db", 10_000, &[])).unwrap();
        world.run_for(5 * SECOND);
        let text = waits(&world, migrate);
        assert!(text.ends_with("job shop/db to become healthy"), "{text}");
        // The acting owner of one job dies, and returns later.
        let acting = acting_job(&world, [web, migrate, db][seed as usize % 3])
            .unwrap()
            .actor;
        world.kill(acting, seed % 2 == 0);
        let all = |world: &World| starts(world, web).len() == 2;
        assert!(
            world.run_until(120 * SECOND, all),
            "seed {seed}: {}; {}",
            waits(&world, web),
            waits(&world, migrate)
        );
        let ready = last_start(&world, db).unwrap();
        let migrated = first_start(&world, migrate).unwrap();
        let served = first_start(&world, web).unwrap();
        if seed % 2 == 1 {
            assert!(migrated.since(ready) >= 10 * SECOND, "seed {seed}");
        }
        assert!(served.since(migrated) >= 20 * SECOND, "seed {seed}");
        assert!(first_start(&world, cache).is_some());
        world.boot(acting);
        world.run_for(30 * SECOND);
        assert!(world.violations().is_empty(), "{:?}", world.violations());
    }
}

/// A started job is rescheduled even if its dependency has stopped.
#[test]
fn a_job_waits_only_before_its_first_start() {
    let (mut world, nodes) = formed(1);
    let db = world.submit(nodes[0], service("db", 100, &[])).unwrap();
    let web = world
        .submit(nodes[1], service("web", 100, &["db:healthy"]))
        .unwrap();
    assert!(world.run_until(30 * SECOND, |world| starts(world, web).len() == 2));
    world.command(nodes[0], Command::Stop(Target::Job(db)));
    world.run_for(10 * SECOND);
    let host = world.starts.iter().find(|(task, _)| task.job == web);
    let (_, host) = host.unwrap().1[0];
    world.kill(host, true);
    let again = |world: &World| starts(world, web).iter().sum::<usize>() > 2;
    assert!(
        world.run_until(60 * SECOND, again),
        "{}",
        waits(&world, web)
    );
}

/// Any one of the owners can continue from the moment the first task starts.
#[test]
fn a_started_service_does_not_wait_again_whichever_nodes_fail() {
    for seed in 0..12 {
        let (mut world, nodes) = formed(seed);
        let db = world.submit(nodes[0], service("db", 3_000, &[])).unwrap();
        let web = service("web", 100, &["db:healthy"]);
        let web = world.submit(nodes[0], web).unwrap();
        assert!(world.run_until(30 * SECOND, |world| !starts(world, web).is_empty()));
        let survivor = acting_job(&world, web).unwrap().owners[1 + seed as usize % 2];
        for node in &nodes {
            world.kill(*node, true);
        }
        world.boot(survivor);
        world.command(survivor, Command::Stop(Target::Job(db)));
        let runs =
            |world: &World| acting_job(world, web).is_some_and(|job| job.counts.running == 2);
        assert!(
            world.run_until(60 * SECOND, runs),
            "seed {seed}: {}",
            waits(&world, web)
        );
    }
}

#[test]
fn a_finished_dependency_counts_while_its_acting_owner_is_down() {
    let (mut world, nodes) = formed(3);
    world.submit(nodes[0], job("migrate", 1, &[])).unwrap();
    world.run_for(10 * SECOND);
    world.kill(nodes[0], true);
    world.run_for(20 * SECOND);
    let web = service("web", 100, &["migrate:succeeded"]);
    let web = world.submit(nodes[1], web).unwrap();
    assert!(world.run_until(20 * SECOND, |world| starts(world, web).len() == 2));
}

/// A job of the same name in another project is another job.
#[test]
fn dependency_names_are_scoped_to_the_project() {
    let (mut world, nodes) = formed(2);
    let other = JobSpec {
        project: "office".into(),
        ..service("db", 100, &[])
    };
    world.submit(nodes[0], other).unwrap();
    let web = world
        .submit(nodes[1], service("web", 100, &["db"]))
        .unwrap();
    world.run_for(20 * SECOND);
    assert_eq!(first_start(&world, web), None);
    world.submit(nodes[2], service("db", 100, &[])).unwrap();
    assert!(world.run_until(20 * SECOND, |world| starts(world, web).len() == 2));
}

#[test]
fn an_earlier_success_does_not_release_a_step_that_is_pinned_to_its_rerun() {
    let (mut world, nodes) = with_containers(0, 3);
    world.submit(nodes[0], job("first", 1, &[])).unwrap();
    world.run_for(5 * SECOND);
    let rerun = world.submit(nodes[1], job("first", 10, &[])).unwrap();
    let mut spec = job("second", 1, &["first:succeeded"]);
    spec.pipeline.jobs.insert("first".into(), rerun);
    let steps = [0, 2].map(|at| world.submit(nodes[at], spec.clone()).unwrap());
    for (wait, has_started) in [(9, false), (5, true)] {
        world.run_for(wait * SECOND);
        assert_eq!(
            steps.map(|step| first_start(&world, step).is_some()),
            [has_started; 2]
        );
    }
}

#[test]
fn a_restored_success_releases_other_jobs_and_never_runs_whenever_its_node_fails() {
    let mut released = 0;
    for seed in 0..24 {
        let mut world = World::new(seed, starling_sim::sim::Options::new(4));
        world.run_for(10 * SECOND);
        let nodes = world.nodes();
        let migration = Box::new(job("migrate", 1, &["db:healthy"]));
        let unconditional = Box::new(job("seed", 1, &[]));
        let request = world.command(nodes[0], Command::RecordSuccess(migration));
        world.command(nodes[0], Command::RecordSuccess(unconditional));
        world.run_for(Duration::from_micros(1 << seed));
        let is_acknowledged = matches!(world.replies.get(&request), Some(Ok(_)));
        world.unplug(nodes[0]);
        world.run_for(60 * SECOND);
        world.boot(nodes[0]);
        world.run_for(60 * SECOND);
        assert!(world.starts.is_empty(), "seed {seed}");
        let web = world
            .submit(nodes[1], job("web", 1, &["migrate:succeeded"]))
            .unwrap();
        world.run_for(10 * SECOND);
        if is_acknowledged {
            assert!(first_start(&world, web).is_some(), "seed {seed}");
            released += 1;
        }
    }
    assert!((1..24).contains(&released), "{released}");
}

#[test]
fn a_task_is_not_healthy_before_the_first_result_of_its_check() {
    let (mut world, nodes) = with_containers(1, 1);
    world.run_for(10 * SECOND);
    let node = nodes[0];
    let check = starling_wire::HealthCheck {
        test: vec!["CMD".into(), "false".into()],
        ..Default::default()
    };
    let db = JobSpec {
        ready: None,
        health: Some(Box::new(check)),
        ..service("db", 0, &[])
    };
    let db = world.submit(node, db).unwrap();
    let migration = world
        .submit(node, job("migrate", 1, &["db:healthy"]))
        .unwrap();
    world.run_for(30 * SECOND);
    assert!(first_start(&world, db).is_some());
    assert_eq!(first_start(&world, migration), None);
}
