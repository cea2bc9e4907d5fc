//! Task exits. A task exits with its main process. Its remaining processes are then killed (`leftovers.rs`), and its
//! output is stored before the exit is reported. A pipe that another process keeps open delays this only briefly.

use std::path::Path;
use std::time::{Duration, Instant};

use rustix::event::epoll;
use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, kill_process, kill_process_group, wait,
};
use starling_wire::Outcome;

use super::status_pipe::StatusPipe;
use super::tasks::{Ending, Entry, Running};
use crate::cgroup::TaskGroup;
use crate::logs::file::{Bound, LogLocation};
use crate::runner::Key;
use crate::runner::core::{Runner, watch};
use crate::runner::streams::Pumped;
use crate::runner::timers::Timer;
use crate::{clock, enter};

/// Maximum wait for remaining output after a task's exit.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);
/// Maximum number of 256 KiB reads per stream at a task's exit.
const DRAIN_ROUNDS: usize = 64;
/// Poll interval for output that is blocked by a slow reader.
const BLOCKED_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The exit code that shells give for a command that was killed.
const SHELL_KILLED: i32 = 128 + 9;

impl Runner {
    /// Reaps all exited children.
    pub(super) fn reap(&mut self, now: Instant) {
        loop {
            match wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
                Ok(Some((pid, status))) => self.handle_status(now, pid, status),
                Err(Errno::INTR) => {}
                Ok(None) | Err(_) => break,
            }
        }
    }

    fn handle_status(&mut self, now: Instant, pid: Pid, status: WaitStatus) {
        if let Some(ending) = Ending::of(status) {
            self.spawner.of_users.reaped(pid);
            self.handle_exit(now, pid, ending);
        } else if self.spawner.of_users.contains(pid)
            || self.watchdog.is(pid.as_raw_pid().unsigned_abs())
        {
            // A stopped spawner would hold back the exits of its tasks, and a stopped watchdog would not enforce leases.
            let _ = kill_process(pid, Signal::KILL);
        }
    }

    pub(super) fn handle_exit(&mut self, now: Instant, pid: Pid, ending: Ending) {
        let Some(key) = self.by_pid.remove(&pid) else {
            let pid = pid.as_raw_pid().unsigned_abs();
            if self.watchdog.is(pid) {
                self.watchdog_ended(now);
            } else {
                self.leftovers.reaped(pid);
            }
            return;
        };
        // The watchdog may have killed the task while the runner was paused.
        let is_lease_expired = ending == Ending::Signal(9) && self.is_lease_expired(key);
        let Some(Entry::Running(running)) = self.tasks.get_mut(&key) else {
            return;
        };
        if is_lease_expired {
            running.stop.get_or_insert(Outcome::Evicted);
            running.killed = true;
        }
        running.ended = Some(ending);
        if !running.is_spared() {
            // The ID cannot belong to a new group yet: it was in use until a moment ago, and the kernel assigns PIDs
            // sequentially.
            let _ = kill_process_group(pid, Signal::KILL);
        }
        self.leftovers.close(key);
    }

    /// Drains the output of a task whose processes are all gone.
    pub(super) fn close(&mut self, now: Instant, key: Key) {
        self.leftovers.closed(key);
        let Some(Entry::Running(running)) = self.tasks.get_mut(&key) else {
            return;
        };
        running.gone = true;
        let tokens = [running.number * 2, running.number * 2 + 1];
        for token in tokens {
            for _ in 0..DRAIN_ROUNDS {
                if self.pump_once(token) != Pumped::More {
                    break;
                }
            }
        }
        if !self.finish_if_silent(key) {
            self.timers.add(now, DRAIN_TIMEOUT, Timer::Drain(key));
        }
    }

    /// Copies output from a readable stream to its log.
    pub(super) fn pump(&mut self, token: u64) -> Pumped {
        let pumped = self.pump_once(token);
        match pumped {
            Pumped::Waiting | Pumped::Blocked => {}
            Pumped::More => self.more.push(token),
            Pumped::Closed => {
                if let Some(key) = self.by_number.get(&(token / 2)) {
                    self.finish_if_silent(*key);
                }
            }
        }
        pumped
    }

    fn pump_once(&mut self, token: u64) -> Pumped {
        let index = usize::from(token % 2 == 1);
        let Some(key) = self.by_number.get(&(token / 2)).copied() else {
            return Pumped::Closed;
        };
        let Some(Entry::Running(running)) = self.tasks.get_mut(&key) else {
            return Pumped::Closed;
        };
        let Some(stream) = &mut running.streams[index] else {
            return Pumped::Closed;
        };
        let bound = Bound {
            limit: self.settings.log_limit,
            attached: running.attached,
            exited: running.ended.is_some(),
        };
        let to = LogLocation {
            root: Path::new(""),
            key,
            is_error: index == 1,
        };
        let (pumped, problem) = stream.pump(&mut self.buffer, bound, to);
        if pumped == Pumped::Closed {
            running.kept += stream.kept();
            // Closing the pipe also removes it from epoll.
            running.streams[index] = None;
        } else if (pumped == Pumped::Blocked) != stream.is_blocked {
            // A full pipe would wake the loop continuously.
            stream.is_blocked = !stream.is_blocked;
            if stream.is_blocked {
                let _ = epoll::delete(&self.epoll, stream.pipe());
                self.timers
                    .add(clock::now(), BLOCKED_POLL_INTERVAL, Timer::Output(token));
            } else if let Err(error) = watch(&self.epoll, stream.pipe(), token) {
                self.warn(&format!("cannot monitor a task's output: {error}"));
            }
        }
        if let Some(error) = problem {
            self.warn(&format!(
                "cannot store task output ({error}); free space on the data directory's disk"
            ));
        }
        pumped
    }

    fn finish_if_silent(&mut self, key: Key) -> bool {
        let Some(Entry::Running(running)) = self.tasks.get(&key) else {
            return true;
        };
        let silent = running.streams.iter().all(Option::is_none);
        match running.ended {
            Some(ending) if silent && running.gone => {
                self.finish(key, ending);
                true
            }
            _ => false,
        }
    }

    /// Handles expired timers.
    pub(super) fn fire(&mut self, now: Instant) {
        while let Some(timer) = self.timers.due(now) {
            match timer {
                Timer::Kill(key) => {
                    if let Some(Entry::Running(running)) = self.tasks.get_mut(&key) {
                        running.kill();
                        self.leftovers.request_scan();
                    }
                }
                Timer::Lease(key) => self.lease_due(now, key),
                Timer::KillTimeout(key) => self.kill_timed_out(now, key),
                Timer::Watchdog => self.watchdog_due(now),
                Timer::Drain(key) => {
                    if let Some(Entry::Running(running)) = self.tasks.get(&key)
                        && let Some(ending) = running.ended
                    {
                        self.finish(key, ending);
                    }
                }
                Timer::Output(token) => {
                    if self.pump(token) == Pumped::Blocked {
                        self.timers.add(now, BLOCKED_POLL_INTERVAL, timer);
                    }
                }
                Timer::Progress(key) => self.progress_due(key),
                Timer::Tidy => self.tidy(),
                Timer::Weigh => self.weigh(now),
                Timer::Retry(key) => {
                    if let Some(Entry::Queued { .. }) = self.tasks.get(&key) {
                        self.queue.push_back(key);
                    }
                }
            }
        }
    }

    /// Reports the exit of a task whose processes are gone and whose output is stored.
    fn finish(&mut self, key: Key, ending: Ending) {
        self.unfence(key);
        self.read_progress(key);
        let Some(Entry::Running(mut running)) = self.tasks.remove(&key) else {
            return;
        };
        self.by_number.remove(&running.number);
        if self.leases.contains_key(&key) {
            self.unwatch(running.mark);
        }
        self.running -= 1;
        let open = running.streams.iter().flatten();
        let kept = running.kept + open.map(crate::runner::streams::Stream::kept).sum::<u64>();
        if kept > 0 {
            self.janitor.keep_logs(key);
        }
        let outcome = self.outcome(&mut running, ending);
        if let Some(group) = running.group.take() {
            self.janitor.remove_group(group);
        }
        self.end(key, outcome);
    }

    fn outcome(&mut self, running: &mut Running, ending: Ending) -> Outcome {
        if let Some(outcome) = running.stop.take() {
            return outcome;
        }
        if let Ending::Code(code) = ending
            && let Some(reason) = running.status_pipe.take().and_then(StatusPipe::reason)
        {
            return match code {
                enter::NOT_STARTED => Outcome::NotStarted(reason),
                _ => Outcome::Failed(reason),
            };
        }
        let group = running.group.as_ref();
        let counted = group.and_then(TaskGroup::memory_kills);
        let limited = counted.is_some_and(|kills| kills > 0);
        match ending {
            // A shell reports a killed child through its exit code.
            Ending::Signal(9) | Ending::Code(SHELL_KILLED) if limited => {
                self.kills.elsewhere();
                Outcome::OutOfMemory
            }
            // If the task has its own OOM counter, kills elsewhere are irrelevant.
            Ending::Signal(9) if counted.is_none() && self.kills.claim() => Outcome::OutOfMemory,
            Ending::Signal(signal) => Outcome::Signalled(signal),
            Ending::Code(code) => Outcome::Exited(code),
        }
    }
}
