//! The layout of the runner's directory. It is the runner's working directory, so the runner uses these relative paths
//! directly. The daemon joins them to the directory's path.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use starling_sorted::SortedSet;
use starling_wire::{Epoch, JobId, TaskId};

/// The socket on which the runner serves the daemon.
pub(crate) const SOCKET: &str = "runner.sock";
/// Locked by the runner as long as it lives; holds its pid.
pub(crate) const LOCK: &str = "runner.lock";
/// The runner's journal of starts, exits and acknowledgements.
pub(crate) const JOURNAL: &str = "runner.log";
/// The runner's standard error.
pub(crate) const STDERR: &str = "runner.err";
/// Holds the working directories of tasks that did not specify one.
pub(crate) const WORK: &str = "work";
/// Holds the token files of tasks.
pub(crate) const TOKENS: &str = "tokens";
/// Holds the progress pipes of tasks.
pub(crate) const PROGRESS: &str = "progress";
/// Holds task output, one directory per job.
pub(crate) const LOGS: &str = "logs";

/// Disk space reserved for recording lost output.
pub(crate) const RESERVE: &str = "logs.reserve";
/// Lists the tasks whose output was removed.
pub(crate) const REMOVED: &str = "logs.removed";

/// Holds a note for each container.
pub const CONTAINERS: &str = "containers";

/// Holds the journal of a freeze while it lasts.
pub const FROZEN: &str = "frozen";

/// The named pipe to the guard of container leases.
pub const LEASES: &str = "container-leases";

/// The mode of a directory that other users may traverse but not list.
pub const PASSABLE: u32 = 0o711;

/// The longest path a Unix socket's address takes, without the closing zero byte.
const SUN_PATH: usize = 107;

/// Creates the runner's directory. Under root, other users may traverse it, because their tasks have a working
/// directory, a token file and a pipe in it. Every other entry is made private.
pub(crate) fn make(dir: &Path) -> io::Result<()> {
    let make = |dir: &Path| DirBuilder::new().recursive(true).mode(0o700).create(dir);
    make(dir)?;
    let is_root = rustix::process::geteuid().is_root();
    if is_root {
        for closed in [LOGS, CONTAINERS] {
            let closed = dir.join(closed);
            make(&closed)?;
            fs::set_permissions(closed, Permissions::from_mode(0o700))?;
        }
        for entry in fs::read_dir(dir)?.flatten() {
            // It may be gone by now.
            if let Ok(meta) = entry.metadata()
                && meta.is_file()
                && meta.permissions().mode() & 0o077 != 0
            {
                let _ = fs::set_permissions(entry.path(), Permissions::from_mode(0o600));
            }
        }
    }
    let mode = if is_root { PASSABLE } else { 0o700 };
    fs::set_permissions(dir, Permissions::from_mode(mode))
}

/// Recreates an empty directory that tasks of other users can traverse.
pub(crate) fn make_passable(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => fs::create_dir(dir)?,
    }
    fs::set_permissions(dir, Permissions::from_mode(PASSABLE))
}

/// The working directory of a task that did not specify one.
pub(crate) fn work(task: TaskId, epoch: Epoch) -> PathBuf {
    PathBuf::from(format!("{WORK}/{task}-{epoch}"))
}

/// The token file of a task.
pub(crate) fn token(task: TaskId, epoch: Epoch) -> PathBuf {
    PathBuf::from(format!("{TOKENS}/{task}-{epoch}"))
}

/// The progress pipe of a task.
pub(crate) fn progress(task: TaskId, epoch: Epoch) -> PathBuf {
    PathBuf::from(format!("{PROGRESS}/{task}-{epoch}"))
}

/// The directory of a job's log files.
pub(crate) fn job_logs(job: JobId) -> PathBuf {
    PathBuf::from(format!("{LOGS}/{job}"))
}

/// The log file of one stream (`out` or `err`) of a task.
pub(crate) fn log(task: TaskId, epoch: Epoch, stream: &str) -> PathBuf {
    PathBuf::from(format!(
        "{LOGS}/{}/{}.{epoch}.{stream}",
        task.job, task.index
    ))
}

/// The rotated file beside a log file.
pub(crate) fn rotated(log: &Path) -> PathBuf {
    let mut name = log.as_os_str().to_owned();
    name.push(".1");
    PathBuf::from(name)
}

/// The extent file of a log, which records the stream offsets of its files.
pub(crate) fn extent(log: &Path) -> PathBuf {
    let mut name = log.as_os_str().to_owned();
    name.push(".at");
    PathBuf::from(name)
}

/// The time index of a log.
pub(crate) fn times(log: &Path) -> PathBuf {
    let mut name = log.as_os_str().to_owned();
    name.push(".times");
    PathBuf::from(name)
}

/// A path to the socket in `dir` that fits into a socket address, however long `dir` is; `open` is
/// that directory, opened, and must stay open until the path has been used.
pub(crate) fn socket(dir: &Path, open: &File) -> PathBuf {
    let plain = dir.join(SOCKET);
    if plain.as_os_str().len() <= SUN_PATH {
        return plain;
    }
    PathBuf::from(format!("/proc/self/fd/{}/{SOCKET}", open.as_raw_fd()))
}

/// The placements after which the files in a directory are named.
pub fn keys(dir: &Path) -> SortedSet<(TaskId, Epoch)> {
    let key = |name: &str| {
        let (task, epoch) = name.rsplit_once('-')?;
        Some((task.parse().ok()?, epoch.parse().ok()?))
    };
    let notes = fs::read_dir(dir).into_iter().flatten().flatten();
    notes
        .filter_map(|note| key(note.file_name().to_str()?))
        .collect()
}
