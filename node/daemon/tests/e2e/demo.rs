//! A small run of `starling demo`.

use std::fs;
use std::path::Path;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Child;

use crate::world::{SOON, finish_within, nothing_runs_in, starling, start, temp_dir, until};

/// Starts a demo on generated files, with its temporary directory inside `root`.
fn demo(root: &Path, flags: &[&str]) -> Child {
    let (files, tmp) = (root.join("files"), root.join("tmp"));
    fs::create_dir(&files).unwrap();
    fs::create_dir(&tmp).unwrap();
    for n in 0..60 {
        fs::write(
            files.join(format!("file-{n}")),
            vec![n; 1_000 * usize::from(n)],
        )
        .unwrap();
    }
    let mut command = starling(&[
        "demo", "--nodes", "3", "--tasks", "20", "--load", "4s", "--dir",
    ]);
    start(command.arg(files).args(flags).env("TMPDIR", tmp))
}

async fn leaves_nothing(root: &Path) {
    nothing_runs_in(&root.join("tmp")).await;
    let left: Vec<_> = fs::read_dir(root.join("tmp")).unwrap().flatten().collect();
    assert!(left.is_empty(), "{left:?}");
}

#[tokio::test]
async fn the_demo_finishes_and_leaves_nothing() {
    let root = temp_dir();
    let output = finish_within(demo(root.path(), &["--exit"]), Duration::from_secs(150)).await;
    leaves_nothing(root.path()).await;
    let text = output.ok();
    for part in [
        "60 files",
        "SIGKILL",
        "was marked dead",
        "finished tasks",
        "node-0",
        "(killed)",
        "kill to marked dead",
        "60 of 60 files, 20 of 20 tasks: all correct",
        "with all its tasks",
        "requests answered; p95",
    ] {
        assert!(text.contains(part), "no {part} in\n{text}");
    }
    for once in ["is not responding", "was marked dead", "SIGKILL"] {
        assert!(
            text.matches(once).count() <= 1,
            "{once} more than once in\n{text}"
        );
    }
}

#[tokio::test]
async fn an_interrupted_demo_leaves_nothing() {
    let root = temp_dir();
    let child = demo(root.path(), &[]);
    let pid = Pid::from_raw(child.id().unwrap().cast_signed()).unwrap();
    let tmp = root.path().join("tmp");
    until("tasks run", SOON, async || {
        let running = crate::world::processes_in(&tmp);
        if running.len() >= 8 {
            Ok(())
        } else {
            Err(format!("{running:?}"))
        }
    })
    .await;
    kill_process(pid, Signal::INT).unwrap();
    let output = finish_within(child, SOON).await;
    assert_eq!(output.code, 130, "{output:?}");
    leaves_nothing(root.path()).await;
}
