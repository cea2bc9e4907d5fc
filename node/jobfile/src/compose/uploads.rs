//! Decides which read-only bind mounts are uploaded like `configs`, so that they tie their service to no node.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use crate::checkout::{self, Absence};

/// Maximum total size of the files of an uploaded mount, in bytes.
const MAX_SIZE: u64 = 1 << 20;
/// Maximum number of its files and directories.
const MAX_ENTRIES: usize = 256;
/// The permission that lets every user read.
const WORLD_READABLE: u32 = 0o004;

/// Whether the absolute path `source` is configuration in the project's `directory`. `written` has the host paths that
/// the project's services can write to, whose content a snapshot would not follow.
pub(super) fn is_configuration(source: &Path, directory: &Path, written: &[PathBuf]) -> bool {
    let overlaps = |other: &PathBuf| other.starts_with(source) || source.starts_with(other);
    // The directory itself has `.env`.
    source != directory
        && source.starts_with(directory)
        && !written.iter().any(overlaps)
        && checkout::absence(source) != Some(Absence::Outside)
        && is_small_and_public(source).unwrap_or(false)
}

/// Whether a path has a few regular files that all users may read. An upload keeps neither the owner of a private file
/// nor the target of a link, and a directory without files is waiting for a writer.
fn is_small_and_public(source: &Path) -> std::io::Result<bool> {
    let mut pending = vec![source.to_owned()];
    let (mut entries, mut size, mut has_file) = (1, 0, false);
    while let Some(path) = pending.pop() {
        let metadata = path.symlink_metadata()?;
        if metadata.is_dir() {
            for entry in path.read_dir()?.take(MAX_ENTRIES) {
                pending.push(entry?.path());
                entries += 1;
            }
        } else if metadata.is_file() {
            size += metadata.len();
            has_file = true;
        } else {
            return Ok(false);
        }
        let is_private = metadata.permissions().mode() & WORLD_READABLE == 0;
        if is_private || size > MAX_SIZE || entries > MAX_ENTRIES {
            return Ok(false);
        }
    }
    Ok(has_file)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn private_files_links_and_empty_or_crowded_directories_stay_on_their_node() {
        let project = tempfile::tempdir().unwrap();
        let stays = |name: &str, fill: fn(&Path)| {
            let path = project.path().join(name);
            fs::create_dir(&path).unwrap();
            fill(&path);
            !is_configuration(&path, project.path(), &[])
        };
        assert!(!stays("plain", |path| fs::write(path.join("a"), "a").unwrap()));
        assert!(!is_configuration(project.path(), project.path(), &[]));
        assert!(stays("empty", |_| {}));
        assert!(stays("private", |path| {
            fs::write(path.join("key"), "k").unwrap();
            fs::set_permissions(path.join("key"), fs::Permissions::from_mode(0o640)).unwrap();
        }));
        assert!(stays("link", |path| {
            std::os::unix::fs::symlink("../plain/a", path.join("a")).unwrap();
        }));
        assert!(stays("crowded", |path| {
            (0..MAX_ENTRIES).for_each(|at| fs::write(path.join(at.to_string()), "").unwrap());
        }));
    }
}
