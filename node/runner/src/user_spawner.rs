//! A spawner: a child of the runner that has become one user, and starts that user's tasks with `posix_spawn`. The
//! runner itself would need a `fork` to change the user.
//!
//! The tasks are the spawner's children, and may kill it. The runner then adopts them. No exit status is lost, because a
//! child is reaped only after its exit has been reported.

use std::collections::VecDeque;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, IoSliceMut, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use rustix::process::{
    DumpableBehavior, Signal, WaitOptions, set_dumpable_behavior, set_parent_process_death_signal,
    wait,
};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::oom_score::OwnScore;
use crate::protocol::{FrameReader, push_frame};
use crate::runner::{Ending, Signals, with_mark};

/// The argument that makes the `enter` subcommand a spawner. The user ID and the group ID follow it.
pub(crate) const SPAWNER_ARG: &str = "spawner";
/// The process name of a spawner.
pub(crate) const NAME: &str = "task-spawner";

/// A request to start a task. Its standard output and error are sent with it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Start {
    pub(crate) program: ByteBuf,
    /// The program's own name and its arguments.
    pub(crate) arguments: Vec<String>,
    pub(crate) dir: ByteBuf,
    /// Whether the task inherits the runner's environment.
    pub(crate) inherits: bool,
    /// The variables to set or to remove.
    pub(crate) variables: Vec<(ByteBuf, Option<ByteBuf>)>,
    pub(crate) mark: u64,
    pub(crate) oom_score: i16,
}

/// A message to the runner. Both sides are the same program, so the format has no version of its own.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Report {
    Started(u32),
    /// The error number, if there is one, and the message.
    Failed(Option<i32>, String),
    Exited(u32, Ending),
}

/// Whether a process is a spawner. Like the runner, it carries a task's mark while it starts that task.
pub fn is_spawner(pid: u32) -> bool {
    let name = std::fs::read(format!("/proc/{pid}/comm"));
    name.is_ok_and(|name| name.trim_ascii_end() == NAME.as_bytes())
}

/// Serves the runner on standard input, until it closes that socket.
pub(crate) fn serve(args: impl Iterator<Item = OsString>) -> io::Result<()> {
    let ids: Option<Vec<u32>> = args.map(|it| it.to_str()?.parse().ok()).collect();
    let Some(&[uid, gid]) = ids.as_deref() else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    rustix::stdio::dup2_stdin(File::open("/dev/null")?)?;
    let signals = Signals::register()?;
    rustix::thread::set_name(&std::ffi::CString::new(NAME)?)?;
    let own_score = OwnScore::open();
    crate::enter::become_user(uid, gid, &[])?;
    // The tasks have the same user, and must not trace this process or take its socket.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    // No task may start after the next runner has looked for those of this one.
    set_parent_process_death_signal(Some(Signal::KILL))?;

    let (mut frames, mut pipes) = (FrameReader::default(), VecDeque::new());
    loop {
        let mut ready = [&socket, signals.pipe()].map(|it| PollFd::new(it, PollFlags::IN));
        match poll(&mut ready, None) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        let [has_request, has_signal] = ready.map(|it| !it.revents().is_empty());
        if has_request {
            if !receive(&socket, &mut frames, &mut pipes)? {
                return Ok(());
            }
            while let Some(starts) = frames.next::<Start>().map_err(io::Error::other)? {
                for start in starts {
                    let started = own_score.raised(start.oom_score, || start.spawn(&mut pipes));
                    let started = started.map(Report::Started);
                    let failed = |it: io::Error| Report::Failed(it.raw_os_error(), it.to_string());
                    send(&socket, started.unwrap_or_else(failed))?;
                }
            }
        }
        if has_signal {
            signals.take();
            report_exits(&socket)?;
        }
    }
}

/// Returns false if the runner has closed the socket.
fn receive(
    socket: &UnixStream,
    frames: &mut FrameReader,
    pipes: &mut VecDeque<OwnedFd>,
) -> io::Result<bool> {
    let (mut bytes, mut space) = (
        [0; 8 << 10],
        [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))],
    );
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let buffers = &mut [IoSliceMut::new(&mut bytes)];
    let count = recvmsg(socket, buffers, &mut control, RecvFlags::CMSG_CLOEXEC)?.bytes;
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(ends) = message {
            pipes.extend(ends);
        }
    }
    frames.buffer().extend_from_slice(&bytes[..count]);
    Ok(count > 0)
}

fn send(mut socket: &UnixStream, report: Report) -> io::Result<()> {
    let mut frame = Vec::new();
    push_frame(&mut frame, &[report]).map_err(io::Error::other)?;
    socket.write_all(&frame)
}

fn report_exits(socket: &UnixStream) -> io::Result<()> {
    let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG;
    let report = |pid: i32, ending| send(socket, Report::Exited(pid.unsigned_abs(), ending));
    loop {
        let (pid, ending) = match waitid(Id::All, flags | WaitPidFlag::WNOWAIT) {
            Ok(WaitStatus::Exited(pid, code)) => (pid, Ending::Code(code)),
            Ok(WaitStatus::Signaled(pid, signal, _)) => (pid, Ending::Signal(signal as i32)),
            Ok(_) | Err(nix::Error::ECHILD) => return Ok(()),
            // `nix` cannot represent a real-time signal, and `rustix` gives the PID only when it reaps.
            Err(_) => {
                if let Some((pid, status)) = wait(WaitOptions::NOHANG)?
                    && let Some(ending) = Ending::of(status)
                {
                    report(pid.as_raw_pid(), ending)?;
                }
                continue;
            }
        };
        report(pid.as_raw(), ending)?;
        waitid(Id::Pid(pid), flags)?;
    }
}

impl Start {
    fn spawn(&self, pipes: &mut VecDeque<OwnedFd>) -> io::Result<u32> {
        let (out, err) = pipes
            .pop_front()
            .zip(pipes.pop_front())
            .ok_or(Errno::MFILE)?;
        let mut command = Command::new(OsStr::from_bytes(&self.program));
        if let Some((name, arguments)) = self.arguments.split_first() {
            command.arg0(name).args(arguments);
        }
        if !self.inherits {
            command.env_clear();
        }
        for (name, value) in &self.variables {
            match value {
                Some(value) => command.env(OsStr::from_bytes(name), OsStr::from_bytes(value)),
                None => command.env_remove(OsStr::from_bytes(name)),
            };
        }
        command.current_dir(OsStr::from_bytes(&self.dir));
        command.process_group(0).stdout(out).stderr(err);
        Ok(with_mark(self.mark, || command.spawn())?.id())
    }
}
