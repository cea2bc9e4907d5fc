//! Runs several real daemons on this machine, each with its own data directory, for the demo, the end-to-end tests and
//! the benchmark. They join by token over loopback, can be killed with or without their tasks, and leave no processes
//! behind.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use starling_api::{Client, ClientError, NodeState, SOCKET_FILE};

/// Maximum time for a started daemon to respond.
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum time for the daemons to form a cluster.
const FORM_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time for a daemon to shut down. It takes 15 s if its connections drain, a task uses the default grace period
/// and no owner is left to acknowledge the exit. Only then does it remove its containers.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time for a runner to react to SIGSTOP or SIGKILL.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(1);
/// Poll interval for conditions that cannot be awaited.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// An error of a fleet's daemons.
#[derive(Debug, thiserror::Error)]
pub enum FleetError {
    /// An operation on a file, directory or process failed.
    #[error("{doing}")]
    Io {
        /// The operation that failed.
        doing: String,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// A daemon exited or timed out. The error includes the end of its log.
    #[error("{name} {problem}; the end of its log:\n{log}")]
    Daemon {
        /// The daemon's name.
        name: String,
        /// The failure.
        problem: String,
        /// The end of its log.
        log: String,
    },
    /// A daemon's API returned an error.
    #[error("the API request to {name} failed")]
    Api {
        /// The daemon's name.
        name: String,
        /// The cause.
        #[source]
        source: Box<ClientError>,
    },
}

fn io_error(doing: impl Into<String>) -> impl FnOnce(io::Error) -> FleetError {
    let doing = doing.into();
    move |source| FleetError::Io { doing, source }
}

/// One daemon.
#[derive(Debug)]
pub struct Member {
    /// Its name.
    pub name: String,
    /// Its data directory.
    pub dir: PathBuf,
    /// A client of its API.
    pub client: Client,
    /// Flags for its next `starling up`, in addition to those of the fleet.
    pub flags: Vec<String>,
    join: Option<String>,
    child: Option<Child>,
}

/// Daemons that form one cluster. Dropping it kills any that are still running.
#[derive(Debug)]
pub struct Fleet {
    exe: PathBuf,
    root: PathBuf,
    flags: Vec<String>,
    env: BTreeMap<String, String>,
    /// The daemons, in the order in which they were started.
    pub members: Vec<Member>,
}

impl Fleet {
    /// Starts `count` daemons of the program `exe` below `root`, which must exist, and waits until
    /// each sees all. `flags` go to each `starling up`.
    pub async fn start(
        exe: &Path,
        root: &Path,
        count: usize,
        flags: &[&str],
    ) -> Result<Self, FleetError> {
        let flags = flags.iter().map(ToString::to_string).collect();
        let mut fleet = Self {
            exe: exe.to_owned(),
            root: root.to_owned(),
            flags,
            env: BTreeMap::new(),
            members: Vec::new(),
        };
        for _ in 0..count {
            fleet.add().await?;
        }
        fleet.formed(count).await?;
        Ok(fleet)
    }

    /// Sets the flags that go to each `starling up` from here on.
    pub fn set_flags(&mut self, flags: &[&str]) {
        self.flags = flags.iter().map(ToString::to_string).collect();
    }

    /// Sets an environment variable of the daemons that are started from here on.
    pub fn set_env(&mut self, name: &str, value: &str) {
        self.env.insert(name.to_owned(), value.to_owned());
    }

    /// Sets the program of the daemons that are started from here on.
    pub fn set_program(&mut self, exe: &Path) {
        exe.clone_into(&mut self.exe);
    }

    /// Starts one more daemon, which joins by a token of the first.
    pub async fn add(&mut self) -> Result<usize, FleetError> {
        match self.members.first() {
            Some(first) => self.add_with_token(first.token().await?).await,
            None => self.add_member(None).await,
        }
    }

    /// Starts one more daemon, which joins with this token.
    pub async fn add_with_token(&mut self, token: String) -> Result<usize, FleetError> {
        self.add_member(Some(token)).await
    }

    async fn add_member(&mut self, join: Option<String>) -> Result<usize, FleetError> {
        let name = format!("node-{}", self.members.len());
        let dir = self.root.join(&name);
        let client = Client::unix(dir.join(SOCKET_FILE));
        self.members.push(Member {
            name,
            dir,
            client,
            flags: Vec::new(),
            join,
            child: None,
        });
        let at = self.members.len() - 1;
        self.boot(at).await?;
        Ok(at)
    }

    /// Starts or restarts a member's daemon, and waits until it responds.
    pub async fn boot(&mut self, at: usize) -> Result<(), FleetError> {
        let (exe, flags) = (self.exe.clone(), self.flags.clone());
        let member = &mut self.members[at];
        fs::create_dir_all(&member.dir)
            .map_err(io_error(format!("cannot create {}", member.dir.display())))?;
        let log = File::options()
            .create(true)
            .append(true)
            .open(member.dir.join("daemon.log"))
            .map_err(io_error("cannot create a daemon's log file"))?;
        let mut command = Command::new(exe);
        command
            .arg("up")
            .args(["--name", &member.name])
            .args(["--listen", "/ip4/127.0.0.1/tcp/0", "--no-mdns"])
            .args(flags)
            .args(&member.flags)
            .arg("--data-dir")
            .arg(&member.dir)
            .env_remove("STARLING_DATA_DIR")
            .env_remove("STARLING_API")
            // Under root, run tasks as root, so that they can use the caller's directories.
            .env("STARLING_TASK_USER", "root")
            .envs(&self.env)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        if let Some(token) = member.join.take() {
            command.args(["--join", &token]);
        }
        let child = command.spawn().map_err(io_error("cannot start a daemon"))?;
        member.child = Some(child);
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            if member.client.health().await.is_ok() {
                return Ok(());
            }
            let ended = member
                .child
                .as_mut()
                .and_then(|child| child.try_wait().ok().flatten());
            if let Some(status) = ended {
                return Err(member.failed(format!("exited during startup ({status})")));
            }
            if Instant::now() > deadline {
                return Err(member.failed("did not respond in time".to_owned()));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until each running daemon sees `count` alive.
    pub async fn formed(&self, count: usize) -> Result<(), FleetError> {
        let deadline = Instant::now() + FORM_TIMEOUT;
        for member in self.members.iter().filter(|member| member.child.is_some()) {
            loop {
                let alive = member.alive().await?;
                if alive == count {
                    break;
                }
                if Instant::now() > deadline {
                    return Err(member.failed(format!("sees {alive} of {count} nodes")));
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Kills a daemon with SIGKILL. Unless `spare_tasks` is set, also kills its proxy, runner and tasks, as a power failure
    /// would.
    pub fn kill(&mut self, at: usize, spare_tasks: bool) {
        self.members[at].kill(spare_tasks);
    }

    /// Like [`Self::kill`] for all daemons at once. All are paused before the first is killed.
    pub fn kill_all(&mut self, spare_tasks: bool) {
        for member in &self.members {
            member.signal(Signal::STOP);
        }
        for member in &mut self.members {
            member.kill(spare_tasks);
        }
    }

    /// Shuts a daemon down gracefully and returns its exit status.
    pub async fn leave(&mut self, at: usize) -> Result<ExitStatus, FleetError> {
        self.ended_by(at, Signal::TERM).await
    }

    /// Stops a daemon as for an upgrade, leaving its tasks running, and returns its exit status.
    pub async fn hang_up(&mut self, at: usize) -> Result<ExitStatus, FleetError> {
        self.ended_by(at, Signal::HUP).await
    }

    async fn ended_by(&mut self, at: usize, signal: Signal) -> Result<ExitStatus, FleetError> {
        let member = &mut self.members[at];
        member.signal(signal);
        member.ended(Instant::now() + SHUTDOWN_TIMEOUT).await
    }

    /// Shuts down all daemons gracefully, the last first, and kills those that time out.
    pub async fn stop(mut self) {
        for member in self.members.iter().rev() {
            member.signal(Signal::TERM);
        }
        let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
        for member in &mut self.members {
            // Dropping the fleet kills any remaining daemons, runners and tasks.
            let _ = member.ended(deadline).await;
        }
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        for member in &mut self.members {
            member.kill(false);
        }
    }
}

impl Member {
    /// A fresh token.
    pub async fn token(&self) -> Result<String, FleetError> {
        self.client
            .token()
            .await
            .map(|view| view.token)
            .map_err(|error| self.api(error))
    }

    /// Sends a signal to its daemon, if one was started and not killed.
    pub fn signal(&self, signal: Signal) {
        if let Some(pid) = self.pid() {
            send(pid, signal);
        }
    }

    /// Waits until its daemon has exited.
    async fn ended(&mut self, deadline: Instant) -> Result<ExitStatus, FleetError> {
        loop {
            let status = match &mut self.child {
                None => return Err(self.failed("is not running".to_owned())),
                Some(child) => child
                    .try_wait()
                    .map_err(io_error("cannot wait for a daemon"))?,
            };
            if let Some(status) = status {
                self.child = None;
                return Ok(status);
            }
            if Instant::now() > deadline {
                return Err(self.failed("did not shut down in time".to_owned()));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The process id of its daemon, if it was started and not killed.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Number of named nodes that it considers alive.
    pub async fn alive(&self) -> Result<usize, FleetError> {
        let nodes = self.client.nodes().await.map_err(|error| self.api(error))?;
        let there = |node: &&starling_api::NodeView| {
            node.state == NodeState::Alive && !node.name.is_empty()
        };
        Ok(nodes.items.iter().filter(there).count())
    }

    /// The PID of its runner, if one is running.
    pub fn runner(&self) -> Option<u32> {
        let tasks = self.dir.join("tasks");
        let tasks = tasks.to_string_lossy();
        processes().into_keys().find(|pid| {
            let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let args: Vec<_> = line.split(|byte| *byte == 0).collect();
            args.get(1) == Some(&b"runner".as_slice())
                && args.get(2).is_some_and(|dir| *dir == tasks.as_bytes())
        })
    }

    /// The PIDs of its proxies. There are several while one drains after an upgrade.
    pub fn proxies(&self) -> Vec<u32> {
        let dir = self
            .dir
            .canonicalize()
            .unwrap_or_else(|_| self.dir.clone())
            .join("proxy-");
        let is_proxy = |pid: &u32| {
            let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let args: Vec<_> = line.split(|byte| *byte == 0).collect();
            args.get(1) == Some(&b"proxy".as_slice())
                && args
                    .get(2)
                    .is_some_and(|it| it.starts_with(dir.as_os_str().as_encoded_bytes()))
        };
        processes().into_keys().filter(is_proxy).collect()
    }

    /// Kills its proxies with SIGKILL.
    pub fn kill_proxies(&self) {
        let proxies = self.proxies();
        proxies.iter().for_each(|pid| send(*pid, Signal::KILL));
        let deadline = Instant::now() + SIGNAL_TIMEOUT;
        while !proxies.iter().all(|pid| is_paused(*pid)) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// The log of its daemon so far.
    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.join("daemon.log")).unwrap_or_default()
    }

    /// An error about this daemon, with the end of its log.
    fn failed(&self, problem: String) -> FleetError {
        let log = self.log();
        let lines: Vec<_> = log.lines().rev().take(12).collect();
        let log = lines.into_iter().rev().collect::<Vec<_>>().join("\n");
        FleetError::Daemon {
            name: self.name.clone(),
            problem,
            log,
        }
    }

    fn api(&self, source: ClientError) -> FleetError {
        FleetError::Api {
            name: self.name.clone(),
            source: Box::new(source),
        }
    }

    fn kill(&mut self, spare_tasks: bool) {
        if let Some(mut child) = self.child.take() {
            // If the daemon has already exited, it only needs to be reaped.
            let _ = child.kill();
            let _ = child.wait();
        }
        if spare_tasks {
            return;
        }
        self.kill_proxies();
        let Some(runner) = self.runner() else { return };
        // Pause the runner, so that it starts no task between the scan and the kill.
        send(runner, Signal::STOP);
        let deadline = Instant::now() + SIGNAL_TIMEOUT;
        while !is_paused(runner) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(1));
        }
        // The tasks of other users are children of the runner's spawners.
        let mut below = children(&[runner]);
        below.iter().for_each(|pid| send(*pid, Signal::STOP));
        below.extend(children(&below));
        send(runner, Signal::KILL);
        for pid in below {
            send(pid, Signal::KILL);
            if let Some(pid) = Pid::from_raw(pid.cast_signed()) {
                // Each task leads a process group of its own.
                let _ = kill_process_group(pid, Signal::KILL);
            }
        }
        // It is not a child, so it cannot be awaited.
        let deadline = Instant::now() + SIGNAL_TIMEOUT;
        while self.runner().is_some() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(1));
        }
        // A real power failure would also remove the control groups.
        starling_runner::clear_groups(&self.dir.join("tasks"));
    }
}

fn send(pid: u32, signal: Signal) {
    if let Some(pid) = Pid::from_raw(pid.cast_signed()) {
        // The process may have exited already.
        let _ = kill_process(pid, signal);
    }
}

/// All processes of this machine, with their parents.
fn processes() -> BTreeMap<u32, u32> {
    let Ok(entries) = fs::read_dir("/proc") else {
        return BTreeMap::new();
    };
    entries
        .filter_map(|entry| {
            let pid: u32 = entry.ok()?.file_name().to_str()?.parse().ok()?;
            Some((pid, state_and_parent(pid)?.1))
        })
        .collect()
}

fn children(parents: &[u32]) -> Vec<u32> {
    let all = processes().into_iter();
    let found = all.filter(|(_, parent)| parents.contains(parent));
    found.map(|(pid, _)| pid).collect()
}

/// Whether a process is paused or gone.
fn is_paused(pid: u32) -> bool {
    state_and_parent(pid).is_none_or(|(state, _)| matches!(state, 'T' | 't' | 'Z' | 'X'))
}

fn state_and_parent(pid: u32) -> Option<(char, u32)> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name in parentheses may contain anything, so parse from its end.
    let mut after = stat.rsplit_once(") ")?.1.split(' ');
    Some((after.next()?.chars().next()?, after.next()?.parse().ok()?))
}
