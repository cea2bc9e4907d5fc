//! Request routing, and failover when a task's node is lost.

use std::time::{Duration, Instant};

use hyper::StatusCode;
use starling_api::{JobRequest, RouteRequest};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::client::{ask, get};
use super::{free_port, listeners, service};
use crate::containers::running::in_container;
use crate::containers::runtime::Runtime;
use crate::partitions::wires;
use crate::world::{SOON, World, until};

pub(super) const FLAGS: [&str; 4] = [
    "--ingress",
    "--ingress-http=127.0.0.1:0",
    "--ingress-https=127.0.0.1:0",
    "--acme=off",
];

/// Waits until `count` different tasks have responded for a host name.
pub(super) async fn all_answer(at: std::net::SocketAddr, host: &str, path: &str, count: usize) {
    let mut seen = std::collections::BTreeSet::new();
    until("all tasks answer", SOON, async || {
        let response = ask(at, get(host, path)).await?;
        let node = response
            .text
            .split(' ')
            .next()
            .unwrap_or_default()
            .to_owned();
        if response.status == StatusCode::OK {
            seen.insert(node);
        }
        (seen.len() == count)
            .then_some(())
            .ok_or_else(|| format!("{seen:?}, {response:?}"))
    })
    .await;
}

#[tokio::test]
async fn requests_reach_tasks_on_other_nodes_by_name_and_path() {
    let mut world = World::with(3, &[]).await;
    // Node 0 runs the ingress and no task.
    world.keep_address(0).await;
    world.fleet.members[0]
        .flags
        .extend(FLAGS.map(str::to_owned));
    world.fleet.hang_up(0).await.unwrap();
    world.boot(0).await;
    world.formed(3).await;
    let (at, _) = listeners(&world, 0).await;
    let submit = async |job| world.client(1).submit(&job).await.unwrap().job;
    let api = submit(service("api", 2, &["app.example.com/api"])).await;
    all_answer(at, "app.example.com", "/api", 1).await;
    let one = submit(service("one", 1, &["App.example.com"])).await;
    let two = submit(service("two", 2, &["app.example.com"])).await;
    all_answer(at, "app.example.com", "/", 2).await;

    let mut asked = get("app.example.com:8080", "/api/x?y=1");
    let forged = "203.0.113.9".parse().unwrap();
    asked.headers_mut().insert("x-forwarded-for", forged);
    let response = ask(at, asked).await.unwrap();
    let lines: Vec<&str> = response.text.lines().collect();
    assert_eq!(lines[0], "node-2 /api/x?y=1");
    for line in [
        "host: app.example.com:8080",
        "x-forwarded-for: 127.0.0.1",
        "x-forwarded-host: app.example.com:8080",
        "x-forwarded-proto: http",
    ] {
        assert!(lines.contains(&line), "{line}: {response:?}");
    }
    let response = ask(at, get("other.example.com", "/")).await.unwrap();
    assert!(
        response.status == StatusCode::NOT_FOUND && !response.text.contains("node"),
        "{response:?}"
    );

    let mut shout = TcpStream::connect(at).await.unwrap();
    let head =
        "GET / HTTP/1.1\r\nhost: app.example.com\r\nconnection: upgrade\r\nupgrade: shout\r\n\r\n";
    shout.write_all(head.as_bytes()).await.unwrap();
    let mut output = vec![0; 1_024];
    let length = shout.read(&mut output).await.unwrap();
    assert!(
        output[..length].starts_with(b"HTTP/1.1 101"),
        "{:?}",
        String::from_utf8(output)
    );
    shout.write_all(b"hello").await.unwrap();
    let mut output = [0; 5];
    shout.read_exact(&mut output).await.unwrap();
    assert_eq!(&output, b"HELLO");

    let traefik = world.client(2).traefik().await.unwrap().http.unwrap();
    let servers = &traefik.services["app.example.com"].load_balancer.servers;
    assert!(
        servers.len() == 2 && servers[0].url.starts_with("http://127.0.0.1:"),
        "{traefik:?}"
    );
    let metrics = world.client(0).metrics().await.unwrap();
    assert!(
        metrics.contains("starling_ingress_answers_total{status=\"1xx\"} 1\n"),
        "{metrics}"
    );

    // A job without a ready task keeps its path, and its password protects it.
    let mut route = RouteRequest::new("app.example.com/admin");
    route.basic_auth.get_or_insert_default().users =
        vec!["me:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=".into()];
    let admin = submit(JobRequest {
        routes: vec![route],
        command: vec!["sleep".into(), "600".into()],
        ..service("admin", 2, &[])
    })
    .await;
    let becomes = async |path, status| {
        until("the status changes", SOON, async || {
            let response = ask(at, get("app.example.com", path)).await?;
            let is_expected = response.status == status;
            is_expected
                .then_some(())
                .ok_or_else(|| format!("{response:?}"))
        })
        .await;
    };
    becomes("/api/../admin", StatusCode::UNAUTHORIZED).await;

    for job in [one, two, api, admin] {
        world.cli(1, &["stop", &job]).await.ok();
        world.over(1, &job).await;
    }
    becomes("/", StatusCode::NOT_FOUND).await;
    world.end().await;
}

#[tokio::test]
async fn requests_stay_at_their_site_while_a_task_there_accepts_them() {
    let mut world = World::with(3, &FLAGS).await;
    for (at, site) in ["a", "a", "b"].into_iter().enumerate() {
        world.keep_address(at).await;
        world.fleet.members[at]
            .flags
            .push(format!("--label=site={site}"));
        world.fleet.hang_up(at).await.unwrap();
        world.boot(at).await;
        world.formed(3).await;
    }
    let (at, _) = listeners(&world, 0).await;
    let submit = async |job| world.client(0).submit(&job).await.unwrap().job;
    // The nodes that have responded to a series of requests.
    let responders = async || {
        let mut nodes = std::collections::BTreeSet::new();
        for _ in 0..30 {
            let response = ask(at, get("app.example.com", "/")).await.unwrap();
            assert_eq!(response.status, StatusCode::OK, "{response:?}");
            nodes.extend(response.text.split(' ').next().map(str::to_owned));
        }
        Vec::from_iter(nodes)
    };
    submit(service("remote", 2, &["app.example.com"])).await;
    all_answer(at, "app.example.com", "/", 1).await;

    // This task is ready, but nothing listens on its published port.
    let name = format!("app.example.com={}", free_port());
    submit(service("refuses", 1, &[&name, "refuses.example.com"])).await;
    all_answer(at, "refuses.example.com", "/", 1).await;
    assert_eq!(responders().await, ["node-2"]);

    let near = submit(service("near", 1, &["app.example.com"])).await;
    until("all requests stay at the site", SOON, async || {
        let nodes = responders().await;
        (nodes == ["node-1"])
            .then_some(())
            .ok_or_else(|| format!("{nodes:?}"))
    })
    .await;
    world.cli(0, &["stop", &near]).await.ok();
    world.over(0, &near).await;
    assert_eq!(responders().await, ["node-2"]);
    world.end().await;
}

#[tokio::test]
async fn clients_hardly_notice_that_a_node_dies() {
    let mut world = World::with(3, &FLAGS).await;
    outlive(&mut world, |world| world.fleet.kill(2, false)).await;
    world.end().await;
}

#[tokio::test]
async fn clients_hardly_notice_that_a_node_is_partitioned() {
    let Some(wires) = wires(3) else { return };
    let mut world = World::on_with(&wires, 3, &FLAGS).await;
    // Send requests from the ingress node's network namespace.
    wires.enter(0).unwrap();
    outlive(&mut world, |_| wires.disconnect(2).unwrap()).await;
}

/// Sends requests to node 0 continuously while node 2, which runs one of two tasks, fails.
async fn outlive(world: &mut World, goes: impl FnOnce(&mut World)) {
    let (at, _) = listeners(world, 0).await;
    for node in [1, 2] {
        let job = service(&format!("web-{node}"), node, &["app.example.com"]);
        world.client(0).submit(&job).await.unwrap();
    }
    all_answer(at, "app.example.com", "/", 2).await;
    goes(world);
    let (begin, mut slowest) = (Instant::now(), Duration::ZERO);
    while begin.elapsed() < Duration::from_secs(4) {
        let asked = Instant::now();
        let response = ask(at, get("app.example.com", "/")).await.unwrap();
        assert_eq!(response.status, StatusCode::OK, "{response:?}");
        slowest = slowest.max(asked.elapsed());
    }
    eprintln!("the slowest answer took {slowest:?}");
    assert!(slowest < Duration::from_secs(2), "{slowest:?}");
    let last = ask(at, get("app.example.com", "/")).await.unwrap();
    assert!(last.text.starts_with("node-1 "), "{last:?}");
    let jobs = world.client(0).jobs().await.unwrap().items;
    for job in jobs {
        world.cli(0, &["stop", &job.id]).await.ok();
    }
}

#[tokio::test]
async fn a_published_container_needs_no_port_of_its_node() {
    let Some(mut runtime) = Runtime::get() else {
        return;
    };
    let world = World::with(2, &FLAGS).await;
    for at in [0, 1] {
        runtime.node(&world, at).await;
    }
    let (at, _) = listeners(&world, 0).await;
    let page = "mkdir /tmp/page; echo hello >/tmp/page/index.html; exec busybox httpd -f -p 80 -h /tmp/page";
    let job = JobRequest {
        constraints: vec!["name=node-1".into()],
        publish: vec!["app.example.com=80".into()],
        ..in_container(&runtime, page)
    };
    let id = world.client(0).submit(&job).await.unwrap().job;
    until("the service responds", SOON, async || {
        let response = ask(at, get("app.example.com", "/")).await?;
        let is_page = response.text == "hello\n";
        is_page.then_some(()).ok_or_else(|| format!("{response:?}"))
    })
    .await;
    world.cli(0, &["stop", &id]).await.ok();
    world.over(0, &id).await;
    world.end().await;
}
