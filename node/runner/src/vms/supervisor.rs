//! The supervisor of one virtual machine: a single-threaded process that starts QEMU, forwards stop requests, and
//! derives the outcome from QEMU's messages. QEMU is in its process group, so killing the task kills both.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, ChildStderr, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{FdFlags, fcntl_setfd, ioctl_fionbio};
use rustix::process::{Signal, getpid, kill_process};

use super::arguments::{self, Prepared};
use super::qmp::{self, Message, QmpConnection};
use super::{End, Machine, VARIABLE, image, seed};
use crate::clock;
use crate::runner::Signals;

/// Interval between power button presses. A guest that is still booting ignores them.
const POWER_BUTTON_INTERVAL: Duration = Duration::from_secs(3);
/// Interval between attempts to resume a machine that was paused by a full disk.
const RESUME_INTERVAL: Duration = Duration::from_secs(2);
/// Bytes of QEMU's standard error that are retained.
const STDERR_TAIL_SIZE: usize = 4096;

/// Runs a machine until it exits. The current directory must be the task's working directory. Warnings for the operator
/// are written to `notes`, one per line.
pub(crate) fn supervise(machine: &Machine, notes: Option<&File>) -> End {
    let begun = match Supervisor::begin(machine, notes) {
        Ok(begun) => begun,
        Err(reason) => return End::NotStarted(reason),
    };
    match begun.follow() {
        End::Killed => {
            // Die of the same signal, so that the runner sees how QEMU exited.
            let _ = kill_process(getpid(), Signal::KILL);
            End::Killed
        }
        end => end,
    }
}

/// The state of a running machine.
struct Supervisor<'a> {
    qemu: Child,
    notes: Option<&'a File>,
    signals: Signals,
    qmp: QmpConnection,
    stderr: StderrTail,
    /// Whether it boots from its disk.
    boots_disk: bool,
    /// Whether QEMU has created the machine.
    built: bool,
    /// The shutdown reason reported by QEMU.
    why: Option<String>,
    /// The reason if the supervisor terminated QEMU.
    fault: Option<String>,
    /// Time of the next power button press, once a stop has been requested.
    press_at: Option<Instant>,
    /// Whether the machine is paused because the node's disk is full.
    disk_full: bool,
    /// Time of the next status query.
    query_at: Option<Instant>,
}

impl<'a> Supervisor<'a> {
    fn begin(machine: &Machine, notes: Option<&'a File>) -> Result<Self, String> {
        let program = machine.program()?;
        let format = machine.vm.disk.as_deref().map(image::format).transpose()?;
        let cannot = |what: &str| {
            let what = what.to_owned();
            move |error: io::Error| format!("cannot {what}: {error}")
        };
        let signals = Signals::register().map_err(cannot("register signal handlers"))?;
        let dir = std::env::current_dir().map_err(cannot("read the task's working directory"))?;
        let user_data = machine.vm.user_data.as_deref();
        let seed = user_data.map(|data| seed::write(&dir, data, &instance()));
        let seed = seed
            .transpose()
            .map_err(cannot("write the cloud-init data"))?;
        let (ours, theirs) = UnixStream::pair().map_err(cannot("create a socket pair"))?;
        // The one descriptor that QEMU is to inherit.
        fcntl_setfd(&theirs, FdFlags::empty())
            .map_err(|error| cannot("pass the QMP socket to QEMU")(error.into()))?;
        let qmp = QmpConnection::new(ours).map_err(cannot("set up the QMP socket"))?;
        let prepared = Prepared {
            format,
            seed: seed.as_deref().and_then(Path::to_str),
            qmp: theirs.as_raw_fd(),
        };
        let mut qemu = Command::new(program)
            .args(arguments::of(machine, &prepared))
            .env_remove(VARIABLE)
            // The location of the disk overlay.
            .env("TMPDIR", &dir)
            .stdin(Stdio::null())
            .stderr(Stdio::piped())
            .arg0("qemu")
            .spawn()
            .map_err(|error| crate::runner::reason(&error, program, &dir))?;
        let stderr = StderrTail::of(qemu.stderr.take());
        let mut begun = Self {
            qemu,
            notes,
            signals,
            qmp,
            stderr,
            boots_disk: machine.vm.kernel.is_none(),
            built: false,
            why: None,
            fault: None,
            press_at: None,
            disk_full: false,
            query_at: None,
        };
        begun.qmp.send(qmp::BEGIN);
        Ok(begun)
    }

    fn follow(mut self) -> End {
        loop {
            self.wait();
            let stop_requested = self.signals.take();
            self.stderr.read();
            self.listen();
            match self.qemu.try_wait() {
                Ok(None) => {}
                Ok(Some(status)) => {
                    // Read QEMU's final messages.
                    self.listen();
                    self.stderr.read();
                    return self.end(status);
                }
                Err(error) => return End::Failed(format!("cannot wait for QEMU: {error}")),
            }
            if stop_requested && self.press_at.is_none() {
                self.press_at = Some(clock::now());
            }
            self.query_status();
            self.press();
        }
    }

    /// Waits for a signal, QEMU output or the next timer.
    fn wait(&self) {
        let mut watched = vec![PollFd::new(self.signals.pipe(), PollFlags::IN)];
        watched.extend(
            self.qmp
                .socket()
                .map(|socket| PollFd::new(socket, PollFlags::IN)),
        );
        let pipe = self.stderr.pipe.as_ref();
        watched.extend(pipe.map(|pipe| PollFd::new(pipe, PollFlags::IN)));
        let next = self.press_at.into_iter().chain(self.query_at).min();
        let left = next.map(|at| at.saturating_duration_since(clock::now()));
        let left = left.and_then(|left| Timespec::try_from(left).ok());
        // An error means that a signal arrived, which the caller handles next.
        let _ = poll(&mut watched, left.as_ref());
    }

    fn listen(&mut self) {
        for message in self.qmp.listen() {
            match message {
                Message::Version(_) => {}
                Message::Done => self.built = true,
                Message::Shutdown(shutdown) => {
                    // A guest that shuts down has resumed, perhaps since the last status query.
                    if shutdown.reason.starts_with("guest-") {
                        self.resumed();
                    }
                    self.why = Some(shutdown.reason);
                }
                Message::Paused if self.disk_full => {}
                Message::Paused => self.qmp.send(qmp::STATUS),
                Message::Status(status) => self.handle_status(&status),
            }
        }
    }

    /// Handles the run state of a machine that QEMU paused on its own.
    fn handle_status(&mut self, status: &str) {
        match status {
            // QEMU passes other I/O errors to the guest, and pauses only when the disk is full. It retries the write on
            // resume.
            "io-error" => {
                if !std::mem::replace(&mut self.disk_full, true) {
                    self.note(
                        "a virtual machine is paused because the node's disk is full; it resumes when space is freed",
                    );
                }
                self.qmp.send(qmp::RESUME);
                self.query_at = Some(clock::now() + RESUME_INTERVAL);
            }
            "running" => self.resumed(),
            "shutdown" => {}
            other => {
                self.fault = Some(format!("QEMU stopped the machine: {other}"));
                self.qmp.send(qmp::QUIT);
            }
        }
    }

    /// The guest runs: if it had been paused for want of disk space, it no longer is.
    fn resumed(&mut self) {
        if std::mem::take(&mut self.disk_full) {
            self.note("a virtual machine that was paused by a full disk has resumed");
        }
    }

    /// Queries the run state of a paused machine, if a query is due.
    fn query_status(&mut self) {
        if self.query_at.is_some_and(|at| at <= clock::now()) {
            self.query_at = None;
            self.qmp.send(qmp::STATUS);
        }
    }

    /// Writes a warning to the task's log and to the node's log.
    fn note(&mut self, text: &str) {
        let _ = writeln!(io::stderr(), "starling: {text}");
        if let Some(mut notes) = self.notes {
            let _ = notes.write_all(format!("{text}\n").as_bytes());
        }
    }

    /// Presses the power button if it is time.
    fn press(&mut self) {
        let now = clock::now();
        if self.press_at.is_none_or(|at| at > now) {
            return;
        }
        self.press_at = Some(now + POWER_BUTTON_INTERVAL);
        if self.disk_full {
            // A paused guest cannot react, and its writes are discarded with the task anyway.
            self.qmp.send(qmp::QUIT);
        } else if self.built {
            self.qmp.send(qmp::POWER_BUTTON);
        } else {
            // There is no guest yet to receive the button press.
            let _ = self.qemu.kill();
        }
    }

    fn end(self, status: ExitStatus) -> End {
        if self.press_at.is_some() {
            return End::Down;
        }
        if let Some(fault) = self.fault {
            return End::Failed(fault);
        }
        match (status.signal(), self.why.as_deref()) {
            (Some(9), _) => End::Killed,
            (Some(signal), _) => End::Failed(format!("QEMU was terminated by signal {signal}")),
            (None, _) if !self.built => End::NotStarted(self.stderr.reason(status)),
            (None, Some("guest-shutdown")) => End::Down,
            (None, Some("guest-reset")) if self.boots_disk => End::Failed(
                "the guest restarted itself, which also happens if the disk is not bootable"
                    .to_owned(),
            ),
            (None, Some("guest-reset")) => End::Failed("the guest restarted itself".to_owned()),
            (None, Some("guest-panic")) => End::Failed("the guest panicked".to_owned()),
            (None, Some(why)) if status.success() => End::Failed(format!("QEMU exited: {why}")),
            (None, _) => End::Failed(self.stderr.reason(status)),
        }
    }
}

/// Forwards QEMU's standard error to the task's, and retains its tail.
struct StderrTail {
    pipe: Option<ChildStderr>,
    last: Vec<u8>,
}

impl StderrTail {
    fn of(pipe: Option<ChildStderr>) -> Self {
        // A blocking pipe would stall the supervisor.
        let pipe = pipe.filter(|pipe| ioctl_fionbio(pipe, true).is_ok());
        Self {
            pipe,
            last: Vec::new(),
        }
    }

    fn read(&mut self) {
        let mut chunk = [0; 4096];
        while let Some(pipe) = &mut self.pipe {
            match pipe.read(&mut chunk) {
                Ok(0) => self.pipe = None,
                Ok(count) => {
                    // The runner may have closed the pipe.
                    let _ = io::stderr().write_all(&chunk[..count]);
                    self.last.extend_from_slice(&chunk[..count]);
                    let excess = self.last.len().saturating_sub(STDERR_TAIL_SIZE);
                    self.last.drain(..excess);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(_) => self.pipe = None,
            }
        }
    }

    /// The reason for QEMU's exit, from its error output if there is any.
    fn reason(&self, status: ExitStatus) -> String {
        let text = String::from_utf8_lossy(&self.last);
        let is_reason = |line: &&str| !line.trim().is_empty() && !line.contains(": warning: ");
        match text.lines().rfind(is_reason) {
            Some(line) => format!("QEMU: {}", line.trim_start_matches("qemu: ").trim()),
            None => format!("QEMU exited: {status}"),
        }
    }
}

/// The cloud-init instance ID of this placement.
fn instance() -> String {
    let variable = |name| crate::context::task_variable(name).unwrap_or_default();
    format!(
        "{}-{}",
        variable("STARLING_TASK"),
        variable("STARLING_EPOCH")
    )
}

/// Whether a path is an executable file.
pub(super) fn is_program(path: &Path) -> bool {
    use std::os::unix::fs::PermissionsExt as _;
    let meta = std::fs::metadata(path);
    meta.is_ok_and(|meta| meta.is_file() && meta.permissions().mode() & 0o111 != 0)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn stderr(text: &str) -> String {
        let stderr = StderrTail {
            pipe: None,
            last: text.as_bytes().to_vec(),
        };
        stderr.reason(ExitStatus::from_raw(1 << 8))
    }

    #[test]
    fn the_reason_is_the_last_stderr_line_that_is_not_a_warning() {
        let text = "qemu: warning: TCG has no such feature\nqemu: could not set up host forwarding \
                    rule 'tcp::22-:22'\nqemu: warning: x\n\n";
        assert_eq!(
            stderr(text),
            "QEMU: could not set up host forwarding rule 'tcp::22-:22'"
        );
        assert_eq!(stderr(""), "QEMU exited: exit status: 1");
    }
}
