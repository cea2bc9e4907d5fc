//! Batch jobs with a `finish` target.

use starling_sim::load::Program;
use starling_wire::TaskId;

use super::*;

/// A job of 1,200 core-seconds per task, on up to four cores.
fn encode(world: &mut World, name: &str, deadline: Duration) -> JobSpec {
    let sizing = Sizing {
        target: Some(PerformanceTarget::Finish(deadline.as_secs() * 1_000)),
        cpu: range(100, 4_000),
        total: Some(500_000),
        ..Sizing::default()
    };
    let mut program = Program::amdahl(0.05, 4.0, 1_200.0);
    program.phases = vec![0.8, 1.0, 1.3, 0.9];
    job_for(world, name, Workload::compute(program), sizing)
}

/// Runs until all tasks of a job have finished, and returns the share of the time allowed that they took.
#[track_caller]
fn finish(world: &mut World, job: JobId, deadline: Duration) -> f64 {
    let Job {
        spec, submitted, ..
    } = acting(world, job).clone();
    let is_done = |world: &World| world.load(&spec.name).finished.len() == spec.count as usize;
    assert!(world.run_until(60 * MINUTE, is_done));
    world.now().since(submitted).div_duration_f64(deadline)
}

#[test]
fn a_deadline_is_met_without_much_to_spare() {
    for (minutes, has_file) in [(8, false), (40, false), (15, true)] {
        let (mut world, nodes) = cluster(2, 0);
        let mut spec = encode(&mut world, "encode", minutes * MINUTE);
        if has_file {
            (spec.sizing.total, spec.sizing.file) = (None, Some("input".into()));
        }
        let job = world.submit(nodes[0], spec).unwrap();
        let share = finish(&mut world, job, minutes * MINUTE);
        assert!(
            (0.75..=1.0).contains(&share),
            "{share} of {minutes} minutes"
        );
        assert_eq!(
            (
                world.load("encode").starts,
                events(&world, EventKind::TargetMissed)
            ),
            (1, 0)
        );
    }
}

#[test]
fn a_host_meets_a_deadline_without_an_owner() {
    let (mut world, nodes) = cluster(5, 0);
    let spec = encode(&mut world, "encode", 15 * MINUTE);
    let job = world.submit(nodes[0], spec).unwrap();
    world.run_for(MINUTE);
    let (_, host, _) = world.load("encode").sizes[0];
    let submitted = acting(&world, job).submitted;
    nodes
        .iter()
        .filter(|node| **node != host)
        .for_each(|node| world.kill(*node, true));
    world.set_speed(host, 0.7);
    let left = (submitted + 15 * MINUTE).since(world.now());
    assert!(world.run_until(left, |world| !world.load("encode").finished.is_empty()));
}

#[test]
fn an_impossible_deadline_is_reported_early_and_the_job_continues() {
    let (mut world, nodes) = cluster(2, 0);
    let mut spec = encode(&mut world, "encode", 8 * MINUTE);
    spec.sizing.cpu = range(100, 1_500);
    spec.set_sizing(spec.sizing.clone());
    let job = world.submit(nodes[0], spec).unwrap();
    world.run_for(2 * MINUTE);
    assert_eq!(
        shortfall(&world, job),
        Some(Shortfall::CpuLimit),
        "{}",
        explain(&world, job)
    );
    assert_eq!(sizes(&world, "encode"), [1_500]);
    assert!(finish(&mut world, job, 8 * MINUTE) > 1.0);
    assert_eq!(
        (
            world.load("encode").starts,
            events(&world, EventKind::TargetMissed)
        ),
        (1, 1)
    );
}

#[test]
fn a_straggler_is_moved_once() {
    for is_slow_again in [false, true] {
        let (mut world, nodes) = cluster(4, 0);
        let mut spec = encode(&mut world, "encode", 25 * MINUTE);
        (spec.count, spec.sizing.cpu) = (3, range(100, 2_000));
        spec.set_sizing(spec.sizing.clone());
        let job = world.submit(nodes[0], spec).unwrap();
        let task = TaskId { job, index: 1 };
        world.run_for(2 * MINUTE);
        world.slow_task(task, 0.25);
        assert!(
            world.run_until(4 * MINUTE, |world| world.starts[&task].len() == 2),
            "{}",
            explain(&world, job)
        );
        assert_ne!(world.starts[&task][0].1, world.starts[&task][1].1);
        if is_slow_again {
            world.run_for(MINUTE);
            world.slow_task(task, 0.25);
        }
        let share = finish(&mut world, job, 25 * MINUTE);
        assert_eq!(
            (share > 1.0, world.load("encode").starts),
            (is_slow_again, 4),
            "{share}"
        );
    }
}

#[test]
fn the_second_job_of_a_class_starts_near_the_right_size() {
    let (mut world, nodes) = cluster(3, 0);
    for (name, node) in [("first", nodes[0]), ("second", nodes[1])] {
        let mut spec = encode(&mut world, name, 9 * MINUTE);
        spec.class = "encode".into();
        let estimate = world.engine(node).unwrap().estimate_size(&spec);
        let job = world.submit(node, spec).unwrap();
        assert!(world.run_until(SECOND, |world| world.load(name).starts == 1));
        // The deadline needs 2.4 cores, and the reserve is a fifth.
        let (size, is_known) = (sizes(&world, name)[0], name == "second");
        assert_eq!((2_300..=3_600).contains(&size), is_known, "{name}: {size}");
        assert_eq!(
            estimate.is_some_and(|it| it.runs > 0 && it.duration.is_some()),
            is_known
        );
        assert!(finish(&mut world, job, 9 * MINUTE) <= 1.0);
        world.run_for(MINUTE);
    }
}

#[test]
fn a_task_that_reads_ahead_is_not_restarted() {
    for has_file in [true, false] {
        let (mut world, nodes) = cluster(2, 0);
        let mut spec = encode(&mut world, "pack", 25 * MINUTE);
        let mut program = Program::linear(1.0, 1_200.0);
        // One late phase has nearly all the work.
        program.phases = vec![1.0; 100];
        program.phases[84] = 2_000.0;
        world.set_workload("pack", Workload::compute(program));
        if has_file {
            (spec.sizing.total, spec.sizing.file) = (None, Some("input".into()));
        }
        spec.sizing.cpu = range(950, 1_000);
        spec.set_sizing(spec.sizing.clone());
        let job = world.submit(nodes[0], spec).unwrap();
        let share = finish(&mut world, job, 25 * MINUTE);
        assert_eq!((world.load("pack").starts, share <= 1.0), (1, true));
    }
}

#[test]
fn the_forecast_includes_queued_tasks() {
    for (count, has_progress) in [(200, true), (200, false), (30, true), (30, false)] {
        let (mut world, nodes) = cluster(1, 0);
        let mut spec = encode(&mut world, "encode", 10 * MINUTE);
        world.set_workload("encode", Workload::compute(Program::linear(2.0, 54.0)));
        spec.sizing.total = spec.sizing.total.filter(|_| has_progress);
        (spec.count, spec.sizing.cpu) = (count, range(2_000, 2_000));
        spec.set_sizing(spec.sizing.clone());
        let job = world.submit(nodes[0], spec).unwrap();
        world.run_for(150 * SECOND);
        let end = status(&world, job).latest.measured.unwrap_or(0.0);
        assert!(
            (0.75..1.2).contains(&(end / f64::from(15 * count))),
            "{end} s for {count}"
        );
        assert_eq!(
            events(&world, EventKind::TargetMissed),
            usize::from(count == 200)
        );
    }
}
