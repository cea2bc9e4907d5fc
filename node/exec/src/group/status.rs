//! The daemon's side of a group of processes. The task's process is a [supervisor](super::supervisor), which reports
//! through a status file, so that the report outlasts a restart of the daemon.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use starling_runner::context::name_in_supervisor;
use starling_runner::launch::{GROUP_VARIABLE, Launch};
use starling_runner::protocol::clip;
use starling_runner::runner::Key;
use starling_runner::{ExecConfig, PASSABLE, paths, user_ids};
use starling_sorted::SortedSet;
use starling_wire::Outcome;

use super::supervisor::{Plan, SUPERVISOR_ARG};

/// The directory of status files, inside the executors' directory.
const DIR: &str = "groups";
/// Maximum size of a status file, in bytes.
const MAX_STATUS: u64 = 8 << 10;

/// The content of a status file. The file is empty until the main program has started.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Status {
    Running,
    /// The task ended in a way that the supervisor's exit code does not describe.
    Ended(Outcome),
}

/// The status files of this node's groups of processes.
#[derive(Debug)]
pub(crate) struct ProcessGroups {
    dir: PathBuf,
    /// The command that runs a supervisor.
    command: Vec<String>,
    /// The tasks that have a file.
    keys: Mutex<SortedSet<Key>>,
}

impl ProcessGroups {
    /// Removes the files of all tasks that are not `held`.
    pub(crate) fn open(config: &ExecConfig, held: &SortedSet<Key>) -> Self {
        let dir = config.dir.join(DIR);
        // A runner of an earlier version would run its own executable for `/proc/self/exe`.
        let exe = config.exe.canonicalize().ok().filter(|exe| is_public(exe));
        let exe = exe.unwrap_or_else(|| config.exe.clone()).into_os_string();
        let words = std::iter::once(&exe).chain(&config.enter_args);
        let words = words.map(|word| word.to_string_lossy().into_owned());
        let keys = paths::keys(&dir);
        let groups = Self {
            keys: Mutex::new(keys.clone()),
            dir: std::path::absolute(&dir).unwrap_or(dir),
            command: words.chain([SUPERVISOR_ARG.to_owned()]).collect(),
        };
        for key in keys.difference(held) {
            groups.remove(*key);
        }
        groups
    }

    fn keys(&self) -> MutexGuard<'_, SortedSet<Key>> {
        self.keys.lock()
    }

    fn path(&self, (task, epoch): Key) -> PathBuf {
        self.dir.join(format!("{task}-{epoch}"))
    }

    /// Makes the supervisor the program of a process that has steps.
    pub(crate) fn supervise(&self, launch: &mut Launch) -> io::Result<()> {
        if launch.steps.is_empty() || launch.container.is_some() {
            return Ok(());
        }
        let status = self.path((launch.task, launch.epoch));
        self.keys().insert((launch.task, launch.epoch));
        fs::create_dir_all(&self.dir)?;
        fs::set_permissions(&self.dir, Permissions::from_mode(PASSABLE))?;
        // A repeated launch keeps the status.
        let file = OpenOptions::new()
            .append(true)
            .create(true)
            .mode(0o600)
            .open(&status)?;
        // The runner reports a user that is unknown or that it cannot become.
        if let Some(Ok((uid, _))) = launch.user.as_deref().map(user_ids) {
            let _ = fchown(&file, Some(uid), None);
        }
        if let Some(project) = &mut launch.isolation.project {
            let exe = self.command.first().map(PathBuf::from);
            project
                .paths
                .extend(exe.filter(|exe| !exe.starts_with("/proc")));
            project.paths.push(status.clone());
        }
        let plan = Plan {
            steps: std::mem::take(&mut launch.steps),
            command: std::mem::replace(&mut launch.command, self.command.clone()),
            grace_ms: launch.grace_ms,
            status,
        };
        let variables = std::mem::take(&mut launch.env).into_iter();
        launch.env = variables
            .map(|(name, value)| (name_in_supervisor(name), value))
            .collect();
        launch
            .env
            .insert(GROUP_VARIABLE.to_owned(), serde_json::to_string(&plan)?);
        Ok(())
    }

    fn read(&self, key: Key) -> Option<Status> {
        let mut bytes = Vec::new();
        let file = File::open(self.path(key)).ok()?;
        file.take(MAX_STATUS).read_to_end(&mut bytes).ok()?;
        serde_json::from_slice(&bytes).ok()
    }

    /// Whether the task's main program has started.
    pub(crate) fn has_started(&self, key: Key) -> bool {
        self.read(key).is_some()
    }

    /// Replaces the exit code of a supervisor by the failure that it reported. The task can write to the file, so no
    /// other outcome is accepted.
    pub(crate) fn explain(&self, key: Key, outcome: &mut Outcome) {
        if !matches!(outcome, Outcome::Exited(1..)) {
            return;
        }
        *outcome = match self.read(key) {
            Some(Status::Ended(Outcome::Failed(reason))) => Outcome::Failed(clip(&reason)),
            Some(Status::Ended(Outcome::NotStarted(reason))) => Outcome::NotStarted(clip(&reason)),
            Some(Status::Ended(Outcome::Signalled(signal @ 1..128))) => Outcome::Signalled(signal),
            _ => return,
        };
    }

    pub(crate) fn remove(&self, key: Key) {
        if self.keys().remove(&key) {
            // The next daemon removes a remaining file.
            let _ = fs::remove_file(self.path(key));
        }
    }
}

/// Whether all users may execute a file.
fn is_public(file: &Path) -> bool {
    let mut all = file.ancestors().map(fs::metadata);
    all.all(|meta| meta.is_ok_and(|meta| meta.permissions().mode() & 0o001 != 0))
}
