//! Fault injection: how other nodes see a fault, and that each fault expires.

use starling_api::{NodeState, TaskState};

use crate::needs::{Part, need};
use crate::world::{SOON, World, lives, until};

const ALLOW_CHAOS: [&str; 2] = ["--label", "chaos=yes"];

/// Waits until a member sees a node in this state.
async fn wait_for_state(world: &World, at: usize, name: &str, state: NodeState) {
    world
        .node_when(at, name, SOON, |node| node.state == state)
        .await;
}

async fn wait_until_no_fault_is_left(world: &World, at: usize) {
    until("no fault is left", SOON, async || {
        match world.client(at).faults().await {
            Ok(left) if left.items.is_empty() && left.silent.is_empty() => Ok(()),
            left => Err(format!("{left:?}")),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn faults_expire_without_a_command() {
    need(Part::FastFailureDetection);
    let world = World::with(2, &ALLOW_CHAOS).await;
    for fault in ["cut", "crash"] {
        world
            .cli(0, &["chaos", fault, "node-1", "--for", "3s"])
            .await
            .ok();
        wait_until_no_fault_is_left(&world, 1).await;
        wait_for_state(&world, 0, "node-1", NodeState::Alive).await;
        let run = ["run", "--wait", "--constraint", "name=node-1", "--", "true"];
        world.cli(0, &run).await.ok();
    }
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_is_seen_by_both_sides_until_it_ends() {
    need(Part::FastFailureDetection);
    let world = World::with(3, &ALLOW_CHAOS).await;
    let output = world.cli(0, &["chaos", "cut", "node-2", "--for", "1h"]);
    let output = output.await.ok();
    assert!(
        output.contains("network partition from node-0, node-1"),
        "{output}"
    );
    let (a, b) = (
        wait_for_state(&world, 0, "node-2", NodeState::Dead),
        wait_for_state(&world, 2, "node-0", NodeState::Dead),
    );
    tokio::join!(a, b);
    // The fault is listed, also by the node on the other side.
    let listed = world.cli(0, &["chaos", "ls", "--json"]).await.json();
    let nodes = listed["items"].as_array().unwrap();
    assert_eq!(nodes.len(), 3, "{listed}");
    world.client(0).end_faults().await.unwrap();
    let (a, b) = (
        wait_for_state(&world, 0, "node-2", NodeState::Alive),
        wait_for_state(&world, 2, "node-0", NodeState::Alive),
    );
    tokio::join!(a, b);
    let listed = world.cli(0, &["chaos", "ls", "--json"]).await.json();
    assert_eq!(listed["items"].as_array().unwrap().len(), 0, "{listed}");
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crashed_node_loses_its_tasks_and_resumes_in_the_same_process() {
    need(Part::FastFailureDetection);
    let world = World::with(3, &ALLOW_CHAOS).await;
    let run = [
        "--constraint",
        "name!=node-0",
        "--restart",
        "always",
        "--",
        "sleep",
        "600",
    ];
    let job = world.submit(0, &run).await;
    let runs = |job: &starling_api::JobDetail| {
        job.tasks
            .iter()
            .any(|task| task.state == TaskState::Running)
    };
    let placed = world.job_when(0, &job, runs).await;
    let host = placed.tasks[0].node.clone().unwrap().name;
    let at: usize = host.rsplit('-').next().unwrap().parse().unwrap();
    let pid = world.member(at).pid().unwrap();

    let crash = ["chaos", "crash", &host, "--for", "1h"];
    world.cli(0, &crash).await.ok();
    wait_for_state(&world, 0, &host, NodeState::Dead).await;
    let elsewhere = |job: &starling_api::JobDetail| {
        let node = job.tasks[0].node.as_ref();
        runs(job) && node.is_some_and(|node| node.name != host)
    };
    world.job_when(0, &job, elsewhere).await;
    let refused = world.cli(at, &["chaos", "ls"]).await.fails(1);
    assert!(refused.contains("is simulating a crash"), "{refused}");

    world.client(0).end_faults().await.unwrap();
    wait_for_state(&world, 0, &host, NodeState::Alive).await;
    assert!(lives(pid), "the daemon's process was replaced");
    assert_eq!(world.member(at).pid(), Some(pid));
    world.cli(0, &["stop", &job]).await.ok();
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_node_stops_faults_and_only_labelled_nodes_accept_them() {
    need(Part::FastFailureDetection);
    let mut world = World::with(2, &ALLOW_CHAOS).await;
    world.fleet.set_flags(&[]);
    world.fleet.add().await.unwrap();
    world.formed(3).await;
    let refused = world.cli(0, &["chaos", "pause", "node-2", "--for", "1s"]);
    let refused = refused.await.fails(1);
    assert!(refused.contains("--label chaos=yes"), "{refused}");

    let output = world
        .cli(0, &["chaos", "pause", "node-1", "--for", "1h"])
        .await;
    assert!(
        output.err.contains("node-2 does not allow faults"),
        "{output:?}"
    );
    output.ok();
    wait_for_state(&world, 2, "node-1", NodeState::Dead).await;
    world
        .cli(0, &["chaos", "delay", "20ms", "node-0", "--for", "1h"])
        .await
        .ok();

    // The pause counts twice: on node-1, and on node-0, which blocks its link to node-1.
    let output = world.cli(2, &["chaos", "stop"]).await.ok();
    assert!(output.contains("3 faults ended"), "{output}");
    wait_for_state(&world, 0, "node-1", NodeState::Alive).await;
    wait_until_no_fault_is_left(&world, 2).await;
    world.end().await;
}
