//! The process of a task that has init steps or sidecars. It runs as the task's user and within the task's limits, and
//! needs no daemon. The runner sends the stop signal only to this process, and kills all processes that remain after
//! its exit or after the grace period.

use std::fs;
use std::io::ErrorKind::{NotFound, PermissionDenied};
use std::io::{self, Read, Write};
use std::net::Ipv4Addr;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use serde::{Deserialize, Serialize};
use starling_runner::context::pass_to_member;
use starling_runner::launch::GROUP_VARIABLE;
use starling_wire::{Outcome, Readiness, Step};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};

use super::status::Status;
use super::{Backoff, failure, port_responds, with_prefix};

/// The argument of the hidden subcommand that selects the supervisor.
pub(crate) const SUPERVISOR_ARG: &str = "group";
/// Maximum wait for the output of a step that has exited. Its children may keep the pipe open.
const OUTPUT_TIMEOUT: Duration = Duration::from_millis(500);

/// The group to run.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Plan {
    pub(super) steps: Vec<Step>,
    /// The main program and its arguments.
    pub(super) command: Vec<String>,
    pub(super) grace_ms: u32,
    /// The status file.
    pub(super) status: PathBuf,
}

/// Becomes true when a process is to stop.
type Stop = watch::Receiver<bool>;

/// Runs the group that the environment describes. Returns the exit code.
pub(crate) fn supervisor_main() -> io::Result<i32> {
    let plan = std::env::var(GROUP_VARIABLE).map_err(io::Error::other)?;
    let plan: Plan = serde_json::from_str(&plan)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let outcome = runtime.block_on(plan.run());
    // Dropping it would wait for the pipes of leftover processes.
    runtime.shutdown_background();
    let outcome = outcome?;
    let code = outcome.exit_code().unwrap_or(1);
    plan.report(&Status::Ended(outcome));
    Ok(code)
}

impl Plan {
    async fn run(&self) -> io::Result<Outcome> {
        let mut terminate = signal(SignalKind::terminate())?;
        let (request_stop, stop) = watch::channel(false);
        starling_spawn::spawn(async move {
            terminate.recv().await;
            request_stop.send_replace(true);
        });
        let (stop_sidecars, sidecar_stop) = watch::channel(false);
        let mut sidecars = JoinSet::new();
        let keep = |step: &Step, process| {
            sidecars.spawn(keep_running(step.clone(), process, sidecar_stop.clone()));
        };
        let outcome = self.run_programs(keep, &stop).await;
        stop_sidecars.send_replace(true);
        let grace = Duration::from_millis(self.grace_ms.into());
        let _ = timeout(grace, sidecars.join_all()).await;
        Ok(outcome.unwrap_or_else(|early| early))
    }

    /// Starts the steps and the main program in order. `keep` takes over each sidecar.
    async fn run_programs(
        &self,
        mut keep: impl FnMut(&Step, Process),
        stop: &Stop,
    ) -> Result<Outcome, Outcome> {
        for step in &self.steps {
            let process = Process::of_step(step).map_err(|outcome| failure(step, outcome))?;
            if step.is_sidecar {
                keep(step, process);
                tokio::select! {
                    () = await_ready(step) => {}
                    () = stopped(stop) => {}
                }
            } else {
                let outcome = process.wait(stop).await;
                if !outcome.is_success() {
                    return Err(failure(step, outcome));
                }
            }
            if *stop.borrow() {
                return Err(Outcome::Stopped);
            }
        }
        let child = spawn(&mut command(&self.command))?;
        self.report(&Status::Running);
        Ok(Process {
            child,
            output: None,
        }
        .wait(stop)
        .await)
    }

    fn report(&self, status: &Status) {
        let bytes = serde_json::to_vec(status).unwrap_or_default();
        if let Err(error) = fs::write(&self.status, bytes) {
            log(format!(
                "starling: cannot write {}: {error}\n",
                self.status.display()
            )
            .as_bytes());
        }
    }
}

/// A running program, which leads its own process group.
struct Process {
    child: Child,
    /// Copies the output of a step.
    output: Option<JoinHandle<()>>,
}

impl Process {
    fn of_step(step: &Step) -> Result<Self, Outcome> {
        let failed = |error| Outcome::NotStarted(format!("cannot create a pipe: {error}"));
        let (reader, writer) = io::pipe().map_err(failed)?;
        let copy = writer.try_clone().map_err(failed)?;
        let child = spawn(
            command_of_step(step, &step.command)
                .stdout(copy)
                .stderr(writer),
        )?;
        let name = step.name.clone();
        let output = Some(spawn_blocking(move || copy_output(&name, reader)));
        Ok(Self { child, output })
    }

    /// Waits for the exit, and forwards a stop request as SIGTERM. A step's remaining processes are killed, because
    /// they could hold its ports.
    async fn wait(mut self, stop: &Stop) -> Outcome {
        let group = self
            .child
            .id()
            .and_then(|pid| Pid::from_raw(pid.cast_signed()));
        // The processes may have exited.
        let send = |signal| group.map(|group| kill_process_group(group, signal));
        let status = tokio::select! {
            status = self.child.wait() => status,
            () = stopped(stop) => {
                send(Signal::TERM);
                send(Signal::CONT);
                self.child.wait().await
            }
        };
        if let Some(output) = self.output {
            if !*stop.borrow() {
                send(Signal::KILL);
            }
            let _ = timeout(OUTPUT_TIMEOUT, output).await;
        }
        match status.map(|status| (status.code(), status.signal())) {
            Ok((Some(code), _)) => Outcome::Exited(code),
            Ok((None, signal)) => Outcome::Signalled(signal.unwrap_or_default()),
            Err(error) => Outcome::Failed(format!("cannot wait for the process: {error}")),
        }
    }
}

fn command(words: &[String]) -> Command {
    let mut command = Command::new(words.first().map_or("", String::as_str));
    command.args(words.iter().skip(1)).process_group(0);
    pass_to_member(command.as_std_mut());
    command
}

/// A command with the environment and the directory of a step.
fn command_of_step(step: &Step, words: &[String]) -> Command {
    let mut command = command(words);
    command.envs(&step.env);
    if let Some(dir) = &step.dir {
        command.current_dir(dir);
    }
    command
}

fn spawn(command: &mut Command) -> Result<Child, Outcome> {
    command.spawn().map_err(|error| {
        let (program, dir) = (
            command.as_std().get_program().to_string_lossy(),
            command.as_std().get_current_dir(),
        );
        // The search reports a directory in `PATH` that the user cannot enter as a lack of permission.
        let is_unknown =
            !program.contains('/') && matches!(error.kind(), NotFound | PermissionDenied);
        Outcome::NotStarted(match dir.filter(|dir| !dir.is_dir()) {
            Some(dir) => format!("`{}`: no such directory on this node", dir.display()),
            None if is_unknown => {
                format!("`{program}`: no such program that the task's user can run")
            }
            None => format!("`{program}`: {error}"),
        })
    })
}

/// Restarts a sidecar whenever it exits, until it is stopped.
async fn keep_running(step: Step, first: Process, stop: Stop) {
    let (mut process, mut backoff) = (Ok(first), Backoff::default());
    loop {
        let started = Instant::now();
        let outcome = match process {
            Ok(process) => process.wait(&stop).await,
            Err(outcome) => outcome,
        };
        if *stop.borrow() {
            return;
        }
        let (delay, line) = backoff.next(started.elapsed(), &outcome);
        log(&with_prefix(&step.name, line.as_bytes(), false));
        if timeout(delay, stopped(&stop)).await.is_ok() {
            return;
        }
        process = Process::of_step(&step);
    }
}

async fn await_ready(step: &Step) {
    let Some(ready) = &step.ready else { return };
    let limit = Duration::from_millis(ready.timeout_ms.into());
    while timeout(limit, passes(step, ready)).await != Ok(true) {
        sleep(Duration::from_millis(ready.interval_ms.into())).await;
    }
}

async fn passes(step: &Step, ready: &Readiness) -> bool {
    if ready.command.is_empty() {
        return port_responds((Ipv4Addr::LOCALHOST, ready.port).into(), &ready.path).await;
    }
    let mut check = command_of_step(step, &ready.command);
    check
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true);
    check.status().await.is_ok_and(|status| status.success())
}

async fn stopped(stop: &Stop) {
    // A sender is dropped only after it has requested the stop.
    let _ = stop.clone().wait_for(|stop| *stop).await;
}

fn copy_output(name: &str, mut pipe: impl Read) {
    let (mut buffer, mut is_open) = ([0; 4096], false);
    loop {
        match pipe.read(&mut buffer) {
            Ok(count @ 1..) => {
                log(&with_prefix(name, &buffer[..count], is_open));
                is_open = buffer[count - 1] != b'\n';
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Ok(0) | Err(_) => break,
        }
    }
    if is_open {
        log(b"\n");
    }
}

fn log(bytes: &[u8]) {
    // The task continues without its log.
    let _ = io::stderr().write_all(bytes);
}
