//! Removing nodes that will not return.

use std::time::Duration;

use starling_engine::{Command, CommandError, Reply};
use starling_gossip::MemberState;
use starling_sim::sim::World;
use starling_wire::job::Partition;
use starling_wire::{Container, JobSpec, NodeId};

use crate::acting_owner::acting_job;
use crate::common::{ask, plain_service, running, with_containers};

const SECOND: Duration = Duration::from_secs(1);

fn remove(world: &mut World, at: NodeId, node: NodeId, force: bool) -> Result<Reply, CommandError> {
    ask(world, at, Command::RemoveNode { node, force })
}

/// Whether `at` neither lists `node` nor counts it as being in a partition.
fn has_forgotten(world: &World, at: NodeId, node: NodeId) -> bool {
    let engine = world.engine(at).unwrap();
    engine.gossip().is_removed(&node)
        && engine.gossip().members().all(|member| member.node != node)
        && engine
            .cuts()
            .all(|record| record.away.get(&node) != Some(&None))
}

#[test]
fn a_removal_reaches_nodes_that_were_off_and_survives_restarts() {
    for seed in 0..8 {
        let (mut world, nodes) = with_containers(seed, 4);
        let (gone, off, stay) = (nodes[3], nodes[2], &nodes[..3]);
        world.run_for(5 * SECOND);
        world.lose(gone);
        world.run_for(30 * SECOND);
        world.kill(off, true);
        remove(&mut world, nodes[0], gone, false).unwrap();
        world.run_for(SECOND);
        assert!(has_forgotten(&world, nodes[1], gone), "seed {seed}");
        for restarted in [&nodes[..2], &[off], stay] {
            for node in restarted {
                world.kill(*node, true);
                world.boot(*node);
            }
            world.run_for(40 * SECOND);
            assert!(
                restarted.iter().all(|at| has_forgotten(&world, *at, gone)),
                "seed {seed}"
            );
        }
        assert!(world.is_formed(), "{}", world.views());
    }
}

#[test]
fn tasks_and_jobs_stop_waiting_for_a_removed_node() {
    let (mut world, nodes) = with_containers(1, 4);
    world.checks_consistency = true;
    let spec = JobSpec {
        replace_after_ms: 3_600_000,
        ..plain_service(4)
    };
    let job = world.submit(nodes[0], spec).unwrap();
    world.run_for(5 * SECOND);
    let gone = acting_job(&world, job).unwrap().owners[1];
    let error = remove(&mut world, nodes[0], gone, true).unwrap_err();
    assert!(error.to_string().contains("is alive"), "{error}");
    world.lose(gone);
    world.run_for(5 * SECOND);
    assert_eq!(running(&world, job).len(), 3);
    let other = nodes[1..].iter().find(|node| **node != gone).unwrap();
    remove(&mut world, *other, gone, false).unwrap();
    world.run_for(11 * SECOND);
    let owners = &acting_job(&world, job).unwrap().owners;
    assert!(owners.len() == 3 && !owners.contains(&gone), "{owners:?}");
    assert_eq!(running(&world, job).len(), 4);
}

#[test]
fn the_home_of_a_volume_is_removed_only_by_force_and_its_task_keeps_waiting() {
    let (mut world, nodes) = with_containers(1, 3);
    let container = Container {
        image: "db".into(),
        volumes: vec!["data:/data".parse().unwrap()],
        ..Container::default()
    };
    let spec = JobSpec {
        container: Some(Box::new(container)),
        ..plain_service(1)
    };
    let job = world.submit(nodes[0], spec).unwrap();
    world.run_for(10 * SECOND);
    let home = running(&world, job)[0];
    let other = *nodes.iter().find(|node| **node != home).unwrap();
    world.lose(home);
    world.run_for(10 * SECOND);
    let error = remove(&mut world, other, home, false).unwrap_err();
    assert!(
        error.to_string().contains("the only data of volume data"),
        "{error}"
    );
    remove(&mut world, other, home, true).unwrap();
    world.run_for(60 * SECOND);
    assert!(running(&world, job).is_empty());
    ask(&mut world, other, Command::ForgetVolume("data".into())).unwrap();
    assert!(world.run_until(20 * SECOND, |world| running(world, job).len() == 1));
}

/// The simulator itself checks that the at-most-once tasks never run twice.
#[test]
fn a_removed_node_that_was_only_partitioned_rejoins_and_is_waited_for_again() {
    for seed in 0..8 {
        let (mut world, nodes) = with_containers(seed, 3);
        world.checks_consistency = true;
        let spec = JobSpec {
            partition: Partition::Stop,
            ..plain_service(3)
        };
        let job = world.submit(nodes[seed as usize % 3], spec).unwrap();
        world.run_for(10 * SECOND);
        let (gone, at) = (nodes[2], nodes[0]);
        let state = |world: &World| world.engine(at).unwrap().gossip().state(&gone);
        world.cut(&[gone], &nodes[..2]);
        assert!(world.run_until(10 * SECOND, |world| state(world) == Some(MemberState::Dead)));
        remove(&mut world, at, gone, false).unwrap();
        world.run_for(90 * SECOND);
        assert!(running(&world, job).len() == 3 && !running(&world, job).contains(&gone));
        world.heal();
        assert!(
            world.run_until(60 * SECOND, World::is_formed),
            "seed {seed}"
        );
        world.run_for(5 * SECOND);
        world.kill(gone, true);
        world.run_for(10 * SECOND);
        assert_eq!(state(&world), Some(MemberState::Dead), "seed {seed}");
        assert!(!has_forgotten(&world, at, gone), "seed {seed}");
    }
}

#[test]
fn a_node_can_return_from_its_removal_while_another_stays_removed() {
    let (mut world, nodes) = with_containers(1, 4);
    let (back, gone) = (nodes[2], nodes[3]);
    for node in [gone, back] {
        world.kill(node, true);
        world.run_for(10 * SECOND);
        remove(&mut world, nodes[0], node, false).unwrap();
        world.run_for(70 * SECOND);
    }
    world.boot(back);
    assert!(world.run_until(60 * SECOND, World::is_formed));
    world.run_for(70 * SECOND);
    world.kill(back, true);
    world.run_for(10 * SECOND);
    assert!(has_forgotten(&world, nodes[1], gone) && !has_forgotten(&world, nodes[1], back));
}
