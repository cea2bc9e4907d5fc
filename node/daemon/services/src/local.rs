//! The service tasks on this node: which are ready, and how to connect to them.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::{Mutex, MutexGuard};
use starling_engine::{Engine, JobState, TaskState};
use starling_exec::{IsolatedTasks, TaskNetwork, shared_networks};
use starling_peer::caller::Caller;
use starling_proxy::open_datagrams;
use starling_proxy::protocol::TaskAddress;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::runtime::{Alias, POD_NETWORK};
use starling_wire::{JobId, JobSpec, Transport};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::directory::Directory;
use crate::endpoint::{Endpoint, EndpointSet, Key, Metering, Sleeper};
use crate::names::{Client, is_in_cluster};
use crate::routes;
use crate::seen_ports::SeenPorts;
use crate::task_port::{self, Port};

/// The shortest and the longest interval between checks for ready tasks. A change of a job causes an early check.
const POLL_INTERVAL: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(5));
/// The shortest and the longest interval between two scans for the ports at which a container listens.
const SCAN_INTERVAL: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));
/// Maximum time for the container runtime to report a container's addresses.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The port of a service address that leads to a process's dynamic port.
const DYNAMIC_SERVICE_PORT: u16 = 80;

/// A transport protocol and port number.
type PortId = (Transport, u16);

/// A snapshot of this node's service tasks.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Ready {
    pub(crate) report: Arc<EndpointSet>,
    /// How to reach each port of each task.
    routes: SortedMap<Key, SortedMap<PortId, Port>>,
    services: ProjectServices,
}

/// The names of the Kubernetes Services that each project with a task on this node has declared, also if they are stopped.
type ProjectServices = SortedMap<String, BTreeSet<String>>;

/// The ports at which a container was found to listen.
struct Scan {
    /// When the container was first seen, or became ready. It opens most of its ports soon after.
    since: Instant,
    /// `None` unless the task is a running container.
    due: Option<Instant>,
    was_ready: bool,
    found: SortedSet<PortId>,
}

impl Scan {
    const fn new(now: Instant, was_ready: bool) -> Self {
        Self {
            since: now,
            due: None,
            was_ready,
            found: SortedSet::new(),
        }
    }

    fn record(&mut self, now: Instant, found: SortedSet<PortId>) {
        let (shortest, longest) = SCAN_INTERVAL;
        let longest = if found.is_empty() {
            2 * shortest
        } else {
            longest
        };
        self.due = Some(now + ((now - self.since) / 30).clamp(shortest, longest));
        self.found = found;
    }
}

/// The ready tasks of this node. They are read only while there are subscribers.
#[derive(Clone)]
pub(crate) struct LocalEndpoints {
    /// `None` while there are no subscribers.
    ready: watch::Sender<Option<Arc<Ready>>>,
    /// Signals a new subscriber.
    asked: Arc<Notify>,
    network: TaskNetwork,
    /// The cached address of each port.
    addresses: Arc<Mutex<SortedMap<(Key, PortId), SocketAddr>>>,
    /// The addresses of containers in all their networks, fetched on demand.
    own_addresses: Arc<Mutex<SortedMap<Key, Vec<IpAddr>>>>,
}

impl LocalEndpoints {
    pub(crate) fn new(network: TaskNetwork) -> Self {
        Self {
            ready: watch::Sender::new(None),
            asked: Arc::default(),
            network,
            addresses: Arc::default(),
            own_addresses: Arc::default(),
        }
    }

    pub(crate) fn isolated(&self) -> &Arc<IsolatedTasks> {
        self.network.containers.isolated()
    }

    /// Subscribes to the snapshots. The initial value is `None` if there was no subscriber before.
    pub(crate) fn listen(&self) -> watch::Receiver<Option<Arc<Ready>>> {
        let receiver = self.ready.subscribe();
        self.asked.notify_one();
        receiver
    }

    /// The current snapshot, if there are subscribers.
    pub(crate) fn ready(&self) -> Option<Arc<Ready>> {
        self.ready.borrow().clone()
    }

    /// Follows the ready tasks while there are subscribers. Never returns.
    pub(crate) async fn watch(self, directory: Directory) {
        let (engine, mut seen) = (directory.engine(), SeenPorts::default());
        let (mut ports, mut changes) = (SortedMap::new(), engine.job_changes());
        let mut rosters = engine.roster();
        loop {
            if self.ready.receiver_count() == 0 {
                self.ready.send_replace(None);
                directory.set_endpoints_of(directory.me(), None);
                ports.clear();
                self.asked.notified().await;
                continue;
            }
            let mut others = None;
            let read = |engine: &Engine| {
                (
                    read_tasks(engine),
                    read_owned(engine),
                    read_services(engine),
                )
            };
            if let Ok((running, mut owned, services)) = engine.read(read).await {
                let containers = owned
                    .sleepers
                    .iter()
                    .filter(|it| !it.endpoint.networks.is_empty());
                let jobs: SortedSet<JobId> = containers.map(Sleeper::job).collect();
                let mut tasks = Vec::new();
                if !jobs.is_empty() {
                    directory.follow();
                    others = Some(directory.changes());
                    tasks = directory.endpoints(|task| jobs.contains(&task.task.job));
                }
                seen.complete(&mut owned.sleepers, &tasks);
                let ready = Ready {
                    services,
                    ..self.complete(running, owned, &mut ports).await
                };
                self.forget_addresses(&ready);
                directory.confirm(directory.me(), &ready.report);
                directory.set_endpoints_of(directory.me(), Some(Arc::clone(&ready.report)));
                self.ready.send_if_modified(|known| {
                    let is_new = known.as_deref() != Some(&ready);
                    if is_new {
                        *known = Some(Arc::new(ready));
                    }
                    is_new
                });
            }
            let (shortest, longest) = POLL_INTERVAL;
            let scans = ports.values().filter_map(|scan: &Scan| scan.due);
            let due = scans.fold(Instant::now() + longest, Instant::min);
            let changed = async {
                tokio::select! {
                    _ = changes.changed() => {}
                    _ = rosters.changed() => {}
                    Some(()) = async { others.as_mut()?.next().await } => {}
                    () = sleep_until(due) => {}
                }
            };
            tokio::join!(changed, sleep(shortest));
        }
    }

    /// Builds a snapshot from the engine's tasks and the ports on which containers listen.
    async fn complete(
        &self,
        running: Vec<Running>,
        owned: EndpointSet,
        ports: &mut SortedMap<Key, Scan>,
    ) -> Ready {
        let now = Instant::now();
        let (mut endpoints, mut unready, mut routes) = (Vec::new(), Vec::new(), SortedMap::new());
        let there: SortedSet<Key> = running.iter().map(|task| task.endpoint.key()).collect();
        ports.retain(|key, _| there.contains(key));
        for Running {
            mut endpoint,
            mut port_routes,
            proxied_ports,
            runs,
            is_ready,
        } in running
        {
            let key = endpoint.key();
            for (inside, at) in &mut endpoint.led {
                if at.port() == 0 {
                    let port = |port| self.network.dynamic_port(key, port, Transport::Tcp);
                    at.set_port(port(*inside).or_else(|| port(0)).unwrap_or(0));
                }
            }
            let scan = ports.entry(key).or_insert_with(|| Scan::new(now, is_ready));
            if is_ready && !scan.was_ready {
                *scan = Scan::new(now, true);
            }
            scan.was_ready = is_ready;
            if let Some(proxied) = proxied_ports.filter(|_| runs) {
                if scan.due.is_none_or(|due| due <= now) {
                    scan.record(now, self.ports_of(key).await);
                }
                for port_id in &scan.found {
                    let proxy_protocol =
                        port_id.0 == Transport::Tcp && proxied.contains(&port_id.1);
                    let channel = || Port::inside(port_id.1, proxy_protocol);
                    port_routes.entry(*port_id).or_insert_with(channel);
                }
            } else {
                scan.due = None;
            }
            port_routes.retain(|port_id, _| is_ready || (runs && scan.found.contains(port_id)));
            endpoint.set_ports(port_routes.keys().copied());
            if is_ready && !port_routes.is_empty() {
                endpoints.push(endpoint);
            } else if !endpoint.networks.is_empty() {
                unready.push(endpoint);
            }
            routes.insert(key, port_routes);
        }
        let (report, is_all) = EndpointSet {
            endpoints,
            unready,
            ..owned
        }
        .bounded();
        if !is_all {
            tracing::debug!("too many ready tasks on this node; the endpoint report is truncated");
        }
        Ready {
            report: Arc::new(report),
            routes,
            services: ProjectServices::new(),
        }
    }

    /// The ports of a container that others can reach.
    async fn ports_of(&self, key: Key) -> SortedSet<PortId> {
        let tcp = self.network.containers.ports_of(key).await.into_iter();
        let udp = self.network.containers.udp_ports_of(key).await.into_iter();
        let tcp = tcp.map(|port| (Transport::Tcp, port));
        tcp.chain(udp.map(|port| (Transport::Udp, port))).collect()
    }

    fn forget_addresses(&self, ready: &Ready) {
        let mut addresses = self.addresses();
        addresses.retain(|(key, _), _| ready.routes.contains_key(key));
        let mut own = self.own_addresses();
        own.retain(|key, _| ready.routes.contains_key(key));
    }

    fn own_addresses(&self) -> MutexGuard<'_, SortedMap<Key, Vec<IpAddr>>> {
        self.own_addresses.lock()
    }

    /// The container of this node that has an address in a network.
    pub(crate) async fn client_at(&self, network: &str, address: IpAddr) -> Option<Client> {
        let ready = self.ready()?;
        let all = ready.report.endpoints.iter().chain(&ready.report.unready);
        let containers = all.filter(|endpoint| endpoint.networks.contains_key(network));
        let identify = || {
            let known = self.own_addresses();
            containers.clone().find(|it| {
                known
                    .get(&it.key())
                    .is_some_and(|own| own.contains(&address))
            })
        };
        if identify().is_none() {
            let unknown = containers
                .clone()
                .map(Endpoint::key)
                .filter(|key| !self.own_addresses().contains_key(key));
            let inspect = unknown.map(async |key| {
                let addresses = self.network.containers.addresses_of(key).await;
                if !addresses.is_empty() {
                    self.own_addresses().insert(key, addresses);
                }
            });
            let mut inspect: FuturesUnordered<_> = inspect.collect();
            // The container runtime does not respond for a container while it starts it.
            let _ = timeout(INSPECT_TIMEOUT, async {
                while inspect.next().await.is_some() && identify().is_none() {}
            })
            .await;
        }
        let endpoint = identify()?.clone();
        let services = ready
            .services
            .get(&endpoint.project)
            .cloned()
            .unwrap_or_default();
        Some(Client { endpoint, services })
    }

    /// Those of `others` that a container is attached to, also if it is not yet known as a task.
    pub(crate) async fn also_attached(
        &self,
        at: (&str, IpAddr),
        others: &BTreeSet<String>,
    ) -> Option<BTreeSet<String>> {
        let found = self.network.containers.also_attached(at, others);
        timeout(INSPECT_TIMEOUT, found).await.ok()?
    }

    /// Connects to a TCP port of a ready task. The error is a message for users.
    pub(crate) async fn connect(
        &self,
        key: Key,
        port: u16,
        caller: Option<Caller>,
    ) -> Result<TcpStream, String> {
        let port_id = (Transport::Tcp, port);
        let (channel, at) = self.find(key, port_id).await?;
        let connected = channel.connect(at, caller).await;
        self.note(key, port_id, at, connected.is_ok());
        connected.map_err(|error| format!("{at}: {error}"))
    }

    /// Whether the last connection to a TCP port succeeded.
    pub(crate) fn has_accepted(&self, key: Key, port: u16) -> bool {
        self.addresses()
            .contains_key(&(key, (Transport::Tcp, port)))
    }

    /// Opens a socket connected to a UDP port of a ready task. The error is a message for users.
    pub(crate) async fn exchange(&self, key: Key, port: u16) -> Result<UdpSocket, String> {
        let port_id = (Transport::Udp, port);
        let (_, at) = self.find(key, port_id).await?;
        let opened = open_datagrams(at).await;
        self.note(key, port_id, at, opened.is_ok());
        opened.map_err(|error| format!("{at}: {error}"))
    }

    fn addresses(&self) -> MutexGuard<'_, SortedMap<(Key, PortId), SocketAddr>> {
        self.addresses.lock()
    }

    /// Finds the address for the proxy, which asks at its first connection and after a failure.
    pub(crate) async fn resolve(&self, key: Key, port_id: PortId) -> Result<TaskAddress, String> {
        self.addresses().remove(&(key, port_id));
        let port = self.port(key, port_id).await?;
        port.locate(&self.network, key)
            .await
            .map_err(|error| error.to_string())
    }

    async fn port(&self, key: Key, port_id: PortId) -> Result<Port, String> {
        let mut ready = self.listen();
        let ready = ready.wait_for(Option::is_some).await;
        let ready = ready.map_err(|_| "the daemon is shutting down".to_owned())?;
        let routes = ready.as_ref().and_then(|ready| ready.routes.get(&key));
        let routes = routes.ok_or_else(|| format!("task {} is not ready on its node", key.0))?;
        let port = routes.get(&port_id).copied();
        port.ok_or_else(|| format!("task {} has no port {}", key.0, port_id.1))
    }

    /// Resolves a port of a ready task to its address.
    async fn find(&self, key: Key, port_id: PortId) -> Result<(Port, SocketAddr), String> {
        let channel = self.port(key, port_id).await?;
        let known = self.addresses().get(&(key, port_id)).copied();
        let at = match known.filter(|_| !channel.is_contested(&self.network)) {
            Some(at) => at,
            None => channel
                .address(&self.network, key)
                .await
                .map_err(|error| error.to_string())?,
        };
        Ok((channel, at))
    }

    /// Caches a port's address after a success, and evicts it after a failure.
    fn note(&self, key: Key, port_id: PortId, at: SocketAddr, is_there: bool) {
        let mut addresses = self.addresses();
        match is_there {
            true => addresses.insert((key, port_id), at),
            false => addresses.remove(&(key, port_id)),
        };
    }
}

/// A ready task, or a container that has not exited.
struct Running {
    /// Its ports are not yet filled in.
    endpoint: Endpoint,
    port_routes: SortedMap<PortId, Port>,
    /// The ports that expect the PROXY protocol. `Some` only if the task has its own network, where it may listen on
    /// more ports.
    proxied_ports: Option<Vec<u16>>,
    /// False before it has started, and while it stops.
    runs: bool,
    is_ready: bool,
}

/// Whether clients may look the job's tasks up.
pub(crate) fn is_named(spec: &JobSpec) -> bool {
    !spec.name.is_empty() || spec.container.is_some() || spec.is_published()
}

/// The named tasks on this node.
fn read_tasks(engine: &Engine) -> Vec<Running> {
    let specs: SortedMap<JobId, &JobSpec> = engine
        .hosted()
        .filter_map(|hosted| Some((hosted.job, hosted.spec?)))
        .filter(|(_, spec)| is_named(spec))
        .collect();
    let open = engine.held().filter(|held| held.ended.is_none());
    let running = open.filter_map(|held| {
        let spec = specs.get(&held.task.job)?;
        let container = spec.container.as_deref();
        let runtime = container.map(|container| &container.runtime);
        let endpoint = endpoint_of(spec, (held.task, held.epoch), held.reserves.cpu);
        if !held.ready && endpoint.networks.is_empty() {
            return None;
        }
        let routes = declared_ports(spec).map(|(transport, port)| {
            let route = Port::of(spec, port, transport);
            ((transport, service_port(spec, port)), route)
        });
        Some(Running {
            endpoint,
            port_routes: routes.collect(),
            proxied_ports: runtime
                .filter(|runtime| !runtime.host_network)
                .map(|_| spec.proxy_protocol.clone()),
            runs: held.runs && !engine.is_stopping(held.task),
            is_ready: held.ready,
        })
    });
    running.collect()
}

fn read_services(engine: &Engine) -> ProjectServices {
    let is_pod = |spec: &&JobSpec| {
        spec.container
            .iter()
            .flat_map(|it| it.runtime.networks.keys())
            .any(|it| it == POD_NETWORK)
    };
    let pods = engine
        .hosted()
        .filter_map(|hosted| hosted.spec)
        .filter(is_pod);
    let (projects, table): (SortedSet<&str>, _) = (
        pods.map(|spec| &*spec.project).collect(),
        engine.declarations(),
    );
    let names_in = |project| {
        let services = table.services(Some(project));
        let containers =
            services.filter_map(|it| table.definition(it.definition.value)?.container.as_deref());
        let aliases = containers.flat_map(|it| it.runtime.aliases().into_values().flatten());
        let names = aliases.filter_map(|text| Some(Alias::parse(&text)?.name.to_ascii_lowercase()));
        names.filter(|name| is_in_cluster(name)).collect()
    };
    projects
        .into_iter()
        .map(|project| (project.to_owned(), names_in(project)))
        .collect()
}

/// The part of the report that concerns the jobs that this node owns.
fn read_owned(engine: &Engine) -> EndpointSet {
    let jobs = engine.jobs().filter(|job| job.state == JobState::Active);
    let jobs =
        jobs.filter(|job| job.spec.sizing.sleep_after_ms.is_some() && !job.is_scaled_to_zero());
    let sleepers = jobs.map(|job| {
        let mut endpoint = endpoint_of(&job.spec, (job.task_id(0), 0), 0);
        let ports = declared_ports(&job.spec);
        let ports = ports.map(|(transport, port)| (transport, service_port(&job.spec, port)));
        endpoint.set_ports(ports);
        Sleeper {
            endpoint,
            count: job.tasks.len().try_into().unwrap_or(u32::MAX),
            is_asleep: job.is_asleep(),
            is_starting: job.tasks.iter().any(|it| {
                matches!(it.state, TaskState::Starting | TaskState::Running) && it.crash_streak == 0
            }),
        }
    });
    EndpointSet {
        endpoints: Vec::new(),
        unready: Vec::new(),
        leaving: engine.leaving().collect(),
        sleepers: sleepers.collect(),
        routes: routes::read(engine),
        jobs: crate::workers::read(engine),
        has_links: true,
    }
}

/// The endpoint of a placement that reserves `cpu`, without its ports.
pub(crate) fn endpoint_of(spec: &JobSpec, (task, epoch): Key, cpu: u32) -> Endpoint {
    let runtime = spec.container.as_ref().map(|container| &container.runtime);
    Endpoint {
        task,
        epoch,
        project: spec.project.clone(),
        name: spec.name.clone(),
        ports: Vec::new(),
        udp: Vec::new(),
        networks: runtime.map(shared_networks).unwrap_or_default(),
        publish: routes::endpoint_names(spec),
        led: external_addresses(spec),
        metering: Metering::of(spec, cpu),
        is_shareable: spec.proxy_protocol.is_empty(),
    }
}

/// The number by which other nodes and clients know a declared port. A dynamic port differs from task to task, so it
/// gets the first number from [`DYNAMIC_SERVICE_PORT`] that the job does not use.
pub(crate) fn service_port(spec: &JobSpec, port: u16) -> u16 {
    let is_free = |number: &u16| declared_ports(spec).all(|(_, own)| own != *number);
    match port {
        0 => (DYNAMIC_SERVICE_PORT..=u16::MAX).find(is_free).unwrap_or(0),
        port => port,
    }
}

/// The addresses at which other machines reach a job's published ports.
fn external_addresses(spec: &JobSpec) -> Vec<(u16, SocketAddr)> {
    let mut ports: Vec<u16> = spec.published().map(|name| name.port).collect();
    ports.sort_unstable();
    ports.dedup();
    let led = ports.into_iter();
    led.filter_map(|port| {
        Some((
            service_port(spec, port),
            task_port::from_outside(spec, port)?,
        ))
    })
    .collect()
}

/// The ports that a job's spec declares. 0 is the dynamic port of a process.
fn declared_ports(spec: &JobSpec) -> impl Iterator<Item = PortId> {
    let led = spec.ports().iter();
    let led = led.map(|port| (port.transport, port.inside));
    let ready = spec.ready.iter().map(|ready| ready.port);
    let health = spec.health.iter().map(|health| health.port);
    let published = spec.published().map(|published| published.port);
    let exposed = spec.expose.iter().copied();
    let proxied = spec.proxy_protocol.iter().copied();
    let declared = exposed.chain(ready).chain(health).chain(published);
    let declared = declared.chain(proxied).map(|port| (Transport::Tcp, port));
    let is_dynamic = spec.has_dynamic_port();
    let mapped = spec.container.iter().flat_map(|it| it.runtime.port_maps());
    led.chain(declared)
        .chain(mapped.map(|map| (map.transport, map.task_port)))
        .filter(move |port_id| port_id.1 != 0 || is_dynamic)
}

#[cfg(test)]
pub(crate) mod tests {
    use starling_wire::{Container, Readiness};

    use super::*;

    /// A task of `shop/db` with that name in the network `shop`.
    pub(crate) fn endpoint(index: u32) -> Endpoint {
        let task = starling_wire::TaskId {
            job: JobId(7),
            index,
        };
        Endpoint {
            project: "shop".into(),
            name: "db".into(),
            ports: vec![5432],
            udp: vec![53],
            networks: [("shop".to_owned(), vec!["db".to_owned()])].into(),
            ..endpoint_of(&JobSpec::default(), (task, 1), 0)
        }
    }

    #[test]
    fn a_dynamic_port_has_the_same_number_for_all_tasks() {
        for (expose, expected) in [(vec![0], 80), (vec![80, 0], 81)] {
            let spec = JobSpec {
                expose,
                publish: vec!["a.b".parse().unwrap(), "c.d=9".parse().unwrap()],
                ..JobSpec::default()
            };
            let key = endpoint(0).key();
            let names = endpoint_of(&spec, key, 0).publish;
            assert_eq!((names[0].port, names[1].port), (expected, 9));
            assert!(declared_ports(&spec).any(|(_, port)| port == 0));
        }
    }

    #[test]
    fn the_target_of_a_port_map_need_not_be_detected() {
        let mut container = Container::default();
        let aliases = vec!["web:80=50051".to_owned()];
        container.runtime.networks.insert("shop".into(), aliases);
        container.runtime = container.runtime.with_split_aliases();
        let spec = JobSpec {
            container: Some(Box::new(container)),
            ..JobSpec::default()
        };
        assert!(declared_ports(&spec).eq([(Transport::Tcp, 50051)]));
    }

    #[test]
    fn declared_ports_include_mapped_and_checked_ones() {
        let spec = JobSpec {
            container: Some(Box::new(Container {
                ports: vec!["8080:80".parse().unwrap(), "53:53/udp".parse().unwrap()],
                ..Container::default()
            })),
            ready: Some(Box::new(Readiness {
                port: 81,
                ..Readiness::default()
            })),
            ..JobSpec::default()
        };
        let declared = [(Transport::Tcp, 80), (Transport::Udp, 53)];
        let declared = declared.into_iter().chain([(Transport::Tcp, 81)]);
        assert!(declared_ports(&spec).eq(declared));
        assert_eq!(declared_ports(&JobSpec::default()).count(), 0);
    }
}
