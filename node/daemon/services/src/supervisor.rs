//! Runs this node's proxy process (`starling-proxy`). It is started on first use, adopted by the next daemon, restarted if
//! it dies, and replaced after an upgrade.

mod cluster;
mod launch;
mod session;

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use starling_api::HealthLevel;
use starling_net::Net;
use starling_proxy::protocol::{Cluster, Credential, Order, Program, REJOIN_TIME, Routes};
use starling_sorted::{Order as _, SortedMap};
use starling_units::Backoff;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::descriptors::Descriptors;
use crate::directory::Directory;
use crate::traffic::{Ledger, report_traffic};
use launch::Attached;
pub use launch::{CHECK, SUBCOMMAND};
use session::Session;

/// How long descriptors of the previous daemon stay open without a user. The container runtime may be slow to respond.
const INHERIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay before a start that follows another soon.
const RESTART_DELAY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
/// How long `status` reports a restart.
const REPORT_TIME: Duration = Duration::from_hours(1);
/// Maximum time for the proxies to report their usage.
const USAGE_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of connections that wait to be passed to the proxy.
const MAX_CONNECTIONS: usize = 4_096;

type Connection = (Order, Vec<OwnedFd>);
type Challenges = Box<dyn Fn(String) -> BoxFuture<'static, Option<String>> + Send + Sync>;

/// The part of a proxy's state that is not in the directory.
#[derive(Clone, Default)]
struct Published {
    cluster: Option<Arc<Cluster>>,
    routes: Option<Arc<Routes>>,
    certificates: Option<Arc<Vec<Credential>>>,
}

/// Clones share their state.
#[derive(Clone, Default)]
pub struct Supervisor(Arc<Shared>);

#[derive(Default)]
struct Shared {
    descriptors: Descriptors,
    published: watch::Sender<Published>,
    challenges: OnceLock<Challenges>,
    connections: Connections,
    /// Whether a connection has needed a proxy.
    is_needed: watch::Sender<bool>,
    /// The number of the last request for usage, and of the last one that each proxy has answered.
    requested: watch::Sender<u64>,
    measured: watch::Sender<SortedMap<u64, u64>>,
    traffic: Mutex<Ledger>,
    failures: Mutex<Failures>,
    /// The data directory and the proxies in it, until [`Supervisor::run`].
    found: Mutex<(PathBuf, Vec<Attached>)>,
    /// The daemon ends, and the proxies stay or exit.
    detach: CancellationToken,
    exit: CancellationToken,
    /// Held by [`Supervisor::run`].
    running: tokio::sync::Mutex<()>,
}

struct Connections(
    mpsc::Sender<Connection>,
    tokio::sync::Mutex<mpsc::Receiver<Connection>>,
);

impl Default for Connections {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(MAX_CONNECTIONS);
        Self(sender, receiver.into())
    }
}

#[derive(Default)]
struct Failures {
    count: u64,
    /// The time and the cause of the last one.
    last: Option<(Instant, String)>,
    /// Why the last start has failed, unless one has succeeded since.
    start: Option<String>,
}

impl Supervisor {
    /// Connects to the proxies of the previous daemon, and takes their descriptors.
    pub async fn open(data_dir: &Path) -> Self {
        let supervisor = Self::default();
        let dir = data_dir
            .canonicalize()
            .unwrap_or_else(|_| data_dir.to_owned());
        let found = launch::find(&dir, supervisor.descriptors()).await;
        *supervisor.0.found.lock() = (dir, found);
        supervisor
    }

    pub fn descriptors(&self) -> &Descriptors {
        &self.0.descriptors
    }

    /// Passes a connection to the proxy, or closes it if too many wait.
    fn pass(&self, connection: Connection) {
        let _ = self.0.connections.0.try_send(connection);
        self.0
            .is_needed
            .send_if_modified(|it| !std::mem::replace(it, true));
    }

    fn publish<T: PartialEq>(&self, field: fn(&mut Published) -> &mut Option<Arc<T>>, value: T) {
        self.0.published.send_if_modified(|all| {
            let is_new = field(all).as_deref() != Some(&value);
            if is_new {
                *field(all) = Some(Arc::new(value));
            }
            is_new
        });
    }

    pub fn set_routes(&self, routes: Routes) {
        self.publish(|it| &mut it.routes, routes);
    }

    pub fn set_certificates(&self, certificates: Vec<Credential>) {
        self.publish(|it| &mut it.certificates, certificates);
    }

    /// Sets the function that finds the response to an ACME challenge by its token.
    pub fn answer_challenges(
        &self,
        find: impl Fn(String) -> BoxFuture<'static, Option<String>> + Send + Sync + 'static,
    ) {
        self.0.challenges.get_or_init(|| Box::new(find));
    }

    fn request_usage(&self) -> u64 {
        self.0.requested.send_modify(|it| *it += 1);
        *self.0.requested.borrow()
    }

    /// Brings the ledger up to date, as far as the proxies respond in time.
    pub(crate) async fn measure(&self) {
        let (request, mut measured) = (self.request_usage(), self.0.measured.subscribe());
        let answered = measured.wait_for(|all| all.values().all(|it| *it >= request));
        drop(timeout(USAGE_TIMEOUT, answered).await);
    }

    pub(crate) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.0.traffic.lock()
    }

    /// The number of times that a proxy has failed since the daemon started.
    pub fn failures(&self) -> u64 {
        self.0.failures.lock().count
    }

    pub fn problem(&self) -> Option<(HealthLevel, String)> {
        let failures = self.0.failures.lock();
        if let Some(cause) = &failures.start {
            let text =
                format!("the proxy for the ingress and service names cannot be started: {cause}");
            return Some((HealthLevel::Error, text));
        }
        let (at, cause) = failures
            .last
            .as_ref()
            .filter(|(at, _)| at.elapsed() < REPORT_TIME)?;
        let ago = starling_api::text::span(1_000 * at.elapsed().as_secs().max(1));
        let text = format!(
            "the proxy was restarted {ago} ago, which cut its connections: {cause}; see the daemon's log"
        );
        Some((HealthLevel::Warning, text))
    }

    /// Leaves the proxies to the next daemon, or else makes them exit.
    pub async fn finish(&self, is_kept: bool) {
        self.descriptors().set_in_charge(false);
        if is_kept {
            &self.0.detach
        } else {
            &self.0.exit
        }
        .cancel();
        drop(self.0.running.lock().await);
    }

    /// Runs until [`Supervisor::finish`]. `key` is the seed of the node's key.
    pub(crate) async fn run(self, directory: Directory, net: Net, key: [u8; 32]) {
        let _running = self.0.running.lock().await;
        self.descriptors()
            .set_in_charge(!self.0.detach.is_cancelled() && !self.0.exit.is_cancelled());
        let supervisor = self.clone();
        net.divert_links(move |stream| supervisor.pass((Order::Link, vec![stream.into()])));
        let describe = async {
            drop(
                self.0
                    .measured
                    .subscribe()
                    .wait_for(|all| !all.is_empty())
                    .await,
            );
            tokio::join!(
                cluster::describe(&directory, &net),
                report_traffic(&directory)
            );
        };
        let release = async {
            sleep(INHERIT_TIMEOUT).await;
            self.descriptors().release_inherited();
            std::future::pending().await
        };
        let mut proxies = Proxies {
            directory: directory.clone(),
            key,
            sessions: JoinSet::new(),
            serving: SortedMap::new(),
            count: 0,
        };
        tokio::select! {
            biased;
            () = self.0.detach.cancelled() => {}
            () = proxies.keep() => {}
            () = describe => {}
            () = release => {}
        }
        proxies.sessions.shutdown().await;
    }

    /// Completes once a listener or a connection needs a proxy.
    async fn needed(&self) {
        let (mut descriptors, mut is_needed) =
            (self.descriptors().changes(), self.0.is_needed.subscribe());
        while self.descriptors().all().is_empty() && !*is_needed.borrow_and_update() {
            tokio::select! {
                _ = descriptors.changed() => {}
                _ = is_needed.changed() => {}
            }
        }
    }
}

/// The proxies that the daemon is connected to.
struct Proxies {
    directory: Directory,
    key: [u8; 32],
    sessions: JoinSet<(u64, String)>,
    /// Those that were not draining at their start, each with whether it runs this daemon's program.
    serving: SortedMap<u64, (CancellationToken, bool)>,
    count: u64,
}

impl Proxies {
    fn add(&mut self, proxy: Attached) {
        let (number, drain) = (self.count, CancellationToken::new());
        self.count += 1;
        let (is_current, mut replaces) = (proxy.hello.program == Program::own(), Vec::new());
        if proxy.hello.is_draining {
            drain.cancel();
        } else {
            replaces.extend(
                self.serving
                    .values()
                    .filter(|_| is_current)
                    .map(|it| it.0.clone()),
            );
            self.serving.insert(number, (drain.clone(), is_current));
        }
        let (directory, key) = (self.directory.clone(), self.key);
        directory
            .proxy()
            .0
            .measured
            .send_modify(|all| _ = all.insert(number, 0));
        let session = Session {
            number,
            directory,
            key,
            drain,
            replaces,
        };
        self.sessions
            .spawn(async move { (number, session.run(proxy).await) });
    }

    /// Returns once all proxies have exited with the node.
    async fn keep(&mut self) {
        let supervisor = self.directory.proxy().clone();
        let shared = &*supervisor.0;
        let (dir, mut found) = std::mem::take(&mut *shared.found.lock());
        // Other nodes may have links to it.
        shared.is_needed.send_modify(|it| *it |= !found.is_empty());
        found.order_by_key(|it| it.hello.program == Program::own());
        found.into_iter().for_each(|it| self.add(it));
        // The old program serves until this daemon knows enough for the new one.
        let rejoined_at = Instant::now() + REJOIN_TIME;
        let (mut next_start, mut delay) = (Instant::now(), RESTART_DELAY.first);
        loop {
            self.serving.retain(|_, (drain, _)| !drain.is_cancelled());
            let is_served = self.serving.values().any(|(_, is_current)| *is_current);
            let due = if self.serving.is_empty() {
                next_start
            } else {
                next_start.max(rejoined_at)
            };
            let start = async {
                supervisor.needed().await;
                sleep_until(due).await;
            };
            tokio::select! {
                biased;
                () = shared.exit.cancelled() => break,
                Some(Ok((number, cause))) = self.sessions.join_next() => self.on_end(number, cause),
                () = start, if !is_served => {
                    let started = launch::start(&dir, supervisor.descriptors()).await;
                    let error = started.map(|proxy| self.add(proxy)).err().map(|it| it.to_string());
                    if let Some(error) = &error {
                        tracing::error!(error, "cannot start the proxy");
                    }
                    shared.failures.lock().start = error;
                    delay = if next_start.elapsed() > RESTART_DELAY.max { RESTART_DELAY.first } else { RESTART_DELAY.after(delay) };
                    next_start = Instant::now() + delay;
                }
            }
        }
        while self.sessions.join_next().await.is_some() {}
    }

    fn on_end(&mut self, number: u64, cause: String) {
        let supervisor = self.directory.proxy();
        supervisor
            .0
            .measured
            .send_modify(|all| _ = all.remove(&number));
        supervisor.ledger().forget(number);
        if self
            .serving
            .remove(&number)
            .is_some_and(|(drain, _)| !drain.is_cancelled())
        {
            tracing::error!(cause, "the proxy has failed; restarting it");
            let mut failures = supervisor.0.failures.lock();
            (failures.count, failures.last) = (failures.count + 1, Some((Instant::now(), cause)));
        }
    }
}
