//! Restarts of the container runtime, with and without its containers surviving.

use std::fs;

use rustix::process::Signal;
use starling_api::{JobRequest, TaskState};

use super::private_runtime::PrivateRuntime;
use super::runtime::is_skipped_on_podman;
use crate::world::{SOON, World, until};

/// A job that records its starts, exits with `code` on SIGTERM, and exits with 0 once the file `go` exists.
fn stoppable(world: &World, code: i32) -> JobRequest {
    let shared = world.root().join("shared");
    fs::create_dir_all(&shared).unwrap();
    let script = format!(
        "trap 'exit {code}' TERM; echo x >> /shared/started; echo before; \
         until [ -e /shared/go ]; do sleep 0.05; done; echo after"
    );
    JobRequest {
        volumes: vec![format!("{}:/shared", shared.display())],
        ..PrivateRuntime::job(&script)
    }
}

async fn starts(world: &World, count: usize) {
    let file = world.root().join("shared/started");
    until("the task records its start", SOON, async || {
        let text = fs::read_to_string(&file).unwrap_or_default();
        if text.lines().count() == count {
            Ok(())
        } else {
            Err(text)
        }
    })
    .await;
}

async fn runs(world: &World, job: &str) {
    world.job_when(0, job, |job| job.summary.running == 1).await;
}

/// Lets the task exit, and asserts that it succeeded on its first attempt after `moves` reschedules.
async fn assert_succeeds(world: &World, job: &str, moves: u32) {
    fs::write(world.root().join("shared/go"), "").unwrap();
    let finished = world.over(0, job).await;
    let task = &finished.tasks[0];
    assert_eq!((task.exit_code, task.attempts), (Some(0), 1), "{task:?}");
    assert_eq!(task.moves, moves, "{task:?}");
}

/// Starts a runtime whose containers stop with it.
async fn runtime_without_live_restore() -> Option<PrivateRuntime> {
    if is_skipped_on_podman("Podman's containers always outlive its service") {
        return None;
    }
    PrivateRuntime::with(&[]).await
}

/// The job has no retries, so it only runs again if the task counts as lost rather than failed or succeeded.
async fn assert_lost_with_runtime(code: i32, signal: Signal) {
    let Some(mut own) = runtime_without_live_restore().await else {
        return;
    };
    let world = World::with(1, &["--docker-host", &own.socket()]).await;
    let job = stoppable(&world, code);
    let job = world.client(0).submit(&job).await.unwrap().job;
    starts(&world, 1).await;
    runs(&world, &job).await;
    own.end(signal);
    own.start().unwrap();
    own.answers().await;
    starts(&world, 2).await;
    assert_succeeds(&world, &job, 1).await;
    own.is_empty().await;
    world.end().await;
}

#[tokio::test]
async fn a_container_stopped_by_a_runtime_shutdown_is_rescheduled() {
    assert_lost_with_runtime(9, Signal::TERM).await;
}

#[tokio::test]
async fn exit_code_zero_during_a_runtime_shutdown_is_not_success() {
    assert_lost_with_runtime(0, Signal::TERM).await;
}

#[tokio::test]
async fn exit_code_zero_after_a_runtime_crash_is_not_success() {
    assert_lost_with_runtime(0, Signal::KILL).await;
}

/// No daemon sees the container exit. The next daemon finds exit code 0 in a restarted runtime.
#[tokio::test]
async fn a_container_stopped_with_its_runtime_while_the_daemon_was_down_is_rescheduled() {
    let Some(mut own) = runtime_without_live_restore().await else {
        return;
    };
    let mut world = World::with(1, &["--docker-host", &own.socket()]).await;
    let job = stoppable(&world, 0);
    let job = world.client(0).submit(&job).await.unwrap().job;
    starts(&world, 1).await;
    runs(&world, &job).await;
    world.noted(0).await;
    assert!(world.fleet.hang_up(0).await.unwrap().success());
    own.end(Signal::TERM);
    own.start().unwrap();
    own.answers().await;
    world.boot(0).await;
    starts(&world, 2).await;
    assert_succeeds(&world, &job, 1).await;
    own.is_empty().await;
    world.end().await;
}

/// The runtime is down for longer than the daemon assumes its containers to be running.
#[tokio::test]
async fn a_container_that_outlives_its_runtime_keeps_running() {
    let Some(mut own) = PrivateRuntime::with(&["--live-restore"]).await else {
        return;
    };
    let world = World::with(1, &["--docker-host", &own.socket()]).await;
    let job = stoppable(&world, 0);
    let job = world.client(0).submit(&job).await.unwrap().job;
    starts(&world, 1).await;
    runs(&world, &job).await;
    own.end(Signal::TERM);
    world
        .job_when(0, &job, |job| job.summary.pending == 1)
        .await;
    own.start().unwrap();
    runs(&world, &job).await;
    assert_succeeds(&world, &job, 1).await;
    starts(&world, 1).await;
    let output = world.cli(0, &["logs", &job]).await.ok();
    assert_eq!(output, "before\nafter\n");
    own.is_empty().await;
    world.end().await;
}

/// A system upgrade restarts both daemon and runtime. Process tasks do not wait for the runtime.
#[tokio::test]
async fn a_daemon_that_starts_before_its_runtime_adopts_its_containers_later() {
    let Some(mut own) = PrivateRuntime::with(&["--live-restore"]).await else {
        return;
    };
    let mut world = World::with(1, &["--docker-host", &own.socket()]).await;
    let job = stoppable(&world, 0);
    let job = world.client(0).submit(&job).await.unwrap().job;
    starts(&world, 1).await;
    runs(&world, &job).await;
    world.noted(0).await;
    assert!(world.fleet.hang_up(0).await.unwrap().success());
    own.end(Signal::TERM);
    world.boot(0).await;
    let output = world.cli(0, &["run", "--wait", "--", "echo", "runs"]).await;
    assert_eq!(output.ok(), "runs\n");
    runs(&world, &job).await;
    own.start().unwrap();
    own.answers().await;
    assert_succeeds(&world, &job, 0).await;
    starts(&world, 1).await;
    own.is_empty().await;
    world.end().await;
}

#[tokio::test]
async fn a_node_whose_runtime_has_a_full_disk_accepts_no_containers() {
    let Some(own) = PrivateRuntime::on_disk(192 << 20).await else {
        return;
    };
    let world = World::with(1, &["--docker-host", &own.socket()]).await;
    let there = |there: bool| {
        let world = &world;
        async move {
            let is = |node: &starling_api::NodeView| node.containers.is_some() == there;
            world.node_when(0, "node-0", SOON, is).await;
        }
    };
    there(true).await;
    let full = own.path("data/full");
    // Write until the disk is full.
    let zeros = format!("cat /dev/zero > {}", full.display());
    let filled = std::process::Command::new("sh")
        .args(["-c", &zeros])
        .output();
    assert!(!filled.unwrap().status.success());
    there(false).await;
    fs::remove_file(&full).unwrap();
    there(true).await;
    let job = world
        .client(0)
        .submit(&PrivateRuntime::job("exit 0"))
        .await
        .unwrap()
        .job;
    let finished = world.over(0, &job).await;
    assert_eq!(
        finished.tasks[0].state,
        TaskState::Succeeded,
        "{finished:?}"
    );
    own.is_empty().await;
    world.end().await;
}
