//! The parent groups of a runner's tasks, and the creation of a task's groups below them.

use std::path::{Path, PathBuf};
use std::{fs, thread};

use super::controller::Controller;
use super::hierarchy::{self, Hierarchies, Hierarchy, lacks_memory_cgroup};
use super::{TaskGroup, Throttle, base_name, make_idle, projects, systemd, throttle, v1, v2};

/// The CPU weight that systemd gives to a scope, in millicores.
const SCOPE_WEIGHT: u32 = 1_000;
/// The remedy shown when limits are unavailable.
const REMEDY: &str = "run the daemon as root, or as the service installed by the package or by `starling service install`";

/// Creates control groups for limited tasks.
#[derive(Debug)]
pub(crate) struct Limiter {
    pub(super) cpu: Result<Controller, String>,
    pub(super) memory: Result<Controller, String>,
    pub(super) pids: Result<Controller, String>,
    /// The parent group for disk limits, if they have their own hierarchy. It is created when a task needs it.
    pub(super) blkio: Option<PathBuf>,
    /// The systemd scope, if the parent group for CPU weights is in one.
    pub(super) scope: Option<PathBuf>,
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
        let above = cpu.as_ref().ok().and_then(|cpu| cpu.base().parent());
        Self {
            scope: above
                .filter(|group| systemd::is_scope(group, tag))
                .map(Path::to_owned),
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

    /// Sets the CPU weight of the outermost group that contains only tasks, in millicores. `None` restores its own.
    pub(crate) fn weigh_parent(&self, millis: Option<u32>) {
        let Ok(cpu) = &self.cpu else { return };
        let (group, own) = match &self.scope {
            Some(scope) => (&**scope, SCOPE_WEIGHT),
            None => (cpu.base(), full_weight()),
        };
        let _ = cpu.weigh_cpu(group, millis.unwrap_or(own));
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

    pub(super) fn bases(&self) -> impl Iterator<Item = &Path> {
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

/// The CPU weight of all tasks together, in millicores. They may reserve every core.
fn full_weight() -> u32 {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    u32::try_from(cores * 1_000).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::launch::TaskLimits;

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
                scope: None,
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
                scope: None,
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
            scope: None,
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
