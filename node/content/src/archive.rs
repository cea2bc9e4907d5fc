//! A directory as a tar archive, with owners, modes, modification times, extended attributes, holes and links.

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use starling_sorted::Order as _;
use tar::{Archive, Entry};

use crate::ContentError;
use crate::extents::Extents;
use crate::member::{Attributes, END, Member, Xattrs, padding};
use crate::walk::{Walker, walk};

/// Writes a directory tree as the directory `top` of an archive. Sockets, pipes and devices are skipped. The result is
/// consistent only if nothing writes to the tree; [`Snapshot`](crate::Snapshot) copies a tree that is in use.
pub fn archive(directory: &Path, top: &str, mut to: impl Write) -> Result<(), ContentError> {
    archive_with(walk, directory, top, &mut to)
}

pub(crate) fn archive_with(
    walk: Walker,
    directory: &Path,
    top: &str,
    mut to: &mut dyn Write,
) -> Result<(), ContentError> {
    let mut linked = HashMap::new();
    walk(directory, &mut |found| {
        let (path, meta) = (Path::new(top).join(found.path), &found.meta);
        if meta.is_symlink() {
            let target = found.target()?;
            return to
                .write_all(&Attributes::of(meta, None)?.header(&path, Member::Symlink(&target))?);
        }
        let file = found.open()?;
        let attributes = Attributes::of(meta, Some(&file))?;
        if meta.is_dir() {
            return to.write_all(&attributes.header(&path, Member::Directory)?);
        }
        if meta.nlink() > 1 {
            let first = linked.entry(found.inode()).or_insert_with(|| path.clone());
            if *first != path {
                return to.write_all(&attributes.header(&path, Member::HardLink(first))?);
            }
        }
        let extents = Extents::of(&file, meta.len())?;
        to.write_all(&attributes.header(&path, Member::File(&extents))?)?;
        extents.copy(&file, &mut to)?;
        to.write_all(padding(extents.bytes()))
    })?;
    let finished = to.write_all(&END).and_then(|()| to.flush());
    finished.map_err(|error| ContentError::io("pack", directory, error))
}

/// Extracts an archive into a directory, and never writes outside it. With `owners`, file ownership is preserved.
pub fn unpack(from: impl Read, into: &Path, owners: bool) -> Result<(), ContentError> {
    let mut archive = Archive::new(from);
    archive.set_preserve_permissions(true);
    archive.set_preserve_mtime(true);
    archive.set_preserve_ownerships(owners);
    archive.set_overwrite(false);
    let mut unpack = || {
        std::fs::create_dir_all(into)?;
        let mut directories = Vec::new();
        for entry in archive.entries()? {
            let mut entry = entry?;
            if entry.header().entry_type().is_dir() {
                directories.push(entry);
            } else {
                unpack_entry(&mut entry, into)?;
            }
        }
        // Innermost first and after their files, because a directory may be read-only.
        directories.order_by(|a, b| b.path_bytes().cmp(&a.path_bytes()));
        directories
            .iter_mut()
            .try_for_each(|entry| unpack_entry(entry, into))
    };
    unpack().map_err(|error| ContentError::io("unpack into", into, with_causes(&error)))
}

fn unpack_entry(entry: &mut Entry<'_, impl Read>, into: &Path) -> io::Result<()> {
    if !entry.unpack_in(into)? || entry.header().entry_type().is_pax_global_extensions() {
        return Ok(());
    }
    let path = entry.path()?;
    let parts = path.components();
    let path: PathBuf = parts
        .filter(|part| matches!(part, Component::Normal(_)))
        .collect();
    Xattrs::of_entry(entry)?.apply(&into.join(path))
}

/// The messages of the tar crate name the file, and leave the reason to their source.
fn with_causes(error: &io::Error) -> io::Error {
    let first: &dyn std::error::Error = error;
    let causes = std::iter::successors(Some(first), |error| error.source());
    let causes: Vec<String> = causes.map(ToString::to_string).collect();
    io::Error::new(error.kind(), causes.join(": "))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};

    #[test]
    fn directory_round_trips_through_an_archive() {
        let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let at = |name: &str| from.path().join(name);
        let long = "n".repeat(200);
        fs::create_dir_all(at("base/none")).unwrap();
        fs::write(at("base/1"), vec![5; 100_000]).unwrap();
        fs::write(at(&long), "x").unwrap();
        fs::set_permissions(at("base"), Permissions::from_mode(0o500)).unwrap();
        symlink("/etc/passwd", at("way")).unwrap();
        let is_root = rustix::process::geteuid().is_root();
        if is_root {
            chown(at("base/1"), Some(70), Some(71)).unwrap();
        }
        let mut bytes = Vec::new();
        archive(from.path(), "volume", &mut bytes).unwrap();
        let mut again = Vec::new();
        archive(from.path(), "volume", &mut again).unwrap();
        assert!(bytes == again);
        unpack(&bytes[..], to.path(), is_root).unwrap();
        let there = |name: &str| to.path().join("volume").join(name);
        assert_eq!(fs::read(there("base/1")).unwrap(), vec![5; 100_000]);
        assert_eq!(fs::read(there(&long)).unwrap(), b"x");
        assert!(there("base/none").is_dir());
        assert_eq!(
            fs::read_link(there("way")).unwrap(),
            Path::new("/etc/passwd")
        );
        let meta = |path: PathBuf| {
            let meta = fs::metadata(path).unwrap();
            (meta.mode(), meta.uid(), meta.gid(), meta.mtime())
        };
        for name in ["base", "base/1", &long] {
            assert_eq!(meta(at(name)), meta(there(name)), "{name}");
        }
        // Existing files are not overwritten.
        assert!(unpack(&bytes[..], to.path(), is_root).is_err());
        assert!(archive(&at("nowhere"), "volume", io::sink()).is_err());
        for directory in [at("base"), there("base")] {
            fs::set_permissions(directory, Permissions::from_mode(0o700)).unwrap();
        }
    }
}
