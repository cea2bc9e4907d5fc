//! Floating addresses under power cuts, partitions, drains, reloads and conflicts.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use starling_engine::addresses::{AddressInput, Interfaces, State};
use starling_engine::{Command, CommandError, Input, Target};
use starling_placement::{Capability, subnet};
use starling_sim::sim::{Options, World};
use starling_wire::labels::INGRESS_ADDRESS;
use starling_wire::{JobSpec, NodeId, Outcome, Readiness};

use crate::common::{plain_service, running};

const SECOND: Duration = Duration::from_secs(1);
const INGRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 50));
const DNS: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 53));

/// `count` ingress nodes on one LAN, and one node elsewhere, which is the last in the list.
fn lan(seed: u64, count: usize) -> (World, Vec<NodeId>) {
    let mut options = Options::new(count + 1);
    options.acquaintances = 16;
    for (at, machine) in options.machines.iter_mut().enumerate() {
        machine.up = false;
        let own = match at < count {
            true => vec![
                (subnet::SUBNETS_LABEL, "192.0.2.0/24"),
                (INGRESS_ADDRESS, "192.0.2.50"),
            ],
            false => vec![(subnet::SUBNETS_LABEL, "198.51.100.0/24")],
        };
        let labels = Capability::ALL
            .iter()
            .map(|it| (it.label, it.value))
            .chain(own);
        machine
            .labels
            .extend(labels.map(|(key, value)| (key.to_owned(), value.to_owned())));
    }
    let mut world = World::new(seed, options);
    world.lan.is_on = true;
    let mut nodes = world.nodes();
    nodes.sort_by_key(|it| {
        !world.machines[it]
            .fixed
            .labels
            .contains_key(INGRESS_ADDRESS)
    });
    nodes.iter().for_each(|node| world.boot(*node));
    world.run_for(10 * SECOND);
    (world, nodes)
}

#[track_caller]
fn holder(world: &World, address: IpAddr) -> NodeId {
    let reached = world
        .reached_at(address)
        .expect("no machine has the address");
    assert_eq!(world.address_holders(address), [reached]);
    reached
}

fn state(world: &World, node: NodeId, address: IpAddr) -> State {
    world
        .engine(node)
        .unwrap()
        .addresses()
        .find(|it| it.0 == address)
        .unwrap()
        .2
}

#[track_caller]
fn stays(world: &mut World, address: IpAddr, holders: &[NodeId], seconds: u32) {
    assert!(
        !world.run_until(seconds * SECOND, |it| it.address_holders(address)
            != holders)
    );
}

fn dns(count: u32) -> JobSpec {
    let mut spec = plain_service(count);
    spec.constraints.push(subnet::constraint(DNS));
    spec.ready = Some(Box::new(Readiness {
        command: vec!["sim".into(), "3000".into()],
        interval_ms: 1_000,
        timeout_ms: 1_000,
        ..Readiness::default()
    }));
    spec
}

#[test]
fn one_candidate_follows_a_power_cut_and_the_returning_node_takes_nothing_back() {
    for (seed, count) in (0..8).zip([2, 3, 4, 6].into_iter().cycle()) {
        let (mut world, _) = lan(seed, count);
        for round in 0..5 {
            world.run_for(Duration::from_millis(70) * round);
            let lost = holder(&world, INGRESS);
            world.unplug(lost);
            assert!(
                world.run_until(SECOND * 13 / 10, |it| it.reached_at(INGRESS).is_some()),
                "seed {seed}"
            );
            let next = [holder(&world, INGRESS)];
            stays(&mut world, INGRESS, &next, 5);
            world.boot(lost);
            stays(&mut world, INGRESS, &next, 10);
        }
    }
}

#[test]
fn each_side_of_a_split_lan_has_a_holder_but_a_failure_of_gossip_adds_none() {
    for seed in 0..8 {
        let (mut world, mut others) = lan(seed, 3);
        let first = [holder(&world, INGRESS)];
        others.retain(|it| *it != first[0]);
        world.lan.ignores_partitions = true;
        // The node outside the LAN is on the holder's side.
        world.cut(&[first[0], others[2]], &others[..2]);
        stays(&mut world, INGRESS, &first, 30);
        world.lan.ignores_partitions = false;
        world.run_for(2 * SECOND);
        assert_eq!(world.address_holders(INGRESS).len(), 2);
        world.heal();
        world.run_for(2 * SECOND);
        let last = [holder(&world, INGRESS)];
        stays(&mut world, INGRESS, &last, 20);
    }
}

#[test]
fn a_holder_that_reaches_no_node_hands_the_ingress_over() {
    for seed in 0..8 {
        let (mut world, mut others) = lan(seed, 3);
        let first = holder(&world, INGRESS);
        others.retain(|it| *it != first);
        world.lan.ignores_partitions = true;
        world.cut(&[first], &others);
        assert!(!world.run_until(15 * SECOND, |it| it.reached_at(INGRESS).is_none()));
        let next = [holder(&world, INGRESS)];
        assert_ne!(next, [first], "seed {seed}");
        world.heal();
        stays(&mut world, INGRESS, &next, 20);
    }
}

#[test]
fn a_reload_without_the_address_releases_it() {
    let (mut world, _) = lan(1, 3);
    let first = holder(&world, INGRESS);
    world.exit_for_reload(first);
    world
        .machines
        .get_mut(&first)
        .unwrap()
        .fixed
        .labels
        .remove(INGRESS_ADDRESS);
    world.boot(first);
    world.run_for(2 * SECOND);
    assert_ne!(holder(&world, INGRESS), first);
}

#[test]
fn a_slow_reload_of_all_nodes_moves_no_address() {
    for seed in 0..4 {
        let (mut world, nodes) = lan(seed, 3);
        world.submit(nodes[0], dns(2)).unwrap();
        for address in [INGRESS, DNS] {
            world.run_for(10 * SECOND);
            let first = holder(&world, address);
            nodes.iter().for_each(|it| world.exit_for_reload(*it));
            nodes
                .iter()
                .filter(|it| **it != first)
                .for_each(|it| world.boot(*it));
            stays(&mut world, address, &[first], 8);
            world.boot(first);
            stays(&mut world, address, &[first], 30);
        }
    }
}

#[test]
fn a_holder_that_never_returns_from_a_reload_is_not_taken_for_a_foreign_machine() {
    let (mut world, nodes) = lan(1, 2);
    let first = holder(&world, INGRESS);
    nodes.iter().for_each(|it| world.exit_for_reload(*it));
    nodes
        .iter()
        .filter(|it| **it != first)
        .for_each(|it| world.boot(*it));
    world.run_for(17 * SECOND);
    assert_ne!(holder(&world, INGRESS), first);
}

#[test]
fn a_killed_or_frozen_daemon_loses_its_address() {
    for seed in 0..6 {
        let (mut world, _) = lan(seed, 3);
        let first = holder(&world, INGRESS);
        match seed % 2 {
            0 => world.kill(first, false),
            _ => world.pause(first, 10 * SECOND),
        }
        world.run_for(5 * SECOND);
        let next = holder(&world, INGRESS);
        assert_ne!(next, first);
        stays(&mut world, INGRESS, &[next], 20);
    }
}

#[test]
fn drains_and_shutdowns_hand_the_address_over_without_a_gap_and_the_last_node_keeps_it() {
    for seed in 0..8 {
        let (mut world, _) = lan(seed, 3);
        let drain = || Command::Drain {
            on: true,
            deadline: Some(SECOND),
        };
        for (command, moves) in [(Command::Leave, true), (drain(), true), (drain(), false)] {
            let before = holder(&world, INGRESS);
            world.command(before, command);
            assert!(
                !world.run_until(10 * SECOND, |it| it.reached_at(INGRESS).is_none()),
                "seed {seed}"
            );
            assert_eq!(holder(&world, INGRESS) != before, moves, "seed {seed}");
        }
        world.unplug(holder(&world, INGRESS));
        assert!(world.run_until(3 * SECOND, |it| it.reached_at(INGRESS).is_some()));
    }
}

#[test]
fn a_foreign_machine_keeps_its_address_also_while_it_reboots() {
    let (mut world, nodes) = lan(1, 3);
    world.lan.foreign = [INGRESS, DNS].into();
    world.submit(nodes[0], dns(2)).unwrap();
    stays(&mut world, DNS, &[], 40);
    for node in &nodes[..3] {
        assert!(matches!(state(&world, *node, INGRESS), State::InUse(_)));
    }
    world.lan.foreign.clear();
    stays(&mut world, INGRESS, &[], 280);
    world.run_for(30 * SECOND);
    holder(&world, INGRESS);
}

#[test]
fn an_address_of_the_machine_itself_is_never_renewed() {
    let (mut world, nodes) = lan(1, 1);
    let interfaces = Interfaces {
        fixed: [INGRESS].into(),
        ..Interfaces::default()
    };
    world.input(nodes[0], Input::Address(AddressInput::Changed(interfaces)));
    // It is not removed either.
    stays(&mut world, INGRESS, &nodes[..1], 1);
    world.run_for(3 * SECOND);
    stays(&mut world, INGRESS, &[], 10);
    assert_eq!(state(&world, nodes[0], INGRESS), State::Configured);
}

#[test]
fn a_node_that_cannot_add_the_address_leaves_it_to_another() {
    let (mut world, _) = lan(1, 2);
    let first = holder(&world, INGRESS);
    world.lan.failing.insert(first);
    world.run_for(3 * SECOND);
    assert_ne!(holder(&world, INGRESS), first);
}

#[test]
fn the_address_of_a_service_follows_its_ready_tasks_within_the_subnet() {
    for seed in 0..6 {
        let (mut world, nodes) = lan(seed, 3);
        let job = world.submit(nodes[3], dns(1)).unwrap();
        stays(&mut world, DNS, &[], 2);
        world.run_for(5 * SECOND);
        let first = holder(&world, DNS);
        world.command(
            first,
            Command::Drain {
                on: true,
                deadline: Some(60 * SECOND),
            },
        );
        let is_down = |world: &World| {
            world
                .reached_at(DNS)
                .is_none_or(|it| !running(world, job).contains(&it))
        };
        assert!(!world.run_until(20 * SECOND, is_down), "seed {seed}");
        assert_ne!(holder(&world, DNS), first);
        world.unplug(holder(&world, DNS));
        world.run_for(10 * SECOND);
        assert_eq!(running(&world, job), [holder(&world, DNS)]);
        world.command(nodes[3], Command::Stop(Target::Job(job)));
        world.run_for(3 * SECOND);
        stays(&mut world, DNS, &[], 5);
    }
}

#[test]
fn an_update_signals_no_task_while_clients_reach_it() {
    for seed in 0..8 {
        let (mut world, nodes) = lan(seed, 4);
        let old = world.submit(nodes[0], dns(2)).unwrap();
        world.run_for(10 * SECOND);
        let mut spec = JobSpec {
            replaces: Some(old),
            ..dns(2)
        };
        spec.env.insert("VERSION".into(), "2".into());
        let new = world.submit(nodes[0], spec).unwrap();
        let is_down = |world: &World| {
            let serves = |node| {
                let mut tasks = world.machines[&node].tasks.iter();
                tasks.any(|(_, it)| it.ended.is_none() && it.outcome != Outcome::Stopped)
            };
            !world.reached_at(DNS).is_some_and(serves)
        };
        assert!(!world.run_until(90 * SECOND, is_down), "seed {seed}");
        assert_eq!([old, new].map(|it| running(&world, it).len()), [0, 2]);
    }
}

#[test]
fn a_second_service_does_not_take_an_address_during_a_failover() {
    let (mut world, nodes) = lan(1, 3);
    let pinned = |name: &str, count, constraint: &str| {
        let mut spec = JobSpec {
            name: name.into(),
            ..dns(count)
        };
        spec.constraints.push(constraint.parse().unwrap());
        spec
    };
    let name = world.machines[&nodes[0]].fixed.name.clone();
    world
        .submit(nodes[3], pinned("first", 1, &format!("name!={name}")))
        .unwrap();
    world.run_for(10 * SECOND);
    world
        .submit(nodes[3], pinned("second", 1, &format!("name={name}")))
        .unwrap();
    world.run_for(10 * SECOND);
    world.unplug(holder(&world, DNS));
    assert!(!world.run_until(60 * SECOND, |it| {
        it.address_holders(DNS).contains(&nodes[0])
    }));
    holder(&world, DNS);
}

#[test]
fn an_address_outside_all_subnets_is_refused() {
    let (mut world, nodes) = lan(1, 1);
    let mut spec = plain_service(1);
    spec.constraints
        .push(subnet::constraint([203, 0, 113, 1].into()));
    let Err(CommandError::Impossible(misses)) = world.submit(nodes[0], spec) else {
        panic!("the job was not refused as impossible")
    };
    let error = misses[0].miss.to_string();
    assert!(
        error.contains("cannot hold the address 203.0.113.1"),
        "{error}"
    );
}
