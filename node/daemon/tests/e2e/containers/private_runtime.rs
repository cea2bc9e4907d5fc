//! A private container runtime that a test can stop and restart.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use starling_api::{JobRequest, PullPolicy};

use super::runtime::{ARCH, Kind, archive, docker, image_folder, or_skipped, run};
use crate::world::{SOON, is_root, temp_dir, until};

/// The image of these tests.
const IMAGE: &str = "starling-e2e-own:1";

fn program() -> &'static str {
    match Kind::under_test() {
        Kind::Installed | Kind::Docker29 => "dockerd",
        Kind::Podman => "podman",
    }
}

/// A container runtime in a temporary directory. Dropping it removes its containers.
pub(super) struct PrivateRuntime {
    directory: tempfile::TempDir,
    child: Option<Child>,
    flags: Vec<&'static str>,
    /// The network namespace to join. With `None` the runtime gets a new one.
    network: Option<PathBuf>,
}

impl PrivateRuntime {
    /// Starts a runtime with the test image and additional `dockerd` flags, which Podman does not get.
    pub(super) async fn with(flags: &[&'static str]) -> Option<Self> {
        Self::on(flags, None).await
    }

    /// Starts a runtime with the test image on a file system of this size.
    pub(super) async fn on_disk(bytes: u64) -> Option<Self> {
        Self::on(&[], Some(bytes)).await
    }

    /// Starts a runtime with the test image in a machine's network namespace.
    pub(super) async fn in_network(network: PathBuf) -> Option<Self> {
        let runtime = || Self::make(Vec::new(), None, Some(network));
        Self::with_image(or_skipped(runtime)?).await
    }

    /// Starts a runtime without images.
    pub(super) async fn empty() -> Option<Self> {
        let runtime = or_skipped(|| Self::make(Vec::new(), None, None))?;
        runtime.answers().await;
        Some(runtime)
    }

    async fn on(flags: &[&'static str], disk: Option<u64>) -> Option<Self> {
        Self::with_image(or_skipped(|| Self::make(flags.to_vec(), disk, None))?).await
    }

    async fn with_image(runtime: Self) -> Option<Self> {
        runtime.answers().await;
        let image = image_folder(IMAGE, ARCH).unwrap();
        runtime
            .docker(&["load", "-i", &archive(image.path()).unwrap()])
            .unwrap();
        Some(runtime)
    }

    fn make(
        flags: Vec<&'static str>,
        disk: Option<u64>,
        network: Option<PathBuf>,
    ) -> Result<Self, String> {
        if !is_root() {
            return Err("a private container runtime needs root".to_owned());
        }
        run("unshare", &["--net", program(), "--version"])?;
        let mut runtime = Self {
            directory: temp_dir(),
            child: None,
            flags,
            network,
        };
        if let Some(bytes) = disk {
            let size = format!("size={bytes}");
            let path = runtime.directory.path().display().to_string();
            run("mount", &["-t", "tmpfs", "-o", &size, "tmpfs", &path])?;
        }
        runtime.start()?;
        Ok(runtime)
    }

    /// A job that runs a shell script in the test image.
    pub(super) fn job(script: &str) -> JobRequest {
        JobRequest {
            image: Some(IMAGE.into()),
            pull: Some(PullPolicy::Never),
            ..JobRequest::new(["sh", "-c", script])
        }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(super) fn socket(&self) -> String {
        format!("unix://{}", self.path("e.sock").display())
    }

    pub(super) fn start(&mut self) -> Result<(), String> {
        let problem = |error: std::io::Error| format!("{}: {error}", program());
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.path("log"))
            .map_err(problem)?;
        // Use another network namespace, because the bridge has the same name as that of the machine's runtime.
        let mut command = match &self.network {
            None => Command::new("unshare"),
            Some(_) => Command::new("nsenter"),
        };
        let network = self.network.as_ref();
        let network = network.map_or_else(String::new, |file| format!("={}", file.display()));
        command.arg(format!("--net{network}")).arg(program());
        match Kind::under_test() {
            Kind::Installed | Kind::Docker29 => {
                self.configure_docker(&mut command).map_err(problem)?
            }
            Kind::Podman => self.configure_podman(&mut command),
        }
        let child = command
            .stdin(Stdio::null())
            .stdout(log.try_clone().map_err(problem)?)
            .stderr(log)
            .spawn()
            .map_err(problem)?;
        self.child = Some(child);
        Ok(())
    }

    fn configure_docker(&self, dockerd: &mut Command) -> std::io::Result<()> {
        // Otherwise dockerd would read the machine's configuration.
        std::fs::write(self.path("c.json"), "{}")?;
        // Otherwise dockerd would wait for the containerd of a killed predecessor.
        let _ = std::fs::remove_file(self.path("exec/containerd/containerd.pid"));
        dockerd
            .arg("--config-file")
            .arg(self.path("c.json"))
            .arg("--data-root")
            .arg(self.path("data"))
            .arg("--exec-root")
            .arg(self.path("exec"))
            .arg("--pidfile")
            .arg(self.path("pid"))
            .args(["-H", &self.socket(), "--iptables=false", "--ip-masq=false"])
            .args(&self.flags);
        // This driver works on any file system, but it would disable the containerd store.
        if Kind::under_test() == Kind::Installed {
            dockerd.args(["--storage-driver", "vfs"]);
        }
        Ok(())
    }

    fn configure_podman(&self, podman: &mut Command) {
        podman
            .arg("--root")
            .arg(self.path("data"))
            .arg("--runroot")
            .arg(self.path("run"))
            .arg("--tmpdir")
            .arg(self.path("exec"))
            .arg("--network-config-dir")
            .arg(self.path("networks"))
            .args(["system", "service", "--time", "0", &self.socket()]);
    }

    pub(super) fn docker(&self, args: &[&str]) -> Result<String, String> {
        docker(&[&["-H", &self.socket()], args].concat())
    }

    /// Removes all running containers, as a machine failure would.
    pub(super) fn lose_containers(&self) {
        for id in self.docker(&["ps", "-q"]).unwrap().lines() {
            // The container may exit in the meantime.
            let _ = self.docker(&["rm", "-f", id]);
        }
    }

    pub(super) async fn answers(&self) {
        until("the container runtime responds", SOON, async || {
            self.docker(&["info"]).map(drop)
        })
        .await;
    }

    /// Stops the runtime with a signal. SIGTERM also stops its containers, unless it runs with `--live-restore`.
    pub(super) fn end(&mut self, signal: Signal) {
        if let Some(mut child) = self.child.take() {
            if let Some(pid) = Pid::from_raw(child.id().cast_signed()) {
                let _ = kill_process(pid, signal);
            }
            let _ = child.wait();
        }
    }

    /// Waits until the runtime has no containers.
    pub(super) async fn is_empty(&self) {
        until("no container is left", SOON, async || {
            match self.docker(&["ps", "-aq"]).unwrap() {
                none if none.trim().is_empty() => Ok(()),
                some => Err(some),
            }
        })
        .await;
    }
}

impl Drop for PrivateRuntime {
    fn drop(&mut self) {
        // Containers that would outlive the runtime can only be removed through it.
        let left = self.docker(&["ps", "-aq"]).unwrap_or_default();
        for id in left.lines() {
            let _ = self.docker(&["rm", "-f", id]);
        }
        self.end(Signal::TERM);
        // Unmount its file system, and any mounts left after a kill.
        let mounts = std::fs::read_to_string("/proc/mounts").unwrap_or_default();
        let directory = self.directory.path().display().to_string();
        let targets = mounts.lines().filter_map(|line| line.split(' ').nth(1));
        let ours: Vec<&str> = targets.filter(|at| at.starts_with(&directory)).collect();
        for target in ours.into_iter().rev() {
            let _ = run("umount", &["-l", target]);
        }
    }
}
