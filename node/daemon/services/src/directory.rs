//! The service directory: this node's view of the ready tasks of all services, and connections to them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use starling_engine::sizing::Traffic;
use starling_exec::TaskNetwork;
use starling_local::handle::Handle;
use starling_net::CallBytes;
use starling_peer::Peers;
use starling_peer::caller::Caller;
use starling_wire::{JobId, NodeId};
use tokio::sync::{OnceCell, watch};
use tokio::time::{Instant, timeout};
use tokio_util::compat::FuturesAsyncReadCompatExt as _;

use crate::assignments::Ports;
use crate::balance::{Attempts, Candidate, Location, Prefer, choose};
use crate::connection::{Backend, Channel, Connection, Key, Reusable};
use crate::endpoint::{Endpoint, EndpointSet, ServiceQuery, Sleeper};
use crate::limit::ConnectionLimit;
use crate::local::{LocalEndpoints, Ready};
use crate::members;
use crate::meters::{Meters, PendingRequest, Purpose, RecentRequests, Reporting};
use crate::tunnel::{Impairment, Tunnel};
use crate::wait::{Waker, Wakers};
use crate::workers::Confirmed;

/// Size of a connection's relay buffer in bytes.
pub(crate) const BUFFER_SIZE: usize = 64 * 1024;
/// Timeout for connecting to a task. The next task is tried afterwards.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The same for a task at another site. Connecting takes two round trips, which may wait in a slow link's queue.
const OTHER_SITE_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time to wait for the members' first endpoint reports.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(1);

/// A ready task and its node.
#[derive(Clone, Debug)]
pub struct LocatedEndpoint {
    pub node: NodeId,
    pub endpoint: Endpoint,
}

/// The services that can be reached by name. Clones share their state.
#[derive(Clone)]
pub struct Directory {
    shared: Arc<Shared>,
}

struct Shared {
    me: NodeId,
    net: Arc<dyn Peers>,
    engine: Handle,
    local: LocalEndpoints,
    inbound: ConnectionLimit,
    outbound: ConnectionLimit,
    held: ConnectionLimit,
    wakers: Wakers,
    /// The endpoints of each other member. `None` if the subscription to that member has failed.
    remote_endpoints: Mutex<BTreeMap<NodeId, Option<EndpointSet>>>,
    confirmed: watch::Sender<Confirmed>,
    /// The live members at other sites.
    other_sites: Mutex<BTreeSet<NodeId>>,
    meters: Meters,
    /// Whether this node runs an ingress, which also reports the placements that get no traffic.
    is_ingress: AtomicBool,
    /// Whether the other members' endpoints are needed.
    follows: watch::Sender<bool>,
    /// The number of members to subscribe to. `None` until the member list has been read.
    members: watch::Sender<Option<usize>>,
    settled: OnceCell<()>,
    faults: OnceLock<Arc<dyn Impairment>>,
}

/// Notifies of changes to the tasks in a [`Directory`].
pub(crate) struct Changes {
    local: watch::Receiver<Option<Arc<Ready>>>,
    remote: watch::Receiver<Option<usize>>,
}

impl Changes {
    /// Whether there was a change since the last call.
    pub(crate) fn take(&mut self) -> bool {
        self.local.borrow_and_update().has_changed() | self.remote.borrow_and_update().has_changed()
    }

    /// Waits for the next change; `None` when the daemon exits.
    pub(crate) async fn next(&mut self) -> Option<()> {
        tokio::select! {
            changed = self.local.changed() => changed.ok(),
            changed = self.remote.changed() => changed.ok(),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The endpoints in these reports, each with its node.
fn located<'a>(
    reports: &'a [(NodeId, &EndpointSet)],
) -> impl Iterator<Item = (NodeId, &'a Endpoint)> {
    let reports = reports.iter();
    reports.flat_map(|(node, set)| set.endpoints.iter().map(|endpoint| (*node, endpoint)))
}

impl Directory {
    /// Creates a directory without subscriptions, and the future that keeps it up to date.
    pub fn new(
        net: Arc<dyn Peers>,
        engine: Handle,
        network: TaskNetwork,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let local = LocalEndpoints::new(network);
        let shared = Shared {
            me: net.node(),
            net,
            engine,
            local,
            inbound: ConnectionLimit::inbound(),
            outbound: ConnectionLimit::outbound(),
            remote_endpoints: Mutex::default(),
            confirmed: watch::Sender::default(),
            other_sites: Mutex::default(),
            held: ConnectionLimit::held(),
            wakers: Wakers::default(),
            meters: Meters::default(),
            is_ingress: AtomicBool::new(false),
            follows: watch::Sender::new(false),
            members: watch::Sender::new(None),
            settled: OnceCell::new(),
            faults: OnceLock::new(),
        };
        let directory = Self {
            shared: Arc::new(shared),
        };
        let watch = directory.local().clone().watch(directory.clone());
        let follow = members::follow(directory.clone(), directory.shared.follows.subscribe());
        let both = async {
            tokio::join!(watch, follow);
        };
        (directory, both)
    }

    /// Subscribes to the other members' endpoints, which arrive a few milliseconds later.
    pub fn follow(&self) {
        let follows = &self.shared.follows;
        follows.send_if_modified(|follows| !std::mem::replace(follows, true));
    }

    /// Like [`Directory::follow`], and reports the traffic of every placement with a target or `sleep_after`.
    pub fn follow_as_ingress(&self) {
        self.shared.is_ingress.store(true, Ordering::Relaxed);
        self.follow();
    }

    /// On the first call, waits until all live members have reported their endpoints, or until a timeout.
    pub async fn settle(&self) {
        if self.shared.settled.initialized() {
            return;
        }
        self.follow();
        let all_reported = |members: &Option<usize>| {
            let reported = lock(&self.shared.remote_endpoints).len();
            members.is_some_and(|members| reported >= members)
        };
        let settled = async {
            let mut local = self.shared.local.listen();
            let _ = local.wait_for(Option::is_some).await;
            // This watch is also notified of each member's report.
            let mut members = self.shared.members.subscribe();
            let _ = members.wait_for(all_reported).await;
        };
        let settled = async { drop(timeout(SETTLE_TIMEOUT, settled).await) };
        self.shared.settled.get_or_init(|| settled).await;
    }

    /// The ready tasks that match a query.
    pub(crate) fn ready(&self, query: &ServiceQuery) -> Vec<LocatedEndpoint> {
        self.endpoints(|endpoint| query.matches(endpoint))
    }

    pub(crate) fn changes(&self) -> Changes {
        Changes {
            local: self.shared.local.listen(),
            remote: self.shared.members.subscribe(),
        }
    }

    /// The containers of a service that are not ready.
    fn unready(&self, query: &ServiceQuery) -> Vec<LocatedEndpoint> {
        self.read(|all| {
            let unready = all.iter().flat_map(|(node, set)| {
                let matching = set.unready.iter().filter(|it| query.matches(it));
                matching.map(|endpoint| LocatedEndpoint {
                    node: *node,
                    endpoint: endpoint.clone(),
                })
            });
            unready.collect()
        })
    }

    /// The ports of a service's tasks; `None` if it has no ready task, no container and no `sleep_after`.
    pub(crate) fn ports(&self, query: &ServiceQuery) -> Option<Ports> {
        let places = [self.ready(query), self.unready(query)].concat();
        let sleepers = self.sleepers(|sleeper| query.wakes(sleeper));
        let places = places.iter().map(|located| &located.endpoint);
        let places: Vec<_> = places
            .chain(sleepers.iter().map(|it| &it.endpoint))
            .collect();
        let ports = places.iter().flat_map(|endpoint| query.ports(endpoint));
        let ports = ports.map(|(transport, port, _)| (transport, port));
        (!places.is_empty()).then(|| ports.collect())
    }

    /// Reads the reports of all nodes, including this one.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&[(NodeId, &EndpointSet)]) -> T) -> T {
        let local = self.shared.local.ready();
        let others = lock(&self.shared.remote_endpoints);
        let local = local.iter().map(|ready| (self.shared.me, &ready.report));
        let others = others.iter();
        let others = others.filter_map(|(node, set)| Some((*node, set.as_ref()?)));
        read(&local.chain(others).collect::<Vec<_>>())
    }

    /// The ready tasks that pass the filter, excluding those that are about to stop.
    pub fn endpoints(&self, filter: impl Fn(&Endpoint) -> bool) -> Vec<LocatedEndpoint> {
        self.read(|all| {
            let leaving: Vec<&Key> = all.iter().flat_map(|(_, set)| &set.leaving).collect();
            located(all)
                .filter(|(_, endpoint)| filter(endpoint) && !leaving.contains(&&endpoint.key()))
                .map(|(node, endpoint)| LocatedEndpoint {
                    node,
                    endpoint: endpoint.clone(),
                })
                .collect()
        })
    }

    /// The services with `sleep_after` that pass the filter, awake or not, once for each of their owners.
    pub fn sleepers(&self, filter: impl Fn(&Sleeper) -> bool) -> Vec<Sleeper> {
        self.read(|all| {
            let sleepers = all.iter().flat_map(|(_, set)| &set.sleepers);
            sleepers.filter(|it| filter(it)).cloned().collect()
        })
    }

    /// The reachable owners of a service with `sleep_after`.
    pub(crate) fn owners_of(&self, job: JobId) -> Vec<NodeId> {
        self.read(|all| {
            let owns = |set: &EndpointSet| set.sleepers.iter().any(|it| it.job() == job);
            let owners = all.iter().filter(|(_, set)| owns(set));
            owners.map(|(node, _)| *node).collect()
        })
    }

    /// Asks the owners of a service to wake it, until the result is dropped.
    pub(crate) fn wake(&self, job: JobId) -> Waker {
        self.shared.wakers.wake(self, job)
    }

    /// The next traffic report of this node.
    pub(crate) fn traffic(&self) -> Vec<(NodeId, Traffic)> {
        let is_ingress = self.shared.is_ingress.load(Ordering::Relaxed);
        let reporting = |host, endpoint: &Endpoint| Reporting {
            host,
            is_metered: endpoint.metering.is_some(),
            turn_target: endpoint.turn_target(),
            // A service that is timed by name may have no ingress.
            lists_unused: (is_ingress && endpoint.metering.is_some())
                || (host == self.me() && endpoint.turn_target().is_some()),
        };
        let known = self.read(|all| {
            located(all)
                .map(|(node, it)| (it.key(), reporting(node, it)))
                .collect()
        });
        self.meters().report(Instant::now(), &known)
    }

    /// The requests for a job that this node's ingress has forwarded in the last 30 to 60 seconds, if any.
    pub fn recent_requests(&self, job: JobId) -> Option<RecentRequests> {
        self.meters().recent(job, Instant::now())
    }

    /// Whether this node is receiving a member's endpoints.
    pub fn has_endpoints_of(&self, node: NodeId) -> bool {
        matches!(
            lock(&self.shared.remote_endpoints).get(&node),
            Some(Some(_))
        )
    }

    /// Connects to a ready task on this node, without counting that as traffic. The error is a message for users.
    pub async fn connect_local(
        &self,
        key: Key,
        port: u16,
    ) -> Result<tokio::net::TcpStream, String> {
        self.local().connect(key, port, None).await
    }

    /// The number of connections from this node to a task.
    pub fn open_to(&self, key: Key) -> usize {
        self.meters().open_to(key)
    }

    /// Whether this node is forwarding any connection to a task.
    pub fn has_connections(&self) -> bool {
        self.meters().has_open()
    }

    /// Connects to a port of a matching task. Port 0 selects the task's first port. Picks the less busy of two random
    /// ready tasks at this site, and tries another if the connection fails. Other sites come last.
    pub(crate) async fn connect<W: Channel>(
        &self,
        query: &ServiceQuery,
        port: u16,
        caller: Option<Caller>,
    ) -> io::Result<Connection<W>> {
        let with_port = |places: Vec<LocatedEndpoint>| -> Vec<(LocatedEndpoint, u16)> {
            let places = places.into_iter().filter_map(|located| {
                let port = query.task_port(&located.endpoint, W::TRANSPORT, port)?;
                Some((located, port))
            });
            places.collect()
        };
        let mut ready = with_port(self.ready(query));
        // A client that wakes a service waits until it is ready.
        if ready.is_empty() && self.sleepers(|sleeper| query.wakes(sleeper)).is_empty() {
            ready = with_port(self.unready(query));
            ready.retain(|(located, _)| query.accepts_unready(&located.endpoint));
        }
        if ready.is_empty() {
            let text = match port {
                0 => format!("no task of {query} is ready"),
                port => format!("no task of {query} is ready on port {port}"),
            };
            return Err(io::Error::new(io::ErrorKind::NotFound, text));
        }
        let prefer = match query.local_first {
            true => Prefer::Node,
            false => Prefer::Site,
        };
        let connected = self.connect_to(ready, prefer, caller, Purpose::Proxy, |_| None);
        connected.await.map(|(connection, _)| connection)
    }

    /// Connects to one of these tasks, each at its port. `reuse` may supply an open channel to the chosen one.
    async fn connect_to<W: Channel>(
        &self,
        ready: Vec<(LocatedEndpoint, u16)>,
        prefer: Prefer,
        caller: Option<Caller>,
        purpose: Purpose,
        reuse: impl Fn(Backend) -> Option<W>,
    ) -> io::Result<(Connection<W>, Option<PendingRequest>)> {
        let since = Instant::now();
        let mut problem = io::Error::from(io::ErrorKind::NotFound);
        let mut attempts = Attempts::new(ready, |(it, _)| prefer.rank(self.location(it.node)));
        while let Some((located, port)) = attempts.take(|ready| self.choose(ready)) {
            let within = match self.location(located.node) {
                Location::Node | Location::Site => CONNECT_TIMEOUT,
                Location::OtherSite => OTHER_SITE_CONNECT_TIMEOUT,
            };
            let endpoint = &located.endpoint;
            let host = (located.node, endpoint.metering.is_some());
            let counted = self.meters().open(endpoint.key(), host, purpose);
            let opened = match reuse((endpoint.task, endpoint.epoch, port)) {
                Some(channel) => Ok(Ok(channel)),
                None => timeout(within, W::open(self, &located, port, caller)).await,
            };
            let late = || Err("the connection timed out".to_owned());
            match opened.unwrap_or_else(|_| late()) {
                Ok(channel) => {
                    let request = counted.accepted(since, endpoint.latency_target());
                    return Ok((Connection { channel, counted }, request));
                }
                Err(why) => {
                    let text = format!("cannot connect to task {}: {why}", endpoint.label());
                    tracing::debug!("{text}");
                    problem = io::Error::new(io::ErrorKind::ConnectionRefused, text);
                }
            }
        }
        Err(problem)
    }

    /// Connects an external client to one of these tasks, each at its port, for one request. A health check is not
    /// counted, and has no timer. `idle` may supply an open connection to the chosen task.
    pub async fn connect_client<T: Send>(
        &self,
        ready: Vec<(LocatedEndpoint, u16)>,
        prefer: Prefer,
        caller: Caller,
        purpose: Purpose,
        idle: impl Fn(Backend) -> Option<T>,
    ) -> io::Result<(Connection<Reusable<T>>, Option<PendingRequest>)> {
        let reuse = move |backend| idle(backend).map(Reusable::Idle);
        self.connect_to(ready, prefer, Some(caller), purpose, reuse)
            .await
    }

    fn location(&self, node: NodeId) -> Location {
        if node == self.shared.me {
            Location::Node
        } else if lock(&self.shared.other_sites).contains(&node) {
            Location::OtherSite
        } else {
            Location::Site
        }
    }

    /// The index of the less busy of two random tasks.
    fn choose(&self, ready: &[(LocatedEndpoint, u16)]) -> Option<usize> {
        let tasks = ready.iter().map(|(located, _)| Candidate {
            size: located.endpoint.size(),
            is_local: located.node == self.shared.me,
        });
        let open = |at: usize| self.open_to(ready[at].0.endpoint.key());
        choose(&tasks.collect::<Vec<_>>(), open, &mut rand::rng())
    }
}

impl Directory {
    pub(crate) fn me(&self) -> NodeId {
        self.shared.me
    }

    /// Applies injected faults to the connections with other nodes.
    pub fn impair_by(&self, faults: Arc<dyn Impairment>) {
        self.shared.faults.get_or_init(|| faults);
    }

    pub(crate) fn tunnel(&self, bytes: CallBytes) -> Tunnel {
        Tunnel::new(bytes.compat(), self.shared.faults.get().cloned())
    }

    pub(crate) fn net(&self) -> &dyn Peers {
        &*self.shared.net
    }

    pub(crate) fn engine(&self) -> &Handle {
        &self.shared.engine
    }

    pub(crate) fn local(&self) -> &LocalEndpoints {
        &self.shared.local
    }

    pub(crate) fn meters(&self) -> &Meters {
        &self.shared.meters
    }

    /// Limits the clients that wait for sleeping services.
    pub(crate) fn held(&self) -> &ConnectionLimit {
        &self.shared.held
    }

    /// Limits connections from other nodes to tasks on this node.
    pub fn inbound(&self) -> &ConnectionLimit {
        &self.shared.inbound
    }

    /// Limits connections from clients on this node.
    pub fn outbound(&self) -> &ConnectionLimit {
        &self.shared.outbound
    }

    /// The jobs that admins have confirmed.
    pub(crate) fn confirmed(&self) -> &watch::Sender<Confirmed> {
        &self.shared.confirmed
    }

    /// Records what a member's report states about the nodes of jobs.
    pub(crate) fn confirm(&self, node: NodeId, report: &EndpointSet) {
        let roster = self.engine().roster().borrow().clone();
        let confirmed = self.confirmed();
        confirmed.send_if_modified(|confirmed| confirmed.record(&roster, node, report));
    }

    /// Records a member's endpoints. `None` means that the subscription has failed or ended.
    pub(crate) fn set_endpoints_of(&self, node: NodeId, set: Option<EndpointSet>) {
        lock(&self.shared.remote_endpoints).insert(node, set);
        self.shared.members.send_modify(|_| {});
    }

    /// Sets the live members, and discards the endpoints of all others.
    pub(crate) fn set_members(&self, there: &BTreeSet<NodeId>, other_sites: BTreeSet<NodeId>) {
        *lock(&self.shared.other_sites) = other_sites;
        lock(&self.shared.remote_endpoints).retain(|node, _| there.contains(node));
        let count = Some(there.len());
        let members = &self.shared.members;
        members.send_if_modified(|known| std::mem::replace(known, count) != count);
    }
}
