//! The proxy process: its connections outlive the daemons, and it is replaced after a crash or an upgrade.

use std::net::SocketAddr;
use std::path::Path;

use futures::future::join_all;
use hyper::StatusCode;
use rustix::process::Signal;
use starling_api::JobRequest;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::client::{ask, get};
use super::routing::{FLAGS, all_answer};
use super::{listeners, service};
use crate::world::{SOON, World, until, until_true};

const HOST: &str = "app.example.com";

/// Node 0 runs the ingress, and node 1 the service `app`. Returns the address of the ingress.
async fn ingress_and_task(world: &mut World) -> SocketAddr {
    for at in 0..2 {
        world.keep_address(at).await;
    }
    world.fleet.members[0]
        .flags
        .extend(FLAGS.map(str::to_owned));
    world.noted(1).await;
    world.fleet.hang_up(0).await.unwrap();
    world.boot(0).await;
    world.formed(2).await;
    let (at, _) = listeners(world, 0).await;
    world
        .client(0)
        .submit(&service("app", 1, &[HOST]))
        .await
        .unwrap();
    all_answer(at, HOST, "/", 1).await;
    at
}

/// The address at which the processes of node 0 reach `app`.
async fn by_name(world: &World) -> SocketAddr {
    let client = JobRequest {
        services: vec!["app".into()],
        constraints: vec!["name=node-0".into()],
        grace: Some("1s".into()),
        ..JobRequest::new(["sh", "-c", "echo $STARLING_SERVICE_APP; exec sleep 600"])
    };
    let job = world.client(0).submit(&client).await.unwrap().job;
    until("the client prints the address", SOON, async || {
        let printed = world.cli(0, &["logs", &job]).await.ok();
        printed.trim().parse().map_err(|_| printed)
    })
    .await
}

/// A connection after a protocol upgrade, on which the task returns each byte in upper case.
async fn session(at: SocketAddr) -> TcpStream {
    session_at(at, "/").await
}

async fn session_at(at: SocketAddr, path: &str) -> TcpStream {
    let mut stream = TcpStream::connect(at).await.unwrap();
    let head = format!(
        "GET {path} HTTP/1.1\r\nhost: {HOST}\r\nconnection: upgrade\r\nupgrade: shout\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"\r\n\r\n") {
        response.push(stream.read_u8().await.unwrap());
    }
    assert!(works(&mut stream).await, "{response:?}");
    stream
}

async fn works(stream: &mut TcpStream) -> bool {
    let exchange = async {
        stream.write_u8(b'a').await.is_ok() && stream.read_u8().await.is_ok_and(|it| it == b'A')
    };
    timeout(SOON, exchange).await.expect("the connection hangs")
}

/// Sends requests until `action` is done, none of which may fail.
async fn under_load(at: SocketAddr, action: impl Future<Output = ()>) {
    let load = async {
        loop {
            let response = ask(at, get(HOST, "/")).await.unwrap();
            assert_eq!(response.status, StatusCode::OK, "{response:?}");
        }
    };
    tokio::select! {
        () = action => {}
        () = load => {}
    }
}

async fn reload(world: &World, at: usize) {
    let name = format!("node-{at}");
    let before = world.node_when(at, &name, SOON, |_| true).await.incarnation;
    world.member(at).signal(Signal::USR2);
    world
        .node_when(at, &name, SOON, |node| node.incarnation > before)
        .await;
    world.formed(2).await;
}

#[tokio::test]
async fn sessions_across_nodes_survive_a_reload_and_a_crash_of_both_daemons() {
    let mut world = World::of(2).await;
    let at = ingress_and_task(&mut world).await;
    let mut sessions = [session(at).await, session(by_name(&world).await).await];
    let mut all_work = async || join_all(sessions.iter_mut().map(works)).await == [true; 2];
    for node in 0..2 {
        under_load(at, reload(&world, node)).await;
        all_answer(at, HOST, "/", 1).await;
        assert!(all_work().await);
    }
    under_load(at, async {
        assert!(world.fleet.hang_up(0).await.unwrap().success())
    })
    .await;
    assert_eq!(
        ask(at, get(HOST, "/")).await.unwrap().status,
        StatusCode::OK
    );
    world.boot(0).await;
    world.formed(2).await;
    world.fleet.kill_all(true);
    assert!(all_work().await);
    for node in 0..2 {
        world.boot(node).await;
        assert!(all_work().await);
    }
    world.formed(2).await;
    all_answer(at, HOST, "/", 1).await;
    assert!(all_work().await);
    until("the new daemon counts the sessions", SOON, async || {
        let listed = world.client(0).services().await.unwrap().items;
        let mut tasks = listed.iter().flat_map(|it| &it.endpoints);
        tasks
            .any(|it| it.connections >= 2)
            .then_some(())
            .ok_or_else(|| format!("{listed:?}"))
    })
    .await;
    world.end().await;
}

#[tokio::test]
async fn a_session_keeps_its_service_awake_while_the_daemon_of_its_client_is_down() {
    let mut world = World::of(2).await;
    let at = ingress_and_task(&mut world).await;
    let mut jobs = Vec::new();
    for name in ["used", "unused"] {
        let mut job = service(name, 1, &[&format!("{HOST}/{name}")]);
        job.sleep_after = Some(if name == "used" { "3s" } else { "8s" }.into());
        jobs.push(world.client(1).submit(&job).await.unwrap().job);
    }
    until("the route of the service is known", SOON, async || {
        let traefik = format!("{:?}", world.client(0).traefik().await.unwrap());
        traefik.contains("/used").then_some(()).ok_or(traefik)
    })
    .await;
    let mut session = session_at(at, "/used").await;
    // This restarts the idle time of the other service, which then shows that enough time has passed.
    drop(session_at(at, "/unused").await);
    world.fleet.kill(0, true);
    world
        .job_when(1, &jobs[1], |job| job.summary.running == 0)
        .await;
    assert!(works(&mut session).await);
    world.boot(0).await;
    world.end().await;
}

#[tokio::test]
async fn a_burst_of_clients_reaches_another_node_without_calls() {
    let mut world = World::of(2).await;
    let at = ingress_and_task(&mut world).await;
    let responses = join_all((0..300).map(|_| ask(at, get(HOST, "/")))).await;
    assert!(
        responses
            .iter()
            .all(|it| it.as_ref().is_ok_and(|it| it.status == StatusCode::OK)),
        "{responses:?}"
    );
    let metrics = world.client(1).metrics().await.unwrap();
    assert!(
        metrics.contains("starling_net_calls_refused_total 0\n"),
        "{metrics}"
    );
    world.end().await;
}

#[tokio::test]
async fn an_expulsion_closes_the_sessions_with_that_node() {
    let mut world = World::of(2).await;
    let mut session = session(ingress_and_task(&mut world).await).await;
    // Its proxy cannot learn of the expulsion.
    world.fleet.kill(1, true);
    world.cli(0, &["expel", "node-1"]).await.ok();
    until("the session is closed", SOON, async || {
        match works(&mut session).await {
            true => Err("it works".to_owned()),
            false => Ok(()),
        }
    })
    .await;
    world.fleet.kill(1, false);
    world.end().await;
}

#[tokio::test]
async fn a_killed_proxy_is_restarted_and_reported() {
    let mut world = World::of(2).await;
    let at = ingress_and_task(&mut world).await;
    for node in 0..2 {
        world.member(node).kill_proxies();
        until("status reports the restart", SOON, async || {
            let status = format!("{:?}", world.client(0).status().await.unwrap().problems);
            let text = format!("on node-{node}, the proxy was restarted");
            (status.contains(&text) && status.contains("signal 9"))
                .then_some(())
                .ok_or(status)
        })
        .await;
        assert_eq!(
            ask(at, get(HOST, "/")).await.unwrap().status,
            StatusCode::OK
        );
    }
    world.end().await;
}

#[tokio::test]
async fn after_an_upgrade_the_old_proxies_serve_their_sessions_and_then_exit() {
    let (mut world, built) = (
        World::of(2).await,
        Path::new(env!("CARGO_BIN_EXE_starling")),
    );
    let dir = tempfile::tempdir_in(built.parent().unwrap()).unwrap();
    let (program, new) = (dir.path().join("starling"), dir.path().join("new"));
    std::fs::hard_link(built, &program).unwrap();
    world.fleet.set_program(&program);
    world.keep_address(1).await;
    world.noted(1).await;
    world.fleet.hang_up(1).await.unwrap();
    world.boot(1).await;
    let at = ingress_and_task(&mut world).await;
    let mut old_session = session(at).await;
    let proxies = |node| world.member(node).proxies();
    let old = [proxies(0), proxies(1)];

    std::fs::copy(built, &new).unwrap();
    std::fs::rename(new, program).unwrap();
    for node in 0..2 {
        let upgrade = async {
            reload(&world, node).await;
            until_true("a second proxy runs", SOON, || proxies(node).len() == 2).await;
        };
        under_load(at, upgrade).await;
    }
    assert!(works(&mut old_session).await);
    drop(old_session);
    let is_replaced = |node: usize| proxies(node).len() == 1 && proxies(node) != old[node];
    until_true("the old proxies exit", SOON, || {
        is_replaced(0) && is_replaced(1)
    })
    .await;
    session(at).await;
    let problems = world.client(0).status().await.unwrap().problems;
    assert!(
        problems.iter().all(|it| !it.text.contains("proxy")),
        "{problems:?}"
    );
    world.end().await;
}
