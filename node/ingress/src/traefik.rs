//! Dynamic configuration for Traefik, which polls it and connects to the tasks directly.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use starling_api::{
    ApiError, TraefikHttp, TraefikRouter, TraefikServer, TraefikServers, TraefikService,
    TraefikView,
};
use starling_engine::Engine;
use starling_services::LocatedEndpoint;
use starling_wire::{NodeId, Publish};

use crate::local::LocalNode;

/// The configuration for all published names that this node knows.
pub async fn traefik(local: &LocalNode) -> Result<TraefikView, ApiError> {
    // Traefik would treat a response without the other nodes' tasks as complete.
    local.services.settle().await;
    let tasks = local.services.endpoints(|task| !task.publish.is_empty());
    let addresses = |engine: &Engine| {
        let members = engine.gossip().members();
        let addresses =
            members.filter_map(|member| Some((member.node, address(&member.fixed?.addrs)?)));
        addresses.collect()
    };
    Ok(configuration(&tasks, &local.handle.read(addresses).await?))
}

/// Builds the routers and services for these tasks. `addresses` has each node's IP address. Tasks that only their own
/// node can reach are omitted.
fn configuration(tasks: &[LocatedEndpoint], addresses: &BTreeMap<NodeId, IpAddr>) -> TraefikView {
    let mut http = TraefikHttp::default();
    for LocatedEndpoint { node, endpoint } in tasks {
        for name in &endpoint.publish {
            let at = endpoint.led.iter().find(|(port, _)| *port == name.port);
            let Some((at, address)) = at.zip(addresses.get(node)) else {
                continue;
            };
            let mut at: SocketAddr = at.1;
            if at.ip().is_unspecified() {
                at.set_ip(*address);
            }
            let traefik_name = traefik_name(name);
            http.routers
                .entry(traefik_name.clone())
                .or_insert_with(|| TraefikRouter {
                    rule: rule(name),
                    service: traefik_name.clone(),
                });
            let service = http
                .services
                .entry(traefik_name)
                .or_insert_with(|| TraefikService {
                    load_balancer: TraefikServers {
                        servers: Vec::new(),
                    },
                });
            let url = format!("http://{at}");
            service.load_balancer.servers.push(TraefikServer { url });
        }
    }
    for service in http.services.values_mut() {
        // A stable order keeps Traefik from seeing spurious changes.
        let servers = &mut service.load_balancer.servers;
        servers.sort_by(|a, b| a.url.cmp(&b.url));
        servers.dedup();
    }
    TraefikView {
        http: (!http.routers.is_empty()).then_some(http),
    }
}

/// The name of a router or service in Traefik, where `@` and spaces are special.
fn traefik_name(name: &Publish) -> String {
    let path = name
        .path
        .replace(|c: char| !c.is_ascii_alphanumeric() && c != '/', "-");
    format!("{}{}", name.host, path.replace('/', "_"))
}

/// The routing rule for a name. The name was validated, so it cannot break out of the quotes.
fn rule(name: &Publish) -> String {
    let Publish { host, path, .. } = name;
    match path.is_empty() {
        true => format!("Host(`{host}`)"),
        false => format!("Host(`{host}`) && (Path(`{path}`) || PathPrefix(`{path}/`))"),
    }
}

/// A node's IP address: the first non-loopback one among its multiaddresses, or else the first.
fn address(addrs: &[String]) -> Option<IpAddr> {
    let read = |addr: &String| addr.split('/').nth(2)?.parse::<IpAddr>().ok();
    let addresses = || addrs.iter().filter_map(read);
    addresses()
        .find(|ip| !ip.is_loopback())
        .or_else(|| addresses().next())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use starling_services::Endpoint;
    use starling_wire::{JobId, TaskId};

    use super::*;

    #[test]
    fn each_name_gets_a_rule_and_its_reachable_tasks() {
        let node = |n| NodeId([n; 32]);
        let located = |n: u8, led: &[(u16, &str)]| {
            let endpoint = Endpoint {
                task: TaskId {
                    job: JobId(7),
                    index: n.into(),
                },
                epoch: 1,
                project: "shop".into(),
                name: "db".into(),
                ports: vec![5432],
                udp: Vec::new(),
                networks: [].into(),
                publish: ["a.b=80", "a.b/api=81"]
                    .map(|name| name.parse().unwrap())
                    .into(),
                led: led
                    .iter()
                    .map(|(port, at)| (*port, at.parse().unwrap()))
                    .collect(),
                metering: None,
            };
            LocatedEndpoint {
                node: node(n),
                endpoint,
            }
        };
        let tasks = [
            located(2, &[(80, "0.0.0.0:8080")]),
            located(1, &[(80, "0.0.0.0:8080"), (81, "10.1.1.1:81")]),
            located(3, &[]),
        ];
        let addresses = [
            (node(1), "10.0.0.1"),
            (node(2), "10.0.0.2"),
            (node(3), "10.0.0.3"),
        ];
        let addresses = addresses
            .map(|(node, at)| (node, at.parse().unwrap()))
            .into();
        let view = serde_json::to_value(configuration(&tasks, &addresses)).unwrap();
        let expected = serde_json::json!({ "http": {
            "routers": {
                "a.b": { "rule": "Host(`a.b`)", "service": "a.b" },
                "a.b_api": {
                    "rule": "Host(`a.b`) && (Path(`/api`) || PathPrefix(`/api/`))",
                    "service": "a.b_api",
                },
            },
            "services": {
                "a.b": { "loadBalancer": { "servers": [
                    { "url": "http://10.0.0.1:8080" }, { "url": "http://10.0.0.2:8080" },
                ] } },
                "a.b_api": { "loadBalancer": { "servers": [{ "url": "http://10.1.1.1:81" }] } },
            },
        } });
        assert_eq!(view, expected);
        let empty = serde_json::to_string(&configuration(&tasks[2..], &addresses)).unwrap();
        assert_eq!(empty, "{}");
    }

    #[test]
    fn a_non_loopback_address_is_preferred() {
        let of =
            |addrs: &[&str]| address(&addrs.iter().map(ToString::to_string).collect::<Vec<_>>());
        let local = "/ip4/127.0.0.1/tcp/4310";
        assert_eq!(
            of(&[local, "/ip4/10.0.0.1/tcp/4310"]),
            "10.0.0.1".parse().ok()
        );
        assert_eq!(of(&[local]), "127.0.0.1".parse().ok());
        assert_eq!(of(&["/dns/a.b/tcp/1"]), None);
    }
}
