//! Task directories that share their input files. The files are written once, as the lower layer of one overlay mount
//! per task. The kernel copies a file to the task's own upper layer when the task modifies it.
//!
//! ```text
//!   layers/shared/KEY      the files that tasks share
//!   layers/tasks/NAME/     `upper`, `work` and a link `lower` for the task directory NAME
//! ```

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::SystemTime;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use starling_sorted::SortedSet;

use crate::index::is_idle;
use crate::whole::REMOVAL_DELAY;
use crate::{Store, digest};

const SHARED: &str = "layers/shared";
const TASKS: &str = "layers/tasks";
const LOWER: &str = "lower";
const UPPER: &str = "upper";
/// The inode number of the kernel's initial PID namespace.
const INITIAL_PID_NAMESPACE: u64 = 0xEFFF_FFFC;

/// Whether this process may mount, and its mounts are visible to the container runtime and to a later daemon.
pub(crate) fn is_supported() -> bool {
    // Mount IDs differ between namespaces.
    let first_mount = |process: &str| {
        let mounts = fs::read_to_string(format!("/proc/{process}/mountinfo")).ok()?;
        Some(mounts.split_once(' ')?.0.to_owned())
    };
    let pids = fs::metadata("/proc/self/ns/pid");
    rustix::process::geteuid().is_root()
        && pids.is_ok_and(|pids| pids.ino() == INITIAL_PID_NAMESPACE)
        && first_mount("self").is_some_and(|own| Some(own) == first_mount("1"))
}

fn create_private(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

impl Store {
    fn layer_of(&self, task_dir: &Path) -> PathBuf {
        let name = task_dir.file_name().unwrap_or_default();
        self.dir().join(TASKS).join(name)
    }

    /// Mounts the files that `key` identifies on the empty directory `target`. If no task has used them recently, `fill`
    /// first writes them to an empty directory. Returns false if this node cannot mount them.
    pub(crate) fn mount_shared(
        &self,
        key: &[u8],
        target: &Path,
        fill: impl FnOnce(&Path) -> io::Result<()>,
    ) -> io::Result<bool> {
        if !self.can_mount().load(Ordering::Relaxed) {
            return Ok(false);
        }
        // The files are not flushed, so those of an earlier boot may be incomplete.
        let boot = fs::read("/proc/sys/kernel/random/boot_id")?;
        let shared = std::path::absolute(self.dir().join(SHARED))?;
        let lower = shared.join(digest(&[&boot, key].concat()).to_string());
        let layer = std::path::absolute(self.layer_of(target))?;
        let guard = self.lock_assembled();
        if !lower.exists() {
            let part = shared.join("part");
            let _ = fs::remove_dir_all(&part);
            create_private(&part)?;
            fill(&part).inspect_err(|_| drop(fs::remove_dir_all(&part)))?;
            fs::rename(part, &lower)?;
        }
        File::open(&lower)?.set_modified(SystemTime::now())?;
        let (upper, work) = (layer.join(UPPER), layer.join("work"));
        create_private(&upper).and_then(|()| create_private(&work))?;
        symlink(&lower, layer.join(LOWER))?;
        drop(guard);
        let [lower, upper, work] = [lower, upper, work].map(|path| {
            let path = path.to_string_lossy().replace('\\', "\\\\");
            path.replace(',', "\\,").replace(':', "\\:")
        });
        // `redirect_dir` lets a task rename input directories. Without `volatile`, each unmount would flush the disk.
        let options =
            format!("lowerdir={lower},upperdir={upper},workdir={work},redirect_dir=on,volatile");
        let kind = Some("overlay");
        if let Err(error) = mount(kind, target, kind, MsFlags::empty(), Some(&*options)) {
            tracing::info!(%error, "cannot mount an overlay; each task gets a copy of its input files");
            self.can_mount().store(false, Ordering::Relaxed);
            return fs::remove_dir_all(layer).map(|()| false);
        }
        Ok(true)
    }

    /// Deletes a task's directory, which may be an overlay mount.
    pub fn remove_task_dir(&self, path: &Path) -> io::Result<()> {
        let layer = self.layer_of(path);
        if layer.exists() {
            // Fails if a reboot has removed the mount.
            let _ = umount2(path, MntFlags::MNT_DETACH);
            fs::remove_dir_all(layer)?;
        }
        match fs::remove_dir_all(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Moves the files that a task wrote into its directory, if a reboot has removed the mount.
    pub fn recover_task_dir(&self, path: &Path) {
        // Fails if there is no upper layer, or if the directory is still a mount point.
        let _ = fs::rename(self.layer_of(path).join(UPPER), path);
    }

    /// Removes idle shared files that no task directory uses. The caller holds the lock.
    pub(crate) fn sweep_layers(&self, now: SystemTime) {
        let entries = |dir| {
            fs::read_dir(self.dir().join(dir))
                .into_iter()
                .flatten()
                .flatten()
        };
        let lowers = entries(TASKS).filter_map(|task| fs::read_link(task.path().join(LOWER)).ok());
        let used: SortedSet<_> = lowers
            .filter_map(|lower| Some(lower.file_name()?.to_owned()))
            .collect();
        for layer in entries(SHARED).filter(|layer| !used.contains(&layer.file_name())) {
            let modified = layer.metadata().and_then(|meta| meta.modified());
            if modified.is_ok_and(|at| is_idle(at, now, REMOVAL_DELAY)) {
                // The rename keeps a partly deleted layer from being used after a crash.
                let doomed = layer.path().with_extension("old");
                let _ = fs::rename(layer.path(), &doomed).and_then(|()| fs::remove_dir_all(doomed));
            }
        }
    }
}
