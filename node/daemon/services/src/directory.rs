//! The service directory: this node's view of the ready tasks of all services.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use starling_engine::sizing::Traffic;
use starling_exec::TaskNetwork;
use starling_local::handle::Handle;
use starling_peer::Peers;
use starling_proxy::{ConnectionLimit, Impairment, LocatedEndpoint, Ports, View};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{JobId, NodeId};
use tokio::sync::{OnceCell, watch};
use tokio::time::{Instant, timeout};

use crate::endpoint::{Endpoint, EndpointSet, Key, ServiceQuery, Sleeper};
use crate::local::{LocalEndpoints, Ready};
use crate::members;
use crate::supervisor::Supervisor;
use crate::traffic::{RecentRequests, Reporting, Totals};
use crate::workers::Confirmed;

/// Maximum time to wait for the members' first endpoint reports.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The source of injected network faults.
pub trait Faults: Impairment {
    /// Whether this node must not respond to a peer.
    fn silences(&self, peer: NodeId) -> bool;

    /// Signals that a fault begins or ends.
    fn changes(&self) -> watch::Receiver<()>;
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
    proxy: Supervisor,
    /// Limits the connections that other nodes open by calls.
    inbound: ConnectionLimit,
    view: watch::Sender<Arc<View>>,
    confirmed: watch::Sender<Confirmed>,
    /// Whether this node runs an ingress, which also reports the placements that get no traffic.
    is_ingress: AtomicBool,
    /// Whether the other members' endpoints are needed.
    follows: watch::Sender<bool>,
    /// The members whose first report is awaited. `None` until the member list has been read.
    awaited: watch::Sender<Option<SortedSet<NodeId>>>,
    settled: OnceCell<()>,
    faults: OnceLock<Arc<dyn Faults>>,
}

/// Notifies of changes to the tasks in a [`Directory`].
pub(crate) struct Changes {
    view: watch::Receiver<Arc<View>>,
    /// Keeps this node's own report current.
    _local: watch::Receiver<Option<Arc<Ready>>>,
}

impl Changes {
    /// Waits for the next change; `None` when the daemon exits.
    pub(crate) async fn next(&mut self) -> Option<()> {
        self.view.changed().await.ok()
    }
}

impl Directory {
    /// Creates a directory without subscriptions or a proxy, and the future that keeps it up to date.
    pub fn new(
        net: Arc<dyn Peers>,
        engine: Handle,
        network: TaskNetwork,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        Self::with_proxy(net, engine, network, Supervisor::default())
    }

    pub(crate) fn with_proxy(
        net: Arc<dyn Peers>,
        engine: Handle,
        network: TaskNetwork,
        proxy: Supervisor,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let shared = Shared {
            me: net.node(),
            net,
            engine,
            local: LocalEndpoints::new(network),
            proxy,
            inbound: ConnectionLimit::inbound(),
            view: watch::Sender::default(),
            confirmed: watch::Sender::default(),
            is_ingress: AtomicBool::new(false),
            follows: watch::Sender::new(false),
            awaited: watch::Sender::new(None),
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
        let settled = async {
            let mut local = self.shared.local.listen();
            let _ = local.wait_for(Option::is_some).await;
            let mut awaited = self.shared.awaited.subscribe();
            let _ = awaited
                .wait_for(|it| it.as_ref().is_some_and(SortedSet::is_empty))
                .await;
        };
        let settled = async { drop(timeout(SETTLE_TIMEOUT, settled).await) };
        self.shared.settled.get_or_init(|| settled).await;
    }

    /// The reports of all nodes, including this one.
    pub(crate) fn view(&self) -> Arc<View> {
        Arc::clone(&self.shared.view.borrow())
    }

    pub(crate) fn changes(&self) -> Changes {
        Changes {
            view: self.shared.view.subscribe(),
            _local: self.shared.local.listen(),
        }
    }

    /// The ready tasks that match a query.
    pub(crate) fn ready(&self, query: &ServiceQuery) -> Vec<LocatedEndpoint> {
        self.endpoints(|endpoint| query.matches(endpoint))
    }

    /// See [`View::ports`].
    pub(crate) fn ports(&self, query: &ServiceQuery) -> Option<Ports> {
        self.view().ports(query)
    }

    /// The ready tasks that pass the filter, excluding those that are about to stop.
    pub fn endpoints(&self, filter: impl Fn(&Endpoint) -> bool) -> Vec<LocatedEndpoint> {
        let view = self.view();
        let ready = view.ready().iter().filter(|it| filter(&it.endpoint));
        ready.map(|it| LocatedEndpoint::clone(it)).collect()
    }

    /// See [`View::sleepers`].
    pub fn sleepers(&self, filter: impl Fn(&Sleeper) -> bool) -> Vec<Sleeper> {
        self.view().sleepers(filter)
    }

    /// The next traffic report of this node.
    pub(crate) async fn traffic(&self) -> Vec<(NodeId, Traffic)> {
        self.proxy().measure().await;
        let (is_ingress, view) = (self.shared.is_ingress.load(Ordering::Relaxed), self.view());
        let reporting = |host, endpoint: &Endpoint| Reporting {
            host,
            is_metered: endpoint.metering.is_some(),
            // A service that is timed by name may have no ingress.
            lists_unused: (is_ingress && endpoint.metering.is_some())
                || (host == self.me() && endpoint.turn_target().is_some()),
        };
        let known = view.reports().iter().flat_map(|(node, set)| {
            set.endpoints
                .iter()
                .map(|it| (it.key(), reporting(*node, it)))
        });
        self.proxy()
            .ledger()
            .report(Instant::now(), &known.collect())
    }

    /// The requests for a job that this node has forwarded in the last 30 to 60 seconds, if any.
    pub async fn recent_requests(&self, job: JobId) -> Option<RecentRequests> {
        self.proxy().measure().await;
        self.proxy().ledger().recent(job, Instant::now())
    }

    /// The requests for each job that this node has forwarded since the last call.
    pub async fn take_requests(&self) -> SortedMap<JobId, starling_placement::sizing::Latencies> {
        self.proxy().measure().await;
        std::mem::take(&mut self.proxy().ledger().unrecorded)
    }

    /// The connections that this node forwards.
    pub async fn totals(&self) -> Totals {
        self.proxy().measure().await;
        let mut ledger = self.proxy().ledger();
        ledger.totals(self.inbound().take_load())
    }

    /// A message for `status`, if the ingress has recently been at a limit.
    pub async fn ingress_problem(&self) -> Option<String> {
        self.proxy().measure().await;
        self.proxy().ledger().ingress_problem(Instant::now())
    }

    /// Whether this node is receiving a member's endpoints.
    pub fn has_endpoints_of(&self, node: NodeId) -> bool {
        self.view().reports().contains_key(&node)
    }

    /// Connects to a ready task on this node, without counting that as traffic. The error is a message for users.
    pub async fn connect_local(
        &self,
        key: Key,
        port: u16,
    ) -> Result<tokio::net::TcpStream, String> {
        self.local().connect(key, port, None).await
    }

    pub(crate) fn me(&self) -> NodeId {
        self.shared.me
    }

    /// Applies injected faults to the connections with other nodes.
    pub fn impair_by(&self, faults: Arc<dyn Faults>) {
        self.shared.faults.get_or_init(|| faults);
    }

    pub(crate) fn faults(&self) -> Option<&Arc<dyn Faults>> {
        self.shared.faults.get()
    }

    pub fn proxy(&self) -> &Supervisor {
        &self.shared.proxy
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

    pub(crate) fn inbound(&self) -> &ConnectionLimit {
        &self.shared.inbound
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

    /// Records a node's endpoints. `None` means that the subscription has failed or ended.
    pub(crate) fn set_endpoints_of(&self, node: NodeId, set: Option<Arc<EndpointSet>>) {
        self.shared.view.send_if_modified(|view| {
            let is_new = view.reports().get(&node) != set.as_ref();
            if is_new {
                let mut reports = view.reports().clone();
                reports.remove(&node);
                reports.extend(set.map(|it| (node, it)));
                *view = Arc::new(View::new(reports));
            }
            is_new
        });
        self.shared
            .awaited
            .send_if_modified(|it| it.as_mut().is_some_and(|it| it.remove(&node)));
    }

    /// Sets the live members, of which `new` have no subscription yet, and discards the endpoints of all others.
    pub(crate) fn set_members(&self, there: &SortedSet<NodeId>, new: impl Iterator<Item = NodeId>) {
        self.shared.awaited.send_modify(|awaited| {
            let awaited = awaited.get_or_insert_default();
            awaited.extend(new);
            awaited.retain(|node| there.contains(node));
        });
        let view = self.view();
        let gone = view
            .reports()
            .keys()
            .filter(|node| **node != self.me() && !there.contains(node));
        gone.for_each(|node| self.set_endpoints_of(*node, None));
    }
}
