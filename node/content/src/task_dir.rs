//! Creates the staging directory of a task and places its input files.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use starling_sorted::SortedMap;
use starling_spec::JobFile;
use starling_types::codec;

use crate::{Chunk, ContentError, Kind, Owner, Placing, Store};

/// The task's directory, inside its staging directory.
pub const TASK_DIR: &str = "folder";
/// The directory of files that are mounted at absolute paths in a container. Each is named by its position.
pub const MOUNTS: &str = "mounts";
/// For less data and fewer chunks, a copy is cheaper than a mount.
const MIN_SHARED_BYTES: u64 = 128 << 10;
const MIN_SHARED_CHUNKS: usize = 32;

/// The files to place for one task.
#[derive(Debug, Default)]
pub struct Layout {
    /// The staging directory. Its name must be unique on the node.
    pub path: PathBuf,
    /// The job's files.
    pub files: Vec<JobFile>,
    /// Whether other tasks probably need the same `files`.
    pub is_shared: bool,
    /// The task's own file. It replaces a file of the job at the same path.
    pub item: Option<JobFile>,
    /// The destinations of files that the task only reads. They become hard links.
    pub read_only: Vec<String>,
    /// The owner of the task's directory.
    pub owner: Option<Owner>,
    /// The owners of files that are mounted into containers, by step.
    pub inside: SortedMap<String, Owner>,
    /// Whether the task is a container.
    pub for_container: bool,
}

impl Layout {
    /// Replaces the staging directory by a new one with all files. Fails soon after `is_stopped` returns true.
    pub fn create(&self, store: &Store, is_stopped: &dyn Fn() -> bool) -> io::Result<()> {
        store.remove_task_dir(&self.path).map_err(not_created)?;
        create_private(&self.path)?;
        let fill = |path: &Path| self.fill(path, store, is_stopped);
        let key = codec::encode(&(&self.files, self.owner, &self.inside, self.for_container));
        if !(self.is_worth_sharing(store) && store.mount_shared(&key, &self.path, fill)?) {
            fill(&self.path)?;
        }
        if self.owner.is_some() {
            // The task's user must be able to traverse the parent directory.
            fs::set_permissions(&self.path, Permissions::from_mode(0o711)).map_err(not_created)?;
        }
        if let Some(item) = &self.item {
            let into = Placing::into(&self.path.join(TASK_DIR), self.owner)?;
            into.remove(&item.dest);
            self.place(&into, item, &item.dest, store, is_stopped)?;
            if self.for_container {
                into.open_to_all(&item.dest)?;
            }
        }
        Ok(())
    }

    fn is_worth_sharing(&self, store: &Store) -> bool {
        let lists = self.files.iter().filter_map(|file| store.list(file.hash));
        let chunks: usize = lists.map(|list| list.chunks.len()).sum();
        let bytes = self.files.iter().map(|file| file.size);
        let is_large = bytes.fold(0, u64::saturating_add) >= MIN_SHARED_BYTES;
        self.is_shared && self.read_only.is_empty() && (is_large || chunks >= MIN_SHARED_CHUNKS)
    }

    /// Writes the job's files to an empty directory.
    fn fill(&self, path: &Path, store: &Store, is_stopped: &dyn Fn() -> bool) -> io::Result<()> {
        let (directory, mounts) = (path.join(TASK_DIR), path.join(MOUNTS));
        create_private(&directory).and_then(|()| create_private(&mounts))?;
        if self.for_container {
            // The container's users come from its image. The parent directory keeps other users out.
            fs::set_permissions(&directory, Permissions::from_mode(0o777)).map_err(not_created)?;
        }
        let into = Placing::into(&directory, self.owner)?;
        for (at, file) in self.files.iter().enumerate() {
            if file.dest.starts_with('/') {
                let beside = Placing::into(&mounts, self.inside.get(&file.step).copied())?;
                self.place(&beside, file, &at.to_string(), store, is_stopped)?;
            } else {
                self.place(&into, file, &file.dest, store, is_stopped)?;
            }
        }
        Ok(())
    }

    fn place(
        &self,
        into: &Placing,
        file: &JobFile,
        dest: &str,
        store: &Store,
        is_stopped: &dyn Fn() -> bool,
    ) -> io::Result<()> {
        let _hold = store.hold(file.hash);
        let mut read = |chunk: &Chunk| match is_stopped() {
            true => Err(ContentError::unfit(&file.dest, "the task was stopped")),
            false => store.get(chunk.hash),
        };
        let mut place = || {
            let list = store.list(file.hash);
            let list = list.ok_or_else(|| ContentError::Missing(file.hash.short()))?;
            let is_linked = list.kind == Kind::File && self.read_only.contains(&file.dest);
            // Linking fails across file systems; copy instead.
            if is_linked
                && into
                    .share(&store.whole(file.hash, &mut read)?, dest)
                    .is_ok()
            {
                return Ok(());
            }
            into.place(&list, dest, file.mode, &mut read)
        };
        place().map_err(|error| io::Error::other(format!("file {}: {error}", file.dest)))
    }
}

fn create_private(dir: &Path) -> io::Result<()> {
    let created = DirBuilder::new().mode(0o700).create(dir);
    created.map_err(not_created)
}

fn not_created(error: io::Error) -> io::Error {
    io::Error::other(format!("cannot create the task's directory: {error}"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::atomic::Ordering;
    use std::time::SystemTime;

    use super::*;
    use crate::whole::REMOVAL_DELAY;
    use crate::{Packed, pack_bytes, pack_files};

    fn stored(store: &Store, packed: &Packed, dest: &str) -> JobFile {
        packed.keep_in(store).unwrap();
        JobFile {
            hash: packed.name(),
            dest: dest.into(),
            mode: 0o644,
            size: packed.list.size(),
            step: String::new(),
        }
    }

    #[test]
    fn a_stop_cancels_the_copying_of_files() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(&dir.path().join("store"), 1 << 20).unwrap();
        let layout = Layout {
            path: dir.path().join("task"),
            files: vec![stored(&store, &pack_bytes(b"x = 1".to_vec()), "app.conf")],
            ..Layout::default()
        };
        layout.create(&store, &|| false).unwrap();
        let placed = layout.path.join(TASK_DIR).join("app.conf");
        assert_eq!(fs::read(&placed).unwrap(), b"x = 1");
        let problem = layout.create(&store, &|| true).unwrap_err().to_string();
        assert!(problem.contains("stopped"), "{problem}");
        assert!(fs::read(&placed).unwrap_or_default().is_empty());
    }

    #[test]
    fn tasks_that_share_files_do_not_see_each_others_changes() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(&dir.path().join("a,b:c"), 1 << 20).unwrap();
        let can_mount = store.can_mount().load(Ordering::Relaxed);
        let big = vec![7; MIN_SHARED_BYTES as usize];
        let files = [("d/big", big.clone()), ("item", vec![1])];
        let files = pack_files(&files.map(|(path, bytes)| (path.to_owned(), 0o644, bytes)));
        let files = vec![stored(&store, &files.unwrap(), "in")];
        let task = |name: &str| {
            let layout = Layout {
                path: dir.path().join(name),
                files: files.clone(),
                is_shared: true,
                item: Some(stored(&store, &pack_bytes(name.into()), "in/item")),
                ..Layout::default()
            };
            layout.create(&store, &|| false).unwrap();
            layout.path.join(TASK_DIR).join("in")
        };
        let (one, two) = (task("one"), task("two"));
        fs::write(one.join("d/big"), "changed").unwrap();
        fs::rename(one.join("d"), one.join("e")).unwrap();
        store.recover_task_dir(&dir.path().join("two"));
        for (other, name) in [(two, "two"), (task("three"), "three")] {
            assert_eq!(fs::read(other.join("d/big")).unwrap(), big);
            assert_eq!(fs::read(other.join("item")).unwrap(), name.as_bytes());
        }
        let layers = || {
            store.sweep_layers(SystemTime::now() + 2 * REMOVAL_DELAY);
            fs::read_dir(store.dir().join("layers/shared")).map_or(0, Iterator::count)
        };
        let in_use = layers();
        for name in ["one", "two", "three"] {
            store.remove_task_dir(&dir.path().join(name)).unwrap();
        }
        assert_eq!((in_use, layers()), (usize::from(can_mount), 0));
    }
}
