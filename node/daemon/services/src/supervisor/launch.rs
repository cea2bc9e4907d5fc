//! Starts a proxy, or connects to those of an earlier daemon. Each listens at a socket of its own in the data directory.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use starling_proxy::channel::{self, Reader, Writer};
use starling_proxy::protocol::{Hello, Label, Notice};
use starling_sorted::SortedMap;
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

use crate::descriptors::Descriptors;

/// The hidden subcommand. Its argument is the path of the socket, or [`CHECK`].
pub const SUBCOMMAND: &str = "proxy";
/// The argument with which the subcommand only exits successfully. A daemon of 0.4.0 ends its proxy unless the
/// program that it reloads into does that. Remove it in 0.6.0.
pub const CHECK: &str = "--check";
const SOCKET: (&str, &str) = ("proxy-", ".sock");
/// Maximum time for a proxy to greet a daemon.
const GREETING_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time for a killed proxy to release its ports, in steps.
const EXIT_TIMEOUT: (u32, Duration) = (100, Duration::from_millis(20));
/// Settings of glibc's allocator. By default it caches seven blocks of each size, fewer than concurrent requests free.
const ALLOCATOR: (&str, &str) = (
    "GLIBC_TUNABLES",
    "glibc.malloc.tcache_count=256:glibc.malloc.mxfast=0",
);

/// A connection to a proxy.
pub(super) struct Attached {
    pub(super) reader: Reader,
    pub(super) writer: Writer,
    pub(super) hello: Hello,
    pub(super) socket: PathBuf,
    /// The numbers of the descriptors that it holds.
    pub(super) held: SortedMap<Label, u64>,
}

/// A name of `socket` that fits in a socket address, for as long as the returned directory is open.
fn short_name(socket: &Path) -> io::Result<(PathBuf, File)> {
    let dir = File::open(socket.parent().unwrap_or(socket))?;
    let name = socket.file_name().unwrap_or_default();
    Ok((
        Path::new("/proc/self/fd")
            .join(dir.as_raw_fd().to_string())
            .join(name),
        dir,
    ))
}

async fn attach(socket: PathBuf, descriptors: &Descriptors) -> io::Result<Attached> {
    let greet = async {
        let (name, _dir) = short_name(&socket)?;
        let (mut reader, writer) = channel::split(UnixStream::connect(name).await?);
        let mut kept = Vec::new();
        loop {
            match reader.next().await? {
                (Notice::Descriptor(label), files) => {
                    kept.extend(files.into_iter().map(|it| (label, it)))
                }
                (Notice::Hello(hello), _) => return io::Result::Ok((reader, writer, hello, kept)),
                _ => {}
            }
        }
    };
    match timeout(GREETING_TIMEOUT, greet)
        .await
        .unwrap_or_else(|late| Err(late.into()))
    {
        Ok((reader, writer, hello, kept)) => {
            let held = kept
                .into_iter()
                .map(|(label, file)| (label, descriptors.inherit(label, file).number));
            Ok(Attached {
                reader,
                writer,
                hello,
                socket,
                held: held.collect(),
            })
        }
        Err(error) => {
            remove(&socket).await;
            Err(error)
        }
    }
}

/// Connects to the proxies in a data directory, and takes their descriptors. One that does not respond is killed.
pub(super) async fn find(dir: &Path, descriptors: &Descriptors) -> Vec<Attached> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = entry.file_name();
        if name
            .to_str()
            .is_some_and(|it| it.starts_with(SOCKET.0) && it.ends_with(SOCKET.1))
        {
            match attach(entry.path(), descriptors).await {
                Ok(proxy) => found.push(proxy),
                Err(error) => tracing::debug!(%error, "an earlier proxy is gone"),
            }
        }
    }
    found
}

pub(super) async fn start(dir: &Path, descriptors: &Descriptors) -> io::Result<Attached> {
    let socket = dir.join(format!(
        "{}{:016x}{}",
        SOCKET.0,
        rand::random::<u64>(),
        SOCKET.1
    ));
    let spawn = || {
        let (name, _dir) = short_name(&socket)?;
        let listener = UnixListener::bind(&name)?;
        fs::set_permissions(&name, Permissions::from_mode(0o600))?;
        // This link stays valid after an upgrade has replaced the file.
        let mut command = Command::new("/proc/self/exe");
        command
            .arg0("starling-proxy")
            .arg(SUBCOMMAND)
            .arg(&socket)
            .current_dir("/");
        command
            .stdin(OwnedFd::from(listener))
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        if std::env::var_os(ALLOCATOR.0).is_none() {
            command.env(ALLOCATOR.0, ALLOCATOR.1);
        }
        command.spawn()
    };
    let pid = spawn()
        .inspect_err(|_| drop(fs::remove_file(&socket)))?
        .id();
    match attach(socket, descriptors).await {
        Ok(proxy) => Ok(proxy),
        Err(error) => Err(reap(pid).await.map_or(error, io::Error::other)),
    }
}

/// The process that was started with this socket. Unlike a stored ID, that is never another program's.
fn process_of(socket: &Path) -> Option<Pid> {
    fs::read_dir("/proc").ok()?.flatten().find_map(|entry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let line = fs::read(entry.path().join("cmdline")).ok()?;
        let expected = [SUBCOMMAND.as_bytes(), socket.as_os_str().as_bytes()];
        line.split(|byte| *byte == 0)
            .skip(1)
            .take(2)
            .eq(expected)
            .then_some(pid)
    })
}

/// Kills a proxy unless it has exited, and deletes its socket.
pub(super) async fn remove(socket: &Path) {
    // A proxy that exits by itself deletes the socket.
    if fs::remove_file(socket).is_err() {
        return;
    }
    for _ in 0..EXIT_TIMEOUT.0 {
        if process_of(socket).is_none_or(|pid| kill_process(pid, Signal::KILL).is_err()) {
            return;
        }
        sleep(EXIT_TIMEOUT.1).await;
    }
}

/// Describes how a proxy has ended, if it was a child of this process. It remains one across a reload.
pub(super) async fn reap(pid: u32) -> Option<String> {
    let pid = Pid::from_raw(pid.cast_signed())?;
    for _ in 0..EXIT_TIMEOUT.0 {
        if let Some((_, status)) = waitpid(Some(pid), WaitOptions::NOHANG).ok()? {
            let signal = status
                .terminating_signal()
                .map(|it| format!("it was killed by signal {it}"));
            return signal
                .or_else(|| Some(format!("it exited with code {}", status.exit_status()?)));
        }
        sleep(EXIT_TIMEOUT.1).await;
    }
    None
}
