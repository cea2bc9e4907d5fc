//! Opens and creates paths below a directory, one component at a time and without following symbolic links. Nothing
//! outside the directory is touched, even if another process changes the tree.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Mode, OFlags, linkat, mkdirat, openat, symlinkat, unlinkat};
use rustix::io::Errno;

const STEP: OFlags = OFlags::DIRECTORY
    .union(OFlags::NOFOLLOW)
    .union(OFlags::CLOEXEC)
    .union(OFlags::RDONLY);

/// Opens a directory below `root`. With `make`, missing components are created with that mode.
pub(crate) fn walk(
    root: impl AsFd,
    parts: impl Iterator<Item = impl AsRef<Path>>,
    make: Option<Mode>,
) -> io::Result<OwnedFd> {
    let mut at = root.as_fd().try_clone_to_owned()?;
    for part in parts {
        let part = part.as_ref();
        at = match openat(&at, part, STEP, Mode::empty()) {
            Ok(next) => next,
            Err(Errno::NOENT) if make.is_some() => {
                match mkdirat(&at, part, make.unwrap_or(Mode::RWXU)) {
                    Ok(()) | Err(Errno::EXIST) => {}
                    Err(error) => return Err(error.into()),
                }
                openat(&at, part, STEP, Mode::empty())?
            }
            Err(error) => return Err(error.into()),
        };
    }
    Ok(at)
}

/// Returns the parent directory of `path` and its last component.
fn parent(root: impl AsFd, path: &str, make: Option<Mode>) -> io::Result<(OwnedFd, &str)> {
    let (directories, name) = path.rsplit_once('/').unwrap_or(("", path));
    let parts = directories.split('/').filter(|part| !part.is_empty());
    Ok((walk(root, parts, make)?, name))
}

/// Opens the regular file at `path` for reading.
pub(crate) fn open(root: impl AsFd, path: &str) -> io::Result<File> {
    let (directory, name) = parent(root, path, None)?;
    // Without `NONBLOCK`, opening a pipe would block.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC | OFlags::NONBLOCK;
    let file = File::from(openat(&directory, name, flags, Mode::empty())?);
    if !file.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    Ok(file)
}

/// Creates a file at `path`, which must not exist, and any missing parent directories.
pub(crate) fn create(root: impl AsFd, path: &str) -> io::Result<File> {
    let (directory, name) = parent(root, path, Some(Mode::from_raw_mode(0o755)))?;
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = openat(&directory, name, flags, Mode::RUSR | Mode::WUSR)?;
    Ok(File::from(file))
}

/// Opens the directory at `path`, creating it and its parents if they are missing.
pub(crate) fn directory(root: impl AsFd, path: &str) -> io::Result<OwnedFd> {
    let parts = path
        .split('/')
        .filter(|part| !part.is_empty() && *part != ".");
    walk(root, parts, Some(Mode::from_raw_mode(0o755)))
}

/// Creates a symbolic link at `path`.
pub(crate) fn link(root: impl AsFd, path: &str, target: &str) -> io::Result<()> {
    let (directory, name) = parent(root, path, Some(Mode::from_raw_mode(0o755)))?;
    Ok(symlinkat(target, &directory, name)?)
}

/// Creates a hard link at `path` to a file on the same file system.
pub(crate) fn share(root: impl AsFd, path: &str, file: &Path) -> io::Result<()> {
    let (directory, name) = parent(root, path, Some(Mode::from_raw_mode(0o755)))?;
    Ok(linkat(CWD, file, &directory, name, AtFlags::empty())?)
}

/// Removes the file or link at `path`.
pub(crate) fn unlink(root: impl AsFd, path: &str) -> io::Result<()> {
    let (directory, name) = parent(root, path, None)?;
    Ok(unlinkat(&directory, name, AtFlags::empty())?)
}

/// Changes the owner of `path` without following a symbolic link.
pub(crate) fn chown(root: impl AsFd, path: &str, owner: (u32, u32)) -> io::Result<()> {
    let (directory, name) = parent(root, path, None)?;
    let (uid, gid) = (
        rustix::fs::Uid::from_raw(owner.0),
        rustix::fs::Gid::from_raw(owner.1),
    );
    rustix::fs::chownat(
        &directory,
        name,
        Some(uid),
        Some(gid),
        AtFlags::SYMLINK_NOFOLLOW,
    )?;
    Ok(())
}
