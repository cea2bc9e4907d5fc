//! Replaces small files atomically: a reader, also after a crash of the writer, finds either the old or the new content.
//!
//! The content is first written to a draft beside the file. The draft's name is fixed, so that crashes leave at most one.
//! A file must therefore have one writer at a time.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

/// The end of a draft's name. A reader of the whole directory must skip such files.
pub const DRAFT_SUFFIX: &str = ".new";

/// Whether the new content must survive a power failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// After a power failure the file may be old or empty.
    Cached,
    /// The file and its directory are synchronized.
    Synced,
}

/// Replaces or creates a file.
pub fn replace(path: &Path, bytes: &[u8], durability: Durability) -> io::Result<()> {
    let draft = draft_of(path);
    commit(File::create(&draft)?, &draft, path, bytes, durability)
}

/// Durably replaces or creates a file that only the owner of its directory can read.
pub fn replace_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let draft = draft_of(path);
    // An existing draft would keep its mode.
    let _ = fs::remove_file(&draft);
    let mut options = File::options();
    let file = options
        .create_new(true)
        .write(true)
        .mode(0o600)
        .open(&draft)?;
    // Root may write the file for a daemon that runs as another user.
    let directory = fs::metadata(directory_of(path))?;
    if file.metadata()?.uid() != directory.uid() {
        fchown(&file, Some(directory.uid()), Some(directory.gid()))?;
    }
    commit(file, &draft, path, bytes, Durability::Synced)
}

fn commit(
    mut file: File,
    draft: &Path,
    path: &Path,
    bytes: &[u8],
    durability: Durability,
) -> io::Result<()> {
    let is_synced = durability == Durability::Synced;
    let renamed = file
        .write_all(bytes)
        .and_then(|()| if is_synced { file.sync_all() } else { Ok(()) })
        .and_then(|()| fs::rename(draft, path));
    // On a full disk, the draft would keep the remaining space.
    renamed.inspect_err(|_| drop(fs::remove_file(draft)))?;
    if is_synced {
        File::open(directory_of(path))?.sync_all()?;
    }
    Ok(())
}

fn draft_of(path: &Path) -> PathBuf {
    let mut draft = path.as_os_str().to_owned();
    draft.push(DRAFT_SUFFIX);
    draft.into()
}

fn directory_of(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| *parent != Path::new(""));
    parent.unwrap_or_else(|| Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(directory: &Path) -> Vec<std::ffi::OsString> {
        let entries = fs::read_dir(directory).unwrap();
        entries.map(|entry| entry.unwrap().file_name()).collect()
    }

    #[test]
    fn an_open_reader_keeps_the_old_content() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("labels.json");
        replace(&path, b"old", Durability::Cached).unwrap();
        let reader = File::open(&path).unwrap();
        replace(&path, b"new", Durability::Synced).unwrap();
        assert_eq!(io::read_to_string(reader).unwrap(), "old");
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(names(directory.path()), ["labels.json"]);
    }

    #[test]
    fn a_private_file_does_not_inherit_the_mode_of_a_leftover_draft() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("node.key");
        fs::write(draft_of(&path), "a longer leftover").unwrap();
        replace_private(&path, b"key").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"key");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
    }

    #[test]
    fn a_failure_leaves_no_draft() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("taken");
        fs::create_dir(&path).unwrap();
        assert!(replace(&path, b"text", Durability::Cached).is_err());
        assert_eq!(names(directory.path()), ["taken"]);
    }
}
