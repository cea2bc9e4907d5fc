//! The disks on which a runtime keeps its data.

use std::path::{Path, PathBuf};

use bollard::models::SystemInfo;
use rustix::fs::statvfs;
use serde::Deserialize;

use super::client::ImageStore;

/// The socket, the configuration and the default data directory of the machine's containerd.
const CONTAINERD_SOCKET: &str = "/run/containerd/containerd.sock";
const CONTAINERD_CONFIG: &str = "/etc/containerd/config.toml";
const CONTAINERD_ROOT: &str = "/var/lib/containerd";

#[derive(Deserialize)]
struct ContainerdConfig {
    root: PathBuf,
}

/// The data directory of the machine's containerd, if Docker keeps its images there. A containerd that Docker starts
/// itself uses Docker's directory.
pub(super) async fn containerd_root(store: ImageStore, info: &SystemInfo) -> Option<PathBuf> {
    let socket = info.containerd.as_ref()?.address.as_deref()?;
    if store == ImageStore::Classic || !socket.ends_with(CONTAINERD_SOCKET) {
        return None;
    }
    let text = tokio::fs::read_to_string(CONTAINERD_CONFIG)
        .await
        .unwrap_or_default();
    let config = toml::from_str::<ContainerdConfig>(&text);
    Some(config.map_or_else(|_| CONTAINERD_ROOT.into(), |config| config.root))
}

/// Whether less than a tenth of a directory's disk is available, and less than 10 GiB.
pub(super) fn is_nearly_full(directory: &Path) -> bool {
    statvfs(directory).is_ok_and(|disk| {
        disk.f_bavail < disk.f_blocks / 10 && disk.f_bavail.saturating_mul(disk.f_frsize) < 10 << 30
    })
}

/// Free bytes on a directory's disk; 0 if it has no free inode.
pub(super) fn free_space(directory: &Path) -> Option<u64> {
    let disk = statvfs(directory).ok()?;
    // Some file systems report no inode counts.
    let is_full = disk.f_files > 0 && disk.f_ffree == 0;
    Some(if is_full {
        0
    } else {
        disk.f_bfree.saturating_mul(disk.f_frsize)
    })
}
