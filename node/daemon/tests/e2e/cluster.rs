//! A cluster of three daemons: jobs submitted at any of them, and members that die, pause and return.

use std::time::Duration;

use rustix::process::Signal;
use starling_api::{EventKind, EventQuery, NodeState};

use crate::needs::{Part, need};
use crate::world::{SOON, World, all_succeeded_once};

#[tokio::test]
async fn each_of_three_nodes_accepts_two_hundred_tasks() {
    let world = World::of(3).await;
    let flags = [
        "run", "--count", "200", "--wait", "--", "sh", "-c", "exit 0",
    ];
    for at in 0..3 {
        let output = world.cli(at, &flags).await;
        assert!(output.err.contains("200 succeeded"), "{output:?}");
        output.ok();
    }
    // Each of them shows all three jobs.
    for at in 0..3 {
        let jobs = world.cli(at, &["ps", "--json"]).await.json();
        let jobs = jobs["items"].as_array().unwrap();
        assert_eq!(jobs.len(), 3);
        for job in jobs {
            all_succeeded_once(
                &world
                    .client(at)
                    .job(job["id"].as_str().unwrap())
                    .await
                    .unwrap(),
                200,
            );
        }
    }
    world.end().await;
}

#[tokio::test]
async fn a_member_paused_for_a_second_is_not_marked_dead() {
    need(Part::FastFailureDetection);
    let world = World::of(3).await;
    let mut events = world
        .client(0)
        .events(&EventQuery {
            follow: true,
            new_only: true,
            ..EventQuery::default()
        })
        .await
        .unwrap();
    let job = world
        .submit(0, &["--count", "30", "--", "sleep", "2"])
        .await;
    world.member(2).signal(Signal::STOP);
    tokio::time::sleep(Duration::from_secs(1)).await;
    world.member(2).signal(Signal::CONT);
    // No node is marked dead before the job finishes.
    loop {
        let event = tokio::time::timeout(SOON, events.next())
            .await
            .unwrap()
            .unwrap()
            .unwrap();
        assert_ne!(event.kind, EventKind::NodeDead, "{event:?}");
        assert_ne!(event.kind, EventKind::TaskDisplaced, "{event:?}");
        if event.kind == EventKind::JobFinished {
            break;
        }
    }
    all_succeeded_once(&world.over(1, &job).await, 30);
    for at in 0..3 {
        world
            .node_when(at, "node-2", SOON, |node| node.state == NodeState::Alive)
            .await;
    }
    world.end().await;
}

#[tokio::test]
async fn a_member_comes_back_without_a_token_at_another_port() {
    let mut world = World::of(3).await;
    // Node 1 keeps its address, and the others reach it through their stored addresses.
    for mover in [2, 0] {
        let name = world.member(mover).name.clone();
        let on = format!("name={name}");
        let work = ["run", "--wait", "--constraint", &on, "--", "true"];
        world.has_address_book(mover).await;
        let before = world.node_when(1, &name, SOON, |_| true).await;
        world.fleet.kill(mover, false);
        world
            .node_when(1, &name, SOON, |node| node.state == NodeState::Dead)
            .await;
        world.boot(mover).await;
        world.formed(3).await;
        for at in 0..3 {
            let now = world
                .node_when(at, &name, SOON, |node| {
                    node.state == NodeState::Alive && node.addresses != before.addresses
                })
                .await;
            assert_eq!(now.id, before.id);
            assert!(now.incarnation > before.incarnation);
        }
        // The returned member also runs tasks.
        world.cli(1, &work).await.ok();
    }
    assert_eq!(
        world.client(1).nodes().await.unwrap().items.len(),
        3,
        "a node is listed twice"
    );
    world.end().await;
}
