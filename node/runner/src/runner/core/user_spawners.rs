//! The runner's side of the spawners (`user_spawner.rs`). One is started for a user's first task, and exits once it has
//! had no task for a while.

use std::ffi::OsString;
use std::io::{self, IoSlice, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::net::{RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags, recv, sendmsg};
use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, WaitOptions, kill_process, waitid, waitpid,
};

use super::tasks::Ending;
use super::{SPAWNERS, watch};
use crate::protocol::{FrameReader, push_frame};
use crate::runner::marks;
use crate::user_spawner::{NAME, Report, SPAWNER_ARG, Start};
use crate::{clock, procfs};

/// Maximum number of spawners. The runner forks for the tasks of further users.
const MAX_SPAWNERS: usize = 16;
/// Time without a task after which a spawner exits.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum wait for a spawner's response, and the interval at which the runner checks whether it was stopped.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A user ID and a group ID.
type Ids = (u32, u32);

#[derive(Debug)]
pub(super) struct UserSpawners {
    epoll: OwnedFd,
    all: Vec<Process>,
    /// The exits that the runner has yet to handle.
    pub(super) exits: Vec<(Pid, Ending)>,
}

#[derive(Debug)]
struct Process {
    user: Ids,
    pid: Pid,
    socket: UnixStream,
    frames: FrameReader,
    /// Number of its tasks that have not exited.
    running: usize,
    used_at: Instant,
}

impl Process {
    /// Reads once. Returns the response to a request, if one has arrived.
    fn receive(
        &mut self,
        flags: RecvFlags,
        exits: &mut Vec<(Pid, Ending)>,
    ) -> io::Result<Option<io::Result<u32>>> {
        let (mut bytes, mut response) = ([0; 4 << 10], None);
        match recv(&self.socket, &mut bytes, flags) {
            Ok((0, _)) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok((count, _)) => self.frames.buffer().extend_from_slice(&bytes[..count]),
            Err(Errno::AGAIN | Errno::INTR) => return Ok(None),
            Err(error) => return Err(error.into()),
        }
        self.used_at = clock::now();
        while let Some(reports) = self.frames.next().map_err(io::Error::other)? {
            for report in reports {
                match report {
                    Report::Started(pid) => {
                        self.running += 1;
                        response = Some(Ok(pid));
                    }
                    Report::Failed(number, text) => {
                        let error = number.map(io::Error::from_raw_os_error);
                        response = Some(Err(error.unwrap_or_else(|| io::Error::other(text))));
                    }
                    Report::Exited(pid, ending) => {
                        self.running = self.running.saturating_sub(1);
                        exits.extend(procfs::pid(pid).map(|pid| (pid, ending)));
                    }
                }
            }
        }
        Ok(response)
    }

    fn send(&self, frame: &[u8], pipes: &[BorrowedFd<'_>; 2]) -> io::Result<()> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(pipes));
        let flags = SendFlags::NOSIGNAL;
        let sent = sendmsg(&self.socket, &[IoSlice::new(frame)], &mut control, flags)?;
        (&self.socket).write_all(&frame[sent..])
    }

    /// The outer error is a failure of the spawner.
    fn response(&mut self, exits: &mut Vec<(Pid, Ending)>) -> io::Result<io::Result<u32>> {
        let deadline = clock::now() + RESPONSE_TIMEOUT;
        loop {
            if let Some(response) = self.receive(RecvFlags::empty(), exits)? {
                return Ok(response);
            }
            let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG;
            if clock::now() > deadline || waitid(WaitId::Pid(self.pid), options)?.is_some() {
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
    }

    /// Kills the spawner during a request, and returns the task's process if it was started.
    fn abandon(mut self, mark: u64, exits: &mut Vec<(Pid, Ending)>) -> Option<io::Result<u32>> {
        let _ = kill_process(self.pid, Signal::KILL);
        while matches!(
            waitpid(Some(self.pid), WaitOptions::empty()),
            Err(Errno::INTR)
        ) {}
        if let Ok(response) = self.response_after_exit(exits) {
            return Some(response);
        }
        // The task's process is a child of the runner now, and so are those that it has orphaned.
        let marked = procfs::own_children().into_iter();
        let marked = marked.filter(|pid| marks::read(*pid) == Some(mark));
        let first = marked.filter_map(|pid| Some((procfs::stat(pid)?.start, pid)));
        first.min().map(|(_, pid)| Ok(pid))
    }

    /// Reads the remaining reports of a spawner that has exited.
    fn response_after_exit(
        &mut self,
        exits: &mut Vec<(Pid, Ending)>,
    ) -> io::Result<io::Result<u32>> {
        while rustix::io::ioctl_fionread(&self.socket)? > 0 {
            if let Some(response) = self.receive(RecvFlags::DONTWAIT, exits)? {
                return Ok(response);
            }
        }
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}

impl UserSpawners {
    pub(super) fn new(epoll: &OwnedFd) -> io::Result<Self> {
        Ok(Self {
            epoll: epoll.try_clone()?,
            all: Vec::new(),
            exits: Vec::new(),
        })
    }

    /// Whether a user has no spawner, and may get one.
    pub(super) fn lacks(&self, user: Ids) -> bool {
        self.all.len() < MAX_SPAWNERS && self.all.iter().all(|it| it.user != user)
    }

    /// The command of a spawner. Its standard input must be the other end of the socket given to [`Self::add`].
    pub(super) fn command(enter: &[OsString], (uid, gid): Ids) -> Command {
        // This link stays valid even after an upgrade replaces the file.
        let mut command = Command::new("/proc/self/exe");
        command.arg0(NAME).args(enter).arg(SPAWNER_ARG);
        command.args([uid, gid].map(|it| it.to_string()));
        command
    }

    pub(super) fn add(&mut self, user: Ids, pid: Pid, socket: UnixStream) -> io::Result<()> {
        socket.set_read_timeout(Some(CHECK_INTERVAL))?;
        socket.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
        watch(&self.epoll, &socket, SPAWNERS)?;
        self.all.push(Process {
            user,
            pid,
            socket,
            frames: FrameReader::default(),
            running: 0,
            used_at: clock::now(),
        });
        Ok(())
    }

    /// Starts a task. `None` if no spawner of the user has tried it.
    pub(super) fn spawn(
        &mut self,
        user: Ids,
        start: &Start,
        pipes: &[BorrowedFd<'_>; 2],
    ) -> Option<io::Result<u32>> {
        let (at, mut frame) = (self.all.iter().position(|it| it.user == user)?, Vec::new());
        push_frame(&mut frame, &[start]).ok()?;
        let process = &mut self.all[at];
        let sent = process.send(&frame, pipes);
        match sent.and_then(|()| process.response(&mut self.exits)) {
            Ok(response) => Some(response),
            Err(_) => self
                .all
                .swap_remove(at)
                .abandon(start.mark, &mut self.exits),
        }
    }

    /// Collects the reported exits.
    pub(super) fn receive(&mut self) {
        let exits = &mut self.exits;
        self.all
            .retain_mut(|it| it.receive(RecvFlags::DONTWAIT, exits).is_ok());
    }

    pub(super) fn contains(&self, pid: Pid) -> bool {
        self.all.iter().any(|it| it.pid == pid)
    }

    /// Forgets a spawner that the runner has reaped.
    pub(super) fn reaped(&mut self, pid: Pid) {
        for mut process in self.all.extract_if(.., |it| it.pid == pid) {
            let _ = process.response_after_exit(&mut self.exits);
        }
    }

    /// When the next spawner becomes idle.
    pub(super) fn next_expiry(&self) -> Option<Instant> {
        let unused = self.all.iter().filter(|it| it.running == 0);
        unused.map(|it| it.used_at + IDLE_TIMEOUT).min()
    }

    /// Lets the idle spawners exit. One with tasks stays, because a program may end with its parent.
    pub(super) fn expire(&mut self, now: Instant) {
        self.all
            .retain(|it| it.running > 0 || now < it.used_at + IDLE_TIMEOUT);
    }

    pub(super) fn clear(&mut self) {
        self.all.clear();
    }
}
