//! The runner: one process per node that is the parent of all process tasks. A single epoll loop handles the daemon's
//! socket, the children's pipes and their exits. Only the janitor has its own thread. The runner works without a
//! daemon, and retains exits until a daemon acknowledges them.

mod core;
mod daemon;
mod janitor;
mod journal;
mod marks;
mod oom;
mod program;
mod recover;
mod signals;
mod streams;
mod timers;
mod users;
mod work;

use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::Path;

use rustix::fs::Mode;
use starling_wire::{Epoch, TaskId};

pub(crate) use self::core::Ending;
pub(crate) use marks::mark as with_mark;
pub use marks::read as read_mark;
pub(crate) use program::{reason, resolve};
pub use recover::mark_of;
pub(crate) use recover::{EXIT_TIMEOUT, StartedTask, kill_all};
pub use signals::Signals;
pub(crate) use users::groups_of;
pub use users::{group_number, user_ids};

use crate::{ExecError, cgroup, paths, procfs};
use journal::{JournalState, JournaledTask};

/// A task at one placement.
pub type Key = (TaskId, Epoch);

/// Runs the runner for the directory `dir`, until the daemon requests a shutdown or the idle timeout expires without a
/// task or a daemon.
///
/// Call it before any thread is started, with standard input and output on `/dev/null` and standard error in a file.
/// The runner starts a new session and ignores SIGHUP and SIGINT. On SIGTERM it stops all tasks as evicted and exits.
pub fn runner_main(dir: &Path) -> Result<(), ExecError> {
    // Fails only for a process that leads a group already, which then keeps its session.
    let _ = rustix::process::setsid();
    paths::make(dir).map_err(|error| ExecError::io("create the directory", dir, error))?;
    rustix::process::chdir(dir)
        .map_err(|error| ExecError::io("enter the directory", dir, error.into()))?;
    // Held until the process ends.
    let _lock = lock(dir)?;
    let signals = Signals::register()
        .map_err(|error| ExecError::io("register signal handlers for", dir, error))?;
    // Keep orphaned task processes below the runner, so that they are found and their CPU time is counted.
    let _ = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));

    let tag = tag(dir);
    cgroup::prepare_scope(&tag);
    let memory = recover_state(&tag);
    core::tokens::clear().map_err(|error| ExecError::io("use", dir.join(paths::TOKENS), error))?;
    core::progress::clear()
        .map_err(|error| ExecError::io("use", dir.join(paths::PROGRESS), error))?;
    clear_work(&memory).map_err(|error| ExecError::io("use", dir.join(paths::WORK), error))?;
    let listener =
        listen().map_err(|error| ExecError::io("listen on", dir.join(paths::SOCKET), error))?;
    let runner = core::Runner::new(memory, tag, listener, signals)
        .map_err(|error| ExecError::io("start the runner in", dir, error))?;
    let done = runner.run();
    let _ = fs::remove_file(paths::SOCKET);
    done.map_err(|error| ExecError::io("wait for the tasks of", dir, error))
}

/// Takes the lock that makes this the directory's only runner.
fn lock(dir: &Path) -> Result<File, ExecError> {
    let path = || dir.join(paths::LOCK);
    let mut file = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(paths::LOCK)
        .map_err(|error| ExecError::io("open", path(), error))?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Err(ExecError::Busy(dir.to_owned())),
        Err(TryLockError::Error(error)) => return Err(ExecError::io("lock", path(), error)),
    }
    // The PID is only for operators. No code reads it.
    let _ = file
        .set_len(0)
        .and_then(|()| writeln!(file, "{}", std::process::id()));
    Ok(file)
}

/// Writes a line to the runner's standard error. Errors such as a full disk are ignored.
fn note(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}

/// Reads an earlier runner's journal and kills its remaining processes. In the result, every task has ended.
fn recover_state(tag: &str) -> JournalState {
    let boot = procfs::boot_id();
    let mut memory = match JournalState::read(Path::new(paths::JOURNAL)) {
        Ok((memory, 0)) => memory,
        Ok((memory, left)) => {
            note(&format!(
                "ignoring {left} unreadable bytes at the end of the journal"
            ));
            memory
        }
        Err(error) => {
            note(&format!(
                "cannot read the journal, so earlier tasks are not recovered: {error}"
            ));
            JournalState::default()
        }
    };
    recover::kill_orphans(&memory, &boot);
    cgroup::clear_leftovers(tag);
    for known in memory.tasks.values_mut() {
        if !matches!(known, JournaledTask::Ended(_)) {
            *known = JournaledTask::Ended(starling_wire::Outcome::Lost);
        }
    }
    memory.mark = recover::own_mark(&boot);
    memory.boot = boot;
    memory
}

/// Creates the parent of the working directories, and removes those that belong to no task.
fn clear_work(memory: &JournalState) -> io::Result<()> {
    DirBuilder::new().recursive(true).create(paths::WORK)?;
    fs::set_permissions(paths::WORK, Permissions::from_mode(paths::PASSABLE))?;
    for entry in fs::read_dir(paths::WORK)?.flatten() {
        let path = entry.path();
        let needed = |key: &Key| paths::work(key.0, key.1) == path;
        if !memory.tasks.keys().any(needed) {
            let _ = fs::remove_dir_all(path);
        }
    }
    Ok(())
}

/// Opens the socket for this user only.
fn listen() -> io::Result<UnixListener> {
    match fs::remove_file(paths::SOCKET) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let before = rustix::process::umask(Mode::from_raw_mode(0o177));
    let listener = UnixListener::bind(paths::SOCKET);
    rustix::process::umask(before);
    let listener = listener?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Removes the control groups left by a killed runner of this directory, and kills their processes. The next runner
/// does this automatically.
pub fn clear_groups(dir: &Path) {
    cgroup::clear_leftovers(&tag(dir));
}

/// A name that distinguishes this directory's control groups from those of other runners on the machine.
pub fn tag(dir: &Path) -> String {
    // The directory may not exist yet.
    let to_be = || Some(dir.parent()?.canonicalize().ok()?.join(dir.file_name()?));
    let whole = dir.canonicalize().ok().or_else(to_be);
    let whole = whole.unwrap_or_else(|| dir.to_owned());
    format!("{:016x}", hash(whole.as_os_str().as_encoded_bytes()))
}

/// FNV-1a, for short names of trusted input.
fn hash(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3_u64)
    })
}
