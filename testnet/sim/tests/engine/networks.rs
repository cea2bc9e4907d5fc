//! Wide-area links, stalls, and nodes behind NAT.

use std::time::Duration;

use starling_gossip::{FAILURE_TIMEOUT_LABEL, LINK_LABEL, METERED, MemberState, WIRELESS};
use starling_placement::{Constraint, Operator, Resources};
use starling_sim::case::Latency;
use starling_sim::sim::{Options, World};
use starling_wire::{JobSpec, NodeId, Restart};

use crate::common::{all_succeeded, starts};

const SECOND: Duration = Duration::from_secs(1);

/// A cluster in which the first node, `n0`, has a round-trip time of `millis` to the others, which share a LAN.
pub(crate) fn remote(seed: u64, mut options: Options, millis: u64) -> (World, Vec<NodeId>) {
    options.machines[0].zone = 1;
    let mut world = World::new(seed, options);
    let one_way = Duration::from_micros(500 * millis);
    let (near, far) = (
        world.network.latency.clone(),
        Latency::Uniform(one_way * 3 / 4, one_way * 5 / 4),
    );
    world.network.latency = Latency::Zones(vec![vec![near.clone(), far.clone()], vec![far, near]]);
    assert!(world.run_until(30 * SECOND, World::is_formed));
    world.run_for(15 * SECOND);
    let mut nodes = world.nodes();
    nodes.sort_by_key(|node| world.machines[node].fixed.name.clone());
    (world, nodes)
}

pub(crate) fn labelled(nodes: usize, key: &str, value: &str) -> Options {
    let mut options = Options::new(nodes);
    options.machines[0].labels.push((key.into(), value.into()));
    options
}

pub(crate) fn batch(count: u32) -> JobSpec {
    JobSpec {
        count,
        attempts: 1,
        command: ["sim", "3000", "0"].map(String::from).into(),
        need: Resources {
            cpu: 500,
            ..Resources::default()
        },
        ..JobSpec::default()
    }
}

pub(crate) fn pinned(name: &str) -> JobSpec {
    let mut spec = batch(1);
    spec.constraints = vec![Constraint {
        key: "name".into(),
        operator: Operator::Is,
        values: vec![name.to_owned()],
    }];
    spec
}

/// Cuts off the first node, and returns the whole seconds until the second marks it dead.
fn seconds_to_death(world: &mut World, nodes: &[NodeId]) -> u64 {
    let start = world.now();
    world.cut(&nodes[..1], &nodes[1..]);
    assert!(world.run_until(120 * SECOND, |world| {
        let gossip = world.engine(nodes[1]).unwrap().gossip();
        gossip.state(&nodes[0]) == Some(MemberState::Dead)
    }));
    world.now().since(start).as_secs()
}

#[test]
fn an_hour_with_a_stall_of_five_seconds_every_two_minutes_starts_no_task_twice() {
    let cases = [
        (Options::new(3), 40),
        (labelled(3, LINK_LABEL, WIRELESS), 2),
    ];
    for (options, millis) in cases {
        let (mut world, nodes) = remote(1, options, millis);
        let mut service = batch(3);
        (service.command[1], service.restart) = ("36000000".into(), Restart::Always);
        for node in &nodes[..2] {
            world.submit(*node, service.clone()).unwrap();
        }
        let mut batches = Vec::new();
        for round in 0..30 {
            // The stalls begin before, during and after the placement.
            let owner = nodes[round % 2];
            batches.push((owner, world.submit(owner, batch(6)).unwrap()));
            world.run_for(Duration::from_millis(5 * round as u64));
            world.stall(nodes[0], 5 * SECOND);
            world.run_for(120 * SECOND);
        }
        for (task, starts) in &world.starts {
            assert_eq!(starts.len(), 1, "{task} at {millis} ms: {starts:?}");
        }
        for (owner, job) in batches {
            assert!(all_succeeded(world.job(owner, job).unwrap()));
        }
    }
}

#[test]
fn the_failure_timeout_follows_the_link_and_the_labels() {
    let cases = [
        (Options::new(3), 1, 0..=2),
        (Options::new(3), 40, 10..=17),
        (Options::new(3), 600, 10..=19),
        (Options::new(2), 40, 20..=27),
        (labelled(3, LINK_LABEL, WIRELESS), 1, 10..=17),
        (labelled(3, LINK_LABEL, METERED), 40, 40..=65),
        (labelled(3, FAILURE_TIMEOUT_LABEL, "6"), 40, 4..=7),
        (labelled(3, FAILURE_TIMEOUT_LABEL, "30"), 1, 20..=33),
    ];
    for (options, millis, expected) in cases {
        let (mut world, nodes) = remote(1, options, millis);
        let seconds = seconds_to_death(&mut world, &nodes);
        assert!(expected.contains(&seconds), "{seconds} s, not {expected:?}");
    }
}

#[test]
fn a_false_death_lengthens_the_timeout_of_a_far_link_only() {
    for (millis, expected) in [(1, 0..=2), (40, 20..=33)] {
        let (mut world, nodes) = remote(1, Options::new(3), millis);
        seconds_to_death(&mut world, &nodes);
        world.heal();
        world.run_for(60 * SECOND);
        let seconds = seconds_to_death(&mut world, &nodes);
        assert!(expected.contains(&seconds), "{seconds} s, not {expected:?}");
    }
}

#[test]
fn a_killed_daemon_behind_a_far_link_is_still_found_at_once() {
    let (mut world, nodes) = remote(1, Options::new(3), 40);
    world.kill(nodes[0], true);
    world.run_for(SECOND);
    let state = world.engine(nodes[1]).unwrap().gossip().state(&nodes[0]);
    assert_eq!(state, Some(MemberState::Dead));
}

#[test]
fn a_task_is_placed_over_a_round_trip_that_exceeds_the_probe_timeout() {
    let (mut world, nodes) = remote(1, Options::new(3), 600);
    let job = world.submit(nodes[1], pinned("n0")).unwrap();
    world.run_for(3 * SECOND);
    assert_eq!(starts(&world, job), [1]);
}

#[test]
fn a_metered_node_exchanges_a_tenth_of_the_usual_messages() {
    let messages = |options| {
        let (mut world, nodes) = remote(1, options, 40);
        let count = |world: &World| {
            let counters = world.engine(nodes[0]).unwrap().gossip().counters();
            counters.messages_sent + counters.messages_received
        };
        world.run_for(600 * SECOND);
        let before = count(&world);
        world.run_for(600 * SECOND);
        assert!(world.is_formed());
        count(&world) - before
    };
    let metered = messages(labelled(5, LINK_LABEL, METERED));
    let usual = messages(Options::new(5));
    assert!(10 * metered < usual, "{metered} of {usual}");
}

#[test]
fn nodes_without_a_route_are_neither_hosts_nor_owners_and_are_named() {
    for seed in 0..5 {
        let mut options = Options::new(3);
        options.acquaintances = 32;
        (options.machines[1].nat, options.machines[2].nat) = (true, true);
        let (mut world, nodes) = remote(seed, options, 40);
        let (free, bound) = (
            world.submit(nodes[1], batch(8)).unwrap(),
            world.submit(nodes[1], pinned("n2")).unwrap(),
        );
        world.run_for(2 * SECOND);
        assert_eq!(starts(&world, free), [1; 8], "seed {seed}");
        let job = world.job(nodes[1], bound).unwrap();
        assert_eq!(job.owners, [nodes[1], nodes[0]]);
        let (_, reason) = job.waits.as_ref().unwrap();
        assert!(reason.ends_with("no route from n1 to n2"), "{reason}");
    }
}

#[test]
fn a_metered_node_shares_pings_with_one_neighbour_and_rarely_hears_of_projects_and_versions() {
    let (mut world, nodes) = remote(1, labelled(5, LINK_LABEL, METERED), 40);
    let command = starling_engine::Command::SetProject {
        name: "home".into(),
        weight: Some(2_000),
        quota: starling_placement::Amounts::default(),
    };
    world.command(nodes[1], command);
    let mut service = pinned("n1");
    (service.command[1], service.restart) = ("36000000".into(), Restart::Always);
    service.replaces = world.submit(nodes[1], service.clone()).ok();
    world.run_for(10 * SECOND);
    let update = world.submit(nodes[1], service).unwrap();
    world.run_for(600 * SECOND);
    assert!(world.job(nodes[1], update).unwrap().update.complete);
    let (metered, (tap, frames)) = (nodes[0], std::sync::mpsc::channel());
    world.loses = Some(Box::new(move |from, to, _| {
        if from == metered || to == metered {
            tap.send(()).unwrap();
        }
        false
    }));
    world.run_for(600 * SECOND);
    assert!(world.is_formed());
    // Each minute has three pings with their acks, and an exchange of four or five frames.
    let count = frames.try_iter().count();
    assert!(count <= 140, "{count} frames in ten minutes");
}

#[test]
fn the_neighbours_of_a_metered_node_are_still_found_dead_within_seconds() {
    for lost in 0..5 {
        let (mut world, mut nodes) = remote(1, labelled(5, LINK_LABEL, METERED), 40);
        // Any node but the lost one and the metered one observes.
        nodes.rotate_left(lost);
        nodes[1..].sort_by_key(|node| starling_gossip::is_metered(&world.machines[node].fixed));
        let seconds = seconds_to_death(&mut world, &nodes);
        let expected = if lost == 0 { 40..=65 } else { 0..=3 };
        assert!(expected.contains(&seconds), "n{lost} after {seconds} s");
    }
}

#[test]
fn a_large_cluster_stops_measuring_a_far_link_when_its_task_has_finished() {
    let pings = |millis| {
        let mut options = Options::new(16);
        options.config.gossip.link_limit = 12;
        options.config.gossip.ring_links = 4;
        let mut world = World::new(1, options);
        world.network.latency = Latency::Fixed(Duration::from_millis(millis));
        world.run_for(60 * SECOND);
        let sent = |world: &World| -> u64 {
            let engines = world.nodes().into_iter().filter_map(|it| world.engine(it));
            engines.map(|it| it.gossip().counters().messages_sent).sum()
        };
        let before = sent(&world);
        for node in world.nodes() {
            world.submit(node, batch(4)).unwrap();
        }
        world.run_for(60 * SECOND);
        sent(&world) - before
    };
    let (near, far) = (pings(1), pings(10));
    assert!(far < near * 5 / 4, "{far} messages, but {near} on a LAN");
}
