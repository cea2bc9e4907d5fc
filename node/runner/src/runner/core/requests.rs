//! Handles the daemon's requests. All requests are idempotent.

use std::time::{Duration, Instant};

use rustix::process::{Signal, kill_process, kill_process_group};
use starling_wire::Outcome;

use super::tasks::Entry;
use crate::launch::{Allocation, Launch};
use crate::protocol::{Event, RELEASE, Request};
use crate::runner::Key;
use crate::runner::core::Runner;
use crate::runner::journal::Record;
use crate::runner::timers::Timer;

/// Maximum number of tasks in any state.
const MAX_TASKS: usize = 200_000;
/// Maximum number of unacknowledged exits. The oldest are dropped.
const MAX_ENDED: usize = 100_000;
/// Number of allocations per event in the reply to a hello.
const ALLOCATIONS_PER_EVENT: usize = 4096;
/// Maximum wait for killed processes at shutdown.
pub(super) const SHUTDOWN_KILL_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum grace period.
const MAX_GRACE: Duration = Duration::from_secs(24 * 3600);

impl Runner {
    pub(super) fn handle_request(&mut self, now: Instant, request: Request) {
        match request {
            Request::Hello(settings) => {
                let bounds = (settings.logs_bytes, settings.logs_tasks);
                self.janitor
                    .bound_logs((!settings.daemon_keeps_logs).then_some(bounds));
                self.spawner.inherit(!settings.clean_environment);
                self.settings = settings;
                self.weigh_parent(now, None);
                self.greet();
            }
            Request::Start(launches) => {
                launches
                    .into_iter()
                    .for_each(|launch| self.take(now, launch));
            }
            Request::Stop(task, epoch, outcome) => self.stop(now, (task, epoch), outcome),
            Request::Lease(leases) => {
                for (task, epoch, until) in leases {
                    self.lease(now, (task, epoch), until);
                }
            }
            Request::Token(task, epoch, token) => self.fence((task, epoch), token),
            Request::Resize(task, epoch, limits) => self.resize(now, (task, epoch), limits),
            Request::Weigh(millis) => self.weigh_parent(now, millis),
            Request::Context(task, epoch) => self.send_context((task, epoch)),
            Request::Acknowledge(keys) => keys.into_iter().for_each(|key| self.forget(key)),
            Request::Shutdown(millis) => self.leave(now, Some(Duration::from_millis(millis))),
        }
    }

    /// Sends all allocations to a newly connected daemon.
    fn greet(&mut self) {
        let Some(daemon) = &mut self.daemon else {
            return;
        };
        daemon.greeted = true;
        let allocations: Vec<Allocation> = self
            .tasks
            .iter()
            .map(|(&(task, epoch), entry)| {
                let (pid, ended) = match entry {
                    Entry::Queued { .. } => (0, None),
                    Entry::Running(running) => (running.pid.as_raw_pid().unsigned_abs(), None),
                    Entry::Ended(outcome) => (0, Some(outcome.clone())),
                };
                let note = self.notes.get(&(task, epoch)).cloned().unwrap_or_default();
                Allocation {
                    task,
                    epoch,
                    pid,
                    ended,
                    note,
                }
            })
            .collect();
        // Each chunk is an event of its own; they share frames where they fit.
        for chunk in allocations.chunks(ALLOCATIONS_PER_EVENT) {
            daemon.push(Event::Held(chunk.to_vec()));
            daemon.flush();
        }
        if self.settings.knows_resizing {
            daemon.push(Event::CanResize);
        }
        if self.settings.knows_contexts {
            daemon.push(Event::HasContexts);
        }
        if self.settings.knows_isolation {
            daemon.push(Event::CanIsolate);
        }
        if self.settings.knows_release {
            daemon.push(Event::Release(RELEASE.to_owned()));
        }
        daemon.push(Event::Ready(std::process::id()));
    }

    fn send_context(&mut self, key: Key) {
        let context = match self.tasks.get(&key) {
            Some(Entry::Running(running)) => Some(self.spawner.whole_context(&running.context)),
            _ => None,
        };
        if let Some(daemon) = &mut self.daemon {
            daemon.push(Event::Context(key.0, key.1, context));
            // Many large environments would not fit into one frame.
            daemon.flush();
        }
    }

    /// Queues a task. If it is already known, its state is reported again instead.
    fn take(&mut self, now: Instant, mut launch: Launch) {
        let key = (launch.task, launch.epoch);
        match self.tasks.get(&key) {
            Some(Entry::Queued { .. }) => {}
            Some(Entry::Running(running)) => {
                let pid = running.pid.as_raw_pid().unsigned_abs();
                self.push(Event::Started(key.0, key.1, pid));
            }
            Some(Entry::Ended(outcome)) => {
                let event = Event::Ended(key.0, key.1, outcome.clone());
                self.push(event);
            }
            None if self.leave_by.is_some() => self.end(key, Outcome::Evicted),
            None if self.tasks.len() >= MAX_TASKS => {
                let reason = format!("this node's runner already holds {MAX_TASKS} tasks");
                self.end(key, Outcome::NotStarted(reason));
            }
            None => {
                let launch_lease = launch.lease;
                let note = std::mem::take(&mut launch.note);
                if !note.is_empty() {
                    self.notes.insert(key, note);
                }
                self.tasks.insert(
                    key,
                    Entry::Queued {
                        launch: Box::new(launch),
                        tries: 0,
                    },
                );
                if let Some(until) = launch_lease {
                    self.lease(now, key, until);
                }
                self.queue.push_back(key);
            }
        }
    }

    /// Stops a task: sends SIGTERM to its group now, and SIGKILL after its grace period. A queued or unknown task ends
    /// at once with the requested outcome, and a later start of it is ignored.
    pub(super) fn stop(&mut self, now: Instant, key: Key, outcome: Outcome) {
        self.unfence(key);
        match self.tasks.get_mut(&key) {
            None | Some(Entry::Queued { .. }) => self.end(key, outcome),
            Some(Entry::Ended(outcome)) => {
                let event = Event::Ended(key.0, key.1, outcome.clone());
                self.push(event);
            }
            Some(Entry::Running(running)) if running.ended.is_some() => {}
            Some(Entry::Running(running)) => {
                // An explicit stop overrides an eviction, so that the task is not rescheduled.
                let first = running.stop.is_none();
                if first || outcome == Outcome::Stopped {
                    running.stop = Some(outcome);
                }
                if first {
                    // A supervisor shuts down its guest, or stops its sidecars last. QEMU would exit at once.
                    let _ = if running.is_supervised {
                        kill_process(running.pid, Signal::TERM)
                    } else {
                        kill_process_group(running.pid, Signal::TERM)
                    };
                    let _ = kill_process_group(running.pid, Signal::CONT);
                    if !running.is_supervised {
                        self.leftovers.request_stop(key);
                    }
                    let grace = running.grace.min(MAX_GRACE);
                    self.timers.add(now, grace, Timer::Kill(key));
                }
            }
        }
    }

    /// Records a task's exit in the journal and reports it to the daemon.
    pub(super) fn end(&mut self, (task, epoch): Key, outcome: Outcome) {
        self.unfence((task, epoch));
        self.journal
            .push(&Record::Ended(task, epoch, outcome.clone()));
        self.push(Event::Ended(task, epoch, outcome.clone()));
        self.tasks.insert((task, epoch), Entry::Ended(outcome));
        self.ended.push_back((task, epoch));
        self.ended_count += 1;
        while self.ended_count > MAX_ENDED {
            let Some(oldest) = self.ended.pop_front() else {
                break;
            };
            self.forget(oldest);
        }
    }

    /// Forgets an exited task and removes its working directory.
    fn forget(&mut self, key: Key) {
        if !matches!(self.tasks.get(&key), Some(Entry::Ended(_))) {
            return;
        }
        self.tasks.remove(&key);
        self.notes.remove(&key);
        self.leases.remove(&key);
        self.ended_count -= 1;
        self.journal.push(&Record::Acknowledged(key.0, key.1));
        if let Some(dir) = self.work.leave(key) {
            self.janitor.remove_tree(dir);
        }
        if self.ended.len() > 2 * self.ended_count + 1024 {
            let tasks = &self.tasks;
            self.ended
                .retain(|key| matches!(tasks.get(key), Some(Entry::Ended(_))));
        }
    }

    /// Stops all tasks as evicted, within `deadline` if given, and then shuts down the runner.
    pub(super) fn leave(&mut self, now: Instant, deadline: Option<Duration>) {
        let grace = |entry: &Entry| match entry {
            Entry::Running(running) => running.grace,
            _ => Duration::ZERO,
        };
        let longest = self.tasks.values().map(grace).max().unwrap_or_default();
        let within = longest.min(deadline.unwrap_or(longest)).min(MAX_GRACE);
        self.leave_by = Some(now + within);
        let live: Vec<Key> = self
            .tasks
            .iter()
            .filter(|(_, entry)| !matches!(entry, Entry::Ended(_)))
            .map(|(key, _)| *key)
            .collect();
        for key in live {
            self.stop(now, key, Outcome::Evicted);
            self.timers.add(now, within, Timer::Kill(key));
        }
    }

    /// Whether the wait for killed tasks at shutdown has timed out.
    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        self.leave_by
            .is_some_and(|by| now >= by + SHUTDOWN_KILL_TIMEOUT)
    }
}
