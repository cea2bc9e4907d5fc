//! Runs commands inside a process task: in its directory, with its environment, as its user and within its limits. For
//! containers, the container runtime does this.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::cgroup::Hierarchies;
use crate::client::{ExecConfig, Processes};
use crate::context::{TaskContext, UserIds};
use crate::enter::{INSIDE, Plan};
use crate::error::InsideError;
use crate::isolation;
use crate::project::PROJECT_USERS;
use crate::runner::{Key, resolve};
use crate::terminal::{Size, Terminal};

/// Maximum size of an output chunk, in bytes.
const CHUNK_SIZE: usize = 64 * 1024;
/// Maximum wait for a task's `enter` step.
const ENTER_TIMEOUT: Duration = Duration::from_secs(15);
const ENTER_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// An interactive command inside a task, with the channels of its client. The command is cancelled when the client
/// disconnects.
#[derive(Debug)]
pub struct Dialogue {
    /// The program and its arguments.
    pub command: Vec<String>,
    /// The terminal size. With `None`, the command gets pipes for standard input, output and error.
    pub terminal: Option<Size>,
    /// Input from the client.
    pub input: mpsc::Receiver<Typed>,
    /// Output to the client.
    pub output: mpsc::Sender<CommandOutput>,
}

/// Input for a command inside a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Typed {
    /// Input.
    Bytes(Vec<u8>),
    /// The terminal was resized.
    Size(Size),
    /// There is no more input.
    End,
}

/// Output of a command inside a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandOutput {
    /// Standard output, or all output of a terminal.
    Out(Vec<u8>),
    /// Standard error.
    Err(Vec<u8>),
}

/// Runs commands inside tasks through this binary's `enter` step; see [`crate::enter_main`].
#[derive(Clone, Debug)]
pub struct Inside {
    exe: PathBuf,
    enter_args: Vec<OsString>,
    processes: Processes,
}

impl Inside {
    pub fn new(config: &ExecConfig, processes: Processes) -> Self {
        Self {
            exe: config.exe.clone(),
            enter_args: config.enter_args.clone(),
            processes,
        }
    }

    /// Runs a command in the context of a task's main process, without input or output. Fails unless it exits with 0.
    /// Dropping the future kills the command.
    pub async fn run(&self, key: Key, pid: u32, command: &[String]) -> Result<(), InsideError> {
        let context = self.context(key, pid).await?;
        let mut command = self.command(pid, &context, INSIDE, command)?;
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .kill_on_drop(true);
        let status = command.status().await;
        match status.map_err(InsideError::Io)? {
            status if status.success() => Ok(()),
            status => Err(InsideError::Failed(status)),
        }
    }

    /// Runs an interactive command in the context of a task's main process. Returns its exit code as a shell would show
    /// it.
    pub async fn run_dialogue(
        &self,
        key: Key,
        pid: u32,
        dialogue: Dialogue,
    ) -> Result<i32, InsideError> {
        let mut context = self.context(key, pid).await?;
        if dialogue.terminal.is_some() && context.get("TERM").is_none() {
            context.set("TERM", "xterm-256color");
        }
        let mut command = self.command(pid, &context, INSIDE, &dialogue.command)?;
        command.kill_on_drop(true);
        let Some(size) = dialogue.terminal else {
            return relay(spawn_with_pipes(&mut command)?, dialogue, true).await;
        };
        let Dialogue {
            mut input, output, ..
        } = dialogue;
        let (terminal, [stdin, stdout, stderr]) = Terminal::open(size).map_err(InsideError::Io)?;
        command.stdin(stdin).stdout(stdout).stderr(stderr);
        let mut child = command.spawn().map_err(InsideError::Io)?;
        let mut running = Running(child.id());
        let Terminal {
            shown,
            typed: mut to,
            window,
        } = terminal;
        // The command holds the terminal's other end, and the terminal closes only when all copies are closed.
        drop(command);
        let typed = async {
            while let Some(typed) = input.recv().await {
                let done = match typed {
                    Typed::Bytes(bytes) => to.write_all(&bytes).await,
                    Typed::Size(size) => window.resize(size),
                    // Ctrl-D is end of input on a terminal.
                    Typed::End => to.write_all(&[4]).await,
                };
                if done.is_err() {
                    break;
                }
            }
        };
        let finished = async {
            forward(Some(shown), &output, CommandOutput::Out).await;
            running.wait(&mut child).await
        };
        tokio::select! {
            status = finished => status.map(exit_code),
            () = typed => Err(InsideError::Disconnected),
        }
    }

    /// Like [`Self::run_dialogue`], for a step of this program that calls [`crate::join_task`]. The command has its
    /// arguments. The step is not killed: it must clean up and exit when its pipes close.
    pub async fn run_step(
        &self,
        key: Key,
        pid: u32,
        step: &str,
        dialogue: Dialogue,
    ) -> Result<i32, InsideError> {
        let context = self.context(key, pid).await?;
        let mut command = self.command(pid, &context, step, &dialogue.command)?;
        relay(spawn_with_pipes(&mut command)?, dialogue, false).await
    }

    async fn context(&self, key: Key, pid: u32) -> Result<TaskContext, InsideError> {
        let entered = timeout(ENTER_TIMEOUT, await_program(pid, &self.enter_args)).await;
        entered.map_err(|_| InsideError::Starting)??;
        let mut context = self.processes.context(key, pid).await?;
        context.remove_supervisor();
        Ok(context)
    }

    fn command(
        &self,
        pid: u32,
        context: &TaskContext,
        step: &str,
        command: &[String],
    ) -> Result<Command, InsideError> {
        let gone = InsideError::ProcessGone;
        let (name, arguments) = command.split_first().ok_or(InsideError::EmptyCommand)?;
        let dir = fs::read_link(format!("/proc/{pid}/cwd")).map_err(gone)?;
        let path = context.get("PATH").unwrap_or_default();
        let program = match step {
            INSIDE => resolve(name, path, &dir).map_err(|reason| InsideError::Program {
                name: name.clone(),
                reason,
            })?,
            _ => PathBuf::new(),
        };
        let is_root = rustix::process::geteuid().is_root();
        let status = fs::read_to_string(format!("/proc/{pid}/status")).map_err(gone)?;
        let is_isolated = context
            .user
            .as_ref()
            .is_some_and(|user| PROJECT_USERS.contains(&user.0));
        let plan = Plan {
            is_isolated,
            // Only root may move a process from the daemon's groups to a task's.
            cgroup_files: if is_root {
                cgroup_files(pid)
            } else {
                Vec::new()
            },
            is_best_effort: crate::oom_score::is_best_effort(pid),
            mounts_of: (is_isolated || (is_root && isolation::has_other_mounts(pid)))
                .then_some(pid),
            leash: Some(std::process::id()),
            // A task that started as root may have changed its user itself.
            user: context
                .user
                .clone()
                .or_else(|| user(&status))
                .filter(|_| is_root),
            program,
            arguments: [name]
                .into_iter()
                .chain(arguments)
                .map(OsString::from)
                .collect(),
            ..Plan::default()
        };
        let mut command = Command::new(&self.exe);
        command
            .args(&self.enter_args)
            .arg(step)
            .args(plan.to_args())
            .env_clear()
            // The directory may exist only in the task's mount namespace.
            .current_dir(if is_isolated { "/".into() } else { dir });
        context.pass_to_step(command.as_std_mut());
        Ok(command)
    }
}

fn spawn_with_pipes(command: &mut Command) -> Result<Child, InsideError> {
    command
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command.spawn().map_err(InsideError::Io)
}

/// Connects the pipes of a command to its client, and returns its exit code. With `kills`, a disconnect kills it.
async fn relay(mut child: Child, dialogue: Dialogue, kills: bool) -> Result<i32, InsideError> {
    // Dropped before `child`, whose descendants cannot be found once it is dead.
    let mut running = Running(child.id().filter(|_| kills));
    let Dialogue {
        mut input, output, ..
    } = dialogue;
    let (out, err) = (child.stdout.take(), child.stderr.take());
    let mut stdin = child.stdin.take();
    let typed = async {
        while let Some(typed) = input.recv().await {
            match (typed, &mut stdin) {
                (Typed::Bytes(bytes), Some(to)) => {
                    let written = to.write_all(&bytes).await;
                    if written.is_err() {
                        stdin = None;
                    }
                }
                (Typed::End, _) => stdin = None,
                _ => {}
            }
        }
        // The client disconnected.
    };
    let finished = async {
        let out = forward(out, &output, CommandOutput::Out);
        tokio::join!(out, forward(err, &output, CommandOutput::Err));
        running.wait(&mut child).await
    };
    tokio::select! {
        status = finished => status.map(exit_code),
        () = typed => Err(InsideError::Disconnected),
    }
}

/// The PID of an interactive command. Dropping it before the command has exited kills the command's processes.
struct Running(Option<u32>);

impl Running {
    async fn wait(&mut self, child: &mut Child) -> Result<ExitStatus, InsideError> {
        let status = child.wait().await;
        self.0 = None;
        status.map_err(InsideError::Io)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(pid) = self.0 {
            crate::procfs::kill_command(pid);
        }
    }
}

/// Waits until a task's process has left the `enter` step. Until then it has the runner's user, control groups and
/// mounts, which a command must not copy.
async fn await_program(pid: u32, enter_args: &[OsString]) -> Result<(), InsideError> {
    loop {
        let line = fs::read_link(format!("/proc/{pid}/cwd"))
            .and_then(|_| fs::read(format!("/proc/{pid}/cmdline")))
            .map_err(InsideError::ProcessGone)?;
        let words = line.split(|byte| *byte == 0).skip(1);
        let words: Vec<OsString> = words.map(|word| OsStr::from_bytes(word).into()).collect();
        let plan = words
            .strip_prefix(enter_args)
            .and_then(|rest| Plan::from_args(rest.to_vec()));
        // The line is empty while the kernel loads a program.
        if !line.is_empty() && plan.is_none_or(|plan| plan.supervise) {
            return Ok(());
        }
        sleep(ENTER_POLL_INTERVAL).await;
    }
}

/// Connects to a port of a task, and relays data in both directions until the task closes its side.
pub async fn forward_port(address: SocketAddr, dialogue: Dialogue) -> Result<i32, InsideError> {
    let Dialogue {
        mut input, output, ..
    } = dialogue;
    let stream = TcpStream::connect(address).await;
    let stream = stream.map_err(|source| InsideError::Connect { address, source })?;
    let (from, mut to) = stream.into_split();
    let typed = async {
        while let Some(typed) = input.recv().await {
            let done = match typed {
                Typed::Bytes(bytes) => to.write_all(&bytes).await,
                Typed::Size(_) => Ok(()),
                Typed::End => to.shutdown().await,
            };
            if done.is_err() {
                break;
            }
        }
    };
    tokio::select! {
        () = forward(Some(from), &output, CommandOutput::Out) => Ok(0),
        () = typed => Err(InsideError::Disconnected),
    }
}

/// Forwards a stream to the client until it ends.
async fn forward(
    from: Option<impl AsyncRead + Unpin>,
    to: &mpsc::Sender<CommandOutput>,
    kind: fn(Vec<u8>) -> CommandOutput,
) {
    let Some(mut from) = from else { return };
    let mut buffer = vec![0; CHUNK_SIZE];
    while let Ok(count @ 1..) = from.read(&mut buffer).await {
        if to.send(kind(buffer[..count].to_vec())).await.is_err() {
            return;
        }
    }
}

/// An exit code as a shell shows it.
fn exit_code(status: ExitStatus) -> i32 {
    let signalled = || 128 + status.signal().unwrap_or_default();
    status.code().unwrap_or_else(signalled)
}

/// Parses the user, primary group and supplementary groups from `/proc/PID/status`.
fn user(status: &str) -> Option<UserIds> {
    let numbers = |key: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(key))?;
        let numbers = line.split_whitespace().map(str::parse);
        numbers.collect::<Result<Vec<u32>, _>>().ok()
    };
    // The second field is the effective ID.
    let second = |key| numbers(key)?.get(1).copied();
    Some((second("Uid:")?, second("Gid:")?, numbers("Groups:")?))
}

/// The `cgroup.procs` files for joining the control groups of another process.
fn cgroup_files(pid: u32) -> Vec<PathBuf> {
    // The current group, because one that has been split cannot hold processes.
    let current = |hierarchies: Hierarchies| -> Vec<PathBuf> {
        let all = hierarchies.all().iter();
        all.filter_map(|it| it.current.clone()).collect()
    };
    let mine = current(Hierarchies::of_this_process());
    let groups = current(Hierarchies::of(pid)).into_iter();
    let others = groups.filter(|group| !mine.contains(group));
    others.map(|group| group.join("cgroup.procs")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_command_waits_until_the_enter_step_has_executed_the_program() {
        let enter_args = ["-c", "read line; exec cat"].map(OsString::from);
        let mut step = Command::new("sh");
        step.args(&enter_args).args(Plan::default().to_args());
        let mut step = step.stdin(Stdio::piped()).spawn().expect("a shell");
        let (pid, mut input) = (
            step.id().expect("a PID"),
            step.stdin.take().expect("a pipe"),
        );
        let entered = |limit| timeout(limit, await_program(pid, &enter_args));
        assert!(entered(10 * ENTER_POLL_INTERVAL).await.is_err());
        input.write_all(b"\n").await.expect("the shell reads");
        assert!(matches!(entered(ENTER_TIMEOUT).await, Ok(Ok(()))));
        drop(input);
        step.wait().await.expect("an exit");
        assert!(matches!(
            entered(ENTER_TIMEOUT).await,
            Ok(Err(InsideError::ProcessGone(_)))
        ));
    }

    #[test]
    fn the_user_is_parsed_from_proc() {
        let status = "Name:\tsh\nUid:\t0\t1000\t1000\t1000\nGid:\t7\t8\t8\t8\nGroups:\t8 27 \n";
        assert_eq!(user(status), Some((1000, 8, vec![8, 27])));
        assert_eq!(user("Uid:\t0\n"), None);
    }
}
