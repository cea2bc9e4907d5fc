//! Replicas during maintenance: drains, shutdowns, stopped replicas and offline nodes.

use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha12Rng;
use starling_engine::{Command, CommandError, JobState, Target};
use starling_placement::{Capability, Resources};
use starling_sim::sim::{Options, World};
use starling_sorted::SortedSet;
use starling_wire::job::Partition;
use starling_wire::jobs::JobMessage;
use starling_wire::replicas::{JobReplica, TaskReplica};
use starling_wire::update::Order;
use starling_wire::{JobId, JobSpec, Message, NodeId, Readiness, Restart, TaskId, Update};

use crate::acting_owner::acting_job;
use crate::common::{running, starts, with_containers};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);

/// A service whose tasks are ready 3 seconds after their start.
fn service(count: u32, order: Order) -> JobSpec {
    JobSpec {
        name: "web".into(),
        count,
        command: vec!["sim".into(), "360000000".into(), "0".into()],
        need: Resources {
            cpu: 10,
            ..Resources::default()
        },
        attempts: u32::MAX,
        restart: Restart::Always,
        ready: Some(Box::new(Readiness {
            command: vec!["sim".into(), "3000".into()],
            interval_ms: 1_000,
            timeout_ms: 1_000,
            ..Readiness::default()
        })),
        update: Some(Box::new(Update {
            order,
            watch_ms: 1_000,
            within_ms: 60_000,
            ..Update::default()
        })),
        ..JobSpec::default()
    }
}

/// The same, listening on a port of its node.
fn listening(count: u32, order: Order) -> JobSpec {
    JobSpec {
        expose: vec![8080],
        ..service(count, order)
    }
}

fn formed(seed: u64, nodes: usize) -> (World, Vec<NodeId>) {
    let (mut world, nodes) = with_containers(seed, nodes);
    world.checks_consistency = true;
    (world, nodes)
}

fn drain(world: &mut World, node: NodeId, deadline: Option<Duration>) {
    world.command(node, Command::Drain { on: true, deadline });
}

fn undrain(world: &mut World, node: NodeId) {
    world.command(
        node,
        Command::Drain {
            on: false,
            deadline: None,
        },
    );
}

/// The placements that get new connections: ready on their host, and not withdrawn by an owner.
fn serving(world: &World, job: JobId) -> SortedSet<(NodeId, TaskId)> {
    let nodes = world.nodes();
    let engines = || {
        nodes
            .iter()
            .filter_map(|node| Some((*node, world.engine(*node)?)))
    };
    let withdrawn: SortedSet<_> = engines().flat_map(|(_, engine)| engine.leaving()).collect();
    let held = engines().flat_map(|(node, engine)| engine.held().map(move |held| (node, held)));
    held.filter(|(_, held)| {
        held.task.job == job && held.ready && !withdrawn.contains(&(held.task, held.epoch))
    })
    .map(|(node, held)| (node, held.task))
    .collect()
}

/// Starts a service with all replicas on the first node, which also acts for it.
fn on_first(world: &mut World, nodes: &[NodeId], spec: JobSpec) -> JobId {
    let count = spec.count as usize;
    for node in &nodes[1..] {
        drain(world, *node, None);
    }
    world.run_for(2 * SECOND);
    let job = world.submit(nodes[0], spec).unwrap();
    assert!(world.run_until(30 * SECOND, |w| serving(w, job).len() == count));
    for node in &nodes[1..] {
        undrain(world, *node);
    }
    world.run_for(15 * SECOND);
    assert_eq!(running(world, job), vec![nodes[0]; count]);
    job
}

/// Runs until a node is empty and the service is complete. Returns the fewest replicas in service and the most processes.
fn watch_move(world: &mut World, job: JobId, from: NodeId, count: usize) -> (usize, usize) {
    let (mut least, mut most) = (usize::MAX, 0);
    let mut in_service = world.now();
    let done = world.run_until(90 * SECOND, |w| {
        let (ready, runs) = (serving(w, job), running(w, job));
        (least, most) = (least.min(ready.len()), most.max(runs.len()));
        if ready.iter().any(|(node, _)| *node == from) {
            in_service = w.now();
        }
        if !runs.contains(&from) {
            assert!(
                in_service + SECOND < w.now(),
                "connections had no time to finish"
            );
        }
        !runs.contains(&from) && ready.len() == count && runs.len() == count
    });
    assert!(done, "{:?}", acting_job(world, job));
    (least, most)
}

#[test]
fn a_drain_or_shutdown_starts_each_replacement_before_it_stops_a_replica() {
    for seed in 0..8 {
        let (mut world, nodes) = formed(seed, 3);
        let job = on_first(&mut world, &nodes, service(3, Order::Automatic));
        if seed % 2 == 0 {
            drain(&mut world, nodes[0], Some(HOUR));
        } else {
            world.command(nodes[0], Command::Leave);
        }
        let (least, most) = watch_move(&mut world, job, nodes[0], 3);
        // One replacement is starting while the previous old task finishes its connections.
        assert!(least == 3 && most <= 5, "seed {seed}: {least}..{most}");
        world.run_for(60 * SECOND);
        assert_eq!(starts(&world, job), [2, 2, 2], "seed {seed}");
        assert_eq!(world.engine(nodes[0]).is_none(), seed % 2 == 1);
        assert_eq!(acting_job(&world, job).unwrap().counts.running, 3);
    }
}

#[test]
fn a_replacement_is_not_claimed_on_a_node_that_has_just_begun_to_drain() {
    for seed in 0..60 {
        let (mut world, nodes) = formed(seed, 3);
        let job = world
            .submit(nodes[0], service(3, Order::Automatic))
            .unwrap();
        assert!(world.run_until(30 * SECOND, |w| serving(w, job).len() == 3));
        let host = nodes[seed as usize % 3];
        if running(&world, job).contains(&host) {
            drain(&mut world, host, Some(HOUR));
            assert_eq!(watch_move(&mut world, job, host, 3).0, 3, "seed {seed}");
        }
    }
}

#[test]
fn connections_to_a_dynamic_port_get_time_to_finish() {
    let mut options = Options::new(2);
    let Capability { label, value, .. } = Capability::DYNAMIC_PORTS;
    for machine in &mut options.machines {
        machine.labels.push((label.into(), value.into()));
    }
    let mut world = World::new(0, options);
    assert!(world.run_until(10 * SECOND, World::is_formed));
    let nodes = world.nodes();
    let spec = JobSpec {
        expose: vec![0],
        ready: None,
        ..service(1, Order::Automatic)
    };
    let job = on_first(&mut world, &nodes, spec);
    drain(&mut world, nodes[0], Some(HOUR));
    assert_eq!(watch_move(&mut world, job, nodes[0], 1), (1, 2));
}

#[test]
fn stop_first_and_at_most_once_services_move_one_replica_at_a_time() {
    for (order, partition) in [
        (Order::StopFirst, Partition::Keep),
        (Order::StartFirst, Partition::Stop),
    ] {
        let (mut world, nodes) = formed(1, 3);
        let spec = JobSpec {
            partition,
            ..service(3, order)
        };
        let job = on_first(&mut world, &nodes, spec);
        drain(&mut world, nodes[0], Some(HOUR));
        assert_eq!(
            watch_move(&mut world, job, nodes[0], 3),
            (2, 3),
            "{order:?}"
        );
        assert!(world.violations().is_empty());
    }
}

#[test]
fn a_scaled_down_service_keeps_its_replicas_during_a_drain() {
    let (mut world, nodes) = formed(2, 3);
    let job = on_first(&mut world, &nodes, service(4, Order::Automatic));
    world.command(nodes[0], Command::Scale { job, count: 2 });
    world.run_for(5 * SECOND);
    drain(&mut world, nodes[0], Some(HOUR));
    assert_eq!(watch_move(&mut world, job, nodes[0], 2).0, 2);
}

#[test]
fn two_nodes_that_drain_together_keep_the_service_complete() {
    for seed in 0..8 {
        let (mut world, nodes) = formed(seed, 4);
        let job = on_first(&mut world, &nodes, service(2, Order::Automatic));
        drain(&mut world, nodes[0], Some(HOUR));
        world.run_for(2 * SECOND);
        let next = acting_job(&world, job).unwrap().actor;
        drain(&mut world, next, Some(HOUR));
        let mut least = usize::MAX;
        let done = world.run_until(90 * SECOND, |w| {
            least = least.min(serving(w, job).len());
            running(w, job)
                .iter()
                .all(|node| ![nodes[0], next].contains(node))
        });
        assert!(done && least == 2, "seed {seed}: {least}");
    }
}

#[test]
fn a_move_survives_the_loss_of_its_owner_and_of_the_new_node() {
    for seed in 0..16 {
        let (mut world, nodes) = formed(seed, 4);
        let job = on_first(&mut world, &nodes, service(1, Order::Automatic));
        drain(&mut world, nodes[0], Some(HOUR));
        assert!(world.run_until(10 * SECOND, |w| running(w, job).len() == 2));
        let acting = acting_job(&world, job).unwrap();
        let lost = if seed % 2 == 0 {
            acting.actor
        } else {
            acting.tasks[0].node.unwrap()
        };
        world.kill(lost, true);
        assert_eq!(watch_move(&mut world, job, nodes[0], 1).0, 1, "seed {seed}");
    }
}

#[test]
fn a_replica_that_cannot_move_runs_until_the_deadline() {
    let (mut world, nodes) = formed(3, 2);
    let job = world
        .submit(nodes[0], listening(2, Order::Automatic))
        .unwrap();
    world.run_for(10 * SECOND);
    drain(&mut world, nodes[1], Some(30 * SECOND));
    assert!(!world.run_until(29 * SECOND, |w| serving(w, job).len() < 2));
    assert!(world.run_until(5 * SECOND, |w| running(w, job) == [nodes[0]]));
}

#[test]
fn undrain_cancels_a_move_whose_replacement_does_not_fit() {
    let (mut world, nodes) = formed(4, 2);
    let job = on_first(&mut world, &nodes, listening(1, Order::Automatic));
    // The owner learns only from its probe that the other node's port is taken.
    drain(&mut world, nodes[0], None);
    world.run_for(2 * SECOND);
    let other = world
        .submit(nodes[1], listening(1, Order::Automatic))
        .unwrap();
    world.run_for(5 * SECOND);
    assert_eq!(running(&world, other), [nodes[1]]);
    drain(&mut world, nodes[0], Some(HOUR));
    assert!(!world.run_until(200 * SECOND, |w| serving(w, job).is_empty()));
    undrain(&mut world, nodes[0]);
    assert!(!world.run_until(100 * SECOND, |w| serving(w, job).is_empty()));
    assert_eq!(starts(&world, job), [1]);
    assert_eq!(acting_job(&world, job).unwrap().counts.running, 1);
}

#[test]
fn a_replacement_that_cannot_start_does_not_take_the_replica_down() {
    let (mut world, nodes) = formed(5, 2);
    let job = on_first(&mut world, &nodes, service(1, Order::Automatic));
    world.cannot_start(nodes[1], "no such image");
    drain(&mut world, nodes[0], Some(HOUR));
    assert!(!world.run_until(200 * SECOND, |w| serving(w, job).is_empty()));
    undrain(&mut world, nodes[0]);
    assert!(!world.run_until(100 * SECOND, |w| serving(w, job).is_empty()));
    assert_eq!(acting_job(&world, job).unwrap().counts.running, 1);
}

#[test]
fn a_job_that_is_stopped_during_a_move_leaves_nothing_behind() {
    let (mut world, nodes) = formed(6, 3);
    let job = on_first(&mut world, &nodes, service(1, Order::Automatic));
    drain(&mut world, nodes[0], Some(HOUR));
    assert!(world.run_until(10 * SECOND, |w| running(w, job).len() == 2));
    world.command(
        acting_job(&world, job).unwrap().actor,
        Command::Stop(Target::Job(job)),
    );
    assert!(world.run_until(SECOND, |w| running(w, job).is_empty()));
}

#[test]
fn a_shutdown_is_quick_when_replicas_have_nowhere_to_go() {
    for (size, leaving, limit) in [(1, 1, SECOND / 10), (3, 3, 4 * SECOND), (2, 1, 4 * SECOND)] {
        let (mut world, nodes) = formed(7, size);
        let job = world
            .submit(nodes[0], listening(2, Order::Automatic))
            .unwrap();
        world.run_for(10 * SECOND);
        assert_eq!(running(&world, job).len(), size.min(2));
        for node in &nodes[..leaving] {
            world.command(*node, Command::Leave);
        }
        let gone = |w: &World| {
            nodes[..leaving]
                .iter()
                .all(|node| w.engine(*node).is_none())
        };
        assert!(world.run_until(limit, gone), "{leaving} of {size}");
    }
}

#[test]
fn a_stopped_replica_is_replaced_and_stays_spread() {
    for seed in 0..8 {
        let (mut world, nodes) = formed(seed, 2);
        let job = world
            .submit(nodes[0], service(2, Order::Automatic))
            .unwrap();
        world.run_for(10 * SECOND);
        world.command(
            nodes[0],
            Command::Stop(Target::Task(TaskId { job, index: 1 })),
        );
        world.run_for(10 * SECOND);
        assert_eq!(starts(&world, job), [1, 2], "seed {seed}");
        let hosts: SortedSet<_> = serving(&world, job)
            .into_iter()
            .map(|(node, _)| node)
            .collect();
        assert_eq!(hosts.len(), 2, "seed {seed}");
    }
}

#[test]
fn scale_restores_a_replica_that_an_older_version_stopped() {
    let (mut world, nodes) = formed(8, 3);
    let id = world
        .submit(nodes[0], service(3, Order::Automatic))
        .unwrap();
    world.run_for(10 * SECOND);
    // An older owner keeps `halting` in every generation.
    let from_older = |world: &mut World, generation| {
        let job = acting_job(world, id).unwrap();
        let task = TaskReplica {
            index: 1,
            attempts: 0,
            halting: true,
            end: None,
            generation,
        };
        let copy = JobReplica {
            job: id,
            term: job.term,
            actor: Some(job.actor),
            generation,
            tasks: vec![task],
            head: None,
            stopping: false,
            finished: None,
            teller: None,
            ended: 0,
            whole: false,
            update: job.update,
            scale: starling_wire::Scale::default(),
            sizing: None,
        };
        let message = Message::Jobs(JobMessage::Copy {
            seq: 0,
            items: vec![copy],
        });
        world.inject(nodes[1], nodes[0], &message);
        world.run_for(10 * SECOND);
    };
    from_older(&mut world, 0);
    let job = acting_job(&world, id).unwrap();
    assert_eq!(
        (job.state, job.counts.stopped, running(&world, id).len()),
        (JobState::Active, 1, 2)
    );
    world.command(nodes[0], Command::Scale { job: id, count: 3 });
    world.run_for(10 * SECOND);
    from_older(&mut world, 1);
    assert_eq!(serving(&world, id).len(), 3);
    // The other owners have dropped the stop too.
    world.kill(nodes[0], false);
    world.run_for(30 * SECOND);
    assert_eq!(serving(&world, id).len(), 3);
}

#[test]
fn a_job_for_an_offline_node_is_accepted_and_starts_when_it_returns() {
    for leaves in [false, true] {
        let (mut world, nodes) = formed(9, 3);
        let fixed = world.engine(nodes[2]).unwrap().gossip().my_fixed().clone();
        let pinned = |name: &str| JobSpec {
            constraints: vec![format!("name={name}").parse().unwrap()],
            ..service(1, Order::Automatic)
        };
        if leaves {
            world.command(nodes[2], Command::Leave);
        } else {
            world.kill(nodes[2], true);
        }
        world.run_for(30 * SECOND);
        let unknown = world.submit(nodes[0], pinned("nobody"));
        assert!(matches!(unknown, Err(CommandError::Impossible(_))));
        let job = world.submit(nodes[0], pinned(&fixed.name)).unwrap();
        world.run_for(60 * SECOND);
        world.boot(nodes[2]);
        assert!(world.run_until(60 * SECOND, |w| running(w, job) == [nodes[2]]));
    }
}

#[test]
fn replicas_are_spread_over_a_node_where_other_jobs_failed() {
    let (mut world, nodes) = formed(10, 2);
    drain(&mut world, nodes[1], None);
    world.run_for(2 * SECOND);
    for _ in 0..4 {
        let failing = JobSpec {
            command: vec!["sim".into(), "10".into(), "1".into()],
            restart: Restart::Never,
            attempts: 1,
            ..service(1, Order::Automatic)
        };
        let job = world.submit(nodes[0], failing).unwrap();
        assert!(world.run_until(SECOND, |w| {
            acting_job(w, job).is_some_and(|job| job.counts.failed == 1)
        }));
    }
    undrain(&mut world, nodes[1]);
    world.run_for(2 * SECOND);
    let job = world
        .submit(nodes[0], service(4, Order::Automatic))
        .unwrap();
    world.run_for(5 * SECOND);
    let first = running(&world, job)
        .into_iter()
        .filter(|node| *node == nodes[0]);
    assert_eq!(first.count(), 2);
}

#[test]
fn processes_with_the_same_port_do_not_share_a_node() {
    let (mut world, nodes) = formed(11, 2);
    let mut checked = service(2, Order::Automatic);
    if let Some(ready) = &mut checked.ready {
        (ready.command, ready.port) = (Vec::new(), 8080);
    }
    let first = world
        .submit(nodes[0], listening(1, Order::Automatic))
        .unwrap();
    world.run_for(5 * SECOND);
    let second = world.submit(nodes[1], checked).unwrap();
    world.run_for(30 * SECOND);
    let (first, second) = (running(&world, first), running(&world, second));
    assert!(second.len() == 1 && first != second, "{first:?} {second:?}");
}

#[test]
fn a_process_with_a_port_is_updated_on_a_single_node() {
    for (order, overlaps) in [(Order::Automatic, false), (Order::StartFirst, true)] {
        let (mut world, nodes) = formed(12, 1);
        let old = world.submit(nodes[0], listening(1, order)).unwrap();
        world.run_for(5 * SECOND);
        let next = JobSpec {
            replaces: Some(old),
            ..listening(1, order)
        };
        let new = world.submit(nodes[0], next).unwrap();
        let mut both = false;
        assert!(world.run_until(30 * SECOND, |w| {
            both |= running(w, old).len() + running(w, new).len() == 2;
            acting_job(w, new).is_some_and(|job| job.update.complete)
        }));
        assert_eq!(both, overlaps, "{order:?}");
    }
}

#[test]
fn a_service_has_exactly_its_replicas_after_random_maintenance_and_faults() {
    for seed in 0..20 {
        let mut rng = ChaCha12Rng::seed_from_u64(seed);
        let (mut world, nodes) = formed(seed, 4);
        let order = [Order::Automatic, Order::StopFirst][rng.random_range(0..2)];
        let spec = [service, listening][rng.random_range(0..2)](3, order);
        let job = world.submit(nodes[0], spec).unwrap();
        for _ in 0..12 {
            world.run_for(Duration::from_millis(rng.random_range(0..5_000)));
            let node = nodes[rng.random_range(0..4)];
            let task = TaskId {
                job,
                index: rng.random_range(0..3),
            };
            match rng.random_range(0..9) {
                _ if world.engine(node).is_none() => world.boot(node),
                0 | 1 => drain(&mut world, node, Some(SECOND * rng.random_range(0..30))),
                2 => undrain(&mut world, node),
                3 => _ = world.command(node, Command::Leave),
                4 => world.kill(node, rng.random()),
                5 => _ = world.command(node, Command::Stop(Target::Task(task))),
                6 => world.cut(
                    &[node],
                    &nodes
                        .iter()
                        .copied()
                        .filter(|other| *other != node)
                        .collect::<Vec<_>>(),
                ),
                7 => world.network.loss = rng.random_range(0.0..0.2),
                _ => world.heal(),
            }
        }
        world.heal();
        world.network.loss = 0.0;
        // Every shutdown ends within its limit.
        world.run_for(140 * SECOND);
        for node in &nodes {
            if world.engine(*node).is_none() {
                world.boot(*node);
            }
            undrain(&mut world, *node);
        }
        world.run_for(120 * SECOND);
        let found = (running(&world, job).len(), serving(&world, job).len());
        assert_eq!(found, (3, 3), "seed {seed}: {:?}", acting_job(&world, job));
        assert_eq!(world.violations(), [""; 0], "seed {seed}");
    }
}
