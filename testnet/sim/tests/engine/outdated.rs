//! Members whose protocol is too old: the check before an upgrade, and their refusal after it.

use std::time::Duration;

use starling_engine::{Command, Engine, EventKind, RestoreError, Saved};
use starling_gossip::MemberState;
use starling_sim::sim::{Options, World};
use starling_wire::{MIN_PROTOCOL, NodeId, PROTOCOL};

use crate::common::{ask, plain_service, running};

const SECOND: Duration = Duration::from_secs(1);
const OLD: u32 = MIN_PROTOCOL - 1;

/// Restarts a daemon with another protocol. Its tasks keep running.
fn install(world: &mut World, node: NodeId, protocol: u32) {
    world.kill(node, false);
    let fixed = &mut world.machines.get_mut(&node).unwrap().fixed;
    fixed.protocol = protocol;
    fixed.version = if protocol == OLD { "0.3.0" } else { "new" }.to_owned();
    world.boot(node);
}

/// A formed cluster in which each node has stored that the others are old.
fn old_cluster(seed: u64, size: usize) -> (World, Vec<NodeId>) {
    let mut world = World::new(seed, Options::new(size));
    let nodes = world.nodes();
    for node in &nodes {
        install(&mut world, *node, OLD);
    }
    world.run_for(30 * SECOND);
    assert!(world.is_formed());
    (world, nodes)
}

fn saved(world: &World, node: NodeId) -> Saved {
    Saved {
        rows: Vec::from_iter(world.machines[&node].disk.rows.clone()),
        held: Vec::new(),
    }
}

/// The members because of which the upgrade of `node` halts.
fn obstacles(world: &World, node: NodeId) -> Vec<NodeId> {
    match Engine::can_restore(&saved(world, node)) {
        Ok(()) => Vec::new(),
        Err(RestoreError::Outdated(members)) => members.iter().map(|member| member.node).collect(),
        Err(error) => panic!("{error}"),
    }
}

fn refused_by(world: &World, node: NodeId) -> Vec<NodeId> {
    let members = world.engine(node).unwrap().outdated_members();
    members.map(|member| member.node).collect()
}

fn count_events(world: &World, at: NodeId, kind: EventKind, about: NodeId) -> usize {
    let events = world.events.iter();
    events
        .filter(|(_, node, event)| (*node, event.kind, event.node) == (at, kind, Some(about)))
        .count()
}

#[test]
fn an_old_member_halts_an_upgrade_until_it_is_upgraded_removed_or_has_left() {
    let (mut world, nodes) = old_cluster(1, 4);
    assert_eq!(obstacles(&world, nodes[0]), nodes[1..]);
    install(&mut world, nodes[1], PROTOCOL);
    world.kill(nodes[2], true);
    world.run_for(30 * SECOND);
    assert_eq!(obstacles(&world, nodes[0]), nodes[2..]);

    let (node, force) = (nodes[2], false);
    ask(&mut world, nodes[0], Command::RemoveNode { node, force }).unwrap();
    assert_eq!(obstacles(&world, nodes[0]), nodes[3..]);
    let error = Engine::can_restore(&saved(&world, nodes[0])).unwrap_err();
    let name = &world.machines[&nodes[3]].fixed.name;
    let remedy = format!("to 0.4.0 first, or remove them with `starling nodes rm`: {name} (0.3.0)");
    assert!(error.to_string().ends_with(&remedy), "{error}");

    world.command(nodes[3], Command::Leave);
    world.run_for(30 * SECOND);
    assert_eq!(obstacles(&world, nodes[0]), []);
}

#[test]
fn the_check_before_an_upgrade_reads_members_volumes_and_the_membership_log() {
    let member = [b"x/m/".as_slice(), &[7; 32]].concat();
    for key in [&member[..], b"x/d/db", b"m/trust/0"] {
        let saved = Saved {
            rows: vec![(key.to_vec(), vec![0xff])],
            held: Vec::new(),
        };
        let result = Engine::can_restore(&saved);
        assert!(
            matches!(result, Err(RestoreError::Unreadable(_))),
            "{key:?}"
        );
    }
}

#[test]
fn an_old_peer_is_unreachable_until_it_is_upgraded() {
    for seed in 0..8 {
        let mut world = World::new(seed, Options::new(3));
        let mut nodes = world.nodes();
        if seed % 2 == 1 {
            let all = nodes.clone();
            all.iter().for_each(|node| world.kill(*node, true));
            world.lock(&all, &[]);
            all.iter().for_each(|node| world.boot(*node));
        }
        assert!(world.run_until(10 * SECOND, World::is_formed));
        let old = nodes.remove(seed as usize % 3);
        install(&mut world, old, OLD);
        world.run_for(10 * SECOND);
        let job = world.submit(nodes[0], plain_service(6)).unwrap();
        let has_returned = world.run_until(300 * SECOND, |world| {
            let state = |node: &NodeId| world.engine(*node).unwrap().gossip().state(&old);
            nodes
                .iter()
                .any(|node| state(node) != Some(MemberState::Dead))
        });
        assert!(!has_returned, "seed {seed}");
        let hosts = running(&world, job);
        assert!(hosts.len() == 6 && !hosts.contains(&old), "seed {seed}");
        for node in &nodes {
            assert_eq!(refused_by(&world, *node), [old], "seed {seed}");
            assert_eq!(count_events(&world, *node, EventKind::PeerRefused, old), 1);
            let is_closed = |world: &World| !world.engine(*node).unwrap().gossip().is_linked(&old);
            assert!(world.run_until(SECOND, is_closed), "seed {seed}");
        }
        install(&mut world, old, PROTOCOL);
        assert!(
            world.run_until(10 * SECOND, World::is_formed),
            "seed {seed}"
        );
        assert_eq!(refused_by(&world, nodes[0]), []);
    }
}

#[test]
fn an_old_peer_can_place_no_task_and_can_be_removed() {
    let (mut world, nodes) = old_cluster(1, 2);
    let (new, old) = (nodes[0], nodes[1]);
    install(&mut world, new, PROTOCOL);
    world.run_for(5 * SECOND);
    world.command(old, Command::Submit(Box::new(plain_service(4))));
    world.run_for(60 * SECOND);
    assert!(world.machines[&new].tasks.is_empty());
    assert_eq!(world.engine(new).unwrap().jobs().count(), 0);
    assert!(!world.machines[&old].tasks.is_empty());

    let (node, force) = (old, false);
    ask(&mut world, new, Command::RemoveNode { node, force }).unwrap();
    world.run_for(60 * SECOND);
    assert_eq!(refused_by(&world, new), []);
    assert_eq!(world.engine(new).unwrap().gossip().members().count(), 1);
}

#[test]
fn nodes_that_are_upgraded_while_stopped_start_alone_and_accept_each_other() {
    let (mut world, nodes) = old_cluster(1, 3);
    let job = world.submit(nodes[0], plain_service(3)).unwrap();
    world.run_for(10 * SECOND);
    nodes.iter().for_each(|node| world.kill(*node, true));
    install(&mut world, nodes[0], PROTOCOL);
    world.run_for(60 * SECOND);
    assert_eq!(obstacles(&world, nodes[0]), nodes[1..]);
    assert_eq!(running(&world, job), [nodes[0]; 3]);
    assert_eq!(refused_by(&world, nodes[0]), []);

    for node in &nodes[1..] {
        install(&mut world, *node, PROTOCOL);
    }
    world.run_for(30 * SECOND);
    assert!(world.is_formed());
    assert_eq!(running(&world, job).len(), 3);
    assert!(nodes.iter().all(|node| obstacles(&world, *node).is_empty()));
    let mut events = world.events.iter();
    assert!(events.all(|(_, _, event)| event.kind != EventKind::PeerRefused));
}
