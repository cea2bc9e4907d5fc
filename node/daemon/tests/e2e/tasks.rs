//! A task's environment, directory, limits and retries, and how `run --wait` reports its exit.

use rustix::process::{Pid, Signal, kill_process};
use starling_api::{JobState, TaskState};
use starling_testing::skipped;

use crate::world::{SOON, World, finish_within, until};

#[tokio::test]
async fn a_task_gets_its_identity_environment_and_directory() {
    let world = World::of(2).await;
    let args = [
        "--count",
        "2",
        "--constraint",
        "name=node-1",
        "--env",
        "MINE=a b=c",
        "--",
        "sh",
        "-c",
        "echo $STARLING_JOB $STARLING_TASK $STARLING_INDEX $STARLING_EPOCH $STARLING_NODE; \
         echo \"$MINE\"; pwd; env",
    ];
    let job = world.submit(0, &args).await;
    world.over(0, &job).await;
    let mut dirs = Vec::new();
    for index in 0..2 {
        let output = world
            .cli(0, &["logs", &format!("{job}.{index}")])
            .await
            .ok();
        let lines: Vec<&str> = output.lines().collect();
        let task = &world.client(0).job(&job).await.unwrap().tasks[index];
        assert_eq!(
            lines[0],
            format!("{job} {job}.{index} {index} {} node-1", task.epoch)
        );
        assert_eq!(lines[1], "a b=c");
        // Each task has its own directory under the node's data directory.
        assert!(
            lines[2].starts_with(world.member(1).dir.to_str().unwrap()),
            "{}",
            lines[2]
        );
        dirs.push(lines[2].to_owned());
        for line in &lines[3..] {
            assert!(!line.starts_with("STARLING_DATA_DIR"), "{line}");
        }
    }
    assert_ne!(dirs[0], dirs[1]);
    let output = world
        .cli(0, &["run", "--wait", "--dir", "/usr", "--", "pwd"])
        .await
        .ok();
    assert_eq!(output, "/usr\n");
    let output = world
        .cli(0, &["run", "--wait", "--dir", "/nowhere", "--", "pwd"])
        .await;
    assert!(
        output.code == 127 && output.err.contains("/nowhere"),
        "{output:?}"
    );
    let output = world
        .cli(
            0,
            &["run", "--wait", "--user", "no-such-user", "--", "true"],
        )
        .await;
    assert!(
        output.code == 127 && output.err.contains("no-such-user"),
        "{output:?}"
    );
    world.end().await;
}

#[tokio::test]
async fn run_wait_exits_with_the_task_exit_code() {
    let world = World::of(1).await;
    for code in [0, 1, 7, 200] {
        let script = format!("echo out; echo to stderr >&2; exit {code}");
        let output = world
            .cli(0, &["run", "--wait", "--", "sh", "-c", &script])
            .await;
        assert_eq!(
            (output.code, output.out.as_str()),
            (code, "out\n"),
            "{output:?}"
        );
        assert!(output.err.contains("to stderr\n"), "{output:?}");
    }
    // A signal is reported as in a shell: 128 plus its number.
    let output = world
        .cli(0, &["run", "--wait", "--", "sh", "-c", "kill -9 $$"])
        .await;
    assert!(
        output.code == 128 + 9 && output.err.contains("signal"),
        "{output:?}"
    );
    // With several tasks, one failure fails the command.
    let script = "exit $STARLING_INDEX";
    let output = world
        .cli(
            0,
            &["run", "--wait", "--count", "3", "--", "sh", "-c", script],
        )
        .await;
    assert!(
        output.code == 1 && output.err.contains("2 failed"),
        "{output:?}"
    );
    let output = world
        .cli(0, &["run", "--wait", "--json", "--", "sh", "-c", "exit 5"])
        .await;
    assert_eq!(output.code, 5);
    let json: serde_json::Value = serde_json::from_str(&output.out).unwrap();
    assert_eq!(json["tasks"][0]["exit_code"], 5);
    world.end().await;
}

#[tokio::test]
async fn a_missing_program_fails_its_task_and_nothing_else() {
    let world = World::of(1).await;
    let output = world
        .cli(0, &["run", "--wait", "--", "no-such-program", "x"])
        .await;
    assert_eq!(output.code, 127, "{output:?}");
    assert!(output.err.contains("no-such-program"), "{output:?}");
    let file = world.root().join("not-a-program");
    std::fs::write(&file, "text").unwrap();
    let output = world
        .cli(0, &["run", "--wait", "--", file.to_str().unwrap()])
        .await;
    assert!(
        output.code == 127 && output.err.contains("not-a-program"),
        "{output:?}"
    );
    // With limits, the program is started through an intermediate process.
    let output = world
        .cli(
            0,
            &[
                "run",
                "--wait",
                "--memory",
                "64MiB",
                "--",
                "no-such-program",
            ],
        )
        .await;
    assert!(
        output.code == 127 && output.err.contains("no-such-program"),
        "{output:?}"
    );
    assert_eq!(
        world
            .cli(0, &["run", "--wait", "--", "echo", "well"])
            .await
            .ok(),
        "well\n"
    );
    world.end().await;
}

#[tokio::test]
async fn a_failed_task_is_retried_up_to_its_attempt_limit() {
    let world = World::of(2).await;
    let state_dir = world.root().display().to_string();
    let script = format!(
        "echo x >> {state_dir}/tries.$STARLING_INDEX; \
         [ $(wc -l < {state_dir}/tries.$STARLING_INDEX) -ge 3 ]"
    );
    let args = [
        "run",
        "--wait",
        "--count",
        "2",
        "--restart",
        "on-failure",
        "--",
        "sh",
        "-c",
        &script,
    ];
    world.cli(0, &args).await.ok();
    let jobs = world.client(0).jobs().await.unwrap().items;
    assert_eq!((jobs[0].succeeded, jobs[0].retries), (2, 4));
    let args = [
        "run",
        "--wait",
        "--restart",
        "on-failure",
        "--attempts",
        "2",
        "--",
        "sh",
        "-c",
        &format!("echo x >> {state_dir}/more; exit 9"),
    ];
    assert_eq!(world.cli(0, &args).await.code, 9);
    assert_eq!(
        std::fs::read_to_string(world.root().join("more")).unwrap(),
        "x\nx\n"
    );
    let id = world.client(0).jobs().await.unwrap().items[0].id.clone();
    let job = world.client(0).job(&id).await.unwrap();
    assert_eq!(
        (job.tasks[0].attempts, job.tasks[0].exit_code),
        (2, Some(9))
    );
    assert_eq!(job.summary.state, JobState::Finished);
    world.end().await;
}

#[tokio::test]
async fn out_of_memory_is_distinguished_from_a_crash() {
    let world = World::of(1).await;
    let other = World::of(1).await;
    let hog = "head -c 200M /dev/zero | tail -c 200M > /dev/null";
    let output = world
        .cli(
            0,
            &["run", "--wait", "--memory", "16MiB", "--", "sh", "-c", hog],
        )
        .await;
    if world.member(0).log().contains("no process limits") || output.code == 0 {
        // The daemon must log a warning that limits are unavailable.
        assert!(world.member(0).log().contains("WARN"), "{output:?}");
        skipped("this host allows no memory limits");
    } else {
        assert!(output.err.contains("memory"), "{output:?}");
        let id = world.client(0).jobs().await.unwrap().items[0].id.clone();
        let job = world.client(0).job(&id).await.unwrap();
        assert!(
            job.tasks[0].reason.as_ref().unwrap().contains("memory"),
            "{job:?}"
        );
        // The limit is the task's, not the node's.
        let crash = [
            "run",
            "--wait",
            "--memory",
            "16MiB",
            "--",
            "sh",
            "-c",
            "kill -9 $$",
        ];
        let output = world.cli(0, &crash).await;
        assert!(
            output.code == 137 && !output.err.contains("memory"),
            "{output:?}"
        );
        // The out-of-memory kill is not attributed to another daemon's task that is killed soon after.
        let killed = ["run", "--wait", "--", "sh", "-c", "kill -9 $$"];
        let output = other.cli(0, &killed).await;
        assert!(
            output.code == 137 && !output.err.contains("memory"),
            "{output:?}"
        );
    }
    other.end().await;
    world.end().await;
}

#[tokio::test]
async fn ctrl_c_stops_the_job_that_is_waited_for() {
    let world = World::of(2).await;
    for count in ["1", "5"] {
        let waiting = world.spawn(
            0,
            &["run", "--wait", "--count", count, "--", "sleep", "600"],
        );
        let pid = Pid::from_raw(waiting.id().unwrap().cast_signed()).unwrap();
        let job = until("the job is running", SOON, async || {
            let jobs = world
                .client(1)
                .jobs()
                .await
                .map_err(|error| error.to_string())?
                .items;
            let open = jobs
                .into_iter()
                .find(|job| !job.state.is_over())
                .ok_or("no job")?;
            if open.running == open.count {
                Ok(open.id)
            } else {
                Err(format!("{open:?}"))
            }
        })
        .await;
        kill_process(pid, Signal::INT).unwrap();
        let output = finish_within(waiting, SOON).await;
        assert_ne!(output.code, 0, "{output:?}");
        assert!(output.err.contains("stopping job"), "{output:?}");
        let finished = world.over(1, &job).await;
        assert!(
            finished
                .tasks
                .iter()
                .all(|task| task.state == TaskState::Stopped)
        );
    }
    world.end().await;
}

#[tokio::test]
async fn a_task_that_ignores_sigterm_is_killed_after_its_grace_period() {
    let world = World::of(1).await;
    let script = "trap '' TERM; echo ready; while :; do sleep 0.05; done";
    let job = world
        .submit(0, &["--grace", "300ms", "--", "sh", "-c", script])
        .await;
    until("the task has set its trap", SOON, async || {
        let output = world.cli(0, &["logs", &job]).await;
        if output.out == "ready\n" {
            Ok(())
        } else {
            Err(output.err)
        }
    })
    .await;
    world.cli(0, &["stop", &job]).await.ok();
    let finished = world.over(0, &job).await;
    assert_eq!(finished.tasks[0].state, TaskState::Stopped);
    world.end().await;
}

#[tokio::test]
async fn a_task_that_times_out_is_stopped_with_that_reason() {
    let world = World::of(1).await;
    let args = ["run", "--wait", "--timeout", "300ms", "--", "sleep", "600"];
    let output = world.cli(0, &args).await.fails(124);
    assert!(output.contains("timed out"), "{output}");
    let wrong = ["run", "--timeout", "0s", "--", "true"];
    let output = world.cli(0, &wrong).await.fails(2);
    assert!(output.contains("--timeout"), "{output}");
    world.end().await;
}

#[tokio::test]
async fn a_service_restarts_after_any_exit_until_it_is_stopped() {
    let world = World::of(1).await;
    let runs = world.root().join("runs");
    let script = format!("echo run >> '{}'", runs.display());
    let args = ["--restart", "always", "--", "sh", "-c", &script];
    let job = world.submit(0, &args).await;
    until("the task has run twice", SOON, async || {
        let text = std::fs::read_to_string(&runs).unwrap_or_default();
        if text.lines().count() >= 2 {
            Ok(())
        } else {
            Err(text)
        }
    })
    .await;
    let page = world.cli(0, &["inspect", &job]).await.ok();
    assert!(page.contains("always"), "{page}");
    world.cli(0, &["stop", &job]).await.ok();
    assert_eq!(world.over(0, &job).await.summary.state, JobState::Stopped);
    world.end().await;
}
