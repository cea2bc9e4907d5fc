//! Tasks with named volumes run only on the node that has their data, even if that node fails.

use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha12Rng;
use starling_engine::{Command, Target};
use starling_placement::Resources;
use starling_sim::sim::{Machine, World};
use starling_sorted::SortedSet;
use starling_wire::{Container, JobId, JobSpec, NodeId, Restart};

use crate::acting_owner::acting_job;
use crate::common::{starts, with_containers};

const SECOND: Duration = Duration::from_secs(1);

/// A service that keeps its data in a volume.
fn service(count: u32, volumes: &[&str]) -> JobSpec {
    JobSpec {
        name: "db".into(),
        count,
        command: vec!["sim".into(), "3600000".into(), "0".into()],
        need: Resources {
            cpu: 10,
            ..Resources::default()
        },
        container: Some(Box::new(Container {
            image: "db".into(),
            volumes: volumes.iter().map(|text| text.parse().unwrap()).collect(),
            ..Container::default()
        })),
        attempts: 1,
        restart: Restart::Always,
        ..JobSpec::default()
    }
}

/// The machines on which tasks of a job really run, regardless of the owners' records.
fn running(world: &World, job: JobId) -> Vec<NodeId> {
    let machines = world.machines.iter();
    let runs = |machine: &&Machine| machine.tasks.keys().filter(|id| id.job == job).count();
    let at = machines.flat_map(|machine| vec![machine.node; runs(&machine)]);
    at.collect()
}

/// Submits a job and waits until all its tasks run. Returns the job and its hosts.
fn start(world: &mut World, owner: NodeId, spec: JobSpec) -> (JobId, SortedSet<NodeId>) {
    let count = spec.count as usize;
    let job = world.submit(owner, spec).unwrap();
    assert!(world.run_until(20 * SECOND, |w| running(w, job).len() == count));
    // Let the other nodes learn the volume's home.
    world.run_for(SECOND);
    (job, running(world, job).into_iter().collect())
}

fn waits(world: &World, job: JobId) -> String {
    let waits = acting_job(world, job).and_then(|job| job.waits.clone());
    waits.map(|(_, text)| text).unwrap_or_default()
}

#[test]
fn a_wait_for_one_node_names_its_state_and_the_remedy() {
    let (mut world, nodes) = with_containers(1, 3);
    let (_, hosts) = start(&mut world, nodes[0], service(1, &["db:/db"]));
    let home = *hosts.first().unwrap();
    let other = *nodes.iter().find(|node| **node != home).unwrap();
    let name = world.machines[&home].fixed.name.clone();
    let mut pinned = service(1, &[]);
    pinned.constraints.extend(format!("name={name}").parse());
    let drain = Command::Drain {
        on: true,
        deadline: None,
    };
    world.command(home, drain);
    world.run_for(5 * SECOND);
    let specs = [pinned, service(1, &["db:/db:ro"])];
    let jobs = specs.map(|spec| world.submit(other, spec).unwrap());
    let assert_remedy = |world: &mut World, command: &str| {
        world.run_for(60 * SECOND);
        for job in jobs {
            let text = waits(world, job);
            assert!(text.contains(&format!("{command} {name}")), "{text}");
        }
    };
    assert_remedy(&mut world, "starling undrain");
    world.lose(home);
    assert_remedy(&mut world, "starling nodes replace");
}

#[test]
fn a_service_waits_for_the_node_that_has_its_data() {
    for seed in 0..12 {
        let (mut world, nodes) = with_containers(seed, 4);
        let (job, first) = start(
            &mut world,
            nodes[seed as usize % 4],
            service(1, &["db:/db"]),
        );
        let home = *first.first().unwrap();
        let others: Vec<NodeId> = nodes.iter().copied().filter(|n| *n != home).collect();
        // The task keeps running during a partition, and no second instance starts.
        world.cut(&[home], &others);
        world.run_for(60 * SECOND);
        assert_eq!(running(&world, job), [home], "seed {seed}");
        world.heal();
        world.run_for(30 * SECOND);
        assert_eq!(running(&world, job), [home], "seed {seed}");
        assert_eq!(
            starts(&world, job),
            [1],
            "seed {seed}: it was started again"
        );
        // After a reboot, the task restarts on the same machine.
        world.kill(home, true);
        world.run_for(90 * SECOND);
        assert!(running(&world, job).is_empty(), "seed {seed}");
        world.boot(home);
        let back = |w: &World| running(w, job) == [home];
        assert!(
            world.run_until(30 * SECOND, back),
            "seed {seed}: {}",
            waits(&world, job)
        );
    }
}

#[test]
fn an_unreachable_home_is_remembered_across_restarts() {
    for seed in 0..8 {
        let (mut world, nodes) = with_containers(seed, 3);
        let (job, first) = start(&mut world, nodes[0], service(1, &["db:/db"]));
        let home = *first.first().unwrap();
        for node in &nodes {
            world.kill(*node, true);
        }
        let others: Vec<NodeId> = nodes.iter().copied().filter(|n| *n != home).collect();
        for node in &others {
            world.boot(*node);
        }
        world.run_for(60 * SECOND);
        assert!(running(&world, job).is_empty(), "seed {seed}");
        // Another job that uses the volume also waits, and reports the reason.
        let reader = world.submit(others[0], service(1, &["db:/db:ro"])).unwrap();
        world.run_for(20 * SECOND);
        assert!(running(&world, reader).is_empty(), "seed {seed}");
        let text = waits(&world, reader);
        assert!(
            text.contains("which has its volume db and is unreachable")
                && text.contains("nodes replace"),
            "{text}"
        );
        world.boot(home);
        let back = |w: &World| running(w, job) == [home] && running(w, reader) == [home];
        assert!(world.run_until(60 * SECOND, back), "seed {seed}: {text}");
    }
}

#[test]
fn tasks_that_share_a_volume_run_on_one_node() {
    for seed in 0..12 {
        let (mut world, nodes) = with_containers(seed, 5);
        let (_, replicas) = start(&mut world, nodes[0], service(4, &["media:/media"]));
        assert_eq!(replicas.len(), 1, "seed {seed}");
        // Two owners begin at the same moment.
        let one = world.submit(nodes[1], service(1, &["db:/db"])).unwrap();
        let other = world.submit(nodes[2], service(1, &["db:/db"])).unwrap();
        let together = |w: &World| {
            let (one, other) = (running(w, one), running(w, other));
            one.len() == 1 && one == other
        };
        assert!(world.run_until(60 * SECOND, together), "seed {seed}");
        world.run_for(60 * SECOND);
        assert!(together(&world), "seed {seed}");
    }
}

#[test]
fn disposable_volumes_and_pinned_jobs_have_no_shared_home() {
    let (mut world, nodes) = with_containers(1, 4);
    let cache = service(1, &["cache:/cache:lost=empty"]);
    let (job, first) = start(&mut world, nodes[0], cache);
    let offline = *first.first().unwrap();
    world.lose(offline);
    let moved = |w: &World| running(w, job).iter().any(|node| *node != offline);
    assert!(world.run_until(20 * SECOND, moved));
    let rest: Vec<NodeId> = nodes.iter().copied().filter(|n| *n != offline).collect();
    let mut places = SortedSet::new();
    for node in &rest {
        let mut spec = service(1, &["logs:/logs"]);
        let name = world
            .engine(*node)
            .unwrap()
            .gossip()
            .my_fixed()
            .name
            .clone();
        spec.constraints = vec![format!("name={name}").parse().unwrap()];
        places.extend(start(&mut world, rest[0], spec).1);
    }
    assert_eq!(places.len(), rest.len());
}

#[test]
fn a_forgotten_volume_is_recreated_on_another_node() {
    let (mut world, nodes) = with_containers(3, 4);
    let (job, first) = start(&mut world, nodes[0], service(1, &["db:/db"]));
    let home = *first.first().unwrap();
    world.lose(home);
    world.run_for(60 * SECOND);
    assert!(running(&world, job).iter().all(|node| *node == home));
    let other = *nodes.iter().find(|node| **node != home).unwrap();
    world.command(other, Command::ForgetVolume("db".into()));
    let moved = |w: &World| running(w, job).iter().any(|node| *node != home);
    assert!(
        world.run_until(60 * SECOND, moved),
        "{}",
        waits(&world, job)
    );
    let all: SortedSet<_> = nodes
        .iter()
        .filter_map(|node| world.engine(*node))
        .map(|engine| engine.volumes().map(|home| home.node).collect::<Vec<_>>())
        .collect();
    assert_eq!(all.len(), 1, "they disagree: {all:?}");
}

#[test]
fn a_stop_does_not_wait_for_an_unreachable_home() {
    let (mut world, nodes) = with_containers(4, 3);
    let (job, first) = start(&mut world, nodes[0], service(1, &["db:/db"]));
    let home = *first.first().unwrap();
    world.lose(home);
    world.run_for(10 * SECOND);
    let actor = acting_job(&world, job).unwrap().actor;
    world.command(actor, Command::Stop(Target::Job(job)));
    let finished = |w: &World| acting_job(w, job).is_some_and(|job| job.state.is_over());
    assert!(world.run_until(30 * SECOND, finished));
}

/// No fault causes a task to run on a node without its data.
#[test]
fn no_fault_starts_a_service_without_its_data() {
    for seed in 0..60 {
        let (mut world, nodes) = with_containers(seed, 5);
        let mut rng = ChaCha12Rng::seed_from_u64(seed);
        let (job, first) = start(&mut world, nodes[0], service(1, &["db:/db"]));
        let home = *first.first().unwrap();
        for _ in 0..12 {
            let node = nodes[rng.random_range(0..nodes.len())];
            let split = rng.random_range(1..nodes.len());
            match rng.random_range(0..4) {
                0 => world.cut(&nodes[..split], &nodes[split..]),
                1 => world.heal(),
                2 if world.engine(node).is_some() => world.kill(node, rng.random()),
                2 => world.boot(node),
                _ => world.pause(node, 2 * SECOND),
            }
            for _ in 0..rng.random_range(1..15) {
                world.run_for(SECOND);
                let places = running(&world, job);
                assert!(
                    places.iter().all(|node| *node == home),
                    "seed {seed}: {places:?}"
                );
            }
        }
        world.heal();
        for node in &nodes {
            if world.engine(*node).is_none() {
                world.boot(*node);
            }
        }
        let back = |w: &World| running(w, job) == [home];
        assert!(
            world.run_until(120 * SECOND, back),
            "seed {seed}: {}",
            waits(&world, job)
        );
    }
}
