//! The cluster of a history, and its user's only access to it: the command line and the ingress.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;
use starling_fleet::disks::Disk;
use starling_fleet::network::{TestNetwork, enter};
use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::machine::{Machine, data_dir};
use crate::bench::error::BenchError;

pub(super) const IMAGE: &str = "starling-endure:1";
pub(super) const RETENTION: Duration = Duration::from_secs(25);
/// A command that takes longer counts as not acknowledged.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(25);
/// Maximum time for a machine to start, to shut down or to find the others.
const MACHINE_TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Clone)]
pub(super) struct Access {
    exe: PathBuf,
    pub(super) root: PathBuf,
    networks: Vec<PathBuf>,
}

/// The exit code and the output of a command. There is no code after a timeout.
#[derive(Default)]
pub(super) struct Output {
    pub(super) code: Option<i32>,
    pub(super) out: String,
    pub(super) err: String,
}

pub(super) fn log(text: &str) {
    let second = super::app::true_time();
    eprintln!(
        "  {:02}:{:02}:{:02} {text}",
        second / 3_600 % 24,
        second / 60 % 60,
        second % 60
    );
}

async fn output(command: &mut Command) -> Output {
    let ended = timeout(
        COMMAND_TIMEOUT,
        command.stdin(Stdio::null()).kill_on_drop(true).output(),
    )
    .await;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    match ended.unwrap_or_else(|late| Err(late.into())) {
        Ok(it) => Output {
            code: it.status.code(),
            out: text(&it.stdout),
            err: text(&it.stderr),
        },
        Err(error) => Output {
            err: error.to_string(),
            ..Output::default()
        },
    }
}

/// Runs a system program that must succeed.
pub(super) async fn run(command: &mut Command) -> Result<(), BenchError> {
    let Output { code, err, .. } = output(command).await;
    (code == Some(0)).then_some(()).ok_or_else(|| {
        BenchError::Wrong(format!("{:?} failed: {err}", command.as_std().get_args()))
    })
}

pub(super) async fn until(
    event: &str,
    mut holds: impl AsyncFnMut() -> bool,
) -> Result<(), BenchError> {
    let deadline = Instant::now() + MACHINE_TIMEOUT;
    while !holds().await {
        if Instant::now() > deadline {
            return Err(BenchError::Wrong(format!("timed out until {event}")));
        }
        sleep(Duration::from_millis(300)).await;
    }
    Ok(())
}

impl Access {
    pub(super) const fn count(&self) -> usize {
        self.networks.len()
    }

    /// From three nodes, the last one is a worker.
    pub(super) fn admins(&self) -> usize {
        (self.count() - 1).max(2)
    }

    /// Runs a command on a node. Arguments cannot contain spaces, and files are relative to the root.
    pub(super) async fn cli(&self, at: usize, line: &str) -> Output {
        let mut command = Command::new(&self.exe);
        command
            .env_clear()
            .env("HOME", &self.root)
            .env("STARLING_DATA_DIR", data_dir(&self.root, &format!("n{at}")));
        output(command.args(line.split(' ')).current_dir(&self.root)).await
    }

    /// Runs and logs a command. Returns whether it was acknowledged.
    pub(super) async fn order(&self, at: usize, line: &str) -> bool {
        let Output { code, err, .. } = self.cli(at, line).await;
        let result = if code == Some(0) {
            "ok"
        } else {
            err.lines().last().unwrap_or("failed")
        };
        log(&format!("n{at}: starling {line}: {result}"));
        code == Some(0)
    }

    /// A list in the JSON of a command.
    pub(super) async fn list(&self, at: usize, line: &str, key: &str) -> Option<Vec<Value>> {
        let json: Value =
            serde_json::from_str(&self.cli(at, &format!("{line} --json")).await.out).ok()?;
        json[key].as_array().cloned()
    }

    /// The body of a successful response from a node's ingress.
    pub(super) async fn get(
        &self,
        at: usize,
        job: &str,
        path: &str,
        seconds: u64,
    ) -> Option<String> {
        let (network, request) = (
            self.networks[at].clone(),
            format!("GET {path} HTTP/1.0\r\nHost: {job}.test\r\n\r\n"),
        );
        let exchange = move || {
            enter(&network).ok()?;
            let (mut stream, mut response) = (
                TcpStream::connect((Ipv4Addr::LOCALHOST, 80)).ok()?,
                String::new(),
            );
            stream
                .set_read_timeout(Some(Duration::from_secs(seconds)))
                .ok()?;
            stream.write_all(request.as_bytes()).ok()?;
            stream.read_to_string(&mut response).ok()?;
            let (head, body) = response.split_once("\r\n\r\n")?;
            (head.split(' ').nth(1) == Some("200")).then(|| body.to_owned())
        };
        // A thread of the runtime would stay in the node's namespace.
        let (sender, response) = tokio::sync::oneshot::channel();
        std::thread::spawn(move || sender.send(exchange()));
        response.await.ok()?
    }
}

/// The fields are dropped in order.
pub(super) struct Lab {
    pub(super) access: Access,
    pub(super) has_containers: bool,
    pub(super) machines: Vec<Machine>,
    pub(super) network: TestNetwork,
    _root: TempDir,
}

impl Lab {
    pub(super) fn create(
        exe: &Path,
        count: usize,
        has_containers: bool,
    ) -> Result<Self, BenchError> {
        let network = TestNetwork::create(count)?;
        let dir = tempfile::Builder::new()
            .prefix("starling-endure-")
            .tempdir()
            .map_err(BenchError::io("cannot create a temporary directory"))?;
        let (root, mut machines) = (dir.path().to_owned(), Vec::new());
        for at in 0..count {
            let disk = Disk::create(&root, &format!("n{at}"))?;
            machines.push(Machine::new(
                format!("n{at}"),
                root.clone(),
                network.file(at),
                disk,
            ));
        }
        fs::write(root.join("config.toml"), format!("retention = '{}s'\ningress = true\nacme = 'off'\nprobe_budget = 0\nno_mdns = true\nno_vms = true\nno_containers = {}\n", RETENTION.as_secs(), !has_containers))
.map_err(BenchError::io("cannot write the configuration"))?;
        let exe = exe
            .canonicalize()
            .map_err(BenchError::io("cannot find the daemon"))?;
        let access = Access {
            exe,
            root,
            networks: (0..count).map(|at| network.file(at)).collect(),
        };
        Ok(Self {
            access,
            has_containers,
            machines,
            network,
            _root: dir,
        })
    }

    /// Founds the cluster, and gives each runtime the image.
    pub(super) async fn start(&mut self) -> Result<(), BenchError> {
        self.boot(0, &[]).await?;
        for at in 1..self.machines.len() {
            self.join(at, &[]).await?;
        }
        let script = r#"cd "$0" && if [ -e image.tar ]; then docker load -i image.tar; else
mkdir image && cp "$(command -v busybox)" image && tar -cC image . | docker import - "$1" && docker save -o image.tar "$1"; fi"#;
        for machine in self.machines.iter().filter(|_| self.has_containers) {
            run(Command::from(machine.command())
                .args(["sh", "-c", script])
                .arg(&self.access.root)
                .arg(IMAGE))
            .await?;
        }
        self.connected().await
    }

    /// Starts a daemon, and its machine if that is off.
    pub(super) async fn boot(&mut self, at: usize, flags: &[&str]) -> Result<(), BenchError> {
        let (machine, access) = (&mut self.machines[at], &self.access);
        if !machine.is_on() {
            machine.power_on().map_err(BenchError::io(
                "cannot create a machine with nsenter and unshare",
            ))?;
            machine
                .start_git_server()
                .map_err(BenchError::io("cannot start a git server"))?;
            if self.has_containers {
                machine
                    .start_runtime()
                    .map_err(BenchError::io("cannot start dockerd"))?;
                until("dockerd responds", async || {
                    run(Command::from(machine.command()).args(["docker", "version"]))
                        .await
                        .is_ok()
                })
                .await?;
            }
            self.network.reconnect(at)?;
        }
        let config = format!("--config={}/config.toml", access.root.display());
        machine
            .start_daemon(&access.exe, &[flags, &[&config]].concat())
            .map_err(BenchError::io("cannot start a daemon"))?;
        until(&format!("n{at} responds"), async || {
            !machine.daemon_runs() || access.cli(at, "nodes").await.code == Some(0)
        })
        .await?;
        if machine.daemon_runs() {
            return Ok(());
        }
        let log = fs::read_to_string(machine.file("log")).unwrap_or_default();
        Err(BenchError::Wrong(format!(
            "n{at} does not start: {}",
            log.lines().last().unwrap_or_default()
        )))
    }

    /// Starts a daemon with a token from another admin.
    pub(super) async fn join(&mut self, at: usize, flags: &[&str]) -> Result<(), BenchError> {
        let role = if at < self.access.admins() {
            "admin"
        } else {
            "worker"
        };
        let token = self
            .access
            .cli(
                usize::from(at == 0),
                &format!("token --for 1h --role {role}"),
            )
            .await;
        let token = token
            .out
            .split_whitespace()
            .last()
            .ok_or(BenchError::Wrong(token.err))?;
        self.boot(at, &[flags, &["--join", token]].concat()).await
    }

    pub(super) async fn end_daemon(&mut self, at: usize, signal: Signal) -> Result<(), BenchError> {
        self.machines[at].signal(signal);
        until(&format!("n{at} exits"), async || {
            !self.machines[at].daemon_runs()
        })
        .await
    }

    pub(super) async fn shut_down(&mut self, at: usize) -> Result<(), BenchError> {
        self.end_daemon(at, Signal::TERM).await?;
        self.machines[at].power_off();
        Ok(self.network.disconnect(at)?)
    }

    pub(super) async fn cut_power(&mut self, at: usize) -> Result<(), BenchError> {
        self.network.disconnect(at)?;
        let machine = &mut self.machines[at];
        machine.power_off();
        // The error aborts the file system's journal, so that unmounting flushes nothing.
        machine
            .disk
            .wear_out()
            .map_err(BenchError::io("cannot stop a disk"))?;
        Ok(machine.disk.recover().await?)
    }

    /// Destroys all nodes, and founds a new cluster on the first machine.
    pub(super) async fn start_anew(&mut self) -> Result<(), BenchError> {
        for at in 0..self.machines.len() {
            self.cut_power(at).await?;
        }
        fs::remove_dir_all(self.machines[0].dir())
            .map_err(BenchError::io("cannot erase a node"))?;
        self.boot(0, &[]).await
    }

    /// Removes a node without power. On a busy machine its links count as far, so its death takes longer to detect.
    pub(super) async fn remove(&self, at: usize) -> Result<(), BenchError> {
        let (admin, line) = (usize::from(at == 0), format!("nodes rm n{at} --force"));
        until(&format!("n{at} is removed"), async || {
            self.access.order(admin, &line).await
        })
        .await
    }

    pub(super) async fn connected(&self) -> Result<(), BenchError> {
        for at in 0..self.machines.len() {
            until(&format!("n{at} sees all nodes"), async || {
                let nodes = self
                    .access
                    .list(at, "nodes", "items")
                    .await
                    .unwrap_or_default();
                nodes.iter().filter(|it| it["state"] == "alive").count() == self.machines.len()
            })
            .await?;
        }
        Ok(())
    }
}
