//! Preemption, holds for large tasks, named resources and reclamation.

use std::sync::Arc;

use starling_engine::{CommandError, CpuTime, Input, Target};
use starling_placement::Priority;
use starling_placement::items::WHOLE;
use starling_sim::sim::SLOW_STOP;
use starling_wire::Message;
use starling_wire::jobs::JobMessage;

use super::*;

fn gpu_job(name: &str, count: u32, amount: u32) -> JobSpec {
    with(batch(name, count, 100, HOUR), |it| {
        it.resources = [("gpu".into(), amount)].into()
    })
}

#[test]
fn a_service_preempts_the_youngest_batch_task_without_failing_it() {
    for (seed, size) in [(0, 3), (1, 3), (2, 70)] {
        let (mut world, nodes) = cluster(seed, size, 0);
        start(
            &mut world,
            nodes[0],
            batch("old", 4 * size as u32 - 1, 1_000, HOUR),
        );
        world.run_for(30 * SECOND);
        let mut young = batch("young", 1, 1_000, 20 * SECOND);
        young.env.insert(SLOW_STOP.into(), "1".into());
        let young = start(&mut world, nodes[1], young);
        world.run_for(SECOND);
        // Other batch work waits for any capacity that is freed.
        world.submit(nodes[1], batch("next", 9, 500, HOUR)).unwrap();
        let web = world
            .submit(nodes[2], service("home/web", 1, 1_000))
            .unwrap();
        await_running(&mut world, web, 1, 6 * SECOND);
        assert_eq!(
            preemptions(&world),
            ["preempted by home/web, which has the priority service"]
        );
        world.run_for(SECOND);
        let task = &world.job(nodes[1], young).unwrap().tasks[0];
        assert_eq!(
            (task.attempts, task.moves, task.state.is_over()),
            (0, 1, false)
        );
        assert!(task.past[0].why.contains("home/web"));
    }
}

#[test]
fn a_service_preempts_again_when_a_higher_priority_takes_the_freed_capacity() {
    let (mut world, nodes) = cluster(0, 1, 0);
    let mut slow = batch("slow", 4, 1_000, HOUR);
    slow.env.insert(SLOW_STOP.into(), "1".into());
    start(&mut world, nodes[0], slow);
    let web = world.submit(nodes[0], service("web", 1, 1_000)).unwrap();
    world.run_for(SECOND);
    let dns = with(service("dns", 1, 1_000), |it| {
        it.priority = Some(Priority::System)
    });
    let dns = world.submit(nodes[0], dns).unwrap();
    // Two grace periods. The first hold would time out after 15 s.
    await_running(&mut world, web, 1, 12 * SECOND);
    assert_eq!(
        (hosts(&world, dns).len(), preemptions(&world).len()),
        (1, 2)
    );
}

#[test]
fn only_lower_priorities_are_preempted() {
    let (mut world, nodes) = cluster(0, 1, 0);
    start(&mut world, nodes[0], service("web", 4, 1_000));
    let second = world.submit(nodes[0], service("second", 1, 1_000)).unwrap();
    world.run_for(60 * SECOND);
    assert!(hosts(&world, second).is_empty() && preemptions(&world).is_empty());
    start(
        &mut world,
        nodes[0],
        with(service("dns", 1, 2_000), |it| {
            it.priority = Some(Priority::System)
        }),
    );
    assert_eq!(preemptions(&world).len(), 2);
}

#[test]
fn a_job_of_an_older_version_is_never_preempted() {
    let (mut world, nodes) = cluster(0, 2, 0);
    let old = batch("old", 1, 4_000, HOUR);
    // The owner never answers, as if it had no record of the job yet.
    world.loses = Some(Box::new(|_, _, message| {
        matches!(message, Message::Jobs(JobMessage::Reports { .. }))
    }));
    let (request, job, spec, tasks) = (1, JobId(7), Arc::new(old), vec![(0, 1)]);
    let claim = JobMessage::Claim {
        request,
        job,
        spec,
        tasks,
        owners: vec![],
        load: None,
    };
    world.inject(nodes[1], nodes[0], &Message::Jobs(claim));
    await_running(&mut world, job, 1, SECOND);
    let web = world.submit(nodes[0], service("web", 2, 4_000)).unwrap();
    world.run_for(60 * SECOND);
    assert_eq!(
        (hosts(&world, job), hosts(&world, web)),
        (vec![nodes[0]], vec![nodes[1]])
    );
}

#[test]
fn a_large_task_gets_a_hold_when_small_ones_keep_bypassing_it() {
    for seed in 0..4 {
        let (mut world, nodes) = cluster(seed, 2, 0);
        world.submit(nodes[0], backlog("small", 250)).unwrap();
        world.run_for(5 * SECOND);
        let large = world
            .submit(nodes[seed as usize % 2], batch("large", 1, 4_000, HOUR))
            .unwrap();
        world.run_for(25 * SECOND);
        assert!(hosts(&world, large).is_empty());
        await_running(&mut world, large, 1, 40 * SECOND);
        world.run_for(SECOND);
        assert!(
            nodes
                .iter()
                .all(|node| world.engine(*node).unwrap().holds().count() == 0)
        );
        assert!(preemptions(&world).is_empty());
    }
}

#[test]
fn items_are_assigned_once_also_across_a_restart() {
    let (mut world, nodes) = cluster(0, 1, 2);
    let halves = start(&mut world, nodes[0], gpu_job("halves", 2, 500));
    let whole = world.submit(nodes[0], gpu_job("whole", 2, WHOLE)).unwrap();
    world.run_for(5 * SECOND);
    world.kill(nodes[0], false);
    world.boot(nodes[0]);
    world.run_for(30 * SECOND);
    let tasks = world.machines[&nodes[0]].tasks.values();
    let mut ids: Vec<_> = tasks
        .map(|runs| runs.spec.env["STARLING_RESOURCE_GPU"].clone())
        .collect();
    ids.sort();
    assert_eq!(ids, ["0", "0", "1"]);
    assert!(waits(&world, nodes[0], whole).contains("1 gpu"));
    world.command(nodes[0], Command::Stop(Target::Job(halves)));
    await_running(&mut world, whole, 2, SECOND);
    let error = world
        .submit(nodes[0], gpu_job("three", 1, 3 * WHOLE))
        .unwrap_err();
    let CommandError::Impossible(misses) = error else {
        panic!("{error}")
    };
    assert_eq!(
        misses[0].miss.to_string(),
        "insufficient gpu: 3 requested, the node has 2"
    );
}

#[test]
fn the_last_free_item_is_found_and_an_item_is_freed_by_preemption() {
    let (mut world, nodes) = cluster(0, 30, 1);
    start(
        &mut world,
        nodes[0],
        with(gpu_job("spare", 29, WHOLE), |it| {
            it.priority = Some(Priority::BestEffort)
        }),
    );
    let last = world.submit(nodes[1], gpu_job("last", 1, WHOLE)).unwrap();
    await_running(&mut world, last, 1, SECOND);
    assert!(preemptions(&world).is_empty());
    start(&mut world, nodes[1], gpu_job("more", 1, WHOLE));
    assert_eq!(preemptions(&world).len(), 1);
}

#[test]
fn best_effort_tasks_use_idle_reservations_and_yield_them() {
    let (mut world, nodes) = cluster(0, 1, 0);
    let node = nodes[0];
    let web = start(&mut world, node, service("web", 1, 4_000));
    let spare = with(batch("spare", 4, 1_000, HOUR), |it| {
        it.priority = Some(Priority::BestEffort)
    });
    let spare = world.submit(node, spare).unwrap();
    let (task, epoch) = (
        world.job(node, web).unwrap().task_id(0),
        world.job(node, web).unwrap().tasks[0].epoch,
    );
    let mut time = CpuTime::default();
    let mut run = |world: &mut World, cores: f64, seconds: u32| {
        for _ in 0..seconds {
            (time.over, time.wanted) = (time.over + SECOND, time.wanted + SECOND.mul_f64(cores));
            world.input(node, Input::CpuTimes(vec![(task, epoch, time)]));
            let sample = starling_engine::HostSample {
                memory_available: 1 << 30,
                ..Default::default()
            };
            world.input(node, Input::Sample(sample));
            world.run_for(SECOND);
        }
        hosts(world, spare).len()
    };
    assert_eq!(run(&mut world, 0.5, 2), 0);
    assert_eq!(run(&mut world, 0.5, 2), 3);
    // Until the demand has lasted, their low weight is enough.
    assert_eq!(run(&mut world, 2.5, 60), 3);
    assert_eq!(run(&mut world, 2.5, 60), 1);
    world.command(node, Command::Stop(Target::Job(web)));
    await_running(&mut world, spare, 4, 10 * SECOND);
    start(&mut world, node, batch("batch", 3, 1_000, HOUR));
    await_running(&mut world, spare, 1, SECOND);
}

#[test]
fn a_service_preempts_batch_tasks_within_its_quota() {
    // The owners of two batch jobs, the service's size, and the number of victims.
    for (owners, cpu, victims) in [([0, 0], 500, 1), ([1, 2], 700, 2), ([0, 1], 1_500, 3)] {
        let (mut world, nodes) = cluster(1, 4, 0);
        set_project(&mut world, nodes[0], "home", None, Some(2_000));
        let jobs = [("home/a", owners[0]), ("home/b", owners[1])]
            .map(|(name, owner)| start(&mut world, nodes[owner], batch(name, 2, 500, HOUR)));
        let wiki = world
            .submit(nodes[0], service("home/wiki", 1, cpu))
            .unwrap();
        await_running(&mut world, wiki, 1, 20 * SECOND);
        // This one would not fit without any batch task either.
        let large = world
            .submit(nodes[3], service("home/large", 1, 1_900))
            .unwrap();
        world.run_for(60 * SECOND);
        assert_eq!(preemptions(&world).len(), victims);
        for (job, node) in [(large, nodes[3]), (wiki, nodes[0])] {
            world.command(node, Command::Stop(Target::Job(job)));
            world.run_for(5 * SECOND);
        }
        for job in jobs {
            await_running(&mut world, job, 2, 20 * SECOND);
        }
    }
}
