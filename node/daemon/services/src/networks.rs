//! Service names for containers. In each network that Starling creates, this node has a namespace with a DNS resolver
//! address and one address for each service of that network, wherever it runs. Only containers in the network can reach
//! them, and the resolver address determines which network's names apply.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use rand::seq::SliceRandom as _;
use starling_exec::{Executors, Resolvers, SharedNetwork};
use starling_sorted::map::Entry;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::runtime::Alias;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::assignments::Target;
use crate::dns::{self, Lookup, Names};
use crate::endpoint::ServiceQuery;
use crate::names::{Client, Meaning, Scope, is_local, plain, reversed_address};
use crate::namespace::{Namespace, bridge_of, remove_unused_bridge};
use crate::proxies::{Proxies, Subnet};
use crate::resolv_conf;
use crate::segment::Segment;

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
    served: SortedMap<String, Served>,
    /// For each resolver's network, the other networks that its containers are attached to.
    beside: SortedMap<String, BTreeSet<String>>,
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
    resolvers: SortedMap<Ipv4Addr, AbortOnDropHandle<()>>,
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
            let in_use: SortedSet<&String> = lists.iter().flatten().collect();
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
            starling_spawn::spawn(self.clone().attach_to_new_bridge(network.clone()));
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
            resolvers: SortedMap::new(),
        };
        self.start_resolver(&mut served, resolver, None)?;
        if targets.is_empty() {
            let segment = Arc::clone(&served.segment);
            starling_spawn::spawn(self.clone().assign_known(segment, network.name.clone()));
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
            entry.insert(AbortOnDropHandle::new(starling_spawn::spawn(serve)));
        }
        Ok(())
    }

    /// The networks to search for a query in `network`: that one, and the client's others. A client that not even the
    /// runtime identifies may be in those of any container of the network.
    async fn search_list(
        &self,
        (network, from): (&str, IpAddr),
        client: Option<&Client>,
    ) -> Vec<(String, Arc<Segment>)> {
        let beside = self.state.lock().await.beside.get(network).cloned();
        let mut beside = beside.unwrap_or_default();
        if let Some(client) = client {
            beside.retain(|name| client.endpoint.networks.contains_key(name));
        } else if !beside.is_empty() {
            // A starting container must not get, and perhaps cache, the address of a neighbour's `db`.
            let local = self.proxies.directory().local();
            let own = local.also_attached((network, from), &beside).await;
            beside = own.unwrap_or(beside);
        }
        let state = self.state.lock().await;
        let names = std::iter::once(network).chain(beside.iter().map(String::as_str));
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
    async fn look_up(&self, name: &str, kind: RecordType, from: IpAddr) -> Option<Lookup> {
        let directory = self.networks.proxies.directory();
        directory.settle().await;
        let client = directory.local().client_at(&self.network, from).await;
        let (client, view) = (client.as_ref(), directory.view());
        let networks = self
            .networks
            .search_list((&self.network, from), client)
            .await;
        for (network, segment) in &networks {
            let scope = Scope {
                view: &view,
                network,
                client,
            };
            if let Some(lookup) = look_up_in(&scope, segment, (name, kind), from).await {
                return Some(lookup);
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

/// The records of a name in one network, if it has the name.
async fn look_up_in(
    scope: &Scope<'_>,
    segment: &Segment,
    (name, kind): (&str, RecordType),
    from: IpAddr,
) -> Option<Lookup> {
    if let Some(address) = reversed_address(name).filter(|_| kind == RecordType::PTR) {
        return scope
            .name_at(&segment.service_at(address).await?)
            .map(Lookup::Name);
    }
    // A server may bind to its own name, which needs an address of its container.
    let address_of = async |query: &ServiceQuery| match (scope.client, from) {
        (Some(Client { endpoint, .. }), IpAddr::V4(own))
            if query.is_plain && query.matches(endpoint) && !query.has_port_map(endpoint) =>
        {
            Some(own)
        }
        _ => segment.address(query).await,
    };
    for meaning in scope.meanings(name) {
        let mut addresses = Vec::new();
        match &meaning {
            Meaning::Service(query) => addresses.extend(address_of(query).await),
            Meaning::Replicas(all) => {
                for replica in all {
                    addresses.extend(address_of(&replica.query).await);
                }
            }
        }
        if addresses.is_empty() {
            continue;
        }
        // Most clients use the first.
        addresses.shuffle(&mut rand::rng());
        return Some(match (kind, &meaning) {
            (RecordType::A, _) => Lookup::Addresses(addresses),
            (RecordType::SRV, Meaning::Service(query)) => {
                Lookup::Tasks(scope.ports_at(query, name))
            }
            (RecordType::SRV, Meaning::Replicas(all)) => Lookup::Tasks(scope.ports_of(all, name)),
            _ => Lookup::Nothing,
        });
    }
    None
}
