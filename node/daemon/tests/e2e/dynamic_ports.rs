//! Ports that a node chooses for its tasks.

use std::collections::BTreeSet;

use starling_api::{HealthRequest, HealthState, JobDetail, JobRequest, ReadyRequest};
use tokio::net::TcpStream;

use crate::containers::running::in_container;
use crate::containers::runtime::{Runtime, docker};
use crate::ingress;
use crate::world::{SOON, World, until};

/// Adds a second replica, and checks of this port.
fn checked_pair(job: JobRequest, port: Option<u16>) -> JobRequest {
    JobRequest {
        count: 2,
        ready: Some(ReadyRequest {
            port,
            http: Some("/".into()),
            every: Some("100ms".into()),
            ..ReadyRequest::default()
        }),
        health: Some(HealthRequest {
            port,
            http: Some("/".into()),
            interval: Some("100ms".into()),
            retries: Some(1_000),
            ..HealthRequest::default()
        }),
        ..job
    }
}

/// Asserts that both replicas pass their checks on one node, also after a crash of its daemon.
async fn passes_checks_across_a_crash(world: &mut World, job: &str) {
    let passes = |job: &JobDetail| {
        let passed = (Some(true), Some(HealthState::Healthy));
        let mut tasks = job.tasks.iter();
        tasks.len() == 2 && tasks.all(|task| (task.ready, task.health) == passed)
    };
    let epochs = |job: JobDetail| Vec::from_iter(job.tasks.iter().map(|task| task.epoch));
    let before = epochs(world.job_when(0, job, passes).await);
    world.noted(0).await;
    world.fleet.kill(0, true);
    world.boot(0).await;
    assert_eq!(epochs(world.job_when(0, job, passes).await), before);
}

#[tokio::test]
async fn replicas_of_a_process_share_a_node() {
    let mut world = World::of(1).await;
    let mut job = checked_pair(ingress::service("web", 0, &[]), None);
    let script = "echo port $STARLING_PORT; INGRESS_TEST_PORT=$STARLING_PORT exec \"$@\"";
    job.command
        .splice(..0, ["sh", "-c", script, "sh"].map(String::from));
    job.expose = vec![0];
    let job = world.client(0).submit(&job).await.unwrap().job;
    passes_checks_across_a_crash(&mut world, &job).await;
    let output = world.cli(0, &["logs", &job]).await.ok();
    let ports = output.lines().filter_map(|line| line.split_once("port "));
    let ports: BTreeSet<u16> = ports.map(|(_, port)| port.parse().unwrap()).collect();
    assert_eq!(ports.len(), 2, "{output}");

    world.cli(0, &["stop", &job]).await.ok();
    let files = world.member(0).dir.join("tasks/ports");
    until("the ports are released", SOON, async || {
        let left = std::fs::read_dir(&files).unwrap().count();
        (left == 0)
            .then_some(())
            .ok_or_else(|| format!("{left} are left"))
    })
    .await;
    world.end().await;
}

#[tokio::test]
async fn replicas_of_a_container_share_a_node() {
    let Some(mut runtime) = Runtime::get() else {
        return;
    };
    let mut world = World::of(1).await;
    let node = runtime.node(&world, 0).await;
    let job = JobRequest {
        ports: vec!["127.0.0.1:0:80".into()],
        grace: Some("100ms".into()),
        ..in_container(&runtime, "echo up >/tmp/index.html; httpd -f -h /tmp")
    };
    let job = checked_pair(job, Some(80));
    let job = world.client(0).submit(&job).await.unwrap().job;
    passes_checks_across_a_crash(&mut world, &job).await;
    for container in Runtime::containers(&node) {
        let address = docker(&["port", &container, "80"]).unwrap();
        TcpStream::connect(address.trim()).await.unwrap();
    }
    runtime.end(world).await;
}
