//! Control groups version 2. There is one hierarchy, and a group that enables controllers for its children may not
//! contain processes. The runner's group is therefore usable only after its processes have moved to a leaf, which is
//! done if all of them are Starling's. Otherwise a sibling group is tried.

use std::fs;
use std::io;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};

use super::hierarchy::{Hierarchy, create_group};
use super::{MEMBERS, cpu_quota, systemd};

/// The file that counts OOM kills.
pub(super) const KILLS: &str = "memory.events";
/// The same, excluding child groups.
pub(super) const OWN_KILLS: &str = "memory.events.local";
/// The value that removes a limit.
const UNLIMITED: &str = "max";
/// The file that lists the controllers enabled for a group's children.
const SUBTREE_CONTROL: &str = "cgroup.subtree_control";
/// The controllers that Starling uses. `memory` must come first: a group with processes rejects it, and can no longer
/// enable it once `cpu` is enabled.
const CONTROLLERS: [&str; 4] = ["memory", "cpu", "pids", "io"];
/// The files that a user must own for a group to be delegated (`cgroups(7)`).
const DELEGATED: [&str; 4] = ["", MEMBERS, SUBTREE_CONTROL, "cgroup.threads"];

/// The parent group of the task groups.
#[derive(Debug)]
pub(super) struct Base {
    /// The group.
    pub(super) dir: PathBuf,
    controllers: Vec<&'static str>,
}

impl Base {
    /// Whether its children can be limited by this controller.
    pub(super) fn has(&self, controller: &str) -> bool {
        self.controllers.contains(&controller)
    }
}

/// Whether this hierarchy has any controller that Starling uses.
pub(super) fn has_controllers(hierarchy: &Hierarchy) -> bool {
    !listed(&hierarchy.mount.join("cgroup.controllers")).is_empty()
}

/// Creates the parent group of the task groups.
pub(super) fn prepare(hierarchy: &Hierarchy, base: &str) -> Result<Base, String> {
    let mut why = String::from("cgroup v2 has no cpu, memory or pids controller");
    for parent in hierarchy.candidates() {
        let offered = listed(&parent.join("cgroup.controllers"));
        if offered.is_empty() {
            continue;
        }
        if systemd::is_service(parent) {
            why = format!("cgroup v2: `{}` is managed by systemd", parent.display());
            continue;
        }
        match prepare_below(parent, &offered, base) {
            Ok(base) => return Ok(base),
            Err(error) => why = format!("cgroup v2: `{}`: {error}", parent.display()),
        }
    }
    Err(why)
}

fn prepare_below(parent: &Path, offered: &[&'static str], base: &str) -> io::Result<Base> {
    move_to_leaf(parent)?;
    enable_controllers(parent, offered)?;
    let dir = parent.join(base);
    create_group(&dir)?;
    enable_controllers(&dir, offered)?;
    let controllers = listed(&dir.join(SUBTREE_CONTROL));
    Ok(Base { dir, controllers })
}

/// Splits this process's group: moves its processes to a leaf and enables controllers for child groups.
pub(super) fn split(hierarchy: &Hierarchy) -> io::Result<()> {
    move_to_leaf(&hierarchy.own)?;
    enable_controllers(
        &hierarchy.own,
        &listed(&hierarchy.own.join("cgroup.controllers")),
    )
}

/// Delegates a split group and its leaf to a user.
pub(super) fn delegate(hierarchy: &Hierarchy, uid: u32, gid: u32) -> io::Result<()> {
    for group in [hierarchy.own.clone(), hierarchy.leaf()] {
        for file in DELEGATED {
            chown(group.join(file), Some(uid), Some(gid))?;
        }
    }
    // The runner balances its tasks against containers. A kernel without CPU weights lacks the file.
    let _ = chown(hierarchy.own.join("cpu.weight"), Some(uid), Some(gid));
    Ok(())
}

/// Makes the controllers available to the children of `dir`.
fn enable_controllers(dir: &Path, controllers: &[&'static str]) -> io::Result<()> {
    let path = dir.join(SUBTREE_CONTROL);
    let there = listed(&path);
    for controller in controllers.iter().filter(|name| !there.contains(name)) {
        fs::write(&path, format!("+{controller}"))?;
    }
    Ok(())
}

/// Makes all controllers of `dir` available to its children.
pub(super) fn enable_all(dir: &Path) -> io::Result<()> {
    enable_controllers(dir, &listed(&dir.join("cgroup.controllers")))
}

/// Whether a group has this controller.
pub(super) fn offers(dir: &Path, controller: &str) -> bool {
    listed(&dir.join("cgroup.controllers")).contains(&controller)
}

/// Moves the processes of `dir` to its leaf, if all of them run this executable. The root group, which has no
/// `cgroup.type`, may contain both processes and groups.
fn move_to_leaf(dir: &Path) -> io::Result<()> {
    let members = fs::read_to_string(dir.join(MEMBERS))?;
    if members.is_empty() || !dir.join("cgroup.type").exists() {
        return Ok(());
    }
    let own = fs::read_link("/proc/self/exe")?;
    let ours = |pid: &str| fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|exe| exe == own);
    if !members.lines().all(ours) {
        let text = "the group contains other processes, so it cannot have child groups";
        return Err(io::Error::new(io::ErrorKind::ResourceBusy, text));
    }
    let leaf = Hierarchy::leaf_of(dir);
    create_group(&leaf)?;
    for pid in members.lines() {
        fs::write(leaf.join(MEMBERS), pid)?;
    }
    Ok(())
}

/// The controllers that Starling uses and that are listed in the file.
fn listed(path: &Path) -> Vec<&'static str> {
    let text = fs::read_to_string(path).unwrap_or_default();
    let has = |name: &&str| text.split_ascii_whitespace().any(|word| word == *name);
    CONTROLLERS.into_iter().filter(has).collect()
}

/// Limits the group to `millis` thousandths of a core, or removes its limit.
pub(super) fn limit_cpu(dir: &Path, millis: Option<u32>) -> io::Result<()> {
    let Some((quota, period)) = millis.map(cpu_quota) else {
        return fs::write(dir.join("cpu.max"), UNLIMITED);
    };
    fs::write(dir.join("cpu.max"), format!("{quota} {period}"))
}

/// Sets the group's weight to that of `millis` thousandths of a core. One core has the kernel's default of 100.
pub(super) fn weigh_cpu(dir: &Path, millis: u32) -> io::Result<()> {
    let weight = millis.div_ceil(10).clamp(1, 10_000);
    fs::write(dir.join("cpu.weight"), weight.to_string())
}

/// Limits the group to `bytes` of memory without swap, and has it killed as a whole.
pub(super) fn limit_memory(dir: &Path, bytes: u64) -> io::Result<()> {
    limit_shared_memory(dir, bytes)?;
    // A refinement that a kernel may lack.
    let _ = fs::write(dir.join("memory.oom.group"), "1");
    Ok(())
}

/// Limits a group of several tasks to `bytes` of memory without swap.
pub(super) fn limit_shared_memory(dir: &Path, bytes: u64) -> io::Result<()> {
    fs::write(dir.join("memory.max"), bytes.to_string())?;
    // The kernel may not count swap.
    let _ = fs::write(dir.join("memory.swap.max"), "0");
    Ok(())
}

/// Raises or removes the memory limit.
pub(super) fn raise_memory(dir: &Path, bytes: Option<u64>) -> io::Result<()> {
    let value = bytes.map_or_else(|| UNLIMITED.to_owned(), |bytes| bytes.to_string());
    fs::write(dir.join("memory.max"), value)
}
