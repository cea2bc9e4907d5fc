//! Runs tasks as containers through the Docker Engine API over a Unix socket. The container runtime keeps containers
//! alive regardless of the daemon, so no runner process is needed. A container's state is stored in its labels, by
//! which a restarted daemon finds its own containers and no others.
//!
//! ```text
//!   start ── worker ── image ── create, start ── follow: output, exit, stop ── ended
//!   open  ── adopt ─── worker ────────────────── follow
//!   watch: runtime availability, free disk space, orphan removal
//! ```

mod adopt;
mod anonymous;
mod client;
mod copy;
mod create;
mod disk;
mod exits;
mod foreign;
mod group;
mod group_log;
mod health;
mod identity;
mod image;
mod image_cache;
mod inside;
pub(crate) mod isolated;
mod labels;
mod latest;
pub(crate) mod leases;
#[cfg(test)]
mod mock;
pub(crate) mod mounts;
mod networks;
mod notes;
mod one_off;
mod output;
mod own_tags;
mod pause;
mod pinned;
mod podman_volumes;
mod probe;
mod provenance;
mod registries;
mod removal;
mod resize;
mod resolv_conf;
mod resolvers;
mod resume;
mod sandbox;
mod secrets;
mod sidecar;
mod slices;
mod sockets;
mod startup;
mod state_file;
mod storage;
mod subpaths;
mod transfer;
mod volumes;
mod watch;
mod worker;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use starling_runner::client::ExecConfig;
use starling_runner::executor::Executor;
use starling_runner::launch::{Allocation, ExecEvent, Launch, TaskLimits};
use starling_runner::runner::Key;
use starling_runner::task_pids::TaskPids;
use starling_runner::{ExecError, procfs};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{ContainerRuntime, Epoch, Outcome, TaskId};
use tokio::sync::{Notify, Semaphore, mpsc, watch as watching};
use tokio::time::timeout;

use crate::RuntimeError;
use crate::projects::IsolatedTasks;
use anonymous::Slots;
use client::RuntimeClient;
use image::Fetches;
use image_cache::ImageCache;
use labels::Origin;
use notes::Notes;
use own_tags::OwnTags;
pub(crate) use pause::{ContainerAddress, Pausable};
use provenance::ConfirmedDigests;
use removal::remove;
use worker::Worker;

pub use anonymous::MountedVolumes;
pub use foreign::{ForeignContainer, ForeignMount};
pub use identity::{HostIdentity, identify};
pub use image::{image_runs, processors_for};
pub use latest::{Latest, Lookup, LookupError};
pub use mounts::share_with_group;
pub use networks::shared_networks;
pub use pinned::{ImageDetails, PrefetchError, RecordedImages};
pub use registries::{Login, Logins};
pub use resolvers::{Resolvers, SharedNetwork};
pub use secrets::secret_variable;
pub use sockets::Sockets;
pub use transfer::{ImageFacts, ImageSource};
pub use volumes::VOLUME_ROOT;

/// Capacity of the event channel. Workers wait when it is full.
const EVENT_CAPACITY: usize = 4096;
/// Maximum number of containers created concurrently.
const MAX_CONCURRENT_STARTS: u32 = 16;
/// Maximum number of concurrent image fetches.
const MAX_CONCURRENT_PULLS: usize = 4;
/// Minimum free disk space of the runtime, in bytes, for the node to accept containers.
const MIN_FREE_SPACE: u64 = 16 << 20;
/// Maximum wait at startup for the exit status of containers that exited while no daemon ran.
const EXIT_STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time to look up containers that were reported as lost, after the runtime reconnects.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum length of the runtime's problem, in bytes. It becomes a label of the node.
const MAX_PROBLEM: usize = 256;
/// Maximum wait for container removal at shutdown.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Configuration of the container executor.
#[derive(Clone, Debug)]
pub struct ContainersConfig {
    /// ID of the node that owns the containers.
    pub node: String,
    /// Where to look for a container runtime.
    pub sockets: Sockets,
    /// Maximum total size of unused images fetched by this node, in bytes.
    pub image_cache: u64,
    /// Docker's configuration directory, which holds registry credentials. `None` means the default of `docker login`.
    pub docker_config: Option<PathBuf>,
}

/// The executor of containers.
#[derive(Clone, Debug)]
pub struct Containers {
    shared: Arc<Shared>,
}

/// State shared by the executor, its workers and its watcher.
#[derive(Debug)]
struct Shared {
    node: String,
    sockets: Sockets,
    /// The executors' directory.
    dir: PathBuf,
    /// Canonical path of `dir`, as text.
    home: String,
    log_limit: u64,
    /// The machine's boot ID.
    boot: String,
    notes: Notes,
    leases: leases::Leases,
    isolated: Arc<IsolatedTasks>,
    /// The socket of the runtime that last responded.
    last_socket: Mutex<Option<PathBuf>>,
    client: watching::Sender<Option<Arc<RuntimeClient>>>,
    /// Whether a runtime has responded since the daemon started.
    has_connected: AtomicBool,
    /// Why the last attempt to connect to an existing socket has failed.
    problem: Mutex<Option<String>>,
    /// Whether the runtime's disk is full.
    full: AtomicBool,
    /// Notified when a worker suspects that the runtime is unreachable.
    recheck: Notify,
    tracked: Mutex<SortedMap<Key, TrackedContainer>>,
    pids: TaskPids,
    /// Notified when a container exits, or a lost one is found again.
    progress: Notify,
    /// Locked while a network is created or removed.
    networks: tokio::sync::Mutex<()>,
    /// Locked while the data of a volume is read or written.
    volumes: Arc<tokio::sync::Mutex<()>>,
    starts: Semaphore,
    pulls: Semaphore,
    docker_config: Option<PathBuf>,
    fetches: Fetches,
    pauses: latest::Pauses,
    logins: OnceLock<std::sync::Weak<dyn Logins>>,
    image_cache: ImageCache,
    own_tags: OwnTags,
    digests: ConfirmedDigests,
    /// Set once systemd knows which slices yield the CPU.
    idle_slices: tokio::sync::OnceCell<()>,
    slots: Slots,
    /// Fetches missing images from other nodes.
    source: OnceLock<Arc<dyn ImageSource>>,
    /// Resolves the names of containers on other nodes.
    resolvers: OnceLock<Arc<dyn Resolvers>>,
    events: mpsc::Sender<ExecEvent>,
    warned: Mutex<BTreeSet<String>>,
}

/// A tracked container, from its start request to its acknowledged exit.
#[derive(Debug)]
struct TrackedContainer {
    /// The outcome to report, once a stop has been requested.
    stop: watching::Sender<Option<Outcome>>,
    /// The sum of all resize requests.
    limits: watching::Sender<Option<TaskLimits>>,
    /// The networks that it shares with others of this node.
    networks: Vec<String>,
    /// Whether it was reported as lost because the runtime was unreachable for too long. It may reappear with the
    /// runtime.
    given_up: bool,
    ended: Option<Outcome>,
    /// The state of its other containers, if it is the sandbox of a group.
    group: Option<group::Progress>,
    status: watching::Receiver<worker::Status>,
    /// Its UDP ports in the ephemeral range at the last scan.
    ephemeral_ports: SortedSet<u16>,
}

impl Containers {
    /// Connects to the container runtime and adopts the containers of `config.node`. Containers that never ran or were
    /// terminated by a reboot are removed. Containers without the node's labels are never touched.
    ///
    /// Waits at most two seconds to connect. Without it, containers that may be running are assumed to run until
    /// the runtime reports their state or has been unreachable for too long.
    pub async fn open(
        config: ContainersConfig,
        logs: &ExecConfig,
    ) -> Result<(Self, Vec<Allocation>, mpsc::Receiver<ExecEvent>), ExecError> {
        let (events, receiver) = mpsc::channel(EVENT_CAPACITY);
        subpaths::remove_stale_pins(&logs.dir);
        let shared = Arc::new(Shared {
            notes: Notes::open(&logs.dir)?,
            leases: leases::Leases::new(logs),
            isolated: Arc::new(IsolatedTasks::open(&logs.dir)),
            last_socket: Mutex::default(),
            node: config.node,
            sockets: config.sockets,
            home: home(&logs.dir),
            dir: logs.dir.clone(),
            log_limit: logs.log_limit,
            boot: procfs::boot_id(),
            client: watching::Sender::new(None),
            has_connected: AtomicBool::new(false),
            problem: Mutex::default(),
            full: AtomicBool::new(false),
            recheck: Notify::new(),
            tracked: Mutex::default(),
            pids: TaskPids::default(),
            progress: Notify::new(),
            networks: tokio::sync::Mutex::default(),
            volumes: Arc::default(),
            starts: Semaphore::new(MAX_CONCURRENT_STARTS as usize),
            pulls: Semaphore::new(MAX_CONCURRENT_PULLS),
            docker_config: config.docker_config,
            fetches: Fetches::default(),
            pauses: latest::Pauses::default(),
            logins: OnceLock::new(),
            image_cache: ImageCache::open(&logs.dir, config.image_cache),
            own_tags: OwnTags::open(&logs.dir),
            digests: ConfirmedDigests::open(&logs.dir),
            idle_slices: tokio::sync::OnceCell::new(),
            slots: Slots::open(&logs.dir)?,
            source: OnceLock::new(),
            resolvers: OnceLock::new(),
            events,
            warned: Mutex::default(),
        });
        let mut found = None;
        if let Some(client) = watch::first(&shared).await
            && let Some((mut allocations, exited)) = adopt::adopt(&shared, &client).await
        {
            shared.publish_client(client).await;
            shared.add_ends(&mut allocations, &exited).await;
            found = Some(allocations);
        }
        let answered = found.is_some();
        let allocations = match found {
            Some(found) => found,
            None if shared.sockets == Sockets::Off => Vec::new(),
            None => adopt::await_noted(&shared),
        };
        if shared.sockets != Sockets::Off {
            starling_spawn::spawn(watch::watch(Arc::clone(&shared), answered));
        }
        Ok((Self { shared }, allocations, receiver))
    }

    /// The current container runtime. `None` if it is unreachable or its disk is full.
    pub fn engine(&self) -> Option<ContainerRuntime> {
        self.shared.facts()
    }

    /// Why the node accepts no containers, although it has a runtime.
    pub fn problem(&self) -> Option<String> {
        let is_full = self.shared.full.load(Ordering::Relaxed);
        let problem = self.shared.problem.lock().clone();
        problem.or_else(|| is_full.then(|| "its disk is full".to_owned()))
    }

    /// The main PIDs of running containers, kept up to date.
    pub(crate) fn task_pids(&self) -> TaskPids {
        self.shared.pids.clone()
    }

    /// Whether a placement may still run or reappear with the runtime. If so, its resources must be retained.
    pub(crate) fn may_run(&self, key: Key) -> bool {
        let tracked = self.shared.tracked.lock();
        tracked.get(&key).is_some_and(|entry| entry.ended.is_none())
    }

    /// The placements for which [`Containers::may_run`] is true.
    pub(crate) fn running(&self) -> SortedSet<Key> {
        let tracked = self.shared.tracked.lock();
        let running = tracked.iter().filter(|(_, entry)| entry.ended.is_none());
        running.map(|(key, _)| *key).collect()
    }

    /// Whether this placement was started here and its exit has not been acknowledged.
    pub(crate) fn knows(&self, key: Key) -> bool {
        self.shared.tracked.lock().contains_key(&key)
    }
}

impl Executor for Containers {
    fn start(&self, launches: Vec<Launch>) {
        for launch in launches {
            let key = (launch.task, launch.epoch);
            if let Some(worker) = Worker::register(&self.shared, key, None) {
                launch
                    .lease
                    .into_iter()
                    .for_each(|until| self.lease(key, until));
                starling_spawn::spawn(worker.begin(launch));
            }
        }
    }

    /// Sends the image's stop signal first, SIGTERM by default.
    fn stop(&self, task: TaskId, epoch: Epoch, outcome: Outcome) {
        self.shared.stop((task, epoch), outcome);
    }

    fn acknowledge(&self, tasks: Vec<(TaskId, Epoch)>) {
        for key in tasks {
            let exited = self
                .shared
                .tracked
                .lock()
                .get(&key)
                .is_some_and(|entry| entry.ended.is_some());
            if exited {
                self.end_lease(key);
                let entry = self.shared.tracked.lock().remove(&key);
                let shared = Arc::clone(&self.shared);
                // If the removal fails, the orphan sweep retries it.
                starling_spawn::spawn(async move {
                    shared.remove(key).await;
                    if entry.is_some_and(|entry| !entry.networks.is_empty()) {
                        shared.sweep_networks().await;
                    }
                });
            }
        }
    }

    /// Also removes all remaining containers, since no daemon will adopt them.
    fn shutdown(&self, deadline: Duration) -> BoxFuture<'_, ()> {
        for entry in self.shared.tracked.lock().values() {
            entry.stop(Outcome::Evicted);
        }
        Box::pin(async move {
            let _ = timeout(deadline, self.shared.all_ended()).await;
            let _ = timeout(REMOVE_TIMEOUT, self.shared.remove_all()).await;
            // A container that may have survived stays behind the firewall.
            let running = self.running();
            self.shared
                .isolated
                .release(|key, is_process| !is_process && !running.contains(key));
            self.end_leases_except(&running);
            self.shared.tracked.lock().clear();
            let _ = timeout(REMOVE_TIMEOUT, self.shared.sweep_networks()).await;
        })
    }
}

impl TrackedContainer {
    fn stop(&self, outcome: Outcome) {
        self.stop.send_if_modified(|stop| {
            let news =
                stop.is_none() || (outcome == Outcome::Stopped && *stop != Some(outcome.clone()));
            if news {
                *stop = Some(outcome);
            }
            news
        });
    }
}

impl Shared {
    fn origin(&self) -> Origin<'_> {
        Origin {
            node: &self.node,
            home: &self.home,
            boot: &self.boot,
        }
    }

    /// Waits up to `max_wait` for a connection to the runtime.
    async fn await_client(&self, max_wait: Duration) -> Option<Arc<RuntimeClient>> {
        let mut client = self.client.subscribe();
        let there = timeout(max_wait, client.wait_for(Option::is_some)).await;
        there.ok()?.ok()?.clone()
    }

    /// Publishes a connected runtime whose containers have been listed. Containers that were reported as lost are
    /// looked up before the node accepts new tasks, so that a task that is still running is not started here twice.
    async fn publish_client(&self, client: Arc<RuntimeClient>) {
        self.has_connected.store(true, Ordering::Relaxed);
        *self.last_socket.lock() = Some(client.path.clone());
        self.client.send_replace(Some(client));
        self.check_disk();
        let _ = timeout(LOOKUP_TIMEOUT, self.all_looked_up()).await;
    }

    fn note_problem(&self, mut problem: Option<String>) {
        if let Some(text) = &mut problem {
            text.truncate(text.floor_char_boundary(MAX_PROBLEM));
        }
        let mut noted = self.problem.lock();
        if let Some(problem) = problem.as_ref().filter(|_| *noted != problem) {
            tracing::warn!(%problem, "cannot connect to the container runtime; retrying");
        }
        *noted = problem;
    }

    async fn trim_images(&self, client: &RuntimeClient) {
        self.image_cache.trim(client, &self.own_tags).await;
    }

    /// The container runtime, if it can accept more containers.
    fn facts(&self) -> Option<ContainerRuntime> {
        let client = self.client.borrow();
        let client = client
            .as_ref()
            .filter(|_| !self.full.load(Ordering::Relaxed));
        client.map(|client| client.facts.clone())
    }

    /// Checks the runtime's free disk space. With a full disk every start would fail at once, and the node would appear
    /// to have free capacity.
    fn check_disk(&self) {
        let Some(client) = self.client.borrow().clone() else {
            return;
        };
        let full = client
            .free_space()
            .is_some_and(|free_space| free_space < MIN_FREE_SPACE);
        match (self.full.swap(full, Ordering::Relaxed), full) {
            (false, true) => tracing::warn!(
                "the container runtime's disk is full; this node accepts no containers until space is freed"
            ),
            (true, false) => tracing::info!("the container runtime has free disk space again"),
            _ => {}
        }
    }

    /// Whether a refusal from the runtime is final. A runtime that is shutting down serves open connections but accepts
    /// no new ones. If containers are disabled, refusals are always final.
    async fn is_in_service(&self) -> bool {
        let client = self.client.borrow().clone();
        match client.map(|client| client.reconnect()) {
            Some(Ok(fresh)) => fresh.responds().await,
            Some(Err(_)) => false,
            None => self.sockets == Sockets::Off,
        }
    }

    /// The reason why no runtime is available.
    fn unavailable_reason(&self) -> String {
        self.unavailable().to_string()
    }

    /// The error for a request while no runtime is connected.
    fn unavailable(&self) -> RuntimeError {
        match &self.sockets {
            Sockets::Off => RuntimeError::Disabled,
            sockets => RuntimeError::Unavailable {
                sockets: sockets.describe(),
            },
        }
    }

    async fn all_ended(&self) {
        self.when_all(|_, entry| entry.ended.is_some()).await;
    }

    /// Waits until every container reported as lost has been looked up in the reconnected runtime.
    async fn all_looked_up(&self) {
        self.when_all(|_, entry| entry.ended.is_some() || !entry.given_up)
            .await;
    }

    /// Fills in the outcomes of exited containers, waiting briefly for them. A container that exited while no daemon
    /// ran must not be mistaken for a running task instance.
    async fn add_ends(&self, allocations: &mut [Allocation], exited: &SortedSet<Key>) {
        let found = self.when_all(|key, entry| entry.ended.is_some() || !exited.contains(key));
        // The remaining outcomes are reported as events.
        let _ = timeout(EXIT_STATUS_TIMEOUT, found).await;
        let tracked = self.tracked.lock();
        for allocation in allocations {
            let entry = tracked.get(&(allocation.task, allocation.epoch));
            allocation.ended = entry.and_then(|entry| entry.ended.clone());
        }
    }

    async fn when_all(&self, holds: impl Fn(&Key, &TrackedContainer) -> bool) {
        loop {
            let progress = self.progress.notified();
            if self
                .tracked
                .lock()
                .iter()
                .all(|(key, entry)| holds(key, entry))
            {
                return;
            }
            progress.await;
        }
    }

    async fn report_start(&self, (task, epoch): Key) {
        self.slots.note_running(task, true);
        // If the daemon is shutting down, the next one adopts the container.
        let _ = self
            .events
            .send(ExecEvent::Started {
                task,
                epoch,
                pid: 0,
            })
            .await;
    }

    fn stop(&self, key: Key, outcome: Outcome) {
        if let Some(entry) = self.tracked.lock().get(&key) {
            entry.stop(outcome);
        }
    }

    fn is_given_up(&self, key: Key) -> bool {
        self.tracked
            .lock()
            .get(&key)
            .is_some_and(|entry| entry.given_up)
    }

    fn set_given_up(&self, key: Key, given_up: bool) {
        if let Some(entry) = self.tracked.lock().get_mut(&key) {
            entry.given_up = given_up;
        }
        self.progress.notify_waiters();
    }

    /// Removes unused networks.
    async fn sweep_networks(&self) {
        let client = self.client.borrow().clone();
        if let Some(client) = client {
            networks::sweep(self, &client).await;
        }
    }

    /// Emits a warning, once per distinct text.
    async fn warn_once(&self, text: String) {
        if self.warned.lock().insert(text.clone()) {
            // Sending fails only if the daemon is shutting down.
            let _ = self.events.send(ExecEvent::Warning(text)).await;
        }
    }
}

/// The canonical path of a directory, as text.
fn home(dir: &Path) -> String {
    let whole = dir.canonicalize();
    let whole = whole.as_deref().unwrap_or(dir);
    whole.to_string_lossy().into_owned()
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeMap;

    use starling_wire::{Container, JobId};

    use super::*;

    /// A container launch with all optional settings omitted.
    pub(crate) fn launch() -> Launch {
        Launch {
            task: TaskId {
                job: JobId(7),
                index: 3,
            },
            epoch: 11,
            command: Vec::new(),
            env: BTreeMap::new(),
            dir: None,
            user: None,
            cpu_limit: None,
            memory_limit: None,
            pids_limit: None,
            isolation: Default::default(),
            grace_ms: 0,
            lease: None,
            fence: false,
            progress: false,
            attached: false,
            container: Some(Box::new(Container {
                image: "app".into(),
                ..Container::default()
            })),
            steps: Vec::new(),
            machine: None,
            note: Vec::new(),
        }
    }

    /// With containers disabled, a start fails once with a reason, and is forgotten when the failure is acknowledged.
    #[tokio::test]
    async fn nothing_starts_where_containers_are_off() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let config = ContainersConfig {
            node: "node".into(),
            sockets: Sockets::Off,
            image_cache: 0,
            docker_config: None,
        };
        let logs = ExecConfig::new(dir.path(), "/bin/false");
        let opened = Containers::open(config, &logs).await;
        let (containers, allocations, mut events) = opened.expect("it opens");
        assert!(allocations.is_empty() && containers.engine().is_none());
        let launch = launch();
        let key = (launch.task, launch.epoch);
        containers.start(vec![launch.clone(), launch.clone()]);
        let ended = events.recv().await;
        let Some(ExecEvent::Ended {
            task,
            outcome: Outcome::NotStarted(reason),
            ..
        }) = ended
        else {
            panic!("{ended:?}");
        };
        assert_eq!(task, launch.task);
        assert!(reason.contains("containers are disabled"), "{reason}");
        assert!(containers.knows(key));
        containers.acknowledge(vec![key]);
        assert!(!containers.knows(key));
        containers.shutdown(Duration::from_secs(1)).await;
        assert!(events.try_recv().is_err());
    }
}
