//! Queue workers.

use starling_sim::load::Program;
use starling_wire::sizing::TargetSource;

use super::*;

/// A worker with 0 to 4 tasks, whose queue has been empty for two minutes.
fn idle_worker() -> (World, JobId) {
    let (mut world, nodes) = cluster(3, 0);
    let mut workload = Workload::compute(Program::linear(1.0, f64::INFINITY));
    workload.queue = Some(0.0);
    let sizing = Sizing {
        target: Some(PerformanceTarget::Backlog(10)),
        count: range(0, 4),
        source: Some(Box::new(TargetSource {
            service: "queue".into(),
            command: vec!["length".into()],
            ..TargetSource::default()
        })),
        ..Sizing::default()
    };
    let spec = job_for(&mut world, "web", workload, sizing);
    let job = world.submit(nodes[0], spec).unwrap();
    world.run_for(2 * MINUTE);
    assert_eq!(
        (count(&world), status(&world, job).state),
        (0, TargetState::Asleep)
    );
    (world, job)
}

/// Sets the length of the queue, and returns the number of tasks some seconds later.
fn count_after(world: &mut World, items: Option<f64>, seconds: u32) -> usize {
    world.change_workload("web", |it| it.queue = items);
    world.run_for(seconds * SECOND);
    count(world)
}

#[test]
fn workers_follow_the_queue_from_zero_and_back_after_a_takeover() {
    let (mut world, job) = idle_worker();
    world.unplug(acting(&world, job).actor);
    assert_eq!(count_after(&mut world, Some(0.0), 60), 0);
    assert_eq!(count_after(&mut world, Some(15.0), 6), 2);
    assert_eq!(count_after(&mut world, Some(600.0), 90), 4);
    assert_eq!(shortfall(&world, job), Some(Shortfall::CountLimit));
    world.run_for(3 * MINUTE);
    assert_eq!((count(&world), world.load("web").starts), (0, 5));
}

#[test]
fn one_worker_runs_while_the_queue_cannot_be_read() {
    let (mut world, job) = idle_worker();
    assert_eq!(count_after(&mut world, None, 40), 1);
    assert_eq!(status(&world, job).shortfall, Some(Shortfall::NoBacklog));
    assert_eq!(count_after(&mut world, Some(0.0), 90), 0);
}

#[test]
fn a_pinned_count_ignores_the_queue() {
    let (mut world, job) = idle_worker();
    for (count, items) in [(2, 0.0), (2, 900.0), (0, 900.0)] {
        command(&mut world, job, Command::Scale { job, count });
        assert_eq!(count_after(&mut world, Some(items), 120), count as usize);
    }
}

#[test]
fn a_stop_does_not_count_unused_slots() {
    let (mut world, job) = idle_worker();
    assert_eq!(count_after(&mut world, Some(100.0), 6), 4);
    assert_eq!(count_after(&mut world, Some(0.0), 180), 0);
    let request = world.command(
        acting(&world, job).actor,
        Command::Stop(starling_engine::Target::Job(job)),
    );
    world.run_for(SECOND);
    assert!(matches!(
        world.replies[&request],
        Ok(starling_engine::Reply::Stopping(0))
    ));
}
