//! Containers whose daemon, node or runtime fails, temporarily or permanently.

use starling_api::{JobDetail, JobRequest, ReconcilePolicy, RestartPolicy, TaskState};

use super::running::in_container;
use super::runtime::{Runtime, SocketProxy, docker, none_left};
use crate::world::{SOON, World, all_succeeded_once, until};

/// A job that records each start, and prints a line before and after the file `go` appears.
fn gated_job(runtime: &Runtime, world: &World) -> JobRequest {
    let shared = world.root().join("shared");
    std::fs::create_dir_all(&shared).unwrap();
    let script = "echo $STARLING_EPOCH >> /shared/started; echo before; \
                  until [ -e /shared/go ]; do sleep 0.05; done; echo after; exit 7";
    JobRequest {
        volumes: vec![format!("{}:/shared:shared", shared.display())],
        ..in_container(runtime, script)
    }
}

async fn starts(world: &World, count: usize) {
    let file = world.root().join("shared/started");
    until("the task records its start", SOON, async || {
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        if text.lines().count() == count {
            Ok(())
        } else {
            Err(text)
        }
    })
    .await;
}

fn open_gate(world: &World) {
    std::fs::write(world.root().join("shared/go"), "").unwrap();
}

#[tokio::test]
async fn output_written_while_the_daemon_is_down_keeps_its_time() {
    let Some(mut runtime) = Runtime::get() else {
        return;
    };
    let mut world = World::of(1).await;
    let node = runtime.node(&world, 0).await;
    let request = gated_job(&runtime, &world);
    let job = world.client(0).submit(&request).await.unwrap().job;
    starts(&world, 1).await;
    world.noted(0).await;
    world.fleet.kill(0, true);
    open_gate(&world);
    let container = &Runtime::containers(&node)[0];
    docker(&["wait", container]).unwrap();
    let down = super::runtime::run("date", &["-u", "+%FT%T.%NZ"]).unwrap();
    world.boot(0).await;
    world.over(0, &job).await;
    let timed = world.cli(0, &["logs", "-t", &job]).await.ok();
    let texts: Vec<_> = timed
        .lines()
        .map(|line| line.split_once(' ').unwrap().1)
        .collect();
    assert_eq!(texts, ["before", "after"]);
    let since = world.cli(0, &["logs", "--since", down.trim(), &job]).await;
    assert_eq!(since.ok(), "", "{timed}");
    runtime.end(world).await;
}

#[tokio::test]
async fn a_killed_daemon_finds_its_containers_again() {
    let Some(mut runtime) = Runtime::get() else {
        return;
    };
    let mut world = World::of(1).await;
    let node = runtime.node(&world, 0).await;
    let job = world
        .client(0)
        .submit(&gated_job(&runtime, &world))
        .await
        .unwrap();
    let id = format!("{}.0", job.job);
    starts(&world, 1).await;
    world.noted(0).await;
    world.fleet.kill(0, true);
    assert_eq!(Runtime::containers(&node).len(), 1);
    world.boot(0).await;
    world
        .job_when(0, &job.job, |job| job.summary.running == 1)
        .await;
    open_gate(&world);
    let finished = world.over(0, &job.job).await;
    let task = &finished.tasks[0];
    assert_eq!((task.exit_code, task.attempts), (Some(7), 1), "{task:?}");
    starts(&world, 1).await;
    assert_eq!(world.cli(0, &["logs", &id]).await.ok(), "before\nafter\n");
    none_left(&node).await;
    runtime.end(world).await;
}

#[tokio::test]
async fn a_daemon_killed_during_many_starts_neither_leaks_nor_loses_containers() {
    let Some(mut runtime) = Runtime::get() else {
        return;
    };
    let mut world = World::of(1).await;
    let node = runtime.node(&world, 0).await;
    let job = JobRequest {
        count: 16,
        restart: Some(RestartPolicy::OnFailure),
        ..in_container(&runtime, "echo $STARLING_INDEX; sleep 0.2")
    };
    let job = world.client(0).submit(&job).await.unwrap().job;
    world.job_when(0, &job, |job| job.summary.over() >= 3).await;
    world.fleet.kill(0, true);
    world.boot(0).await;
    let finished = world.over(0, &job).await;
    all_succeeded_once(&finished, 16);
    for task in &finished.tasks {
        let output = world.cli(0, &["logs", &task.id]).await.ok();
        assert_eq!(output, format!("{}\n", task.index));
    }
    none_left(&node).await;
    runtime.end(world).await;
}

#[tokio::test]
async fn an_exit_while_the_daemon_is_down_is_reported_after_its_restart() {
    let Some(mut runtime) = Runtime::get() else {
        return;
    };
    let mut world = World::of(1).await;
    let node = runtime.node(&world, 0).await;
    let job = world
        .client(0)
        .submit(&gated_job(&runtime, &world))
        .await
        .unwrap();
    starts(&world, 1).await;
    world.noted(0).await;
    world.fleet.kill(0, true);
    open_gate(&world);
    let name = Runtime::containers(&node).remove(0);
    assert_eq!(docker(&["wait", &name]).unwrap().trim(), "7");
    world.boot(0).await;
    let finished = world.over(0, &job.job).await;
    assert_eq!(finished.tasks[0].exit_code, Some(7), "{finished:?}");
    let output = world.cli(0, &["logs", &format!("{}.0", job.job)]).await;
    assert_eq!(output.ok(), "before\nafter\n");
    starts(&world, 1).await;
    runtime.end(world).await;
}

#[tokio::test]
async fn a_stop_that_completes_while_the_daemon_is_down_counts_as_stopped() {
    let Some(mut runtime) = Runtime::get() else {
        return;
    };
    let mut world = World::of(1).await;
    let node = runtime.node(&world, 0).await;
    let script = "trap 'echo stopping; until [ -e /shared/go ]; do sleep 0.05; done; exit 9' TERM; \
                  echo up > /shared/started; while :; do sleep 0.05; done";
    let job = JobRequest {
        command: vec!["sh".into(), "-c".into(), script.into()],
        grace: Some("60s".into()),
        ..gated_job(&runtime, &world)
    };
    let job = world.client(0).submit(&job).await.unwrap().job;
    starts(&world, 1).await;
    world.noted(0).await;
    world.cli(0, &["stop", &job]).await.ok();
    until("the task has received SIGTERM", SOON, async || {
        let output = world.cli(0, &["logs", &job]).await.ok();
        if output == "stopping\n" {
            Ok(())
        } else {
            Err(output)
        }
    })
    .await;
    let listed = world.cli(0, &["ps", &job]).await.ok();
    assert!(listed.contains("waits for the task to exit"), "{listed}");
    world.fleet.kill(0, true);
    open_gate(&world);
    let name = Runtime::containers(&node).remove(0);
    assert_eq!(docker(&["wait", &name]).unwrap().trim(), "9");
    world.boot(0).await;
    let finished = world.over(0, &job).await;
    assert_eq!(finished.tasks[0].state, TaskState::Stopped, "{finished:?}");
    runtime.end(world).await;
}

#[tokio::test]
async fn an_instance_that_exited_unnoticed_does_not_replace_a_running_one() {
    let Some(mut runtime) = Runtime::get() else {
        return;
    };
    let mut world = World::of(2).await;
    let service = JobRequest {
        restart: Some(RestartPolicy::Always),
        constraints: vec!["name!=node-0".into()],
        ..gated_job(&runtime, &world)
    };
    // The task's node is the acting owner, and has stored the task as running.
    let job = world.client(1).submit(&service).await.unwrap().job;
    starts(&world, 1).await;
    let node = runtime.node(&world, 1).await;
    world.noted(1).await;
    world.fleet.add().await.unwrap();
    world.formed(3).await;
    world.fleet.kill(1, true);
    docker(&["kill", &Runtime::containers(&node)[0]]).unwrap();
    let runs_there = |job: &JobDetail| {
        let task = &job.tasks[0];
        let node = task.node.as_ref();
        task.state == TaskState::Running && node.is_some_and(|node| node.name == "node-2")
    };
    world.job_when(0, &job, runs_there).await;
    starts(&world, 2).await;
    world.boot(1).await;
    world.formed(3).await;
    // The first instance's exit was reported and processed.
    none_left(&node).await;
    world.job_when(1, &job, runs_there).await;
    starts(&world, 2).await;
    world.cli(0, &["stop", &job]).await.ok();
    world.over(0, &job).await;
    runtime.end(world).await;
}

#[tokio::test]
async fn a_container_of_a_dead_node_is_rescheduled_and_the_orphan_removed() {
    let Some(mut runtime) = Runtime::get() else {
        return;
    };
    let mut world = World::of(3).await;
    world.keep_address(2).await;
    let dead = runtime.node(&world, 2).await;
    let job = JobRequest {
        constraints: vec!["name in (node-1, node-2)".into()],
        reconcile: Some(ReconcilePolicy::Replacement),
        ..gated_job(&runtime, &world)
    };
    // Place the task on the node that will be killed.
    world.cli(0, &["drain", "node-1"]).await.ok();
    let job = world.client(0).submit(&job).await.unwrap().job;
    starts(&world, 1).await;
    world
        .job_when(0, &job, |job| job.summary.running == 1)
        .await;
    world.cli(0, &["undrain", "node-1"]).await.ok();
    world.noted(2).await;
    world.fleet.kill(2, true);
    // The runtime keeps running, as it would on a partitioned node.
    assert_eq!(Runtime::containers(&dead).len(), 1);
    starts(&world, 2).await;
    let moved = world
        .job_when(0, &job, |job| {
            let task = &job.tasks[0];
            let there = task.node.as_ref().is_some_and(|node| node.name == "node-1");
            there && task.state == TaskState::Running
        })
        .await;
    assert_eq!(moved.tasks[0].moves, 1, "{moved:?}");
    let successor = runtime.node(&world, 1).await;
    assert_eq!(Runtime::containers(&successor).len(), 1);
    world.boot(2).await;
    none_left(&dead).await;
    assert_eq!(Runtime::containers(&successor).len(), 1);
    open_gate(&world);
    let finished = world.over(0, &job).await;
    assert_eq!(finished.tasks[0].exit_code, Some(7), "{finished:?}");
    starts(&world, 2).await;
    runtime.end(world).await;
}

#[tokio::test]
async fn a_short_runtime_outage_does_not_restart_containers() {
    let Some(mut runtime) = Runtime::get() else {
        return;
    };
    let directory = crate::world::temp_dir();
    let mut proxy = SocketProxy::new(directory.path());
    let world = World::with(1, &["--docker-host", proxy.path()]).await;
    let node = runtime.node(&world, 0).await;
    let job = world
        .client(0)
        .submit(&gated_job(&runtime, &world))
        .await
        .unwrap()
        .job;
    starts(&world, 1).await;
    world
        .job_when(0, &job, |job| job.summary.running == 1)
        .await;
    proxy.close().await;
    // The node reports that it cannot run containers.
    world
        .node_when(0, "node-0", SOON, |node| node.containers.is_none())
        .await;
    let refused = world
        .cli(0, &["run", "--image", &runtime.image, "--", "true"])
        .await;
    let refused = refused.fails(1);
    assert!(refused.contains("cannot run containers"), "{refused}");
    proxy.open();
    world
        .node_when(0, "node-0", SOON, |node| node.containers.is_some())
        .await;
    open_gate(&world);
    let finished = world.over(0, &job).await;
    assert_eq!(finished.tasks[0].exit_code, Some(7), "{finished:?}");
    starts(&world, 1).await;
    let output = world.cli(0, &["logs", &job]).await;
    assert_eq!(output.ok(), "before\nafter\n");
    none_left(&node).await;
    runtime.end(world).await;
}

#[tokio::test]
async fn foreign_containers_are_left_alone() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let mut world = World::of(1).await;
    let names = ["stranger", "neighbour"].map(|name| format!("{name}-{}", std::process::id()));
    let label = "--label=starling.node=another-node";
    for (name, label) in names.iter().zip(["--label=x=y", label]) {
        let image = &runtime.image;
        docker(&["run", "-d", "--name", name, label, image, "sleep", "600"]).unwrap();
    }
    world.fleet.kill(0, true);
    world.boot(0).await;
    let job = JobRequest {
        count: 2,
        ..in_container(&runtime, "exit 0")
    };
    let job = world.client(0).submit(&job).await.unwrap().job;
    all_succeeded_once(&world.over(0, &job).await, 2);
    let format = ["inspect", "--format", "{{.State.Running}}"];
    let running = names
        .iter()
        .map(|name| docker(&[&format[..], &[name]].concat()));
    let running: Vec<_> = running.collect();
    for name in &names {
        docker(&["rm", "-f", name]).unwrap();
    }
    for running in running {
        assert_eq!(running.unwrap().trim(), "true");
    }
    runtime.end(world).await;
}

#[tokio::test]
async fn a_start_interrupted_by_a_runtime_outage_resumes() {
    let Some(mut runtime) = Runtime::get() else {
        return;
    };
    let directory = crate::world::temp_dir();
    let mut proxy = SocketProxy::new(directory.path());
    let world = World::with(1, &["--docker-host", proxy.path()]).await;
    let node = runtime.node(&world, 0).await;
    let job = world
        .client(0)
        .submit(&gated_job(&runtime, &world))
        .await
        .unwrap()
        .job;
    // Disconnect during the start, when the container exists but the daemon does not know that yet.
    until(
        "there is a container",
        SOON,
        async || match Runtime::containers(&node).len() {
            1 => Ok(()),
            n => Err(n.to_string()),
        },
    )
    .await;
    proxy.close().await;
    proxy.open();
    open_gate(&world);
    let finished = world.over(0, &job).await;
    assert_eq!(finished.tasks[0].exit_code, Some(7), "{finished:?}");
    starts(&world, 1).await;
    none_left(&node).await;
    runtime.end(world).await;
}

#[tokio::test]
async fn a_new_node_in_a_wiped_data_directory_removes_the_old_containers() {
    let Some(mut runtime) = Runtime::get() else {
        return;
    };
    let mut world = World::of(1).await;
    let wiped = runtime.node(&world, 0).await;
    let job = JobRequest {
        networks: [("app".to_owned(), vec!["web".to_owned()])].into(),
        ..gated_job(&runtime, &world)
    };
    world.client(0).submit(&job).await.unwrap();
    starts(&world, 1).await;
    world.fleet.kill(0, false);
    assert_eq!(Runtime::containers(&wiped).len(), 1);
    let dir = world.member(0).dir.clone();
    std::fs::remove_dir_all(&dir).unwrap();
    std::fs::create_dir(&dir).unwrap();
    world.boot(0).await;
    assert_ne!(runtime.node(&world, 0).await, wiped);
    none_left(&wiped).await;
    runtime.end(world).await;
}

#[tokio::test]
async fn output_continues_after_a_manual_container_restart() {
    let Some(mut runtime) = Runtime::get() else {
        return;
    };
    let world = World::of(1).await;
    let node = runtime.node(&world, 0).await;
    let job = gated_job(&runtime, &world);
    let job = world.client(0).submit(&job).await.unwrap().job;
    starts(&world, 1).await;
    world
        .job_when(0, &job, |job| job.summary.running == 1)
        .await;
    let name = Runtime::containers(&node).remove(0);
    docker(&["restart", "-t", "0", &name]).unwrap();
    starts(&world, 2).await;
    until("the new output is read", SOON, async || {
        let output = world.cli(0, &["logs", &job]).await.ok();
        if output == "before\nbefore\n" {
            Ok(())
        } else {
            Err(output)
        }
    })
    .await;
    open_gate(&world);
    let finished = world.over(0, &job).await;
    let task = &finished.tasks[0];
    assert_eq!((task.exit_code, task.moves), (Some(7), 0), "{task:?}");
    let output = world.cli(0, &["logs", &job]).await.ok();
    assert_eq!(output, "before\nbefore\nafter\n");
    runtime.end(world).await;
}

/// A shell command that writes 100 bytes per line.
fn filler(lines: u32) -> String {
    format!("busybox yes $(busybox printf %099d 0) | busybox head -n {lines}")
}

/// Starts a container that runs `before`, and stops its daemon. Then the container runs `meanwhile` and exits, and the
/// daemon returns. Returns the job.
async fn write_across_a_restart(
    runtime: &mut Runtime,
    world: &mut World,
    before: &str,
    meanwhile: &str,
) -> String {
    let node = runtime.node(world, 0).await;
    let mut request = gated_job(runtime, world);
    let script = request.command.last_mut().unwrap();
    *script = format!("{before}; {script}").replace("echo after", meanwhile);
    let job = world.client(0).submit(&request).await.unwrap().job;
    until("the output is stored", SOON, async || {
        let last = world.cli(0, &["logs", "-n", "1", &job]).await.out;
        (last == "before\n").then_some(()).ok_or(last)
    })
    .await;
    world.noted(0).await;
    world.fleet.kill(0, true);
    open_gate(world);
    docker(&["wait", &Runtime::containers(&node)[0]]).unwrap();
    world.boot(0).await;
    world.over(0, &job).await;
    job
}

#[tokio::test]
async fn output_continues_after_a_daemon_restart_when_the_runtime_has_rotated_its_log() {
    let Some(mut runtime) = Runtime::get() else {
        return;
    };
    let mut world = World::of(1).await;
    let before = format!("echo early >&2; {}; echo filled", filler(120_000));
    let meanwhile = "echo after; echo late >&2";
    let job = write_across_a_restart(&mut runtime, &mut world, &before, meanwhile).await;
    let last = world.cli(0, &["logs", "-n", "3", &job]).await;
    assert_eq!(last.out, "filled\nbefore\nafter\n");
    assert_eq!(last.err, "early\nlate\n");
    runtime.end(world).await;
}

#[tokio::test]
async fn output_that_the_runtime_discarded_while_the_daemon_was_down_is_reported() {
    let Some(mut runtime) = Runtime::get() else {
        return;
    };
    let mut world = World::with(1, &["--output-limit", "64MiB"]).await;
    let meanwhile = format!("{}; echo after", filler(120_000));
    let job = write_across_a_restart(&mut runtime, &mut world, "true", &meanwhile).await;
    let all = world.cli(0, &["logs", &job]).await;
    assert!(all.out.starts_with("before\n") && all.out.ends_with("0\nafter\n"));
    assert!(all.err.contains("are missing"), "{}", all.err);
    runtime.end(world).await;
}
