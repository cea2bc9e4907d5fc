//! `status` reports the outages that the health of jobs does not show, until they end.

use std::fs;
use std::net::TcpListener;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::world::{SOON, World, until};

/// Waits until a problem with this text is listed, or is not.
async fn reports(world: &World, text: &str, is_listed: bool) {
    until(text, SOON, async || {
        let problems = world
            .client(0)
            .status()
            .await
            .map_err(|it| it.to_string())?
            .problems;
        (problems.iter().any(|it| it.text.contains(text)) == is_listed)
            .then_some(())
            .ok_or_else(|| format!("{problems:?}"))
    })
    .await;
}

async fn service(world: &World, mut keys: Value) {
    keys["command"] = json!(["sleep", "1000"]);
    (keys["restart"], keys["cpu"], keys["constraints"]) =
        (json!("always"), json!("10m"), json!(["name=node-1"]));
    world
        .client(0)
        .submit(&serde_json::from_value(keys).unwrap())
        .await
        .unwrap();
}

#[tokio::test]
async fn unreachable_routes_missing_services_and_failing_checks_are_explained() {
    let world = World::of(2).await;
    service(
        &world,
        json!({ "name": "web", "expose": ["auto"], "publish": ["web.lan"], "services": ["db"] }),
    )
    .await;
    for text in [
        "no node runs an ingress",
        "on node-1, web.lan does not reach task",
        "web lists db",
    ] {
        reports(&world, text, true).await;
    }
    service(
        &world,
        json!({ "name": "db", "ready": { "command": ["sh", "-c", "exit 41"], "timeout": "10s" } }),
    )
    .await;
    reports(&world, "web lists db", false).await;
    for line in [
        &["ps", "--json"][..],
        &["ps", "db"],
        &["inspect", "db.0"],
        &["why", "db"],
    ] {
        until("the check's result is shown", SOON, async || {
            let out = world.cli(0, line).await.out;
            out.split_once("(last ")
                .is_some_and(|it| it.1.contains(" 41"))
                .then_some(())
                .ok_or(out)
        })
        .await;
    }
    assert!(
        world
            .cli(0, &["rm", "web"])
            .await
            .fails(1)
            .contains("starling stop web")
    );
    world.client(0).remove_job("web").await.unwrap_err();
    world.cli(0, &["stop", "web"]).await.ok();
    world.cli(0, &["stop", "db"]).await.ok();
    reports(&world, "web.lan", false).await;
    world.end().await;
}

#[tokio::test]
async fn a_removed_failure_does_not_return_with_an_absent_owner() {
    let mut world = World::of(3).await;
    world.keep_address(2).await;
    for _ in 0..2 {
        world
            .cli(0, &["run", "--wait", "--name", "typo", "--", "false"])
            .await
            .fails(1);
    }
    reports(&world, "typo failed", true).await;
    world.fleet.hang_up(2).await.unwrap();
    world
        .node_when(1, "node-2", SOON, |it| {
            it.state != starling_api::NodeState::Alive
        })
        .await;
    assert_eq!(world.cli(1, &["rm", "typo"]).await.ok().lines().count(), 2);
    reports(&world, "typo", false).await;
    world.boot(2).await;
    world.formed(3).await;
    reports(&world, "typo", false).await;
    world.end().await;
}

#[tokio::test]
async fn a_failed_reload_keeps_the_previous_configuration() {
    let (dir, taken) = (
        crate::world::temp_dir(),
        TcpListener::bind("127.0.0.1:0").unwrap(),
    );
    let file = dir.path().join("config.toml");
    fs::write(&file, "label = { rack = 'a' }").unwrap();
    let mut world = World::of(0).await;
    world.fleet.set_flags(&[
        "--no-containers",
        "--no-vms",
        "--config",
        file.to_str().unwrap(),
    ]);
    world.fleet.add().await.unwrap();
    let job = world.submit(0, &["--", "sleep", "1000"]).await;
    let epoch = world
        .job_when(0, &job, |it| it.summary.running == 1)
        .await
        .tasks[0]
        .epoch;
    let in_use = format!(
        "ingress = true\nacme = 'off'\ningress_http = '{}'",
        taken.local_addr().unwrap()
    );
    for (text, problem, rack) in [
        ("ingres = true", "unknown key", "a"),
        (&in_use, "in use", "a"),
        ("label = { rack = 'b' }", "reload", "b"),
    ] {
        fs::write(&file, text).unwrap();
        world.member(0).signal(Signal::USR2);
        reports(&world, problem, rack == "a").await;
        world
            .node_when(0, "node-0", SOON, |it| it.labels["rack"] == rack)
            .await;
    }
    assert_eq!(
        world
            .job_when(0, &job, |it| it.summary.running == 1)
            .await
            .tasks[0]
            .epoch,
        epoch
    );
    world.cli(0, &["stop", &job]).await.ok();
    world.end().await;
}

#[tokio::test]
async fn a_server_that_cannot_be_placed_again_is_down() {
    let world = World::of(2).await;
    let keys = json!({ "name": "app", "command": ["sleep", "1000"], "restart": "on-failure", "expose": ["auto"], "constraints": ["name=node-1"] });
    let job = world
        .client(0)
        .submit(&serde_json::from_value(keys).unwrap())
        .await
        .unwrap()
        .job;
    world.job_when(0, &job, |it| it.summary.running == 1).await;
    world
        .cli(0, &["drain", "node-1", "--deadline", "1s"])
        .await
        .ok();
    reports(&world, "app is down", true).await;
    world.cli(0, &["stop", &job]).await.ok();
    world.end().await;
}
