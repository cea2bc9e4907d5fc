//! This machine's container runtime, a test image for it, and checks for leftover containers.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use serde_json::json;
use starling_testing::{has_programs, skipped, static_busybox};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinHandle;

use crate::needs::{Part, need};
use crate::world::{SOON, World, until};

/// This machine's architecture, as OCI images name it.
pub(crate) const ARCH: &str = if cfg!(target_arch = "aarch64") {
    "arm64"
} else {
    "amd64"
};

/// Docker's default socket.
const SOCKET: &str = "/var/run/docker.sock";

/// The runtime at [`SOCKET`]. Private runtimes are of the same kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The machine's own Docker.
    Installed,
    /// Docker 29 with the containerd store.
    Docker29,
    Podman,
}

impl Kind {
    /// `.ci/with-runtime` names the runtime that it has started.
    pub(crate) fn under_test() -> Self {
        match std::env::var("STARLING_TEST_RUNTIME").as_deref() {
            Err(_) => Self::Installed,
            Ok("docker-29") => Self::Docker29,
            Ok("podman-5") => Self::Podman,
            Ok(other) => panic!("STARLING_TEST_RUNTIME names the unknown runtime {other}"),
        }
    }
}

/// Whether the runtime is Podman, for which a test is skipped because of this `limit`.
pub(crate) fn is_skipped_on_podman(limit: &str) -> bool {
    let is_podman = Kind::under_test() == Kind::Podman;
    if is_podman {
        eprintln!("skipped: {limit}");
    }
    is_podman
}

/// The container runtime, with an image for one test. Dropping it removes the image and any containers that a failed
/// test left.
pub(crate) struct Runtime {
    pub(crate) image: String,
    /// The nodes whose containers are checked at the end.
    nodes: Vec<String>,
}

impl Runtime {
    /// Loads an image with a statically linked busybox. Returns `None` if there is no runtime.
    pub(crate) fn get() -> Option<Self> {
        Self::of_arch(ARCH)
    }

    /// As [`Runtime::get`], with an image that declares this architecture.
    pub(crate) fn of_arch(arch: &str) -> Option<Self> {
        or_skipped(|| Self::make(arch))
    }

    fn make(arch: &str) -> Result<Self, String> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        docker(&["info"])?;
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let image = format!("starling-e2e-{}-{number}:1", std::process::id());
        let directory = image_folder(&image, arch)?;
        docker(&["load", "-i", &archive(directory.path())?])?;
        Ok(Self {
            image,
            nodes: Vec::new(),
        })
    }

    /// The names of the containers of a node.
    pub(crate) fn containers(node: &str) -> Vec<String> {
        let filter = format!("label=starling.node={node}");
        let format = ["--format", "{{.Names}}"];
        let args = [&["ps", "-a", "--filter", &filter], &format[..]].concat();
        let names = docker(&args).unwrap();
        names.lines().map(str::to_owned).collect()
    }

    /// Returns a member's node ID, and registers the node for the leftover check.
    pub(crate) async fn node(&mut self, world: &World, at: usize) -> String {
        let nodes = world.client(at).nodes().await.unwrap().items;
        let id = nodes.into_iter().find(|node| node.is_self).unwrap().id;
        if !self.nodes.contains(&id) {
            self.nodes.push(id.clone());
        }
        id
    }

    /// Shuts the cluster down, and asserts that none of its containers remains.
    pub(crate) async fn end(mut self, world: World) {
        for at in 0..world.fleet.members.len() {
            if world.member(at).pid().is_some() {
                self.node(&world, at).await;
            }
        }
        world.end().await;
        for node in &self.nodes {
            none_left(node).await;
        }
        remove_own_tags(&self.image);
        docker(&["rmi", &self.image]).unwrap();
    }
}

/// Waits until a node has no containers.
#[track_caller]
pub(crate) fn none_left(node: &str) -> impl Future<Output = ()> {
    until(
        "no container is left",
        SOON,
        async move || match Runtime::containers(node) {
            left if left.is_empty() => Ok(()),
            left => Err(format!("{left:?}")),
        },
    )
}

impl Drop for Runtime {
    fn drop(&mut self) {
        let of_image = format!("ancestor={}", self.image);
        let left = docker(&["ps", "-aq", "--filter", &of_image]).unwrap_or_default();
        for id in left.lines() {
            let _ = docker(&["rm", "-f", "-v", id]);
        }
        remove_own_tags(&self.image);
        let _ = docker(&["rmi", "-f", &self.image]);
    }
}

/// Removes the tags that nodes have given an image.
pub(super) fn remove_own_tags(image: &str) {
    let tags = docker(&[
        "image",
        "inspect",
        "--format",
        "{{join .RepoTags \" \"}}",
        image,
    ])
    .unwrap_or_default();
    // Podman also puts `localhost/` before the name of a loaded image.
    let is_own = |tag: &&str| tag.starts_with("localhost/starling-") && !tag.ends_with(image);
    for tag in tags.split_whitespace().filter(is_own) {
        let _ = docker(&["rmi", tag]);
    }
}

/// Sets up a part of a container test. If a tool is missing or `make` fails, the test is skipped.
pub(super) fn or_skipped<T>(make: impl FnOnce() -> Result<T, String>) -> Option<T> {
    need(Part::Containers);
    if !has_programs(&["docker"]) {
        return None;
    }
    static_busybox()?;
    make().inspect_err(|why| skipped(why)).ok()
}

/// Packs an image directory into an archive for `docker load`, and returns its path.
pub(super) fn archive(directory: &Path) -> Result<String, String> {
    let directory = directory.to_str().ok_or("the path is not UTF-8")?;
    let archive = format!("{directory}/image.tar");
    let parts = ["manifest.json", "config.json", "layer.tar"];
    run(
        "tar",
        &[&["-cf", &archive, "-C", directory], &parts[..]].concat(),
    )?;
    Ok(archive)
}

/// Creates a directory with an image's root file system, configuration and manifest.
pub(super) fn image_folder(image: &str, arch: &str) -> Result<tempfile::TempDir, String> {
    let busybox = run("sh", &["-c", "command -v busybox"])
        .map_err(|_| "there is no busybox (Debian's busybox-static)".to_owned())?;
    let problem = |error: std::io::Error| error.to_string();
    let directory = crate::world::temp_dir();
    let tree = directory.path().join("root");
    let bin = tree.join("bin");
    for dir in [&bin, &tree.join("tmp"), &tree.join("shared")] {
        std::fs::create_dir_all(dir).map_err(problem)?;
    }
    std::fs::copy(busybox.trim(), bin.join("busybox")).map_err(problem)?;
    for applet in run("busybox", &["--list"])?.lines() {
        // Some applets are listed twice.
        let _ = std::os::unix::fs::symlink("busybox", bin.join(applet));
    }
    // The image's ID depends only on its name, so that separate runtimes have the same image.
    std::fs::write(tree.join(".image"), image).map_err(problem)?;
    let layer = directory.path().join("layer.tar");
    let layer = layer.to_str().ok_or("the path is not UTF-8")?;
    let tree = tree.to_str().ok_or("the path is not UTF-8")?;
    let reproducible = ["--sort=name", "--mtime=@0"];
    run(
        "tar",
        &[&reproducible[..], &["-cf", layer, "-C", tree, "."]].concat(),
    )?;
    let digest = run("sha256sum", &[layer])?;
    let digest = digest.split_whitespace().next().unwrap_or_default();
    let config = json!({
        "architecture": arch,
        "os": "linux",
        "config": { "Env": ["PATH=/bin"] },
        "rootfs": { "type": "layers", "diff_ids": [format!("sha256:{digest}")] },
    });
    let manifest = json!([{
        "Config": "config.json",
        "RepoTags": [image],
        "Layers": ["layer.tar"],
    }]);
    for (name, text) in [("config.json", config), ("manifest.json", manifest)] {
        std::fs::write(directory.path().join(name), text.to_string()).map_err(problem)?;
    }
    Ok(directory)
}

pub(crate) fn docker(args: &[&str]) -> Result<String, String> {
    run("docker", args)
}

pub(super) fn run(program: &str, args: &[&str]) -> Result<String, String> {
    let output = Command::new(program)
        .args(args)
        .env_remove("DOCKER_HOST")
        .stdin(Stdio::null())
        .output()
        .map_err(|error| format!("{program}: {error}"))?;
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    } else {
        let output = String::from_utf8_lossy(&output.stderr);
        Err(format!("{program} {args:?}: {}", output.trim()))
    }
}

/// A proxy for the runtime's socket. Closing and reopening it simulates a runtime outage.
pub(crate) struct SocketProxy {
    path: PathBuf,
    /// The runtime's real socket.
    to: PathBuf,
    open: Option<JoinHandle<()>>,
}

impl SocketProxy {
    pub(crate) fn new(directory: &Path) -> Self {
        Self::to(directory, SOCKET.into())
    }

    pub(crate) fn to(directory: &Path, to: PathBuf) -> Self {
        let mut proxy = Self {
            path: directory.join("engine.sock"),
            to,
            open: None,
        };
        proxy.open();
        proxy
    }

    pub(crate) fn path(&self) -> &str {
        self.path.to_str().unwrap()
    }

    pub(crate) fn open(&mut self) {
        let listener = UnixListener::bind(&self.path).unwrap();
        let to = self.to.clone();
        self.open = Some(tokio::spawn(async move {
            let mut ways = tokio::task::JoinSet::new();
            while let Ok((mut near, _)) = listener.accept().await {
                let to = to.clone();
                ways.spawn(async move {
                    if let Ok(mut far) = UnixStream::connect(to).await {
                        let _ = tokio::io::copy_bidirectional(&mut near, &mut far).await;
                    }
                });
            }
        }));
    }

    /// Closes all connections and stops accepting new ones.
    pub(crate) async fn close(&mut self) {
        if let Some(open) = self.open.take() {
            open.abort();
            let _ = open.await;
        }
        std::fs::remove_file(&self.path).unwrap();
    }
}

impl Drop for SocketProxy {
    fn drop(&mut self) {
        if let Some(open) = &self.open {
            open.abort();
        }
    }
}

/// Occupies a free port, and returns the listener and the port.
pub(crate) fn taken_port() -> (Arc<std::net::TcpListener>, u16) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    (Arc::new(listener), port)
}
