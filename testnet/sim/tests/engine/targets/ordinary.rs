//! Programs that wait more than they compute, fail, or are nearly idle.

use starling_wire::sizing::AUTO_CPU;

use super::*;

fn automatic() -> Sizing {
    let mut sizing = p95();
    sizing.cpu = Some(AUTO_CPU);
    sizing
}

/// Submits the service `web` to a cluster of two nodes.
fn start(workload: Workload, sizing: Sizing) -> (World, JobId) {
    let (mut world, nodes) = cluster(2, 1);
    let spec = job_for(&mut world, "web", workload, sizing);
    let job = world.submit(nodes[0], spec).unwrap();
    (world, job)
}

/// A task answers ten requests a second, and uses as much CPU in the background as for them.
fn two_workers(rate: f64, clients: usize) -> Workload {
    let mut workload = Workload::requests(App::new(0.001, 0.2, 2, 0.5), rate);
    (workload.clients, workload.idle_cpu, workload.can_burst) = (clients, 0.01, true);
    workload
}

#[test]
fn a_steady_queue_adds_tasks() {
    for (rate, clients) in [(0.0, 10), (8.0, 0)] {
        let (mut world, job) = start(two_workers(rate, clients), automatic());
        world.run_for(5 * MINUTE);
        assert_met(&world, job, 3);
        assert!(millicores(&world) < 500, "{}", explain(&world, job));
        world.set_workload("web", two_workers(1.0, 0));
        world.run_for(5 * MINUTE);
        assert_eq!(count(&world), 1, "{}", explain(&world, job));
    }
}

#[test]
fn tasks_that_do_not_shorten_the_wait_are_removed() {
    let mut workload = Workload::requests(App::new(0.001, 0.8, 64, 0.5), 0.0);
    (workload.clients, workload.can_burst) = (10, true);
    let (mut world, job) = start(workload, automatic());
    world.run_for(6 * MINUTE);
    assert_eq!(
        (count(&world), shortfall(&world, job)),
        (1, Some(Shortfall::NotCpuBound)),
        "{}",
        explain(&world, job)
    );
}

#[test]
fn a_nearly_idle_service_reserves_little_and_answers_quickly() {
    for (cpu, idle_cpu) in [(0.1, 0.0), (0.001, 0.01)] {
        let mut workload = Workload::requests(App::new(cpu, 0.0, 8, 0.5), 0.05);
        workload.idle_cpu = idle_cpu;
        let mut sizing = automatic();
        sizing.count = range(2, 8);
        let (mut world, job) = start(workload, sizing);
        world.run_for(5 * MINUTE);
        let before = world.load("web").reserved;
        world.run_for(20 * MINUTE);
        let cores = (world.load("web").reserved - before) / 1_200.0;
        assert!(
            cores < 0.06 + 1.5 * cpu,
            "{cores}: {}",
            explain(&world, job)
        );
        assert_met(&world, job, 20);
    }
}

#[test]
fn a_guessed_size_preempts_nothing() {
    let (mut world, nodes) = cluster(1, 1);
    let workload = Workload::compute(starling_sim::load::Program::linear(1.0, 1e6));
    let mut batch = job_for(&mut world, "batch", workload, Sizing::default());
    batch.count = 3;
    world.submit(nodes[0], batch).unwrap();
    world.run_for(10 * SECOND);
    let mut sizing = automatic();
    sizing.count = range(3, 8);
    serve(&mut world, nodes[0], sizing, 0.0);
    assert_eq!(
        (count(&world), events(&world, EventKind::TaskPreempted)),
        (3, 0)
    );
}

#[test]
fn a_removed_replica_finishes_its_responses() {
    for ends in [true, false] {
        let (mut world, job) = start(Workload::requests(APP, 30.0), p95());
        world.run_for(3 * MINUTE);
        let tasks = count(&world);
        world.set_streams("web", 1);
        run_at(&mut world, 1.0, 6 * MINUTE);
        assert!(tasks > 1);
        assert_eq!((acting(&world, job).wanted(), count(&world)), (1, tasks));
        world.set_streams("web", u32::from(!ends));
        world.run_for(if ends { 10 * SECOND } else { 10 * MINUTE });
        assert_eq!(count(&world), 1, "{}", explain(&world, job));
    }
}

#[test]
fn server_errors_miss_the_target_and_add_no_capacity() {
    let mut app = APP;
    app.is_broken = true;
    let (mut world, job) = start(Workload::requests(app, 2.0), p95());
    world.run_for(5 * MINUTE);
    let reason = shortfall(&world, job).map(Shortfall::reason);
    assert!(
        reason.is_some_and(|it| it.contains("server errors")),
        "{}",
        explain(&world, job)
    );
    assert_eq!((status(&world, job).minutes.0, count(&world)), (0, 1));
    world.set_workload("web", Workload::requests(APP, 2.0));
    world.run_for(MINUTE);
    assert_eq!(status(&world, job).state, TargetState::Met);
}

#[test]
fn rare_requests_that_are_all_slow_miss_the_target() {
    let (mut world, job) = start(
        Workload::requests(App::new(0.001, 5.0, 8, 0.5), 0.0),
        automatic(),
    );
    for minute in 0..10 {
        world.run_for(70 * SECOND);
        world.request("web");
        assert!(
            minute < 2 || status(&world, job).state != TargetState::Met,
            "{}",
            explain(&world, job)
        );
    }
    assert_eq!(shortfall(&world, job), Some(Shortfall::NotCpuBound));
}

#[test]
fn a_short_task_teaches_its_memory() {
    let (mut world, nodes) = cluster(1, 0);
    let (name, quota) = (
        String::new(),
        [("memory".to_owned(), 400 << 20)].into_iter().collect(),
    );
    world.command(
        nodes[0],
        Command::SetProject {
            name,
            weight: None,
            quota,
        },
    );
    let mut workload = Workload::compute(starling_sim::load::Program::linear(0.1, 1.0));
    workload.memory = 150 << 20;
    let mut sizing = Sizing::default();
    sizing.memory = Some(starling_wire::sizing::AUTO_MEMORY);
    let mut spec = job_for(&mut world, "convert", workload, sizing);
    spec.need.cpu = 100;
    for count in [1, 5] {
        spec.count = count;
        world.submit(nodes[0], spec.clone()).unwrap();
        assert!(!world.run_until(2 * MINUTE, |it| sizes(it, "convert").len() > 2));
    }
    assert_eq!(world.load("convert").finished.len(), 6);
}

#[test]
fn a_service_that_transfers_data_stays_awake() {
    for (io_rate, tasks) in [(2_000_000, 1), (5_000, 0)] {
        let mut workload = Workload::requests(APP, 0.0);
        workload.io_rate = io_rate;
        let (mut world, _) = start(workload, sleeping());
        world.run_for(6 * MINUTE);
        assert_eq!(count(&world), tasks);
    }
}

#[test]
fn an_update_on_a_full_node_preempts_only_for_a_single_replica() {
    for (replicas, preempted) in [(2, 0), (1, 1)] {
        let (mut world, nodes) = cluster(1, 1);
        let workload = Workload::compute(starling_sim::load::Program::linear(1.0, 1e6));
        let mut batch = job_for(&mut world, "batch", workload, Sizing::default());
        let mut web = job_for(
            &mut world,
            "web",
            Workload::requests(APP, 0.0),
            Sizing::default(),
        );
        (web.count, batch.count) = (replicas, 4 - replicas);
        world.submit(nodes[0], batch).unwrap();
        web.replaces = world.submit(nodes[0], web.clone()).ok();
        world.run_for(MINUTE);
        let next = world.submit(nodes[0], web).unwrap();
        assert!(!world.run_until(3 * MINUTE, |it| count(it) == 0));
        assert_eq!(
            (
                acting(&world, next).counts.running,
                events(&world, EventKind::TaskPreempted)
            ),
            (replicas, preempted)
        );
    }
}

#[test]
fn a_sleeper_wakes_the_service_near_which_it_runs() {
    let (mut world, nodes) = cluster(3, 1);
    for (at, name, near) in [(1, "db", None), (2, "web", Some("db".to_owned()))] {
        let mut spec = job_for(&mut world, name, Workload::requests(APP, 0.0), sleeping());
        spec.sharing.near.extend(near);
        world.submit(nodes[at], spec).unwrap();
    }
    world.run_for(6 * MINUTE);
    assert_eq!(count(&world) + sizes(&world, "db").len(), 0);
    world.request("web");
    assert!(world.run_until(20 * SECOND, |it| count(it) == 1));
}

#[test]
fn the_capacity_of_a_pinned_sleeper_is_lent_only_to_batch_tasks() {
    let (mut world, nodes) = cluster(1, 1);
    let web = serve(&mut world, nodes[0], sleeping(), 0.0);
    world.run_for(10 * MINUTE);
    for (name, work) in [("service", f64::INFINITY), ("batch", 1e6)] {
        let workload = Workload::compute(starling_sim::load::Program::linear(1.0, work));
        let mut spec = job_for(&mut world, name, workload, Sizing::default());
        spec.count = 4;
        world.submit(nodes[0], spec).unwrap();
    }
    let counts = |world: &mut World| {
        world.run_for(2 * MINUTE);
        let [web, service, batch] = ["web", "service", "batch"].map(|it| sizes(world, it).len());
        // Further batch tasks borrow the CPU of services that are idle.
        [web, service, batch.min(1)]
    };
    assert_eq!(counts(&mut world), [0, 3, 1]);
    let starts = world.load("batch").starts;
    assert_eq!(
        (counts(&mut world), world.load("batch").starts),
        ([0, 3, 1], starts)
    );
    world.request("web");
    assert_eq!(counts(&mut world), [1, 3, 1]);
    command(
        &mut world,
        web,
        Command::Stop(starling_engine::Target::Job(web)),
    );
    assert_eq!(counts(&mut world), [0, 4, 0]);
}

#[test]
fn an_unknown_class_does_not_overfill_the_memory_of_a_node() {
    let (mut world, nodes) = cluster(1, 0);
    let mut workload = Workload::compute(starling_sim::load::Program::linear(0.1, 2.0));
    workload.memory = world.machines[&nodes[0]].fixed.capacity.memory / 3;
    let mut sizing = Sizing::default();
    sizing.memory = Some(starling_wire::sizing::AUTO_MEMORY);
    let mut spec = job_for(&mut world, "convert", workload, sizing);
    (spec.count, spec.need.cpu, spec.need.memory) = (6, 100, 0);
    world.submit(nodes[0], spec).unwrap();
    assert!(!world.run_until(100 * SECOND, |it| sizes(it, "convert").len() > 2));
    let load = world.load("convert");
    assert_eq!(load.finished.len(), 6, "{load:?}");
}

#[test]
fn a_refused_service_names_the_sleeper_and_does_not_delay_it() {
    let (mut world, nodes) = cluster(1, 1);
    serve(&mut world, nodes[0], sleeping(), 0.0);
    world.run_for(10 * MINUTE);
    let mut spec = job_for(
        &mut world,
        "large",
        Workload::requests(APP, 0.0),
        Sizing::default(),
    );
    spec.need.cpu = 3_500;
    let large = world.submit(nodes[0], spec).unwrap();
    world.run_for(4 * SECOND);
    let (_, reason) = acting(&world, large).waits.clone().unwrap();
    assert!(reason.contains("sleeping service"), "{reason}");
    world.request("web");
    assert!(world.run_until(2 * SECOND, |it| count(it) == 1));
}

#[test]
fn an_idle_service_sleeps_early_for_one_that_wakes() {
    let (mut world, nodes) = cluster(1, 1);
    for name in ["web", "wiki"] {
        let sizing = Sizing {
            sleep_after_ms: Some(900_000),
            ..Sizing::default()
        };
        let mut spec = job_for(&mut world, name, Workload::requests(APP, 0.0), sizing);
        spec.need.cpu = 3_000;
        world.submit(nodes[0], spec).unwrap();
        world.run_for(17 * MINUTE);
    }
    let counts = |world: &World| ["web", "wiki"].map(|it| sizes(world, it).len());
    for (name, expected, seconds, reloads) in [
        ("web", [1, 0], 120, false),
        ("wiki", [0, 1], 5, false),
        ("web", [1, 0], 20, true),
        ("wiki", [0, 1], 120, false),
    ] {
        world.request(name);
        assert!(
            world.run_until(20 * SECOND, |it| counts(it) == expected),
            "{name}"
        );
        assert!(
            !world.run_until(seconds * SECOND, |it| counts(it) != expected),
            "{name}"
        );
        if reloads {
            reload(&mut world, nodes[0]);
        }
    }
    world.change_workload("wiki", |it| it.rate = 1.0);
    world.run_for(MINUTE);
    world.request("web");
    assert!(!world.run_until(5 * MINUTE, |it| counts(it) != [0, 1]));
}

fn reload(world: &mut World, node: NodeId) {
    world.kill(node, false);
    world.boot(node);
    world.run_for(5 * SECOND);
}

#[test]
fn a_reload_keeps_the_capacity_of_a_sleeper_until_it_is_stopped() {
    let (mut world, nodes) = cluster(1, 1);
    let web = serve(&mut world, nodes[0], sleeping(), 0.0);
    world.run_for(10 * MINUTE);
    let mut spec = job_for(
        &mut world,
        "large",
        Workload::requests(APP, 0.0),
        Sizing::default(),
    );
    spec.need.cpu = 3_500;
    let large = world.submit(nodes[0], spec.clone()).unwrap();
    world.run_for(10 * SECOND);
    reload(&mut world, nodes[0]);
    let runs = |world: &World| !sizes(world, "large").is_empty();
    assert!(!world.run_until(2 * MINUTE, runs));
    for job in [large, web] {
        command(
            &mut world,
            job,
            Command::Stop(starling_engine::Target::Job(job)),
        );
    }
    world.run_for(2 * MINUTE);
    reload(&mut world, nodes[0]);
    world.submit(nodes[0], spec).unwrap();
    assert!(world.run_until(10 * SECOND, runs));
}

#[test]
fn guessed_sizes_leave_capacity_for_the_next_service() {
    let (mut world, nodes) = cluster(1, 1);
    let workload = Workload::compute(starling_sim::load::Program::linear(1.0, 1e6));
    let mut batch = job_for(&mut world, "batch", workload, Sizing::default());
    batch.count = 2;
    world.submit(nodes[0], batch).unwrap();
    for name in ["a", "b", "c", "d"] {
        world.run_for(3 * SECOND);
        let spec = job_for(&mut world, name, Workload::requests(APP, 0.0), automatic());
        world.submit(nodes[0], spec).unwrap();
    }
    world.run_for(10 * SECOND);
    assert_eq!(
        (
            sizes(&world, "d").len(),
            events(&world, EventKind::TaskPreempted)
        ),
        (1, 0)
    );
}

#[test]
fn simultaneous_guesses_preempt_nothing() {
    for owners in [1, 3] {
        let (mut world, nodes) = cluster(owners, 1);
        let workload = Workload::compute(starling_sim::load::Program::linear(1.0, 1e6));
        let mut batch = job_for(&mut world, "batch", workload, Sizing::default());
        batch.count = 4 * u32::try_from(owners).unwrap() - 1;
        world.submit(nodes[0], batch).unwrap();
        world.run_for(20 * SECOND);
        let names = ["a", "b", "c", "d"];
        for (name, node) in names.iter().zip(nodes.iter().cycle()) {
            let spec = job_for(&mut world, name, Workload::requests(APP, 0.0), automatic());
            world.command(*node, Command::Submit(Box::new(spec)));
        }
        assert!(
            world.run_until(20 * SECOND, |it| names
                .iter()
                .all(|name| sizes(it, name).len() == 1)),
            "{owners}"
        );
        assert_eq!(events(&world, EventKind::TaskPreempted), 0, "{owners}");
    }
}
