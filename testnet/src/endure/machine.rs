//! One machine of a history. It has its own network, processes, boot ID, clock, disk and container runtime, so a power
//! cut ends all its processes and loses the writes that were not flushed.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use starling_fleet::disks::Disk;

use super::app::processes;

/// The machine's first process. When its input closes, the kernel kills all the others.
const INIT: &str = "mount -t tmpfs -o mode=755 run /run && mount -t tmpfs shm /dev/shm && cd /proc/sys/kernel/random && \
cat uuid >/run/boot_id && mount --bind /run/boot_id boot_id && echo && cat; :";

pub(super) struct Machine {
    pub(super) name: String,
    root: PathBuf,
    network: PathBuf,
    init: Option<Child>,
    daemon: Option<Child>,
    runtime: Option<Child>,
    git_server: Option<Child>,
    /// The path of libfaketime, once the machine has had a wrong clock.
    pub(super) faketime: Option<PathBuf>,
    pub(super) disk: Disk,
}

/// The data directory of a machine.
pub(super) fn data_dir(root: &Path, name: &str) -> PathBuf {
    root.join(name).join("data")
}

fn remove_cgroup(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let _ = fs::remove_dir(entry.path());
    }
    let _ = fs::remove_dir(dir);
}

impl Machine {
    pub(super) const fn new(name: String, root: PathBuf, network: PathBuf, disk: Disk) -> Self {
        Self {
            name,
            root,
            network,
            init: None,
            daemon: None,
            runtime: None,
            git_server: None,
            faketime: None,
            disk,
        }
    }

    pub(super) fn dir(&self) -> PathBuf {
        data_dir(&self.root, &self.name)
    }

    /// A file of this machine that is not on its disk.
    pub(super) fn file(&self, extension: &str) -> PathBuf {
        self.root.join(&self.name).with_extension(extension)
    }

    fn cgroup(&self) -> String {
        format!("starling-endure-{}-{}", std::process::id(), self.name)
    }

    pub(super) const fn is_on(&self) -> bool {
        self.init.is_some()
    }

    pub(super) fn power_on(&mut self) -> io::Result<()> {
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net={}", self.network.display()))
            .args([
                "unshare",
                "--pid",
                "--fork",
                "--mount-proc",
                "sh",
                "-c",
                INIT,
            ]);
        let init = self.init.insert(
            command
                .process_group(0)
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()?,
        );
        init.stdout
            .as_mut()
            .ok_or(io::ErrorKind::BrokenPipe)?
            .read_exact(&mut [0])
    }

    /// A command that runs on the machine, which must be on. It gets none of the user's settings.
    pub(super) fn command(&self) -> Command {
        let (mut command, pid) = (
            Command::new("nsenter"),
            self.init.as_ref().map_or(0, Child::id),
        );
        for (flag, file) in [
            ("net", "net"),
            ("mount", "mnt"),
            ("pid", "pid_for_children"),
        ] {
            command.arg(format!("--{flag}=/proc/{pid}/ns/{file}"));
        }
        command
            .env_clear()
            .envs(std::env::vars_os().filter(|it| it.0 == "PATH" || it.0 == "STARLING_LOG"))
            .env("HOME", "/run");
        command
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        command
    }

    fn log(&self, extension: &str) -> io::Result<File> {
        File::options()
            .create(true)
            .append(true)
            .open(self.file(extension))
    }

    pub(super) fn start_runtime(&mut self) -> io::Result<()> {
        fs::write(self.file("json"), "{}")?;
        let mut command = self.command();
        command.args([
            "dockerd",
            "--storage-driver=vfs",
            "--iptables=false",
            "--ip-masq=false",
            "--exec-opt=native.cgroupdriver=cgroupfs",
        ]);
        command
            .arg(format!("--cgroup-parent=/{}", self.cgroup()))
            .arg("--config-file")
            .arg(self.file("json"))
            .arg("--data-root")
            .arg(self.file("docker"));
        self.runtime = Some(command.stderr(self.log("runtime")?).spawn()?);
        Ok(())
    }

    /// Serves the repositories in the root on the machine's own loopback, so that each side of a partition reaches them.
    pub(super) fn start_git_server(&mut self) -> io::Result<()> {
        let mut command = self.command();
        command
            .args([
                "git",
                "daemon",
                "--listen=127.0.0.1",
                "--reuseaddr",
                "--export-all",
            ])
            .arg(format!("--base-path={}", self.root.display()));
        self.git_server = Some(command.stderr(self.log("git")?).spawn()?);
        Ok(())
    }

    pub(super) fn start_daemon(&mut self, exe: &Path, flags: &[&str]) -> io::Result<()> {
        let mut command = self.command();
        if let Some(library) = &self.faketime {
            command.args([
                "env",
                "FAKETIME_DONT_FAKE_MONOTONIC=1",
                "FAKETIME_CACHE_DURATION=1",
                "NO_FAKE_STAT=1",
            ]);
            command
                .arg(format!("LD_PRELOAD={}", library.display()))
                .env("FAKETIME_TIMESTAMP_FILE", self.file("clock"));
        }
        command
            .arg(exe)
            .args(["up", "--name", &self.name])
            .args(flags)
            .arg("--data-dir")
            .arg(self.dir());
        self.daemon = Some(
            command
                .env("STARLING_TASK_USER", "root")
                .stderr(self.log("log")?)
                .spawn()?,
        );
        Ok(())
    }

    pub(super) fn daemon_runs(&mut self) -> bool {
        self.daemon
            .as_mut()
            .is_some_and(|it| matches!(it.try_wait(), Ok(None)))
    }

    pub(super) fn signal(&self, signal: Signal) {
        let is_ours = |words: &[String]| {
            words.iter().any(|it| it == "up")
                && words.last().is_some_and(|it| Path::new(it) == self.dir())
        };
        // nsenter stops when its child does.
        let targets = processes()
            .filter(|(_, words)| is_ours(words) && (words[1] == "up" || signal == Signal::CONT));
        for pid in targets.filter_map(|(pid, _)| Pid::from_raw(pid)) {
            // It may have exited meanwhile.
            let _ = kill_process(pid, signal);
        }
    }

    /// Kills all processes of the machine.
    pub(super) fn power_off(&mut self) {
        self.signal(Signal::CONT);
        for mut child in [
            self.init.take(),
            self.daemon.take(),
            self.runtime.take(),
            self.git_server.take(),
        ]
        .into_iter()
        .flatten()
        {
            // Waiting closes the child's input first.
            let _ = child.wait();
        }
        starling_fleet::clear_groups(&self.dir().join("tasks"));
        let top = PathBuf::from("/sys/fs/cgroup");
        let hierarchies = fs::read_dir(&top)
            .into_iter()
            .flatten()
            .flatten()
            .map(|it| it.path());
        hierarchies
            .chain([top.clone()])
            .for_each(|it| remove_cgroup(&it.join(self.cgroup())));
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.power_off();
    }
}
