//! Host ports: each belongs to one task, regardless of the task's owner.

use std::time::Duration;

use starling_engine::{Command, Target};
use starling_placement::subnet::{self, SUBNETS_LABEL};
use starling_placement::{Resources, Verdict};
use starling_sim::sim::World;
use starling_sorted::SortedSet;
use starling_wire::labels::INGRESS_LISTENERS;
use starling_wire::{Container, JobId, JobSpec, NodeId, Restart, TaskId};

use crate::common::with_containers;

const SECOND: Duration = Duration::from_secs(1);

/// A job whose tasks hold a port for an hour.
fn web(count: u32, port: &str) -> JobSpec {
    JobSpec {
        name: "web".into(),
        count,
        command: vec!["sim".into(), "3600000".into(), "0".into()],
        need: Resources {
            cpu: 10,
            ..Resources::default()
        },
        container: Some(Box::new(Container {
            image: "web".into(),
            ports: vec![port.parse().unwrap()],
            ..Container::default()
        })),
        attempts: 1,
        ..JobSpec::default()
    }
}

fn running(world: &World, owner: NodeId, job: JobId) -> SortedSet<(NodeId, u32)> {
    let tasks = &world.job(owner, job).unwrap().tasks;
    let running = (0..).zip(tasks).filter(|(_, task)| task.started.is_some());
    let running = running.filter(|(_, task)| !task.state.is_over());
    running
        .map(|(index, task)| (task.node.unwrap(), index))
        .collect()
}

/// The reason given for each node in the last placement round that left a task pending.
fn reasons(world: &World, owner: NodeId, job: JobId) -> Vec<String> {
    let (decision, waits) = world.job(owner, job).unwrap().waits.clone().unwrap();
    assert!(waits.starts_with("port 8080 free on one node"), "{waits}");
    let candidates = decision.candidates.iter();
    let reasons = candidates.filter_map(|candidate| match &candidate.verdict {
        Verdict::RuledOut(why) | Verdict::Refused(why) => Some(why.clone()),
        _ => None,
    });
    reasons.collect()
}

#[test]
fn tasks_that_take_the_same_port_run_on_different_nodes() {
    for seed in 0..8 {
        let (mut world, nodes) = with_containers(seed, 4);
        let owner = nodes[0];
        let job = world.submit(owner, web(5, "8080:80")).unwrap();
        assert!(
            world.run_until(10 * SECOND, |w| running(w, owner, job).len() == 4),
            "{seed}"
        );
        world.run_for(10 * SECOND);
        let first = running(&world, owner, job);
        let hosts: SortedSet<NodeId> = first.iter().map(|(node, _)| *node).collect();
        assert_eq!((first.len(), hosts.len()), (4, 4), "{seed}");
        let reasons = reasons(&world, owner, job);
        assert_eq!(reasons.len(), 4, "{reasons:?}");
        let taken = "port 8080 is in use by another task or the ingress";
        assert!(reasons.iter().all(|why| why == taken), "{reasons:?}");
        // Another port number and another protocol are still free.
        for port in ["8081:80", "8080:80/udp"] {
            let other = world.submit(owner, web(1, port)).unwrap();
            assert!(world.run_until(SECOND, |w| running(w, owner, other).len() == 1));
        }
        // The pending task gets the stopped task's port immediately.
        let index = first.first().unwrap().1;
        let target = Target::Task(TaskId { job, index });
        world.command(owner, Command::Stop(target));
        assert!(
            world.run_until(2 * SECOND, |w| running(w, owner, job).len() == 4
                && running(w, owner, job) != first),
            "{seed}"
        );
    }
}

#[test]
fn a_task_waits_for_a_port_used_by_another_owner() {
    for seed in 0..8 {
        let (mut world, nodes) = with_containers(seed, 3);
        let (one, other) = (nodes[0], nodes[1]);
        let first = world.submit(one, web(2, "8080:80")).unwrap();
        assert!(world.run_until(5 * SECOND, |w| running(w, one, first).len() == 2));
        let second = world.submit(other, web(2, "127.0.0.1:8080:80")).unwrap();
        assert!(world.run_until(30 * SECOND, |w| running(w, other, second).len() == 1));
        world.run_for(20 * SECOND);
        let (held, found) = (running(&world, one, first), running(&world, other, second));
        assert_eq!((held.len(), found.len()), (2, 1), "{seed}");
        assert!(
            held.iter()
                .all(|(node, _)| *node != found.first().unwrap().0)
        );
        let reasons = reasons(&world, other, second);
        assert!(
            reasons.iter().any(|why| why.contains("port 8080")),
            "{reasons:?}"
        );
        // No placement was attempted that was bound to fail.
        let tasks = &world.job(other, second).unwrap().tasks;
        assert!(tasks.iter().all(|task| task.past.is_empty()));
        world.command(one, Command::Stop(Target::Job(first)));
        assert!(world.run_until(5 * SECOND, |w| {
            w.job(one, first).is_some_and(|job| job.state.is_over())
        }));
        assert!(
            world.run_until(2 * SECOND, |w| running(w, other, second).len() == 2),
            "{seed}"
        );
    }
}

#[test]
fn a_task_avoids_the_nodes_whose_ingress_has_its_port() {
    let (mut world, nodes) = with_containers(1, 4);
    let add_ingress = |world: &mut World, node: NodeId| {
        let mut fixed = world.engine(node).unwrap().gossip().my_fixed().clone();
        fixed
            .labels
            .insert(INGRESS_LISTENERS.into(), "[::]:80,0.0.0.0:443".into());
        world.input(node, starling_engine::Input::Fixed(fixed));
        world.run_for(5 * SECOND);
    };
    nodes[..3]
        .iter()
        .for_each(|node| add_ingress(&mut world, *node));
    let job = world.submit(nodes[0], web(2, "80:8080")).unwrap();
    world.run_for(20 * SECOND);
    assert_eq!(
        Vec::from_iter(running(&world, nodes[0], job).iter().map(|it| it.0)),
        [nodes[3]]
    );
    add_ingress(&mut world, nodes[3]);
    assert!(world.submit(nodes[0], web(1, "443:8443")).is_err());
    assert!(world.submit(nodes[0], web(1, "443:8443/udp")).is_ok());
}

#[test]
fn each_floating_address_has_its_own_ports_also_beside_the_ingress() {
    let (mut world, nodes) = with_containers(1, 1);
    let node = nodes[0];
    let mut fixed = world.engine(node).unwrap().gossip().my_fixed().clone();
    let labels = [
        (INGRESS_LISTENERS, "[::]:80"),
        (SUBNETS_LABEL, "192.0.2.0/24"),
    ];
    fixed
        .labels
        .extend(labels.map(|(key, value)| (key.to_owned(), value.to_owned())));
    world.input(node, starling_engine::Input::Fixed(fixed));
    let service = |address: &str, port: &str| JobSpec {
        name: format!("at-{address}"),
        restart: Restart::Always,
        constraints: vec![subnet::constraint(address.parse().unwrap())],
        ..web(2, port)
    };
    let services = [
        service("192.0.2.60", "80:8080"),
        service("192.0.2.61", "80:8080"),
        service("192.0.2.62", "192.0.2.62:80:8080"),
    ];
    let jobs = services.map(|spec| world.submit(node, spec).unwrap());
    world.run_for(20 * SECOND);
    for job in jobs {
        assert_eq!(running(&world, node, job).len(), 1, "one replica per node");
    }
    let on_node = service("192.0.2.63", "0.0.0.0:80:8080");
    assert!(world.submit(node, on_node).is_err());
}
