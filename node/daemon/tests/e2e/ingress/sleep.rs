//! Services with `sleep_after` stop while they are idle, and the next client wakes them.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use hyper::StatusCode;
use starling_api::{HealthRequest, JobRequest, RestartPolicy};
use starling_testing::skipped;

use super::client::{ask, get};
use super::routing::FLAGS;
use super::{listeners, service};
use crate::world::{SOON, World, shell, until};

const NGINX: &str = "/usr/sbin/nginx";
/// Runs nginx on the task's dynamic port, with all its files in the task's directory.
const NGINX_SCRIPT: &str = r#"
paths=$(for kind in client_body proxy fastcgi uwsgi scgi; do echo "${kind}_temp_path tmp;"; done)
echo "daemon off; pid pid; events {} http { access_log off; $paths
    server { listen 127.0.0.1:$STARLING_PORT; return 200 awake; } }" >nginx.conf
exec "$0" -p "$PWD" -e stderr -c nginx.conf"#;

/// Adds a node with an ingress. It owns none of the existing jobs, which have their three owners.
async fn add_ingress(world: &mut World) -> SocketAddr {
    let at = world.fleet.add().await.unwrap();
    world.keep_address(at).await;
    let flags = &mut world.fleet.members[at].flags;
    flags.extend(FLAGS.map(str::to_owned));
    world.fleet.hang_up(at).await.unwrap();
    world.boot(at).await;
    world.formed(at + 1).await;
    listeners(world, at).await.0
}

/// Waits until a job is asleep and its tasks have exited.
async fn sleeps(world: &World, job: &str) {
    until("the service is asleep", SOON, async || {
        let detail = world.client(0).job(job).await;
        let job = detail.map_err(|error| error.to_string())?.summary;
        let state = job.target.as_ref().map(|target| target.state);
        let is_asleep = state == Some(starling_api::TargetState::Asleep) && job.running == 0;
        is_asleep.then_some(()).ok_or_else(|| format!("{job:?}"))
    })
    .await;
}

#[tokio::test]
async fn a_request_or_a_connection_wakes_a_service_and_a_health_check_does_not() {
    let mut world = World::of(3).await;
    let sleeper = |name: &str, publish| JobRequest {
        project: Some("sleep".into()),
        env: [].into(),
        ready: None,
        expose: vec![0],
        sleep_after: Some("1s".into()),
        health: Some(HealthRequest {
            http: Some("/app/up".into()),
            ..HealthRequest::default()
        }),
        ..service(name, 1, publish)
    };
    let client = world.client(0);
    let submit = async |job| client.submit(&job).await.unwrap().job;
    let app = submit(sleeper("app", &["a.example.com/app"])).await;
    let named = submit(sleeper("named", &[])).await;
    submit(service("front", 2, &["a.example.com"])).await;
    let at = add_ingress(&mut world).await;
    let file = world.root().join("address");
    let script = format!("echo $STARLING_SERVICE_NAMED >{file:?}; exec sleep 600");
    submit(JobRequest {
        services: vec!["sleep/named".into()],
        constraints: vec!["name=node-3".into()],
        ..shell(1, &script)
    })
    .await;
    let text = async |at, path| {
        let response = ask(at, get("a.example.com", path)).await.unwrap();
        assert_eq!(response.status, StatusCode::OK, "{response:?}");
        response.text.lines().next().unwrap().to_owned()
    };

    sleeps(&world, &app).await;
    assert_eq!(text(at, "/app/up").await, "asleep");
    assert_eq!(text(at, "/").await, "node-2 /");
    assert_eq!(text(at, "/app/up").await, "asleep");
    assert_eq!(text(at, "/app/x").await, "node-1 /app/x");
    until("health checks let it sleep again", SOON, async || {
        let text = text(at, "/app/up").await;
        (text == "asleep").then_some(()).ok_or(text)
    })
    .await;

    sleeps(&world, &named).await;
    let proxy = until("the client has started", SOON, async || {
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        text.trim().parse().map_err(|_| text.clone())
    });
    assert_eq!(text(proxy.await, "/x").await, "node-1 /x");
    world.end().await;
}

#[tokio::test]
#[ignore = "takes minutes, and asserts a latency"]
async fn nginx_answers_within_half_a_second_in_100_wakes() {
    if !Path::new(NGINX).exists() {
        return skipped(&format!("needs {NGINX}"));
    }
    let mut world = World::of(3).await;
    // Several services take turns, because each needs seconds to fall asleep.
    let mut jobs = Vec::new();
    for index in 0..10 {
        let host = format!("web{index}.example.com");
        let job = JobRequest {
            name: Some(format!("web{index}")),
            restart: Some(RestartPolicy::Always),
            expose: vec![0],
            publish: vec![host.clone()],
            sleep_after: Some("1s".into()),
            ..JobRequest::new(["sh", "-c", NGINX_SCRIPT, NGINX])
        };
        jobs.push((world.client(0).submit(&job).await.unwrap().job, host));
    }
    let at = add_ingress(&mut world).await;
    let mut latencies = Vec::new();
    for (job, host) in jobs.iter().cycle().take(100) {
        sleeps(&world, job).await;
        let began = Instant::now();
        let response = ask(at, get(host, "/")).await.unwrap();
        latencies.push(began.elapsed());
        assert_eq!(response.text, "awake", "{response:?}");
    }
    latencies.sort();
    let [least, median, p95, most] = [0, 49, 94, 99].map(|rank| latencies[rank]);
    println!("100 wakes: min {least:.0?}, median {median:.0?}, p95 {p95:.0?}, max {most:.0?}");
    assert!(most < Duration::from_millis(500), "{latencies:.0?}");
    world.end().await;
}
