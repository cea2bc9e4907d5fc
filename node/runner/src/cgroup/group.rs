//! The control groups of one task.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io, thread};

use rustix::process::{Pid, Signal, kill_process};

use super::controller::Controller;
use super::{Limiter, MEMBERS, Throttle, hierarchy, make_idle};
use crate::launch::TaskLimits;
use crate::procfs;

/// Number of attempts to remove a group whose processes are still exiting.
const DESTROY_TRIES: u32 = 100;
/// Delay between attempts.
const DESTROY_RETRY_DELAY: Duration = Duration::from_millis(10);

/// The groups of one limited task, one per hierarchy.
#[derive(Debug, Default)]
pub(crate) struct TaskGroup {
    pub(super) name: String,
    pub(super) dirs: Vec<PathBuf>,
    pub(super) kills: Option<PathBuf>,
    /// The CPU controller, if the task has a group in it.
    pub(super) cpu: Option<Controller>,
    pub(super) cpu_limit: Option<u32>,
    /// The memory controller and the limit in bytes, if the task has a limit.
    pub(super) memory: Option<(Controller, u64)>,
    pub(super) throttle: Throttle,
}

impl TaskGroup {
    pub(super) fn add(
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
pub(super) fn destroy_all(dir: &Path) {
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
