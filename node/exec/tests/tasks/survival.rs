//! Recovery from a dead daemon, a dead runner and corrupt files. Tasks keep running, are adopted, or are reported as
//! lost.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use starling_exec::ExecEvent;
use starling_wire::Outcome;

use crate::world::{EVENT_TIMEOUT, World, is_alive, key, kill, until};

pub(crate) async fn tasks_outlive_the_daemon() {
    let mut world = World::new().await;
    world.start(world.sh(0, "echo ready; exec sleep 60"));
    world.start(world.sh(1, "until [ -e go ]; do sleep 0.01; done; echo late; exit 9"));
    assert_eq!(world.run(world.sh(2, "exit 2")).await, Outcome::Exited(2));
    let (pid, other) = (world.started(0).await, world.started(1).await);
    let runner = world.runner();
    world.disconnect();
    fs::write(world.work(1).join("go"), "").unwrap();
    until(|| !is_alive(other)).await;
    until(|| world.output(1) == "late\n").await;
    world.connect().await;
    assert!(world.runner() == runner && is_alive(pid));
    let allocations = |index: usize| &world.allocations[index];
    assert_eq!(
        (
            world.allocations.len(),
            allocations(0).pid,
            &allocations(0).ended
        ),
        (3, pid, &None)
    );
    assert_eq!(allocations(1).ended, Some(Outcome::Exited(9)));
    assert_eq!(allocations(2).ended, Some(Outcome::Exited(2)));
    world.executor().acknowledge(vec![key(1), key(2)]);
    world.executor().stop(key(0).0, 1, Outcome::Evicted);
    assert_eq!(world.ended(0).await, Outcome::Evicted);
    world.finish().await;
}

pub(crate) async fn a_dead_runner_is_replaced_and_its_tasks_lost() {
    let mut world = World::new().await;
    // One task stays in its process group. The child of the other starts a new session.
    world.start(world.sh(0, "echo ready; exec sleep 60"));
    world.start(world.sh(1, "setsid sh -c 'echo $$; exec sleep 60' & wait"));
    assert_eq!(world.run(world.sh(2, "exit 0")).await, Outcome::Exited(0));
    let pid = world.started(0).await;
    world.output_of(0).await;
    let apart: u32 = world.output_of(1).await.trim().parse().unwrap();
    let runner = world.runner();
    kill(runner);
    let lost = |event: &ExecEvent| (*event == ExecEvent::RunnerLost).then_some(());
    world.find(lost).await;
    assert_eq!(world.ended(0).await, Outcome::Lost);
    assert_eq!(world.ended(1).await, Outcome::Lost);
    assert!(!is_alive(pid) && !is_alive(apart) && world.runner() != runner);
    assert_eq!(world.run(world.sh(3, "exit 3")).await, Outcome::Exited(3));
    world.executor().acknowledge((0..4).map(key).collect());
    world.disconnect();
    world.connect().await;
    assert_eq!(world.allocations, []);
    world.finish().await;
}

/// Returns a world whose runner has a task, and the PID of that task.
async fn impatient_world() -> (World, u32) {
    let mut world = World::with(|config| config.hang_timeout = Duration::from_secs(4)).await;
    world.start(world.sh(0, "exec sleep 600"));
    let pid = world.started(0).await;
    (world, pid)
}

fn pause(pid: u32) {
    kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), Signal::STOP).unwrap();
}

pub(crate) async fn a_hung_runner_is_replaced() {
    let (mut world, pid) = impatient_world().await;
    // A runner that responds outlives a task that takes longer than the timeout.
    assert_eq!(world.run(world.sh(1, "sleep 6")).await, Outcome::Exited(0));
    let runner = world.runner();
    pause(runner);
    assert_eq!(world.ended(0).await, Outcome::Lost);
    assert!(!is_alive(pid) && world.runner() != runner);
    assert_eq!(world.run(world.sh(2, "exit 3")).await, Outcome::Exited(3));
    world.finish().await;
}

pub(crate) async fn the_next_daemon_replaces_a_hung_runner() {
    let (mut world, pid) = impatient_world().await;
    pause(world.runner());
    world.disconnect();
    world.connect().await;
    assert_eq!(world.allocations[0].ended, Some(Outcome::Lost));
    assert!(!is_alive(pid));
    world.finish().await;
}

pub(crate) async fn orphans_are_found_by_the_next_daemon() {
    let mut world = World::new().await;
    world.start(world.sh(0, "trap '' TERM; echo ready; while :; do sleep 0.01; done"));
    assert_eq!(world.run(world.sh(2, "exit 0")).await, Outcome::Exited(0));
    world.executor().acknowledge(vec![key(2)]);
    // Requests are handled in order, so this confirms the acknowledgement.
    assert_eq!(world.run(world.sh(1, "exit 8")).await, Outcome::Exited(8));
    let (pid, runner) = (world.started(0).await, world.runner());
    world.output_of(0).await;
    world.disconnect();
    kill(runner);
    until(|| !is_alive(runner)).await;
    assert!(is_alive(pid));
    world.connect().await;
    assert!(!is_alive(pid));
    let ends: Vec<_> = world
        .allocations
        .iter()
        .map(|allocations| (allocations.task, allocations.ended.clone()))
        .collect();
    let lost = (key(0).0, Some(Outcome::Lost));
    assert_eq!(ends, [lost, (key(1).0, Some(Outcome::Exited(8)))]);
    world.finish().await;
}

pub(crate) async fn garbage_on_the_socket_is_harmless() {
    let mut world = World::new().await;
    world.start(world.sh(0, "echo ready; exec sleep 60"));
    world.output_of(0).await;
    let socket = world.dir().join("runner.sock");
    assert_eq!(
        fs::metadata(&socket).unwrap().permissions().mode() & 0o777,
        0o600
    );
    let runner = world.runner();
    for bytes in [
        &b"\xff\xff\xff\xff\xff"[..],
        b"\x09\x00\x00\x00\x01garbage!",
        b"\x02\0\0\0\x63\0",
    ] {
        let mut stranger = UnixStream::connect(&socket).unwrap();
        stranger.set_read_timeout(Some(EVENT_TIMEOUT)).unwrap();
        let _ = stranger.write_all(bytes);
        let mut answer = Vec::new();
        // The runner closes the connection, with a reset if data was unread.
        let _ = stranger.read_to_end(&mut answer);
        assert!(answer.len() < 10);
    }
    // Each connection briefly replaces the daemon's, and the daemon reconnects by itself.
    assert_eq!(world.run(world.sh(1, "exit 1")).await, Outcome::Exited(1));
    world.executor().stop(key(0).0, 1, Outcome::Stopped);
    assert_eq!(world.ended(0).await, Outcome::Stopped);
    assert_eq!(world.runner(), runner);
    world.finish().await;
}

pub(crate) async fn an_idle_runner_exits() {
    let mut world = World::with(|config| config.idle_exit = Duration::from_millis(50)).await;
    let runner = world.runner();
    world.start(world.sh(0, "until [ -e go ]; do sleep 0.01; done; exit 1"));
    world.started(0).await;
    world.disconnect();
    // The runner stays as long as the task runs.
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(is_alive(runner));
    fs::write(world.work(0).join("go"), "").unwrap();
    until(|| !is_alive(runner)).await;
    world.connect().await;
    assert_eq!(world.allocations[0].ended, Some(Outcome::Exited(1)));
    world.finish().await;
}

pub(crate) async fn a_corrupt_journal_is_tolerated() {
    let mut world = World::new().await;
    assert_eq!(world.run(world.sh(0, "exit 8")).await, Outcome::Exited(8));
    let runner = world.runner();
    world.disconnect();
    kill(runner);
    until(|| !is_alive(runner)).await;
    let path = world.dir().join("runner.log");
    fs::File::options()
        .append(true)
        .open(&path)
        .unwrap()
        .write_all(&[0x5a; 1000])
        .unwrap();
    world.connect().await;
    assert_eq!(world.allocations[0].ended, Some(Outcome::Exited(8)));
    let runner = world.runner();
    world.disconnect();
    kill(runner);
    until(|| !is_alive(runner)).await;
    fs::write(&path, [0xff; 5000]).unwrap();
    world.connect().await;
    assert_eq!(world.allocations, []);
    assert_eq!(world.run(world.sh(1, "exit 1")).await, Outcome::Exited(1));
    world.finish().await;
}
