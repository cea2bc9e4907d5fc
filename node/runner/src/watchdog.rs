//! The watchdog: a small second process that kills leased tasks when their leases expire while the runner is paused,
//! and at once when the runner dies. It is the same binary, started through the hidden `enter` subcommand, and lives as
//! long as its runner. If it dies first, the runner starts another.

use std::io::{self, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::setsid;
use rustix::thread::set_name;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime,
};
use serde::{Deserialize, Serialize};
use starling_sorted::SortedMap;

use crate::clock::monotonic;
use crate::protocol::{FrameReader, should_retry};
use crate::runner::{EXIT_TIMEOUT, Signals, StartedTask, kill_all};

/// The argument that makes the `enter` subcommand a watchdog.
pub(crate) const WATCHDOG_ARG: &str = "watchdog";
/// The watchdog's process name, chosen so that killing Starling by name spares it.
pub(crate) const NAME: &str = "task-watchdog";

/// Maximum wait for killed processes, which must not delay other leases. Also the delay before they are killed again.
const KILL_RETRY_DELAY: Duration = Duration::from_millis(50);

/// A message from the runner to the watchdog.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum WatchdogMessage {
    /// The task with this mark may run until `until`, in nanoseconds of [`crate::monotonic`]. `process` is the PID and
    /// start time of its main process, if known.
    Lease {
        mark: u64,
        process: Option<(u32, u64)>,
        until: u64,
    },
    /// The task with this mark has exited.
    Over(u64),
}

/// The current leases, by mark.
#[derive(Debug, Default)]
struct Leases(SortedMap<u64, (StartedTask, u64)>);

impl Leases {
    fn apply(&mut self, message: WatchdogMessage) {
        match message {
            WatchdogMessage::Lease {
                mark,
                process,
                until,
            } => {
                self.0.insert(mark, (StartedTask { mark, process }, until));
            }
            WatchdogMessage::Over(mark) => {
                self.0.remove(&mark);
            }
        }
    }

    /// Removes and returns the tasks whose lease has expired.
    fn due(&mut self, now: u64) -> Vec<StartedTask> {
        let due = self.0.extract_if(.., |_, (_, until)| *until <= now);
        due.map(|(_, (started, _))| started).collect()
    }

    /// Schedules another kill for tasks that did not exit in time.
    fn retry(&mut self, tasks: Vec<StartedTask>) {
        let until = monotonic().saturating_add(KILL_RETRY_DELAY.as_nanos() as u64);
        let tasks = tasks
            .into_iter()
            .map(|started| (started.mark, (started, until)));
        self.0.extend(tasks);
    }

    /// The earliest expiry.
    fn next(&self) -> Option<u64> {
        self.0.values().map(|(_, until)| *until).min()
    }
}

/// Watches until the runner at the other end of standard input is gone.
pub(crate) fn watch() -> io::Result<()> {
    // Avoid signals sent to the runner's process group or session.
    let _ = setsid();
    let _ = set_name(c"task-watchdog");
    // The watchdog must not exit before its runner, so termination signals are ignored.
    let _signals = Signals::register()?;
    let mut runner = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    runner.set_nonblocking(true)?;
    // This timer keeps running during suspend, so it fires immediately on resume.
    let timer = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC)?;
    let mut reader = FrameReader::default();
    let mut leases = Leases::default();
    loop {
        let lives = listen(&mut runner, &mut reader, &mut leases);
        if !lives {
            // Without a runner, no lease can be renewed and the tasks are unmanaged.
            kill_all(&leases.due(u64::MAX), EXIT_TIMEOUT);
            return Ok(());
        }
        let due = leases.due(monotonic());
        if !kill_all(&due, KILL_RETRY_DELAY) {
            leases.retry(due);
        }
        set(&timer, leases.next())?;
        let mut watched = [
            PollFd::new(&runner, PollFlags::IN),
            PollFd::new(&timer, PollFlags::IN),
        ];
        match poll(&mut watched, None) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Applies the runner's messages. Returns false if the runner is gone.
fn listen(runner: &mut UnixStream, reader: &mut FrameReader, leases: &mut Leases) -> bool {
    let mut chunk = [0; 4096];
    loop {
        match runner.read(&mut chunk) {
            Ok(0) => return false,
            Ok(count) => reader.buffer().extend_from_slice(&chunk[..count]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) if should_retry(&error) => return true,
            Err(_) => return false,
        }
        loop {
            match reader.next::<WatchdogMessage>() {
                Ok(Some(list)) => list.into_iter().for_each(|message| leases.apply(message)),
                Ok(None) => break,
                Err(_) => return false,
            }
        }
    }
}

/// Arms the timer for `at`, or disarms it.
fn set(timer: &OwnedFd, at: Option<u64>) -> io::Result<()> {
    let spec = |nanos: u64| Timespec {
        tv_sec: i64::try_from(nanos / 1_000_000_000).unwrap_or(i64::MAX),
        tv_nsec: (nanos % 1_000_000_000) as _,
    };
    let value = Itimerspec {
        it_interval: spec(0),
        // Zero would disarm it.
        it_value: spec(at.map_or(0, |at| at.max(1))),
    };
    timerfd_settime(timer, TimerfdTimerFlags::ABSTIME, &value)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_expire_in_order_and_can_be_renewed() {
        let mut leases = Leases::default();
        let lease = |mark, until| WatchdogMessage::Lease {
            mark,
            process: None,
            until,
        };
        for message in [lease(1, 10), lease(2, 20), lease(3, 15), lease(1, 30)] {
            leases.apply(message);
        }
        leases.apply(WatchdogMessage::Over(3));
        assert_eq!(leases.next(), Some(20));
        assert!(leases.due(19).is_empty());
        assert_eq!(leases.due(20).len(), 1);
        assert_eq!(leases.next(), Some(30));
        assert_eq!(leases.due(u64::MAX).len(), 1);
        assert_eq!(leases.next(), None);
        let again = StartedTask {
            mark: 1,
            process: None,
        };
        leases.retry(vec![again]);
        assert!(leases.next().is_some_and(|at| at > monotonic()));
    }
}
