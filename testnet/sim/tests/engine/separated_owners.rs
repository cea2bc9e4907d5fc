//! Two groups of owners that have no live node in common after a partition.

use std::time::Duration;

use starling_engine::{BatchCommand, Command};
use starling_sim::sim::{Durations, Options, World};
use starling_wire::{JobSpec, NodeId};

use crate::common::{all_succeeded, ask};
use crate::partial_views::large;
use crate::seeds::seeds;

const MINUTE: Duration = Duration::from_secs(60);

/// Lets a job fail on both sides, and retries it on one. Returns whether all records then show the success.
fn retry_reaches_both(mut world: World, entry: NodeId, limit: Duration) -> bool {
    world.fails = Some(|_, _| true);
    let mut spec = JobSpec {
        count: 1,
        attempts: 1,
        command: Durations::Fixed(3 * MINUTE).command(),
        ..JobSpec::default()
    };
    spec.need.cpu = 100;
    let job = world.submit(entry, spec).unwrap();
    world.run_for(MINUTE / 60);
    world.lose(entry);
    world.run_for(2 * MINUTE);

    let common: Vec<NodeId> = world.records(job).map(|(node, _)| node).collect();
    let mut left = world.nodes();
    left.retain(|node| *node != entry && !common.contains(node));
    let mut right = left.split_off(left.len() / 2);
    left.push(common[0]);
    right.extend(&common[1..]);
    world.cut(&left, &right);
    world.run_for(7 * MINUTE);
    common.iter().for_each(|node| world.lose(*node));
    let [owner, _] = [left, right].map(|side| {
        let (owner, record) = world.records(job).find(|it| side.contains(&it.0)).unwrap();
        assert_eq!(record.counts.failed, 1);
        owner
    });

    world.fails = None;
    ask(&mut world, owner, Command::Batch(BatchCommand::Retry(job))).unwrap();
    world.run_for(5 * MINUTE);
    world.heal();
    world.run_for(limit);
    world.records(job).next().is_some() && world.records(job).all(|(_, it)| all_succeeded(it))
}

#[test]
fn workers_learn_of_a_retry() {
    for seed in seeds(6) {
        let mut options = Options::new(10);
        options.machines.iter_mut().for_each(|it| it.up = false);
        let mut world = World::new(seed, options);
        let nodes = world.nodes();
        world.lock(&nodes[..1], &nodes[1..]);
        nodes.iter().for_each(|node| world.boot(*node));
        assert!(world.run_until(MINUTE, World::is_formed));
        assert!(
            retry_reaches_both(world, nodes[0], 2 * MINUTE),
            "seed {seed}"
        );
    }
}

#[test]
fn owners_with_partial_views_learn_of_a_retry() {
    for seed in seeds(2) {
        let (world, nodes) = large(seed);
        assert!(
            retry_reaches_both(world, nodes[0], 6 * MINUTE),
            "seed {seed}"
        );
    }
}
