//! The parent groups of isolated projects. That of a project's processes is among the runner's groups. That of its
//! containers is a slice at the top of the hierarchy, which the container runtime fills.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::controller::Controller;
use super::hierarchy::{Hierarchies, create_group};
use super::{Limiter, v1, v2};
use crate::project::ProjectLimits;

/// Name prefix of the parent group of a project's processes.
const PREFIX: &str = "project-";
/// The controllers that a project's group must have.
const REQUIRED: [&str; 2] = ["memory", "pids"];

/// The kernel lacks a controller that limits a project.
#[derive(Debug, thiserror::Error)]
#[error("the `{0}` control group is missing or not writable")]
pub struct MissingController(&'static str);

impl Limiter {
    /// Creates the parent group of a project, and returns the limiter for its tasks.
    pub(crate) fn of_project(&self, user: u32, limits: ProjectLimits) -> Result<Self, String> {
        let below = |name: &str, controller: &Result<Controller, String>| {
            let controller = controller.as_ref().map_err(String::clone)?;
            let group = controller.child(&format!("{PREFIX}{user}"));
            let made = group.create().and_then(|()| group.limit(name, limits));
            made.map_err(|error| format!("`{}`: {error}", group.base().display()))?;
            Ok::<_, String>(group)
        };
        Ok(Self {
            memory: Ok(below("memory", &self.memory)?),
            pids: Ok(below("pids", &self.pids)?),
            cpu: below("cpu", &self.cpu),
            blkio: self.blkio.clone(),
            scope: self.scope.clone(),
        })
    }
}

impl Controller {
    fn child(&self, name: &str) -> Self {
        match self {
            Self::V1(base) => Self::V1(base.join(name)),
            Self::V2(base) => Self::V2(base.join(name)),
        }
    }

    /// Creates the group, so that its children can have limits.
    fn create(&self) -> io::Result<()> {
        create_group(self.base())?;
        match self {
            Self::V1(dir) => {
                // Before Linux 5.11, a limit may not cover child groups by default.
                let _ = fs::write(dir.join("memory.use_hierarchy"), "1");
                Ok(())
            }
            Self::V2(dir) => v2::enable_all(dir),
        }
    }

    /// Applies the part of a project's limits that belongs to the controller with this name.
    fn limit(&self, name: &str, limits: ProjectLimits) -> io::Result<()> {
        match (name, self) {
            // The limit that includes swap must change last when it falls, and first when it rises.
            ("memory", Self::V1(dir)) => v1::limit_memory(dir, limits.memory)
                .or_else(|_| v1::raise_memory(dir, Some(limits.memory))),
            ("memory", Self::V2(dir)) => v2::limit_shared_memory(dir, limits.memory),
            ("pids", _) => fs::write(self.base().join("pids.max"), limits.pids.to_string()),
            _ => {
                // A weight is no limit, and the kernel may have none.
                let _ = self.weigh_cpu(self.base(), limits.weight);
                Ok(())
            }
        }
    }
}

/// The top group of the hierarchy that has a controller, and the group of the process in it.
fn find(hierarchies: &Hierarchies, name: &str) -> Option<(Controller, PathBuf)> {
    if let Some(older) = hierarchies.v1(name) {
        return Some((Controller::V1(older.mount.clone()), older.own.clone()));
    }
    let newer = hierarchies.v2().filter(|it| v2::offers(&it.mount, name))?;
    Some((Controller::V2(newer.mount.clone()), newer.own.clone()))
}

/// Checks that this process can limit projects.
pub fn check_project_limits() -> Result<(), MissingController> {
    let hierarchies = Hierarchies::of_this_process();
    let is_writable = |dir: &Path| rustix::fs::access(dir, rustix::fs::Access::WRITE_OK).is_ok();
    REQUIRED.into_iter().try_for_each(|name| {
        let found = find(&hierarchies, name).filter(|(_, own)| is_writable(own));
        found.map(drop).ok_or(MissingController(name))
    })
}

/// Changes the limits of the project whose group holds this process.
pub fn limit_project_of(pid: u32, user: u32, limits: ProjectLimits) -> io::Result<()> {
    let hierarchies = Hierarchies::of(pid);
    for name in REQUIRED.into_iter().chain(["cpu"]) {
        let Some((top, own)) = find(&hierarchies, name) else {
            continue;
        };
        let mut groups = own.ancestors();
        if let Some(dir) = groups.find(|dir| dir.ends_with(format!("{PREFIX}{user}"))) {
            // An absolute path replaces that of the top group.
            top.child(&dir.to_string_lossy()).limit(name, limits)?;
        }
    }
    Ok(())
}

/// Creates or changes a slice without systemd. `path` is relative to the top of the hierarchy.
pub fn limit_slice(path: &str, limits: ProjectLimits) -> io::Result<()> {
    let hierarchies = Hierarchies::of_this_process();
    for name in REQUIRED.into_iter().chain(["cpu"]) {
        match find(&hierarchies, name) {
            Some((mut group, _)) => {
                if let Controller::V2(top) = &group {
                    v2::enable_all(top)?;
                }
                for part in path.split('/') {
                    group = group.child(part);
                    group.create()?;
                }
                group.limit(name, limits)?;
            }
            None if REQUIRED.contains(&name) => {
                return Err(io::Error::other(MissingController(name)));
            }
            None => {}
        }
    }
    Ok(())
}

/// Removes a slice from all hierarchies, unless it still has containers.
pub fn remove_slice(path: &str) {
    for hierarchy in Hierarchies::of_this_process().all() {
        let _ = fs::remove_dir(hierarchy.mount.join(path));
    }
}

/// Removes the empty groups of projects below a runner's group.
pub(super) fn remove_below(base: &Path) {
    for entry in fs::read_dir(base).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(PREFIX) {
            let _ = fs::remove_dir(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_project_s_group_has_limits_and_is_not_killed_as_a_whole() {
        let base = tempfile::tempdir().unwrap();
        let group = base.path().join("project-7");
        fs::create_dir(&group).unwrap();
        fs::write(group.join("cgroup.controllers"), "memory").unwrap();
        let controller = Ok(Controller::V2(base.path().to_owned()));
        let mut limiter = Limiter {
            blkio: None,
            scope: None,
            cpu: controller.clone(),
            memory: controller.clone(),
            pids: controller,
        };
        let limits = ProjectLimits {
            memory: 1 << 26,
            pids: 9,
            weight: 2_000,
        };
        let project = limiter.of_project(7, limits).unwrap();
        assert_eq!(project.bases().collect::<Vec<_>>(), [&group; 3]);
        for (file, text) in [
            ("memory.max", "67108864"),
            ("memory.swap.max", "0"),
            ("pids.max", "9"),
            ("cpu.weight", "200"),
            ("cgroup.subtree_control", "+memory"),
        ] {
            assert_eq!(fs::read_to_string(group.join(file)).unwrap(), text);
        }
        assert!(!group.join("memory.oom.group").exists());
        limiter.pids = Err("no pids".to_owned());
        assert_eq!(limiter.of_project(7, limits).unwrap_err(), "no pids");
    }
}
