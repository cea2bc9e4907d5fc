//! The tasks of isolated projects on this node, and the firewall and limits that follow from them. Each task has a file
//! from before its start until its exit is acknowledged, so that a later daemon derives the same rules.

mod ownership;
pub(crate) mod programs;
mod rules;
mod slice;
mod support;

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use std::{fs, io};

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use starling_replace::{Durability, replace};
use starling_runner::cgroup::{self, MissingController};
use starling_runner::launch::Launch;
use starling_runner::listening;
use starling_runner::paths;
use starling_runner::project::{Project, ProjectLimits};
use starling_runner::runner::Key;
use starling_runner::task_pids::TaskPids;
use starling_sorted::SortedMap;
use starling_wire::{Port, Transport};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use crate::firewall::Table;
use rules::Access;
pub(crate) use slice::Slice;
pub use support::IsolationSupport;

/// The directory of the files, inside the executors' directory.
const DIR: &str = "isolated";
/// The file in it that exists while the table may exist.
const TABLE_MARK: &str = "table";
/// Interval between checks of the table, while there are isolated tasks.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a released task is remembered.
const RELEASED_TIMEOUT: Duration = Duration::from_secs(30);
/// The kernel's default ephemeral range. The sockets of UDP clients would change the rules all the time.
const CLIENT_PORTS: Range<u16> = 32_768..61_000;
/// Maximum number of UDP sockets of a project that get rules.
const MAX_UDP_SOCKETS: usize = 256;

/// The reason why a task cannot be isolated.
#[derive(Debug, thiserror::Error)]
pub enum IsolationError {
    #[error("the daemon does not run as root")]
    NotRoot,
    #[error("`{0}` is not installed; install it and restart the daemon")]
    NotInstalled(&'static str),
    #[error("`{program}` failed: {cause}")]
    Program {
        program: &'static str,
        cause: String,
    },
    #[error(
        "cannot set up a namespace: {0}; the daemon needs Linux 5.8 and the capability SYS_ADMIN"
    )]
    Namespace(io::Error),
    #[error("the daemon's user namespace lacks the user IDs of projects")]
    UsersNotMapped,
    #[error(transparent)]
    Controller(#[from] MissingController),
    #[error("cannot set the project's limits: {0}; it may already use more memory than its quota")]
    Limits(io::Error),
    #[error(
        "the runner is from an earlier version; to replace it, drain the node and stop the daemon for 15 seconds"
    )]
    OldRunner,
    #[error(
        "the container runtime is not Docker as root, with memory and process limits, in the daemon's network namespace"
    )]
    Runtime,
    #[error("{0}")]
    Port(String),
    #[error("cannot give `{}` to the project's user: {cause}", path.display())]
    Volume { path: PathBuf, cause: io::Error },
    #[error("cannot save the task's settings: {0}; check the data directory's disk")]
    Save(io::Error),
    #[error("the task's firewall rules were not set up")]
    Unprepared,
}

/// The saved form of an isolated task.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Task {
    user: u32,
    is_process: bool,
    services: Vec<SocketAddrV4>,
    published: Vec<Port>,
    /// Whether a container has got its published ports. Until then, they may belong to other programs of the node.
    has_ports: bool,
    bridges: BTreeSet<String>,
    slice: Option<Slice>,
}

#[derive(Debug, Default)]
struct State {
    tasks: SortedMap<Key, Task>,
    /// The tasks that were released recently. A check that is under way must still find them isolated.
    released: SortedMap<Key, (Task, Instant)>,
    /// The limits of each project, by its user.
    limits: SortedMap<u32, ProjectLimits>,
}

impl State {
    fn is_empty(&self) -> bool {
        self.tasks.is_empty() && self.released.is_empty()
    }

    fn find(&self, key: Key) -> Option<&Task> {
        self.tasks
            .get(&key)
            .or_else(|| Some(&self.released.get(&key)?.0))
    }
}

/// The settings that the kernel has received from this daemon.
#[derive(Debug)]
struct Applied {
    table: Table,
    /// When the state was read for the last successful check of the table.
    checked: Option<Instant>,
    /// The known slices. Those of an earlier daemon have no limits yet.
    slices: SortedMap<Slice, Option<ProjectLimits>>,
    processes: SortedMap<Key, ProjectLimits>,
}

/// The isolated tasks of this node.
#[derive(Debug)]
pub struct IsolatedTasks {
    dir: PathBuf,
    /// Distinguishes this daemon's table and slices from those of others on the machine.
    tag: String,
    api: OnceLock<SocketAddr>,
    state: Mutex<State>,
    applied: tokio::sync::Mutex<Applied>,
    /// Requests a check from the task that [`Self::maintain`] has started.
    wake: OnceLock<mpsc::Sender<()>>,
}

impl IsolatedTasks {
    /// Reads the tasks of an earlier daemon.
    pub(crate) fn open(dir: &Path) -> Self {
        let (tag, dir) = (starling_runner::runner::tag(dir), dir.join(DIR));
        let read = |key: Key| {
            let bytes = fs::read(path(&dir, key)).unwrap_or_default();
            (key, serde_json::from_slice(&bytes).unwrap_or_default())
        };
        let tasks: SortedMap<Key, Task> = paths::keys(&dir).into_iter().map(read).collect();
        let slices = tasks
            .values()
            .filter_map(|task| Some((task.slice.clone()?, None)));
        Self {
            applied: Applied {
                table: Table::new(format!("starling_{tag}"), dir.join(TABLE_MARK)),
                checked: None,
                slices: slices.collect(),
                processes: SortedMap::new(),
            }
            .into(),
            state: State {
                tasks,
                ..State::default()
            }
            .into(),
            dir,
            tag,
            api: OnceLock::new(),
            wake: OnceLock::new(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Keeps the table and the limits in force from now on. Tasks may reach the API at this address.
    pub(crate) fn maintain(self: &Arc<Self>, api: Option<SocketAddr>, pids: TaskPids) {
        let (wake, woken) = mpsc::channel(1);
        if self.wake.set(wake).is_ok() {
            api.map(|api| self.api.set(api));
            starling_spawn::spawn(maintain(Arc::downgrade(self), pids, woken));
        }
    }

    fn request_check(&self) {
        // A full channel already holds a request.
        self.wake.get().map(|wake| wake.try_send(()));
    }

    /// The user of a task's project, if the task is isolated.
    pub fn project_user(&self, key: Key) -> Option<u32> {
        self.state().find(key).map(|task| task.user)
    }

    /// The user of an isolated process or virtual machine.
    pub fn process_user(&self, key: Key) -> Option<u32> {
        let state = self.state();
        state.find(key).filter(|it| it.is_process).map(|it| it.user)
    }

    /// Whether the node has isolated processes, or has had some recently.
    pub fn has_processes(&self) -> bool {
        let state = self.state();
        let released = state.released.values().map(|(task, _)| task);
        state
            .tasks
            .values()
            .chain(released)
            .any(|task| task.is_process)
    }

    /// Whether a task is registered and has not been released.
    pub(crate) fn is_admitted(&self, key: Key) -> bool {
        self.state().tasks.contains_key(&key)
    }

    /// Changes the limits of the projects, by their users. They are computed only if there are tasks.
    pub fn set_limits(&self, limits: impl FnOnce() -> SortedMap<u32, ProjectLimits>) {
        let mut state = self.state();
        if !state.tasks.is_empty() {
            state.limits = limits();
        }
    }

    /// Registers a task. For a process, also prepares its volumes and its rules.
    pub(crate) async fn admit(
        &self,
        launch: &mut Launch,
        project: Project,
    ) -> Result<(), IsolationError> {
        let ports = launch.ports_mut().unwrap_or_default().to_vec();
        let task = Task {
            user: project.user,
            is_process: launch.container.is_none(),
            services: project.services,
            published: ports,
            ..Task::default()
        };
        self.state().limits.insert(project.user, project.limits);
        self.save((launch.task, launch.epoch), |_| Some(task))?;
        for path in project.volumes {
            let volume = path.clone();
            let given = blocking(move || ownership::take_over(&volume, project.user)).await;
            given.map_err(|cause| IsolationError::Volume { path, cause })?;
        }
        match launch.container {
            Some(_) => Ok(()),
            None => self.apply_rules().await,
        }
    }

    /// Applies the rules for a container's bridges, and prepares its parent group.
    pub(crate) async fn confine(
        &self,
        launch: &Launch,
        bridges: BTreeSet<String>,
        parent: Option<&str>,
        has_systemd: bool,
    ) -> Result<Slice, IsolationError> {
        let project = launch
            .isolation
            .project
            .as_deref()
            .ok_or(IsolationError::Unprepared)?;
        let slice = Slice::new(&self.tag, project.user, parent, has_systemd);
        self.save((launch.task, launch.epoch), |task| {
            let mut task = task?.clone();
            task.bridges.extend(bridges);
            task.slice = Some(slice.clone());
            Some(task)
        })?;
        self.apply_rules().await?;
        let mut applied = self.applied.lock().await;
        let limits = *self
            .state()
            .limits
            .get(&project.user)
            .unwrap_or(&project.limits);
        slice.limit(limits).await?;
        applied.slices.insert(slice.clone(), Some(limits));
        Ok(slice)
    }

    /// Opens the published ports of a container that has started to its own project. A failure is retried later.
    pub(crate) async fn open_ports(&self, key: Key) {
        let saved = self.save(key, |task| {
            let task = task.filter(|it| !it.published.is_empty())?;
            Some(Task {
                has_ports: true,
                ..task.clone()
            })
        });
        if saved.is_ok() {
            let _ = self.apply_rules().await;
        }
    }

    fn save(
        &self,
        key: Key,
        change: impl FnOnce(Option<&Task>) -> Option<Task>,
    ) -> Result<(), IsolationError> {
        let mut state = self.state();
        let task = change(state.tasks.get(&key)).ok_or(IsolationError::Unprepared)?;
        // Tasks do not survive a power failure, so the file need not be synchronized.
        let write = || {
            fs::create_dir_all(&self.dir)?;
            let bytes = serde_json::to_vec(&task)?;
            replace(&path(&self.dir, key), &bytes, Durability::Cached)
        };
        write().map_err(IsolationError::Save)?;
        state.tasks.insert(key, task);
        self.request_check();
        Ok(())
    }

    /// Forgets the tasks that have exited, or that never started, and returns them. The flag marks processes.
    pub(crate) fn release(&self, has_ended: impl Fn(&Key, bool) -> bool) -> Vec<Key> {
        let mut state = self.state();
        let ended = state
            .tasks
            .extract_if(.., |key, task| has_ended(key, task.is_process));
        let ended: Vec<(Key, Task)> = ended.collect();
        let keys = ended.iter().map(|(key, _)| *key).collect();
        for (key, task) in ended {
            // The next daemon removes a remaining file.
            let _ = fs::remove_file(path(&self.dir, key));
            state.released.insert(key, (task, Instant::now()));
            self.request_check();
        }
        keys
    }

    /// Removes the rules and the slices of the released tasks, before the daemon exits.
    pub(crate) async fn clean_up(&self) {
        if let Err(error) = self.check(&TaskPids::default()).await {
            tracing::warn!(%error, "cannot remove the firewall rules of isolated projects");
        }
    }

    /// The network use of each project.
    async fn access(&self) -> SortedMap<u32, Access> {
        let mut projects = SortedMap::<u32, Access>::new();
        // A damaged file has no user.
        for task in self.state().tasks.values().filter(|task| task.user != 0) {
            let access = projects.entry(task.user).or_default();
            access.has_processes |= task.is_process;
            access.bridges.extend(task.bridges.iter().cloned());
            access.private.extend(
                task.services
                    .iter()
                    .map(|it| (Transport::Tcp, (*it).into())),
            );
            for port in &task.published {
                if task.is_process {
                    access.public.insert((port.transport, port.host));
                } else if task.has_ports {
                    let address = port.address.unwrap_or(Ipv4Addr::UNSPECIFIED);
                    access
                        .published
                        .insert((port.transport, (address, port.host).into()));
                }
            }
        }
        if projects.values().any(|access| access.has_processes) {
            // A datagram has no handshake that would reveal the receiver's user.
            let sockets = blocking(|| Ok(listening::udp_sockets()))
                .await
                .unwrap_or_default();
            for (user, access) in &mut projects {
                let is_published = |port| access.public.contains(&(Transport::Udp, port));
                let own = sockets.iter().filter(|(of, at)| {
                    of == user && !CLIENT_PORTS.contains(&at.port()) && !is_published(at.port())
                });
                let own: Vec<_> = own
                    .take(MAX_UDP_SOCKETS)
                    .map(|(_, at)| (Transport::Udp, *at))
                    .collect();
                access.private.extend(own);
            }
        }
        projects
    }

    /// Makes the table match the tasks. Concurrent calls share one check.
    async fn apply_rules(&self) -> Result<(), IsolationError> {
        let requested = Instant::now();
        let mut applied = self.applied.lock().await;
        if applied.checked > Some(requested) {
            return Ok(());
        }
        let (started, projects) = (Instant::now(), self.access().await);
        let chains = rules::chains(&projects, self.api.get().copied());
        applied.table.apply(chains).await?;
        applied.checked = Some(started);
        Ok(())
    }

    /// Restores the table, applies changed limits, and removes unused slices.
    async fn check(&self, pids: &TaskPids) -> Result<(), IsolationError> {
        let mut result = self.apply_rules().await;
        let mut applied = self.applied.lock().await;
        let (mut slices, mut processes) = (SortedMap::new(), SortedMap::new());
        {
            let mut state = self.state();
            state
                .released
                .retain(|_, (_, since)| since.elapsed() < RELEASED_TIMEOUT);
            for (key, task) in &state.tasks {
                let limits = state.limits.get(&task.user).copied();
                slices.extend(task.slice.clone().map(|slice| (slice, limits)));
                processes.extend(limits.zip(pids.of(*key)).map(|it| (*key, (task.user, it))));
            }
        }
        let unused = applied
            .slices
            .extract_if(.., |slice, _| !slices.contains_key(slice));
        for (slice, _) in unused.collect::<Vec<_>>() {
            slice.remove().await;
        }
        for (slice, present) in &mut applied.slices {
            if let Some(&Some(limits)) = slices.get(slice).filter(|it| *it != present) {
                let changed = slice.limit(limits).await;
                *present = changed.is_ok().then_some(limits);
                result = result.and(changed);
            }
        }
        applied
            .processes
            .retain(|key, _| processes.contains_key(key));
        for (key, (user, (limits, pid))) in processes {
            if applied.processes.get(&key) != Some(&limits) {
                let changed = blocking(move || cgroup::limit_project_of(pid, user, limits)).await;
                applied
                    .processes
                    .extend(changed.is_ok().then_some((key, limits)));
                let changed = changed.map_err(IsolationError::Limits);
                result = result.and(changed);
            }
        }
        result
    }
}

/// Runs checks until the executors are dropped.
async fn maintain(tasks: Weak<IsolatedTasks>, pids: TaskPids, mut woken: mpsc::Receiver<()>) {
    let mut logged = None;
    while let Some(tasks) = tasks.upgrade() {
        let problem = tasks
            .check(&pids)
            .await
            .err()
            .map(|error| error.to_string());
        if let Some(error) = problem.as_ref().filter(|_| problem != logged) {
            tracing::error!(error, "cannot update the isolation of running tasks");
        }
        let is_idle = problem.is_none() && tasks.state().is_empty();
        logged = problem;
        drop(tasks);
        if is_idle {
            woken.recv().await;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

fn path(dir: &Path, (task, epoch): Key) -> PathBuf {
    dir.join(format!("{task}-{epoch}"))
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    starling_spawn::spawn_blocking(work).await?
}
