//! Targets during failovers, partitions and missing reports.

use starling_sim::load::Program;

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
        assert_eq!(explain(&world, job).matches("does not report").count(), 1);
        world.silence(silent, false);
        world.run_for(5 * MINUTE);
        assert_eq!(count(&world), 1, "{}", explain(&world, job));
    }
}

#[test]
fn a_restarted_host_keeps_the_sizes_of_its_tasks() {
    let (mut world, nodes) = cluster(3, 1);
    let job = serve(&mut world, nodes[1], p95(), 9.0);
    // Sizes are saved lazily.
    nodes.iter().for_each(|node| world.silence(*node, true));
    world.run_for(10 * SECOND);
    let (task, host, size) = world.load("web").sizes[0];
    assert_ne!(size.cpu, 1_000);
    world.kill(host, false);
    world.boot(host);
    world.run_for(SECOND);
    let mut held = world.engine(host).unwrap().held();
    assert_eq!(held.find(|it| it.task == task).unwrap().reserves, size);
    drop(held);
    nodes.iter().for_each(|node| world.silence(*node, false));
    world.run_for(2 * MINUTE);
    assert_met(&world, job, 2);
}

#[test]
fn a_service_without_reports_is_unmeasured() {
    let (mut world, nodes) = cluster(3, 1);
    let job = serve(&mut world, nodes[1], p95(), 9.0);
    nodes.iter().for_each(|node| world.silence(*node, true));
    world.run_for(2 * MINUTE);
    let TargetStatus {
        state, shortfall, ..
    } = status(&world, job);
    assert_eq!(
        (state, shortfall),
        (TargetState::Unmeasured, Some(Shortfall::NoReports))
    );
}

#[test]
fn a_crash_that_loses_a_reduction_does_not_overcommit_the_host() {
    let (mut world, nodes) = cluster(5, 1);
    let mut sizing = p95();
    (sizing.count, sizing.cpu) = (None, range(100, 4_000));
    let mut web = job_for(&mut world, "web", Workload::requests(APP, 32.0), sizing);
    let workload = Workload::compute(Program::linear(1.0, 1e6));
    let mut batch = job_for(&mut world, "batch", workload, Sizing::default());
    (web.constraints, batch.constraints, batch.need.cpu) = (vec![on("n4")], vec![on("n4")], 10);
    // With a lower priority it could borrow the CPU.
    batch.sharing.priority = Some(starling_placement::Priority::Service);
    for spec in [web, batch] {
        world.submit(nodes[0], spec).unwrap();
        world.run_for(MINUTE);
    }
    assert_eq!((millicores(&world), world.load("batch").starts), (4_000, 0));
    world.change_workload("web", |workload| workload.rate = 2.0);
    assert!(world.run_until(5 * MINUTE, |world| world.load("batch").starts == 1));
    world.kill(nodes[4], false);
    world.boot(nodes[4]);
    assert_eq!(millicores(&world), 3_990);
    world.run_for(MINUTE);
}

/// The other replicas took the quota of one that waited for its replacement, which then could not start.
#[test]
fn a_drained_replica_keeps_its_part_of_the_quota() {
    for drained in 0..3 {
        let (mut world, nodes) = cluster(4, 1);
        set_quota(&mut world, nodes[0], 2_500);
        let mut sizing = p95();
        (sizing.count, sizing.cpu) = (range(3, 3), range(100, 2_000));
        let job = serve(&mut world, nodes[1], sizing, 2.0);
        run_at(&mut world, 40.0, MINUTE);
        let ((_, host, _), on, deadline) = (world.load("web").sizes[drained], true, Some(MINUTE));
        world.command(host, Command::Drain { on, deadline });
        assert!(
            !world.run_until(2 * MINUTE, |world| count(world) < 3),
            "{}",
            explain(&world, job)
        );
        assert!(
            world
                .load("web")
                .sizes
                .iter()
                .all(|(_, node, _)| *node != host)
        );
    }
}
