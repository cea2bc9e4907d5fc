//! Services with a `p95` or `rate` target, and right-sizing.

use starling_engine::sizing::SizingCommand;
use starling_sim::load::{Kind, Program};
use starling_wire::sizing::{AUTO_CPU, AUTO_MEMORY};

use super::*;

/// An ordinary service that reserves CPU on one node.
fn occupy(world: &mut World, node: NodeId, cpu: u32) {
    let name = world.machines[&node].fixed.name.clone();
    let mut spec = Workload::compute(Program::linear(1.0, f64::INFINITY)).spec(&name, SECOND);
    (spec.command, spec.need.cpu) = (vec!["sim".into(), "4000000000".into(), "0".into()], cpu);
    spec.constraints.push(on(&name));
    world.submit(node, spec).unwrap();
    world.run_for(2 * SECOND);
}

#[test]
fn a_service_grows_in_place_then_adds_tasks_and_gives_both_back() {
    let (mut world, nodes) = cluster(4, 1);
    let job = serve(&mut world, nodes[1], p95(), 2.0);
    let small = millicores(&world);
    run_at(&mut world, 5.0, 3 * MINUTE);
    assert!(
        millicores(&world) > small && world.load("web").starts == 1,
        "{}",
        explain(&world, job)
    );
    assert_met(&world, job, 2);

    // The load is 5 cores. The step raises the margin to about twice its square root.
    run_at(&mut world, 50.0, 4 * MINUTE);
    assert!(
        count(&world) >= 3 && millicores(&world) <= 11_000,
        "{}",
        explain(&world, job)
    );
    assert_met(&world, job, 3);

    run_at(&mut world, 2.0, 6 * MINUTE);
    assert!(
        count(&world) == 1 && millicores(&world) < 1_800,
        "{}",
        explain(&world, job)
    );
    assert_met(&world, job, 5);
    assert_eq!(events(&world, EventKind::TargetMissed), 0);
}

#[test]
fn the_count_settles_under_constant_load() {
    for (cpu, rate) in [
        (range(100, 2_000), 28.0),
        (range(100, 2_000), 42.0),
        (None, 25.0),
    ] {
        let (mut world, nodes) = cluster(3, 1);
        let mut sizing = p95();
        sizing.cpu = cpu;
        let job = serve(&mut world, nodes[1], sizing, rate);
        world.run_for(10 * MINUTE);
        let before = events(&world, EventKind::JobScaled);
        world.run_for(30 * MINUTE);
        assert!(
            events(&world, EventKind::JobScaled) - before <= 4,
            "{}",
            explain(&world, job)
        );
        assert_met(&world, job, 30);
    }
}

#[test]
fn tasks_of_a_fixed_size_scale_by_count() {
    let (mut world, nodes) = cluster(3, 2);
    let mut sizing = p95();
    sizing.cpu = None;
    let job = serve(&mut world, nodes[1], sizing, 30.0);
    assert!((4..=7).contains(&count(&world)), "{}", explain(&world, job));
    assert!(sizes(&world, "web").iter().all(|cpu| *cpu == 1_000));
    assert_met(&world, job, 2);
    run_at(&mut world, 3.0, 5 * MINUTE);
    assert!(count(&world) <= 2, "{}", explain(&world, job));
}

/// A service that should complete 350 units a second. A task completes at most 100.
fn worker(world: &mut World) -> JobSpec {
    let (mut program, mut sizing) = (Program::linear(1.0, f64::INFINITY), p95());
    program.unit = 0.01;
    (sizing.target, sizing.pipe) = (Some(PerformanceTarget::Rate(350_000)), true);
    job_for(world, "web", Workload::compute(program), sizing)
}

#[test]
fn the_versions_of_a_service_with_a_rate_do_not_grow_during_an_update() {
    let (mut world, nodes) = cluster(5, 0);
    let mut spec = worker(&mut world);
    let old = world.submit(nodes[0], spec.clone()).unwrap();
    world.run_for(5 * MINUTE);
    let tasks = acting(&world, old).wanted();
    spec.replaces = Some(old);
    let new = world.submit(acting(&world, old).actor, spec).unwrap();
    let has_grown = |world: &World| acting(world, new).wanted() > tasks;
    assert!(
        !world.run_until(4 * MINUTE, has_grown),
        "{tasks}: {}",
        explain(&world, new)
    );
    assert!(!acting(&world, new).is_updating());
    assert_eq!(status(&world, new).state, TargetState::Met);
}

#[test]
fn a_rate_is_reached_with_tasks_that_use_one_core_each() {
    let (mut world, nodes) = cluster(3, 0);
    let spec = worker(&mut world);
    let job = world.submit(nodes[0], spec).unwrap();
    world.run_for(5 * MINUTE);
    let before = world.load("web").used;
    world.run_for(100 * SECOND);
    // A core completes 100 units a second.
    let rate = world.load("web").used - before;
    assert!(
        rate >= 349.0 && millicores(&world) <= 5_000,
        "{rate}: {}",
        explain(&world, job)
    );
    assert_eq!(status(&world, job).state, TargetState::Met);
}

#[test]
fn capacity_that_does_not_help_with_a_slow_database_is_given_back() {
    let (mut world, nodes) = cluster(5, 1);
    let job = serve(&mut world, nodes[1], p95(), 20.0);
    let usual = millicores(&world);
    let set_wait = |world: &mut World, wait| {
        world.change_workload("web", |workload| match &mut workload.kind {
            Kind::Requests(app) => app.wait = wait,
            _ => unreachable!(),
        });
    };
    set_wait(&mut world, 0.8);
    let doubles = world.run_until(10 * MINUTE, |world| millicores(world) > 2 * usual + 1_000);
    assert!(
        !doubles && millicores(&world) < usual * 3 / 2,
        "{usual}: {}",
        explain(&world, job)
    );
    assert_eq!(shortfall(&world, job), Some(Shortfall::NotCpuBound));
    assert_eq!(events(&world, EventKind::TargetMissed), 1);

    set_wait(&mut world, 0.0);
    world.run_for(3 * MINUTE);
    assert_met(&world, job, 2);
    assert_eq!(
        (shortfall(&world, job), events(&world, EventKind::TargetMet)),
        (None, 1)
    );
}

#[test]
fn a_missed_target_names_the_limit() {
    for (nodes, most) in [(3, 2), (1, 8)] {
        let (mut world, nodes) = cluster(nodes, 1);
        let mut sizing = p95();
        sizing.count = range(1, most);
        let job = serve(&mut world, nodes[0], sizing, 50.0);
        let is_named = match shortfall(&world, job) {
            Some(Shortfall::CountLimit) => most == 2,
            Some(Shortfall::NoCapacity(cpu)) => most == 8 && cpu >= 1_000,
            _ => false,
        };
        assert!(
            is_named && millicores(&world) == 4_000,
            "{}",
            explain(&world, job)
        );
        assert_eq!(events(&world, EventKind::TargetMissed), 1);
        run_at(&mut world, 10.0, 3 * MINUTE);
        assert_eq!(shortfall(&world, job), None);
    }
}

#[test]
fn a_pinned_count_wins_until_it_is_released() {
    let (mut world, nodes) = cluster(4, 1);
    let job = serve(&mut world, nodes[1], p95(), 2.0);
    command(&mut world, job, Command::Scale { job, count: 2 });
    for rate in [2.0, 50.0] {
        run_at(&mut world, rate, 3 * MINUTE);
        assert_eq!(count(&world), 2, "{}", explain(&world, job));
    }
    assert_eq!(shortfall(&world, job), Some(Shortfall::CountLimit));
    command(&mut world, job, Command::Sizing(SizingCommand::Unpin(job)));
    world.run_for(3 * MINUTE);
    assert_met(&world, job, 2);
}

#[test]
fn a_changed_range_restarts_nothing() {
    let (mut world, nodes) = cluster(3, 1);
    let mut sizing = p95();
    sizing.count = range(1, 1);
    let job = serve(&mut world, nodes[1], sizing.clone(), 5.0);
    for cpu in [500, 3_000] {
        (sizing.cpu, sizing.target) = (range(cpu, cpu), Some(PerformanceTarget::P95(900_000)));
        command(
            &mut world,
            job,
            Command::Sizing(SizingCommand::Retarget(job, Box::new(sizing.clone()))),
        );
        world.run_for(10 * SECOND);
        assert_eq!(
            (sizes(&world, "web"), world.load("web").starts),
            (vec![cpu], 1)
        );
        let mut owners = acting(&world, job).owners.iter();
        assert!(
            owners.all(|node| world.job(*node, job).unwrap().spec.sizing.specified() == sizing)
        );
    }
}

#[test]
fn an_update_keeps_the_count_and_the_size() {
    let (mut world, nodes) = cluster(5, 1);
    let old = serve(&mut world, nodes[1], p95(), 45.0);
    let (tasks, cpu) = (count(&world), millicores(&world));
    let mut spec = job_for(&mut world, "web", Workload::requests(APP, 45.0), p95());
    spec.replaces = Some(old);
    let new = world.submit(acting(&world, old).actor, spec).unwrap();
    let has_shrunk = |world: &World| count(world) < tasks || millicores(world) < cpu * 4 / 5;
    world.run_until(3 * MINUTE, |world| {
        has_shrunk(world) || !acting(world, new).is_updating()
    });
    assert!(
        !has_shrunk(&world),
        "{tasks} tasks had {cpu}: {}",
        explain(&world, new)
    );
    world.run_for(MINUTE);
    assert!(
        world
            .load("web")
            .sizes
            .iter()
            .all(|(task, ..)| task.job == new)
    );
    assert_met(&world, new, 2);
}

#[test]
fn growth_ends_at_the_quota() {
    let (mut world, nodes) = cluster(3, 1);
    set_quota(&mut world, nodes[0], 3_000);
    let job = serve(&mut world, nodes[1], p95(), 40.0);
    assert!(
        (2_500..=3_000).contains(&millicores(&world)),
        "{}",
        explain(&world, job)
    );
    assert_eq!(shortfall(&world, job), Some(Shortfall::Quota));
    set_quota(&mut world, nodes[0], 10_000);
    world.run_for(3 * MINUTE);
    assert_met(&world, job, 2);
}

#[test]
fn a_task_that_cannot_grow_moves_to_a_node_with_capacity() {
    let (mut world, nodes) = cluster(3, 1);
    let mut sizing = p95();
    (sizing.count, sizing.cpu) = (None, range(100, 4_000));
    let job = serve(&mut world, nodes[1], sizing, 2.0);
    let (_, full, size) = world.load("web").sizes[0];
    occupy(&mut world, full, 4_000 - size.cpu);
    world.change_workload("web", |workload| workload.rate = 18.0);
    assert!(!world.run_until(5 * MINUTE, |world| count(world) == 0));
    let load = world.load("web");
    assert!(
        load.starts == 2 && load.sizes.len() == 1 && load.sizes[0].1 != full,
        "{}",
        explain(&world, job)
    );
    assert_met(&world, job, 2);
}

#[test]
fn reservations_follow_usage_without_a_restart() {
    let (mut world, nodes) = cluster(1, 0);
    let sizing = Sizing {
        cpu: Some(AUTO_CPU),
        memory: Some(AUTO_MEMORY),
        ..Sizing::default()
    };
    let mut workload = Workload::compute(Program::linear(2.0, f64::INFINITY));
    (workload.memory, workload.can_burst) = (1_000 << 20, true);
    let spec = job_for(&mut world, "db", workload, sizing);
    world.submit(nodes[0], spec).unwrap();
    let size = |world: &World| {
        let (.., size) = world.load("db").sizes[0];
        (size.cpu, size.memory >> 20)
    };
    world.run_for(3 * MINUTE);
    assert!(
        matches!(size(&world), (2_200..=2_400, 1_100..=1_200)),
        "{:?}",
        size(&world)
    );

    world.change_workload("db", |workload| {
        (workload.kind, workload.memory) = (
            Kind::Compute(Program::linear(0.2, f64::INFINITY)),
            100 << 20,
        );
    });
    world.run_for(50 * MINUTE);
    assert!(size(&world).0 >= 2_200);
    // The peak of memory is remembered for days.
    world.run_for(75 * MINUTE);
    assert!(
        matches!(size(&world), (220..=250, 1_100..=1_200)),
        "{:?}",
        size(&world)
    );
    assert_eq!(world.load("db").starts, 1);
}

#[test]
fn a_job_without_sizing_settings_is_only_measured() {
    let (mut world, nodes) = cluster(3, 1);
    let job = serve(&mut world, nodes[1], Sizing::default(), 4.0);
    let rows = |world: &World| {
        let rows = world
            .machines
            .iter()
            .flat_map(|machine| machine.disk.rows.clone());
        let id = starling_wire::encode(&job);
        rows.filter(|(key, _)| key.windows(4).any(|part| id.ends_with(part)))
            .collect::<Vec<_>>()
    };
    let before = rows(&world);
    run_at(&mut world, 8.0, 5 * MINUTE);
    assert!(!before.is_empty() && rows(&world) == before);
    let (task, host, size) = world.load("web").sizes[0];
    let suggested = world
        .engine(host)
        .unwrap()
        .task_size(task)
        .unwrap()
        .suggested
        .unwrap();
    assert!(
        size.cpu == 1_000 && (850..1_150).contains(&suggested.cpu),
        "{suggested:?}"
    );
}
