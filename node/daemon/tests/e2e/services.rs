//! Processes that reach services by name. The test itself acts as the service, by listening on the port that the job
//! exposes.

use std::net::SocketAddr;

use starling_api::{JobRequest, RestartPolicy, TaskState};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::world::{SOON, World, until};

/// Starts a server that echoes its input after end of file, and returns its port.
pub(crate) async fn echo() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut output = Vec::new();
                stream.read_to_end(&mut output).await?;
                stream.write_all(&output).await?;
                stream.shutdown().await
            });
        }
    });
    port
}

/// A service with this name and port.
pub(crate) fn service(name: &str, port: u16) -> JobRequest {
    JobRequest {
        name: Some(name.into()),
        expose: vec![port],
        restart: Some(RestartPolicy::Always),
        ..JobRequest::new(["sleep", "1000"])
    }
}

/// The address at which processes on a member reach a service.
pub(crate) async fn address(world: &World, at: usize, name: &str) -> SocketAddr {
    address_via(world, at, at, name).await
}

/// As [`address`], with commands that go to the member `via`.
pub(crate) async fn address_via(world: &World, via: usize, at: usize, name: &str) -> SocketAddr {
    let variable = name.replace('-', "_").to_ascii_uppercase();
    let script = format!("echo $STARLING_SERVICE_{variable}; exec sleep 1000");
    let job = JobRequest {
        services: vec![name.into()],
        constraints: vec![format!("name=node-{at}")],
        ..JobRequest::new(["sh", "-c", &script])
    };
    let job = world.client(via).submit(&job).await.unwrap().job;
    until("the task prints the address", SOON, async || {
        let output = world.cli(via, &["logs", &job]).await;
        let output = output.out.trim().to_owned();
        output.parse().map_err(|_| output)
    })
    .await
}

pub(crate) async fn ask(at: SocketAddr, text: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(at).await?;
    stream.write_all(text.as_bytes()).await?;
    stream.shutdown().await?;
    let mut output = String::new();
    stream.read_to_string(&mut output).await?;
    Ok(output)
}

#[tokio::test]
async fn a_process_reaches_a_service_wherever_it_runs() {
    let mut world = World::of(3).await;
    let name = format!("db-{}", std::process::id());
    let job = JobRequest {
        constraints: vec!["name!=node-0".into()],
        ..service(&name, echo().await)
    };
    let job = world.client(0).submit(&job).await.unwrap().job;
    let at = address(&world, 0, &name).await;
    assert!(at.ip().is_loopback(), "{at}");
    // The connection waits for a ready task, and each direction closes independently.
    assert_eq!(ask(at, "hello").await.unwrap(), "hello");
    let large = "x".repeat(3_000_000);
    assert_eq!(ask(at, &large).await.unwrap().len(), large.len());

    let services = world.cli(0, &["services"]).await.ok();
    let line = services.lines().find(|line| line.contains(&name)).unwrap();
    assert!(line.contains("node-"), "{services}");
    let other = if line.contains("node-1") { 1 } else { 2 };

    // After its node is killed, the service is reached on its new node.
    world.fleet.kill(other, false);
    assert_eq!(ask(at, "again").await.unwrap(), "again");
    let moved = |task: &starling_api::TaskView| {
        let node = task.node.as_ref().map(|node| node.name.clone());
        task.state == TaskState::Running && node != Some(format!("node-{other}"))
    };
    world.job_when(0, &job, |job| moved(&job.tasks[0])).await;
    assert_eq!(ask(at, "there").await.unwrap(), "there");
    world.end().await;
}

/// Waits until `status` shows, or no longer shows, that the processes of a member cannot reach their services.
async fn shows_conflict(world: &World, at: usize, is_shown: bool) {
    let problem = format!("processes on node-{at} cannot reach their services");
    until("the status has changed", SOON, async || {
        let text = world.cli(at, &["status"]).await.out;
        (text.contains(&problem) == is_shown)
            .then_some(())
            .ok_or(text)
    })
    .await;
}

async fn answers(at: SocketAddr) {
    let answer = until("the proxy answers", SOON, async || {
        ask(at, "hello").await.map_err(|error| error.to_string())
    });
    assert_eq!(answer.await, "hello");
}

#[tokio::test]
async fn a_new_task_does_not_take_the_address_from_running_ones() {
    let mut world = World::of(1).await;
    let name = format!("queue-{}", std::process::id());
    let (job, client) = (service(&name, echo().await), world.client(0));
    client.submit(&job).await.unwrap();
    let usual = address(&world, 0, &name).await;
    world.noted(0).await;
    world.fleet.kill_all(true);
    world.fleet.members.iter().for_each(|it| it.kill_proxies());
    let other_program = TcpListener::bind(usual).await.unwrap();
    world.boot(0).await;
    shows_conflict(&world, 0, true).await;
    let job = JobRequest {
        services: vec![name],
        ..JobRequest::new(["true"])
    };
    let job = world.client(0).submit(&job).await.unwrap().job;
    assert_eq!(world.over(0, &job).await.summary.succeeded, 0);
    drop(other_program);
    answers(usual).await;
    world.end().await;
}

#[tokio::test]
async fn daemons_on_one_machine_keep_separate_addresses() {
    let mut world = World::of(2).await;
    let name = format!("cache-{}", std::process::id());
    let job = JobRequest {
        constraints: vec!["name=node-1".into()],
        ..service(&name, echo().await)
    };
    world.client(1).submit(&job).await.unwrap();
    let first = address(&world, 0, &name).await;
    let second = address(&world, 1, &name).await;
    assert_ne!(first, second);

    // The process keeps its address, although the usual one is free when its daemon restarts.
    world.noted(1).await;
    world.fleet.kill_all(true);
    world.fleet.members.iter().for_each(|it| it.kill_proxies());
    let other_program = TcpListener::bind(second).await.unwrap();
    world.boot(1).await;
    shows_conflict(&world, 1, true).await;
    drop(other_program);
    shows_conflict(&world, 1, false).await;
    answers(second).await;
    world.end().await;
}
