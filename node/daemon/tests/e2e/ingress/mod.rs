//! Requests from outside the cluster: by name to tasks on any node, with certificates from an authority that the tests
//! make themselves.

mod authority;
mod certificates;
mod reboots;
mod routing;
mod task;
mod visitor;

use std::net::SocketAddr;
use std::time::Duration;

use starling_api::{JobRequest, ReadyRequest, RestartPolicy};

use crate::world::{World, until};

/// A port that nobody has at the moment.
fn free_port() -> u16 {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.local_addr().unwrap().port()
}

/// A service of one task on one node, which answers at a port of its own.
pub(crate) fn service(name: &str, node: usize, publish: &[&str]) -> JobRequest {
    let port = free_port();
    let exe = std::env::current_exe().unwrap();
    let task = [
        "--exact",
        "ingress::task::answers",
        "--ignored",
        "--nocapture",
    ];
    let command = std::iter::once(exe.to_str().unwrap()).chain(task);
    JobRequest {
        name: Some(name.to_owned()),
        env: [(task::PORT.to_owned(), port.to_string())].into(),
        constraints: vec![format!("name=node-{node}")],
        restart: Some(RestartPolicy::Always),
        ready: Some(ReadyRequest {
            port: Some(port),
            http: Some("/".into()),
            every: Some("100ms".into()),
            ..ReadyRequest::default()
        }),
        publish: publish.iter().map(ToString::to_string).collect(),
        grace: Some("1s".into()),
        ..JobRequest::new(command)
    }
}

/// Where a member listens for visitors, without and with TLS.
async fn doors(world: &World, at: usize) -> (SocketAddr, SocketAddr) {
    let log = world.member(at).dir.join("daemon.log");
    until(
        "it listens for visitors",
        Duration::from_secs(10),
        async || {
            let log = std::fs::read_to_string(&log).map_err(|error| error.to_string())?;
            let line = log
                .lines()
                .rfind(|line| line.contains("published names are served"));
            let line = line.ok_or("it does not say so")?;
            let find = |key: &str| {
                let words = line.split_whitespace();
                let word = words.filter_map(|word| word.strip_prefix(key)).next();
                word?.parse().ok()
            };
            find("http=")
                .zip(find("https="))
                .ok_or_else(|| line.to_owned())
        },
    )
    .await
}
