//! Process volumes: named directories on this node that outlive their tasks.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown, lchown};
use std::path::{Path, PathBuf};

use rustix::fs::{XattrFlags, fgetxattr, fsetxattr};
use starling_content::unpack;
use starling_engine::VolumeContent;
use starling_exec::{Launch, PASSABLE, PROJECT_USERS, VOLUME_ROOT, user_ids};
use starling_wire::Time;

/// The prefix of the environment variables that contain their paths.
const VARIABLE: &str = "STARLING_VOLUME_";

/// The extended attribute of a volume's directory that holds its identity. It is no file, because programs such as
/// initdb insist on an empty directory, and it survives `cp -a` to another disk.
const IDENTITY: &str = "user.starling.volume";
/// The extended attribute that holds the time of the last copy.
const STAMP: &str = "user.starling.copied";

/// The lowest stamp that is replaced, and the new one.
pub(crate) type NewStamp = Option<(Option<Time>, Time)>;

/// Inspects a volume's directory, and assigns an identity if it has none. `None` if the directory does not exist.
pub(crate) fn inspect(directory: &Path, stamp: NewStamp) -> io::Result<Option<VolumeContent>> {
    let mut entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => entries?,
    };
    // A new file system contains only this directory.
    let first = entries.find(|entry| {
        !entry
            .as_ref()
            .is_ok_and(|it| it.file_name() == "lost+found")
    });
    let is_empty = first.transpose()?.is_none();
    let directory = File::open(directory)?;
    let mut content = VolumeContent::new(identity(&directory), is_empty);
    content.stamp = read_number(&directory, STAMP).map(Time);
    if let Some((from, to)) = stamp
        && (from..Some(to)).contains(&content.stamp)
        && fsetxattr(&directory, STAMP, &to.0.to_be_bytes(), XattrFlags::empty()).is_ok()
        && directory.sync_all().is_ok()
    {
        content.stamp = Some(to);
    }
    Ok(Some(content))
}

fn read_number(directory: &File, attribute: &str) -> Option<u64> {
    let mut bytes = [0; 8];
    let length = fgetxattr(directory, attribute, &mut bytes).ok()?;
    (length == bytes.len()).then(|| u64::from_be_bytes(bytes))
}

/// None if the file system has no extended attributes, or the daemon may not set them.
fn identity(directory: &File) -> Option<u64> {
    read_number(directory, IDENTITY).or_else(|| {
        let new = rand::TryRng::try_next_u64(&mut rand::rngs::SysRng).ok()?;
        fsetxattr(directory, IDENTITY, &new.to_be_bytes(), XattrFlags::CREATE).ok()?;
        // It must be on disk before the engine records it.
        directory.sync_all().ok().map(|()| new)
    })
}

/// The parent directory of all process volumes.
#[derive(Clone, Debug, Default)]
pub struct VolumeDirs(PathBuf);

impl VolumeDirs {
    pub fn of(data_dir: &Path) -> Self {
        Self(data_dir.join("volumes"))
    }

    /// The path of a volume, which may not exist.
    pub fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Deletes a volume if it exists. The error is a message for users.
    pub fn remove(&self, name: &str) -> Result<(), String> {
        let directory = self.path(name);
        match fs::remove_dir_all(&directory) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(format!("{}: {error}", directory.display()))
            }
            _ => Ok(()),
        }
    }

    /// A marker file for a leftover that `status` reports. Leftovers in the container runtime have theirs here too.
    fn divergence_mark(&self, leftover: &str) -> PathBuf {
        self.0.join(format!(".diverged-{leftover}"))
    }

    pub(crate) fn mark_diverged(&self, aside: &str) -> io::Result<()> {
        self.make_root()?;
        File::create(self.divergence_mark(aside))?;
        File::open(&self.0)?.sync_all()
    }

    pub(crate) fn unmark(&self, leftover: &str) {
        // Most leftovers have no mark, and one without data is never read.
        let _ = fs::remove_file(self.divergence_mark(leftover));
    }

    /// Whether a leftover is marked. Its name has got a further number if the marked name was in use.
    pub(crate) fn has_diverged(&self, leftover: &str) -> bool {
        let unnumbered = leftover.rsplit_once('.').map(|it| it.0);
        unnumbered
            .into_iter()
            .chain([leftover])
            .any(|it| self.divergence_mark(it).exists())
    }

    /// The names of all volumes. The error is a message for users.
    pub fn names(&self) -> Result<BTreeSet<String>, String> {
        let entries = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeSet::new()),
            entries => entries.map_err(|error| format!("{}: {error}", self.0.display()))?,
        };
        let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        Ok(names.filter(|name| !name.starts_with('.')).collect())
    }

    /// Renames a volume if it exists. The error is a message for users.
    pub fn rename(&self, from: &str, to: &str) -> Result<(), String> {
        let from = self.path(from);
        let renamed = fs::rename(&from, self.path(to));
        match renamed.and_then(|()| File::open(&self.0)?.sync_all()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(format!("{}: {error}", from.display()))
            }
            _ => Ok(()),
        }
    }

    /// Replaces a volume with an archive's data. The previous data is renamed to `aside`. The error is a message for
    /// users.
    pub fn replace(&self, name: &str, aside: &str, archive: impl Read) -> Result<(), String> {
        // Volume names cannot begin with a dot.
        let new = self.0.join(format!(".new-{name}"));
        let failed = |error: io::Error| format!("{}: {error}", new.display());
        self.make_root().map_err(failed)?;
        match fs::remove_dir_all(&new) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
            _ => {}
        }
        DirBuilder::new().mode(0o700).create(&new).map_err(failed)?;
        let is_root = rustix::process::geteuid().is_root();
        if let Err(error) = unpack(archive, &new, is_root) {
            // The fragment may have filled the disk.
            let _ = fs::remove_dir_all(&new);
            return Err(error.to_string());
        }
        let directory = self.path(name);
        let put = || {
            fs::write(self.foreign(name), "")?;
            // Sync the data before the rename makes it visible.
            rustix::fs::syncfs(File::open(&self.0)?)?;
            if fs::remove_dir(&directory).is_err() && directory.exists() {
                fs::rename(&directory, self.free_path(aside)?)?;
            }
            fs::rename(new.join(VOLUME_ROOT), &directory)?;
            fs::remove_dir(&new)
        };
        put().map_err(failed)
    }

    /// A marker file that exists while a volume's files have the user IDs of another node.
    fn foreign(&self, name: &str) -> PathBuf {
        self.0.join(format!(".foreign-{name}"))
    }

    fn free_path(&self, name: &str) -> io::Result<PathBuf> {
        let numbered = (2..100).map(|number| format!("{name}.{number}"));
        let mut names = std::iter::once(name.to_owned()).chain(numbered);
        let free = names.find(|name| !self.path(name).exists());
        let free = free.map(|name| self.path(&name));
        free.ok_or_else(|| io::Error::other(format!("too many volumes are named {name}")))
    }

    /// In a volume that came from another node, transfers the files of the volume's previous owner to this user.
    fn reassign_owner(&self, name: &str, (uid, gid): (u32, u32)) -> io::Result<()> {
        let (mark, directory) = (self.foreign(name), self.path(name));
        if !mark.exists() {
            return Ok(());
        }
        let before = fs::metadata(&directory)?.uid();
        let mut open = vec![directory];
        while let Some(path) = open.pop().filter(|_| before != uid) {
            let meta = fs::symlink_metadata(&path)?;
            if meta.uid() == before {
                lchown(&path, Some(uid), Some(gid))?;
            }
            if meta.is_dir() {
                for entry in fs::read_dir(&path)? {
                    open.push(entry?.path());
                }
            }
        }
        fs::remove_file(mark)
    }

    pub(crate) fn make_root(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).create(&self.0)?;
        fs::set_permissions(&self.0, Permissions::from_mode(PASSABLE))
    }

    /// Passes the paths of a task's volumes in its environment. Creates missing volumes, and makes the task's user
    /// their owner. The error is a message for users.
    pub fn give(&self, launch: &mut Launch, names: &[String]) -> Result<(), String> {
        if names.is_empty() {
            return Ok(());
        }
        let owner = launch.user.as_deref().map(user_ids).transpose();
        let owner = owner.map_err(|error| error.to_string())?;
        let owner = owner.filter(|_| rustix::process::geteuid().is_root());
        for name in names {
            let directory = self.path(name);
            let mut owner = self.new_owner(name, owner)?;
            if let Some(project) = &mut launch.isolation.project {
                // The executor changes the owner of all files, which takes too long for the caller's thread.
                owner = None;
                let _ = fs::remove_file(self.foreign(name));
                project.volumes.push(directory.clone());
                project.paths.push(directory.clone());
            }
            let made = owner.map_or(Ok(()), |owner| self.reassign_owner(name, owner));
            let made = made.and_then(|()| self.make(&directory, owner));
            made.map_err(|error| format!("volume {name}: {}: {error}", directory.display()))?;
            let text = directory
                .to_str()
                .ok_or("the data directory's path is not valid UTF-8")?;
            launch.env.insert(variable(name), text.to_owned());
        }
        Ok(())
    }

    /// The owner that a volume gets for a task of this user. That of an isolated project keeps its owner, unless its
    /// data has just come from another node or from an archive.
    fn new_owner(
        &self,
        name: &str,
        user: Option<(u32, u32)>,
    ) -> Result<Option<(u32, u32)>, String> {
        let present = fs::metadata(self.path(name)).map(|meta| meta.uid()).ok();
        let project =
            present.filter(|uid| PROJECT_USERS.contains(uid) && !self.foreign(name).exists());
        match (project, user) {
            (Some(_), Some((0, _))) => Ok(None),
            (Some(project), Some((uid, _))) if uid != project => Err(format!(
                "volume {name} belongs to another project, which is isolated; export it, and import it under another name"
            )),
            _ => Ok(user),
        }
    }

    fn make(&self, directory: &Path, owner: Option<(u32, u32)>) -> io::Result<()> {
        self.make_root()?;
        match DirBuilder::new().mode(0o700).create(directory) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        match owner {
            Some((uid, gid)) => chown(directory, Some(uid), Some(gid)),
            None => Ok(()),
        }
    }
}

/// The environment variable with a volume's path.
fn variable(name: &str) -> String {
    let letter = |c: char| if c.is_ascii_alphanumeric() { c } else { '_' };
    let name: String = name.chars().map(letter).collect();
    format!("{VARIABLE}{}", name.to_ascii_uppercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variable_is_made_of_letters_digits_and_underscores() {
        assert_eq!(variable("web-data.1"), "STARLING_VOLUME_WEB_DATA_1");
    }

    #[test]
    fn replacing_a_volume_retains_the_previous_data() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = VolumeDirs::of(dir.path());
        let source = dir.path().join("source");
        let mut before = Vec::new();
        for text in ["one", "two", "three"] {
            fs::create_dir_all(&source).unwrap();
            fs::write(source.join("text"), text).unwrap();
            let mut bytes = Vec::new();
            starling_content::archive(&source, VOLUME_ROOT, &mut bytes).unwrap();
            volumes.replace("db", "db.before-2", &bytes[..]).unwrap();
            let read = |name: &str| fs::read_to_string(volumes.path(name).join("text")).unwrap();
            assert_eq!(read("db"), text);
            let kept: Vec<String> = ["db.before-2", "db.before-2.2"]
                .into_iter()
                .filter(|name| volumes.path(name).exists())
                .map(read)
                .collect();
            assert_eq!(kept, before);
            before.push(text.to_owned());
        }
        // A truncated archive changes nothing.
        assert!(volumes.replace("db", "db.before-3", &[7; 700][..]).is_err());
        assert_eq!(
            fs::read_to_string(volumes.path("db").join("text")).unwrap(),
            "three"
        );
        if rustix::process::geteuid().is_root() {
            volumes.reassign_owner("db", (70, 71)).unwrap();
            let meta = fs::metadata(volumes.path("db").join("text")).unwrap();
            assert_eq!((meta.uid(), meta.gid()), (70, 71));
            assert!(!volumes.foreign("db").exists());
        }
    }

    #[test]
    fn a_directory_keeps_its_identity_until_it_is_recreated() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().join("db");
        assert_eq!(inspect(&directory, None).unwrap(), None);
        fs::create_dir_all(directory.join("lost+found")).unwrap();
        let first = inspect(&directory, None).unwrap().unwrap();
        assert!(first.is_empty);
        assert_eq!(
            fs::read_dir(&directory).unwrap().count(),
            1,
            "a marker file"
        );
        fs::write(directory.join("rows"), "x").unwrap();
        for (from, to, expected) in [
            (None, 5, 5),
            (Some(6), 7, 5),
            (Some(5), 4, 5),
            (Some(5), 8, 8),
        ] {
            let found = inspect(&directory, Some((from.map(Time), Time(to))))
                .unwrap()
                .unwrap();
            assert_eq!(found.stamp, found.identity.map(|_| Time(expected)));
        }
        let filled = inspect(&directory, None).unwrap().unwrap();
        assert_eq!((filled.identity, filled.is_empty), (first.identity, false));
        fs::remove_dir_all(&directory).unwrap();
        fs::create_dir(&directory).unwrap();
        let second = inspect(&directory, None).unwrap().unwrap();
        assert!(first.identity.is_none() || second.identity != first.identity);
    }

    #[test]
    fn a_mark_outlasts_the_clearing_of_its_name() {
        let dir = tempfile::tempdir().unwrap();
        VolumeDirs::of(dir.path())
            .mark_diverged("db.before-2")
            .unwrap();
        let volumes = VolumeDirs::of(dir.path());
        let marks = || {
            ["db", "db.before-2", "db.before-2.2", "db.before-3"].map(|it| volumes.has_diverged(it))
        };
        assert_eq!(marks(), [false, true, true, false]);
        assert!(volumes.names().unwrap().is_empty());
        volumes.remove("db.before-2").unwrap();
        assert_eq!(marks(), [false, true, true, false]);
        volumes.unmark("db.before-2");
        assert_eq!(marks(), [false; 4]);
    }

    #[test]
    fn creating_an_existing_volume_preserves_its_files() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = VolumeDirs::of(dir.path());
        let directory = volumes.0.join("data");
        volumes.make(&directory, None).unwrap();
        fs::write(directory.join("kept"), "x").unwrap();
        volumes.make(&directory, None).unwrap();
        assert!(directory.join("kept").exists());
        volumes.remove("data").unwrap();
        assert!(!directory.exists());
        volumes.remove("data").unwrap();
    }
}
