//! The test harness: a cluster in a temporary directory, and helpers to drive it.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use starling_api::{
    Client, JobDetail, JobRequest, JobState, NodeState, NodeView, TaskState, TaskView,
};
use starling_fleet::fleet::{Fleet, Member};
use starling_fleet::network::TestNetwork;
use tokio::io::AsyncReadExt;
use tokio::net::TcpSocket;
use tokio::process::{Child, Command};

use crate::leftovers;
use crate::needs::{self, Part};

/// The program under test.
pub(crate) const EXE: &str = env!("CARGO_BIN_EXE_starling");
/// Default timeout for waits. It is generous because the machine may be busy.
pub(crate) const SOON: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A test cluster. Dropping it kills all its processes and, if the test failed, prints the daemons' logs.
pub(crate) struct World {
    // Dropped in this order.
    _logs: Logs,
    pub(crate) fleet: Fleet,
    root: tempfile::TempDir,
}

/// The exit code and output of a command.
#[derive(Debug)]
pub(crate) struct CommandResult {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
    pub(crate) bytes: Vec<u8>,
}

impl CommandResult {
    /// Asserts that the command succeeded, and returns its stdout.
    #[track_caller]
    pub(crate) fn ok(self) -> String {
        assert_eq!(self.code, 0, "{self:#?}");
        self.out
    }

    /// Asserts that the command exited with `code` and did not panic, and returns its stderr.
    #[track_caller]
    pub(crate) fn fails(self, code: i32) -> String {
        assert_eq!(self.code, code, "{self:#?}");
        assert!(!self.err.contains("panicked"), "{self:#?}");
        self.err
    }

    #[track_caller]
    pub(crate) fn json(self) -> serde_json::Value {
        serde_json::from_str(&self.ok()).unwrap()
    }
}

impl World {
    /// Starts a cluster of `count` daemons.
    pub(crate) async fn of(count: usize) -> Self {
        Self::with(count, &[]).await
    }

    /// As [`World::of`], with flags for each `starling up`.
    pub(crate) async fn with(count: usize, flags: &[&str]) -> Self {
        Self::start_lean(temp_dir(), Path::new(EXE), count, flags).await
    }

    /// As [`World::with`], with shorter fixed waits, for example `notify=2s`.
    pub(crate) async fn with_timeouts(count: usize, flags: &[&str], timeouts: &str) -> Self {
        let mut world = Self::with(0, flags).await;
        world.fleet.set_env("STARLING_TEST_TIMEOUTS", timeouts);
        for _ in 0..count {
            world.fleet.add().await.unwrap();
        }
        world.formed(count).await;
        world
    }

    /// Starts `count` daemons in network namespaces, which a test can partition.
    pub(crate) async fn on(wires: &TestNetwork, count: usize) -> Self {
        Self::on_with(wires, count, &[]).await
    }

    pub(crate) async fn on_with(wires: &TestNetwork, count: usize, flags: &[&str]) -> Self {
        let root = temp_dir();
        needs::need(Part::FastFailureDetection);
        let exe = wires.program(root.path(), Path::new(EXE)).unwrap();
        Self::start_lean(root, &exe, count, flags).await
    }

    /// Starts daemons with only the parts that the test [needs](needs::need).
    async fn start_lean(root: tempfile::TempDir, exe: &Path, count: usize, flags: &[&str]) -> Self {
        let configuration = needs::configuration(root.path());
        let flags = [&["--config", &configuration], flags].concat();
        Self::start(root, exe, count, &flags).await
    }

    /// Starts `count` daemons of the binary `exe` in the directory `root`.
    pub(crate) async fn start(
        root: tempfile::TempDir,
        exe: &Path,
        count: usize,
        flags: &[&str],
    ) -> Self {
        let logs = Logs(root.path().to_owned());
        let fleet = Fleet::start(exe, root.path(), count, flags).await;
        let fleet = fleet.unwrap_or_else(|error| panic!("{}", chain(&error)));
        Self {
            _logs: logs,
            fleet,
            root,
        }
    }

    pub(crate) fn root(&self) -> &Path {
        self.root.path()
    }

    pub(crate) fn member(&self, at: usize) -> &Member {
        &self.fleet.members[at]
    }

    pub(crate) fn client(&self, at: usize) -> Client {
        self.member(at).client.clone()
    }

    /// Restarts a member's daemon.
    pub(crate) async fn boot(&mut self, at: usize) {
        let booted = self.fleet.boot(at).await;
        booted.unwrap_or_else(|error| panic!("{}", chain(&error)));
    }

    /// Makes a member keep its listen addresses across restarts, as a real machine would. By default it gets a new port
    /// at each start.
    pub(crate) async fn keep_address(&mut self, at: usize) {
        let nodes = self.client(at).nodes().await.unwrap().items;
        let here = nodes.iter().find(|node| node.is_self).unwrap();
        here.addresses.iter().for_each(|addr| hold_port(addr));
        let flags = here
            .addresses
            .iter()
            .flat_map(|addr| ["--listen".to_owned(), addr.clone()]);
        self.fleet.members[at].flags = flags.collect();
    }

    /// Waits until a member that has just joined has saved its peers' addresses. It does so after 250 ms, so running a
    /// longer task on it is enough.
    pub(crate) async fn has_address_book(&self, at: usize) {
        let on = format!("name=node-{at}");
        let work = ["run", "--wait", "--constraint", &on, "--", "sleep", "1"];
        self.cli(at, &work).await.ok();
    }

    /// Flushes a member's placement notes to disk. They are written after a delay, or with the next acknowledged job.
    pub(crate) async fn noted(&self, at: usize) {
        self.client(at)
            .submit(&JobRequest::new(["true"]))
            .await
            .unwrap();
    }

    pub(crate) async fn formed(&self, count: usize) {
        self.fleet
            .formed(count)
            .await
            .unwrap_or_else(|error| panic!("{}", chain(&error)));
    }

    /// Runs a CLI command against a member and waits for it to exit.
    pub(crate) async fn cli(&self, at: usize, args: &[&str]) -> CommandResult {
        finish(self.spawn(at, args)).await
    }

    /// Starts a CLI command against a member.
    pub(crate) fn spawn(&self, at: usize, args: &[&str]) -> Child {
        start(starling(args).env("STARLING_DATA_DIR", &self.member(at).dir))
    }

    /// Submits a job with `starling run`, and returns its ID.
    pub(crate) async fn submit(&self, at: usize, args: &[&str]) -> String {
        let args: Vec<&str> = ["run"].iter().chain(args).copied().collect();
        self.cli(at, &args).await.ok().trim().to_owned()
    }

    /// The id of the first job that a member lists.
    pub(crate) async fn first_job(&self, at: usize) -> String {
        let client = self.client(at);
        until("a job is listed", SOON, async || {
            let jobs = client.jobs().await.map_err(|error| error.to_string())?;
            let first = jobs.items.into_iter().next();
            first.map(|job| job.id).ok_or_else(|| "none".to_owned())
        })
        .await
    }

    /// Waits until a member reports the job as finished.
    pub(crate) async fn over(&self, at: usize, job: &str) -> JobDetail {
        self.job_when(at, job, |job| job.summary.state.is_over())
            .await
    }

    /// Waits until a member's view of the job satisfies a condition.
    pub(crate) async fn job_when(
        &self,
        at: usize,
        job: &str,
        condition: impl Fn(&JobDetail) -> bool,
    ) -> JobDetail {
        let client = self.client(at);
        until("the job meets the condition", SOON, async || {
            let detail = client.job(job).await.map_err(|error| error.to_string())?;
            if condition(&detail) {
                Ok(detail)
            } else {
                Err(format!("{detail:?}"))
            }
        })
        .await
    }

    /// Waits until a member's view of a node satisfies a condition.
    pub(crate) async fn node_when(
        &self,
        at: usize,
        name: &str,
        limit: Duration,
        condition: impl Fn(&NodeView) -> bool,
    ) -> NodeView {
        let client = self.client(at);
        until(&format!("{name} meets the condition"), limit, async || {
            let nodes = client
                .nodes()
                .await
                .map_err(|error| error.to_string())?
                .items;
            let node = nodes.into_iter().find(|node| node.name == name);
            let node = node.ok_or("the node is unknown")?;
            if condition(&node) {
                Ok(node)
            } else {
                Err(format!("{node:?}"))
            }
        })
        .await
    }

    pub(crate) async fn state_of(&self, at: usize, name: &str) -> Option<NodeState> {
        let nodes = self.client(at).nodes().await.unwrap().items;
        nodes
            .into_iter()
            .find(|node| node.name == name)
            .map(|node| node.state)
    }

    /// Shuts the cluster down gracefully, and asserts that it leaves nothing behind.
    pub(crate) async fn end(self) {
        let mut jobs = Vec::new();
        for member in &self.fleet.members {
            // A member that is down has replicated its jobs to the others.
            let known = member.client.jobs().await.map(|jobs| jobs.items);
            let known = known.unwrap_or_default().into_iter();
            jobs.extend(known.map(|job| job.id));
        }
        let Self { _logs, fleet, root } = self;
        fleet.stop().await;
        leftovers::none(root.path(), &jobs).await;
        let path = root.path().to_owned();
        root.close().unwrap();
        assert!(!path.exists());
    }
}

/// Reserves a daemon's loopback port until this process ends. While the daemon is down, the kernel could otherwise give
/// the port to another test, whose connection would block it for a minute after its end.
pub(crate) fn hold_port(address: &str) {
    let Some(port) = address.strip_prefix("/ip4/127.0.0.1/tcp/") else {
        return;
    };
    // With these options, a socket that does not listen conflicts with no daemon.
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.set_reuseport(true).unwrap();
    let address = format!("127.0.0.1:{port}");
    // This fails only for a daemon in a network namespace, which has its ports to itself.
    if socket.bind(address.parse().unwrap()).is_ok() {
        std::mem::forget(socket);
    }
}

/// Prints the last lines of each daemon's log if the test fails.
struct Logs(PathBuf);

impl Drop for Logs {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        for entry in entries.filter(|entry| entry.path().is_dir()) {
            let log = fs::read_to_string(entry.path().join("daemon.log")).unwrap_or_default();
            let lines: Vec<_> = log.lines().collect();
            let mut text = format!("--- the end of the log of {}\n", entry.path().display());
            for line in &lines[lines.len().saturating_sub(40)..] {
                let _ = writeln!(text, "{line}");
            }
            eprintln!("{text}");
        }
    }
}

/// Creates a test's temporary directory. It must be on disk, so that the test's writes do not look like memory
/// pressure.
pub(crate) fn temp_dir() -> tempfile::TempDir {
    tempfile::Builder::new()
        .prefix("starling-e2e-")
        .tempdir()
        .unwrap()
}

/// Builds a `starling` command that does not inherit Starling's environment variables.
pub(crate) fn starling<S: AsRef<std::ffi::OsStr>>(args: &[S]) -> Command {
    let mut command = Command::new(EXE);
    command.args(args);
    for name in [
        "STARLING_DATA_DIR",
        "STARLING_API",
        "STARLING_API_TOKEN",
        "STARLING_CONTEXT",
        "STARLING_LOG",
    ] {
        command.env_remove(name);
    }
    command
}

/// Starts a command and captures its output. The command is killed when the child is dropped.
pub(crate) fn start(command: &mut Command) -> Child {
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap()
}

/// Waits for a command to exit.
pub(crate) async fn finish(child: Child) -> CommandResult {
    finish_within(child, Duration::from_secs(120)).await
}

/// Waits for a command to exit, and panics after `limit`.
pub(crate) async fn finish_within(mut child: Child, limit: Duration) -> CommandResult {
    let (mut out, mut err) = (child.stdout.take().unwrap(), child.stderr.take().unwrap());
    let (mut bytes, mut stderr) = (Vec::new(), Vec::new());
    let all = async {
        tokio::join!(
            async { out.read_to_end(&mut bytes).await.unwrap() },
            async { err.read_to_end(&mut stderr).await.unwrap() },
        );
        child.wait().await.unwrap()
    };
    let exit = tokio::time::timeout(limit, all).await;
    let err = String::from_utf8_lossy(&stderr).into_owned();
    let out = String::from_utf8_lossy(&bytes).into_owned();
    let Ok(status) = exit else {
        panic!("the command did not exit within {limit:?}; out: {out}\nerr: {err}")
    };
    let signal = std::os::unix::process::ExitStatusExt::signal(&status);
    let code = status.code().unwrap_or_else(|| -signal.unwrap_or(0));
    CommandResult {
        code,
        out,
        err,
        bytes,
    }
}

/// Runs an external program to completion.
pub(crate) async fn program(name: &str, args: &[&str]) -> CommandResult {
    finish(start(Command::new(name).args(args))).await
}

/// Polls `check` until it returns `Ok`. After `limit`, panics with the last error.
#[track_caller]
pub(crate) fn until<T, L: AsyncFnMut() -> Result<T, String>>(
    what: &str,
    limit: Duration,
    mut check: L,
) -> impl Future<Output = T> {
    let at = std::panic::Location::caller();
    async move {
        let deadline = Instant::now() + limit;
        loop {
            let late = Instant::now() > deadline;
            match check().await {
                Ok(answer) => return answer,
                Err(reason) if late => {
                    panic!(
                        "{at}: timed out after {limit:?} waiting until {what}; last error: {reason}"
                    )
                }
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }
}

/// Polls until a condition is true.
#[track_caller]
pub(crate) fn until_true(
    what: &str,
    limit: Duration,
    mut condition: impl FnMut() -> bool,
) -> impl Future<Output = ()> {
    until(what, limit, async move || {
        if condition() {
            Ok(())
        } else {
            Err("not yet".to_owned())
        }
    })
}

/// Waits until no process uses the directory.
#[track_caller]
pub(crate) fn nothing_runs_in(directory: &Path) -> impl Future<Output = ()> {
    until(
        "no process is left",
        Duration::from_secs(20),
        async move || {
            let left = processes_in(directory);
            if left.is_empty() {
                Ok(())
            } else {
                Err(left.join("\n"))
            }
        },
    )
}

/// The processes that have the directory in their command line or work in it.
pub(crate) fn processes_in(directory: &Path) -> Vec<String> {
    let needle = directory.to_str().unwrap();
    fs::read_dir("/proc")
        .unwrap()
        .flatten()
        .filter_map(|entry| {
            let line = fs::read(entry.path().join("cmdline")).ok()?;
            let line = String::from_utf8_lossy(&line).replace('\0', " ");
            let dir = fs::read_link(entry.path().join("cwd")).unwrap_or_default();
            let uses = line.contains(needle) || dir.starts_with(directory);
            // A zombie has no command line or working directory, so it is not counted.
            uses.then(|| format!("{} {line}", entry.file_name().display()))
        })
        .collect()
}

/// Whether a process exists and is not a zombie.
pub(crate) fn lives(pid: u32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ")
        .is_some_and(|(_, after)| !after.starts_with(['Z', 'X']))
}

/// Whether this test may mount file systems and the like.
pub(crate) fn is_root() -> bool {
    rustix::process::getuid().is_root()
}

/// A job of `count` shell commands.
pub(crate) fn shell(count: u32, script: &str) -> JobRequest {
    JobRequest {
        count,
        ..JobRequest::new(["sh", "-c", script])
    }
}

/// Asserts that each task of a job is listed once and has succeeded.
#[track_caller]
pub(crate) fn all_succeeded_once(job: &JobDetail, count: u32) {
    let summary = &job.summary;
    assert_eq!(summary.state, JobState::Finished, "{summary:?}");
    assert_eq!(
        (summary.count, summary.succeeded),
        (count, count),
        "{summary:?}"
    );
    let indices: Vec<u32> = job.tasks.iter().map(|task| task.index).collect();
    assert_eq!(indices, (0..count).collect::<Vec<_>>());
    let good = |task: &&TaskView| {
        task.state == TaskState::Succeeded
            && task.exit_code == Some(0)
            && task.id == format!("{}.{}", summary.id, task.index)
    };
    assert_eq!(job.tasks.iter().find(|task| !good(task)), None);
}

/// Formats an error with its causes.
pub(crate) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let _ = write!(text, ": {cause}");
        source = cause.source();
    }
    text
}
