//! Owners that return, lose a record, refuse one or leave. Acknowledged jobs must regain their replicas, and finished
//! jobs must stay finished.

use std::time::Duration;

use crate::acting_owner::acting_job;
use crate::common::{all_succeeded, finished, plain_service, running, starts};
use starling_engine::{Command, EventKind, Reply};
use starling_placement::Resources;
use starling_sim::sim::{Options, World};
use starling_wire::job::Partition;
use starling_wire::jobs::JobMessage;
use starling_wire::{JobId, JobSpec, Message, NodeId};

const SECOND: Duration = Duration::from_secs(1);

fn spec(count: u32, millis: u32) -> JobSpec {
    JobSpec {
        name: "test".into(),
        count,
        command: vec!["sim".into(), millis.to_string(), "0".into()],
        attempts: 1,
        need: Resources {
            cpu: 200,
            memory: 1 << 20,
            disk: 0,
        },
        ..JobSpec::default()
    }
}

fn formed(seed: u64, nodes: usize, change: impl FnOnce(&mut Options)) -> (World, Vec<NodeId>) {
    let mut options = Options::new(nodes);
    change(&mut options);
    let mut world = World::new(seed, options);
    assert!(world.run_until(10 * SECOND, World::is_formed));
    let nodes = world.nodes();
    (world, nodes)
}

/// Number of disks that store a job.
fn on_disk(world: &World, id: JobId) -> usize {
    let key = [b"j/".as_slice(), &id.0.to_be_bytes()].concat();
    let machines = world.machines.iter();
    machines.filter(|m| m.disk.rows.contains_key(&key)).count()
}

/// Whether a job has three live owners that all store its record.
fn is_full(world: &World, id: JobId) -> bool {
    acting_job(world, id).is_some_and(|job| {
        let live = job
            .owners
            .iter()
            .all(|owner| world.engine(*owner).is_some());
        let engine = world.engine(job.actor);
        live && job.owners.len() == 3 && engine.is_some_and(|e| e.copies(job) == 3)
    })
}

fn submit(world: &mut World, node: NodeId, spec: JobSpec) -> (JobId, u32) {
    let request = world.command(node, Command::Submit(Box::new(spec)));
    world.run_until(2 * SECOND, |w| w.replies.contains_key(&request));
    match world.replies.get(&request) {
        Some(Ok(Reply::Submitted { job, copies })) => (*job, *copies),
        other => panic!("not accepted: {other:?}"),
    }
}

#[test]
fn a_returning_owner_does_not_rerun_an_expired_job() {
    for (seed, partition) in [
        (1, Partition::Keep),
        (2, Partition::Keep),
        (3, Partition::Stop),
        (4, Partition::Stop),
    ] {
        let (mut world, nodes) = formed(seed, 5, |options| {
            options.config.retention = 60 * SECOND;
        });
        let wanted = JobSpec {
            partition,
            ..spec(12, 4_000)
        };
        let (job, _) = submit(&mut world, nodes[0], wanted);
        world.run_for(SECOND);
        let owners = world.job(nodes[0], job).unwrap().owners.clone();
        // Either the accepting node or another owner.
        let offline = owners[seed as usize % 2];
        world.kill(offline, seed > 2);
        let rest: Vec<NodeId> = nodes.iter().copied().filter(|n| *n != offline).collect();
        let ended = |w: &World| rest.iter().any(|node| finished(w, *node, job));
        assert!(world.run_until(60 * SECOND, ended), "seed {seed}");
        world.run_for(90 * SECOND);
        assert!(rest.iter().all(|node| world.job(*node, job).is_none()));
        let before = starts(&world, job);
        world.boot(offline);
        world.run_for(60 * SECOND);
        assert_eq!(starts(&world, job), before, "seed {seed}: it ran again");
        assert_eq!(world.job(offline, job).map(|job| job.state), None);
        assert!(world.machines.iter().all(|m| m.tasks.is_empty()));
    }
}

#[test]
fn a_job_continues_if_the_accepting_node_loses_its_record() {
    for seed in 0..4 {
        let (mut world, nodes) = formed(seed, 4, |_| {});
        let acceptor = nodes[seed as usize];
        let (job, _) = submit(&mut world, acceptor, spec(8, 20_000));
        world.run_for(2 * SECOND);
        for node in &nodes {
            world.kill(*node, true);
        }
        let key = [b"j/".as_slice(), &job.0.to_be_bytes()].concat();
        assert!(
            world
                .machines
                .get_mut(&acceptor)
                .unwrap()
                .disk
                .rows
                .remove(&key)
                .is_some()
        );
        for node in &nodes {
            world.boot(*node);
        }
        let ended = |w: &World| acting_job(w, job).is_some_and(|job| job.state.is_over());
        assert!(
            world.run_until(60 * SECOND, ended),
            "seed {seed}: on {} disks, {:?}",
            on_disk(&world, job),
            acting_job(&world, job)
        );
        assert!(all_succeeded(acting_job(&world, job).unwrap()));
        assert_eq!(on_disk(&world, job), 3, "seed {seed}");
    }
}

#[test]
fn a_refused_job_replica_is_neither_counted_nor_awaited() {
    for partition in [Partition::Keep, Partition::Stop] {
        let (mut world, nodes) = formed(1, 2, |options| options.config.max_jobs = 2);
        // The other node misses the messages about dropped results, and fills up.
        let forgets = |message: &Message| matches!(message, Message::Jobs(JobMessage::Disown(_)));
        world.loses = Some(Box::new(move |_, _, message| forgets(message)));
        let mut alone = 0;
        for _ in 0..12 {
            let wanted = JobSpec {
                partition,
                ..spec(1, 200)
            };
            let (job, copies) = submit(&mut world, nodes[0], wanted);
            assert!(
                on_disk(&world, job) >= copies as usize,
                "{copies} replicas were acknowledged"
            );
            alone += u32::from(copies == 1);
            if partition == Partition::Stop && copies == 1 {
                // No other owner can grant a lease, so the task must not run.
                break;
            }
            let announced = |w: &World| {
                let mut events = w.events.iter();
                events.any(|(_, _, e)| e.kind == EventKind::JobFinished && e.job == Some(job))
            };
            assert!(
                world.run_until(10 * SECOND, announced),
                "the result was not announced"
            );
        }
        assert!(alone > 0, "the other node accepted every replica");
    }
}

#[test]
fn a_job_accepted_in_a_partition_gains_owners_after_healing() {
    for seed in 0..3 {
        let (mut world, nodes) = formed(seed, 5, |_| {});
        let (island, rest) = nodes.split_at(1 + seed as usize % 2);
        world.cut(island, rest);
        world.run_for(10 * SECOND);
        let (job, copies) = submit(&mut world, island[0], spec(3, 300_000));
        assert_eq!(copies as usize, island.len());
        world.network.heal();
        let full = world.run_until(60 * SECOND, |w| is_full(w, job));
        assert!(full, "seed {seed}: {:?}", acting_job(&world, job));
        // The new owners alone are enough to finish the job.
        for node in island {
            world.lose(*node);
        }
        let ended = |w: &World| acting_job(w, job).is_some_and(|job| job.state.is_over());
        assert!(world.run_until(400 * SECOND, ended), "seed {seed}");
        assert!(all_succeeded(acting_job(&world, job).unwrap()));
    }
}

#[test]
fn an_owner_that_stays_down_after_a_power_outage_is_replaced() {
    for seed in 0..3 {
        let (mut world, nodes) = formed(seed, 6, |_| {});
        let (job, _) = submit(&mut world, nodes[0], spec(4, 300_000));
        world.run_for(SECOND);
        let owners = world.job(nodes[0], job).unwrap().owners.clone();
        for node in &nodes {
            world.kill(*node, true);
        }
        let lost = owners[seed as usize];
        for node in nodes.iter().filter(|node| **node != lost) {
            world.boot(*node);
        }
        let full = world.run_until(60 * SECOND, |w| is_full(w, job));
        assert!(full, "seed {seed}: {:?}", acting_job(&world, job));
    }
}

#[test]
fn a_draining_or_leaving_owner_hands_over_its_jobs() {
    for leaves in [false, true] {
        let (mut world, nodes) = formed(7, 5, |_| {});
        let acceptor = nodes[2];
        let (job, _) = submit(&mut world, acceptor, spec(20, 30_000));
        world.run_for(2 * SECOND);
        let there = |w: &World| w.machines[&acceptor].tasks.len();
        let moved = if leaves { there(&world) } else { 0 };
        let command = if leaves {
            Command::Leave
        } else {
            Command::Drain {
                on: true,
                deadline: None,
            }
        };
        world.command(acceptor, command);
        let handed = |w: &World| {
            is_full(w, job)
                && acting_job(w, job).is_some_and(|job| !job.owners.contains(&acceptor))
                && w.job(acceptor, job).is_none()
        };
        assert!(
            world.run_until(5 * SECOND, handed),
            "leaves {leaves}: {:?}",
            acting_job(&world, job)
        );
        if leaves {
            assert!(world.run_until(8 * SECOND, |w| w.engine(acceptor).is_none()));
            world.lose(acceptor);
        }
        let ended = |w: &World| acting_job(w, job).is_some_and(|job| job.state.is_over());
        assert!(world.run_until(90 * SECOND, ended));
        assert!(all_succeeded(acting_job(&world, job).unwrap()));
        let twice = starts(&world, job).iter().filter(|n| **n > 1).count();
        assert_eq!(
            twice, moved,
            "leaves {leaves}: tasks on other nodes must keep running"
        );
    }
}

#[test]
fn a_sole_owner_hands_over_its_job_before_leaving() {
    let (mut world, nodes) = formed(3, 4, |_| {});
    world.cut(&nodes[..1], &nodes[1..]);
    world.run_for(10 * SECOND);
    let (job, copies) = submit(&mut world, nodes[0], spec(3, 20_000));
    assert_eq!(copies, 1);
    world.network.heal();
    assert!(world.run_until(60 * SECOND, World::is_formed));
    world.command(nodes[0], Command::Leave);
    assert!(world.run_until(10 * SECOND, |w| w.engine(nodes[0]).is_none()));
    world.lose(nodes[0]);
    let ended = |w: &World| acting_job(w, job).is_some_and(|job| job.state.is_over());
    assert!(world.run_until(60 * SECOND, ended));
    assert!(all_succeeded(acting_job(&world, job).unwrap()));
}

#[test]
fn slowdown_limits_survive_a_daemon_restart() {
    let (mut world, nodes) = formed(5, 2, |_| {});
    let wanted = JobSpec {
        max_slowdown: 1_500,
        ..spec(6, 60_000)
    };
    let (job, _) = submit(&mut world, nodes[0], wanted);
    world.run_for(2 * SECOND);
    let mut most = 0;
    for node in &nodes {
        world.kill(*node, false);
        world.boot(*node);
        let held = world.engine(*node).unwrap().held();
        let held = held.filter(|held| held.task.job == job);
        let held: Vec<u32> = held.map(|held| held.max_slowdown).collect();
        assert!(held.iter().all(|most| *most == 1_500), "{held:?}");
        most = most.max(held.len());
    }
    assert!(most > 1, "no node had several of them");
}

/// A machine without a battery clock may be days behind those that join it.
#[test]
fn results_are_copied_to_nodes_whose_clocks_are_days_ahead() {
    let mut options = Options::new(3);
    for machine in &mut options.machines[1..] {
        machine.clock_ahead = 8 * 86_400 * SECOND;
        machine.up = false;
    }
    let mut world = World::new(7, options);
    let nodes = world.nodes();
    let (first, later): (Vec<NodeId>, Vec<NodeId>) = nodes
        .iter()
        .partition(|node| world.engine(**node).is_some());
    let id = world.submit(first[0], spec(2, 100)).unwrap();
    assert!(world.run_until(10 * SECOND, |w| finished(w, first[0], id)));
    for node in &later {
        world.boot(*node);
    }
    assert!(world.run_until(60 * SECOND, |w| on_disk(w, id) == 3));
    world.lose(first[0]);
    world.run_for(10 * SECOND);
    for node in later {
        assert!(all_succeeded(world.job(node, id).unwrap()));
    }
}

#[test]
fn replicas_that_a_power_cut_has_ended_do_not_wait_for_the_next_audit() {
    for seed in 0..10 {
        let (mut world, nodes) = formed(seed, 3, |_| {});
        let mut service = plain_service(3);
        service.need.cpu = 3_000;
        let (id, _) = submit(&mut world, nodes[0], service);
        world.run_for(5 * SECOND);
        for node in &nodes {
            world.kill(*node, true);
        }
        for node in &nodes[1..] {
            world.boot(*node);
        }
        world.run_for(12 * SECOND);
        world.boot(nodes[0]);
        world.run_for(5 * SECOND);
        assert_eq!(running(&world, id).len(), 3, "seed {seed}");
    }
}
