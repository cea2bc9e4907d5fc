//! Leases of containers. A runtime keeps containers alive without the daemon, so a guard process kills those whose lease
//! expires. It reads renewals from a named pipe, which the next daemon opens too, and exits when no lease remains.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use rustix::fs::{CWD, Mode, OFlags, mkfifoat, open};
use rustix::io::Errno;
use starling_runner::client::ExecConfig;
use starling_runner::runner::{Key, Signals};
use starling_runner::{is_cancelled, monotonic, paths};
use starling_sorted::{SortedMap, SortedSet};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::unix::pipe::Receiver;
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::{ContainerAddress, Containers};

/// The argument that makes the hidden subcommand this guard.
pub(crate) const GUARD_ARG: &str = "lease-guard";
/// Interval at which the guard reads the clock. Timers stop during suspend, but leases keep running.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum wait for the runtime.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);
/// Time after an expiry for which the guard retries, in nanoseconds.
const RETRY_TIME: u64 = 600 * 1_000_000_000;

/// One line of the pipe: a container, and its expiry on the monotonic clock.
type Renewal = (ContainerAddress, u64);

/// The daemon's side of the guard.
#[derive(Debug)]
pub(super) struct Leases {
    config: ExecConfig,
    /// The leases that must be cancelled at the end of their tasks.
    tasks: Mutex<SortedMap<Key, Lease>>,
}

#[derive(Debug, Default)]
struct Lease {
    until: u64,
    /// Every address that the guard has got. A container is first known by its name, and after a rename by its ID.
    addresses: SortedSet<ContainerAddress>,
}

impl Leases {
    pub(super) fn new(config: &ExecConfig) -> Self {
        Self {
            config: config.clone(),
            tasks: Mutex::default(),
        }
    }

    fn send(&self, renewal: &Renewal) -> io::Result<()> {
        let (config, line) = (&self.config, serde_json::to_string(renewal)? + "\n");
        let path = config.dir.join(paths::LEASES);
        let pipe = |access| {
            open(
                &path,
                access | OFlags::NONBLOCK | OFlags::CLOEXEC,
                Mode::empty(),
            )
            .map(File::from)
        };
        match pipe(OFlags::WRONLY) {
            Ok(mut pipe) => return pipe.write_all(line.as_bytes()),
            Err(_) if is_cancelled(renewal.1) => return Ok(()),
            Err(Errno::NOENT) => mkfifoat(CWD, &path, Mode::RUSR | Mode::WUSR)?,
            // No guard is reading.
            Err(Errno::NXIO) => {}
            Err(error) => return Err(error.into()),
        }
        let mut pipe = pipe(OFlags::RDWR)?;
        pipe.write_all(line.as_bytes())?;
        let mut guard = Command::new(&config.exe);
        guard
            .args(&config.enter_args)
            .arg(GUARD_ARG)
            .process_group(0);
        guard
            .stdin(pipe)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map(drop)
    }
}

impl Containers {
    /// Has a task's containers killed at `until`, unless the lease is renewed.
    pub(crate) fn lease(&self, key: Key, until: u64) {
        let addresses = self.addresses(key);
        let mut tasks = self.shared.leases.tasks.lock();
        let is_first = !tasks.contains_key(&key);
        let lease = tasks.entry(key).or_default();
        lease.until = until;
        lease.addresses.extend(addresses.iter().cloned());
        drop(tasks);
        for address in addresses {
            if let Err(error) = self.shared.leases.send(&(address, until))
                && is_first
            {
                tracing::warn!(task = %key.0, %error, "cannot guard the lease of a container");
            }
        }
    }

    /// Sends the lease to the guard again, under the container's ID.
    pub(super) fn repeat_lease(&self, key: Key) {
        let until = self
            .shared
            .leases
            .tasks
            .lock()
            .get(&key)
            .map(|lease| lease.until);
        until.into_iter().for_each(|until| self.lease(key, until));
    }

    pub(super) fn end_lease(&self, key: Key) {
        let Some(mut lease) = self.shared.leases.tasks.lock().remove(&key) else {
            return;
        };
        lease.addresses.extend(self.addresses(key));
        for address in lease.addresses {
            // Otherwise the guard finds at the expiry that the container has ended.
            let _ = self.shared.leases.send(&(address, u64::MAX));
        }
    }

    /// Cancels the leases of all tasks that are not `running`, so that the guard does not outlive a shutdown.
    pub(super) fn end_leases_except(&self, running: &SortedSet<Key>) {
        let leased = Vec::from_iter(self.shared.leases.tasks.lock().keys().copied());
        for key in leased.into_iter().filter(|key| !running.contains(key)) {
            self.end_lease(key);
        }
    }

    /// They are also known while the runtime is unreachable, because its containers may keep running.
    fn addresses(&self, key: Key) -> Vec<ContainerAddress> {
        let Some(socket) = self.shared.last_socket.lock().clone() else {
            return Vec::new();
        };
        self.names(key)
            .into_iter()
            .map(|name| ContainerAddress {
                socket: socket.clone(),
                name,
            })
            .collect()
    }
}

/// The guard process. Its standard input is the pipe.
pub(crate) fn guard_main() -> io::Result<()> {
    // Killing all processes by the program's name spares it.
    let _ = rustix::thread::set_name(c"lease-guard");
    let _signals = Signals::register()?;
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(guard())
}

async fn guard() -> io::Result<()> {
    let pipe = Receiver::from_owned_fd(io::stdin().as_fd().try_clone_to_owned()?)?;
    let (mut lines, mut leases) = (BufReader::new(pipe).lines(), SortedMap::new());
    let mut checks = interval(CHECK_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    checks.reset();
    let mut terminate = signal(SignalKind::terminate())?;
    loop {
        tokio::select! {
            biased;
            line = lines.next_line() => leases.extend(serde_json::from_str::<Renewal>(&line?.ok_or(io::ErrorKind::UnexpectedEof)?)),
            // At the end of a shutdown, systemd sends this signal and waits for every process. The runtime has stopped by
            // then, so the guard could not kill anything. While it runs, the leases are still enforced.
            _ = terminate.recv() => leases.retain(|container: &ContainerAddress, _| UnixStream::connect(&container.socket).is_ok()),
            _ = checks.tick() => {
                kill_expired(&mut leases).await;
                if leases.is_empty() {
                    return Ok(());
                }
            }
        }
    }
}

async fn kill_expired(leases: &mut SortedMap<ContainerAddress, u64>) {
    let now = monotonic();
    leases.retain(|_, until| !is_cancelled(*until));
    let kills = leases
        .extract_if(.., |_, until| *until <= now)
        .map(async |(container, until)| {
            let has_ended = timeout(KILL_TIMEOUT, container.kill()).await == Ok(true);
            (!has_ended && now - until < RETRY_TIME).then_some((container, until))
        });
    let survivors = join_all(kills).await;
    leases.extend(survivors.into_iter().flatten());
}
