//! Ingress settings for the whole cluster.

use std::net::TcpListener;
use std::time::Duration;

use starling_fleet::network::enter;

use super::floating::{CLIENT, V4, get, holder, holders};
use super::service;
use crate::partitions::wires;
use crate::world::{SOON, World, until};

async fn runs_on(world: &World, expected: &[&str]) {
    until("these nodes run the ingress", SOON, async || {
        let view = world
            .client(0)
            .ingress()
            .await
            .map_err(|error| error.to_string())?;
        let mut names = Vec::from_iter(view.nodes.iter().map(|node| node.name.as_str()));
        names.sort_unstable();
        (names == expected)
            .then_some(())
            .ok_or_else(|| format!("{view:?}"))
    })
    .await;
}

#[tokio::test]
async fn one_command_sets_the_ingress_of_present_and_later_nodes() {
    let Some(lan) = wires(4) else { return };
    let mut world = World::on(&lan, 2).await;
    let job = world
        .client(0)
        .submit(&service("web", 0, &["app.example.com"]))
        .await
        .unwrap()
        .job;
    let is_ready = |job: &starling_api::JobDetail| job.tasks[0].ready == Some(true);
    let before = world.job_when(0, &job, is_ready).await.tasks[0].epoch;
    for (flag, cause) in [
        ("--address=203.0.113.1", "no selected node can hold"),
        ("--constraint=site=moon", "no node meets"),
        ("--acme-contact=nobody", "NAME@HOST"),
    ] {
        let refusal = world.cli(0, &["ingress", "set", flag]).await;
        assert!(refusal.err.contains(cause), "{refusal:?}");
    }

    // Another program has the port on one node.
    let network = lan.file(1);
    let bind = move || enter(&network).and_then(|()| TcpListener::bind("0.0.0.0:80"));
    let other_program = std::thread::spawn(bind).join().unwrap().unwrap();
    let set = ["ingress", "set", "--acme=off", "--address", V4];
    world.cli(0, &set).await.fails(1);
    runs_on(&world, &["node-0"]).await;
    let problems = world.client(0).status().await.unwrap().problems;
    assert!(
        problems
            .iter()
            .any(|finding| finding.text.contains("ingress settings")),
        "{problems:?}"
    );
    drop(other_program);

    world
        .cli(0, &[&set[..], &["--constraint=name!=node-0"]].concat())
        .await
        .ok();
    world.fleet.add().await.unwrap();
    runs_on(&world, &["node-1", "node-2"]).await;
    until(
        "the first node has released the address",
        SOON,
        async || {
            let all = holders(&lan, &[0], V4).await;
            all.is_empty().then_some(()).ok_or_else(String::new)
        },
    )
    .await;
    holder(&lan, &[1, 2], V4).await;
    lan.enter(CLIENT).unwrap();
    until("the address serves", SOON, async || {
        get(V4, Duration::from_secs(1)).map_err(|error| error.to_string())
    })
    .await;

    world.cli(1, &["ingress", "reset"]).await.ok();
    runs_on(&world, &[]).await;
    assert_eq!(
        world.job_when(0, &job, is_ready).await.tasks[0].epoch,
        before
    );
    world.end().await;
}
