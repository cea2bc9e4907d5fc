//! This node's part of a network: a namespace with the address of a resolver, and a stable address for each service that a
//! client has looked up.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use starling_exec::SharedNetwork;
use starling_replace::{Durability, replace};
use starling_sorted::SortedMap;
use starling_spawn::spawn_blocking;
use starling_wire::Transport;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use crate::addresses::Range;
use crate::assignments::{Assignments, Target};
use crate::descriptors::Registered;
use crate::dns::Sockets;
use crate::endpoint::{Service, ServiceQuery};
use crate::names::is_in_cluster;
use crate::namespace::Namespace;
use crate::proxies::{Proxies, Subnet};
use crate::refusal::Gate;
use crate::wake::WAKE_INTERVAL;

/// Maximum time that a lookup waits for the ports of a sleeping container. Resolvers give up after 4 or 5 seconds.
const PORTS_TIMEOUT: Duration = Duration::from_secs(3);

/// Interval between checks of the ports that wait to be closed.
const GATE_INTERVAL: Duration = Duration::from_secs(1);

type PortKey = (Ipv4Addr, Transport, u16);

pub(crate) struct Segment {
    shared: Arc<Shared>,
    _following_ports: AbortOnDropHandle<()>,
}

struct Shared {
    proxies: Proxies,
    namespace: Namespace,
    subnet: Subnet,
    range: Range,
    /// Where the assignments are saved.
    file: PathBuf,
    state: Mutex<State>,
}

struct State {
    assignments: Assignments,
    /// The proxy at each port of each address; `None` where binding failed, which is logged once.
    proxies: SortedMap<PortKey, Option<Registered>>,
    /// The state of those that belong to Kubernetes Services.
    gates: SortedMap<PortKey, Gate>,
}

impl Segment {
    /// Restores the saved addresses of a network in its namespace. Clients reach them after [`Segment::activate`].
    pub(crate) async fn open(
        network: &SharedNetwork,
        namespace: Namespace,
        proxies: Proxies,
    ) -> Result<Self, String> {
        let range = Range::of(network).ok_or("the network has too few addresses")?;
        namespace.add(range.resolver(), network.prefix).await?;
        let file = proxies.file_of(network);
        let saved = tokio::fs::read(&file).await.unwrap_or_default();
        let assignments = Assignments::restore(&saved, &network.name, range);
        for (address, ..) in assignments.iter() {
            namespace.add(address, 32).await?;
        }
        let ports = assignments
            .iter()
            .flat_map(|(address, _, ports)| ports.iter().map(move |it| (address, it.0, it.1)));
        let inherited =
            ports.filter(|it| namespace.has_listener(it.1, SocketAddrV4::new(it.0, it.2)));
        let gates = inherited
            .map(|key| (key, Gate::Inherited(Instant::now())))
            .collect();
        let mut changes = proxies.directory().changes();
        let shared = Arc::new(Shared {
            proxies,
            namespace,
            subnet: Subnet {
                address: network.gateway,
                prefix: network.prefix,
            },
            range,
            file,
            state: Mutex::new(State {
                assignments,
                proxies: SortedMap::new(),
                gates,
            }),
        });
        shared.refresh(&mut *shared.state.lock().await, false).await;
        let follower = Arc::clone(&shared);
        let following_ports = starling_spawn::spawn(async move {
            let mut interval = GATE_INTERVAL;
            while timeout(interval, changes.next()).await != Ok(None) {
                let mut state = follower.state.lock().await;
                follower.refresh(&mut state, false).await;
                let is_settled = state.gates.values().all(|it| *it == Gate::Open);
                interval = if is_settled {
                    60 * GATE_INTERVAL
                } else {
                    GATE_INTERVAL
                };
            }
        });
        Ok(Self {
            shared,
            _following_ports: AbortOnDropHandle::new(following_ports),
        })
    }

    /// Brings the link up. Until then clients retransmit; with the link up and no listener they would be refused.
    pub(crate) async fn activate(&self) -> Result<(), String> {
        self.shared.namespace.activate(self.resolver()).await
    }

    /// Deletes the saved addresses, once the network has no clients that could remember them.
    pub(crate) async fn forget(&self) {
        // The file is missing if no name was ever looked up.
        let _ = tokio::fs::remove_file(&self.shared.file).await;
    }

    pub(crate) fn subnet(&self) -> Subnet {
        self.shared.subnet
    }

    pub(crate) fn resolver(&self) -> Ipv4Addr {
        self.shared.range.resolver()
    }

    /// The DNS sockets at one of the segment's addresses.
    pub(crate) fn dns_sockets(&self, address: Ipv4Addr) -> Result<Sockets, String> {
        let sockets = Sockets::open(&self.shared.namespace, address);
        sockets.map_err(|error| format!("{address}: {error}"))
    }

    /// The assigned addresses.
    pub(crate) async fn targets(&self) -> Vec<(Ipv4Addr, Target)> {
        let state = self.shared.state.lock().await;
        let all = state.assignments.iter();
        all.map(|(address, target, _)| (address, target.clone()))
            .collect()
    }

    /// The service that has an address.
    pub(crate) async fn service_at(&self, address: Ipv4Addr) -> Option<ServiceQuery> {
        let state = self.shared.state.lock().await;
        match state.assignments.iter().find(|it| it.0 == address)?.1 {
            Target::Service(query) => Some(query.clone()),
            Target::Resolver(_) => None,
        }
    }

    /// The address of a service that has a task, recently had one, or sleeps.
    pub(crate) async fn address(&self, query: &ServiceQuery) -> Option<Ipv4Addr> {
        let exists = self.shared.proxies.directory().ports(query).is_some();
        let address = self.resolve(Target::Service(query.clone()), exists).await?;
        let _ = timeout(PORTS_TIMEOUT, self.learn_ports(query, address)).await;
        Some(address)
    }

    /// Wakes a sleeping container whose ports are unknown, for example after its owners have restarted, because no connection could reach its address.
    async fn learn_ports(&self, query: &ServiceQuery, address: Ipv4Addr) {
        let directory = self.shared.proxies.directory();
        let (mut changes, mut next_wake) = (directory.changes(), Instant::now());
        loop {
            let sleepers = directory.sleepers(|sleeper| query.wakes(sleeper));
            if sleepers.is_empty() {
                return;
            }
            let mut state = self.shared.state.lock().await;
            self.shared.refresh(&mut state, false).await;
            let has_ports = state.proxies.keys().any(|(at, ..)| *at == address);
            drop(state);
            if has_ports {
                return;
            }
            if next_wake <= Instant::now() {
                next_wake = Instant::now() + WAKE_INTERVAL;
                sleepers
                    .iter()
                    .for_each(|it| directory.request_wake(it.job()));
            }
            let _ = timeout_at(next_wake, changes.next()).await;
        }
    }

    /// The address of a resolver that forwards to these servers.
    pub(crate) async fn forwarder(&self, servers: &[IpAddr]) -> Option<Ipv4Addr> {
        self.resolve(Target::Resolver(servers.to_vec()), true).await
    }

    async fn resolve(&self, target: Target, may_assign: bool) -> Option<Ipv4Addr> {
        let shared = &self.shared;
        let (mut state, now) = (shared.state.lock().await, Instant::now());
        let known = state.assignments.resolve(&target, now);
        if known.is_some() || !may_assign {
            return known;
        }
        let address = state.assignments.choose(&target, shared.range, now)?;
        if let Err(error) = shared.namespace.add(address, 32).await {
            tracing::warn!(%address, ?target, error, "cannot add a service address");
            return None;
        }
        state.proxies.retain(|(at, ..), _| *at != address);
        state.gates.retain(|(at, ..), _| *at != address);
        state.assignments.assign(address, target);
        shared.refresh(&mut state, true).await;
        Some(address)
    }
}

impl Shared {
    /// Listens at the current ports of all services, and saves the assignments if they have changed.
    async fn refresh(&self, state: &mut State, is_modified: bool) {
        let ports_of = |query: &ServiceQuery| self.proxies.directory().ports(query);
        let has_other_ports = state.assignments.observe(Instant::now(), ports_of);
        let (mut before, gates) = (
            std::mem::take(&mut state.proxies),
            std::mem::take(&mut state.gates),
        );
        let view = self.proxies.directory().view();
        for (address, target, ports) in state.assignments.iter() {
            let Target::Service(query) = target else {
                continue;
            };
            for &(transport, port) in ports {
                let key = (address, transport, port);
                let mut gate = None;
                if transport == Transport::Tcp
                    && matches!(&query.service, Service::Alias { name, .. } if is_in_cluster(name))
                {
                    let is_served = view.serves(query, port);
                    gate = gates.get(&key).map_or_else(
                        || is_served.then_some(Gate::Open),
                        |it| it.next(is_served, Instant::now()),
                    );
                    if gate.is_none() {
                        continue;
                    }
                }
                let proxy = before.remove(&key).unwrap_or_else(|| {
                    let at = SocketAddrV4::new(address, port);
                    let log = |error: &io::Error| {
                    tracing::warn!(%error, %at, service = %query, "cannot listen on a service address");
                    };
                    self.listen(query, transport, at).inspect_err(log).ok()
                });
                let changed = gate
                    .filter(|it| gates.get(&key) != Some(it))
                    .zip(proxy.as_ref());
                if changed.is_none_or(|(gate, listener)| gate.apply(listener)) {
                    state.gates.extend(gate.map(|gate| (key, gate)));
                    state.proxies.insert(key, proxy);
                }
            }
        }
        if (is_modified || has_other_ports)
            && let Err(error) = self.save(&state.assignments).await
        {
            let file = self.file.display();
            tracing::warn!(%error, %file, "cannot save service addresses; they may change when the daemon restarts");
        }
    }

    fn listen(
        &self,
        query: &ServiceQuery,
        transport: Transport,
        at: SocketAddrV4,
    ) -> io::Result<Registered> {
        let listener = self.namespace.listen(transport, at)?;
        listener.serve(
            self.proxies
                .to(query.clone(), (transport, at.port()), self.subnet),
        );
        Ok(listener)
    }

    /// Does not sync: no client on this machine remembers an address across a power cut.
    async fn save(&self, assignments: &Assignments) -> io::Result<()> {
        if let Some(directory) = self.file.parent() {
            tokio::fs::create_dir_all(directory).await?;
        }
        let path = self.file.clone();
        let bytes = serde_json::to_vec(assignments)?;
        spawn_blocking(move || replace(&path, &bytes, Durability::Cached)).await?
    }
}
