//! Task output that is large, read slowly, truncated, expired, or read across daemon restarts.

use std::fs;
use std::time::Duration;

use starling_testing::skipped;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::Child;

use crate::disk::SmallDisk;
use crate::world::{SOON, World, finish, is_root, until, until_true};

/// More lines than are retained for a task without a reader.
const LINE_COUNT: u32 = 2_000_000;

fn on(at: usize) -> String {
    format!("name=node-{at}")
}

fn numbers(to: u32) -> String {
    (1..=to).map(|number| format!("{number}\n")).collect()
}

/// A script that first waits for the file `gate`.
fn gated(gate: &std::path::Path, script: &str) -> String {
    let gate = gate.display();
    format!("until [ -e {gate} ]; do sleep 0.05; done; {script}")
}

/// Reads lines up to and including `last`.
async fn read_to(out: &mut (impl AsyncBufReadExt + Unpin), last: &str) -> String {
    let mut text = String::new();
    let reading = async {
        while !text.ends_with(&format!("{last}\n")) {
            let before = text.len();
            out.read_line(&mut text).await.unwrap();
            assert!(
                text.len() > before,
                "the output ended before {last}: {text}"
            );
        }
    };
    tokio::time::timeout(SOON, reading).await.unwrap();
    text
}

/// Takes a child's stdout.
fn stdout_reader(child: &mut Child) -> BufReader<tokio::process::ChildStdout> {
    BufReader::new(child.stdout.take().unwrap())
}

#[tokio::test]
async fn run_wait_prints_every_byte() {
    let world = World::of(2).await;
    let last = LINE_COUNT.to_string();
    for at in 0..2 {
        let args = ["run", "--wait", "--constraint", &on(at), "--", "seq", &last];
        let output = world.cli(0, &args).await;
        assert_eq!((output.code, output.err.as_str()), (0, ""));
        assert!(
            output.out == numbers(LINE_COUNT),
            "{} bytes",
            output.out.len()
        );
    }
    world.end().await;
}

#[tokio::test]
async fn a_slow_follower_blocks_the_task() {
    let world = World::with(2, &["--output-limit", "1MiB"]).await;
    let go = world.root().join("go");
    let script = gated(
        &go,
        &format!("echo begin; seq {LINE_COUNT}; echo written >&2"),
    );
    let job = world
        .submit(0, &["--constraint", &on(1), "--", "sh", "-c", &script])
        .await;
    world
        .job_when(0, &job, |job| job.summary.running == 1)
        .await;
    let mut following = world.spawn(0, &["logs", "-f", &job]);
    let mut out = stdout_reader(&mut following);
    let log = world.member(1).dir.join(format!("tasks/logs/{job}"));
    until_true("the task's log exists", SOON, || log.exists()).await;
    fs::write(&go, "").unwrap();
    assert_eq!(read_to(&mut out, "begin").await, "begin\n");
    // The task is blocked, because most of its output fits neither on disk nor in the buffers.
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(world.client(0).job(&job).await.unwrap().summary.running, 1);
    let mut text = String::new();
    out.read_to_string(&mut text).await.unwrap();
    assert!(text == numbers(LINE_COUNT), "{} bytes", text.len());
    let output = following.wait_with_output().await.unwrap();
    assert!(output.status.success());
    assert_eq!(String::from_utf8_lossy(&output.stderr), "written\n");
    world.end().await;
}

#[tokio::test]
async fn truncated_output_is_reported_and_starts_at_a_whole_line() {
    let world = World::with(2, &["--output-limit", "64KiB"]).await;
    let job = world
        .submit(0, &["--constraint", &on(1), "--", "seq", "100000"])
        .await;
    world.over(0, &job).await;
    for args in [&["logs", &job][..], &["logs", "-f", &job]] {
        let output = world.cli(0, args).await;
        let first = output.out.lines().next().unwrap().parse::<u32>().unwrap();
        let rest: String = (first..=100_000).map(|n| format!("{n}\n")).collect();
        assert!(output.out == rest && output.out.len() > 32 << 10, "{first}");
        let missing = numbers(100_000).len() - rest.len();
        let expected = format!("the first {missing} bytes");
        assert!(output.err.contains(&expected), "{}", output.err);
        assert_eq!(output.code, 0);
    }
    // `--tail` returns the requested number of lines, even while the task writes continuously.
    let busy = ["--constraint", &on(1), "--", "yes", "a line"];
    let busy = world.submit(0, &busy).await;
    world
        .job_when(0, &busy, |job| job.summary.running == 1)
        .await;
    // The last line can be incomplete, because a write to a full pipe is split.
    let is_tail = |out: &str| out.lines().count() == 7 && "a line\n".repeat(7).starts_with(out);
    for _ in 0..10 {
        let output = world.cli(0, &["logs", "--tail", "7", &busy]).await;
        assert!(output.out.is_empty() || is_tail(&output.out), "{output:?}");
    }
    let output = world.cli(0, &["logs", "--tail", "7", &busy]).await.ok();
    assert!(is_tail(&output), "{output}");
    world.cli(0, &["stop", &busy]).await.ok();
    world.over(0, &busy).await;
    world.end().await;
}

#[tokio::test]
async fn expired_output_is_distinguished_from_empty_output() {
    let world = World::with(2, &["--output-tasks", "3"]).await;
    let script = "[ $STARLING_INDEX = 1 ] || echo task $STARLING_INDEX";
    let mut jobs = Vec::new();
    for _ in 0..3 {
        let args = [
            "--count",
            "3",
            "--constraint",
            &on(1),
            "--",
            "sh",
            "-c",
            script,
        ];
        let job = world.submit(0, &args).await;
        world.over(0, &job).await;
        jobs.push(job);
    }
    let (first, last) = (&jobs[0], &jobs[2]);
    let error = until("the oldest is removed", SOON, async || {
        let output = world.cli(0, &["logs", &format!("{first}.0")]).await;
        match output.code {
            0 => Err(output.out),
            _ => Ok(output),
        }
    })
    .await;
    let error = error.fails(1);
    assert!(error.contains("has been deleted"), "{error}");
    assert!(error.contains("--output-tasks"), "{error}");
    let silent = world.cli(0, &["logs", &format!("{first}.1")]).await;
    assert_eq!((silent.code, silent.out.as_str()), (0, ""));
    let retained = world.cli(0, &["logs", &format!("{last}.2")]).await;
    assert_eq!(retained.ok(), "task 2\n");
    let all = world.cli(0, &["logs", first]).await.fails(1);
    assert!(all.contains(&format!("{first}.0: ")), "{all}");
    world.end().await;
}

#[tokio::test]
async fn output_is_deleted_with_its_job() {
    let world = World::with(2, &["--retention", "3s"]).await;
    let args = ["--count", "20", "--constraint", &on(1), "--", "seq", "1000"];
    let job = world.submit(0, &args).await;
    world.over(0, &job).await;
    let logs = world.member(1).dir.join("tasks/logs");
    assert_eq!(fs::read_dir(&logs).unwrap().count(), 1);
    // A running task keeps its output regardless of age.
    let runs = [
        "--constraint",
        &on(1),
        "--",
        "sh",
        "-c",
        "echo here; sleep 1000",
    ];
    let runs = world.submit(0, &runs).await;
    until_true("the output is deleted", SOON, || !logs.join(&job).exists()).await;
    assert!(!world.cli(0, &["ps"]).await.ok().contains(&job));
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(world.cli(0, &["logs", &runs]).await.ok(), "here\n");
    world.cli(0, &["stop", &runs]).await.ok();
    world.end().await;
}

#[tokio::test]
async fn following_a_hundred_tasks_does_not_block_other_requests() {
    let world = World::of(2).await;
    let go = world.root().join("go");
    let script = gated(&go, "echo over");
    let script = format!("echo begun; {script}");
    let args = [
        "--count",
        "100",
        "--cpu",
        "1m",
        "--constraint",
        &on(1),
        "--",
        "sh",
        "-c",
        &script,
    ];
    let job = world.submit(0, &args).await;
    let mut following = world.spawn(0, &["logs", "-f", &job]);
    let mut out = stdout_reader(&mut following);
    let mut text = String::new();
    let reading = async {
        while text.lines().count() < 100 {
            assert!(out.read_line(&mut text).await.unwrap() > 0);
        }
    };
    tokio::time::timeout(SOON, reading).await.unwrap();
    let page = world.cli(0, &["ps", "--json"]).await.json();
    assert_eq!(page["silent"].as_array().map_or(0, Vec::len), 0, "{page}");
    world.cli(0, &["stop", &format!("{job}.99")]).await.ok();
    fs::write(&go, "").unwrap();
    out.read_to_string(&mut text).await.unwrap();
    for index in 0..100 {
        let output: Vec<&str> = text
            .lines()
            .filter_map(|line| line.trim_start().strip_prefix(&format!("{index} | ")))
            .collect();
        let whole = ["begun", "over"];
        assert!(
            output == whole || index == 99 && output == whole[..1],
            "{index}: {output:?}"
        );
    }
    assert!(following.wait().await.unwrap().success());
    world.end().await;
}

#[tokio::test]
async fn followers_resume_after_either_daemon_restarts() {
    let mut world = World::of(2).await;
    for at in 0..2 {
        world.keep_address(at).await;
    }
    let script = "i=0; until [ -e stop ]; do i=$((i+1)); echo $i; sleep 0.01; done; echo last";
    let dir = world.root().join("work");
    fs::create_dir_all(&dir).unwrap();
    let placement = ["--constraint", &on(1), "--dir", dir.to_str().unwrap()];
    let args = [
        &["run", "--wait"],
        &placement[..],
        &["--", "sh", "-c", script],
    ]
    .concat();
    let mut waiting = world.spawn(0, &args);
    let job = world.first_job(0).await;
    let mut following = world.spawn(0, &["logs", "-f", &job]);
    let mut events = world.spawn(0, &["events", "-f", "--json"]);
    let mut outs = [stdout_reader(&mut waiting), stdout_reader(&mut following)];
    let mut texts = [String::new(), String::new()];
    let mut event_stream = stdout_reader(&mut events);
    let mut output = String::new();
    event_stream.read_line(&mut output).await.unwrap();
    for (round, at) in [0, 1, 0].into_iter().enumerate() {
        for (out, text) in outs.iter_mut().zip(&mut texts) {
            let next = (text.lines().count() + 50).to_string();
            text.push_str(&read_to(out, &next).await);
        }
        if round == 2 {
            // Kill the daemon without a graceful shutdown.
            world.fleet.kill(at, true);
        } else {
            world.fleet.hang_up(at).await.unwrap();
        }
        world.boot(at).await;
    }
    world.formed(2).await;
    let after = world.submit(0, &["--", "true"]).await;
    let mut lines = String::new();
    let reading = async {
        while !lines.contains(&after) {
            assert!(
                event_stream.read_line(&mut lines).await.unwrap() > 0,
                "{lines}"
            );
        }
    };
    tokio::time::timeout(SOON, reading).await.unwrap();
    output.push_str(&lines);
    let mut seen = std::collections::BTreeSet::new();
    for line in output.lines() {
        assert!(seen.insert(line), "duplicate event: {line}");
    }
    fs::write(dir.join("stop"), "").unwrap();
    for (out, text) in outs.iter_mut().zip(&mut texts) {
        out.read_to_string(text).await.unwrap();
        let count = text.lines().count() as u32 - 1;
        assert!(*text == numbers(count) + "last\n", "{text}");
    }
    for child in [waiting, following] {
        let output = child.wait_with_output().await.unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "{stderr}");
        assert!(!stderr.contains("starling up"), "{stderr}");
    }
    events.kill().await.unwrap();
    world.end().await;
}

#[tokio::test]
async fn output_lost_to_a_full_disk_is_reported() {
    if !is_root() {
        return skipped("only root may mount a small file system");
    }
    let mut world = World::of(1).await;
    let Some(small) = SmallDisk::mount(&world.root().join("node-1"), "24m").await else {
        return skipped("no file system can be mounted here");
    };
    world.fleet.add().await.unwrap();
    world.formed(2).await;
    let go = world.root().join("go");
    let run = |script: String| {
        let args = [
            "run",
            "--wait",
            "--constraint",
            &on(1),
            "--",
            "sh",
            "-c",
            &script,
        ];
        world.spawn(0, &args)
    };
    let before = run(format!("echo before; {}", gated(&go, "seq 10000; exit 0")));
    let late = run(gated(&go, "seq 20000; exit 0"));
    world
        .node_when(0, "node-1", SOON, |node| node.running == 2)
        .await;
    let ballast = small.fill();
    fs::write(&go, "").unwrap();
    for child in [before, late] {
        let output = finish(child).await;
        assert_eq!(output.code, 1, "{output:?}");
        assert!(output.err.contains("missing"), "{output:?}");
    }
    fs::remove_file(ballast).unwrap();
    world.fleet.leave(1).await.unwrap();
    drop(small);
    world.end().await;
}
