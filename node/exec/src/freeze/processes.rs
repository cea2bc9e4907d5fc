//! Freezing the processes of tasks.
//!
//! A task without limits has no control group. So each process moves into a temporary, frozen child of its current
//! group, where its limits still apply. Version 2 is preferred, because SIGKILL does not reach a process that version 1
//! has frozen. Where neither is writable, the process receives SIGSTOP.

use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use starling_runner::cgroup::{GROUP_PREFIX, Hierarchies};
use starling_runner::client::Processes;
use starling_runner::runner::{Key, mark_of, read_mark};
use starling_runner::user_spawner::is_spawner;
use starling_runner::{clock, procfs};
use starling_sorted::SortedSet;

use super::FreezeError;
use super::journal::{Journal, Step};

/// Maximum time for all processes to stop. One that is in a system call such as `fsync` completes it first.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_micros(500);
/// Attempts to empty a control group whose processes fork.
const DISSOLVE_ATTEMPTS: u32 = 200;

/// A temporary control group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Group {
    dir: PathBuf,
    is_v2: bool,
}

impl Group {
    fn set(&self, is_frozen: bool) -> io::Result<()> {
        let (file, frozen, thawed) = match self.is_v2 {
            true => ("cgroup.freeze", "1", "0"),
            false => ("freezer.state", "FROZEN", "THAWED"),
        };
        fs::write(self.dir.join(file), if is_frozen { frozen } else { thawed })
    }

    fn is_frozen(&self) -> bool {
        match self.is_v2 {
            true => procfs::keyed(&self.dir.join("cgroup.events"), "frozen") == Some(1),
            false => {
                fs::read(self.dir.join("freezer.state")).is_ok_and(|state| state == b"FROZEN\n")
            }
        }
    }

    fn members(&self) -> Vec<u32> {
        let text = fs::read_to_string(self.dir.join("cgroup.procs")).unwrap_or_default();
        text.lines().flat_map(str::parse).collect()
    }

    pub(super) fn thaw(&self) {
        // It fails if the group is gone.
        let _ = self.set(false);
    }

    /// Moves the processes back to the parent group, and removes this one.
    pub(super) fn dissolve(&self) {
        for _ in 0..DISSOLVE_ATTEMPTS {
            for pid in self.members() {
                let _ = fs::write(self.dir.with_file_name("cgroup.procs"), pid.to_string());
            }
            if fs::remove_dir(&self.dir).is_ok() || !self.dir.exists() {
                return;
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Identifies the processes of some tasks, including commands that run inside them.
#[derive(Clone, Debug)]
pub(super) struct Members {
    marks: SortedSet<u64>,
    /// Main processes, which may have dropped their mark.
    mains: Vec<u32>,
    runner: Option<u32>,
}

impl Members {
    pub(super) fn of(tasks: &[Key], processes: &Processes) -> Self {
        let (runner, pids) = (processes.runner_pid().get(), processes.task_pids());
        Self {
            marks: tasks
                .iter()
                .filter_map(|key| Some(mark_of(runner?, *key)))
                .collect(),
            mains: tasks.iter().filter_map(|key| pids.of(*key)).collect(),
            runner,
        }
    }

    /// Start time and ID of each process, oldest first.
    fn scan(&self) -> SortedSet<(u64, u32)> {
        if self.marks.is_empty() {
            return SortedSet::new();
        }
        let starts_tasks = |pid: u32| {
            let is_child = || procfs::stat(pid).map(|stat| stat.parent) == self.runner;
            Some(pid) == self.runner || is_spawner(pid) && is_child()
        };
        let is_member = |pid: &u32| {
            let is_main = self.mains.contains(pid)
                && procfs::stat(*pid).is_some_and(|stat| starts_tasks(stat.parent));
            // A process carries a task's mark while it starts that task.
            is_main
                || read_mark(*pid).is_some_and(|mark| self.marks.contains(&mark))
                    && !starts_tasks(*pid)
                    && *pid != std::process::id()
        };
        let roots = procfs::pids().into_iter().filter(is_member);
        let pids: SortedSet<u32> = roots.flat_map(procfs::Tree::of).collect();
        let alive = pids.into_iter().filter(|pid| !all_threads_in(*pid, b"ZX"));
        alive
            .filter_map(|pid| Some((procfs::stat(pid)?.start, pid)))
            .collect()
    }

    /// Returns when all processes have stopped.
    pub(super) fn freeze(&self, journal: &Journal) -> Result<(), FreezeError> {
        let deadline = clock::now() + STOP_TIMEOUT;
        let mut groups = Vec::new();
        // Repeat, because a process may fork before it stops.
        while let running @ [_, ..] = &self.running(&groups)[..] {
            if clock::now() > deadline {
                return Err(FreezeError::Interrupted);
            }
            for &(start, pid) in running {
                if !enter_group(pid, journal, &mut groups)? {
                    journal.append(&Step::Stopped(pid, start))?;
                    procfs::signal(pid, Signal::STOP);
                    // A parent stops first. It may be waiting in vfork until its child has run.
                    wait(deadline, || is_stopped(pid))?;
                }
            }
            wait(deadline, || groups.iter().all(Group::is_frozen))?;
        }
        Ok(())
    }

    pub(super) fn are_frozen(&self, journal: &Journal) -> bool {
        let groups = journal.steps().into_iter().filter_map(|step| match step {
            Step::Group(group) => Some(group),
            _ => None,
        });
        let groups: Vec<Group> = groups.filter(Group::is_frozen).collect();
        self.running(&groups).is_empty()
    }

    /// The processes that are neither in these groups nor stopped.
    fn running(&self, groups: &[Group]) -> Vec<(u64, u32)> {
        let frozen: SortedSet<u32> = groups.iter().flat_map(Group::members).collect();
        let all = self.scan().into_iter();
        all.filter(|(_, pid)| !frozen.contains(pid) && !is_stopped(*pid))
            .collect()
    }
}

/// Moves a process into a frozen group. Returns false if no hierarchy allows that.
fn enter_group(pid: u32, journal: &Journal, groups: &mut Vec<Group>) -> io::Result<bool> {
    let hierarchies = Hierarchies::of(pid);
    for (hierarchy, is_v2) in [(hierarchies.v2(), true), (hierarchies.v1("freezer"), false)] {
        let Some(parent) = hierarchy.and_then(|hierarchy| hierarchy.current.as_ref()) else {
            continue;
        };
        let dir = parent.join(format!("{GROUP_PREFIX}{}", journal.id()));
        let group = Group { dir, is_v2 };
        if !groups.contains(&group) {
            journal.append(&Step::Group(group.clone()))?;
            if fs::create_dir(&group.dir)
                .and_then(|()| group.set(true))
                .is_err()
            {
                let _ = fs::remove_dir(&group.dir);
                continue;
            }
            groups.push(group.clone());
        }
        if fs::write(group.dir.join("cgroup.procs"), pid.to_string()).is_ok() {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(super) fn resume_process(pid: u32, start: u64) {
    if procfs::stat(pid).is_some_and(|stat| stat.start == start) {
        procfs::signal(pid, Signal::CONT);
    }
}

/// Whether a process is stopped or gone.
fn is_stopped(pid: u32) -> bool {
    all_threads_in(pid, b"TtZX")
}

fn all_threads_in(pid: u32, states: &[u8]) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task"));
    threads.into_iter().flatten().flatten().all(|thread| {
        let line = fs::read(thread.path().join("stat")).unwrap_or_default();
        let state = line
            .iter()
            .rposition(|byte| *byte == b')')
            .and_then(|at| line.get(at + 2));
        state.is_none_or(|state| states.contains(state))
    })
}

fn wait(deadline: Instant, is_done: impl Fn() -> bool) -> Result<(), FreezeError> {
    while !is_done() {
        if clock::now() > deadline {
            return Err(FreezeError::Interrupted);
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
