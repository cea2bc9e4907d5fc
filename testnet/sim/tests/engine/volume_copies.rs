//! Volume copies, and failover to a copy when a volume's home is lost.

use std::time::Duration;

use crate::acting_owner::acting_job;
use crate::seeds::seeds;
use starling_engine::{Command, EventKind};
use starling_gossip::{LINK_LABEL, METERED, is_metered};
use starling_placement::Resources;
use starling_sim::fuzz::{FaultProfile, play};
use starling_sim::sim::{Options, World};
use starling_wire::{CopyPolicy, JobId, JobSpec, NodeId, Restart, Time};

const SECOND: Duration = Duration::from_secs(1);

pub(crate) fn world(seed: u64, nodes: usize) -> (World, Vec<NodeId>) {
    world_with(seed, Options::new(nodes))
}

fn world_with(seed: u64, mut options: Options) -> (World, Vec<NodeId>) {
    for machine in &mut options.machines {
        for (key, value) in [("process-volumes", "kept"), ("volume-copies", "made")] {
            machine.labels.push((key.to_owned(), value.to_owned()));
        }
    }
    let mut world = World::new(seed, options);
    assert!(world.run_until(10 * SECOND, World::is_formed));
    let nodes = world.nodes();
    (world, nodes)
}

pub(crate) fn service(every: Duration, lost_after: Option<Duration>) -> JobSpec {
    let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap();
    let policy = CopyPolicy {
        count: 1,
        every_ms: millis(every),
        before: String::new(),
        lost_after_ms: lost_after.map(millis),
    };
    JobSpec {
        name: "db".into(),
        count: 1,
        command: vec!["sim".into(), "400000000".into(), "0".into()],
        need: Resources {
            cpu: 10,
            ..Resources::default()
        },
        attempts: 1,
        restart: Restart::Always,
        volumes: vec!["db".into()],
        volume_copies: [("db".to_owned(), policy)].into(),
        ..JobSpec::default()
    }
}

pub(crate) fn running(world: &World, job: JobId) -> Vec<NodeId> {
    let machines = world.machines.iter().filter(|machine| {
        let mut tasks = machine.tasks.iter();
        tasks.any(|(id, runs)| id.job == job && runs.ended.is_none())
    });
    machines.map(|machine| machine.node).collect()
}

/// Starts a job and waits until all nodes know of a copy. Returns the job and its host.
fn start(world: &mut World, owner: NodeId, spec: JobSpec) -> (JobId, NodeId) {
    let job = world.submit(owner, spec).unwrap();
    let copied = |world: &World| {
        let nodes = world.nodes().into_iter();
        let mut engines = nodes.filter_map(|node| world.engine(node));
        engines.all(|engine| engine.volume_copies().count() == 1)
    };
    assert!(world.run_until(30 * SECOND, copied));
    (job, running(world, job)[0])
}

pub(crate) fn event_details(world: &World, kind: EventKind) -> Vec<String> {
    let events = world
        .events
        .iter()
        .filter(|(_, _, event)| event.kind == kind);
    events.map(|(_, _, event)| event.detail.clone()).collect()
}

#[test]
fn a_lost_home_is_replaced_by_a_recent_copy() {
    let (every, lost_after) = (60 * SECOND, 30 * SECOND);
    for seed in 0..24 {
        let (mut world, nodes) = world(seed, 2 + seed as usize % 4);
        let spec = service(every, Some(lost_after));
        let (job, home) = start(&mut world, nodes[0], spec);
        world.run_for(Duration::from_secs(100 + 17 * seed));
        let lost = world.now();
        world.lose(home);
        world.run_for(lost_after);
        assert!(running(&world, job).is_empty(), "seed {seed}: too early");
        let moved = |world: &World| !running(world, job).is_empty();
        assert!(world.run_until(20 * SECOND, moved), "seed {seed}");
        let host = running(&world, job)[0];
        let began = &world.starts[&starling_wire::TaskId { job, index: 0 }];
        assert_eq!(began.len(), 2, "seed {seed}: {began:?}");
        // The data that the task found when it started.
        let found = world.machines[&host].volumes.found["db"];
        let age = lost.since(found);
        assert!(age <= every + 5 * SECOND, "seed {seed}: {age:?} old");
        assert!(found > Time::ZERO);
        let events = event_details(&world, EventKind::VolumeMoved);
        assert!(
            events.iter().any(|text| text.contains(" old")),
            "{events:?}"
        );
        let past = &acting_job(&world, job).unwrap().task(0).unwrap().past;
        assert!(
            past.iter().any(|past| past.why.contains("from a copy")),
            "{past:?}"
        );
        assert_eq!(world.violations(), [] as [String; 0]);
    }
}

#[test]
fn an_owner_that_was_cut_off_keeps_no_decision_for_another_node() {
    for seed in 0..12 {
        let (mut world, nodes) = world(seed, 3);
        let spec = service(5 * SECOND, Some(10 * SECOND));
        let (job, home) = start(&mut world, nodes[0], spec);
        let others: Vec<_> = nodes.iter().copied().filter(|it| *it != home).collect();
        world.cut(&[home], &others);
        world.run_for(40 * SECOND);
        world.heal();
        world.run_for(40 * SECOND);
        let task = acting_job(&world, job).unwrap().task(0).unwrap();
        assert!(others.contains(&task.node.unwrap()), "seed {seed}");
        if let Some(decision) = &task.decision {
            assert_eq!(decision.chosen(), task.node, "seed {seed}");
        }
    }
}

#[test]
fn a_restarted_owner_does_not_announce_a_running_task_as_a_new_start() {
    for seed in 0..12 {
        let (mut world, nodes) = world(seed, 3);
        let (job, _) = start(&mut world, nodes[0], service(5 * SECOND, None));
        let owner = acting_job(&world, job).unwrap().actor;
        world.kill(owner, false);
        world.boot(owner);
        world.run_for(20 * SECOND);
        let starts = event_details(&world, EventKind::TaskStarted);
        let new = starts.iter().filter(|it| *it != "found running");
        assert_eq!(new.count(), 1, "seed {seed}: {starts:?}");
    }
}

/// A running service of three cores on one of three nodes, whose holder is full. Returns its home, the holder and the third.
fn with_full_holder(seed: u64) -> (World, JobId, [NodeId; 3]) {
    let (mut world, nodes) = world(seed, 3);
    let mut spec = service(5 * SECOND, Some(10 * SECOND));
    spec.need.cpu = 3_000;
    let (job, home) = start(&mut world, nodes[0], spec);
    let copy = world.engine(home).unwrap().volume_copies().next();
    let holder = copy.unwrap().node;
    let third = nodes.into_iter().find(|it| ![home, holder].contains(it));
    fill(&mut world, holder);
    (world, job, [home, holder, third.unwrap()])
}

fn fill(world: &mut World, node: NodeId) {
    let mut spec = service(SECOND, None);
    let name = world.machines[&node].fixed.name.clone();
    spec.constraints = vec![format!("name={name}").parse().unwrap()];
    (spec.name, spec.need.cpu) = (name, 3_000);
    (spec.volumes, spec.volume_copies) = Default::default();
    let job = world.submit(node, spec).unwrap();
    world.run_for(10 * SECOND);
    assert_eq!(running(world, job), [node]);
}

fn drain(world: &mut World, node: NodeId) {
    let deadline = Some(600 * SECOND);
    world.command(node, Command::Drain { on: true, deadline });
}

#[test]
fn a_failover_and_a_drain_pass_over_a_full_holder() {
    for seed in 0..8 {
        let (mut world, job, [home, _, free]) = with_full_holder(seed);
        if seed % 2 == 0 {
            world.lose(home);
            world.run_for(5 * SECOND);
            let engine = world.engine(free).unwrap();
            let spec = &engine.job(job).unwrap().spec;
            assert_eq!(engine.next_home("db", spec), Some(free), "seed {seed}");
        } else {
            drain(&mut world, home);
        }
        let has_moved = |world: &World| running(world, job) == [free];
        assert!(world.run_until(60 * SECOND, has_moved), "seed {seed}");
    }
}

#[test]
fn a_drain_keeps_a_service_with_copies_while_all_other_nodes_are_full() {
    let (mut world, job, [home, _, third]) = with_full_holder(1);
    fill(&mut world, third);
    drain(&mut world, home);
    world.run_for(60 * SECOND);
    assert_eq!(running(&world, job), [home]);
}

#[test]
fn a_metered_node_holds_a_copy_only_while_no_other_node_can() {
    for seed in 0..8 {
        let mut options = Options::new(3);
        let label = (LINK_LABEL.to_owned(), METERED.to_owned());
        options.machines[0].labels.push(label);
        // Too small to become the home.
        options.machines[0].capacity.cpu = 5;
        let (mut world, nodes) = world_with(seed, options);
        let is_costly = |node: &NodeId| is_metered(&world.machines[node].fixed);
        let (metered, wired): (Vec<_>, Vec<_>) = nodes.into_iter().partition(is_costly);
        let (_, home) = start(&mut world, wired[0], service(10 * SECOND, None));
        let other = wired.into_iter().find(|node| *node != home).unwrap();
        let is_only_holder = |world: &World, node: NodeId| {
            let copies = world.engine(home).unwrap().volume_copies();
            copies.map(|copy| copy.node).eq([node])
        };
        assert!(is_only_holder(&world, other), "seed {seed}");
        world.kill(other, true);
        let has_moved = |world: &World| is_only_holder(world, metered[0]);
        assert!(world.run_until(120 * SECOND, has_moved), "seed {seed}");
        world.boot(other);
        let is_back = |world: &World| is_only_holder(world, other);
        assert!(world.run_until(120 * SECOND, is_back), "seed {seed}");
    }
}

#[test]
fn without_lost_after_the_task_waits_for_the_home() {
    let (mut world, nodes) = world(1, 3);
    let (job, home) = start(&mut world, nodes[0], service(10 * SECOND, None));
    world.lose(home);
    world.run_for(600 * SECOND);
    assert!(running(&world, job).is_empty());
}

#[test]
fn a_returning_home_yields_and_retains_its_data() {
    for seed in 0..16 {
        let (mut world, nodes) = world(seed, 4);
        let mut spec = service(10 * SECOND, Some(20 * SECOND));
        spec.set_writes_in_minority(true);
        let (job, home) = start(&mut world, nodes[0], spec);
        let others: Vec<NodeId> = nodes.iter().copied().filter(|node| *node != home).collect();
        // The partitioned home keeps running, and the other side starts from the copy.
        world.cut(&[home], &others);
        let both = |world: &World| running(world, job).len() == 2;
        assert!(world.run_until(60 * SECOND, both), "seed {seed}");
        world.heal();
        let one = |world: &World| running(world, job).len() == 1;
        assert!(world.run_until(60 * SECOND, one), "seed {seed}");
        world.run_for(30 * SECOND);
        let host = running(&world, job);
        assert!(host.len() == 1 && host[0] != home, "seed {seed}: {host:?}");
        assert!(world.machines[&home].volumes.written.contains_key("db"));
        // The former home may receive the next copy and become the home again. Its old data is then set aside.
        world.lose(host[0]);
        let moved = |world: &World| !running(world, job).is_empty();
        assert!(world.run_until(90 * SECOND, moved), "seed {seed}");
        if running(&world, job) == [home] {
            let mut names = world.machines[&home].volumes.written.keys();
            assert!(
                names.any(|name| name.starts_with("db.before-")),
                "seed {seed}"
            );
        }
        assert_eq!(world.violations(), [] as [String; 0]);
    }
}

#[test]
fn the_smaller_side_of_a_partition_replaces_no_home() {
    for seed in 0..12 {
        let (mut world, nodes) = world(seed, 5);
        let spec = service(10 * SECOND, Some(10 * SECOND));
        let (job, home) = start(&mut world, nodes[0], spec);
        let engine = world.engine(home).unwrap();
        let copy = engine.volume_copies().next().unwrap().node;
        let others: Vec<NodeId> = nodes.iter().copied().filter(|node| *node != copy).collect();
        world.cut(&[copy], &others);
        world.run_for(120 * SECOND);
        assert_eq!(running(&world, job), [home], "seed {seed}");
        world.heal();
        world.run_for(60 * SECOND);
        assert_eq!(running(&world, job), [home], "seed {seed}");
    }
}

#[test]
fn an_unused_volume_can_be_moved() {
    let (mut world, nodes) = world(3, 3);
    let mut spec = service(10 * SECOND, None);
    spec.volume_copies.clear();
    let job = world.submit(nodes[0], spec.clone()).unwrap();
    assert!(world.run_until(20 * SECOND, |world| !running(world, job).is_empty()));
    world.run_for(SECOND);
    let home = running(&world, job)[0];
    let to = *nodes.iter().find(|node| **node != home).unwrap();
    let volume = || "db".to_owned();
    let give = || Command::GiveVolume {
        volume: volume(),
        to,
    };
    let ask = |world: &mut World, command: Command| {
        let request = world.command(home, command);
        world.run_for(5 * SECOND);
        world.replies[&request].clone()
    };
    assert!(ask(&mut world, give()).is_err(), "there is no copy");
    let copy = Command::CopyVolume {
        volume: volume(),
        to,
    };
    ask(&mut world, copy).unwrap();
    assert!(ask(&mut world, give()).is_err(), "a task uses it");
    let span = Some(60 * SECOND);
    let reserve = || Command::ReserveVolume {
        volume: volume(),
        span,
    };
    assert!(ask(&mut world, reserve()).is_err());
    world.command(nodes[0], Command::Stop(starling_engine::Target::Job(job)));
    assert!(world.run_until(20 * SECOND, |world| running(world, job).is_empty()));
    world.run_for(5 * SECOND);
    ask(&mut world, reserve()).unwrap();
    // A task submitted during the reservation waits.
    let next = world.submit(nodes[1], spec).unwrap();
    world.run_for(5 * SECOND);
    assert!(running(&world, next).is_empty());
    ask(&mut world, give()).unwrap();
    let there = |world: &World| running(world, next) == [to];
    assert!(world.run_until(30 * SECOND, there));
}

/// The daemon died after it learned that the volume had moved, but before it stopped its task.
#[test]
fn a_restarted_daemon_stops_tasks_whose_volume_has_moved() {
    for seed in [1091, 1098] {
        play(seed, FaultProfile::Copied, None).unwrap();
    }
}

#[test]
fn volume_failover_is_safe_despite_faults() {
    for seed in seeds(40) {
        play(seed, FaultProfile::Copied, None).unwrap();
    }
}

#[test]
fn the_copy_of_another_volume_is_no_remedy_for_a_lost_home() {
    let (mut world, nodes) = world(1, 3);
    let (_, home) = start(&mut world, nodes[0], service(10 * SECOND, None));
    let name = world.engine(home).unwrap().gossip().my_fixed().name.clone();
    let uncopied = JobSpec {
        name: "cache".into(),
        volumes: vec!["cache".into()],
        volume_copies: Default::default(),
        constraints: vec![format!("name={name}").parse().unwrap()],
        ..service(10 * SECOND, None)
    };
    world.submit(nodes[0], uncopied).unwrap();
    world.run_for(10 * SECOND);
    world.lose(home);
    world.run_for(10 * SECOND);
    let other = *nodes.iter().find(|node| **node != home).unwrap();
    let remove = Command::RemoveNode {
        node: home,
        force: false,
    };
    let error = crate::common::ask(&mut world, other, remove)
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("the only data of volume cache")
            && error.contains("restore KEY --volume cache"),
        "{error}"
    );
}
