//! The settings that separate a task from its neighbours, and the parts of them that the `enter` step applies.
//!
//! Device files are restricted by bind mounts in the task's own mount namespace. Unlike the device controller, that
//! works with both versions of control groups, and it can also grant access.

use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, chown};
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::thread::{CapabilitySet, capabilities};
use serde::{Deserialize, Serialize};
use starling_placement::{Priority, items};
use starling_sorted::SortedMap;
use starling_wire::JobSpec;
use thread_priority::{NormalThreadSchedulePolicy, ThreadPriority, ThreadSchedulePolicy};

use crate::cgroup::Throttle;
use crate::oom_score;
use crate::project::Project;

/// The niceness of the lowest priority.
const MAX_NICE: i32 = 19;
/// An omitted argument of `mount`.
pub(crate) const OMITTED: Option<&Path> = None;

/// A task's CPU weight, priority, port, devices and isolated project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Isolation {
    /// The CPU request in millicores, which is the task's weight under contention. `None` sets no weight.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_request: Option<u32>,
    /// Whether the task gets only CPU time that no other task uses, and is killed first when memory runs out.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_best_effort: bool,
    /// Whether the task has at most the priority `batch`, and is killed before services when memory runs out.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_batch: bool,
    /// The limits that the guard has set before the task's start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub throttle: Option<Throttle>,
    /// Whether the task may be resized. It then has its own control groups from its start.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_resizable: bool,
    /// Whether a process gets a free port in `STARLING_PORT`.
    #[serde(skip)]
    pub has_dynamic_port: bool,
    /// The IDs of the task's items, by named resource. The executors derive the device files from them.
    #[serde(skip)]
    pub items: SortedMap<String, Vec<String>>,
    /// The device files of the task's items.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<PathBuf>,
    /// The device files that a process task must not open.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub denied_devices: Vec<PathBuf>,
    /// The task's project, if it is isolated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub project: Option<Box<Project>>,
}

impl Isolation {
    /// The settings of a task, from the specification that the engine started it with. Only the variables of requested
    /// resources come from the engine; the job may have set others.
    pub fn of(spec: &JobSpec) -> Self {
        let items = spec.sharing.resources.keys().filter_map(|name| {
            let ids = spec.env.get(&items::variable(name))?.split(',');
            Some((name.clone(), ids.map(str::to_owned).collect()))
        });
        Self {
            cpu_request: Some(spec.main_need().cpu),
            is_best_effort: spec.priority() == Priority::BestEffort,
            is_batch: spec.priority() <= Priority::Batch,
            is_resizable: !spec.sizing.is_default() && spec.vm.is_none(),
            has_dynamic_port: spec.has_dynamic_port(),
            items: items.collect(),
            ..Self::default()
        }
    }

    /// The amount by which the task's `oom_score_adj` exceeds the daemon's, unless it is best-effort.
    pub const fn oom_score(&self) -> i16 {
        match self.is_batch {
            true => oom_score::BATCH,
            false => oom_score::SERVICE,
        }
    }

    /// Whether a process task needs its own mount namespace.
    pub(crate) const fn has_devices(&self) -> bool {
        !self.devices.is_empty() || !self.denied_devices.is_empty()
    }
}

/// Whether this process has the privilege to mount, which restricted devices and pinned subpaths need.
pub fn can_mount() -> bool {
    capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::SYS_ADMIN))
}

/// Gives this process and its future children the lowest priority. It needs no privileges. Errors are ignored, because
/// a sandbox may forbid some of the steps and each helps by itself.
pub(crate) fn become_best_effort() {
    oom_score::become_first_victim();
    let _ = thread_priority::set_thread_priority_and_policy(
        thread_priority::thread_native_id(),
        ThreadPriority::Min,
        ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Idle),
    );
    let _ = rustix::process::setpriority_process(None, MAX_NICE);
}

/// Moves this process to a new mount namespace in which the `denied` files cannot be opened, and `user` owns the
/// `granted` ones. Missing files are skipped, since a device may be unplugged.
pub(crate) fn restrict_devices(
    granted: &[PathBuf],
    denied: &[PathBuf],
    user: Option<u32>,
) -> io::Result<()> {
    let existing =
        |files: &[PathBuf]| -> Vec<PathBuf> { files.iter().flat_map(fs::canonicalize).collect() };
    let (granted, mut denied) = (existing(granted), existing(denied));
    denied.retain(|file| !granted.contains(file));
    unshare(CloneFlags::CLONE_NEWNS)?;
    for file in denied {
        bind(&file, &file)?;
        // Unlike permissions, `nodev` also applies to root. A user namespace may not clear the other two flags.
        let flags = MsFlags::MS_NODEV | MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
        let flags = flags | MsFlags::MS_REMOUNT | MsFlags::MS_BIND;
        mount(OMITTED, &file, OMITTED, flags, OMITTED)?;
    }
    if let Some(user) = user {
        for file in granted {
            // Without the privilege to create device files, the file's own permissions apply.
            let _ = grant(&file, user);
        }
    }
    Ok(())
}

/// Covers a device file with a new one for the same device, which `user` owns. Joining the file's group instead would
/// also grant its other devices, for example all disks.
fn grant(file: &Path, user: u32) -> io::Result<()> {
    let device = fs::metadata(file)?;
    if !device.file_type().is_char_device() && !device.file_type().is_block_device() {
        return Ok(());
    }
    let own = file.with_file_name(format!(".starling-{}", std::process::id()));
    let kind = FileType::from_raw_mode(device.mode());
    mknodat(CWD, &own, kind, Mode::RUSR | Mode::WUSR, device.rdev())?;
    // Only root can open the new file while other tasks can reach it.
    let bound = bind(&own, file);
    fs::remove_file(&own).and(bound)?;
    chown(file, Some(user), None)
}

/// Mounts `source` on `target`, in this namespace only.
fn bind(source: &Path, target: &Path) -> io::Result<()> {
    // Only the file system that holds the target stops propagating mounts to the host. The call fails for a path that
    // is not a mount point.
    let detach = |path: &Path| mount(OMITTED, path, OMITTED, MsFlags::MS_SLAVE, OMITTED).is_ok();
    if !target.ancestors().any(detach) {
        return Err(io::Error::other("mount propagation cannot be changed"));
    }
    Ok(mount(
        Some(source),
        target,
        OMITTED,
        MsFlags::MS_BIND,
        OMITTED,
    )?)
}

/// Whether another process is in a different mount namespace.
pub fn has_other_mounts(pid: u32) -> bool {
    let of = |process: &str| fs::read_link(format!("/proc/{process}/ns/mnt")).ok();
    of(&pid.to_string()).is_some_and(|other| Some(other) != of("self"))
}

/// Joins the mount namespace of another process, and changes to its working directory.
pub(crate) fn join_mounts(pid: u32) -> io::Result<()> {
    let namespace = fs::File::open(format!("/proc/{pid}/ns/mnt"))?;
    setns(namespace.as_fd(), CloneFlags::CLONE_NEWNS)?;
    std::env::set_current_dir(format!("/proc/{pid}/cwd"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_of_resources_that_were_not_requested_are_ignored() {
        let mut spec = JobSpec::default();
        spec.sharing.resources = [("gpu".to_owned(), 2 * items::WHOLE)].into();
        spec.env = [("gpu", "0,2"), ("zigbee", "/dev/ttyUSB0")]
            .map(|(name, ids)| (items::variable(name), ids.to_owned()))
            .into();
        let expected = [("gpu".to_owned(), vec!["0".to_owned(), "2".to_owned()])];
        assert_eq!(Isolation::of(&spec).items, expected.into());
    }
}
