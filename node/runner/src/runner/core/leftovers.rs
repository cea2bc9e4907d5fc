//! Kills the processes that a task started when the task exits, even if they changed process group or session, or
//! daemonized. The runner is their subreaper: an orphaned process becomes its child, and its mark identifies its task.
//! After a main process exits, all its descendants are therefore below such orphans.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use starling_sorted::{SortedMap, SortedSet};

use super::tasks::{Entry, Running};
use crate::procfs::{self, Tree};
use crate::runner::core::Runner;
use crate::runner::timers::Timer;
use crate::runner::{Key, marks};

/// Maximum wait for killed processes to exit before the task's exit is reported anyway.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of immediate rescans for newly forked processes.
const ROUNDS: usize = 8;

/// The processes that tasks have left to the runner.
#[derive(Debug, Default)]
pub(super) struct Leftovers {
    /// Children that are not a task's main process, with their marks. They exist until they are reaped, so their PIDs
    /// cannot be reused.
    orphans: HashMap<u32, Option<u64>>,
    /// Tasks whose main process has exited while others may remain. The flag is set once the kill timeout has started.
    closing: SortedMap<Key, bool>,
    /// Tasks whose stop signal has yet to be forwarded.
    stopping: Vec<Key>,
    /// Whether a rescan is needed.
    due: bool,
}

impl Leftovers {
    /// Records that a task's main process has exited.
    pub(super) fn close(&mut self, key: Key) {
        self.closing.insert(key, false);
        self.due = true;
    }

    /// Records that a task is stopping, so that processes outside its process group are signalled too.
    pub(super) fn request_stop(&mut self, key: Key) {
        self.stopping.push(key);
    }

    /// Records that all processes of a task are gone.
    pub(super) fn closed(&mut self, key: Key) {
        self.closing.remove(&key);
    }

    /// Records that an orphan was reaped.
    pub(super) fn reaped(&mut self, pid: u32) {
        self.orphans.remove(&pid);
        self.due = true;
    }

    /// Requests a rescan, because the set of processes to kill has changed.
    pub(super) const fn request_scan(&mut self) {
        self.due = true;
    }

    /// Scans for orphans. Returns false if there are no new ones.
    fn find(&mut self, is_known: impl Fn(u32) -> bool) -> bool {
        let before = self.orphans.len();
        for pid in procfs::own_children() {
            if !is_known(pid) {
                self.orphans.entry(pid).or_insert_with(|| marks::read(pid));
            }
        }
        self.orphans.len() > before
    }

    /// The orphans with this mark, and their descendants.
    fn of(&self, mark: u64) -> impl Iterator<Item = u32> {
        let carry = move |(pid, of): (&u32, &Option<u64>)| (*of == Some(mark)).then_some(*pid);
        self.orphans.iter().filter_map(carry).flat_map(Tree::of)
    }
}

impl Running {
    /// Whether the task's remaining processes are still in their grace period.
    pub(super) const fn is_spared(&self) -> bool {
        self.stop.is_some() && !self.killed && !self.is_machine
    }
}

impl Runner {
    /// Kills the leftover processes of exited tasks, and closes the tasks that have none.
    pub(super) fn end_leftovers(&mut self, now: Instant) {
        let stopping = std::mem::take(&mut self.leftovers.stopping);
        if !stopping.is_empty() {
            self.forward_stop(stopping);
        }
        if !std::mem::take(&mut self.leftovers.due) || self.leftovers.closing.is_empty() {
            return;
        }
        let mut left = SortedSet::new();
        for _ in 0..ROUNDS {
            let is_new = self.find_orphans();
            left = self.kill_orphans();
            if !is_new {
                break;
            }
        }
        let closing: Vec<(Key, bool)> = self.leftovers.closing.clone().into_iter().collect();
        for (key, is_timed) in closing {
            if !left.contains(&key) {
                self.close(now, key);
            } else if !is_timed && !self.running(key).is_some_and(Running::is_spared) {
                self.leftovers.closing.insert(key, true);
                self.timers.add(now, KILL_TIMEOUT, Timer::KillTimeout(key));
            }
        }
    }

    /// Kills the orphans of exited tasks, except during a grace period. Returns the tasks that have orphans.
    fn kill_orphans(&self) -> SortedSet<Key> {
        let keys = self.leftovers.closing.keys();
        let by_mark: HashMap<u64, (Key, bool)> = keys
            .filter_map(|key| Some((*key, self.running(*key)?)))
            .map(|(key, running)| (running.mark, (key, running.is_spared())))
            .collect();
        let mut left = SortedSet::new();
        for (orphan, mark) in &self.leftovers.orphans {
            let Some((key, is_spared)) = mark.and_then(|mark| by_mark.get(&mark)) else {
                continue;
            };
            left.insert(*key);
            if !is_spared {
                Tree::of(*orphan).for_each(|pid| procfs::signal(pid, Signal::KILL));
            }
        }
        left
    }

    /// Sends SIGTERM to the processes of stopping tasks that are outside the task's process group.
    fn forward_stop(&mut self, stopping: Vec<Key>) {
        let members = |key: Key| {
            let running = self.running(key)?;
            let main = running.pid.as_raw_pid().unsigned_abs();
            let below = running.ended.is_none().then(|| Tree::of(main));
            let below: SortedSet<u32> = below.into_iter().flatten().collect();
            Some((main, running.mark, below))
        };
        // Collect descendants before orphans, so that a process that is orphaned in between is still found.
        let stopping: Vec<_> = stopping.into_iter().filter_map(members).collect();
        self.find_orphans();
        for (main, mark, mut members) in stopping {
            members.extend(self.leftovers.of(mark));
            for pid in members {
                if procfs::stat(pid).is_some_and(|stat| stat.group != main) {
                    procfs::signal(pid, Signal::TERM);
                    procfs::signal(pid, Signal::CONT);
                }
            }
        }
    }

    fn find_orphans(&mut self) -> bool {
        let is_own = |pid| self.by_pid.contains_key(&pid) || self.spawner.of_users.contains(pid);
        let is_known = |pid: u32| procfs::pid(pid).is_some_and(is_own) || self.watchdog.is(pid);
        self.leftovers.find(is_known)
    }

    /// Handles the timeout for killed processes to exit.
    pub(super) fn kill_timed_out(&mut self, now: Instant, key: Key) {
        if self.leftovers.closing.contains_key(&key) {
            self.warn("processes of a finished task did not exit after SIGKILL");
            self.close(now, key);
        }
    }

    /// Kills all remaining descendants before the runner exits.
    pub(super) fn kill_descendants(&mut self) {
        for _ in 0..ROUNDS {
            let is_new = self.find_orphans();
            let orphans = self.leftovers.orphans.keys().copied();
            orphans
                .flat_map(Tree::of)
                .for_each(|pid| procfs::signal(pid, Signal::KILL));
            if !is_new {
                break;
            }
        }
    }

    fn running(&self, key: Key) -> Option<&Running> {
        match self.tasks.get(&key) {
            Some(Entry::Running(running)) => Some(running),
            _ => None,
        }
    }
}
