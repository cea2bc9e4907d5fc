//! The runner's side of the watchdog, which is started for the first task with a lease.

use std::ffi::OsString;
use std::io::{self, ErrorKind, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::tasks::Entry;
use crate::procfs;
use crate::protocol::push_frame;
use crate::runner::Key;
use crate::runner::core::Runner;
use crate::runner::timers::Timer;
use crate::watchdog::{NAME, WATCHDOG_ARG, WatchdogMessage};

/// Maximum bytes buffered for the watchdog. Beyond that it is replaced.
const MAX_WAITING: usize = 1 << 20;
/// Minimum interval between watchdog starts.
const RESTART_INTERVAL: Duration = Duration::from_secs(1);

/// The runner's handle on the watchdog process.
#[derive(Debug, Default)]
pub(super) struct Watchdog {
    process: Option<Process>,
    started: Option<Instant>,
    /// Whether a restart timer is pending.
    waits: bool,
}

#[derive(Debug)]
struct Process {
    pid: u32,
    socket: UnixStream,
    out: Vec<u8>,
}

impl Process {
    fn start(enter: &[OsString]) -> io::Result<Self> {
        let (socket, theirs) = UnixStream::pair()?;
        socket.set_nonblocking(true)?;
        // This link stays valid even after an upgrade replaces the file.
        let child = Command::new("/proc/self/exe")
            .arg0(NAME)
            .args(enter)
            .arg(WATCHDOG_ARG)
            .stdin(Stdio::from(OwnedFd::from(theirs)))
            .stdout(Stdio::null())
            .spawn()?;
        Ok(Self {
            pid: child.id(),
            socket,
            out: Vec::new(),
        })
    }

    /// Sends buffered messages.
    fn flush(&mut self) {
        while !self.out.is_empty() {
            match self.socket.write(&self.out) {
                Ok(count) if count > 0 => drop(self.out.drain(..count)),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // The watchdog is busy or has exited. An exit is handled when it is reaped.
                _ => break,
            }
        }
        if self.out.len() > MAX_WAITING {
            procfs::signal(self.pid, Signal::KILL);
            self.out.clear();
        }
    }
}

impl Watchdog {
    /// Whether this child is the watchdog.
    pub(super) fn is(&self, pid: u32) -> bool {
        self.process.as_ref().is_some_and(|own| own.pid == pid)
    }

    /// Sends buffered messages, and returns whether any remain.
    pub(super) fn is_behind(&mut self) -> bool {
        self.process.as_mut().is_some_and(|process| {
            process.flush();
            !process.out.is_empty()
        })
    }

    fn send(&mut self, message: &[WatchdogMessage]) {
        if let Some(process) = &mut self.process
            && push_frame(&mut process.out, message).is_ok()
        {
            process.flush();
        }
    }
}

impl Runner {
    /// Sends a task's lease to the watchdog. Called both before and after the task has a process.
    pub(super) fn watch_lease(&mut self, now: Instant, key: Key) {
        if self.watchdog.process.is_none() {
            self.start_watchdog(now);
        } else if let Some(message) = self.lease_of(key) {
            self.watchdog.send(&[message]);
        }
    }

    /// Notifies the watchdog that a leased task has exited.
    pub(super) fn unwatch(&mut self, mark: u64) {
        self.watchdog.send(&[WatchdogMessage::Over(mark)]);
    }

    /// Handles the watchdog's exit, and replaces it if any task has a lease.
    pub(super) fn watchdog_ended(&mut self, now: Instant) {
        self.watchdog.process = None;
        self.start_watchdog(now);
    }

    /// Handles the restart timer.
    pub(super) fn watchdog_due(&mut self, now: Instant) {
        self.watchdog.waits = false;
        self.start_watchdog(now);
    }

    /// Starts a watchdog if none is running and a task has a lease.
    fn start_watchdog(&mut self, now: Instant) {
        if self.watchdog.process.is_some() || self.watchdog.waits {
            return;
        }
        let next = self
            .watchdog
            .started
            .map(|started| started + RESTART_INTERVAL);
        if let Some(next) = next.filter(|next| *next > now) {
            self.watchdog.waits = true;
            return self.timers.add(now, next - now, Timer::Watchdog);
        }
        let keys = self.leases.keys();
        let message: Vec<WatchdogMessage> = keys.filter_map(|key| self.lease_of(*key)).collect();
        if message.is_empty() {
            return;
        }
        self.watchdog.started = Some(now);
        let started = if self.settings.enter.is_empty() {
            Err(io::Error::other("this daemon cannot start one"))
        } else {
            Process::start(&self.settings.enter)
        };
        match started {
            Ok(process) => {
                self.watchdog.process = Some(process);
                self.watchdog.send(&message);
            }
            Err(error) => {
                self.warn(&format!(
                    "tasks with `--partition stop` run without a watchdog ({error}); they would outlive their leases if \
                     the runner hung"
                ));
            }
        }
    }

    /// The watchdog message for a queued or running task with a lease.
    fn lease_of(&self, key: Key) -> Option<WatchdogMessage> {
        let until = *self.leases.get(&key)?;
        let (mark, process) = match self.tasks.get(&key)? {
            Entry::Queued { .. } => (self.mark_of(key), None),
            Entry::Running(running) => {
                let pid = running.pid.as_raw_pid().unsigned_abs();
                (running.mark, Some((pid, running.start)))
            }
            Entry::Ended(_) => return None,
        };
        Some(WatchdogMessage::Lease {
            mark,
            process,
            until,
        })
    }
}
