//! A rolling reboot under load.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use starling_api::{JobDetail, JobRequest};

use super::{listeners, service, task};
use crate::partitions::wires;
use crate::world::{SOON, World, until};

/// 25 requests a second.
const INTERVAL: Duration = Duration::from_millis(40);

fn request(at: SocketAddr) -> Result<(), String> {
    let exchange = || {
        let mut stream = TcpStream::connect(at)?;
        stream.set_read_timeout(Some(SOON))?;
        // A proxy does not repeat a POST.
        let head = "Host: app.example.com\r\nContent-Length: 0\r\nConnection: close";
        write!(stream, "POST {} HTTP/1.1\r\n{head}\r\n\r\n", task::SLOW)?;
        std::io::Result::Ok(stream)
    };
    let mut answer = String::new();
    let read = exchange().and_then(|mut stream| stream.read_to_string(&mut answer));
    read.map_err(|error| error.to_string())?;
    answer
        .starts_with("HTTP/1.1 200")
        .then_some(())
        .ok_or(answer)
}

/// Sends requests from a network namespace until the sender is dropped.
pub(crate) fn load(
    network: PathBuf,
    at: SocketAddr,
) -> (mpsc::Sender<()>, JoinHandle<Vec<Result<(), String>>>) {
    let (running, stopped) = mpsc::channel();
    let requests = thread::spawn(move || {
        starling_fleet::network::enter(&network).unwrap();
        let mut requests = Vec::new();
        while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
            requests.push(thread::spawn(move || request(at)));
        }
        requests
            .into_iter()
            .map(|one| one.join().unwrap())
            .collect()
    });
    (running, requests)
}

/// Whether all replicas are ready, and none is on this node.
pub(crate) fn is_complete_without(job: &JobDetail, name: &str) -> bool {
    job.tasks.iter().all(|task| {
        task.ready == Some(true) && task.node.as_ref().is_some_and(|node| node.name != name)
    })
}

#[tokio::test]
#[ignore = "takes about 40 seconds"]
async fn a_rolling_reboot_fails_no_request_and_loses_no_write() {
    let Some(wires) = wires(4) else { return };
    let flags = [
        "--ingress",
        "--ingress-http=127.0.0.1:0",
        "--ingress-https=127.0.0.1:0",
        "--acme=off",
    ];
    let mut world = World::on_with(&wires, 4, &flags).await;
    // The first node stays up as the clients' entry point, and runs no tasks.
    world.cli(0, &["drain", "node-0"]).await.ok();
    let web = JobRequest {
        count: 2,
        constraints: Vec::new(),
        ..service("web", 0, &["app.example.com"])
    };
    world.client(1).submit(&web).await.unwrap();
    // A write is committed once it is in the volume; only then is it acknowledged in a file outside.
    let acknowledged = world.root().join("acknowledged");
    let script = format!(
        "i=0; while :; do i=$((i+1)); line=\"$STARLING_NODE $STARLING_EPOCH $i\"; \
         echo $line >> $STARLING_VOLUME_DB/log && echo $line >> {}; sleep 0.05; done",
        acknowledged.display()
    );
    let volume = "db:copies=1,every=1h,lost_after=3s";
    let db = [
        "--name",
        "db",
        "--restart",
        "always",
        "--volume",
        volume,
        "--",
        "sh",
        "-c",
        &script,
    ];
    world.submit(1, &db).await;
    for job in ["web", "db"] {
        world
            .job_when(0, job, |job| is_complete_without(job, "node-0"))
            .await;
    }
    let (at, _) = listeners(&world, 0).await;
    until("the ingress knows both replicas", SOON, async || {
        let services = world.cli(0, &["services"]).await.ok();
        (services.matches("node-").count() >= 2)
            .then_some(())
            .ok_or(services)
    })
    .await;

    let (running, requests) = load(wires.file(0), at);
    for node in 1..4 {
        assert!(world.fleet.leave(node).await.unwrap().success());
        let name = format!("node-{node}");
        // The node stays off for longer than `lost_after`, so a copy of the volume is promoted.
        for job in ["web", "db"] {
            world
                .job_when(0, job, |job| is_complete_without(job, &name))
                .await;
        }
        world.boot(node).await;
        world.formed(4).await;
    }
    drop(running);
    let answers = requests.join().unwrap();
    let failed: Vec<_> = answers.iter().filter(|answer| answer.is_err()).collect();
    assert!(
        answers.len() > 100 && failed.is_empty(),
        "of {}: {failed:?}",
        answers.len()
    );

    world.cli(0, &["stop", "db"]).await.ok();
    world.over(0, "db").await;
    let read = [
        "run",
        "--wait",
        "--volume",
        "db",
        "--",
        "sh",
        "-c",
        "cat $STARLING_VOLUME_DB/log",
    ];
    let stored = world.cli(0, &read).await.ok();
    let stored: BTreeSet<&str> = stored.lines().collect();
    let acknowledged = std::fs::read_to_string(acknowledged).unwrap();
    let lost: Vec<_> = acknowledged
        .lines()
        .filter(|line| !stored.contains(line))
        .collect();
    assert!(lost.is_empty(), "{} writes were lost: {lost:?}", lost.len());
    let homes: BTreeSet<_> = stored
        .iter()
        .filter_map(|line| line.split(' ').next())
        .collect();
    assert!(homes.len() > 1, "the volume never moved: {homes:?}");
    eprintln!(
        "{} requests, {} writes on {homes:?}",
        answers.len(),
        stored.len()
    );
    world.end().await;
}
