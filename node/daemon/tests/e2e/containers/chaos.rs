//! Faults that target containers by name.

use starling_api::JobDetail;

use super::runtime::{Runtime, docker, none_left};
use crate::needs::{Part, need};
use crate::world::{SOON, World, until};

/// Applies the project `shop`, whose services `web` and `cache` avoid node-0, and returns `web`.
async fn shop(world: &World, runtime: &Runtime) -> JobDetail {
    let service = format!(
        "{{image: '{}', pull_policy: never, command: sleep 1000, restart: always, stop_grace_period: 0s, \
         deploy: {{placement: {{constraints: [node.hostname != node-0]}}}}}}",
        runtime.image
    );
    let file = world.root().join("compose.yaml");
    let text = format!("name: shop\nservices:\n  web: {service}\n  cache: {service}\n");
    std::fs::write(&file, text).unwrap();
    world
        .cli(0, &["apply", "-f", file.to_str().unwrap()])
        .await
        .ok();
    let runs = |job: &JobDetail| job.summary.running == 1;
    world.job_when(0, "shop/cache", runs).await;
    world.job_when(0, "shop/web", runs).await
}

async fn await_paused(runtime: &Runtime, expected: usize) {
    let of_image = format!("ancestor={}", runtime.image);
    until("the containers are paused or resumed", SOON, async || {
        let paused = docker(&[
            "ps",
            "-q",
            "--filter",
            &of_image,
            "--filter",
            "status=paused",
        ])?;
        (paused.lines().count() == expected)
            .then_some(())
            .ok_or(paused)
    })
    .await;
}

#[tokio::test]
async fn containers_are_killed_and_paused_by_name() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    need(Part::FastFailureDetection);
    let world = World::with(2, &["--label", "chaos=yes"]).await;
    let web = shop(&world, &runtime).await;
    let cache = world.client(0).job("shop/cache").await.unwrap();
    world.cli(0, &["chaos", "kill", "web.0"]).await.ok();
    let is_restarted =
        |job: &JobDetail| job.summary.running == 1 && job.tasks[0].epoch > web.tasks[0].epoch;
    world.job_when(0, "shop/web", is_restarted).await;
    let spared = world.client(0).job("shop/cache").await.unwrap();
    assert_eq!(spared.tasks[0].epoch, cache.tasks[0].epoch);

    world
        .cli(0, &["chaos", "pause", "shop", "--for", "1h"])
        .await
        .ok();
    await_paused(&runtime, 2).await;
    world.cli(0, &["chaos", "stop"]).await.ok();
    await_paused(&runtime, 0).await;
    let unknown = world.cli(0, &["chaos", "kill", "wep"]).await;
    assert!(
        unknown.err.contains("node, job, task or project"),
        "{unknown:?}"
    );
    runtime.end(world).await;
}

#[tokio::test]
#[ignore = "needs the program starling-testnet next to the daemon"]
async fn a_compose_service_is_crash_tested_by_name() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    need(Part::FastFailureDetection);
    let world = World::with(3, &["--label", "chaos=yes"]).await;
    let host = shop(&world, &runtime).await.tasks[0].node.clone().unwrap();
    let crash = ["chaos", "crash", "web", "--for", "1m", "--score", "--json"];
    let output = world.cli(0, &crash).await.json();
    let card = &output["scorecard"];
    let jobs = card["jobs"].as_array().unwrap();
    let web = jobs.iter().find(|job| job["job"] == "shop/web").unwrap();
    for score in [&card["detection"], &web["recovery"]] {
        assert!(
            score["predicted_ms"].is_u64() && score["measured_ms"].is_u64(),
            "{card}"
        );
    }
    none_left(&host.id).await;
    world.cli(0, &["chaos", "stop"]).await.ok();
    let is_back = |node: &starling_api::NodeView| node.state == starling_api::NodeState::Alive;
    world.node_when(0, &host.name, SOON, is_back).await;
    runtime.end(world).await;
}
