//! Maps the ports of floating addresses to the dynamic ports of tasks.
//!
//! No socket can be bound to such a port: the node lacks the address when its task starts, and the ingress or
//! systemd-resolved may listen at the same number. So firewall rules change the port number in each packet, outside
//! connection tracking. The container runtime then treats the packet like any other for a published port, which a second
//! address translation would prevent.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fs, io};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use starling_replace::{Durability, replace};
use starling_runner::paths;
use starling_runner::runner::{Key, tag};
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::Transport;
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::firewall::Table;
use crate::ports::AssignError;
use crate::projects::IsolationError;

/// The directory of the files, inside the executors' directory.
const DIR: &str = "floating";
/// Interval between checks of the table.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The TCP segment size that fits every IPv6 path.
const IPV6_SEGMENT: u16 = 1_220;

/// The reason why a task does not get the ports of its floating addresses.
#[derive(Debug, thiserror::Error)]
pub enum FloatingPortError {
    #[error("{0}")]
    Dynamic(#[from] AssignError),
    #[error("`nft` is not installed; install nftables on this node")]
    NotInstalled,
    #[error("{0}")]
    Rules(IsolationError),
    #[error("cannot save them: {0}; check the data directory's disk")]
    Save(#[from] io::Error),
}

/// A port of a floating address, and the node's port that serves it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Mapping {
    pub(crate) from: SocketAddr,
    pub(crate) transport: Transport,
    pub(crate) to: u16,
}

/// The mappings of this node's tasks. Each task has a file, so that a later daemon derives the same rules.
#[derive(Debug)]
pub(crate) struct FloatingPorts {
    dir: PathBuf,
    tasks: Mutex<SortedMap<Key, Vec<Mapping>>>,
    table: tokio::sync::Mutex<Table>,
    /// Resumes the checks, which pause while no task has a mapping.
    wake: mpsc::Sender<()>,
}

impl FloatingPorts {
    /// Reads the mappings of the `running` tasks, and keeps the rules in force until the result is dropped.
    pub(crate) fn open(dir: &Path, running: &SortedSet<Key>) -> Arc<Self> {
        let name = format!("starling_addresses_{}", tag(dir));
        let dir = dir.join(DIR);
        let (wake, woken) = mpsc::channel(1);
        let ports = Arc::new(Self {
            table: Table::new(name, dir.join("table")).into(),
            tasks: Mutex::default(),
            dir,
            wake,
        });
        for key in paths::keys(&ports.dir) {
            let bytes = fs::read(ports.path(key)).unwrap_or_default();
            let stored = serde_json::from_slice(&bytes).unwrap_or_default();
            ports.tasks.lock().insert(key, stored);
            if !running.contains(&key) {
                ports.release(key);
            }
        }
        starling_spawn::spawn(maintain(Arc::downgrade(&ports), woken));
        ports
    }

    /// Returns when the rules are in force.
    pub(crate) async fn add(
        &self,
        key: Key,
        mappings: Vec<Mapping>,
    ) -> Result<(), FloatingPortError> {
        // The engine reserves each port, so a task that still has one has exited, and its exit is not yet acknowledged.
        let is_wanted = |old: &Mapping| {
            let mut wanted = mappings.iter();
            wanted.any(|new| (new.from, new.transport) == (old.from, old.transport))
        };
        let earlier: Vec<Key> = {
            let tasks = self.tasks.lock();
            let earlier = tasks.iter().filter(|(_, old)| old.iter().any(is_wanted));
            earlier.map(|(key, _)| *key).collect()
        };
        earlier.into_iter().for_each(|key| self.release(key));

        // Tasks do not survive a power failure, so the file need not be synchronized.
        let bytes = serde_json::to_vec(&mappings).map_err(io::Error::from)?;
        fs::create_dir_all(&self.dir)?;
        replace(&self.path(key), &bytes, Durability::Cached)?;
        self.tasks.lock().insert(key, mappings);
        // A full channel already holds a request.
        let _ = self.wake.try_send(());
        self.apply().await.map_err(|error| match error {
            IsolationError::NotInstalled(_) => FloatingPortError::NotInstalled,
            error => FloatingPortError::Rules(error),
        })
    }

    /// Forgets a task that has exited or never started. The next check removes its rules.
    pub(crate) fn release(&self, key: Key) {
        if self.tasks.lock().remove(&key).is_some() {
            // The next daemon removes a remaining file.
            let _ = fs::remove_file(self.path(key));
        }
    }

    /// Removes the rules of the tasks that have exited, before the daemon exits.
    pub(crate) async fn clean_up(&self, runs: impl Fn(&Key) -> bool) {
        let keys: Vec<Key> = self.tasks.lock().keys().copied().collect();
        for key in keys.into_iter().filter(|key| !runs(key)) {
            self.release(key);
        }
        if let Err(error) = self.apply().await {
            tracing::warn!(%error, "cannot remove the firewall rules of floating addresses");
        }
    }

    async fn apply(&self) -> Result<(), IsolationError> {
        let mut table = self.table.lock().await;
        let mappings: Vec<Mapping> = self.tasks.lock().values().flatten().copied().collect();
        table.apply(chains(&mappings)).await
    }

    fn path(&self, (task, epoch): Key) -> PathBuf {
        self.dir.join(format!("{task}-{epoch}"))
    }
}

async fn maintain(ports: Weak<FloatingPorts>, mut woken: mpsc::Receiver<()>) {
    let mut logged = None;
    while let Some(ports) = ports.upgrade() {
        let was_empty = ports.tasks.lock().is_empty();
        let problem = ports.apply().await.err().map(|error| error.to_string());
        if let Some(error) = problem.as_ref().filter(|_| problem != logged) {
            tracing::error!(error, "cannot update the ports of floating addresses");
        }
        logged = problem;
        drop(ports);
        if was_empty && logged.is_none() {
            woken.recv().await;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Requests are changed before connection tracking sees them, and replies after it has restored their source.
fn chains(mappings: &[Mapping]) -> String {
    if mappings.is_empty() {
        return String::new();
    }
    let (mut requests, mut replies) = (String::new(), String::new());
    for mapping in mappings {
        let Mapping {
            from,
            transport,
            to,
        } = mapping;
        let (address, port) = (from.ip(), from.port());
        let family = if address.is_ipv4() { "ip" } else { "ip6" };
        // While another node holds the address, the clients on this one must reach that node.
        let request =
            format!("{family} daddr {address} {transport} dport {port} fib daddr type local");
        let reply = format!("{family} saddr {address} {transport} sport {to}");
        // The kernel cannot relate a router's "packet too big" to the connection, so no reply may cause one.
        match address {
            IpAddr::V4(_) => replies += &format!("{reply} ip frag-off 0x4000 ip frag-off set 0\n"),
            IpAddr::V6(_) => {
                let size = "tcp option maxseg size";
                requests +=
                    &format!("{request} {size} > {IPV6_SEGMENT} {size} set {IPV6_SEGMENT}\n");
            }
        }
        requests += &format!("{request} {transport} dport set {to} accept\n");
        replies += &format!("{reply} {transport} sport set {port} accept\n");
    }
    let hooks = [
        ("prerouting", "raw", &requests),
        ("output", "raw", &requests),
        ("postrouting", "200", &replies),
        ("input", "200", &replies),
    ];
    let chains = hooks.map(|(hook, priority, rules)| {
        format!("chain {hook} {{\ntype filter hook {hook} priority {priority};\n{rules}}}\n")
    });
    chains.concat()
}
