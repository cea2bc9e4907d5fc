//! Sets of services, such as the replicas of a StatefulSet.

use std::collections::BTreeSet;

use starling_sorted::SortedSet;
use starling_wire::update::Order;
use starling_wire::{Readiness, SetMember, Update};

use super::*;

/// The time that a member takes to become ready.
const START: Duration = Duration::from_secs(4);

fn members(version: &str) -> Vec<JobSpec> {
    let member = |ordinal| {
        let mut spec = JobSpec {
            name: format!("db-{ordinal}"),
            ..web(version)
        };
        spec.sharing.set = Some(SetMember {
            name: "db".into(),
            ordinal,
        });
        spec.update = Some(Box::new(Update {
            order: Order::StopFirst,
            within_ms: 20_000,
            ..Update::default()
        }));
        spec.ready = Some(Box::new(Readiness {
            command: vec![
                if version == "bad" { "never" } else { "sim" }.into(),
                START.as_millis().to_string(),
            ],
            interval_ms: 500,
            timeout_ms: 500,
            ..Readiness::default()
        }));
        spec
    };
    (0..3).map(member).collect()
}

/// The name, version and node of each task that its host considers ready.
fn serving(world: &World) -> SortedSet<(String, String, NodeId)> {
    let of_machine = world.machines.iter().flat_map(|machine| {
        let held = world
            .engine(machine.node)
            .into_iter()
            .flat_map(|it| it.held());
        let ready = held.filter(|it| it.ready && it.ended.is_none());
        let tasks = ready
            .filter_map(|it| machine.tasks.get(&it.task))
            .filter(|it| it.ended.is_none() && it.spec.sharing.set.is_some());
        tasks.map(|it| {
            (
                it.spec.name.clone(),
                it.spec.env["VERSION"].clone(),
                machine.node,
            )
        })
    });
    of_machine.collect()
}

fn started(seed: u64, size: usize) -> (World, Vec<NodeId>) {
    let (mut world, nodes) = cluster(seed, size);
    apply(&mut world, nodes[0], &members("1"));
    world.run_for(20 * SECOND);
    assert_eq!(serving(&world).len(), 3, "seed {seed}");
    (world, nodes)
}

/// Runs for a while. Returns the lowest number of serving members, and their names in the order in which they stopped.
fn watch(world: &mut World, seconds: u32) -> (usize, Vec<String>) {
    let (mut least, mut order) = (usize::MAX, Vec::new());
    for _ in 0..seconds * 5 {
        let names: BTreeSet<String> = serving(world).into_iter().map(|it| it.0).collect();
        least = least.min(names.len());
        let down = (0..3)
            .map(|it| format!("db-{it}"))
            .filter(|it| !names.contains(it) && !order.contains(it));
        order.extend(down.collect::<Vec<_>>());
        world.run_for(SECOND / 5);
    }
    (least, order)
}

#[test]
fn members_are_spread_although_one_node_has_the_most_room() {
    for seed in 0..12 {
        let (mut world, nodes) = cluster(seed, 3 + seed as usize % 3);
        let mut other = JobSpec {
            name: "other".into(),
            count: 2,
            ..web("1")
        };
        other.need.cpu = 1_000;
        apply(&mut world, nodes[0], &[other]);
        apply(&mut world, nodes[1], &members("1"));
        world.run_for(20 * SECOND);
        let hosts: SortedSet<NodeId> = serving(&world).into_iter().map(|it| it.2).collect();
        assert_eq!(hosts.len(), 3, "seed {seed}");
    }
}

#[test]
fn members_are_updated_one_at_a_time_from_the_highest() {
    for seed in 0..8 {
        let (mut world, nodes) = started(seed, 3 + seed as usize % 4);
        apply(&mut world, nodes[1], &members("2"));
        assert_eq!(
            watch(&mut world, 90),
            (2, ["db-2", "db-1", "db-0"].map(String::from).into()),
            "seed {seed}"
        );
        assert_eq!(versions(&world), ["2"; 3], "seed {seed}");
        let hosts: SortedSet<NodeId> = serving(&world).into_iter().map(|it| it.2).collect();
        assert_eq!(hosts.len(), 3, "seed {seed}");
    }
}

#[test]
fn a_failed_update_of_one_member_spares_the_others() {
    for seed in 0..6 {
        let (mut world, nodes) = started(seed, 4);
        apply(&mut world, nodes[1], &members("bad"));
        assert_eq!(
            watch(&mut world, 120),
            (2, vec!["db-2".to_owned()]),
            "seed {seed}"
        );
        assert_eq!(versions(&world), ["1"; 3], "seed {seed}");
    }
}

#[test]
fn the_drains_of_two_nodes_take_one_member_down_at_a_time() {
    for seed in 0..8 {
        let (mut world, _) = started(seed, 5);
        let drained: Vec<NodeId> = serving(&world).into_iter().map(|it| it.2).take(2).collect();
        for node in &drained {
            world.command(
                *node,
                Command::Drain {
                    on: true,
                    deadline: Some(300 * SECOND),
                },
            );
        }
        assert!(watch(&mut world, 90).0 >= 2, "seed {seed}");
        let hosts: SortedSet<NodeId> = serving(&world).into_iter().map(|it| it.2).collect();
        assert!(
            hosts.len() == 3 && drained.iter().all(|it| !hosts.contains(it)),
            "seed {seed}"
        );
    }
}
