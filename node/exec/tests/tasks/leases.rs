//! No task outlives its lease, even if the runner or the watchdog is dead or paused.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use starling_exec::{Launch, monotonic};
use starling_wire::Outcome;

use crate::world::{World, is_alive, key, kill, until};

const DAEMON: &str = "(env -i setsid sh -c 'echo $$; exec sleep 60' &); exec sleep 61";

fn signal(pid: u32, signal: Signal) {
    kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), signal).unwrap();
}

fn from_now(time: Duration) -> u64 {
    monotonic() + u64::try_from(time.as_nanos()).unwrap()
}

/// Starts a leased task that spawns a daemon. Returns the PIDs of both.
async fn leased(world: &mut World, index: u32, time: Duration) -> [u32; 2] {
    world.start(Launch {
        lease: Some(from_now(time)),
        ..world.sh(index, DAEMON)
    });
    let main = world.started(index).await;
    let apart = world.output_of(index).await.trim().parse().unwrap();
    [main, apart]
}

fn watchdog(world: &World) -> Option<u32> {
    let runner = world.runner().to_string();
    let entries = fs::read_dir("/proc").unwrap().flatten();
    let mut pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.find(|pid: &u32| {
        let read = |file| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
        let stat = read("stat");
        let parent = stat.rsplit(") ").next().unwrap().split(' ').nth(1);
        is_alive(*pid) && parent == Some(&runner) && read("cmdline").starts_with("task-watchdog")
    })
}

pub(crate) async fn a_lease_expires_while_the_runner_is_paused() {
    let mut world = World::new().await;
    let pids = leased(&mut world, 0, Duration::from_secs(2)).await;
    // A task without a lease keeps running while the runner is paused.
    world.start(world.sh(1, "echo ready; exec sleep 62"));
    let spared = world.started(1).await;
    // A cancelled lease can be set again.
    world.processes().lease(vec![(
        key(0).0,
        1,
        from_now(Duration::from_hours(400 * 24)),
    )]);
    let until_then = from_now(Duration::from_secs(3));
    world.processes().lease(vec![(key(0).0, 1, until_then)]);
    let runner = world.runner();
    // Requests are handled in order, so this confirms that the renewal has arrived.
    assert_eq!(world.run(world.sh(2, "exit 2")).await, Outcome::Exited(2));
    signal(runner, Signal::STOP);
    until(|| !pids.into_iter().any(is_alive)).await;
    assert!(monotonic() >= until_then && is_alive(spared));
    // This renewal is too late. The runner reports the eviction when it resumes.
    world
        .processes()
        .lease(vec![(key(0).0, 1, from_now(Duration::from_secs(60)))]);
    signal(runner, Signal::CONT);
    assert_eq!(world.ended(0).await, Outcome::Evicted);
    world.finish().await;
}

pub(crate) async fn an_exit_before_lease_expiry_keeps_its_outcome() {
    let mut world = World::new().await;
    let until_then = from_now(Duration::from_secs(2));
    world.start(Launch {
        lease: Some(until_then),
        ..world.sh(0, "until [ -e go ]; do sleep 0.01; done; exit 7")
    });
    let main = world.started(0).await;
    let runner = world.runner();
    signal(runner, Signal::STOP);
    fs::write(world.work(0).join("go"), "").unwrap();
    until(|| !is_alive(main)).await;
    assert!(monotonic() < until_then);
    until(|| monotonic() > until_then).await;
    let late = from_now(Duration::from_secs(60));
    world.processes().lease(vec![(key(0).0, 1, late)]);
    signal(runner, Signal::CONT);
    assert_eq!(world.ended(0).await, Outcome::Exited(7));
    world.finish().await;
}

pub(crate) async fn a_leased_task_dies_with_its_runner() {
    let mut world = World::new().await;
    let pids = leased(&mut world, 0, Duration::from_secs(60)).await;
    let runner = world.runner();
    // Like `killall -9`: no daemon is left to start another runner.
    world.disconnect();
    kill(runner);
    until(|| !pids.into_iter().any(is_alive)).await;
    world.connect().await;
    assert_eq!(world.allocations[0].ended, Some(Outcome::Lost));
    world.finish().await;
}

pub(crate) async fn a_watchdog_that_is_gone_is_replaced() {
    let mut world = World::new().await;
    assert_eq!(watchdog(&world), None);
    let pids = leased(&mut world, 0, Duration::from_secs(60)).await;
    for end in [Signal::KILL, Signal::STOP] {
        until(|| watchdog(&world).is_some()).await;
        let first = watchdog(&world).unwrap();
        signal(first, end);
        until(|| watchdog(&world).is_some_and(|pid| pid != first)).await;
    }
    let runner = world.runner();
    world.disconnect();
    kill(runner);
    until(|| !pids.into_iter().any(is_alive)).await;
    world.connect().await;
    world.finish().await;
}

pub(crate) async fn without_runner_and_watchdog_the_main_process_dies() {
    let mut world = World::new().await;
    let [main, apart] = leased(&mut world, 0, Duration::from_secs(60)).await;
    let (runner, watchdog) = (world.runner(), watchdog(&world).unwrap());
    world.disconnect();
    signal(watchdog, Signal::STOP);
    kill(runner);
    kill(watchdog);
    until(|| !is_alive(main)).await;
    // The next runner kills the task's remaining process.
    assert!(is_alive(apart));
    world.connect().await;
    assert!(!is_alive(apart));
    world.finish().await;
}
