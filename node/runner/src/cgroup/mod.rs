//! CPU, memory and process limits through control groups. Version 2 is used where the controller is available and
//! delegated, version 1 otherwise. Each limited task gets its own group below `starling-TAG`, and joins it before its
//! program starts (see `enter.rs`). If no hierarchy is writable, tasks run without limits and one warning gives the
//! remedy. Under systemd, these groups are in the runner's own scope (`systemd.rs`).
//!
//! A task's group also has the CPU weight of its request. Weights compare only siblings, so best-effort tasks are below
//! a second parent, `starling-TAG-idle`, which yields to everything beside it. That one is at the root of the
//! hierarchy if possible, so that it also yields to containers and to the machine's other services.

mod hierarchy;
mod projects;
mod systemd;
mod throttle;
mod v1;
mod v2;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

pub use hierarchy::GROUP_PREFIX;
use hierarchy::Hierarchy;
pub use hierarchy::{Hierarchies, lacks_memory_cgroup};
pub use projects::{
    MissingController, check_project_limits, limit_project_of, limit_slice, remove_slice,
};
pub use systemd::has_systemd;
pub(crate) use systemd::{in_scope, is_replaceable};
pub use throttle::Throttle;

use crate::launch::TaskLimits;
use crate::procfs;

/// Number of attempts to remove a group whose processes are still exiting.
const DESTROY_TRIES: u32 = 100;
/// Delay between attempts.
const DESTROY_RETRY_DELAY: Duration = Duration::from_millis(10);
/// The file that lists a group's processes. Writing a PID to it moves that process into the group.
const MEMBERS: &str = "cgroup.procs";
/// The CPU weight that systemd gives to a scope, in millicores.
const SCOPE_WEIGHT: u32 = 1_000;
/// The remedy shown when limits are unavailable.
const REMEDY: &str = "run the daemon as root, or as the service installed by the package or by `starling service install`";

/// The parent group of best-effort containers. The name is valid for the `cgroupfs` and `systemd` drivers.
pub const IDLE_SLICE: &str = "starling_idle.slice";

/// Creates control groups for limited tasks.
#[derive(Debug)]
pub(crate) struct Limiter {
    cpu: Result<Controller, String>,
    memory: Result<Controller, String>,
    pids: Result<Controller, String>,
    /// The parent group for disk limits, if they have their own hierarchy. It is created when a task needs it.
    blkio: Option<PathBuf>,
}

/// The resource limits of a task. `None` means unlimited.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Limits {
    /// Thousandths of a core.
    pub(crate) cpu: Option<u32>,
    /// The CPU request, in thousandths of a core.
    pub(crate) weight: Option<u32>,
    /// Bytes.
    pub(crate) memory: Option<u64>,
    /// Processes and threads.
    pub(crate) pids: Option<u32>,
    /// Whether the task's memory is accounted separately, even without a limit.
    pub(crate) accounts_memory: bool,
}

impl Limits {
    /// Whether no limit is set. A weight is not a limit.
    pub(crate) const fn is_empty(&self) -> bool {
        self.cpu.is_none() && self.memory.is_none() && self.pids.is_none()
    }
}

/// The parent directory for the task groups of one controller.
#[derive(Clone, Debug)]
enum Controller {
    V1(PathBuf),
    V2(PathBuf),
}

impl Controller {
    fn base(&self) -> &Path {
        let (Self::V1(base) | Self::V2(base)) = self;
        base
    }

    fn weigh_cpu(&self, dir: &Path, millis: u32) -> io::Result<()> {
        match self {
            Self::V1(_) => v1::weigh_cpu(dir, millis),
            Self::V2(_) => v2::weigh_cpu(dir, millis),
        }
    }

    fn limit_cpu(&self, dir: &Path, millis: Option<u32>) -> io::Result<()> {
        match self {
            Self::V1(_) => v1::limit_cpu(dir, millis),
            Self::V2(_) => v2::limit_cpu(dir, millis),
        }
    }

    fn limit_memory(&self, dir: &Path, bytes: u64) -> io::Result<()> {
        match self {
            Self::V1(_) => v1::limit_memory(dir, bytes),
            Self::V2(_) => v2::limit_memory(dir, bytes),
        }
    }

    fn raise_memory(&self, dir: &Path, bytes: Option<u64>) -> io::Result<()> {
        match self {
            Self::V1(_) => v1::raise_memory(dir, bytes),
            Self::V2(_) => v2::raise_memory(dir, bytes),
        }
    }

    /// The name of the file that counts OOM kills.
    const fn kills(&self) -> &'static str {
        match self {
            Self::V1(_) => v1::KILLS,
            Self::V2(_) => v2::KILLS,
        }
    }
}

impl Limiter {
    /// Finds writable control groups for best-effort tasks, or for all others. `tag` distinguishes the groups of
    /// different runners.
    pub(crate) fn discover(tag: &str, is_best_effort: bool) -> Self {
        let base = base_name(tag, is_best_effort);
        let hierarchies = Hierarchies::of_this_process();
        let v2 = hierarchies
            .v2()
            .map(|hierarchy| prepare_in(hierarchy, is_best_effort, |at| v2::prepare(at, &base)));
        let find = |name: &str| {
            let newer = match &v2 {
                Some(Ok(base)) if base.has(name) => return Ok(Controller::V2(base.dir.clone())),
                Some(Err(why)) => why.clone(),
                Some(Ok(_)) | None => "cgroup v2 does not provide the controller".to_owned(),
            };
            let Some(hierarchy) = hierarchies.v1(name) else {
                return Err(format!("{newer}, and cgroup v1 has no `{name}` controller"));
            };
            prepare_in(hierarchy, is_best_effort && name == "cpu", |at| {
                v1::prepare(at, &base)
            })
            .map(Controller::V1)
            .map_err(|why| format!("{newer}; cgroup v1: {why}"))
        };
        let cpu = find("cpu");
        match &cpu {
            Ok(cpu) if is_best_effort => make_idle(cpu.base()),
            Ok(cpu) => {
                // If the kernel has no weights, the first task that needs one reports it.
                let _ = cpu.weigh_cpu(cpu.base(), full_weight());
            }
            Err(_) => {}
        }
        Self {
            cpu,
            memory: find("memory"),
            pids: find("pids"),
            blkio: hierarchies.v1(throttle::BLKIO).map(|it| it.own.join(&base)),
        }
    }

    /// Creates a group with the given limits. Also returns a warning with cause and remedy for each limit that cannot
    /// be set.
    pub(crate) fn group(&self, name: &str, limits: Limits) -> (TaskGroup, Vec<String>) {
        let mut group = TaskGroup {
            name: name.to_owned(),
            ..TaskGroup::default()
        };
        let mut warnings = Vec::new();
        if let Some(millis) = limits.weight {
            let done = self.cpu.clone().and_then(|controller| {
                group.add(&controller, |dir| controller.weigh_cpu(dir, millis))?;
                if millis == 0 {
                    make_idle(&controller.base().join(name));
                }
                group.cpu = Some(controller);
                Ok(())
            });
            // The warning about a limit gives the same cause and remedy.
            if let Err(why) = done
                && limits.is_empty()
            {
                warnings.push(format!("no CPU weights on this host: {why}; {REMEDY}"));
            }
        }
        if limits.cpu.is_some() {
            let done = self.cpu.clone().and_then(|controller| {
                group.add(&controller, |dir| controller.limit_cpu(dir, limits.cpu))?;
                (group.cpu, group.cpu_limit) = (Some(controller), limits.cpu);
                Ok(())
            });
            if let Err(why) = done {
                warnings.push(format!("no CPU limits on this host: {why}; {REMEDY}"));
            }
        }
        // In version 2, the group's memory is accounted separately from the runner's even without a memory limit.
        let mut kills = group.dirs.iter().map(|dir| dir.join(v2::KILLS));
        group.kills = kills.find(|kills| kills.exists());
        if limits.memory.is_some() || limits.accounts_memory {
            let done = self.memory.clone().and_then(|controller| {
                let mut limit = limits.memory.into_iter();
                group.add(&controller, |dir| {
                    limit.try_for_each(|bytes| controller.limit_memory(dir, bytes))
                })?;
                group.kills = Some(controller.base().join(name).join(controller.kills()));
                group.memory = limits.memory.map(|bytes| (controller, bytes));
                Ok(())
            });
            if let Err(why) = done
                && limits.memory.is_some()
            {
                let remedy = match lacks_memory_cgroup(Path::new("/")) {
                    true => starling_wire::labels::MEMORY_CGROUP_REMEDY,
                    false => REMEDY,
                };
                warnings.push(format!("no memory limits on this host: {why}; {remedy}"));
            }
        }
        if let Some(pids) = limits.pids {
            let done = self.pids.clone().and_then(|controller| {
                // The file has the same name in both versions.
                let most = |dir: &Path| fs::write(dir.join("pids.max"), pids.to_string());
                group.add(&controller, most)
            });
            if let Err(why) = done {
                warnings.push(format!("no process limits on this host: {why}; {REMEDY}"));
            }
        }
        (group, warnings)
    }

    /// Sets the CPU weight of the groups that contain all tasks, in millicores. `None` restores their own.
    pub(crate) fn weigh_parents(&self, millis: Option<u32>, tag: &str) {
        let Ok(cpu) = &self.cpu else { return };
        let _ = cpu.weigh_cpu(cpu.base(), millis.unwrap_or_else(full_weight));
        let parent = cpu.base().parent();
        if let Some(scope) = parent.filter(|parent| systemd::is_scope(parent, tag)) {
            let _ = cpu.weigh_cpu(scope, millis.unwrap_or(SCOPE_WEIGHT).min(SCOPE_WEIGHT));
        }
    }

    /// Sets or removes the temporary limits of a task. Returns whether it has got a further group to join.
    pub(crate) fn throttle(&self, group: &mut TaskGroup, throttle: Throttle) -> bool {
        if std::mem::replace(&mut group.throttle, throttle) == throttle {
            return false;
        }
        let groups = group.dirs.len();
        if let Some(base) = self.blkio.as_ref().filter(|_| throttle.disk.is_some())
            && hierarchy::create_group(base).is_ok()
        {
            let _ = group.add(&Controller::V1(base.clone()), |_| Ok(()));
        }
        group.dirs.iter().for_each(|dir| throttle.apply(dir));
        group.dirs.len() > groups
    }

    fn bases(&self) -> impl Iterator<Item = &Path> {
        [&self.cpu, &self.memory, &self.pids]
            .into_iter()
            .flatten()
            .map(Controller::base)
            .chain(self.blkio.as_deref())
    }

    /// Removes the parent groups of this runner's task groups.
    pub(crate) fn remove(self) {
        self.bases().for_each(|base| {
            projects::remove_below(base);
            let _ = fs::remove_dir(base);
        });
    }
}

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

/// Prepares a parent group at the root of the hierarchy if that is preferred and possible, and else near this process.
fn prepare_in<T>(
    hierarchy: &Hierarchy,
    prefers_root: bool,
    prepare: impl Fn(&Hierarchy) -> Result<T, String>,
) -> Result<T, String> {
    let root = prefers_root.then(|| hierarchy.root()).flatten();
    let prepared = root.and_then(|root| prepare(&root).ok());
    prepared.map_or_else(|| prepare(hierarchy), Ok)
}

/// Whether the cgroup v2 group of this process, or one above it, has a limit.
pub fn is_limited() -> bool {
    let hierarchies = Hierarchies::of_this_process();
    hierarchies
        .v2()
        .is_some_and(|hierarchy| hierarchy.root().is_none())
}

/// The CPU weight of all tasks together, in millicores. They may reserve every core.
fn full_weight() -> u32 {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    u32::try_from(cores * 1_000).unwrap_or(u32::MAX)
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

/// The groups of one limited task, one per hierarchy.
#[derive(Debug, Default)]
pub(crate) struct TaskGroup {
    name: String,
    dirs: Vec<PathBuf>,
    kills: Option<PathBuf>,
    /// The CPU controller, if the task has a group in it.
    cpu: Option<Controller>,
    cpu_limit: Option<u32>,
    /// The memory controller and the limit in bytes, if the task has a limit.
    memory: Option<(Controller, u64)>,
    throttle: Throttle,
}

impl TaskGroup {
    fn add(
        &mut self,
        controller: &Controller,
        limit: impl FnOnce(&Path) -> io::Result<()>,
    ) -> Result<(), String> {
        let dir = controller.base().join(&self.name);
        let made = hierarchy::create_group(&dir).and_then(|()| limit(&dir));
        if let Err(error) = made {
            if !self.dirs.contains(&dir) {
                let _ = fs::remove_dir(&dir);
            }
            return Err(format!("`{}`: {error}", dir.display()));
        }
        if !self.dirs.contains(&dir) {
            self.dirs.push(dir);
        }
        Ok(())
    }

    /// Changes the weight and the limits. A setting that fails does not prevent the others.
    pub(crate) fn resize(&mut self, limits: TaskLimits) -> io::Result<()> {
        let mut result = Ok(());
        if let Some(cpu) = &self.cpu {
            let dir = cpu.base().join(&self.name);
            if limits.cpu_limit != self.cpu_limit {
                result = cpu.limit_cpu(&dir, limits.cpu_limit);
            }
            if result.is_ok() {
                self.cpu_limit = limits.cpu_limit;
            }
            // An idle group accepts no weight.
            let _ = fs::write(dir.join("cpu.idle"), "0");
            let weighed = cpu.weigh_cpu(&dir, limits.cpu_request);
            if limits.cpu_request == 0 {
                make_idle(&dir);
            }
            result = result.and(weighed);
        }
        if let Some((memory, present)) = &self.memory {
            let raised = limits.raise(Some(*present));
            if raised != Some(*present) {
                memory.raise_memory(&memory.base().join(&self.name), raised)?;
                self.memory = raised.map(|bytes| (memory.clone(), bytes));
            }
        }
        result
    }

    /// Whether the task has a group below each controller of `limiter` that enforces a project's limits.
    pub(crate) fn is_below(&self, limiter: &Limiter) -> bool {
        let has = |it: &Controller| self.dirs.contains(&it.base().join(&self.name));
        [&limiter.memory, &limiter.pids]
            .into_iter()
            .all(|it| it.as_ref().is_ok_and(has))
    }

    /// Whether no limit could be set at all.
    pub(crate) const fn is_empty(&self) -> bool {
        self.dirs.is_empty()
    }

    /// The files to which a process writes its PID to join the groups.
    pub(crate) fn cgroup_files(&self) -> Vec<PathBuf> {
        self.dirs.iter().map(|dir| dir.join(MEMBERS)).collect()
    }

    /// Number of the task's processes that were OOM-killed, or `None` if the kernel does not count them for this task.
    pub(crate) fn memory_kills(&self) -> Option<u64> {
        procfs::keyed(self.kills.as_deref()?, "oom_kill")
    }

    /// Kills the remaining processes and removes the groups. May block for a second, so the runner's main loop must not
    /// call it.
    pub(crate) fn destroy(&self) {
        self.dirs.iter().for_each(|dir| destroy_all(dir));
    }
}

/// Kills all processes in a group and its descendants, and removes the groups.
fn destroy_all(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            destroy_all(&entry.path());
        }
    }
    destroy(dir);
}

fn destroy(dir: &Path) {
    for _ in 0..DESTROY_TRIES {
        match fs::remove_dir(dir) {
            Ok(()) => return,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return,
            Err(_) => {}
        }
        if fs::write(dir.join("cgroup.kill"), "1").is_err() {
            let members = fs::read_to_string(dir.join(MEMBERS)).unwrap_or_default();
            for pid in members.lines().filter_map(|line| line.parse().ok()) {
                if let Some(pid) = Pid::from_raw(pid) {
                    let _ = kill_process(pid, Signal::KILL);
                }
            }
        }
        thread::sleep(DESTROY_RETRY_DELAY);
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

    #[test]
    fn weights_follow_the_request_within_the_range_of_each_version() {
        let dir = tempfile::tempdir().unwrap();
        let versions = [
            (
                Controller::V1(dir.path().into()),
                "cpu.shares",
                ["2", "256", "262144"],
            ),
            (
                Controller::V2(dir.path().into()),
                "cpu.weight",
                ["1", "25", "10000"],
            ),
        ];
        for (controller, file, expected) in versions {
            let limiter = Limiter {
                cpu: Ok(controller),
                memory: Err(String::new()),
                pids: Err(String::new()),
                blkio: None,
            };
            let weights = [1, 250, u32::MAX].map(|millis| {
                let limits = Limits {
                    weight: Some(millis),
                    ..Limits::default()
                };
                limiter.group("task", limits);
                fs::read_to_string(dir.path().join("task").join(file)).unwrap()
            });
            assert_eq!(weights, expected);
        }
    }

    #[test]
    fn a_resize_changes_the_files_of_each_version_and_never_lowers_the_memory_limit() {
        let dir = tempfile::tempdir().unwrap();
        let versions = [
            (
                Controller::V1(dir.path().into()),
                ["cpu.shares", "cpu.cfs_quota_us", "memory.limit_in_bytes"],
                [
                    "512,150000,64",
                    "512,150000,99",
                    "512,-1,-1",
                    "512,150000,-1",
                ],
            ),
            (
                Controller::V2(dir.path().into()),
                ["cpu.weight", "cpu.max", "memory.max"],
                [
                    "50,150000 100000,64",
                    "50,150000 100000,99",
                    "50,max,max",
                    "50,150000 100000,max",
                ],
            ),
        ];
        for (controller, files, expected) in versions {
            let limiter = Limiter {
                cpu: Ok(controller.clone()),
                memory: Ok(controller),
                pids: Err(String::new()),
                blkio: None,
            };
            let first = Limits {
                weight: Some(100),
                memory: Some(64),
                ..Limits::default()
            };
            let (mut group, _) = limiter.group("task", first);
            let read = |file| fs::read_to_string(dir.path().join("task").join(file)).unwrap();
            let seen = [Some(32), Some(99), None, Some(99)].map(|memory| {
                let limits = TaskLimits::new(500, memory.and(Some(1_500)), memory);
                group.resize(limits).unwrap();
                files.map(read).join(",")
            });
            assert_eq!(seen, expected);
        }
    }

    #[test]
    fn without_controllers_each_limit_is_explained() {
        let limiter = Limiter {
            cpu: Err("a".into()),
            memory: Err("b".into()),
            pids: Err("c".into()),
            blkio: None,
        };
        let all = Limits {
            cpu: Some(1),
            weight: Some(1),
            memory: Some(1),
            pids: Some(1),
            accounts_memory: true,
        };
        let (group, warnings) = limiter.group("x", all);
        assert!(group.is_empty() && group.memory_kills().is_none());
        assert!(warnings.len() == 3 && warnings.iter().all(|text| text.contains("as root")));
        assert!(limiter.group("x", Limits::default()).1.is_empty());
    }
}
