//! Owners under scarce capacity, many results, zones, flapping links and failing nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::acting_owner::acting_job;
use crate::common::{all_succeeded, finished, plain_service, running, starts};
use starling_engine::{Command, EventKind, Input, JobState};
use starling_placement::Resources;
use starling_sim::sim::{Options, World};
use starling_sorted::SortedSet;
use starling_wire::jobs::JobMessage;
use starling_wire::{JobSpec, Message, NodeId, Restart};

const SECOND: Duration = Duration::from_secs(1);

fn spec(count: u32, millis: u32, cpu: u32) -> JobSpec {
    JobSpec {
        name: "test".into(),
        count,
        command: vec!["sim".into(), millis.to_string(), "0".into()],
        need: Resources {
            cpu,
            ..Resources::default()
        },
        attempts: 1,
        ..JobSpec::default()
    }
}

fn formed(seed: u64, options: Options) -> World {
    let mut world = World::new(seed, options);
    assert!(world.run_until(20 * SECOND, World::is_formed));
    world
}

#[test]
fn a_small_job_does_not_wait_for_a_large_one_of_the_same_owner() {
    for seed in 0..10 {
        let mut world = formed(seed, Options::new(2));
        let owner = world.nodes()[0];
        let large = world.submit(owner, spec(400, 2_000, 1_000)).unwrap();
        world.run_for(5 * SECOND);
        let begun = world.now();
        for small in 0..3 {
            let small = world.submit(owner, spec(1 + small, 100, 1_000)).unwrap();
            assert!(world.run_until(10 * SECOND, |w| finished(w, owner, small)));
        }
        let waited = world.now().since(begun);
        assert!(waited < 9 * SECOND, "seed {seed}: {waited:?}");
        assert!(world.job(owner, large).unwrap().counts.pending > 200);
        assert!(world.run_until(200 * SECOND, |w| finished(w, owner, large)));
        assert!(all_succeeded(world.job(owner, large).unwrap()));
    }
}

#[test]
fn new_jobs_evict_only_the_same_owners_old_results() {
    let mut options = Options::new(3);
    options.config.max_jobs = 20;
    let mut world = formed(1, options);
    let nodes = world.nodes();
    let (busy, other) = (nodes[0], nodes[1]);
    let run = |world: &mut World, node| {
        let job = world.submit(node, spec(1, 10, 100)).unwrap();
        assert!(world.run_until(10 * SECOND, |w| finished(w, node, job)));
        job
    };
    let theirs: Vec<_> = (0..10).map(|_| run(&mut world, other)).collect();
    let own: Vec<_> = (0..50).map(|_| run(&mut world, busy)).collect();
    world.run_for(5 * SECOND);
    for node in &nodes {
        let knows = |job| world.job(*node, job).is_some();
        assert!(
            theirs.iter().all(|job| knows(*job)),
            "other owners' results are retained"
        );
        assert!(own[30..].iter().all(|job| knows(*job)), "the latest stay");
        assert!(!own[..30].iter().any(|job| knows(*job)), "the oldest go");
    }
    let counters = world.engine(busy).unwrap().counters();
    assert_eq!(counters.results_dropped, 30);
    // Unfinished jobs are never dropped.
    for _ in 0..20 {
        world.submit(busy, spec(1, 100_000, 100)).unwrap();
    }
    world.submit(busy, spec(1, 10, 100)).unwrap_err();
}

/// Machines in zones of `each`, as racks are.
fn racks(nodes: usize, each: usize) -> Options {
    let mut options = Options::new(nodes);
    for (at, machine) in options.machines.iter_mut().enumerate() {
        let rack = format!("rack-{}", at / each);
        machine.labels.push(("zone".into(), rack));
    }
    options
}

fn zone(world: &World, node: &NodeId) -> String {
    let fixed = world.engine(*node).unwrap().gossip().my_fixed();
    fixed.labels["zone"].clone()
}

#[test]
fn owners_and_replicas_are_in_different_zones() {
    for seed in 0..10 {
        let mut world = formed(seed, racks(12, 4));
        for node in world.nodes() {
            let service = JobSpec {
                restart: Restart::Always,
                ..spec(6, 1_000_000, 500)
            };
            let job = world.submit(node, service).unwrap();
            let all_run = |w: &World| w.job(node, job).unwrap().counts.running == 6;
            assert!(world.run_until(20 * SECOND, all_run));
            let job = world.job(node, job).unwrap();
            let owners: BTreeSet<String> = job.owners.iter().map(|n| zone(&world, n)).collect();
            assert_eq!(owners.len(), 3, "seed {seed}");
            let mut at: Vec<String> = job
                .tasks
                .iter()
                .map(|t| zone(&world, &t.node.unwrap()))
                .collect();
            at.sort();
            at.dedup();
            assert_eq!(at.len(), 3, "seed {seed}");
            for rack in &at {
                let there = job
                    .tasks
                    .iter()
                    .filter(|t| zone(&world, &t.node.unwrap()) == *rack);
                assert_eq!(there.count(), 2, "seed {seed}");
            }
        }
    }
}

/// Without zone labels, each machine is its own failure domain.
#[test]
fn replicas_are_spread_over_machines() {
    for seed in 0..10 {
        let mut world = formed(seed, Options::new(4));
        let nodes = world.nodes();
        for count in [2, 4, 6] {
            let service = JobSpec {
                restart: Restart::Always,
                ..spec(count, 1_000_000, 100)
            };
            let job = world.submit(nodes[0], service).unwrap();
            let all_run = |w: &World| w.job(nodes[0], job).unwrap().counts.running == count;
            assert!(world.run_until(20 * SECOND, all_run), "seed {seed}");
            let tasks = &world.job(nodes[0], job).unwrap().tasks;
            let at: SortedSet<NodeId> = tasks.iter().filter_map(|task| task.node).collect();
            assert_eq!(at.len(), count.min(4) as usize, "seed {seed}");
        }
    }
}

#[test]
fn records_move_to_other_zones_when_there_are_some() {
    let mut world = formed(3, racks(6, 3));
    let in_first = |node: &NodeId| zone(&world, node) == "rack-0";
    let (first, second): (Vec<NodeId>, Vec<NodeId>) = world.nodes().into_iter().partition(in_first);
    let rack = |node: &NodeId| first.contains(node);
    // The second rack has no power yet.
    for node in &second {
        world.kill(*node, true);
    }
    world.run_for(60 * SECOND);
    let owner = first[0];
    let job = world.submit(owner, spec(1, 1_000_000, 100)).unwrap();
    world.run_for(5 * SECOND);
    assert!(world.job(owner, job).unwrap().owners.iter().all(rack));
    for node in &second {
        world.boot(*node);
    }
    let spread = |w: &World| {
        let owners = &w.job(owner, job).unwrap().owners;
        owners.len() == 3 && !owners.iter().all(rack)
    };
    assert!(world.run_until(60 * SECOND, spread));
}

#[test]
fn a_flapping_link_does_not_restart_tasks_every_time() {
    for seed in 0..5 {
        let mut world = formed(seed, Options::new(4));
        let nodes = world.nodes();
        let job = world.submit(nodes[0], spec(12, 1_000_000, 1_000)).unwrap();
        let all_run = |w: &World| w.job(nodes[0], job).unwrap().counts.running == 12;
        assert!(world.run_until(20 * SECOND, all_run));
        let (lost, others) = (nodes[3], &nodes[..3]);
        for _ in 0..12 {
            world.cut(&[lost], others);
            world.run_for(3 * SECOND);
            world.network.heal();
            world.run_for(3 * SECOND);
        }
        let most = starts(&world, job).into_iter().max().unwrap();
        assert!(most <= 4, "seed {seed}: a task was started {most} times");
        assert!(world.run_until(30 * SECOND, World::has_converged));
        assert_eq!(world.violations(), [] as [String; 0]);
    }
}

#[test]
fn a_flapping_owner_does_not_delay_the_failover_of_another_node() {
    for seed in 0..5 {
        let mut world = formed(seed, Options::new(3));
        let nodes = world.nodes();
        let job = world.submit(nodes[0], plain_service(3)).unwrap();
        world.run_for(10 * SECOND);
        for _ in 0..6 {
            world.cut(&nodes[..1], &nodes[1..]);
            world.run_for(4 * SECOND);
            world.heal();
            world.run_for(8 * SECOND);
        }
        let hosts = running(&world, job);
        world.lose(*hosts.iter().find(|it| **it != nodes[0]).unwrap());
        let all_run = |world: &World| running(world, job).len() == 3;
        assert!(!all_run(&world), "seed {seed}");
        assert!(world.run_until(9 * SECOND, all_run), "seed {seed}");
    }
}

#[test]
fn a_claim_that_overtakes_the_report_of_a_healthy_task_does_not_restart_it() {
    for (seed, size) in (0..8).zip([2, 3, 4, 5].into_iter().cycle()) {
        let mut world = formed(seed, Options::new(size));
        let nodes = world.nodes();
        let mut pinned = plain_service(2);
        pinned.constraints.push("name=n1".parse().unwrap());
        let job = world.submit(nodes[0], pinned).unwrap();
        world.run_for(10 * SECOND);
        world.cut(&nodes[..1], &nodes[1..]);
        world.run_for(14 * SECOND);
        world.loses = Some(Box::new(|_, _, message| {
            matches!(message, Message::Jobs(JobMessage::Reports { .. }))
        }));
        world.heal();
        assert!(world.run_until(30 * SECOND, World::is_formed));
        world.run_for(5 * SECOND);
        world.loses = None;
        world.run_for(20 * SECOND);
        assert_eq!(starts(&world, job), [1, 1], "seed {seed}");
        assert_eq!(acting_job(&world, job).unwrap().counts.running, 2);
    }
}

#[test]
fn every_owner_counts_the_tasks_that_a_drain_has_moved() {
    for (seed, drained) in (0..8).zip([1, 0].into_iter().cycle()) {
        let mut world = formed(seed, Options::new(4));
        let nodes = world.nodes();
        let job = world.submit(nodes[0], spec(16, 100_000, 1_000)).unwrap();
        world.run_for(5 * SECOND);
        let deadline = Some(SECOND * u32::from(seed < 4));
        world.command(nodes[drained], Command::Drain { on: true, deadline });
        world.run_for(300 * SECOND);
        assert_eq!(starts(&world, job).iter().sum::<usize>(), 20, "seed {seed}");
        for owner in &acting_job(&world, job).unwrap().owners {
            let tasks = &world.job(*owner, job).unwrap().tasks;
            let moves: u32 = tasks.iter().map(|task| task.moves).sum();
            assert_eq!(moves, 4, "seed {seed}");
        }
    }
}

#[test]
fn a_host_that_reloads_after_a_handover_keeps_its_tasks() {
    for seed in 0..8 {
        let mut world = formed(seed, Options::new(4));
        let nodes = world.nodes();
        let job = world.submit(nodes[0], spec(16, 100_000, 1_000)).unwrap();
        world.run_for(5 * SECOND);
        world.command(
            nodes[0],
            Command::Drain {
                on: true,
                deadline: None,
            },
        );
        // A host has either not yet stored the new owners, or the former owner has forgotten them in its own reload.
        let (pause, reloaded) = match seed % 2 {
            0 => (SECOND / 20, &nodes[1..]),
            _ => (10 * SECOND, &nodes[..]),
        };
        world.run_for(pause);
        for node in reloaded {
            world.kill(*node, false);
            world.boot(*node);
            world.run_for(5 * SECOND);
        }
        world.run_for(300 * SECOND);
        assert_eq!(starts(&world, job), [1; 16], "seed {seed}");
    }
}

#[test]
fn a_node_whose_disk_fails_takes_no_tasks_and_hands_its_jobs_over() {
    for seed in 0..10 {
        let mut world = formed(seed, Options::new(4));
        let nodes = world.nodes();
        let worn = nodes[3];
        let job = world.submit(worn, spec(4, 20_000, 100)).unwrap();
        world.run_for(2 * SECOND);
        let failing = Some("read-only file system".to_owned());
        world.input(worn, Input::Storage { failing });
        let handed_over = |w: &World| {
            let job = w.job(nodes[0], job).or_else(|| w.job(nodes[1], job));
            job.is_some_and(|job| job.actor != worn)
        };
        assert!(world.run_until(10 * SECOND, handed_over), "seed {seed}");
        let hears = |w: &World| {
            nodes[..3].iter().all(|node| {
                let member = w.engine(*node).unwrap().gossip().member(&worn);
                let fixed = member.and_then(|member| member.fixed);
                fixed.is_some_and(|fixed| fixed.storage_fault.is_some())
            })
        };
        assert!(world.run_until(10 * SECOND, hears), "seed {seed}");
        let others = world.submit(nodes[0], spec(40, 100, 1_000)).unwrap();
        assert!(world.run_until(30 * SECOND, |w| finished(w, nodes[0], others)));
        let other = world.job(nodes[0], others).unwrap();
        assert!(other.tasks.iter().all(|task| task.node != Some(worn)));
        world.input(worn, Input::Storage { failing: None });
        world.run_for(5 * SECOND);
        let again = world.submit(nodes[0], spec(15, 5_000, 1_000)).unwrap();
        let takes_part = |w: &World| {
            let again = w.job(nodes[0], again).unwrap();
            again.tasks.iter().any(|task| task.node == Some(worn))
        };
        assert!(world.run_until(10 * SECOND, takes_part), "seed {seed}");
    }
}

#[test]
fn a_task_that_cannot_start_is_rescheduled_regardless_of_restart() {
    for seed in 0..10 {
        let mut world = formed(seed, Options::new(4));
        let nodes = world.nodes();
        world.cannot_start(nodes[2], "no space left on device");
        let mut moved = 0;
        for _ in 0..20 {
            let job = world.submit(nodes[0], spec(2, 100, 1_000)).unwrap();
            assert!(world.run_until(20 * SECOND, |w| finished(w, nodes[0], job)));
            let job = world.job(nodes[0], job).unwrap();
            assert!(all_succeeded(job), "seed {seed}: {:?}", job.tasks);
            moved += job.tasks.iter().filter(|task| task.moves > 0).count();
        }
        // After a few tries it is avoided.
        assert!((1..=8).contains(&moved), "seed {seed}: {moved}");
        for node in &nodes {
            world.cannot_start(*node, "no such program");
        }
        let job = world.submit(nodes[0], spec(1, 100, 1_000)).unwrap();
        assert!(world.run_until(20 * SECOND, |w| finished(w, nodes[0], job)));
        let job = world.job(nodes[0], job).unwrap();
        assert_eq!((job.state, job.counts.failed), (JobState::Finished, 1));
        let displaced = world.events.iter().filter(|(_, _, event)| {
            event.job == Some(job.id) && event.kind == EventKind::TaskDisplaced
        });
        assert!(displaced.count() <= 2, "seed {seed}");
    }
}
