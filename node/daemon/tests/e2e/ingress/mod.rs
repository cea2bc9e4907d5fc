//! Ingress: requests from outside the cluster are routed by name to tasks on any node, with certificates from a test
//! authority.

mod authority;
mod certificates;
mod client;
mod floating;
mod floating_measured;
mod proxy;
pub(crate) mod reboots;
mod routing;
mod secrets;
mod shared_settings;
mod sleep;
mod task;
mod wildcards;

use std::net::SocketAddr;
use std::time::Duration;

use starling_api::{JobRequest, ReadyRequest, RestartPolicy};
use starling_testing::free_port;

use crate::world::{World, until};

/// A service with one task on the given node, which serves HTTP on a free port.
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

/// A member's HTTP and HTTPS ingress addresses.
pub(crate) async fn listeners(world: &World, at: usize) -> (SocketAddr, SocketAddr) {
    let log = world.member(at).dir.join("daemon.log");
    until(
        "the ingress is listening",
        Duration::from_secs(10),
        async || {
            let log = std::fs::read_to_string(&log).map_err(|error| error.to_string())?;
            let line = log
                .lines()
                .rfind(|line| line.contains("ingress is listening"));
            let line = line.ok_or("the addresses are not logged yet")?;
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
