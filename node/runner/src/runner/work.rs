//! Working directories for tasks that did not specify one. Creating and removing a directory is a seventh of a short
//! task's total cost (140 us on ext4), and renaming one is eight times cheaper. A directory left empty and unchanged is
//! therefore renamed and reused by a task of the same user.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::process::{getegid, geteuid};

use super::Key;
use super::users::User;
use crate::launch::Launch;
use crate::paths;

/// Maximum number of spare directories.
const MAX_SPARE: usize = 256;
/// The mode of working directories.
const MODE: u32 = 0o700;

/// A pool of working directories.
#[derive(Debug)]
pub(super) struct Workspace {
    /// The runner's user and group.
    own: (u32, u32),
    /// Each spare directory, with its user and group.
    spare: Vec<((u32, u32), PathBuf)>,
    /// Whether a directory was handed out since the last cleanup.
    busy: bool,
}

impl Workspace {
    pub(super) fn new() -> Self {
        Self {
            own: (geteuid().as_raw(), getegid().as_raw()),
            spare: Vec::new(),
            busy: false,
        }
    }

    /// Returns a task's working directory, creating it if necessary. The error is a message for users.
    pub(super) fn enter(
        &mut self,
        launch: &Launch,
        user: Option<&User>,
    ) -> Result<PathBuf, String> {
        if let Some(dir) = &launch.dir {
            if !Path::new(dir).is_absolute() {
                return Err(format!(
                    "`{dir}`: the working directory must be an absolute path"
                ));
            }
            return Ok(PathBuf::from(dir));
        }
        let dir = paths::work(launch.task, launch.epoch);
        self.make(&dir, user).map_err(|error| {
            format!(
                "cannot create the working directory `{}`: {error}",
                dir.display()
            )
        })?;
        Ok(dir)
    }

    fn make(&mut self, dir: &Path, user: Option<&User>) -> io::Result<()> {
        self.busy = true;
        let owner = user.map_or(self.own, |user| (user.uid, user.gid));
        if let Some(at) = self.spare.iter().rposition(|(of, _)| *of == owner)
            && fs::rename(self.spare.swap_remove(at).1, dir).is_ok()
        {
            return Ok(());
        }
        match DirBuilder::new().mode(MODE).create(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => fs::create_dir_all(dir)?,
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        user.map_or(Ok(()), |user| user.own(dir))
    }

    /// Releases the directory of a finished task. If it cannot be reused, it is returned for recursive removal.
    pub(super) fn leave(&mut self, (task, epoch): Key) -> Option<PathBuf> {
        let dir = paths::work(task, epoch);
        let Ok(meta) = fs::symlink_metadata(&dir) else {
            return None;
        };
        let is_as_made = meta.is_dir() && meta.mode() & 0o7777 == MODE;
        let is_empty = || fs::read_dir(&dir).is_ok_and(|mut entries| entries.next().is_none());
        if is_as_made && self.spare.len() < MAX_SPARE && is_empty() {
            self.spare.push(((meta.uid(), meta.gid()), dir));
            return None;
        }
        Some(dir)
    }

    /// Whether there are spare directories.
    pub(super) const fn has_spare(&self) -> bool {
        !self.spare.is_empty()
    }

    /// Returns the spare directories for removal, unless the pool was used since the last call.
    pub(super) fn tidy(&mut self) -> Vec<PathBuf> {
        if std::mem::take(&mut self.busy) {
            return Vec::new();
        }
        self.spare.drain(..).map(|(_, dir)| dir).collect()
    }
}
