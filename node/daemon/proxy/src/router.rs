//! Chooses a ready task for each connection, from the state that the daemon has sent.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use starling_peer::caller::Caller;
use starling_wire::NodeId;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::balance::{Attempts, Candidate, Location, Prefer, choose};
use crate::connection::{Backend, Channel, Connection};
use crate::daemon::Daemon;
use crate::endpoint::ServiceQuery;
use crate::http::Table;
use crate::limit::ConnectionLimit;
use crate::links::Links;
use crate::local::Addresses;
use crate::meters::{Meters, Purpose};
use crate::protocol::{Cluster, Open};
use crate::threads::Threads;
use crate::tunnel::Impairment;
use crate::view::{LocatedEndpoint, View};
use crate::wait::{Wait, Wakers};

/// The daemon's knowledge at one time.
#[derive(Clone, Default)]
pub(crate) struct State {
    pub(crate) view: Arc<View>,
    pub(crate) cluster: Arc<Cluster>,
    /// `None` until the daemon has heard from the other nodes.
    pub(crate) routes: Option<Arc<Table>>,
}

/// A task, and the port of it that a client wants.
pub(crate) type Target = (Arc<LocatedEndpoint>, u16);

/// The state that all connections share.
pub(crate) struct Router {
    pub(crate) me: NodeId,
    pub(crate) daemon: Arc<Daemon>,
    pub(crate) states: watch::Sender<Arc<State>>,
    pub(crate) addresses: Addresses,
    pub(crate) links: Links,
    pub(crate) meters: Meters,
    pub(crate) wakers: Wakers,
    pub(crate) threads: Arc<Threads>,
    /// Limits connections from other nodes to tasks on this node.
    pub(crate) inbound: ConnectionLimit,
    /// Limits connections from clients on this node.
    pub(crate) outbound: ConnectionLimit,
    /// Limits the clients that wait for sleeping services.
    pub(crate) held: ConnectionLimit,
}

impl Impairment for watch::Sender<Arc<State>> {
    fn current(&self) -> Option<(Duration, f64)> {
        self.borrow().cluster.impairment
    }
}

impl Router {
    /// `seed` is that of the node's key.
    pub(crate) fn new(seed: &[u8; 32], daemon: Arc<Daemon>) -> io::Result<Self> {
        let states = watch::Sender::<Arc<State>>::default();
        let links = Links::new(seed, Arc::new(states.clone()))?;
        Ok(Self {
            me: links.me(),
            daemon,
            states,
            addresses: Addresses::default(),
            links,
            meters: Meters::default(),
            wakers: Wakers::default(),
            threads: Arc::new(Threads::new()),
            inbound: ConnectionLimit::inbound(),
            outbound: ConnectionLimit::outbound(),
            held: ConnectionLimit::held(),
        })
    }

    pub(crate) fn state(&self) -> Arc<State> {
        Arc::clone(&self.states.borrow())
    }

    pub(crate) fn update(&self, state: State) {
        let own = state.view.reports().get(&self.me);
        self.addresses.update(own.map(|it| &**it));
        self.meters.update_targets(&state.view);
        self.links.update(&state);
        self.states.send_replace(Arc::new(state));
    }

    /// Connects to a port of a matching task. Port 0 selects the task's first port. Retries until `timeout`, because the
    /// tasks of a lost node are soon rescheduled, and wakes a sleeping service.
    pub(crate) async fn connect<W: Channel>(
        &self,
        (query, port): (&ServiceQuery, u16),
        caller: Option<Caller>,
        timeout: Duration,
    ) -> io::Result<Connection<W>> {
        let mut wait = Wait::new(self, timeout);
        let prefer = match query.is_plain {
            true => Prefer::WholeSite,
            false => Prefer::Site,
        };
        loop {
            let view = Arc::clone(&self.state().view);
            let targets = |tasks: &[Arc<LocatedEndpoint>]| {
                let tasks = tasks.iter().filter(|it| query.matches(&it.endpoint));
                Vec::from_iter(tasks.filter_map(|it| {
                    Some((
                        Arc::clone(it),
                        query.task_port(&it.endpoint, W::TRANSPORT, port)?,
                    ))
                }))
            };
            let (mut ready, sleepers) = (targets(view.ready()), || {
                view.sleepers(|it| query.wakes(it))
            });
            // A client that wakes a service waits until it is ready.
            if ready.is_empty() && sleepers().is_empty() {
                ready = targets(view.unready());
                ready.retain(|(located, _)| query.accepts_unready(&located.endpoint));
            }
            let had_tasks = !ready.is_empty();
            let connected = self.connect_to(ready, prefer, caller, Purpose::Proxy, |_| None);
            let error = match connected.await {
                Ok(connection) => return Ok(connection),
                Err(error) => error,
            };
            if Box::pin(wait.next(&sleepers(), had_tasks)).await.is_err() {
                return Err(error);
            }
        }
    }

    /// Picks the less busy of two random tasks, and tries another if the connection fails. `reuse` may supply an open
    /// channel to the chosen one.
    pub(crate) async fn connect_to<W: Channel>(
        &self,
        ready: Vec<Target>,
        prefer: Prefer,
        caller: Option<Caller>,
        purpose: Purpose,
        reuse: impl Fn(Backend) -> Option<W>,
    ) -> io::Result<Connection<W>> {
        let (since, mut problem) = (Instant::now(), None);
        let mut attempts = Attempts::new(ready, |(it, _)| prefer.rank(self.location(it.node)));
        while let Some((located, port)) = attempts.take(|ready| self.choose(ready, prefer)) {
            let (endpoint, key) = (&located.endpoint, located.endpoint.key());
            let counted = self.meters.open(&located, purpose);
            let opened = match reuse((key.0, key.1, port)) {
                Some(channel) => Ok(channel),
                None => {
                    let transport = W::TRANSPORT;
                    W::open(
                        self,
                        &located,
                        Open {
                            key,
                            transport,
                            port,
                            caller,
                        },
                    )
                    .await
                }
            };
            match opened {
                Ok(channel) => {
                    return Ok(Connection {
                        channel,
                        pending: counted.accepted(since, endpoint.latency_target()),
                        counted,
                        peer: (located.node != self.me)
                            .then(|| self.links.peer(located.node, &self.state())),
                    });
                }
                Err(why) => {
                    let text = format!("cannot connect to task {}: {why}", endpoint.label());
                    tracing::debug!("{text}");
                    problem = Some(io::Error::new(io::ErrorKind::ConnectionRefused, text));
                }
            }
        }
        Err(problem.unwrap_or_else(|| {
            io::Error::new(io::ErrorKind::NotFound, "no task is ready at the port")
        }))
    }

    pub(crate) fn location(&self, node: NodeId) -> Location {
        if node == self.me {
            return Location::Node;
        }
        if self.links.is_silent(node) {
            return Location::Silent;
        }
        match self.states.borrow().cluster.members.get(&node) {
            Some(member) if member.is_at_other_site => Location::OtherSite,
            _ => Location::Site,
        }
    }

    /// The index of the less busy of two random tasks.
    fn choose(&self, ready: &[Target], prefer: Prefer) -> Option<usize> {
        if ready.len() == 1 {
            return Some(0);
        }
        let tasks = ready.iter().map(|(located, _)| Candidate {
            size: located.endpoint.size(),
            is_local: located.node == self.me && prefer != Prefer::WholeSite,
        });
        let open = |at: usize| self.meters.open_to(ready[at].0.endpoint.key());
        choose(&tasks.collect::<Vec<_>>(), open, &mut rand::rng())
    }
}
