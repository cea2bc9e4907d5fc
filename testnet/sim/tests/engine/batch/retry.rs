//! `max_parallel`, `max_failures` and `retry`.

use starling_engine::Target;
use starling_wire::after::{After, Condition};

use super::*;

fn every_tenth(spec: &JobSpec, index: u32) -> bool {
    spec.name == "array" && index.is_multiple_of(10)
}

/// A job of 30 tasks that has finished with three failures, whose cause is gone.
fn failed_job(seed: u64) -> (World, Vec<NodeId>, JobId) {
    let (mut world, nodes) = cluster(seed, 4);
    world.fails = Some(every_tenth);
    let job = world.submit(nodes[0], array(30, SECOND)).unwrap();
    await_end(&mut world, job, 20 * SECOND);
    world.fails = None;
    (world, nodes, job)
}

#[track_caller]
fn assert_retried_once(world: &mut World, job: JobId) {
    let has_succeeded = |world: &World| world.records(job).all(|(_, job)| all_succeeded(job));
    assert!(
        world.run_until(60 * SECOND, has_succeeded),
        "{:?}",
        record(world, job).counts
    );
    world.run_for(15 * SECOND);
    for (index, starts) in starts(world, job).into_iter().enumerate() {
        assert_eq!(starts > 1, index % 10 == 0, "task {index}");
    }
    let ends = events(world, job, EventKind::JobFinished);
    assert_eq!(
        ends,
        [
            "27 succeeded, 3 failed, 0 stopped",
            "30 succeeded, 0 failed, 0 stopped"
        ]
    );
}

#[test]
fn max_parallel_holds_through_attempts_and_a_failover() {
    for seed in 0..3 {
        let (mut world, nodes) = cluster(seed, 4);
        world.fails = Some(every_tenth);
        let mut spec = array(40, SECOND);
        (spec.restart, spec.attempts, spec.batch.max_parallel) = (Restart::OnFailure, 2, Some(3));
        let job = world.submit(nodes[0], spec).unwrap();
        let exceeds = |world: &World| running(world, job).len() > 3;
        assert!(!world.run_until(9 * SECOND / 2, exceeds));
        let (_, reason) = record(&world, job).waits.clone().unwrap();
        assert!(reason.contains("at most 3 tasks at a time"), "{reason}");
        world.kill(nodes[0], true);
        assert!(!world.run_until(20 * SECOND, exceeds));
        assert_eq!(record(&world, job).counts.succeeded, 36);
    }
}

#[test]
fn max_failures_skips_the_rest_until_a_retry() {
    let (mut world, nodes) = cluster(0, 3);
    world.fails = Some(every_tenth);
    let mut spec = array(30, SECOND);
    (spec.batch.max_parallel, spec.batch.max_failures) = (Some(1), Some(2));
    let job = world.submit(nodes[0], spec).unwrap();
    await_end(&mut world, job, 20 * SECOND);
    for (_, job) in world.records(job) {
        assert_eq!(
            (job.state, job.counts.failed, job.counts.stopped),
            (JobState::Finished, 2, 19)
        );
        assert_eq!(job.skip_reason(10), None);
        assert_eq!(
            job.skip_reason(11).unwrap(),
            "skipped after 2 tasks failed (max_failures)"
        );
    }
    world.fails = None;
    assert_eq!(
        tell(&mut world, job, BatchCommand::Retry(job)),
        Ok(Reply::Retrying(21))
    );
    assert!(!world.run_until(30 * SECOND, |world| running(world, job).len() > 1));
    assert!(all_succeeded(record(&world, job)));
    assert_eq!(
        tell(&mut world, job, BatchCommand::Retry(job)),
        Ok(Reply::Retrying(0))
    );
}

#[test]
fn a_retry_runs_only_failed_tasks_and_releases_dependents() {
    let (mut world, nodes, job) = failed_job(0);
    let mut next = array(1, SECOND);
    let (name, condition) = ("array".to_owned(), Condition::Succeeded);
    (next.name, next.after) = ("next".into(), vec![After { name, condition }]);
    let next = world.submit(nodes[1], next).unwrap();
    world.run_for(5 * SECOND);
    assert!(starts(&world, next).is_empty());
    assert_eq!(
        tell(&mut world, job, BatchCommand::Retry(job)),
        Ok(Reply::Retrying(3))
    );
    assert_retried_once(&mut world, job);
    assert!(all_succeeded(record(&world, next)));
}

#[test]
fn a_running_job_is_retried_but_a_stopped_one_is_not() {
    let (mut world, nodes) = cluster(0, 3);
    world.fails = Some(|_, index| index == 0);
    let job = world.submit(nodes[0], array(100, 2 * SECOND)).unwrap();
    world.run_for(3 * SECOND);
    assert_eq!(
        tell(&mut world, job, BatchCommand::Retry(job)),
        Ok(Reply::Retrying(1))
    );
    world.run_for(5 * SECOND);
    assert_eq!(starts(&world, job)[..2], [2, 1]);
    ask(&mut world, nodes[0], Command::Stop(Target::Job(job))).unwrap();
    let refused = tell(&mut world, job, BatchCommand::Retry(job));
    assert!(
        matches!(refused, Err(CommandError::Over { .. })),
        "{refused:?}"
    );
}

#[test]
fn a_retry_survives_the_loss_or_restart_of_owners() {
    for seed in 0..6 {
        let (mut world, nodes, job) = failed_job(seed);
        tell(&mut world, job, BatchCommand::Retry(job)).unwrap();
        if seed % 2 == 0 {
            world.lose(nodes[0]);
        } else {
            nodes.iter().for_each(|node| world.kill(*node, true));
            nodes.iter().for_each(|node| world.boot(*node));
        }
        assert_retried_once(&mut world, job);
    }
}

#[test]
fn any_owner_retries_a_finished_job_while_the_acting_one_is_cut_off() {
    for seed in 0..4 {
        let (mut world, nodes, job) = failed_job(seed);
        let owner = record(&world, job).owners[1 + seed as usize % 2];
        world.cut(&nodes[..1], &nodes[1..]);
        world.run_for(10 * SECOND);
        ask(&mut world, owner, Command::Batch(BatchCommand::Retry(job))).unwrap();
        world.run_for(20 * SECOND);
        assert!(all_succeeded(world.job(owner, job).unwrap()));
        world.heal();
        assert_retried_once(&mut world, job);
    }
}

/// Runs `count` tasks, a tenth of them twice. Returns the number of simulated events.
fn run_large(count: u32, max_parallel: Option<u32>) -> u64 {
    let (mut world, nodes) = cluster(0, 3);
    (world.checks_consistency, world.keeps_history) = (false, false);
    world.fails = Some(every_tenth);
    let mut spec = array(count, SECOND / 10);
    (spec.need.cpu, spec.batch.max_parallel) = (100, max_parallel);
    let job = world.submit(nodes[0], spec).unwrap();
    await_end(&mut world, job, 3_600 * SECOND);
    world.fails = None;
    assert_eq!(
        tell(&mut world, job, BatchCommand::Retry(job)),
        Ok(Reply::Retrying(count / 10))
    );
    await_end(&mut world, job, 3_600 * SECOND);
    assert!(world.records(job).all(|(_, job)| all_succeeded(job)));
    world.handled()
}

/// For measurements of time and memory, set `STARLING_TASKS`.
#[test]
fn the_work_per_task_does_not_grow_with_the_job() {
    let count = std::env::var("STARLING_TASKS").map_or(3_000, |count| count.parse().unwrap());
    for max_parallel in [None, Some(50)] {
        let [small, large] = [count / 10, count].map(|count| run_large(count, max_parallel));
        assert!(large < 15 * small, "{small} and {large} events");
    }
}

#[test]
fn a_restarted_owner_refuses_a_retry_that_the_others_would_end() {
    let mut options = Options::new(3);
    options.config.retention = 60 * SECOND;
    let (mut world, nodes) = cluster_with(0, options);
    world.fails = Some(every_tenth);
    let job = world.submit(nodes[0], array(3, SECOND)).unwrap();
    await_end(&mut world, job, 20 * SECOND);
    world.run_for(20 * SECOND);
    world.kill(nodes[1], false);
    world.run_for(50 * SECOND);
    world.boot(nodes[1]);
    world.run_for(5 * SECOND);
    assert_eq!(world.records(job).count(), 1);
    let reply = ask(
        &mut world,
        nodes[1],
        Command::Batch(BatchCommand::Retry(job)),
    );
    assert!(reply.unwrap_err().to_string().contains("expired"));
}
