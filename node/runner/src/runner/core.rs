//! The runner's state and event loop. Each iteration waits, handles requests and child events, starts a few tasks,
//! writes the journal, and then sends events to the daemon. Every event is journaled before it is sent.

mod ends;
mod leases;
mod leftovers;
pub(super) mod progress;
mod requests;
mod spawn;
mod starts;
mod status_pipe;
mod tasks;
pub(super) mod tokens;
mod user_spawners;
mod watchdog;
mod weights;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::time::{Duration, Instant};

use rustix::buffer::spare_capacity;
use rustix::event::{Timespec, epoll};
use rustix::io::Errno;
use rustix::process::Pid;
use starling_sorted::SortedMap;

use super::Key;
use super::daemon::Daemon;
use super::janitor::Janitor;
use super::journal::{Journal, JournalState, JournaledTask};
use super::oom::MemoryKills;
use super::signals::Signals;
use super::streams::CHUNK;
use super::timers::{Timer, Timers};
use super::work::Workspace;
use crate::cgroup::Limiter;
use crate::clock;
use crate::protocol::{Event, Settings, clip};
use leftovers::Leftovers;
use requests::SHUTDOWN_KILL_TIMEOUT;
use spawn::Spawner;
pub(crate) use tasks::Ending;
use tasks::{Entry, records};
use watchdog::Watchdog;

const LISTENER: u64 = 0;
const DAEMON: u64 = 1;
const SIGNALS: u64 = 2;
const SPAWNERS: u64 = 3;
/// Flag of an epoll token that consists of a task's number and refers to its progress pipe.
pub(super) const PROGRESS: u64 = 1 << 63;
/// The same for the status pipe of a virtual machine's supervisor.
pub(super) const STATUS: u64 = 1 << 62;
/// The first task number. The token of an output stream is twice the number plus the stream's index.
const FIRST_TASK: u64 = 2;
/// Maximum number of epoll events per iteration.
const EVENTS: usize = 256;
/// Maximum number of distinct warnings that are reported.
const MAX_WARNINGS: usize = 100;
/// Delay between attempts to rewrite a journal after a failure.
const REWRITE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Delay before retrying a write to a busy watchdog.
const WATCHDOG_RETRY_DELAY: Duration = Duration::from_millis(10);
/// How long a spare working directory is retained for reuse.
const TIDY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Runner {
    epoll: OwnedFd,
    listener: UnixListener,
    signals: Signals,
    daemon: Option<Daemon>,
    settings: Settings,
    mark: String,
    boot: String,
    tag: String,
    journal: Journal,
    rewrite_after: Option<Instant>,
    janitor: Janitor,
    spawner: Spawner,
    work: Workspace,
    tidying: bool,
    /// By whether their tasks are best-effort.
    limiters: SortedMap<bool, Limiter>,
    /// Whether [`Timer::Weigh`] is pending.
    is_weighing: bool,
    /// The CPU weight of all tasks together in millicores, unless it is the usual one.
    parent_weight: Option<u32>,
    timers: Timers,
    kills: MemoryKills,
    tasks: SortedMap<Key, Entry>,
    /// Opaque data per task, returned to the daemon after a restart.
    notes: SortedMap<Key, Vec<u8>>,
    /// Lease expiry times, in nanoseconds of the monotonic clock.
    leases: SortedMap<Key, u64>,
    /// Whether messages to the watchdog are still buffered.
    watchdog_behind: bool,
    watchdog: Watchdog,
    leftovers: Leftovers,
    queue: VecDeque<Key>,
    /// Exited tasks in order of exit. May include some that have been acknowledged.
    ended: VecDeque<Key>,
    ended_count: usize,
    running: usize,
    by_pid: HashMap<Pid, Key>,
    by_number: HashMap<u64, Key>,
    next_number: u64,
    /// Streams that may have more to read at once.
    more: Vec<u64>,
    buffer: Vec<u8>,
    warned: BTreeSet<String>,
    pending_warnings: Vec<String>,
    alone_since: Option<Instant>,
    /// The deadline for all tasks to exit, once a shutdown has been requested.
    leave_by: Option<Instant>,
}

impl Runner {
    pub(super) fn new(
        memory: JournalState,
        tag: String,
        listener: UnixListener,
        signals: Signals,
    ) -> io::Result<Self> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        watch(&epoll, &listener, LISTENER)?;
        watch(&epoll, signals.pipe(), SIGNALS)?;
        let now = clock::now();
        let mut tasks = SortedMap::new();
        for (key, known) in memory.tasks {
            if let JournaledTask::Ended(outcome) = known {
                tasks.insert(key, Entry::Ended(outcome));
            }
        }
        let journal = Journal::create(records(&memory.mark, &memory.boot, &tasks))?;
        Ok(Self {
            spawner: Spawner::new(&epoll)?,
            epoll,
            listener,
            signals,
            daemon: None,
            settings: Settings::default(),
            mark: memory.mark,
            boot: memory.boot,
            tag,
            journal,
            rewrite_after: None,
            janitor: Janitor::start()?,
            work: Workspace::new(),
            tidying: false,
            limiters: SortedMap::new(),
            is_weighing: false,
            parent_weight: None,
            timers: Timers::default(),
            kills: MemoryKills::new(now),
            queue: VecDeque::new(),
            ended: tasks.keys().copied().collect(),
            ended_count: tasks.len(),
            tasks,
            notes: SortedMap::new(),
            leases: SortedMap::new(),
            watchdog_behind: false,
            watchdog: Watchdog::default(),
            leftovers: Leftovers::default(),
            running: 0,
            by_pid: HashMap::new(),
            by_number: HashMap::new(),
            next_number: FIRST_TASK,
            more: Vec::new(),
            buffer: vec![0; CHUNK],
            warned: BTreeSet::new(),
            pending_warnings: Vec::new(),
            alone_since: Some(now),
            leave_by: None,
        })
    }

    /// Runs until the idle timeout expires, or a requested shutdown is complete.
    pub(super) fn run(mut self) -> io::Result<()> {
        let mut events = Vec::with_capacity(EVENTS);
        while !self.is_done(clock::now()) {
            let timeout = self.timeout(clock::now());
            events.clear();
            match epoll::wait(&self.epoll, spare_capacity(&mut events), timeout.as_ref()) {
                Ok(_) | Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
            let now = clock::now();
            self.kills.refresh(now);
            let mut streams = std::mem::take(&mut self.more);
            let mut signalled = false;
            for event in &events {
                match event.data.u64() {
                    LISTENER => self.accept(),
                    DAEMON => self.receive(now),
                    SIGNALS => signalled = true,
                    SPAWNERS => self.spawner.of_users.receive(),
                    token if token & PROGRESS != 0 => self.progress(now, token ^ PROGRESS),
                    token if token & STATUS != 0 => self.read_status_pipe(token ^ STATUS),
                    token => streams.push(token),
                }
            }
            if signalled {
                if self.signals.take() {
                    self.leave(now, None);
                }
                self.reap(now);
            }
            for (pid, ending) in std::mem::take(&mut self.spawner.of_users.exits) {
                self.handle_exit(now, pid, ending);
            }
            self.spawner.of_users.expire(now);
            for token in streams {
                self.pump(token);
            }
            self.fire(now);
            self.end_leftovers(now);
            self.start_some(now);
            if !self.tidying && self.work.has_spare() {
                self.tidying = true;
                self.timers.add(now, TIDY_DELAY, Timer::Tidy);
            }
            self.write_journal(now);
            self.flush();
            self.watchdog_behind = self.watchdog.is_behind();
        }
        self.spawner.of_users.clear();
        self.kill_descendants();
        self.flush();
        for limiter in std::mem::take(&mut self.limiters).into_values() {
            self.janitor.finish();
            limiter.remove();
        }
        Ok(())
    }

    fn accept(&mut self) {
        // The newest connection wins. An older one belongs to a daemon that is gone or about to exit.
        while let Ok((socket, _)) = self.listener.accept() {
            self.hang_up();
            let Ok(daemon) = Daemon::new(socket) else {
                continue;
            };
            if watch(&self.epoll, daemon.socket(), DAEMON).is_ok() {
                self.daemon = Some(daemon);
                self.alone_since = None;
            }
        }
    }

    fn receive(&mut self, now: Instant) {
        match self.daemon.as_mut().map(Daemon::receive) {
            None => {}
            Some(None) => self.hang_up(),
            Some(Some(requests)) => {
                for request in requests {
                    self.handle_request(now, request);
                }
            }
        }
    }

    fn hang_up(&mut self) {
        self.daemon = None;
        self.alone_since = Some(clock::now());
    }

    /// Sends pending events to the daemon.
    fn flush(&mut self) {
        let Some(daemon) = &mut self.daemon else {
            return;
        };
        if daemon.greeted {
            for text in self.pending_warnings.drain(..) {
                daemon.push(Event::Warning(text));
            }
        }
        if !daemon.flush() {
            return self.hang_up();
        }
        let waiting = daemon.is_waiting();
        if waiting != daemon.awaits_writable {
            daemon.awaits_writable = waiting;
            let writable = if waiting {
                epoll::EventFlags::OUT
            } else {
                epoll::EventFlags::empty()
            };
            let flags = epoll::EventFlags::IN | writable;
            let data = epoll::EventData::new_u64(DAEMON);
            let _ = epoll::modify(&self.epoll, daemon.socket(), data, flags);
        }
    }

    /// Removes the spare working directories if none was reused recently.
    pub(super) fn tidy(&mut self) {
        self.tidying = false;
        for dir in self.work.tidy() {
            self.janitor.remove_tree(dir);
        }
    }

    /// Queues an event for the daemon, if one is connected.
    pub(super) fn push(&mut self, event: Event) {
        if let Some(daemon) = &mut self.daemon {
            daemon.push(event);
        }
    }

    /// Reports a warning, once per distinct text.
    pub(super) fn warn(&mut self, text: &str) {
        let text = clip(text);
        if self.warned.len() < MAX_WARNINGS && self.warned.insert(text.clone()) {
            super::note(&text);
            self.pending_warnings.push(text);
        }
    }

    /// Flushes the journal, and rewrites it if it has grown too large or a write failed.
    pub(super) fn write_journal(&mut self, now: Instant) {
        if let Err(error) = self.journal.flush() {
            self.warn(&format!(
                "cannot write the runner's journal ({error}), so its tasks could not be recovered after a crash; free \
                 space on the data directory's disk"
            ));
        }
        if !self.journal.wants_rewrite() || self.rewrite_after.is_some_and(|after| now < after) {
            return;
        }
        match Journal::create(records(&self.mark, &self.boot, &self.tasks)) {
            Ok(journal) => (self.journal, self.rewrite_after) = (journal, None),
            Err(_) => self.rewrite_after = Some(now + REWRITE_RETRY_DELAY),
        }
    }

    fn timeout(&self, now: Instant) -> Option<Timespec> {
        let spawners = &self.spawner.of_users;
        if !self.more.is_empty() || !self.queue.is_empty() || !spawners.exits.is_empty() {
            return Some(Timespec {
                tv_sec: 0,
                tv_nsec: 0,
            });
        }
        let idle = self
            .alone_since
            .filter(|_| self.running == 0)
            .map(|since| since + self.idle());
        let kills = (self.running > 0).then(|| self.kills.next());
        let rewrite = self
            .journal
            .is_broken()
            .then_some(now + REWRITE_RETRY_DELAY);
        let overdue = self.leave_by.map(|by| by + SHUTDOWN_KILL_TIMEOUT);
        let watchdog = self.watchdog_behind.then_some(now + WATCHDOG_RETRY_DELAY);
        let wakes = [
            self.timers.next(),
            idle,
            spawners.next_expiry(),
            kills,
            rewrite,
            overdue,
            watchdog,
        ];
        let next = wakes.into_iter().flatten().min()?;
        // Wake slightly late, because waking early would waste an iteration.
        let wait = next.saturating_duration_since(now) + Duration::from_micros(100);
        Timespec::try_from(wait).ok()
    }

    fn idle(&self) -> Duration {
        Duration::from_millis(self.settings.idle_exit_ms)
    }

    fn is_done(&self, now: Instant) -> bool {
        let is_empty = self.tasks.len() == self.ended_count;
        if self.leave_by.is_some() {
            return is_empty || self.is_overdue(now);
        }
        is_empty
            && self
                .alone_since
                .is_some_and(|since| now >= since + self.idle())
    }
}

/// Registers a descriptor with the event loop.
pub(super) fn watch(epoll: &OwnedFd, source: impl AsFd, token: u64) -> io::Result<()> {
    let data = epoll::EventData::new_u64(token);
    Ok(epoll::add(epoll, source, data, epoll::EventFlags::IN)?)
}
