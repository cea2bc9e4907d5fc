//! The runner's state of each task.

use std::time::Duration;

use rustix::process::{Pid, Signal, WaitStatus, kill_process_group};
use serde::{Deserialize, Serialize};
use starling_sorted::SortedMap;
use starling_wire::Outcome;

use super::progress::ProgressPipe;
use super::spawn::SpawnContext;
use super::status_pipe::StatusPipe;
use super::weights::Weight;
use crate::cgroup::TaskGroup;
use crate::launch::Launch;
use crate::runner::Key;
use crate::runner::journal::Record;
use crate::runner::streams::Stream;

/// The state of a task.
#[derive(Debug)]
pub(super) enum Entry {
    /// Waiting for its start or for a retry.
    Queued { launch: Box<Launch>, tries: u32 },
    /// It has a process.
    Running(Box<Running>),
    /// Exited, and not yet acknowledged by the daemon.
    Ended(Outcome),
}

/// A task with a process.
#[derive(Debug)]
pub(super) struct Running {
    /// Its number in epoll tokens.
    pub(super) number: u64,
    pub(super) pid: Pid,
    pub(super) start: u64,
    /// The numeric mark that its processes carry.
    pub(super) mark: u64,
    pub(super) grace: Duration,
    pub(super) streams: [Option<Stream>; 2],
    /// Bytes in the files of streams that are closed.
    pub(super) kept: u64,
    /// Whether a client is attached, so that no output may be dropped.
    pub(super) attached: bool,
    /// The progress pipe, if requested.
    pub(super) progress: Option<ProgressPipe>,
    /// Whether it has a token file.
    pub(super) fenced: bool,
    /// The outcome to report, once a stop has been requested.
    pub(super) stop: Option<Outcome>,
    /// Whether its grace period has ended.
    pub(super) killed: bool,
    /// The exit status of its main process. Once set, the runner waits for the remaining processes.
    pub(super) ended: Option<Ending>,
    /// Whether all its processes are gone, so that only output remains to be read.
    pub(super) gone: bool,
    pub(super) group: Option<TaskGroup>,
    pub(super) weight: Weight,
    /// Whether its process is the supervisor of a virtual machine.
    pub(super) is_machine: bool,
    /// Whether its process is a supervisor, which stops the task's other processes itself.
    pub(super) is_supervised: bool,
    /// The status pipe of the `enter` step.
    pub(super) status_pipe: Option<StatusPipe>,
    pub(super) context: SpawnContext,
}

impl Running {
    /// Ends the grace period and kills the task.
    pub(super) fn kill(&mut self) {
        self.killed = true;
        // After the main process has exited, its PID may have been reused.
        if self.ended.is_none() {
            let _ = kill_process_group(self.pid, Signal::KILL);
        }
    }
}

/// How a process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Ending {
    Code(i32),
    Signal(i32),
}

impl Ending {
    /// `None` if the process has only stopped.
    pub(crate) fn of(status: WaitStatus) -> Option<Self> {
        let signal = status.terminating_signal().map(Self::Signal);
        status.exit_status().map(Self::Code).or(signal)
    }
}

/// The journal records that describe these tasks.
pub(super) fn records<'a>(
    mark: &str,
    boot: &str,
    tasks: &'a SortedMap<Key, Entry>,
) -> impl Iterator<Item = Record> + 'a {
    let head = Record::Runner {
        mark: mark.to_owned(),
        boot: boot.to_owned(),
    };
    let rest = tasks
        .iter()
        .filter_map(|(&(task, epoch), entry)| match entry {
            // A queued task has no process, and the daemon will request it again.
            Entry::Queued { .. } => None,
            Entry::Running(running) => {
                let pid = running.pid.as_raw_pid().unsigned_abs();
                Some(Record::Started(task, epoch, pid, running.start))
            }
            Entry::Ended(outcome) => Some(Record::Ended(task, epoch, outcome.clone())),
        });
    std::iter::once(head).chain(rest)
}
