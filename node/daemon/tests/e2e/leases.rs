//! At-most-once jobs. A task is killed before it runs elsewhere if its daemon or runner dies or is paused, or if its
//! owners are unreachable.

use std::collections::BTreeMap;
use std::path::Path;

use rustix::process::{Pid, Signal, kill_process};
use starling_api::{JobDetail, NodeState, TaskState};

use crate::needs::{Part, need};
use crate::world::{SOON, World, until};

/// A script that appends its epoch and the time to a file until it is killed.
pub(crate) fn pulse(file: &Path) -> String {
    let file = file.display();
    format!("while :; do echo $STARLING_EPOCH $(date +%s%N) >> '{file}'; sleep 0.02; done")
}

/// The times of each instance's first and last write, by epoch. Asserts that instances do not overlap.
pub(crate) fn runs(file: &Path) -> BTreeMap<u64, (u64, u64)> {
    let mut runs: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
    let text = std::fs::read_to_string(file).unwrap_or_default();
    // The last line may be half written.
    let end = text.rfind('\n').unwrap_or(0);
    for line in text[..end].lines() {
        let (epoch, at) = line.split_once(' ').unwrap();
        let at: u64 = at.parse().unwrap();
        let run = runs.entry(epoch.parse().unwrap()).or_insert((at, at));
        run.1 = at;
    }
    let mut last = 0;
    for (epoch, (first, end)) in &runs {
        assert!(
            last < *first,
            "instance {epoch} started before the previous one had exited"
        );
        last = *end;
    }
    runs
}

/// Waits until this many instances have written.
pub(crate) async fn wrote(file: &Path, copies: usize) {
    until(
        "enough instances have written",
        SOON,
        async || match runs(file).len() {
            count if count >= copies => Ok(()),
            count => Err(format!("only {count} have written")),
        },
    )
    .await;
}

fn runs_on(job: &JobDetail, name: &str) -> bool {
    let on = |node: &starling_api::NodeRef| node.name == name;
    let task = &job.tasks[0];
    task.state == TaskState::Running && task.node.as_ref().is_some_and(on)
}

pub(crate) async fn submit(world: &World, script: &str) -> String {
    let args = ["--partition", "stop", "--", "sh", "-c", script];
    world.submit(0, &args).await
}

/// Injects a fault on the task's node, and asserts that the task is rescheduled once without overlap.
async fn assert_rescheduled_once(fault: impl FnOnce(&mut World, usize)) {
    need(Part::FastFailureDetection);
    let mut world = World::of(3).await;
    let file = world.root().join("pulse");
    let job = submit(&world, &pulse(&file)).await;
    let seen = world
        .job_when(0, &job, |job| job.tasks[0].state == TaskState::Running)
        .await;
    // A task counts as running before its program has done anything.
    wrote(&file, 1).await;
    let host = seen.tasks[0].node.clone().unwrap().name;
    let at = (0..3).find(|at| world.member(*at).name == host).unwrap();
    let other = (at + 1) % 3;
    fault(&mut world, at);
    world
        .node_when(other, &host, SOON, |node| node.state == NodeState::Dead)
        .await;
    world
        .job_when(other, &job, |job| {
            job.tasks[0].state == TaskState::Running && !runs_on(job, &host)
        })
        .await;
    wrote(&file, 2).await;
    world.cli(other, &["stop", &job]).await.ok();
    world.over(other, &job).await;
    assert_eq!(runs(&file).len(), 2);
    if world.member(at).runner().is_some() {
        let _ = kill_process(runner(&world, at), Signal::CONT);
    }
    world.member(at).signal(Signal::CONT);
    world.end().await;
}

#[tokio::test]
async fn a_task_stops_before_rescheduling_when_its_daemon_is_killed() {
    assert_rescheduled_once(|world, at| world.fleet.kill(at, true)).await;
}

#[tokio::test]
async fn a_task_stops_before_rescheduling_when_its_daemon_is_paused() {
    assert_rescheduled_once(|world, at| world.member(at).signal(Signal::STOP)).await;
}

/// The process ID of a member's runner.
fn runner(world: &World, at: usize) -> Pid {
    let pid = world.member(at).runner().unwrap();
    Pid::from_raw(pid.cast_signed()).unwrap()
}

#[tokio::test]
async fn a_task_stops_before_rescheduling_when_daemon_and_runner_are_killed() {
    assert_rescheduled_once(|world, at| {
        let runner = runner(world, at);
        world.fleet.kill(at, true);
        kill_process(runner, Signal::KILL).unwrap();
    })
    .await;
}

#[tokio::test]
async fn a_task_stops_before_rescheduling_when_daemon_and_runner_are_paused() {
    assert_rescheduled_once(|world, at| {
        let runner = runner(world, at);
        world.member(at).signal(Signal::STOP);
        kill_process(runner, Signal::STOP).unwrap();
    })
    .await;
}

#[tokio::test]
async fn one_of_two_nodes_waits_for_a_majority_and_reports_it() {
    need(Part::FastFailureDetection);
    let mut world = World::of(2).await;
    world.keep_address(1).await;
    let file = world.root().join("pulse");
    let job = submit(&world, &pulse(&file)).await;
    world
        .job_when(0, &job, |job| {
            job.tasks[0].state == TaskState::Running && job.copies == 2
        })
        .await;
    world.fleet.kill(1, false);
    let waits = |job: &JobDetail| {
        let text = job.tasks[0].waits_for.as_deref().unwrap_or_default();
        job.tasks[0].state != TaskState::Running && text.contains("a majority of its 2 owners")
    };
    world.job_when(0, &job, waits).await;
    let nodes = world.cli(0, &["nodes"]).await.ok();
    assert!(nodes.contains("1 of 2 nodes reachable"), "{nodes}");
    world.fleet.boot(1).await.unwrap();
    world
        .job_when(0, &job, |job| job.tasks[0].state == TaskState::Running)
        .await;
    world.cli(0, &["stop", &job]).await.ok();
    world.over(0, &job).await;
    runs(&file);
    world.end().await;
}
