//! Targets during failovers, partitions and missing reports.

use super::*;

#[test]
fn a_new_owner_keeps_the_capacity_and_then_adapts_it() {
    let (mut world, nodes) = cluster(5, 2);
    let job = serve(&mut world, nodes[4], p95(), 40.0);
    let (tasks, cpu) = (count(&world), millicores(&world));
    world.kill(acting(&world, job).actor, false);
    world.change_workload("web", |workload| workload.rate = 2.0);
    let has_shrunk = world.run_until(55 * SECOND, |world| {
        count(world) < tasks || millicores(world) < cpu
    });
    assert!(!has_shrunk, "{}", explain(&world, job));
    world.boot(nodes[4]);
    world.run_for(5 * MINUTE);
    assert_eq!(count(&world), 1, "{}", explain(&world, job));
}

#[test]
fn a_new_owner_grows_a_service_at_once() {
    let (mut world, nodes) = cluster(5, 2);
    let job = serve(&mut world, nodes[4], p95(), 10.0);
    world.unplug(acting(&world, job).actor);
    run_at(&mut world, 40.0, 45 * SECOND);
    assert!(millicores(&world) > 4_500, "{}", explain(&world, job));
    world.run_for(3 * MINUTE);
    assert_met(&world, job, 2);
}

#[test]
fn the_minority_side_of_a_partition_only_grows() {
    let (mut world, nodes) = cluster(3, 1);
    let mut sizing = p95();
    (sizing.count, sizing.cpu) = (range(1, 4), None);
    let job = serve(&mut world, nodes[0], sizing, 2.0);
    let local = |world: &World| {
        world
            .load("web")
            .sizes
            .iter()
            .filter(|(_, node, _)| *node == nodes[0])
            .count()
    };
    world.cut(&nodes[..1], &nodes[1..]);
    run_at(&mut world, 20.0, 3 * MINUTE);
    let grown = local(&world);
    assert!(grown >= 3, "{grown} tasks");
    world.change_workload("web", |workload| workload.rate = 1.0);
    assert!(!world.run_until(5 * MINUTE, |world| local(world) < grown));

    world.heal();
    assert!(
        !world.run_until(45 * SECOND, |world| count(world) < grown),
        "{}",
        explain(&world, job)
    );
    world.run_for(5 * MINUTE);
    assert_eq!(count(&world), 1, "{}", explain(&world, job));
    assert_met(&world, job, 5);
}

#[test]
fn nothing_shrinks_while_an_ingress_or_a_host_is_silent() {
    for is_ingress in [true, false] {
        let (mut world, nodes) = cluster(4, 2);
        let job = serve(&mut world, nodes[2], p95(), 50.0);
        let mut hosts = world.load("web").sizes.into_iter().map(|(_, node, _)| node);
        let silent = if is_ingress {
            nodes[1]
        } else {
            hosts.find(|node| !nodes[..2].contains(node)).unwrap()
        };
        world.silence(silent, true);
        world.run_for(10 * SECOND);
        let (tasks, cpu) = (count(&world), millicores(&world));
        run_at(&mut world, 1.0, 5 * MINUTE);
        assert!(
            count(&world) >= tasks && millicores(&world) >= cpu,
            "{}",
            explain(&world, job)
        );
        assert_eq!(status(&world, job).shortfall, Some(Shortfall::NoReports));
        world.silence(silent, false);
        world.run_for(5 * MINUTE);
        assert_eq!(count(&world), 1, "{}", explain(&world, job));
    }
}

#[test]
fn a_restarted_host_keeps_the_sizes_of_its_tasks() {
    let (mut world, nodes) = cluster(3, 1);
    let job = serve(&mut world, nodes[1], p95(), 9.0);
    let (task, host, size) = world.load("web").sizes[0];
    assert_ne!(size.cpu, 1_000);
    world.kill(host, false);
    world.boot(host);
    world.run_for(SECOND);
    let mut held = world.engine(host).unwrap().held();
    assert_eq!(held.find(|it| it.task == task).unwrap().reserves, size);
    drop(held);
    world.run_for(2 * MINUTE);
    assert_met(&world, job, 2);
}
