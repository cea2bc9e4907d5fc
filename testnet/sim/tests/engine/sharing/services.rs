//! Affinity, services on each node, disruption budgets and rebalancing.

use starling_wire::Update;
use starling_wire::update::Order;

use super::*;

/// The number of a job's processes on each node.
fn per_node(world: &World, job: JobId) -> Vec<usize> {
    let hosts = hosts(world, job);
    world
        .nodes()
        .iter()
        .map(|node| hosts.iter().filter(|host| *host == node).count())
        .collect()
}

fn drain(world: &mut World, node: NodeId, deadline: Duration) {
    world.command(
        node,
        Command::Drain {
            on: true,
            deadline: Some(deadline),
        },
    );
}

#[test]
fn near_and_apart_hold_in_both_directions() {
    for seed in 0..3 {
        let (mut world, nodes) = cluster(seed, 12, 0);
        let db = start(
            &mut world,
            nodes[0],
            with(service("home/db", 1, 100), |it| {
                it.apart = vec!["lab/noisy".into()]
            }),
        );
        let home = hosts(&world, db)[0];
        let web = start(
            &mut world,
            nodes[1],
            with(service("home/web", 3, 100), |it| {
                it.near = vec!["db".into()]
            }),
        );
        assert_eq!(hosts(&world, web), [home; 3]);
        let noisy = world
            .submit(nodes[2], batch("lab/noisy", 99, 1_000, HOUR))
            .unwrap();
        world.run_for(30 * SECOND);
        assert!(hosts(&world, noisy).len() == 44 && !hosts(&world, noisy).contains(&home));
    }
}

#[test]
fn replicas_are_spread_over_a_label_also_by_preemption() {
    let (mut world, nodes) = cluster(0, 6, 0);
    let per_rack = |world: &World, job| {
        let rack = |node: &NodeId| world.machines[node].fixed.labels["rack"].clone();
        ["0", "1", "2"].map(|name| {
            hosts(world, job)
                .iter()
                .filter(|node| rack(node) == name)
                .count()
        })
    };
    let spread = |name| with(service(name, 6, 500), |it| it.spread = Some("rack".into()));
    let first = start(&mut world, nodes[0], spread("first"));
    world
        .submit(nodes[0], batch("filler", 99, 500, HOUR))
        .unwrap();
    world.run_for(5 * SECOND);
    let second = start(&mut world, nodes[0], spread("second"));
    assert_eq!(
        [first, second].map(|job| per_rack(&world, job)),
        [[2; 3]; 2]
    );
}

#[test]
fn a_service_on_each_node_follows_joins_losses_drains_and_updates() {
    for seed in 0..3 {
        let (mut world, nodes) = cluster(seed, 4, 0);
        world.lose(nodes[3]);
        world.run_for(5 * SECOND);
        let spec = with(service("agent", 1, 100), |it| it.each_node = true);
        let old = world.submit(nodes[0], spec.clone()).unwrap();
        let expect = |world: &mut World, job, counts: [usize; 4]| {
            world.run_for(20 * SECOND);
            assert_eq!(per_node(world, job), counts);
            assert_eq!(
                world.job(nodes[0], job).unwrap().wanted() as usize,
                counts.iter().sum::<usize>()
            );
        };
        expect(&mut world, old, [1, 1, 1, 0]);
        world
            .submit(nodes[1], batch("filler", 99, 3_950, HOUR))
            .unwrap();
        world.boot(nodes[3]);
        expect(&mut world, old, [1, 1, 1, 1]);
        world.unplug(nodes[2]);
        expect(&mut world, old, [1, 1, 0, 1]);
        assert_eq!(
            crate::common::starts(&world, old),
            [1; 4],
            "no replica was restarted"
        );
        let new = world
            .submit(
                nodes[0],
                JobSpec {
                    replaces: Some(old),
                    ..spec
                },
            )
            .unwrap();
        world.boot(nodes[2]);
        world.run_for(60 * SECOND);
        expect(&mut world, new, [1, 1, 1, 1]);
        drain(&mut world, nodes[1], SECOND);
        expect(&mut world, new, [1, 0, 1, 1]);
    }
}

#[test]
fn a_drain_stays_within_the_budget_until_its_deadline() {
    for budget in 0..3 {
        let (mut world, nodes) = cluster(0, 4, 0);
        let mut spec = with(service("web", 8, 100), |it| {
            it.max_unavailable = Some(budget)
        });
        spec.update = Some(Box::new(Update {
            order: Order::StopFirst,
            at_once: 8,
            ..Update::default()
        }));
        let web = start(&mut world, nodes[0], spec);
        world.run_for(SECOND);
        for node in &nodes[2..] {
            drain(&mut world, *node, 100 * SECOND);
        }
        assert!(
            !world.run_until(99 * SECOND, |world| hosts(world, web).len()
                < 8 - budget as usize)
        );
        let left = |world: &World| per_node(world, web)[2..].iter().sum::<usize>();
        assert_eq!(left(&world), if budget == 0 { 4 } else { 0 });
        world.run_for(10 * SECOND);
        assert_eq!((left(&world), hosts(&world, web).len()), (0, 8));
    }
}

#[test]
fn a_replica_without_a_destination_stops_early_only_within_an_explicit_budget() {
    for (budget, running) in [(None, 3), (Some(0), 3), (Some(1), 2)] {
        let (mut world, nodes) = cluster(0, 3, 0);
        let spec = with(service("web", 3, 3_000), |it| it.max_unavailable = budget);
        let web = start(&mut world, nodes[0], spec);
        world.run_for(SECOND);
        for node in &nodes[1..] {
            drain(&mut world, *node, HOUR);
        }
        world.run_for(60 * SECOND);
        assert_eq!(hosts(&world, web).len(), running, "{budget:?}");
    }
}

#[test]
fn a_replica_leaves_a_draining_node_without_a_gap_in_a_full_cluster() {
    let (mut world, nodes) = cluster(0, 2, 0);
    let web = start(&mut world, nodes[0], service("web", 1, 1_000));
    start(&mut world, nodes[0], batch("filler", 7, 1_000, HOUR));
    let host = hosts(&world, web)[0];
    drain(&mut world, host, HOUR);
    assert!(!world.run_until(30 * SECOND, |world| hosts(world, web).is_empty()));
    assert!(!hosts(&world, web).contains(&host));
}

/// Six replicas that all started on the first of three nodes.
fn crowded(seed: u64, change: impl FnOnce(&mut JobSpec)) -> (World, Vec<NodeId>, JobId) {
    let (mut world, nodes) = cluster(seed, 3, 0);
    nodes[1..].iter().for_each(|node| world.kill(*node, true));
    world.run_for(5 * SECOND);
    let mut spec = service("web", 6, 100);
    change(&mut spec);
    let web = start(&mut world, nodes[0], spec);
    nodes[1..].iter().for_each(|node| world.boot(*node));
    world.run_for(5 * SECOND);
    (world, nodes, web)
}

#[test]
fn replicas_return_to_their_spread_slowly_and_without_a_gap() {
    for seed in 0..3 {
        let (mut world, nodes, web) = crowded(seed, |_| {});
        let has_gap = |world: &World| hosts(world, web).len() < 6;
        assert!(!world.run_until(55 * SECOND, has_gap));
        assert_eq!(per_node(&world, web)[0], 5);
        assert!(!world.run_until(600 * SECOND, has_gap));
        assert_eq!(per_node(&world, web), [2; 3]);
        assert_eq!(
            world
                .engine(nodes[0])
                .unwrap()
                .sharing_counters()
                .rebalanced,
            4
        );
    }
}

#[test]
fn a_requested_rebalancing_moves_at_once_but_never_with_volumes() {
    let (mut world, nodes, web) = crowded(0, |_| {});
    assert_eq!(world.engine(nodes[0]).unwrap().imbalance(web).moves, 4);
    world.command(nodes[0], Command::Rebalance(web));
    assert!(!world.run_until(10 * SECOND, |world| hosts(world, web).len() < 6));
    assert_eq!(per_node(&world, web), [2; 3]);
    assert_eq!(
        world.engine(nodes[0]).unwrap().imbalance(web),
        Default::default()
    );

    let (mut world, nodes, db) = crowded(0, |spec| spec.volumes = vec!["data".into()]);
    world.command(nodes[0], Command::Rebalance(db));
    world.run_for(120 * SECOND);
    assert_eq!(crate::common::starts(&world, db), [1; 6]);
    assert_eq!(
        world.engine(nodes[0]).unwrap().imbalance(db).obstacle,
        Some("its replicas use volumes")
    );
}

#[test]
fn an_update_at_a_full_quota_keeps_its_allowance_from_a_waiting_service() {
    for (count, rival_owner) in [(1, 0), (1, 1), (2, 0), (2, 1)] {
        let (mut world, nodes) = cluster(0, 3, 0);
        set_project(
            &mut world,
            nodes[0],
            "lab",
            None,
            Some(400 * u64::from(count)),
        );
        world.run_for(10 * SECOND);
        let mut spec = service("lab/web", count, 400);
        let old = start(&mut world, nodes[0], spec.clone());
        let rival = world
            .submit(nodes[rival_owner], service("lab/rival", 1, 400))
            .unwrap();
        world.run_for(10 * SECOND);
        spec.replaces = Some(old);
        let new = world.submit(nodes[0], spec).unwrap();
        await_running(&mut world, new, count as usize, 120 * SECOND);
        assert!(hosts(&world, old).is_empty() && crate::common::starts(&world, rival).is_empty());
    }
}
