//! Services that have no tasks while they are idle.

use starling_engine::sizing::SizingCommand;
use starling_sim::load::Program;
use starling_wire::{After, Condition};

use super::*;

#[test]
fn an_idle_service_sleeps_and_a_request_wakes_it() {
    let mut with_target = p95();
    with_target.sleep_after_ms = sleeping().sleep_after_ms;
    for sizing in [sleeping(), with_target] {
        let (mut world, nodes) = cluster(4, 1);
        let job = serve(&mut world, nodes[1], sizing, 0.1);
        world.run_for(5 * MINUTE);
        for round in 1..=2 {
            world.request("web");
            run_at(&mut world, 0.0, 235 * SECOND);
            assert_eq!(
                (count(&world), events(&world, EventKind::JobAwake)),
                (1, round - 1)
            );
            world.run_for(45 * SECOND);
            assert_eq!(
                (count(&world), events(&world, EventKind::JobAsleep)),
                (0, round)
            );
            let mut owners = acting(&world, job).owners.iter();
            assert!(owners.all(|node| world.job(*node, job).unwrap().is_asleep()));
            assert!(
                nodes
                    .iter()
                    .all(|node| world.engine(*node).unwrap().reserved().cpu == 0)
            );
        }
        assert!(
            world
                .load("web")
                .minutes
                .iter()
                .all(|minute| minute.failed == 0)
        );
    }
}

#[test]
fn a_service_wakes_after_its_owner_is_lost_and_all_others_have_restarted() {
    let (mut world, nodes) = cluster(4, 1);
    let job = serve(&mut world, nodes[1], sleeping(), 0.0);
    world.run_for(2 * MINUTE);
    world.lose(acting(&world, job).actor);
    for node in [nodes[0], nodes[2], nodes[3]] {
        world.kill(node, true);
        world.boot(node);
    }
    world.run_for(2 * MINUTE);
    assert_eq!(world.load("web").starts, 1);
    assert_eq!(count(&world), 0);
    world.request("web");
    assert!(world.run_until(3 * SECOND, |world| count(world) == 1));
}

#[test]
fn a_service_that_fell_asleep_without_its_first_owner_is_not_woken_by_its_return() {
    for (host, delay) in (0..4).flat_map(|host| [1, 4, 30, 300].map(|it| (host, it))) {
        let (mut world, nodes) = cluster(4, 1);
        let mut spec = job_for(&mut world, "web", Workload::requests(APP, 0.0), sleeping());
        spec.constraints.push(on(&format!("n{host}")));
        let owner = nodes[1 + usize::from(host == 1)];
        world.submit(owner, spec).unwrap();
        world.run_for(6 * MINUTE);
        world.request("web");
        assert!(world.run_until(MINUTE, |world| count(world) == 1));
        world.run_for(5 * SECOND);
        world.kill(owner, false);
        assert!(world.run_until(8 * MINUTE, |world| count(world) == 0));
        world.run_for(delay * SECOND);
        world.boot(owner);
        world.run_for(MINUTE);
        assert_eq!(world.load("web").starts, 2, "n{host}, after {delay} s");
    }
}

#[test]
fn a_job_wakes_the_service_that_it_waits_for() {
    let (mut world, nodes) = cluster(5, 1);
    serve(&mut world, nodes[1], sleeping(), 0.0);
    assert!(world.run_until(2 * MINUTE, |world| count(world) == 0));
    world.run_for(10 * SECOND);
    let workload = Workload::compute(Program::linear(1.0, 1.0));
    let mut spec = job_for(&mut world, "backup", workload, Sizing::default());
    spec.after.push(After {
        name: "web".into(),
        condition: Condition::Healthy,
    });
    world.submit(nodes[4], spec).unwrap();
    assert!(world.run_until(MINUTE, |world| world.load("backup").starts == 1));
    assert_eq!(count(&world), 1);
}

#[test]
fn a_service_that_computes_stays_awake() {
    let (mut world, nodes) = cluster(3, 0);
    let workload = Workload::compute(Program::linear(0.2, f64::INFINITY));
    let mut spec = job_for(&mut world, "web", workload, sleeping());
    spec.expose = vec![80];
    world.submit(nodes[1], spec).unwrap();
    world.run_for(10 * MINUTE);
    assert_eq!(count(&world), 1);
    world.set_workload(
        "web",
        Workload::compute(Program::linear(0.01, f64::INFINITY)),
    );
    assert!(world.run_until(6 * MINUTE, |world| count(world) == 0));
}

#[test]
fn nothing_sleeps_while_an_ingress_is_silent() {
    let (mut world, nodes) = cluster(4, 2);
    serve(&mut world, nodes[2], sleeping(), 0.0);
    let host = world.load("web").sizes[0].1;
    let silent = nodes[usize::from(host == nodes[0])];
    world.silence(silent, true);
    world.run_for(10 * MINUTE);
    assert_eq!(count(&world), 1);
    world.silence(silent, false);
    assert!(world.run_until(5 * MINUTE, |world| count(world) == 0));
}

/// Each periodic copy of the job from a standby owner restarted the idle time.
#[test]
fn a_service_sleeps_after_a_node_has_restarted() {
    let (mut world, nodes) = cluster(4, 1);
    serve(&mut world, nodes[1], sleeping(), 0.0);
    for node in nodes {
        world.kill(node, false);
        world.run_for(5 * SECOND);
        world.boot(node);
        world.run_for(5 * SECOND);
    }
    assert!(world.run_until(6 * MINUTE, |world| count(world) == 0));
}

/// The host repeated its last reading with each audit, and the owner took that for idleness.
#[test]
fn nothing_sleeps_while_a_host_is_silent() {
    let (mut world, nodes) = cluster(3, 1);
    let mut spec = job_for(&mut world, "web", Workload::requests(APP, 0.0), sleeping());
    spec.constraints.push(on("n2"));
    world.submit(nodes[1], spec).unwrap();
    world.run_for(MINUTE);
    world.silence(nodes[2], true);
    world.run_for(10 * MINUTE);
    assert_eq!(count(&world), 1);
}

#[test]
fn a_service_that_is_scaled_to_zero_is_not_woken_and_returns_with_its_range() {
    let mut with_target = p95();
    with_target.sleep_after_ms = sleeping().sleep_after_ms;
    for sizing in [sleeping(), p95(), with_target] {
        let (mut world, nodes) = cluster(4, 1);
        let job = serve(&mut world, nodes[1], sizing, 0.1);
        command(&mut world, job, Command::Scale { job, count: 0 });
        world.run_for(10 * SECOND);
        command(&mut world, job, Command::Sizing(SizingCommand::Wake(job)));
        world.run_for(2 * MINUTE);
        assert_eq!((count(&world), events(&world, EventKind::JobAwake)), (0, 0));
        assert!(acting(&world, job).is_scaled_to_zero());
        command(&mut world, job, Command::Scale { job, count: 1 });
        assert!(world.run_until(10 * SECOND, |world| count(world) == 1));
    }
}
