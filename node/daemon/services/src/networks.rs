//! Service names for containers. In each network that Starling creates, this node has a namespace with a DNS resolver
//! address and one address for each service of that network, wherever it runs. Only containers in the network can reach
//! them, and the resolver address determines which network's names apply.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use starling_exec::{Executors, Resolvers, SharedNetwork};
use starling_wire::Transport;
use starling_wire::runtime::{Alias, CLUSTER_DOMAIN};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::LocatedEndpoint;
use crate::assignments::Target;
use crate::dns::{self, Lookup, Names};
use crate::endpoint::{Service, ServiceQuery};
use crate::namespace::{Namespace, bridge_of, remove_unused_bridge};
use crate::proxies::{Proxies, Subnet};
use crate::resolv_conf;
use crate::segment::Segment;

/// An optional suffix of service names that no other resolver knows.
pub(crate) const ZONE: &str = ".internal";
const NO_BRIDGE: &str = "its bridge is not on this machine; the container runtime may be rootless or run in a virtual machine";
/// The first and the longest interval between two checks of the networks in use. The first ones are short because clients
/// wait for a restarted daemon.
const POLL_INTERVAL: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(5));
/// The interval between checks for a bridge that a starting container creates, and the maximum time to check that often.
const BRIDGE_POLL_INTERVAL: Duration = Duration::from_millis(10);
const BRIDGE_TIMEOUT: Duration = Duration::from_secs(30);

/// The networks in which this node serves names.
#[derive(Clone)]
pub(crate) struct Networks {
    proxies: Proxies,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    served: BTreeMap<String, Served>,
    /// For each resolver's network, the other networks that its containers are attached to.
    beside: BTreeMap<String, BTreeSet<String>>,
    /// Problems that were already logged.
    logged: BTreeSet<String>,
}

/// A network in which this node serves names.
struct Served {
    network: SharedNetwork,
    /// The interface index of its bridge; `None` until the container runtime has created it.
    bridge: Option<u32>,
    segment: Arc<Segment>,
    /// The DNS server at each resolver address.
    resolvers: BTreeMap<Ipv4Addr, AbortOnDropHandle<()>>,
}

impl fmt::Debug for Networks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Networks")
    }
}

impl Resolvers for Networks {
    fn of(&self, networks: Vec<SharedNetwork>) -> BoxFuture<'_, Vec<IpAddr>> {
        async move {
            let Some((_, own)) = self.serve_starting(networks).await else {
                return Vec::new();
            };
            // The machine's resolvers are the fallback while this daemon is down.
            let others = resolv_conf::for_containers().await;
            std::iter::once(own.into()).chain(others).collect()
        }
        .boxed()
    }

    fn forwarding_to(
        &self,
        networks: Vec<SharedNetwork>,
        servers: Vec<IpAddr>,
    ) -> BoxFuture<'_, Option<IpAddr>> {
        async move {
            let (network, _) = self.serve_starting(networks).await?;
            let mut state = self.state.lock().await;
            let served = state.served.get_mut(&network)?;
            let address = served.segment.forwarder(&servers).await?;
            let log = |error: &String| tracing::warn!(network, error, "cannot start a resolver");
            let started = self.start_resolver(served, address, Some(servers));
            started.inspect_err(log).ok().map(|()| address.into())
        }
        .boxed()
    }

    fn serves<'a>(&'a self, network: &'a str) -> BoxFuture<'a, bool> {
        async move { self.state.lock().await.served.contains_key(network) }.boxed()
    }

    fn remove_bridge(&self, network: SharedNetwork) -> BoxFuture<'_, ()> {
        async move {
            if let Err(error) = remove_unused_bridge(network.gateway).await {
                tracing::warn!(
                    network = network.name,
                    error,
                    "cannot remove the bridge of a network"
                );
            }
        }
        .boxed()
    }
}

impl Networks {
    pub(crate) fn new(proxies: Proxies) -> Self {
        Self {
            proxies,
            state: Arc::default(),
        }
    }

    /// Serves the networks of existing containers, including those started by an earlier daemon, and stops serving
    /// unused ones.
    pub(crate) async fn keep(self, executors: Executors) {
        let (mut interval, longest) = POLL_INTERVAL;
        loop {
            let mut state = self.state.lock().await;
            // Do not use the container runtime's list: addresses must remain while the runtime is unresponsive.
            let lists = executors.containers().network_lists();
            let in_use: BTreeSet<&String> = lists.iter().flatten().collect();
            state.beside.retain(|name, _| in_use.contains(name));
            let unused = state
                .served
                .extract_if(.., |name, _| !in_use.contains(name));
            for (_, unused) in unused.collect::<Vec<_>>() {
                unused.segment.forget().await;
            }
            drop(state);
            let networks = executors.containers().networks().await;
            for list in lists {
                let named = |name| networks.iter().find(|network| network.name == name);
                let of_container = list.into_iter().filter_map(named).cloned();
                self.serve_all(of_container.collect()).await;
            }
            sleep(interval).await;
            interval = longest.min(interval * 3 / 2);
        }
    }

    /// Like [`Networks::serve_all`], for a container that is about to start and may thereby create its bridges.
    async fn serve_starting(&self, networks: Vec<SharedNetwork>) -> Option<(String, Ipv4Addr)> {
        for network in networks.iter().filter(|network| network.has_lazy_bridge) {
            tokio::spawn(self.clone().attach_to_new_bridge(network.clone()));
        }
        self.serve_all(networks).await
    }

    /// Moves a network's addresses to its bridge as soon as that exists. A lookup in the meantime waits for ARP.
    async fn attach_to_new_bridge(self, network: SharedNetwork) {
        let created = async {
            while bridge_of(network.gateway).await == Ok(None) {
                sleep(BRIDGE_POLL_INTERVAL).await;
            }
        };
        if timeout(BRIDGE_TIMEOUT, created).await.is_ok() {
            self.serve(&network).await;
        }
    }

    /// Serves all networks of a container. Returns the network and the address of the container's resolver.
    async fn serve_all(&self, networks: Vec<SharedNetwork>) -> Option<(String, Ipv4Addr)> {
        let mut asked: Option<(String, Ipv4Addr)> = None;
        for network in networks {
            let Some(resolver) = self.serve(&network).await else {
                continue;
            };
            match &asked {
                None => asked = Some((network.name, resolver)),
                Some((first, _)) => {
                    let mut state = self.state.lock().await;
                    let beside = state.beside.entry(first.clone()).or_default();
                    beside.insert(network.name);
                }
            }
        }
        asked
    }

    /// Serves a network if possible, and returns its resolver address.
    async fn serve(&self, network: &SharedNetwork) -> Option<Ipv4Addr> {
        let mut state = self.state.lock().await;
        let bridge = bridge_of(network.gateway).await;
        if let Some(served) = state.served.get(&network.name)
            && served.network == *network
            && Ok(served.bridge) == bridge
        {
            return Some(served.segment.resolver());
        }
        // The container runtime may have created the bridge or recreated the network.
        state.served.remove(&network.name);
        match self.begin(network, bridge).await {
            Ok(served) => {
                self.proxies.directory().follow();
                let resolver = served.segment.resolver();
                state.served.insert(network.name.clone(), served);
                Some(resolver)
            }
            Err(problem) => {
                if state.logged.insert(problem.clone()) {
                    tracing::warn!(
                        "containers in network {} cannot resolve services on other nodes: {problem}",
                        network.name
                    );
                }
                None
            }
        }
    }

    async fn begin(
        &self,
        network: &SharedNetwork,
        bridge: Result<Option<u32>, String>,
    ) -> Result<Served, String> {
        let (bridge, descriptors) = (bridge?, self.proxies.descriptors());
        let namespace = match bridge {
            Some(bridge) => Namespace::on(bridge, descriptors).await?,
            None if network.has_lazy_bridge => Namespace::detached(descriptors).await?,
            None => return Err(NO_BRIDGE.to_owned()),
        };
        let segment = Segment::open(network, namespace, self.proxies.clone()).await?;
        let (resolver, targets) = (segment.resolver(), segment.targets().await);
        let mut served = Served {
            network: network.clone(),
            bridge,
            segment: Arc::new(segment),
            resolvers: BTreeMap::new(),
        };
        self.start_resolver(&mut served, resolver, None)?;
        if targets.is_empty() {
            let segment = Arc::clone(&served.segment);
            tokio::spawn(self.clone().assign_known(segment, network.name.clone()));
        }
        for (address, target) in targets {
            if let Target::Resolver(servers) = target {
                self.start_resolver(&mut served, address, Some(servers))?;
            }
        }
        served.segment.activate().await?;
        tracing::debug!(network = network.name, %resolver, "serving service names");
        Ok(served)
    }

    /// Assigns addresses to the services that are ready in a network. Version 0.2.0 did not save its addresses, but
    /// chose the same ones, so its clients keep working after an upgrade.
    async fn assign_known(self, segment: Arc<Segment>, network: String) {
        let directory = self.proxies.directory();
        directory.settle().await;
        let places = directory.endpoints(|endpoint| endpoint.networks.contains_key(&network));
        let names = places
            .iter()
            .flat_map(|located| &located.endpoint.networks[&network]);
        let names = names.filter_map(|text| Alias::parse(text));
        let names: BTreeSet<String> = names.map(|it| it.name.to_ascii_lowercase()).collect();
        for name in names {
            segment.address(&plain(&network, &name)).await;
        }
    }

    /// Answers DNS queries at an address. Unknown names go to `upstream`, by default to the machine's resolvers.
    fn start_resolver(
        &self,
        served: &mut Served,
        address: Ipv4Addr,
        upstream: Option<Vec<IpAddr>>,
    ) -> Result<(), String> {
        if let Entry::Vacant(entry) = served.resolvers.entry(address) {
            let names = NetworkNames {
                networks: self.clone(),
                network: served.network.name.clone(),
                subnet: served.segment.subnet(),
                upstream,
            };
            let serve = dns::serve(served.segment.dns_sockets(address)?, names);
            entry.insert(AbortOnDropHandle::new(tokio::spawn(serve)));
        }
        Ok(())
    }

    /// The networks to search for a query in `network`: that one, and the others that its containers are attached to.
    async fn search_list(&self, network: &str) -> Vec<(String, Arc<Segment>)> {
        let state = self.state.lock().await;
        let beside = state.beside.get(network).into_iter().flatten();
        let names = std::iter::once(network).chain(beside.map(String::as_str));
        names
            .filter_map(|name| state.served.get(name))
            .map(|served| (served.network.name.clone(), Arc::clone(&served.segment)))
            .collect()
    }
}

/// Resolves the service names of a network.
struct NetworkNames {
    networks: Networks,
    network: String,
    subnet: Subnet,
    upstream: Option<Vec<IpAddr>>,
}

impl Names for NetworkNames {
    async fn look_up(&self, name: &str, kind: RecordType, client: IpAddr) -> Option<Lookup> {
        let directory = self.networks.proxies.directory();
        directory.settle().await;
        let networks = self.networks.search_list(&self.network).await;
        for (network, segment) in &networks {
            // A server may bind to its own name, which needs an address of its container.
            if let (RecordType::A, IpAddr::V4(own)) = (kind, client)
                && directory
                    .local()
                    .is_task_of(&plain(network, name), client)
                    .await
            {
                return Some(Lookup::Address(own));
            }
            for query in queries_for(name, network) {
                let Some(address) = segment.address(&query).await else {
                    continue;
                };
                let ready = || with_client_ports(directory.ready(&query), &query);
                return Some(records(kind, address, name, ready));
            }
        }
        let is_service = |name: &str| {
            let mut networks = networks.iter();
            networks.any(|(network, _)| directory.ports(&plain(network, name)).is_some())
        };
        is_local(name, is_service).then_some(Lookup::Refused(ResponseCode::NXDomain))
    }

    async fn upstream(&self) -> Vec<IpAddr> {
        match &self.upstream {
            Some(servers) => servers.clone(),
            None => resolv_conf::of_machine().await,
        }
    }

    fn admits(&self, from: IpAddr) -> bool {
        self.subnet.contains(from)
    }
}

/// Whether no other resolver can know a name: it selects a task of a service, or is in the domain of Kubernetes. A pod
/// tries its search domains first for most names, and musl stops at the first one that times out.
fn is_local(name: &str, is_service: impl Fn(&str) -> bool) -> bool {
    let (_, name) = strip_port(name);
    let task = name.strip_suffix(ZONE).and_then(of_task);
    let host = name.strip_suffix(CLUSTER_DOMAIN);
    host.is_some_and(|host| host.ends_with('.')) || task.is_some_and(|(_, name)| is_service(name))
}

/// Replaces the ports of tasks with those that clients of the name use.
fn with_client_ports(
    mut tasks: Vec<LocatedEndpoint>,
    query: &ServiceQuery,
) -> Vec<LocatedEndpoint> {
    for task in &mut tasks {
        let ports = query.ports(&task.endpoint);
        let ports: BTreeSet<_> = ports
            .map(|(transport, port, _)| (transport, port))
            .collect();
        task.endpoint.set_ports(ports.into_iter());
    }
    tasks
}

/// A query for the containers with an alias in a network, or for one of them.
fn alias(network: &str, name: &str, index: Option<u32>) -> ServiceQuery {
    let service = Service::Alias {
        network: network.to_owned(),
        name: name.to_owned(),
    };
    ServiceQuery {
        index,
        ..service.into()
    }
}

/// The query for a name without [`ZONE`].
fn plain(network: &str, name: &str) -> ServiceQuery {
    ServiceQuery {
        local_first: true,
        ..alias(network, name, None)
    }
}

/// The possible queries for a name in a network: a service, or one of its tasks.
fn queries_for(name: &str, network: &str) -> Vec<ServiceQuery> {
    let query = |name: &str, index| alias(network, name, index);
    let (_, name) = strip_port(name);
    let mut queries = vec![plain(network, name)];
    if let Some(bare) = name.strip_suffix(ZONE) {
        queries.push(query(bare, None));
        queries.extend(of_task(bare).map(|(index, service)| query(service, Some(index))));
    }
    queries
}

/// The records of a service for a query type.
pub(crate) fn records(
    kind: RecordType,
    address: Ipv4Addr,
    name: &str,
    ready: impl FnOnce() -> Vec<LocatedEndpoint>,
) -> Lookup {
    match kind {
        RecordType::A => Lookup::Address(address),
        RecordType::SRV => Lookup::Tasks(tasks(&ready(), name)),
        _ => Lookup::Nothing,
    }
}

/// Splits an SRV name such as `_http._tcp.web` into its transport protocol and service name.
pub(crate) fn strip_port(name: &str) -> (Transport, &str) {
    let mut parts = name.splitn(3, '.');
    match (parts.next(), parts.next(), parts.next()) {
        (Some(port), Some("_tcp"), Some(rest)) if port.starts_with('_') => (Transport::Tcp, rest),
        (Some(port), Some("_udp"), Some(rest)) if port.starts_with('_') => (Transport::Udp, rest),
        _ => (Transport::Tcp, name),
    }
}

/// Splits a name such as `1.web` into the task index and the service name.
pub(crate) fn of_task(name: &str) -> Option<(u32, &str)> {
    let (index, service) = name.split_once('.')?;
    Some((index.parse().ok()?, service))
}

/// The ports of tasks, each with the name of its task.
fn tasks(ready: &[LocatedEndpoint], name: &str) -> Vec<(u16, String)> {
    let (transport, name) = strip_port(name);
    let service = name.strip_suffix(ZONE).unwrap_or(name);
    let service = of_task(service).map_or(service, |(_, service)| service);
    let tasks = ready.iter().flat_map(|located| {
        let name = format!("{}.{service}{ZONE}", located.endpoint.task.index);
        let ports = located.endpoint.ports(transport).iter();
        ports.map(move |port| (*port, name.clone()))
    });
    tasks.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::tests::endpoint;

    #[test]
    fn a_name_selects_a_service_or_one_of_its_tasks() {
        let queries_for = |name: &str| -> Vec<String> {
            let queries = queries_for(name, "shop").into_iter();
            queries.map(|query| query.to_string()).collect()
        };
        assert_eq!(queries_for("db"), ["db in network shop"]);
        assert_eq!(
            queries_for("db.internal"),
            ["db.internal in network shop", "db in network shop"]
        );
        assert_eq!(
            queries_for("1.db.internal")[1..],
            ["1.db in network shop", "task 1 of db in network shop"]
        );
        for name in ["_pg._tcp.db", "_dns._udp.db"] {
            assert_eq!(queries_for(name), ["db in network shop"]);
        }
    }

    #[test]
    fn missing_tasks_and_kubernetes_services_are_not_looked_up_elsewhere() {
        for (name, expected) in [
            ("7.db.internal", true),
            ("_pg._tcp.7.db.internal", true),
            ("example.com.shop.svc.cluster.local", true),
            ("7.nas.internal", false),
            ("admin.db.internal", false),
            ("7.db", false),
            ("nas.mycluster.local", false),
        ] {
            assert_eq!(is_local(name, |name| name == "db"), expected, "{name}");
        }
    }

    #[test]
    fn srv_records_list_each_task_and_port() {
        let located = |index| LocatedEndpoint {
            node: starling_wire::NodeId([1; 32]),
            endpoint: endpoint(index),
        };
        let expected = |index: u32| (5432, format!("{index}.db.internal"));
        for name in ["db", "db.internal", "_pg._tcp.db.internal"] {
            assert_eq!(
                tasks(&[located(0), located(1)], name),
                [expected(0), expected(1)]
            );
        }
        let datagrams = tasks(&[located(0)], "_dns._udp.db");
        assert_eq!(datagrams, [(53, "0.db.internal".to_owned())]);
    }
}
