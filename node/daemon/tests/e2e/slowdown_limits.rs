//! Slowdown limits: a task that makes another exceed its limit is moved, and `why` explains the move.

use starling_api::{JobDetail, TaskState};
use starling_testing::skipped;

use crate::needs::{Part, need};
use crate::world::World;

/// Whether a job's only task runs on a node.
fn runs_on(node: &str) -> impl Fn(&JobDetail) -> bool {
    move |job| {
        let task = &job.tasks[0];
        let there = task.node.as_ref().is_some_and(|at| at.name == node);
        there && task.state == TaskState::Running
    }
}

#[tokio::test]
async fn why_names_the_task_that_a_noisy_neighbour_slowed() {
    if std::fs::read("/proc/self/schedstat").is_err() {
        return skipped("the kernel does not report run queue wait times");
    }
    need(Part::Canary);
    let world = World::of(2).await;
    world.cli(0, &["drain", "node-1"]).await.ok();
    // At the lowest priority the tasks compete with each other, but do not slow other tests.
    let server = "exec nice -n 19 sh -c 'while :; do :; done'";
    let loops = 3 * std::thread::available_parallelism().unwrap().get();
    let script =
        format!("for i in $(seq {loops}); do nice -n 19 sh -c 'while :; do :; done' & done; wait");
    let limited = [
        "--class",
        "server",
        "--max-slowdown",
        "2",
        "--",
        "sh",
        "-c",
        server,
    ];
    let server = world.submit(0, &limited).await;
    let hog = ["--class", "hog", "--", "sh", "-c", &script];
    let hog = world.submit(0, &hog).await;
    for job in [&server, &hog] {
        world.job_when(0, job, runs_on("node-0")).await;
    }
    world.cli(0, &["undrain", "node-1"]).await.ok();
    world.job_when(0, &hog, runs_on("node-1")).await;
    let why = world.cli(1, &["why", &hog]).await.ok();
    let expected = format!("moved off node-0: cpu contention slowed {server}.0 by");
    for part in [expected.as_str(), "(limit 2.00x)"] {
        assert!(why.contains(part), "no {part} in:\n{why}");
    }
    let events = world.cli(0, &["events"]).await.ok();
    assert!(events.contains("promise-broken"), "{events}");
    for job in [&server, &hog] {
        world.cli(0, &["stop", job]).await.ok();
        world.over(0, job).await;
    }
    world.end().await;
}
