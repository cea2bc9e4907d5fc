//! Rolling updates of a service under load: no request to a ready task fails.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use starling_api::{Client, JobDetail, JobRequest, ReadyRequest, RestartPolicy, UpdateRequest};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::running::in_container;
use super::runtime::{Runtime, docker};
use crate::world::World;

/// A web server whose page contains its version.
fn service(runtime: &Runtime, version: u32, path: &str) -> JobRequest {
    let script = format!(
        "mkdir /tmp/page; echo version {version} >/tmp/page/index.html; exec busybox httpd -f -p 80 -h /tmp/page"
    );
    JobRequest {
        name: Some("web".to_owned()),
        project: Some("load".to_owned()),
        count: 3,
        restart: Some(RestartPolicy::Always),
        grace: Some("1s".into()),
        ready: Some(ReadyRequest {
            http: Some(path.to_owned()),
            port: Some(80),
            every: Some("100ms".into()),
            ..ReadyRequest::default()
        }),
        update: Some(UpdateRequest {
            watch: Some("300ms".into()),
            within: Some("8s".into()),
            ..UpdateRequest::default()
        }),
        ..in_container(runtime, &script)
    }
}

/// Sends requests to the service's ready tasks continuously, each on a new connection.
struct Load {
    stopped: Arc<AtomicBool>,
    answers: Arc<AtomicU32>,
    asking: JoinHandle<Vec<String>>,
}

impl Load {
    fn on(client: Client) -> Self {
        let (stopped, answers) = (
            Arc::new(AtomicBool::new(false)),
            Arc::new(AtomicU32::new(0)),
        );
        let asking = ask(client, Arc::clone(&stopped), Arc::clone(&answers));
        Self {
            asking: tokio::spawn(asking),
            stopped,
            answers,
        }
    }

    /// Stops the load, asserts that no request failed, and returns the number of responses.
    async fn end(self) -> u32 {
        self.stopped.store(true, Ordering::Relaxed);
        let failures = self.asking.await.unwrap();
        assert!(failures.is_empty(), "{failures:#?}");
        self.answers.load(Ordering::Relaxed)
    }
}

async fn ask(client: Client, stopped: Arc<AtomicBool>, answers: Arc<AtomicU32>) -> Vec<String> {
    let (mut known, mut ready, mut failures) = (BTreeMap::new(), Vec::new(), Vec::new());
    while !stopped.load(Ordering::Relaxed) {
        let current = ready_tasks(&client, &mut known).await;
        if !current.is_empty() {
            // A new acting owner learns of the tasks within a second. Until then, use the last known list.
            ready = current;
        }
        for (task, address) in &ready {
            match timeout(Duration::from_secs(2), get((*address, 80).into())).await {
                Ok(Ok(text)) if text.contains("version") => {
                    answers.fetch_add(1, Ordering::Relaxed);
                }
                other => failures.push(format!("{task} at {address}: {other:?}")),
            }
        }
        sleep(Duration::from_millis(20)).await;
    }
    failures
}

/// The names and addresses of the ready tasks of all versions.
async fn ready_tasks(
    client: &Client,
    known: &mut BTreeMap<String, IpAddr>,
) -> Vec<(String, IpAddr)> {
    let mut ready = Vec::new();
    for job in client.jobs().await.unwrap().items {
        let Ok(job) = client.job(&job.id).await else {
            continue;
        };
        for task in job.tasks.iter().filter(|task| task.ready == Some(true)) {
            let node = task.node.as_ref().unwrap();
            let name = format!("starling-{}-{}-{}", task.id, task.epoch, &node.id[..8]);
            if !known.contains_key(&name) {
                let format = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
                let [of_task, of_node] = [("task", &task.id), ("node", &node.id)]
                    .map(|(key, value)| format!("label=starling.{key}={value}"));
                let id = docker(&["ps", "-ql", "-f", &of_task, "-f", &of_node]).unwrap();
                let address = docker(&["inspect", "-f", format, id.trim()]).unwrap();
                known.insert(name.clone(), address.trim().parse().unwrap());
            }
            ready.push((name.clone(), known[&name]));
        }
    }
    ready
}

async fn get(at: SocketAddr) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(at).await?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await?;
    let mut text = String::new();
    stream.read_to_string(&mut text).await?;
    Ok(text)
}

/// Waits until all three tasks of a job are ready.
async fn settled(world: &World, at: usize, job: &str) -> JobDetail {
    let ready = |job: &JobDetail| {
        job.tasks
            .iter()
            .filter(|task| task.ready == Some(true))
            .count()
    };
    world.job_when(at, job, |job| ready(job) == 3).await
}

/// Checks that `starling forward` forwards a local port to a task.
async fn assert_forwarding(world: &World) {
    let mut forward = world.spawn(1, &["forward", "web", "0:80"]);
    let mut output = tokio::io::BufReader::new(forward.stdout.take().unwrap()).lines();
    let line = output.next_line().await.unwrap().unwrap();
    let at: SocketAddr = line.split(' ').next().unwrap().parse().unwrap();
    for _ in 0..3 {
        let text = get(at).await.unwrap();
        assert!(text.contains("version 0"), "{text}");
    }
    forward.kill().await.unwrap();
}

#[tokio::test]
#[ignore = "takes two minutes"]
async fn no_request_fails_during_ten_updates_or_an_owner_failure() {
    let times = 10;
    let Some(mut runtime) = Runtime::get() else {
        return;
    };
    let mut world = World::of(4).await;
    let submitted = world.client(0).submit(&service(&runtime, 0, "/")).await;
    let mut last = submitted.unwrap().job;
    settled(&world, 3, &last).await;
    assert_forwarding(&world).await;
    let load = Load::on(world.client(3));
    for version in 1..=times {
        let next = service(&runtime, version, "/");
        let next = world
            .client(2)
            .submit_in_place_of(&last, &next)
            .await
            .unwrap()
            .job;
        let complete = |job: &JobDetail| {
            let update = job.summary.update.as_ref().unwrap();
            update.state == starling_api::UpdateState::Complete
        };
        if version == times {
            // Kill the acting owner during the update. The next owner continues it.
            world
                .job_when(3, &next, |job| {
                    job.summary.update.as_ref().unwrap().ready > 0
                })
                .await;
            runtime.node(&world, 0).await;
            world.keep_address(0).await;
            world.fleet.kill(0, true);
        }
        world.job_when(3, &next, complete).await;
        last = next;
    }
    // A version that never becomes ready is rolled back.
    let bad = service(&runtime, 99, "/nothing");
    let bad = world
        .client(2)
        .submit_in_place_of(&last, &bad)
        .await
        .unwrap()
        .job;
    let is_rolled_back = |job: &JobDetail| {
        let update = job.summary.update.as_ref().unwrap();
        update.state == starling_api::UpdateState::TakenBack
    };
    world.job_when(3, &bad, is_rolled_back).await;
    settled(&world, 3, &last).await;
    let answers = load.end().await;
    assert!(answers > 50 * times, "only {answers} answers");
    world.boot(0).await;
    runtime.end(world).await;
}
