//! A benchmark cluster in a temporary directory.

use std::fs::Permissions;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use starling_api::{
    Client, ClientError, Event, EventKind, EventQuery, JobRequest, JobSummary, Streamed,
};
use starling_fleet::fleet::{Fleet, Member};
use tempfile::TempDir;

use super::BenchError;
use super::procs::{Usage, usage_of};

/// Maximum time for any single wait.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the given daemon executable, or the one next to this program. Under cargo, the latter is built first so that
/// it is neither missing nor stale.
pub(crate) fn find_exe(given: Option<PathBuf>) -> Result<PathBuf, BenchError> {
    let this = std::env::current_exe().map_err(BenchError::io("cannot locate this executable"))?;
    let exe = match given {
        Some(exe) => exe,
        None => {
            if let Some(dir) = std::env::var_os("CARGO_MANIFEST_DIR") {
                build(Path::new(&dir))?;
            }
            this.with_file_name("starling")
        }
    };
    if exe.is_file() {
        Ok(exe)
    } else {
        Err(BenchError::NoExe(exe))
    }
}

fn build(dir: &Path) -> Result<(), BenchError> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let built = Command::new(cargo)
        .current_dir(dir)
        .args(["build", "--release", "--package", "starling", "--bins"])
        .status()
        .map_err(BenchError::io("cannot build the daemon"))?;
    if built.success() {
        Ok(())
    } else {
        Err(BenchError::NoExe("starling".into()))
    }
}

/// A running cluster. Dropping it kills its processes and removes its files.
pub(crate) struct World {
    // Declared before `dir`: the processes must exit before their directory is removed.
    pub(crate) fleet: Fleet,
    dir: TempDir,
}

impl World {
    /// Starts `nodes` daemons.
    pub(crate) async fn start(exe: &Path, nodes: usize) -> Result<Self, BenchError> {
        Self::with_flags(exe, nodes, &[]).await
    }

    /// Starts `nodes` daemons, passing `flags` to each.
    pub(crate) async fn with_flags(
        exe: &Path,
        nodes: usize,
        flags: &[&str],
    ) -> Result<Self, BenchError> {
        eprintln!("  {nodes} daemon(s)");
        let dir = tempfile::Builder::new()
            .prefix("starling-bench-")
            // Tasks may run as another user.
            .permissions(Permissions::from_mode(0o711))
            .tempdir()
            .map_err(BenchError::io("cannot create a temporary directory"))?;
        let fleet = Fleet::start(exe, dir.path(), nodes, flags).await?;
        Ok(Self { fleet, dir })
    }

    /// Shuts the cluster down gracefully.
    pub(crate) async fn stop(self) {
        self.fleet.stop().await;
        // Remove the directory only after the daemons have stopped writing to it.
        drop(self.dir);
    }

    /// The cluster's directory.
    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// A client of one daemon, which keeps its connection.
    pub(crate) fn client(&self, at: usize) -> &Client {
        &self.fleet.members[at].client
    }

    /// The daemons, runners and proxies.
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.members().iter().flat_map(pids_of).collect()
    }

    /// The resource use of [`World::pids`].
    pub(crate) fn usage(&self) -> Usage {
        let mut total = Usage::default();
        self.pids()
            .into_iter()
            .filter_map(usage_of)
            .for_each(|it| total += it);
        total
    }

    /// All daemons.
    pub(crate) fn members(&self) -> &[Member] {
        &self.fleet.members
    }
}

/// The daemon, the runner, its spawners and the proxies of a node.
pub(crate) fn pids_of(member: &Member) -> Vec<u32> {
    member
        .pid()
        .into_iter()
        .chain(member.runner().into_iter().flat_map(with_spawners))
        .chain(member.proxies())
        .collect()
}

/// The parents of a node's tasks.
pub(crate) fn with_spawners(runner: u32) -> impl Iterator<Item = u32> {
    std::iter::once(runner).chain(super::procs::spawners(runner))
}

/// A subscription to one daemon's new events.
pub(crate) struct EventStream(Streamed<Event>);

impl EventStream {
    /// Subscribes. No later event is missed.
    pub(crate) async fn of(client: &Client, kinds: &[EventKind]) -> Result<Self, ClientError> {
        let query = EventQuery {
            follow: true,
            job: None,
            kinds: kinds.to_vec(),
            new_only: true,
        };
        Ok(Self(client.events(&query).await?))
    }

    /// The next event.
    pub(crate) async fn next(&mut self) -> Result<Event, BenchError> {
        let next = tokio::time::timeout(WAIT_TIMEOUT, self.0.next()).await;
        let next =
            next.map_err(|_| BenchError::Wrong("timed out waiting for an event".to_owned()))?;
        let ended = || BenchError::Wrong("the event stream closed".to_owned());
        Ok(next.ok_or_else(ended)??)
    }

    /// Waits until a job is finished.
    pub(crate) async fn finished(&mut self, job: &str) -> Result<(), BenchError> {
        loop {
            let event = self.next().await?;
            if event.kind == EventKind::JobFinished && event.job.as_deref() == Some(job) {
                return Ok(());
            }
        }
    }
}

/// A job of `count` tasks that run `command`.
pub(crate) fn job(count: u32, command: impl IntoIterator<Item = impl Into<String>>) -> JobRequest {
    JobRequest {
        count,
        ..JobRequest::new(command)
    }
}

/// Returns the summary of a finished job, or an error unless every task succeeded.
pub(crate) async fn ensure_succeeded(client: &Client, job: &str) -> Result<JobSummary, BenchError> {
    let summary = client.job_summary(job).await?;
    if summary.succeeded == summary.count {
        return Ok(summary);
    }
    Err(BenchError::Wrong(format!(
        "not all tasks of job {job} succeeded: {summary:?}"
    )))
}

/// Searches `PATH` for a program.
pub(crate) fn find_program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).find_map(|dir| Some(dir.join(name)).filter(|file| file.is_file()))
}

/// A loopback address whose port is free.
pub(crate) fn free_address() -> Result<SocketAddr, BenchError> {
    let free = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|it| it.local_addr());
    free.map_err(BenchError::io("cannot find a free port"))
}

/// Repeats an attempt until it succeeds. After [`WAIT_TIMEOUT`], returns its last error.
pub(crate) async fn retry<T>(attempt: impl AsyncFn() -> io::Result<T>) -> io::Result<T> {
    let deadline = tokio::time::Instant::now() + WAIT_TIMEOUT;
    loop {
        match tokio::time::timeout_at(deadline, attempt()).await? {
            Err(_) if tokio::time::Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            result => return result,
        }
    }
}
