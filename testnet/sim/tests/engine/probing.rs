//! Probing before a placement. An owner probes more than two nodes if their responses are worse than its cached view.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use starling_engine::TaskState;
use starling_placement::{ClassId, Classes, Company, Contention, Origin, Resources, Speed};
use starling_sim::sim::{Options, World};
use starling_sorted::SortedSet;
use starling_wire::jobs::JobMessage;
use starling_wire::{JobSpec, Message, NodeId};

const SECOND: Duration = Duration::from_secs(1);
const NODES: usize = 12;

/// A contention model in which each running task adds 1 to the slowdown.
#[derive(Debug)]
pub(crate) struct LinearContention;

impl Classes for LinearContention {
    fn speed(&self, _: ClassId, _: &str) -> Option<Speed> {
        None
    }

    fn contention(&self, _: ClassId, _: &str, company: &Company) -> Option<Contention> {
        Some(Contention {
            slowdown: 1.0 + f64::from(company.running),
            harm: 0.0,
            deviation: 0.0,
            origin: Origin::Own,
            shares_cpu: false,
        })
    }

    fn platform(&self, _: &str) -> f64 {
        1.0
    }

    fn disturbs(&self) -> bool {
        true
    }
}

/// A small, long-running task.
pub(crate) fn spec() -> JobSpec {
    JobSpec {
        count: 1,
        command: vec!["sim".into(), "600000".into(), "0".into()],
        need: Resources {
            cpu: 100,
            ..Resources::default()
        },
        attempts: 1,
        ..JobSpec::default()
    }
}

/// Runs a task and returns its host.
pub(crate) fn placed(world: &mut World, owner: NodeId) -> NodeId {
    let job = world.submit(owner, spec()).unwrap();
    let runs = |world: &World| world.job(owner, job).unwrap().tasks[0].state == TaskState::Running;
    assert!(world.run_until(SECOND, runs));
    world.job(owner, job).unwrap().tasks[0].node.unwrap()
}

/// One owner places six tasks, then another owner with a stale view places six more. With only two probes per task,
/// some would share a machine.
#[test]
fn an_owner_with_a_stale_view_probes_until_it_finds_an_idle_node() {
    for seed in 0..10 {
        let mut options = Options::new(NODES);
        options.config.classes = Some(Arc::new(LinearContention));
        let mut world = World::new(seed, options);
        assert!(world.run_until(20 * SECOND, World::is_formed));
        let nodes = world.nodes();
        let mut taken = SortedSet::new();
        for owner in [nodes[0], nodes[1]] {
            for _ in 0..NODES / 2 {
                let node = placed(&mut world, owner);
                assert!(taken.insert(node), "seed {seed}: two tasks share a machine");
            }
        }
        let asked: u64 = nodes
            .iter()
            .map(|node| world.engine(*node).unwrap().counters().probes)
            .sum();
        assert!(asked <= 8 * NODES as u64, "seed {seed}: {asked} probes");
    }
}

/// An owner's view does not show the previous batch. If the probed machines are full, it must probe different ones
/// next.
#[test]
fn a_batch_probes_every_node_before_repeating_one() {
    for seed in 0..4 {
        let mut world = World::new(seed, Options::new(60));
        world.run_for(60 * SECOND);
        assert!(world.is_formed(), "seed {seed}: {}", world.views());
        let mut batch = spec();
        batch.count = 110; // Of 240 that fit.
        batch.need.cpu = 1_000;
        let nodes = world.nodes();
        let asked = Rc::new(RefCell::new(Vec::new()));
        for owner in [nodes[0], nodes[1]] {
            let probed = Rc::clone(&asked);
            probed.borrow_mut().clear();
            world.loses = Some(Box::new(move |_, to, message| {
                if matches!(message, Message::Jobs(JobMessage::Probe { .. })) {
                    probed.borrow_mut().push(to);
                }
                false
            }));
            let job = world.submit(owner, batch.clone()).unwrap();
            let runs = |world: &World| {
                let tasks = &world.job(owner, job).unwrap().tasks;
                tasks.iter().all(|task| task.state == TaskState::Running)
            };
            assert!(world.run_until(5 * SECOND, runs), "seed {seed}");
        }
        let asked = asked.borrow();
        let mut known = SortedSet::new();
        let fresh = asked.iter().take_while(|node| known.insert(**node)).count();
        println!(
            "seed {seed}: {} probes, {fresh} before the first repeat",
            asked.len()
        );
        assert!(fresh == asked.len() || fresh >= 59, "seed {seed}");
    }
}

/// A pending job retries placement every few seconds, and finds the same hosts each time.
#[test]
fn a_waitlist_is_joined_once_and_again_only_when_the_request_may_have_been_lost() {
    let mut world = World::new(1, Options::new(3));
    assert!(world.run_until(20 * SECOND, World::is_formed));
    let nodes = world.nodes();
    let whole_machines = || JobSpec {
        count: 3,
        need: Resources {
            cpu: 4_000,
            ..Resources::default()
        },
        ..spec()
    };
    world.submit(nodes[0], whole_machines()).unwrap();
    world.run_for(SECOND);
    let asked = Rc::new(RefCell::new(Vec::new()));
    let all = Rc::clone(&asked);
    world.loses = Some(Box::new(move |_, to, message| {
        let joins = matches!(message, Message::Jobs(JobMessage::Wait { .. }));
        all.borrow_mut().extend(joins.then_some(to));
        joins
    }));
    world.submit(nodes[0], whole_machines()).unwrap();
    let times = |host| asked.borrow().iter().filter(|to| **to == host).count();
    world.run_for(29 * SECOND);
    assert_eq!([times(nodes[1]), times(nodes[2])], [1, 1]);
    world.run_for(20 * SECOND);
    assert_eq!([times(nodes[1]), times(nodes[2])], [2, 2]);
}
