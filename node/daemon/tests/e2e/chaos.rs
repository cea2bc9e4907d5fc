//! Faults on purpose: what the others see, and that each ends by itself.

use std::time::{Duration, Instant};

use starling_api::{NodeState, TaskState};

use crate::world::{SOON, World, lives, until};

const ALLOWS: [&str; 2] = ["--label", "chaos=yes"];

/// Whether a member sees another in this state.
async fn sees(world: &World, at: usize, name: &str, state: NodeState) {
    world
        .node_when(at, name, SOON, |node| node.state == state)
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_is_seen_by_both_sides_and_heals_without_whoever_asked_for_it() {
    let world = World::with(3, &ALLOWS).await;
    let began = Instant::now();
    let said = world.cli(0, &["chaos", "cut", "node-2", "--for", "6s"]);
    let said = said.await.ok();
    assert!(said.contains("it is cut off from node-0, node-1"), "{said}");
    let (a, b) = (
        sees(&world, 0, "node-2", NodeState::Dead),
        sees(&world, 2, "node-0", NodeState::Dead),
    );
    tokio::join!(a, b);
    // Both sides saw the partition before it ended: the fault is still listed, also by the node on the other side.
    let listed = world.cli(0, &["chaos", "ls", "--json"]).await.json();
    let nodes = listed["items"].as_array().unwrap();
    assert_eq!(nodes.len(), 3, "{listed}");
    let (a, b) = (
        sees(&world, 0, "node-2", NodeState::Alive),
        sees(&world, 2, "node-0", NodeState::Alive),
    );
    tokio::join!(a, b);
    assert!(
        began.elapsed() >= Duration::from_secs(6),
        "it healed too early"
    );
    let listed = world.cli(0, &["chaos", "ls", "--json"]).await.json();
    assert_eq!(listed["items"].as_array().unwrap().len(), 0, "{listed}");
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_machine_without_power_loses_its_tasks_and_comes_back_by_itself() {
    let world = World::with(3, &ALLOWS).await;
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
    let place = placed.tasks[0].node.clone().unwrap().name;
    let at: usize = place.rsplit('-').next().unwrap().parse().unwrap();
    let pid = world.member(at).pid().unwrap();

    let crash = ["chaos", "crash", &place, "--for", "5s"];
    world.cli(0, &crash).await.ok();
    sees(&world, 0, &place, NodeState::Dead).await;
    let elsewhere = |job: &starling_api::JobDetail| {
        let node = job.tasks[0].node.as_ref();
        runs(job) && node.is_some_and(|node| node.name != place)
    };
    world.job_when(0, &job, elsewhere).await;
    let refused = world.cli(at, &["chaos", "ls"]).await.fails(1);
    assert!(refused.contains("plays dead"), "{refused}");

    sees(&world, 0, &place, NodeState::Alive).await;
    assert!(lives(pid), "another process took its place");
    assert_eq!(world.member(at).pid(), Some(pid));
    world.cli(0, &["stop", &job]).await.ok();
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_node_ends_what_others_began_and_who_does_not_allow_it_is_spared() {
    let mut world = World::with(2, &ALLOWS).await;
    world.fleet.set_flags(&[]);
    world.fleet.add().await.unwrap();
    world.formed(3).await;
    let refused = world.cli(0, &["chaos", "pause", "node-2", "--for", "1s"]);
    let refused = refused.await.fails(1);
    assert!(refused.contains("--label chaos=yes"), "{refused}");

    let said = world
        .cli(0, &["chaos", "pause", "node-1", "--for", "1h"])
        .await;
    assert!(said.err.contains("node-2 allows no faults"), "{said:?}");
    said.ok();
    sees(&world, 2, "node-1", NodeState::Dead).await;
    world
        .cli(0, &["chaos", "delay", "20ms", "node-0", "--for", "1h"])
        .await
        .ok();

    // Two parts are those of the pause, at node-1 and at node-0, which is to have no link to it.
    let said = world.cli(2, &["chaos", "stop"]).await.ok();
    assert!(said.contains("3 faults ended"), "{said}");
    sees(&world, 0, "node-1", NodeState::Alive).await;
    until("none is left", SOON, async || {
        let left = world.client(2).faults().await.unwrap().items;
        if left.is_empty() {
            Ok(())
        } else {
            Err(format!("{left:?}"))
        }
    })
    .await;
    world.end().await;
}
