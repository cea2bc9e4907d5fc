//! Two groups of owners that have no live node in common after a partition.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use starling_engine::{BatchCommand, Command, Input, Target};
use starling_sim::sim::{Durations, Options, World};
use starling_wire::jobs::JobMessage;
use starling_wire::{JobId, JobSpec, Message, NodeId, encode_frame};

use crate::common::{all_succeeded, ask};
use crate::partial_views::{large, with_partial_views};
use crate::seeds::seeds;

const MINUTE: Duration = Duration::from_secs(60);

fn one_task(duration: Duration) -> JobSpec {
    let mut spec = JobSpec {
        count: 1,
        attempts: 1,
        command: Durations::Fixed(duration).command(),
        ..JobSpec::default()
    };
    spec.need.cpu = 100;
    spec
}

/// Divides a job's owners by a partition, and destroys them when both sides have added others. Returns the sides.
fn separate(world: &mut World, entry: NodeId, job: JobId) -> [Vec<NodeId>; 2] {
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
    [left, right]
}

/// Lets a job fail on both sides, and retries it on one. Returns whether all records then show the success.
fn retry_reaches_both(mut world: World, entry: NodeId, limit: Duration) -> bool {
    world.fails = Some(|_, _| true);
    let job = world.submit(entry, one_task(3 * MINUTE)).unwrap();
    let [owner, _] = separate(&mut world, entry, job).map(|side| {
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

fn with_one_admin(seed: u64) -> (World, Vec<NodeId>) {
    let mut options = Options::new(10);
    options.machines.iter_mut().for_each(|it| it.up = false);
    let mut world = World::new(seed, options);
    let nodes = world.nodes();
    world.lock(&nodes[..1], &nodes[1..]);
    nodes.iter().for_each(|node| world.boot(*node));
    assert!(world.run_until(MINUTE, World::is_formed));
    (world, nodes)
}

fn processes(world: &World) -> usize {
    let tasks = world.machines.iter().flat_map(|it| it.tasks.values());
    tasks.filter(|it| it.ended.is_none()).count()
}

#[test]
fn a_worker_that_is_asked_cannot_close_the_job() {
    let (mut world, nodes) = with_one_admin(0);
    let job = world.submit(nodes[0], one_task(600 * MINUTE)).unwrap();
    world.run_for(MINUTE / 60);
    world.lose(nodes[0]);
    world.run_for(2 * MINUTE);
    let is_stranger =
        |node: &&NodeId| world.job(**node, job).is_none() && world.machines[*node].tasks.is_empty();
    let stranger = *nodes[1..].iter().find(is_stranger).unwrap();
    let questions = Rc::new(RefCell::new(Vec::new()));
    let seen = Rc::clone(&questions);
    world.loses = Some(Box::new(move |from, to, message| match message {
        Message::Jobs(JobMessage::Copied { seq, .. }) if from == stranger => {
            seen.borrow_mut().push((to, *seq));
            true
        }
        _ => false,
    }));
    world.kill(stranger, true);
    world.boot(stranger);
    assert!(world.run_until(MINUTE, |_| !questions.borrow().is_empty()));
    for (owner, seq) in questions.take() {
        let reply = JobMessage::Copied {
            seq,
            owing: Vec::new(),
            unknown: Vec::new(),
            over: vec![job],
            lacking: Vec::new(),
        };
        let bytes = encode_frame(&Message::Jobs(reply));
        world.input(
            owner,
            Input::Frame {
                from: stranger,
                bytes,
            },
        );
        assert!(world.job(owner, job).is_some());
    }
    world.run_for(MINUTE);
    assert_eq!(processes(&world), 1);
}

#[test]
fn workers_learn_of_a_retry() {
    for seed in seeds(6) {
        let (world, nodes) = with_one_admin(seed);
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
            retry_reaches_both(world, nodes[0], 3 * MINUTE),
            "seed {seed}"
        );
    }
}

#[test]
#[ignore = "takes a minute"]
fn a_duplicate_ends_although_a_view_holds_a_tenth_of_the_cluster() {
    for seed in seeds(2) {
        let (mut world, nodes) = with_partial_views(seed, 240);
        let job = world.submit(nodes[0], one_task(600 * MINUTE)).unwrap();
        separate(&mut world, nodes[0], job);
        world.run_for(2 * MINUTE);
        assert_eq!(processes(&world), 2, "seed {seed}");
        let is_stopped = seed.is_multiple_of(2);
        if is_stopped {
            let actor = world.records(job).next().unwrap().1.actor;
            ask(&mut world, actor, Command::Stop(Target::Job(job))).unwrap();
        }
        world.heal();
        world.run_for(MINUTE);
        assert_eq!(processes(&world), usize::from(!is_stopped), "seed {seed}");
    }
}
