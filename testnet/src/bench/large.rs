//! A large cluster of real daemons starts a service with a fixed port, and then loses several of its hosts at once.

use std::io;
use std::time::{Duration, Instant};

use starling_api::{Client, RestartPolicy, TaskState};
use starling_fleet::fleet::FleetError;

use super::report::{Measure, Report};
use super::world::{World, free_address, job, retry};
use super::{BenchError, Scale};

const PART: &str = "a large cluster";
/// The daemons share this machine's cores, and may have to wait for one.
const FLAGS: [&str; 2] = ["--failure-timeout=10s", "--probe-budget=0"];
/// The budget for gossip limits how fast many new members become known.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(180);

pub(crate) async fn run(report: &mut Report, scale: &Scale) -> Result<(), BenchError> {
    let nodes = scale.large_cluster;
    let (replicas, lost) = (nodes / 5, nodes / 20);
    let mut add =
        |what: &str, unit, value| report.add(Measure::one(PART, what, nodes, unit, value));
    let seconds = |since: Instant| since.elapsed().as_secs_f64();

    let began = Instant::now();
    let mut world = World::with_flags(&scale.exe, 1, &FLAGS).await?;
    for _ in 1..nodes {
        world.fleet.add().await?;
    }
    add("until all have joined in turn", "s", seconds(began));
    let began = Instant::now();
    agreed(&world, nodes).await?;
    add("then until each knows all others", "s", seconds(began));
    tokio::time::sleep(scale.settle).await;
    let (before, began) = (world.usage(), Instant::now());
    tokio::time::sleep(scale.window).await;
    let (after, count) = (world.usage(), nodes as f64);
    let share = (after.cpu - before.cpu) / seconds(began) / count;
    add("idle node, of one core", "%", 100.0 * share);
    add(
        "idle node, private memory",
        "MB",
        after.private / 1e6 / count,
    );

    let mut service = job(
        u32::try_from(replicas).unwrap_or(u32::MAX),
        ["sleep", "1000"],
    );
    service.name = Some("web".to_owned());
    service.restart = Some(RestartPolicy::Always);
    service.expose = vec![free_address()?.port()];
    service.constraints = vec![format!("name!={}", world.members()[0].name)];
    let (client, began) = (world.client(0).clone(), Instant::now());
    let id = client.submit(&service).await?.job;
    let mut victims = hosts(&client, &id, &[]).await?;
    add(
        &format!("until {replicas} replicas run"),
        "s",
        seconds(began),
    );

    victims.truncate(lost);
    tokio::time::sleep(scale.settle).await;
    let began = Instant::now();
    for at in 0..nodes {
        if victims.contains(&world.members()[at].name) {
            world.fleet.kill(at, false);
        }
    }
    hosts(&client, &id, &victims).await?;
    let what = format!("{lost} hosts are killed: until all replicas run");
    add(&what, "s", seconds(began));
    agreed(&world, nodes - lost).await?;
    add(
        "until all survivors agree on the members",
        "s",
        seconds(began),
    );
    Ok(())
}

/// Waits until each daemon sees `count` alive.
async fn agreed(world: &World, count: usize) -> Result<(), BenchError> {
    let deadline = Instant::now() + AGREEMENT_TIMEOUT;
    loop {
        match world.fleet.formed(count).await {
            Err(FleetError::Daemon { .. }) if Instant::now() < deadline => {}
            result => return Ok(result?),
        }
    }
}

/// Waits until all tasks of a job run on other nodes than the `lost` ones, and returns the names of their nodes.
async fn hosts(client: &Client, job: &str, lost: &[String]) -> Result<Vec<String>, BenchError> {
    let hosts = retry(async || {
        let tasks = client.job(job).await.map_err(io::Error::other)?.tasks;
        let hosts = tasks.into_iter().map(|task| {
            let node = task.node.filter(|_| task.state == TaskState::Running)?;
            Some(node.name).filter(|name| !lost.contains(name))
        });
        let hosts: Option<Vec<String>> = hosts.collect();
        hosts.ok_or_else(|| io::Error::other("some replicas do not run"))
    });
    hosts.await.map_err(BenchError::io("the service failed"))
}
