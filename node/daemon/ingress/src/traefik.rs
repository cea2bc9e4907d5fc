//! Dynamic configuration for Traefik, which polls it and connects to the tasks directly.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};
use starling_api::{
    ApiError, TraefikHttp, TraefikRouter, TraefikServer, TraefikServers, TraefikService,
    TraefikView,
};
use starling_engine::Engine;
use starling_services::{JobRoutes, LocatedEndpoint, RouteTable};
use starling_sorted::{Order as _, SortedMap};
use starling_wire::route::{PathMatch, Protocol, Route};
use starling_wire::{NodeId, Publish};

use crate::local::LocalNode;

/// The configuration for all published names that this node knows.
pub async fn traefik(local: &LocalNode) -> Result<TraefikView, ApiError> {
    // Traefik would treat a response without the other nodes' tasks as complete.
    local.services.settle().await;
    let tasks = local.services.endpoints(|task| !task.publish.is_empty());
    let jobs = RouteTable::new(local.services.clone()).jobs();
    let addresses = |engine: &Engine| {
        let members = engine.gossip().members();
        let addresses =
            members.filter_map(|member| Some((member.node, address(&member.fixed?.addrs)?)));
        addresses.collect()
    };
    let addresses = local.handle.read(addresses).await?;
    Ok(configuration(&jobs, &tasks, &addresses))
}

/// Whether Traefik may connect to the tasks of a route. It does not get the options, and may normalize paths
/// differently, so one restricted route closes all of the job's paths on its host.
fn is_open(job: &JobRoutes, route: &Route) -> bool {
    let options = &route.options;
    let mut same_host = job
        .routes
        .iter()
        .filter(|it| it.name.host == route.name.host);
    !same_host.any(|it| it.options.restricts_access())
        && options.strip_prefix.is_empty()
        && options.request_headers.is_empty()
        && options.response_headers.is_empty()
}

/// Builds the routers and services. `addresses` has each node's IP address. Tasks that only their own node can reach
/// are omitted. A route without tasks keeps its router, so that Traefik responds with 503 instead of choosing another.
fn configuration(
    jobs: &[Arc<JobRoutes>],
    tasks: &[LocatedEndpoint],
    addresses: &SortedMap<NodeId, IpAddr>,
) -> TraefikView {
    let mut http = TraefikHttp::default();
    let routes = jobs.iter();
    let routes = routes.flat_map(|job| job.routes.iter().map(move |route| (job, route)));
    for (job, route) in routes.filter(|(_, route)| !route.is_wildcard()) {
        let name = traefik_name(route);
        let router = TraefikRouter {
            rule: rule(route),
            service: name.clone(),
        };
        http.routers.insert(name.clone(), router);
        let service = http.services.entry(name).or_insert_with(|| TraefikService {
            load_balancer: TraefikServers {
                servers: Vec::new(),
            },
        });
        let scheme = match route.options.protocol {
            Protocol::H2c => "h2c",
            Protocol::Https => "https",
            _ => "http",
        };
        let tasks = tasks.iter().filter(|it| it.endpoint.task.job == job.job);
        let servers = tasks.filter_map(|LocatedEndpoint { node, endpoint }| {
            let at = endpoint
                .led
                .iter()
                .find(|(port, _)| *port == route.name.port);
            let mut at: SocketAddr = at?.1;
            if at.ip().is_unspecified() {
                at.set_ip(*addresses.get(node)?);
            }
            let url = format!("{scheme}://{at}");
            Some(TraefikServer { url })
        });
        if is_open(job, route) {
            service.load_balancer.servers.extend(servers);
        }
    }
    for service in http.services.values_mut() {
        // A stable order keeps Traefik from seeing spurious changes.
        let servers = &mut service.load_balancer.servers;
        servers.order_by(|a, b| a.url.cmp(&b.url));
        servers.dedup();
    }
    TraefikView {
        http: (!http.routers.is_empty()).then_some(http),
    }
}

/// The name of a router or service in Traefik, where `@` and spaces are special. A hash keeps it unique.
fn traefik_name(route: &Route) -> String {
    let Publish { host, path, .. } = &route.name;
    let plain = path.replace(|c: char| !c.is_ascii_alphanumeric() && c != '/', "-");
    let name = format!("{host}{}", plain.replace('/', "_"));
    if plain == *path && route.path_match == PathMatch::Prefix {
        return name;
    }
    format!(
        "{name}__{}",
        HEXLOWER.encode(&Sha256::digest(rule(route))[..4])
    )
}

/// The rule for a route. The name was validated, so it cannot break out of the quotes.
fn rule(route: &Route) -> String {
    let Publish { host, path, .. } = &route.name;
    let prefix = format!("Host(`{host}`) && (Path(`{path}`) || PathPrefix(`{path}/`))");
    // Traefik prefers the longer rule, so padding gives each route its precedence.
    let (matcher, width) = match route.path_match {
        _ if path.is_empty() => return format!("Host(`{host}`)"),
        PathMatch::Exact => ("Path", prefix.len() + 1),
        PathMatch::StartsWith => ("PathPrefix", prefix.len()),
        _ => return prefix,
    };
    format!(
        "{:width$}",
        format!("Host(`{host}`) && {matcher}(`{path}`)")
    )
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

    fn route(text: &str) -> Route {
        Route::parse(text, PathMatch::Prefix).unwrap()
    }

    fn job(routes: Vec<Route>) -> [Arc<JobRoutes>; 1] {
        [Arc::new(JobRoutes::new(JobId(7), routes))]
    }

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
                is_shareable: true,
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
        let mut routes = vec![route("a.b=80"), route("a.b/api=81")];
        let view = configuration(&job(routes.clone()), &tasks, &addresses);
        let view = serde_json::to_value(view).unwrap();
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
        let empty = serde_json::to_string(&configuration(&[], &[], &addresses)).unwrap();
        assert_eq!(empty, "{}");

        let unready = configuration(&job(routes.clone()), &[], &addresses);
        routes[1].options.allow = vec!["10.0.0.1".parse().unwrap()];
        let restricted = configuration(&job(routes), &tasks, &addresses);
        assert_eq!(restricted, unready);
        assert_eq!(unready.http.unwrap().routers.len(), 2);
    }

    #[test]
    fn routes_have_distinct_names_and_keep_their_precedence() {
        let exact = Route::parse("a.b/a-b=1", PathMatch::Exact).unwrap();
        let routes = [
            route("a.b/a-b=1"),
            route("a.b/a.b=1"),
            exact,
            route("a.b/a-bc=1"),
        ];
        let view = configuration(&job(routes.to_vec()), &[], &SortedMap::new());
        assert_eq!(view.http.unwrap().routers.len(), 4);
        assert!(routes[1..].is_sorted_by(|a, b| rule(a).len() < rule(b).len()));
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
