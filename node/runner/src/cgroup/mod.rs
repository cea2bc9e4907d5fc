//! CPU, memory and process limits through control groups. Version 2 is used where the controller is available and
//! delegated, version 1 otherwise. Each limited task gets its own group below `starling-TAG`, and joins it before its
//! program starts (see `enter.rs`). If no hierarchy is writable, tasks run without limits and one warning gives the
//! remedy. Under systemd, these groups are in the runner's own scope (`systemd.rs`).
//!
//! A task's group also has the CPU weight of its request. Weights compare only siblings, so best-effort tasks are below
//! a second parent, `starling-TAG-idle`, which yields to everything beside it. That one is at the root of the
//! hierarchy if possible, so that it also yields to containers and to the machine's other services.

mod controller;
mod group;
mod hierarchy;
mod limiter;
mod projects;
mod systemd;
mod throttle;
mod v1;
mod v2;
mod write_behind;

use std::fs;
use std::path::{Path, PathBuf};

pub(crate) use group::TaskGroup;
use group::destroy_all;
pub use hierarchy::{GROUP_PREFIX, Hierarchies, lacks_memory_cgroup};
pub(crate) use limiter::{Limiter, Limits};
pub use projects::{
    MissingController, check_project_limits, limit_project_of, limit_slice, remove_slice,
};
pub use systemd::has_systemd;
pub(crate) use systemd::{in_scope, is_replaceable};
pub use throttle::Throttle;

use crate::procfs;

/// The file that lists a group's processes. Writing a PID to it moves that process into the group.
const MEMBERS: &str = "cgroup.procs";

/// The parent group of best-effort containers. The name is valid for the `cgroupfs` and `systemd` drivers.
pub const IDLE_SLICE: &str = "starling_idle.slice";

/// The file that counts OOM kills in this process's own group, if the kernel provides one.
pub(crate) fn own_memory_kills() -> Option<PathBuf> {
    let hierarchies = Hierarchies::of_this_process();
    let older = hierarchies
        .v1("memory")
        .map(|hierarchy| hierarchy.own.join(v1::KILLS));
    let newer = hierarchies
        .v2()
        .map(|hierarchy| [hierarchy.leaf(), hierarchy.own.clone()]);
    let newer = newer.into_iter().flatten();
    older
        .into_iter()
        .chain(newer.map(|dir| dir.join(v2::OWN_KILLS)))
        .find(|file| procfs::keyed(file, "oom_kill").is_some())
}

/// Whether the cgroup v2 group of this process, or one above it, has a limit.
pub fn is_limited() -> bool {
    let hierarchies = Hierarchies::of_this_process();
    hierarchies
        .v2()
        .is_some_and(|hierarchy| hierarchy.root().is_none())
}

fn base_name(tag: &str, is_best_effort: bool) -> String {
    let suffix = if is_best_effort { "-idle" } else { "" };
    format!("starling-{tag}{suffix}")
}

/// Makes a group yield the CPU to its siblings. `cpu.idle` needs Linux 5.15; older kernels get only the minimum weight.
fn make_idle(dir: &Path) {
    let _ = v1::weigh_cpu(dir, 0).or_else(|_| v2::weigh_cpu(dir, 0));
    let _ = fs::write(dir.join("cpu.idle"), "1");
}

/// Makes [`IDLE_SLICE`] yield the CPU, if it holds this process. The container runtime creates that group.
pub fn make_slice_idle(pid: u32) {
    let hierarchies = Hierarchies::of(pid);
    let cpu = hierarchies.v1("cpu").or_else(|| hierarchies.v2());
    let mut groups = cpu.into_iter().flat_map(|cpu| cpu.ancestors());
    if let Some(slice) = groups.find(|group| group.ends_with(IDLE_SLICE)) {
        make_idle(slice);
    }
}

/// Prepares the runner's scope for child groups. This must happen before any task starts, because its processes would
/// prevent it.
pub(crate) fn prepare_scope(tag: &str) {
    let hierarchies = Hierarchies::of_this_process();
    if let Some(hierarchy) = hierarchies
        .v2()
        .filter(|hierarchy| systemd::is_scope(&hierarchy.own, tag))
        && let Err(error) = v2::split(hierarchy)
    {
        // The first task with limits retries this and reports the consequence.
        eprintln!(
            "cannot create child groups in `{}`: {error}",
            hierarchy.own.display()
        );
    }
}

/// Prepares this process's scope for child groups and delegates it to a user, including the leaf that then holds this
/// process.
pub(crate) fn delegate_scope(tag: &str, uid: u32, gid: u32) -> Result<(), String> {
    let hierarchies = Hierarchies::of_this_process();
    let hierarchy = hierarchies
        .v2()
        .filter(|hierarchy| systemd::is_scope(&hierarchy.own, tag));
    let hierarchy = hierarchy.ok_or("the runner is not in its own systemd scope")?;
    let given = v2::split(hierarchy).and_then(|()| v2::delegate(hierarchy, uid, gid));
    given.map_err(|error| format!("`{}`: {error}", hierarchy.own.display()))
}

/// Kills the processes in a dead runner's groups and removes the groups.
pub(crate) fn clear_leftovers(tag: &str) {
    let hierarchies = Hierarchies::of_this_process();
    let stale_scopes = hierarchies
        .v2()
        .map(|hierarchy| systemd::stale_scopes(hierarchy, tag));
    for scope in stale_scopes.into_iter().flatten() {
        destroy_all(&scope);
    }
    for hierarchy in hierarchies.all() {
        let bases = |parent: &Path| [false, true].map(|idle| parent.join(base_name(tag, idle)));
        let parents = hierarchy
            .candidates()
            .into_iter()
            .chain([&*hierarchy.mount]);
        for base in parents.flat_map(bases) {
            let Ok(entries) = fs::read_dir(&base) else {
                continue;
            };
            for entry in entries.flatten() {
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    destroy_all(&entry.path());
                }
            }
            let _ = fs::remove_dir(&base);
        }
    }
}

/// The quota and period, in microseconds, for `millis` thousandths of a core. The kernel's minimum quota is a
/// millisecond, so very small limits get a longer period.
fn cpu_quota(millis: u32) -> (u64, u64) {
    let period: u64 = if millis < 10 { 1_000_000 } else { 100_000 };
    ((u64::from(millis) * period / 1000).max(1000), period)
}

/// The weight of `millis` thousandths of a core in version 1 and in container runtimes. One core has the default of 1024.
pub fn cpu_shares(millis: u32) -> u64 {
    (u64::from(millis) * 1_024 / 1_000).clamp(2, 262_144)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotas_match_the_requested_share() {
        assert_eq!(cpu_quota(1), (1_000, 1_000_000));
        assert_eq!(cpu_quota(10), (1_000, 100_000));
        assert_eq!(cpu_quota(1_500), (150_000, 100_000));
    }
}
