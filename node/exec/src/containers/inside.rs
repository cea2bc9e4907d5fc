//! Runs commands in containers, and looks up their addresses and ports.

use std::net::IpAddr;
use std::time::Duration;

use bollard::Docker;
use bollard::container::LogOutput;
use bollard::errors::Error;
use bollard::exec::{CreateExecOptions, StartExecOptions, StartExecResults};
use bollard::query_parameters::ResizeExecOptionsBuilder;
use futures::StreamExt;
use starling_runner::inside::{CommandOutput, Dialogue, Typed};
use starling_runner::runner::Key;
use starling_runner::terminal::Size;
use starling_runner::{listening, procfs};
use starling_sorted::SortedSet;
use starling_wire::options::HookCommand;
use tokio::io::AsyncWriteExt;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};

use super::Containers;
use super::client::{is_missing, request_failed};
use super::exits::is_process_of;
use super::one_off::deferred_command;
use crate::{CommandError, InsideError};

/// The variable that marks the processes of an interactive command.
const SESSION_VARIABLE: &str = "STARLING_EXEC";
/// Kills the processes whose environment contains `$0`. It uses only the built-in commands of a POSIX shell.
const KILL_SCRIPT: &str = r#"for p in /proc/[0-9]*; do
while read -r line || [ -n "$line" ]; do case $line in *"$0"*) kill -9 "${p#/proc/}";; esac; done <"$p/environ"
done"#;
/// Maximum time to kill a command, including the wait for one that is still starting.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of UDP ports in the ephemeral range that count as served without being exposed.
const MAX_UNDECLARED_PORTS: usize = 4;
const START_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Interval at which a silent command's container is checked.
const EXIT_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Awaits the runtime's next response about a command, or returns `None` when its container has stopped. Docker never
/// ends the response for a command that starts while the container exits.
async fn unless_stopped<T>(
    docker: &Docker,
    container: &str,
    response: impl Future<Output = T>,
) -> Option<T> {
    let stopped = async {
        loop {
            sleep(EXIT_POLL_INTERVAL).await;
            match docker.inspect_container(container, None).await {
                Ok(found)
                    if found
                        .state
                        .as_ref()
                        .is_some_and(|it| it.running == Some(false)) =>
                {
                    break;
                }
                Err(error) if is_missing(&error) => break,
                _ => {}
            }
        }
        // The last output may still be on its way.
        sleep(EXIT_POLL_INTERVAL).await;
    };
    tokio::select! {
        biased;
        response = response => Some(response),
        () = stopped => None,
    }
}

/// An interactive command. A container runtime lets it run when its client disconnects, and has no request to end it.
struct Session {
    docker: Docker,
    id: String,
    /// The command's entry of [`SESSION_VARIABLE`].
    marker: String,
}

impl Session {
    /// Kills the command's processes directly, or else through a shell in the container.
    async fn kill(self) -> Result<(), Error> {
        let (pid, container) = loop {
            let state = self.docker.inspect_exec(&self.id).await?;
            let pid = state.pid.and_then(|pid| u32::try_from(pid).ok());
            match pid.filter(|pid| *pid > 1 && state.running == Some(true)) {
                Some(pid) => break (pid, state.container_id.unwrap_or_default()),
                None if state.running != Some(true) && state.exit_code.is_some() => return Ok(()),
                None => sleep(START_POLL_INTERVAL).await,
            }
        };
        if is_process_of(pid, &container) && procfs::kill_command(pid) {
            return Ok(());
        }
        let options = CreateExecOptions {
            cmd: Some(vec!["sh", "-c", KILL_SCRIPT, &self.marker]),
            ..CreateExecOptions::default()
        };
        let id = self.docker.create_exec(&container, options).await?.id;
        let options = StartExecOptions {
            detach: true,
            ..StartExecOptions::default()
        };
        self.docker.start_exec(&id, Some(options)).await.map(drop)
    }
}

/// Kills a command when it is dropped before the command has exited.
struct Running(Option<Session>);

impl Drop for Running {
    fn drop(&mut self) {
        if let Some((session, runtime)) = self.0.take().zip(Handle::try_current().ok()) {
            runtime.spawn(async move {
                if let Ok(Err(error)) = timeout(KILL_TIMEOUT, session.kill()).await {
                    tracing::warn!(%error, "cannot end a command whose client has disconnected");
                }
            });
        }
    }
}

impl Containers {
    /// Runs a command in a task's main container. Fails unless it exits with 0.
    pub(crate) async fn run_inside(
        &self,
        key: Key,
        command: &[String],
    ) -> Result<(), CommandError> {
        self.run_in(&self.shared.main_name(key), &command.to_vec().into())
            .await
    }

    /// Like [`Self::run_inside`], in the container with this name.
    pub(super) async fn run_in(
        &self,
        name: &str,
        command: &HookCommand,
    ) -> Result<(), CommandError> {
        let client = self.shared.client.borrow().clone();
        let client = client.ok_or(CommandError::EngineUnavailable)?;
        let run = async {
            let options = CreateExecOptions {
                cmd: Some(command.command.clone()),
                user: command.user.clone(),
                working_dir: command.dir.clone(),
                env: Some(
                    command
                        .env
                        .iter()
                        .map(|(key, value)| format!("{key}={value}"))
                        .collect(),
                ),
                attach_stdout: Some(true),
                attach_stderr: Some(true),
                ..CreateExecOptions::default()
            };
            let id = client.docker.create_exec(name, options).await?.id;
            // Drain the output so that the command does not block.
            if let StartExecResults::Attached { mut output, .. } =
                client.docker.start_exec(&id, None).await?
            {
                while let Some(chunk) = output.next().await {
                    let _: LogOutput = chunk?;
                }
            }
            Ok::<_, Error>(client.docker.inspect_exec(&id).await?.exit_code)
        };
        let code = unless_stopped(&client.docker, name, run).await;
        match code
            .ok_or(CommandError::NotRunning)?
            .map_err(request_failed)?
        {
            Some(0) => Ok(()),
            Some(code) => Err(CommandError::ExitCode(code)),
            None => Err(CommandError::UnknownExit),
        }
    }

    /// Runs a command in a container, with its input and output. Returns its exit code. Dropping the future kills the
    /// command. An empty command stands for that of a one-off container.
    pub(crate) async fn run_dialogue(
        &self,
        key: Key,
        dialogue: Dialogue,
    ) -> Result<i32, CommandError> {
        let client = self.shared.client.borrow().clone();
        let client = client.ok_or(CommandError::EngineUnavailable)?;
        let docker = &client.docker;
        let name = self.shared.main_name(key);
        let Dialogue {
            command,
            terminal,
            input: mut typed,
            output: sender,
        } = dialogue;
        let command = match command.is_empty() {
            true => deferred_command(docker, &name).await?,
            false => command,
        };
        let marker = format!("{SESSION_VARIABLE}={}.", crate::monotonic());
        let options = CreateExecOptions {
            cmd: Some(command),
            attach_stdin: Some(true),
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            tty: Some(terminal.is_some()),
            env: Some(vec![marker.clone()]),
            ..CreateExecOptions::default()
        };
        let id = docker
            .create_exec(&name, options)
            .await
            .map_err(request_failed)?
            .id;
        let mut running = Running(Some(Session {
            docker: docker.clone(),
            id: id.clone(),
            marker,
        }));
        let options = StartExecOptions {
            tty: terminal.is_some(),
            ..StartExecOptions::default()
        };
        let started = unless_stopped(docker, &name, docker.start_exec(&id, Some(options)))
            .await
            .ok_or(CommandError::NotRunning)?
            .map_err(request_failed)?;
        let StartExecResults::Attached { mut output, input } = started else {
            return Err(CommandError::NotAttached);
        };
        let resize = async |size: Size| {
            let options = ResizeExecOptionsBuilder::default()
                .h(size.rows.into())
                .w(size.columns.into())
                .build();
            // The command may have exited already.
            let _ = docker.resize_exec(&id, options).await;
        };
        let run_dialogue = async {
            if let Some(size) = terminal {
                resize(size).await;
            }
            let mut input = Some(input);
            while let Some(typed) = typed.recv().await {
                match (typed, &mut input) {
                    (Typed::Bytes(bytes), Some(to)) => {
                        let written = to.write_all(&bytes).await;
                        if written.is_err() || to.flush().await.is_err() {
                            input = None;
                        }
                    }
                    (Typed::Size(size), _) => resize(size).await,
                    (Typed::End, Some(to)) => {
                        let _ = to.shutdown().await;
                        input = None;
                    }
                    _ => {}
                }
            }
        };
        let listen = async {
            while let Some(piece) = unless_stopped(docker, &name, output.next()).await.flatten() {
                let piece = match piece? {
                    LogOutput::StdErr { message } => CommandOutput::Err(message.into()),
                    other => CommandOutput::Out(other.into_bytes().into()),
                };
                if sender.send(piece).await.is_err() {
                    break;
                }
            }
            Ok(docker.inspect_exec(&id).await?.exit_code)
        };
        let code = tokio::select! {
            code = listen => code.map_err(request_failed)?,
            () = run_dialogue => return Err(InsideError::Disconnected.into()),
        };
        if code.is_some() {
            running.0 = None;
        }
        let code = code.and_then(|code| i32::try_from(code).ok());
        code.ok_or(CommandError::UnknownExit)
    }

    /// An address at which the node can reach the container's ports, if there is one.
    pub async fn address_of(&self, key: Key) -> Option<IpAddr> {
        self.addresses_of(key).await.first().copied()
    }

    /// The IPv4 addresses of a container in its networks; empty if it does not run.
    pub async fn addresses_of(&self, key: Key) -> Vec<IpAddr> {
        let Some(client) = self.shared.client.borrow().clone() else {
            return Vec::new();
        };
        let name = self.shared.leader_name(key);
        let found = client.docker.inspect_container(&name, None).await.ok();
        let networks = found.and_then(|found| found.network_settings?.networks);
        let networks = networks.unwrap_or_default().into_values();
        networks
            .filter_map(|network| network.ip_address?.parse().ok())
            .collect()
    }

    /// The TCP ports on which a container listens, or the ports that its image exposes if its sockets are not visible.
    pub async fn ports_of(&self, key: Key) -> SortedSet<u16> {
        self.seen_or_exposed(key, listening::tcp_ports, "/tcp")
            .await
    }

    /// Like `ports_of`, for UDP.
    pub async fn udp_ports_of(&self, key: Key) -> SortedSet<u16> {
        let mut ports = self
            .seen_or_exposed(key, listening::udp_ports, "/udp")
            .await;
        ports.extend(self.served_ephemeral_ports(key).await);
        ports
    }

    /// Clients also have UDP ports in the ephemeral range. A server has exposed its port, or keeps it for two scans.
    async fn served_ephemeral_ports(&self, key: Key) -> Vec<u16> {
        let pid = self.shared.pids.of(key);
        let scan =
            starling_spawn::spawn_blocking(move || pid.and_then(listening::ephemeral_udp_ports));
        let now = scan.await.ok().flatten().unwrap_or_default();
        let before = self
            .shared
            .tracked
            .lock()
            .get_mut(&key)
            .map(|it| std::mem::replace(&mut it.ephemeral_ports, now.clone()));
        if now.is_empty() {
            return Vec::new();
        }
        let exposed = self.exposed_ports(key, "/udp").await.unwrap_or_default();
        let before = before.unwrap_or_default();
        let lasting = now.intersection(&before).take(MAX_UNDECLARED_PORTS);
        now.intersection(&exposed).chain(lasting).copied().collect()
    }

    /// The lowest TCP port that a container or its image exposes.
    pub async fn first_exposed_port(&self, key: Key) -> Option<u16> {
        self.exposed_ports(key, "/tcp").await?.pop_first()
    }

    async fn seen_or_exposed(
        &self,
        key: Key,
        read_ports: fn(u32) -> Option<SortedSet<u16>>,
        suffix: &str,
    ) -> SortedSet<u16> {
        let pid = self.shared.pids.of(key);
        let scan = move || pid.and_then(read_ports);
        let seen = starling_spawn::spawn_blocking(scan).await.ok().flatten();
        match seen {
            Some(ports) => ports,
            None => self.exposed_ports(key, suffix).await.unwrap_or_default(),
        }
    }

    async fn exposed_ports(&self, key: Key, suffix: &str) -> Option<SortedSet<u16>> {
        let client = self.shared.client.borrow().clone()?;
        let name = self.shared.leader_name(key);
        let found = client.docker.inspect_container(&name, None).await.ok()?;
        let exposed = found.config?.exposed_ports?;
        let ports = exposed.iter();
        let ports = ports.filter_map(|port| port.strip_suffix(suffix)?.parse().ok());
        Some(ports.collect())
    }
}
