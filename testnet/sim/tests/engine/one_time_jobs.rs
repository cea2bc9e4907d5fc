//! Jobs with the partition policy "wait": a migration or a scheduled run stays on its node, and is remembered.

use std::time::Duration;

use starling_engine::Command;
use starling_engine::declared::Change;
use starling_placement::Priority;
use starling_sim::sim::{Options, World};
use starling_wire::job::Partition;
use starling_wire::{JobId, JobSpec, NodeId, Restart};

use crate::common::{all_succeeded, ask, finished, plain_service, running, starts};
use crate::schedules::{every, formed};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

fn migration(millis: u64, code: u32) -> JobSpec {
    JobSpec {
        name: "migrate".into(),
        project: "shop".into(),
        command: vec!["sim".into(), millis.to_string(), code.to_string()],
        partition: Partition::Wait,
        schedule: None,
        ..every("* * * * *", 0)
    }
}

fn minutely(millis: u64, partition: Partition) -> JobSpec {
    JobSpec {
        partition,
        ..every("* * * * *", millis)
    }
}

fn await_host(world: &mut World, job: JobId) -> NodeId {
    assert!(world.run_until(10 * SECOND, |world| !running(world, job).is_empty()));
    running(world, job)[0]
}

fn isolate(world: &mut World, some: &[NodeId]) {
    let mut others = world.nodes();
    others.retain(|node| !some.contains(node));
    world.cut(some, &others);
}

/// The number of starts of each run.
fn run_starts(world: &World) -> Vec<usize> {
    world.starts.values().map(Vec::len).collect()
}

#[test]
fn a_job_finishes_once_on_a_node_that_is_cut_off() {
    for seed in 0..48 {
        let (mut world, nodes) = formed(seed, 3 + seed as usize % 3);
        let code = u32::from(seed % 4 == 3);
        let job = world.submit(nodes[0], migration(25_000, code)).unwrap();
        let host = await_host(&mut world, job);
        // The cut ends before or after the task, and takes the acting owner along or not.
        match seed % 2 {
            0 => isolate(&mut world, &[host]),
            _ => isolate(&mut world, &[host, nodes[0]]),
        }
        world.run_for([6, 120][seed as usize / 24] * SECOND);
        world.heal();
        world.run_for(MINUTE);
        assert_eq!(starts(&world, job), [1], "seed {seed}");
        let counts = world.job(nodes[0], job).unwrap().counts;
        assert_eq!(
            (counts.failed, counts.succeeded),
            (code, 1 - code),
            "seed {seed}"
        );
    }
}

#[test]
fn a_job_starts_elsewhere_only_when_its_node_is_removed_or_has_rebooted() {
    for seed in 0..12 {
        let (mut world, nodes) = formed(seed, 4);
        let job = world.submit(nodes[0], migration(20_000, 0)).unwrap();
        let host = await_host(&mut world, job);
        world.kill(host, true);
        world.run_for(5 * MINUTE);
        assert_eq!(starts(&world, job), [1], "seed {seed}");
        if seed % 2 == 0 {
            world.boot(host);
        } else {
            let at = *nodes.iter().find(|node| **node != host).unwrap();
            let remove = Command::RemoveNode {
                node: host,
                force: true,
            };
            ask(&mut world, at, remove).unwrap();
        }
        world.run_for(2 * MINUTE);
        assert_eq!(starts(&world, job), [2], "seed {seed}");
        let mut records = nodes.iter().filter_map(|node| world.job(*node, job));
        assert!(records.any(all_succeeded), "seed {seed}");
    }
}

#[test]
fn a_failed_attempt_is_retried_without_a_delay_for_its_lease() {
    let (mut world, nodes) = formed(1, 3);
    let mut took = Vec::new();
    for partition in [Partition::Keep, Partition::Wait] {
        let spec = JobSpec {
            restart: Restart::OnFailure,
            attempts: 3,
            partition,
            ..migration(100, 1)
        };
        let begin = world.now();
        let job = world.submit(nodes[0], spec).unwrap();
        assert!(world.run_until(MINUTE, |world| finished(world, nodes[0], job)));
        assert_eq!(starts(&world, job), [3]);
        took.push(world.now().since(begin));
    }
    assert!(took[1] < took[0] + SECOND, "{took:?}");
}

#[test]
fn a_job_is_not_preempted() {
    for (partition, expected) in [(Partition::Keep, 2), (Partition::Wait, 1)] {
        let (mut world, nodes) = formed(1, 1);
        let cpu = world.machines[&nodes[0]].fixed.capacity.cpu;
        let mut spec = JobSpec {
            partition,
            ..migration(60_000, 0)
        };
        spec.need.cpu = cpu;
        let job = world.submit(nodes[0], spec).unwrap();
        await_host(&mut world, job);
        let mut urgent = JobSpec {
            restart: Restart::Never,
            ..plain_service(1)
        };
        urgent.command[1] = "1000".into();
        (urgent.need.cpu, urgent.sharing.priority) = (cpu, Some(Priority::Service));
        world.submit(nodes[0], urgent).unwrap();
        world.run_for(5 * MINUTE);
        assert_eq!(starts(&world, job), [expected], "{partition:?}");
    }
}

#[test]
fn one_side_of_a_partition_starts_each_run() {
    for seed in 0..24 {
        let (mut world, nodes) = formed(seed, [3, 5][seed as usize % 2]);
        world
            .submit(nodes[0], minutely(5_000, Partition::Wait))
            .unwrap();
        // Some cuts begin just before a run, so that its owner has not noticed them.
        let cut_at = Duration::from_millis(56_000 + 250 * seed);
        world.run_for(cut_at - Duration::from_micros(world.now().as_micros()));
        isolate(&mut world, &nodes[..nodes.len() / 2]);
        world.run_for(10 * MINUTE);
        let during = run_starts(&world).len();
        world.heal();
        world.run_for(3 * MINUTE);
        let all = run_starts(&world);
        assert!(
            all.iter().all(|starts| *starts == 1),
            "seed {seed}: {all:?}"
        );
        assert!(all.len() >= during + 3, "seed {seed}: {all:?}");
        // A run that the minority has begun may hold up the later ones.
        assert!(during >= 10 || seed >= 16, "seed {seed}: {during}");
    }
}

#[test]
fn the_survivor_of_a_pair_runs_its_schedules_and_keeps_its_job() {
    for (size, survivor) in [(2, 0), (2, 1), (3, 0), (3, 1)] {
        let (mut world, nodes) = formed(7, size);
        world
            .submit(nodes[0], minutely(1_000, Partition::Wait))
            .unwrap();
        world.run_for(5 * SECOND);
        if let Some(third) = nodes.get(2) {
            world.kill(*third, true);
            world.run_for(10 * SECOND);
            let remove = Command::RemoveNode {
                node: *third,
                force: true,
            };
            ask(&mut world, nodes[0], remove).unwrap();
            world.run_for(5 * SECOND);
        }
        world.kill(nodes[1 - survivor], true);
        world.run_for(10 * SECOND);
        let job = world
            .submit(nodes[survivor], migration(100_000, 0))
            .unwrap();
        world.run_for(5 * MINUTE);
        assert!(all_succeeded(world.job(nodes[survivor], job).unwrap()));
        assert_eq!(run_starts(&world), [1; 6], "{size} nodes");
    }
}

#[test]
fn a_minority_does_not_pass_for_a_pair() {
    let (mut world, nodes) = formed(1, 3);
    isolate(&mut world, &nodes[..1]);
    world.run_for(20 * SECOND);
    let job = world.submit(nodes[0], migration(1_000, 0)).unwrap();
    world.run_for(MINUTE);
    assert!(starts(&world, job).is_empty());
    world.heal();
    world.run_for(MINUTE);
    assert_eq!(starts(&world, job), [1]);
}

#[test]
fn a_run_that_has_finished_on_both_sides_is_listed_as_a_duplicate() {
    let (mut world, nodes) = formed(1, 3);
    world
        .submit(nodes[0], minutely(2_000, Partition::Keep))
        .unwrap();
    world.run_for(40 * SECOND);
    isolate(&mut world, &nodes[..1]);
    world.run_for(40 * SECOND);
    world.heal();
    world.run_for(20 * SECOND);
    assert_eq!(run_starts(&world), [2]);
    let records = nodes
        .iter()
        .flat_map(|node| world.engine(*node).unwrap().cuts());
    let listed = Vec::from_iter(records.map(|record| record.duplicated));
    assert_eq!(listed.iter().max(), Some(&1), "{listed:?}");
}

#[test]
fn the_last_success_outlasts_the_retention_and_its_owners() {
    let mut options = Options::new(5);
    options.config.retention = MINUTE;
    let mut world = World::new(1, options);
    assert!(world.run_until(10 * SECOND, World::is_formed));
    let nodes = world.nodes();
    let mut submit = |spec| {
        let job = world.submit(nodes[0], spec).unwrap();
        world.run_for(5 * SECOND);
        job
    };
    let older = submit(migration(100, 0));
    let last = submit(migration(200, 0));
    let failed = submit(JobSpec {
        name: "seed".into(),
        ..migration(100, 1)
    });
    let plain = submit(JobSpec {
        name: "dump".into(),
        partition: Partition::Keep,
        ..migration(100, 0)
    });
    let is_known = |world: &World, job| nodes.iter().any(|node| world.job(*node, job).is_some());
    world.run_for(5 * MINUTE);
    assert_eq!(
        [older, last, failed, plain].map(|job| is_known(&world, job)),
        [false, true, false, false]
    );
    // The acting owner replaces the others before it is lost too.
    let owners = world.job(nodes[0], last).unwrap().owners.clone();
    for owner in owners.into_iter().rev() {
        world.kill(owner, true);
        world.run_for(10 * MINUTE);
    }
    assert!(is_known(&world, last));
}

#[test]
fn a_success_expires_after_its_project_was_taken_down() {
    let mut options = Options::new(3);
    options.config.retention = MINUTE;
    let mut world = World::new(1, options);
    assert!(world.run_until(10 * SECOND, World::is_formed));
    let node = world.nodes()[0];
    let job = world.submit(node, migration(100, 0)).unwrap();
    world.run_for(5 * MINUTE);
    assert!(world.job(node, job).is_some());
    world.declare(node, Change::Down("shop".into()));
    world.run_for(5 * MINUTE);
    assert!(world.job(node, job).is_none());
}
