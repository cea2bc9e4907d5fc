//! Services beside work of a lower priority. Tests with `has_guard` show the fault without the guard too.

use starling_placement::guard::Step;
use starling_placement::{ClassId, Priority};
use starling_sim::load::Program;
use starling_wire::Container;

use super::*;

/// One machine with four cores and 1 GiB.
fn machine(has_guard: bool) -> (World, NodeId) {
    let mut options = Options::new(1);
    options.enable_sizing(1);
    options.config.has_guard = has_guard;
    options.machines[0].capacity.memory = 1 << 30;
    let runtime = ("containers".to_owned(), "docker".to_owned());
    options.machines[0].labels.push(runtime);
    let mut world = World::new(1, options);
    world.checks_consistency = true;
    assert!(world.run_until(MINUTE, World::is_formed));
    let node = world.nodes()[0];
    (world, node)
}

/// One task with a target of 500 ms, between 0.1 and 4 cores.
fn one_replica() -> Sizing {
    Sizing {
        count: None,
        cpu: range(100, 4_000),
        ..p95()
    }
}

/// A job whose tasks reserve half a core and no memory.
fn queue(world: &mut World, name: &str, workload: Workload, count: u32) -> JobSpec {
    let mut spec = job_for(world, name, workload, Sizing::default());
    (spec.class, spec.count) = (name.into(), count);
    (spec.need.cpu, spec.need.memory) = (500, 0);
    spec
}

/// Tasks that compute on half a core for about this many seconds.
fn compute(seconds: f64) -> Workload {
    let mut program = Program::linear(0.5, 0.0);
    program.work = [0.4, 0.5, 0.6].map(|it| it * seconds).into();
    Workload::compute(program)
}

fn writer() -> Workload {
    Workload {
        disk_wait: 0.8,
        io_rate: 50 << 20,
        ..compute(1e6)
    }
}

fn slow_share(world: &World, minutes: usize) -> f64 {
    let last = || world.load("web").minutes.iter().rev().take(minutes);
    let requests: u64 = last().map(|it| it.requests).sum();
    last().map(|it| it.slow).sum::<u64>() as f64 / requests as f64
}

fn step_against(world: &World, node: NodeId, name: &str) -> Option<Step> {
    let (task, ..) = *world.load(name).sizes.first()?;
    world.engine(node).unwrap().guard_step(task)
}

#[test]
fn a_service_takes_cpu_from_a_batch_queue_that_loses_no_work() {
    for has_guard in [false, true] {
        let (mut world, node) = machine(has_guard);
        let spec = queue(&mut world, "queue", compute(5.0), 5_000);
        world.submit(node, spec).unwrap();
        world.run_for(5 * SECOND);
        let job = serve(&mut world, node, one_replica(), 1.0);
        let evicted = events(&world, EventKind::TaskPreempted);
        let used = world.load("queue").used + world.load("web").used;
        run_at(&mut world, 20.0, 3 * MINUTE);
        let share = slow_share(&world, 2);
        assert_eq!(share < 0.05, has_guard, "{share} {}", explain(&world, job));
        if has_guard {
            let used = world.load("queue").used + world.load("web").used - used;
            assert!(used / 180.0 > 0.85 * 4.0, "{used}");
            assert_eq!(events(&world, EventKind::TaskPreempted), evicted);
        }
    }
}

#[test]
fn a_batch_task_yields_to_a_busy_service_from_its_start() {
    let (mut world, node) = machine(true);
    serve(&mut world, node, one_replica(), 1.0);
    run_at(&mut world, 5.0, MINUTE);
    let spec = queue(&mut world, "queue", compute(5.0), 1);
    world.submit(node, spec).unwrap();
    let first = |world: &World| world.load("queue").sizes.first().map(|(task, ..)| *task);
    assert!(world.run_until(MINUTE, |world| first(world).is_some()));
    assert!(world.yields(first(&world).unwrap()));
}

fn in_container(spec: JobSpec) -> JobSpec {
    let container = Container {
        image: "app".into(),
        ..Container::default()
    };
    JobSpec {
        container: Some(Box::new(container)),
        ..spec
    }
}

#[test]
fn batch_tasks_yield_to_a_service_of_the_other_kind_also_beside_an_idle_one() {
    for (is_container, expected) in [(true, 10..=100), (false, 8_000..=8_000)] {
        let (mut world, node) = machine(true);
        let endless = compute(f64::INFINITY);
        let mut web = job_for(&mut world, "web", endless, Sizing::default());
        let mut batch = queue(&mut world, "queue", compute(1e6), 1);
        match is_container {
            true => web = in_container(web),
            false => batch = in_container(batch),
        }
        let idle = job_for(
            &mut world,
            "idle",
            Workload::requests(APP, 0.0),
            one_replica(),
        );
        for service in [web, idle] {
            world.submit(node, service).unwrap();
        }
        let batch = world.submit(node, batch).unwrap();
        world.run_for(MINUTE);
        let weight = world.machines[&node].process_weight;
        assert!(expected.contains(&weight.unwrap()), "{weight:?}");
        let stop = Command::Stop(starling_engine::Target::Job(batch));
        command(&mut world, batch, stop);
        world.run_for(MINUTE);
        assert_eq!(world.machines[&node].process_weight, None);
    }
}

#[test]
fn a_service_that_stalls_again_and_again_is_not_shown_as_met_between_the_stalls() {
    let (mut world, node) = machine(true);
    let job = serve(&mut world, node, one_replica(), 8.0);
    let mut states = Vec::new();
    for second in 0..300 {
        let wait = if second % 40 < 6 { 1.0 } else { 0.0 };
        let kind = Workload::requests(App::new(0.1, wait, 64, 0.5), 8.0).kind;
        world.change_workload("web", |workload| workload.kind = kind);
        world.run_for(SECOND);
        states.push(status(&world, job).state);
    }
    assert!(!states[50..].contains(&TargetState::Met), "{states:?}");
    assert_eq!(states[180..], [TargetState::NotMet; 120]);
    assert_eq!(events(&world, EventKind::TargetMissed), 1);
    world.run_for(MINUTE);
    assert_eq!(status(&world, job).state, TargetState::Met);
}

#[test]
fn idle_reservations_are_used_within_seconds() {
    for (has_guard, priority, expected) in [
        (false, Priority::Batch, 0),
        (true, Priority::Batch, 7),
        (true, Priority::BestEffort, 7),
    ] {
        let (mut world, node) = machine(has_guard);
        let mut spec = job_for(
            &mut world,
            "web",
            Workload::requests(APP, 0.5),
            Sizing::default(),
        );
        spec.need.cpu = 4_000;
        world.submit(node, spec).unwrap();
        let mut spec = queue(&mut world, "queue", compute(600.0), 100);
        spec.sharing.priority = Some(priority);
        world.submit(node, spec).unwrap();
        world.run_for(15 * SECOND);
        assert_eq!(sizes(&world, "queue").len().min(7), expected, "{priority}");
    }
}

#[test]
fn a_service_lends_what_it_leaves_idle_although_its_requests_wait_for_a_cpu() {
    let (mut world, node) = machine(true);
    let workload = Workload {
        wait_share: 0.7,
        ..Workload::requests(APP, 20.0)
    };
    let mut spec = job_for(&mut world, "web", workload, Sizing::default());
    spec.need.cpu = 4_000;
    world.submit(node, spec).unwrap();
    let spec = queue(&mut world, "queue", compute(5.0), 1_000);
    world.submit(node, spec).unwrap();
    world.run_for(MINUTE);
    let cores = world.load("queue").used / 60.0;
    assert!(cores > 1.2, "{cores}");
}

#[test]
fn tasks_that_borrow_survive_a_restart_and_are_evicted_only_for_a_lasting_need() {
    let (mut world, node) = machine(true);
    let mut spec = job_for(
        &mut world,
        "web",
        Workload::requests(APP, 0.0),
        Sizing::default(),
    );
    spec.need.cpu = 4_000;
    let web = world.submit(node, spec).unwrap();
    let spec = queue(&mut world, "queue", compute(1e6), 7);
    world.submit(node, spec).unwrap();
    world.run_for(MINUTE);
    world.kill(node, false);
    world.boot(node);
    run_at(&mut world, 60.0, 30 * SECOND);
    assert_eq!(
        (sizes(&world, "queue").len(), world.load("queue").starts),
        (7, 7)
    );
    world.run_for(2 * MINUTE);
    assert!(sizes(&world, "queue").is_empty());
    command(
        &mut world,
        web,
        Command::Stop(starling_engine::Target::Job(web)),
    );
    world.run_for(MINUTE);
    assert_eq!(world.engine(node).unwrap().reserved().cpu, 3_500);
}

#[test]
fn a_best_effort_writer_is_named_and_limited_until_the_service_stops() {
    for has_guard in [false, true] {
        let (mut world, node) = machine(has_guard);
        let job = serve(&mut world, node, one_replica(), 8.0);
        let mut spec = queue(&mut world, "writer", writer(), 1);
        spec.sharing.priority = Some(Priority::BestEffort);
        world.submit(node, spec).unwrap();
        let spec = queue(&mut world, "compiler", compute(1e6), 1);
        world.submit(node, spec).unwrap();
        world.run_for(20 * MINUTE);
        let share = slow_share(&world, 19);
        assert_eq!(share < 0.02, has_guard, "{share}");
        let engine = world.engine(node).unwrap();
        let named =
            ["writer", "compiler"].map(|it| engine.learned().victims(ClassId::of(it)).count());
        assert_eq!(named, [usize::from(has_guard), 0]);
        if !has_guard {
            assert_eq!(status(&world, job).state, TargetState::NotMet);
            continue;
        }
        // The guard may be trying whether the limits are still needed.
        let is_limited =
            |world: &World| step_against(world, node, "writer") >= Some(Step::CpuLimit);
        assert!(
            world.run_until(10 * SECOND, is_limited),
            "{}",
            explain(&world, job)
        );
        assert!(step_against(&world, node, "compiler") <= Some(Step::Weight));
        let notes = world.engine(node).unwrap().guard_notes();
        let note = notes
            .iter()
            .find(|it| it.text.starts_with("writer is limited"));
        assert!(
            note.is_some_and(|it| it.text.contains("because web misses")),
            "{notes:?}"
        );
        command(
            &mut world,
            job,
            Command::Stop(starling_engine::Target::Job(job)),
        );
        world.run_for(10 * SECOND);
        assert_eq!(world.engine(node).unwrap().guard_notes(), []);
    }
}

#[test]
fn a_writer_is_found_although_its_effect_outlasts_a_short_freeze() {
    let (mut world, node) = machine(true);
    serve(&mut world, node, one_replica(), 8.0);
    let workload = Workload {
        disk_wait: 3.0,
        ..writer()
    };
    let spec = queue(&mut world, "writer", workload, 1);
    world.submit(node, spec).unwrap();
    let is_limited = |world: &World| step_against(world, node, "writer") == Some(Step::DiskLimit);
    assert!(world.run_until(MINUTE, is_limited));
}

#[test]
fn a_writer_is_found_although_it_stalls_the_service_only_in_bursts() {
    let (mut world, node) = machine(true);
    serve(&mut world, node, one_replica(), 8.0);
    let workload = Workload {
        flush_interval: Some(20.0),
        ..writer()
    };
    let spec = queue(&mut world, "writer", workload, 1);
    world.submit(node, spec).unwrap();
    world.run_for(10 * MINUTE);
    let learned = world.engine(node).unwrap().learned();
    assert_eq!(learned.victims(ClassId::of("writer")).count(), 1);
    let share = slow_share(&world, 4);
    assert!(share < 0.03, "{share}");
}

#[test]
fn a_new_daemon_lifts_the_limits_of_its_predecessor() {
    let (mut world, node) = machine(true);
    serve(&mut world, node, one_replica(), 8.0);
    let spec = queue(&mut world, "writer", writer(), 1);
    world.submit(node, spec).unwrap();
    world.run_for(MINUTE);
    assert!(step_against(&world, node, "writer") >= Some(Step::CpuLimit));
    world.change_workload("writer", |workload| workload.disk_wait = 0.0);
    world.kill(node, false);
    world.boot(node);
    world.run_for(5 * SECOND);
    let before = world.load("writer").used;
    world.run_for(10 * SECOND);
    assert!(world.load("writer").used - before > 4.5);
}

#[test]
fn a_writer_that_no_limit_helps_is_evicted_and_reported() {
    let (mut world, node) = machine(true);
    let job = serve(&mut world, node, one_replica(), 8.0);
    let workload = Workload {
        disk_wait: 1.5,
        io_rate: 300_000,
        ..Workload::compute(Program::linear(0.01, 1e6))
    };
    let spec = queue(&mut world, "writer", workload, 1);
    let writer = world.submit(node, spec).unwrap();
    let is_evicted = |world: &World| events(world, EventKind::TaskPreempted) > 0;
    assert!(world.run_until(10 * MINUTE, is_evicted));
    world.run_for(4 * MINUTE);
    assert_eq!(world.load("writer").starts, 1);
    assert_met(&world, job, 3);
    let (_, waits) = acting(&world, writer).waits.clone().unwrap();
    assert!(waits.ends_with("make a service miss its target"), "{waits}");
    let notes = world.engine(node).unwrap().guard_notes();
    assert!(notes.iter().any(|it| it.is_starved), "{notes:?}");
    world.run_for(90 * SECOND);
    assert_eq!(world.load("writer").starts, 2);
}

#[test]
fn nothing_is_limited_for_a_service_that_is_slow_by_itself() {
    let (mut world, node) = machine(true);
    let slow = Workload::requests(App::new(0.01, 0.6, 64, 0.5), 8.0);
    let spec = job_for(&mut world, "web", slow, one_replica());
    let job = world.submit(node, spec).unwrap();
    let spec = queue(&mut world, "compiler", compute(1e6), 1);
    world.submit(node, spec).unwrap();
    for _ in 0..1_800 {
        world.run_for(SECOND);
        let step = step_against(&world, node, "compiler");
        assert!(!matches!(
            step,
            Some(Step::CpuLimit | Step::DiskLimit | Step::Evicted)
        ));
        assert_ne!(status(&world, job).state, TargetState::Met);
    }
    assert!(world.load("compiler").used > 0.97 * 900.0);
}

#[test]
fn a_best_effort_task_borrows_reserved_memory_until_the_service_needs_it() {
    let (mut world, node) = machine(true);
    let mut spec = job_for(
        &mut world,
        "web",
        Workload::requests(APP, 0.5),
        Sizing::default(),
    );
    spec.need.memory = 1 << 30;
    world.submit(node, spec).unwrap();
    let mut spec = queue(&mut world, "queue", compute(1e6), 3);
    (spec.need.memory, spec.sharing.priority) = (400 << 20, Some(Priority::BestEffort));
    world.submit(node, spec).unwrap();
    let mut running = |memory: u64, time| {
        world.change_workload("web", |workload| workload.memory = memory << 20);
        world.run_for(time);
        sizes(&world, "queue").len()
    };
    assert_eq!(running(100, 30 * SECOND), 0);
    assert_eq!(running(100, MINUTE), 2);
    assert_eq!(running(400, 3 * SECOND), 1);
}

/// Runs 30 tasks of 200 MiB, and returns the most that ran at a time.
fn most_at_once(world: &mut World, name: &str, deadline: Option<Duration>, seconds: f64) -> usize {
    let workload = Workload {
        memory: 200 << 20,
        can_burst: true,
        ..Workload::compute(Program::linear(1.0, seconds))
    };
    let mut spec = queue(world, name, workload, 30);
    (spec.class, spec.need.cpu) = ("pack".into(), 100);
    spec.set_sizing(Sizing {
        target: deadline.map(|it| PerformanceTarget::Finish(it.as_secs() * 1_000)),
        cpu: deadline.and(Some(Bounds::new(10, None))),
        ..Sizing::default()
    });
    world.submit(world.nodes()[0], spec).unwrap();
    let (mut most, end) = (0, world.now() + deadline.unwrap_or(60 * MINUTE));
    while world.load(name).finished.len() < 30 {
        assert!(world.now() < end, "{name} is late");
        world.run_for(SECOND / 4);
        most = most.max(sizes(world, name).len());
    }
    most
}

#[test]
fn a_deadline_runs_as_few_tasks_as_it_needs_and_others_as_many_as_fit_into_memory() {
    let (mut world, _) = machine(true);
    most_at_once(&mut world, "first", Some(60 * MINUTE), 10.0);
    assert_eq!(
        most_at_once(&mut world, "loose", Some(60 * MINUTE), 10.0),
        1
    );
    let tight = most_at_once(&mut world, "tight", Some(4 * MINUTE), 10.0);
    assert!((2..=4).contains(&tight), "{tight}");
    assert_eq!(events(&world, EventKind::TargetMissed), 0);
    assert_eq!(most_at_once(&mut world, "plain", None, 10.0), 4);
}
