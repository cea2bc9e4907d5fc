//! Rolling updates and scaling of services.

mod anonymous_volumes;
mod host_paths;
mod local_data;
mod partitions;
mod stages;
mod timers;

use std::time::Duration;

use starling_engine::{Command, CommandError, EventKind, JobState, Reply, Target};
use starling_placement::Resources;
use starling_sim::sim::World;
use starling_wire::update::{OnFailure, Order};
use starling_wire::{
    Container, JobId, JobSpec, NodeId, Readiness, Restart, Runtime, TaskId, Update,
};

use crate::acting_owner::acting_job;
use crate::common::{starts, with_containers};

const SECOND: Duration = Duration::from_secs(1);
/// Time from a task's start until it is ready.
const READY_DELAY: Duration = Duration::from_millis(300);

/// A service whose tasks are checked by this command, see the simulator's executor.
fn service(count: u32, check: &[&str]) -> JobSpec {
    JobSpec {
        name: "web".into(),
        count,
        command: vec!["sim".into(), "360000000".into(), "0".into()],
        need: Resources {
            cpu: 10,
            ..Resources::default()
        },
        attempts: u32::MAX,
        restart: Restart::Always,
        ready: Some(Box::new(Readiness {
            command: check.iter().map(|word| (*word).to_owned()).collect(),
            interval_ms: 1_000,
            timeout_ms: 1_000,
            ..Readiness::default()
        })),
        update: Some(Box::new(Update {
            watch_ms: 1_000,
            within_ms: 20_000,
            ..Update::default()
        })),
        ..JobSpec::default()
    }
}

const HEALTHY: &[&str] = &["sim", "300"];
const NEVER: &[&str] = &["false"];

fn replacing(before: JobId, spec: JobSpec) -> JobSpec {
    JobSpec {
        replaces: Some(before),
        ..spec
    }
}

fn formed(seed: u64, nodes: usize) -> (World, Vec<NodeId>) {
    let (mut world, nodes) = with_containers(seed, nodes);
    world.checks_consistency = true;
    (world, nodes)
}

/// The tasks of a job that really run, regardless of the owners' records.
fn running(world: &World, job: JobId) -> Vec<TaskId> {
    let tasks = world.machines.iter().flat_map(|machine| &machine.tasks);
    let runs = tasks.filter(|(id, runs)| id.job == job && runs.ended.is_none());
    runs.map(|(id, _)| *id).collect()
}

/// Number of running tasks of these jobs that have had time to become ready.
fn serving(world: &World, jobs: &[JobId]) -> usize {
    let tasks = jobs.iter().flat_map(|job| running(world, *job));
    let is_ready = |id: &TaskId| {
        let began = world.starts[id].last().map(|(at, _)| *at);
        began.is_some_and(|began| began + READY_DELAY < world.now())
    };
    tasks.filter(is_ready).count()
}

fn count_events(world: &World, job: JobId, kind: EventKind) -> usize {
    let events = world.events.iter();
    let of_it = events.filter(|(_, _, event)| event.kind == kind && event.job == Some(job));
    of_it.count()
}

/// Runs until the update to `job` is complete.
fn complete(world: &mut World, limit: Duration, job: JobId) -> bool {
    world.run_until(limit, |w| {
        acting_job(w, job).is_some_and(|job| job.update.complete)
    })
}

#[test]
fn new_tasks_are_ready_before_old_ones_stop() {
    for seed in 0..10 {
        let (mut world, nodes) = formed(seed, 4);
        let mut last = world.submit(nodes[0], service(3, HEALTHY)).unwrap();
        world.run_for(5 * SECOND);
        for _ in 0..3 {
            let next = replacing(last, service(3, HEALTHY));
            let next = world.submit(nodes[0], next).unwrap();
            let (mut least, mut most) = (usize::MAX, 0);
            let done = world.run_until(60 * SECOND, |w| {
                let there = running(w, last).len() + running(w, next).len();
                least = least.min(serving(w, &[last, next]));
                most = most.max(there);
                running(w, last).is_empty()
                    && acting_job(w, next).is_some_and(|job| job.update.complete)
            });
            assert!(done, "seed {seed}: {:?}", acting_job(&world, next));
            assert!(least >= 3 && most == 4, "seed {seed}: {least}..{most}");
            assert_eq!(running(&world, next).len(), 3);
            assert_eq!(starts(&world, next), [1, 1, 1], "seed {seed}");
            world.run_for(SECOND);
            let old = acting_job(&world, last).map(|job| (job.state, job.counts.stopped));
            assert_eq!(old, Some((JobState::Stopped, 3)), "seed {seed}");
            assert_eq!(count_events(&world, next, EventKind::JobUpdated), 1);
            last = next;
        }
    }
}

#[test]
fn a_version_that_never_becomes_ready_is_rolled_back() {
    for (seed, order) in [(1, Order::StartFirst), (2, Order::StopFirst)] {
        let (mut world, nodes) = formed(seed, 4);
        let old = world.submit(nodes[0], service(3, HEALTHY)).unwrap();
        world.run_for(5 * SECOND);
        let mut spec = replacing(old, service(3, NEVER));
        if let Some(update) = &mut spec.update {
            update.order = order;
        }
        let new = world.submit(nodes[0], spec).unwrap();
        let mut least = usize::MAX;
        let back = world.run_until(60 * SECOND, |w| {
            least = least.min(running(w, old).len());
            count_events(w, new, EventKind::UpdateTakenBack) > 0
        });
        assert!(back && least >= 2, "{order:?}: {least}");
        let whole = |w: &World| running(w, old).len() == 3 && running(w, new).is_empty();
        assert!(world.run_until(20 * SECOND, whole), "{order:?}");
        world.run_for(60 * SECOND);
        assert!(whole(&world), "{order:?}");
        let again = starts(&world, old).iter().sum::<usize>();
        assert_eq!(again, if order == Order::StopFirst { 4 } else { 3 });
        assert_eq!(
            acting_job(&world, new).map(|job| job.state),
            Some(JobState::Stopped)
        );
        // The first version can still be updated.
        let next = world.submit(nodes[0], replacing(old, service(3, HEALTHY)));
        assert!(
            complete(&mut world, 60 * SECOND, next.unwrap()),
            "{order:?}"
        );
    }
}

#[test]
fn a_version_that_crashes_is_rolled_back_or_paused() {
    for (on_failure, kind) in [
        (OnFailure::RollBack, EventKind::UpdateTakenBack),
        (OnFailure::Pause, EventKind::UpdatePaused),
    ] {
        let (mut world, nodes) = formed(3, 3);
        let old = world.submit(nodes[0], service(2, HEALTHY)).unwrap();
        world.run_for(5 * SECOND);
        let mut spec = replacing(old, service(2, HEALTHY));
        spec.command = vec!["sim".into(), "50".into(), "7".into()];
        if let Some(update) = &mut spec.update {
            update.on_failure = on_failure;
        }
        let new = world.submit(nodes[0], spec).unwrap();
        let ends = |w: &World| count_events(w, new, kind) == 1;
        assert!(world.run_until(15 * SECOND, ends), "{on_failure:?}");
        let text = world.events.iter().find(|(_, _, event)| event.kind == kind);
        let text = &text.unwrap().2.detail;
        assert!(text.contains("exited 3 times"), "{text}");
        world.run_for(60 * SECOND);
        assert_eq!(
            (running(&world, old).len(), count_events(&world, new, kind)),
            (2, 1)
        );
        let state = acting_job(&world, new).map(|job| job.state);
        if on_failure == OnFailure::Pause {
            assert_eq!(state, Some(JobState::Active));
            let request = world.command(nodes[0], Command::CancelUpdate(new));
            world.run_for(5 * SECOND);
            assert_eq!(world.replies[&request], Ok(Reply::Done));
        }
        assert!(running(&world, new).is_empty());
    }
}

#[test]
fn a_version_that_crashes_after_it_was_ready_is_rolled_back_after_three_attempts() {
    // Replicas, run time, exit code, and whether the tasks have a readiness check.
    for (count, millis, code, is_checked) in [
        (1, "1000", "1", false),
        (1, "1000", "0", false),
        (3, "1000", "1", true),
        (8, "6000", "1", true),
    ] {
        let (mut world, nodes) = formed(3, 3);
        let old = world.submit(nodes[0], service(count, HEALTHY)).unwrap();
        world.run_for(5 * SECOND);
        let mut spec = replacing(old, service(count, HEALTHY));
        spec.command = vec!["sim".into(), millis.into(), code.into()];
        spec.ready = spec.ready.filter(|_| is_checked);
        spec.update = None;
        let new = world.submit(nodes[0], spec).unwrap();
        let rolled_back = |w: &World| count_events(w, new, EventKind::UpdateTakenBack) == 1;
        assert!(world.run_until(60 * SECOND, rolled_back), "{count} {code}");
        assert_eq!(starts(&world, new).into_iter().max(), Some(3));
        world.run_for(20 * SECOND);
        assert_eq!(running(&world, old).len(), count as usize);
    }
}

#[test]
fn tasks_that_exit_cleanly_after_the_watch_time_do_not_fail_an_update() {
    let (mut world, nodes) = formed(3, 3);
    let old = world.submit(nodes[0], service(2, HEALTHY)).unwrap();
    world.run_for(5 * SECOND);
    // There is no capacity for the fourth task, so the update stays in progress.
    let mut spec = replacing(old, service(4, HEALTHY));
    spec.command = vec!["sim".into(), "3000".into(), "0".into()];
    spec.need.cpu = 3_000;
    spec.update.as_mut().unwrap().within_ms = 600_000;
    let new = world.submit(nodes[0], spec).unwrap();
    let repeated = |w: &World| starts(w, new).first().is_some_and(|starts| *starts > 4);
    assert!(world.run_until(120 * SECOND, repeated));
    assert_eq!(count_events(&world, new, EventKind::UpdateTakenBack), 0);
}

#[test]
fn the_version_before_restarts_is_kept_for_a_rollback() {
    let (mut world, nodes) = partitions::short_retention(1, 3);
    let mut versions = vec![world.submit(nodes[0], service(1, &["sim", "100"])).unwrap()];
    for check in [&["sim", "200"], HEALTHY, HEALTHY, HEALTHY] {
        world.run_for(5 * SECOND);
        let next = replacing(*versions.last().unwrap(), service(1, check));
        versions.push(world.submit(nodes[0], next).unwrap());
        assert!(complete(&mut world, 60 * SECOND, *versions.last().unwrap()));
    }
    world.run_for(200 * SECOND);
    let kept = versions.iter().map(|id| acting_job(&world, *id).is_some());
    assert_eq!(kept.collect::<Vec<_>>(), [false, true, true, true, true]);
}

#[test]
fn the_next_owner_continues_an_update() {
    for seed in 0..12 {
        let (mut world, nodes) = formed(seed, 5);
        let old = world.submit(nodes[0], service(4, HEALTHY)).unwrap();
        world.run_for(5 * SECOND);
        let new = world
            .submit(nodes[0], replacing(old, service(4, HEALTHY)))
            .unwrap();
        world.run_for(Duration::from_millis(500 + 900 * seed));
        let is_done = acting_job(&world, new).is_some_and(|job| job.update.complete);
        world.kill(nodes[0], true);
        assert!(
            !is_done && complete(&mut world, 120 * SECOND, new),
            "seed {seed}"
        );
        let whole = |w: &World| running(w, new).len() == 4 && running(w, old).is_empty();
        assert!(world.run_until(30 * SECOND, whole), "seed {seed}");
        if seed % 2 == 0 {
            world.boot(nodes[0]);
        }
        world.run_for(60 * SECOND);
        assert!(whole(&world), "seed {seed}");
    }
}

#[test]
fn two_versions_never_share_a_volume_or_the_network_of_their_node() {
    let volumes = Container {
        volumes: vec!["db:/db".parse().unwrap()],
        ..Container::default()
    };
    let network = Container {
        runtime: Runtime {
            host_network: true,
            ..Runtime::default()
        },
        ..Container::default()
    };
    for shared in [volumes, network] {
        let version = || JobSpec {
            container: Some(Box::new(Container {
                image: "db".into(),
                ..shared.clone()
            })),
            ..service(1, HEALTHY)
        };
        let (mut world, nodes) = formed(5, 4);
        let old = world.submit(nodes[1], version()).unwrap();
        world.run_for(5 * SECOND);
        let new = world.submit(nodes[1], replacing(old, version())).unwrap();
        let mut most = 0;
        let done = world.run_until(60 * SECOND, |w| {
            most = most.max(running(w, old).len() + running(w, new).len());
            acting_job(w, new).is_some_and(|job| job.update.complete)
        });
        assert!(done && most == 1, "{most}");
    }
}

#[test]
fn an_old_task_stops_first_if_both_do_not_fit() {
    let (mut world, nodes) = formed(6, 2);
    let large = || JobSpec {
        need: Resources {
            cpu: 3_000,
            ..Resources::default()
        },
        ..service(2, HEALTHY)
    };
    let old = world.submit(nodes[0], large()).unwrap();
    world.run_for(5 * SECOND);
    let new = world.submit(nodes[0], replacing(old, large())).unwrap();
    assert!(
        complete(&mut world, 60 * SECOND, new),
        "{:?}",
        acting_job(&world, new)
    );
}

#[test]
fn stopping_a_job_during_an_update_stops_both_versions() {
    let (mut world, nodes) = formed(7, 3);
    let old = world.submit(nodes[0], service(3, HEALTHY)).unwrap();
    world.run_for(5 * SECOND);
    let new = world
        .submit(nodes[0], replacing(old, service(3, HEALTHY)))
        .unwrap();
    world.run_for(3 * SECOND);
    assert!(!running(&world, new).is_empty());
    world.command(nodes[0], Command::Stop(Target::Job(new)));
    world.run_for(10 * SECOND);
    assert!(running(&world, new).is_empty() && running(&world, old).is_empty());
    assert!(acting_job(&world, old).is_some_and(|job| job.state == JobState::Stopped));
}

#[test]
fn a_service_is_scaled_without_a_restart() {
    let (mut world, nodes) = formed(8, 4);
    let job = world.submit(nodes[0], service(3, HEALTHY)).unwrap();
    world.run_for(5 * SECOND);
    let scale = |world: &mut World, count| {
        let request = world.command(nodes[0], Command::Scale { job, count });
        world.run_for(10 * SECOND);
        world.replies[&request].clone()
    };
    for count in [5, 2, 4] {
        assert_eq!(scale(&mut world, count), Ok(Reply::Done));
        assert_eq!(running(&world, job).len(), count as usize);
    }
    assert_eq!(starts(&world, job), [1, 1, 2, 2, 1]);
    // The replica count survives a takeover and a restart of the original owner.
    world.kill(nodes[0], true);
    world.run_for(60 * SECOND);
    assert_eq!(running(&world, job).len(), 4);
    world.boot(nodes[0]);
    world.run_for(60 * SECOND);
    assert_eq!(running(&world, job).len(), 4);
    let batch = JobSpec {
        restart: Restart::Never,
        ..service(2, HEALTHY)
    };
    let batch = world.submit(nodes[0], batch).unwrap();
    let job = batch;
    let request = world.command(nodes[0], Command::Scale { job, count: 3 });
    world.run_for(SECOND);
    let refused = matches!(&world.replies[&request], Err(CommandError::Spec(error)) if error.field == "count");
    assert!(refused);
}
