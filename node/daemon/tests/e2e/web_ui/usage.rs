//! The usage history behind the charts.

use serde_json::Value;
use starling_api::usage::UsageHistory;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::ingress::{listeners, service};
use crate::sharing::words;
use crate::world::{SOON, World, until};

pub(super) const INGRESS: &str =
    "--ingress --ingress-http=127.0.0.1:0 --ingress-https=127.0.0.1:0 --acme=off";

/// Sends a request, and returns the body of the response.
async fn get(
    mut stream: impl tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin,
    host: &str,
    path: &str,
) -> String {
    let (request, mut answer) = (
        format!("GET {path} HTTP/1.0\r\nHost: {host}\r\n\r\n"),
        String::new(),
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.read_to_string(&mut answer).await.unwrap();
    answer.split_once("\r\n\r\n").unwrap().1.to_owned()
}

async fn history(world: &World, path: &str) -> Value {
    let socket = tokio::net::UnixStream::connect(world.member(0).dir.join("api.sock")).await;
    serde_json::from_str(&get(socket.unwrap(), "localhost", path).await).unwrap()
}

#[tokio::test]
async fn the_shares_of_nodes_add_up_survive_a_restart_and_are_missed_when_unreachable() {
    let mut world = World::with_timeouts(2, &words(INGRESS), "usage=100ms").await;
    let job = world
        .client(0)
        .submit(&service("web", 1, &["web.lan"]))
        .await
        .unwrap()
        .job;
    let (ingress, _) = listeners(&world, 0).await;
    let week = async |world: &World| {
        let answer = history(world, &format!("/v1/jobs/{job}/usage?hours=168")).await;
        serde_json::from_value::<UsageHistory>(answer).unwrap()
    };
    // Node 0 measures the requests, and node 1 the task.
    let measured = |it: &UsageHistory| {
        let mut points = it.points.iter();
        (
            points.clone().any(|it| it.p95_ms.is_some()),
            points.any(|it| it.memory.is_some()),
        )
    };
    until("both shares are recorded", SOON, async || {
        get(
            tokio::net::TcpStream::connect(ingress).await.unwrap(),
            "web.lan",
            "/",
        )
        .await;
        let found = measured(&week(&world).await);
        (found == (true, true))
            .then_some(())
            .ok_or_else(|| format!("{found:?}"))
    })
    .await;

    world.keep_address(0).await;
    world.noted(0).await;
    world.fleet.hang_up(0).await.unwrap();
    world.boot(0).await;
    world.formed(2).await;
    let all = week(&world).await;
    assert_eq!(
        (measured(&all), all.points.len(), all.points[0].requests),
        ((true, true), 336, None)
    );
    let node = history(&world, "/v1/nodes/node-1/usage?hours=1").await;
    assert!(
        node["points"]
            .as_array()
            .unwrap()
            .iter()
            .any(|it| it["cpu_millis"].is_u64()),
        "{node}"
    );
    assert_eq!(
        history(&world, "/v1/nodes/node-1/usage?hours=169").await["field"],
        "hours"
    );

    world.fleet.kill(1, false);
    let rest = week(&world).await;
    assert_eq!(
        (measured(&rest), &*rest.silent[0].name),
        ((true, false), "node-1")
    );
}
