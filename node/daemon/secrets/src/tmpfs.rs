//! The clear values of running tasks, which exist only in memory.
//!
//! ```text
//!   starling-NODE+TASK-EPOCH+RANDOM/    the daemon's; others may at most traverse it
//!     files/NAME                        of a process: the directory and the files belong to the task's user
//!     NUMBER                            of a container: mounted as a file, or read as a variable at its creation
//! ```

use std::fs::{self, DirBuilder, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use parking_lot::Mutex;
use rustix::process::geteuid;
use starling_exec::{Launch, PASSABLE, secret_variable, share_with_group, user_ids};
use starling_sorted::{SortedMap, SortedSet};
use starling_spec::secrets::CONTAINER_SECRETS_DIR;
use starling_spec::{SecretRef, Volume};

use crate::seal::Value;
use crate::{Key, SecretError, random};

/// The daemon's variable that names the only directory to use.
const DIRECTORY_VARIABLE: &str = "STARLING_SECRETS_DIR";
/// The task's variable that names the directory of its secret files.
const TASK_VARIABLE: &str = "STARLING_SECRETS";
/// Stands for the task in the name of a scratch directory.
const SCRATCH: &str = "scratch";
/// The types of tmpfs and ramfs in `statfs`.
const MEMORY_FILE_SYSTEMS: [u32; 2] = [0x0102_1994, 0x8584_58f6];
/// Maximum size of a variable's value, in bytes. The kernel rejects a variable of 128 KiB.
const MAX_VARIABLE: usize = 64 << 10;

/// A user ID and a group ID.
type Owner = (u32, u32);

/// The directories to try, in order.
pub(crate) fn candidates() -> Vec<PathBuf> {
    if let Some(dir) = std::env::var_os(DIRECTORY_VARIABLE) {
        return vec![dir.into()];
    }
    // The tasks of a root daemon run as other users, who cannot enter root's runtime directory.
    let own = match geteuid().is_root() {
        true => Some("/run".into()),
        false => std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from),
    };
    own.into_iter().chain(["/dev/shm".into()]).collect()
}

fn is_in_memory(dir: &Path) -> bool {
    // The field's width and sign depend on the platform.
    let is_type = |found: i128| {
        MEMORY_FILE_SYSTEMS
            .map(i128::from)
            .contains(&(found & 0xffff_ffff))
    };
    dir.is_absolute() && rustix::fs::statfs(dir).is_ok_and(|it| is_type(it.f_type.into()))
}

/// A directory that may be given to another user. It is deleted on drop, or else by the next daemon.
pub struct ScratchDir(PathBuf);

impl ScratchDir {
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        self.0.parent().map(delete);
    }
}

pub(crate) struct Tmpfs {
    candidates: Vec<PathBuf>,
    /// The start of the names of this data directory's directories.
    prefix: String,
    dirs: Mutex<SortedMap<Key, PathBuf>>,
}

impl Tmpfs {
    /// Adopts the directories of the allocations in `held`, and deletes this node's others.
    pub(crate) fn open(candidates: Vec<PathBuf>, data_dir: &Path, held: &SortedSet<Key>) -> Self {
        let node = blake3::hash(data_dir.as_os_str().as_encoded_bytes());
        let prefix = format!("starling-{}+", &node.to_hex()[..12]);
        let key_of = |name: &str| -> Option<Key> {
            let (key, _) = name.strip_prefix(&prefix)?.split_once('+')?;
            let (task, epoch) = key.rsplit_once('-')?;
            Some((task.parse().ok()?, epoch.parse().ok()?))
        };
        let mut dirs = SortedMap::new();
        for entry in candidates.iter().flat_map(fs::read_dir).flatten().flatten() {
            let is_own = |meta: fs::Metadata| meta.is_dir() && meta.uid() == geteuid().as_raw();
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with(&prefix) && entry.metadata().is_ok_and(is_own) {
                match key_of(&name).filter(|key| held.contains(key)) {
                    Some(key) => drop(dirs.insert(key, entry.path())),
                    None => delete(&entry.path()),
                }
            }
        }
        Self {
            candidates,
            prefix,
            dirs: Mutex::new(dirs),
        }
    }

    pub(crate) fn remove(&self, key: Key) {
        let dir = self.dirs.lock().remove(&key);
        dir.as_deref().map(delete);
    }

    pub(crate) fn clear(&self) {
        let dirs = std::mem::take(&mut *self.dirs.lock());
        dirs.values().for_each(|dir| delete(dir));
    }

    /// Creates a private directory. The random part keeps other users of a shared tmpfs from taking its name.
    fn create_named(&self, name: &str) -> Result<PathBuf, SecretError> {
        let random = HEXLOWER.encode(&random::<8>()?);
        let name = format!("{}{name}+{random}", self.prefix);
        let usable = self.candidates.iter().filter(|dir| is_in_memory(dir));
        let mut paths = usable.map(|dir| dir.join(&name));
        let created = paths.find(|path| DirBuilder::new().mode(0o700).create(path).is_ok());
        created.ok_or_else(|| {
            let tried = self.candidates.iter().map(|it| it.display().to_string());
            SecretError::NoTmpfs(tried.collect::<Vec<_>>().join(", "))
        })
    }

    pub(crate) fn scratch(&self) -> Result<ScratchDir, SecretError> {
        let dir = ScratchDir(self.create_named(SCRATCH)?.join("files"));
        let parent = dir.0.parent().unwrap_or(&dir.0);
        let created = DirBuilder::new().mode(0o700).create(&dir.0);
        created
            .and_then(|()| fs::set_permissions(parent, Permissions::from_mode(PASSABLE)))
            .map_err(SecretError::io(parent))?;
        Ok(dir)
    }

    fn create(&self, key: Key) -> Result<PathBuf, SecretError> {
        self.remove(key);
        let dir = self.create_named(&format!("{}-{}", key.0, key.1))?;
        self.dirs.lock().insert(key, dir.clone());
        Ok(dir)
    }

    /// Provides the values to a task. They remain until [`Self::remove`], also after an error.
    pub(crate) fn give(
        &self,
        launch: &mut Launch,
        values: &[(&SecretRef, Value)],
    ) -> Result<(), SecretError> {
        match launch.container.is_some() {
            true => self.give_to_containers(launch, values),
            false => self.give_to_processes(launch, values),
        }
    }

    fn give_to_processes(
        &self,
        launch: &mut Launch,
        values: &[(&SecretRef, Value)],
    ) -> Result<(), SecretError> {
        let (files, variables): (Vec<_>, Vec<_>) =
            values.iter().partition(|(it, _)| it.variable.is_empty());
        // The runner keeps a launch only in memory.
        for (secret, value) in variables {
            let step = launch.steps.iter_mut().find(|it| it.name == secret.step);
            let env = step.map_or(&mut launch.env, |step| &mut step.env);
            let value = text(secret, value)?.to_owned();
            env.entry(secret.variable.clone()).or_insert(value);
        }
        if files.is_empty() {
            return Ok(());
        }
        let user = launch.user.as_deref().filter(|_| geteuid().is_root());
        let owner = user.map(user_ids).transpose()?;
        let dir = self.create((launch.task, launch.epoch))?;
        let root = dir.join("files");
        let written = files.iter().try_for_each(|(secret, value)| {
            let path = root.join(&secret.file);
            let parent = path.parent().unwrap_or(&root);
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(parent)?;
            write(&path, value, secret.mode.unwrap_or(0o400))?;
            let mut own = path.ancestors().take_while(|path| *path != dir);
            own.try_for_each(|path| set_owner(path, owner))
        });
        // The task's user can enter only now, so it cannot redirect the writes.
        let opened =
            written.and_then(|()| fs::set_permissions(&dir, Permissions::from_mode(PASSABLE)));
        opened.map_err(SecretError::io(&dir))?;
        let root = root.display().to_string();
        launch.env.insert(TASK_VARIABLE.to_owned(), root);
        Ok(())
    }

    fn give_to_containers(
        &self,
        launch: &mut Launch,
        values: &[(&SecretRef, Value)],
    ) -> Result<(), SecretError> {
        let dir = self.create((launch.task, launch.epoch))?;
        let fs_group = launch.container.as_ref().and_then(|main| main.fs_group);
        for (number, (secret, value)) in values.iter().enumerate() {
            let (container, env, user) =
                match launch.steps.iter_mut().find(|it| it.name == secret.step) {
                    Some(step) => (&mut step.container, &mut step.env, &step.user),
                    None => (&mut launch.container, &mut launch.env, &launch.user),
                };
            let path = dir.join(number.to_string());
            if !secret.variable.is_empty() {
                let value = text(secret, value)?.as_bytes();
                write(&path, value, 0o400).map_err(SecretError::io(&path))?;
                env.extend([secret_variable(&secret.variable, &path)]);
                continue;
            }
            // Only the image knows a user that is not a number. The directory keeps the node's users out.
            let owner = user.as_deref().and_then(by_number);
            let mode = secret
                .mode
                .or_else(|| owner.and(Some(0o400)))
                .unwrap_or(0o444);
            let written = write(&path, value, mode)
                .and_then(|()| set_owner(&path, owner))
                .and_then(|()| fs_group.map_or(Ok(()), |it| share_with_group(&path, it, false)));
            written.map_err(SecretError::io(&path))?;
            let mount = Volume {
                source: path.display().to_string(),
                target: secret.container_path(),
                read_only: true,
                ..Volume::default()
            };
            let container = container.get_or_insert_default();
            container.volumes.push(mount);
            container.relabel_below(&path);
        }
        let variable = (TASK_VARIABLE.to_owned(), CONTAINER_SECRETS_DIR.to_owned());
        launch.env.extend([variable]);
        Ok(())
    }
}

fn text<'a>(secret: &SecretRef, value: &'a [u8]) -> Result<&'a str, SecretError> {
    let text = std::str::from_utf8(value).ok();
    let text = text.filter(|text| !text.contains('\0') && text.len() <= MAX_VARIABLE);
    text.ok_or_else(|| SecretError::NotText(secret.name.clone()))
}

/// A container's user, if it is numeric and this daemon can give files to it.
fn by_number(user: &str) -> Option<Owner> {
    let (uid, gid) = user.split_once(':').unwrap_or((user, "0"));
    let owner = (uid.parse().ok()?, gid.parse().unwrap_or(0));
    geteuid().is_root().then_some(owner)
}

fn write(path: &Path, value: &[u8], mode: u32) -> io::Result<()> {
    let mut options = OpenOptions::new();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(value)?;
    file.set_permissions(Permissions::from_mode(mode))
}

fn set_owner(path: &Path, owner: Option<Owner>) -> io::Result<()> {
    owner.map_or(Ok(()), |(uid, gid)| chown(path, Some(uid), Some(gid)))
}

fn delete(dir: &Path) {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(path = %dir.display(), %error, "cannot delete the secrets of a task");
        }
        _ => {}
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use starling_types::ids::{JobId, TaskId};

    use super::*;

    fn key(index: u32) -> Key {
        let job = JobId(1);
        (TaskId { job, index }, 1)
    }

    #[test]
    fn a_directory_that_is_not_in_memory_is_refused() {
        let tmpfs = Tmpfs::open(vec!["/proc".into()], Path::new("/a"), &SortedSet::new());
        let error = tmpfs.create(key(0)).unwrap_err().to_string();
        assert!(
            error.contains("no tmpfs") && error.contains("/proc"),
            "{error}"
        );
        assert!(!is_in_memory(Path::new("/proc")));
    }

    #[test]
    fn a_restart_deletes_only_the_values_of_ended_tasks_of_this_node() {
        let memory = tempfile::tempdir_in("/dev/shm").unwrap();
        let open = |node: &str, held: &[Key]| {
            let held = held.iter().copied().collect();
            Tmpfs::open(vec![memory.path().to_owned()], Path::new(node), &held)
        };
        let (one, other) = (open("/a", &[]), open("/b", &[]));
        let dirs = [one.create(key(0)), one.create(key(1)), other.create(key(1))];
        let dirs = dirs.map(Result::unwrap);
        let restarted = open("/a", &[key(0)]);
        assert_eq!(dirs.each_ref().map(|dir| dir.exists()), [true, false, true]);
        restarted.remove(key(0));
        assert!(!dirs[0].exists());
    }
}
